//! An index of filler instances by status, so that work for one instance does not scan all instances of its filler.

use imbl::{OrdMap, OrdSet};

use crate::{
    Cluster,
    model::{AllocationId, FillerId},
    scheduler::{
        fillers::Filler,
        nodes::{Allocation, TaskPhase},
    },
};

impl Cluster {
    /// Changes the stop request or the guarantee of an allocation, and updates the index.
    pub(crate) fn change_allocation(
        &mut self,
        id: AllocationId,
        change: impl FnOnce(&mut Allocation),
    ) {
        let allocation = self.allocations.get_mut(id).expect("the caller looked it up");
        let listed = Listing::of(allocation);
        change(allocation);
        self.derived.instances.update(listed, Listing::of(allocation));
    }

    /// The number of a filler's instances that are stopping.
    pub(crate) fn count_leavers(&self, filler: FillerId) -> usize {
        self.derived.instances.leavers.get(&filler).copied().unwrap_or(0)
    }

    /// The stopping instances of a filler whose SIGTERM is due at `from_ms` or later.
    pub(crate) fn leavers_from(
        &self,
        filler: FillerId,
        from_ms: u64,
    ) -> impl Iterator<Item = &Allocation> {
        self.instances_with(filler, Status::Stopping, from_ms)
    }

    /// For each phase in which an instance can be ready, the ready instance that has been in that phase the longest.
    /// Stopping instances do not count. The result is complete only if all instances have the same spec.
    pub(crate) fn longest_ready<'a>(
        &'a self,
        filler: &'a Filler,
    ) -> impl Iterator<Item = &'a Allocation> {
        let running = self.instances_with(filler.id, Status::Running, 0).next();
        let ready =
            self.instances_with(filler.id, Status::Ready, 0).find(|one| filler.is_ready(one));
        running.filter(|one| filler.is_ready(one)).into_iter().chain(ready)
    }

    /// The instances of a filler that a queue's guarantee protects.
    pub(crate) fn guaranteed_instances(
        &self,
        filler: FillerId,
    ) -> impl Iterator<Item = &Allocation> {
        let all = (filler, AllocationId(0))..=(filler, AllocationId(u64::MAX));
        self.derived.instances.guaranteed.range(all).filter_map(|(_, id)| self.allocations.get(*id))
    }

    fn instances_with(
        &self,
        filler: FillerId,
        status: Status,
        from_ms: u64,
    ) -> impl Iterator<Item = &Allocation> {
        let first = (filler, status, from_ms, AllocationId(0));
        let last = (filler, status, u64::MAX, AllocationId(u64::MAX));
        let keys = self.derived.instances.by_status.range(first..=last);
        keys.filter_map(|(.., id)| self.allocations.get(*id))
    }
}

/// The index of the instances of all fillers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Instances {
    by_status: OrdSet<Key>,
    guaranteed: OrdSet<(FillerId, AllocationId)>,
    /// The number of stopping instances of each filler that has any.
    leavers: OrdMap<FillerId, usize>,
}

/// The time is when the instance entered its phase or, if it is stopping, when its SIGTERM is due.
type Key = (FillerId, Status, u64, AllocationId);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Running,
    Ready,
    Stopping,
}

/// The entries of one allocation in the index. The default is to have none.
#[derive(Clone, Copy, Default)]
pub(crate) struct Listing {
    by_status: Option<Key>,
    guaranteed: Option<(FillerId, AllocationId)>,
}

impl Listing {
    pub(crate) fn of(allocation: &Allocation) -> Listing {
        let (Some(filler), Some(task)) = (allocation.owner.filler(), allocation.tasks.first())
        else {
            return Listing::default();
        };
        let status = match (allocation.stop, task.phase) {
            (Some(stop), _) => {
                Some((Status::Stopping, stop.since_ms.saturating_add(stop.withdraw_ms)))
            }
            (None, _) if !allocation.are_peers_up() => None,
            (None, TaskPhase::Running) => Some((Status::Running, task.since_ms)),
            (None, TaskPhase::Ready) => Some((Status::Ready, task.since_ms)),
            (None, _) => None,
        };
        Listing {
            by_status: status.map(|(status, at_ms)| (filler, status, at_ms, allocation.id)),
            guaranteed: allocation.service.guaranteed.map(|_| (filler, allocation.id)),
        }
    }

    fn leaver_of(self) -> Option<FillerId> {
        self.by_status.filter(|key| key.1 == Status::Stopping).map(|key| key.0)
    }
}

impl Instances {
    pub(crate) fn of<'a>(allocations: impl Iterator<Item = &'a Allocation>) -> Instances {
        let mut index = Instances::default();
        allocations.for_each(|one| index.update(Listing::default(), Listing::of(one)));
        index
    }

    pub(crate) fn update(&mut self, old: Listing, new: Listing) {
        replace(&mut self.by_status, old.by_status, new.by_status);
        replace(&mut self.guaranteed, old.guaranteed, new.guaranteed);
        match (old.leaver_of(), new.leaver_of()) {
            (None, Some(filler)) => *self.leavers.entry(filler).or_default() += 1,
            (Some(filler), None) if self.leavers[&filler] == 1 => {
                self.leavers.remove(&filler);
            }
            (Some(filler), None) => self.leavers[&filler] -= 1,
            _ => {}
        }
    }
}

/// Replaces an optional member of a set with another.
pub(super) fn replace<T: Ord + Clone>(set: &mut OrdSet<T>, old: Option<T>, new: Option<T>) {
    if old != new {
        if let Some(old) = old {
            set.remove(&old);
        }
        set.extend(new);
    }
}
