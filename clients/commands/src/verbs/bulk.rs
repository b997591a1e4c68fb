//! Applies one change to many jobs with a single `ChangeJobs` request.
//!
//! All results are collected before any is printed, so a closed pipe cannot interrupt the change.

use std::collections::BTreeSet;
use std::time::Duration;

use rowen_api::v1::{ChangeJobResult, ChangeJobsRequest, change_jobs_request::Change};
use rowen_client::{CallError, Client, may_pass};
use rowen_terminal::note;
use rowen_views::JobChangedView;
use tonic::{Code, Status};

use super::action::{Action, NO_MATCH};
use super::choice::{JobIdsArgs, Selection, expand_ranges};
use super::filters::warn_of_unknown;
use super::one_by_one;
use super::session::Session;
use crate::exit::Outcome;

/// The maximum number of IDs that the server accepts in one request.
const MAX_IDS: usize = 100_000;
/// The pause before a request is sent again after its stream broke.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of consecutive attempts that return no new result.
const MAX_ATTEMPTS: u32 = 50;

/// Applies `action` to the selected jobs and prints one result per job.
pub(super) async fn apply(session: &mut Session, jobs: JobIdsArgs, action: Action) -> Outcome {
    let (ids, filter) = match jobs.selection()? {
        Selection::Named(ids) => (expand_ranges(&mut session.client, ids).await?, None),
        Selection::Filter(filter) => (Vec::new(), Some(filter)),
    };
    if filter.is_none() && !suits_bulk(&ids, &action.change) {
        return one_by_one::apply(session, ids, &action).await;
    }
    let change = Some(action.change.clone());
    // The log records an ID for each job instead of this one, so it must not use up a number of the session's client.
    let request = Some(rowen_api::v1::RequestId { client: rowen_client::random_id(), seq: 1 });
    let request = ChangeJobsRequest { request, ids, filter, change };
    let mut results = Vec::new();
    let received = receive(&mut session.client, &request, &mut results).await;
    if let Some(filter) = request.filter.as_ref().filter(|_| received.is_ok() && results.is_empty())
    {
        note(NO_MATCH);
        warn_of_unknown(&mut session.client, &filter.queue, &filter.tenant).await;
    }
    let print = async |session: &mut Session, result: &ChangeJobResult| -> Outcome {
        match rejection(result) {
            Some(status) => Err(CallError::from(status).into()),
            None => action.print(session, &JobChangedView::new(&result.id, result.index)),
        }
    };
    let printed = session.each(&results, print).await;
    match received {
        Ok(()) => printed,
        Err(error) if results.is_empty() => Err(error.into()),
        Err(error) => {
            if let Some(first) = printed.err().filter(|first| first.is::<CallError>()) {
                note(&format!("error: {first}"));
            }
            Err(anyhow::Error::new(error).context("the remaining jobs may not have been changed"))
        }
    }
}

/// Whether one `ChangeJobs` request can change these named jobs.
fn suits_bulk(ids: &[String], change: &Change) -> bool {
    match change {
        _ if !(2..=MAX_IDS).contains(&ids.len()) => false,
        // A finished job is requeued under a new ID, which only `RequeueJob` returns.
        Change::Requeue(_) => false,
        // After a rename, a retry could no longer find the job by its old name.
        Change::Set(settings) if settings.name.is_some() => {
            ids.iter().all(|id| id.bytes().all(|byte| byte.is_ascii_digit() || byte == b'_'))
        }
        _ => true,
    }
}

/// Collects the results. If the stream breaks, sends the same request again and keeps the first result for each job.
async fn receive(
    client: &mut Client,
    request: &ChangeJobsRequest,
    results: &mut Vec<ChangeJobResult>,
) -> Result<(), CallError> {
    let mut attempts = 0;
    loop {
        let before = results.len();
        let known: BTreeSet<String> = results.iter().map(|result| result.id.clone()).collect();
        let mut pages = client.change_jobs(request.clone()).await?;
        let status = loop {
            match pages.message().await {
                Ok(Some(page)) => {
                    results.extend(page.results.into_iter().filter(|r| !known.contains(&r.id)));
                }
                Ok(None) => return Ok(()),
                Err(status) => break status,
            }
        };
        attempts = if results.len() > before { 0 } else { attempts + 1 };
        if !may_pass(&status) || attempts == MAX_ATTEMPTS {
            return Err(status.into());
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The status that a request for this job alone would have returned, if the change failed.
fn rejection(result: &ChangeJobResult) -> Option<Status> {
    if result.code == 0 {
        return None;
    }
    let mut status = Status::new(Code::from(result.code), &result.message);
    if let Some(reason) = result.reason_code.parse().ok().filter(|_| !result.reason_code.is_empty())
    {
        status.metadata_mut().insert(rowen_api::REASON_KEY, reason);
    }
    Some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_result_keeps_its_code_and_reason() {
        assert!(rejection(&ChangeJobResult::default()).is_none());
        let code = Code::FailedPrecondition;
        let result = ChangeJobResult {
            code: code.into(),
            reason_code: "job_ended".into(),
            ..Default::default()
        };
        let status = rejection(&result).unwrap();
        assert_eq!(status.code(), code);
        assert_eq!(status.metadata().get(rowen_api::REASON_KEY).unwrap(), "job_ended");
    }
}
