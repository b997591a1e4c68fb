//! This crate's public error types.

use crate::{ArchiveError, Member, SnapshotError, WalError};

/// Why a replica does not start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A setting cannot work.
    #[error("{field}: {fix}")]
    Config {
        /// Which.
        field: &'static str,
        /// What to set.
        fix: String,
    },
    /// Another process has the folder.
    #[error("{dir} is in use by another process; stop that process, or choose another directory")]
    Locked {
        /// Which folder.
        dir: String,
    },
    /// The folder is in quarantine: its state differed from that of the majority of replicas.
    #[error("{dir} is quarantined: {why}")]
    Quarantined {
        /// Which folder.
        dir: String,
        /// The reason that was given when it was put in quarantine.
        why: String,
    },
    /// The log cannot be used.
    #[error(transparent)]
    Log(#[from] WalError),
    /// The newest snapshot cannot be used.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The archive cannot be used.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// openraft refused what it found.
    #[error("raft: {0}")]
    Raft(String),
}

/// Why something asked of the group was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftError {
    /// The group has members and a log already.
    #[error("the Raft group is already initialized")]
    AlreadyInitialized,
    /// The list of members cannot be used.
    #[error("members: {0}")]
    Members(String),
    /// Another replica leads.
    #[error("not the leader{}", leader_hint(.leader.as_ref()))]
    NotLeader {
        /// The leader, where it is known.
        leader: Option<Member>,
    },
    /// This replica stopped.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}

/// Why an entry was not committed, or a read cannot be answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Another replica leads. Nothing was written, unless `leader` is `None`: leadership may then
    /// have been lost after the entry was written, and the outcome is unknown.
    #[error("not the leader{}", leader_hint(.leader.as_ref()))]
    NotLeader {
        /// The leader, where it is known.
        leader: Option<Member>,
    },
    /// The entry is larger than allowed; nothing was written.
    #[error("the entry is {bytes} bytes, but the limit is {max}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// Too much waits for the log already; nothing was written. Try again later.
    #[error("too many writes are pending ({pending_bytes} bytes); try again later")]
    Busy {
        /// How much waits.
        pending_bytes: usize,
    },
    /// Leadership was lost meanwhile: the entry may or may not be committed. Ask again under the
    /// same client sequence number.
    #[error("the leader changed, and the outcome is unknown; retry the request{}", leader_hint(.leader.as_ref()))]
    Unknown {
        /// The new leader, where it is known.
        leader: Option<Member>,
    },
    /// No majority confirmed the leadership in time, so a read could return an old state.
    #[error("cannot reach a majority of the replicas")]
    NoQuorum,
    /// This replica has not applied as much as a read wants to see.
    #[error(
        "this replica has applied the log up to index {applied}, but index {index} is required"
    )]
    Behind {
        /// How far it is.
        applied: u64,
        /// How far it should be.
        index: u64,
    },
    /// This replica stopped.
    #[error("the replica stopped: {0}")]
    Stopped(String),
}

fn leader_hint(leader: Option<&Member>) -> String {
    leader
        .map(|member| format!("; the leader is {} at {}", member.id, member.addr))
        .unwrap_or_default()
}
