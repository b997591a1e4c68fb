//! Cancels, requeues, holds, releases, signals and changes jobs, one at a time or in bulk.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use rowen_api::v1::{self, change_job_request::Change, change_jobs_request::Change as BulkChange};
use rowen_spec::TaskRange;
use rowen_views::{ErrorDetail, ErrorView, JobChangedView, JobResultView, JobResultsView};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, de};
use serde_json::{Map, Value};
use tonic::{Code, Status};

use super::jobs::states;
use crate::{
    api::Api,
    call::Call,
    error::{Error, Result, reject_empty},
    input::{Json, parsed},
};

/// The maximum number of jobs that a request may name, after ranges are expanded.
const MAX_JOBS: usize = 100_000;
const MAX_RETRIES: u32 = 3;

pub(super) fn add(api: &mut Api) {
    api.tag = "Jobs";
    api.add("PATCH /v1/jobs/{job}", "Change a job's settings", change_job);
    api.add("POST /v1/jobs/{job}/cancel", "Cancel a job", cancel_job);
    api.add(
        "POST /v1/jobs/{job}/requeue",
        "Stop a job and queue it again, or rerun a finished job",
        requeue_job,
    );
    api.add("POST /v1/jobs/{job}/hold", "Prevent a waiting job from starting", hold_job);
    api.add("POST /v1/jobs/{job}/release", "Allow a held job to start", release_job);
    api.add("POST /v1/jobs/{job}/signal", "Send a signal to a running job", signal_job);
    api.add("POST /v1/jobs/{job}/signal-step", "Send a signal to a step", signal_step);
    api.add("POST /v1/job-changes", "Apply one change to many jobs", change_jobs);
}

/// New settings for a job. Omitted settings keep their values.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct JobSettingsRequest {
    /// The new name.
    name: Option<String>,
    /// The queue to move a waiting job to.
    queue: Option<String>,
    /// The new priority, from 0 to 1000.
    priority: Option<u32>,
    /// The new time limit, such as `26h`. Use `+2h` to extend the limit, or `none` to remove it.
    time_limit: Option<String>,
    /// The maximum number of array tasks that run at once, or 0 for no limit.
    throttle: Option<u32>,
    /// The new number or range of replicas for a role, such as `train=4` or `train=2-8`.
    replicas: Option<String>,
    /// Whether the job can restart in another site than the one where it ran.
    any_site: Option<bool>,
    /// How many times the job restarts after a failure. It applies to every array task and every role.
    restarts: Option<u32>,
    /// How many times the job restarts after a hang. The job must have a progress timeout.
    hang_restarts: Option<u32>,
}

impl JobSettingsRequest {
    fn message(self) -> Result<v1::JobSettings> {
        let JobSettingsRequest {
            name,
            queue,
            priority,
            time_limit,
            throttle,
            replicas,
            any_site,
            restarts,
            hang_restarts,
        } = self;
        let replicas = parsed("replicas", replicas.as_deref(), rowen_spec::replica_range)?;
        let time_limit = parsed("time_limit", time_limit.as_deref(), rowen_spec::time_limit)?;
        let settings = v1::JobSettings {
            name,
            queue,
            priority,
            time_limit,
            throttle,
            replicas,
            any_site,
            restarts,
            hang_restarts,
            ..Default::default()
        };
        if settings == v1::JobSettings::default() {
            return Err(Error::invalid("body", "specify at least one setting"));
        }
        Ok(settings)
    }
}

/// A signal for a running job.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct SignalRequest {
    /// The name of the signal, such as `USR1`.
    signal: String,
    /// Signal the processes that the job's command started, instead of the command itself.
    #[serde(default)]
    children: bool,
}

impl SignalRequest {
    fn message(&self) -> Result<v1::Signal> {
        let number = rowen_spec::signal_number(&self.signal);
        let number = number.map_err(|problem| Error::invalid("signal", problem))?;
        Ok(v1::Signal { number, to_children: self.children })
    }
}

/// Options for requeuing a job.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct RequeueRequest {
    /// Rerun only the failed and canceled tasks of an array, as a new array.
    failed: bool,
}

type Changed = Result<Json<JobChangedView>>;

async fn cancel_job(call: Call, (): (), (): ()) -> Changed {
    let request = v1::CancelJobRequest { request: call.request.clone(), id: call.name.clone() };
    let index = call.jobs().cancel_job(request).await?.get_ref().index;
    Ok(Json(JobChangedView::new(call.name, index)))
}

async fn requeue_job(call: Call, (): (), Json(body): Json<RequeueRequest>) -> Changed {
    let request = v1::RequeueJobRequest {
        request: call.request.clone(),
        id: call.name.clone(),
        finished: true,
        failed_tasks: body.failed,
    };
    let v1::RequeueJobResponse { index, new_id } =
        call.jobs().requeue_job(request).await?.into_inner();
    Ok(Json(JobChangedView { job: call.name, index, new_job: (new_id > 0).then_some(new_id) }))
}

async fn hold_job(call: Call, (): (), (): ()) -> Changed {
    change(call, Change::Hold(true)).await
}

async fn release_job(call: Call, (): (), (): ()) -> Changed {
    change(call, Change::Hold(false)).await
}

async fn signal_job(call: Call, (): (), Json(body): Json<SignalRequest>) -> Changed {
    change(call, Change::Signal(body.message()?)).await
}

/// A signal for the tasks of a step.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct StepSignalRequest {
    /// The number of the step.
    step: u32,
    /// The name of the signal, such as `TERM`.
    signal: String,
}

async fn signal_step(
    call: Call,
    (): (),
    Json(body): Json<StepSignalRequest>,
) -> Result<Json<Map<String, Value>>> {
    let signal = SignalRequest { signal: body.signal, children: false }.message()?.number;
    let request = v1::SignalStepRequest {
        request: call.request.clone(),
        job: call.name.clone(),
        step: body.step,
        signal,
    };
    call.sessions().signal_step(request).await?;
    Ok(Json(Map::new()))
}

async fn change_job(call: Call, (): (), Json(body): Json<JobSettingsRequest>) -> Changed {
    change(call, Change::Set(body.message()?)).await
}

async fn change(call: Call, change: Change) -> Changed {
    let id = call.name.clone();
    let request = v1::ChangeJobRequest { request: call.request.clone(), id, change: Some(change) };
    let index = call.jobs().change_job(request).await?.get_ref().index;
    Ok(Json(JobChangedView::new(call.name, index)))
}

/// One change for many jobs. Specify either `jobs` or `filter`.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct JobChangesRequest {
    /// The jobs to change.
    jobs: Option<Vec<JobReference>>,
    /// Selects active jobs. An empty filter selects all of your jobs. If you repeat the request, the filter also selects
    /// jobs that were submitted in the meantime, even with the same idempotency key.
    #[serde(default, deserialize_with = "object")]
    filter: Option<JobFilter>,
    /// What to do with each job.
    action: JobAction,
}

/// A job ID, a name, or array tasks such as `12_3` or `12_[1-5]`.
#[derive(Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a job ID or a name")]
enum JobReference {
    Id(u64),
    Text(String),
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct JobFilter {
    /// Select this user's jobs instead of your own.
    user: Option<String>,
    /// Select only jobs with this name. The wildcards `*` and `?` are supported.
    name: Option<String>,
    /// Select only jobs in these comma-separated states, for example `queued,holding`.
    state: Option<String>,
    /// Select only this tenant's jobs.
    tenant: Option<String>,
    /// Select only jobs in this queue.
    queue: Option<String>,
}

/// serde would read an empty array as an empty filter, which selects every job, and would omit a null condition.
fn object<'de, D: Deserializer<'de>>(field: D) -> std::result::Result<Option<JobFilter>, D::Error> {
    let fields = Option::<Map<String, Value>>::deserialize(field)?;
    if let Some((key, _)) = fields.iter().flatten().find(|(_, value)| value.is_null()) {
        return Err(de::Error::custom(format!("{key} is null; give it a value, or omit it")));
    }
    fields
        .map(|fields| JobFilter::deserialize(Value::Object(fields)).map_err(de::Error::custom))
        .transpose()
}

impl JobFilter {
    fn message(self) -> Result<v1::JobFilter> {
        let given = |field: &str, value: Option<String>| match value {
            Some(value) => reject_empty(field, &value).map(|()| value),
            None => Ok(String::new()),
        };
        let states = states(self.state.iter().flat_map(|states| states.split(',')))?;
        if states
            .iter()
            .any(|state| v1::JobState::try_from(*state).is_ok_and(rowen_views::has_ended))
        {
            return Err(Error::invalid("filter.state", "a filter selects only active jobs"));
        }
        let name = given("filter.name", self.name)?;
        Ok(v1::JobFilter {
            choice: Some(v1::JobChoice {
                name_match: 0,
                ids: Vec::new(),
                mine: false,
                user: given("filter.user", self.user)?,
                name,
                states,
            }),
            tenant: given("filter.tenant", self.tenant)?,
            queue: given("filter.queue", self.queue)?,
        })
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum JobAction {
    Cancel,
    Requeue,
    Hold,
    Release,
    Set(JobSettingsRequest),
    Signal(SignalRequest),
}

async fn change_jobs(
    call: Call,
    (): (),
    Json(body): Json<JobChangesRequest>,
) -> Result<Json<JobResultsView>> {
    if body.jobs.is_some() == body.filter.is_some() {
        return Err(Error::invalid("body", "specify either `jobs` or `filter`"));
    }
    let change = match body.action {
        JobAction::Cancel => BulkChange::Cancel(true),
        JobAction::Requeue => BulkChange::Requeue(true),
        JobAction::Hold => BulkChange::Hold(true),
        JobAction::Release => BulkChange::Hold(false),
        JobAction::Set(settings) => BulkChange::Set(settings.message()?),
        JobAction::Signal(signal) => BulkChange::Signal(signal.message()?),
    };
    let ids = expand(&call, body.jobs.unwrap_or_default()).await?;
    let request = v1::ChangeJobsRequest {
        request: call.request.clone(),
        ids,
        filter: body.filter.map(JobFilter::message).transpose()?,
        change: Some(change),
    };
    let mut results: Vec<JobResultView> = Vec::new();
    // A leader change interrupts the stream. The request ID prevents a retry from changing a job twice.
    let mut retries = 0;
    loop {
        let known: BTreeSet<String> = results.iter().map(|result| result.job.clone()).collect();
        let mut parts = call.jobs().change_jobs(request.clone()).await?.into_inner();
        let error = loop {
            match parts.message().await {
                Ok(Some(part)) => results.extend(
                    part.results.into_iter().filter(|one| !known.contains(&one.id)).map(result),
                ),
                Ok(None) => return Ok(Json(JobResultsView { results })),
                Err(status) => break Error::from(status),
            }
        };
        retries += 1;
        if retries > MAX_RETRIES || !error.is_unavailable() {
            return Err(error);
        }
    }
}

/// Replaces each range such as `12_[1-5]` with the tasks that the array has in that range.
async fn expand(call: &Call, jobs: Vec<JobReference>) -> Result<Vec<String>> {
    let (mut ids, mut count, mut arrays) = (Vec::new(), 0, BTreeMap::new());
    for job in jobs {
        let id = match job {
            JobReference::Id(id) => id.to_string(),
            JobReference::Text(text) => text,
        };
        let range = TaskRange::parse(&id);
        count += range.as_ref().map_or(1, TaskRange::count);
        if count > MAX_JOBS {
            let problem = format!("the limit is {MAX_JOBS} jobs; use a filter or several requests");
            return Err(Error::invalid("jobs", problem));
        }
        let Some(range) = range else {
            ids.push(id);
            continue;
        };
        let existing = match arrays.entry(range.array) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(entry) => entry.insert(array_indexes(call, range.array).await?),
        };
        ids.extend(range.tasks(existing));
    }
    Ok(ids)
}

/// Empty if the caller has no such array. The change itself then reports the missing jobs.
async fn array_indexes(call: &Call, array: u64) -> Result<String> {
    match call.jobs().get_job(v1::GetJobRequest { id: array.to_string(), at_leader: false }).await {
        Ok(job) => Ok(job.into_inner().spec.unwrap_or_default().array),
        Err(status) if matches!(status.code(), Code::NotFound | Code::PermissionDenied) => {
            Ok(String::new())
        }
        Err(status) => Err(status.into()),
    }
}

fn result(result: v1::ChangeJobResult) -> JobResultView {
    let v1::ChangeJobResult { id: job, index, code, message, reason_code } = result;
    let error = (code != 0).then(|| match reason_code.is_empty() {
        true => ErrorView::from(&Status::new(code.into(), message)).error,
        false => ErrorDetail { code: reason_code, message },
    });
    JobResultView { job, index: error.is_none().then_some(index), error }
}
