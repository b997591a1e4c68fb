//! Processes the readiness probe results and the lists of cached files that agents report for filler instances. An
//! instance whose probe fails for too long is replaced. Requires cluster version 3.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{AllocationId, Outcome, rules::clip},
    scheduler::{
        fillers::{Failure, Happened},
        nodes::{Allocation, Failing, StopReason, TaskPhase, TaskReport},
    },
};

/// The most cached files that the state records for a node.
pub const CACHED_FILES: usize = 1_024;
/// An instance that is given up is recorded with the exit code that `timeout` has.
const TIMED_OUT: i32 = 124;

impl Cluster {
    /// Applies a live task's report that matches its allocation. A task that is reported only as running has not been
    /// probed yet, for example after an agent restart, and keeps its state.
    pub(crate) fn instance_report(&mut self, report: &TaskReport, outcome: &mut Outcome) {
        let instance = self.allocations.get(report.allocation).expect("the caller looked it up");
        let Some(filler) = instance.owner.filler() else { return };
        let said = report.instance.as_deref();
        if let Some(cached) = said.and_then(|said| said.cached.as_ref()) {
            let cached = cached.iter().take(CACHED_FILES).copied().collect();
            if self.nodes.get(report.node).is_some_and(|node| node.cached != cached) {
                self.nodes.get_mut(report.node).expect("just looked up").cached = cached;
            }
        }
        if report.rank > 0 {
            return; // Only worker 0 is probed.
        }
        let (before, was_ready) =
            (instance.service.failing.as_deref(), instance.tasks[0].phase == TaskPhase::Ready);
        let failing = match said.and_then(|said| said.probe_got.clone()).map(clip) {
            Some(_) if was_ready && planted(Bug::HungStaysListed) => return,
            Some(got) if before.is_some_and(|before| before.got == got) => return,
            Some(got) => {
                if was_ready && before.is_none() {
                    self.tell_instance(instance, Happened::ProbeFails(got.clone()), outcome);
                }
                let since_ms = before.map_or(self.meta.now_ms, |before| before.since_ms);
                self.derived.failing.insert(report.allocation);
                Some(Box::new(Failing { since_ms, got }))
            }
            None if report.phase == TaskPhase::Ready && before.is_some() => {
                if was_ready {
                    self.tell_instance(instance, Happened::ProbePasses, outcome);
                }
                self.derived.failing.remove(&report.allocation);
                None
            }
            None => return,
        };
        self.allocations.get_mut(report.allocation).expect("looked up above").service.failing =
            failing;
        self.tend_soon(filler);
    }

    /// Stops the instances whose probes have failed for too long.
    pub(crate) fn give_up_instances(&mut self, outcome: &mut Outcome) {
        let failing = self.derived.failing.iter().filter_map(|id| self.allocations.get(*id));
        let overdue: Vec<(AllocationId, StopReason)> =
            failing.filter_map(|one| Some((one.id, self.overdue(one)?))).collect();
        for (id, reason) in overdue {
            let instance = self.allocations.get(id).expect("just listed");
            let got = instance.service.failing.as_ref().expect("just listed").got.clone();
            if reason == StopReason::NeverReady {
                self.tell_instance(instance, Happened::ProbeFails(got.clone()), outcome);
            }
            self.give_up_instance(id, reason, got, outcome);
        }
    }

    /// Stops an instance, and counts it as failed. Any other allocation, or one that is already stopping, is ignored.
    pub(crate) fn give_up_instance(
        &mut self,
        id: AllocationId,
        reason: StopReason,
        message: String,
        outcome: &mut Outcome,
    ) {
        let Some(instance) = self.allocations.get(id).filter(|one| one.stop.is_none()) else {
            return;
        };
        let Some(failure) = failure_of(instance, message, self.meta.now_ms) else { return };
        self.instance_failed(id, failure, reason != StopReason::NeverReady);
        self.stop(id, reason, outcome);
    }

    fn overdue(&self, instance: &Allocation) -> Option<StopReason> {
        let filler = self.fillers.get(instance.owner.filler()?)?;
        let is_due = filler.gives_up_at_ms(instance)? <= self.meta.now_ms;
        let reason = match instance.tasks[0].phase {
            TaskPhase::Ready => StopReason::Hung,
            _ => StopReason::NeverReady,
        };
        (is_due && instance.stop.is_none() && !planted(Bug::HungKept)).then_some(reason)
    }
}

/// The record of an instance that has failed without exiting. `None` for any other allocation.
pub(crate) fn failure_of(instance: &Allocation, message: String, at_ms: u64) -> Option<Failure> {
    let (number, node) = (instance.owner.number()?, instance.tasks[0].node);
    Some(Failure { number, node, exit_code: TIMED_OUT, message, at_ms })
}
