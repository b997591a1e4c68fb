//! The cells pass places a gang in one of its queue's guaranteed shapes, as if the queue had exclusive use of the
//! shape. A *cell* is one domain of such a shape. Any other work in a cell is a *guest*, and is evicted if the gang
//! needs its resources.
//!
//! This pass runs for all queues before any other pass, so that no gang is placed where it would be preempted
//! immediately. A gang's placement depends only on the other gangs of its queue. Guests only break ties: among equal
//! cells, the cell with the fewest guests is chosen. A gang therefore waits at most one grace period longer than it
//! would on a dedicated cluster.
//!
//! As on a dedicated cluster, small gangs cannot starve a large gang. After the large gang has waited a long time,
//! later gangs of its queue are kept off the nodes that are closest to fitting it.

mod node;

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    model::{AllocationId, GpuMask, JobId, QueueId, reasons::Why},
    scheduler::{
        index::End,
        nodes::Owner,
        queues::{Cell, Phase, Queue, Reservation},
    },
};
use rowen_topology::{Level, NodePos};

use self::node::{CellNode, GuestId};
use crate::{
    ask::{Ask, Candidate},
    book::Right,
    capacity::{
        counts::{Counts, Fits, Pool},
        domains::fewest,
        draft::Draft,
        occupant,
        overlay::Overlay,
    },
    fit::{self, Spot},
    grant::{Grant, NEVER, Placement, places},
    ledger::Ledger,
    passes::request,
    reason,
    replicas::RequiredReplicas,
    timeline::periods::UNKNOWN,
    trial::{Proposal, Trial},
};

/// The state of all queues' cells, including the gangs that this pass has placed.
#[derive(Clone, Default)]
pub(crate) struct Cells {
    nodes: BTreeMap<NodePos, CellNode>,
    /// Requests that do not fit in a queue's cells. The key includes whether the gang may use nodes that are set aside,
    /// and the number of calendar reservations that begin before it ends.
    unplaceable: BTreeSet<(QueueId, Ask, bool, usize)>,
    /// Whether the cells of a queue would hold a request if the queue had no other gangs.
    empty: BTreeMap<(QueueId, Ask), bool>,
    /// Nodes that this plan has assigned as replacements or spares.
    closed: BTreeSet<NodePos>,
    /// Nodes on which other interrupted jobs keep resources, while one of them is placed.
    pub(crate) claimed: BTreeSet<NodePos>,
    /// Jobs that have given up their pending placements.
    yielded: BTreeSet<JobId>,
    /// Guests that this plan preempts.
    leaving: BTreeSet<GuestId>,
    /// At least one of those guests is a running gang.
    preempts_running: bool,
    /// The nodes that each queue sets aside for its first waiting gang.
    kept: BTreeMap<QueueId, Kept>,
}

/// Nodes that are set aside for one gang of a queue.
#[derive(Clone)]
struct Kept {
    job: JobId,
    nodes: BTreeSet<NodePos>,
    /// When the queue's gangs on these nodes end according to their time limits, or [`UNKNOWN`].
    until_ms: u64,
}

/// The obstacles that a count considers in a queue's cells. Guests never count.
#[derive(Clone, Copy)]
enum Beside<'c> {
    Nothing,
    /// Gangs of the queue.
    Own,
    /// Gangs of the queue, and the nodes that are set aside for a waiting gang.
    Kept(&'c BTreeSet<NodePos>),
}

/// Places the job on the draft, with all its GPUs in the cells of its queue.
pub(crate) fn place<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    cells: &mut Cells,
    job: &Candidate<'_>,
) -> Option<Proposal<'a>> {
    if job.is_one_gang() {
        return place_gang(ledger, &mut trial.draft, cells, job);
    }
    let view = ledger.view;
    let line = view.queue_line(&job.spec.queue);
    if cells.load_line(view, &line).is_empty()
        || ledger.book.admit(&ledger.book.least(job), Right::Own).is_err()
    {
        return None;
    }
    let (mut copy, mut yields) = (Cells::default(), Vec::new());
    let placement =
        request::each_gang(ledger, &mut trial.draft, job, Pool::Empty, |draft, gang, is_first| {
            if is_first {
                (copy, yields) = (cells.clone(), Vec::new());
                copy.close(
                    draft.moved_nodes().iter().copied().filter(|pos| draft.has_new_cpu_task(*pos)),
                );
            }
            let found = place_gang(ledger, draft, &mut copy, gang)?;
            yields.extend(found.yields);
            Some(found.placement)
        })?;
    *cells = copy;
    cells.close(placement.on.iter().filter(|grant| grant.gpus.is_empty()).map(|grant| grant.pos));
    Some(Proposal { yields, in_own_shape: true, ..placement.into() })
}

fn place_gang<'a>(
    ledger: &Ledger<'a>,
    draft: &mut Draft<'_>,
    cells: &mut Cells,
    candidate: &Candidate<'_>,
) -> Option<Proposal<'a>> {
    let view = ledger.view;
    let line = view.queue_line(&candidate.spec.queue);
    let own = line.first()?.id;
    // A gang may use nodes that are set aside if it ends before the gangs that already run there.
    let end_ms = End::of_new(candidate.spec, view.now_ms()).unwrap_or(NEVER);
    let ends_in_time = cells.kept.get(&own).is_none_or(|kept| end_ms <= kept.until_ms);
    let windows = view.reservations().values().filter_map(|one| one.gone_by_ms(view.now_ms()));
    let key = (own, candidate.ask, ends_in_time, windows.filter(|by_ms| *by_ms < end_ms).count());
    let share = candidate.ask.claim.is_share(); // A share can start anywhere.
    if share || cells.unplaceable.contains(&key) {
        return None;
    }
    let mut of_line = cells.load_line(view, &line);
    of_line.first()?;
    of_line.sort_by_cached_key(|cell| cells.guests_in(view, cell));
    let kept = cells.kept.get(&own).filter(|kept| !ends_in_time && kept.job != candidate.id);
    let beside = kept.map_or(Beside::Own, |kept| Beside::Kept(&kept.nodes));
    let find = |ask: &Ask| cells.find(draft, ask, &of_line, beside, end_ms);
    let Some((ask, spot)) = find(&candidate.ask) else {
        cells.unplaceable.extend(cells.claimed.is_empty().then_some(key));
        return None;
    };
    // An elastic gang has as many workers as its limits allow.
    let most = ledger.book.most_workers(candidate, ask.workers, Some(Right::Own))?;
    let (ask, spot) = match most == ask.workers {
        true => (ask, spot),
        false => find(&candidate.ask.at_most(most))?,
    };
    let spot = cells.or_last_nodes(draft, candidate, &line, (&ask, spot), beside, end_ms)?;
    let proposal = cells.take(draft, &ask, spot);
    proposal.placement.put_on(draft, &ask.claim);
    Some(proposal)
}

/// Sets aside nodes in the queue's cells for a waiting gang that would fit there after other gangs of the queue end.
pub(crate) fn keep(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    cells: &mut Cells,
    candidate: &Candidate<'_>,
) {
    let view = ledger.view;
    let line = view.queue_line(&candidate.spec.queue);
    let own = line.first().map(|queue| queue.id).filter(|own| !cells.kept.contains_key(own));
    let Some(own) = own else { return };
    let Some(ask) = as_one_request(draft, candidate) else { return };
    if ask.claim.is_share() || !cells.fit_when_empty(draft, &line, &ask) {
        return;
    }
    let mut nodes = nodes_of(view, &line);
    let own_gpus = |pos: &NodePos| cells.nodes[pos].all.without(cells.nodes[pos].open);
    let in_the_way: u32 = nodes.iter().map(|pos| own_gpus(pos).count()).sum();
    let more = ask.gpus().saturating_sub(in_the_way.into());
    if ledger.book.admit(&ledger.book.least(candidate).only(more), Right::Own).is_err() {
        return; // The queue's limit would still block the gang.
    }
    nodes.sort_by_key(|pos| (own_gpus(pos).count(), *pos));
    let count =
        |first: usize| cells.count(draft, &ask, nodes[..first].iter().copied(), Beside::Nothing);
    let enough = fewest(nodes.len(), |first| fit::fits(draft, &ask, &count(first)));
    let spot = enough.and_then(|enough| fit::spot(draft, &ask, &count(enough)));
    let on: Vec<NodePos> = spot.iter().flat_map(|spot| &spot.on).map(|(pos, _)| *pos).collect();
    let until_ms = on.iter().map(|pos| ends_ms(view, *pos, own_gpus(pos))).max().unwrap_or(0);
    let beside = if ask.claim.is_wide() { draft.neighbors(&on) } else { BTreeSet::new() };
    let nodes = beside.into_iter().chain(on).collect();
    cells.kept.insert(own, Kept { job: candidate.id, nodes, until_ms });
}

/// Why a gang is confined to its queue's cells, if it is. That is the case if the queue's limit does not exceed the
/// cells and the gang fits in the empty cells. GPUs elsewhere would use up the limit that the cells need.
pub(crate) fn confinement(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    cells: &mut Cells,
    candidate: &Candidate<'_>,
) -> Option<Why> {
    let view = ledger.view;
    let line = view.queue_line(&candidate.spec.queue);
    let closed = confining_queue(view, &line)?;
    let ask = as_one_request(draft, candidate)?;
    let fits = !ask.claim.is_share() && cells.fit_when_empty(draft, &line, &ask);
    fits.then_some(Why::OwnShapesTaken(closed))
}

/// The first of these queues whose limit does not exceed its cells.
fn confining_queue(view: &Cluster, line: &[&Queue]) -> Option<QueueId> {
    let is_confined = |queue: &&&Queue| {
        let nodes = view.cells_of(queue).flat_map(|cell| positions(view, cell));
        let gpus: u64 = nodes.map(|pos| u64::from(view.index().gpu_count(pos))).sum();
        gpus > 0 && queue.spec.quota.limit_gpus.is_some_and(|limit| limit <= gpus)
    };
    line.iter().find(is_confined).map(|queue| queue.id)
}

/// The start of the next calendar reservation of the gang's queue in which the gang fits.
pub(crate) fn opens_ms(
    draft: &mut Draft<'_>,
    cells: &mut Cells,
    candidate: &Candidate<'_>,
) -> Option<u64> {
    let (view, queue) = (draft.view, &candidate.spec.queue);
    let coming = view.reservations().values().filter(|one| one.phase == Phase::Planned);
    let mut coming: Vec<_> = coming.filter(|one| view.is_for(one, queue)).collect();
    coming.first()?;
    let ask = as_one_request(draft, candidate)?;
    coming.sort_by_key(|one| (one.start_ms, one.id));
    let holds = |one: &&Reservation| {
        one.cells.iter().for_each(|cell| cells.load(view, cell));
        let nodes = one.nodes().filter_map(|node| view.pos_of(node));
        fit::fits(draft, &ask, &cells.count(draft, &ask, nodes, Beside::Nothing))
    };
    coming.into_iter().find(holds).map(|one| one.start_ms)
}

/// The smallest request for all of a job's GPUs. `None` if it has replicas that no single request describes, or
/// that can never start.
fn as_one_request(draft: &mut Draft<'_>, job: &Candidate<'_>) -> Option<Ask> {
    match RequiredReplicas::of(draft, job.spec) {
        Some(replicas) => {
            replicas.as_one_request().filter(|_| request::never(draft, job).is_none())
        }
        None => Some(job.smallest().ask),
    }
}

impl Cells {
    /// The nodes that are set aside for a waiting gang, if any.
    pub(crate) fn kept_for(&self, job: JobId) -> Option<&BTreeSet<NodePos>> {
        let mut kept = self.kept.values();
        kept.find(|kept| kept.job == job).map(|kept| &kept.nodes)
    }

    /// Whether this pass has preempted a running gang or revoked a pending placement.
    pub(crate) fn preempts_gangs(&self) -> bool {
        self.preempts_running || !self.yielded.is_empty()
    }

    /// Closes these nodes to gangs for the rest of the cycle.
    pub(crate) fn close(&mut self, nodes: impl IntoIterator<Item = NodePos>) {
        self.closed.extend(nodes);
    }

    /// Loads and returns the cells of these queues.
    fn load_line<'v>(&mut self, view: &'v Cluster, line: &[&'v Queue]) -> Vec<&'v Cell> {
        let all: Vec<&Cell> = line.iter().flat_map(|queue| view.cells_of(queue)).collect();
        all.iter().for_each(|cell| self.load(view, cell));
        all
    }

    fn load(&mut self, view: &Cluster, cell: &Cell) {
        for pos in positions(view, cell) {
            let load = || {
                let mut node = CellNode::of(view, view.node_at(pos)).without(&self.yielded);
                node.mark_stopping(&self.leaving);
                node
            };
            self.nodes.entry(pos).or_insert_with(load);
        }
    }

    /// The sort key of a cell: cells that the queue already uses come first, then those in which guest gangs use the
    /// fewest GPUs.
    fn guests_in(&self, view: &Cluster, cell: &Cell) -> (bool, u32, Option<NodePos>) {
        let nodes = || positions(view, cell).map(|pos| &self.nodes[&pos]);
        let unused = !nodes().any(|node| node.used);
        let guests = if unused { nodes().map(CellNode::gpus_of_gangs).sum() } else { 0 };
        (unused, guests, positions(view, cell).next())
    }

    fn fit_when_empty(&mut self, draft: &Overlay<'_>, line: &[&Queue], ask: &Ask) -> bool {
        let Some(own) = line.first() else { return false };
        if let Some(known) = self.empty.get(&(own.id, *ask)) {
            return *known;
        }
        self.load_line(draft.view, line);
        let nodes = nodes_of(draft.view, line);
        let count = || self.count(draft, ask, nodes.iter().copied(), Beside::Nothing);
        let fits = !nodes.is_empty() && fit::fits(draft, ask, &count());
        self.empty.insert((own.id, *ask), fits);
        fits
    }

    /// Fits a gang that ends by `end_ms` in the shortest prefix of `cells`. Also returns the request with the resulting
    /// number of workers.
    fn find(
        &self,
        draft: &Overlay<'_>,
        ask: &Ask,
        cells: &[&Cell],
        beside: Beside<'_>,
        end_ms: u64,
    ) -> Option<(Ask, Spot)> {
        let count = |first: usize| {
            let nodes = cells[..first].iter().flat_map(|cell| positions(draft.view, cell));
            let nodes = nodes.filter(|pos| end_ms <= self.nodes[pos].gone_by_ms);
            self.count(draft, ask, nodes, beside)
        };
        let ask = match ask.least < ask.workers {
            true => ask.with(fit::most(draft, ask, &count(cells.len()))),
            false => *ask,
        };
        let enough = fewest(cells.len(), |first| fit::fits(draft, &ask, &count(first)))?;
        let counts = count(enough);
        let spot = fit::spot(draft, &ask, &counts)?;
        Some((ask, self.past_guests(draft, &ask, &counts, spot)))
    }

    /// Keeps a restarting replica from preempting guests, such as its job's extra replicas, while its last nodes have
    /// room. Returns `None` if those nodes are outside the cells.
    fn or_last_nodes(
        &self,
        draft: &Overlay<'_>,
        candidate: &Candidate<'_>,
        line: &[&Queue],
        (ask, spot): (&Ask, Spot),
        beside: Beside<'_>,
        end_ms: u64,
    ) -> Option<Spot> {
        let (view, claim) = (draft.view, &ask.claim);
        let is_clear = |spot: &Spot| {
            spot.on.iter().all(|(pos, workers)| self.nodes[pos].is_clear_for(claim, *workers))
        };
        let has_room = |(pos, workers): (&NodePos, &u32)| {
            draft.admits(claim, *pos) && draft.node(*pos).holds(claim, |_| false) >= *workers
        };
        let last = (view.jobs().get(candidate.id))
            .filter(|job| occupant::keeps_its_place(view, job) && !is_clear(&spot))
            .and_then(|job| occupant::last_workers(view, job))
            .filter(|last| !last.is_empty() && last.iter().all(has_room));
        let Some(last) = last else { return Some(spot) };
        let own = nodes_of(view, line);
        if last.keys().any(|pos| !own.contains(pos)) {
            return confining_queue(view, line).map(|_| spot);
        }
        let open = last.into_keys().filter(|pos| end_ms <= self.nodes[pos].gone_by_ms);
        let there = fit::spot(draft, ask, &self.count(draft, ask, open, beside));
        there.filter(is_clear).or(Some(spot))
    }

    /// Replaces nodes on which guests would be preempted with equivalent nodes that need no preemption.
    fn past_guests(&self, draft: &Overlay<'_>, ask: &Ask, counts: &Counts, mut spot: Spot) -> Spot {
        if ask.claim.is_wide() {
            return spot;
        }
        let index = draft.index();
        let like = |pos: &NodePos| (counts.at(*pos), self.nodes[pos].open.count());
        let mut used: BTreeSet<NodePos> = spot.on.iter().map(|(pos, _)| *pos).collect();
        for at in 0..spot.on.len() {
            let (pos, workers) = spot.on[at];
            if self.nodes[&pos].is_clear_for(&ask.claim, workers) {
                continue;
            }
            let near = Level::ALL.into_iter().rev().map(|level| index.domain_of(pos, level));
            let near = near.map(|domain| index.domain(domain).nodes.clone());
            let mut near = near.filter(|nodes| nodes.len() > 1).take(1).flatten().map(NodePos);
            let better = near.find(|other| {
                let open = counts.at(*other) > 0 && !used.contains(other);
                let alike = open && like(other) == like(&pos);
                alike && self.nodes[other].is_clear_for(&ask.claim, workers)
            });
            if let Some(better) = better {
                used.remove(&pos);
                used.insert(better);
                spot.on[at].0 = better;
            }
        }
        spot.on.sort_unstable();
        spot
    }

    /// Workers that these nodes hold.
    fn count(
        &self,
        draft: &Overlay<'_>,
        ask: &Ask,
        nodes: impl Iterator<Item = NodePos>,
        beside: Beside<'_>,
    ) -> Counts {
        let emptied = matches!(beside, Beside::Nothing);
        let is_taken = |pos| self.closed.contains(&pos) || self.claimed.contains(&pos);
        let closed = |pos: &NodePos| match beside {
            Beside::Nothing => false,
            Beside::Own => is_taken(*pos),
            Beside::Kept(nodes) => nodes.contains(pos) || is_taken(*pos),
        };
        let fits = Fits::new(&ask.claim);
        let mut at = vec![0; draft.index().node_count() as usize];
        let mut open = BTreeSet::new();
        for pos in nodes {
            let node = &self.nodes[&pos];
            let shared = ask.claim.exclusive.is_some() && node.used && !emptied;
            if !shared && !closed(&pos) {
                let (gpus, host) = match emptied {
                    true => (node.all, draft.rooms().machines()[pos.0 as usize].1),
                    false => (node.open, node.host),
                };
                at[pos.0 as usize] = fits.on(gpus.count() as u8, host);
                open.insert(pos);
            }
        }
        if ask.claim.is_wide() {
            for pos in draft.positions().filter(|pos| !open.contains(pos)) {
                let domain = draft.index().domain_of(pos, Level::Nvlink);
                draft.nodes_of(domain).for_each(|near| at[near.0 as usize] = 0);
            }
        }
        Counts::summed(draft, &ask.claim, at)
    }

    /// Assigns the gang's GPUs in the cells, and preempts the guests in its way.
    fn take<'a>(&mut self, draft: &Overlay<'_>, ask: &Ask, spot: Spot) -> Proposal<'a> {
        let (view, claim) = (draft.view, &ask.claim);
        let (mut by_rank, mut on, mut leave) = (Vec::new(), Vec::new(), Vec::new());
        for (pos, workers) in spot.on {
            let node = self.nodes.get_mut(&pos).expect("the spot is in the cells");
            let gpus = node.take(claim, workers, &mut leave);
            by_rank.extend(places(draft.rooms().node(pos), gpus, claim));
            on.push(Grant { pos, gpus, workers });
        }
        if claim.is_wide() {
            let nodes: Vec<NodePos> = on.iter().map(|grant| grant.pos).collect();
            for pos in draft.neighbors(&nodes) {
                let node = self.nodes.get_mut(&pos).expect("its domain is in the cells");
                node.take(claim, 0, &mut leave);
            }
        }
        leave.sort_unstable();
        leave.dedup();
        self.leave(&leave);
        let (mut victims, mut yields) = (Vec::new(), Vec::new());
        for who in leave {
            match who {
                GuestId::Owner(id) => victims.push(id),
                GuestId::Hold(job) => yields.push(job),
            }
        }
        self.release(&yields);
        let leavers = victims.iter().filter_map(|id| view.allocations().get(*id));
        let notice_ms = leavers.map(|one| occupant::leaves_in_ms(view, one)).max().unwrap_or(0);
        let runs = |id: &AllocationId| {
            let one = view.allocations().get(*id);
            one.is_some_and(|one| one.stop.is_none() && matches!(one.owner, Owner::Gang { .. }))
        };
        self.preempts_running |= victims.iter().any(runs);
        let (at, guests) = (reason::at(draft, spot.domain), victims.len() as u32);
        let why = Why::Guaranteed { at, guests, within_ms: notice_ms };
        let placement =
            Placement { places: by_rank, on, victims, notice_ms, why, parts: Vec::new() };
        Proposal { yields, in_own_shape: true, ..placement.into() }
    }

    /// Marks guests as stopping on all their nodes.
    fn leave(&mut self, who: &[GuestId]) {
        self.leaving.extend(who);
        self.nodes.values_mut().for_each(|node| node.mark_stopping(&self.leaving));
    }

    /// Removes the pending placements of these jobs.
    fn release(&mut self, jobs: &[JobId]) {
        if !jobs.is_empty() {
            self.yielded.extend(jobs);
            let nodes = std::mem::take(&mut self.nodes).into_iter();
            self.nodes = nodes.map(|(pos, node)| (pos, node.without(&self.yielded))).collect();
        }
    }
}

/// The nodes of all cells of these queues.
fn nodes_of(view: &Cluster, line: &[&Queue]) -> Vec<NodePos> {
    let cells = line.iter().flat_map(|queue| view.cells_of(queue));
    cells.flat_map(|cell| positions(view, cell)).collect()
}

fn positions(view: &Cluster, cell: &Cell) -> impl Iterator<Item = NodePos> {
    cell.nodes.iter().filter_map(|node| view.pos_of(*node))
}

/// When gangs release these GPUs according to their time limits.
fn ends_ms(view: &Cluster, pos: NodePos, gpus: GpuMask) -> u64 {
    let ends = || view.rooms().ends(pos).iter().filter(|end| !end.gpus.and(gpus).is_empty());
    let covered = ends().fold(GpuMask::NONE, |covered, end| covered.or(end.gpus));
    match gpus.without(covered).is_empty() {
        true => ends().map(|end| end.at_ms(view.now_ms())).max().unwrap_or(0),
        false => UNKNOWN,
    }
}
