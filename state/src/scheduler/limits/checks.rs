//! The checks that apply makes against the limits when a job is submitted, changed or started.

use crate::{
    Cluster,
    model::{
        Excess, Feature, FieldError, JobId, Place,
        reasons::{Misfit, Problem, TeamProblem},
    },
    scheduler::{
        jobs::{Job, JobSpec},
        limits::{Allowance, Need, holders},
        queues::KeptGpus,
    },
};

fn refusal(cluster: &Cluster, field: &str, excess: Excess, left: u64) -> FieldError {
    let name =
        holders::get(cluster, excess.queue).expect("the limit was just read").spec.name.clone();
    let Excess { kind, of_user, most, needs, .. } = excess;
    let is_team = cluster.teams.account(excess.queue).is_some();
    let problem = match (needs, is_team) {
        (Some(needs), false) => {
            Problem::OverJobLimit { queue: name, kind, of_user, most, needs, left }
        }
        (None, false) => Problem::BudgetNeedsTimeLimit { queue: name },
        (Some(needs), true) => {
            Problem::Team(TeamProblem::OverLimit { team: name, kind, of_user, most, needs, left })
        }
        (None, true) => Problem::Team(TeamProblem::NeedsTimeLimit { team: name }),
    };
    let field = if is_team && field == "queue" { "team" } else { field };
    FieldError::invalid(if needs.is_some() { field } else { "time_limit" }, problem)
}

/// Checks a new job, whose user is set, against the limits on submitted jobs and on the size of a job.
pub fn check_submission(cluster: &Cluster, spec: &JobSpec) -> Result<(), FieldError> {
    let jobs = spec.control.array.as_ref().map_or(1, |array| array.count().into());
    Allowance::all_for(cluster, spec)
        .iter()
        .try_for_each(|one| check_entry(cluster, one, spec, jobs))
}

fn over_size(cluster: &Cluster, one: &Allowance, spec: &JobSpec) -> Option<Excess> {
    one.over_size(spec, KeptGpus::at_least(cluster, spec, spec.gpus()))
}

fn check_entry(
    cluster: &Cluster,
    one: &Allowance,
    spec: &JobSpec,
    jobs: u64,
) -> Result<(), FieldError> {
    let is_unbounded = spec.time_limit_ms.is_none() && spec.gangs().any(|gang| gang.gpus() > 0);
    let excess = over_size(cluster, one, spec)
        .or_else(|| one.over_submitted(jobs).filter(|_| jobs > 0))
        .or_else(|| one.over_budget(None, 0).filter(|_| is_unbounded));
    let left = one.most_submitted.unwrap_or(0).saturating_sub(one.submitted);
    excess.map_or(Ok(()), |excess| Err(refusal(cluster, "queue", excess, left)))
}

/// Checks the new settings of a job. A limit that the job already exceeds prevents no change, unless the job grows.
pub(crate) fn check_change(cluster: &Cluster, job: &Job, new: &JobSpec) -> Result<(), FieldError> {
    let before = Allowance::all_for(cluster, &job.spec);
    for one in Allowance::all_for(cluster, new).iter().filter(|_| !new.is_replica()) {
        if before.iter().all(|old| old.scope != one.scope) {
            let jobs = cluster.task_counts(job).map_or(1, |counts| counts.queued.into());
            check_entry(cluster, one, new, jobs)?;
        }
        let needs = |spec| over_size(cluster, one, spec).and_then(|excess| excess.needs);
        let grows = over_size(cluster, one, new).filter(|_| needs(new) > needs(&job.spec));
        let loses_limit =
            new.time_limit_ms.is_none() && job.spec.time_limit_ms.is_some() && new.gpus() > 0;
        if let Some(excess) = grows.or_else(|| one.over_budget(None, 0).filter(|_| loses_limit)) {
            return Err(refusal(cluster, "queue", excess, 0));
        }
    }
    Ok(())
}

/// Checks that the budgets allow the running and the preempting attempts of these rows to have their new time limits.
pub(crate) fn check_extension<'j>(
    cluster: &Cluster,
    rows: impl Iterator<Item = (&'j Job, Option<u64>)>,
) -> Result<(), FieldError> {
    let mut added: Vec<(Allowance, u128)> = Vec::new();
    for (row, new_ms) in rows.filter(|(row, _)| row.stopping.is_none()) {
        let Some(milli) = committed_milli(cluster, row) else { continue };
        let more_ms =
            new_ms.zip(row.spec.time_limit_ms).map_or(0, |(new, old)| new.saturating_sub(old));
        for one in Allowance::all_for(cluster, &row.spec) {
            let more_us = u128::from(milli) * u128::from(more_ms);
            match added.iter_mut().find(|(other, _)| other.scope == one.scope) {
                Some((_, sum_us)) => *sum_us += more_us,
                None => added.push((one, more_us)),
            }
        }
    }
    added.iter().try_for_each(|(one, more_us)| match one.over_budget(Some(*more_us), 0) {
        Some(excess) => {
            let left_ms =
                one.budget.map_or(0, |budget| crate::scheduler::queries::gpu_ms(budget.left_us()));
            Err(refusal(cluster, "time_limit", excess, left_ms))
        }
        None => Ok(()),
    })
}

/// The size of the attempt that a row's budgets already cover. A pending placement counts if it has victims, which would
/// otherwise have stopped for a job that cannot start.
fn committed_milli(cluster: &Cluster, row: &Job) -> Option<u64> {
    if let Some(id) = row.allocation {
        let own = cluster.allocations.get(id).filter(|own| !own.is_over_budget())?;
        return Some(own.budgeted_milli());
    }
    let hold = row.hold.as_ref().filter(|_| cluster.has(Feature::PendingExtensions))?;
    let is_preempting = !hold.victims.is_empty() && !hold.is_over_budget();
    is_preempting.then(|| hold.budgeted_milli(cluster, &row.spec))
}

/// Checks that a job's next attempt may have `places`. `borrows` is whether it is to run over budget.
pub(crate) fn check_start(
    cluster: &Cluster,
    id: JobId,
    places: &[Place],
    borrows: bool,
) -> Result<(), Misfit> {
    let job = cluster.jobs.get(id).filter(|_| Allowance::apply_in(cluster));
    job.and_then(|job| {
        excess_of_attempt(cluster, id, counted_gpus(cluster, &job.spec, places), borrows)
    })
    .map_or(Ok(()), |excess| Err(Misfit::OverJobLimit(excess)))
}

/// The GPUs that an attempt on `places` keeps from others.
pub(super) fn counted_gpus(cluster: &Cluster, spec: &JobSpec, places: &[Place]) -> u64 {
    let own: u64 = places.iter().map(|place| u64::from(place.gpus.count())).sum();
    own + KeptGpus::idle_on(cluster, spec, places)
}

/// The limit that a job's next attempt would exceed with `gpus`.
pub(crate) fn excess_of_attempt(
    cluster: &Cluster,
    id: JobId,
    gpus: u64,
    borrows: bool,
) -> Option<Excess> {
    let spec = &cluster.jobs.get(id).filter(|_| Allowance::apply_in(cluster))?.spec;
    let need = Need::of(cluster, id, spec, gpus);
    Allowance::all_for(cluster, spec).iter().find_map(|one| {
        let of_new = || one.over_size(spec, gpus).or_else(|| one.over_running(0));
        let of_budget = || one.over_budget(need.gpu_us, 0).filter(|_| !(borrows && one.borrows));
        need.takes_slot.then(of_new).flatten().or_else(of_budget)
    })
}
