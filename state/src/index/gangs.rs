//! An index of the tasks of large gangs, so that work for one node or one report does not scan the whole gang.
//! Allocations with few tasks have no entry, because scanning them is cheaper than maintaining one.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{Allocation, AllocationId, Cluster, NodeId};

/// The largest allocation that is scanned instead of indexed. It is small, so that simulations exercise the index.
const SCANNED_TASKS: usize = 2;

impl Cluster {
    /// The ranks of an allocation's tasks on a node, in ascending order, including tasks that have ended.
    pub fn ranks_on(&self, allocation: &Allocation, node: NodeId) -> impl Iterator<Item = usize> {
        let indexed = self.derived.gangs.get(allocation).map(|gang| {
            let first = gang.ranks.partition_point(|(other, _)| *other < node);
            let here = gang.ranks[first..].iter().take_while(move |(other, _)| *other == node);
            here.map(|(_, rank)| *rank as usize)
        });
        let scanned = 0..if indexed.is_some() { 0 } else { allocation.tasks.len() };
        let scanned = scanned.filter(move |rank| allocation.tasks[*rank].node == node);
        indexed.into_iter().flatten().chain(scanned)
    }
}

/// The indexes of all large gangs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gangs(OrdMap<AllocationId, Gang>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Gang {
    /// The node and rank of every task, sorted.
    ranks: Arc<[(NodeId, u32)]>,
}

impl Gangs {
    pub(crate) fn of<'a>(allocations: impl Iterator<Item = &'a Allocation>) -> Gangs {
        let mut gangs = Gangs::default();
        allocations.for_each(|allocation| gangs.add(allocation));
        gangs
    }

    pub(crate) fn add(&mut self, allocation: &Allocation) {
        if allocation.tasks.len() > SCANNED_TASKS {
            let mut ranks: Vec<_> =
                allocation.tasks.iter().map(|task| task.node).zip(0..).collect();
            ranks.sort_unstable();
            self.0.insert(allocation.id, Gang { ranks: ranks.into() });
        }
    }

    pub(crate) fn remove(&mut self, allocation: &Allocation) {
        if allocation.tasks.len() > SCANNED_TASKS {
            self.0.remove(&allocation.id);
        }
    }

    fn get(&self, allocation: &Allocation) -> Option<&Gang> {
        (allocation.tasks.len() > SCANNED_TASKS).then(|| self.0.get(&allocation.id)).flatten()
    }
}
