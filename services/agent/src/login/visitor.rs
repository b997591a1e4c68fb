//! Relays the requests of one Unix user. Each user has a separate connection to the leader and separate limits, so that a
//! suspended or runaway client delays nobody else.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderValue, Response, header},
};
use rowen_api::{
    LEADER_KEY, TASK_KEY, USER_KEY,
    v1::{IntroduceUserRequest, teams_service_client::TeamsServiceClient},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status};

use super::replicas::Replicas;
use crate::task_api::relay::Upstream;

/// The most connections, and the most requests, that one user has open.
const SEATS: usize = 2_048;
/// How long the leader's acceptance of a user with unchanged groups is reused.
const INTRODUCTION: Duration = Duration::from_secs(60);
/// How long the connection of a user without clients is kept.
const IDLE: Duration = Duration::from_secs(600);

/// One Unix user of the login node.
pub(super) struct Visitor {
    replicas: Arc<Replicas>,
    upstream: Upstream,
    connections: Arc<Semaphore>,
    requests: Arc<Semaphore>,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// The replica that `upstream` leads to.
    addr: String,
    /// The user that the leader has accepted, when it did, and the value of [`USER_KEY`].
    introduction: Option<(IntroduceUserRequest, Instant, HeaderValue)>,
}

impl Visitor {
    pub(super) fn new(replicas: Arc<Replicas>) -> Visitor {
        let seats = || Arc::new(Semaphore::new(SEATS));
        Visitor {
            replicas,
            upstream: Upstream::default(),
            connections: seats(),
            requests: seats(),
            known: Mutex::default(),
        }
    }

    pub(super) fn is_recent(&self) -> bool {
        self.known().introduction.as_ref().is_some_and(|(_, at, _)| at.elapsed() < IDLE)
    }

    /// Counts a connection, unless the user has too many.
    pub(super) fn connect(&self) -> Option<OwnedSemaphorePermit> {
        self.connections.clone().try_acquire_owned().ok()
    }

    /// If the replica is not the leader, this returns its refusal, and the client's next attempt reaches another one.
    pub(super) async fn relay(
        &self,
        user: &IntroduceUserRequest,
        request: Request,
    ) -> Response<Body> {
        let addr = self.replicas.leader();
        if std::mem::replace(&mut self.known().addr, addr.clone()) != addr {
            self.upstream.lead_to(&addr, &self.replicas.connector);
        }
        let mut answer = self.ask(user, request).await.unwrap_or_else(Status::into_http);
        // The client cannot connect to the leader directly.
        let named = answer.headers_mut().remove(LEADER_KEY);
        if Status::from_header_map(answer.headers())
            .is_some_and(|status| status.code() == Code::Unavailable)
        {
            self.replicas.leave(&addr, named.as_ref().and_then(|leader| leader.to_str().ok()));
        }
        answer
    }

    async fn ask(
        &self,
        user: &IntroduceUserRequest,
        mut request: Request,
    ) -> Result<Response<Body>, Status> {
        if !request.uri().path().starts_with("/rowen.v1.") {
            return Err(Status::unimplemented("this socket serves only the gRPC API"));
        }
        let seat = self.requests.clone().try_acquire_owned().map_err(|_| {
            Status::resource_exhausted(
                "you have too many requests in progress; wait for one to finish",
            )
        })?;
        let (user_key, headers) = (self.introduce(user).await?, request.headers_mut());
        headers.remove(header::AUTHORIZATION);
        headers.remove(TASK_KEY);
        headers.insert(USER_KEY, user_key);
        self.upstream.forward(request, seat).await.map_err(|status| self.explain(status))
    }

    /// The value of [`USER_KEY`]. The leader records the user's groups before it returns one.
    async fn introduce(&self, user: &IntroduceUserRequest) -> Result<HeaderValue, Status> {
        if let Some((known, at, user_key)) = &self.known().introduction
            && known == user
            && at.elapsed() < INTRODUCTION
        {
            return Ok(user_key.clone());
        }
        let channel = self
            .upstream
            .channel(false)
            .ok_or_else(|| Status::unavailable("invalid address of a replica"))?;
        let answer = TeamsServiceClient::new(channel).introduce_user(user.clone()).await;
        let answer = answer.map_err(|status| self.explain(status))?.into_inner();
        self.replicas.update(&answer.replicas);
        let user_key = HeaderValue::try_from(answer.user_key)
            .map_err(|error| Status::internal(error.to_string()))?;
        self.known().introduction = Some((user.clone(), Instant::now(), user_key.clone()));
        Ok(user_key)
    }

    /// Tells the user if the fault is the login node's, and makes a broken connection a reason to try again.
    fn explain(&self, status: Status) -> Status {
        let is_broken = std::error::Error::source(&status).is_some();
        let refusal = self.replicas.connector.take_refusal();
        match refusal.or_else(|| {
            (status.code() == Code::Unauthenticated).then(|| status.message().to_owned())
        }) {
            Some(why) => Status::unauthenticated(format!(
                "the cluster does not accept this login node: {why}; ask an operator to join it again"
            )),
            None if is_broken => {
                rowen_api::try_again("this login node is not connected to the cluster")
            }
            None => status,
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
