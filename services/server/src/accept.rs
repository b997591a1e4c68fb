//! Accepts connections, tracks each caller's identity and limits connection lifetimes.
//!
//! A caller without a certificate is unauthenticated (a *stranger*) until a request presents a token. If there are too
//! many unauthenticated connections, the server closes the oldest one from the address that has the most, so that one
//! address cannot lock out the others. A connection is also closed when the caller's certificate or token expires or is
//! revoked.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll},
    time::Duration,
};

use rowen_api::Revocation;
use rowen_tls::{Certificate, Credentials};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, transport::server::Connected};

use crate::{
    auth::{
        limits::{Limited, Limits, Permit, most_connections},
        principal::{Principal, Proof},
    },
    consensus::state_machine::Views,
    leader::clock::unix_s,
    lock,
};

/// How long the TLS handshake may take, and after it the first request.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a stranger may stay. He can only ask whether the replica is healthy.
const VISIT: Duration = Duration::from_secs(60);
/// How often each connection is checked. A revoked certificate works for that much longer.
const LOOK: Duration = Duration::from_secs(2);
/// After a revocation, how long the console has to send its last event before the connection is closed.
const LAST_EVENT: Duration = Duration::from_secs(1);
/// Connections that may wait to be served after their handshake.
const WAITING: usize = 64;
/// How long the replica waits after it could not accept a connection, because too many files are open, say.
const PAUSE: Duration = Duration::from_millis(100);

/// The other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) addr: SocketAddr,
    /// Already checked by the TLS handshake. `None`: the caller has shown none, or the replica runs without TLS.
    pub(crate) certificate: Option<Arc<Certificate>>,
    pub(crate) is_secure: bool,
    known: Arc<Mutex<Known>>,
}

/// What the requests on a connection have shown of its caller.
#[derive(Debug, Default)]
struct Known {
    /// Certificates and tokens of the requests that were allowed. The connection ends when one of them is revoked.
    proofs: Vec<(Proof, Permit)>,
    /// Counts the caller as a stranger, as long as he is one.
    visit: Option<Visit>,
    /// Has a receiver for each open request to the console.
    revocation: watch::Sender<Revocation>,
}

impl Caller {
    /// A caller that has not presented a certificate.
    pub(crate) fn new(addr: SocketAddr, is_secure: bool) -> Caller {
        Caller { addr, certificate: None, is_secure, known: Arc::default() }
    }

    /// A caller without a connection.
    #[cfg(test)]
    pub(crate) fn test(addr: SocketAddr, identity: Option<&str>, is_secure: bool) -> Caller {
        let certificate = identity.map(|identity| Certificate {
            identity: identity.parse().unwrap(),
            issued_s: 1_000,
            expires_s: u64::MAX,
        });
        Caller { certificate: certificate.map(Arc::new), ..Caller::new(addr, is_secure) }
    }

    /// Takes note of a request that is allowed. Fails if the principal has too many connections.
    pub(crate) fn asks(&self, principal: &Principal, limits: &Arc<Limits>) -> Result<(), Status> {
        let mut known = self.known();
        let is_known = known.proofs.iter().any(|(proof, _)| *proof == principal.proof);
        if !is_known && !principal.rights.is_empty() {
            let permit = limits.take(Limited::Connections, principal)?;
            known.proofs.push((principal.proof.clone(), permit));
            known.visit = None;
        }
        Ok(())
    }

    /// Returns a receiver that changes shortly before a revocation closes the connection.
    pub(crate) fn watch_revocation(&self) -> watch::Receiver<Revocation> {
        self.known().revocation.subscribe()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.known)
    }

    /// Waits until the connection has to end, and says why.
    async fn outlasts(self, mut sent_away: oneshot::Receiver<()>, views: Views) -> &'static str {
        let until = Instant::now() + if self.certificate.is_some() { PATIENCE } else { VISIT };
        let mut is_stranger = true;
        loop {
            tokio::select! {
                sent = &mut sent_away, if is_stranger => match sent {
                    Ok(()) => return "too many unauthenticated connections",
                    Err(_) => is_stranger = false, // a token has shown who he is
                },
                () = sleep(LOOK) => {}
            }
            if self.known().proofs.is_empty() && Instant::now() >= until {
                return "no authorized request arrived in time";
            }
            if self.certificate.as_ref().is_some_and(|own| unix_s() > own.expires_s) {
                return "its certificate has expired";
            }
            let view = views.borrow().clone();
            if !self.known().proofs.iter().all(|(proof, _)| proof.holds(&view)) {
                let has_console = self.known().revocation.send(Revocation).is_ok();
                if has_console {
                    sleep(LAST_EVENT).await;
                }
                return "its certificate or token was revoked";
            }
        }
    }
}

/// Accepts connections for as long as the receiver lives. With `credentials`, only TLS is accepted.
pub(crate) fn incoming(
    listener: TcpListener,
    credentials: Option<Arc<Credentials>>,
    views: Views,
) -> ReceiverStream<io::Result<Connection>> {
    let (sender, receiver) = mpsc::channel(WAITING);
    let strangers = Arc::new(Strangers::new(most_connections()));
    tokio::spawn(async move {
        loop {
            let (stream, addr) = tokio::select! {
                () = sender.closed() => return,
                accepted = listener.accept() => match accepted {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        tracing::warn!("cannot accept a connection: {error}; trying again");
                        sleep(PAUSE).await;
                        continue;
                    }
                }
            };
            let (visit, mut sent_away) = strangers.let_in(addr.ip());
            let (sender, credentials, views) = (sender.clone(), credentials.clone(), views.clone());
            tokio::spawn(async move {
                let opened = tokio::select! {
                    opened = open(stream, addr, credentials) => opened,
                    _ = &mut sent_away => return,
                };
                let (stream, caller) = match opened {
                    Ok(opened) => opened,
                    Err(error) => return tracing::debug!(%addr, "refused a connection: {error:#}"),
                };
                // Operators, agents and replicas are known by their certificates. Tenants may be many, and count as
                // strangers until their first request.
                let role = caller.certificate.as_ref().map(|own| own.identity.role);
                if caller.is_secure && role.is_none_or(|role| role == rowen_tls::Role::Tenant) {
                    caller.known().visit = Some(visit);
                }
                let until = Box::pin(caller.clone().outlasts(sent_away, views));
                let _ = sender.send(Ok(Connection { stream, caller, until })).await;
            });
        }
    });
    ReceiverStream::new(receiver)
}

/// The connections whose callers are still strangers.
#[derive(Debug)]
struct Strangers {
    /// The most that may be there at once.
    room: usize,
    there: Mutex<There>,
}

#[derive(Debug, Default)]
struct There {
    count: usize,
    last: u64,
    /// The oldest first. The sender tells a connection to end.
    by_address: BTreeMap<IpAddr, VecDeque<(u64, oneshot::Sender<()>)>>,
}

/// Counts as one stranger until it is dropped.
#[derive(Debug)]
struct Visit {
    strangers: Arc<Strangers>,
    from: IpAddr,
    id: u64,
}

impl Strangers {
    fn new(room: usize) -> Strangers {
        Strangers { room, there: Mutex::default() }
    }

    /// Counts one more stranger. The receiver resolves when his connection must make room for another; it fails when he
    /// is no stranger any more.
    fn let_in(self: &Arc<Self>, addr: IpAddr) -> (Visit, oneshot::Receiver<()>) {
        let (sender, sent_away) = oneshot::channel();
        let from = network_of(addr);
        let mut there = self.there();
        if there.count >= self.room {
            let most = there.by_address.values_mut().max_by_key(|visits| visits.len());
            if let Some((_, oldest)) = most.and_then(VecDeque::pop_front) {
                let _ = oldest.send(());
                there.count -= 1;
            }
        }
        there.last += 1;
        there.count += 1;
        let id = there.last;
        there.by_address.entry(from).or_default().push_back((id, sender));
        (Visit { strangers: self.clone(), from, id }, sent_away)
    }

    fn there(&self) -> MutexGuard<'_, There> {
        lock(&self.there)
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        let mut there = self.strangers.there();
        let Some(visits) = there.by_address.get_mut(&self.from) else { return };
        let before = visits.len();
        visits.retain(|(id, _)| *id != self.id);
        let (left, is_last) = (before - visits.len(), visits.is_empty());
        there.count -= left;
        if is_last {
            there.by_address.remove(&self.from);
        }
    }
}

/// The /64 network of an IPv6 address: one machine can have all addresses of such a network.
fn network_of(addr: IpAddr) -> IpAddr {
    match addr.to_canonical() {
        IpAddr::V6(addr) => Ipv6Addr::from_bits(addr.to_bits() & !(u128::MAX >> 64)).into(),
        addr => addr,
    }
}

async fn open(
    stream: TcpStream,
    addr: SocketAddr,
    credentials: Option<Arc<Credentials>>,
) -> anyhow::Result<(Box<dyn Io>, Caller)> {
    // Without this each streamed answer waits 40 ms for the client's delayed acknowledgement.
    stream.set_nodelay(true)?;
    let is_secure = credentials.is_some();
    let caller = Caller::new(addr, is_secure);
    let Some(credentials) = credentials else { return Ok((Box::new(stream), caller)) };
    let acceptor = TlsAcceptor::from(credentials.server()?);
    let stream = timeout(PATIENCE, acceptor.accept(stream)).await??;
    let peer = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let certificate = peer.map(|der| Certificate::read(der)).transpose()?.map(Arc::new);
    Ok((Box::new(stream), Caller { certificate, ..caller }))
}

/// With TLS or without.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl Io for TcpStream {}
impl Io for TlsStream<TcpStream> {}

/// One connection.
pub(crate) struct Connection {
    stream: Box<dyn Io>,
    caller: Caller,
    until: Pin<Box<dyn Future<Output = &'static str> + Send>>,
}

impl Connection {
    /// The stream, or an error once the connection has to end. Both reads and writes ask, because a peer that stops
    /// reading may leave the replica with nothing but writes to try.
    fn open(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut dyn Io>> {
        let Poll::Ready(why) = self.until.as_mut().poll(context) else {
            return Ok(Pin::new(&mut *self.stream));
        };
        self.until = Box::pin(std::future::ready(why));
        tracing::debug!(addr = %self.caller.addr, "closing a connection: {why}");
        Err(io::Error::new(io::ErrorKind::PermissionDenied, why))
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.open(context)?.poll_read(context, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.open(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.open(context)?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true // both kinds are
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.open(context)?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::principal::Right;

    /// A connection whose token is not in the cluster's state, as after a revocation.
    fn revoked() -> (Caller, impl Future<Output = &'static str>) {
        let caller = Caller::test("192.0.2.1:1".parse().unwrap(), None, true);
        let (rights, proof) = (&[Right::ReadJobs], Proof::Token([0; 32]));
        let principal = Principal { rights, proof, ..Principal::own("ann") };
        caller.asks(&principal, &Arc::default()).unwrap();
        let views = watch::channel(Arc::new(rowen_state::Cluster::newest())).1;
        (caller.clone(), caller.outlasts(oneshot::channel().1, views))
    }

    #[tokio::test(start_paused = true)]
    async fn a_revocation_reaches_the_console_before_the_connection_closes() {
        let (caller, closed) = revoked();
        let (mut revocation, closed) = (caller.watch_revocation(), tokio::spawn(closed));
        revocation.changed().await.unwrap();
        let notified = Instant::now();
        assert_eq!(closed.await.unwrap(), "its certificate or token was revoked");
        assert_eq!(notified.elapsed(), LAST_EVENT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_revocation_closes_other_connections_without_delay() {
        let began = Instant::now();
        assert_eq!(revoked().1.await, "its certificate or token was revoked");
        assert_eq!(began.elapsed(), Duration::ZERO);
    }

    #[test]
    fn the_address_with_most_strangers_makes_room() {
        let strangers = Arc::new(Strangers::new(4));
        let come = |addr: &str| strangers.let_in(addr.parse().unwrap());
        let mut many: Vec<_> = (1..=3).map(|n| come(&format!("2001:db8::{n}"))).collect();
        let (one, mut is_sent) = come("192.0.2.1");
        let next = come("::ffff:192.0.2.1");
        assert_eq!(many[0].1.try_recv(), Ok(()), "the oldest of the largest network");
        assert!(many[1].1.try_recv().is_err() && is_sent.try_recv().is_err());
        // A stranger is not counted any more when he was sent away, and when he leaves by himself.
        drop(many.remove(0));
        assert_eq!(strangers.there().count, 4);
        drop(one);
        assert_eq!(is_sent.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        drop((many, next));
        assert!(strangers.there().by_address.is_empty() && strangers.there().count == 0);
    }
}
