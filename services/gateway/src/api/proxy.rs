//! Handles one HTTP request, in these phases: authenticate, read the body, inspect it, admit it, and forward it.

use std::{
    convert::Infallible,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts};
use http_body_util::{BodyExt as _, Either, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    api::{
        activity::Activity,
        auth::Authenticator,
        batches::Api,
        body, marketplace, pages, receipts,
        reply::{Chunks, Reply},
        responses,
    },
    billing::{Billing, bill::Bill},
    buffers::{Buffers, process},
    catalog::{Caller, live::LiveCatalog},
    config::Config,
    contact::Contact,
    dispatch::{
        Dispatcher,
        call::Call,
        forward::{Answer, forward},
        relay::Relay,
    },
    failure::{Failure, excerpt},
    metrics::Metrics,
    receipts::archive::Archive,
    request::Request,
    request_id::{RequestId, RequestIds},
    responses::{prepare, storage::Storage},
    route::Route,
    streams::{keep_alive, pace},
};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

pub(crate) type Response = http::Response<Either<Full<Bytes>, UnsyncBoxBody<Bytes, io::Error>>>;

/// The parts that the routes use, apart from those in [`StoredData`].
pub(crate) struct Proxy {
    pub(crate) config: Arc<Config>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) contact: Arc<Contact>,
    pub(crate) catalog: Arc<LiveCatalog>,
    pub(crate) buffers: Arc<Buffers>,
    pub(crate) ids: Arc<RequestIds>,
    pub(crate) billing: Arc<Billing>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) authenticator: Authenticator,
    pub(crate) is_stopping: AtomicBool,
}

impl Proxy {
    /// Whether more than half of the allowed connections are open.
    fn is_crowded(&self) -> bool {
        self.metrics.connections.get() as usize > self.config.max_connections / 2
    }
}

/// The paths that a listener serves, in addition to `/healthz`.
#[derive(Clone)]
pub(crate) struct Paths {
    pub(crate) api: bool,
    pub(crate) metrics: bool,
    pub(crate) stored: Option<Arc<StoredData>>,
}

/// The services of a gateway that has a store.
pub(crate) struct StoredData {
    pub(crate) batches: Api,
    pub(crate) receipts: Option<Arc<Archive>>,
    pub(crate) responses: Option<Arc<Storage>>,
}

/// What the phases learn about a request, for its response and its metrics.
struct Exchange<'a> {
    proxy: &'a Proxy,
    activity: &'a Activity,
    head: Parts,
    body: Incoming,
    number: u64,
    id: RequestId,
    id_header: HeaderValue,
    /// The headers of the response.
    headers: HeaderMap,
    /// The name of the model, if it is in the catalog.
    model: String,
}

pub(crate) async fn handle(
    proxy: Arc<Proxy>,
    activity: Arc<Activity>,
    paths: Paths,
    request: http::Request<Incoming>,
) -> Result<Response, Infallible> {
    let (_work, started) = (activity.work(), Instant::now());
    let (head, body) = request.into_parts();
    let route = Route::of_path(head.uri.path()).filter(|_| paths.api);
    let is_anthropic =
        route.map_or_else(|| head.headers.contains_key("anthropic-version"), Route::is_anthropic);
    let (number, id) = proxy.ids.issue();
    let id_header = HeaderValue::try_from(id.header()).expect("the ID is ASCII");
    let (headers, model) = (HeaderMap::with_capacity(4), String::new());
    let mut exchange = Exchange {
        proxy: &proxy,
        activity: &activity,
        head,
        body,
        number,
        id,
        id_header,
        headers,
        model,
    };
    let mut download = None;
    if exchange.head.uri.path().starts_with("/v1/") {
        proxy.authenticator.await_catalog().await;
    }
    let result = match route {
        Some(route) => exchange.infer(route, &paths).await,
        None if paths.api
            && matches!(exchange.collection(), "files" | "batches" | "receipts" | "responses") =>
        {
            Box::pin(exchange.stored_data(&paths, &mut download)).await
        }
        None => exchange.page(&paths),
    };
    let Exchange { body, id_header: id, mut headers, model, .. } = exchange;
    let answer = result.unwrap_or_else(|failure| {
        let is_known = activity.is_authenticated.load(Relaxed);
        body::discard(body, Duration::from_secs(if is_known { 10 } else { 1 }));
        // A client with a backlog would otherwise keep the connections that other clients need.
        if matches!(failure.status, 429 | 503 | 529) && proxy.is_crowded() {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        reject(&failure, is_anthropic, &mut headers)
    });
    let (status, content_type, body) = match answer {
        Answer::Whole { status, content_type, body } => {
            let file = download.map(|segments| Either::Right(file(segments, activity.clone())));
            (status, content_type, file.unwrap_or(Either::Left(Full::new(body))))
        }
        Answer::Stream(relay) => {
            headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
            let events = HeaderValue::from_static("text/event-stream");
            (
                StatusCode::OK,
                Some(events),
                Either::Right(stream(relay, activity.clone(), &proxy.config)),
            )
        }
    };
    if let Some(route) = route {
        proxy.metrics.count_request(&model, route.path(), status.as_u16());
        if status.is_success() {
            let elapsed = started.elapsed();
            proxy.metrics.response_seconds.observe(elapsed.as_secs_f64());
            if let Some(model) = proxy.catalog.read().models.get(&model) {
                let bucket = rowen_api::latency_bucket(elapsed.as_millis() as u64);
                crate::sync::lock(&model.traffic).latencies[bucket] += 1;
            }
        }
        let request = id.to_str().ok();
        tracing::debug!(request, model, path = route.path(), status = status.as_u16(), "responded");
    }
    headers.insert(header::CONTENT_TYPE, content_type.unwrap_or(JSON));
    if is_anthropic {
        headers.insert("request-id", id.clone());
    }
    headers.insert(REQUEST_ID, id);
    let mut response = Response::new(body);
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}

impl Exchange<'_> {
    async fn infer(&mut self, route: Route, paths: &Paths) -> Result<Answer, Failure> {
        self.require("POST")?;
        let caller = self.caller()?;
        let storage = paths.stored.as_ref().and_then(|it| it.responses.as_ref());
        let storage =
            storage.filter(|_| route == Route::Responses && Storage::is_on_for(&caller.tenant));
        let no_wait = caller.key.no_wait;
        match self.answer(route, caller, storage).await {
            Ok(Answer::Whole { status, .. })
                if no_wait && matches!(status.as_u16(), 429 | 503 | 529) =>
            {
                Err(Failure::overloaded("the model is overloaded; try again in 1 s")
                    .without_waiting())
            }
            Err(failure) if no_wait => Err(failure.without_waiting()),
            result => result,
        }
    }

    async fn answer(
        &mut self,
        route: Route,
        caller: Caller,
        storage: Option<&Arc<Storage>>,
    ) -> Result<Answer, Failure> {
        if self.head.headers.get(header::CONTENT_ENCODING).is_some_and(|it| it != "identity") {
            let message = "compressed request bodies are not supported; remove Content-Encoding";
            return Err(Failure::new(415, "unsupported_encoding", message));
        }
        let (body, mut memory) =
            body::read(&self.proxy.config, &self.proxy.buffers, &caller.key.tenant, &mut self.body)
                .await?;
        let (body, recorder) = match storage {
            Some(storage) => {
                Box::pin(prepare(storage, &caller, self.id, body, &mut memory)).await?
            }
            None => (body, None),
        };
        let seed = xxh3_64(caller.tenant.cache_salt.as_bytes());
        let hosts = self.proxy.config.media_hosts.clone();
        let mut request =
            process(body.len(), move || Request::read(route, &body, seed, &hosts)).await?;
        request.check_token_ids()?;
        let bill = self.admit(caller, &mut request).await?;
        let mut headers = self.engine_headers();
        if request.is_stream && route != Route::Chat {
            // This asks the middleware `rowen.vllm` for the counts that these streams report only at their end.
            headers.insert("x-rowen-counts", HeaderValue::from_static("1"));
        }
        let call =
            Call::new(self.proxy.dispatcher.clone(), request, (headers, self.number), bill, memory);
        let answer = forward(call, &mut self.headers).await?;
        Ok(match (answer, recorder) {
            (Answer::Stream(mut relay), recorder) => {
                relay.recorder = recorder;
                Answer::Stream(relay)
            }
            (Answer::Whole { status, content_type, body }, Some(mut recorder))
                if status.is_success() =>
            {
                Answer::Whole { status, content_type, body: Box::pin(recorder.whole(body)).await }
            }
            (answer, _) => answer,
        })
    }

    async fn admit(&mut self, caller: Caller, request: &mut Request) -> Result<Bill, Failure> {
        let (model, engine) = {
            let catalog = self.proxy.catalog.read();
            let model = catalog.offer(&caller.key, &request.model)?.clone();
            request.resolve(&model.row.name);
            (model, catalog.engine_of(&request.model))
        };
        self.model.clone_from(&request.model);
        Bill::open(
            &self.proxy.billing,
            (caller, model),
            engine,
            (self.id, request),
            &mut self.headers,
        )
        .await
    }

    /// Only listed headers pass, because engines also read credentials, priorities and ranks from headers.
    fn engine_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::with_capacity(6);
        for (name, value) in &self.head.headers {
            if name.as_str().starts_with("anthropic-")
                || matches!(name.as_str(), "traceparent" | "tracestate")
            {
                headers.append(name, value.clone());
            }
        }
        headers.insert(REQUEST_ID, self.id_header.clone());
        headers
    }

    /// The part of the path after `/v1/`, up to the next slash.
    fn collection(&self) -> &str {
        let rest = self.head.uri.path().strip_prefix("/v1/");
        rest.and_then(|it| it.split('/').next()).unwrap_or_default()
    }

    /// If the response is a file, its contents are put in `download`.
    async fn stored_data(
        &mut self,
        paths: &Paths,
        download: &mut Option<Chunks>,
    ) -> Result<Answer, Failure> {
        let (caller, stored) = (self.caller()?, paths.stored.as_deref());
        let off = |what: &str, flags: &str| {
            let message = format!("this gateway does not {what}; the operator can set {flags}");
            Failure::new(404, "unknown_url", message)
        };
        let reply = match self.collection() {
            "receipts" => {
                let archive = stored.and_then(|it| it.receipts.as_ref());
                let archive = archive
                    .ok_or_else(|| off("keep receipts", "--batch-store and --keep-receipts"))?;
                receipts::serve(archive, &caller.key, &self.head).await?
            }
            "responses" => {
                let storage = stored.and_then(|it| it.responses.as_ref());
                let storage = storage.ok_or_else(|| off("store responses", "--keep-responses"))?;
                responses::serve(storage, &self.proxy.buffers, &caller, &self.head).await?
            }
            _ if caller.key.inference_only => {
                let message =
                    "this API key is limited to inference; use another key for files and batches";
                return Err(Failure::new(403, "inference_only", message));
            }
            _ => {
                let api = &stored.ok_or_else(|| off("serve batches", "--batch-store"))?.batches;
                api.serve(&caller.key, &self.head, &mut self.body).await?
            }
        };
        let (content_type, body) = match reply {
            Reply::Json(object) => (None, object.to_string().into()),
            Reply::Content(media_type, bytes, chunks) => {
                self.headers.extend(bytes.map(|bytes| (header::CONTENT_LENGTH, bytes.into())));
                *download = Some(chunks);
                (Some(HeaderValue::from_static(media_type)), Bytes::new())
            }
        };
        Ok(Answer::Whole { status: StatusCode::OK, content_type, body })
    }

    fn page(&mut self, paths: &Paths) -> Result<Answer, Failure> {
        let (proxy, uri) = (self.proxy, self.head.uri.clone());
        let (content_type, body) = match (uri.path(), uri.path().strip_prefix("/v1/models/")) {
            ("/healthz", _) => {
                let is_stopping = proxy.is_stopping.load(Relaxed);
                pages::health(is_stopping, &proxy.contact, &proxy.catalog.read())?;
                ("text/plain", "ok\n".to_owned())
            }
            ("/metrics", _) if paths.metrics => {
                let Proxy { metrics, contact, catalog, buffers, .. } = proxy;
                (OPEN_METRICS, pages::metrics(metrics, contact, &catalog.read(), buffers))
            }
            ("/v1/models", _) if paths.api => {
                let key = self.caller()?.key;
                ("application/json", pages::models(&proxy.catalog.read(), &key))
            }
            ("/v1/balance", _) if paths.api => {
                ("application/json", pages::balance(&self.caller()?, proxy.billing.clock.unix_ms()))
            }
            ("/v1/openrouter/models", _) if paths.api => {
                let caller = self.caller()?;
                (
                    "application/json",
                    marketplace::models(&proxy.config, &proxy.catalog.read(), &caller),
                )
            }
            (_, Some(name)) if paths.api => {
                let key = self.caller()?.key;
                ("application/json", pages::model(&proxy.catalog.read(), &key, name)?)
            }
            (path, _) if paths.api && path.starts_with("/v1/") && !path.starts_with("/v1/v1/") => {
                let message =
                    format!("this gateway does not support the route {:?}", excerpt(path));
                return Err(Failure::new(404, "unknown_url", message));
            }
            (path, _) => {
                let message = format!(
                    "{:?} does not exist; the base URL ends in /v1 for OpenAI's clients, but not for Anthropic's",
                    excerpt(path)
                );
                return Err(Failure::new(404, "unknown_url", message));
            }
        };
        if self.head.method != Method::HEAD {
            self.require("GET")?;
        }
        let content_type = Some(HeaderValue::from_static(content_type));
        Ok(Answer::Whole { status: StatusCode::OK, content_type, body: body.into() })
    }

    fn require(&mut self, method: &'static str) -> Result<(), Failure> {
        if self.head.method == method {
            return Ok(());
        }
        self.headers.insert(header::ALLOW, HeaderValue::from_static(method));
        Err(Failure::new(405, "method_not_allowed", format!("this path requires {method}")))
    }

    fn caller(&self) -> Result<Caller, Failure> {
        let caller =
            self.proxy.authenticator.authenticate(&self.head.headers, self.activity.peer)?;
        self.activity.is_authenticated.store(true, Relaxed);
        Ok(caller)
    }
}

fn reject(failure: &Failure, is_anthropic: bool, headers: &mut HeaderMap) -> Answer {
    if let Some(wait) = failure.retry_after {
        let wait_ms = wait.as_millis() as u64;
        headers.insert(header::RETRY_AFTER, wait_ms.div_ceil(1_000).into());
        headers.insert("retry-after-ms", wait_ms.into());
    }
    if failure.is_final() {
        headers.insert("x-should-retry", HeaderValue::from_static("false"));
    }
    if failure.status == 401 {
        headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    let status = StatusCode::from_u16(failure.status).expect("every failure has a valid status");
    Answer::Whole { status, content_type: None, body: failure.body(is_anthropic).into() }
}

/// Each segment counts as progress, so that a long download is not closed as idle.
fn file(segments: Chunks, activity: Arc<Activity>) -> UnsyncBoxBody<Bytes, io::Error> {
    let segments = segments.inspect(move |_| drop(activity.work()));
    StreamBody::new(segments.map_ok(Frame::data)).boxed_unsync()
}

/// Ends a relay when its response is dropped, whether or not the client has read all of it.
struct Ending(Option<Box<Relay>>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|relay| relay.end());
    }
}

fn stream(
    relay: Box<Relay>,
    activity: Arc<Activity>,
    config: &Config,
) -> UnsyncBoxBody<Bytes, io::Error> {
    let relay = Ending(Some(relay));
    let frames = futures::stream::unfold((relay, activity), |(mut relay, activity)| async move {
        let work = activity.work();
        let bytes = relay.0.as_mut()?.next().await?;
        drop(work);
        Some(((bytes, relay.0.as_ref()?.has_output()), (relay, activity)))
    });
    let frames = pace::combined(Box::pin(frames), config.flush_interval);
    let frames = keep_alive::with_comments(frames, config.keep_alive);
    StreamBody::new(frames.map(|bytes| Ok(Frame::data(bytes)))).boxed_unsync()
}
