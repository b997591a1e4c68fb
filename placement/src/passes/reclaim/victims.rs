//! Lists the running gangs that a waiting job may preempt, in order of preference.

use std::{cmp::Reverse, collections::BTreeMap};

use rowen_state::{
    commerce::Commerce,
    model::QueueId,
    scheduler::{
        jobs::{Job, JobSpec},
        queues::GivenBack,
    },
};

use super::Gang;
use crate::{ask::Candidate, capacity::occupant, ledger::Ledger};

/// The most gangs among which victims are chosen.
pub(super) const MOST: usize = 4_096;

/// The gangs that could each be preempted for the job once they have had their minimum run time. `claimant` is the queue
/// whose guarantee covers the job.
///
/// Gangs that are billed by the GPU-hour come first. The next criteria are the lowest priority and the least lost work.
/// If the job's queue runs the shortest jobs first, borrowers come before the queue's own gangs, and the longest of these
/// come first.
pub(super) fn outranked<'a>(
    ledger: &Ledger<'a>,
    running: &BTreeMap<&'a str, Vec<Gang<'a>>>,
    candidate: &Candidate<'_>,
    claimant: Option<QueueId>,
) -> Vec<Gang<'a>> {
    let (view, spec, remaining) = (ledger.view, candidate.spec, &ledger.remaining);
    let preempts = view.queue_named(&spec.queue).is_some_and(|own| own.spec.preempts);
    let outranks_hourly = Commerce::outranks_hourly_jobs(view, spec);
    let yields = |gang: &Gang<'_>| {
        gang.allocation.is_over_budget()
            || (outranks_hourly && gang.allocation.service.billed_to.is_some())
    };
    let is_borrowed = borrows_limit(ledger, candidate);
    let lends = |name: &str| {
        outranks_hourly
            || is_borrowed
            || if name == spec.queue { preempts } else { claimant.is_some() }
    };
    let gangs = running.iter().filter(|(name, _)| lends(name)).flat_map(|(_, gangs)| gangs);
    let own_rest = remaining.of(candidate.id, spec);
    let borrowers_rest = if remaining.count_in(&spec.queue) { u128::MAX } else { 0 };
    let rest = |Gang { job, .. }: &Gang<'_>| {
        let own = job.spec.queue == spec.queue;
        if own { remaining.of(job.id, &job.spec) } else { borrowers_rest }
    };
    let goes_first = |gang: &Gang<'_>| {
        let Job { spec: theirs, .. } = gang.job;
        let equal = theirs.queue == spec.queue && theirs.priority == spec.priority;
        equal && !yields(gang) && rest(gang) <= own_rest
    };
    let back = given_back(ledger);
    let may = |gang: &&Gang<'_>| {
        let (allocation, theirs) = (gang.allocation, &gang.job.spec);
        !ledger.evicted.contains(allocation.id)
            && view.outranks(spec, claimant, allocation, theirs)
            && !goes_first(gang)
            && view.check_borrowed(spec, allocation, theirs, &back).is_ok()
    };
    let mut gangs: Vec<Gang<'a>> = gangs.filter(may).copied().collect();
    gangs.sort_by_cached_key(|gang| {
        let lost = gang.lost_gpu_ms(view);
        (
            !yields(gang),
            gang.job.spec.priority,
            Reverse(rest(gang)),
            lost,
            Reverse(gang.allocation.id),
        )
    });
    if view.has_cells() {
        for gang in &mut gangs {
            let theirs = &gang.job.spec.queue;
            gang.returns_home = gang.allocation.tasks.iter().any(|task| {
                view.is_home(theirs, task.node) && !view.is_home(&spec.queue, task.node)
            });
        }
    }
    gangs
}

/// Whether a job is at the GPU limit of a queue while some attempts run over budget. Below its limits, the job evicts them
/// as it evicts fillers.
pub(super) fn borrows_limit(ledger: &Ledger<'_>, job: &Candidate<'_>) -> bool {
    ledger.has_attempts_over_budget()
        && ledger.queues.passed(job.spec, job.least_gpus(), &GivenBack::new()).is_some()
}

/// The first of `gangs` in each queue, until the rest of that queue is within its guarantee.
pub(super) fn borrowers<'a>(
    ledger: &Ledger<'_>,
    spec: &JobSpec,
    gangs: &[Gang<'a>],
) -> Vec<Gang<'a>> {
    let mut back = given_back(ledger);
    let borrows = |gang: &&Gang<'_>| {
        ledger.view.take_borrowed(spec, gang.allocation, &gang.job.spec, &mut back).is_ok()
    };
    gangs.iter().filter(borrows).take(MOST).copied().collect()
}

/// Whether apply accepts all of these victims together.
pub(super) fn can_all_leave(ledger: &Ledger<'_>, spec: &JobSpec, victims: &[Gang<'_>]) -> bool {
    let mut victims = victims.to_vec();
    victims.sort_by_cached_key(|gang| {
        (ledger.view.gpus_of_allocation(gang.allocation.id), gang.allocation.id)
    });
    borrowers(ledger, spec, &victims).len() == victims.len()
}

/// The GPUs of this plan's victims and of all gangs that are stopping. Apply counts only preempted gangs, and would
/// accept a victim whose queue is about to be within its guarantee.
fn given_back(ledger: &Ledger<'_>) -> GivenBack {
    let view = ledger.view;
    let stopping = view.stopping().filter(|one| occupant::releasing_job(view, one).is_some());
    let all = stopping.map(|one| one.id).chain(ledger.evicted.preempted.iter().copied());
    view.given_back(&all.collect::<Vec<_>>())
}
