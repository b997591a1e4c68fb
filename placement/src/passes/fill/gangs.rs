//! Places instances that have several workers, and makes room for them.
//!
//! An instance takes neighboring nodes in the smallest domain that holds it, and the fullest domains are used first. A job
//! that takes a whole domain then stops no instance outside it. Only leftover nodes are combined across domains.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
};

use rowen_state::model::{AllocationId, FillerId, GpuMask, Place};
use rowen_topology::{Level, NodePos};

use super::{
    Filling,
    nodes::{Admits, InstanceRequest, Tier, Victims, candidates},
};
use crate::capacity::counts::Pool;

/// The GPUs that workers can use. Each variant includes the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Source {
    Free,
    Stopping,
    Evicting(Victims),
}

/// A node that can take a worker. Better nodes sort first, and the nodes of one victim sort together.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    penalty: (u32, bool, usize),
    loss_micros: u128,
    victims: Vec<AllocationId>,
    free: u32,
    pos: NodePos,
}

/// The state of one search for groups of nodes.
struct Search<'s, 'a> {
    request: &'s InstanceRequest<'a>,
    source: Source,
    /// The number of instances that still need nodes.
    missing: usize,
    admits: &'s mut Admits<'s, 'a>,
    /// The places of the workers that received free GPUs.
    places: Vec<Place>,
}

impl<'a> Filling<'_, 'a> {
    /// Places the workers of up to `wanted` instances on free GPUs.
    pub(super) fn place_gangs(
        &mut self,
        request: &InstanceRequest<'a>,
        wanted: usize,
        admits: &mut Admits<'_, 'a>,
    ) -> Vec<Place> {
        let mut search =
            Search { request, source: Source::Free, missing: wanted, admits, places: Vec::new() };
        self.search(&mut search, BTreeSet::new());
        search.places
    }

    /// Sets aside GPUs for up to `wanted` instances, and evicts `who` if that completes an instance. Returns the number of
    /// instances.
    pub(super) fn make_room_for_gangs(
        &mut self,
        request: &InstanceRequest<'a>,
        wanted: u32,
        who: Option<Victims>,
    ) -> u32 {
        let mut nodes = self.releasing_nodes();
        nodes.retain(|pos| self.draft.admits(&request.claim, *pos));
        nodes.extend(who.into_iter().flat_map(|who| self.nodes_with(request, who)));
        if nodes.is_empty() {
            return 0;
        }
        let source = who.map_or(Source::Stopping, Source::Evicting);
        let admits: &mut Admits<'_, 'a> = &mut |_, _| true;
        let mut search =
            Search { request, source, missing: wanted as usize, admits, places: Vec::new() };
        self.search(&mut search, nodes);
        wanted - search.missing as u32
    }

    /// Searches `nodes` and those with free GPUs, from the tightest level to the required one.
    fn search(&mut self, search: &mut Search<'_, 'a>, mut nodes: BTreeSet<NodePos>) {
        let (request, index) = (search.request, self.draft.index());
        nodes.extend(
            candidates(self.draft, request, &self.block_free).into_iter().map(|(pos, _)| pos),
        );
        let required = request.gang.map_or(Level::Site, |gang| gang.required);
        // In a tighter domain, one new instance could stop several old ones.
        let replaces = matches!(
            search.source,
            Source::Evicting(Victims::Own | Victims::OwnMinimum | Victims::Trial)
        );
        let is_useful = |level: &Level| {
            let is_large = index.largest(*level) >= request.workers() as u32 * request.claim.gpus;
            is_large
                && *level >= required
                && *level < Level::Node
                && (!replaces || *level == required)
        };
        // A wider domain is better than a node that has failed, or on which the guarantee does not apply.
        let mut sound = nodes.clone();
        sound.retain(|pos| matches!(request.penalty(self.draft.view, *pos), (0, false, _)));
        let all = (sound.len() < nodes.len()).then_some(nodes);
        for mut nodes in [sound].into_iter().chain(all) {
            for level in Level::ALL.into_iter().rev().filter(is_useful) {
                if search.missing > 0 && nodes.len() >= request.workers() {
                    self.search_level(search, level, &mut nodes);
                }
            }
        }
    }

    /// Forms instances inside the domains of one level. Removes the nodes that can take no worker from `nodes`.
    fn search_level(
        &mut self,
        search: &mut Search<'_, 'a>,
        level: Level,
        nodes: &mut BTreeSet<NodePos>,
    ) {
        let (workers, index) = (search.request.workers(), self.draft.index());
        let mut slots: Vec<Slot> = nodes.iter().filter_map(|pos| self.slot(search, *pos)).collect();
        *nodes = slots.iter().map(|slot| slot.pos).collect();
        slots.sort_unstable();
        let mut queues: BTreeMap<u32, VecDeque<Slot>> = BTreeMap::new();
        for slot in slots {
            queues.entry(index.domain_of(slot.pos, level).ordinal).or_default().push_back(slot);
        }
        let rank = |domain: u32, queue: &VecDeque<Slot>| {
            let worst = queue.get(workers - 1)?;
            let losses: BTreeMap<_, _> =
                queue.range(..workers).map(|slot| (&slot.victims, slot.loss_micros)).collect();
            Some(Reverse((worst.penalty, losses.values().sum::<u128>(), queue.len(), domain)))
        };
        let mut order: BinaryHeap<_> =
            queues.iter().filter_map(|(domain, queue)| rank(*domain, queue)).collect();
        while let Some(Reverse((.., domain))) =
            order.pop().filter(|_| search.missing > 0 && !self.is_full())
        {
            let queue = queues.get_mut(&domain).expect("the domain was ranked");
            let Some((mut group, victims)) = self.next_group(search, queue) else { continue };
            if (search.admits)(self.watts, &group) {
                self.take_group(search, &group, victims);
            } else {
                group.remove(0);
            }
            for slot in group.into_iter().rev().filter_map(|pos| self.slot(search, pos)) {
                queue.push_front(slot);
            }
            order.extend(rank(domain, queue));
        }
    }

    fn slot(&mut self, search: &Search<'_, 'a>, pos: NodePos) -> Option<Slot> {
        let request = search.request;
        let (loss_micros, victims) = match search.source {
            _ if self.free_gpus(search, pos).is_some() => (0, Vec::new()),
            Source::Free => return None,
            Source::Stopping => {
                let (node, leavers) = self.usable(request, pos);
                (node.holds_without(&request.claim, &leavers) > 0).then(Default::default)?
            }
            Source::Evicting(who) => self.offer(request, pos, who)?,
        };
        let (penalty, free) = (request.penalty(self.draft.view, pos), self.draft.free_at(pos));
        Some(Slot { penalty, loss_micros, victims, free, pos })
    }

    fn free_gpus(&mut self, search: &Search<'_, 'a>, pos: NodePos) -> Option<GpuMask> {
        let request = search.request;
        let eligible = if search.source == Source::Free {
            request.gpus(self.draft, pos)
        } else {
            self.powered_gpus(request, pos)
        };
        (self.draft.count(&request.claim, Pool::Free).at(pos) > 0).then_some(())?;
        self.draft.room(pos).free.and(eligible).lowest(request.claim.gpus)
    }

    /// Removes the nodes of one instance from the front of a queue. Returns them by rank, with their victims.
    fn next_group(
        &mut self,
        search: &Search<'_, 'a>,
        queue: &mut VecDeque<Slot>,
    ) -> Option<(Vec<NodePos>, BTreeSet<AllocationId>)> {
        let (mut group, mut victims) = (Vec::new(), BTreeSet::new());
        while group.len() < search.request.workers() {
            // Earlier groups may have changed the slot.
            let Some(slot) = self.slot(search, queue.pop_front()?.pos) else { continue };
            let more = victims.iter().copied().chain(slot.victims).collect();
            if self.may_evict_all(search, &more) {
                victims = more;
                group.push(slot.pos);
            }
        }
        group.sort_unstable();
        Some((group, victims))
    }

    /// Whether the victims' fillers keep their minimums, where that is required. An offer checks only its own node.
    fn may_evict_all(&mut self, search: &Search<'_, 'a>, victims: &BTreeSet<AllocationId>) -> bool {
        let Source::Evicting(who) = search.source else { return true };
        if who == Victims::OwnMinimum || search.request.tier == Tier::Minimum {
            return true;
        }
        let (view, mut taken) = (self.draft.view, BTreeMap::<FillerId, (u32, u32)>::new());
        let instances = victims.iter().filter_map(|id| view.instance_with_filler(*id));
        instances.filter(|(victim, filler)| !filler.is_kept_warm(victim)).all(|(victim, filler)| {
            let (all, ready) = taken.entry(filler.id).or_default();
            (*all, *ready) = (*all + 1, *ready + u32::from(filler.is_ready(victim)));
            let (spare, spare_ready) = self.evictable(search.request, who, filler);
            *all <= spare && *ready <= spare_ready
        })
    }

    fn take_group(
        &mut self,
        search: &mut Search<'_, 'a>,
        group: &[NodePos],
        victims: BTreeSet<AllocationId>,
    ) {
        let request = search.request;
        search.missing -= 1;
        if search.source != Source::Free {
            self.census.will_start(request.filler, request.revision, 1);
            self.make_room(request.filler, victims.into_iter().collect(), 1);
        }
        for &pos in group {
            if let Some(gpus) = self.free_gpus(search, pos) {
                if search.source != Source::Free {
                    self.watts.budget.reserve(&request.power_cost(self.draft.view, &[pos]));
                }
                self.draft.take_free(pos, gpus, &request.claim, 1);
                search.places.push(Place { node: self.draft.rooms().node(pos), gpus });
            } else {
                self.keep(request, pos, &[]);
            }
        }
    }
}
