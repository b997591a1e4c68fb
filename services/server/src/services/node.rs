//! `NodeService`: lists nodes, changes their duty, and manages their health checks and repairs.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{Cluster, command::Command, model::NodeId, scheduler::care::Care};
use tonic::{Request, Response, Status};

use super::shared::invalid;
use crate::{
    convert::{self, care},
    guests,
    identity::principal::{Principal, principal},
    mutex::lock,
    server::Server,
    system_time::boot_ms,
};

pub(super) struct NodeApi(pub(super) Arc<Server>);

/// Longest reason an operator may give, in bytes.
const REASON_BYTES: usize = 500;

impl v1::node_service_server::NodeService for NodeApi {
    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Status> {
        let view = self.0.read_for(&request).await?;
        let occupancy =
            self.0.questions.scan(&principal(&request)?, &view, convert::occupancy).await?;
        Ok(view.answer(v1::ListNodesResponse { nodes: occupancy.nodes, index: occupancy.index }))
    }

    async fn get_node(
        &self,
        request: Request<v1::GetNodeRequest>,
    ) -> Result<Response<v1::Node>, Status> {
        let view = self.0.read_at_leader(&request).await?; // agents report their hardware to the leader only
        let name = request.into_inner().name;
        let node = view.node_named(&name).ok_or_else(|| no_node(&name))?;
        let mut answer = convert::node_to_proto(&view, node);
        let leading = self.0.leader.leading();
        let sessions = leading.as_ref().map(|leading| &leading.sessions);
        (answer.hardware, answer.unlimited, answer.unenforced) =
            sessions.map(|all| all.machine(node.id)).unwrap_or_default();
        convert::refresh_health(&view, node, &mut answer.hardware);
        let witnesses = node.witnessing.saved.witnesses.iter();
        answer.witnesses = witnesses.map(|one| convert::node_name(&view, one.node)).collect();
        answer.outlasts_outage = node.is_firm()
            || node.witnessing.protects()
                && !sessions.is_some_and(|all| all.lacks_witnesses(node.id));
        Ok(view.answer(answer))
    }

    async fn cordon_node(
        &self,
        request: Request<v1::CordonNodeRequest>,
    ) -> Result<Response<v1::CordonNodeResponse>, Status> {
        let principal = principal(&request)?;
        let v1::CordonNodeRequest { request, name, reason } = request.into_inner();
        let command = |node| Command::CordonNode { node, reason: short(reason) };
        let index = self.change(&principal, request, &name, command).await?;
        Ok(Response::new(v1::CordonNodeResponse { index }))
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Result<Response<v1::DrainNodeResponse>, Status> {
        let principal = principal(&request)?;
        let v1::DrainNodeRequest { request, name, reason } = request.into_inner();
        let command = |node| Command::DrainNode { node, reason: short(reason) };
        let index = self.change(&principal, request, &name, command).await?;
        Ok(Response::new(v1::DrainNodeResponse { index }))
    }

    async fn undrain_node(
        &self,
        request: Request<v1::UndrainNodeRequest>,
    ) -> Result<Response<v1::UndrainNodeResponse>, Status> {
        let principal = principal(&request)?;
        let v1::UndrainNodeRequest { request, name } = request.into_inner();
        let view = self.0.log.view();
        if view
            .node_named(&name)
            .is_some_and(|node| crate::leader::unkillable::persists(&self.0.leader, &view, node))
        {
            return Err(Status::failed_precondition(format!(
                "cannot undrain {name}: a task that survived SIGKILL is still running; reboot the machine first"
            )));
        }
        let index = self.change(&principal, request, &name, Command::UndrainNode).await?;
        Ok(Response::new(v1::UndrainNodeResponse { index }))
    }

    async fn forget_node(
        &self,
        request: Request<v1::ForgetNodeRequest>,
    ) -> Result<Response<v1::ForgetNodeResponse>, Status> {
        let principal = principal(&request)?;
        let v1::ForgetNodeRequest { request, name, checked } = request.into_inner();
        if !checked {
            return Err(Status::invalid_argument(
                "checked: is false; verify that the machine is powered off, then add --i-checked",
            ));
        }
        let index = self.change(&principal, request, &name, Command::ForgetNode).await?;
        Ok(Response::new(v1::ForgetNodeResponse { index }))
    }

    async fn get_guests(
        &self,
        request: Request<v1::GetGuestsRequest>,
    ) -> Result<Response<v1::Guests>, Status> {
        let view = self.0.read_at_leader(&request).await?;
        let summary = self.0.questions.scan(&principal(&request)?, &view, guests::summary).await?;
        let leading = self.0.leader.require_leading()?;
        let reports = lock(&leading.feeders);
        let (problems, feeders) = (reports.problems(boot_ms()), reports.queues(boot_ms()));
        let slurm_waits = reports.slurm_waits(boot_ms());
        Ok(view.answer(v1::Guests { problems, feeders, slurm_waits, ..summary }))
    }

    async fn report_feeder(
        &self,
        request: Request<v1::ReportFeederRequest>,
    ) -> Result<Response<v1::ReportFeederResponse>, Status> {
        lock(&self.0.leader.require_leading()?.feeders).report(request.get_ref(), boot_ms());
        let principal = principal(&request)?;
        for command in guests::end_visits(&self.0.log.view(), &request.get_ref().ended_jobs) {
            self.0.log.commit(&principal, None, command).await?;
        }
        Ok(Response::new(v1::ReportFeederResponse {}))
    }

    async fn get_health_policy(
        &self,
        request: Request<v1::GetHealthPolicyRequest>,
    ) -> Result<Response<v1::HealthPolicy>, Status> {
        let view = self.0.read_for(&request).await?;
        Ok(view.answer(care::policy_to_proto(view.health_policy())))
    }

    async fn set_health_policy(
        &self,
        request: Request<v1::SetHealthPolicyRequest>,
    ) -> Result<Response<v1::HealthChanged>, Status> {
        let principal = principal(&request)?;
        let v1::SetHealthPolicyRequest { request, policy } = request.into_inner();
        let policy =
            rowen_convert::policy_from_proto(policy.unwrap_or_default()).map_err(invalid)?;
        let id = convert::request_id(request).map_err(invalid)?;
        let index =
            self.0.log.propose(&principal, id, Command::Care(Care::SetPolicy(policy))).await?.index;
        Ok(Response::new(v1::HealthChanged { index }))
    }

    async fn get_health_status(
        &self,
        request: Request<v1::GetHealthStatusRequest>,
    ) -> Result<Response<v1::HealthStatus>, Status> {
        let view = self.0.read_for(&request).await?;
        Ok(view.answer(care::health_status(&view)))
    }

    async fn get_node_health(
        &self,
        request: Request<v1::GetNodeHealthRequest>,
    ) -> Result<Response<v1::NodeHealth>, Status> {
        let view = self.0.read_for(&request).await?;
        let name = request.into_inner().name;
        let node = view.node_named(&name).ok_or_else(|| no_node(&name))?;
        Ok(view.answer(care::node_history(&view, node)))
    }

    async fn reset_breaker(
        &self,
        request: Request<v1::ResetBreakerRequest>,
    ) -> Result<Response<v1::HealthChanged>, Status> {
        let principal = principal(&request)?;
        let v1::ResetBreakerRequest { request } = request.into_inner();
        let id = convert::request_id(request).map_err(invalid)?;
        let index =
            self.0.log.propose(&principal, id, Command::Care(Care::ResetBreaker)).await?.index;
        Ok(Response::new(v1::HealthChanged { index }))
    }

    async fn repair_node(
        &self,
        request: Request<v1::RepairNodeRequest>,
    ) -> Result<Response<v1::HealthChanged>, Status> {
        let principal = principal(&request)?;
        let v1::RepairNodeRequest { request, name, reason, planned } = request.into_inner();
        let command =
            |node| Command::Care(Care::Repair { node, reason: short(reason), is_planned: planned });
        let index = self.change(&principal, request, &name, command).await?;
        Ok(Response::new(v1::HealthChanged { index }))
    }

    async fn test_node(
        &self,
        request: Request<v1::TestNodeRequest>,
    ) -> Result<Response<v1::HealthChanged>, Status> {
        let principal = principal(&request)?;
        let v1::TestNodeRequest { request, name } = request.into_inner();
        let command = |node| Command::Care(Care::Test(node));
        let index = self.change(&principal, request, &name, command).await?;
        Ok(Response::new(v1::HealthChanged { index }))
    }

    async fn trust_node(
        &self,
        request: Request<v1::TrustNodeRequest>,
    ) -> Result<Response<v1::HealthChanged>, Status> {
        let principal = principal(&request)?;
        let v1::TrustNodeRequest { request, name } = request.into_inner();
        let command = |node| Command::Care(Care::Trust(node));
        let index = self.change(&principal, request, &name, command).await?;
        Ok(Response::new(v1::HealthChanged { index }))
    }
}

impl NodeApi {
    async fn change(
        &self,
        principal: &Principal,
        request: Option<v1::RequestId>,
        name: &str,
        command: impl FnOnce(NodeId) -> Command,
    ) -> Result<u64, Status> {
        let id = convert::request_id(request).map_err(invalid)?;
        let node = self.id_of(name).await?;
        Ok(self.0.log.propose(principal, id, command(node)).await?.index)
    }

    /// The id of a node. A node keeps its id for ever, so a name that this replica knows needs no question to the other
    /// replicas. If the node has gone in the meantime, the command itself is refused.
    async fn id_of(&self, name: &str) -> Result<NodeId, Status> {
        let known = |view: &Cluster| view.node_named(name).map(|node| node.id);
        if let Some(id) = known(&self.0.log.view()) {
            return Ok(id);
        }
        known(&*self.0.log.read().await?).ok_or_else(|| no_node(name))
    }
}

fn short(mut reason: String) -> String {
    let end = reason.floor_char_boundary(REASON_BYTES);
    reason.truncate(end);
    reason
}

fn no_node(name: &str) -> Status {
    Status::not_found(format!("node {name} not found; run `rowen node list` to see all nodes"))
}
