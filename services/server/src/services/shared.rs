//! Helpers shared by the services: response streams, planner queries and errors for invalid requests.

use std::{pin::Pin, sync::Arc};

use futures::Stream;
use rowen_api::field_error;
use rowen_placement::Basis;
use rowen_state::{Cluster, model::FieldError};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::{
    identity::{limits::Limited, principal::Principal},
    questions::pool::Cost,
    server::Server,
};

/// The stream that a call answers with.
pub(super) type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// A stream of what a task sends to `receiver`.
pub(super) fn answers<T: Send + 'static>(
    receiver: mpsc::Receiver<Result<T, Status>>,
) -> Answers<T> {
    Box::pin(ReceiverStream::new(receiver))
}

/// Runs `work` in the pool for questions, and counts it against the caller's limit of long-running queries.
pub(super) async fn limited<T: Send + 'static>(
    server: &Server,
    principal: &Principal,
    cost: Cost,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let permit = server.limits.take(Limited::Questions, principal)?;
    let counted = move || {
        let _permit = permit; // held until the work is done, even if the caller has gone
        work()
    };
    server.questions.ask(principal, cost, counted).await
}

/// Like [`limited`], for a question to the planner about `view`.
pub(super) fn planned<'a, T: Send + 'static>(
    server: &'a Arc<Server>,
    principal: &'a Principal,
    (view, cost): (&Arc<Cluster>, Cost),
    work: impl FnOnce(Basis<'_>) -> T + Send + 'static,
) -> impl Future<Output = Result<T, Status>> + Send + 'a {
    let (own, view) = (server.clone(), view.clone());
    limited(server, principal, cost, move || work(own.questions.basis(&view)))
}

/// A field that the request must have.
pub(super) fn sent<T>(field: &str, given: Option<T>) -> Result<T, Status> {
    given.ok_or_else(|| field_error(Code::InvalidArgument, field, "is required"))
}

/// The error of a request with a bad field.
pub(super) fn invalid(error: FieldError) -> Status {
    field_error(Code::InvalidArgument, &error.field, error.wrong)
}

/// A state that has the change which `principal` has made at `index`, also in a dry run.
pub(super) async fn changed(
    server: &Server,
    principal: &Principal,
    index: u64,
) -> Result<Arc<rowen_state::Cluster>, Status> {
    if let Some(rehearsal) = &principal.rehearsal {
        return Ok(Arc::new(rehearsal.state()));
    }
    server.log.caught_up(index).await?;
    Ok(server.log.view())
}
