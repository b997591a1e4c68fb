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

/// The most gangs among which a job's victims are chosen.
pub(super) fn most(spec: &JobSpec) -> usize {
    4_096.max(4 * spec.gpus() as usize)
}

/// The gangs that could each be preempted for the job once they have had their minimum run time. `claimant` is the queue
/// whose guarantee covers the job, and `is_borrowed` is whether attempts over budget may use a limit that it needs.
///
/// Gangs that are billed by the GPU-hour come first. The next criteria are the lowest priority and the least lost work.
/// If the job's queue runs the shortest jobs first, borrowers come before the queue's own gangs, and the longest of these
/// come first.
pub(super) fn outranked<'a>(
    ledger: &Ledger<'a>,
    running: &BTreeMap<&'a str, Vec<Gang<'a>>>,
    candidate: &Candidate<'_>,
    claimant: Option<QueueId>,
    is_borrowed: bool,
) -> Vec<Gang<'a>> {
    let (view, spec, remaining) = (ledger.view, candidate.spec, &ledger.remaining);
    let preempts = view.queue_named(&spec.queue).is_some_and(|own| own.spec.preempts);
    let outranks_hourly = Commerce::outranks_hourly_jobs(view, spec);
    let yields = |gang: &Gang<'_>| {
        gang.allocation.is_over_budget()
            || (outranks_hourly && gang.allocation.service.billed_to.is_some())
    };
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
    gangs.iter().filter(borrows).take(most(spec)).copied().collect()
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
