//! Serves chunks to the peers that have a ticket from the leader.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use aws_lc_rs::hmac;
use rowen_api::{peers, v1::PeerAccess};
use tokio::{
    net::{TcpListener, TcpStream},
    task::{JoinSet, spawn_blocking},
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use super::{
    throttle::Throttle,
    wire::{self, Chunk, HEADER_BYTES, Request, Response},
};
use crate::launch::cache::{
    chunks::{self, CHUNK_BYTES},
    offers::Index,
    store::{PARTIAL, Store},
};

const MAX_CONNECTIONS: usize = 64;
/// The time for the TLS handshake and the first request, before which the client is unknown.
const GREETING_LIMIT: Duration = Duration::from_secs(5);
const IDLE_LIMIT: Duration = Duration::from_secs(300);
/// How long a request waits for a chunk that has not arrived yet.
const POLL: Duration = Duration::from_secs(2);

/// The listener, which stops when it is dropped.
pub(crate) struct PeerServer {
    pub(crate) access: PeerAccess,
    _task: JoinSet<()>,
}

struct Service {
    store: Arc<Store>,
    acceptor: TlsAcceptor,
    key: hmac::Key,
    throttle: Throttle,
}

impl PeerServer {
    pub(crate) fn start(
        store: Arc<Store>,
        host: &str,
        port: u16,
        bytes_per_s: u64,
    ) -> anyhow::Result<PeerServer> {
        let listener = bind(host, port)?;
        let (acceptor, certificate) = wire::acceptor()?;
        let mut secret = vec![0; 32];
        getrandom::fill(&mut secret).expect("the kernel provides random bytes");
        let key = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        let access = PeerAccess { port: listener.local_addr()?.port().into(), certificate, secret };
        let service = Service { store, acceptor, key, throttle: Throttle::new(bytes_per_s) };
        let mut task = JoinSet::new();
        task.spawn(Arc::new(service).listen(listener));
        Ok(PeerServer { access, _task: task })
    }
}

/// Listens on `host` if that is a local IP address, and otherwise on all addresses.
fn bind(host: &str, port: u16) -> io::Result<TcpListener> {
    let all = [Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()];
    let ips = host.parse::<IpAddr>().into_iter().chain(all);
    let addrs: Vec<_> = ips.map(|ip| std::net::SocketAddr::new(ip, port)).collect();
    let listener = std::net::TcpListener::bind(&addrs[..])?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

impl Service {
    async fn listen(self: Arc<Self>, listener: TcpListener) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = connections.join_next() => {}
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, _)) => drop(connections.spawn(self.clone().serve(stream))),
                    Err(_) => sleep(POLL).await,
                },
            }
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) -> anyhow::Result<()> {
        stream.set_nodelay(true)?;
        let mut stream = timeout(GREETING_LIMIT, self.acceptor.accept(stream)).await??;
        let mut limit = GREETING_LIMIT;
        loop {
            let request = timeout(limit, wire::receive(&mut stream, HEADER_BYTES)).await??;
            let response = match self.chunk(&request).await {
                Ok(chunk) => Response { chunk, error: String::new() },
                Err(error) => Response { chunk: None, error: error.to_string() },
            };
            timeout(IDLE_LIMIT, wire::send(&mut stream, &response)).await??;
            ensure!(response.error.is_empty());
            limit = IDLE_LIMIT;
        }
    }

    async fn chunk(&self, request: &Request) -> anyhow::Result<Option<Chunk>> {
        let (ticket, offers) = (&request.ticket, &self.store.offers);
        let text = peers::signed_text(&ticket.topic, ticket.expires_ms);
        ensure!(
            hmac::verify(&self.key, text.as_bytes(), &ticket.signature).is_ok(),
            "the ticket is invalid"
        );
        ensure!(offers.cluster_ms() <= ticket.expires_ms, "the ticket has expired");
        let key = ticket.topic.split('@').next().unwrap_or_default();
        let changed = offers.changed.notified();
        let found = offers.with(key, |index| find(index, request));
        let Some((path, chunk)) = found.context("the peer no longer has the entry")?? else {
            let _ = timeout(POLL, changed).await;
            return Ok(None);
        };
        // A download renames the file in this order, so a concurrent rename cannot hide the file.
        let partial = self.store.path(&format!("{key}{PARTIAL}"));
        let places = [
            partial.join(&request.file).with_extension("data"),
            partial.join(&request.file),
            partial.join("tree").join(&path),
            self.store.path(key).join(&path),
            self.store.path(key),
        ];
        let offset = request.chunk * CHUNK_BYTES;
        let read = move || places.iter().find_map(|place| chunks::read(place, offset).ok());
        let data = spawn_blocking(read).await?.context("the peer cannot read the file")?;
        self.throttle.pass(data.len()).await;
        Ok(Some(Chunk { data: data.into(), ..chunk }))
    }
}

/// Returns the file's path and the chunk without its data, or `None` if the chunk may still arrive.
fn find(index: &Index, request: &Request) -> anyhow::Result<Option<(String, Chunk)>> {
    ensure!(index.topic == request.ticket.topic, "the peer has another commit");
    let found = index.files.get(&request.file).and_then(|file| {
        let hash = file.hashes.get(usize::try_from(request.chunk).ok()?)?.clone();
        Some((
            file.path.clone(),
            Chunk { identity: file.identity.clone(), hash, ..Chunk::default() },
        ))
    });
    ensure!(
        found.is_some() || index.sequence != peers::COMPLETE,
        "the peer does not have the chunk"
    );
    Ok(found)
}
