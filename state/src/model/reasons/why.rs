//! The reasons why a job is waiting, was placed or ended, and why a filler does not have more instances. Reasons
//! contain only IDs and numbers. [`crate::messages::Words`] formats them as messages for a given reader.

use rowen_derive::Deserialize;
use rowen_topology::Level;
use serde::Serialize;

use crate::model::{
    Excess, HeldBy, JobChange, JobId, NodeId, Parent, PowerShortage, QueueId, ReservationId, Since,
    TaskCounts,
    reasons::{EndCause, RoleWhy, old_causes::cause},
};

/// A job's status message. The newest note is the job's reason, and each event in its history is a note.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Note {
    /// A sentence that was stored while the cluster had version 1 or 2.
    Said(String),
    /// The job was submitted, and has not been planned yet.
    Submitted,
    /// It waits.
    Waits(Wait),
    /// GPUs are held for it until others have left them.
    Holds {
        /// How many allocations leave.
        others: u32,
        /// Why these GPUs were chosen.
        why: Why,
    },
    /// An attempt was given its GPUs.
    Bound {
        /// The number of the attempt, from 1.
        attempt: u32,
        /// Why the job got these GPUs.
        why: Why,
    },
    /// All of its tasks are up.
    Runs,
    /// Its attempt is being ended.
    Stops(Why),
    /// It is queued again.
    QueuedAgain(Why),
    /// Its hold was released.
    Released(Why),
    /// The hold for its next attempt was released, while the present attempt is still ending.
    NextReleased(Why),
    /// An attempt that ends leaves some of its places to the next one.
    Keeps {
        /// How many places the next attempt keeps.
        places: u32,
        /// How many places the old attempt had.
        of: u32,
    },
    /// Its next attempt has all its places.
    Complete(Why),
    /// Its last attempt has ended, but the GPUs for the next one are not clear yet.
    NextHolds(Why),
    /// It was cancelled while its attempt was being ended for another reason.
    CancelledLate(Asker),
    /// The job has reached its final state.
    Ended(Why),
    /// Nothing blocks it any more.
    MayStart,
    /// A user or an operator has changed it.
    Changed {
        /// The user who made the change.
        by: Asker,
        /// The change.
        change: Box<JobChange>,
    },
    /// It has GPUs on this node that have done nothing for an hour.
    IdleGpus(NodeId),
    /// A lease will take one of its nodes before its time limit ends.
    LeavesForLease {
        /// When its grace period begins, unix time.
        at_ms: u64,
    },
    /// The job is hung, and its diagnostic command is running.
    Diagnosing {
        /// The progress deadline.
        timeout_s: u64,
        /// The attempt whose logs receive the output.
        attempt: u32,
    },
    /// The job's GPUs are idle.
    IdleWarning {
        /// The idle time.
        idle_s: u64,
        /// When the queue cancels the job, unless it uses a GPU before then.
        deadline_ms: Option<u64>,
        /// The numbers of its idle GPUs and of all its GPUs, if they differ.
        part: Since<8, Option<(u32, u32)>>,
    },
    /// One replica of a running job was given its resources.
    ReplicaStarts {
        /// Its name, such as `train_3`.
        replica: String,
        /// The number of the replica's attempt.
        attempt: u32,
    },
    /// One replica is being stopped without the rest of its job.
    ReplicaStops {
        /// Its name, such as `train_3`.
        replica: String,
        /// The cause.
        why: Why,
    },
    /// Its provisional attempt has become an ordinary one.
    Confirmed,
    /// Its attempt has less than the job's time limit, because a budget covers no more.
    Shortened {
        /// The attempt's time limit.
        limit_ms: u64,
    },
}

/// Why a job waits, and until when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// Why it waits.
    pub why: Why,
    /// The expected start.
    pub start: Start,
}

/// When a waiting job starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// Neither time limits nor the calendar determine the start.
    Unknown,
    /// The gang starts when enough GPUs have been released. Until then, they are set aside for it.
    Kept,
    /// It starts at a certain time at the latest.
    By(PlannedStart),
}

/// A gang's latest start time, according to the time limits of other jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedStart {
    /// That time, unix time.
    pub by_ms: u64,
    /// The job whose time limit determines the start. `None` if the gang waits for cores or memory.
    pub after: Option<JobId>,
}

/// A cause. New ones are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    /// A sentence that was stored while the cluster had version 1 or 2.
    Said(String),

    // Why a job waits.
    /// The cluster was restored, and an attempt that is missing from the backup may still be running.
    MayStillRun,
    /// Its queue, or one above that, would have more than its limit.
    OverLimit {
        /// The queue with the limit.
        queue: QueueId,
        /// The GPU model of the limit, or `None` for all models.
        gpu_model: Option<String>,
        /// The limit.
        limit_gpus: u64,
        /// How many GPUs the job needs.
        more_gpus: u64,
    },
    /// Its user would have more GPUs of a queue than one user may have.
    OverUserLimit {
        /// The queue with the limit.
        queue: QueueId,
        /// The limit for one user.
        limit_gpus: u64,
        /// How many GPUs the job needs.
        more_gpus: u64,
    },
    /// Another queue does not lend the GPUs that it is guaranteed.
    NotLent {
        /// The queue that does not lend them.
        queue: QueueId,
        /// How many GPUs it keeps.
        gpus: u64,
    },
    /// Its queue may have no more GPUs than those of its guaranteed shapes, and gangs of the queue itself are in the
    /// way there.
    OwnShapesTaken(QueueId),
    /// There is no fabric yet.
    NoNodes,
    /// No GPU has room for the requested fraction.
    NoShare,
    /// No domain has enough GPUs now.
    NoRoom {
        /// The domain with the most room.
        nearest: DomainOf,
        /// How many GPUs that domain could give.
        has_gpus: u64,
        /// GPUs that the job needs.
        needs_gpus: u64,
        /// Why the job cannot have the other GPUs there, with a number for each cause.
        taken: Vec<(Taken, u64)>,
        /// Whether the job is still waiting for its preferred level. Afterward, it accepts a coarser one.
        for_level: bool,
    },
    /// This domain has room for it as soon as what is ending there already has ended.
    ComesFree(DomainOf),
    /// It would not fit even if nothing else ran.
    TooLarge {
        /// The domain that could hold most of it.
        largest: DomainOf,
        /// How many of its workers that domain could hold.
        holds: u64,
        /// How many workers the job has.
        workers: u32,
    },
    /// No node has the requested GPU model.
    NoSuchModel,
    /// No node has the requested models and labels.
    NoSuchLabels,
    /// No node has enough GPUs for one worker.
    TooManyGpus {
        /// How many GPUs the largest node has.
        most_gpus: u32,
    },
    /// No node has the cores and memory that one worker needs.
    NoSuchHost,
    /// It has lost a node, and no other node can take its place.
    NotReplaced,

    // These are causes why a job was given its GPUs.
    /// The GPUs were free.
    Free {
        /// The domain that they are in.
        at: DomainOf,
        /// Why this domain was chosen.
        choice: Choice,
        /// How many more such workers still have room there.
        room_left: u64,
    },
    /// A GPU had room for the requested fraction.
    FreeShare {
        /// The node of that GPU.
        node: NodeId,
        /// The GPU's ordinal.
        gpu: u32,
        /// Whether other jobs or fillers have shares of it.
        shared: bool,
    },
    /// Fillers leave for it.
    FillersLeave {
        /// The domain that they leave.
        at: DomainOf,
        /// The GPU, if the job receives only a fraction.
        gpu: Option<u32>,
        /// How many instances leave.
        fillers: u32,
        /// The cost of their preemption, in cents.
        loss_cents: u64,
        /// When the last of them has left, from now.
        within_ms: u64,
        /// The number of other allocations there that were already stopping.
        others: u32,
    },
    /// All GPUs that the job needs are already being released.
    AllLeave {
        /// The domain that they are in.
        at: DomainOf,
        /// When the last one is free, from now.
        within_ms: u64,
    },
    /// Its queue is guaranteed these nodes, and guests have to leave them.
    Guaranteed {
        /// The domain that they are in.
        at: DomainOf,
        /// How many guests leave.
        guests: u32,
        /// When the last guest has left, from now.
        within_ms: u64,
    },
    /// Other jobs are evicted. If any of them stayed, there would not be enough room.
    JobsEvicted {
        /// The domain that they leave.
        at: DomainOf,
        /// The first of these jobs.
        jobs: Vec<JobId>,
        /// How many more there are.
        more: u32,
        /// When the last of them has left, from now.
        within_ms: u64,
    },
    /// Other jobs are moved to make room.
    JobsMove {
        /// The domain that they leave.
        at: DomainOf,
        /// The first of these jobs.
        jobs: Vec<JobId>,
        /// How many more there are.
        more: u32,
        /// When the last of them has left, from now.
        within_ms: u64,
    },
    /// The GPUs that were held for it are clear.
    Clear {
        /// How long after the beginning of the hold that was.
        after_ms: u64,
        /// Log index of the plan that made the hold.
        plan: u64,
    },
    /// Other nodes take the place of lost ones. Each pair is a new node and the one that it replaces.
    Replaced(Vec<(NodeId, NodeId)>),
    /// The job continues with its remaining workers.
    Fewer {
        /// How many workers that are.
        workers: u32,
        /// How many it had.
        of: u32,
    },

    // These are causes why an attempt ends.
    /// A worker failed.
    WorkerFailed {
        /// The rank of the worker.
        rank: u32,
        /// The node on which it ran.
        node: NodeId,
        /// Its exit code. This is 128 + signal if it was killed.
        exit_code: i32,
        /// The agent's message.
        message: String,
        /// Read it with [`Why::end_cause`].
        cause: Since<7, Option<EndCause>>,
    },
    /// A worker was lost through no fault of the job.
    WorkerLost {
        /// The rank of the worker.
        rank: u32,
        /// The node on which it ran.
        node: NodeId,
        /// How it was lost.
        how: Loss,
    },
    /// A node of the job is unreachable.
    NodeLost(NodeId),
    /// A node of the job takes nothing new.
    NodeOut {
        /// The node.
        node: NodeId,
        /// Why it takes nothing new.
        how: Out,
    },
    /// A GPU of the job is down.
    GpuDown {
        /// The node of that GPU.
        node: NodeId,
        /// The GPU's ordinal.
        gpu: u32,
        /// The message of the agent or the operator.
        message: String,
    },
    /// It has reached its time limit.
    TimeLimit {
        /// The limit.
        limit_s: u64,
    },
    /// Another job needs the GPUs.
    EvictedFor(JobId),
    /// A window of the calendar begins on its nodes.
    WindowBegins(ReservationId),
    /// The job had fewer workers than requested, and restarts with more.
    Grows {
        /// How many workers it had.
        from: u32,
        /// The new number of workers.
        to: u32,
    },
    /// It begins again elsewhere, to make room for this job.
    MovesFor(JobId),
    /// A user or an operator requeued the job.
    Requeued(Asker),
    /// A user or an operator cancelled it.
    Cancelled {
        /// The user who canceled the job.
        by: Asker,
        /// The job's stage at that time.
        when: Moment,
    },
    /// All of its tasks ended with exit code 0.
    Completed,

    // These are causes why a hold is released.
    /// An allocation that had to leave is still there, long after its notice.
    StillThere,
    /// A held node cannot take the job any more.
    NodeUnfit(NodeId),
    /// After a restore, an attempt that is missing from the backup may be running.
    UnknownAttempt(JobId),
    /// Another queue is guaranteed the GPUs that were held.
    NotGuaranteed,

    // These are causes why a filler has no more instances.
    /// The filler is being drained.
    Drained,
    /// Its last instances failed, so it pauses.
    Pauses,
    /// It was evicted as often within an hour as it may be, so it only has its minimum.
    OftenEvicted {
        /// How often that is.
        times: u32,
    },
    /// No node has room for another instance.
    NoNodeFree {
        /// Whether some nodes have room, but are kept empty for a reservation.
        some_reserved: bool,
    },

    // These are causes why a job waits.
    /// It has failed, and pauses before it is started again.
    Failed {
        /// How often it has failed.
        times: u32,
        /// When the pause ends, unix time.
        until_ms: u64,
    },
    /// It was put on hold.
    OnHold(HeldBy),
    /// The job's earliest start time is in the future.
    Begins {
        /// That time, unix time.
        at_ms: u64,
    },
    /// Its parent has not done yet what the job waits for.
    Awaits(Parent),
    /// Its parent can no longer do that.
    NeverSatisfied(Parent),
    /// Other tasks of its array are ahead of it.
    ArrayTurn,
    /// It has no GPUs, and finds no cores or memory.
    NoCores(Lack),

    /// A job without GPUs starts, with its first worker on this node.
    FreeCores(NodeId),
    /// A hold is released because the job has got other settings.
    Changed,
    /// All tasks of an array have ended.
    Tasks(TaskCounts),
    /// A task of an array never started, because the task of the parent array did not complete.
    Skipped,

    // More reasons why a filler has no more instances.
    /// Instances are stopping to make room for it.
    MakesRoom,
    /// The GPUs that it could use are those of other fillers, which may keep them.
    OtherFillers,
    /// No GPU is free for another instance to try its new specification, and no more old instances leave for that.
    TrialWaits,
    /// The lease of this node ends, or the node is replaced.
    LeaseEnds(NodeId),
    /// Its buyer has no credit left, or its GPUs have no price any more.
    NoCredit,
    /// Leased nodes are being reclaimed for the job.
    LeasesReturn {
        /// The notice of the buyers and the time limit of the hand-back.
        within_ms: u64,
    },
    /// A CPU job starts on the cores of this node's idle GPUs, and is preemptible for this attempt.
    BorrowedCores(NodeId),
    /// The GPUs that a limit still allows are reserved for this earlier job.
    LimitReserved(JobId),
    /// This job borrows the guarantee of the waiting job's queue, but has not had its minimum run time.
    AwaitsMinimumRun(JobId),
    /// The free cores or memory are reserved for this earlier job.
    CoresReserved(JobId),
    /// No worker has made progress within the job's deadline.
    NoProgress {
        /// The deadline.
        timeout_s: u64,
        /// How many of the job's attempts have hung.
        hangs: u32,
        /// How many times the job may restart after a hang.
        restarts: u32,
    },
    /// The node may have been leased after the backup from which the cluster was restored.
    Restored(NodeId),
    /// A reason that concerns roles or replicas.
    Roles(RoleWhy),
    /// The job was requeued, and its pods have not been replaced yet.
    AwaitsPods,
    /// All pods of the job have exited, and one has failed.
    PodFailed {
        /// The exit code of its container.
        exit_code: i32,
    },
    /// The queue canceled the job, because its GPUs were idle.
    Idle {
        /// The idle time.
        idle_s: u64,
        /// The numbers of its idle GPUs and of all its GPUs, if they differ.
        part: Since<8, Option<(u32, u32)>>,
    },
    /// The job's pods would exceed a ResourceQuota of their namespace.
    AwaitsQuota,
    /// Starting would exceed a power limit.
    PowerLimit(Box<PowerShortage>),
    /// The job was preempted because of a power limit.
    Shed,
    /// The sites in which a filler's demand is have no room.
    SitesFull,
    /// A filler's maximum leaves no instance for a site to which keys are limited.
    TooFewForSites,
    /// The planner skips the job or filler, because planning it panics.
    PlannerFailed,
    /// An interrupted job waits for replacements, and keeps its other GPUs.
    KeepsGpus {
        /// How many GPUs it keeps.
        gpus: u64,
        /// When it releases them.
        until_ms: u64,
    },
    /// An interrupted job restarts on the GPUs that it has kept.
    KeptGpus,
    /// The attempt is provisional, because this job has a backfill reservation on its nodes.
    Provisional(JobId),
    /// An operator has suspended the job's buyer.
    BuyerSuspended,
    /// The job would exceed a limit on the number, size or GPU-hours of jobs.
    AtLimit {
        /// The limit.
        excess: Box<Excess>,
        /// Present if the limit would allow the job, but this earlier job has reserved the rest of it.
        reserved_for: Option<JobId>,
    },
    /// The attempt is provisional, because it exceeds a budget.
    OverBudget,
}

/// Why a job without GPUs finds no cores or memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lack {
    /// Other jobs have them.
    Taken,
    /// They are free, but are the shares of GPUs.
    KeptForGpus,
    /// The nodes that the job may use are too small.
    Never,
    /// The nodes have no free rendezvous port.
    Ports,
}

/// A domain, given by its level and one of its nodes. Its name can only be found while that node is in the fabric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainOf {
    /// The level of the domain.
    pub level: Level,
    /// A node in it.
    pub node: NodeId,
}

/// Why a gang got just these GPUs of all free ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Choice {
    /// They are in the tightest domain that holds the gang.
    Tightest,
    /// The remaining capacity there is the most useful for later jobs.
    LeavesMost,
    /// The job's queue is at its limit, and other gangs of the queue release enough GPUs there.
    QueueGivesUp,
}

/// Why a gang cannot have certain GPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Taken {
    /// Other gangs have them.
    ByGangs,
    /// Gangs have them whose queues are guaranteed them.
    ByGuaranteed,
    /// The GPUs are set aside for an earlier gang.
    Kept,
    /// They are reserved on the calendar.
    Reserved,
    /// The GPUs are faulty, or their node is unreachable or out of service.
    Down,
    /// The node has a few free GPUs, but not enough for one more worker.
    InPieces,
    /// The node has no cores or no memory left.
    WithoutHost,
    /// The gang wants the node for itself, but others are on it.
    BesideOthers,
    /// Workers on them would not make up a whole group.
    BesideGroups,
    /// Their links are too slow.
    BehindFaults,
    /// Their node is leased.
    Leased,
    /// Their node is on probation, and the gang is large.
    OnProbation,
}

/// How a worker was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Loss {
    /// Its node was lost.
    NodeLost,
    /// Its node restarted.
    NodeRestarted,
    /// The agent reconnected, and no longer had the task.
    Forgotten,
    /// Its agent reported it as lost, with this message.
    Reported(String),
    /// It was no longer running when its agent connected to the restored cluster.
    Restored,
}

/// Why a node takes nothing new.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Out {
    /// The node is unreachable.
    Silent,
    /// An operator cordoned it.
    Cordoned,
    /// An operator drains it.
    Drained,
    /// A window of the calendar takes it out of service.
    SetAside,
    /// It is closed for a lease.
    Leased,
}

/// A job's stage when it was canceled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Moment {
    /// It waited.
    Waiting,
    /// GPUs were held for it.
    Holding,
    /// It ran.
    Running,
}

/// The user who made a request, as `ROLE/NAME`. Empty for a cluster component.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asker(pub String);

impl Note {
    /// Why the attempt of a job ends, if this is the job's reason at that time.
    pub(crate) fn cause(&self) -> Why {
        match self {
            Note::Said(reason) => Why::Said(cause(reason).to_owned()),
            Note::CancelledLate(by) => Why::Cancelled { by: by.clone(), when: Moment::Running },
            note => note.why().cloned().unwrap_or(Why::Completed),
        }
    }

    /// A word for what happened. Programs rely on it, so it never changes.
    pub fn event(&self) -> &'static str {
        match self {
            Note::Said(_) => "said",
            Note::Submitted => "submitted",
            Note::Waits(_) => "waits",
            Note::Holds { .. } => "holds",
            Note::Bound { .. } => "bound",
            Note::Runs => "runs",
            Note::Stops(_) => "stops",
            Note::QueuedAgain(_) => "queued_again",
            Note::Released(_) => "released",
            Note::NextReleased(_) => "next_released",
            Note::Keeps { .. } => "keeps_places",
            Note::Complete(_) => "next_complete",
            Note::NextHolds(_) => "next_holds",
            Note::CancelledLate(_) => "cancelled_late",
            Note::Ended(_) => "ended",
            Note::MayStart => "may_start",
            Note::Changed { .. } => "changed",
            Note::IdleGpus(_) => "idle_gpus",
            Note::IdleWarning { .. } => "idle_warning",
            Note::Diagnosing { .. } => "diagnosing",
            Note::LeavesForLease { .. } => "leaves_for_lease",
            Note::Confirmed => "confirmed",
            Note::Shortened { .. } => "shortened",
            Note::ReplicaStarts { .. } => "replica_starts",
            Note::ReplicaStops { .. } => "replica_stops",
        }
    }

    /// The cause that the note contains, if it has one.
    pub fn why(&self) -> Option<&Why> {
        match self {
            Note::Waits(Wait { why, .. })
            | Note::Holds { why, .. }
            | Note::Bound { why, .. }
            | Note::Stops(why)
            | Note::QueuedAgain(why)
            | Note::Released(why)
            | Note::NextReleased(why)
            | Note::Complete(why)
            | Note::NextHolds(why)
            | Note::ReplicaStops { why, .. }
            | Note::Ended(why) => Some(why),
            Note::Said(_)
            | Note::Submitted
            | Note::Runs
            | Note::Keeps { .. }
            | Note::MayStart
            | Note::Changed { .. }
            | Note::IdleGpus(_)
            | Note::IdleWarning { .. }
            | Note::Diagnosing { .. }
            | Note::LeavesForLease { .. }
            | Note::Confirmed
            | Note::Shortened { .. }
            | Note::ReplicaStarts { .. }
            | Note::CancelledLate(_) => None,
        }
    }
}

/// A planned start that moves is only reported again if it moves by more than this, and by more than a tenth of the
/// time that is left.
pub(crate) const MOVED_MS: u64 = 60_000;

impl Wait {
    /// Whether GPUs are kept for the job while it waits.
    pub fn keeps(&self) -> bool {
        self.start != Start::Unknown || matches!(self.why, Why::ComesFree(_))
    }

    /// Whether this repeats `before`. A small change of the expected start time does not count.
    pub(crate) fn is_known(&self, before: &Wait, now_ms: u64) -> bool {
        let starts = match (before.start, self.start) {
            (Start::By(before), Start::By(new)) => !before.moves_to(new.by_ms, now_ms),
            (before, new) => before == new,
        };
        starts && before.why == self.why
    }
}

impl PlannedStart {
    /// Whether a new time for the start is worth an entry in the log. It always is if the old one has passed.
    pub(crate) fn moves_to(self, by_ms: u64, now_ms: u64) -> bool {
        let passed = self.by_ms < now_ms && self.by_ms < by_ms;
        let bound_ms = MOVED_MS.max(by_ms.saturating_sub(now_ms) / 10);
        passed || self.by_ms.abs_diff(by_ms) > bound_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_start_that_moved_is_said_anew() {
        let wait = |by_ms, after| {
            let start = Start::By(PlannedStart { by_ms, after: Some(JobId(after)) });
            Wait { why: Why::NoShare, start }
        };
        let old = wait(1_000_000, 7);
        assert!(wait(1_060_000, 8).is_known(&old, 0), "within a minute");
        assert!(!wait(1_200_000, 7).is_known(&old, 0), "three minutes later");
        assert!(wait(9_600_000, 7).is_known(&wait(9_000_000, 7), 0), "a tenth");
        assert!(!wait(1_001_000, 7).is_known(&old, 1_000_500), "its time has passed");
        let unknown = Wait { start: Start::Unknown, ..old.clone() };
        assert!(!unknown.is_known(&old, 0) && !old.is_known(&unknown, 0));
    }
}
