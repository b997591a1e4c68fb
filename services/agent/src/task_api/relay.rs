//! Forwards requests from the `rowen` CLI inside a task to the leader, so that tasks need neither the cluster's address
//! nor a certificate.
//!
//! The relay identifies the calling task, and the leader derives the job's owner and permissions from that. The relay
//! does not inspect requests.

use std::sync::{Arc, Mutex, PoisonError};

use axum::{
    body::Body,
    extract::{Request, State},
    http::{HeaderValue, Response, header},
};
use http_body_util::BodyExt;
use rowen_api::{ENTER_PATH, LEADER_KEY, TASK_KEY};
use rowen_tls::Connector;
use tokio::sync::OwnedSemaphorePermit;
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};
use tower::ServiceExt;

use crate::{
    stream::dial::{CONNECT_LIMIT, KEEP_ALIVE},
    task_api::auth::Askers,
};

/// The connection to the presumed leader.
#[derive(Clone, Default)]
pub(crate) struct Upstream(Arc<Mutex<Option<(Channel, Endpoint, Connector)>>>);

impl Upstream {
    /// Directs further requests to `server`. They use a separate connection, which is opened on first use, so that a
    /// task's requests cannot break the agent's own connection.
    pub(crate) fn lead_to(&self, server: &str, connector: &Connector) {
        let endpoint = Endpoint::from_shared(format!("http://{server}")).ok();
        let channel = endpoint.map(|endpoint| {
            let endpoint = endpoint.connect_timeout(CONNECT_LIMIT).tcp_nodelay(true);
            let endpoint =
                endpoint.http2_keep_alive_interval(KEEP_ALIVE).keep_alive_timeout(KEEP_ALIVE);
            (connector.connect_lazy(&endpoint), endpoint, connector.clone())
        });
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = channel;
    }

    /// A session gets its own connection, because a suspended client would use up the window of a shared one.
    pub(crate) fn channel(&self, is_session: bool) -> Option<Channel> {
        let upstream = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (shared, endpoint, connector) = upstream.as_ref()?;
        Some(if is_session { connector.connect_lazy(endpoint) } else { shared.clone() })
    }

    /// Passes a request on. It holds its `seat` until the whole response is sent.
    pub(crate) async fn forward(
        &self,
        request: Request,
        seat: OwnedSemaphorePermit,
    ) -> Result<Response<Body>, Status> {
        let away = || Status::unavailable("this node is not connected to the cluster; try again");
        let channel = self.channel(request.uri().path() == ENTER_PATH).ok_or_else(away)?;
        let answer =
            channel.oneshot(request.map(tonic::body::Body::new)).await.map_err(|_| away())?;
        Ok(answer.map(|body| {
            Body::new(body.map_frame(move |frame| {
                let _held = &seat;
                frame
            }))
        }))
    }
}

/// Relays a task's gRPC request, which carries the secret from the task's notice URL.
pub(crate) async fn relay(
    State((askers, upstream)): State<(Askers, Upstream)>,
    request: Request,
) -> Response<Body> {
    let answer = ask(&askers, &upstream, request).await;
    answer.unwrap_or_else(Status::into_http)
}

async fn ask(
    askers: &Askers,
    upstream: &Upstream,
    mut request: Request,
) -> Result<Response<Body>, Status> {
    let is_session = request.uri().path() == ENTER_PATH;
    let headers = request.headers_mut();
    let secret = headers.remove(header::AUTHORIZATION);
    let secret = secret.as_ref().and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let secret = secret.ok_or_else(|| {
        Status::unauthenticated("this address serves only tasks running on this node")
    })?;
    let (asker, _) = askers.find(secret).map_err(|(_, why)| Status::unauthenticated(why.trim()))?;
    let seat = if is_session { &asker.sessions } else { &asker.waits }.clone().try_acquire_owned();
    let seat = seat.map_err(|_| {
        Status::resource_exhausted(
            "this task has too many requests in progress; wait for one to finish",
        )
    })?;
    headers.insert(TASK_KEY, HeaderValue::from_str(&asker.identity()).expect("numbers are ASCII"));
    let mut answer = upstream.forward(request, seat).await?;
    answer.headers_mut().remove(LEADER_KEY); // The task cannot connect to the leader directly.
    Ok(answer)
}
