//! Lower bounds on the cost of evictions for each node and domain.
//!
//! The bounds let the search for the cheapest victims inspect the fillers of only a few nodes. They are computed from
//! the view's dense per-node rows, so the actual cost may be higher.

use rowen_state::scheduler::index::{Evictable, Rooms};
use rowen_topology::{FlatIndex, Level, NodePos};

use super::{
    counts::Counts,
    occupant::{EVICTION_MICROS, HOUR_MS},
};

/// The fixed loss of an eviction for each GPU, by the number of GPUs of the instance. A division for each node would take as
/// long as everything else here.
const FIXED_LOSS_PER_GPU: [u64; 65] = {
    let mut own = [0; 65];
    let mut gpus = 1;
    while gpus < own.len() {
        own[gpus] = EVICTION_MICROS as u64 / gpus as u64;
        gpus += 1;
    }
    own
};

/// A lower bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CostBound {
    /// The cost of freeing one GPU, in micro-dollars.
    pub(crate) loss_per_gpu: u64,
    pub(crate) notice_ms: u64,
}

impl CostBound {
    /// For a node on which nothing can be evicted.
    const NONE: CostBound = CostBound { loss_per_gpu: u64::MAX, notice_ms: u64::MAX };

    /// The cost of a hypothetical instance that combines the cheapest properties of all instances on the node: the
    /// lowest value, the shortest warm-up and grace period, the latest start and the most GPUs.
    fn of(evictable: &Evictable, now_ms: u64) -> CostBound {
        if evictable.largest == 0 {
            return CostBound::NONE;
        }
        let own = FIXED_LOSS_PER_GPU[evictable.largest as usize];
        let loss_per_gpu = earned_per_gpu(evictable, now_ms).saturating_add(own);
        CostBound { loss_per_gpu, notice_ms: evictable.notice_ms }
    }

    fn least(self, other: CostBound) -> CostBound {
        CostBound {
            loss_per_gpu: self.loss_per_gpu.min(other.loss_per_gpu),
            notice_ms: self.notice_ms.min(other.notice_ms),
        }
    }
}

/// The exact cost of evicting a node's only instance.
pub(crate) fn loss_of_only(evictable: &Evictable, now_ms: u64) -> u128 {
    let gpus = u128::from(evictable.largest);
    EVICTION_MICROS + gpus * u128::from(earned_per_gpu(evictable, now_ms))
}

/// The cost that [`super::occupant`] computes, without the fixed cost of an eviction.
fn earned_per_gpu(evictable: &Evictable, now_ms: u64) -> u64 {
    let age_ms = now_ms.saturating_sub(evictable.bound_ms);
    let lost_ms = evictable.warm_up_ms.min(age_ms) + evictable.notice_ms;
    match evictable.value_micros.checked_mul(lost_ms) {
        Some(product) => product / HOUR_MS as u64, // Division by a constant is fast.
        None => {
            let product = u128::from(evictable.value_micros) * u128::from(lost_ms);
            u64::try_from(product / HOUR_MS).unwrap_or(u64::MAX)
        }
    }
}

/// The bound of each node, by position.
#[derive(Debug)]
pub(crate) struct CostBounds(Vec<CostBound>);

impl CostBounds {
    /// Evictions never make the remaining instances cheaper, so the bounds are valid for a whole cycle.
    pub(crate) fn new(rooms: &Rooms, now_ms: u64) -> CostBounds {
        let mut bounds = Vec::with_capacity(rooms.machines().len());
        for run in rooms.evictables() {
            bounds.extend(run.iter().map(|one| CostBound::of(one, now_ms)));
        }
        CostBounds(bounds)
    }

    pub(crate) fn at(&self, pos: NodePos) -> CostBound {
        self.0[pos.0 as usize]
    }

    /// The bound of each domain of a level, by ordinal. Only nodes that hold a worker count.
    pub(crate) fn of_level(
        &self,
        index: &FlatIndex,
        counts: &Counts,
        level: Level,
    ) -> impl Iterator<Item = CostBound> {
        let bound = |(workers, bound): (&u16, &CostBound)| {
            if *workers > 0 { *bound } else { CostBound::NONE }
        };
        let mut nodes = counts.nodes().iter().zip(&self.0).map(bound);
        let sizes = index.domains(level).iter().map(|one| one.nodes.len());
        sizes.map(move |size| nodes.by_ref().take(size).fold(CostBound::NONE, CostBound::least))
    }

    /// The bound of each node, by position.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = CostBound> {
        self.0.iter().copied()
    }
}
