//! Compares the leader's detection of hung jobs with the true progress of their workers.

use rowen_state::{Cluster, command::Command, scheduler::jobs::HangStage};

use crate::{checks::invariant::Invariant, report::coverage::Milestone, world::World};

/// A hang must have been handled within this time without new faults. The last faults can last for 150 s of it.
const HANDLED_WITHIN_MS: u64 = 300_000;

impl World {
    /// A gang is hung only if none of its workers has made progress within the timeout.
    pub(super) fn check_hang(&mut self, before: &Cluster, command: &Command) {
        let Command::Hang(id, HangStage::Detected) = command else { return };
        if self.control.core.cluster().meta().failures.hangs == before.meta().failures.hangs {
            return;
        }
        self.context.reach(Milestone::HangDetected);
        let (now_ms, incarnation) = (self.context.now_ms, before.meta().incarnation);
        let mut workers = self.machines.iter().flat_map(|machine| machine.progress());
        let working = workers.find(|(key, progress)| {
            (key.allocation, key.epoch.incarnation) == (id.0, incarnation)
                && progress.quiet_ms(now_ms) < progress.timeout_ms
        });
        let found =
            working.map(|(key, _)| format!("{key:?} makes progress, but its gang counts as hung"));
        self.context.check(Invariant::HangsDetected, found);
    }

    /// After the faults have ended, every hung gang is stopped.
    pub(crate) fn check_hung_tasks(&mut self) {
        let now_ms = self.context.now_ms;
        if !self.healed || now_ms < self.healed_ms + HANDLED_WITHIN_MS {
            return;
        }
        let mut workers = self.machines.iter().flat_map(|machine| machine.progress());
        let hung = workers.find(|(_, one)| one.hangs && one.quiet_ms(now_ms) > HANDLED_WITHIN_MS);
        if let Some((key, _)) = hung {
            self.context
                .finding(Invariant::HangsDetected, format!("{key:?} is hung and was not stopped"));
        }
    }
}
