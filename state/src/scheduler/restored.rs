//! Treats the jobs of a backup with caution, because the lost log may have started them.

pub(crate) mod ids;
pub(crate) mod repairs;
pub(crate) mod wait;

pub use self::wait::{RestoreCommand, RestoreWait};

use crate::{
    Cluster,
    model::{AllocationId, Earlier, JobId, reasons::Loss},
    scheduler::{
        jobs::Job,
        nodes::{Allocation, StopReason},
    },
};

impl Cluster {
    /// Whether the job may have a running attempt that is missing from this state. After a restore, an attempt that
    /// started after the backup may still be running under its node leases. The job cannot start again until those
    /// leases have expired, because two concurrent attempts would corrupt its checkpoints.
    pub fn is_unsure_of(&self, job: JobId) -> bool {
        // A task of an array may have run although the backup has no row of it.
        let oldest = || self.jobs.get(job).map_or(job, Job::turn);
        // Kubernetes binds a pod only once, so pods that are still waiting cannot have run.
        let has_waiting_pods = |job: &Job| {
            job.spec.run.pods.is_some() && job.state.waits() && self.has(Earlier::ManagedPods)
        };
        self.meta.unsure_jobs > 0
            && (1..=self.meta.unsure_jobs).contains(&oldest().0)
            && !self
                .jobs
                .get(job)
                .is_some_and(|job| has_waiting_pods(job) || RestoreWait::of(self).has_released(job))
    }

    /// The stop reason and the cause to record for a lost task. After a restore, an agent lacks the tasks that have
    /// ended since the backup, which is no fault of its node.
    pub(crate) fn cause_of_loss(&self, id: AllocationId, how: &Loss) -> (StopReason, Loss) {
        let is_old = |one: &Allocation| one.epoch.incarnation < self.meta.incarnation;
        let is_from_backup = self.meta.unsure_jobs > 0
            && !self.meta.restores.all.is_empty()
            && self.allocations.get(id).is_some_and(is_old);
        match how {
            Loss::Forgotten if is_from_backup => (StopReason::Restored, Loss::Restored),
            how => (StopReason::NodeLost, how.clone()),
        }
    }
}
