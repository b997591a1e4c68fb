//! The reasons why apply rejects a decision in a plan.
//!
//! Apply validates each decision against the state at the time that the plan is committed. A rejection is normal if the
//! state has changed since planning. Otherwise, the planner and apply disagree, which is a bug in Rowen.

use std::fmt;

use rowen_derive::Deserialize;
use rowen_topology::Level;
use serde::Serialize;

use crate::model::{AllocationId, Excess, FillerId, JobId, NodeId, Place, QueueId, ReservationId};

/// A decision of a plan that was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejected {
    /// The position of the decision in the plan, from 0.
    pub decision: u32,
    /// Why it was not carried out.
    pub why: Misfit,
}

impl Rejected {
    /// The report of version 2 about rejected decisions, which has only their number.
    pub(crate) fn unsaid(count: u32) -> Vec<Rejected> {
        let some = (count > 0).then_some(Rejected { decision: 0, why: Misfit::Unsaid { count } });
        some.into_iter().collect()
    }

    /// The number of decisions that this covers.
    pub(crate) fn count(&self) -> u32 {
        if let Misfit::Unsaid { count } = self.why { count } else { 1 }
    }
}

/// Why a decision does not fit the state.
#[expect(missing_docs, reason = "each variant has its sentence below")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Misfit {
    Unsaid { count: u32 },
    JobGone(JobId),
    NotQueued(JobId),
    NotRunning(JobId),
    MayStillRun(JobId),
    NothingHeld(JobId),
    LacksNothing(JobId),
    NotToGrow(JobId),
    NotToMove(JobId),
    NoMoreSpares(JobId),
    WrongSize { places: u32, job: JobId },
    SpansDomains(Level),
    TooClose { workers: u32, level: Level },
    NodeGone(NodeId),
    NodeUnsuitable(NodeId),
    NodeElsewhere { node: NodeId, level: Level },
    NodeTaken(NodeId),
    SpareNode { node: NodeId, job: JobId },
    GpusTaken(Place),
    LacksCores(NodeId),
    LacksMemory(NodeId),
    Reserved { node: NodeId, by: ReservationId },
    NamedTwice,
    NobodyLeaves,
    AllocationGone(AllocationId),
    NotInTheWay(AllocationId),
    MayNotLeave(AllocationId),
    NotAGuest(AllocationId),
    LeavesAlready(JobId),
    MinimumRun(JobId),
    MayNotEvict(JobId),
    QueueGone,
    OverLimit { queue: QueueId, limit_gpus: u64 },
    OverUserLimit { queue: QueueId, limit_gpus: u64 },
    Guaranteed(QueueId),
    NotGuaranteed,
    FillerGone(FillerId),
    FillerRests(FillerId),
    FillerFull(FillerId),
    Leased(NodeId),
    WrongWorkers(FillerId),
    PowerLimit,
    OverJobLimit(Excess),
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        crate::model::guard::assert_outside_apply();
        match self {
            Misfit::Unsaid { count } => {
                write!(f, "{count} decisions were rejected; cluster version 2 does not record why")
            }
            Misfit::JobGone(job) => write!(f, "there is no job {job}"),
            Misfit::NotQueued(job) => write!(f, "job {job} is not queued"),
            Misfit::NotRunning(job) => write!(f, "job {job} is not running"),
            Misfit::MayStillRun(job) => {
                write!(
                    f,
                    "an attempt of job {job} that started after the backup may still be running"
                )
            }
            Misfit::NothingHeld(job) => write!(f, "job {job} has no pending placement"),
            Misfit::LacksNothing(job) => write!(f, "job {job} is already fully placed"),
            Misfit::NotToGrow(job) => write!(f, "job {job} cannot grow to that size now"),
            Misfit::NotToMove(job) => write!(f, "job {job} cannot move there now"),
            Misfit::NoMoreSpares(job) => write!(f, "job {job} cannot have more spare nodes"),
            Misfit::WrongSize { places, job } => {
                write!(f, "{places} worker slots do not match the workers of job {job}")
            }
            Misfit::SpansDomains(level) => write!(f, "the placement spans more than one {level}"),
            Misfit::TooClose { workers, level } => {
                write!(f, "{workers} workers in one {level} exceed the spread limit")
            }
            Misfit::NodeGone(node) => write!(f, "there is no node {node}"),
            Misfit::NodeUnsuitable(node) => write!(f, "node {node} does not match the request"),
            Misfit::NodeElsewhere { node, level } => {
                write!(f, "node {node} is not in the same {level} as the job")
            }
            Misfit::NodeTaken(node) => write!(
                f,
                "node {node} is used by another job, and one of the jobs needs it exclusively"
            ),
            Misfit::SpareNode { node, job } => {
                write!(f, "node {node} is a spare node of job {job}")
            }
            Misfit::GpusTaken(Place { node, gpus }) => {
                write!(f, "GPUs {gpus:?} of node {node} are not free")
            }
            Misfit::PowerLimit => write!(f, "the start would exceed a power limit"),
            Misfit::WrongWorkers(filler) => {
                write!(f, "the nodes do not match the workers of filler {filler}")
            }
            Misfit::LacksCores(node) => write!(f, "node {node} does not have enough free cores"),
            Misfit::LacksMemory(node) => write!(f, "node {node} does not have enough free memory"),
            Misfit::Reserved { node, by } => write!(f, "node {node} belongs to reservation {by}"),
            Misfit::Leased(node) => write!(f, "node {node} is reserved for a lease"),
            Misfit::NamedTwice => write!(f, "an allocation or a node is listed twice"),
            Misfit::NobodyLeaves => {
                write!(f, "the pending placement does not wait for any allocation")
            }
            Misfit::AllocationGone(id) => write!(f, "allocation {id} no longer exists"),
            Misfit::NotInTheWay(id) => write!(f, "allocation {id} does not block the placement"),
            Misfit::MayNotLeave(id) => {
                write!(f, "allocation {id} cannot be evicted for this placement")
            }
            Misfit::NotAGuest(id) => write!(f, "allocation {id} does not borrow those nodes"),
            Misfit::LeavesAlready(job) => write!(f, "job {job} is already stopping"),
            Misfit::MinimumRun(job) => write!(f, "job {job} has not reached its minimum run time"),
            Misfit::MayNotEvict(job) => write!(f, "no preemption rule allows evicting job {job}"),
            Misfit::QueueGone => write!(f, "the job's queue does not exist"),
            Misfit::OverLimit { queue, limit_gpus } => {
                write!(f, "queue {queue} is limited to {limit_gpus} GPUs")
            }
            Misfit::OverUserLimit { queue, limit_gpus } => {
                write!(f, "queue {queue} is limited to {limit_gpus} GPUs per user")
            }
            Misfit::OverJobLimit(excess) => {
                write!(
                    f,
                    "the job exceeds {} of queue {}",
                    excess.kind.flag(excess.of_user),
                    excess.queue
                )
            }
            Misfit::Guaranteed(queue) => write!(f, "queue {queue} is within its guarantee"),
            Misfit::NotGuaranteed => write!(f, "the queue is not guaranteed all of those nodes"),
            Misfit::FillerGone(filler) => write!(f, "there is no filler {filler}"),
            Misfit::FillerRests(filler) => write!(f, "filler {filler} cannot start instances now"),
            Misfit::FillerFull(filler) => {
                write!(f, "filler {filler} is at its current instance limit")
            }
        }
    }
}
