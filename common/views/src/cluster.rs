//! The control plane: its replicas, timing, backups and log replays.

use std::path::PathBuf;

use rowen_api::v1::{ClusterStatus, ReplicaStatus, SetTimingResponse};
use schemars::JsonSchema;
use serde::Serialize;

use crate::JobEventView;

/// The status of the control plane.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClusterView {
    /// The Rowen version of the replica that responded.
    pub version: String,
    /// The version of the state format, which every replica can read.
    pub cluster_version: u32,
    /// A counter that increases with each restore from a backup.
    pub incarnation: u64,
    /// The current Raft term.
    pub term: u64,
    /// The index of the last applied Raft log entry.
    pub applied_index: u64,
    /// The hexadecimal hash of the state at `applied_index`. It is the same on every replica.
    pub state_hash: String,
    /// The timing settings in effect.
    pub timing: TimingView,
    /// The latest log index at which a majority of replicas had the same state hash.
    pub checkpoint_index: Option<u64>,
    /// Whether Kubernetes keeps privileged pods away from Rowen's nodes. Null without `rowen-kube`, or if a follower responded.
    pub has_gpu_policy: Option<bool>,
    /// The members of the Raft group.
    pub replicas: Vec<ReplicaView>,
}

impl ClusterView {
    /// Converts the protocol message.
    pub fn new(status: &ClusterStatus) -> ClusterView {
        let newest = status.replicas.iter().filter_map(|replica| replica.matched).max();
        let were_asked = status.replicas.iter().any(|replica| replica.reads_version.is_some());
        ClusterView {
            version: status.version.clone(),
            cluster_version: status.cluster_version,
            incarnation: status.incarnation,
            term: status.term,
            applied_index: status.applied,
            state_hash: status.state_hash.clone(),
            checkpoint_index: status.checkpoint,
            timing: timing(status),
            has_gpu_policy: status.has_gpu_policy,
            replicas: status
                .replicas
                .iter()
                .map(|replica| ReplicaView {
                    id: replica.id,
                    addr: replica.addr.clone(),
                    role: role(replica),
                    down: were_asked && replica.reads_version.is_none(),
                    matched_index: replica.matched,
                    lag: newest.zip(replica.matched).map(|(newest, matched)| newest - matched),
                    reads_version: replica.reads_version,
                    pending: Some(replica.pending.clone()).filter(|change| !change.is_empty()),
                    round_trip_us: replica.health.map(|health| health.round_trip_us),
                    sync_us: replica.health.and_then(|health| health.sync_us),
                    clock_offset_ms: replica.health.and_then(|health| health.clock_offset_ms),
                })
                .collect(),
        }
    }
}

fn timing(status: &ClusterStatus) -> TimingView {
    let timing = status.timing.unwrap_or_default();
    TimingView {
        node_lease_ms: timing.node_lease_ms,
        heartbeat_ms: timing.heartbeat_ms,
        kill_ms: timing.kill_ms,
        drift_ppm: timing.drift_ppm,
        since_index: status.timing_since,
        settling: status.timing_settling,
        witnesses: status.witnesses,
        sites: status.sites,
        defaults: status.defaults,
    }
}

fn role(replica: &ReplicaStatus) -> &'static str {
    match (replica.leader, replica.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    }
}

/// The settings for detecting node failures.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TimingView {
    /// The heartbeat timeout: how long an agent may run tasks without confirmation from a leader.
    pub node_lease_ms: u64,
    /// The interval between heartbeats.
    pub heartbeat_ms: u64,
    /// The time allowed for processes to exit after SIGKILL.
    pub kill_ms: u64,
    /// The maximum clock drift between two machines, in parts per million.
    pub drift_ppm: u64,
    /// The log index at which the settings took effect, or 0 if they come from the leader's configuration.
    pub since_index: u64,
    /// Whether some agents may still use earlier settings. The earlier fencing delay then also applies.
    pub settling: bool,
    /// Whether nodes are assigned witnesses, which keep tasks running during a control plane outage.
    pub witnesses: bool,
    /// The settings for sites.
    pub sites: Option<rowen_api::v1::SiteSettings>,
    /// The defaults for jobs and fillers.
    pub defaults: Option<rowen_api::v1::ClusterDefaults>,
}

/// A member of the Raft group and its replication progress.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReplicaView {
    /// The replica's ID.
    pub id: u64,
    /// The replica's `host:port`.
    pub addr: String,
    /// One of `leader`, `voter` or `learner`.
    pub role: &'static str,
    /// Whether the replica did not respond. Its role is then the last one that is known.
    pub down: bool,
    /// The highest log index that is known to be on the replica's disk.
    pub matched_index: Option<u64>,
    /// The number of log entries that the replica is missing.
    pub lag: Option<u64>,
    /// The latest cluster version that the replica can read. Null if it did not respond.
    pub reads_version: Option<u32>,
    /// The membership change that has not finished: `joining` or `leaving`.
    pub pending: Option<String>,
    /// The round-trip time from the replica that responded, which is normally the leader.
    pub round_trip_us: Option<u64>,
    /// The median of the replica's last three log syncs, or the age of the current sync if that is longer.
    pub sync_us: Option<u64>,
    /// How far the replica's system clock is ahead of the clock of the replica that responded.
    pub clock_offset_ms: Option<i64>,
}

/// The result of initializing a replica's data directory.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SetUpView {
    /// The replica's ID.
    pub replica: u64,
    /// The data directory.
    pub data: PathBuf,
    /// The replica's `host:port`.
    pub addr: String,
}

/// The result of removing a replica or transferring leadership.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReplicaChangedView {
    /// The ID of the removed replica or of the next leader.
    pub replica: u64,
    /// The Raft log index at which the change was committed. Null for a leadership transfer.
    pub index: Option<u64>,
    /// The replica that has won the election after a transfer. Null for a removal, and while a transfer is pending.
    pub leader: Option<u64>,
}

/// The result of changing the timing settings.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TimingChangedView {
    /// The Raft log index at which the change was committed.
    pub index: u64,
    /// The heartbeat timeout: how long an agent may run tasks without confirmation from a leader.
    pub node_lease_ms: u64,
    /// The interval between heartbeats.
    pub heartbeat_ms: u64,
    /// The time allowed for processes to exit after SIGKILL.
    pub kill_ms: u64,
    /// The maximum clock drift between two machines, in parts per million.
    pub drift_ppm: u64,
    /// Whether nodes are assigned witnesses, which keep tasks running during a control plane outage.
    pub witnesses: bool,
    /// The settings for sites.
    pub sites: Option<rowen_api::v1::SiteSettings>,
    /// The defaults for jobs and fillers.
    pub defaults: Option<rowen_api::v1::ClusterDefaults>,
}

impl TimingChangedView {
    /// Converts the protocol message.
    pub fn new(response: &SetTimingResponse) -> TimingChangedView {
        let timing = response.timing.unwrap_or_default();
        TimingChangedView {
            index: response.index,
            witnesses: response.witnesses,
            sites: response.sites,
            defaults: response.defaults,
            node_lease_ms: timing.node_lease_ms,
            heartbeat_ms: timing.heartbeat_ms,
            kill_ms: timing.kill_ms,
            drift_ppm: timing.drift_ppm,
        }
    }
}

/// The result of confirming that the cluster from before a restore is stopped.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RestoreConfirmedView {
    /// The Raft log index at which the confirmation was committed.
    pub index: u64,
    /// The time for which the backup's jobs still wait. Null if the cluster is not waiting after a restore.
    pub wait_ms: Option<u64>,
    /// The nodes that have not reported yet, and have not been forgotten.
    pub awaited_nodes: Vec<String>,
}

impl From<rowen_api::v1::ConfirmRestoreResponse> for RestoreConfirmedView {
    fn from(done: rowen_api::v1::ConfirmRestoreResponse) -> Self {
        RestoreConfirmedView {
            index: done.index,
            wait_ms: done.wait_ms,
            awaited_nodes: done.awaited_nodes,
        }
    }
}

/// The result of setting the cluster's clock.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClockView {
    /// The Raft log index at which the change was committed.
    pub index: u64,
    /// How far the clock was advanced, or 0 if it was not behind. The clock never moves backward.
    pub by_ms: u64,
}

/// A backup file that was written and verified.
#[derive(Debug, Serialize, JsonSchema)]
pub struct BackupView {
    /// The path of the backup.
    pub file: PathBuf,
    /// The index of the last Raft log entry that the backup includes.
    pub index: u64,
    /// The hexadecimal hash of the state at that index.
    pub state_hash: String,
    /// The number of history records in the backup.
    pub archive_records: usize,
    /// The size of the file.
    pub bytes: usize,
    /// The hexadecimal XXH3-128 checksum that is stored at the end of the file.
    pub checksum: String,
    /// Whether the backup includes the replica's keys, encrypted.
    pub has_keys: bool,
    /// The replica's key files that a restore needs and the backup lacks.
    pub missing_keys: Vec<String>,
}

/// The result of replaying a replica's Raft log offline.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReplayView {
    /// The index of the last applied entry.
    pub index: u64,
    /// The index of the snapshot that the replay started from. Null if it started from an empty state.
    pub snapshot_index: Option<u64>,
    /// The number of entries that were applied after the snapshot.
    pub entries: u64,
    /// The index of the last entry that is known to be committed. The cluster may have discarded later entries.
    pub committed_index: Option<u64>,
    /// The index of the last entry in the log.
    pub last_index: Option<u64>,
    /// The hexadecimal hash of the state at `index`.
    pub state_hash: String,
    /// The cluster's time at `index`.
    pub unix_ms: u64,
    /// A counter that increases with each restore from a backup.
    pub incarnation: u64,
    /// The number of nodes in the state.
    pub nodes: usize,
    /// The number of jobs in the state.
    pub jobs: usize,
    /// The number of allocations in the state.
    pub allocations: usize,
    /// The invariants that are violated.
    pub violations: Vec<String>,
    /// A description of the damage at the end of the log, if there is any.
    pub damage: Option<String>,
    /// The event history of the selected job.
    pub story: Vec<JobEventView>,
    /// Which events may be missing from `story`, and why.
    pub story_lacks: Option<String>,
}
