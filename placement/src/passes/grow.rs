//! The grow pass restarts a gang that runs with fewer workers than it requested as a larger attempt.
//!
//! The pass runs after all waiting gangs are considered. The current attempt must have run for the time that the job
//! specifies. To justify the restart, the new attempt must have at least twice as many workers or all requested workers,
//! unless the gang regains workers that it has lost. Such a gang can also preempt what it could preempt when it started.

use rowen_state::{
    Cluster,
    model::{AllocationId, JobId, reasons::Why},
    scheduler::{
        jobs::{Job, Recovery},
        plans::Decision,
    },
};

use super::{
    allocate, coming,
    reclaim::{self, Searches},
};
use crate::{
    ask::Candidate,
    capacity::{
        counts::Pool,
        domains::{domains, fewest},
        draft::Draft,
    },
    fit,
    grant::Given,
    ledger::Ledger,
    trial::{NextAttempt, Trial},
};

/// A larger attempt of a running gang, if there is room for it.
pub(crate) fn grow<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: &mut Searches<'a>,
    job: &Job,
) -> Option<NextAttempt> {
    if !is_due(ledger.view, job) || job.allocation.is_some_and(|own| ledger.evicted.contains(own)) {
        return None;
    }
    trial.complete_bookings(ledger);
    let before = trial.draft.checkpoint();
    let mut tried = |trial: &mut Trial<'a>, preempts: bool| {
        let found = larger(ledger, trial, preempts.then_some(&mut *searches), job);
        if found.is_none() {
            trial.draft.rollback(before);
        }
        found
    };
    // Regaining everything at once saves a restart.
    let is_shrunken =
        attempt(ledger.view, job.id).is_some_and(|(_, have)| have < *job.most_workers);
    is_shrunken.then(|| tried(trial, true)).flatten().or_else(|| tried(trial, false))
}

fn is_due(view: &Cluster, job: &Job) -> bool {
    let is_due = job.grows_ms().is_some_and(|due_ms| view.now_ms() >= due_ms);
    is_due && !view.is_unsure_of(job.id) && view.nodes_tolerated_by(job).is_empty()
}

/// Tries a larger attempt on the draft, as if the current attempt had ended. With `searches`, it regains as many lost
/// workers as it can by preempting gangs, and fails if it needs to preempt none.
fn larger<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: Option<&mut Searches<'a>>,
    job: &Job,
) -> Option<NextAttempt> {
    let (view, draft) = (ledger.view, &mut trial.draft);
    let (own, have) = attempt(view, job.id)?;
    let (step, had) = (job.spec.shape.step(), job.spec.workers.min(*job.most_workers));
    let required =
        if have < had { have + step } else { have.saturating_mul(2) }.min(job.spec.workers);
    let ask = draft.ask(&job.spec, false);
    let room = draft.count(&ask.claim, Pool::Evicted);
    let most = domains(view.index(), ask.required).map(|domain| room.within(domain)).max()?;
    // Its own GPUs give no more workers than it has.
    if searches.is_none() && most + u64::from(have) < required.into() {
        return None;
    }
    draft.vacate(own, ask.claim.exclusive);
    let mut largest = fit::largest_request(draft, &ask, Pool::Evicted);
    let placement = match searches {
        None if largest.workers < required => return None,
        None => coming::next_attempt(draft, &largest)?,
        Some(searches) => {
            let sizes = required.max(largest.workers + 1)..=had;
            let admitted = |size: &u32| job.spec.shape.admits_size(job.spec.workers, *size);
            let sizes: Vec<u32> = sizes.filter(admitted).collect();
            let mut found = None;
            // A gang that cannot regain a few workers cannot regain more either.
            fewest(sizes.len().checked_sub(1)?, |skipped| {
                let job = Candidate::placed_before(job, ask.with(sizes[sizes.len() - 1 - skipped]));
                let more_gpus = u64::from(job.ask.workers - have) * u64::from(ask.claim.gpus);
                let pass = |draft: &mut Draft<'_>| {
                    allocate::allocate(draft, &job.ask).or_else(|| coming::evict(draft, &job.ask))
                };
                let placement =
                    reclaim::for_next_attempt(ledger, trial, searches, &job, more_gpus, pass);
                placement.map(|placement| (found, largest) = (Some(placement), job.ask)).is_some()
            })?;
            let found = found?;
            Recovery::admits(view, job.id, &found.places, &found.victims).then_some(())?;
            found.put_on(&mut trial.draft, &ask.claim);
            found
        }
    };
    // Both attempts count in the queue until the present one has ended, except for GPUs that both have.
    let more_gpus = view.held_beside(job.id, &placement.places).values().sum();
    let over_budget = || ledger.queues.allowances.obstacle(job.id, &job.spec, largest.gpus());
    if ledger.queues.refuse(&job.spec, more_gpus).or_else(over_budget).is_some() {
        return None;
    }
    let candidate = Candidate::placed_before(job, ask);
    let given = Given::of(&candidate, &placement, view.now_ms());
    trial.draft.occupy(own, &largest.claim);
    let why = Why::Grows { from: have, to: largest.workers };
    let (places, victims) = (placement.places, placement.victims);
    let decision = Decision::Grow { job: job.id, places, victims, why };
    Some(NextAttempt { decision, given: Some((given, more_gpus)) })
}

/// The allocation of the current attempt, and how many workers it has.
fn attempt(view: &Cluster, job: JobId) -> Option<(AllocationId, u32)> {
    let own = view.allocations().get(view.jobs().get(job)?.allocation?)?;
    Some((own.id, own.tasks.len() as u32))
}
