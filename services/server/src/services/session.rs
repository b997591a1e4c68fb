//! `SessionService`: connects clients to processes inside running jobs.
//!
//! The leader authorizes and audits each entry, and then only relays frames. A follower relays the call to the leader.

mod entry;
mod forward;
mod relay;
mod worker;

use std::{sync::Arc, time::Duration};

use rowen_api::v1::{self, enter_request};
use rowen_raft::task;
use rowen_state::{
    command::Command,
    scheduler::steps::{StepCommand, StepId},
};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Request, Response, Status, Streaming};

use super::{
    job::tenant::Seen,
    shared::{Answers, answers, invalid},
};
use crate::{
    convert,
    identity::{principal::principal, rights::Deed},
    server::Server,
};

/// How long a client may take to send its first message.
const OPEN_LIMIT: Duration = Duration::from_secs(10);

pub(crate) struct SessionApi(pub(crate) Arc<Server>);

impl v1::session_service_server::SessionService for SessionApi {
    type EnterStream = Answers<v1::EnterResponse>;

    async fn enter(
        &self,
        request: Request<Streaming<v1::EnterRequest>>,
    ) -> Result<Response<Self::EnterStream>, Status> {
        if !self.0.log.replica.leadership().borrow().ready {
            return forward::to_leader(&self.0, request).await.map(Response::new);
        }
        let principal = principal(&request)?;
        let mut requests = request.into_inner();
        let first = timeout(OPEN_LIMIT, requests.message()).await.unwrap_or(Ok(None))?;
        let Some(enter_request::Kind::Open(open)) = first.and_then(|first| first.kind) else {
            return Err(Status::invalid_argument("open: must be the first message"));
        };
        let entry = Box::pin(entry::admit(self.0.clone(), principal, open)).await?;
        let (sender, receiver) = mpsc::channel(4);
        task::spawn(Box::pin(relay::run(Arc::new(entry), requests, sender)));
        Ok(Response::new(answers(receiver)))
    }

    async fn signal_step(
        &self,
        request: Request<v1::SignalStepRequest>,
    ) -> Result<Response<v1::SignalStepResponse>, Status> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        let id = convert::request_id(request.request).map_err(invalid)?;
        let view = self.0.log.read().await?;
        let job = entry::find(
            &self.0,
            &Seen { view: &view, principal: &principal },
            &request.job,
            Deed::End,
        )?;
        let signal =
            StepCommand::Signal(StepId { job: job.whole(), number: request.step }, request.signal);
        self.0.log.propose(&principal, id, Command::Step(signal)).await?;
        Ok(Response::new(v1::SignalStepResponse {}))
    }
}
