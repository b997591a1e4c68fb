//! Checks the rules of `docs/reference/health.md` after each log entry: the limits of the circuit breaker and of repairs,
//! and the test before a node returns to service. `world/health.rs` checks each run of the repair command.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    command::Command,
    model::NodeId,
    scheduler::{
        care::{Care, RepairStage},
        nodes::Duty,
    },
};

use crate::{checks::invariant::Invariant, report::coverage::Milestone, world::World};

/// The nodes that the health policy has affected.
#[derive(Debug, Default)]
pub(crate) struct Drained {
    /// The nodes that are out of service without an operator's request, and the true time at which each left.
    since_ms: BTreeMap<NodeId, u64>,
    repaired: BTreeSet<NodeId>,
}

impl Drained {
    /// Whether a node has ever been out of service for a repair or a test.
    pub(crate) fn was_repaired(&self, node: NodeId) -> bool {
        self.repaired.contains(&node)
    }

    /// Forgets the current incidents after a restore.
    pub(crate) fn go_back(&mut self) {
        self.since_ms.clear();
    }
}

impl World {
    pub(super) fn check_health(&mut self, before: &Cluster, command: &Command) {
        if !self.timing.has_repairs {
            return;
        }
        let World { control, context, drained, machines, .. } = self;
        let after = control.core.cluster();
        if let Some(node) = taken_over(command) {
            drained.since_ms.remove(&node);
        }
        let (policy, nodes) = (after.health_policy(), after.nodes().len());
        let was_tripped = before.breaker_tripped_ms().is_some();
        if after.breaker_tripped_ms().is_some() && !was_tripped {
            context.reach(Milestone::BreakerTripped);
        }
        let is_tripped = was_tripped && after.breaker_tripped_ms().is_some();
        for machine in machines {
            let id = machine.node;
            let (Some(old), Some(new)) = (before.nodes().get(id), after.nodes().get(id)) else {
                continue;
            };
            let stage = |cluster: &Cluster| cluster.repair_of(id).map(|repair| repair.stage);
            drained.repaired.extend(stage(after).map(|_| id));
            let is_automatic = new.reason.starts_with("check ") || new.reason == "the node is down";
            if old.duty == Duty::InService && new.duty != Duty::InService && is_automatic {
                context.reach(Milestone::NodeDrained);
                drained.since_ms.insert(id, context.now_ms);
                let count = drained.since_ms.len() as u32;
                let found = (is_tripped || count > policy.max_drained.of(nodes)).then(|| {
                    format!(
                        "checks have taken out {count} nodes, including {}; tripped: {is_tripped}",
                        new.name
                    )
                });
                context.check(Invariant::BreakerHolds, found);
            }
            match (stage(before), stage(after)) {
                (Some(RepairStage::Drained), Some(RepairStage::Repairing)) => {
                    let found = (is_tripped && drained.since_ms.contains_key(&id)).then(|| {
                        format!("{} is repaired although the breaker has tripped", new.name)
                    });
                    context.check(Invariant::BreakerHolds, found);
                    let count =
                        after.repairs().filter(|(_, one)| one.stage == RepairStage::Repairing);
                    let count = count.count() as u32;
                    let found = (count > policy.repair.max_nodes.of(nodes))
                        .then(|| format!("{count} nodes are in repair at once"));
                    context.check(Invariant::RepairsSafe, found);
                }
                (Some(RepairStage::Testing), Some(RepairStage::Drained)) => {
                    context.reach(Milestone::TestFailed);
                }
                (Some(_), None) if taken_over(command) != Some(id) && !policy.checks.is_empty() => {
                    context.reach(Milestone::TestPassed);
                    let defect = &machine.health.defect_ms;
                    let was_always_faulty = defect.contains(&context.now_ms)
                        && drained
                            .since_ms
                            .get(&id)
                            .is_some_and(|since_ms| defect.start < *since_ms);
                    let found = was_always_faulty
                        .then(|| format!("{} returned to service with its defect", new.name));
                    context.check(Invariant::RepairsSafe, found);
                }
                _ => {}
            }
            if new.duty == Duty::InService {
                drained.since_ms.remove(&id);
            }
        }
    }
}

/// The node for which an operator takes responsibility with this command.
fn taken_over(command: &Command) -> Option<NodeId> {
    match command {
        Command::CordonNode { node, .. }
        | Command::DrainNode { node, .. }
        | Command::UndrainNode(node)
        | Command::Care(Care::Repair { node, is_planned: false, .. } | Care::Test(node)) => {
            Some(*node)
        }
        _ => None,
    }
}
