//! The gRPC services. Each validates a request, converts it from its wire type, and then reads the state or proposes a
//! command.

mod access;
mod accounts;
mod activity;
pub(crate) mod agent;
mod backup;
mod batches;
mod calendar;
mod cluster;
mod console;
mod diagnostics;
pub(crate) mod dry_run;
mod fabric;
mod filler;
mod gateway;
mod issuers;
pub(crate) mod job;
mod join;
mod logs;
pub(crate) mod market;
mod members;
mod model;
mod node;
mod pod;
mod purchase;
mod queue;
mod queue_warnings;
mod replace_secret;
mod replica;
mod session;
mod shared;
mod teams;

use std::sync::Arc;

use rowen_api::v1;
use tonic::service::Routes;

pub(crate) use self::{
    agent::AgentApi, cluster::ClusterApi, job::JobApi, model::ModelApi, replica::ReplicaApi,
};
use crate::server::Server;

/// Largest request to a service that callers without a certificate may use, except for logins.
pub(crate) const OPEN_BYTES: usize = 4 << 10;
/// Largest request to `AccessService`. A login contains all groups of a person.
const LOGIN_BYTES: usize = 32 << 10;
/// A fabric of 16,384 nodes is larger than tonic's 4 MiB.
const FABRIC_BYTES: usize = 32 << 20;
/// A gateway's exchange can list 100,000 buckets.
const GATEWAY_BYTES: usize = 16 << 20;

/// Adds all services of Rowen. `serve.rs` adds those of Raft, for health checks, and for reflection.
pub(crate) fn add(routes: Routes, server: &Arc<Server>, agents: AgentApi) -> Routes {
    use v1::{
        access_service_server::AccessServiceServer, agent_service_server::AgentServiceServer,
        batch_service_server::BatchServiceServer, calendar_service_server::CalendarServiceServer,
        cluster_service_server::ClusterServiceServer, console_service_server::ConsoleServiceServer,
        fabric_service_server::FabricServiceServer, filler_service_server::FillerServiceServer,
        gateway_service_server::GatewayServiceServer, job_service_server::JobServiceServer,
        market_service_server::MarketServiceServer, model_service_server::ModelServiceServer,
        node_service_server::NodeServiceServer, queue_service_server::QueueServiceServer,
        replica_service_server::ReplicaServiceServer, session_service_server::SessionServiceServer,
    };
    let fabric = FabricServiceServer::new(fabric::FabricApi(server.clone()))
        .max_decoding_message_size(FABRIC_BYTES)
        .max_encoding_message_size(FABRIC_BYTES);
    let access = AccessServiceServer::new(access::AccessApi(server.clone()))
        .max_decoding_message_size(LOGIN_BYTES);
    let gateways = GatewayServiceServer::new(gateway::GatewayApi(server.clone()))
        .max_decoding_message_size(GATEWAY_BYTES);
    let join = v1::join_service_server::JoinServiceServer::new(join::JoinApi(server.clone()))
        .max_decoding_message_size(OPEN_BYTES);
    let dry_runs =
        v1::dryrun_service_server::DryRunServiceServer::new(dry_run::DryRunApi(server.clone()))
            .max_decoding_message_size(FABRIC_BYTES);
    routes
        .add_service(access)
        .add_service(AgentServiceServer::new(agents))
        .add_service(CalendarServiceServer::new(calendar::CalendarApi(server.clone())))
        .add_service(ClusterServiceServer::new(cluster::ClusterApi(server.clone())))
        .add_service(ConsoleServiceServer::new(console::ConsoleApi(server.clone())))
        .add_service(dry_runs)
        .add_service(fabric)
        .add_service(FillerServiceServer::new(filler::FillerApi(server.clone())))
        .add_service(gateways)
        .add_service(BatchServiceServer::new(batches::BatchApi(server.clone())))
        .add_service(JobServiceServer::new(job::JobApi(server.clone())))
        .add_service(join)
        .add_service(MarketServiceServer::new(market::MarketApi(server.clone())))
        .add_service(ModelServiceServer::new(ModelApi(server.clone())))
        .add_service(NodeServiceServer::new(node::NodeApi(server.clone())))
        .add_service(v1::pod_service_server::PodServiceServer::new(pod::PodApi(server.clone())))
        .add_service(QueueServiceServer::new(queue::QueueApi(server.clone())))
        .add_service(SessionServiceServer::new(session::SessionApi(server.clone())))
        .add_service(v1::teams_service_server::TeamsServiceServer::new(teams::TeamsApi(
            server.clone(),
        )))
        .add_service(v1::team_service_server::TeamServiceServer::new(members::MemberApi(
            server.clone(),
        )))
        .add_service(tonic::service::interceptor::InterceptedService::new(
            ReplicaServiceServer::new(replica::ReplicaApi(server.clone())),
            server.log.replica.within_cluster(),
        ))
}
