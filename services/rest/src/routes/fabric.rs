//! The fabric, its faults, and the health policy.

use futures::StreamExt as _;
use rowen_api::v1;
use rowen_spec::{HealthFile, requests::FaultRequest};
use rowen_topology::{FabricRecord, Inventory};
use rowen_views::{
    FabricChangedView, FabricDiffView, HealthChangedView, HealthView, OccupancyView,
};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::{Error, Result},
    input::{Json, Query, Upload},
    output::{Lines, Warned},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Fabric";
    api.add("GET /v1/fabric", "Export the fabric as a file", get_fabric);
    api.add("PUT /v1/fabric", "Replace the fabric", set_fabric);
    api.add("POST /v1/fabric/diff", "Compare the fabric with a file", diff_fabric);
    api.add("GET /v1/fabric/occupancy", "Stream the owner of each GPU", stream_occupancy);
    api.add("GET /v1/fabric/health", "List faulty GPUs and links", list_faults);
    api.add("POST /v1/fabric/health", "Mark GPUs or links as faulty or working", report_faults);
    api.tag = "Nodes";
    api.add("GET /v1/checks/policy", "Export the health policy as a file", get_health_policy);
    api.add("PUT /v1/checks/policy", "Replace the health policy", set_health_policy);
    api.add("POST /v1/checks/reset", "Reset the circuit breaker", reset_breaker);
}

async fn current(call: &Call) -> Result<FabricRecord> {
    let fabric = call.fabric().get_fabric(v1::GetFabricRequest {}).await?.into_inner().fabric;
    rowen_convert::fabric_from_proto(fabric.unwrap_or_default()).map_err(Error::internal)
}

async fn get_fabric(call: Call, (): (), (): ()) -> Result<Json<Inventory>> {
    Ok(Json(Inventory::from_record(&current(&call).await?)))
}

/// The current fabric is read first, so that only callers who may see it can have a large file expanded.
async fn compare(
    call: &Call,
    file: Upload<Inventory>,
) -> Result<(FabricRecord, FabricDiffView, Vec<String>)> {
    let old = current(call).await?;
    let (new, warnings) = file.read(call, |source, _| rowen_spec::read_fabric(source)).await?;
    let diff = FabricDiffView::new(&old, &new);
    Ok((new, diff, warnings))
}

async fn diff_fabric(
    call: Call,
    (): (),
    file: Upload<Inventory>,
) -> Result<Warned<Json<FabricDiffView>>> {
    compare(&call, file).await.map(|(_, diff, warnings)| Warned(Json(diff), warnings))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct FabricOptions {
    /// Remove the nodes that the file omits, and replace those whose GPU model or count differs.
    remove_nodes: bool,
}

async fn set_fabric(
    call: Call,
    Query(options): Query<FabricOptions>,
    file: Upload<Inventory>,
) -> Result<Warned<Json<FabricChangedView>>> {
    let (record, diff, warnings) = compare(&call, file).await?;
    let lost =
        rowen_views::words::host_list([diff.nodes("remove"), diff.nodes("replace")].concat());
    if !lost.is_empty() && !options.remove_nodes {
        let message = format!(
            "the file would remove or replace the nodes {lost}; start from GET /v1/fabric, or add remove_nodes=true"
        );
        return Err(Error::new(axum::http::StatusCode::CONFLICT, "node_omitted", message));
    }
    let request = v1::SetFabricRequest {
        request: call.request.clone(),
        fabric: Some(rowen_convert::fabric_to_proto(&record)),
        keep_nodes: !options.remove_nodes,
    };
    let v1::SetFabricResponse { index, irregularities } =
        call.fabric().set_fabric(request).await?.into_inner();
    Ok(Warned(Json(FabricChangedView { index, irregularities }), warnings))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct OccupancyOptions {
    /// Send the occupancy again after each change.
    follow: bool,
}

async fn stream_occupancy(
    call: Call,
    Query(options): Query<OccupancyOptions>,
    (): (),
) -> Result<Lines<OccupancyView>> {
    let changes = call.cluster().watch_occupancy(v1::WatchOccupancyRequest {}).await?.into_inner();
    let count = if options.follow { usize::MAX } else { 1 };
    Ok(Lines::new(changes.take(count).map(|occupancy| Ok(OccupancyView::new(&occupancy?)))))
}

async fn list_faults(call: Call, (): (), (): ()) -> Result<Json<HealthView>> {
    Ok(Json(HealthView::new(call.fabric().list_health(v1::ListHealthRequest {}).await?.get_ref())))
}

async fn report_faults(
    call: Call,
    (): (),
    Json(body): Json<FaultRequest>,
) -> Result<Json<HealthChangedView>> {
    let request = body.message(call.request.clone())?;
    let parts = request.parts.len();
    Ok(Json(HealthChangedView {
        index: call.fabric().set_health(request).await?.get_ref().index,
        parts,
    }))
}

async fn get_health_policy(call: Call, (): (), (): ()) -> Result<Json<HealthFile>> {
    Ok(Json(HealthFile::new(
        call.nodes().get_health_policy(v1::GetHealthPolicyRequest {}).await?.into_inner(),
    )))
}

async fn set_health_policy(
    call: Call,
    (): (),
    file: Upload<HealthFile>,
) -> Result<Json<v1::HealthChanged>> {
    let policy = Some(file.read(&call, |source, _| HealthFile::policy(source)).await?);
    let request = v1::SetHealthPolicyRequest { request: call.request.clone(), policy };
    Ok(Json(call.nodes().set_health_policy(request).await?.into_inner()))
}

async fn reset_breaker(call: Call, (): (), (): ()) -> Result<Json<v1::HealthChanged>> {
    Ok(Json(
        call.nodes()
            .reset_breaker(v1::ResetBreakerRequest { request: call.request.clone() })
            .await?
            .into_inner(),
    ))
}
