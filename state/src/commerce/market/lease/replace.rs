//! Finds a replacement for a failed node of a lease.

use std::collections::BTreeSet;

use rowen_topology::{Level, NodePos};

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Lease, Wish},
    },
    model::{LeaseId, LeaseKind, NodeId, Tenure, TenureStage},
    scheduler::nodes::Node,
};

impl Commerce {
    /// Replaces the failed nodes of a lease, as far as there are others.
    pub(crate) fn replace_failed(cluster: &mut Cluster, id: LeaseId) {
        let count = cluster.commerce.leases.get(id).map_or(0, |lease| lease.nodes.len());
        let mut full = BTreeSet::new();
        for at in 0..count {
            let lease = cluster.commerce.leases.get(id).expect("counted above");
            let Some(old) = cluster
                .nodes
                .get(lease.nodes[at])
                .filter(|node| Self::has_failed(cluster, lease, node))
            else {
                continue;
            };
            let domain = cluster.domain_of(old.id, level_of(lease));
            if full.contains(&domain) {
                continue;
            }
            let (old, Some(new)) = (old.id, Self::stand_in(cluster, lease, old)) else {
                full.insert(domain);
                continue;
            };
            cluster.commerce.leases.get_mut(id).expect("looked up above").nodes[at] = new;
            Self::promise(cluster, id, old, false);
            Self::promise(cluster, id, new, true);
        }
    }

    /// A node that the buyer has not received yet is replaced immediately. A node that may contain the buyer's data is
    /// replaced only after a delay, and only if the lease allows it. Failed provisioning is retried instead, because it
    /// would also fail on the next node.
    fn has_failed(view: &Cluster, lease: &Lease, node: &Node) -> bool {
        let (rules, now_ms) = (&view.commerce.market.rules, view.meta.now_ms);
        let has_lasted = |tenure: &Tenure, ms: u64| {
            tenure.failed_ms.is_some_and(|since_ms| since_ms + ms <= now_ms)
        };
        let is_unfit = || !node.works(false) || view.commerce.partitions.cannot_isolate(node.id);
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

    fn stand_in(view: &Cluster, lease: &Lease, old: &Node) -> Option<NodeId> {
        let take_ms = lease.take_ms().max(view.meta.now_ms);
        let wish = Wish { span: lease.span(), take_ms, is_punctual: false };
        let positions = view
            .index()
            .domain(view.domain_of(old.id, level_of(lease))?)
            .nodes
            .clone()
            .map(NodePos);
        let mut nodes = positions
            .filter(|pos| view.rooms().count(*pos).schedulable)
            .map(|pos| view.node_at(pos));
        let is_alike =
            |node: &Node| node.gpu_model == old.gpu_model && node.gpus.len() == old.gpus.len();
        let has_power = |node: &Node| {
            lease.kind != LeaseKind::Spot
                || crate::scheduler::power::checks::spot_wait_ms(view, &[node.id]) == 0
        };
        nodes
            .find(|node| is_alike(node) && Self::is_for_sale(view, node, &wish) && has_power(node))
            .map(|node| node.id)
    }
}

/// The level inside which a node of this lease is replaced.
fn level_of(lease: &Lease) -> Level {
    if lease.level == Level::Node { Level::Site } else { lease.level }
}
