//! A replica's configuration and its validation. All defaults are defined here.

use std::{path::PathBuf, time::Duration};

use tokio::runtime::Handle;

use crate::{ClusterId, OpenError, ReplicaId, archive::Retention};

/// The upper limit for [`ReplicaConfig::max_entry_bytes`].
pub const MAX_ENTRY_BYTES: usize = 16 << 20;

/// The default number of log entries in an archive period. The ticks of an idle cluster fill a period in 46 days.
pub const ARCHIVE_PERIOD_ENTRIES: u64 = 4_000_000;
/// The default number of archive periods to keep.
pub const ARCHIVE_RETAIN: u64 = 12;

/// The default of [`ReplicaConfig::heartbeat_ms`].
pub const HEARTBEAT_MS: u64 = 100;
/// The default of [`ReplicaConfig::election_max_ms`].
pub const ELECTION_TIMEOUT_MS: u64 = 1_000;

/// The configuration of one replica. [`ReplicaConfig::new`] provides the defaults.
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// This replica's ID. It must never be reused, even after the replica is removed.
    pub id: ReplicaId,
    /// The replica's cluster. The replica exchanges messages only with replicas of the same cluster.
    pub cluster: ClusterId,
    /// The data directory, which contains `log/`, `snapshots/`, `archive/`, `blobs/` and a lock file.
    pub dir: PathBuf,
    /// The interval between the leader's heartbeats.
    pub heartbeat_ms: u64,
    /// The shortest time that a replica waits after the leader's lease has expired, before it starts an election.
    pub election_min_ms: u64,
    /// The election timeout. It is both the leader's lease and the longest of those random waits.
    pub election_max_ms: u64,
    /// The time limit for sending a snapshot to a peer and installing it there.
    pub snapshot_timeout_ms: u64,
    /// The number of entries between snapshots.
    pub snapshot_every: u64,
    /// The number of entries to keep in the log before a snapshot, so that slightly lagging peers do not need the
    /// snapshot.
    pub keep_log: u64,
    /// The number of entries before the newest snapshot that remain available for offline replay. Purged segments in
    /// this range are retained, along with a snapshot that precedes them. 0 retains nothing.
    pub retain_entries: u64,
    /// The maximum total size of the retained segments. The oldest are removed first.
    pub retain_bytes: u64,
    /// The number of log entries in an archive period. Each period has its own directory.
    pub archive_period_entries: u64,
    /// The number of archive periods to keep, including the newest.
    pub archive_retain: u64,
    /// The size at which the log starts a new segment.
    pub segment_bytes: u64,
    /// The size of the in-memory cache of the newest entries.
    pub cache_bytes: usize,
    /// The maximum size of a proposed entry.
    pub max_entry_bytes: usize,
    /// The maximum total size of pending proposals. A proposal that exceeds this limit is rejected with
    /// [`crate::ProposeError::Busy`].
    pub max_pending_bytes: usize,
    /// The operator's confirmation, for this start only, that a corrupt log tail after a power failure was never
    /// acknowledged and can be discarded. Without it, the replica refuses to start with such a log, unless the group
    /// can elect a leader without this replica (see `recovering`).
    pub accept_torn_tail: bool,
    /// The runtime for the Raft protocol and its outgoing connections, such as that of a
    /// [`crate::task::Thread`]. By default, they share the runtime that opens the replica.
    pub runtime: Option<Handle>,
}

impl ReplicaConfig {
    /// Returns defaults that tolerate replicas in different regions and a busy machine.
    pub fn new(id: ReplicaId, dir: impl Into<PathBuf>) -> ReplicaConfig {
        ReplicaConfig {
            id,
            cluster: ClusterId::default(),
            dir: dir.into(),
            heartbeat_ms: HEARTBEAT_MS,
            election_min_ms: ELECTION_TIMEOUT_MS / 2,
            election_max_ms: ELECTION_TIMEOUT_MS,
            snapshot_timeout_ms: 120_000,
            snapshot_every: 20_000,
            keep_log: 5_000,
            retain_entries: 200_000,
            retain_bytes: 1 << 30,
            archive_period_entries: ARCHIVE_PERIOD_ENTRIES,
            archive_retain: ARCHIVE_RETAIN,
            segment_bytes: 16 << 20,
            cache_bytes: 32 << 20,
            max_entry_bytes: 4 << 20,
            max_pending_bytes: 64 << 20,
            accept_torn_tail: false,
            runtime: None,
        }
    }

    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let refuse = |field, fix: String| Err(OpenError::Config { field, fix });
        if self.max_entry_bytes == 0 || self.max_entry_bytes > MAX_ENTRY_BYTES {
            return refuse("max_entry_bytes", format!("use 1 to {MAX_ENTRY_BYTES}"));
        }
        if self.max_pending_bytes < self.max_entry_bytes + 1024
            || u32::try_from(self.max_pending_bytes).is_err()
        {
            let least = self.max_entry_bytes + 1024;
            return refuse("max_pending_bytes", format!("use {least} to {}", u32::MAX));
        }
        if self.segment_bytes < 4096 {
            return refuse("segment_bytes", "use at least 4096".into());
        }
        let zero = |field| refuse(field, "use at least 1".into());
        if self.heartbeat_ms == 0 {
            return zero("heartbeat_ms");
        }
        if self.archive_period_entries == 0 {
            return zero("archive_period_entries");
        }
        if self.archive_retain == 0 {
            return zero("archive_retain");
        }
        if self.snapshot_every == 0 {
            return refuse("snapshot_every", "use at least 1".into());
        }
        Ok(())
    }

    pub(crate) fn retention(&self) -> Retention {
        Retention { period_entries: self.archive_period_entries, periods: self.archive_retain }
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }

    pub(crate) fn raft(&self) -> Result<openraft::Config, OpenError> {
        openraft::Config {
            cluster_name: "rowen".into(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            install_snapshot_timeout: self.snapshot_timeout_ms,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep_log,
            // The core stops responding while this queue is full. The default of 1,024 batches is too small for a
            // follower that spends a second on one entry.
            state_machine_channel_size: Some(1 << 16),
            enable_pre_vote: Some(true),
            // A peer that discarded a torn tail returns with a shorter log. Without this setting, the leader would
            // never replicate to that peer again. `recovering` explains why this is safe.
            allow_log_reversion: Some(true),
            // A restarted leader must win a new election instead of resuming its old term. `Leadership::ready` relies
            // on this: it treats an applied entry of the current term as proof that all entries of earlier terms are
            // applied.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        }
        .validate()
        .map_err(|error| OpenError::Config {
            field: "heartbeat_ms, election_min_ms, election_max_ms",
            fix: error.to_string(),
        })
    }
}
