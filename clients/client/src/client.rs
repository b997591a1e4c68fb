//! The cluster client. It connects to the first replica in its list that responds, and then finds the leader.
//!
//! A mutating request keeps the same request ID across retries, so it takes effect only once.

use std::any::Any;
use std::error::Error as _;
use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::BoxFuture;
use rowen_api::Reply;
use rowen_api::v1::{DryRunRequest, DryRunResponse, GuardedRequest, RequestId, SubmitJobRequest};
use rowen_tls::Connector;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::service::interceptor::InterceptedService;
use tonic::{Response, Status};

use crate::connect::connect;
use crate::error::{CallError, ConnectFailure, PATIENCE, SOCKET_PREFIX, may_pass, wants_tls};
use crate::headers::{Channel, Headers, is_local};
use crate::logins::{self, Login};
use crate::review::{Review, Reviewer};
use crate::{released, services};

/// How long the first replica may take to answer: one that is frozen, or cut off from the others,
/// takes requests and says nothing. Doubles with each try, for requests that take their time.
const FIRST_TRY: Duration = Duration::from_secs(2);
/// First pause between two tries; doubles up to the second. A new leader is there within a second,
/// so a client that sleeps longer would be most of what a user waits for.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(100));
/// How long the leader may work on a dry run. The connection's keep-alive pings detect a frozen leader sooner.
const DRY_RUN_PATIENCE: Duration = Duration::from_secs(300);
/// How often a dry run is repeated after the leader has changed or the connection has failed.
const DRY_RUN_RETRIES: u32 = 2;
/// How long a first call waits for a login node's service.
const LOGIN_RESTART: Duration = Duration::from_secs(3);

/// The cluster to connect to, and the credentials to use.
#[derive(Clone, Default)]
pub struct Options {
    /// Replica addresses as HOST:PORT, tried in order.
    pub addrs: Vec<String>,
    /// The directory with `ca.crt` and, for a client certificate, `tls.crt` and `tls.key`. `None` disables TLS.
    pub tls: Option<PathBuf>,
    /// A bearer token. It is sent only over TLS or to this machine.
    pub token: Option<String>,
    /// Read consistency: `linearizable` (the default), `stale` or a log index.
    pub read: Option<String>,
}

/// A callback that receives a number from the metadata of a response.
type OnNumber = Box<dyn Fn(u64) + Send + Sync>;

/// The pending result of a call, including its retries.
pub type Call<'a, T> = BoxFuture<'a, Result<T, CallError>>;

/// The response of any RPC.
type Answer = Box<dyn Any + Send>;
/// Sends a request once.
type Attempt = Box<dyn FnMut(Channel) -> Reply<'static, Answer> + Send>;

/// A client of one cluster.
pub struct Client {
    addrs: Vec<String>,
    login_keys: Vec<String>,
    open: Option<Open>,
    /// Whether any replica ever answered. Before that there may be no cluster, and a call does not wait for one.
    answered: bool,
    id: String,
    seq: u64,
    headers: Headers,
    tls: Option<PathBuf>,
    /// Made of the files in `tls` when first used.
    connector: Option<Connector>,
    /// The callback for each key of the metadata.
    callbacks: Vec<(&'static str, OnNumber)>,
    review: Option<Review>,
    /// Whether an attempt of the current call may have been executed although it has failed.
    is_uncertain: bool,
    /// Whether each attempt of the current call first checks the replica's release.
    checks_release: bool,
    /// Whether a call has succeeded after that check.
    is_supported: bool,
    /// The replicas that have failed the current call since all of them were last tried.
    tried: Vec<String>,
}

#[derive(Clone)]
struct Open {
    addr: String,
    channel: Channel,
}

impl Client {
    /// Creates a client. It connects on the first call.
    pub fn new(options: Options) -> Client {
        let Options { addrs, tls, token, read } = options;
        Client {
            headers: Headers::new(read, token),
            login_keys: addrs.clone(),
            addrs,
            open: None,
            answered: false,
            id: random_id(),
            seq: 0,
            tls,
            connector: None,
            callbacks: Vec::new(),
            review: None,
            is_uncertain: false,
            checks_release: false,
            is_supported: false,
            tried: Vec::new(),
        }
    }

    /// A client with the same credentials that reads a replica's local state, which needs no leader.
    pub fn stale(&self) -> Client {
        let options =
            Options { addrs: self.addrs.clone(), tls: self.tls.clone(), ..Options::default() };
        Client { headers: self.headers.clone().stale(), ..Client::new(options) }
    }

    /// Clients for reads that run at the same time as this client's, on its connection.
    pub async fn readers<const N: usize>(&mut self) -> [Client; N] {
        // Each call reports or retries a failure to connect.
        let _ = self.connected().await;
        std::array::from_fn(|_| Client {
            open: self.open.clone(),
            headers: self.headers.clone(),
            tls: self.tls.clone(),
            connector: self.connector.clone(),
            ..Client::new(Options { addrs: self.addrs.clone(), ..Options::default() })
        })
    }

    /// Calls `callback` with the log index of each response that reports one.
    pub fn on_index(&mut self, callback: impl Fn(u64) + Send + Sync + 'static) {
        self.callbacks.push((rowen_api::INDEX_KEY, Box::new(callback)));
    }

    /// Calls `callback` with the Unix time at which the token expires, for each response that says that it is soon.
    pub fn on_expiry(&mut self, callback: impl Fn(u64) + Send + Sync + 'static) {
        self.callbacks.push((rowen_api::EXPIRES_KEY, Box::new(callback)));
    }

    /// Whether the client reaches the cluster through the socket of a login node.
    pub fn uses_login_node(&self) -> bool {
        self.addrs.iter().all(|addr| addr.starts_with(SOCKET_PREFIX)) && !self.addrs.is_empty()
    }

    /// Whether the way to the cluster is safe: over TLS, or on this machine, so that no third party reads along or
    /// poses as the cluster.
    pub fn is_private(&self) -> bool {
        self.tls.is_some() || self.uses_login_node() || self.addrs.iter().all(|addr| is_local(addr))
    }

    /// The base URL of the replica that answered last, or else of the first replica.
    pub fn url(&self) -> String {
        // The leader may advertise an address that only the cluster can reach.
        let open =
            self.open.as_ref().map(|open| &open.addr).filter(|addr| self.addrs.contains(addr));
        let addr = open.or(self.addrs.first()).map_or("", String::as_str);
        format!("{}://{addr}", if self.tls.is_some() { "https" } else { "http" })
    }

    /// Restricts this client to the login of the context `name`.
    pub fn set_context(&mut self, name: &str) {
        self.login_keys = self.addrs.iter().map(|addr| format!("{name}@{addr}")).collect();
    }

    /// Keeps a login, with which this account then asks the cluster unless it has a certificate or ROWEN_TOKEN is set.
    pub fn keep_login(&self, token: String, expires_unix_ms: u64) -> anyhow::Result<()> {
        let login = Login { token, expires_unix_ms, by_tls: self.tls.is_some() };
        logins::keep(&self.login_keys, Some(&login))
    }

    /// Asks with the login of this account from now on, whatever else it could show. False: it has none.
    pub fn use_login(&mut self) -> bool {
        let login = logins::find(&self.login_keys, self.tls.is_some());
        self.headers.show(login.map(|login| login.token))
    }

    /// Forgets the login that this account has at the cluster.
    pub fn forget_login(&self) -> anyhow::Result<()> {
        logins::keep(&self.login_keys, None)
    }

    /// An id for one request that changes something, to be kept through its retries.
    pub fn request_id(&mut self) -> Option<RequestId> {
        self.seq += 1;
        Some(RequestId { client: self.id.clone(), seq: self.seq })
    }

    /// Withholds all changes until `reviewer` has accepted a dry run. `None` ends the review.
    pub fn set_reviewer(&mut self, reviewer: Option<Reviewer>) {
        self.review = reviewer.map(|reviewer| Review { reviewer, batch: None });
    }

    /// Makes changes fail with [`CallError::Collected`] until [`Client::review_batch`] reviews them together. Returns
    /// false, and does nothing, if there is no reviewer.
    pub fn begin_batch(&mut self) -> bool {
        self.review.as_mut().map(|review| review.batch = Some(Vec::new())).is_some()
    }

    /// Reviews the changes that were collected since [`Client::begin_batch`].
    pub fn review_batch(&mut self) -> Call<'_, ()> {
        let batch = self.review.as_mut().and_then(|review| review.batch.take());
        self.review(batch.unwrap_or_default())
    }

    fn review(&mut self, requests: Vec<GuardedRequest>) -> Call<'_, ()> {
        Box::pin(async move {
            let result = self.long_dry_run(DryRunRequest { requests: requests.clone() }).await;
            if let Some(review) = &self.review {
                (review.reviewer)(&requests, result).map_err(CallError::Withheld)?;
            }
            self.review = None;
            Ok(())
        })
    }

    /// Finds the leader with an empty dry run, and then waits for its answer to `request`. The short attempts of
    /// [`Client::call`] would restart a large dry run before it could finish.
    async fn long_dry_run(&mut self, request: DryRunRequest) -> Result<DryRunResponse, CallError> {
        let send =
            |channel, request| async move { services::dry_runs(channel).dry_run(request).await };
        let mut retries = DRY_RUN_RETRIES;
        loop {
            self.call(DryRunRequest::default(), send).await?;
            let Open { addr, channel } = self.connected().await?;
            let silent = CallError::Silent { addr: addr.clone(), patience: DRY_RUN_PATIENCE };
            let answer =
                tokio::time::timeout(DRY_RUN_PATIENCE, send(channel.clone(), request.clone()));
            match answer.await.map_err(|_| silent)? {
                Err(status) if may_pass(&status) && retries > 0 => retries -= 1,
                answer => return Ok(answer?.into_inner()),
            }
        }
    }

    /// Succeeds if `request` may be sent.
    fn admit(&mut self, request: &dyn Any) -> Call<'_, ()> {
        let Some(review) = &mut self.review else { return Box::pin(async { Ok(()) }) };
        let error = match (GuardedRequest::of(request), &mut review.batch) {
            (Some(request), None) => return self.review(vec![request]),
            (Some(request), Some(batch)) => {
                batch.push(request);
                CallError::Collected
            }
            (None, _) => CallError::Withheld(anyhow::anyhow!("this request has no dry run")),
        };
        Box::pin(async { Err(error) })
    }

    /// Like [`Client::call`], for a request that changes the cluster. `id` selects the request's ID, if it has one.
    pub(crate) fn change<R: Clone + Send + 'static, T: Send + 'static, F>(
        &mut self,
        mut request: R,
        id: fn(&mut R) -> Option<&mut Option<RequestId>>,
        send: fn(Channel, R) -> F,
    ) -> Call<'_, T>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        Box::pin(async move {
            let admitted = self.admit(&request);
            admitted.await?;
            // A withheld request must not use up a number, because the log expects them to start at 1.
            if let Some(id @ None) = id(&mut request) {
                *id = self.request_id();
            }
            let is_submission = (&request as &dyn Any).is::<SubmitJobRequest>();
            let answer = self.call(request, send).await;
            answer.map_err(|error| error.with_outcome(is_submission, self.is_uncertain))
        })
    }

    /// The answer to `request`, which `send` sends again while the cluster changes its leader.
    pub(crate) fn call<R: Clone + Send + 'static, T: Send + 'static, F>(
        &mut self,
        request: R,
        send: fn(Channel, R) -> F,
    ) -> Call<'_, T>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        self.call_within(PATIENCE, request, send)
    }

    /// Like [`Client::call`], but stops retrying after `patience`.
    pub(crate) fn call_within<R: Clone + Send + 'static, T: Send + 'static, F>(
        &mut self,
        patience: Duration,
        request: R,
        send: fn(Channel, R) -> F,
    ) -> Call<'_, T>
    where
        F: Future<Output = Result<Response<T>, Status>> + Send + 'static,
    {
        // No old replica admits a login node.
        self.checks_release =
            !self.is_supported && !self.uses_login_node() && released::has_settings(&request);
        let answer = self.retry_boxed(
            patience,
            Box::new(move |channel| {
                let sent = send(channel, request.clone());
                Box::pin(async { Ok(sent.await?.map(|answer| Box::new(answer) as Answer)) })
            }),
        );
        Box::pin(async { Ok(*answer.await?.downcast().expect("`send` returns this type")) })
    }

    /// Not generic and not `async`, so that the retry loop is compiled once for all RPCs.
    fn retry_boxed(&mut self, patience: Duration, send: Attempt) -> Call<'_, Answer> {
        Box::pin(self.retry(patience, send))
    }

    async fn retry(&mut self, patience: Duration, mut send: Attempt) -> Result<Answer, CallError> {
        let deadline = Instant::now() + patience;
        let restarted = Instant::now() + LOGIN_RESTART;
        let (mut pause, mut longest) = (PAUSES.0, FIRST_TRY.min(patience));
        let (mut before, mut rejecting) = (None, Vec::new());
        self.is_uncertain = false;
        self.tried.clear();
        loop {
            let answered = self.answered;
            let mut is_redirected = false;
            let problem = match self.connected().await {
                // A replica that is too busy to finish the TLS handshake still exists.
                Err(error @ CallError::Unreachable { why: ConnectFailure::TimedOut, .. }) => error,
                Err(error @ CallError::CertificateRefused { .. }) => error,
                // The service of a login node may be restarting.
                Err(CallError::Unreachable { addrs, why })
                    if addrs.starts_with(SOCKET_PREFIX) && Instant::now() < restarted =>
                {
                    CallError::Unreachable { addrs, why }
                }
                Err(error) if !answered => return Err(error),
                Err(error) => error,
                // An address that drops packets has used up the time. The next call needs this connection, because it
                // would otherwise begin with the same address.
                Ok(Open { addr, .. }) if Instant::now() >= deadline => {
                    before.take().unwrap_or(CallError::Silent { addr: addr.clone(), patience })
                }
                Ok(Open { addr, channel }) => {
                    let (addr, channel) = (addr.clone(), channel.clone());
                    let until = deadline.min(Instant::now() + longest);
                    let checks_release = self.checks_release;
                    let attempt = async {
                        if checks_release {
                            released::check(channel.clone()).await?;
                        }
                        send(channel).await
                    };
                    let answer = timeout_at(until, attempt).await;
                    match answer {
                        Ok(Ok(response)) => {
                            self.answered = true;
                            self.is_supported |= checks_release;
                            self.report_numbers(&response);
                            return Ok(response.into_inner());
                        }
                        Ok(Err(status)) if may_pass(&status) => {
                            self.turn_away(&status);
                            is_redirected = before.is_none()
                                && rowen_api::leader(&status).is_some_and(|it| it == self.addrs[0]);
                            match self.check_tls(&addr, &status) {
                                Err(error @ CallError::WantsTls { .. }) => return Err(error),
                                Err(error) => error,
                                Ok(()) => {
                                    // A reset can overtake the alert of a rejection.
                                    rejecting.retain(|_| status.source().is_some());
                                    self.answered = true;
                                    self.is_uncertain |= !was_not_proposed(&status);
                                    status.into()
                                }
                            }
                        }
                        Ok(Err(status)) => {
                            // A rejected request may not have reached the log, which accepts only request 1 from a
                            // client that it does not know.
                            if self.seq == 1 {
                                (self.id, self.seq) = (random_id(), 0);
                            }
                            return Err(released::explain(status).into());
                        }
                        // What was said before says more than that it took too long to say it again.
                        Err(_) => {
                            let silent = CallError::Silent { addr, patience };
                            self.turn_away(&Status::unavailable("silent"));
                            (longest, self.is_uncertain) = (longest * 2, true);
                            before.take().unwrap_or(silent)
                        }
                    }
                }
            };
            // A replica with a wrong clock rejects valid certificates. A rejection is therefore final only if no other
            // replica has accepted the certificate before the same replica is tried again.
            if let CallError::CertificateRefused { addr, .. } = &problem {
                if rejecting.contains(addr) || self.addrs.len() == 1 {
                    return Err(problem);
                }
                rejecting.push(addr.clone());
            }
            // An attempt that the deadline cuts short would leave the outcome of a change unknown.
            if Instant::now() + pause + patience / 20 >= deadline {
                return Err(problem.after(patience));
            }
            before = Some(problem);
            // Most commands reach a follower first, which is no reason to wait.
            if !is_redirected {
                sleep(pause).await;
                pause = (pause * 2).min(PAUSES.1);
            }
        }
    }

    /// An error if the two sides do not agree on TLS.
    fn check_tls(&self, addr: &str, status: &Status) -> Result<(), CallError> {
        let connector = self.connector.as_ref().filter(|_| status.source().is_some());
        match connector.and_then(Connector::take_refusal) {
            Some(why) => Err(CallError::CertificateRefused { addr: addr.to_owned(), why }),
            None if wants_tls(status) => Err(CallError::WantsTls { addr: addr.to_owned() }),
            None => Ok(()),
        }
    }

    fn report_numbers<T>(&self, response: &Response<T>) {
        for (key, callback) in &self.callbacks {
            let number =
                response.metadata().get(*key).and_then(|text| text.to_str().ok()?.parse().ok());
            number.into_iter().for_each(callback);
        }
    }

    /// The connection in use, or a new one to the first address that accepts it.
    async fn connected(&mut self) -> Result<&Open, CallError> {
        if self.open.is_none() {
            let connector = match &self.connector {
                Some(connector) => connector.clone(),
                None => Connector::open(self.tls.as_deref())
                    .map_err(|error| CallError::NoCertificate(format!("{error:#}")))?,
            };
            self.connector = Some(connector.clone());
            let (mut why, mut rejected) = (ConnectFailure::NoAddress, None);
            for addr in &self.addrs {
                match connect(addr, &connector).await? {
                    Ok(channel) => {
                        let headers = self.headers.clone().to(addr, self.tls.is_some());
                        let channel = InterceptedService::new(channel, headers);
                        self.open = Some(Open { addr: addr.clone(), channel });
                        break;
                    }
                    Err(error) => {
                        if let Some(why) = connector.take_refusal() {
                            rejected =
                                Some(CallError::CertificateRefused { addr: addr.clone(), why });
                        }
                        // A busy replica is worth another try, even if the later ones are down.
                        if why != ConnectFailure::TimedOut {
                            why = error;
                        }
                    }
                }
            }
            if self.open.is_none() {
                return Err(
                    rejected.unwrap_or(CallError::Unreachable { addrs: self.addrs.join(","), why })
                );
            }
        }
        Ok(self.open.as_ref().expect("the connection was opened above"))
    }

    /// Adds the addresses that the client does not have yet to the end of its list.
    pub fn add_replicas(&mut self, addrs: &[String]) {
        for addr in addrs {
            if !self.addrs.contains(addr) {
                self.addrs.push(addr.clone());
            }
        }
    }

    /// Closes the connection, so that the next call tries the other replicas first.
    pub fn next_replica(&mut self) {
        let Some(left) = self.open.take() else { return };
        let position = self.addrs.iter().position(|addr| *addr == left.addr);
        self.addrs.rotate_left(position.map_or(0, |position| position + 1));
    }

    /// Leaves the replica that gave `status` for the leader that it names, unless that leader has just failed too. A
    /// replica that is cut off names an outdated leader, so the others must get their turn.
    fn turn_away(&mut self, status: &Status) {
        let Some(Open { addr, .. }) = self.open.take() else { return };
        if self.tried.contains(&addr) {
            self.tried.clear();
        }
        self.addrs.retain(|other| *other != addr);
        self.addrs.push(addr.clone());
        self.tried.push(addr);
        let is_new = |addr: &&str| !addr.is_empty() && !self.tried.iter().any(|one| one == addr);
        if let Some(leader) = rowen_api::leader(status).filter(is_new) {
            self.addrs.retain(|addr| addr != leader);
            self.addrs.insert(0, leader.to_owned());
        }
    }
}

/// Whether a replica has turned a request away before it could reach the log.
fn was_not_proposed(status: &Status) -> bool {
    rowen_api::leader(status).is_some()
        || status.metadata().contains_key(rowen_api::NOT_PROPOSED_KEY)
}

/// 128 random bits in hexadecimal: no two processes of all clusters share a request id.
pub fn random_id() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("getrandom is always available on Linux");
    hex::encode(bytes)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use tonic::transport::Endpoint;

    use super::*;

    fn client(addrs: &[&str]) -> Client {
        let addrs = addrs.iter().map(|addr| (*addr).to_owned()).collect();
        Client::new(Options { addrs, ..Options::default() })
    }

    #[test]
    fn request_ids_differ_and_rise() {
        let (mut a, mut b) = (client(&[]), client(&[]));
        let (first, second) = (a.request_id().unwrap(), a.request_id().unwrap());
        assert_eq!((first.seq, second.seq), (1, 2));
        assert_eq!(first.client, second.client);
        assert_eq!(first.client.len(), 32);
        assert_ne!(first.client, b.request_id().unwrap().client);
    }

    #[test]
    fn a_leader_that_is_named_goes_first() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _guard = runtime.enter();
        let mut client = client(&["a:1", "b:1"]);
        let open = || Open {
            addr: "a:1".into(),
            channel: InterceptedService::new(
                Endpoint::from_static("http://a:1").connect_lazy(),
                Headers::default(),
            ),
        };
        client.open = Some(open());
        client.turn_away(&Status::unavailable("x"));
        assert_eq!(client.addrs, ["b:1", "a:1"]);
        let mut status = Status::unavailable("x");
        status.metadata_mut().insert(rowen_api::LEADER_KEY, "c:1".parse().unwrap());
        client.open = Some(open());
        client.turn_away(&status);
        assert_eq!(client.addrs, ["c:1", "b:1", "a:1"]);
        // The connection is to a later address if the earlier ones are down.
        client.open = Some(Open { addr: "b:1".into(), ..open() });
        client.next_replica();
        assert_eq!(client.addrs, ["a:1", "c:1", "b:1"]);
    }

    #[tokio::test]
    async fn replicas_with_an_outdated_leader_do_not_trap_the_client() {
        // `a` and `b` name each other, or `a` names a replica that is down.
        for named_by_a in ["b:1", "down:1"] {
            let mut client = client(&["a:1", "b:1", "leader:1"]);
            let reached = (0..4).any(|_| {
                let addr = client.addrs.iter().find(|addr| *addr != "down:1").unwrap().clone();
                let named = if addr == "a:1" { named_by_a } else { "a:1" };
                let mut status = Status::unavailable("x");
                status.metadata_mut().insert(rowen_api::LEADER_KEY, named.parse().unwrap());
                let channel = Endpoint::from_static("http://a:1").connect_lazy();
                let channel = InterceptedService::new(channel, Headers::default());
                client.open = Some(Open { addr: addr.clone(), channel });
                client.turn_away(&status);
                addr == "leader:1"
            });
            assert!(reached, "{named_by_a}");
        }
    }

    /// A frozen process: its kernel accepts connections, but it never answers.
    #[tokio::test]
    async fn a_replica_that_says_nothing_is_left_for_the_next() {
        let listen = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (frozen, other) = (listen(), listen());
        let addr = |listener: &std::net::TcpListener| listener.local_addr().unwrap().to_string();
        let mut client = client(&[&addr(&frozen), &addr(&other)]);
        let answer = client.call(Arc::new(AtomicU32::new(0)), |_, asked| {
            let times = asked.fetch_add(1, Ordering::Relaxed) + 1;
            async move {
                if times == 1 {
                    std::future::pending::<()>().await;
                }
                Ok(Response::new(times))
            }
        });
        assert_eq!(answer.await.unwrap(), 2);
        assert_eq!(client.open.unwrap().addr, addr(&other));
    }

    #[tokio::test(start_paused = true)]
    async fn a_followers_redirect_is_followed_without_a_pause() {
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let addrs = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
        // A paused clock does not advance while a blocking task runs, so connecting takes no time.
        let (_keep, stop) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || stop.recv_timeout(Duration::from_secs(2)));
        let (began, asked) = (Instant::now(), Arc::new(AtomicU32::new(0)));
        let mut client = client(&[&addrs[0]]);
        let answer = client.call((asked, addrs[1].clone()), |_, (asked, leader)| async move {
            if asked.fetch_add(1, Ordering::Relaxed) > 0 {
                return Ok(Response::new(()));
            }
            let mut status = Status::unavailable("x");
            status.metadata_mut().insert(rowen_api::LEADER_KEY, leader.parse().unwrap());
            Err(status)
        });
        answer.await.unwrap();
        assert_eq!((began.elapsed(), &client.open.unwrap().addr), (Duration::ZERO, &addrs[1]));
    }

    #[tokio::test]
    async fn a_change_is_withheld_until_it_has_been_reviewed() {
        let mut client = client(&[]);
        client.set_reviewer(Some(Box::new(|requests, _| anyhow::bail!("{} seen", requests.len()))));
        assert_eq!(client.set_clock(Default::default()).await.unwrap_err().to_string(), "1 seen");
        let unguarded = client.cordon_node(Default::default()).await;
        assert!(matches!(unguarded, Err(CallError::Withheld(_))));
        assert!(client.begin_batch());
        for _ in 0..2 {
            assert!(matches!(
                client.drain_node(Default::default()).await,
                Err(CallError::Collected)
            ));
        }
        assert_eq!(client.review_batch().await.unwrap_err().to_string(), "2 seen");
        assert_eq!(client.request_id().unwrap().seq, 1);
    }

    #[tokio::test]
    async fn nothing_listens() {
        // Port 1 is reserved and closed on any machine that runs tests.
        let error = client(&["127.0.0.1:1"]).get_status(Default::default()).await.unwrap_err();
        assert!(
            matches!(error, CallError::Unreachable { why, .. } if why.to_string() == "connection refused")
        );
    }
}
