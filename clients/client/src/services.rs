//! Creates clients for the control plane's services on one channel, with size limits that allow large responses.

use rowen_api::v1::access_service_client::AccessServiceClient;
use rowen_api::v1::batch_service_client::BatchServiceClient;
use rowen_api::v1::calendar_service_client::CalendarServiceClient;
use rowen_api::v1::cluster_service_client::ClusterServiceClient;
use rowen_api::v1::console_service_client::ConsoleServiceClient;
use rowen_api::v1::dryrun_service_client::DryRunServiceClient;
use rowen_api::v1::fabric_service_client::FabricServiceClient;
use rowen_api::v1::filler_service_client::FillerServiceClient;
use rowen_api::v1::gateway_service_client::GatewayServiceClient;
use rowen_api::v1::job_service_client::JobServiceClient;
use rowen_api::v1::join_service_client::JoinServiceClient;
use rowen_api::v1::market_service_client::MarketServiceClient;
use rowen_api::v1::model_service_client::ModelServiceClient;
use rowen_api::v1::node_service_client::NodeServiceClient;
use rowen_api::v1::pod_service_client::PodServiceClient;
use rowen_api::v1::queue_service_client::QueueServiceClient;
use rowen_api::v1::session_service_client::SessionServiceClient;
use rowen_api::v1::team_service_client::TeamServiceClient;
use rowen_api::v1::teams_service_client::TeamsServiceClient;
use rowen_api::v1::{ListJobsRequest, ListJobsResponse};
use tonic::{Response, Status, Streaming};

use crate::headers::Channel;

/// A list of a hundred thousand GPUs is larger than tonic's 4 MiB.
const MAX_ANSWER_BYTES: usize = 64 << 20;

/// Tokens, logins, certificates and the audit.
pub fn access(channel: Channel) -> AccessServiceClient {
    AccessServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Join tokens, and the certificates of machines that join.
pub(crate) fn join(channel: Channel) -> JoinServiceClient {
    JoinServiceClient::new(channel)
}

/// Jobs.
pub fn jobs(channel: Channel) -> JobServiceClient {
    JobServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Sessions and steps inside jobs.
pub(crate) fn sessions(channel: Channel) -> SessionServiceClient {
    SessionServiceClient::new(channel)
}

/// Nodes.
pub fn nodes(channel: Channel) -> NodeServiceClient {
    NodeServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// The fabric and its health.
pub fn fabric(channel: Channel) -> FabricServiceClient {
    FabricServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Dry runs of guarded requests.
pub(crate) fn dry_runs(channel: Channel) -> DryRunServiceClient {
    DryRunServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Fillers.
pub fn fillers(channel: Channel) -> FillerServiceClient {
    FillerServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Kubernetes pods.
pub(crate) fn pods(channel: Channel) -> PodServiceClient {
    PodServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Queues.
pub fn queues(channel: Channel) -> QueueServiceClient {
    QueueServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Prices, leases and bills.
pub fn market(channel: Channel) -> MarketServiceClient {
    MarketServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Hosted models and API keys.
pub fn models(channel: Channel) -> ModelServiceClient {
    ModelServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// The catalog, rate limits and usage reports of gateways.
pub fn gateways(channel: Channel) -> GatewayServiceClient {
    GatewayServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// Reservations and the inventory.
pub fn calendar(channel: Channel) -> CalendarServiceClient {
    CalendarServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// The replicas and what the cluster says of itself.
pub fn cluster(channel: Channel) -> ClusterServiceClient {
    ClusterServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}

/// The members of buyers.
pub(crate) fn members(channel: Channel) -> TeamServiceClient {
    TeamServiceClient::new(channel)
}

pub(crate) fn teams(channel: Channel) -> TeamsServiceClient {
    TeamsServiceClient::new(channel)
}

/// Summaries and sign-in links for the console.
pub(crate) fn console(channel: Channel) -> ConsoleServiceClient {
    ConsoleServiceClient::new(channel)
}

/// The list of jobs, which comes in pages, as one answer.
pub async fn list_jobs(
    channel: Channel,
    request: ListJobsRequest,
) -> Result<Response<ListJobsResponse>, Status> {
    let (metadata, pages, extensions) = jobs(channel).list_jobs(request).await?.into_parts();
    Ok(Response::from_parts(metadata, whole(pages).await?, extensions))
}

/// All pages of a list of jobs as one.
pub async fn whole(mut pages: Streaming<ListJobsResponse>) -> Result<ListJobsResponse, Status> {
    let mut all = ListJobsResponse::default();
    while let Some(page) = pages.message().await? {
        (all.index, all.cluster_version) = (page.index, page.cluster_version);
        all.jobs.extend(page.jobs);
    }
    Ok(all)
}

/// The batch calls of gateways.
pub(crate) fn batches(channel: Channel) -> BatchServiceClient {
    BatchServiceClient::new(channel).max_decoding_message_size(MAX_ANSWER_BYTES)
}
