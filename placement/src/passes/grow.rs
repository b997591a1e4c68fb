//! The grow pass restarts a gang that runs with fewer workers than it requested as a larger attempt.
//!
//! The pass runs after all waiting gangs are considered. To justify the restart, the new attempt must have at least
//! twice as many workers or all requested workers, and the current attempt must have run for the time that the job
//! specifies.

use rowen_state::{AllocationId, Cluster, Decision, Job, JobId, Why};

use super::coming;
use crate::{
    ask::Candidate,
    capacity::{counts::Pool, domains::domains},
    fit,
    grant::Given,
    ledger::Ledger,
    trial::{NextAttempt, Trial},
};

/// A larger attempt of a running gang, if there is room for it.
pub(crate) fn grow(ledger: &Ledger<'_>, trial: &mut Trial<'_>, job: &Job) -> Option<NextAttempt> {
    if !is_due(ledger.view, job) || job.allocation.is_some_and(|own| ledger.evicted.contains(own)) {
        return None;
    }
    trial.complete_bookings(ledger);
    let before = trial.draft.checkpoint();
    let found = larger(ledger, trial, job);
    if found.is_none() {
        trial.draft.rollback(before);
    }
    found
}

fn is_due(view: &Cluster, job: &Job) -> bool {
    let is_due = job.grows_ms().is_some_and(|due_ms| view.now_ms() >= due_ms);
    is_due && !view.is_unsure_of(job.id)
}

/// Tries a larger attempt on the draft, as if the current attempt had ended.
fn larger(ledger: &Ledger<'_>, trial: &mut Trial<'_>, job: &Job) -> Option<NextAttempt> {
    let (view, draft) = (ledger.view, &mut trial.draft);
    let (own, have) = attempt(view, job.id)?;
    let required = have.saturating_mul(2).min(job.spec.workers);
    let ask = draft.ask(&job.spec, false);
    let room = draft.count(&ask.claim, Pool::Evicted);
    let most = domains(view.index(), ask.required).map(|domain| room.within(domain));
    if most.max()? + u64::from(have) < required.into() {
        return None; // its own GPUs give no more workers than it has
    }
    draft.vacate(own, ask.claim.exclusive);
    let largest = fit::largest_request(draft, &ask, Pool::Evicted);
    if largest.workers < required {
        return None;
    }
    let placement = coming::next_attempt(draft, &largest)?;
    // Both attempts count in the queue until the present one has ended, except for GPUs that both have.
    let more_gpus = view.held_beside(job.id, &placement.places).values().sum();
    if ledger.queues.refuse(&job.spec, more_gpus).is_some() {
        return None;
    }
    let candidate = Candidate::placed_before(job, ask);
    let given = Given::of(&candidate, &placement, view.now_ms());
    draft.occupy(own, &largest.claim);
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
