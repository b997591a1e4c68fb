//! `BatchService`: the calls with which gateways store and run batches.

use std::sync::Arc;

use rowen_api::v1;
use rowen_raft::task;
use rowen_state::{
    Cluster,
    commerce::{
        batches::{BatchCommand, BatchCommit},
        hosting::Hosting,
    },
    messages::Words,
};
use tonic::{Code, Request, Response, Status};

use super::shared::sent;
use crate::{
    consensus::log::refusal_status,
    hosting::batches::{
        self,
        convert::{command_from_proto, work_to_proto},
    },
    identity::principal::{Principal, principal},
    mutex::lock,
    server::Server,
    system_time::boot_ms,
};

pub(super) struct BatchApi(pub(super) Arc<Server>);

type Answer<T> = Result<Response<T>, Status>;

impl BatchApi {
    async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Cluster) -> Result<T, Status> + Send + 'static,
    ) -> Answer<T> {
        let view = self.0.log.read().await?;
        let result = task::blocking(move || work(&view)).await;
        result.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }

    /// Apply rejects a suspended buyer as if its batches were turned off, and that reason is part of the state hash. The
    /// status code stays, because gateways would take another for an outage.
    fn explain(&self, status: Status, buyer: Option<String>, principal: &Principal) -> Status {
        let view = self.0.log.view();
        match buyer.map(|buyer| view.commerce().check_buyer(&buyer)) {
            Some(Err(why)) if status.code() == Code::InvalidArgument => {
                let cause = refusal_status(&why.into(), Words::new(&view, principal.reader()));
                Status::with_metadata(status.code(), cause.message(), cause.metadata().clone())
            }
            _ => status,
        }
    }

    /// A cluster from before a restore must neither accept results nor have files deleted.
    fn check_incarnation(&self, seen: u64) -> Result<(), Status> {
        match seen > self.0.log.view().meta().incarnation {
            true => Err(Status::unavailable("this replica is from before a restore")),
            false => Ok(()),
        }
    }
}

/// Lists batches. On the leader, the result also shows which batches lack a gateway.
pub(super) fn list(
    server: &Server,
    view: &Cluster,
    request: &v1::ListBatchesRequest,
) -> Result<v1::ListBatchesResponse, Status> {
    let stranded = server
        .leader
        .leading()
        .map(|leading| lock(&leading.gateways).runners.stranded(view, boot_ms()));
    batches::list(view, request, stranded.as_ref())
}

impl v1::batch_service_server::BatchService for BatchApi {
    async fn poll_batches(
        &self,
        request: Request<v1::PollBatchesRequest>,
    ) -> Answer<v1::PollBatchesResponse> {
        let v1::PollBatchesRequest { process, wants_garbage, incarnation } = request.into_inner();
        self.check_incarnation(incarnation)?;
        let leading = self.0.leader.require_leading()?;
        let poll = move |view: &Cluster| {
            Ok(match wants_garbage {
                true => v1::PollBatchesResponse {
                    garbage: batches::files::garbage(view),
                    store: Some(batches::files::store_identity(view)),
                    ..Default::default()
                },
                false => lock(&leading.gateways).poll_batches(view, process, boot_ms()),
            })
        };
        self.read(poll).await
    }

    async fn change_batches(
        &self,
        request: Request<v1::ChangeBatchesRequest>,
    ) -> Answer<v1::ChangeBatchesResponse> {
        let (principal, request) = (principal(&request)?, request.into_inner());
        self.check_incarnation(request.incarnation)?;
        let command = command_from_proto(sent("change", request.change)?)?;
        let id = match command {
            BatchCommand::Claim { batch, .. } | BatchCommand::Commit(BatchCommit { batch, .. }) => {
                Some(batch)
            }
            _ => None,
        };
        let buyer = match &command {
            BatchCommand::AddFile(file) => Some(file.tenant.clone()),
            BatchCommand::Create(new) => {
                self.0.log.view().commerce().keys().get(new.key).map(|key| key.tenant.clone())
            }
            _ => None,
        };
        let applied = self.0.log.propose(&principal, None, Hosting::Batch(command).into()).await;
        let index = applied.map_err(|status| self.explain(status, buyer, &principal))?.index;
        self.0.log.caught_up(index).await?;
        let view = self.0.log.view();
        let work = id
            .and_then(|id| view.commerce().batches().get(id))
            .map(|one| work_to_proto(&view, one));
        Ok(Response::new(v1::ChangeBatchesResponse { index, work }))
    }

    async fn read_batches(
        &self,
        request: Request<v1::ListBatchesRequest>,
    ) -> Answer<v1::ListBatchesResponse> {
        let server = self.0.clone();
        self.read(move |view| list(&server, view, request.get_ref())).await
    }

    async fn read_batch_files(
        &self,
        request: Request<v1::ListBatchFilesRequest>,
    ) -> Answer<v1::ListBatchFilesResponse> {
        self.read(move |view| batches::files::with_keys(view, request.get_ref())).await
    }
}
