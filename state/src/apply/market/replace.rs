//! Finds a replacement for a failed node of a lease.

use std::collections::BTreeSet;

use rowen_topology::{Level, NodePos};

use crate::{Cluster, Lease, LeaseId, Node, NodeId, Tenure, TenureStage, Wish};

impl Cluster {
    /// Replaces the failed nodes of a lease, as far as there are others.
    pub(super) fn replace_failed(&mut self, id: LeaseId) {
        let count = self.leases.get(id).map_or(0, |lease| lease.nodes.len());
        let mut full = BTreeSet::new();
        for at in 0..count {
            let lease = self.leases.get(id).expect("counted above");
            let Some(old) =
                self.nodes.get(lease.nodes[at]).filter(|node| self.has_failed(lease, node))
            else {
                continue;
            };
            let domain = self.domain_of(old.id, level_of(lease));
            if full.contains(&domain) {
                continue;
            }
            let (old, Some(new)) = (old.id, self.stand_in(lease, old)) else {
                full.insert(domain);
                continue;
            };
            self.leases.get_mut(id).expect("looked up above").nodes[at] = new;
            self.promise(id, old, false);
            self.promise(id, new, true);
        }
    }

    /// A node that the buyer has not received yet is replaced immediately. A node that may contain the buyer's data is
    /// replaced only after a delay, and only if the lease allows it. Failed provisioning is retried instead, because it
    /// would also fail on the next node.
    fn has_failed(&self, lease: &Lease, node: &Node) -> bool {
        let (rules, now_ms) = (&self.market.rules, self.meta.now_ms);
        let has_lasted = |tenure: &Tenure, ms: u64| {
            tenure.failed_ms.is_some_and(|since_ms| since_ms + ms <= now_ms)
        };
        let is_unfit = || !node.works(false) || self.partitions.cannot_isolate(node.id);
        match node.sold.as_deref() {
            None => is_unfit(),
            Some(tenure) if tenure.lease != lease.id || tenure.returns() => tenure.is_late,
            Some(tenure) if tenure.stage == TenureStage::Clearing => is_unfit(),
            // A hand-over may install the node anew, and its agent is away meanwhile.
            Some(tenure) if tenure.is_provisioning() => {
                has_lasted(tenure, rules.replace_after_ms.max(rules.hand_over_ms))
            }
            Some(tenure) => lease.replaces && has_lasted(tenure, rules.replace_after_ms),
        }
    }

    fn stand_in(&self, lease: &Lease, old: &Node) -> Option<NodeId> {
        let take_ms = lease.take_ms().max(self.meta.now_ms);
        let wish = Wish { span: lease.span(), take_ms, is_punctual: false };
        let positions = self
            .index()
            .domain(self.domain_of(old.id, level_of(lease))?)
            .nodes
            .clone()
            .map(NodePos);
        let mut nodes = positions
            .filter(|pos| self.rooms().count(*pos).schedulable)
            .map(|pos| self.node_at(pos));
        let is_alike =
            |node: &Node| node.gpu_model == old.gpu_model && node.gpus.len() == old.gpus.len();
        let has_power = |node: &Node| {
            lease.kind != crate::LeaseKind::Spot
                || crate::apply::power::spot_wait_ms(self, &[node.id]) == 0
        };
        nodes
            .find(|node| is_alike(node) && self.is_for_sale(node, &wish) && has_power(node))
            .map(|node| node.id)
    }
}

/// The level inside which a node of this lease is replaced.
fn level_of(lease: &Lease) -> Level {
    if lease.level == Level::Node { Level::Site } else { lease.level }
}
