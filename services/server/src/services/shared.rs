//! Helpers shared by the services: response streams, planner queries and errors for invalid requests.

use std::{fmt::Display, pin::Pin, sync::Arc};

use futures::Stream;
use rowen_raft::task;
use rowen_state::FieldError;
use tokio::sync::mpsc;
use tokio::{sync::Semaphore, task::JoinError};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::{
    auth::{limits::Limited, principal::Principal},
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

/// Asks the planner, on a thread of its own.
pub(super) async fn planned<T: Send + 'static>(
    server: &Arc<Server>,
    principal: &Principal,
    ask: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let permit = server.limits.take(Limited::Questions, principal)?;
    let said = task::blocking(move || {
        let _permit = permit; // held until the planner is done, even if the caller has gone
        ask()
    });
    let said = said.await;
    said.map_err(|error| Status::internal(format!("the planner failed: {error}")))
}

/// Does long work on a thread of its own when one of `turns` is free. The turn is held until the work is done, so callers
/// that give up and ask again cannot pile up threads.
pub(super) async fn in_turn<T: Send + 'static>(
    turns: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let turn = Arc::clone(turns).acquire_owned().await;
    task::blocking(move || {
        let _turn = turn;
        work()
    })
    .await
}

/// A field that the request must have.
pub(super) fn sent<T>(field: &str, given: Option<T>) -> Result<T, Status> {
    given.ok_or_else(|| Status::invalid_argument(format!("{field}: is required")))
}

/// The error of a request with a bad field.
pub(super) fn invalid(error: FieldError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The error of a request for which the archive could not be read.
pub(super) fn archive_status(error: impl Display) -> Status {
    Status::internal(format!("archive: {error}"))
}
