//! Layers a plan's tentative changes (*moves*) over the state view, with support for rollback.
//!
//! The planner scans the dense per-node rows of the view's [`Rooms`]. The overlay keeps its own rows for changed nodes,
//! and loads a node's allocations only when a pass requests them. It makes no decisions: the passes decide, and roll
//! back their failed attempts.

mod moves;

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{
    Cluster,
    model::{AllocationId, GpuMask},
    scheduler::{
        care::Risk,
        index::{Beside, Evictable, Room, Rooms},
        jobs::{FillerSpec, Job, JobSpec},
    },
};
use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

use super::{
    node::{DraftNode, Shared},
    occupant::{self, Leaving},
    sparse::Sparse,
};
use crate::ask::{Ask, Candidate, Catalog, Claim, MinBandwidth};

/// The view with moves on top.
pub(crate) struct Overlay<'a> {
    pub(crate) view: &'a Cluster,
    /// The changed nodes.
    rooms: Vec<Moved>,
    /// For each node, its index in `rooms` plus one, or 0 if it is unchanged.
    room_of: Sparse<u32>,
    /// Free GPUs that moves took from each site, pod, block and NVLink domain. Empty where each NVLink domain is one node.
    taken: [Vec<i32>; 4],
    /// The nodes whose allocations have been loaded.
    nodes: Sparse<OnceCell<Box<DraftNode>>>,
    /// The resources that stopping allocations release in the view, by node.
    leaving: OnceCell<BTreeMap<NodePos, Leaving>>,
    catalog: Catalog,
    /// Nodes on which a move has created the first shared GPU. The move may have been rolled back.
    sharing: BTreeSet<NodePos>,
    /// Nodes that gangs use last, because jobs of several users or health checks have failed on them.
    suspects: Vec<NodePos>,
    /// The risk of each node, by position.
    risks: OnceCell<Vec<Risk>>,
    /// An allocation was evicted by ID, so it may be a gang.
    evicted: bool,
    /// Nodes as they were before each move.
    journal: Vec<Before>,
    /// The node of every move and rollback, in order.
    moves: Vec<NodePos>,
    moved_nodes: Vec<NodePos>,
}

/// A changed node.
#[derive(Clone, Copy)]
struct Moved {
    room: Room,
    /// Records the eviction of the node's only instance while its allocations are not loaded.
    gone: Option<Gone>,
    /// The number of GPUs that are set aside for waiting gangs and reservations.
    kept: u32,
    /// The GPUs that were booked while the node's allocations were not loaded.
    booked: GpuMask,
    /// A move has placed a worker without GPUs here.
    has_cpu_task: bool,
}

impl Moved {
    fn new(room: Room) -> Moved {
        Moved { room, gone: None, kept: 0, booked: GpuMask::NONE, has_cpu_task: false }
    }
}

/// The only filler of a node was evicted, and a gang was promised these GPUs.
#[derive(Clone, Copy)]
struct Gone {
    victim: AllocationId,
    gpus: GpuMask,
}

/// A node before a move.
struct Before {
    pos: NodePos,
    moved: Moved,
    /// `None` if its allocations were not loaded.
    node: Option<Box<DraftNode>>,
}

/// A point to roll back to.
#[derive(Clone, Copy)]
pub(crate) struct Checkpoint(usize);

/// When the locality wait of a job ends: until then the level that it prefers counts as required.
pub(crate) fn waits_until_ms(job: &Job) -> u64 {
    job.queued_ms.saturating_add(job.spec.shape.locality_wait_ms.unwrap_or(0))
}

impl<'a> Overlay<'a> {
    pub(super) fn new(view: &'a Cluster) -> Self {
        let index = view.index();
        let levels = [Level::Site, Level::Pod, Level::Block, Level::Nvlink];
        Overlay {
            view,
            rooms: Vec::new(),
            room_of: Sparse::new(index.node_count()),
            taken: levels.map(|level| match index.domains(level).len() {
                domains if level == Level::Nvlink && domains == index.node_count() as usize => {
                    Vec::new()
                }
                domains => vec![0; domains],
            }),
            nodes: Sparse::new(index.node_count()),
            leaving: OnceCell::new(),
            catalog: Catalog::default(),
            sharing: BTreeSet::new(),
            suspects: view
                .last_resorts()
                .into_iter()
                .filter_map(|node| view.pos_of(node))
                .collect(),
            risks: OnceCell::new(),
            evicted: false,
            journal: Vec::new(),
            moves: Vec::new(),
            moved_nodes: Vec::new(),
        }
    }

    /// A queued job with its current request.
    pub(crate) fn candidate<'j>(&mut self, job: &'j Job) -> Candidate<'j> {
        let ask = self.ask(&job.spec, self.view.now_ms() < waits_until_ms(job));
        Candidate { id: job.id, spec: &job.spec, ask, retry: job.retry.as_ref() }
    }

    /// A job that is not submitted yet.
    pub(crate) fn new_candidate<'j>(&mut self, spec: &'j JobSpec) -> Candidate<'j> {
        let ask = self.ask(spec, true);
        Candidate { id: Default::default(), spec, ask, retry: None }
    }

    /// A job's request. `waits` means that its locality wait, if any, has not ended.
    pub(crate) fn ask(&mut self, spec: &JobSpec, waits: bool) -> Ask {
        let waits = waits && spec.shape.locality_wait_ms.is_some();
        let mut ask = self.catalog.ask(spec, waits, self.view);
        let bound = ask.workers > 1 && (spec.required.is_some() || waits);
        if bound && !self.view.impaired().is_empty() {
            ask.claim.way = Some(MinBandwidth::required(ask.required));
        }
        ask.claim.max_risk = self.view.avoids_risks(spec).then_some(Risk::TOLERABLE);
        ask
    }

    /// The claim of one filler instance.
    pub(crate) fn claim_of(&mut self, spec: &FillerSpec, site: Option<&str>) -> Claim {
        self.catalog.claim(spec, site, self.view)
    }

    /// The nodes that gangs use last.
    pub(crate) fn suspects(&self) -> &[NodePos] {
        &self.suspects
    }

    /// The filters and constraints to which requests refer.
    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Whether a node is eligible for a claim, regardless of its free resources.
    pub(crate) fn admits(&self, claim: &Claim, pos: NodePos) -> bool {
        self.catalog.admits(claim, pos, self.index())
            && self.reaches(claim, pos)
            && self.risk(claim, pos) <= claim.max_risk
    }

    /// The risk of a node, if that matters to a claim.
    pub(crate) fn risk(&self, claim: &Claim, pos: NodePos) -> Option<Risk> {
        claim.max_risk?;
        let risks = self.risks.get_or_init(|| {
            let mut risks = vec![Risk::NONE; self.index().node_count() as usize];
            let known =
                self.view.risks().filter_map(|(node, risk)| Some((self.view.pos_of(node)?, risk)));
            known.for_each(|(pos, risk)| risks[pos.0 as usize] = risk);
            risks
        });
        Some(risks[pos.0 as usize])
    }

    /// Whether a node's links have the claim's minimum bandwidth.
    pub(crate) fn reaches(&self, claim: &Claim, pos: NodePos) -> bool {
        let Some(way) = claim.way else { return true };
        let impaired = self.view.impaired();
        let slow = impaired.binary_search_by_key(&pos, |slow| slow.pos);
        slow.is_err() || slow.is_ok_and(|at| impaired[at].left_milli(way.level) >= way.least_milli)
    }

    /// The fabric's index. Its free GPUs are those of the view, so use [`Overlay::free_in`] to include moves.
    pub(crate) fn index(&self) -> &'a FlatIndex {
        self.view.index()
    }

    /// The resources of each node in the view.
    pub(crate) fn rooms(&self) -> &'a Rooms {
        self.view.rooms()
    }

    /// A node's free resources, including moves.
    pub(crate) fn room(&self, pos: NodePos) -> Room {
        self.moved(pos).map_or_else(|| self.rooms().room(pos), |moved| moved.room)
    }

    /// The resources that evictions on a node would free, including moves. The cost bounds are those of the view.
    pub(crate) fn evictable(&self, pos: NodePos) -> Evictable {
        if !self.view.may_have_evictables() {
            return Evictable::default();
        }
        let evictable = self.rooms().evictable(pos);
        match self.loaded(pos).filter(|_| self.has_moved(pos)) {
            Some(node) => node.evictable(evictable),
            None if self.gone(pos).is_some() => {
                let gpus = GpuMask::NONE;
                Evictable { gpus, cpus: 0, memory_mib: 0, only: None, ..evictable }
            }
            None => evictable,
        }
    }

    /// Whether the view's rows describe a node's evictable allocations exactly. They do if there are none, or if there
    /// is one instance that no move has affected. They do not include the cost of disruption budgets.
    pub(crate) fn rows_are_exact(&self, pos: NodePos, evictable: &Evictable) -> bool {
        let nobody_or_one = evictable.largest == 0
            || (evictable.only.is_some() && self.view.protected_notice_ms().is_none());
        let is_touched =
            || self.gone(pos).is_some() || self.loaded(pos).is_some() || self.kept(pos) > 0;
        nobody_or_one && !(self.has_moved(pos) && is_touched())
    }

    pub(crate) fn has_moved(&self, pos: NodePos) -> bool {
        self.room_of.get(pos).is_some_and(|place| *place > 0)
    }

    /// The number of a node's GPUs that are set aside for waiting gangs and reservations.
    pub(crate) fn kept(&self, pos: NodePos) -> u32 {
        self.moved(pos).map_or(0, |moved| moved.kept)
    }

    /// Whether a move has placed a worker without GPUs on a node.
    pub(crate) fn has_new_cpu_task(&self, pos: NodePos) -> bool {
        self.moved(pos).is_some_and(|moved| moved.has_cpu_task)
    }

    /// The node must have a move.
    fn moved_mut(&mut self, pos: NodePos) -> &mut Moved {
        &mut self.rooms[*self.room_of.get_or_init(pos) as usize - 1]
    }

    fn gone(&self, pos: NodePos) -> Option<Gone> {
        self.moved(pos)?.gone
    }

    fn moved(&self, pos: NodePos) -> Option<&Moved> {
        let place = self.room_of.get(pos)?.checked_sub(1)?;
        Some(&self.rooms[place as usize])
    }

    /// Free GPUs of a node.
    pub(crate) fn free_at(&self, pos: NodePos) -> u32 {
        match self.moved(pos) {
            Some(moved) => moved.room.free.count(),
            None => self.rooms().count(pos).free.into(),
        }
    }

    /// GPUs of a node that no gang has had for at least `settle_ms`.
    pub(crate) fn settled(&self, pos: NodePos, settle_ms: u64) -> GpuMask {
        let by_ms = self.view.now_ms().saturating_sub(settle_ms);
        match settle_ms {
            0 => GpuMask(u64::MAX),
            _ => self.view.node_at(pos).mask(|slot| slot.meter.gang_left_ms <= by_ms),
        }
    }

    /// The node of every move and rollback, in order.
    pub(crate) fn moves(&self) -> &[NodePos] {
        &self.moves
    }

    /// Every node that has had a move, without duplicates.
    pub(crate) fn moved_nodes(&self) -> &[NodePos] {
        &self.moved_nodes
    }

    /// Free GPUs of a domain.
    pub(crate) fn free_in(&self, domain: DomainId) -> u32 {
        let taken = self.taken.get(domain.level as usize).filter(|taken| !taken.is_empty());
        let Some(taken) = taken else {
            return self.free_at(NodePos(self.index().domain(domain).nodes.start));
        };
        let free = self.index().counts(domain, None).free;
        free.strict_sub_signed(taken[domain.ordinal as usize])
    }

    /// Whether the first node of a domain is guaranteed to some queue as part of a shape.
    pub(crate) fn is_guaranteed(&self, domain: DomainId) -> bool {
        let first = self.nodes_of(domain).next();
        first.is_some_and(|pos| self.view.cell_owner(self.rooms().node(pos)).is_some())
    }

    /// A node with its allocations, which are loaded on first use.
    pub(crate) fn node(&self, pos: NodePos) -> &DraftNode {
        self.nodes.get_or_init(pos).get_or_init(|| {
            let mut node = {
                let (node, beside) = (self.view.node_at(pos), self.rooms().shared(pos));
                let mut there = DraftNode::load(self.view, node, self.room(pos), beside);
                if self.view.spare_of(node.id).is_some() || occupant::is_held_whole(self.view, node)
                {
                    there.promise(GpuMask(u64::MAX)); // it stays closed until a pass opens it
                }
                there
            };
            if let Some(Gone { victim, gpus }) = self.gone(pos) {
                node.evict(victim);
                node.promise(gpus);
            }
            if let Some(moved) = self.moved(pos).filter(|moved| !moved.booked.is_empty()) {
                node.book(moved.booked.without(moved.room.free), 0, 0);
            }
            Box::new(node)
        })
    }

    /// A node with its allocations, if they are already loaded.
    pub(crate) fn loaded(&self, pos: NodePos) -> Option<&DraftNode> {
        self.nodes.get(pos)?.get().map(Box::as_ref)
    }

    /// The resources that stopping allocations release in the view, by node.
    pub(crate) fn leaving(&self) -> &BTreeMap<NodePos, Leaving> {
        self.leaving.get_or_init(|| occupant::leaving(self.view))
    }

    /// The resources that stopping allocations release on a node, including moves.
    pub(crate) fn leaving_at(&self, pos: NodePos) -> Leaving {
        match self.loaded(pos).filter(|_| self.has_moved(pos)) {
            Some(node) => node.leaving(),
            None if self.gone(pos).is_some() => self.node(pos).leaving(),
            None => self.leaving().get(&pos).copied().unwrap_or_default(),
        }
    }

    /// All positions.
    pub(crate) fn positions(&self) -> impl Iterator<Item = NodePos> + use<> {
        (0..self.index().node_count()).map(NodePos)
    }

    /// Positions of a domain's nodes.
    pub(crate) fn nodes_of(&self, domain: DomainId) -> impl Iterator<Item = NodePos> + use<> {
        self.index().domain(domain).nodes.clone().map(NodePos)
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint(self.journal.len())
    }

    /// Undoes every move since the checkpoint, newest first.
    pub(crate) fn rollback(&mut self, Checkpoint(length): Checkpoint) {
        while self.journal.len() > length {
            let before = self.journal.pop().expect("it is longer than the checkpoint");
            if let Some(cell) = self.nodes.get_mut(before.pos) {
                *cell = before.node.map_or_else(OnceCell::new, OnceCell::from);
            }
            let now = self.room(before.pos);
            self.put(before.pos, now, before.moved.room, before.moved.gone);
            *self.moved_mut(before.pos) = before.moved;
        }
    }

    /// Whether any allocation may be stopping, including moves. If not, callers can skip the changed nodes.
    pub(crate) fn may_be_releasing(&self) -> bool {
        let view = self.view;
        self.evicted || view.stopping().next().is_some() || view.may_have_evictables()
    }

    /// The nodes on which stopping allocations release resources, including moves.
    pub(crate) fn releasing_nodes(&self) -> impl Iterator<Item = NodePos> {
        let gives = |leaving: &Leaving, pos| *leaving != Leaving::default() || self.has_shares(pos);
        let seen = self.leaving().iter().filter(move |(pos, leaving)| gives(leaving, **pos));
        let moved = self.moved_nodes.iter().copied().filter(|pos| match self.gone(*pos) {
            _ if self.loaded(*pos).is_some() => true,
            // GPUs of the only filler that the gang did not take.
            Some(Gone { gpus, .. }) => !self.rooms().evictable(*pos).gpus.without(gpus).is_empty(),
            None => false,
        });
        seen.map(|(pos, _)| *pos).chain(moved)
    }

    /// The level at which a gang has exclusive use of its nodes' domains, if any.
    pub(crate) fn exclusive_of(&self, id: AllocationId) -> Option<Level> {
        occupant::exclusive_level(self.view, self.view.allocations().get(id)?)
    }

    /// The nodes of an allocation, and for a level above the node also their neighbors in the NVLink domain.
    pub(crate) fn around(&self, id: AllocationId, level: Level) -> BTreeSet<NodePos> {
        let own = self.nodes_of_allocation(id);
        let near = if level < Level::Node { self.neighbors(&own) } else { BTreeSet::new() };
        near.into_iter().chain(own).collect()
    }

    /// The nodes that may have shared GPUs.
    pub(crate) fn nodes_with_shares(&self) -> impl Iterator<Item = NodePos> {
        let rooms = self.rooms();
        let new = self.sharing.iter().copied().filter(|pos| rooms.shared(*pos).is_empty());
        rooms.all_shared().map(|(pos, _)| pos).chain(new)
    }

    /// Whether a node may have shared GPUs.
    pub(crate) fn has_shares(&self, pos: NodePos) -> bool {
        !self.rooms().shared(pos).is_empty() || self.sharing.contains(&pos)
    }

    /// The remaining capacity of a node's shared GPUs, including moves.
    pub(crate) fn beside(&self, pos: NodePos) -> impl Iterator<Item = Beside> + Clone {
        let (seen, loaded) = match self.loaded(pos) {
            Some(node) => (&[][..], &node.shared[..]),
            None => (self.rooms().shared(pos), &[][..]),
        };
        seen.iter().copied().chain(loaded.iter().map(Shared::beside))
    }

    /// The other nodes of the NVLink domains of these nodes.
    pub(crate) fn neighbors(&self, nodes: &[NodePos]) -> BTreeSet<NodePos> {
        let domain = |pos: &NodePos| self.index().domain_of(*pos, Level::Nvlink);
        let domains: BTreeSet<DomainId> = nodes.iter().map(domain).collect();
        let own: BTreeSet<NodePos> = nodes.iter().copied().collect();
        let all = domains.into_iter().flat_map(|domain| self.nodes_of(domain));
        all.filter(|pos| !own.contains(pos)).collect()
    }

    /// Whether a reservation or a lease wants a node, now or later.
    pub(crate) fn is_reserved(&self, pos: NodePos) -> bool {
        let mut windows = self.view.reserved(self.rooms().node(pos));
        windows.any(|one| one.gone_by_ms(self.view.now_ms()).is_some())
            || !self.view.commerce().promises(pos).is_empty()
    }

    /// The nodes of an allocation, each once.
    fn nodes_of_allocation(&self, id: AllocationId) -> Vec<NodePos> {
        let tasks = self.view.allocations().get(id).into_iter().flat_map(|one| &one.tasks);
        let mut nodes: Vec<NodePos> =
            tasks.filter_map(|task| self.view.pos_of(task.node)).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// The tightest domain that holds all of these nodes; `None` when they span sites.
    pub(crate) fn span(&self, nodes: impl Iterator<Item = NodePos> + Clone) -> Option<DomainId> {
        let first = nodes.clone().next()?;
        Level::ALL.into_iter().rev().map(|level| self.index().domain_of(first, level)).find(
            |domain| {
                let range = &self.index().domain(*domain).nodes;
                nodes.clone().all(|pos| range.contains(&pos.0))
            },
        )
    }

    /// Replaces a node's free resources, and updates the free GPUs of its domains.
    fn put(&mut self, pos: NodePos, old: Room, room: Room, gone: Option<Gone>) {
        let taken = old.free.count() as i32 - room.free.count() as i32;
        let place = self.room_of.get_or_init_mut(pos);
        if *place > 0 {
            let moved = &mut self.rooms[*place as usize - 1];
            (moved.room, moved.gone) = (room, gone);
        } else {
            self.rooms.push(Moved { gone, ..Moved::new(room) });
            self.moved_nodes.push(pos);
            *place = self.rooms.len() as u32;
        }
        let levels = if taken == 0 { [].as_mut_slice() } else { &mut self.taken };
        for (sums, level) in levels.iter_mut().zip(Level::ALL) {
            let domain = self.view.index().domain_of(pos, level);
            if let Some(sum) = sums.get_mut(domain.ordinal as usize) {
                *sum += taken;
            }
        }
        self.moves.push(pos);
    }
}
