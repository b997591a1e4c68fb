//! Changes jobs with one request per job.
//!
//! This is used for a single job, for results that `ChangeJobs` cannot express, and for replicas of older releases.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use rowen_api::v1::{
    CancelJobRequest, ChangeJobRequest, GetJobRequest, Job, JobChoice, JobFilter, JobSettings,
    JobState, ListJobsRequest, RequeueJobRequest, change_job_request, change_jobs_request::Change,
};
use rowen_client::{CallError, Client};
use rowen_terminal::note;
use rowen_views::JobChangedView;

use super::action::{Action, NO_MATCH};
use super::choice::{Selection, check_filters, id_of};
use super::session::Session;
use crate::exit::{DONE, Outcome};

/// Applies `action` to each selected job. It is not an error if a job that a filter selected has finished meanwhile.
pub(super) async fn apply(session: &mut Session, selection: Selection, action: &Action) -> Outcome {
    let is_named = matches!(selection, Selection::Named(_));
    let mut ids = match selection {
        Selection::Named(ids) => ids,
        Selection::Filter(filter) => matching(&mut session.client, filter, &action.change).await?,
    };
    // Dependent jobs are canceled first, so that the end of a parent neither starts nor ends them. A child is always
    // newer than its parents.
    match action.change {
        Change::Cancel(_) if is_named => put_children_first(&mut session.client, &mut ids).await?,
        Change::Cancel(_) => ids.reverse(),
        _ => {}
    }
    let one = async |session: &mut Session, id: &String| -> Outcome {
        match send(&mut session.client, id, action, is_named).await {
            Ok(view) => action.print(session, &view),
            Err(error) if !is_named && is_job_ended(&error) => Ok(ExitCode::from(DONE)),
            Err(error) => Err(error.into()),
        }
    };
    session.each(&ids, one).await
}

async fn send(
    client: &mut Client,
    job: &str,
    action: &Action,
    is_named: bool,
) -> Result<JobChangedView, CallError> {
    let mut id = job.to_owned();
    let change = match action.change.clone() {
        Change::Cancel(_) => {
            let response = client.cancel_job(CancelJobRequest { request: None, id }).await?;
            return Ok(JobChangedView::new(job, response.index));
        }
        Change::Requeue(_) => {
            // A job that a filter selected may finish before the request arrives, and must then stay finished.
            let (finished, failed_tasks) = (is_named, action.failed_tasks);
            let request = RequeueJobRequest { request: None, id, finished, failed_tasks };
            let response = client.requeue_job(request).await?;
            let new_job = Some(response.new_id).filter(|id| *id > 0);
            return Ok(JobChangedView { new_job, ..JobChangedView::new(job, response.index) });
        }
        Change::Hold(hold) => change_job_request::Change::Hold(hold),
        Change::Set(settings) => change_job_request::Change::Set(settings),
        Change::Signal(signal) => change_job_request::Change::Signal(signal),
    };
    if let Change::Set(JobSettings { name: Some(_), .. }) = action.change {
        id = id_of(client, job).await?;
    }
    let request = ChangeJobRequest { request: None, id, change: Some(change) };
    Ok(JobChangedView::new(job, client.change_job(request).await?.index))
}

/// Lists the active jobs that match `filter`, oldest first.
async fn matching(
    client: &mut Client,
    filter: JobFilter,
    change: &Change,
) -> Result<Vec<String>, CallError> {
    let choice = filter.choice.unwrap_or_default();
    let states: Vec<JobState> = choice.states().collect();
    let request = ListJobsRequest {
        tenant: filter.tenant,
        queue: filter.queue,
        // States are compared here, because the tasks of one array may be in different states.
        choice: Some(JobChoice { states: Vec::new(), ..choice.clone() }),
        brief: true,
        tasks: !states.is_empty(),
        queued_indexes: states.contains(&JobState::Queued),
        ..ListJobsRequest::default()
    };
    let response = client.list_jobs(request).await?;
    check_filters(&choice, response.cluster_version)?;
    // Holding or releasing an array does not affect its running tasks.
    let as_array = matches!(change, Change::Hold(_));
    let mut parts: Vec<_> =
        response.jobs.iter().flat_map(|job| parts_of(job, &states, as_array)).collect();
    if parts.is_empty() {
        note(NO_MATCH);
    }
    parts.sort_unstable();
    let ids = parts.into_iter().map(|(id, index)| match index {
        Some(index) => format!("{id}_{index}"),
        None => id.to_string(),
    });
    Ok(ids.collect())
}

/// The parts of a job that are in one of `states`, each as a job ID and an optional array index.
///
/// A waiting array is selected as a whole. With `as_array`, so is a running array that has queued tasks.
fn parts_of(job: &Job, states: &[JobState], as_array: bool) -> Vec<(u64, Option<u32>)> {
    let waits = matches!(job.state(), JobState::Queued | JobState::Holding);
    let whole = vec![(job.id, None)];
    match job.task_of {
        _ if states.is_empty() => whole,
        None if job.array.is_some() && !waits => match as_array {
            true if !job.queued_indexes.is_empty() => whole,
            _ => job.queued_indexes.iter().map(|index| (job.id, Some(*index))).collect(),
        },
        _ if !states.contains(&job.state()) => Vec::new(),
        None => whole,
        // The array represents its waiting tasks, because most of them are not listed.
        Some(_) if waits => Vec::new(),
        Some(task) => vec![(task.array, Some(task.index))],
    }
}

/// Moves jobs that have dependencies to the front, newest first. Other jobs keep their order, which scripts may rely on.
async fn put_children_first(client: &mut Client, ids: &mut [String]) -> Result<(), CallError> {
    let names: BTreeSet<String> = ids.iter().map(|id| without_index(id).to_owned()).collect();
    if names.len() < 2 {
        return Ok(());
    }
    let mut children = BTreeMap::new();
    for name in names {
        match client.get_job(GetJobRequest { id: name.clone(), at_leader: false }).await {
            Ok(job) if job.spec.as_ref().is_some_and(|spec| !spec.after.is_empty()) => {
                children.insert(name, job.id);
            }
            // The cancellation itself reports a job that does not exist.
            Ok(_) | Err(CallError::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    ids.sort_by_key(|id| Reverse(children.get(without_index(id)).copied()));
    Ok(())
}

fn is_job_ended(error: &CallError) -> bool {
    matches!(error, CallError::Refused { status }
        if status.metadata().get(rowen_api::REASON_KEY).is_some_and(|code| code == "job_ended"))
}

/// The array of a task such as `12_3`. Any other ID is returned unchanged.
fn without_index(id: &str) -> &str {
    match id.split_once('_') {
        Some((array, _)) if array.parse::<u64>().is_ok() => array,
        _ => id,
    }
}
