//! The errors that clients of the Files and Batches APIs get if the leader or the store fails.

use std::time::Duration;

use rowen_client::CallError;
use tonic::Code;

use crate::{failure::Failure, store::StoreError};

pub(super) fn of_leader(error: CallError) -> Failure {
    let CallError::Refused { status } = &error else { return unavailable(error) };
    match (status.code(), rowen_api::reason(status)) {
        // The suspension came after this gateway had admitted the request.
        (_, "buyer_suspended") => Failure::suspended(),
        (Code::NotFound, _) => Failure::new(404, "not_found", status.message()),
        (Code::InvalidArgument, _) => Failure::new(400, "invalid_value", status.message()),
        _ => unavailable(error),
    }
}

pub(super) fn of_store(error: StoreError) -> Failure {
    if let StoreError::Lost(_) = error {
        tracing::warn!("cannot serve a file: {error}");
        return Failure::new(404, "not_found", "the file's contents are missing or damaged");
    }
    unavailable(error)
}

/// The cause is only logged, because it contains internal addresses.
pub(super) fn unavailable(cause: impl std::fmt::Display) -> Failure {
    tracing::warn!("cannot serve a request for a file or batch: {cause}");
    let message = "the batch service is unavailable; try again, or ask the operator to check the gateway's log";
    Failure::new(503, "batches_unavailable", message).retry_after(Duration::from_secs(1))
}
