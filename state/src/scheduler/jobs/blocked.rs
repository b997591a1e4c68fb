//! Tracks jobs that cannot start regardless of free resources, because they are held or wait for a start time or a
//! dependency. These jobs are hidden from the planner.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        JobId, Outcome, Replan,
        reasons::{Note, Start, Wait, Why},
    },
    scheduler::jobs::{Job, JobState, MailEvent, Recovery},
};

impl Cluster {
    /// Reviews every job that the entry may have blocked or unblocked. A job that is canceled here appends its
    /// dependents to the list, so a long chain needs no recursion.
    pub(crate) fn review_due(&mut self, outcome: &mut Outcome) {
        while let Some(id) = self.derived.due.pop_first() {
            let Some(job) = self.jobs.get(id).filter(|job| job.state.waits()) else { continue };
            let (is_array, has_roles) = (job.array.is_some(), job.members.is_some());
            let has_started = has_roles && !self.shown_state(job).waits();
            if !has_started && job.array.as_ref().is_none_or(|array| array.cancelled.is_none()) {
                self.block(id, self.obstacle(job), outcome);
            }
            if is_array {
                self.advance_array(id, outcome);
            } else if has_roles && self.jobs.get(id).is_some_and(|job| !job.state.ended()) {
                self.advance_members(id, outcome);
            }
        }
    }

    /// Why a job or a whole array may not start now.
    fn obstacle(&self, job: &Job) -> Option<Why> {
        let awaited = if job.attempt == 0 { self.awaited(&job.spec) } else { None };
        if matches!(awaited, Some(Why::NeverSatisfied(_))) {
            return awaited;
        }
        let is_ahead = |at_ms: &u64| *at_ms > self.meta.now_ms && !planted(Bug::BeginsEarly);
        let begins = job.spec.control.begin_ms.filter(is_ahead).map(|at_ms| Why::Begins { at_ms });
        let held = job.on_hold.filter(|_| !planted(Bug::HeldJobStarts));
        held.map(Why::OnHold)
            .or(awaited)
            .or(begins)
            .or(job.lacks_quota().then_some(Why::AwaitsQuota))
            .or(job.awaits_pods().then_some(Why::AwaitsPods))
    }

    /// Hides a waiting job from the planner, or unblocks it if there is no reason. Cancels a job whose dependency can
    /// never be satisfied.
    pub(crate) fn block(&mut self, id: JobId, why: Option<Why>, outcome: &mut Outcome) {
        if matches!(why, Some(Why::NeverSatisfied(_))) {
            self.mail(id, MailEvent::InvalidDependency, outcome);
        }
        let job = self.jobs.get(id).expect("the caller looked it up");
        match why {
            None if !job.blocked => return,
            None => {
                let job = self.jobs.get_mut(id).expect("looked up above");
                (job.blocked, job.queued_ms) = (false, self.meta.now_ms);
                self.meter_wait(id, true);
                self.say(id, Note::MayStart, outcome);
            }
            Some(why @ Why::NeverSatisfied(_))
                if !job.spec.control.keep_waiting && !planted(Bug::OrphanWaits) =>
            {
                return match job.array {
                    _ if job.members.is_some() => self.end_members(id, JobState::Cancelled, why),
                    Some(_) => self.give_up_array(id, why, outcome),
                    None => self.end_job(id, JobState::Cancelled, why, outcome),
                };
            }
            Some(why) if job.blocked && job.reason.why() == Some(&why) => return,
            Some(why) => {
                let is_postponed = matches!(why, Why::OnHold(_) | Why::Begins { .. });
                self.meter_wait(id, !is_postponed);
                self.let_go(id, &why, outcome);
                if is_postponed {
                    Recovery::release(self, id);
                }
                self.jobs.get_mut(id).expect("looked up above").blocked = true;
                self.say(id, Note::Waits(Wait { why, start: Start::Unknown }), outcome);
            }
        }
        self.list_job(id);
        outcome.replan = Replan::All;
    }
}
