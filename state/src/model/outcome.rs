//! The result of applying one entry: its answer, and what the replica must do about it.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{
    FillerId, JobId, KeyId, LeaseId, NodeId, ReplicaId,
    reasons::{Refusal, Rejected},
};

/// The result of applying an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The answer to the proposer of the entry.
    pub answer: Option<Result<Reply, Refusal>>,
    /// Lines that every replica adds to its archive.
    pub records: Vec<Record>,
    /// A file that every replica adds to its billing store. It must be on disk before the entry is discarded.
    pub segment: Option<crate::model::SegmentFile>,
    /// Actions for the leader. Followers ignore them, and a new leader can derive them from the state.
    pub effects: Vec<Effect>,
    /// Which waiting jobs the entry may let start.
    pub replan: Replan,
}

/// The waiting jobs that a state change may allow to start. The planner skips the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Replan {
    /// No job.
    #[default]
    No,
    /// Only the jobs that were submitted since the last planning cycle.
    New,
    /// Time has passed. Any job may start if a deadline of the planner has passed, or if the state has changed in any
    /// way since the planner last considered all jobs.
    Tick,
    /// Any job.
    All,
}

/// The answer to a command that was carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The command succeeded, and has no result.
    Done,
    /// The id of the new job.
    Job(JobId),
    /// The id of the filler.
    Filler(FillerId),
    /// The results of a plan's decisions.
    Planned {
        /// How many were carried out.
        accepted: u32,
        /// Those that did not fit the state any more, and why.
        rejected: Vec<Rejected>,
    },
    /// The id of the replica.
    Replica(ReplicaId),
    /// The id of the new lease.
    Lease(LeaseId),
    /// The ID of the API key.
    Key(KeyId),
    /// The number of confirmed keys, of new payments, of a gateway's last applied report, or of a new step.
    Count(u64),
    /// The result of each job of [`Command::SubmitJobs`]. `None`: its request ID was already used for another command.
    Jobs(Vec<Result<Option<JobId>, Refusal>>),
}

impl Reply {
    /// The decisions of a plan that were not carried out. Empty for other replies.
    pub fn rejected(&self) -> &[Rejected] {
        match self {
            Reply::Planned { rejected, .. } => rejected,
            _ => &[],
        }
    }
}

/// A line for the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The archive sorts its lines by this key: by kind, then by id and index.
    pub key: Vec<u8>,
    /// The line as a record of [`crate::model::codec::Kind::Archive`].
    pub value: Vec<u8>,
}

/// An action that a change requires of the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Send a node its whole desired state.
    Push(NodeId),
}

/// The result of a command.
pub(crate) type Answer = Result<Reply, Refusal>;

/// A new segment, which every replica must write to its billing store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentFile {
    /// See [`Segment::first`].
    pub first: u64,
    /// The contents.
    pub bytes: Vec<u8>,
}
