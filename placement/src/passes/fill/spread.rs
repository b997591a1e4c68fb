//! Spreads a filler's minimum across failure domains, so that a single failure affects as few instances as possible.
//!
//! Nodes are tried in rounds, and each round allows more instances per domain. Spreading is best effort: the instances
//! start even if full domains prevent an even spread.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::Cluster;
use rowen_topology::NodePos;

use super::{census::Census, nodes::InstanceRequest};

pub(super) struct Spread<'a> {
    view: &'a Cluster,
    kind: &'a str,
    /// Instances by domain. Nodes that are in no domain of this kind count as one.
    counts: BTreeMap<Option<&'a str>, usize>,
    /// How many instances of the minimum are still to be placed.
    lacks: usize,
    /// How many instances a domain may have in this round. 0: no round has begun.
    each: usize,
    /// Domains that had room for more in this round.
    refused: BTreeSet<Option<&'a str>>,
}

impl<'a> Spread<'a> {
    /// Returns `None` if the filler does not spread, or the revision has its minimum. `started` are the nodes of the
    /// instances that this plan has started before.
    pub(super) fn of(
        view: &'a Cluster,
        request: &InstanceRequest<'a>,
        census: &Census<'a>,
        started: Option<&Vec<NodePos>>,
    ) -> Option<Self> {
        let filler = request.filler;
        let kind =
            filler.spec.serving.spread.as_deref().filter(|_| !planted(Bug::SpreadIgnored))?;
        let own =
            census.staying(filler).filter(|one| filler.revision_of(one) == Some(request.revision));
        let started = started.into_iter().flatten().map(|pos| view.rooms().node(*pos));
        let mut counts = BTreeMap::new();
        for node in own.map(|one| one.tasks[0].node).chain(started) {
            *counts.entry(view.failure_domain(node, kind)).or_default() += 1;
        }
        let lacks = (filler.min_instances() as usize).checked_sub(counts.values().sum())?;
        Some(Spread { view, kind, counts, lacks, each: 0, refused: BTreeSet::new() })
    }

    /// Begins the next round, in which `wanted` instances are still to be placed. False: no further round can place any.
    pub(super) fn widen(&mut self, wanted: usize) -> bool {
        self.lacks = self.lacks.min(wanted);
        let refused = std::mem::take(&mut self.refused);
        let continues = self.lacks > 0 && (self.each == 0 || !refused.is_empty());
        self.each += self.lacks.checked_div(refused.len()).unwrap_or(0).max(1);
        continues
    }

    /// Whether an instance may start on a node in this round. If so, it is counted.
    pub(super) fn admits(&mut self, pos: NodePos) -> bool {
        let domain = self.view.failure_domain(self.view.rooms().node(pos), self.kind);
        let count = self.counts.entry(domain).or_default();
        if *count >= self.each || self.lacks == 0 {
            self.refused.insert(domain);
            return false;
        }
        (*count, self.lacks) = (*count + 1, self.lacks - 1);
        true
    }
}
