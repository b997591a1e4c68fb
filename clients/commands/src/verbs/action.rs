//! A change that a command applies to jobs, and the lines that report its results.

use rowen_api::v1::change_jobs_request::Change;
use rowen_views::JobChangedView;

use super::session::Session;
use crate::exit::Outcome;

/// The note for a filter that selects nothing.
pub(super) const NO_MATCH: &str =
    "no active job matches the filters; without --user, they select only your own jobs";

/// A change to jobs, and the options that affect how it is reported.
pub(super) struct Action {
    pub(super) change: Change,
    /// For a requeue: rerun only the failed tasks of an array.
    pub(super) failed_tasks: bool,
    /// For a signal: its name as the user typed it.
    pub(super) signal_name: String,
}

impl Action {
    pub(super) fn new(change: Change) -> Action {
        Action { change, failed_tasks: false, signal_name: String::new() }
    }

    /// Prints the result for one job.
    pub(super) fn print(&self, session: &Session, view: &JobChangedView) -> Outcome {
        let id = &view.job;
        let sentence = match (&self.change, view.new_job) {
            (Change::Cancel(_), _) => format!("Cancelling job {id}."),
            (Change::Requeue(_), None) => format!("Requeueing job {id}."),
            (Change::Requeue(_), Some(new_id)) => {
                let what = if self.failed_tasks { "the failed tasks of job" } else { "job" };
                format!("Requeued {what} {id} as job {new_id}.")
            }
            (Change::Hold(true), _) => format!("Job {id} is on hold."),
            (Change::Hold(false), _) => format!("Job {id} is released."),
            (Change::Set(_), _) => format!("Changed job {id}."),
            (Change::Signal(_), _) => format!("Sent {} to job {id}.", self.signal_name),
        };
        session.done(view, &sentence)
    }
}
