//! Decides which tasks may share a GPU. Nothing limits a share's memory or contains its faults, so only the tasks of one
//! tenant share a GPU, and a hosted model shares it with no job. Tasks that already share a GPU are never separated.

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Cluster,
    model::Feature,
    scheduler::{
        index::Beside,
        jobs::{FillerSpec, JobSpec},
        nodes::{Allocation, GpuSlot, Node, Owner},
    },
};

/// A workload, as far as it matters to the others on its GPU.
#[derive(Clone, Copy, Debug)]
pub struct Sharer<'a> {
    tenant: &'a str,
    is_job: bool,
    is_hosted: bool,
}

impl<'a> Sharer<'a> {
    /// The task of a job.
    pub fn of_job(spec: &'a JobSpec) -> Self {
        Sharer { tenant: &spec.tenant, is_job: true, is_hosted: false }
    }

    /// An instance of a filler.
    pub fn of_filler(spec: &'a FillerSpec) -> Self {
        Sharer { tenant: &spec.tenant, is_job: false, is_hosted: spec.serving.serve.is_some() }
    }
}

/// A summary of any number of [`Sharer`]s, which the planner can copy and compare cheaply. The default is the empty set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sharers {
    tenants: Tenants,
    has_job: bool,
    has_hosted: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Tenants {
    #[default]
    None,
    /// The hash of the name. Apply compares the names, so a collision cannot mix two tenants.
    One([u8; 8]),
    Several,
}

impl Sharers {
    /// The empty set, which can join any other.
    pub const NONE: Sharers = Sharers { tenants: Tenants::None, has_job: false, has_hosted: false };

    /// The union of two sets.
    #[must_use]
    pub fn and(self, other: Sharers) -> Sharers {
        let tenants = match (self.tenants, other.tenants) {
            (Tenants::None, only) | (only, Tenants::None) => only,
            (own, others) if own == others => own,
            _ => Tenants::Several,
        };
        let has_job = self.has_job || other.has_job;
        Sharers { tenants, has_job, has_hosted: self.has_hosted || other.has_hosted }
    }

    /// Whether `new` may join these sharers.
    pub fn admit(self, new: Sharers) -> bool {
        let is_excluded = self.and(new).tenants == Tenants::Several
            || (self.has_job && new.has_hosted)
            || (self.has_hosted && new.has_job);
        new == Sharers::NONE || !is_excluded
    }
}

impl From<Sharer<'_>> for Sharers {
    fn from(one: Sharer<'_>) -> Sharers {
        let tenants = Tenants::One(xxh3_64(one.tenant.as_bytes()).to_le_bytes());
        Sharers { tenants, has_job: one.is_job, has_hosted: one.is_hosted }
    }
}

impl Cluster {
    /// How an allocation counts on a shared GPU.
    pub fn sharer<'a>(&self, allocation: &'a Allocation) -> Sharer<'a> {
        let filler = allocation.owner.filler().and_then(|id| self.fillers.get(id));
        Sharer {
            tenant: &allocation.tenant,
            is_job: matches!(allocation.owner, Owner::Gang { .. }),
            is_hosted: filler.is_some_and(|one| one.spec_of(allocation).serving.serve.is_some()),
        }
    }

    /// Whether a new share may use the same GPU as an allocation.
    pub fn may_share(&self, new: Sharer<'_>, allocation: &Allocation) -> bool {
        let other = self.sharer(allocation);
        let is_excluded = new.tenant != other.tenant
            || (new.is_job && other.is_hosted)
            || (new.is_hosted && other.is_job);
        !is_excluded || !self.has(Feature::SeparateShares)
    }

    /// The allocations that have a share of a GPU.
    pub fn sharing(&self, slot: &GpuSlot) -> impl Iterator<Item = &Allocation> {
        slot.sharers.iter().filter_map(|share| self.allocations.get(share.allocation))
    }

    /// The GPUs of [`Node::shared`], with their sharers.
    pub fn shared_gpus(&self, node: &Node) -> Vec<Beside> {
        let describe = |(gpu, room_milli): (u32, u32)| {
            let all = self.sharing(&node.gpus[gpu as usize]).map(|one| self.sharer(one).into());
            Beside { gpu, room_milli, sharers: all.fold(Sharers::NONE, Sharers::and) }
        };
        node.shared().map(describe).collect()
    }
}
