//! Looks up jobs by number or name in the state and the archive. A job that the caller may not view is reported as not
//! found.

use std::collections::BTreeSet;

use rowen_api::v1;
use rowen_raft::Archive;
use rowen_state::scheduler::jobs::JobState;
use rowen_state::{
    Cluster,
    model::{JobId, codec},
    scheduler::{
        jobs::{Job, JobEvent},
        roles::ReplicaIndex,
        steps::{JobStep, StepId},
    },
};
use tonic::Status;

use super::tenant::Seen;
use crate::{
    convert,
    identity::rights::Kind,
    storage::archive::{archive_status, archived, known},
};

/// How many lines of a job's story `GetJob` sends. They are the newest.
const STORY_LINES: usize = 100;

/// The job that a caller asks for. `text` is its number, `ARRAY_INDEX`, `JOB_ROLE_REPLICA`, `TENANT/NUMBER`, or a name that only one live job has. Tenants have numbers of
/// their own for their jobs.
pub(crate) fn find(archive: &Archive, seen: &Seen<'_>, text: &str) -> Result<Job, Status> {
    check_id(text)?;
    let view = seen.view;
    if let Ok(number) = text.parse() {
        let id = match seen.principal.tenant() {
            Some(tenant) => numbered(archive, view, tenant, number)?,
            None => Some(JobId(number)),
        };
        return get(archive, seen, id.ok_or_else(|| no_job(text))?, text);
    }
    // Whoever sees all jobs can use a tenant's own number, as in `lab/7` or `lab/7_3`. A job can also have such a name.
    if let Some((tenant, rest)) = text
        .split_once('/')
        .filter(|(own, _)| seen.principal.tenant().is_none_or(|one| one == *own))
        && let (number, part) = rest.split_at(rest.find('_').unwrap_or(rest.len()))
        && let Ok(number) = number.parse()
        && let Some(id) = numbered(archive, view, tenant, number)?
        && !view
            .jobs()
            .values()
            .any(|job| job.spec.name == text && !job.state.ended() && seen.has(job))
    {
        let number = seen.number(&get(archive, seen, id, text)?);
        return find(archive, seen, &format!("{number}{part}"));
    }
    // A job of the first release may have a name like 12_3. It is found unless job 12 is an array.
    if let Some((number, Ok(index))) =
        text.split_once('_').map(|(number, index)| (number, index.parse()))
        && number.parse::<u64>().is_ok()
        && let Some(array) = find(archive, seen, number).ok().filter(|job| job.array.is_some())
    {
        return task(archive, view, &array, index)?.ok_or_else(|| no_job(text));
    }
    if let Some((number, replica)) = text.split_once('_')
        && number.parse::<u64>().is_ok()
        && let Some(job) = find(archive, seen, number).ok().filter(|job| job.members.is_some())
    {
        return member(archive, seen, &job, replica);
    }
    let named = view
        .jobs()
        .values()
        .filter(|job| job.spec.name == text && job.task_of.is_none() && seen.has(job));
    let named: Vec<&Job> = named.collect();
    let own: Vec<&Job> = named.iter().copied().filter(|job| seen.is_own(job)).collect();
    if own.iter().any(|job| !job.state.ended()) {
        return only(text, &own);
    }
    match (seen.principal.kind(), named.last()) {
        (_, None) => Err(no_job(text)),
        (Kind::User, Some(_)) if !own.is_empty() => only(text, &own),
        (Kind::User, Some(theirs)) => {
            let (number, user) = (seen.number(theirs), view.user_of_job(theirs).name);
            let why =
                format!("you have no job {text}; to select {user}'s job, use its ID, {number}");
            Err(Status::not_found(why))
        }
        _ => only(text, &named),
    }
}

/// The member that `name` identifies as `ROLE_NUMBER`, or as `ROLE` for the first replica.
fn member(archive: &Archive, seen: &Seen<'_>, job: &Job, name: &str) -> Result<Job, Status> {
    let (role, replica) = name.split_once('_').unwrap_or((name, "0"));
    let role = job.spec.roles().and_then(|roles| roles.position(role));
    let index = role
        .zip(replica.parse().ok())
        .and_then(|(role, replica)| ReplicaIndex { role, replica }.index());
    let member = index.and_then(|index| job.members.as_ref()?.all.get(&index));
    let row = member.map(|member| known(archive, seen.view, member.id)).transpose()?.flatten();
    row.ok_or_else(|| {
        let number = seen.number(job);
        Status::not_found(format!(
            "job {number} has no replica {name:.64}; run `rowen job replicas {number}` to list them"
        ))
    })
}

/// Rejects an empty ID, which usually comes from an unset variable.
pub(super) fn check_id(text: &str) -> Result<(), Status> {
    match text.trim().is_empty() {
        true => Err(Status::invalid_argument("id: is empty; specify a job ID or a job name")),
        false => Ok(()),
    }
}

/// The position in the job table of the job that the caller knows as `number`. The number 0 means no position.
pub(super) fn cursor(archive: &Archive, seen: &Seen<'_>, number: u64) -> Result<JobId, Status> {
    match seen.principal.tenant().filter(|_| number > 0) {
        None => Ok(JobId(number)),
        Some(tenant) => numbered(archive, seen.view, tenant, number)?.ok_or_else(|| {
            Status::invalid_argument("cursor: is not valid; start again from the first page")
        }),
    }
}

/// The jobs that the caller knows by these numbers, and the ended tasks of those that are arrays.
pub(super) fn with_ended_tasks(
    archive: &Archive,
    seen: &Seen<'_>,
    numbers: &[u64],
) -> Result<BTreeSet<JobId>, Status> {
    let mut all = BTreeSet::new();
    for &number in numbers {
        let id = match seen.principal.tenant() {
            Some(tenant) => numbered(archive, seen.view, tenant, number)?,
            None => Some(JobId(number)),
        };
        let Some(id) = id else { continue };
        all.insert(id);
        let key = Cluster::task_key(id, 0);
        for record in archive.scan(&key[..key.len() - size_of::<u32>()]).map_err(archive_status)? {
            all.insert(
                codec::decode(&record.map_err(archive_status)?.value).map_err(archive_status)?,
            );
        }
    }
    Ok(all)
}

/// A task of an array: its row, its record in the archive, or else what the array knows of it.
pub(super) fn task(
    archive: &Archive,
    view: &Cluster,
    array: &Job,
    index: u32,
) -> Result<Option<Job>, Status> {
    if let Some(row) = view.task_of(array.id, index) {
        return Ok(Some(row.clone()));
    }
    let id = archived(archive, &Cluster::task_key(array.id, index))?;
    let ended = id.map(|id| known(archive, view, id)).transpose()?.flatten();
    Ok(ended.or_else(|| view.task_without_row(array, index)))
}

/// The indexes of an array's failed tasks. Any other job has none.
pub(super) fn failed_indexes<'a>(
    archive: &'a Archive,
    view: &'a Cluster,
    job: &'a Job,
) -> impl Iterator<Item = u32> + 'a {
    let counts = view.task_counts(job).unwrap_or_default();
    // The array itself does not distinguish failed from canceled tasks.
    let has_failed = move |index: &u32| {
        let row = || task(archive, view, job, *index).ok().flatten();
        counts.cancelled == 0 || row().is_some_and(|row| row.state == JobState::Failed)
    };
    let unsuccessful = job.array.iter().flat_map(|array| {
        array.spec.indexes().filter(|index| array.outcome(*index) == Some(false))
    });
    unsuccessful.filter(has_failed).take(counts.failed as usize)
}

/// The job with that id, if the caller may see it. `text` is what the caller asked for, and stands in the error.
pub(super) fn get(
    archive: &Archive,
    seen: &Seen<'_>,
    id: JobId,
    text: &str,
) -> Result<Job, Status> {
    let found = known(archive, seen.view, id)?;
    found.filter(|job| seen.has(job)).ok_or_else(|| no_job(text))
}

/// An active or finished step.
pub(crate) fn step(
    archive: &Archive,
    view: &Cluster,
    id: StepId,
) -> Result<Option<JobStep>, Status> {
    view.step(id)
        .map_or_else(|| archived(archive, &Cluster::step_key(id)), |step| Ok(Some(step.clone())))
}

/// The `latest` steps of a job, after any older steps that are still active.
pub(super) fn steps(
    archive: &Archive,
    view: &Cluster,
    job: &Job,
    latest: u32,
) -> Result<Vec<v1::Step>, Status> {
    if view.predates_restore(job.id) {
        return steps_across_gaps(archive, view, job, latest);
    }
    let first = job.steps.saturating_sub(latest);
    let older =
        view.steps_of(job.id).map(|step| step.id.number).take_while(|number| *number < first);
    let found = older
        .chain(first..*job.steps)
        .filter_map(|number| step(archive, view, StepId { job: job.id, number }).transpose());
    found.map(|step| Ok(convert::step_to_proto(view, &step?))).collect()
}

/// Like [`steps`], for a job whose step numbers a restore may have advanced.
fn steps_across_gaps(
    archive: &Archive,
    view: &Cluster,
    job: &Job,
    latest: u32,
) -> Result<Vec<v1::Step>, Status> {
    let key = Cluster::step_key(StepId { job: job.id, number: 0 });
    let mut all = std::collections::BTreeMap::new();
    for record in archive.scan(&key[..key.len() - size_of::<u32>()]).map_err(archive_status)? {
        let step: JobStep =
            codec::decode(&record.map_err(archive_status)?.value).map_err(archive_status)?;
        all.insert(step.id.number, step);
        if all.len() > latest as usize {
            all.pop_first();
        }
    }
    all.extend(view.steps_of(job.id).map(|step| (step.id.number, step.clone())));
    Ok(all.values().map(|step| convert::step_to_proto(view, step)).collect())
}

/// The story of a job: what happened to it, the oldest event first.
pub(super) fn story(archive: &Archive, id: JobId) -> Result<Vec<JobEvent>, Status> {
    let mut events = Vec::new();
    for line in archive.scan(&Cluster::story_prefix(id)).map_err(archive_status)? {
        let line = line.map_err(archive_status)?;
        events.push(codec::decode(&line.value).map_err(archive_status)?);
    }
    Ok(events.split_off(events.len().saturating_sub(STORY_LINES)))
}

/// The id of a tenant's job, by the tenant's own number for it.
fn numbered(
    archive: &Archive,
    view: &Cluster,
    tenant: &str,
    number: u64,
) -> Result<Option<JobId>, Status> {
    let mut jobs = view.jobs().values();
    match jobs.find(|job| job.number == number && job.spec.tenant == tenant) {
        Some(job) => Ok(Some(job.id)),
        None => archived(archive, &Cluster::number_key(tenant, number)),
    }
}

/// The one of these jobs that is live, or the newest if all have ended.
fn only(text: &str, jobs: &[&Job]) -> Result<Job, Status> {
    let live: Vec<&&Job> = jobs.iter().filter(|job| !job.state.ended()).collect();
    match live[..] {
        [job] => Ok((**job).clone()),
        [_, _, ..] => Err(Status::invalid_argument(format!(
            "id: several jobs are named {text}; use an ID from `rowen job list`"
        ))),
        [] => jobs.last().map(|job| (**job).clone()).ok_or_else(|| no_job(text)),
    }
}

fn no_job(text: &str) -> Status {
    Status::not_found(format!("there is no job {text}; run `rowen job list --all` to list jobs"))
}
