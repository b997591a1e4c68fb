//! A replica's configuration and its validation. All defaults are defined here.

use std::path::PathBuf;

use tokio::runtime::Handle;

use crate::{ClusterId, OpenError, ReplicaId, archive::Retention};

/// No entry is larger, whatever the configuration says.
pub const MAX_ENTRY_BYTES: usize = 16 << 20;

/// How many entries of the log share a period of the archive, by default. The ticks of an idle
/// cluster fill a period in 46 days.
pub const ARCHIVE_PERIOD_ENTRIES: u64 = 4_000_000;
/// How many periods of the archive are kept, by default.
pub const ARCHIVE_RETAIN: u64 = 12;

/// How one replica is set up. Start from [`ReplicaConfig::new`].
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// The id of this replica. It is never given to another replica later, not even after this one
    /// is gone.
    pub id: ReplicaId,
    /// The cluster that the replica belongs to. It exchanges messages with replicas of this cluster
    /// only.
    pub cluster: ClusterId,
    /// Where everything is kept: `log/`, `snapshots/`, `archive/`, `blobs/` and a lock file.
    pub dir: PathBuf,
    /// How often a leader says that it is alive.
    pub heartbeat_ms: u64,
    /// The shortest time without a leader after which a replica stands for election.
    pub election_min_ms: u64,
    /// The longest such time. Each replica draws its own between the two.
    pub election_max_ms: u64,
    /// How long a snapshot may take to reach a peer and be installed there.
    pub snapshot_timeout_ms: u64,
    /// A snapshot is built after this many entries.
    pub snapshot_every: u64,
    /// How many entries are kept behind a snapshot, for peers that lag a little.
    pub keep_log: u64,
    /// How many entries behind the newest snapshot an offline replay reaches back: segments that
    /// the log no longer needs, and a snapshot before them, are kept that long. 0 keeps none.
    pub retain_entries: u64,
    /// How much of the disk those segments may take; the oldest go first.
    pub retain_bytes: u64,
    /// How many entries of the log share a period of the archive: a folder of its own.
    pub archive_period_entries: u64,
    /// How many periods of the archive are kept, the one being written included.
    pub archive_retain: u64,
    /// The size at which a segment of the log is full and the next one begins.
    pub segment_bytes: u64,
    /// How much of the newest log is kept in memory.
    pub cache_bytes: usize,
    /// The largest entry that may be proposed.
    pub max_entry_bytes: usize,
    /// How many bytes may be proposed and not yet answered. A proposal beyond that is refused with
    /// [`crate::ProposeError::Busy`].
    pub max_pending_bytes: usize,
    /// The operator asserts, for this start, that a damaged end of the log after a power cut is a
    /// write that was never acknowledged. It is then dropped. Without this, the replica refuses to
    /// start with such a log, unless its group can elect a leader without it (`recovering`).
    pub accept_torn_tail: bool,
    /// The runtime for the Raft protocol and its outgoing connections, such as that of a
    /// [`crate::task::Thread`]. By default, they share the runtime that opens the replica.
    pub runtime: Option<Handle>,
}

impl ReplicaConfig {
    /// What suits a replica on a local disk and network.
    pub fn new(id: ReplicaId, dir: impl Into<PathBuf>) -> ReplicaConfig {
        ReplicaConfig {
            id,
            cluster: ClusterId::default(),
            dir: dir.into(),
            heartbeat_ms: 50,
            election_min_ms: 200,
            election_max_ms: 400,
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

    pub(crate) fn raft(&self) -> Result<openraft::Config, OpenError> {
        openraft::Config {
            cluster_name: "rowen".into(),
            heartbeat_interval: self.heartbeat_ms,
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            install_snapshot_timeout: self.snapshot_timeout_ms,
            snapshot_policy: openraft::SnapshotPolicy::LogsSinceLast(self.snapshot_every),
            max_in_snapshot_log_to_keep: self.keep_log,
            // The core stops answering while this queue is full. The default of 1,024 batches is
            // too small for a follower that spends a second on one entry.
            state_machine_channel_size: Some(1 << 16),
            enable_pre_vote: Some(true),
            // A peer that dropped a torn tail comes back with less log than it had. Without this,
            // the leader would never send it anything again. `recovering` explains why it is safe.
            allow_log_reversion: Some(true),
            // A restarted leader must win a new election and may not resume its old term.
            // `Leadership::ready` relies on that: it takes an applied entry of the current term as
            // proof that all entries before that term are applied.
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
