//! Checks the leader's decisions about nodes that have witnesses against what happened on the machines.

use rowen_state::{
    Cluster,
    command::Command,
    model::{AllocationId, NodeId},
    scheduler::{
        nodes::{Node, NodeChange},
        restored::{RestoreCommand, RestoreWait},
    },
};

use crate::{
    checks::invariant::Invariant,
    world::{World, machine::Machine},
};

/// Tolerance for the conversion between a machine's clock and true time.
const ROUNDING_MS: u64 = 5;

impl World {
    /// Checks a command that was accepted in the state `before`.
    pub(crate) fn check_witnesses(&mut self, before: &Cluster, command: &Command) {
        let found = match command {
            Command::NodeLost { node, .. } => {
                before.nodes().get(*node).and_then(|node| self.lost_too_early(before, node))
            }
            Command::Nodes(changes) => changes.iter().find_map(|change| {
                let NodeChange::Lost(node, came) = *change else { return None };
                let node = before.nodes().get(node).filter(|node| node.came == came)?;
                self.lost_too_early(before, node)
            }),
            Command::SettleTiming { .. } if RestoreWait::is_pending(before) => {
                self.stray(before, |_| true)
            }
            Command::Restore(RestoreCommand::Release(sites)) if RestoreWait::is_pending(before) => {
                let site = |node| before.failure_domain(node, "site");
                self.stray(before, |node| sites.iter().any(|one| site(node) == Some(one)))
            }
            _ => return,
        };
        self.context.check(Invariant::Witnessed, found);
    }

    fn lost_too_early(&self, before: &Cluster, node: &Node) -> Option<String> {
        (node.witnessing.may_extend() && !node.is_firm()).then_some(())?;
        let owners = node.owners().into_iter().filter_map(|id| before.allocations().get(id));
        // An allocation that was never launched may have been bound after the leader's decision.
        let launched = owners
            .filter(|owner| owner.tasks.iter().any(|task| task.node == node.id && task.phase.up()));
        let notice_ms = launched
            .map(|owner| owner.service.failure_notice_ms.unwrap_or(owner.notice_ms))
            .max()?;
        let machine = self.machine_of(node.id);
        let (granted_ms, expires_ms) = machine.expiries_ms()?;
        if self.context.now_ms < expires_ms + notice_ms {
            return Some(format!(
                "{} is lost before its extended lease and grace period have ended",
                node.name
            ));
        }
        let has_testified =
            |id| self.machine_of(id).record.testified_ms + ROUNDING_MS >= granted_ms;
        let lacking = node.witnessing.sets().find(|set| {
            let count = set.witnesses.iter().filter(|one| has_testified(one.node)).count();
            count == 0 || count < set.witnesses.len().div_ceil(2)
        });
        lacking.map(|set| {
            format!("{} is lost without enough testimony from its set #{}", node.name, set.index)
        })
    }

    /// Finds a task from before a restore that still has a valid node lease but is unknown to the restored cluster.
    fn stray(&self, before: &Cluster, matters: impl Fn(NodeId) -> bool) -> Option<String> {
        let has_lease =
            |one: &&Machine| one.expiries_ms().is_some_and(|(_, ms)| ms > self.context.now_ms);
        self.machines.iter().filter(|one| matters(one.node)).filter(has_lease).find_map(|machine| {
            let key = machine.undisturbed().find(|key| {
                let known = before.allocations().get(AllocationId(key.allocation));
                key.epoch.incarnation < before.meta().incarnation
                    && known.is_none_or(|known| known.epoch.incarnation != key.epoch.incarnation)
            })?;
            Some(format!("the restored jobs may start while {key:?} runs on m{}", machine.at))
        })
    }

    pub(crate) fn machine_of(&self, node: NodeId) -> &Machine {
        self.machines.iter().find(|machine| machine.node == node).expect("the fabric never changes")
    }
}
