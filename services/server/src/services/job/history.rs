//! Lists finished jobs from the state and the archive, newest first.

pub(crate) mod candidates;

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::scheduler::jobs::Job;
use tokio::sync::mpsc;
use tonic::Status;

use self::candidates::Candidates;
use super::{choice::Choice, lookup, tenant::Seen};
use crate::{
    identity::{limits::Permit, principal::Principal},
    questions::pool::Cost,
    server::Server,
    storage::archive::{self, archive_status},
};

/// How many of its latest steps are listed for a job.
const STEPS: u32 = 1_000;
/// Looking up a tenant's number visits the jobs in the state, so more numbers than this are found by a search.
const TENANT_IDS: usize = 100;

/// One search. It goes from the newest id to older ones.
pub(super) struct History {
    server: Arc<Server>,
    principal: Principal,
    asked: v1::ListEndedJobsRequest,
    choice: Choice,
    candidates: Candidates,
    /// The highest ID to list, until the named jobs have been looked up.
    highest: Option<u64>,
    _permit: Permit,
}

impl History {
    /// A search among the jobs up to `highest`.
    pub(super) fn new(
        server: &Arc<Server>,
        seen: &Seen<'_>,
        mut asked: v1::ListEndedJobsRequest,
        highest: u64,
        _permit: Permit,
    ) -> Result<Self, Status> {
        let choice = Choice::new(asked.choice.take());
        let users =
            if asked.user.is_empty() { choice.users(seen) } else { vec![asked.user.as_str()] };
        let candidates = Candidates::new(
            server.log.replica.archive(),
            seen.view,
            highest,
            asked.since_ms,
            &users,
        )?;
        Ok(History {
            server: server.clone(),
            principal: seen.principal.clone(),
            asked,
            choice,
            candidates,
            highest: Some(highest),
            _permit,
        })
    }

    /// Sends the jobs until there are no older ones, or the client has gone.
    pub(super) async fn tell(mut self, sender: mpsc::Sender<Result<v1::Job, Status>>) {
        while !self.candidates.is_empty() && !sender.is_closed() {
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
                    self.candidates.clear();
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
        let has_gap = archive.has_gap().map_err(archive_status)?;
        let incomplete = || {
            Status::unavailable(
                "this replica is still fetching part of its archive; use another replica, or try again later",
            )
        };
        let named = self.choice.ids();
        let is_lookup_cheaper = self.principal.tenant().is_none() || named.len() <= TENANT_IDS;
        if let Some(highest) = self.highest.take()
            && !named.is_empty()
            && is_lookup_cheaper
            && !has_gap
        {
            self.candidates.only(lookup::with_ended_tasks(archive, &seen, named)?, highest);
        }
        let ((ids, are_consecutive), mut found, mut is_known) =
            (self.candidates.batch(&view)?, Vec::new(), false);
        if has_gap && !are_consecutive {
            return Err(incomplete());
        }
        for id in ids {
            if id.0 < self.choice.lowest_id() {
                self.candidates.clear();
                break;
            }
            let Some(job) = archive::known(archive, &view, id)? else {
                if has_gap {
                    return Err(incomplete());
                }
                continue;
            };
            is_known = true;
            if are_consecutive && self.candidates.is_too_old(&job) {
                self.candidates.skip_to_overnight(archive, &view, id.0)?;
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
        if are_consecutive && !is_known {
            self.candidates.clear(); // the archive reaches no further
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
