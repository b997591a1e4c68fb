//! The rights that a job gives Rowen by declaring that it saves a checkpoint on notice: to move it, and to start it
//! provisionally on GPUs that are idle for a backfill reservation. The planner decides when either is worthwhile.

use crate::{
    Cluster,
    model::{
        FieldError, JobId,
        reasons::{Problem, RoleProblem, Why},
    },
    scheduler::{
        claims::Claims,
        jobs::{Hold, Job, JobSpec},
        nodes::Allocation,
        steps::JobKind,
    },
};

/// An attempt that runs over budget is provisional for this ID, which no job has.
const OVER_BUDGET: JobId = JobId(0);
/// How long an attempt runs before it can be moved, unless the job sets `move_after`.
pub(crate) const MOVE_AFTER_MS: u64 = 1_800_000;
/// After this many moves and preempted provisional attempts, a job is treated as if it had made no declaration.
pub const MAX_INTERRUPTIONS: u32 = 10;
/// The value of a provisional attempt's GPU-hour. It exceeds that of any filler, so that fillers are preempted first.
pub const PROVISIONAL_VALUE_MICROS: u64 = 1_000_000_000;
/// The assumed time that an attempt needs to resume from its checkpoint.
pub const RESUME_MS: u64 = 300_000;

impl JobSpec {
    /// Whether the job, or its queue's default, has declared that it saves a checkpoint on notice.
    pub fn saves_on_notice(&self) -> bool {
        *self.control.checkpoint_on_notice == Some(true)
    }

    /// Checks that the job could continue after an interruption.
    pub(crate) fn check_interruptible(&self) -> Result<(), FieldError> {
        let problem = if self.roles().is_some() {
            Problem::Roles(RoleProblem::Unsupported)
        } else if self.resources.is_cpu_only() {
            Problem::NeedsGpus
        } else if *self.control.no_requeue || *self.run.kind == JobKind::Interactive {
            Problem::CannotBeRequeued
        } else {
            return Ok(());
        };
        Err(FieldError::invalid("checkpoint_on_notice", problem))
    }
}

impl Job {
    /// Whether Rowen may interrupt the job once more because of its declaration.
    fn is_interruptible(&self) -> bool {
        self.spec.saves_on_notice() && *self.interruptions < MAX_INTERRUPTIONS
    }

    /// How long an attempt runs before it can be moved. `None` if the job is never moved.
    pub(crate) fn move_after_ms(&self) -> Option<u64> {
        let own_ms = self.spec.shape.move_after_ms;
        match self.spec.saves_on_notice() {
            true => self.is_interruptible().then_some(own_ms.unwrap_or(MOVE_AFTER_MS)),
            false => own_ms,
        }
    }

    /// Whether the running attempt can be moved now.
    pub fn may_move(&self, cluster: &Cluster) -> bool {
        let Some(own) = self.attempt_in(cluster) else { return false };
        let is_protected = self.spec.saves_on_notice()
            && cluster.now_ms() < cluster.protected_until_ms(own, &self.spec);
        self.moves_ms().is_some_and(|due_ms| cluster.now_ms() >= due_ms)
            && !is_protected
            && !own.is_provisional()
    }

    /// Whether the job's next attempt may be provisional.
    pub fn may_start_provisionally(&self, cluster: &Cluster) -> bool {
        self.is_interruptible() && !self.keeps_gpus() && self.spec.may_run_provisionally(cluster)
    }

    /// The job whose backfill reservation the running attempt has borrowed, if the attempt is provisional.
    pub fn provisional_for(&self, cluster: &Cluster) -> Option<JobId> {
        *self.attempt_in(cluster)?.service.provisional_for
    }

    /// Whether the job's attempt runs over budget.
    pub fn runs_over_budget(&self, cluster: &Cluster) -> bool {
        self.attempt_in(cluster).is_some_and(Allocation::is_over_budget)
    }

    fn attempt_in<'c>(&self, cluster: &'c Cluster) -> Option<&'c Allocation> {
        cluster.allocations().get(self.allocation?)
    }
}

impl JobSpec {
    /// Whether an attempt would take nothing but its own GPUs, and nobody would pay for the interruptions.
    pub fn may_run_provisionally(&self, cluster: &Cluster) -> bool {
        self.saves_on_notice() && self.is_evictable_alone(cluster)
    }

    /// Whether the job can run as a preemptible borrower, if its budgets allow that.
    pub fn may_run_over_budget(&self, cluster: &Cluster) -> bool {
        let leaves_soon = self.notice_ms <= cluster.longest_notice_ms();
        leaves_soon
            && !self.is_replica()
            && self.check_interruptible().is_ok()
            && self.is_evictable_alone(cluster)
    }

    fn is_evictable_alone(&self, cluster: &Cluster) -> bool {
        !self.resources.is_share()
            && self.shape.spares == 0
            && self.shape.nodes.exclusive.is_none_or(|level| level == rowen_topology::Level::Node)
            && cluster.payer(&self.tenant).is_none()
    }
}

impl Allocation {
    /// Whether it runs on GPUs that are reserved for a waiting job, or over budget. Any other job with GPUs can preempt it.
    pub fn is_provisional(&self) -> bool {
        self.service.provisional_for.is_some()
    }

    /// Whether it is provisional because it exceeds a budget. It stays provisional, and counts against no budget.
    pub fn is_over_budget(&self) -> bool {
        *self.service.provisional_for == Some(OVER_BUDGET)
    }
}

impl Hold {
    pub(crate) fn is_over_budget(&self) -> bool {
        *self.provisional_for == Some(OVER_BUDGET)
    }
}

impl Why {
    /// The reason for an attempt that is provisional for this job.
    pub(crate) fn provisional(job: JobId) -> Why {
        if job == OVER_BUDGET { Why::OverBudget } else { Why::Provisional(job) }
    }

    /// Whether a job waits for a budget, and may run over it.
    pub fn may_borrow(&self) -> bool {
        matches!(self, Why::AtLimit { excess, .. } if excess.may_borrow)
    }

    /// The job for which an attempt is provisional, if it starts for this reason.
    pub fn provisional_for(&self) -> Option<JobId> {
        match self {
            Why::Provisional(job) => Some(*job),
            Why::OverBudget => Some(OVER_BUDGET),
            _ => None,
        }
    }
}

/// The jobs with a provisional attempt that is not stopping, by grace period.
pub fn provisional_jobs(cluster: &Cluster) -> impl DoubleEndedIterator<Item = &Job> {
    cluster.derived.provisional.iter().filter_map(|(_, id)| cluster.jobs.get(*id))
}
