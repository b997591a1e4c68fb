//! A served instance: its pool of connections, its load, and the requests that the gateway sends to it.

use std::{
    collections::HashMap,
    io,
    pin::{Pin, pin},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    thread::{self, ThreadId},
    time::Duration,
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use hyper::body::Incoming;
use rowen_api::v1::{CatalogInstance, InstanceLoad};
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::{
    buffers::Reservation,
    instances::{
        connection::{Connection, Pieces, Socket, connect, is_unread},
        health::Health,
        links::OtherSite,
        tunnel::Destination,
    },
    json::Object,
    request::Request,
    route::{Engine, Route},
    sync::lock,
};

/// vLLM and llama.cpp close a connection that has been idle for 5 seconds.
const MAX_IDLE: Duration = Duration::from_secs(3);
/// How long an instance that has left the catalog may be silent. A node that loses power closes no connections.
const SILENCE_WHEN_GONE: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of an instance that outlasts catalog updates.
pub(crate) struct Instance {
    pub(crate) id: u64,
    pub(crate) engine: Engine,
    /// Instances with the same value run the same spec, and so have the same tokenizer.
    pub(crate) revision: u64,
    pub(crate) has_one_tenant: bool,
    /// The requests in progress from this gateway, and from the others.
    pub(crate) load: AtomicU32,
    pub(crate) other_load: AtomicU32,
    /// The part of `load` that the engine may answer without a slot, and that therefore stops no batch lines.
    pub(crate) unconfirmed: AtomicU32,
    /// The sum of this gateway's [`Backlog`]s.
    pub(crate) backlog: AtomicU32,
    /// Whether the instance runs a line that may have broken another instance.
    pub(crate) has_suspect: AtomicBool,
    pub(crate) health: Health,
    pub(crate) is_gone: AtomicBool,
    /// Whether the instance gets no traffic, because it has not shown that it requires its key.
    pub(crate) is_unprotected: AtomicBool,
    /// A route that the engine has answered without its key.
    pub(crate) open_route: OnceLock<&'static str>,
    /// Whether an open route stops the instance. For 0.6.0: an instance from before the upgrade keeps serving.
    must_guard: bool,
    /// Whether the engine's Messages API has a field for a cache salt. SGLang has one from version 1.0.1 on.
    salts_messages: AtomicBool,
    /// Whether the engine keeps the prompts of embeddings in a cache that it cannot divide, as SGLang does by default.
    shares_embeddings: AtomicBool,
    /// After a failed connection, other instances are preferred until this time.
    pub(crate) avoided_until_ms: AtomicU64,
    /// The engine's names for its models. Set when the instance has passed the probe.
    pub(crate) model_names: OnceLock<Vec<String>>,
    /// The longest sequence of prompt and output tokens, if the engine reports it in the probe.
    pub(crate) context_tokens: OnceLock<u64>,
    /// Whether the leader cannot reach the instance's node, and whether this gateway's latest check has failed too.
    is_unreached: AtomicBool,
    refuses_connections: AtomicBool,
    /// Set if the instance is outside the gateway's site. The gateway then never connects to `host`.
    via: Option<Arc<OtherSite>>,
    host: String,
    port: u16,
    authority: HeaderValue,
    authorization: HeaderValue,
    /// Idle connections, oldest first. A socket belongs to the runtime of the thread that opened it.
    idle: Mutex<HashMap<ThreadId, Vec<(Instant, Connection)>>>,
}

impl Instance {
    /// Returns `None` if this build does not know the engine, or if the address is invalid.
    pub(crate) fn new(
        row: &CatalogInstance,
        has_one_tenant: bool,
        via: Option<Arc<OtherSite>>,
    ) -> Option<Instance> {
        let endpoint = row.endpoint.as_ref()?;
        let (host, port) = (endpoint.host.trim_matches(['[', ']']), endpoint.port);
        let authority =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        Some(Instance {
            id: row.id,
            engine: Engine::of_name(&row.engine)?,
            revision: row.revision,
            has_one_tenant,
            load: AtomicU32::new(0),
            other_load: AtomicU32::new(0),
            unconfirmed: AtomicU32::new(0),
            backlog: AtomicU32::new(0),
            has_suspect: AtomicBool::new(false),
            health: Health::default(),
            is_gone: AtomicBool::new(false),
            is_unprotected: AtomicBool::new(false),
            open_route: OnceLock::new(),
            must_guard: row.must_guard,
            salts_messages: AtomicBool::new(true),
            shares_embeddings: AtomicBool::new(false),
            avoided_until_ms: AtomicU64::new(0),
            model_names: OnceLock::new(),
            context_tokens: OnceLock::new(),
            is_unreached: AtomicBool::new(false),
            refuses_connections: AtomicBool::new(false),
            via,
            host: host.to_owned(),
            port: port.try_into().ok()?,
            authority: authority.try_into().ok()?,
            authorization: format!("Bearer {}", row.engine_key).try_into().ok()?,
            idle: Mutex::default(),
        })
    }

    /// Whether two values describe the same process in the same way. A restore can reuse an ID.
    pub(crate) fn is_same(&self, other: &Instance) -> bool {
        (&self.authority, &self.authorization, self.engine, self.has_one_tenant)
            == (&other.authority, &other.authorization, other.engine, other.has_one_tenant)
            && self.revision == other.revision
            && self.via.as_ref().map(|site| &site.name) == other.via.as_ref().map(|site| &site.name)
    }

    pub(crate) fn is_remote(&self) -> bool {
        self.via.is_some()
    }

    /// Whether a connection is worth trying.
    pub(crate) fn is_reachable(&self) -> bool {
        self.via.as_ref().map_or_else(|| !self.is_dead(), |site| site.is_reachable.load(Relaxed))
    }

    fn is_dead(&self) -> bool {
        self.is_unreached.load(Relaxed) && self.refuses_connections.load(Relaxed)
    }

    pub(crate) fn set_unreached(&self, is_unreached: bool) {
        let was_unreached = self.is_unreached.swap(is_unreached, Relaxed);
        self.refuses_connections.fetch_and(was_unreached, Relaxed);
    }

    pub(crate) async fn check_connection(self: Arc<Self>) {
        self.refuses_connections.store(self.socket().await.is_err(), Relaxed);
    }

    pub(crate) fn destination(&self) -> Destination {
        Destination::new(self.id, self.authority.as_bytes())
    }

    /// All traffic to the engine uses such a socket.
    pub(crate) async fn socket(&self) -> io::Result<Box<dyn Socket>> {
        match &self.via {
            Some(site) => Ok(Box::new(Box::pin(site.open(self.destination())).await?)),
            None => connect(&self.host, self.port).await,
        }
    }

    /// Every failure to connect counts as `ConnectionRefused`, because the engine has seen nothing of the request.
    async fn connect(&self) -> io::Result<Connection> {
        let refused = |why| io::Error::new(io::ErrorKind::ConnectionRefused, why);
        Connection::over(self.socket().await.map_err(refused)?).await
    }

    /// Whether tenants have separate prompt caches on a route.
    pub(crate) fn separates_tenants_on(&self, route: Route) -> bool {
        self.has_one_tenant
            || match route {
                Route::Messages => self.salts_messages.load(Relaxed),
                Route::Embeddings => !self.shares_embeddings.load(Relaxed),
                _ => true,
            }
    }

    /// The slots that this gateway's interactive requests are known to use.
    fn confirmed_load(&self) -> u32 {
        self.load.load(Relaxed).saturating_sub(self.unconfirmed.load(Relaxed))
    }

    /// The slots that batches must leave to the interactive requests of all gateways.
    pub(crate) fn occupied(&self) -> u32 {
        self.confirmed_load().saturating_add(self.other_load.load(Relaxed))
    }

    /// The name under which the engine serves the model `public`.
    pub(crate) fn model_name<'a>(&'a self, public: &'a str) -> &'a str {
        let names = self.model_names.get().filter(|names| names.iter().all(|name| name != public));
        names.and_then(|names| names.first()).map_or(public, String::as_str)
    }

    /// Sends a request with the engine's key, which counts as `slots` in its load. It fails if the engine is silent for `stall`.
    pub(crate) async fn post(
        self: &Arc<Self>,
        (in_use, slots, request): (&InUse, u32, &Request),
        path: &'static str,
        headers: &HeaderMap,
        body: &[Bytes],
        stall: Duration,
    ) -> io::Result<Reply> {
        let load = Load::new(self, in_use, slots, request);
        let request = || {
            let mut request = self.request(Method::POST, path, headers.clone(), body.to_vec());
            request.headers_mut().insert(header::AUTHORIZATION, self.authorization.clone());
            request
        };
        let exchange = async {
            // The engine may close an idle connection just as it is used. Nothing has been billed, so a retry is safe.
            let mut closed = None;
            if let Some(mut connection) = self.take_idle() {
                match connection.send(request()).await {
                    Ok(response) => return Ok((connection, response)),
                    Err(why) => closed = Some(why).filter(|why| !is_unread(why)),
                }
            }
            // If the request has just crashed the engine, the caller must not conclude that the engine never saw it.
            let opened = Box::pin(self.connect()).await;
            let mut connection = opened.map_err(|why| closed.unwrap_or(why))?;
            let response = connection.send(request()).await;
            if response.as_ref().is_err_and(is_unread) {
                // An engine that was already exiting now refuses connections.
                Box::pin(self.connect()).await?;
            }
            Ok((connection, response?))
        };
        let mut silence = Silence::new(stall);
        let (connection, response) = silence.limit(self, exchange).await?;
        let (head, body) = response.into_parts();
        let content_type = head.headers.get(header::CONTENT_TYPE).cloned();
        let hides_abort = self.engine == Engine::Vllm
            && path == Route::Responses.path()
            && !head.headers.contains_key("x-rowen-middleware");
        Ok(Reply {
            status: head.status,
            hides_abort,
            content_type,
            body,
            connection: Some(connection),
            load,
            backlog: None,
            silence,
        })
    }

    /// Checks that the engine requires its key, and reads its model list. Returns whether the key is required.
    pub(crate) async fn probe(&self) -> io::Result<bool> {
        let probe = async {
            let chat = self.try_without_key(Route::Chat.path()).await?;
            for path in self.engine.other_routes() {
                self.try_without_key(path).await?;
            }
            if !matches!(chat, 401 | 403) || self.fatal_route().is_some() {
                return Ok(false);
            }
            if self.engine == Engine::Sglang {
                let (_, info) = self.ask("/server_info", None).await?;
                let info = Object::parse(&info).unwrap_or_default();
                self.shares_embeddings.store(!info.is_set("disable_radix_cache"), Relaxed);
                let version: String = info.decode("version").unwrap_or_default();
                let numbers = version.split('.').map_while(|part| part.parse::<u32>().ok());
                self.salts_messages.store(numbers.ge([1, 0, 1]), Relaxed);
            }
            let (_, text) = self.ask("/v1/models", None).await?;
            let list = Object::parse(&text).unwrap_or_default();
            let models = list.decode::<Vec<Object>>("data").unwrap_or_default();
            let context = |it: &Object<'_>| {
                it.decode("max_model_len").or_else(|| it.object("meta")?.decode("n_ctx"))
            };
            if let Some(tokens) = models.iter().find_map(context) {
                self.context_tokens.get_or_init(|| tokens);
            }
            self.model_names
                .get_or_init(|| models.iter().filter_map(|it| it.decode("id")).collect());
            Ok(true)
        };
        timeout(PROBE_TIMEOUT, Box::pin(probe)).await?
    }

    /// The open route for which the instance must be stopped.
    pub(crate) fn fatal_route(&self) -> Option<&'static str> {
        self.open_route.get().copied().filter(|_| self.must_guard && !self.is_gone.load(Relaxed))
    }

    /// Returns the status of a request without the key, and records the route if its handler has received the request.
    async fn try_without_key(&self, path: &'static str) -> io::Result<u16> {
        let request =
            self.request(Method::POST, path, HeaderMap::new(), vec![Bytes::from_static(b"{}")]);
        let status = self.connect().await?.send(request).await?.status().as_u16();
        match status {
            401 | 403 | 404 | 405 | 501 => {}
            502..=504 => return Err(io::Error::other("still loading")),
            _ => _ = self.open_route.set(path),
        }
        Ok(status)
    }

    /// Sends a request of the gateway's own, which does not count as load. Returns the first MiB of the response.
    pub(crate) async fn ask(
        &self,
        path: &'static str,
        body: Option<String>,
    ) -> io::Result<(StatusCode, String)> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let mut request =
            self.request(method, path, HeaderMap::new(), Vec::from_iter(body.map(Bytes::from)));
        request.headers_mut().insert(header::AUTHORIZATION, self.authorization.clone());
        let mut connection = self.connect().await?;
        let ((head, mut body), mut bytes) =
            (connection.send(request).await?.into_parts(), Vec::new());
        while bytes.len() < 1 << 20
            && let Some(more) = connection.read(&mut body).await?
        {
            bytes.extend_from_slice(&more);
        }
        Ok((head.status, String::from_utf8_lossy(&bytes).into_owned()))
    }

    /// Closes the connections that have been idle for too long. Returns whether any idle connection remains.
    fn close_idle(&self) -> bool {
        let mut idle = lock(&self.idle);
        for connections in idle.values_mut() {
            connections.retain(|(since, _)| since.elapsed() < MAX_IDLE);
        }
        idle.values().any(|connections| !connections.is_empty())
    }

    fn take_idle(&self) -> Option<Connection> {
        loop {
            let (since, mut connection) =
                lock(&self.idle).get_mut(&thread::current().id())?.pop()?;
            if since.elapsed() < MAX_IDLE && connection.is_usable() {
                return Some(connection);
            }
        }
    }

    fn request(
        &self,
        method: Method,
        path: &'static str,
        mut headers: HeaderMap,
        body: Vec<Bytes>,
    ) -> http::Request<Pieces> {
        headers.insert(header::HOST, self.authority.clone());
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let mut request = http::Request::new(Pieces(body.into_iter()));
        (*request.method_mut(), *request.uri_mut()) = (method, Uri::from_static(path));
        *request.headers_mut() = headers;
        request
    }
}

/// Detects an engine that has stopped sending.
struct Silence {
    stall: Duration,
    /// Moved only when it fires, because setting a timer for every event is slow.
    timer: Pin<Box<Sleep>>,
}

impl Silence {
    fn new(stall: Duration) -> Silence {
        Silence { stall, timer: Box::pin(sleep(stall.min(SILENCE_WHEN_GONE))) }
    }

    /// Fails if `work` takes longer than the stall timeout, or soon after the instance has left the catalog or stalled.
    async fn limit<T>(
        &mut self,
        instance: &Instance,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let (mut work, mut left) = (pin!(work), self.stall);
        loop {
            let was_gone = instance.is_gone.load(Relaxed)
                || instance.is_dead()
                || instance.health.is_abandoned.load(Relaxed);
            let deadline = Instant::now() + left.min(SILENCE_WHEN_GONE);
            loop {
                tokio::select! {
                    biased;
                    result = &mut work => return result,
                    () = &mut self.timer => {}
                }
                if self.timer.deadline() >= deadline {
                    break;
                }
                self.timer.as_mut().reset(deadline);
            }
            left = left.saturating_sub(SILENCE_WHEN_GONE);
            if left.is_zero() || was_gone {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }
}

/// The instances that have requests, tests or idle connections, so that periodic work does not visit the whole catalog.
/// The key is the address, because a restore can reuse an ID.
#[derive(Default)]
pub(crate) struct InUse(Mutex<HashMap<usize, Arc<Instance>>>);

impl InUse {
    pub(crate) fn add(&self, instance: &Arc<Instance>) {
        lock(&self.0).insert(Arc::as_ptr(instance).addr(), instance.clone());
    }

    pub(crate) fn matching(&self, is_wanted: impl Fn(&Instance) -> bool) -> Vec<Arc<Instance>> {
        lock(&self.0).values().filter(|it| is_wanted(it)).cloned().collect()
    }

    /// Closes the connections that have been idle for too long, and returns the loads that are not 0.
    pub(crate) fn sweep(&self) -> Vec<InstanceLoad> {
        let mut loads = Vec::new();
        lock(&self.0).retain(|_, instance| {
            // A request returns its connection before it leaves the load, so the load is read first.
            let (requests, health) = (instance.confirmed_load(), &instance.health);
            let is_busy = health.sequences.load(Relaxed) > 0 || health.is_testing.load(Relaxed);
            if requests > 0 && !instance.is_gone.load(Relaxed) {
                loads.push(InstanceLoad { instance: instance.id, requests });
            }
            instance.close_idle() || is_busy || instance.fatal_route().is_some()
        });
        loads
    }
}

/// Counts one request in the load of an instance, however the request ends.
struct Load {
    instance: Arc<Instance>,
    slots: u32,
    sequences: u64,
    silent_tokens: u64,
}

impl Load {
    fn new(instance: &Arc<Instance>, in_use: &InUse, slots: u32, request: &Request) -> Load {
        let (size, context) = (request.size, instance.context_tokens.get().copied());
        let tokens =
            if request.is_stream { 0 } else { size.output_bound(instance.engine, context) };
        let sequences = size.sequences().max(1);
        let silent_tokens = tokens.saturating_mul(sequences).min(u32::MAX.into());
        instance.load.fetch_add(slots, Relaxed);
        instance.health.silent_tokens.fetch_add(silent_tokens, Relaxed);
        if instance.health.sequences.fetch_add(sequences, Relaxed) == 0 {
            in_use.add(instance);
        }
        Load { instance: instance.clone(), slots, sequences, silent_tokens }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.instance.load.fetch_sub(self.slots, Relaxed);
        self.instance.health.silent_tokens.fetch_sub(self.silent_tokens, Relaxed);
        self.instance.health.sequences.fetch_sub(self.sequences, Relaxed);
    }
}

/// Counts a request's uncached prompt blocks in the backlog of an instance, until it is dropped.
pub(crate) struct Backlog(Arc<Instance>, u32);

impl Backlog {
    pub(crate) fn new(instance: &Arc<Instance>, blocks: u32) -> Backlog {
        instance.backlog.fetch_add(blocks, Relaxed);
        Backlog(instance.clone(), blocks)
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.0.backlog.fetch_sub(self.1, Relaxed);
    }
}

/// An engine's response. Dropping it before its end closes the connection.
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    /// Whether the engine reports the answer as completed even if its shutdown cuts it short. vLLM does so with
    /// Responses, unless it has the middleware `rowen.vllm`.
    pub(crate) hides_abort: bool,
    pub(crate) content_type: Option<HeaderValue>,
    body: Incoming,
    /// `None` after the end of the body.
    connection: Option<Connection>,
    load: Load,
    /// Dropped at the first bytes of the body. An engine sends its headers before it has processed the prompt.
    pub(crate) backlog: Option<Backlog>,
    silence: Silence,
}

impl Reply {
    /// The next bytes of the body, or `None` at its end.
    pub(crate) async fn read(&mut self) -> io::Result<Option<Bytes>> {
        let (Load { instance, .. }, Some(connection)) = (&self.load, &mut self.connection) else {
            return Ok(None);
        };
        let bytes = self.silence.limit(instance, connection.read(&mut self.body)).await?;
        self.backlog = None;
        if let Some(connection) = self.connection.take_if(|_| bytes.is_none()) {
            let mut idle = lock(&instance.idle);
            idle.entry(thread::current().id()).or_default().push((Instant::now(), connection));
        }
        Ok(bytes)
    }

    /// The length of the body, if the engine has announced it.
    pub(crate) fn length(&self) -> Option<usize> {
        hyper::body::Body::size_hint(&self.body).exact()?.try_into().ok()
    }

    /// The whole body. It fails with `OutOfMemory` if `memory` cannot grow to its size.
    pub(crate) async fn read_all(&mut self, memory: &mut Reservation) -> io::Result<Vec<u8>> {
        let mut body = Vec::new();
        while let Some(bytes) = self.read().await? {
            memory.grow_to(body.len() + bytes.len()).map_err(|_| io::ErrorKind::OutOfMemory)?;
            body.extend_from_slice(&bytes);
        }
        Ok(body)
    }
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::Endpoint;

    use super::*;

    #[test]
    fn only_instances_with_requests_are_visited() {
        let endpoint = Some(Endpoint { host: "h".into(), port: 1, ..Default::default() });
        let row = CatalogInstance { id: 7, endpoint, engine: "vllm".into(), ..Default::default() };
        let (instance, in_use) =
            (Arc::new(Instance::new(&row, false, None).unwrap()), InUse::default());
        let request = Request::read(Route::Chat, &r#"{"model":"m"}"#.into(), 0, &[]).unwrap();
        for _ in 0..2 {
            let loads = [(); 2].map(|()| Load::new(&instance, &in_use, 1, &request));
            assert_eq!(in_use.sweep(), [InstanceLoad { instance: 7, requests: 2 }]);
            drop(loads);
            assert_eq!((in_use.sweep(), lock(&in_use.0).len()), (Vec::new(), 0));
        }
    }
}
