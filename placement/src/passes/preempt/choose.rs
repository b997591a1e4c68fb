//! Selects the fillers to evict so that a gang fits in a domain. The result contains no unnecessary victims.
//!
//! Most nodes run at most one instance, which the view's dense per-node rows describe completely. A node's allocations
//! are loaded only if it runs several instances and no other node is certain to be cheaper. This module does not modify
//! the draft.

use std::{
    cmp::{Ordering, Reverse},
    collections::{BTreeMap, BTreeSet, BinaryHeap, btree_map::Entry},
};

use rowen_state::model::AllocationId;
use rowen_topology::{DomainId, NodePos};

use super::{gangs::GangVictims, search::Search};
use crate::capacity::{
    cost_bounds::loss_of_only,
    node::{DraftNode, Offer},
};

/// The selected victims.
pub(super) struct Choice {
    /// Sorted by the position of the node, then by ID.
    pub(super) victims: Vec<Victim>,
    pub(super) loss_micros: u128,
}

/// An instance to evict.
#[derive(Clone, Copy)]
pub(super) struct Victim {
    pos: NodePos,
    pub(super) allocation: AllocationId,
    loss_micros: u64,
    notice_ms: u64,
    /// It is the node's only instance, so the rows describe it completely.
    pub(super) only: bool,
    /// It has workers on several nodes, and can be listed for each with its whole loss.
    is_gang: bool,
    /// It was spared as unnecessary.
    stays: bool,
}

/// The workers on a node, and the victims there.
pub(super) struct OnNode<'c> {
    pub(super) pos: NodePos,
    pub(super) workers: u32,
    pub(super) victims: &'c [Victim],
}

/// Uses free capacity first, and then repeatedly accepts the offer with the lowest cost per worker. Finally, spares the
/// victims that later offers have made unnecessary.
pub(super) fn choose(search: &Search<'_, '_>, domain: DomainId) -> Option<Choice> {
    let workers = u64::from(search.ask.workers);
    let mut missing = workers.saturating_sub(search.free.within(domain)) as u32;
    let mut bids = first_bids(search, domain, missing);
    let mut loaded: BTreeMap<NodePos, LoadedNode<'_>> = BTreeMap::new();
    let mut gangs = GangVictims::new(search, domain);
    let mut victims = Vec::with_capacity(missing as usize);
    while missing > 0 {
        let Reverse(bid) = bids.pop()?;
        // The price of a victim on several nodes depends on the offers that were accepted since the bid.
        let is_current =
            |node: &LoadedNode<'_>| !node.has_gangs || node.best(&gangs, missing) == Some(bid);
        let taken = bid.more <= missing
            && match bid.of {
                Of::Only => true,
                Of::Bound => false,
                Of::Offer(_) => is_current(&loaded[&bid.pos]),
            };
        if taken {
            missing -= bid.more;
        }
        match bid.of {
            Of::Only if taken => {
                debug_assert!(
                    search.owners_agree(&bid),
                    "the cost rows of {:?} are inconsistent",
                    bid.pos
                );
                victims.push(search.only(bid.pos));
            }
            Of::Only => bids.push(Reverse(Bid { more: missing, ..bid })),
            Of::Bound => {
                if let Entry::Vacant(entry) = loaded.entry(bid.pos) {
                    let node = entry.insert(LoadedNode::new(search, bid.pos, missing));
                    bids.extend(node.best(&gangs, missing).map(Reverse));
                }
            }
            Of::Offer(offer) => {
                let node = loaded.get_mut(&bid.pos).expect("only a loaded node makes offers");
                let mut cheaper = Vec::new();
                if taken {
                    node.taken = Some(offer as usize);
                    cheaper = gangs.accept(&node.offers[offer as usize]);
                }
                bids.extend(node.best(&gangs, missing).map(Reverse));
                for pos in cheaper.into_iter().filter(|pos| *pos != bid.pos && missing > 0) {
                    let node =
                        loaded.entry(pos).or_insert_with(|| LoadedNode::new(search, pos, missing));
                    bids.extend(node.best(&gangs, missing).map(Reverse));
                }
            }
        }
    }
    victims.extend(loaded.values().flat_map(LoadedNode::victims));
    // An instance frees all its nodes, also those whose offers were not accepted.
    let whole: BTreeMap<_, _> =
        victims.extract_if(.., |one| one.is_gang).map(|one| (one.allocation, one)).collect();
    for (id, victim) in whole {
        victims.extend(gangs.useful_nodes(id).map(|pos| Victim { pos, ..victim }));
    }
    victims.sort_unstable_by_key(|victim| (victim.pos, victim.allocation));
    let mut choice = Choice { victims, loss_micros: 0 };
    choice.drop_superfluous(search, domain);
    Some(choice)
}

/// Each node's first offer beyond its free capacity, with an exact cost or a lower bound.
fn first_bids(search: &Search<'_, '_>, domain: DomainId, missing: u32) -> BinaryHeap<Reverse<Bid>> {
    let Search { draft, free, all, .. } = *search;
    let nodes = draft.nodes_of(domain).filter(|pos| all.at(*pos) > free.at(*pos));
    let now_ms = draft.view.now_ms();
    let bids = draft.rooms().evictables_of(nodes).map(|(pos, evictable)| {
        Reverse(match draft.rows_are_exact(pos, &evictable) {
            true => Bid {
                micros: bounded(loss_of_only(&evictable, now_ms)),
                more: (all.at(pos) - free.at(pos)).min(missing),
                pos,
                of: Of::Only,
            },
            false => Bid { micros: search.bound_of_next(pos), more: 1, pos, of: Of::Bound },
        })
    });
    bids.collect()
}

fn bounded(micros: u128) -> u64 {
    u64::try_from(micros).unwrap_or(u64::MAX)
}

impl Search<'_, '_> {
    /// A lower bound on the cost of each additional worker on a node.
    fn bound_of_next(&self, pos: NodePos) -> u64 {
        let needs = (self.free.at(pos) + 1) * self.ask.claim.gpus;
        let lacks = needs.saturating_sub(self.draft.free_at(pos));
        u64::from(lacks).saturating_mul(self.bounds.at(pos).loss_per_gpu)
    }

    /// The only instance on a node.
    fn only(&self, pos: NodePos) -> Victim {
        let evictable = self.draft.rooms().evictable(pos);
        Victim {
            pos,
            allocation: evictable.only.expect("the cost rows show that a solution exists"),
            loss_micros: bounded(loss_of_only(&evictable, self.draft.view.now_ms())),
            notice_ms: evictable.notice_ms,
            only: true,
            is_gang: false,
            stays: false,
        }
    }

    /// Whether a node's allocations confirm what its rows say.
    fn owners_agree(&self, bid: &Bid) -> bool {
        let view = self.draft.view;
        let beside = view.rooms().shared(bid.pos);
        let room = self.draft.room(bid.pos);
        let node = DraftNode::load(view, view.node_at(bid.pos), room, beside);
        let workers = self.free.at(bid.pos) + bid.more;
        let only = self.only(bid.pos);
        node.offers(&self.ask.claim, workers..=workers).iter().any(|offer| {
            let [victim] = offer.victims[..] else { return false };
            (victim.allocation, victim.notice_ms) == (only.allocation, only.notice_ms)
                && [only.loss_micros, bid.micros] == [bounded(victim.loss_micros); 2]
        })
    }

    /// The workers that fit on a node after its victims have stopped, except for the spared victims and `but`.
    fn room_at(&self, pos: NodePos, victims: &[Victim], but: Option<AllocationId>) -> u32 {
        let gone = victims.iter().filter(|one| !one.stays && Some(one.allocation) != but);
        match gone.clone().next() {
            None => self.free.at(pos),
            Some(victim) if victim.only => self.all.at(pos),
            Some(_) => self.draft.node(pos).holds(&self.ask.claim, |occupant| {
                gone.clone().any(|one| one.allocation == occupant.allocation)
            }),
        }
    }
}

/// A node whose allocations are loaded.
struct LoadedNode<'d> {
    pos: NodePos,
    /// Workers that fit now.
    free: u32,
    offers: Vec<Offer<'d>>,
    taken: Option<usize>,
    /// An instance on this node also has workers on other nodes.
    has_gangs: bool,
}

impl<'d> LoadedNode<'d> {
    fn new(search: &Search<'d, '_>, pos: NodePos, missing: u32) -> LoadedNode<'d> {
        let free = search.free.at(pos);
        let most = search.all.at(pos).min(free + missing);
        let node = search.draft.node(pos);
        let offers = node.offers(&search.ask.claim, free + 1..=most);
        let has_gangs = node.occupants.iter().any(|one| one.is_gang);
        LoadedNode { pos, free, offers, taken: None, has_gangs }
    }

    /// The offer that costs least for each worker that it adds to the offer taken so far.
    fn best(&self, gangs: &GangVictims<'_, '_>, missing: u32) -> Option<Bid> {
        let now = self.taken.map(|offer| &self.offers[offer]);
        let (workers, loss_micros) =
            now.map_or((self.free, 0), |now| (now.workers, gangs.price_micros(now, 1)));
        let offers = (0..).zip(&self.offers);
        let further = offers
            .filter(|(_, offer)| offer.workers > workers && offer.workers - workers <= missing);
        let bids = further.map(|(number, offer)| Bid {
            micros: bounded(
                gangs
                    .price_micros(offer, missing / (offer.workers - workers))
                    .saturating_sub(loss_micros),
            ),
            more: offer.workers - workers,
            pos: self.pos,
            of: Of::Offer(number),
        });
        bids.min()
    }

    fn victims(&self) -> impl Iterator<Item = Victim> {
        let taken = self.taken.map(|offer| &self.offers[offer]);
        taken.into_iter().flat_map(|offer| &offer.victims).map(|occupant| Victim {
            pos: self.pos,
            allocation: occupant.allocation,
            loss_micros: bounded(occupant.loss_micros),
            notice_ms: occupant.notice_ms,
            only: false,
            is_gang: occupant.is_gang,
            stays: false,
        })
    }
}

/// The cost of additional workers on a node.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Bid {
    micros: u64,
    more: u32,
    pos: NodePos,
    of: Of,
}

/// What a bid is based on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Of {
    /// The eviction of the node's only instance.
    Only,
    /// A lower bound, because the node's allocations are not loaded.
    Bound,
    /// An offer of a loaded node.
    Offer(u32),
}

/// Orders bids by cost per worker. Ties go to an exact bid, then to more workers, then to the first node.
impl Ord for Bid {
    fn cmp(&self, other: &Self) -> Ordering {
        let mine = u128::from(self.micros) * u128::from(other.more);
        let theirs = u128::from(other.micros) * u128::from(self.more);
        mine.cmp(&theirs)
            .then((self.of == Of::Bound).cmp(&(other.of == Of::Bound)))
            .then(other.more.cmp(&self.more))
            .then(self.pos.cmp(&other.pos))
    }
}

impl PartialOrd for Bid {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Choice {
    /// The longest grace period of the victims.
    pub(super) fn notice_ms(&self) -> u64 {
        self.victims.iter().map(|victim| victim.notice_ms).max().unwrap_or(0)
    }

    /// Spares victims, the costliest first, as long as the domain still holds the gang.
    fn drop_superfluous(&mut self, search: &Search<'_, '_>, domain: DomainId) {
        let freed = self.by_node().map(|(pos, victims)| {
            u64::from(search.room_at(pos, victims, None)) - u64::from(search.free.at(pos))
        });
        let room = search.free.within(domain) + freed.sum::<u64>();
        let mut spare = room - u64::from(search.ask.workers);
        // Sparing one victim can make another superfluous that was needed before, because workers are whole. Where no worker fits
        // beyond the gang, every victim is needed, unless an instance frees several nodes.
        let has_gangs = self.victims.iter().any(|one| one.is_gang);
        while (spare > 0 || has_gangs) && self.drop_costliest(search, &mut spare) {}
        self.victims.retain(|victim| !victim.stays);
        let mut gangs = BTreeSet::new();
        let distinct =
            self.victims.iter().filter(|one| !one.is_gang || gangs.insert(one.allocation));
        self.loss_micros = distinct.map(|victim| u128::from(victim.loss_micros)).sum();
    }

    /// Considers each victim once. Returns whether any was spared.
    fn drop_costliest(&mut self, search: &Search<'_, '_>, spare: &mut u64) -> bool {
        let costliest = |at: &usize| {
            let Victim { loss_micros, pos, allocation, is_gang, .. } = self.victims[*at];
            Reverse((loss_micros, (!is_gang).then_some(pos), allocation))
        };
        let mut order: Vec<usize> = (0..self.victims.len()).collect();
        order.retain(|at| !self.victims[*at].stays);
        order.sort_unstable_by_key(costliest);
        let mut dropped = false;
        let order: Vec<_> = order.into_iter().map(|at| (at, self.victims[at])).collect();
        for parts in
            order.chunk_by(|(_, one), (_, next)| one.is_gang && one.allocation == next.allocation)
        {
            let given = |&(_, Victim { pos, allocation, .. }): &(usize, Victim)| {
                let here = self.on_node(pos);
                search.room_at(pos, here, None) - search.room_at(pos, here, Some(allocation))
            };
            let given: u32 = parts.iter().map(given).sum();
            if u64::from(given) <= *spare {
                *spare -= u64::from(given);
                parts.iter().for_each(|(at, _)| self.victims[*at].stays = true);
                dropped = true;
            }
        }
        dropped
    }

    fn on_node(&self, pos: NodePos) -> &[Victim] {
        let from = self.victims.partition_point(|victim| victim.pos < pos);
        let count = self.victims[from..].partition_point(|victim| victim.pos == pos);
        &self.victims[from..from + count]
    }

    fn by_node(&self) -> impl Iterator<Item = (NodePos, &[Victim])> {
        let nodes = self.victims.chunk_by(|one, next| one.pos == next.pos);
        nodes.map(|victims| (victims[0].pos, victims))
    }

    /// The gang's nodes in rank order. Nodes with victims are filled first, so that no eviction is wasted. The nodes
    /// with the most capacity follow.
    pub(super) fn nodes(
        &self,
        search: &Search<'_, '_>,
        domain: DomainId,
    ) -> Option<Vec<OnNode<'_>>> {
        let mut missing = search.ask.workers;
        let mut nodes = Vec::with_capacity(self.victims.len().min(missing as usize));
        let mut use_up = |(pos, room, victims)| {
            let workers = missing.min(room);
            missing -= workers;
            if workers > 0 {
                nodes.push(OnNode { pos, workers, victims });
            }
            missing == 0
        };
        let mut freed: Vec<_> = self
            .by_node()
            .map(|(pos, victims)| (pos, search.room_at(pos, victims, None), victims))
            .collect();
        freed.sort_by_key(|(_, room, _)| Reverse(*room)); // stable: then by position
        let done = freed.into_iter().any(&mut use_up) || {
            let others = search.draft.nodes_of(domain).filter(|pos| search.free.at(*pos) > 0);
            let mut others: Vec<_> = others.filter(|pos| self.on_node(*pos).is_empty()).collect();
            others.sort_by_key(|pos| Reverse(search.free.at(*pos)));
            others.into_iter().any(|pos| use_up((pos, search.free.at(pos), &[])))
        };
        nodes.sort_unstable_by_key(|node| node.pos);
        done.then_some(nodes)
    }
}
