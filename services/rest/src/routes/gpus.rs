//! Shows how jobs use their GPUs.

use rowen_api::v1;
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    api::Api,
    call::Call,
    error::Result,
    input::{Json, Query, duration_ms},
};

pub(super) fn add(api: &mut Api) {
    api.tag = "Jobs";
    api.add(
        "GET /v1/jobs/{job}/gpus",
        "Show a job's GPU utilization, memory and power",
        get_job_gpus,
    );
    api.add("GET /v1/idle-jobs", "List the jobs that hold GPUs without using them", list_idle_jobs);
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SampleOptions {
    /// A worker to include in any case.
    rank: Option<u32>,
    /// The period that the samples cover, up to `1d`. The default is `1h`.
    span: Option<String>,
}

async fn get_job_gpus(
    call: Call,
    Query(options): Query<SampleOptions>,
    (): (),
) -> Result<Json<v1::JobGpus>> {
    let request = v1::GetJobGpusRequest {
        id: call.name.clone(),
        rank: options.rank,
        span_ms: duration_ms("span", options.span.as_deref())?,
    };
    Ok(Json(call.console().get_job_gpus(request).await?.into_inner()))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct IdleOptions {
    /// Count a GPU as idle if it has had no load for this long. The default is `10m`.
    min_idle: Option<String>,
}

async fn list_idle_jobs(
    call: Call,
    Query(options): Query<IdleOptions>,
    (): (),
) -> Result<Json<v1::IdleJobs>> {
    let min_idle_ms = duration_ms("min_idle", options.min_idle.as_deref())?
        .max(options.min_idle.is_some().into());
    Ok(Json(
        call.console().list_idle_jobs(v1::ListIdleJobsRequest { min_idle_ms }).await?.into_inner(),
    ))
}
