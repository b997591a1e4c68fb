//! What the state remembers about its restores from backups.

use std::collections::BTreeSet;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{AllocationId, BuyerId, NodeId, Since},
    scheduler::restored::RestoreWait,
};

/// The restores that a cluster has gone through, and the work that the last restore has left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restores {
    /// Oldest first.
    pub(crate) all: Vec<Restore>,
    /// Whether `hand_over` and `hand_back` wait until an operator opens the market.
    pub(crate) holds_lease_hooks: bool,
    /// Nodes that were for sale and ran a gang. They were not leased after the backup if that gang is still running.
    pub(crate) unverified: Vec<NodeId>,
    pub(crate) waivers: Waivers,
    pub(crate) wait: Since<7, RestoreWait>,
}

/// The conditions that still make capacity free after a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waivers {
    /// The time of the restore, until the cluster clock has reached it.
    pub(crate) gap_end_ms: Option<u64>,
    /// Buyers with a lease whose tokens were revoked and have not been replaced.
    pub(crate) tokenless: BTreeSet<BuyerId>,
    /// Buyers with a job for leased nodes that waits because of the restore.
    pub(crate) fenced: BTreeSet<BuyerId>,
    /// Attempts from the backup that are billed by the GPU-hour, until all of their agents have connected.
    pub(crate) unconfirmed: Vec<AllocationId>,
}

/// One restore from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restore {
    /// The log index of the backup.
    pub(crate) index: u64,
    /// The time for which identifiers were skipped.
    pub(crate) age_s: u64,
    /// The highest job ID in the backup.
    pub(crate) last_job: u64,
    pub(crate) skipped_jobs: u64,
}
