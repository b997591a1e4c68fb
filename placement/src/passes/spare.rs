//! The spare pass sets aside empty nodes near a gang that requested spares, in case the gang loses a node.
//!
//! Only other gangs are excluded from spare nodes. Fillers may run there, because their grace period elapses before the
//! gang's node can be confirmed lost.
//!
//! A gang never waits for spare nodes. It receives them with its placement. Spares that are unavailable at that time,
//! or that have been used, are assigned after all waiting gangs are considered.

use std::{cmp::Reverse, collections::BTreeMap};

use rowen_state::{
    model::{AllocationId, GpuMask, NodeId},
    scheduler::{
        jobs::{Job, JobSpec},
        queues::Queue,
    },
};
use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

use crate::{
    ask::Candidate,
    book::{Book, Demand, Right},
    capacity::{counts::Pool, domains::nearness, draft::Draft},
    grant::{Given, Grant},
    ledger::Ledger,
    trial::Trial,
};

/// The gang's number of workers on each node, for [`choose`]. Returns `None` if its placement is incomplete or it is
/// being preempted.
pub(crate) fn nodes_of(ledger: &Ledger<'_>, job: &Job) -> Option<BTreeMap<NodePos, u32>> {
    let view = ledger.view;
    if job.hold.as_ref().is_some_and(|hold| hold.lacks > 0) {
        return None;
    }
    let leaves = |own: AllocationId| ledger.evicted.contains(own);
    let own = job.allocation.and_then(|own| view.allocations().get(own));
    if own.is_some_and(|own| leaves(own.id)) {
        return None;
    }
    let tasks = own.iter().flat_map(|own| own.tasks.iter().map(|task| task.node));
    let held = job.hold.iter().flat_map(|hold| hold.places.iter().map(|place| place.node));
    let mut on: BTreeMap<NodePos, u32> = BTreeMap::new();
    for pos in tasks.chain(held).filter_map(|node| view.pos_of(node)) {
        *on.entry(pos).or_default() += 1;
    }
    Some(on)
}

/// Sets aside the spare nodes that a gang lacks, given its workers on each node and the spares in `have`. They are
/// distributed evenly over the domains in which its workers must stay together.
pub(crate) fn choose(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    candidate: &Candidate<'_>,
    on: &BTreeMap<NodePos, u32>,
    have: &[NodeId],
) -> Vec<Given> {
    let (spec, draft) = (candidate.spec, &mut trial.draft);
    let missing = (spec.shape.spares as usize).saturating_sub(have.len());
    let Some(workers) = on.values().max().filter(|_| missing > 0) else { return Vec::new() };
    let index = draft.index();
    let home = |pos| match on.len() {
        1 => index.domain_of(pos, Level::Site), // everything on the node moves together
        _ => home(index, spec, pos),
    };
    let mut homes: BTreeMap<DomainId, Home> = BTreeMap::new();
    for pos in on.keys() {
        homes.entry(home(*pos)).or_insert(Home { spares: 0, near: *pos });
    }
    for pos in have.iter().filter_map(|node| ledger.view.pos_of(*node)) {
        if let Some(home) = homes.get_mut(&home(pos)) {
            home.spares += 1;
        }
    }
    let mut book = ledger.book.clone();
    let mut spares = Vec::new();
    while spares.len() < missing {
        let Some((domain, near)) = fewest(&homes) else { break };
        let found = empty_node(draft, candidate, domain, near, *workers).and_then(|pos| {
            let demand = demand(&book, candidate, on, pos);
            let may = !borrows(&book, &demand) && book.admit(&demand, Right::Ordinary).is_ok();
            may.then_some((pos, demand))
        });
        let Some((pos, demand)) = found else {
            homes.remove(&domain);
            continue;
        };
        homes.entry(domain).and_modify(|home| home.spares += 1);
        book.take(&demand);
        let gpus = u32::from(index.gpu_count(pos));
        let on = vec![Grant { pos, gpus: GpuMask::first(gpus), workers: 0 }];
        let spare = Given::kept(candidate, on, ledger.view.now_ms());
        spare.put_on(draft);
        spares.push(spare);
    }
    spares
}

/// A domain inside which a node of the gang can be replaced.
struct Home {
    spares: u32,
    /// One of the gang's nodes there.
    near: NodePos,
}

/// The domain with the fewest spare nodes.
fn fewest(homes: &BTreeMap<DomainId, Home>) -> Option<(DomainId, NodePos)> {
    let (domain, home) = homes.iter().min_by_key(|(domain, home)| (home.spares, **domain))?;
    Some((*domain, home.near))
}

/// The tightest domain inside which workers on a node must stay together with those on other nodes.
fn home(index: &FlatIndex, spec: &JobSpec, pos: NodePos) -> DomainId {
    let groups = spec.shape.groups.iter().filter(|group| !group.preferred);
    let levels = spec.required.into_iter().chain(groups.map(|group| group.level));
    let domains = levels.map(|level| index.domain_of(pos, level));
    let of_several = domains.filter(|domain| index.domain(*domain).nodes.len() > 1);
    let tightest = of_several.max_by_key(|domain| domain.level);
    tightest.unwrap_or_else(|| index.domain_of(pos, Level::Site))
}

/// The nearest node without a gang on which the workers fit.
fn empty_node(
    draft: &mut Draft<'_>,
    candidate: &Candidate<'_>,
    domain: DomainId,
    near: NodePos,
    workers: u32,
) -> Option<NodePos> {
    let alone = candidate.ask.claim.alone();
    draft.count(&alone, Pool::Evicted);
    let counts = draft.counted(&alone, Pool::Evicted);
    let queue = &candidate.spec.queue;
    let fits = |pos: &NodePos| {
        counts.at(*pos) >= workers
            && !draft.has_moved(*pos)
            && !draft.view.node_at(*pos).owners().into_iter().any(|id| draft.view.is_gang(id))
            && !draft.view.is_foreign(queue, draft.rooms().node(*pos))
    };
    let index = draft.index();
    draft.nodes_of(domain).filter(fits).min_by_key(|pos| {
        (
            draft.risk(&alone, *pos),
            Reverse(nearness(index, near, *pos)),
            index.gpu_count(*pos),
            *pos,
        )
    })
}

/// The demand of a spare node. A gang is already charged for the nodes of its exclusive NVLink domains.
pub(crate) fn demand<'d, 'a: 'd>(
    book: &Book<'a>,
    job: &Candidate<'d>,
    on: &BTreeMap<NodePos, u32>,
    pos: NodePos,
) -> Demand<'d> {
    let domain = |pos| book.view.index().domain_of(pos, Level::Nvlink);
    let is_charged = job.ask.claim.is_wide()
        && book.counts_idle_gpus(job.spec)
        && on.keys().any(|own| domain(*own) == domain(pos));
    book.least(job).only(if is_charged { 0 } else { book.view.index().gpu_count(pos).into() })
}

/// Whether a queue would have to borrow for a spare node. Where queues have guarantees it may not, because no queue could reclaim the
/// node.
fn borrows(book: &Book<'_>, demand: &Demand<'_>) -> bool {
    let guarantees = book.view.queues().values().any(|queue| queue.spec.quota.guarantee_gpus > 0);
    let over = |own: &Queue| book.used(own) + demand.gpus > own.spec.quota.guarantee_gpus;
    guarantees && book.view.queue_named(&demand.spec.queue).is_some_and(over)
}
