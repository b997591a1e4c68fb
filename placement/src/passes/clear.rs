//! The clear pass evicts fillers for a gang with group, spread or exclusivity constraints, which [`super::preempt`]
//! does not handle. It never preempts gangs, and evicts fillers only if the whole gang then fits.
//!
//! The pass first searches the cost bounds of all nodes for the lowest price per GPU at which the gang fits anywhere.
//! Among the domains that fit the gang at that price, it computes layouts for the domains with the smallest shortfall,
//! and chooses the cheapest. It then recomputes that layout without any unnecessary victims.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::model::{AllocationId, GpuMask, reasons::Why};
use rowen_topology::{DomainId, NodePos};

use crate::{
    ask::{Ask, Claim, Form},
    capacity::{
        counts::{Counts, Pool},
        draft::Draft,
        groups::Units,
        node,
        occupant::Fate,
    },
    grant::{Grant, Placement, places},
    passes::preempt::{WIDER_MS, delay_micros},
    reason,
};

/// The most domains of a level for which a layout is computed.
const MAX_CANDIDATES: usize = 8;
/// With more victims than this, the layout is not recomputed to spare some of them.
const MOST: usize = 128;

/// Places the gang on the draft, if evictions make room for it.
pub(crate) fn clear(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    draft.count(&ask.claim, Pool::Evicted);
    draft.count(&ask.claim, Pool::Free);
    let form = draft.catalog().form_of(ask);
    let best = form.variants().find_map(|form| Search { draft, ask, form }.best())?;
    let before = draft.checkpoint();
    let placement = best.apply_to_draft(draft, ask);
    if placement.is_none() {
        draft.rollback(before);
    }
    placement
}

struct Search<'d, 'a> {
    draft: &'d Draft<'a>,
    ask: &'d Ask,
    form: Form,
}

impl Search<'_, '_> {
    fn best(&self) -> Option<LaidOut> {
        let all = self.draft.counted(&self.ask.claim, Pool::Evicted);
        self.units(all).best_domain(self.draft, self.ask)?;
        let counts = self.at_least_price(all);
        let units = self.units(&counts);
        let free = self.units(self.draft.counted(&self.ask.claim, Pool::Free));
        let mut best: Option<LaidOut> = None;
        for (wider, level) in (0u128..).zip(self.ask.levels()) {
            let span_micros = delay_micros(self.ask, wider * WIDER_MS);
            if best.as_ref().is_some_and(|best| best.micros <= span_micros) {
                break;
            }
            let holding = units.holding(level, self.ask.workers);
            let mut domains: Vec<(u32, DomainId)> = holding
                .map(|domain| (self.ask.workers.saturating_sub(free.within(domain)), domain))
                .collect();
            domains.sort_unstable();
            for (_, domain) in domains.into_iter().take(MAX_CANDIDATES) {
                let Some(mut laid_out) = self.lay_out(&units, domain) else { continue };
                laid_out.micros += span_micros;
                if best.as_ref().is_none_or(|best| laid_out.micros < best.micros) {
                    best = Some(laid_out);
                }
            }
        }
        best.map(|best| self.without_unneeded_victims(best))
    }

    /// Recomputes the layout in the same domain without unnecessary victims. The costliest are spared first.
    fn without_unneeded_victims(&self, best: LaidOut) -> LaidOut {
        let (domain, workers) = (best.domain, u64::from(self.ask.workers));
        let there = best.victims.keys().flat_map(|pos| &self.draft.node(*pos).occupants);
        let all: BTreeSet<AllocationId> = best.victims.values().flatten().copied().collect();
        let leave = there.filter(|occupant| all.contains(&occupant.allocation));
        let costliest: BTreeSet<(u128, AllocationId)> =
            leave.map(|occupant| (occupant.loss_micros, occupant.allocation)).collect();
        if all.len() > MOST || self.counts_without(domain, &all).within(domain) <= workers {
            return best;
        }
        let mut left = all.clone();
        for (_, victim) in costliest.into_iter().rev() {
            left.remove(&victim);
            let units = self.units(&self.counts_without(domain, &left));
            if u64::from(units.within(domain)) < workers {
                left.insert(victim);
            }
        }
        if left == all {
            return best;
        }
        let units = self.units(&self.counts_without(domain, &left));
        let on = units.lay_out(self.draft, domain, self.ask.workers);
        self.price(domain, on, |pos, _| {
            let there = fillers_on(self.draft, pos).into_iter();
            Some(there.filter(|victim| left.contains(victim)).collect())
        })
        .unwrap_or(best)
    }

    /// The workers that fit on each node of a domain without these allocations.
    fn counts_without(&self, domain: DomainId, left: &BTreeSet<AllocationId>) -> Counts {
        let (draft, claim) = (self.draft, &self.ask.claim);
        let nodes = draft.index().domain(domain).nodes.clone();
        let free = draft.counted(claim, Pool::Free);
        Counts::count(draft, claim, |pos| {
            if !nodes.contains(&pos.0) {
                return 0;
            }
            let there = fillers_on(draft, pos);
            let leave: Vec<AllocationId> =
                there.iter().copied().filter(|one| left.contains(one)).collect();
            if claim.exclusive.is_none() {
                return match leave.is_empty() {
                    true => free.at(pos),
                    false => draft.node(pos).holds_without(claim, &leave),
                };
            }
            let near = if claim.is_wide() { draft.neighbors(&[pos]) } else { BTreeSet::new() };
            let mut all = near.into_iter().flat_map(|pos| fillers_on(draft, pos)).chain(there);
            let emptied = all.all(|one| left.contains(&one));
            if emptied { draft.counted(claim, Pool::Evicted).at(pos) } else { free.at(pos) }
        })
    }

    fn units(&self, counts: &Counts) -> Units {
        Units::of(self.draft.index(), &self.form, counts)
    }

    /// Workers on each node, counting evictions only at the lowest price for a GPU at which the gang fits.
    fn at_least_price(&self, all: &Counts) -> Counts {
        let (claim, bounds) = (&self.ask.claim, self.draft.cost_bounds());
        let free = self.draft.counted(claim, Pool::Free);
        let gain = |pos: &NodePos| all.at(*pos) > free.at(*pos);
        let gaining = self.draft.positions().filter(gain);
        let mut prices: Vec<u64> = gaining.map(|pos| bounds.at(pos).loss_per_gpu).collect();
        prices.sort_unstable();
        prices.dedup();
        let at_price = |price: u64| {
            Counts::count(self.draft, claim, |pos| match bounds.at(pos).loss_per_gpu <= price {
                true => all.at(pos),
                false => free.at(pos),
            })
        };
        let too_cheap =
            |price: &u64| self.units(&at_price(*price)).best_domain(self.draft, self.ask).is_none();
        let least = prices.partition_point(too_cheap);
        at_price(prices.get(least).copied().unwrap_or(u64::MAX))
    }

    /// Computes the gang's layout and victims in a domain. Returns `None` if a node's fillers free less than its bound
    /// suggested.
    fn lay_out(&self, units: &Units, domain: DomainId) -> Option<LaidOut> {
        self.price_cheapest(domain, units.lay_out(self.draft, domain, self.ask.workers))
    }

    fn price_cheapest(&self, domain: DomainId, on: Vec<(NodePos, u32)>) -> Option<LaidOut> {
        self.price(domain, on, |pos, workers| match workers {
            0 => Some(fillers_on(self.draft, pos)),
            _ => victims_on(self.draft, &self.ask.claim, pos, workers),
        })
    }

    fn price(
        &self,
        domain: DomainId,
        on: Vec<(NodePos, u32)>,
        leave: impl Fn(NodePos, u32) -> Option<Vec<AllocationId>>,
    ) -> Option<LaidOut> {
        let (mut victims, mut gangs) = (BTreeMap::new(), BTreeSet::new());
        let (mut loss_micros, mut notice_ms) = (0, 0);
        let beside = self.beside(&on);
        for (pos, workers) in on.iter().chain(&beside) {
            let here = leave(*pos, *workers)?;
            let there = self.draft.node(*pos).occupants.iter();
            for occupant in there.filter(|occupant| here.contains(&occupant.allocation)) {
                if !occupant.is_gang || gangs.insert(occupant.allocation) {
                    loss_micros += occupant.loss_micros;
                }
                notice_ms = notice_ms.max(occupant.notice_ms);
            }
            victims.insert(*pos, here);
        }
        let micros = loss_micros + delay_micros(self.ask, notice_ms.into());
        Some(LaidOut { domain, on, victims, loss_micros, micros, notice_ms })
    }
}

impl Search<'_, '_> {
    /// The other nodes of the gang's exclusive NVLink domains.
    fn beside(&self, on: &[(NodePos, u32)]) -> Vec<(NodePos, u32)> {
        if !self.ask.claim.is_wide() {
            return Vec::new();
        }
        let nodes: Vec<NodePos> = on.iter().map(|(pos, _)| *pos).collect();
        self.draft.neighbors(&nodes).into_iter().map(|pos| (pos, 0)).collect()
    }
}

/// The instances that must be evicted for the workers to fit on a node.
pub(super) fn victims_on(
    draft: &Draft<'_>,
    claim: &Claim,
    pos: NodePos,
    workers: u32,
) -> Option<Vec<AllocationId>> {
    if draft.counted(claim, Pool::Free).at(pos) >= workers {
        return Some(Vec::new());
    }
    let node = draft.node(pos);
    if claim.exclusive.is_some() {
        return Some(fillers_on(draft, pos));
    }
    let offer = node.offers(claim, workers..=workers).pop()?;
    Some(offer.victims.into_iter().map(|occupant| occupant.allocation).collect())
}

/// All evictable allocations on a node.
pub(super) fn fillers_on(draft: &Draft<'_>, pos: NodePos) -> Vec<AllocationId> {
    let fillers = draft.node(pos).occupants.iter().filter(|one| one.fate == Fate::Evictable);
    fillers.map(|one| one.allocation).collect()
}

/// Assigns GPUs on a node to workers, and evicts `leaving` for them.
pub(super) fn settle(
    draft: &mut Draft<'_>,
    claim: &Claim,
    pos: NodePos,
    workers: u32,
    leaving: &[AllocationId],
) -> Option<GpuMask> {
    let (theirs, free) = (draft.node(pos).gpus_of_these(leaving), draft.room(pos).free);
    let gpus = node::pick(workers * claim.gpus, theirs, free)?;
    draft.take(pos, gpus, claim, workers, leaving).then_some(gpus)
}

/// A layout for the gang, and its cost.
struct LaidOut {
    domain: DomainId,
    on: Vec<(NodePos, u32)>,
    victims: BTreeMap<NodePos, Vec<AllocationId>>,
    loss_micros: u128,
    /// The loss and the cost of waiting for the last victim.
    micros: u128,
    notice_ms: u64,
}

impl LaidOut {
    fn apply_to_draft(self, draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
        let mut victims: Vec<AllocationId> = self.victims.values().flatten().copied().collect();
        if victims.is_empty() {
            return None; // The gang fits on free GPUs, which another pass handles.
        }
        victims.sort_unstable();
        victims.dedup(); // A victim can be on several nodes.
        let mut by_rank = Vec::with_capacity(ask.workers as usize);
        let mut on = Vec::with_capacity(self.on.len());
        for (pos, workers) in &self.on {
            let (pos, here) = (*pos, &self.victims[pos]);
            let gpus = settle(draft, &ask.claim, pos, *workers, here)?;
            by_rank.extend(places(draft.rooms().node(pos), gpus, &ask.claim));
            on.push(Grant { pos, gpus, workers: *workers });
        }
        let used: BTreeSet<NodePos> = on.iter().map(|grant| grant.pos).collect();
        let on_none = self.victims.iter().filter(|(pos, _)| !used.contains(pos));
        on_none.flat_map(|(_, here)| here).for_each(|victim| draft.evict(*victim));
        draft.shut(&ask.claim, on.iter().map(|grant| grant.pos));
        let notice_ms = self.notice_ms;
        let why = Why::FillersLeave {
            at: reason::at(draft, self.domain),
            gpu: None,
            fillers: victims.len() as u32,
            loss_cents: reason::loss_cents(victims.len(), self.loss_micros),
            within_ms: notice_ms,
            others: 0,
        };
        let why = reason::naming_jobs(draft.view, &victims, why);
        Some(Placement { places: by_rank, on, victims, notice_ms, why, parts: Vec::new() })
    }
}
