//! Lists the extra replicas, and accounts for them in their queues.
//!
//! Their GPUs count toward fair share and toward the limits for further extra replicas. They are kept apart from
//! [`Queue::used`], so that they never keep another job from its guarantee or below its limit.

use std::sync::Arc;

use crate::{
    Cluster,
    model::{Place, QueueId, reasons::Misfit},
    scheduler::{
        jobs::{Job, JobSpec},
        limits::holders,
        nodes::{Allocation, Owner},
        queues::{ModelGpus, Queue, of_model, queue::Charge},
    },
};

/// The value of an extra replica's GPU-hour in micro-dollars, unless its queue sets one.
pub const DEFAULT_REPLICA_VALUE_MICROS: u64 = 2_000_000;

impl Queue {
    /// The limit that the queue or a user would exceed with all extra replicas and `more` GPUs, of which `more_of_user`
    /// are the user's. Only the limits that apply to `gpus` count.
    pub fn limit_with_extras(
        &self,
        user: &str,
        gpus: &ModelGpus,
        more: impl Fn(&str) -> i64,
        more_of_user: i64,
    ) -> Option<u64> {
        let exceeds = |used: u64, more: i64, limit: &u64| used.saturating_add_signed(more) > *limit;
        let share = self.user(user);
        let of_user = self
            .spec
            .user_limit(user)
            .filter(|limit| exceeds(share.gpus + *share.extra_gpus, more_of_user, limit));
        let mut quotas = self.spec.quotas().filter(|(model, _)| of_model(gpus, model) > 0);
        of_user.or_else(|| {
            quotas.find_map(|(model, quota)| {
                let used = self.used_of(model) + of_model(&self.extra, model);
                quota.limit_gpus.filter(|limit| exceeds(used, more(model), limit))
            })
        })
    }
}

impl Cluster {
    /// The extra replicas that wait for idle GPUs, by priority and age of their jobs.
    pub fn waiting_extras(&self) -> impl Iterator<Item = &Job> {
        self.derived.waiting_extras.iter().filter_map(|(.., id)| self.jobs.get(*id))
    }

    /// The extra replicas that have GPUs, including those that are stopping, by grace period.
    pub fn running_extras(&self) -> impl DoubleEndedIterator<Item = &Job> {
        self.derived.running_extras.iter().filter_map(|(_, id)| self.jobs.get(*id))
    }

    /// The extra replica that owns an allocation, if it is one.
    pub fn extra_replica(&self, allocation: &Allocation) -> Option<&Job> {
        let Owner::Gang { job, .. } = allocation.owner else { return None };
        allocation.resources.is_extra().then(|| self.jobs.get(job))?
    }

    /// Whether any extra replica has GPUs.
    pub fn has_running_extras(&self) -> bool {
        !self.derived.running_extras.is_empty()
    }

    /// The value of a GPU-hour of an extra replica in this queue, in micro-dollars.
    pub fn replica_value_micros(&self, queue: &str) -> u64 {
        let own =
            self.queue_line(queue).into_iter().find_map(|queue| *queue.spec.replica_value_micros);
        own.unwrap_or(DEFAULT_REPLICA_VALUE_MICROS)
    }

    /// Checks the limits for one more extra replica with these GPUs.
    pub(crate) fn check_extra_limits(
        &self,
        spec: &JobSpec,
        gpus: &ModelGpus,
    ) -> Result<(), Misfit> {
        let more = |model: &str| of_model(gpus, model) as i64;
        holders::of_job(self, spec).into_iter().try_for_each(|queue| {
            let limit = queue.limit_with_extras(&spec.counted_user(), gpus, more, more(""));
            limit
                .map_or(Ok(()), |limit_gpus| Err(Misfit::OverLimit { queue: queue.id, limit_gpus }))
        })
    }

    /// The GPUs that a job's current attempt still has.
    pub fn gpus_of_attempt(&self, job: &Job) -> ModelGpus {
        let tasks = job
            .allocation
            .and_then(|id| self.allocations.get(id))
            .into_iter()
            .flat_map(|own| &own.tasks);
        let kept = tasks
            .filter(|task| !task.released)
            .map(|task| Place { node: task.node, gpus: task.gpus });
        self.gpus_of(&kept.collect::<Vec<_>>())
    }

    /// Counts the GPUs of all extra replicas again, after the tree of queues has changed.
    pub(crate) fn recount_extras(&mut self) {
        let has_extras = |queue: &&Queue| !queue.extra.is_empty();
        let ids: Vec<QueueId> =
            holders::all(self).filter(has_extras).map(|queue| queue.id).collect();
        let now_ms = self.meta.now_ms;
        for id in ids {
            holders::get_mut(self, id).forget_extras(now_ms);
        }
        let all: Vec<(Arc<JobSpec>, ModelGpus)> = self
            .running_extras()
            .map(|job| (job.spec.clone(), self.gpus_of_attempt(job)))
            .collect();
        all.iter().for_each(|(spec, gpus)| self.queue_uses(spec, gpus, Charge::Taken));
    }
}
