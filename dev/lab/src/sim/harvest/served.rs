//! Accounts for the fillers' serving time and cost, for both Rowen and the baseline without a planner.

use crate::sim::{Pace, World};

/// An instance that must leave takes 5 s, within its notice. Everything else is quick.
pub(super) const PACE: Pace = Pace {
    launch_ms: 0,
    stop_ms: 5_000,
    resume_ms: 0,
    plan_ms: 10,
    tick_ms: 60_000,
    verify_every: 0,
};
/// What fillers did.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Served {
    pub(super) gpu_ms: u64,
    pub(super) evictions: u64,
}

/// How much longer jobs waited for their GPUs than without fillers, all together.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Waited {
    pub(super) jobs: u64,
    pub(super) ms: u64,
}

impl Served {
    pub(super) fn until_now(world: &World) -> Served {
        let evictions = world.cluster().meta().evictions;
        Served { gpu_ms: world.served_gpu_ms(), evictions }
    }

    pub(super) fn an_hour(self) -> f64 {
        self.evictions as f64 * 3_600_000.0 / self.gpu_ms.max(1) as f64
    }
}

pub(super) fn share(gpu_ms: u64, of_gpu_ms: u64) -> f64 {
    100.0 * gpu_ms as f64 / of_gpu_ms.max(1) as f64
}
