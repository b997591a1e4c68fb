//! Keeps one connection to each replica, so that a leader change needs no handshake. A `Standby` stream on each connection
//! receives the announcement of a new leader. It never registers the node, and never renews its heartbeat timeout.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context as _;
use rowen_api::v1::{StandbyMessage, Standbys, agent_service_client::AgentServiceClient};
use rowen_tls::{Certificate, Connector};
use tokio::{
    sync::{Mutex, Notify, mpsc, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::{
    dial::{CONNECT_LIMIT, connect_idle, half_to_all},
    hints::Hint,
};

/// The shortest and the longest pause between two attempts to open a standby stream.
const PAUSE_MIN_MS: u64 = 100;
const PAUSE_MAX_MS: u64 = 30_000;
/// A replica's response to a standby stream can wait behind the hellos of all agents.
const RESPONSE_LIMIT: Duration = Duration::from_secs(10);

/// The connections of one agent.
pub(super) struct Connections {
    connector: Connector,
    /// The certificate with which the connections were made.
    certificate: Option<Arc<Certificate>>,
    /// By the replica's own address, if it is known.
    replicas: BTreeMap<String, Replica>,
    hints: mpsc::Sender<Hint>,
}

struct Replica {
    slot: Arc<Slot>,
    /// The task that keeps the standby stream open, if there is one.
    standby: JoinSet<()>,
}

/// The connection to one replica.
struct Slot {
    /// The address to dial, and the one that replaces it when the connection is discarded.
    addrs: std::sync::Mutex<(String, Option<String>)>,
    channel: watch::Sender<Option<Channel>>,
    /// Held while the connection is made, so that it is made only once.
    dialing: Mutex<()>,
    has_standby: AtomicBool,
    /// Makes the standby stream send a message.
    test: Notify,
}

impl Connections {
    pub(super) fn new(connector: Connector, hints: mpsc::Sender<Hint>) -> Connections {
        let certificate = connector.credentials().and_then(|own| own.certificate());
        Connections { connector, certificate, replicas: BTreeMap::new(), hints }
    }

    /// The connection to `addr`, which is made if there is none.
    pub(super) async fn get(&mut self, addr: &str) -> anyhow::Result<Channel> {
        self.follow_certificate();
        let slot = match self.slot(addr) {
            Some(slot) => slot.clone(),
            None => self.replicas.entry(addr.to_owned()).or_insert(Replica::new(addr)).slot.clone(),
        };
        slot.connect(&self.connector).await
    }

    /// Closes a connection that has failed.
    pub(super) fn discard(&self, addr: &str) {
        self.slot(addr).into_iter().for_each(|slot| slot.discard());
    }

    /// Sends a message on every standby stream, so that a dead connection fails before the agent needs it.
    pub(super) fn test(&self) {
        self.replicas.values().for_each(|replica| replica.slot.test.notify_waiters());
    }

    /// Closes all connections if the certificate was renewed, and returns whether it was.
    pub(super) fn follow_certificate(&mut self) -> bool {
        let current = self.connector.credentials().and_then(|own| own.certificate());
        let is_new = current != self.certificate;
        if is_new {
            self.certificate = current;
            self.replicas.values().for_each(|replica| replica.slot.discard());
        }
        is_new
    }

    /// Whether the replica at `addr` has responded to a standby stream that is still open.
    pub(super) fn has_standby(&self, addr: &str) -> bool {
        self.slot(addr).is_some_and(|slot| slot.has_standby.load(Relaxed))
    }

    /// Whether a replica other than the one at `addr` would announce that it has become the leader.
    pub(super) fn has_other_standby(&self, addr: &str) -> bool {
        let mut others =
            self.replicas.iter().filter(|(own, one)| *own != addr && one.slot.addr() != addr);
        others.any(|(_, one)| one.slot.has_standby.load(Relaxed))
    }

    /// Keeps a standby stream to each of these replicas, and closes all other connections. The list has come from `server`.
    pub(super) fn stand_by(&mut self, standbys: &Standbys, server: &str) {
        // The connection that works is kept. Among several replicas, its address may lead to another one next time.
        if let Some(leader) = self.replicas.remove(server) {
            let is_ambiguous = standbys.addrs.len() > 1 && server != standbys.sender;
            leader.slot.addrs().1 = is_ambiguous.then(|| standbys.sender.clone());
            self.replicas.insert(standbys.sender.clone(), leader);
        }
        self.replicas.retain(|addr, _| standbys.addrs.contains(addr));
        for addr in &standbys.addrs {
            let replica = self.replicas.entry(addr.clone()).or_insert_with(|| Replica::new(addr));
            if replica.standby.is_empty() {
                let keeper = Keeper {
                    slot: replica.slot.clone(),
                    connector: self.connector.clone(),
                    node: standbys.node.clone(),
                    hints: self.hints.clone(),
                };
                replica.standby.spawn(keeper.run(standbys.pause_ms));
            }
        }
    }

    /// Records that the replica at `addr` does not serve the agent. The connection stays open only if it was made to a
    /// listed replica's own address, because a load balancer or a DNS name may lead to another replica next time.
    pub(super) fn refused(&self, addr: &str) {
        let is_own = |one: &Replica| !one.standby.is_empty() && one.slot.addr() == addr;
        if !self.replicas.get(addr).is_some_and(is_own) {
            self.discard(addr);
        }
    }

    fn slot(&self, addr: &str) -> Option<&Arc<Slot>> {
        let dialed = || self.replicas.values().find(|one| one.slot.addr() == addr);
        self.replicas.get(addr).or_else(dialed).map(|one| &one.slot)
    }
}

impl Replica {
    fn new(addr: &str) -> Replica {
        let slot = Arc::new(Slot {
            addrs: (addr.to_owned(), None).into(),
            channel: watch::Sender::new(None),
            dialing: Mutex::new(()),
            has_standby: AtomicBool::new(false),
            test: Notify::new(),
        });
        Replica { slot, standby: JoinSet::new() }
    }
}

impl Slot {
    fn addrs(&self) -> MutexGuard<'_, (String, Option<String>)> {
        self.addrs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn addr(&self) -> String {
        self.addrs().0.clone()
    }

    async fn connect(&self, connector: &Connector) -> anyhow::Result<Channel> {
        let dialing = timeout(CONNECT_LIMIT, self.dialing.lock()).await;
        let _dialing = dialing.with_context(|| format!("cannot connect to {}", self.addr()))?;
        if let Some(channel) = self.channel.borrow().clone() {
            return Ok(channel);
        }
        let channel = Box::pin(connect_idle(&self.addr(), connector)).await?;
        self.channel.send_replace(Some(channel.clone()));
        Ok(channel)
    }

    fn discard(&self) {
        let (addr, own) = &mut *self.addrs();
        *addr = own.take().unwrap_or(std::mem::take(addr));
        self.has_standby.store(false, Relaxed);
        self.channel.send_if_modified(|channel| channel.take().is_some());
    }
}

/// Keeps the standby stream to one replica open.
struct Keeper {
    slot: Arc<Slot>,
    connector: Connector,
    node: String,
    hints: mpsc::Sender<Hint>,
}

impl Keeper {
    async fn run(self, shortest_ms: u64) {
        let shortest_ms = shortest_ms.clamp(PAUSE_MIN_MS, PAUSE_MAX_MS);
        let (mut pause_ms, mut channels) = (shortest_ms, self.slot.channel.subscribe());
        loop {
            // A connection that the search for the leader has made is used at once.
            tokio::select! {
                () = sleep(half_to_all(pause_ms)) => {}
                _ = channels.wait_for(Option::is_some) => {}
            }
            let began = Instant::now();
            if let Err(error) = self.stand_by(&mut channels).await {
                tracing::debug!(server = self.slot.addr(), "no standby connection: {error:#}");
            }
            pause_ms = match began.elapsed() >= Duration::from_millis(PAUSE_MAX_MS) {
                true => shortest_ms,
                false => (2 * pause_ms).min(PAUSE_MAX_MS),
            };
        }
    }

    /// Returns when the connection has been discarded, here or by the search for the leader.
    async fn stand_by(
        &self,
        channels: &mut watch::Receiver<Option<Channel>>,
    ) -> anyhow::Result<()> {
        let channel = self.slot.connect(&self.connector).await?;
        channels.mark_unchanged();
        tokio::select! {
            biased;
            _ = channels.changed() => Ok(()),
            end = Box::pin(self.listen(channel)) => {
                self.slot.discard();
                end
            }
        }
    }

    async fn listen(&self, channel: Channel) -> anyhow::Result<()> {
        let (messages, outgoing) = mpsc::channel(1);
        // If the queue is full, a message is already on its way.
        let respond = || drop(messages.try_send(StandbyMessage { node: self.node.clone() }));
        respond();
        let mut client = AgentServiceClient::new(channel);
        let opened = timeout(RESPONSE_LIMIT, client.standby(ReceiverStream::new(outgoing))).await;
        let mut notices = opened.context("no response")??.into_inner();
        loop {
            let notice = tokio::select! {
                notice = notices.message() => notice?,
                () = self.slot.test.notified() => {
                    respond();
                    continue;
                }
            };
            let Some(notice) = notice else { return Ok(()) };
            self.slot.has_standby.store(true, Relaxed);
            if notice.is_probe {
                respond();
            } else if !notice.leader.is_empty() {
                // Without the hint, the agent still finds the leader by trying each replica.
                let _ = self.hints.try_send(Hint { addr: notice.leader, term: notice.term });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refusal_keeps_only_a_connection_to_the_own_address_of_a_replica() {
        let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let [first, second, balancer] =
            listeners.each_ref().map(|one| one.local_addr().unwrap().to_string());
        let mut connections = Connections::new(Connector::default(), mpsc::channel(1).0);
        connections.get(&balancer).await.unwrap();
        let addrs = vec![first.clone(), second.clone()];
        connections.stand_by(
            &Standbys { addrs, sender: first.clone(), node: "n1".into(), pause_ms: 60_000 },
            &balancer,
        );
        assert_eq!(connections.slot(&first).unwrap().addr(), balancer);
        connections.get(&second).await.unwrap();
        for addr in [&first, &second] {
            connections.refused(addr);
        }
        assert_eq!(connections.slot(&first).unwrap().addr(), first);
        assert!(connections.slot(&balancer).is_none());
        assert!(connections.slot(&second).unwrap().channel.borrow().is_some());
    }
}
