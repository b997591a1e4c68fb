//! An index of the tasks of large gangs, so that work for one node or one report does not scan the whole gang.
//! Allocations with few tasks have no entry, because scanning them is cheaper than maintaining one.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{
    Cluster,
    model::{AllocationId, NodeId},
    scheduler::{
        index::instances::Listing,
        nodes::{Allocation, Task, TaskPhase},
    },
};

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

    /// An allocation's tasks on a node, including tasks that have ended.
    pub fn tasks_at<'a>(
        &'a self,
        allocation: &'a Allocation,
        node: NodeId,
    ) -> impl Iterator<Item = &'a Task> {
        self.ranks_on(allocation, node).map(|rank| &allocation.tasks[rank])
    }

    /// Summarizes the phases of an allocation's tasks.
    pub(crate) fn tally(&self, allocation: &Allocation) -> Tally {
        self.derived.gangs.get(allocation).map_or_else(|| Tally::of(allocation), |gang| gang.tally)
    }

    /// Changes the phase or the usage of a live task, and updates the indexes.
    pub(crate) fn change_task(
        &mut self,
        id: AllocationId,
        rank: usize,
        change: impl FnOnce(&mut Task),
    ) {
        let allocation = self.allocations.get_mut(id).expect("the caller looked it up");
        let listed = Listing::of(allocation);
        let mut gang = self.derived.gangs.get_mut(allocation);
        let task = &mut allocation.tasks[rank];
        gang.iter_mut().for_each(|gang| gang.tally.remove(task));
        change(task);
        gang.iter_mut().for_each(|gang| gang.tally.add(rank, task));
        self.derived.instances.update(listed, Listing::of(allocation));
    }
}

/// A summary of the phases of an allocation's tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// The number of tasks that have not been reported yet.
    pub(crate) bound: u32,
    /// The number of tasks that have not ended.
    pub(crate) live: u32,
    /// The number of tasks with idle GPUs.
    pub(crate) idle: u32,
    /// The lowest rank that exited with an error.
    pub(crate) failed: Option<usize>,
    /// The lowest rank that was lost.
    pub(crate) lost: Option<usize>,
}

impl Tally {
    fn of(allocation: &Allocation) -> Tally {
        let mut tally = Tally::default();
        allocation.tasks.iter().enumerate().for_each(|(rank, task)| tally.add(rank, task));
        tally
    }

    fn add(&mut self, rank: usize, task: &Task) {
        self.bound += u32::from(task.phase == TaskPhase::Bound);
        self.live += u32::from(task.phase.live());
        self.idle += u32::from(!task.idle_gpus().is_empty());
        let lowest = match task.phase {
            TaskPhase::Exited { code } if code != 0 => &mut self.failed,
            TaskPhase::Lost => &mut self.lost,
            _ => return,
        };
        *lowest = Some(lowest.map_or(rank, |lowest| lowest.min(rank)));
    }

    /// Only a live task can change, so the lowest ranks stay valid.
    fn remove(&mut self, task: &Task) {
        self.bound -= u32::from(task.phase == TaskPhase::Bound);
        self.live -= u32::from(task.phase.live());
        self.idle -= u32::from(!task.idle_gpus().is_empty());
    }
}

/// The indexes of all large gangs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gangs(OrdMap<AllocationId, Gang>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Gang {
    /// The node and rank of every task, sorted.
    ranks: Arc<[(NodeId, u32)]>,
    tally: Tally,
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
            self.0
                .insert(allocation.id, Gang { ranks: ranks.into(), tally: Tally::of(allocation) });
        }
    }

    pub(crate) fn remove(&mut self, allocation: &Allocation) {
        if allocation.tasks.len() > SCANNED_TASKS {
            self.0.remove(&allocation.id);
        }
    }

    fn get_mut(&mut self, allocation: &Allocation) -> Option<&mut Gang> {
        (allocation.tasks.len() > SCANNED_TASKS).then(|| self.0.get_mut(&allocation.id)).flatten()
    }

    fn get(&self, allocation: &Allocation) -> Option<&Gang> {
        (allocation.tasks.len() > SCANNED_TASKS).then(|| self.0.get(&allocation.id)).flatten()
    }
}
