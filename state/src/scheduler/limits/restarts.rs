//! Shortens the attempt of an interrupted job to the time that its budgets cover. The attempt always has the time limit
//! minus the time that the job has run. The part of the limit that it does not have is its *cut*.

use crate::{
    Cluster,
    model::{
        Feature, JobId, Outcome, Place,
        reasons::{Note, StopKind, Why},
    },
    scheduler::{
        jobs::{Job, JobState},
        limits::{Allowance, checks::counted_gpus},
        roles::ReplicasPhase,
    },
};

/// No attempt is shortened to less than this.
const LEAST_MS: u64 = 1_000;

/// The largest cut of a job's next attempt.
pub(super) fn most_cut_ms(cluster: &Cluster, job: &Job) -> u64 {
    let is_stopping =
        job.state == JobState::Stopping || job.phase() == Some(ReplicasPhase::Stopping);
    let ran_ms = match job.bound_ms {
        _ if job.spec.is_replica() || !cluster.has(Feature::ShortRestarts) => 0,
        Some(bound_ms) if is_stopping => *job.ran_ms + cluster.now_ms().saturating_sub(bound_ms),
        _ if job.state.waits() => *job.ran_ms,
        _ => 0,
    };
    ran_ms.min(job.spec.time_limit_ms.unwrap_or(0).saturating_sub(LEAST_MS))
}

/// The GPU-microseconds that a job without a pending placement needs for the restart for which it keeps its GPUs.
pub(super) fn owed_us(cluster: &Cluster, job: &Job) -> u128 {
    if !job.keeps_gpus() || job.hold.is_some() || !cluster.has(Feature::ShortRestarts) {
        return 0;
    }
    // The result is indexed, so it must not depend on the clock.
    let own = job.allocation.and_then(|own| cluster.allocations.get(own));
    let ran_ms =
        own.and_then(|own| Some(own.stop?.since_ms.saturating_sub(own.bound_ms))).unwrap_or(0);
    let rest_ms = job.spec.budgeted_ms().unwrap_or(0).saturating_sub(*job.ran_ms + ran_ms);
    u128::from(job.spec.least_gpus() * u64::from(job.spec.resources.taken_milli()))
        * u128::from(rest_ms)
}

/// The cut with which an attempt of `milli` thousandths of a GPU fits its budgets, if that is possible. It leaves what
/// the restarts of other jobs need, as far as it can.
pub(super) fn cut_ms(cluster: &Cluster, job: &Job, milli: u128) -> Option<u64> {
    let most_ms = most_cut_ms(cluster, job);
    if most_ms == 0 || milli == 0 || !Allowance::apply_in(cluster) {
        return None;
    }
    let whole_ms = u128::from(job.spec.budgeted_ms()?);
    let own_us = cluster.derived.limits.reserved_us(job.id, cluster.now_ms());
    let mut cut_ms = 0;
    for budget in Allowance::all_for(cluster, &job.spec).iter().filter_map(|one| one.budget) {
        let lacks_ms = |left_us: u128| whole_ms.saturating_sub(left_us / milli) as u64;
        let left_us = budget.left_us() + own_us;
        (lacks_ms(left_us) <= most_ms).then_some(())?;
        let others_us = budget.owed_us.saturating_sub(cluster.derived.limits.owed_us(job.id));
        cut_ms = cut_ms.max(lacks_ms(left_us.saturating_sub(others_us)));
    }
    Some(cut_ms.min(most_ms))
}

/// Decides the cut of a job's next attempt, which keeps `gpus`. An attempt that runs over budget has none.
pub(crate) fn fit_to_budgets(cluster: &mut Cluster, id: JobId, gpus: u64) {
    let job = cluster.jobs.get(id).expect("the job is being placed");
    let milli = u128::from(gpus * u64::from(job.spec.resources.taken_milli()));
    let cut_ms = cut_ms(cluster, job, milli).unwrap_or(0);
    if cut_ms != *job.next_cut_ms {
        *cluster.jobs.get_mut(id).expect("looked up above").next_cut_ms = cut_ms;
    }
}

/// Like [`fit_to_budgets`], for an attempt on `places`.
pub(crate) fn fit_to_places(cluster: &mut Cluster, id: JobId, places: &[Place]) {
    let job = cluster.jobs.get(id).expect("the job is being placed");
    if *job.ran_ms > 0 || *job.next_cut_ms > 0 {
        fit_to_budgets(cluster, id, counted_gpus(cluster, &job.spec, places));
    }
}

/// Tells a job whose attempt has just started that it is shortened.
pub(crate) fn announce(cluster: &mut Cluster, id: JobId, outcome: &mut Outcome) {
    let job = cluster.jobs.get(id).expect("the job has just started");
    let is_shortened = *job.spent_ms > 0 && !job.spec.is_replica();
    if let Some(limit_ms) = job.attempt_limit_ms(cluster).filter(|_| is_shortened) {
        cluster.tell(id, Note::Shortened { limit_ms }, outcome);
    }
}

/// Adds an attempt that has ended for the reason `why` to the time that the job has run.
pub(crate) fn count_attempt(cluster: &mut Cluster, id: JobId, why: &Why) {
    let (is_on, now_ms) = (cluster.has(Feature::ShortRestarts), cluster.now_ms());
    let job = cluster.jobs.get_mut(id).expect("its attempt has just ended");
    if is_on && !job.spec.is_replica() {
        *job.ran_ms = match why.stop_kind() {
            Some(StopKind::TimeLimit | StopKind::Requeue) => 0,
            _ => *job.ran_ms + now_ms.saturating_sub(job.bound_ms.unwrap_or(now_ms)),
        };
    }
}

/// Takes a reduction of the time limit from the cut first, so that an attempt has the new limit if its budgets cover it.
pub(crate) fn follow_time_limit(cluster: &mut Cluster, id: JobId, old_ms: Option<u64>) {
    let job = cluster.jobs.get(id).expect("the job has just changed");
    let less_ms =
        old_ms.zip(job.spec.time_limit_ms).map_or(0, |(old, new)| old.saturating_sub(new));
    let less_ms = less_ms.min(*job.spent_ms);
    if less_ms == 0 || job.spec.is_replica() {
        return;
    }
    let replicas = cluster.tasks_of(id).filter(|row| row.spec.is_replica()).map(|row| row.id);
    for id in replicas.chain([id]).collect::<Vec<_>>() {
        let row = cluster.jobs.get_mut(id).expect("it was just listed");
        *row.spent_ms = row.spent_ms.saturating_sub(less_ms);
        cluster.list_job(id);
    }
}
