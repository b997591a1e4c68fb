//! Applies one change to many jobs. Each job gets its own log entry and result, and the entries share disk writes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{StreamExt as _, stream};
use rowen_api::v1::{
    self, change_job_request, change_jobs_request::Change, job_settings::TimeLimit,
};
use rowen_raft::task;
use rowen_state::{
    Cluster,
    command::Command,
    model::{JobChange, JobId, RequestId},
    scheduler::jobs::Job,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status};

use super::{
    change,
    choice::{self, Choice},
    lookup,
    tenant::Seen,
};
use crate::{
    convert,
    identity::{limits::Limited, principal::Principal},
    questions::pool::Cost,
    server::Server,
    services::shared::{Answers, invalid, limited, sent},
};

/// The maximum number of IDs in a request. A filter may select more jobs.
const MAX_IDS: usize = 100_000;
/// The maximum number of jobs for which an idempotent change is deduplicated.
const MAX_REMEMBERED: usize = 1_000;
/// How many entries are proposed at a time.
const IN_FLIGHT: usize = 256;

/// One job or array task to change.
struct Target {
    /// The job as the caller names it.
    label: String,
    /// The job's ID as the caller sees it. A job that is named twice has one `key`, so it is changed once.
    key: String,
    /// Set for a job that may depend on another one.
    child: Option<JobId>,
    command: Result<Command, Status>,
}

/// Selects the jobs and starts to change them.
pub(super) async fn start(
    server: &Arc<Server>,
    principal: Principal,
    request: v1::ChangeJobsRequest,
) -> Result<Answers<v1::ChangeJobsResponse>, Status> {
    let v1::ChangeJobsRequest { request, ids, filter, change } = request;
    if ids.is_empty() == filter.is_none() {
        return Err(Status::invalid_argument("specify either job IDs or a filter"));
    }
    if ids.len() > MAX_IDS {
        let message = format!("ids: the limit is {MAX_IDS} jobs; use a filter or several requests");
        return Err(Status::invalid_argument(message));
    }
    ids.iter().try_for_each(|id| super::lookup::check_id(id))?;
    let (change, is_filtered) = (sent("change", change)?, filter.is_some());
    let request = convert::request_id(request).map_err(invalid)?;
    let (is_idempotent, change) = (is_idempotent(&change), change_from_proto(change)?);
    let view = server.log.read().await?;
    server.log.replayed(&view, &principal, request.as_ref())?; // rejects a reused idempotency key
    change::check(&view, &principal, &change)?;
    let permit = server.limits.take(Limited::Questions, &principal)?;
    let (server, caller) = (server.clone(), principal.clone());
    let selecting = server.clone();
    let targets = limited(&server, &principal, Cost::Short, move || {
        let seen = Seen { view: &view, principal: &caller };
        let mut targets = match filter {
            Some(filter) => filtered(&selecting, &seen, filter, &change),
            None => named(&selecting, &seen, ids, &change),
        };
        // Children go first, so that the end of a parent neither starts nor cancels them.
        if matches!(change, JobChange::Cancel) {
            let order = children_first(&view, targets.iter().filter_map(|one| one.child).collect());
            targets.sort_by_key(|target| target.child.map_or(usize::MAX, |id| order[&id]));
        }
        targets
    })
    .await?;

    // Remembering a response for each of very many jobs would exhaust the limit on recent clients.
    let request = request.filter(|_| !is_idempotent || targets.len() <= MAX_REMEMBERED);

    // The queue is unbounded so that the change finishes even if the client stops reading. `targets` limits its size.
    let (sender, receiver) = mpsc::unbounded_channel();
    task::spawn(async move {
        let _permit = permit;
        let applied =
            targets.into_iter().map(|one| apply(&server, &principal, request.as_ref(), one));
        let mut batches =
            stream::iter(applied.collect::<Vec<_>>()).buffered(IN_FLIGHT).ready_chunks(IN_FLIGHT);
        while let Some(batch) = batches.next().await {
            let (done, failed): (Vec<_>, Vec<_>) = batch.into_iter().partition(Result::is_ok);
            let results = done.into_iter().flatten();
            let results = results.filter(|one| !(is_filtered && one.reason_code == "job_ended"));
            let _ = sender.send(Ok(v1::ChangeJobsResponse { results: results.collect() }));
            if let Some(Err(status)) = failed.into_iter().next() {
                let _ = sender.send(Err(status));
                return;
            }
        }
    });
    Ok(Box::pin(UnboundedReceiverStream::new(receiver)))
}

/// Fails only if the outcome is unknown, in which case the client must send the request again.
async fn apply(
    server: &Server,
    principal: &Principal,
    request: Option<&RequestId>,
    Target { label: id, key, command, .. }: Target,
) -> Result<v1::ChangeJobResult, Status> {
    // The ID depends on the job and not on its position, because a retry may select fewer jobs.
    let request = request.map(|RequestId { client, seq }| RequestId {
        client: format!("{client}:{seq}:{key}"),
        seq: 1,
    });
    let done = match command {
        Ok(command) => Box::pin(server.log.propose(principal, request, command)).await,
        Err(status) => Err(status),
    };
    match done {
        Ok(done) => {
            let index = principal.shown_index(done.index);
            Ok(v1::ChangeJobResult { id, index, ..Default::default() })
        }
        Err(status) if status.code() == Code::Unavailable => Err(status),
        Err(status) => Ok(v1::ChangeJobResult {
            id,
            index: 0,
            code: status.code().into(),
            message: status.message().to_owned(),
            reason_code: rowen_api::reason(&status).to_owned(),
        }),
    }
}

fn named(server: &Server, seen: &Seen<'_>, ids: Vec<String>, change: &JobChange) -> Vec<Target> {
    // Looking up a tenant's job number scans all jobs, which is too slow to repeat for each ID.
    let own = seen.principal.tenant().into_iter().flat_map(|_| seen.view.jobs().values());
    let own: BTreeMap<u64, &Job> =
        own.filter(|job| seen.has(job)).map(|job| (job.number, job)).collect();
    let cached = |label: &str| {
        let Some((array, index)) = label.split_once('_') else {
            return own.get(&label.parse().ok()?).map(|job| (*job).clone());
        };
        let array = own.get(&array.parse().ok()?).filter(|job| job.array.is_some())?;
        lookup::task(server.log.replica.archive(), seen.view, array, index.parse().ok()?).ok()?
    };
    let target = |label: String| {
        let job = cached(&label).map_or_else(|| change::find(server, seen, &label), Ok);
        let child = job.as_ref().ok().filter(|job| !job.spec.control.after.is_empty());
        let child = child.map(Job::turn);
        let key = job.as_ref().map(|job| seen.label(job)).unwrap_or_default();
        let command = job.and_then(|job| {
            let index = job.task_of.map(|task| task.index);
            change::command(server, seen, &job, index, change.clone())
        });
        Target { label, key, child, command }
    };
    ids.into_iter().map(target).collect()
}

fn filtered(
    server: &Server,
    seen: &Seen<'_>,
    filter: v1::JobFilter,
    change: &JobChange,
) -> Vec<Target> {
    let mut asked = filter.choice.unwrap_or_default();
    asked.mine = asked.user.is_empty();
    // `parts` compares the states, because the tasks of one array can be in several.
    let states: Vec<v1::JobState> = asked.states().collect();
    if states.len() < std::mem::take(&mut asked.states).len() {
        return Vec::new(); // an unknown state must not widen the selection
    }
    let choice = Choice::new(Some(asked));
    let jobs = seen.view.jobs().values().filter(|job| {
        !job.state.ended()
            && !job.spec.is_replica()
            && seen.has(job)
            && choice.has(seen, job)
            && (filter.tenant.is_empty() || job.spec.is_listed_under(&filter.tenant))
            && (filter.queue.is_empty() || filter.queue == job.spec.queue)
    });
    let mut targets = Vec::new();
    for job in jobs {
        for index in parts(seen, job, &states, change) {
            let label = match (job.task_of, index) {
                (None, Some(index)) => format!("{}_{index}", seen.number(job)),
                _ => seen.label(job),
            };
            let command = change::command(server, seen, job, index, change.clone());
            targets.push((
                (job.turn(), index),
                Target { key: label.clone(), label, child: Some(job.turn()), command },
            ));
        }
    }
    targets.sort_by_key(|(key, _)| *key);
    if matches!(change, JobChange::Cancel) {
        targets.reverse(); // an array's waiting tasks must not start in place of its canceled ones
    }
    targets.into_iter().map(|(_, target)| target).collect()
}

/// The parts of a job that are in one of `states`: `None` for the whole job, or the index of an array task.
fn parts(
    seen: &Seen<'_>,
    job: &Job,
    states: &[v1::JobState],
    change: &JobChange,
) -> Vec<Option<u32>> {
    let state = convert::job_state_to_proto(seen.view.shown_state(job));
    let waits = matches!(state, v1::JobState::Queued | v1::JobState::Holding);
    match job.task_of {
        None if states.is_empty() => vec![None],
        None if job.array.is_some() && !waits && states.contains(&v1::JobState::Queued) => {
            let queued = choice::queued_indexes(seen.view, job);
            match change {
                // Holding an array does not affect its running tasks.
                JobChange::Hold | JobChange::Release if !queued.is_empty() => vec![None],
                _ => queued.into_iter().map(Some).collect(),
            }
        }
        None if (waits || job.array.is_none()) && states.contains(&state) => vec![None],
        // An array represents its waiting tasks, because most of them have no row yet.
        Some(task) if !waits && states.contains(&state) => vec![Some(task.index)],
        _ => Vec::new(),
    }
}

/// Whether applying the change twice has the same effect as applying it once.
fn is_idempotent(change: &Change) -> bool {
    match change {
        Change::Cancel(_) | Change::Hold(_) => true,
        Change::Set(settings) => {
            matches!(settings.time_limit, None | Some(TimeLimit::TimeLimitMs(_)))
        }
        Change::Requeue(_) | Change::Signal(_) => false,
    }
}

fn change_from_proto(change: Change) -> Result<JobChange, Status> {
    let change = match change {
        Change::Cancel(_) => return Ok(JobChange::Cancel),
        Change::Requeue(_) => return Ok(JobChange::Requeue),
        Change::Hold(hold) => change_job_request::Change::Hold(hold),
        Change::Set(v1::JobSettings { after: Some(_), .. }) => {
            let message =
                "after: cannot be changed for several jobs at once; call ChangeJob for each";
            return Err(Status::invalid_argument(message));
        }
        Change::Set(settings) => change_job_request::Change::Set(settings),
        Change::Signal(signal) => change_job_request::Change::Signal(signal),
    };
    convert::change_from_proto(change).map_err(invalid)
}

/// Numbers the jobs so that each comes after all jobs that wait for it, and otherwise the newest first. IDs alone do not
/// give this order, because a job can be changed to depend on a newer one.
fn children_first(view: &Cluster, jobs: BTreeSet<JobId>) -> BTreeMap<JobId, usize> {
    let (mut order, mut visited) = (BTreeMap::new(), BTreeSet::new());
    let mut open: Vec<(JobId, bool)> = jobs.into_iter().map(|id| (id, false)).collect();
    while let Some((id, has_children_done)) = open.pop() {
        if has_children_done {
            order.insert(id, order.len());
        } else if visited.insert(id) {
            open.push((id, true));
            open.extend(view.children(id).map(|child| (child, false)));
        }
    }
    order
}
