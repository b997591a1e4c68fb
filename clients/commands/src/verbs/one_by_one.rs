//! Changes jobs with one request per job.
//!
//! This is used for a single job, and for results that `ChangeJobs` cannot express.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use rowen_api::v1::{
    CancelJobRequest, ChangeJobRequest, GetJobRequest, JobSettings, RequeueJobRequest,
    change_job_request, change_jobs_request::Change,
};
use rowen_client::{CallError, Client};
use rowen_views::JobChangedView;

use super::action::Action;
use super::choice::id_of;
use super::session::Session;
use crate::exit::Outcome;

/// Applies `action` to each of the named jobs.
pub(super) async fn apply(session: &mut Session, mut ids: Vec<String>, action: &Action) -> Outcome {
    // Dependent jobs are canceled first, so that the end of a parent neither starts nor ends them. A child is always
    // newer than its parents.
    if matches!(action.change, Change::Cancel(_)) {
        put_children_first(&mut session.client, &mut ids).await?;
    }
    let one = async |session: &mut Session, id: &String| -> Outcome {
        let view = send(&mut session.client, id, action).await?;
        action.print(session, &view)
    };
    session.each(&ids, one).await
}

async fn send(
    client: &mut Client,
    job: &str,
    action: &Action,
) -> Result<JobChangedView, CallError> {
    let mut id = job.to_owned();
    let change = match action.change.clone() {
        Change::Cancel(_) => {
            let response = client.cancel_job(CancelJobRequest { request: None, id }).await?;
            return Ok(JobChangedView::new(job, response.index));
        }
        Change::Requeue(_) => {
            let failed_tasks = action.failed_tasks;
            let request = RequeueJobRequest { request: None, id, finished: true, failed_tasks };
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

/// The array of a task such as `12_3`. Any other ID is returned unchanged.
fn without_index(id: &str) -> &str {
    match id.split_once('_') {
        Some((array, _)) if array.parse::<u64>().is_ok() => array,
        _ => id,
    }
}
