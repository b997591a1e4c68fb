//! Finds the leases that a preview affects, by comparing the state with a modified copy.

use rowen_state::{Cluster, commerce::market::Lease, model::LeaseId};

/// How a lease loses GPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseLoss {
    /// A job reclaims the whole spot lease.
    Ends,
    /// A job reclaims some nodes of a spot lease.
    Shrinks,
    /// Some of its nodes go out of service, and the buyer is credited.
    Degrades,
}

/// A lease that loses GPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseChange {
    /// The lease.
    pub id: LeaseId,
    /// How the lease loses the GPUs.
    pub loss: LeaseLoss,
    /// The number of GPUs that the lease loses.
    pub gpus: u32,
}

pub(super) fn lease_changes(before: &Cluster, after: &Cluster) -> Vec<LeaseChange> {
    let change = |is: &Lease| {
        let was = before.commerce().leases().get(is.id);
        let missing = is.missing_gpus().saturating_sub(was.map_or(0, Lease::missing_gpus));
        let (loss, gpus) = match was {
            None if is.is_recalled => (LeaseLoss::Shrinks, is.gpus),
            Some(was) if is.is_recalled && !was.is_recalled => (LeaseLoss::Ends, is.gpus),
            Some(was) if missing > 0 && was.phase.serves() => (LeaseLoss::Degrades, missing),
            _ => return None,
        };
        Some(LeaseChange { id: is.original(), loss, gpus })
    };
    after.commerce().leases().values().filter_map(change).collect()
}
