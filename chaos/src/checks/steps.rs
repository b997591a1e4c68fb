//! Checks that the log ends a step only when its processes have exited, and with their exit code.
//!
//! `Cluster::verify` checks that a step is inside its allocation, and `world/machine/steps.rs` checks where it starts.

use std::collections::BTreeMap;

use rowen_agent::core::{Epoch, StepKey, TaskKey};
use rowen_state::{
    Cluster,
    command::Command,
    scheduler::steps::{StepCommand, Worker},
};

use crate::{checks::invariant::Invariant, world::World};

/// The step parts that machines have started. A part is a step's processes on one worker.
pub(crate) type Parts = BTreeMap<StepKey, Part>;

/// The exit time and exit code of a part, unless its task exits first.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    pub(crate) ends_ms: u64,
    pub(crate) code: i32,
}

impl World {
    pub(crate) fn check_step_end(&mut self, before: &Cluster, command: &Command) {
        let Command::Step(StepCommand::End(id, code) | StepCommand::EndMeasured(id, code, _)) =
            *command
        else {
            return;
        };
        let Some(step) = before.step(id) else { return };
        let Some(workers) = before.workers_of(id.job, step.attempt) else { return };
        let live = step.parts.iter().filter_map(|part| workers.of_step(step, part));
        let wrong = live.filter(|worker| worker.task.phase.live()).find(
            |&Worker { allocation, rank, .. }| {
                let epoch = Epoch {
                    incarnation: allocation.epoch.incarnation,
                    index: allocation.epoch.index,
                };
                let task = TaskKey { allocation: allocation.id.0, rank, epoch };
                let ran = self
                    .context
                    .steps
                    .get(&StepKey { task, session: format!("{:032x}", step.spec.session) });
                !ran.is_some_and(|ran| ran.ends_ms <= self.context.now_ms && ran.code <= code)
            },
        );
        let what = wrong.map(|part| {
            format!("{id:?} ended with {code} before its part on worker {} did", part.rank)
        });
        self.context.check(Invariant::StepsInside, what);
    }
}
