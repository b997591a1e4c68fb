//! The counters and clocks of the replicated state.

use std::sync::Arc;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::JobId;
use crate::{
    cluster::restores::Restores,
    model::{AuditHead, Since},
    scheduler::{
        defaults::ClusterDefaults, guests::GuestTotals, jobs::Blame, nodes::LaunchFailure,
        power::Power, sites::SiteRules, timing::InForce,
    },
};

/// Counters and clocks; one row of the state hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// Rises at every restore from backup.
    pub incarnation: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// The state's clock, unix time.
    pub now_ms: u64,
    /// The cluster version, which every replica can read. Entries, snapshots, archive lines and the state hash are
    /// written in the format of this version, and what apply does may depend on it. It only rises.
    pub version: u32,
    /// How many allocations were ever evicted.
    pub evictions: u64,
    /// GPU-microseconds of the GPUs that were taken out of the fabric, in the order of [`crate::scheduler::accounting::Class::ALL`].
    pub retired_us: [u128; 4],
    /// The digest of all records that the archive was given. From version 2 on it is the sum of their
    /// [`crate::cluster::record_digest`]s, so that any part of the archive can be checked against it. In version 1 each record was
    /// hashed together with the digest before it.
    pub archive_digest: u128,
    /// The highest job id given so far.
    pub last_job: u64,
    pub(crate) last_filler: u64,
    pub(crate) last_allocation: u64,
    pub(crate) last_node: u32,
    /// The highest replica id given so far.
    pub last_replica: u64,
    /// The timing for all replicas. Until it is set, and always in version 1, each replica uses its own configuration.
    pub timing: Option<InForce>,
    pub(crate) last_queue: u64,
    pub(crate) last_reservation: u64,
    /// After a restore, jobs up to this ID may have a running attempt that is missing from the backup. It is 0 once all
    /// node leases from before the restore have expired.
    pub(crate) unsure_jobs: u64,
    /// The number and the hash of the last line of the audit. From version 2 on.
    pub audit: AuditHead,
    /// Jobs that failed on a node and then ran elsewhere, the last one at the end. From version 3 on.
    pub blames: Vec<Blame>,
    /// The progress of the job end hook, from version 3. Absent if no replica has ever had one.
    pub ends: Option<Ends>,
    pub(crate) last_lease: u64,
    /// The highest number of a billing record so far.
    pub last_billing: u64,
    /// Tasks that nodes could not launch since their last successful launch, oldest first.
    pub launch_failures: Since<4, Vec<LaunchFailure>>,
    /// The totals for the metrics.
    pub failures: Since<4, FailureCounts>,
    /// The operator's hook has received the billing records up to this number.
    pub events_delivered: Since<4, u64>,
    pub(crate) last_key: Since<4, u64>,
    pub(crate) witnesses_are_off: Since<4, bool>,
    pub(crate) restores: Since<5, Arc<Restores>>,
    /// The numbers of the newest [`crate::scheduler::jobs::Mail`], and of the last one that the leader has sent.
    pub mail: Since<5, Ends>,
    /// The random number in the identity of the batch store, or 0 until a gateway has adopted a store.
    pub batch_store: Since<6, u64>,
    pub(crate) guests: Since<6, GuestTotals>,
    /// The settings for sites.
    pub sites: Since<6, SiteRules>,
    /// The declared watts and the power limits.
    pub power: Since<6, Arc<Power>>,
    /// The last job and the time before the archive began to index finished jobs.
    pub unindexed: Since<8, (JobId, u64)>,
    /// The defaults for jobs and fillers.
    pub defaults: Since<7, ClusterDefaults>,
    /// Whether the cluster has ever had enough replicas to survive the loss of one.
    pub was_redundant: Since<7, bool>,
}

/// Job completions are numbered from 1, so that a new leader can tell for which of them the hook must still run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ends {
    /// The number of the newest end.
    pub last: u64,
    /// The program has been run for all ends up to this one.
    pub told: u64,
}

/// How many failures of each kind the cluster has had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureCounts {
    /// Jobs and array tasks that ended as failed.
    pub jobs: u64,
    /// Tasks of jobs that an agent could not launch.
    pub launches: u64,
    /// Attempts that missed their progress deadline.
    pub hangs: u64,
}
