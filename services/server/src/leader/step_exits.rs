//! Collects the exit codes of a step's workers, so that one log entry records the end of the whole step.
//!
//! Agents repeat their reports until the step has ended, so a new leader needs nothing from the previous one.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    command::Command,
    model::{AllocationId, NodeId},
    scheduler::steps::{StepCommand, StepId, StepPart, StepUsage},
};

use crate::convert;

/// The exit code that counts for a worker whose task ended before it reported the step's exit.
const KILLED: i32 = 137;
/// A proposal that has not taken effect after this long is repeated.
const RETRY_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct StepExits {
    steps: BTreeMap<StepId, Exits>,
    pruned_ms: u64,
}

#[derive(Debug, Default)]
struct Exits {
    by_rank: BTreeMap<u32, i32>,
    /// The usage of the workers in `by_rank`.
    usage: StepUsage,
    /// The number of leading parts of the step that are known to have ended.
    ended: usize,
    retry_at_ms: u64,
}

impl StepExits {
    /// Records a report from `node`. Returns the command to propose if the step has now ended everywhere.
    pub(crate) fn report(
        &mut self,
        view: &Cluster,
        node: NodeId,
        exit: &v1::StepExit,
        now_ms: u64,
    ) -> Option<Command> {
        if now_ms >= self.pruned_ms + RETRY_MS {
            self.pruned_ms = now_ms;
            self.steps.retain(|id, _| view.step(*id).is_some());
        }
        let allocation = view.allocations().get(AllocationId(exit.allocation))?;
        let session = convert::session_from_proto(&exit.session)?;
        let (step, own) = view
            .steps_on(allocation, exit.rank)
            .find(|(step, part)| step.spec.session == session && part.node == node)?;
        let workers = view.workers_of(step.id.job, step.attempt)?;
        let exits = self.steps.entry(step.id).or_default();
        if exits.by_rank.insert(own.rank, exit.exit_code).is_none()
            && let Some(part) = &exit.usage
        {
            exits.usage = exits.usage.and(convert::step_usage_from_proto(own.rank, part));
        }
        let code_of = |part: &StepPart| {
            let is_gone = !workers.is_live(step, part) || planted(Bug::StepEndsEarly);
            exits.by_rank.get(&part.rank).copied().or(is_gone.then_some(KILLED))
        };
        exits.ended += step.parts[exits.ended..].iter().map_while(code_of).count();
        (exits.ended == step.parts.len() && now_ms >= exits.retry_at_ms).then(|| {
            let code = step.parts.iter().filter_map(code_of).fold(0, i32::max);
            exits.retry_at_ms = now_ms + RETRY_MS;
            Command::Step(if exits.usage.tasks > 0 {
                StepCommand::EndMeasured(step.id, code, Box::new(exits.usage))
            } else {
                StepCommand::End(step.id, code)
            })
        })
    }
}
