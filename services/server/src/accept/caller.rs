//! Tracks each caller's identity, and closes a connection when its certificate, or the token of one of its open
//! requests, expires or is revoked.
//!
//! One task checks all connections. A timer in each connection would wake thousands of idle tasks every second.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use rowen_api::Revocation;
use rowen_state::Cluster;
use rowen_tls::Certificate;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tonic::Status;

use super::{closer::Closer, strangers::Visit};
use crate::{
    consensus::state_machine::Views,
    identity::{
        limits::{Limited, Limits, Permit},
        principal::{Principal, Proof},
    },
    mutex::lock,
    system_time::unix_s,
};

/// How long a caller with a certificate may take to send its first request.
const FIRST_REQUEST: Duration = Duration::from_secs(10);
/// How long a stranger may stay connected. It can only ask whether the replica is healthy.
const VISIT: Duration = Duration::from_secs(60);
/// How often each connection is checked.
const LOOK: Duration = Duration::from_secs(2);
/// After a revocation, how long the connection stays open for the console's last event, and for the answer to a request
/// that has revoked its own token. New requests are refused at once.
const LAST_ANSWER: Duration = Duration::from_secs(1);

/// The other end of a connection.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) addr: SocketAddr,
    /// Already checked by the TLS handshake. `None`: the caller has shown none, or the replica runs without TLS.
    pub(crate) certificate: Option<Arc<Certificate>>,
    pub(crate) is_secure: bool,
    /// Without TLS: whether the caller is on this machine, and is root or the replica's own Unix user.
    pub(crate) is_owner: bool,
    known: Arc<Mutex<Known>>,
}

/// What the requests on a connection have shown of its caller.
#[derive(Debug, Default)]
struct Known {
    /// Certificates and tokens of the requests that were allowed. Each open request with a token shares the permit.
    proofs: Vec<(Proof, Arc<Permit>)>,
    /// The deadline for an authorized request, while there is no proof.
    until: Option<Instant>,
    /// Set while the caller counts as a stranger.
    visit: Option<Visit>,
    /// Has a receiver for each open request to the console.
    revocation: watch::Sender<Revocation>,
}

impl Caller {
    /// A caller that has not presented a certificate.
    pub(crate) fn new(addr: SocketAddr, is_secure: bool) -> Caller {
        Caller { addr, certificate: None, is_secure, is_owner: false, known: Arc::default() }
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

    /// Counts a caller on this machine as the replica's owner.
    pub(crate) fn trusted(self) -> Caller {
        Caller { is_owner: self.addr.ip().to_canonical().is_loopback(), ..self }
    }

    /// Takes note of a request that is allowed. Fails if the principal has too many connections. Keep the result until
    /// the response has ended, so that revoking the request's token interrupts it.
    pub(crate) fn asks(
        &self,
        principal: &Principal,
        limits: &Arc<Limits>,
    ) -> Result<Option<Arc<Permit>>, Status> {
        let mut known = self.known();
        if let Some((_, permit)) = known.proofs.iter().find(|(it, _)| *it == principal.proof) {
            return Ok(Some(permit.clone()));
        }
        if principal.rights.is_empty() {
            return Ok(None);
        }
        let permit = Arc::new(limits.take(Limited::Connections, principal)?);
        known.proofs.push((principal.proof.clone(), permit.clone()));
        known.visit = None;
        known.until = None;
        Ok(Some(permit))
    }

    /// Returns a receiver that changes shortly before a revocation closes the connection.
    pub(crate) fn watch_revocation(&self) -> watch::Receiver<Revocation> {
        self.known().revocation.subscribe()
    }

    /// Counts the caller as a stranger until one of its requests is allowed.
    pub(super) fn set_stranger(&self, visit: Visit) {
        self.known().visit = Some(visit);
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.known)
    }
}

/// The caller of an open connection.
pub(super) struct Tracked {
    pub(super) caller: Caller,
    pub(super) closer: Arc<Closer>,
}

impl Tracked {
    fn check(&self, view: &Cluster, now: Instant, now_s: u64) {
        const REVOKED: &str = "its certificate or token was revoked";
        let mut known = self.caller.known();
        // A browser that has signed out uses the same connection for its next session, which must not be interrupted.
        known.proofs.retain(|(proof, permit)| {
            proof.secret().is_none() || Arc::strong_count(permit) > 1 || proof.holds(view)
        });
        if known.proofs.is_empty() && now >= *known.until.get_or_insert(now + VISIT) {
            self.closer.close("no authorized request arrived in time");
        } else if self.caller.certificate.as_ref().is_some_and(|own| now_s > own.expires_s) {
            self.closer.close("its certificate has expired");
        } else if !known.proofs.iter().all(|(proof, _)| proof.holds(view)) {
            known.revocation.send_replace(Revocation);
            let closer = self.closer.clone();
            tokio::spawn(async move {
                sleep(LAST_ANSWER).await;
                closer.close(REVOKED);
            });
        }
    }
}

/// The callers of all open connections.
#[derive(Default)]
pub(super) struct Callers(Mutex<Vec<Weak<Tracked>>>);

impl Callers {
    /// Checks `caller` periodically until the result is dropped.
    pub(super) fn track(&self, caller: Caller, closer: Arc<Closer>) -> Arc<Tracked> {
        let patience = if caller.certificate.is_some() { FIRST_REQUEST } else { VISIT };
        caller.known().until = Some(Instant::now() + patience);
        let tracked = Arc::new(Tracked { caller, closer });
        lock(&self.0).push(Arc::downgrade(&tracked));
        tracked
    }

    /// Closes the connections that may no longer stay open. Never returns.
    pub(super) async fn run(&self, views: Views) {
        loop {
            sleep(LOOK).await;
            // The list is taken out, so that new connections do not wait for the checks.
            let mut all = std::mem::take(&mut *lock(&self.0));
            let (view, now, now_s) = (views.borrow().clone(), Instant::now(), unix_s());
            all.retain(|one| one.upgrade().inspect(|one| one.check(&view, now, now_s)).is_some());
            lock(&self.0).append(&mut all);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::principal::Right;

    /// The token is not in the cluster's state, as after a revocation.
    fn ask_with_revoked_token(caller: &Caller) -> Option<Arc<Permit>> {
        let (rights, proof) = (&[Right::ReadJobs], Proof::Token([0; 32]));
        let principal = Principal { rights, proof, ..Principal::own("ann") };
        caller.asks(&principal, &Arc::default()).unwrap()
    }

    /// A caller and its open request.
    fn revoked() -> (Caller, Option<Arc<Permit>>) {
        let caller = Caller::test("192.0.2.1:1".parse().unwrap(), None, true);
        let request = ask_with_revoked_token(&caller);
        (caller, request)
    }

    /// Why the caller's connection is closed, and after how much simulated time.
    async fn closed(caller: Caller) -> (&'static str, Duration) {
        let (callers, began) = (Callers::default(), Instant::now());
        let tracked = callers.track(caller, Arc::default());
        tokio::select! {
            () = callers.run(watch::channel(Arc::new(Cluster::newest())).1) => unreachable!(),
            why = std::future::poll_fn(|context| tracked.closer.poll(context)) => (why, began.elapsed()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_revocation_reaches_the_console_before_the_connection_closes() {
        let (caller, _request) = revoked();
        let (mut revocation, closed) = (caller.watch_revocation(), tokio::spawn(closed(caller)));
        revocation.changed().await.unwrap();
        let notified = Instant::now();
        assert_eq!(closed.await.unwrap().0, "its certificate or token was revoked");
        assert_eq!(notified.elapsed(), LAST_ANSWER);
    }

    #[tokio::test(start_paused = true)]
    async fn a_logout_just_before_a_check_has_time_for_its_answer() {
        let why = "its certificate or token was revoked";
        let (caller, _request) = revoked();
        assert_eq!(closed(caller).await, (why, LOOK + LAST_ANSWER));
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_logout_the_connection_serves_the_next_session() {
        let (caller, request) = revoked();
        drop(request);
        let revocation = caller.watch_revocation();
        let closed = tokio::spawn(closed(caller.clone()));
        sleep(LOOK / 2).await;
        let next = Principal { rights: &[Right::ReadJobs], ..Principal::own("ann") };
        let _request = caller.asks(&next, &Arc::default()).unwrap();
        sleep(2 * VISIT).await;
        assert!(!closed.is_finished() && !revocation.has_changed().unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_with_only_a_revoked_token_is_closed_like_a_strangers() {
        let caller = Caller::test("192.0.2.1:1".parse().unwrap(), None, true);
        let closed = tokio::spawn(closed(caller.clone()));
        sleep(LOOK / 2).await;
        drop(ask_with_revoked_token(&caller));
        assert_eq!(closed.await.unwrap(), ("no authorized request arrived in time", LOOK + VISIT));
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_without_an_authorized_request_is_closed() {
        let why = "no authorized request arrived in time";
        let caller = |identity| Caller::test("192.0.2.1:1".parse().unwrap(), identity, true);
        assert_eq!(closed(caller(None)).await, (why, VISIT));
        assert_eq!(closed(caller(Some("agent/n1"))).await, (why, FIRST_REQUEST));
    }
}
