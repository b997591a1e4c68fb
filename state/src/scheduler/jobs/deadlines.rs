//! Acts on the jobs whose time has come: a start time, a warning, a time limit, or the end of a wait for GPUs.

use rowen_planted::{Bug, hash_order, planted};

use crate::{
    Cluster,
    model::{JobId, Outcome, Replan, reasons::Why},
    scheduler::{
        jobs::{JobState, Recovery},
        nodes::StopReason,
    },
};

/// An agent kills a victim at its deadline. If a pending placement is still not clear this long afterward, it is
/// released, and the job is planned again.
const OVERDUE_MS: u64 = 30_000;

impl Cluster {
    pub(crate) fn tick_jobs(&mut self, outcome: &mut Outcome) {
        let now_ms = self.meta.now_ms;
        let begun = self.derived.begins.iter().take_while(|(at_ms, _)| *at_ms <= now_ms);
        self.derived.due.extend(begun.filter_map(|(_, id)| Some(self.jobs.get(*id)?.turn())));
        let due = self.derived.deadlines.iter().take_while(|(due_ms, _)| *due_ms <= now_ms);
        let mut timed: Vec<_> = due.map(|(_, id)| *id).collect();
        timed.sort_unstable();
        if planted(Bug::HashOrder) {
            hash_order(&mut timed);
        }
        for id in timed {
            if Recovery::expire(self, id) {
                outcome.replan = Replan::All;
            }
            self.warn_of_limit(id, outcome);
            self.mail_time_used(id, outcome);
            let job = self.jobs.get(id).expect("a job with a deadline is live");
            match job.state {
                _ if job.members.is_some() => _ = self.derived.due.insert(id),
                JobState::Running if job.limit_ms().is_some_and(|limit_ms| now_ms >= limit_ms) => {
                    let limit_ms = job.spec.time_limit_ms.unwrap_or(0);
                    if planted(Bug::LimitTooLate)
                        && now_ms < job.running_ms.unwrap_or(0) + 20 * limit_ms
                    {
                        continue;
                    }
                    let why = job.time_is_up(self);
                    self.stop_gang(id, StopReason::TimeLimit, &why, outcome);
                }
                JobState::Stopping => {
                    self.finish_if_decided(id, true, outcome);
                    if self.jobs.get(id).is_none_or(|job| job.state != JobState::Stopping) {
                        outcome.replan = Replan::All;
                    }
                }
                JobState::Holding => {
                    let deadline_ms = job.hold.as_ref().map_or(0, |hold| hold.deadline_ms);
                    if now_ms > deadline_ms + OVERDUE_MS {
                        self.release_hold(id, &Why::StillThere, outcome);
                    }
                }
                _ => {}
            }
        }
    }

    /// Sends a job the signal that it wants before its time limit, once.
    fn warn_of_limit(&mut self, id: JobId, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("a job with a deadline is live");
        let (Some(warning), Some(limit_ms)) = (job.spec.control.warning, job.limit_ms()) else {
            return;
        };
        let is_due = self.meta.now_ms + warning.before_ms >= limit_ms && !planted(Bug::WarningLost);
        let is_told = job.signals.as_ref().is_some_and(|sent| sent.warned_of_ms == Some(limit_ms));
        if is_due && job.state == JobState::Running && !is_told {
            self.signal(id, warning.signal, outcome);
            let job = self.jobs.get_mut(id).expect("looked up above");
            job.signals.get_or_insert_default().warned_of_ms = Some(limit_ms);
        }
    }
}
