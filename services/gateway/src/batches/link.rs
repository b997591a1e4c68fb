//! A connection to the leader for the calls about batches, and the errors that clients get if the leader or the store fails.

use std::{sync::Arc, time::Duration};

use rowen_api::v1::{self, change_batches_request::Change};
use rowen_client::{Call, CallError, Client};
use tonic::Code;

use super::store::StoreError;
use crate::{failure::Failure, shared::Shared};

pub(crate) struct Link {
    shared: Arc<Shared>,
    client: Client,
}

impl Link {
    pub(crate) fn new(shared: &Arc<Shared>) -> Link {
        Link { shared: shared.clone(), client: Client::new(shared.config.cluster.clone()) }
    }

    pub(crate) fn client(&mut self) -> &mut Client {
        self.shared.replicas.inform(&mut self.client);
        &mut self.client
    }

    pub(super) fn change(&mut self, change: Change) -> Call<'_, v1::ChangeBatchesResponse> {
        let incarnation = self.shared.replicas.incarnation();
        self.client().change_batches(v1::ChangeBatchesRequest { change: Some(change), incarnation })
    }

    pub(super) fn poll(&mut self, wants_garbage: bool) -> Call<'_, v1::PollBatchesResponse> {
        let (process, incarnation) = (self.shared.process, self.shared.replicas.incarnation());
        self.client().poll_batches(v1::PollBatchesRequest { process, wants_garbage, incarnation })
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        let CallError::Refused { status } = &error else { return unavailable(error) };
        match status.code() {
            Code::NotFound => Failure::new(404, "not_found", status.message()),
            Code::InvalidArgument => Failure::new(400, "invalid_value", status.message()),
            _ => unavailable(error),
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Failure {
        if let StoreError::Lost(_) = error {
            tracing::warn!("cannot serve a file: {error}");
            return Failure::new(404, "not_found", "the file's contents are missing or damaged");
        }
        unavailable(error)
    }
}

/// The cause is only logged, because it contains internal addresses.
pub(super) fn unavailable(cause: impl std::fmt::Display) -> Failure {
    tracing::warn!("cannot serve a request for a file or batch: {cause}");
    let message = "the batch service is unavailable; try again, or ask the operator to check the gateway's log";
    Failure::new(503, "batches_unavailable", message).retry_after(Duration::from_secs(1))
}
