//! Prices victims that have workers on several nodes. Evicting one worker costs the whole instance, after which its other
//! nodes cost nothing.

use std::collections::BTreeSet;

use rowen_state::model::AllocationId;
use rowen_topology::{DomainId, NodePos};

use super::search::Search;
use crate::capacity::{node::Offer, occupant::Occupant};

/// The instances with several workers that a choice in one domain evicts.
pub(super) struct GangVictims<'s, 'a> {
    search: &'s Search<'s, 'a>,
    domain: DomainId,
    chosen: BTreeSet<AllocationId>,
}

impl<'s, 'a> GangVictims<'s, 'a> {
    pub(super) fn new(search: &'s Search<'s, 'a>, domain: DomainId) -> Self {
        GangVictims { search, domain, chosen: BTreeSet::new() }
    }

    /// The cost of an offer to a job that still needs `nodes` such nodes. An instance's loss is divided among those of
    /// its nodes that the job can use.
    pub(super) fn price_micros(&self, offer: &Offer<'_>, nodes: u32) -> u128 {
        let price = |victim: &&Occupant| match victim.is_gang {
            false => victim.loss_micros,
            true if self.chosen.contains(&victim.allocation) => 0,
            true => {
                let useful = self.useful_nodes(victim.allocation).take(nodes as usize).count();
                victim.loss_micros / useful.max(1) as u128
            }
        };
        offer.victims.iter().map(price).sum()
    }

    /// Records an accepted offer. Returns the nodes whose offers have become cheaper.
    pub(super) fn accept(&mut self, offer: &Offer<'_>) -> Vec<NodePos> {
        let mut cheaper = Vec::new();
        for victim in offer.victims.iter().filter(|victim| victim.is_gang) {
            if self.chosen.insert(victim.allocation) {
                cheaper.extend(self.useful_nodes(victim.allocation));
            }
        }
        cheaper
    }

    /// The nodes of an instance on which evictions add room for the job.
    pub(super) fn useful_nodes(&self, id: AllocationId) -> impl Iterator<Item = NodePos> {
        let Search { draft, free, all, .. } = *self.search;
        let within = &draft.index().domain(self.domain).nodes;
        let nodes = draft.view.allocations().get(id).into_iter().flat_map(|one| one.nodes());
        nodes
            .filter_map(|node| draft.view.pos_of(node))
            .filter(|pos| within.contains(&pos.0) && all.at(*pos) > free.at(*pos))
    }
}
