//! Determines whether a job has started or can never start, and waits for either.

use rowen_api::v1::{Job, JobState};
use rowen_client::CallError;
use rowen_terminal::note;
use rowen_views::has_ended;

use super::session::Session;

/// Waits until the job has started or finished, or can never start.
pub(super) async fn until_started(session: &mut Session, id: &str) -> Result<(), CallError> {
    let mut is_untold = session.out.is_text();
    let is_settled = |job: &Job| {
        let is_settled = started(job) || has_ended(job.state()) || never_starts(job);
        if !is_settled && std::mem::take(&mut is_untold) {
            note(&format!("waiting for job {id} to start"));
        }
        is_settled
    };
    session.client.watch_until(id, is_settled).await.map(drop)
}

pub(super) fn started(job: &Job) -> bool {
    matches!(job.state(), JobState::Running | JobState::Stopping)
}

/// Whether a job cannot start, however long it waits.
pub(super) fn never_starts(job: &Job) -> bool {
    job.why.as_ref().is_some_and(|why| why.can_never_start)
}
