//! Corrects the outcome and the usage of gangs whose tasks ended while they could not be reported.

use crate::{
    AllocationId, Cluster, Feature, JobId, JobState, Outcome, Owner, StopReason, TaskPhase,
    TaskReport, Why,
};

impl Cluster {
    /// Without a leader, an agent stops a task at its time limit and reports it as lost. If that report arrives before
    /// the next tick, the job must still time out instead of restarting.
    pub(super) fn catch_up_on_limit(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        let owner = self.allocations.get(report.allocation).map(|allocation| allocation.owner);
        let Some(Owner::Gang { job: id, .. }) = owner else { return };
        let job = self.jobs.get(id).expect("an allocation's owner exists");
        let ended_ms = report.ended_ms.unwrap_or(self.meta.now_ms);
        if self.has(Feature::Witnesses)
            && report.phase == TaskPhase::Lost
            && job.state == JobState::Running
            && job.limit_ms().is_some_and(|limit_ms| ended_ms >= limit_ms)
        {
            let why = Why::TimeLimit { limit_s: job.spec.time_limit_ms.unwrap_or(0) / 1_000 };
            self.stop_gang(id, StopReason::TimeLimit, &why, outcome);
        }
    }

    /// Withdraws the time limit and its warning from a gang that has turned out to have ended before them.
    pub(super) fn withdraw_limit(&mut self, id: JobId, allocation: AllocationId) {
        let ended_ms = self.ended_ms(allocation);
        if ended_ms == self.meta.now_ms {
            return;
        }
        let stop = self.allocations.get(allocation).and_then(|allocation| allocation.stop);
        let job = self.jobs.get_mut(id).expect("an allocation's owner exists");
        let Some(limit_ms) = job.limit_ms() else { return };
        if job.stopping == Some(StopReason::TimeLimit)
            && stop.is_some_and(|stop| ended_ms < limit_ms.min(stop.since_ms))
        {
            job.stopping = None;
        }
        if let (Some(warning), Some(signals)) = (job.spec.control.warning, &mut job.signals)
            && signals.warned_of_ms.is_some_and(|of_ms| ended_ms + warning.before_ms < of_ms)
        {
            signals.warned_of_ms = None;
        }
    }

    /// When the last task of an allocation ended.
    pub(super) fn ended_ms(&self, id: AllocationId) -> u64 {
        let tasks = self.allocations.get(id).into_iter().flat_map(|allocation| &allocation.tasks);
        tasks.map(|task| task.since_ms).max().unwrap_or(self.meta.now_ms)
    }
}
