//! Checks that the wrong system clocks of replicas do not use up the time limits of running jobs.

use rowen_state::{Cluster, scheduler::jobs::JobState};

use crate::{
    checks::invariant::Invariant,
    world::{World, group::WALL_MS},
};

/// While a job with a time limit runs, a new leader may advance the clock by a minute. The rest allows for drift.
const MAX_JUMP_MS: u64 = 62_000;

impl World {
    pub(super) fn check_clock(&mut self, before: &Cluster) {
        let true_ms = WALL_MS + self.context.now_ms;
        let ahead_ms = self.control.core.cluster().now_ms().saturating_sub(true_ms);
        let jump_ms = ahead_ms.saturating_sub(self.clock_ahead_ms);
        if jump_ms == 0 {
            return;
        }
        self.clock_ahead_ms = ahead_ms;
        let mut running = before.jobs().values().filter(|job| job.state == JobState::Running);
        if let Some(job) = running.find(|job| job.spec.time_limit_ms.is_some()) {
            let found = (jump_ms > MAX_JUMP_MS).then(|| {
                format!(
                    "the clock jumped {jump_ms} ms into the future while job {} was running",
                    job.id
                )
            });
            self.context.check(Invariant::ClockTrusted, found);
        }
    }
}
