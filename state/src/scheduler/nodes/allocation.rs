//! Allocations: the GPUs assigned to one owner, and the tasks that run on them.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{
        AllocationId, Epoch, FillerId, GpuMask, JobId, NodeId, PayerId, QueueId, Since,
        reasons::{EndCause, StopKind},
    },
    scheduler::{
        accounting::Class,
        fillers::MoveCause,
        jobs::{Resources, Usage},
        nodes::{Node, Tasks},
        pods::{AssignedPods, PodMarks},
    },
};

/// The owner of an allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Owner {
    /// An attempt of a gang.
    Gang {
        /// The job of the gang.
        job: JobId,
        /// The number of the attempt, from 1.
        attempt: u32,
    },
    /// An instance of a filler.
    Instance {
        /// The filler.
        filler: FillerId,
        /// The number of the instance among those of its filler, from 1.
        number: u64,
    },
}

impl Owner {
    /// An instance's number within its filler, from 1. `None` for a gang.
    pub fn number(self) -> Option<u64> {
        match self {
            Owner::Instance { number, .. } => Some(number),
            Owner::Gang { .. } => None,
        }
    }

    /// A gang's job. `None` for an instance.
    pub fn job(self) -> Option<JobId> {
        match self {
            Owner::Gang { job, .. } => Some(job),
            Owner::Instance { .. } => None,
        }
    }

    /// An instance's filler. `None` for a gang.
    pub fn filler(self) -> Option<FillerId> {
        match self {
            Owner::Instance { filler, .. } => Some(filler),
            Owner::Gang { .. } => None,
        }
    }

    /// The usage class of its GPU time.
    pub fn class(self) -> Class {
        match self {
            Owner::Gang { .. } => Class::Gang,
            Owner::Instance { .. } => Class::Filler,
        }
    }
}

/// How far a task is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskPhase {
    /// It was given its GPUs, but its agent has not reported yet that it runs.
    Bound,
    /// Its processes are up.
    Running,
    /// Its readiness probe has passed.
    Ready,
    /// None of its processes lives any more.
    Exited {
        /// 128 + signal when killed, 125 when it could not be launched.
        code: i32,
    },
    /// The task ended for an external reason: its node was lost or rebooted, or its agent lost it or could not launch
    /// it.
    Lost,
}

impl TaskPhase {
    /// Whether a process of it may live.
    pub fn live(self) -> bool {
        matches!(self, TaskPhase::Bound | TaskPhase::Running | TaskPhase::Ready)
    }

    /// Whether its processes were seen up and have not ended.
    pub fn up(self) -> bool {
        matches!(self, TaskPhase::Running | TaskPhase::Ready)
    }
}

/// One worker of a gang, or an instance of a filler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// The node on which it runs.
    pub node: NodeId,
    /// Its GPUs on that node.
    pub gpus: GpuMask,
    /// How far it is.
    pub phase: TaskPhase,
    /// When it entered this phase.
    pub since_ms: u64,
    /// The port on which an instance serves, or that a job has asked for.
    pub port: Option<u16>,
    /// Whether its GPUs have been released.
    pub released: bool,
    /// The agent's message about its exit.
    pub message: String,
    /// Its usage when it ended, or when its idle GPUs last changed.
    pub usage: Option<Box<Usage>>,
    /// Why it ended, if its agent reported the end.
    pub cause: Since<7, Option<EndCause>>,
}

impl Task {
    /// Its GPUs that have done nothing for an hour, while it runs.
    pub fn idle_gpus(&self) -> GpuMask {
        let usage = self.usage.as_ref().filter(|_| self.phase.live());
        usage.map_or(GpuMask::NONE, |usage| usage.idle_gpus.and(self.gpus))
    }
}

/// Why an allocation is stopping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopReason {
    /// A gang needs the GPUs.
    Evicted {
        /// The job of that gang.
        by: JobId,
    },
    /// The job was cancelled.
    Cancelled,
    /// A user or an operator requeued the job.
    Requeued,
    /// A task of the gang failed.
    TaskFailed,
    /// A node of the gang was lost or restarted.
    NodeLost,
    /// The operator drains the node.
    NodeDrained,
    /// The job has reached its time limit.
    TimeLimit,
    /// The filler was drained or removed, or may have fewer instances now.
    Withdrawn,
    /// The filler was deployed again, and its instances have to run something else.
    Redeployed,
    /// The job receives another attempt, with more workers or on other nodes.
    Resized,
    /// One of its GPUs is down.
    GpuDown,
    /// A window of the calendar begins on its nodes.
    Reserved,
    /// A filler that earns more needs the GPUs of the instance.
    Outbid {
        /// That filler.
        by: FillerId,
    },
    /// The instance had been ready, and its probe has failed for too long since.
    Hung,
    /// The instance did not become ready within its limit.
    NeverReady,
    /// The instance tries a specification and is not ready, and the minimum of its filler needs the GPUs.
    GivesWay,
    /// A lease begins on its node.
    Leased,
    /// The lease of its node ends.
    LeaseEnds,
    /// The command of a batch job has succeeded, so its other workers are no longer needed.
    Finished,
    /// A health check needs the GPUs of the node.
    HealthCheck,
    /// The job has missed its progress deadline.
    NoProgress,
    /// The cluster was restored, and the attempt had already ended, or its node may have been leased since the backup.
    Restored,
    /// The instance has failed a gateway's test requests.
    FailedTest,
    /// The Slurm job of its guest node ends.
    GuestLeaves,
    /// A power limit leaves no watts for it.
    PowerLimit,
    /// Its filler needs the instance in another site.
    Relocated,
}

impl StopReason {
    /// Whether an instance was given up because of its probe or a gateway's test.
    pub(crate) fn is_failed_probe(self) -> bool {
        matches!(self, StopReason::Hung | StopReason::NeverReady | StopReason::FailedTest)
    }

    /// Whether the job continues, so that its next attempt can keep some of these places.
    pub(crate) fn may_keep_places(self) -> bool {
        use StopReason::{GpuDown, NodeDrained, NodeLost, Resized, TaskFailed};
        matches!(self, NodeLost | NodeDrained | GpuDown | Resized | TaskFailed)
    }

    /// Whether any node of a gang may have caused it to stop.
    pub(crate) fn may_be_node_fault(self) -> bool {
        matches!(self, StopReason::TaskFailed | StopReason::GpuDown | StopReason::NoProgress)
    }

    /// Whether part of a gang was lost for an external reason.
    pub(crate) fn is_loss(self) -> bool {
        self.kind() == StopKind::NodeFailure
    }
}

/// The reason and the deadlines of a stopping allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stop {
    /// The reason.
    pub reason: StopReason,
    /// When the stop began.
    pub since_ms: u64,
    /// When SIGKILL is sent.
    pub deadline_ms: u64,
    /// The delay in milliseconds from `since_ms` until SIGTERM.
    pub withdraw_ms: u64,
}

/// The GPUs of one owner. A gang releases all its GPUs when its last task has exited, so that a requeued gang finds its
/// nodes again. Only the GPUs of a finished pod, and those of a lost node after the safety margin, are released earlier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allocation {
    /// Its id.
    pub id: AllocationId,
    /// The attempt or the instance that has the GPUs.
    pub owner: Owner,
    /// The tenant that pays.
    pub tenant: String,
    /// The fencing token. Reports with another epoch are ignored.
    pub epoch: Epoch,
    /// When it was bound.
    pub bound_ms: u64,
    /// The resources of each task.
    pub resources: Resources,
    /// The grace period, as it was when the allocation was bound.
    pub notice_ms: u64,
    /// Its tasks, by rank.
    pub tasks: Tasks,
    /// A rendezvous port on the node of rank 0. Absent if the node had no free port.
    pub port: Option<u16>,
    /// Present while the allocation is stopping.
    pub stop: Option<Stop>,
    /// How an instance serves, or who pays for a gang. From version 3 on.
    pub service: Service,
}

/// How an instance of a filler serves, or who pays for a gang.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Its readiness probe fails.
    pub failing: Option<Box<Failing>>,
    /// Since then it waits for its successor.
    pub drained_ms: Option<u64>,
    /// The queue whose guarantee protects this instance from preemption.
    pub guaranteed: Option<QueueId>,
    /// It is a gang for which this tenant pays by the GPU-hour.
    pub billed_to: Option<PayerId>,
    /// How long the gang's tasks keep running after their node's heartbeat timeout has expired. It never changes.
    pub tolerance_ms: Since<5, u64>,
    /// The IMEX channel of all its tasks. No other job or instance in its NVLink domains had the channel when it was bound.
    pub imex_channel: Since<5, Option<u16>>,
    /// The tasks are not launched yet, because their role waits for another role.
    pub is_deferred: Since<5, bool>,
    /// The Kubernetes pods of its tasks.
    pub pods: Since<5, Option<std::sync::Arc<AssignedPods>>>,
    /// The first allocation of the replicas that can open each other's GPUs, if this is such a replica.
    pub peer_group: Since<6, Option<AllocationId>>,
    /// When a task of another replica that could open its GPUs last ended. The GPUs are billed at least until then.
    pub peer_ended_ms: Since<6, u64>,
    /// What has happened to its pods.
    pub pod_marks: Since<6, Option<std::sync::Arc<PodMarks>>>,
    /// Read it with [`Allocation::move_cause`].
    pub move_cause: Since<7, Option<MoveCause>>,
    /// The gang's grace period after a failure, if it is shorter than [`Allocation::notice_ms`]. It never changes.
    pub failure_notice_ms: Since<7, Option<u64>>,
    /// Present while the attempt is provisional: the job that had a backfill reservation on its nodes when it started.
    /// See also [`Allocation::is_over_budget`].
    pub provisional_for: Since<7, Option<JobId>>,
    /// Present while an instance that an update has replaced finishes its answers.
    pub retirement: Since<7, Option<Retirement>>,
    /// It serves a hosted model, and is stopped if its engine answers without its key. An instance from before
    /// [`crate::model::Feature::GuardedEngines`] keeps running.
    pub must_guard: Since<8, bool>,
    /// The GPUs that an exclusive gang keeps idle. Its budgets are charged for them.
    pub idle_gpus: Since<8, u32>,
}

/// The state of an instance that gets no new requests from gateways. It is not stopping yet, so it can be preempted like
/// any other instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retirement {
    /// When its replacement began to serve.
    pub since_ms: u64,
    /// Whether gateways have reported requests in progress.
    pub is_busy: bool,
}

/// A readiness probe that fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failing {
    /// When the agent first reported the failure.
    pub since_ms: u64,
    /// The probe's error.
    pub got: String,
}

impl Allocation {
    /// Whether it is preemptible and not stopping yet.
    pub(crate) fn may_go(&self) -> bool {
        self.stop.is_none() && self.is_evictable()
    }

    /// Whether it has GPUs that it leaves to any gang, as a filler instance or an extra replica does.
    pub fn is_evictable(&self) -> bool {
        (matches!(self.owner, Owner::Instance { .. }) || self.resources.is_extra())
            && self.service.guaranteed.is_none()
    }

    /// The longest grace period that its tasks on `node` can have after the node lease and the tolerance have expired.
    ///
    /// The failure grace period counts only if no agent that ignores it can have launched them. A restored backup does not
    /// record which agents connected after it was made, so that is unknown for an allocation of an earlier `incarnation`.
    pub fn fencing_notice_ms(&self, node: &Node, incarnation: u64) -> u64 {
        let is_enforced = self.epoch.incarnation == incarnation
            && node.failure_notices_since.is_some_and(|since| since <= self.epoch);
        self.service.failure_notice_ms.filter(|_| is_enforced).unwrap_or(self.notice_ms)
    }

    /// Whether any process of it may live.
    pub fn live(&self) -> bool {
        self.tasks.iter().any(|task| task.phase.live())
    }

    /// GPU-microseconds that a task has used until now. In a millisecond these are a thousand for each whole GPU, and
    /// for a share as many as it has thousandths.
    pub fn task_us(&self, task: &Task, now_ms: u64) -> u128 {
        let milli = u64::from(task.gpus.count()) * u64::from(self.resources.taken_milli());
        u128::from(now_ms.saturating_sub(self.bound_ms)) * u128::from(milli)
    }
}

impl StopReason {
    /// The class of this stop. [`crate::scheduler::jobs::Job::stop_kind`] is more exact for a job that moves or has roles.
    pub fn kind(self) -> StopKind {
        use StopReason::*;
        match self {
            Evicted { .. }
            | Outbid { .. }
            | Reserved
            | Leased
            | LeaseEnds
            | Restored
            | PowerLimit
            | HealthCheck
            | GuestLeaves => StopKind::Preemption,
            NodeLost | NodeDrained | GpuDown => StopKind::NodeFailure,
            TimeLimit => StopKind::TimeLimit,
            Requeued => StopKind::Requeue,
            Cancelled => StopKind::Cancellation,
            TaskFailed | NoProgress | Hung | NeverReady | FailedTest => StopKind::JobFailure,
            Finished | Resized | Withdrawn | Redeployed | GivesWay | Relocated => StopKind::Other,
        }
    }
}
