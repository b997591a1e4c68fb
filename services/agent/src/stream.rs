//! The agent's connection to the control plane: leader discovery, the gRPC stream and reconnection.
//!
//! Messages are forwarded without inspection, except that `Refused`, `Replicas` and `Standbys` specify where and when to
//! connect, and `Welcome` specifies how long to wait for a message from the server.

mod connections;
pub(crate) mod dial;
mod hints;
pub(crate) mod host_lists;
pub mod leader;
pub(crate) mod outage;
mod servers;

use std::{sync::Arc, time::Duration};

use anyhow::{Context, anyhow, bail};
use rowen_api::v1::{
    self, AgentMessage, ServerMessage, agent_service_client::AgentServiceClient,
    server_message::Kind,
};
use rowen_tls::Connector;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, error::Elapsed, timeout},
};
use tokio_stream::{Stream, StreamExt, wrappers::ReceiverStream};
use tonic::Code;

use self::{
    connections::Connections,
    dial::{CONNECT_LIMIT, half_to_all, up_to_a_tenth_more},
    hints::Hints,
    outage::Outage,
    servers::Servers,
};

/// An unacknowledged report is sent again after this long.
pub const RESEND_MS: u64 = 1000;
const BACKOFF_MIN_MS: u64 = 50;
const BACKOFF_MAX_MS: u64 = 2000;
/// The backoff is reset after a connection has lasted this long. A shorter connection may keep failing, for example
/// because another machine with this node's name keeps replacing it.
const LASTING: Duration = Duration::from_secs(2);
/// The size limit of a received message. The desired state of a node with 64 tasks and large environments is far
/// smaller.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The capacity of the queue for outgoing control messages.
const QUEUE: usize = 1024;
/// The capacity of the queue for outgoing log chunks.
const LOG_QUEUE: usize = 16;
/// The upper limit for a busy server's `retry_after_ms`.
const LATER_MAX_MS: u64 = 60_000;

/// An event on the connection.
#[derive(Debug)]
pub enum Link {
    /// The connection is established. The server expects a hello first.
    Up(Outbox),
    /// The server has sent a message.
    Message(Box<ServerMessage>),
    /// The cluster rejects this node until an operator intervenes.
    Rejected,
    /// The connection has ended. Nothing can be sent until the next `Up`.
    Down,
}

/// The queues for messages to the server. Log chunks use this stream if they cannot have their own connection, so they
/// have a separate queue. The stream alternates between the queues, so that a backlog of logs cannot delay
/// heartbeats or reports.
#[derive(Clone, Debug)]
pub struct Outbox {
    /// The server's address.
    pub server: String,
    /// The queue for all messages except logs.
    pub control: mpsc::Sender<AgentMessage>,
    /// The queue for log chunks.
    pub logs: mpsc::Sender<AgentMessage>,
    end: Arc<Notify>,
}

impl Outbox {
    /// Creates an outbox for the server at this address, and the stream of its messages.
    pub(crate) fn new(server: String) -> (Outbox, impl Stream<Item = AgentMessage> + Send) {
        let (control, control_out) = mpsc::channel(QUEUE);
        let (logs, logs_out) = mpsc::channel(LOG_QUEUE);
        let outbox = Outbox { server, control, logs, end: Arc::default() };
        // `merge` alternates between the queues while both have messages.
        (outbox, ReceiverStream::new(control_out).merge(ReceiverStream::new(logs_out)))
    }

    /// Closes this connection, because it is too slow or leads to a deposed leader. Later connections are not affected.
    pub fn hang_up(self) {
        self.end.notify_one();
    }
}

/// Connects and reconnects until a server rejects the node permanently. While `links` is full, nothing is read from the
/// server. `dir` is the agent's directory.
pub async fn run<E: From<Link>>(
    servers: Vec<String>,
    connector: Connector,
    dir: Option<std::path::PathBuf>,
    links: mpsc::Sender<E>,
) -> anyhow::Result<()> {
    let servers = Servers::open(servers, &connector, dir)?;
    let (announcements, hints) = Hints::new();
    let connections = Connections::new(connector.clone(), announcements);
    let outage = Outage::new(Instant::now());
    let welcome = v1::Welcome::default();
    Search { connector, links, servers, connections, hints, outage, welcome }.run().await
}

/// The search for the leader, and the one `Attach` stream that it leads to.
struct Search<E> {
    connector: Connector,
    links: mpsc::Sender<E>,
    servers: Servers,
    connections: Connections,
    hints: Hints,
    outage: Outage,
    /// The last welcome, whose times also apply to the search for the next leader.
    welcome: v1::Welcome,
}

/// How one attempt ended.
enum End {
    /// The server accepted the agent, and the stream ended later.
    Served,
    /// The agent must reconnect to the leader at this address.
    Leader(String),
    /// There is a reason to try this address at once.
    Hinted(String),
    /// This server rejected the agent, but another may accept it. With `until_mended`, the rejection persists until an
    /// operator intervenes.
    Refused { why: String, until_mended: bool },
    /// The agent has closed the stream.
    HungUp,
    /// The server is the leader, but is busy. The agent must retry after this many milliseconds.
    Later(u64),
    /// The agent is rejected permanently, for this reason.
    Final(String),
}

impl<E: From<Link>> Search<E> {
    async fn run(mut self) -> anyhow::Result<()> {
        let mut backoff_ms = BACKOFF_MIN_MS;
        let mut leader: Option<String> = None;
        let mut was_sent_on = false;
        let mut next = 0;
        loop {
            let server = leader.take().unwrap_or_else(|| self.servers.pick(next));
            let began = Instant::now();
            let end = self.attach(&server).await;
            if self.links.send(Link::Down.into()).await.is_err() {
                return Ok(()); // The agent has stopped.
            }
            let has_lasted = self.hints.disconnected() && began.elapsed() >= LASTING;
            if has_lasted {
                // The next leader announces itself, and hellos to the other replicas would only delay it.
                let has_waited = end.as_ref().is_err_and(anyhow::Error::is::<Elapsed>);
                let waits = self.connections.has_other_standby(&server)
                    && !has_waited
                    && !matches!(end, Ok(End::HungUp));
                backoff_ms =
                    if waits { self.patience().as_millis() as u64 } else { BACKOFF_MIN_MS };
                was_sent_on = false;
            }
            self.outage.disconnected(LASTING, Instant::now());
            if matches!(end, Ok(End::Leader(_) | End::Refused { .. })) {
                self.connections.refused(&server);
            }
            let mut pause = None;
            match end {
                Ok(End::Final(why)) => bail!("{server} refused this node: {why}"),
                Ok(End::Later(after_ms)) => {
                    (leader, backoff_ms) = (Some(server), BACKOFF_MIN_MS);
                    pause = Some(up_to_a_tenth_more(after_ms.min(LATER_MAX_MS)));
                }
                Ok(End::Hinted(addr)) => (leader, pause) = (Some(addr), Some(Duration::ZERO)),
                Ok(End::Leader(addr)) => {
                    leader = Some(addr);
                    // Follow the first redirect without a backoff. Back off after further redirects, because replicas may
                    // redirect the agent in a loop.
                    if !std::mem::replace(&mut was_sent_on, true) {
                        pause = Some(half_to_all(BACKOFF_MIN_MS));
                    }
                }
                Ok(End::Served) => {}
                Ok(End::HungUp) => self.connections.discard(&server),
                Ok(End::Refused { why, until_mended }) => {
                    self.outage.met(&server, &why, until_mended, Instant::now());
                    if until_mended && self.links.send(Link::Rejected.into()).await.is_err() {
                        return Ok(());
                    }
                }
                Err(error) => {
                    self.fail(&server, &error);
                    if has_lasted {
                        // Only the connection or the network may have failed, and the others with it.
                        self.hints
                            .watch_route(server, Duration::from_millis(self.welcome.node_lease_ms));
                        self.connections.test();
                    }
                }
            }
            if leader.is_none() {
                next += 1;
                was_sent_on = false;
            }
            let pause = pause.unwrap_or_else(|| {
                let doubled_ms = (backoff_ms * 2).min(BACKOFF_MAX_MS);
                half_to_all(std::mem::replace(&mut backoff_ms, doubled_ms))
            });
            if let Ok(addr) = timeout(pause, self.hints.next(None)).await {
                leader = Some(addr);
            }
        }
    }

    /// Closes a connection that has failed, and logs why.
    fn fail(&mut self, server: &str, error: &anyhow::Error) {
        self.connections.discard(server);
        // HTTP/2 reports only that the connection was lost, not that the certificate was rejected.
        let refusal = self.connector.take_refusal();
        let refusal =
            refusal.map(|why| format!("the replica rejected this node's certificate: {why}"));
        let why = refusal.unwrap_or_else(|| match error.root_cause().to_string() {
            cause if cause == error.to_string() => cause,
            cause => format!("{error}: {cause}"),
        });
        self.outage.met(server, &why, false, Instant::now());
    }

    fn patience(&self) -> Duration {
        Duration::from_millis(patience_ms(self.welcome.heartbeat_ms, self.welcome.node_lease_ms))
    }

    /// Sends a hello to `server`, and forwards its messages until the stream ends.
    async fn attach(&mut self, server: &str) -> anyhow::Result<End> {
        let channel = tokio::select! {
            channel = self.connections.get(server) => channel.map_err(|error| anyhow!("{error:#}"))?,
            addr = self.hints.next(Some(server)) => return Ok(End::Hinted(addr)),
        };
        let (outbox, out) = Outbox::new(server.to_owned());
        let end = outbox.end.clone();
        let up = self.links.send(Link::Up(outbox).into()).await;
        up.ok().context("the agent is shutting down")?;
        // A new leader receives the hellos of all agents at once. If it fails too, its successor announces itself.
        let mut silence = match self.connections.has_standby(server) {
            true => self.patience().max(CONNECT_LIMIT),
            false => CONNECT_LIMIT,
        };
        let mut client =
            AgentServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let answer = tokio::select! {
            answer = timeout(silence, client.attach(out)) => answer.context("no response")?,
            addr = self.hints.next(Some(server)) => return Ok(End::Hinted(addr)),
        };
        let mut messages = match answer {
            Ok(answer) => answer.into_inner(),
            Err(status) if status.code() == Code::Unauthenticated => {
                return Ok(End::Refused { why: status.message().to_owned(), until_mended: true });
            }
            Err(status) => return Err(status.into()),
        };
        let mut is_welcomed = false;
        loop {
            let message = tokio::select! {
                biased;
                () = end.notified() => return Ok(End::HungUp),
                message = timeout(silence, messages.message()) => message,
                addr = self.hints.next(Some(server)) => return Ok(End::Hinted(addr)),
            };
            let Some(message) = message.context("timed out waiting for a message")?? else { break };
            match &message.kind {
                Some(Kind::Refused(refused)) => return Ok(End::of(refused.clone())),
                Some(Kind::Welcome(welcome)) => {
                    (self.welcome, is_welcomed) = (*welcome, true);
                    self.hints.welcomed(welcome.term);
                    silence = self.patience();
                }
                // The server can still reject the node after its welcome, but not after it has acknowledged a heartbeat.
                Some(Kind::HeartbeatAck(_)) => self.outage.welcomed(server, Instant::now()),
                Some(Kind::Replicas(replicas)) => self.servers.announce(&replicas.addrs),
                // A follower's list may be outdated, so it serves only until a leader has sent one.
                Some(Kind::Standbys(standbys)) if is_welcomed || self.welcome.term == 0 => {
                    self.connections.stand_by(standbys, server);
                }
                _ => {}
            }
            if self.links.send(Link::Message(Box::new(message)).into()).await.is_err() {
                break;
            }
            if self.connections.follow_certificate() {
                return Ok(End::Leader(server.to_owned())); // Reconnect before the old certificate expires.
            }
        }
        let why = "the replica closed the connection without a response".to_owned();
        Ok(if is_welcomed { End::Served } else { End::Refused { why, until_mended: false } })
    }
}

impl End {
    fn of(refused: v1::Refused) -> End {
        match refused {
            v1::Refused { r#final: true, why, .. } => End::Final(why),
            v1::Refused { retry_after_ms: after_ms @ 1.., .. } => End::Later(after_ms),
            v1::Refused { leader, .. } if !leader.is_empty() => End::Leader(leader),
            v1::Refused { why, until_mended, .. } => End::Refused { why, until_mended },
        }
    }
}

/// How long a server may send nothing before the agent tries another. This is normally four heartbeat intervals, but is
/// shortened to leave half of the node lease for finding the leader.
pub fn patience_ms(heartbeat_ms: u64, node_lease_ms: u64) -> u64 {
    let heartbeat_ms = heartbeat_ms.max(50);
    let usual_ms = (heartbeat_ms * 4).max(CONNECT_LIMIT.as_millis() as u64);
    usual_ms.min(node_lease_ms / 2).max(heartbeat_ms * 3 / 2)
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::{Heartbeat, LogChunk, agent_message};

    use super::*;

    #[tokio::test]
    async fn a_heartbeat_overtakes_queued_log_chunks() {
        let (outbox, mut out) = Outbox::new(String::new());
        let log = AgentMessage { kind: Some(agent_message::Kind::Log(LogChunk::default())) };
        while outbox.logs.try_send(log.clone()).is_ok() {}
        let beat =
            AgentMessage { kind: Some(agent_message::Kind::Heartbeat(Heartbeat::default())) };
        outbox.control.try_send(beat.clone()).unwrap();
        let first = [out.next().await, out.next().await];
        assert!(first.contains(&Some(beat)), "{first:?}");
    }
}
