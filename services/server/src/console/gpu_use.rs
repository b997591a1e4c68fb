//! Classifies GPUs by what they are used for.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    model::{AllocationId, GpuMask, NodeId},
    scheduler::{
        accounting::Class,
        nodes::{Liveness, Node},
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    Training,
    Held,
    Fillers,
    Leased,
    Idle,
    Down,
    /// On a guest between two visits.
    Absent,
}

impl Use {
    pub(crate) fn as_str(self) -> &'static str {
        ["training", "held", "fillers", "leased", "idle", "down", "absent"][self as usize]
    }
}

/// Looks up each allocation only once, because a summary visits every GPU of the cluster.
pub(crate) struct Classifier<'v> {
    view: &'v Cluster,
    /// The idle GPUs of each allocation that was looked up. Nodes without idle GPUs are omitted.
    idle: BTreeMap<AllocationId, BTreeMap<NodeId, GpuMask>>,
}

impl<'v> Classifier<'v> {
    pub(crate) fn new(view: &'v Cluster) -> Self {
        Classifier { view, idle: BTreeMap::new() }
    }

    pub(crate) fn uses<'a>(
        &'a mut self,
        node: &'a Node,
    ) -> impl Iterator<Item = Use> + use<'a, 'v> {
        // The buyer's tasks keep their GPUs when a leased node is lost.
        let has_no_agent =
            self.view.commerce().lease_on(node).is_some_and(|lease| lease.removes_agent);
        let is_dead_lease = node.sold.is_some() && node.liveness != Liveness::Up && !has_no_agent;
        (0..).zip(&node.gpus).map(move |(ordinal, slot)| {
            let has = |class: Class| slot.meter.split_milli[class as usize] > 0;
            match () {
                () if node.is_absent() => Use::Absent,
                () if is_dead_lease || (has(Class::Down) && slot.is_unowned()) => Use::Down,
                () if node.sold.is_some() => Use::Leased,
                () if slot
                    .owner
                    .is_some_and(|id| has(Class::Gang) && self.is_idle(id, node, ordinal)) =>
                {
                    Use::Held
                }
                () if has(Class::Gang) => Use::Training,
                () if has(Class::Filler) => Use::Fillers,
                () if slot.held.is_some() => Use::Held,
                () if node.in_service() => Use::Idle,
                () => Use::Down,
            }
        })
    }

    fn is_idle(&mut self, id: AllocationId, node: &Node, ordinal: u32) -> bool {
        let idle = self.idle.entry(id).or_insert_with(|| {
            let tasks = self.view.allocations().get(id).into_iter().flat_map(|own| &own.tasks);
            let mut idle = BTreeMap::new();
            for task in tasks.filter(|task| task.idle_gpus() != GpuMask::NONE) {
                let gpus = idle.entry(task.node).or_insert(GpuMask::NONE);
                *gpus = gpus.or(task.idle_gpus());
            }
            idle
        });
        idle.get(&node.id).is_some_and(|gpus| gpus.contains(ordinal))
    }

    pub(crate) fn count(&mut self, nodes: impl Iterator<Item = &'v Node>) -> v1::GpuUse {
        let nodes = nodes.filter(|node| !node.is_absent());
        let mut counts = [0; 6];
        for node in nodes {
            self.uses(node).for_each(|one| counts[one as usize] += 1);
        }
        let [training, held, fillers, leased, idle, down] = counts;
        v1::GpuUse { training, held, fillers, leased, idle, down }
    }
}
