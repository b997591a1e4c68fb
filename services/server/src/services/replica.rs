//! `ReplicaService`: calls between replicas that are not part of Raft. The client is in `consensus/peers.rs`.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::model::NodeId;
use tonic::{Request, Response, Status};

use super::shared::{invalid, sent};
use crate::{
    audit::delivery,
    consensus::{shared_settings, state_hashes},
    convert,
    leader::hellos::SAMPLE,
    mutex::lock,
    problems,
    server::Server,
    system_time::boot_ms,
};

pub(crate) struct ReplicaApi(pub(crate) Arc<Server>);

impl v1::replica_service_server::ReplicaService for ReplicaApi {
    async fn get_checkpoint(
        &self,
        request: Request<v1::GetCheckpointRequest>,
    ) -> Result<Response<v1::Checkpoint>, Status> {
        let v1::GetCheckpointRequest { index, list_problems, probed_nodes, is_chosen } =
            request.into_inner();
        if is_chosen {
            lock(&self.0.leader.handover).end_pauses();
        }
        self.0.leader.probe(probed_nodes.into_iter().take(SAMPLE).map(NodeId));
        let (index, state_hash) = self.0.log.feed.state_hashes.at(index).unwrap_or_default();
        let hello_ages_ms = lock(&self.0.leader.hellos).recent(&self.0.log.view(), boot_ms());
        let has_standby = |node: &u32| self.0.leader.standbys.is_open(NodeId(*node));
        Ok(Response::new(v1::Checkpoint {
            standby_nodes: hello_ages_ms.keys().copied().filter(has_standby).collect(),
            hello_ages_ms,
            settings: shared_settings::digests(&self.0.config),
            index,
            state_hash,
            reads_version: self.0.log.peers.reads_version(),
            timing: Some(convert::timing_to_proto(self.0.log.timing().initial())),
            ..problems::replicas::describe(&self.0.monitor, list_problems)
        }))
    }

    async fn get_diagnostics(
        &self,
        _request: Request<v1::DiagnosticsRequest>,
    ) -> Result<Response<v1::Diagnostics>, Status> {
        Ok(Response::new(super::diagnostics::local(&self.0).await))
    }

    async fn list_issuers(
        &self,
        request: Request<v1::ListIssuersRequest>,
    ) -> Result<Response<v1::Issuers>, Status> {
        Ok(Response::new(match request.get_ref().ask_replicas {
            true => super::issuers::of_cluster(&self.0).await?,
            false => super::issuers::local(&self.0)?,
        }))
    }

    async fn witness(
        &self,
        request: Request<v1::WitnessRequest>,
    ) -> Result<Response<v1::WitnessResponse>, Status> {
        let v1::WitnessRequest { request, all } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let id = sent("request", id)?;
        delivery::write(&self.0.log, id, convert::witnessed_from_proto(all)).await?;
        Ok(Response::new(v1::WitnessResponse {}))
    }

    /// Stops this replica only if it really has the hash that the leader found. A mistaken call changes nothing.
    async fn quarantine(
        &self,
        request: Request<v1::QuarantineRequest>,
    ) -> Result<Response<v1::QuarantineResponse>, Status> {
        let why = request.into_inner();
        match self.0.log.feed.state_hashes.at(why.index) {
            Some((_, hash)) if hash == why.found && hash != why.expected => {
                state_hashes::stop(&self.0.log, &why);
                Ok(Response::new(v1::QuarantineResponse {}))
            }
            _ => Err(Status::failed_precondition(
                "this replica does not have that hash at that index",
            )),
        }
    }
}
