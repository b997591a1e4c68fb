//! A draft plan, which consists of the capacity overlay and the counts cached for it.
//!
//! Counts are cached for the whole cycle and updated only for the nodes that have changed. Many gangs request the same
//! shape, so most queries hit the cache.

use std::{
    cell::OnceCell,
    collections::BTreeMap,
    ops::{Deref, DerefMut},
};

use rowen_state::Cluster;
use rowen_topology::{DomainId, NodePos};

use super::{
    census::{CachedCensus, Census},
    cost_bounds::CostBounds,
    counts::{Counts, Pool},
    leftover::{Losses, Valuation},
    overlay::Overlay,
};
use crate::ask::Claim;

/// An overlay with cached counts.
pub(crate) struct Draft<'a> {
    overlay: Overlay<'a>,
    counts: BTreeMap<(Claim, Pool), Counts>,
    cost_bounds: OnceCell<CostBounds>,
    valuation: OnceCell<Valuation>,
    losses: BTreeMap<Claim, Losses>,
    censuses: BTreeMap<(Claim, DomainId), CachedCensus>,
}

impl<'a> Deref for Draft<'a> {
    type Target = Overlay<'a>;

    fn deref(&self) -> &Overlay<'a> {
        &self.overlay
    }
}

impl<'a> DerefMut for Draft<'a> {
    fn deref_mut(&mut self) -> &mut Overlay<'a> {
        &mut self.overlay
    }
}

impl<'a> Draft<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        Draft {
            overlay: Overlay::new(view),
            counts: BTreeMap::new(),
            cost_bounds: OnceCell::new(),
            valuation: OnceCell::new(),
            losses: BTreeMap::new(),
            censuses: BTreeMap::new(),
        }
    }

    /// Counts how many workers of a claim fit where, or brings the count up to date.
    pub(crate) fn count(&mut self, claim: &Claim, pool: Pool) -> &Counts {
        let key = key(claim, pool);
        let counts = match self.counts.remove(&key) {
            Some(mut counts) => {
                counts.catch_up(&self.overlay, &key.0, pool);
                counts
            }
            None => Counts::of(&self.overlay, &key.0, pool),
        };
        self.counts.entry(key).or_insert(counts)
    }

    /// The count that [`Draft::count`] made or brought up to date since the last move.
    pub(crate) fn counted(&self, claim: &Claim, pool: Pool) -> &Counts {
        let counts = self.counts.get(&key(claim, pool)).expect("it was counted before");
        debug_assert!(
            pool == Pool::Empty || counts.moves == self.moves().len(),
            "counted too early"
        );
        counts
    }

    /// The value of a node's remaining capacity to future jobs.
    pub(crate) fn valuation(&self) -> &Valuation {
        self.valuation.get_or_init(|| Valuation::new(self.view.mix(), self.index()))
    }

    /// The node that loses the least value by running one worker of a claim.
    pub(crate) fn least_loss(&mut self, claim: &Claim) -> Option<NodePos> {
        self.count(claim, Pool::Free);
        let known = self.losses.remove(claim);
        let (valuation, counts) = (self.valuation(), self.counted(claim, Pool::Free));
        let losses = match known {
            Some(mut losses) => {
                losses.catch_up(&self.overlay, valuation, claim, counts);
                losses
            }
            None => Losses::of(&self.overlay, valuation, claim, counts),
        };
        let least = losses.least(&self.overlay);
        self.losses.insert(*claim, losses);
        least
    }

    /// Why a claim cannot use the GPUs of a domain.
    pub(crate) fn census(&mut self, claim: &Claim, domain: DomainId) -> Census {
        self.count(claim, Pool::Soon);
        let known = self.censuses.remove(&(*claim, domain));
        let known = known.filter(|known| known.can_catch_up(&self.overlay, claim));
        let (draft, soon) = (&self.overlay, self.counted(claim, Pool::Soon));
        let mut census = known.unwrap_or_else(|| CachedCensus::new(draft, claim, domain, soon));
        let sum = census.catch_up(draft, claim, soon);
        self.censuses.insert((*claim, domain), census);
        sum
    }

    /// Lower bounds on the cost of evictions on each node.
    pub(crate) fn cost_bounds(&self) -> &CostBounds {
        let view = self.view;
        self.cost_bounds.get_or_init(|| CostBounds::new(view.rooms(), view.now_ms()))
    }
}

/// The empty fabric ignores faulty links and risks, because they are temporary.
fn key(claim: &Claim, pool: Pool) -> (Claim, Pool) {
    match pool {
        Pool::Empty => (claim.without_link_or_risk_limits(), pool),
        _ => (*claim, pool),
    }
}

#[cfg(test)]
mod tests {
    use rowen_topology::Level;

    use super::*;
    use crate::capacity::counts::tests::{claim, cluster};

    #[test]
    fn booking_free_gpus_does_not_depend_on_loading_the_node() {
        let cluster = cluster();
        let (mut by_rows, mut by_owners) = (Draft::new(&cluster), Draft::new(&cluster));
        let pos = by_rows.positions().find(|pos| by_rows.rooms().evictable(*pos).only.is_some());
        let pos = pos.expect("a third of the nodes have one filler");
        by_owners.node(pos);
        let (before, gpus) = (by_rows.checkpoint(), by_rows.room(pos).free.lowest(2).unwrap());
        by_rows.book(pos, gpus, 0, 0);
        by_owners.book(pos, gpus, 0, 0);
        assert!(by_rows.loaded(pos).is_none());
        assert_eq!((by_rows.kept(pos), by_owners.kept(pos)), (2, 2));
        assert_eq!(by_rows.evictable(pos).gpus, by_owners.evictable(pos).gpus);
        let row = cluster.rooms().evictable(pos);
        assert!(!by_rows.rows_are_exact(pos, &row) && !by_owners.rows_are_exact(pos, &row));
        let gpu = by_rows.room(pos).free.lowest(1).unwrap();
        by_rows.book(pos, gpu, 3, 5);
        by_owners.book(pos, gpu, 3, 5);
        assert_eq!(by_rows.node(pos), by_owners.node(pos));
        by_rows.rollback(before);
        assert_eq!((by_rows.kept(pos), by_rows.room(pos)), (0, cluster.rooms().room(pos)));
    }

    /// Loading a node before or after a move gives the same result: after an eviction, after further grants, and after
    /// a rollback.
    #[test]
    fn moves_do_not_depend_on_loading_the_node() {
        let cluster = cluster();
        let (mut by_rows, mut by_owners) = (Draft::new(&cluster), Draft::new(&cluster));
        let pos = by_rows.positions().find(|pos| by_rows.rooms().evictable(*pos).only.is_some());
        let pos = pos.expect("a third of the nodes have one filler");
        by_owners.node(pos);
        let row = by_rows.rooms().evictable(pos);
        assert!(by_rows.rows_are_exact(pos, &row) && by_owners.rows_are_exact(pos, &row));
        let (victim, theirs) = (row.only.expect("found for it"), row.gpus);
        let gpus = theirs.or(by_rows.room(pos).free.lowest(1).expect("5 are free"));
        let before = by_rows.checkpoint();
        for draft in [&mut by_rows, &mut by_owners] {
            draft.take_from_only(pos, victim, gpus, &claim(4), 1);
            let free = draft.room(pos).free.lowest(2).expect("4 are free");
            draft.take_free(pos, free, &claim(1), 2);
            assert!(!draft.rows_are_exact(pos, &row), "it moved");
        }
        assert!(by_rows.loaded(pos).is_none(), "nobody asked for its owners");
        assert_eq!(by_rows.room(pos), by_owners.room(pos));
        assert_eq!(by_rows.evictable(pos), by_owners.evictable(pos));
        assert_eq!(by_rows.leaving_at(pos), by_owners.leaving_at(pos));
        assert_eq!(by_rows.node(pos), by_owners.node(pos));
        for level in Level::ALL {
            let domain = by_rows.index().domain_of(pos, level);
            assert_eq!(by_rows.free_in(domain), by_owners.free_in(domain), "{level}");
        }
        by_rows.rollback(before);
        let fresh = Draft::new(&cluster);
        assert_eq!(by_rows.evictable(pos), row);
        assert_eq!(by_rows.node(pos), fresh.node(pos));
    }
}
