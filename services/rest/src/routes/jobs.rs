//! Submits, plans, lists and shows jobs.

use std::{path::Path, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _};
use rowen_api::v1;
use rowen_spec::{FileError, JobFile, Source};
use rowen_views::{JobListView, JobSpecView, JobView, PlanView, SubmittedView, WhyView};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::timeout;

use crate::{
    api::Api,
    call::Call,
    error::{Error, Result},
    input::{Json, Query, Upload, ago_unix_ms},
    output::{Created, Warned},
    page::{Linked, Page, Paged, page},
    returned::{self, OrView},
};

/// How long to wait for optional details after a request has succeeded.
const DETAIL_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn add(api: &mut Api) {
    api.tag = "Jobs";
    api.add("POST /v1/jobs", "Submit a job file or a batch script", submit_job);
    api.add("POST /v1/plan", "Preview a job's placement without submitting it", plan_job);
    api.add("GET /v1/jobs", "List jobs, oldest first", list_jobs);
    api.add("GET /v1/history", "List finished jobs, newest first", list_finished_jobs);
    api.add("GET /v1/jobs/{job}", "Show a job", get_job);
    api.add("GET /v1/jobs/{job}/why", "Explain why a job is waiting", explain_job);
}

fn reviewed(
    source: &Source,
    directory: &Path,
) -> std::result::Result<(v1::JobSpec, Vec<String>), FileError> {
    let spec = JobFile::spec(source, directory)?;
    let warnings = rowen_spec::review(source, &spec);
    Ok((spec, warnings))
}

/// Reads a job from YAML, JSON or a batch script, and returns it with its warnings. `is_batch` is whether a script runs
/// only once.
pub async fn read_job(
    call: &Call,
    text: String,
    is_batch: Option<bool>,
) -> Result<(v1::JobSpec, Vec<String>)> {
    Upload::<JobFile>::detect(text).with_batch(is_batch)?.read(call, reviewed).await
}

#[derive(Clone, Copy, Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct ScriptOptions {
    /// Whether a batch script runs once, as in Slurm, instead of on every node. A script with `#SBATCH` lines, several
    /// nodes and no `srun` requires this.
    batch: Option<bool>,
}

async fn read_body(
    call: &Call,
    options: ScriptOptions,
    body: OrView<Upload<JobFile>>,
) -> Result<((v1::JobSpec, Vec<String>), Option<String>)> {
    match body {
        OrView::Request(file) => {
            Ok((file.with_batch(options.batch)?.read(call, reviewed).await?, None))
        }
        OrView::View(view) => Box::pin(returned::job::read(call, view)).await,
    }
}

async fn submit_job(
    call: Call,
    Query(options): Query<ScriptOptions>,
    body: OrView<Upload<JobFile>>,
) -> Result<Warned<Created<SubmittedView>>> {
    let ((spec, mut warnings), original) = read_body(&call, options, body).await?;
    let request = v1::SubmitJobRequest { request: call.request.clone(), spec: Some(spec) };
    let accepted = match original {
        Some(id) => {
            call.console().copy_job(v1::CopyJobRequest { id, submission: Some(request) }).await?
        }
        None => call.jobs().submit_job(request).await?,
    }
    .into_inner();
    let id = accepted.id.to_string();
    let job = timeout(DETAIL_TIMEOUT, fetch(&call, &id, false)).await.ok().and_then(Result::ok);
    let view = SubmittedView::new(&accepted, job.as_ref());
    warnings.extend(accepted.warnings);
    Ok(Warned(Created(view, format!("/v1/jobs/{id}")), warnings))
}

async fn plan_job(
    call: Call,
    Query(options): Query<ScriptOptions>,
    body: OrView<Upload<JobFile>>,
) -> Result<Warned<Json<PlanView>>> {
    let ((spec, warnings), _) = read_body(&call, options, body).await?;
    let view = JobSpecView::new(&spec);
    let request = v1::PlanJobRequest { spec: Some(rowen_spec::plan_spec(spec)) };
    let plan = call.jobs().plan_job(request).await?.into_inner();
    Ok(Warned(Json(PlanView::new(&plan, view)), warnings))
}

/// Defines a struct that has the job filters in addition to its own fields. `#[serde(flatten)]` supports neither
/// `deny_unknown_fields` nor booleans in query strings.
macro_rules! with_filters {
    ($name:ident { $($fields:tt)* }) => {
        #[derive(Default, Deserialize, JsonSchema)]
        #[serde(default, deny_unknown_fields)]
        struct $name {
            /// Select only your own jobs.
            me: bool,
            /// Select only this user's jobs.
            user: String,
            /// Select only jobs with this name. The wildcards `*` and `?` are supported.
            name: String,
            /// Select only jobs in these comma-separated states, for example `queued,holding`.
            state: String,
            /// Select only the jobs of this tenant or team. The parameter can also be called `team`.
            #[serde(alias = "team")]
            tenant: String,
            /// Select only jobs in this queue.
            queue: String,
            /// List each array task separately.
            tasks: bool,
            $($fields)*
        }

        impl $name {
            fn choice(&self) -> Result<v1::JobChoice> {
                let states = states(self.state.split(',').filter(|state| !state.is_empty()))?;
                Ok(v1::JobChoice { mine: self.me, user: self.user.clone(), name: self.name.clone(), states, ..Default::default() })
            }
        }
    };
}

with_filters!(JobFilters {
    /// Include recently finished jobs.
    all: bool,
});

with_filters!(HistoryFilters {
    /// Select only jobs that finished within this period. The default is `1d`.
    since: Option<String>,
});

pub(super) fn states<'a>(names: impl Iterator<Item = &'a str>) -> Result<Vec<i32>> {
    let state =
        |name| rowen_spec::job_state(name).map_err(|problem| Error::invalid("state", problem));
    names.map(|name| state(name).map(i32::from)).collect()
}

async fn list_jobs(
    call: Call,
    Paged(position, filters): Paged<JobFilters>,
    (): (),
) -> Result<Linked<Page<JobListView>>> {
    let choice = filters.choice()?;
    let request = v1::ListJobsRequest {
        all: filters.all || choice.states().any(rowen_views::has_ended),
        tenant: filters.tenant,
        queue: filters.queue,
        choice: Some(choice),
        tasks: filters.tasks,
        after_id: position.id()?,
        limit: position.limit + 1,
        ..Default::default()
    };
    let mut parts = call.jobs().list_jobs(request).await?.into_inner();
    let mut list = v1::ListJobsResponse::default();
    while let Some(part) = parts.message().await? {
        list.index = part.index;
        list.jobs.extend(part.jobs);
    }
    let next = position.cut(&mut list.jobs, |job| job.id.to_string());
    Ok(page(JobListView::new(&list), next))
}

async fn list_finished_jobs(
    call: Call,
    Paged(position, filters): Paged<HistoryFilters>,
    (): (),
) -> Result<Linked<Vec<JobView>>> {
    let request = v1::ListEndedJobsRequest {
        since_ms: ago_unix_ms("since", filters.since.as_deref().unwrap_or("1d"))?,
        choice: Some(filters.choice()?),
        tenant: filters.tenant,
        queue: filters.queue,
        tasks: filters.tasks,
        before_id: position.id()?,
        ..Default::default()
    };
    let jobs = call.jobs().list_ended_jobs(request).await?.into_inner();
    let mut jobs: Vec<v1::Job> = jobs.take(position.limit as usize + 1).try_collect().await?;
    let next = position.cut(&mut jobs, |job| job.id.to_string());
    Ok(Linked(jobs.iter().map(JobView::new).collect(), next))
}

async fn get_job(call: Call, (): (), (): ()) -> Result<Json<JobView>> {
    let mut job = fetch(&call, &call.name, false).await?;
    // Only the leader knows the usage of running tasks.
    let is_unmeasured =
        job.tasks.iter().any(|task| task.phase == "running" && task.usage.is_none())
            || job.array.is_some_and(|counts| counts.running > 0);
    if is_unmeasured
        && let Ok(Ok(measured)) = timeout(DETAIL_TIMEOUT, fetch(&call, &call.name, true)).await
    {
        job = measured;
    }
    Ok(Json(JobView::new(&job)))
}

async fn explain_job(call: Call, (): (), (): ()) -> Result<Json<WhyView>> {
    let why = call.jobs().why_job(v1::WhyJobRequest { id: call.name.clone() }).await?;
    Ok(Json(WhyView::new(why.get_ref())))
}

pub(super) async fn fetch(call: &Call, id: &str, at_leader: bool) -> Result<v1::Job> {
    Ok(call.jobs().get_job(v1::GetJobRequest { id: id.to_owned(), at_leader }).await?.into_inner())
}
