//! Accepts connections on a thread of its own, and hands each one to Raft's runtime or to the main runtime.
//!
//! Replicas share the port with agents and clients, but never wait behind them: their connections are recognized before
//! any work is queued on the main runtime (`greeting.rs`), and some file descriptors are reserved for them.

mod caller;
mod closer;
mod connection;
mod greeting;
mod local_user;
mod strangers;
mod turns;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::ensure;
use rowen_raft::task::Thread;
use rowen_tls::{Certificate, Credentials, Role};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;

pub(crate) use self::caller::Caller;
use self::{
    caller::Callers,
    closer::Closer,
    connection::{Connection, Io},
    strangers::{Strangers, Visit},
    turns::Turns,
};
use crate::{
    consensus::state_machine::Views,
    identity::limits::{most_connections, open_files},
};

/// How long the TLS handshake may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// Connections that may wait to be served after their handshake.
const WAITING: usize = 64;
/// How long the replica waits after it could not accept a connection.
const PAUSE: Duration = Duration::from_millis(100);
/// Connections that may wait to be accepted. The kernel lowers this to `net.core.somaxconn`.
const BACKLOG: u32 = 65_535;
/// The most file descriptors that are kept from clients, for the log, the archive, hooks and Raft's connections.
const RESERVED_FILES: usize = 1_024;

/// Connections that are ready to be served.
pub(crate) type Connections = ReceiverStream<io::Result<Connection>>;

/// The connections of one port.
pub(crate) struct Incoming {
    /// These must be served on Raft's runtime.
    pub(crate) raft: Connections,
    /// All others. Dropping this stream closes the port.
    pub(crate) clients: Connections,
}

/// Listens with a backlog that can hold a wave of reconnecting agents. A full backlog would also drop Raft's attempts.
pub(crate) fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Starts to accept connections. With `credentials`, only TLS is accepted. `raft` is Raft's runtime.
pub(crate) fn incoming(
    listener: TcpListener,
    credentials: Option<Arc<Credentials>>,
    views: Views,
    raft: &Handle,
) -> io::Result<Incoming> {
    with_file_limit(listener, credentials, views, raft, open_files())
}

fn with_file_limit(
    listener: TcpListener,
    credentials: Option<Arc<Credentials>>,
    views: Views,
    raft: &Handle,
    files: usize,
) -> io::Result<Incoming> {
    let route = |runtime| {
        let (sender, receiver) = mpsc::channel(WAITING);
        (Route { runtime, sender }, ReceiverStream::new(receiver))
    };
    let ((to_raft, raft), (to_clients, clients)) = (route(raft.clone()), route(Handle::current()));
    let reserved = RESERVED_FILES.min(files / 4);
    let acceptor = Arc::new(Acceptor {
        credentials,
        to_raft,
        to_clients,
        strangers: Arc::new(Strangers::new(most_connections())),
        callers: Callers::default(),
        turns: Turns::new(&Handle::current()),
        client_files: Arc::new(Semaphore::new(files - reserved)),
        spare_files: Arc::new(Semaphore::new(reserved.div_ceil(4))),
    });
    let thread = Thread::start("rowen-accept")?;
    let listener = {
        let _entered = thread.runtime().enter();
        TcpListener::from_std(listener.into_std()?)?
    };
    thread.runtime().spawn(acceptor.clone().run(listener));
    tokio::spawn(async move {
        tokio::select! {
            () = acceptor.to_clients.sender.closed() => drop(thread),
            () = acceptor.callers.run(views) => {}
        }
    });
    Ok(Incoming { raft, clients })
}

struct Acceptor {
    credentials: Option<Arc<Credentials>>,
    to_raft: Route,
    to_clients: Route,
    strangers: Arc<Strangers>,
    callers: Callers,
    turns: Turns,
    /// One permit for each connection that is not Raft's.
    client_files: Arc<Semaphore>,
    /// When clients have used all their permits, these allow accepting a connection to see whether it is Raft's.
    spare_files: Arc<Semaphore>,
}

/// Where one kind of connection is served.
struct Route {
    runtime: Handle,
    sender: mpsc::Sender<io::Result<Connection>>,
}

/// A connection before its handshake.
struct Arrival {
    addr: SocketAddr,
    visit: Visit,
    closer: Arc<Closer>,
    file: OwnedSemaphorePermit,
}

impl Acceptor {
    async fn run(self: Arc<Self>, listener: TcpListener) {
        let mut warned = None::<Instant>;
        loop {
            let (stream, addr) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}; trying again");
                    sleep(PAUSE).await;
                    continue;
                }
            };
            let (file, is_spare) = tokio::select! {
                biased;
                file = self.client_files.clone().acquire_owned() => (file, false),
                file = self.spare_files.clone().acquire_owned() => (file, true),
            };
            if is_spare && warned.is_none_or(|at| at.elapsed() > PATIENCE) {
                warned = Some(Instant::now());
                tracing::warn!(
                    "too many connections, so new clients are rejected; raise the limit of {} open files",
                    open_files()
                );
            }
            let file = file.expect("the semaphores are never closed");
            let (visit, closer) = self.strangers.admit(addr.ip());
            tokio::spawn(self.clone().route(
                stream,
                Arrival { addr, visit, closer, file },
                is_spare,
            ));
        }
    }

    async fn route(self: Arc<Self>, stream: TcpStream, arrival: Arrival, is_spare: bool) {
        let is_secure = self.credentials.is_some();
        let is_raft = (is_secure || arrival.addr.ip().to_canonical().is_loopback())
            && greeting::is_raft(&stream, is_secure).await;
        let Ok(stream) = stream.into_std() else { return };
        if is_raft {
            // The handshake stays on this thread, so that Raft's thread does no work for an unauthenticated caller.
            tokio::spawn(self.serve(stream, arrival, true));
        } else if !is_spare {
            // Without TLS there is no handshake, so nothing waits for the main runtime while it counts as a stranger.
            let runtime =
                if is_secure { self.to_clients.runtime.clone() } else { Handle::current() };
            runtime.spawn(self.serve(stream, arrival, false));
        }
    }

    async fn serve(self: Arc<Self>, stream: std::net::TcpStream, arrival: Arrival, is_raft: bool) {
        let Arrival { addr, visit, closer, file } = arrival;
        let route = if is_raft { &self.to_raft } else { &self.to_clients };
        let evicted = std::future::poll_fn(|context| closer.poll(context));
        let opened = tokio::select! {
            opened = self.open(stream, addr, &route.runtime, is_raft) => opened,
            _ = evicted => return,
        };
        let (stream, caller) = match opened {
            Ok(opened) => opened,
            Err(error) => return tracing::debug!(%addr, "refused a connection: {error:#}"),
        };
        // Operators, agents and replicas are known by their certificates. Tenants may be many, and count as strangers
        // until their first request.
        let role = caller.certificate.as_ref().map(|own| own.identity.role);
        match caller.is_secure && role.is_none_or(|role| role == Role::Tenant) {
            true => caller.set_stranger(visit),
            false => drop(visit),
        }
        let (tracked, _file) = (self.callers.track(caller, closer), (!is_raft).then_some(file));
        let _ = route.sender.send(Ok(Connection { stream, tracked, _file })).await;
    }

    /// Registers the socket with `runtime`, and performs the TLS handshake.
    async fn open(
        &self,
        stream: std::net::TcpStream,
        addr: SocketAddr,
        runtime: &Handle,
        is_raft: bool,
    ) -> anyhow::Result<(Box<dyn Io>, Caller)> {
        // Without this each streamed answer waits 40 ms for the client's delayed acknowledgement.
        stream.set_nodelay(true)?;
        let stream = {
            let _entered = runtime.enter();
            TcpStream::from_std(stream)?
        };
        let mut caller = Caller::new(addr, self.credentials.is_some());
        let Some(credentials) = &self.credentials else {
            caller.is_owner = local_user::is_owner(addr, stream.local_addr()?);
            return Ok((Box::new(stream), caller));
        };
        ensure!(is_raft || self.turns.wait(&stream).await, "the client has left");
        let acceptor = TlsAcceptor::from(credentials.server()?);
        let accepted = timeout(PATIENCE, acceptor.accept(stream)).await?;
        let stream = accepted.inspect_err(|error| credentials.record_failure(addr.ip(), error))?;
        let peer = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        caller.certificate = peer.map(|der| Certificate::read(der)).transpose()?.map(Arc::new);
        let role = caller.certificate.as_ref().map(|own| own.identity.role);
        ensure!(!is_raft || role == Some(Role::Replica), "Raft requires a replica's certificate");
        Ok((Box::new(stream), caller))
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use rowen_tls::{Authority, Connector, Identity};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tower::ServiceExt as _;

    use super::*;

    fn listen(credentials: Option<Arc<Credentials>>, files: usize) -> (String, Incoming) {
        let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let views = tokio::sync::watch::channel(Arc::default()).1;
        (addr, with_file_limit(listener, credentials, views, &Handle::current(), files).unwrap())
    }

    #[tokio::test]
    async fn raft_connects_when_clients_have_used_all_their_files() {
        let (addr, mut incoming) = listen(None, 4);
        let connect = async || {
            let mut client = TcpStream::connect(&addr).await.unwrap();
            client.write_all(b"GET /").await.unwrap();
            client
        };
        let mut open = Vec::new();
        for _ in 0..3 {
            open.push((connect().await, incoming.clients.next().await));
        }
        assert!(connect().await.read_u8().await.is_err(), "a fourth client is rejected");
        let channel = rowen_raft::dial_tcp()(&addr).unwrap();
        tokio::spawn(channel.oneshot(Default::default()));
        let _raft = incoming.raft.next().await.unwrap().unwrap();
        open.pop();
        let _client = connect().await;
        incoming.clients.next().await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn with_tls_only_a_replica_reaches_the_runtime_of_raft() {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(&dir.path().join("ca")).unwrap();
        let credentials = |role, name| {
            let own = dir.path().join(name);
            authority.issue(&Identity::new(role, name).unwrap(), 1, &own).unwrap();
            Some(Arc::new(Credentials::open(&own).unwrap()))
        };
        let (addr, mut incoming) = listen(credentials(Role::Replica, "r1"), 100);
        let agent = Connector::new(credentials(Role::Agent, "n1"));
        assert!(agent.for_raft().stream(&addr).await.unwrap().read_u8().await.is_err());
        let replica = Connector::new(credentials(Role::Replica, "r2"));
        let _raft = replica.for_raft().stream(&addr).await.unwrap();
        let _other = replica.stream(&addr).await.unwrap();
        for connections in [&mut incoming.raft, &mut incoming.clients] {
            let connection = connections.next().await.unwrap().unwrap();
            let certificate = connection.tracked.caller.certificate.as_ref().unwrap();
            assert_eq!(certificate.identity.name, "r2");
        }
    }
}
