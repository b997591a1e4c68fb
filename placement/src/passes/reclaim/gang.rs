//! A running gang that is a candidate for preemption or a move, and the work that it would lose.

use rowen_state::{
    Cluster,
    scheduler::{
        jobs::{Job, RESUME_MS},
        nodes::Allocation,
    },
};

/// A running gang.
#[derive(Clone, Copy)]
pub(crate) struct Gang<'a> {
    pub(crate) job: &'a Job,
    pub(crate) allocation: &'a Allocation,
    /// Some of its GPUs are in a guaranteed shape of its own queue, but not of the waiting gang's. It would reclaim
    /// them immediately, and preempt that gang in turn.
    pub(super) returns_home: bool,
}

impl<'a> Gang<'a> {
    pub(crate) fn of(view: &'a Cluster, job: &'a Job) -> Option<Gang<'a>> {
        let allocation = view.allocations().get(job.allocation?)?;
        Some(Gang { job, allocation, returns_home: false })
    }

    /// When its minimum run time ends.
    pub(super) fn protected_until_ms(&self, view: &Cluster) -> u64 {
        view.protected_until_ms(self.allocation, &self.job.spec)
    }

    /// Its latest end if it is preempted as soon as its minimum run time allows.
    pub(super) fn leaves_by_ms(&self, view: &Cluster) -> u64 {
        let preempted_ms = self.protected_until_ms(view) + self.allocation.notice_ms;
        view.gone_by(self.allocation)
            .map_or(preempted_ms, |by_ms| by_ms.min(preempted_ms))
            .max(view.now_ms() + 1)
    }

    /// The work that is lost if it leaves now: since it began, or since it last reported a checkpoint. For a job that never reports
    /// one, the longest time between two checkpoints counts. A job that saves on notice loses only the time to save and resume.
    pub(crate) fn lost_gpu_ms(&self, view: &Cluster) -> u64 {
        let age_ms = view.now_ms().saturating_sub(self.allocation.bound_ms);
        let lost_ms = match (self.job.checkpoint_ms, self.job.spec.checkpoint_interval_ms) {
            _ if self.job.spec.saves_on_notice() => {
                age_ms.min(self.allocation.notice_ms + RESUME_MS)
            }
            (None, None) => age_ms,
            (None, Some(interval_ms)) => age_ms.min(interval_ms),
            (Some(saved_ms), _) => age_ms.min(view.now_ms() - saved_ms),
        };
        // A required replica can take its whole job with it.
        let of_job = view.role_of(self.job).map(|(job, _)| job.spec.gpus());
        lost_ms
            .saturating_mul(of_job.unwrap_or_else(|| view.gpus_of_allocation(self.allocation.id)))
    }
}
