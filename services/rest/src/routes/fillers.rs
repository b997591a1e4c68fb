//! Deploys, lists, shows, changes and removes fillers.

use rowen_api::v1::{
    self,
    change_filler_request::{Change, Promote, Restart, Rollback, Scale},
};
use rowen_spec::FillerFile;
use rowen_views::{FillerChangedView, FillerListView, FillerView};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Empty, Json, Query, Upload, ago_unix_ms},
    output::Warned,
    page::{Linked, Page, Paged, page},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Fillers";
    api.add(
        "POST /v1/fillers",
        "Deploy a filler file, or update the filler of that name",
        deploy_filler,
    );
    api.add("GET /v1/fillers", "List fillers", list_fillers);
    api.add("GET /v1/fillers/{name}", "Show a filler and its instances", get_filler);
    api.add("GET /v1/fillers/{name}/events", "Show a filler's event history", get_filler_events);
    api.add("POST /v1/fillers/{name}/scale", "Change a filler's number of instances", scale_filler);
    api.add("POST /v1/fillers/{name}/promote", "Roll out a filler's canary", promote_filler);
    api.add(
        "POST /v1/fillers/{name}/rollback",
        "Return to a filler's previous revision",
        roll_back_filler,
    );
    api.add(
        "POST /v1/fillers/{name}/restart",
        "Replace a filler's instances with a rolling update",
        restart_filler,
    );
    api.add("POST /v1/fillers/{name}/drain", "Stop a filler's instances", drain_filler);
    api.add("DELETE /v1/fillers/{name}", "Stop a filler's instances and remove it", remove_filler);
}

type Changed = Result<Json<FillerChangedView>>;

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct DeployOptions {
    /// Update one instance only, until the filler is promoted.
    canary: bool,
}

async fn deploy_filler(
    call: Call,
    Query(options): Query<DeployOptions>,
    file: Upload<FillerFile>,
) -> Result<Warned<Json<FillerChangedView>>> {
    let (spec, mut warnings) = file
        .read(&call, |source, directory| {
            Ok((FillerFile::spec(source, directory)?, rowen_spec::review_filler(source)))
        })
        .await?;
    let name = spec.name.clone();
    let request = v1::DeployFillerRequest {
        request: call.request.clone(),
        spec: Some(spec),
        canary: options.canary,
    };
    let deployed = call.fillers().deploy_filler(request).await?.into_inner();
    warnings.extend(deployed.warnings);
    Ok(Warned(Json(FillerChangedView::new(name, deployed.index)), warnings))
}

async fn list_fillers(
    call: Call,
    Paged(position, _): Paged<Empty>,
    (): (),
) -> Result<Linked<Page<FillerListView>>> {
    let mut list =
        call.fillers().list_fillers(v1::ListFillersRequest::default()).await?.into_inner();
    let name = |filler: &v1::Filler| {
        filler.spec.as_ref().map(|spec| spec.name.clone()).unwrap_or_default()
    };
    let next = position.select(&mut list.fillers, name, |_| true)?;
    Ok(page(FillerListView::new(&list), next))
}

async fn get_filler(call: Call, (): (), (): ()) -> Result<Json<FillerView>> {
    let filler =
        call.fillers().get_filler(v1::GetFillerRequest { name: call.name.clone() }).await?;
    Ok(Json(FillerView::new(filler.get_ref())))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct EventFilters {
    /// Select only the events of this instance.
    instance: Option<u64>,
    /// Select only events within this period, for example `1h`.
    since: Option<String>,
    /// Return this many of the newest events. The default is 100, and the maximum is 10,000.
    limit: Option<u32>,
}

async fn get_filler_events(
    call: Call,
    Query(filters): Query<EventFilters>,
    (): (),
) -> Result<Json<v1::FillerStory>> {
    let request = v1::ReadFillerStoryRequest {
        name: call.name.clone(),
        instance: filters.instance.unwrap_or(0),
        lines: filters.limit.unwrap_or(0),
        since_ms: filters.since.map_or(Ok(0), |since| ago_unix_ms("since", &since))?,
    };
    Ok(Json(call.fillers().read_filler_story(request).await?.into_inner()))
}

/// New bounds for a filler's number of instances.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ScaleRequest {
    /// The maximum number of instances.
    max_instances: u32,
    /// The minimum number of instances. If it is omitted, it is only lowered to fit the maximum.
    min_instances: Option<u32>,
}

async fn scale_filler(call: Call, (): (), Json(body): Json<ScaleRequest>) -> Changed {
    let ScaleRequest { max_instances, min_instances } = body;
    change(call, Change::Scale(Scale { max_instances, min_instances })).await
}

async fn promote_filler(call: Call, (): (), (): ()) -> Changed {
    change(call, Change::Promote(Promote {})).await
}

async fn roll_back_filler(call: Call, (): (), (): ()) -> Changed {
    change(call, Change::Rollback(Rollback {})).await
}

async fn restart_filler(call: Call, (): (), (): ()) -> Result<Warned<Json<FillerChangedView>>> {
    change_with_warnings(call, Change::Restart(Restart {})).await
}

async fn change(call: Call, change: Change) -> Changed {
    Ok(change_with_warnings(call, change).await?.0)
}

async fn change_with_warnings(
    call: Call,
    change: Change,
) -> Result<Warned<Json<FillerChangedView>>> {
    let request = v1::ChangeFillerRequest {
        request: call.request.clone(),
        name: call.name.clone(),
        change: Some(change),
    };
    let changed = call.fillers().change_filler(request).await?.into_inner();
    Ok(Warned(Json(FillerChangedView::new(call.name, changed.index)), changed.warnings))
}

async fn drain_filler(call: Call, (): (), (): ()) -> Changed {
    let request = v1::DrainFillerRequest { request: call.request.clone(), name: call.name.clone() };
    let index = call.fillers().drain_filler(request).await?.get_ref().index;
    Ok(Json(FillerChangedView::new(call.name, index)))
}

async fn remove_filler(call: Call, (): (), (): ()) -> Changed {
    let request =
        v1::RemoveFillerRequest { request: call.request.clone(), name: call.name.clone() };
    let index = call.fillers().remove_filler(request).await?.get_ref().index;
    Ok(Json(FillerChangedView::new(call.name, index)))
}
