//! The grow pass restarts a gang that runs with fewer workers than it requested as a larger attempt.
//!
//! The pass runs after all waiting gangs are considered. The current attempt must have run for the time that the job
//! specifies. To justify the restart, the new attempt must have at least twice as many workers or all requested workers,
//! unless the gang regains workers that it has lost. Such a gang can also preempt what it could preempt when it started.

use rowen_state::{
    Cluster,
    model::{AllocationId, Feature, JobId, reasons::Why},
    scheduler::{
        jobs::{Job, Recovery},
        plans::Decision,
        queues::KeptGpus,
    },
};

use super::{
    allocate, coming,
    reclaim::{self, Pass, Search, Searches},
};
use crate::{
    ask::Candidate,
    book::{Demand, Right, largest_size},
    capacity::{
        counts::Pool,
        domains::{domains, fewest},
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
    let (book, whole) = (&ledger.book, Candidate::placed_before(job, ask));
    let demand_of = |workers: u32| {
        let [all, own] =
            [workers, have].map(|size| book.demand(job.id, &job.spec, ask.with(size).gpus()));
        all.adding(all.gpus.saturating_sub(own.gpus))
    };
    let is_at_limit = |demand: &Demand<'_>| {
        matches!(book.admit(demand, Right::Ordinary), Err(Why::OverLimit { .. }))
    };
    let placement = match searches {
        None => {
            let is_admitted = |size| book.admit(&demand_of(size), Right::Ordinary).is_ok();
            let size = largest_size(&job.spec, required..=largest.workers, is_admitted)?;
            if size < largest.workers {
                largest = ask.with(size);
            }
            coming::next_attempt(draft, &largest)?
        }
        Some(searches) => {
            let needs_victims = |size: &u32| {
                job.spec.shape.admits_size(job.spec.workers, *size)
                    && (*size > largest.workers || is_at_limit(&demand_of(*size)))
            };
            let sizes: Vec<u32> = (required..=had).filter(needs_victims).collect();
            let mut found = None;
            // A gang that cannot regain a few workers cannot regain more either.
            fewest(sizes.len().checked_sub(1)?, |skipped| {
                let job = Candidate::placed_before(job, ask.with(sizes[sizes.len() - 1 - skipped]));
                let demand = demand_of(job.ask.workers);
                let pass: &Pass<'_> = &|draft| {
                    allocate::allocate(draft, &job.ask).or_else(|| coming::evict(draft, &job.ask))
                };
                let at_limit = is_at_limit(&demand).then_some(&demand);
                let search = Search { ledger, job: &job, pass: Some(pass), at_limit };
                let placement = reclaim::for_next_attempt(search, trial, searches, &demand);
                placement.map(|placement| (found, largest) = (Some(placement), job.ask)).is_some()
            })?;
            let found = found?;
            Recovery::admits(view, job.id, &found.places, &found.victims).then_some(())?;
            found.put_on(&mut trial.draft, &ask.claim);
            found
        }
    };
    // Both attempts count in the queue until the present one has ended, except for GPUs that both have.
    let (kept, added) = (
        KeptGpus::on(view, &job.spec, &placement.places),
        KeptGpus::added(view, job.id, &placement.places),
    );
    let demand = demand_of(have).keeping(&kept).on(&added);
    let runs =
        |id: &AllocationId| view.allocations().get(*id).is_some_and(|one| one.stop.is_none());
    let preempts = placement.victims.iter().any(|id| view.is_gang(*id) && runs(id));
    match preempts && view.has(Feature::VictimsForLimits) {
        true => book.admit_after(&demand, Right::Ordinary, &placement.victims, &[]).ok()?,
        false => book.admit(&demand, Right::Ordinary).ok()?,
    }
    let (given, more_gpus) = (Given::of(&whole, &placement, view.now_ms()), demand.gpus);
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
