//! Gives the REST API a gRPC channel that acts as the HTTP caller.
//!
//! Each call passes through this replica's authorization point and services, as if it had arrived over the network. If
//! only the leader can serve the call, the channel forwards it there, and it retries during an election.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    body::Bytes,
    http::{HeaderMap, Method, Request, Response, Uri, Version, header, request::Parts},
};
use futures::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Full, StreamBody};
use rowen_raft::Leadership;
use rowen_tls::Connector;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{
    Code, Status,
    body::Body,
    service::Routes,
    transport::{Channel, Endpoint},
};
use tower::{Layer as _, ServiceExt as _, service_fn, util::BoxCloneSyncService};

use crate::{
    accept::Caller,
    auth::{Authorization, Authorized, forwarded},
    mutex::lock,
    server::Server,
};

/// Opens a channel for the caller of an HTTP request.
pub(crate) type Connect = Arc<
    dyn Fn(&Parts) -> BoxCloneSyncService<Request<Body>, Response<Body>, Infallible> + Send + Sync,
>;

/// How long a call waits for a leader.
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

struct Backend {
    server: Arc<Server>,
    services: Authorized<Routes>,
    connector: Connector,
    /// The leader's address, and the connection that forwarded calls share.
    leader: Mutex<Option<(String, Channel)>>,
}

/// A call that can be sent more than once.
struct Call {
    uri: Uri,
    headers: HeaderMap,
    message: Bytes,
    caller: Option<Caller>,
}

/// `services` must be this replica's gRPC services.
pub(crate) fn connect(server: &Arc<Server>, services: Routes, connector: Connector) -> Connect {
    let backend = Arc::new(Backend {
        server: server.clone(),
        services: Authorization(server.clone()).layer(services.prepare()),
        connector,
        leader: Mutex::default(),
    });
    Arc::new(move |http: &Parts| {
        let (backend, caller) = (backend.clone(), http.extensions.get::<Caller>().cloned());
        let inherited = inherited_headers(http);
        BoxCloneSyncService::new(service_fn(move |request: Request<Body>| {
            let (backend, caller, inherited) = (backend.clone(), caller.clone(), inherited.clone());
            async move {
                let (Parts { uri, mut headers, .. }, body) = request.into_parts();
                headers.extend(inherited);
                if uri.path() == rowen_api::ENTER_PATH {
                    // A session streams its requests, so it cannot be retried. Its service forwards it to the leader.
                    let call = Call { uri, headers, message: Bytes::new(), caller };
                    return backend
                        .services
                        .clone()
                        .oneshot(call.local_request().map(|_| body))
                        .await;
                }
                let response = async {
                    let message = body.collect().await?.to_bytes();
                    backend.send(&Call { uri, headers, message, caller }).await
                };
                Ok(response.await.unwrap_or_else(Status::into_http))
            }
        }))
    })
}

/// The token, and for reads the requested consistency. A write always reads its own result.
fn inherited_headers(http: &Parts) -> HeaderMap {
    let is_inherited = |name: &header::HeaderName| {
        name == header::AUTHORIZATION || (name == rowen_api::READ_KEY && http.method == Method::GET)
    };
    let headers = http.headers.iter().filter(|(name, _)| is_inherited(name));
    headers.map(|(name, value)| (name.clone(), value.clone())).collect()
}

impl Backend {
    /// Retrying is safe because every call that changes the state has a request ID.
    async fn send(&self, call: &Call) -> Result<Response<Body>, Status> {
        let deadline = Instant::now() + TIMEOUT;
        let mut last = Status::unavailable("the leader did not respond in time; try again");
        loop {
            match timeout_at(deadline, self.attempt(call)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(status)) if Instant::now() < deadline => last = status,
                _ => return Err(last),
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Any error may be retried.
    async fn attempt(&self, call: &Call) -> Result<Response<Body>, Status> {
        let mut leadership = self.server.log.replica.leadership();
        leadership.mark_unchanged();
        let Ok(response) = self.services.clone().oneshot(call.local_request()).await;
        let status = match available(response) {
            Ok(response) => return Ok(response),
            Err(status) => status,
        };
        let (Some(leader), Some(caller)) = (rowen_api::leader(&status), &call.caller) else {
            return Err(status);
        };
        // Below the version floor, the leader may be too old to recognize the caller's certificate.
        self.server.log.check_served()?;
        // Without TLS, the leader would take a call without a token for one of this replica's Unix user.
        let is_known = caller.is_secure
            || caller.is_owner
            || (self.server.config.trust_local_users && caller.clone().trusted().is_owner)
            || call.headers.contains_key(header::AUTHORIZATION);
        if !is_known {
            let why = format!("this replica cannot forward your request; send it to {leader}");
            return Ok(Status::failed_precondition(why).into_http());
        }
        let mut request = call.request();
        request.headers_mut().insert(forwarded::HEADER, forwarded::describe(caller)?);
        tokio::select! {
            response = self.channel(leader, call)?.oneshot(request) => {
                let unreachable = format!("cannot reach the leader at {leader}; try again");
                let response = available(response.map_err(|_| Status::unavailable(unreachable))?)?;
                Ok(response.map(|body| self.while_leading(leader.to_owned(), body)))
            }
            // A frozen leader accepts the call and never responds.
            Ok(()) = leadership.changed() => Err(Status::unavailable("the leader changed; try again")),
        }
    }

    /// Ends a forwarded response with an error when another replica becomes the leader, because a frozen leader never
    /// closes it.
    fn while_leading(&self, leader: String, body: Body) -> Body {
        let mut leadership = self.server.log.replica.leadership();
        let replaced = Box::pin(async move {
            let is_replaced =
                |now: &Leadership| now.leader.as_ref().is_some_and(|now| now.addr != leader);
            let _ = leadership.wait_for(is_replaced).await;
        });
        let frames = stream::unfold(Some((body, replaced)), async |open| {
            let (mut body, mut replaced) = open?;
            tokio::select! {
                biased;
                frame = body.frame() => Some((frame?, Some((body, replaced)))),
                () = &mut replaced => Some((Err(Status::unavailable("the leader changed; try again")), None)),
            }
        });
        Body::new(StreamBody::new(frames.fuse()))
    }

    fn channel(&self, leader: &str, call: &Call) -> Result<Channel, Status> {
        let open = || {
            let endpoint = Endpoint::from_shared(format!("http://{leader}"))
                .map_err(|error| Status::unavailable(format!("invalid leader address: {error}")))?
                .connect_timeout(Duration::from_secs(2))
                .http2_keep_alive_interval(Duration::from_secs(5))
                .keep_alive_timeout(Duration::from_secs(5));
            Ok(self.connector.connect_lazy(&endpoint))
        };
        // A client that stops reading a log would use up the flow-control window of a shared connection.
        if ["Logs", "Audit", "Backup"].iter().any(|end| call.uri.path().ends_with(end)) {
            return open();
        }
        match &mut *lock(&self.leader) {
            Some((addr, channel)) if addr == leader => Ok(channel.clone()),
            shared => Ok(shared.insert((leader.to_owned(), open()?)).1.clone()),
        }
    }
}

impl Call {
    fn local_request(&self) -> Request<Body> {
        let mut request = self.request();
        if let Some(caller) = &self.caller {
            request.extensions_mut().insert(caller.clone());
        }
        request
    }

    fn request(&self) -> Request<Body> {
        let mut request = Request::new(Body::new(Full::new(self.message.clone())));
        *request.method_mut() = Method::POST;
        *request.version_mut() = Version::HTTP_2;
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        request
    }
}

/// Turns a response with the status `Unavailable` into an error.
fn available(response: Response<Body>) -> Result<Response<Body>, Status> {
    match Status::from_header_map(response.headers()) {
        Some(status) if status.code() == Code::Unavailable => Err(status),
        _ => Ok(response),
    }
}
