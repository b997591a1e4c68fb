//! Shows the cluster's status, the caller's identity and the nodes, and takes nodes out of service.

use rowen_api::v1;
use rowen_views::{NodeChangedView, NodeListView, NodeView, StatusView};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::{Error, Result},
    input::{Json, Query},
    page::{Linked, Page, Paged, page},
};

/// The values of a node's `state` and `duty`.
const STATES: [&str; 9] =
    ["unknown", "up", "silent", "down", "absent", "in service", "cordoned", "draining", "drained"];

pub(super) fn add(api: &mut Api) {
    api.tag = "Cluster";
    api.add("GET /v1/status", "Show the cluster's status and GPU usage", get_status);
    api.add("GET /v1/whoami", "Show your identity and permissions", get_identity);
    api.tag = "Nodes";
    api.add("GET /v1/nodes", "List nodes", list_nodes);
    api.add("GET /v1/nodes/{name}", "Show a node", get_node);
    api.add("POST /v1/nodes/{name}/cordon", "Stop scheduling new work on a node", cordon_node);
    api.add("POST /v1/nodes/{name}/drain", "Cordon a node and stop its tasks", drain_node);
    api.add("POST /v1/nodes/{name}/undrain", "Return a node to service", undrain_node);
    api.add("GET /v1/nodes/{name}/history", "Show a node's checks and faults", get_node_history);
    api.add("POST /v1/nodes/{name}/repair", "Send a faulty node to repair", repair_node);
    api.add(
        "POST /v1/nodes/{name}/test",
        "Return a node to service if it passes its checks",
        test_node,
    );
    api.add("POST /v1/nodes/{name}/trust", "End a node's probation", trust_node);
    api.add("POST /v1/nodes/{name}/forget", "Release the GPUs of a node that is off", forget_node);
    api.add("GET /v1/guests", "Show the guest nodes and their results", get_guests);
    api.add("GET /v1/checks", "Show the health checks and the unhealthy nodes", get_checks);
}

async fn get_status(call: Call, (): (), (): ()) -> Result<Json<StatusView>> {
    let request = v1::GetStatusRequest { list_problems: true, ..Default::default() };
    let status = call.cluster().get_status(request).await?;
    Ok(Json(StatusView::new(status.get_ref())))
}

async fn get_guests(call: Call, (): (), (): ()) -> Result<Json<v1::Guests>> {
    Ok(Json(call.nodes().get_guests(v1::GetGuestsRequest {}).await?.into_inner()))
}

async fn get_identity(call: Call, (): (), (): ()) -> Result<Json<v1::WhoAmIResponse>> {
    Ok(Json(call.access().who_am_i(v1::WhoAmIRequest {}).await?.into_inner()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NodeFilters {
    /// Select only nodes in these comma-separated states or duties, for example `down,cordoned`.
    state: Option<String>,
}

async fn list_nodes(
    call: Call,
    Paged(position, filters): Paged<NodeFilters>,
    (): (),
) -> Result<Linked<Page<NodeListView>>> {
    let states: Vec<&str> = filters.state.iter().flat_map(|states| states.split(',')).collect();
    if let Some(unknown) = states.iter().find(|state| !STATES.contains(state)) {
        let problem = format!("unknown state {unknown:?}; use {}", STATES.join(", "));
        return Err(Error::invalid("state", problem));
    }
    let mut list =
        NodeListView::new(call.nodes().list_nodes(v1::ListNodesRequest {}).await?.get_ref());
    let wanted = |node: &NodeView| {
        states.is_empty() || states.contains(&&*node.state) || states.contains(&&*node.duty)
    };
    let next = position.select(&mut list.nodes, |node| node.name.clone(), wanted)?;
    Ok(page(list, next))
}

async fn get_node(call: Call, (): (), (): ()) -> Result<Json<NodeView>> {
    let node = call.nodes().get_node(v1::GetNodeRequest { name: call.name.clone() }).await?;
    Ok(Json(NodeView::new(node.get_ref())))
}

/// Why a node is taken out of service.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct NodeReasonRequest {
    /// The reason to record on the node.
    reason: String,
}

type Changed = Result<Json<NodeChangedView>>;

async fn cordon_node(call: Call, (): (), Json(body): Json<NodeReasonRequest>) -> Changed {
    let (request, name) = (call.request.clone(), call.name.clone());
    let done = call
        .nodes()
        .cordon_node(v1::CordonNodeRequest { request, name, reason: body.reason })
        .await?;
    Ok(Json(NodeChangedView::new(call.name, done.get_ref().index)))
}

async fn drain_node(call: Call, (): (), Json(body): Json<NodeReasonRequest>) -> Changed {
    let (request, name) = (call.request.clone(), call.name.clone());
    let done = call
        .nodes()
        .drain_node(v1::DrainNodeRequest { request, name, reason: body.reason })
        .await?;
    Ok(Json(NodeChangedView::new(call.name, done.get_ref().index)))
}

async fn undrain_node(call: Call, (): (), (): ()) -> Changed {
    let (request, name) = (call.request.clone(), call.name.clone());
    let done = call.nodes().undrain_node(v1::UndrainNodeRequest { request, name }).await?;
    Ok(Json(NodeChangedView::new(call.name, done.get_ref().index)))
}

async fn get_node_history(call: Call, (): (), (): ()) -> Result<Json<v1::NodeHealth>> {
    let request = v1::GetNodeHealthRequest { name: call.name.clone() };
    Ok(Json(call.nodes().get_node_health(request).await?.into_inner()))
}

async fn get_checks(call: Call, (): (), (): ()) -> Result<Json<v1::HealthStatus>> {
    Ok(Json(call.nodes().get_health_status(v1::GetHealthStatusRequest {}).await?.into_inner()))
}

async fn repair_node(
    call: Call,
    Query(RepairOptions { planned }): Query<RepairOptions>,
    Json(body): Json<NodeReasonRequest>,
) -> Changed {
    let (request, name) = (call.request.clone(), call.name.clone());
    let done = call
        .nodes()
        .repair_node(v1::RepairNodeRequest { request, name, reason: body.reason, planned })
        .await?;
    Ok(Json(NodeChangedView::new(call.name, done.get_ref().index)))
}

async fn test_node(call: Call, (): (), (): ()) -> Changed {
    let (request, name) = (call.request.clone(), call.name.clone());
    let done = call.nodes().test_node(v1::TestNodeRequest { request, name }).await?;
    Ok(Json(NodeChangedView::new(call.name, done.get_ref().index)))
}

async fn trust_node(call: Call, (): (), (): ()) -> Changed {
    let (request, name) = (call.request.clone(), call.name.clone());
    let done = call.nodes().trust_node(v1::TrustNodeRequest { request, name }).await?;
    Ok(Json(NodeChangedView::new(call.name, done.get_ref().index)))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct RepairOptions {
    /// The repair is planned maintenance, and does not count as a fault.
    planned: bool,
}

/// The confirmation that a node is off.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ForgetRequest {
    /// You have verified that the machine is off. Otherwise, its jobs could run twice.
    checked: bool,
}

async fn forget_node(call: Call, (): (), Json(body): Json<ForgetRequest>) -> Changed {
    let (request, name) = (call.request.clone(), call.name.clone());
    let done = call
        .nodes()
        .forget_node(v1::ForgetNodeRequest { request, name, checked: body.checked })
        .await?;
    Ok(Json(NodeChangedView::new(call.name, done.get_ref().index)))
}
