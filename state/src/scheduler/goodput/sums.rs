//! The stored goodput counters. Fields that end in `_us` are GPU-microseconds.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{JobId, NodeId, Since};

/// The GPU time of one or more jobs, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Goodput {
    /// Work that was kept, or that is still in progress.
    pub productive_us: u128,
    /// From the allocation of the GPUs until all tasks were running.
    pub starting_us: u128,
    /// The cost of interruptions, indexed by [`Culprit`], except for outages. Read it with [`Goodput::setback`].
    pub setbacks: [Setback; 3],
    /// The part of the lost time that is an estimate, because the job had reported no checkpoint.
    pub estimated_us: u128,
    /// The length of each attempt times its number of nodes: the exposure to node failures.
    pub node_ms: u64,
    /// The number of jobs that started their first attempt.
    pub started_jobs: u64,
    /// How long those jobs waited in total after they became eligible.
    pub queued_ms: u64,
    /// The longest of those waits.
    pub longest_queued_ms: u64,
    /// The cost of outages.
    pub outages: Since<5, Setback>,
    /// The part of the waits and preemptions that fillers and leases caused.
    pub sales: Since<5, SalesCost>,
}

/// The time that jobs lost to fillers and leases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SalesCost {
    /// The attempts that waited for fillers or spot leases to release their GPUs.
    pub delayed_starts: u64,
    /// The length of these waits, multiplied by the GPUs of the attempts.
    pub delay_gpu_ms: u64,
    /// The attempts that were stopped because a lease started.
    pub preemptions: u64,
    /// The work since the last checkpoints of these attempts.
    pub lost_gpu_ms: u64,
}

/// What interrupted an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Culprit {
    /// A node was lost or drained, or one of its GPUs failed.
    Node,
    /// Another job, a reservation or a lease needed the GPUs.
    Preemption,
    /// The job failed, grew, reached its time limit or was requeued.
    Job,
    /// The control plane was unavailable, or most nodes were unreachable at once.
    Outage,
}

impl Culprit {
    /// Every cause.
    pub const ALL: [Culprit; 4] =
        [Culprit::Node, Culprit::Preemption, Culprit::Job, Culprit::Outage];
}

/// The cost of some interruptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setback {
    /// The number of interruptions.
    pub count: u64,
    /// From the last checkpoint until the attempt released its GPUs.
    pub lost_us: u128,
    /// From then until the next attempt, at the size of the interrupted attempt. It includes the time of the workers
    /// that later attempts lack.
    pub waiting_us: u128,
}

/// An attempt that ended before its job was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interruption {
    /// The number of the attempt.
    pub attempt: u32,
    /// When it was told to stop.
    pub at_ms: u64,
    /// What interrupted it.
    pub culprit: Culprit,
    /// The node, if a node is the culprit.
    pub node: Option<NodeId>,
    /// What the interruption cost.
    pub cost: Setback,
    /// The job for which it made room, if there is one.
    pub room_for: Since<7, Option<RoomFor>>,
}

/// How an attempt made room for another job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoomFor {
    /// It was moved for this job.
    Move(JobId),
    /// It was preempted for this job.
    Preemption(JobId),
}

/// The GPUs that a shrunken job lacks because of one culprit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shortfall {
    pub(super) culprit: Culprit,
    /// The latest attempt after whose interruption by this culprit the job shrank.
    pub(super) attempt: u32,
    /// In thousandths of a GPU.
    pub(super) milli: u64,
}

/// The goodput of one job.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobGoodput {
    /// The periods that have ended. An array has the sums of its finished tasks.
    pub sums: Goodput,
    /// The GPU time that the job used before the cluster measured goodput.
    pub unmeasured_us: u128,
    /// The latest interruptions, oldest first.
    pub interruptions: Vec<Interruption>,
    /// When the current period began.
    pub(super) from_ms: u64,
    /// The GPU time that the job had used by then.
    pub(super) base_us: u128,
    /// The size of the latest attempt, in thousandths of a GPU.
    pub(super) milli: u64,
    /// The number of nodes of the latest attempt.
    pub nodes: u32,
    /// Whether the current period is a wait that counts against the last interruption.
    pub(super) is_waiting: bool,
    /// The GPUs that the latest attempt lacks, oldest loss first. Each culprit appears at most once.
    pub(super) shortfalls: Since<7, Vec<Shortfall>>,
}

impl Goodput {
    /// Adds other sums to these.
    pub fn add(&mut self, other: &Goodput) {
        self.productive_us += other.productive_us;
        self.starting_us += other.starting_us;
        for culprit in Culprit::ALL {
            let (own, other) = (self.setback_mut(culprit), other.setback(culprit));
            own.count += other.count;
            own.lost_us += other.lost_us;
            own.waiting_us += other.waiting_us;
        }
        self.sales.delayed_starts += other.sales.delayed_starts;
        self.sales.delay_gpu_ms += other.sales.delay_gpu_ms;
        self.sales.preemptions += other.sales.preemptions;
        self.sales.lost_gpu_ms += other.sales.lost_gpu_ms;
        self.estimated_us += other.estimated_us;
        self.node_ms = self.node_ms.saturating_add(other.node_ms);
        self.started_jobs += other.started_jobs;
        self.queued_ms = self.queued_ms.saturating_add(other.queued_ms);
        self.longest_queued_ms = self.longest_queued_ms.max(other.longest_queued_ms);
    }

    /// The cost of one culprit's interruptions.
    pub fn setback(&self, culprit: Culprit) -> Setback {
        self.setbacks.get(culprit as usize).copied().unwrap_or(*self.outages)
    }

    pub(super) fn setback_mut(&mut self, culprit: Culprit) -> &mut Setback {
        self.setbacks.get_mut(culprit as usize).unwrap_or(&mut self.outages.0)
    }

    /// The GPU time that was allocated, which excludes waits.
    pub fn used_us(&self) -> u128 {
        let lost_us: u128 = Culprit::ALL.into_iter().map(|one| self.setback(one).lost_us).sum();
        self.productive_us + self.starting_us + lost_us
    }
}
