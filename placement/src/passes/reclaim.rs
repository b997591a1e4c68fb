//! The reclaim pass preempts running gangs for a waiting gang. It applies in four cases:
//!
//! - A guarantee covers the waiting gang, and the victims run in queues that have borrowed GPUs.
//! - The gang and its victims are in the same queue, which allows higher-priority or shorter gangs to preempt others.
//! - The victims are billed by the GPU-hour, and the waiting gang is not.
//! - The victims run over budget, and use a limit that the waiting gang needs.
//!
//! Gangs are preempted only if the whole waiting gang then fits, and never unnecessarily. [`Cluster::check_takes`]
//! defines which gangs are eligible victims, and apply repeats that check.

mod gang;
mod search;
mod victims;

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::{QueueId, reasons::Why},
    scheduler::jobs::JobState,
};

pub(crate) use self::{
    gang::Gang,
    search::{Pass, Search},
};
use rowen_state::scheduler::teams::Teams;

use crate::{
    ask::{Ask, Candidate, Model},
    book::Demand,
    capacity::{occupant, overlay::Overlay},
    grant::Placement,
    ledger::Ledger,
    replicas::RequiredReplicas,
    timeline::periods::Booking,
    trial::Trial,
};

/// The most searches in one cycle. Each search tries many drafts.
const SEARCHES: u32 = 64;

/// A waiting gang's queue, if the cluster has queues, and whether the gang is billed by the GPU-hour.
type Rank = (Option<QueueId>, bool);
/// The team of a gang that is at a limit, and the number of reservations that it must leave intact.
type AtLimit = (Option<QueueId>, usize);

/// The results of the cycle's earlier searches.
#[derive(Default)]
pub(crate) struct Searches<'a> {
    count: u32,
    /// Requests for which a queue has too few eligible victims. Its later gangs have no more.
    failed: BTreeSet<(Rank, Ask, Option<AtLimit>)>,
    /// Queues without any eligible victim, each with the guarantee that it claims.
    no_victims: BTreeSet<(Rank, Option<QueueId>)>,
    /// Running gangs by queue, computed for the first search.
    running: Option<BTreeMap<&'a str, Vec<Gang<'a>>>>,
}

/// What the pass found.
pub(crate) enum Found {
    /// The gang fits once the victims have stopped. It is on the draft.
    Place(Placement),
    /// The queue soon regains enough GPUs without a preemption. Its later gangs must not take them first.
    QueueWaits,
    /// The gang fits once its victims have had their minimum run time. The booking names the last of them.
    Later(Booking),
}

/// Searches for gangs whose preemption makes room for the gang, both on nodes and under its queue's limits. `why` is the
/// reason for which it would otherwise wait.
pub(crate) fn reclaim<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: &mut Searches<'a>,
    candidate: &Candidate<'_>,
    why: &Why,
) -> Option<Found> {
    let ask = candidate.ask.with(candidate.ask.least);
    let (view, spec) = (ledger.view, candidate.spec);
    let (queue, outranks_hourly) =
        (view.queue_named(&spec.queue), Commerce::outranks_hourly_jobs(view, spec));
    if queue.is_none() && !(outranks_hourly && view.queues().is_empty()) {
        return None;
    }
    let own = (queue.map(|queue| queue.id), Commerce::yields_to_training(view, spec));
    let demand = ledger.book.least(candidate);
    let at_limit = matches!(why, Why::OverLimit { .. }).then_some(&demand);
    // Below its limits, the job evicts the attempts that run over budget as it evicts fillers.
    let is_borrowed = at_limit.is_some() && ledger.has_attempts_over_budget();
    let preempts = outranks_hourly || queue.is_some_and(|queue| queue.spec.preempts) || is_borrowed;
    let guarantees = ledger.book.guarantees(&demand);
    let team =
        || spec.team.as_ref().and_then(|name| Teams::of(view).named(name)).map(|team| team.id);
    let reservations = || at_limit.map(|demand| (team(), ledger.book.reservations_met(demand)));
    let unclaimed = guarantees.iter().all(|(_, model)| model.is_some()).then_some((None, None));
    let claims = guarantees.into_iter().map(|(queue, model)| (Some(queue), model)).chain(unclaimed);
    let mut later = None;
    for (claimant, model) in claims {
        let mut ask = ask;
        ask.claim.model = model.map_or(ask.claim.model, Model::Only);
        if searches.count >= SEARCHES
            || (claimant.is_none() && !preempts)
            || searches.no_victims.contains(&(own, claimant))
            || (candidate.is_one_gang() && searches.failed.contains(&(own, ask, reservations())))
        {
            continue;
        }
        let running = searches.running.get_or_insert_with(|| by_queue(ledger.view));
        let mut outranked = victims::outranked(ledger, running, candidate, claimant, is_borrowed);
        if outranked.is_empty() {
            searches.no_victims.insert((own, claimant));
            continue;
        }
        trial.complete_bookings(ledger);
        // The replicas of a job with roles inherit its GPU models.
        let narrowed = model.filter(|_| !candidate.is_one_gang()).map(|model| {
            let mut spec = spec.clone();
            spec.shape.nodes.gpu_models = vec![view.index().model_name(model).to_owned()];
            spec
        });
        let job = Candidate { spec: narrowed.as_ref().unwrap_or(spec), ask, ..*candidate };
        keep_useful(&mut trial.draft, &job, &mut outranked, at_limit.is_some());
        let search = Search { ledger, job: &job, pass: None, at_limit };
        match now_or_later(search, trial, &mut searches.count, &outranked) {
            Some(Found::Place(placement)) => {
                placement.put_on(&mut trial.draft, &ask.claim);
                return Some(Found::Place(placement));
            }
            Some(found) => later = later.or(Some(found)),
            None => {
                searches.failed.extend(candidate.is_one_gang().then(|| (own, ask, reservations())))
            }
        }
    }
    later
}

/// Keeps the gangs on nodes that the job can use. Those that could make room only for its roles without GPUs go last.
/// At a limit, a gang on any node can help.
fn keep_useful(
    draft: &mut Overlay<'_>,
    job: &Candidate<'_>,
    gangs: &mut Vec<Gang<'_>>,
    is_at_limit: bool,
) {
    let claims = match RequiredReplicas::of(draft, job.spec) {
        Some(replicas) => replicas.roles.iter().map(|role| role.ask.claim).collect(),
        None => vec![job.ask.claim],
    };
    let helps = |gang: &Gang<'_>, has_gpus: bool| {
        claims.iter().filter(|claim| (claim.gpus > 0) == has_gpus).any(|claim| {
            let mut nodes = gang.allocation.nodes().filter_map(|node| draft.view.pos_of(node));
            claim.is_wide() || nodes.any(|pos| draft.admits(claim, pos))
        })
    };
    let others: Vec<_> = gangs.extract_if(.., |gang| !helps(gang, true)).collect();
    gangs.extend(others.into_iter().filter(|gang| is_at_limit || helps(gang, false)));
}

/// Chooses victims among the gangs that the job outranks. The draft is unchanged.
fn now_or_later<'a>(
    search: Search<'_, 'a>,
    trial: &mut Trial<'a>,
    searches: &mut u32,
    outranked: &[Gang<'a>],
) -> Option<Found> {
    let (ledger, view, spec) = (search.ledger, search.ledger.view, search.job.spec);
    if outranked.is_empty() || !search.is_admitted_without(outranked) {
        return None;
    }
    *searches += 1;
    let is_mature = |gang: &Gang<'_>| view.now_ms() >= gang.protected_until_ms(view);
    let mature = outranked.iter().copied().filter(is_mature).collect();
    if let Some((placement, victims)) = search.among_borrowers(&mut trial.draft, mature) {
        // Apply lets a job exceed its limit only if it preempts a gang that is still running.
        let preempts = victims.iter().any(|gang| !ledger.evicted.stops_job_of(gang.job));
        return Some(if preempts || search.at_limit.is_none() {
            Found::Place(placement)
        } else {
            Found::QueueWaits
        });
    }
    let mut later = victims::borrowers(ledger, spec, outranked);
    later.retain(|gang| is_mature(gang) || gang.job.spec.queue != spec.queue);
    if later.iter().all(is_mature) {
        return None;
    }
    later.sort_by_key(|gang| if is_mature(gang) { 0 } else { gang.leaves_by_ms(view) });
    let (placement, victims) = search.make_room(&mut trial.draft, &later)?;
    victims::can_all_leave(ledger, spec, &victims).then_some(())?;
    let last = victims
        .iter()
        .filter(|gang| !is_mature(gang))
        .max_by_key(|gang| gang.leaves_by_ms(view))?;
    let claims =
        placement.parts.iter().flat_map(|part| part.placement.on.iter().map(|_| part.claim));
    Some(Found::Later(Booking {
        claims: claims.collect(),
        start_ms: last.leaves_by_ms(view),
        after: Some(last.job.id),
        on: placement.on.into(),
    }))
}

/// Preempts as few gangs as `pass` needs for the next attempt of a gang that is replacing nodes or growing. `demand` is the
/// part of that attempt that its queue is not charged for yet. The draft is unchanged.
pub(crate) fn for_next_attempt<'a>(
    search: Search<'_, 'a>,
    trial: &mut Trial<'a>,
    searches: &mut Searches<'a>,
    demand: &Demand<'_>,
) -> Option<Placement> {
    let Search { ledger, job, .. } = search;
    let claimants = ledger.book.guarantees(demand).into_iter().map(|(id, _)| Some(id));
    let running = searches.running.get_or_insert_with(|| by_queue(ledger.view));
    claimants.chain([None]).find_map(|claimant| {
        let mut mature = victims::outranked(ledger, running, job, claimant, false);
        mature.retain(|gang| {
            gang.job.id != job.id && ledger.view.now_ms() >= gang.protected_until_ms(ledger.view)
        });
        if mature.is_empty() || searches.count >= SEARCHES {
            return None;
        }
        searches.count += 1;
        Some(search.among_borrowers(&mut trial.draft, mature)?.0)
    })
}

/// Running gangs by the name of their queue.
fn by_queue(view: &Cluster) -> BTreeMap<&str, Vec<Gang<'_>>> {
    let mut gangs: BTreeMap<&str, Vec<Gang<'_>>> = BTreeMap::new();
    for (job, allocation) in occupant::allocated_jobs(view) {
        // Preemptible jobs without GPUs are evicted like fillers.
        let may_lose_cores = !allocation.resources.preemptible
            && (job.spec.is_replica() || !*job.spec.control.never_preemptible)
            && !planted(Bug::CoresBlockGuarantee);
        if allocation.stop.is_none()
            && matches!(job.state, JobState::Starting | JobState::Running)
            && (!allocation.resources.is_cpu_only() || may_lose_cores)
        {
            let gang = Gang { job, allocation, returns_home: false };
            gangs.entry(&job.spec.queue).or_default().push(gang);
        }
    }
    gangs
}
