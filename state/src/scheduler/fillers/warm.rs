//! Warm instances, which an autoscaled filler no longer needs, but keeps until other work wants their GPUs or watts.
//! Requires cluster version 7. `warm/selection.rs` selects them, and this module only answers questions about them.
//!
//! A warm instance serves requests, but has no value and is missing from its filler's [`Headcount`](crate::scheduler::fillers::Headcount).
//! Other work therefore gets the GPUs that it would get if the instance had stopped, one grace period later.

pub(crate) mod selection;

use imbl::OrdSet;
use serde::{Deserialize, Serialize};

use crate::{
    Cluster,
    model::AllocationId,
    scheduler::{
        fillers::{Autoscale, Filler, filler::read_instances},
        nodes::Allocation,
    },
};

/// A filler's warm instances. None of them is stopping or waits for a successor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WarmInstances {
    #[serde(deserialize_with = "read_instances")]
    pub(crate) ids: OrdSet<AllocationId>,
}

impl Filler {
    /// Whether the filler keeps the instances that it no longer needs. The cluster's default does not apply to a
    /// filler that scales to zero, or whose user has chosen the time after which its instances stop.
    pub fn keeps_warm(&self, view: &Cluster) -> bool {
        self.serve().and_then(|serve| serve.autoscale).is_some_and(|autoscale| {
            autoscale.keep_warm.unwrap_or(
                view.meta.defaults.keep_warm == Some(true)
                    && self.min_instances() > 0
                    && autoscale.idle_ms == Autoscale::USUAL_IDLE_MS,
            )
        })
    }

    /// The warm instances, oldest first.
    pub fn warm_instances(&self) -> &OrdSet<AllocationId> {
        &self.warm.ids
    }

    /// Whether an instance runs only because no other work wants its GPUs.
    pub fn is_kept_warm(&self, instance: &Allocation) -> bool {
        self.warm.ids.contains(&instance.id)
    }

    /// Whether an instance counts toward the number that the filler wants.
    pub fn needs(&self, instance: &Allocation) -> bool {
        instance.stays() && !self.is_kept_warm(instance)
    }

    /// The value per GPU-hour that is lost if an instance is evicted.
    pub fn instance_value_micros(&self, instance: &Allocation) -> u64 {
        if self.is_kept_warm(instance) { 0 } else { self.value_micros() }
    }
}
