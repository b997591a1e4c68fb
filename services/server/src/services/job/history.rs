//! Lists finished jobs from the state and the archive, newest first.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{model::JobId, scheduler::jobs::Job};
use tokio::sync::mpsc;
use tonic::Status;

use super::{choice::Choice, lookup, tenant::Seen};
use crate::{
    identity::{limits::Permit, principal::Principal},
    questions::pool::Cost,
    server::Server,
    storage::archive::{self, archive_status},
};

/// How many ids are looked up at once, before another search gets its turn.
const TOGETHER: u64 = 512;
/// How many of its latest steps are listed for a job.
const STEPS: u32 = 1_000;
/// The search ends at the first job that was submitted this long before the time that the client asks for. Ids follow
/// the order in which jobs were submitted, not the one in which they ended. So a job that took longer may be missing.
const LONGEST_MS: u64 = 90 * 86_400_000;

/// One search. It goes from the newest id to older ones.
pub(super) struct History {
    pub(super) server: Arc<Server>,
    pub(super) principal: Principal,
    pub(super) asked: v1::ListEndedJobsRequest,
    pub(super) choice: Choice,
    /// The next id to look up. 0: there are no more.
    pub(super) next: u64,
    pub(super) _permit: Permit,
}

impl History {
    /// Sends the jobs until there are no older ones, or the client has gone.
    pub(super) async fn tell(mut self, sender: mpsc::Sender<Result<v1::Job, Status>>) {
        while self.next > 0 && !sender.is_closed() {
            let (server, principal) = (self.server.clone(), self.principal.clone());
            let looked = server.questions.ask(&principal, Cost::Long, move || {
                let found = self.look();
                (self, found)
            });
            let (next, found) = match looked.await {
                Ok(looked) => looked,
                Err(status) => return drop(sender.send(Err(status)).await),
            };
            self = next;
            let answers = match found {
                Ok(found) => found.into_iter().map(Ok).collect(),
                Err(status) => {
                    self.next = 0;
                    vec![Err(status)]
                }
            };
            for answer in answers {
                if sender.send(answer).await.is_err() {
                    return;
                }
            }
        }
    }

    /// Looks up the next ids, and returns the jobs that were asked for.
    fn look(&mut self) -> Result<Vec<v1::Job>, Status> {
        let (archive, view) = (self.server.log.replica.archive(), self.server.log.view());
        let seen = Seen { view: &view, principal: &self.principal };
        let oldest_ms = self.asked.since_ms.saturating_sub(LONGEST_MS);
        let has_gap = archive.has_gap().map_err(archive_status)?;
        let (mut found, mut is_known) = (Vec::new(), false);
        let last = view.issued_job_up_to(self.next);
        // A batch ends at a gap, so that skipped IDs are not mistaken for the end of the archive.
        let gap_end = view.job_gaps().map(|gap| *gap.end()).rfind(|end| *end < last);
        self.next = last.saturating_sub(TOGETHER).max(gap_end.unwrap_or(0));
        for id in (self.next + 1..=last).rev().map(JobId) {
            if id.0 < self.choice.lowest_id() {
                self.next = 0;
                break;
            }
            let Some(job) = archive::known(archive, &view, id)? else {
                if has_gap {
                    let why = "this replica is still fetching part of its archive; use another \
                               replica, or try again later";
                    return Err(Status::unavailable(why));
                }
                continue;
            };
            is_known = true;
            // A task has a new id, and the time at which its array was submitted.
            if job.submitted_ms < oldest_ms && job.task_of.is_none() {
                self.next = 0;
                break;
            }
            if !self.wants(&job) || !seen.has(&job) || !self.choice.has(&seen, &job) {
                continue;
            }
            let mut answer = seen.job(&job);
            if self.asked.steps {
                answer.steps = lookup::steps(archive, &view, &job, STEPS)?;
            }
            if is(&self.asked.user, &answer.user) {
                found.push(answer);
            }
        }
        if !is_known {
            self.next = 0; // the archive reaches no further
        }
        Ok(found)
    }

    fn wants(&self, job: &Job) -> bool {
        job.state.ended()
            && if self.asked.tasks {
                job.array.is_none() && !job.spec.is_replica()
            } else {
                job.task_of.is_none()
            }
            && job.ended_ms.unwrap_or(0) >= self.asked.since_ms
            && (self.asked.tenant.is_empty() || job.spec.is_listed_under(&self.asked.tenant))
            && is(&self.asked.queue, &job.spec.queue)
    }
}

/// Whether a filter lets a value through. An empty filter lets everything through.
fn is(asked: &str, own: &str) -> bool {
    asked.is_empty() || asked == own
}
