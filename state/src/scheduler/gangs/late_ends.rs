//! Corrects the outcome and the usage of gangs whose tasks ended while they could not be reported.

use crate::{
    Cluster,
    model::{AllocationId, Earlier, JobId, Outcome},
    scheduler::{
        jobs::JobState,
        nodes::{Owner, StopReason, TaskPhase, TaskReport},
    },
};

impl Cluster {
    /// Without a leader, an agent stops a task at its time limit and reports it as lost. If that report arrives before
    /// the next tick, the job must still time out instead of restarting.
    pub(crate) fn catch_up_on_limit(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        let owner = self.allocations.get(report.allocation).map(|allocation| allocation.owner);
        let Some(Owner::Gang { job: id, .. }) = owner else { return };
        let job = self.jobs.get(id).expect("an allocation's owner exists");
        let ended_ms = report.ended_ms.unwrap_or(self.meta.now_ms);
        if self.has(Earlier::Witnesses)
            && report.phase == TaskPhase::Lost
            && job.state == JobState::Running
            && job.limit_ms().is_some_and(|limit_ms| ended_ms >= limit_ms)
        {
            let why = job.time_is_up(self);
            self.stop_gang(id, StopReason::TimeLimit, &why, outcome);
        }
    }

    /// Withdraws the stop and the time limit warning of a gang that has turned out to have ended before them. Its exit
    /// codes then decide its result. A user's request stands.
    pub(crate) fn withdraw_stop(
        &mut self,
        id: JobId,
        allocation: AllocationId,
        outcome: &mut Outcome,
    ) {
        let allocation = self.allocations.get(allocation).expect("the caller looked it up");
        let runs_once = self.jobs.get(id).is_some_and(|job| job.spec.runs_once());
        let deciding = allocation.tasks.iter().take(if runs_once { 1 } else { usize::MAX });
        let ended_ms = deciding.clone().map(|task| task.since_ms).max();
        let Some(ended_ms) = ended_ms.filter(|ended_ms| *ended_ms != self.meta.now_ms) else {
            return;
        };
        // A program often exits before the fault that has killed it is reported.
        let is_explained = self.has(Earlier::Recovery)
            && self.tally(allocation).failed.is_some()
            && allocation.stop.is_some_and(|stop| {
                matches!(stop.reason, StopReason::TaskFailed | StopReason::GpuDown)
            });
        let job = self.jobs.get_mut(id).expect("an allocation's owner exists");
        let is_void = match job.stopping {
            _ if is_explained => false,
            None
            | Some(
                StopReason::Cancelled
                | StopReason::Requeued
                | StopReason::TaskFailed
                | StopReason::Finished,
            ) => false,
            Some(StopReason::TimeLimit) => {
                job.limit_ms().is_some_and(|limit_ms| ended_ms < limit_ms)
            }
            Some(_) => deciding.clone().all(|task| task.phase != TaskPhase::Lost),
        } && allocation.stop.is_some_and(|stop| ended_ms < stop.since_ms);
        if let (Some(warning), Some(signals)) = (job.spec.control.warning, &mut job.signals)
            && signals.warned_of_ms.is_some_and(|of_ms| ended_ms + warning.before_ms < of_ms)
        {
            signals.warned_of_ms = None;
        }
        if is_void {
            job.stopping = None;
            let why = job.reason.cause();
            self.let_go(id, &why, outcome);
        }
    }

    /// When the last task ended that could use an allocation's GPUs.
    pub(crate) fn ended_ms(&self, id: AllocationId) -> u64 {
        let Some(own) = self.allocations.get(id) else { return self.meta.now_ms };
        own.tasks.iter().map(|task| task.since_ms).fold(*own.service.peer_ended_ms, u64::max)
    }
}
