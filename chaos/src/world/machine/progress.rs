//! Simulates the progress of tasks that have a progress deadline, and reports it in heartbeats.

use rowen_agent::core::{Phase, TaskKey};
use rowen_api::v1;
use rowen_state::scheduler::nodes::Owner;

use super::Machine;
use crate::world::{message::DesiredTask, rng::Rng, setup::HANGS};

/// The schedule on which a worker makes progress, in true time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    pub(crate) timeout_ms: u64,
    /// Whether all workers of the attempt stop making progress, and never exit.
    pub(crate) hangs: bool,
    start_ms: u64,
    /// The time between two lines of output, which is below the timeout.
    period_ms: u64,
    /// The worker writes nothing after this time.
    silent_ms: u64,
    is_diagnostic_stuck: bool,
}

impl Progress {
    pub(super) fn draw(task: &DesiredTask, start_ms: u64, rng: &mut Rng) -> Option<Progress> {
        let timeout_ms = task.progress_timeout_ms?;
        let hangs = task.program == HANGS && matches!(task.owner, Owner::Gang { attempt: 1, .. });
        // In many training jobs, only the first worker writes output.
        let silent_ms = match task.key.rank {
            1.. if rng.chance(70) => start_ms,
            _ if hangs => start_ms + rng.between(0, 10_000),
            _ => u64::MAX,
        };
        let (period_ms, is_diagnostic_stuck) =
            (rng.between(100, timeout_ms * 9 / 10), rng.chance(20));
        Some(Progress { timeout_ms, hangs, start_ms, period_ms, silent_ms, is_diagnostic_stuck })
    }

    /// The time since the worker last made progress.
    pub(crate) fn quiet_ms(&self, now_ms: u64) -> u64 {
        now_ms.checked_sub(self.silent_ms).unwrap_or((now_ms - self.start_ms) % self.period_ms)
    }
}

impl Machine {
    /// The running tasks that have a progress deadline and are not being stopped.
    pub(crate) fn progress(&self) -> impl Iterator<Item = (TaskKey, Progress)> {
        let running = self
            .shims
            .iter()
            .filter(|(_, shim)| shim.phase == Phase::Running && shim.stop.is_none());
        running.filter_map(|(key, shim)| Some((*key, shim.progress?)))
    }

    pub(super) fn progress_reports(&self, now_ms: u64) -> Vec<v1::TaskProgress> {
        let reports = self.progress().filter_map(|(key, progress)| {
            let task = self.agent.as_ref()?.told.get(&key)?;
            Some(v1::TaskProgress {
                allocation: key.allocation,
                rank: key.rank,
                epoch: Some(v1::Epoch {
                    incarnation: key.epoch.incarnation,
                    index: key.epoch.index,
                }),
                quiet_ms: progress.quiet_ms(now_ms),
                is_diagnosed: task.diagnose && !progress.is_diagnostic_stuck,
            })
        });
        reports.collect()
    }
}
