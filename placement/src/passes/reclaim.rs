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
mod next_attempt;
mod victims;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::{
        AllocationId, QueueId,
        reasons::{Choice, Why},
    },
    scheduler::{
        jobs::{Job, JobState},
        nodes::{Allocation, StopReason},
        queues::Queue,
    },
};
use rowen_topology::NodePos;

pub(crate) use self::{gang::Gang, next_attempt::for_next_attempt};
use crate::{
    ask::{Ask, Candidate, Model},
    capacity::{
        counts::{Counts, Pool},
        domains::fewest,
        draft::Draft,
        occupant,
        overlay::Overlay,
    },
    fit,
    grant::Placement,
    ledger::Ledger,
    passes::{
        allocate, clear,
        coming::{self, Waits},
        request,
    },
    reason,
    replicas::RequiredReplicas,
    timeline::periods::Booking,
    trial::Trial,
};

/// The most gangs that are preempted for one job.
const MOST: usize = 128;
/// The most searches in one cycle. Each search tries many drafts.
const SEARCHES: u32 = 64;

/// A waiting gang's queue, if the cluster has queues, and whether the gang is billed by the GPU-hour.
type Rank = (Option<QueueId>, bool);

/// The results of the cycle's earlier searches.
#[derive(Default)]
pub(crate) struct Searches<'a> {
    count: u32,
    /// Requests for which a queue has too few eligible victims. Its later gangs have no more.
    failed: BTreeSet<(Rank, Ask)>,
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

/// Searches for gangs whose preemption makes room for the gang, both on nodes and under its queue's limit.
pub(crate) fn reclaim<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: &mut Searches<'a>,
    candidate: &Candidate<'_>,
) -> Option<Found> {
    let ask = candidate.ask.with(candidate.ask.least);
    let (view, spec) = (ledger.view, candidate.spec);
    let (queue, outranks_hourly) =
        (view.queue_named(&spec.queue), Commerce::outranks_hourly_jobs(view, spec));
    if queue.is_none() && !(outranks_hourly && view.queues().is_empty()) {
        return None;
    }
    let own = (queue.map(|queue| queue.id), Commerce::yields_to_training(view, spec));
    let preempts = outranks_hourly
        || queue.is_some_and(|queue| queue.spec.preempts)
        || victims::borrows_limit(ledger, candidate);
    let guarantees = ledger.queues.guarantees(candidate.spec, candidate.least_gpus());
    let unclaimed = guarantees.iter().all(|(_, model)| model.is_some()).then_some((None, None));
    let claims = guarantees.into_iter().map(|(queue, model)| (Some(queue), model)).chain(unclaimed);
    for (claimant, model) in claims {
        let mut ask = ask;
        ask.claim.model = model.map_or(ask.claim.model, Model::Only);
        if searches.count >= SEARCHES
            || (claimant.is_none() && !preempts)
            || (candidate.is_one_gang() && searches.failed.contains(&(own, ask)))
            || searches.no_victims.contains(&(own, claimant))
        {
            continue;
        }
        let running = searches.running.get_or_insert_with(|| by_queue(ledger.view));
        let mut outranked = victims::outranked(ledger, running, candidate, claimant);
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
        keep_useful(&mut trial.draft, &job, &mut outranked);
        match search(ledger, trial, &mut searches.count, &job, &outranked) {
            Some(Found::Place(placement)) => {
                placement.put_on(&mut trial.draft, &ask.claim);
                return Some(Found::Place(placement));
            }
            Some(found) => return Some(found),
            None => searches.failed.extend(candidate.is_one_gang().then_some((own, ask))),
        }
    }
    None
}

/// Keeps the gangs on nodes that the job can use. Those that could make room only for its roles without GPUs go last.
fn keep_useful(draft: &mut Overlay<'_>, job: &Candidate<'_>, gangs: &mut Vec<Gang<'_>>) {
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
    gangs.extend(others.into_iter().filter(|gang| helps(gang, false)));
}

/// Chooses victims among the gangs that the job outranks. The draft is unchanged.
fn search<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: &mut u32,
    job: &Candidate<'_>,
    outranked: &[Gang<'a>],
) -> Option<Found> {
    let (view, spec) = (ledger.view, job.spec);
    let is_mature =
        |gang: &Gang<'_>| view.now_ms() >= view.protected_until_ms(gang.allocation, &gang.job.spec);
    let mut mature: Vec<Gang<'a>> = outranked.iter().copied().filter(is_mature).collect();
    let may = victims::borrowers(ledger, spec, &mature);
    if let Some((full, ..)) = ledger.queues.passed(spec, job.least_gpus(), &BTreeMap::new()) {
        if !may.is_empty() && regains_limit_soon(ledger, job, full, &may) {
            return Some(Found::QueueWaits);
        }
        let may: Vec<_> = may.into_iter().filter(|gang| is_below(view, gang.job, full)).collect();
        if job.ask.claim.is_share() || may.is_empty() || !is_within_limit(ledger, job, &may) {
            return None;
        }
        *searches += 1;
        let draft = &mut trial.draft;
        let leavers = coming::leavers(draft, Waits::ForFillers, None);
        let leavers = coming::in_time(&leavers, coming::longest_notice_ms(view));
        let placement = coming::after_release(draft, &leavers, |draft| {
            replace_at_limit(ledger, draft, job, &may)
        })?;
        // Apply lets a job exceed its limit only if it preempts a gang that is still running.
        let mut victims = may.iter().filter(|gang| placement.victims.contains(&gang.allocation.id));
        if victims.all(|gang| ledger.evicted.stops_job_of(gang.job)) {
            return Some(Found::QueueWaits);
        }
        let placement = coming::awaiting(draft, &job.ask.claim, placement, &leavers);
        return request::is_accepted(ledger, job, &placement).then_some(Found::Place(placement));
    }
    *searches += u32::from(!outranked.is_empty());
    let mut allowed = |gangs: &[Gang<'a>]| {
        make_room(ledger, &mut trial.draft, job, gangs)
            .filter(|(_, victims)| victims::can_all_leave(ledger, spec, victims))
    };
    let is_accepted =
        |(placement, _): &(Placement, _)| request::is_accepted(ledger, job, placement);
    if let Some((placement, _)) = allowed(&may).filter(is_accepted) {
        return Some(Found::Place(placement));
    }
    // Other gangs of the same queues may be on nodes that suit the job better.
    mature.truncate(victims::MOST);
    if mature.len() > may.len() {
        let found = allowed(&mature).or_else(|| {
            // Only the last victim can take its queue below the guarantee, so one large gang may do where small ones do not.
            mature.sort_by_cached_key(|gang| {
                let gpus = view.gpus_of_allocation(gang.allocation.id);
                (gpus > 0, Reverse(gpus))
            });
            allowed(&mature)
        });
        if let Some((placement, _)) = found.filter(is_accepted) {
            return Some(Found::Place(placement));
        }
    }
    let mut later = victims::borrowers(ledger, spec, outranked);
    later.retain(|gang| is_mature(gang) || gang.job.spec.queue != spec.queue);
    if later.iter().all(is_mature) {
        return None;
    }
    later.sort_by_key(|gang| if is_mature(gang) { 0 } else { gang.leaves_by_ms(view) });
    let (placement, victims) = allowed(&later)?;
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

/// The gang's placement, and the minimal set of victims among `may`. Resources that are released within the victims'
/// grace period count as free. The draft is unchanged.
pub(crate) fn make_room<'a>(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    may: &[Gang<'a>],
) -> Option<(Placement, Vec<Gang<'a>>)> {
    let leavers = coming::leavers(draft, Waits::ForAll, None);
    let notice_ms = may.iter().map(|gang| gang.allocation.notice_ms).max()?;
    let leavers = coming::in_time(&leavers, notice_ms);
    let (placement, victims) = coming::after_release(draft, &leavers, |draft| {
        let found = needed(ledger, draft, job, may);
        // Fewer victims may suffice next to allocations that are already stopping.
        let near = |gang: &Gang<'_>| coming::is_beside(draft.view, gang.allocation, &leavers);
        let mut nearest = if leavers.is_empty() { Vec::new() } else { may.to_vec() };
        nearest.sort_by_cached_key(|gang| (gang.job.spec.priority, !near(gang)));
        let others = needed(ledger, draft, job, &nearest);
        let victims = found.into_iter().chain(others).min_by_key(Vec::len)?;
        let placement = place(ledger, draft, job, &victims)?;
        // With roles, a victim elsewhere can change the choices of the first replicas, but apply would reject it.
        let is_valid =
            job.is_one_gang() || in_the_way(ledger, draft, job, &victims)?.len() == victims.len();
        is_valid.then_some((placement, victims))
    })?;
    Some((coming::awaiting(draft, &job.ask.claim, placement, &leavers), victims))
}

/// The necessary gangs in the shortest prefix of `may` that makes the gang fit.
fn needed<'a>(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    may: &[Gang<'a>],
) -> Option<Vec<Gang<'a>>> {
    let fits = |draft: &mut Draft<'_>, gangs: &[Gang<'_>]| {
        let before = draft.checkpoint();
        gangs.iter().for_each(|gang| vacate(draft, gang));
        let fits = request::fits(ledger, draft, job);
        draft.rollback(before);
        fits
    };
    let mut some = shortest_prefix(draft, may, fits)?;
    if some.len() > 1 {
        // Most of the small gangs in the prefix are on other nodes.
        let there = in_the_way(ledger, draft, job, &some);
        some = there.filter(|there| fits(draft, there)).unwrap_or(some);
    }
    drop_unneeded(draft, some, fits)
}

/// Whether a queue at its limit regains enough GPUs within the victims' grace period. Apply counts only the GPUs of
/// preempted gangs, so the waiting gang is admitted only after the others have stopped.
fn regains_limit_soon(
    Ledger { view, queues, .. }: &Ledger<'_>,
    job: &Candidate<'_>,
    full: &Queue,
    may: &[Gang<'_>],
) -> bool {
    let notice_ms = may.iter().map(|gang| gang.allocation.notice_ms).max().unwrap_or(0);
    let gives_back = |one: &&Allocation| {
        let Some(job) = occupant::releasing_job(view, one) else { return false };
        let evicted = matches!(job.stopping, Some(StopReason::Evicted { .. }));
        let counts = is_below(view, job, full) && !one.resources.is_extra();
        counts && !evicted && occupant::leaves_in_ms(view, one) <= notice_ms
    };
    let leavers: Vec<AllocationId> = view.stopping().filter(gives_back).map(|one| one.id).collect();
    let all = may.iter().map(|gang| gang.allocation.id).chain(leavers.iter().copied());
    let back = view.given_back(&all.collect::<Vec<_>>());
    !leavers.is_empty() && queues.passed(job.spec, job.least_gpus(), &back).is_none()
}

/// Whether a job is in this queue or in a queue below it.
fn is_below(view: &Cluster, job: &Job, queue: &Queue) -> bool {
    view.queue_line(&job.spec.queue).iter().any(|own| own.id == queue.id)
}

/// Whether the job is within its queues' limits after these gangs and the plan's victims have stopped.
fn is_within_limit(ledger: &Ledger<'_>, job: &Candidate<'_>, gangs: &[Gang<'_>]) -> bool {
    let others = gangs.iter().map(|gang| gang.allocation.id);
    let leaving: Vec<AllocationId> = ledger.evicted.iter().chain(others).collect();
    ledger.queues.passed(job.spec, job.least_gpus(), &ledger.view.given_back(&leaving)).is_none()
}

/// A placement on the GPUs of victims among `may`, which count toward the limit that blocks the gang.
fn replace_at_limit<'a>(
    ledger: &Ledger<'a>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    may: &[Gang<'a>],
) -> Option<Placement> {
    // If another queue is below its guarantee, the gang gets no more GPUs on each node than the victims release. The
    // other queue may be owed the free ones.
    let is_owed = ledger.queues.owes_another(job.spec);
    let open = |draft: &Draft<'_>, pos| draft.free_at(pos) + draft.evictable(pos).gpus.count();
    let found = |draft: &mut Draft<'_>, gangs: &[Gang<'_>]| {
        let before = draft.checkpoint();
        gangs.iter().for_each(|gang| vacate(draft, gang));
        let mut untouched = gpus_by_node(draft, gangs);
        for (pos, gpus) in &mut untouched {
            *gpus = if is_owed { open(draft, *pos).saturating_sub(*gpus) } else { 0 };
        }
        let pass = |draft: &mut Draft<'_>, Candidate { ask, .. }: &Candidate<'_>, _| {
            let mut spot_in = |pool| {
                draft.count(&ask.claim, pool);
                let counts = draft.counted(&ask.claim, pool);
                let there = |pos| match untouched.get(&pos) {
                    Some(gpus) => {
                        counts.at(pos).min(open(draft, pos).saturating_sub(*gpus) / ask.claim.gpus)
                    }
                    None => 0,
                };
                fit::spot(draft, ask, &Counts::count(draft, &ask.claim, there))
            };
            match spot_in(Pool::Free) {
                Some(spot) => Some(allocate::take(draft, ask, spot, Choice::QueueGivesUp)),
                None => spot_in(Pool::Evicted).and_then(|spot| clear::take(draft, ask, spot)),
            }
        };
        let placement = request::each_gang(ledger, draft, job, Pool::Soon, pass);
        draft.rollback(before);
        placement
    };
    let fits = |draft: &mut Draft<'_>, gangs: &[Gang<'_>]| {
        is_within_limit(ledger, job, gangs) && found(draft, gangs).is_some()
    };
    let mut some = shortest_prefix(draft, may, fits)?;
    let on: BTreeSet<NodePos> = found(draft, &some)?.nodes().collect();
    some.retain(|gang| gpus_by_node(draft, &[*gang]).keys().any(|pos| on.contains(pos)));
    let victims = drop_unneeded(draft, some, fits)?;
    let placement = found(draft, &victims)?;
    let on: BTreeSet<NodePos> = placement.nodes().collect();
    let is_there =
        |gang: &Gang<'_>| gpus_by_node(draft, &[*gang]).keys().any(|pos| on.contains(pos));
    let all = victims.iter().all(is_there) && is_within_limit(ledger, job, &victims);
    all.then(|| evicting_these(draft, placement, &victims))
}

/// The shortest prefix of `may` that is sufficient.
fn shortest_prefix<'a>(
    draft: &mut Draft<'_>,
    may: &[Gang<'a>],
    is_enough: impl Fn(&mut Draft<'_>, &[Gang<'a>]) -> bool,
) -> Option<Vec<Gang<'a>>> {
    let enough = fewest(may.len(), |count| is_enough(draft, &may[..count]))?;
    Some(may[..enough].to_vec())
}

/// Removes gangs until each remaining one is necessary.
fn drop_unneeded<'a>(
    draft: &mut Draft<'_>,
    mut gangs: Vec<Gang<'a>>,
    is_enough: impl Fn(&mut Draft<'_>, &[Gang<'a>]) -> bool,
) -> Option<Vec<Gang<'a>>> {
    if gangs.len() > MOST {
        return None;
    }
    for at in (0..gangs.len()).rev() {
        let gang = gangs.remove(at);
        if !is_enough(draft, &gangs) {
            gangs.insert(at, gang);
        }
    }
    Some(gangs)
}

/// GPUs that gangs have on each node.
fn gpus_by_node(draft: &Overlay<'_>, gangs: &[Gang<'_>]) -> BTreeMap<NodePos, u32> {
    let mut gpus = BTreeMap::new();
    for task in gangs.iter().flat_map(|gang| &gang.allocation.tasks).filter(|task| !task.released) {
        if let Some(pos) = draft.view.pos_of(task.node) {
            *gpus.entry(pos).or_default() += task.gpus.count();
        }
    }
    gpus
}

/// The gangs on the nodes that the waiting gang would use if all of them were preempted.
fn in_the_way<'a>(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    gangs: &[Gang<'a>],
) -> Option<Vec<Gang<'a>>> {
    let placement = place(ledger, draft, job, gangs)?;
    Some(on_nodes_of(draft, job, &placement, gangs))
}

/// The gangs on the nodes that a placement uses or keeps clear.
fn on_nodes_of<'a>(
    draft: &Overlay<'_>,
    job: &Candidate<'_>,
    placement: &Placement,
    gangs: &[Gang<'a>],
) -> Vec<Gang<'a>> {
    let mut nodes: Vec<NodePos> = placement.nodes().collect();
    if job.ask.claim.is_wide() {
        nodes.extend(draft.neighbors(&nodes));
    }
    let nodes: BTreeSet<NodePos> = nodes.into_iter().collect();
    let there =
        |gang: &&Gang<'_>| gpus_by_node(draft, &[**gang]).keys().any(|pos| nodes.contains(pos));
    gangs.iter().filter(there).copied().collect()
}

/// The gang's placement after these victims and any necessary fillers are preempted. The draft is unchanged.
fn place(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    victims: &[Gang<'_>],
) -> Option<Placement> {
    let before = draft.checkpoint();
    victims.iter().for_each(|gang| vacate(draft, gang));
    let found = [Pool::Free, Pool::Soon]
        .into_iter()
        .find_map(|pool| request::lay_out(ledger, draft, job, pool));
    draft.rollback(before);
    Some(evicting_these(draft, found?, victims))
}

/// Completes a placement that was found as if `victims` had stopped.
fn evicting_these(
    draft: &Overlay<'_>,
    mut placement: Placement,
    victims: &[Gang<'_>],
) -> Placement {
    let notices = victims.iter().map(|gang| gang.allocation.notice_ms);
    placement.notice_ms = notices.chain([placement.notice_ms]).max().unwrap_or(0);
    placement.victims.extend(victims.iter().map(|gang| gang.allocation.id));
    placement.victims.sort_unstable();
    placement.why = why(draft, victims, &placement);
    placement
}

fn why(draft: &Overlay<'_>, victims: &[Gang<'_>], placement: &Placement) -> Why {
    let nodes = placement.places.iter().filter_map(|place| draft.view.pos_of(place.node));
    let (jobs, more) = reason::first_named(victims.iter().map(|gang| gang.job.id));
    Why::JobsEvicted { at: reason::span(draft, nodes), jobs, more, within_ms: placement.notice_ms }
}

/// Removes a gang from the draft, except for the GPUs that it would reclaim immediately.
fn vacate(draft: &mut Overlay<'_>, gang: &Gang<'_>) {
    draft.vacate(gang.allocation.id, gang.job.spec.shape.nodes.exclusive);
    if gang.returns_home {
        let tasks = gang.allocation.tasks.iter().filter(|task| !task.released);
        for task in tasks.filter(|task| draft.view.is_home(&gang.job.spec.queue, task.node)) {
            if let Some(pos) = draft.view.pos_of(task.node) {
                draft.keep(pos, task.gpus);
            }
        }
    }
}
