//! Credits buyers for the time during which the control plane was unavailable.
//!
//! While anything is being billed, the leader writes several entries per heartbeat timeout. A longer gap between two
//! entries is therefore either an outage or the correction of a clock that fell behind during an outage.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    commerce::{Commerce, market::Lease},
    model::{BuyerId, Earlier, Feature, LeaseId, NodeId, Tenure},
    scheduler::nodes::{Node, Task},
};

/// A node that failed during an outage is found unreachable within this many heartbeat timeouts after it.
const DETECTION_TIMEOUTS: u64 = 3;

impl Commerce {
    /// Call this before the clock moves to `at_ms`. It marks the nodes that were unusable in the gap as out of service
    /// from its start. The same entry finds them in service again once the clock has moved.
    pub(crate) fn credit_outage(cluster: &mut Cluster, at_ms: u64) {
        let gap_ms = at_ms.saturating_sub(cluster.meta.now_ms);
        if gap_ms > 0 && Self::is_in_restore_gap(cluster) {
            // All leased nodes are out of service already.
            let buyers: Vec<BuyerId> = cluster.commerce.listed.metered.iter().copied().collect();
            return buyers.into_iter().for_each(|buyer| Self::skip_hours(cluster, buyer, at_ms));
        }
        let is_outage =
            cluster.meta.timing.is_some_and(|timing| gap_ms > timing.widest().node_lease_ms);
        if !is_outage || !cluster.has(Earlier::FaultCredits) {
            return;
        }
        let is_stopped = |task: &Task| {
            cluster.nodes.get(task.node).is_none_or(|node| !node.witnessing.protects())
        };
        let stopped = cluster.allocations.values().filter(|one| one.tasks.iter().any(is_stopped));
        let buyers: BTreeSet<BuyerId> = stopped.filter_map(|one| one.service.billed_to).collect();
        buyers.into_iter().for_each(|buyer| Self::skip_hours(cluster, buyer, at_ms));
        let promising: Vec<LeaseId> =
            cluster.commerce.listed.promising.iter().map(|(_, id)| *id).collect();
        for id in promising {
            let lease =
                cluster.commerce.leases.get(id).expect("the lease indexes match the lease table");
            let (mut billed, mut unusable) = (Vec::new(), Vec::new());
            let nodes = lease.nodes.iter().filter_map(|node| cluster.nodes.get(*node));
            for node in nodes.filter(|_| !lease.removes_agent) {
                match node.sold.as_deref().filter(|tenure| tenure.lease == id && tenure.is_sound) {
                    Some(tenure) if Self::outlasts_outage(cluster, node, tenure) => {
                        billed.push(node.id)
                    }
                    Some(_) => unusable.push(node.id),
                    None => {}
                }
            }
            if lease.phase.serves() && cluster.has(Feature::LateOutageCredits) {
                let outage = Some((cluster.meta.now_ms, at_ms));
                billed
                    .into_iter()
                    .for_each(|node| *Self::tenure_mut(cluster, node).billed_outage = outage);
            }
            if !unusable.is_empty() {
                unusable.into_iter().for_each(|node| Self::set_sound(cluster, node, false));
                Self::write_breach(cluster, id);
            }
        }
    }

    /// Handles the end of a task or an SSH server, which ran until `ended_ms` if that is known. After the last one on a
    /// leased node, it credits the part of the billed outage in which none of them is known to have run.
    pub(crate) fn correct_outage_bill(cluster: &mut Cluster, id: NodeId, ended_ms: Option<u64>) {
        let Some(tenure) = Self::tenure(cluster, id) else { return };
        let Some((from_ms, to_ms)) = *tenure.billed_outage else { return };
        let timeout_ms = cluster.meta.timing.map_or(0, |timing| timing.widest().node_lease_ms);
        // The tasks of a node that was still in service well after the outage have outlasted it.
        let in_service_ms = tenure.failed_ms.unwrap_or(cluster.meta.now_ms);
        let has_outlasted = in_service_ms > to_ms + DETECTION_TIMEOUTS * timeout_ms;
        let from_ms = from_ms.max(ended_ms.unwrap_or(if has_outlasted { to_ms } else { 0 }));
        let node = cluster.nodes.get(id).expect("the node is assigned to a lease");
        let is_empty = tenure.live_ssh().is_none() && !cluster.runs_something(node);
        let lease = cluster
            .commerce
            .leases
            .get(tenure.lease)
            .expect("a lease outlives its node assignments");
        let micros = cost(lease, node.gpus.len() as u32, from_ms, to_ms) as i64;
        let (buyer, lease) = (lease.buyer, lease.id);
        *Self::tenure_mut(cluster, id).billed_outage =
            Some((from_ms, to_ms)).filter(|_| !is_empty && from_ms < to_ms);
        if is_empty && micros > 0 {
            // This text is stored, and is part of the state hash.
            let reason = format!("a node of lease {lease} was unusable during an outage");
            Self::book_correction(cluster, buyer, -micros, reason);
        }
    }

    /// Whether the buyer can use a node without the control plane: a job or the SSH server keeps running there.
    fn outlasts_outage(view: &Cluster, node: &Node, tenure: &Tenure) -> bool {
        (tenure.is_firm || node.witnessing.protects())
            && (tenure.live_ssh().is_some() || view.runs_something(node))
    }
}

/// The price of some of a lease's GPUs for a span of time.
fn cost(lease: &Lease, gpus: u32, from_ms: u64, to_ms: u64) -> u128 {
    let ends = lease.tariffs.iter().skip(1).map(|(since_ms, _)| *since_ms).chain([u64::MAX]);
    let parts = lease.tariffs.iter().zip(ends).filter_map(|((since_ms, tariff), until_ms)| {
        let (from_ms, to_ms) = (from_ms.max(*since_ms), to_ms.min(until_ms));
        (from_ms < to_ms).then(|| tariff.cost(gpus, lease.windows.within(from_ms, to_ms)).0)
    });
    parts.sum()
}
