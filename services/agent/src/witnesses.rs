//! Exchanges requests and vouches with other agents over UDP. `core/outage.rs` decides when to ask and when to vouch.
//!
//! A request contains a random nonce, and the answer is an Ed25519 signature over the request. The leader distributes the
//! public keys, so no certificate is needed, and none can expire during an outage. Requests are not authenticated, because
//! an agent that is in contact with a leader vouches for nobody. An answer is smaller than its request, so the port cannot
//! amplify traffic.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use serde::{Deserialize, Serialize};
use tokio::{
    net::{UdpSocket, lookup_host},
    sync::{OnceCell, mpsc, oneshot},
    task::JoinSet,
    time::timeout,
};

use crate::{
    Config,
    agent_dir::AgentDir,
    core::{Request, Saved, Witness, WitnessSet},
    events::Event,
    json_file,
};

/// The first bytes of a request for a vouch, and of a connectivity test. The rest of a request is its nonce.
const VOUCH: &[u8; 16] = b"rowen vouch v1\0\0";
const PROBE: &[u8; 16] = b"rowen probe v1\0\0";
const REQUEST_BYTES: usize = 80;
const SIGNATURE_BYTES: usize = 64;
/// A new witness is tested this many times, each with this time to answer.
const PROBES: usize = 3;
const PROBE_LIMIT: Duration = Duration::from_secs(2);

/// The agent's connection to other agents.
pub(crate) struct Witnesses {
    pub(crate) key: Vec<u8>,
    pub(crate) port: u16,
    file: PathBuf,
    boot_id: String,
    peers: Vec<Arc<Peer>>,
    events: mpsc::Sender<Event>,
    /// The task that answers requests, and the requests that wait for answers.
    tasks: JoinSet<()>,
}

/// The file `witness-key`. A restarted agent must be found at the same port, even during an outage.
#[derive(Serialize, Deserialize)]
struct Identity {
    folder: String,
    seed: [u8; 32],
    port: u16,
}

/// The file `witnesses`. It is valid only in one boot, so it needs no sync.
#[derive(Serialize, Deserialize)]
struct File {
    boot_id: String,
    saved: Saved,
}

struct Peer {
    witness: Witness,
    /// Resolved as soon as the witness is assigned, because an outage may include the name servers.
    addrs: OnceCell<Vec<SocketAddr>>,
}

impl Witnesses {
    /// Starts to answer requests.
    pub(crate) async fn open(
        config: &Config,
        dir: &AgentDir,
        events: mpsc::Sender<Event>,
    ) -> anyhow::Result<Self> {
        let path = dir.path.join("witness-key");
        let known = json_file::read::<Identity>(&path).ok().filter(|known| known.folder == dir.id);
        let mut identity =
            known.unwrap_or_else(|| Identity { folder: dir.id.clone(), seed: random(), port: 0 });
        let socket = match (
            bind(&config.addr, config.witness_port.unwrap_or(identity.port)).await,
            config.witness_port,
        ) {
            (Err(_), None) => bind(&config.addr, 0).await,
            (bound, _) => bound,
        };
        let socket =
            socket.context("witness-port: cannot listen on the UDP port; choose a free one")?;
        identity.port = socket.local_addr()?.port();
        if let Err(error) = json_file::write(&path, &identity) {
            tracing::warn!(%error, "cannot save the witness key; the next agent will use a new one");
        }
        let pair =
            Ed25519KeyPair::from_seed_unchecked(&identity.seed).expect("any 32 bytes are a seed");
        let (key, mut tasks) = (pair.public_key().as_ref().to_vec(), JoinSet::new());
        tasks.spawn(answer(socket, pair, events.clone()));
        let (file, boot_id) = (dir.path.join("witnesses"), dir.boot_id.clone());
        Ok(Witnesses { key, port: identity.port, file, boot_id, peers: Vec::new(), events, tasks })
    }

    /// Closes the port, so that the next agent in this process can open it.
    pub(crate) async fn close(&mut self) {
        self.tasks.shutdown().await;
    }

    /// The data of the previous agent in this boot.
    pub(crate) fn load(&self) -> Saved {
        let file = json_file::read::<File>(&self.file).ok();
        file.filter(|file| file.boot_id == self.boot_id).map(|file| file.saved).unwrap_or_default()
    }

    /// Saves the data for the next agent. If that fails, the next agent must at least not find outdated witnesses.
    pub(crate) fn save(&self, saved: &Saved) -> anyhow::Result<()> {
        let file = File { boot_id: self.boot_id.clone(), saved: saved.clone() };
        let Err(error) = json_file::write(&self.file, &file) else { return Ok(()) };
        tracing::warn!(%error, "cannot save the witnesses; restarting the agent during an outage will stop its tasks");
        match fs::remove_file(&self.file) {
            Err(error) if self.file.exists() => {
                Err(error).context("dir: cannot remove outdated witnesses")
            }
            _ => Ok(()),
        }
    }

    /// Uses this set from now on, and tests the connection to each new witness.
    pub(crate) fn follow(&mut self, set: Option<&WitnessSet>) {
        while self.tasks.try_join_next().is_some() {}
        let before = std::mem::take(&mut self.peers);
        for witness in set.iter().flat_map(|set| &set.witnesses) {
            let known = before.iter().find(|peer| peer.witness == *witness).cloned();
            self.peers.push(known.unwrap_or_else(|| {
                let peer = Arc::new(Peer { witness: witness.clone(), addrs: OnceCell::new() });
                self.tasks.spawn(probe(peer.clone()));
                peer
            }));
        }
    }

    /// Asks all witnesses. Each vouch that arrives within `limit` becomes an event.
    pub(crate) fn ask(&mut self, request: Request, limit: Duration) {
        while self.tasks.try_join_next().is_some() {}
        for (witness, peer) in self.peers.iter().cloned().enumerate() {
            let events = self.events.clone();
            self.tasks.spawn(async move {
                if let Ok(Ok(())) = timeout(limit, peer.exchange(VOUCH)).await {
                    let _ = events.send(Event::Vouched { request, witness }).await;
                }
            });
        }
    }
}

impl Peer {
    /// Sends one request to each address of the witness, and waits for the first valid answer.
    async fn exchange(&self, kind: &[u8; 16]) -> io::Result<()> {
        let resolve = async || lookup_host(&self.witness.addr).await.map(Iterator::collect);
        let addrs = self.addrs.get_or_try_init(resolve).await?;
        let mut request: [u8; REQUEST_BYTES] = random();
        request[..kind.len()].copy_from_slice(kind);
        if addrs.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let tries = addrs.iter().map(|addr| Box::pin(self.exchange_with(*addr, &request)));
        futures::future::select_ok(tries).await.map(drop)
    }

    async fn exchange_with(&self, addr: SocketAddr, request: &[u8]) -> io::Result<()> {
        // The socket is not connected, because a machine with several addresses may answer from another one.
        let any = if addr.is_ipv4() {
            IpAddr::from(Ipv4Addr::UNSPECIFIED)
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.send_to(request, addr).await?;
        let (key, mut signature) =
            (UnparsedPublicKey::new(&ED25519, &self.witness.key), [0; SIGNATURE_BYTES]);
        loop {
            let (bytes, _) = socket.recv_from(&mut signature).await?;
            if key.verify(request, &signature[..bytes]).is_ok() {
                return Ok(());
            }
        }
    }
}

/// Listens on all interfaces, unless other nodes reach this one through the loopback interface.
async fn bind(host: &str, port: u16) -> io::Result<UdpSocket> {
    if let Some(ip) = host.parse::<IpAddr>().ok().filter(IpAddr::is_loopback) {
        return UdpSocket::bind((ip, port)).await;
    }
    if host.parse::<Ipv4Addr>().is_err()
        && let Ok(both) = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).await
    {
        return Ok(both);
    }
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).await
}

/// Signs probes, and the requests for which the agent vouches. It ignores everything else.
async fn answer(socket: UdpSocket, pair: Ed25519KeyPair, events: mpsc::Sender<Event>) {
    let mut buffer = [0; REQUEST_BYTES + 1];
    loop {
        let Ok((REQUEST_BYTES, from)) = socket.recv_from(&mut buffer).await else { continue };
        let request = &buffer[..REQUEST_BYTES];
        if request.starts_with(VOUCH) {
            let (answer, vouches) = oneshot::channel();
            if events.send(Event::Asked(answer)).await.is_err() || vouches.await != Ok(true) {
                continue;
            }
        } else if !request.starts_with(PROBE) {
            continue;
        }
        let _ = socket.send_to(pair.sign(request).as_ref(), from).await; // the node asks again
    }
}

/// Reports a firewall or a wrong address before an outage does.
async fn probe(peer: Arc<Peer>) {
    let mut cause = String::new();
    for _ in 0..PROBES {
        cause = match timeout(PROBE_LIMIT, peer.exchange(PROBE)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".into(),
        };
    }
    tracing::warn!(
        "cannot reach the witness at {} over UDP ({cause}); if most witnesses are unreachable, a control plane outage \
         stops this node's tasks; check the firewall, and the other agent's --addr and --witness-port",
        peer.witness.addr
    );
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the kernel provides random bytes");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_willing_witness_with_the_right_key_is_counted() {
        let pair = |seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
        let socket = bind("127.0.0.1", 0).await.unwrap();
        let addr = socket.local_addr().unwrap().to_string();
        let (events, mut asked) = crate::events::queue();
        tokio::spawn(answer(socket, pair(1), events));
        let noise = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        for bytes in [0, 1, REQUEST_BYTES - 1, REQUEST_BYTES + 1, 9_000] {
            let datagram: Vec<u8> = VOUCH.iter().copied().cycle().take(bytes).collect();
            noise.send_to(&datagram, &addr).await.unwrap();
        }
        let peer = |seed| {
            let witness =
                Witness { key: pair(seed).public_key().as_ref().to_vec(), addr: addr.clone() };
            Peer { witness, addrs: OnceCell::new() }
        };
        for (seed, vouches) in [(1, true), (1, false), (2, true)] {
            let (asking, testing) = (peer(seed), peer(1));
            let exchange = asking.exchange(VOUCH);
            tokio::pin!(exchange);
            let event = tokio::select! { event = asked.recv() => event, _ = &mut exchange => None };
            let Some(Event::Asked(answer)) = event else { panic!("{event:?}") };
            answer.send(vouches).unwrap();
            // Requests are answered in order, so any answer has been sent when the probe returns.
            testing.exchange(PROBE).await.unwrap();
            let is_counted = timeout(Duration::from_millis(100), exchange).await.is_ok();
            assert_eq!(is_counted, seed == 1 && vouches);
        }
    }
}
