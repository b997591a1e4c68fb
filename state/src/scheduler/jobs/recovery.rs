//! What an interrupted job keeps for its next attempt, and for how long. See `docs/designs/0035-recovery.md`.
//!
//! The state only records that a job keeps its GPUs. The planner sets them aside in every cycle.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, JobId, Place,
        reasons::{StopKind, Why},
    },
    scheduler::{
        claims::Claims,
        jobs::{Job, JobState},
        nodes::StopReason,
        steps::JobKind,
    },
};

/// How long a job keeps its GPUs after an interrupted attempt has ended.
const KEEP_MS: u64 = 300_000;
/// A job that saves no checkpoint keeps its GPUs through this many failures in a row.
const KEPT_FAILURES: u32 = 6;
/// The GPU faults between two checkpoints that use no restart. A program can cause such faults itself.
const FREE_GPU_FAULTS: u32 = 10;

/// The progress of a job's recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Present while the job keeps its GPUs.
    pub keep: Option<Keep>,
    /// Since when the job has had GPUs without waiting in its queue. Its minimum run time counts from then.
    pub since_ms: Option<u64>,
    /// When the interrupted attempt released its GPUs.
    pub ended_ms: u64,
    /// The earliest time at which the cause of the stopping attempt is decided.
    pub decide_ms: Option<u64>,
    /// The GPU faults that have stopped the job since the checkpoint at `checkpoint_ms`.
    gpu_faults: u32,
    checkpoint_ms: Option<u64>,
}

/// How long a job keeps its GPUs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Keep {
    /// The interrupted attempt has not ended yet.
    WhileStopping,
    /// Until this time, unless the next attempt starts earlier.
    Until(u64),
}

impl Job {
    /// Whether the job keeps the GPUs of an interrupted attempt. Replicas leave that to their whole job.
    pub fn keeps_gpus(&self) -> bool {
        self.keep().is_some() && !self.state.ended()
    }

    /// When a waiting job releases the GPUs that it keeps.
    pub fn keeps_until_ms(&self) -> Option<u64> {
        match self.keep()? {
            Keep::WhileStopping => None,
            Keep::Until(until_ms) => Some(until_ms),
        }
    }

    fn keep(&self) -> Option<Keep> {
        self.recovery.as_ref()?.keep
    }

    /// Whether this is an array task with one worker. The array's other tasks can use its GPUs at any time.
    pub(crate) fn is_small_task(&self) -> bool {
        self.task_of.is_some() && !self.spec.is_replica() && self.spec.workers == 1
    }

    /// When the cause of the stopping attempt can be decided, if it waits for evidence.
    pub(crate) fn decide_ms(&self) -> Option<u64> {
        self.recovery.as_ref()?.decide_ms
    }

    /// Counts a GPU fault that has stopped the job, and returns whether the restart is free.
    pub(crate) fn count_gpu_fault(&mut self) -> bool {
        let recovery = self.recovery.get_or_insert_default();
        if recovery.checkpoint_ms != self.checkpoint_ms {
            (recovery.gpu_faults, recovery.checkpoint_ms) = (0, self.checkpoint_ms);
        }
        recovery.gpu_faults += 1;
        recovery.gpu_faults <= FREE_GPU_FAULTS && !*self.spec.control.no_requeue
    }

    /// Whether the stopping attempt is followed by another one, as far as is known now.
    pub(crate) fn will_restart(&self) -> bool {
        let restarts = match self.stopping {
            Some(StopReason::TaskFailed) => self.failures < self.spec.restarts,
            Some(StopReason::Resized) => true,
            _ => !*self.spec.control.no_requeue,
        };
        restarts && *self.spec.run.kind != JobKind::Interactive
    }

    /// Whether an attempt that stops in this way can be followed by one that has a claim to its GPUs. A job without
    /// restarts qualifies, because the cause can turn out to be a hardware fault, and its limits can be raised.
    fn may_recover_from(&self, kind: StopKind) -> bool {
        let can_restart = !*self.spec.control.no_requeue || self.failures < self.spec.restarts;
        let recovers = match kind {
            StopKind::NodeFailure | StopKind::JobFailure => can_restart,
            StopKind::Preemption
            | StopKind::TimeLimit
            | StopKind::Requeue
            | StopKind::Cancellation
            | StopKind::Other => false,
        };
        recovers && *self.spec.run.kind != JobKind::Interactive
    }
}

impl Recovery {
    /// Whether a job's next attempt may use the place of its last one, if the GPUs are available.
    pub fn may_return(cluster: &Cluster, job: JobId, place: Place) -> bool {
        !cluster.fails_checks(place.node)
            && cluster.check_sold(job, &[place]).is_ok()
            && cluster.check_reserved(job, &[place]).is_ok()
    }

    /// Whether apply would let the next attempt of a gang that has no pending placement use `places`.
    pub fn admits(
        cluster: &Cluster,
        job: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> bool {
        cluster.check_next(job, places, victims).is_ok()
    }

    /// Lets a job keep its GPUs if it stops for `why`, and may restart.
    pub(crate) fn begin(cluster: &mut Cluster, id: JobId, why: &Why) {
        let job = cluster.jobs.get(id).expect("the job is stopping");
        let keeps = cluster.has(Earlier::Recovery)
            && why.stop_kind().is_some_and(|kind| job.may_recover_from(kind))
            && job.spec.gpus() > 0
            && !job.spec.is_replica()
            && !job.is_small_task()
            && !job.spec.resources.is_share()
            && job.spec.run.pods.is_none() // New pods can take minutes to appear.
            && Recovery::may_keep(cluster, job);
        if keeps {
            let job = cluster.jobs.get_mut(id).expect("looked up above");
            let recovery = job.recovery.get_or_insert_default();
            recovery.keep = Some(Keep::WhileStopping);
            recovery.since_ms = recovery.since_ms.or(job.bound_ms);
            cluster.list_job(id);
        }
    }

    /// Whether a job may keep any GPUs now. They would not be billed, and those of a provisional attempt are
    /// reserved for another job.
    pub(crate) fn may_keep(cluster: &Cluster, job: &Job) -> bool {
        !cluster.has(Earlier::Recovery)
            || (cluster.hourly_payer(&job.spec).is_none()
                && job.provisional_for(cluster).is_none()
                && Recovery::promised_ms(cluster, job).is_none_or(|ms| cluster.now_ms() < ms))
    }

    /// The time by which other waiting jobs could expect the job's GPUs. Each attempt has a new time limit, so a job that
    /// fails regularly would otherwise never leave.
    fn promised_ms(cluster: &Cluster, job: &Job) -> Option<u64> {
        cluster.queue().find(|other| other.id != job.id)?;
        Some(job.recovery.as_ref()?.since_ms? + job.spec.time_limit_ms?)
    }

    /// Limits how long a job keeps its GPUs. Call this when its attempt has ended, before the job waits.
    pub(crate) fn wait(cluster: &mut Cluster, id: JobId, why: &Why) {
        let job = cluster.jobs.get(id).expect("its attempt has just ended");
        if job.keep().is_none() {
            return;
        }
        let saves = |row: &Job| row.checkpoint_ms >= job.bound_ms;
        let has_saved = saves(job) || cluster.tasks_of(id).any(saves);
        let keeps = match why.stop_kind() {
            // A job that backs off because it cannot be launched has no use for them.
            Some(StopKind::NodeFailure) => {
                job.running_ms.is_some() || job.pauses_until_ms(cluster.now_ms()).is_none()
            }
            Some(StopKind::JobFailure) => {
                has_saved || job.retry.as_ref().is_none_or(|retry| *retry.streak <= KEPT_FAILURES)
            }
            _ => false,
        };
        let promised_ms = Recovery::promised_ms(cluster, job).unwrap_or(u64::MAX);
        let until_ms = promised_ms.min(cluster.now_ms() + KEEP_MS);
        let keep = (keeps && cluster.now_ms() < until_ms).then_some(Keep::Until(until_ms));
        let job = cluster.jobs.get_mut(id).expect("looked up above");
        let recovery = job.recovery.get_or_insert_default();
        (recovery.keep, recovery.ended_ms) = (keep, cluster.meta.now_ms);
    }

    /// Releases what a waiting job has kept for too long. Returns whether it has released anything.
    pub(crate) fn expire(cluster: &mut Cluster, id: JobId) -> bool {
        let job = cluster.jobs.get(id).expect("a job with a deadline is live");
        let is_due = job.state == JobState::Queued
            && job.keeps_until_ms().is_some_and(|until_ms| until_ms <= cluster.now_ms());
        if is_due {
            Recovery::release(cluster, id);
        }
        is_due
    }

    /// Releases the GPUs that a waiting job keeps, and with them its place under the limits on running jobs.
    pub(crate) fn release(cluster: &mut Cluster, id: JobId) {
        if cluster.jobs.get(id).is_some_and(|job| job.keeps_until_ms().is_some()) {
            let job = cluster.jobs.get_mut(id).expect("looked up above");
            job.recovery.get_or_insert_default().keep = None;
            cluster.set_spares(id, Vec::new());
            cluster.list_job(id);
        }
    }

    /// Ends the recovery, because the next attempt starts on `places`. The job keeps the spare nodes that are still useful.
    pub(crate) fn finish(cluster: &mut Cluster, id: JobId, places: &[Place]) {
        let job = cluster.jobs.get_mut(id).expect("the job is starting");
        let Some(recovery) = job.recovery.as_mut() else { return };
        if recovery.keep.take().is_none() {
            recovery.since_ms = None;
        }
        let (mut spares, required) = (job.spares.clone(), job.spec.required);
        let required = required.filter(|_| places.iter().any(|place| place.node != places[0].node));
        let domain = |node| required.and_then(|level| cluster.domain_of(node, level));
        spares.retain(|spare| {
            places.iter().all(|place| place.node != *spare)
                && domain(*spare) == domain(places[0].node)
        });
        cluster.set_spares(id, spares);
    }
}
