//! Adjusts the market after a restore, because the backup has no record of sales made after it was written.

use std::sync::Arc;

use rowen_topology::Level;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Fact, Labels, Lease, LeasePhase, Ledger},
    },
    model::{BuyerId, Earlier, LeaseId, LeaseKind, NodeId, Outcome, reasons::Why},
    scheduler::{
        nodes::{Node, Owner, StopReason},
        queues::Windows,
    },
};

impl Commerce {
    /// Whether the `hand_over` and `hand_back` hooks wait for an operator. They may have run after the backup, and the
    /// nodes may contain the data of buyers that the backup does not list.
    pub fn holds_lease_hooks(view: &Cluster) -> bool {
        view.meta.restores.holds_lease_hooks
    }

    /// Closes the market, suspends API keys, sets aside the nodes that may have been leased, and pauses billing.
    pub(crate) fn restore_market(cluster: &mut Cluster, unix_s: u64, outcome: &mut Outcome) {
        Arc::make_mut(&mut cluster.commerce.market).rules.sales.is_closed = true;
        Self::skip_throughput_until(cluster, unix_s * 1_000, |_| true);
        cluster.commerce.restore_keys();
        let (unverified, others): (Vec<&Node>, Vec<&Node>) = (cluster.nodes.values())
            .filter(|node| Self::may_have_lost_lease(cluster, node, unix_s * 1_000))
            .partition(|node| Self::runs_gang_of_backup(cluster, node));
        let [unverified, others] =
            [unverified, others].map(|nodes| nodes.iter().map(|node| node.id).collect::<Vec<_>>());
        let restores = Arc::make_mut(&mut cluster.meta.restores);
        (restores.holds_lease_hooks, restores.unverified) = (true, unverified);
        Self::deprovision_lost(cluster, others, outcome);
        Self::begin_waivers(cluster, unix_s * 1_000);
        Self::tend_leases(cluster, outcome);
    }

    /// Decides about the nodes that ran a gang in the backup. A lease would have preempted that gang, so a node is
    /// deprovisioned unless its agent confirms that the gang is still running.
    pub(crate) fn verify_restored_nodes(cluster: &mut Cluster, outcome: &mut Outcome) {
        let (mut unverified, mut suspects) = (Vec::new(), Vec::new());
        for node in cluster.meta.restores.unverified.iter().filter_map(|id| cluster.nodes.get(*id))
        {
            if !Self::runs_gang_of_backup(cluster, node) {
                suspects.push(node.id);
            } else if cluster.is_absent_since_restore(node) {
                unverified.push(node.id);
            }
        }
        if unverified.len() < cluster.meta.restores.unverified.len() {
            Arc::make_mut(&mut cluster.meta.restores).unverified = unverified;
            Self::deprovision_lost(cluster, suspects, outcome);
        }
    }

    /// Lets the lease hooks run once an operator has opened the market.
    pub(crate) fn release_lease_hooks(cluster: &mut Cluster) {
        if cluster.has(Earlier::SafeRestores)
            && Self::holds_lease_hooks(cluster)
            && !cluster.commerce.sale_rules().is_closed
        {
            Arc::make_mut(&mut cluster.meta.restores).holds_lease_hooks = false;
        }
    }

    fn runs_gang_of_backup(view: &Cluster, node: &Node) -> bool {
        let owners = node.owners().into_iter().filter_map(|id| view.allocations.get(id));
        let mut gangs = owners.filter(|one| {
            matches!(one.owner, Owner::Gang { .. }) && one.epoch.incarnation < view.meta.incarnation
        });
        node.sold.is_none()
            && gangs.any(|gang| {
                !gang.resources.is_cpu_only()
                    && view.tasks_at(gang, node.id).any(|task| task.phase.live())
            })
    }

    /// Gives nodes to a lease that stands for the lost leases, so that they have no other owner before `hand_back`.
    fn deprovision_lost(cluster: &mut Cluster, nodes: Vec<NodeId>, outcome: &mut Outcome) {
        if nodes.is_empty() {
            return;
        }
        let lease = Self::unknown_lease(cluster);
        let id = lease.id;
        cluster.meta.last_lease = id.0;
        cluster.commerce.leases.insert(id, lease);
        Self::list_lease(cluster, id);
        for node in nodes {
            Self::take_from_expired_lease(cluster, node, outcome);
            Self::stop_for_restore(cluster, node, outcome);
            Self::clear_for_lease(cluster, node, id, false, outcome);
            Self::tend_node(cluster, node, outcome);
        }
    }

    fn stop_for_restore(cluster: &mut Cluster, node: NodeId, outcome: &mut Outcome) {
        for owner in cluster.nodes.get(node).map(Node::owners).unwrap_or_default() {
            match cluster.allocations.get(owner).map(|one| one.owner) {
                Some(Owner::Gang { job, .. }) => {
                    cluster.stop_gang(job, StopReason::Restored, &Why::Restored(node), outcome);
                }
                _ => cluster.stop(owner, StopReason::Restored, outcome),
            }
        }
    }

    /// Whether a node was for sale. A node that the backup gives to a buyer at `at_ms` keeps that buyer's data.
    fn may_have_lost_lease(view: &Cluster, node: &Node, at_ms: u64) -> bool {
        let promises = view.promises_of(node.id);
        let has_price =
            view.commerce.market.prices.iter().any(|price| price.model == node.gpu_model);
        let is_over = |lease: &Lease| !lease.phase.takes() || lease.windows.end_ms() <= at_ms;
        node.takes_jobs()
            && view.commerce.lease_on(node).is_none_or(is_over)
            && (has_price && view.commerce.sale_rules().sells(node) || !promises.is_empty())
            && promises.iter().all(|promise| promise.span.within(at_ms, at_ms + 1).next().is_none())
    }

    /// Ends the lease that has a node in the backup, because the cluster clock may not have reached its end yet. The
    /// rest of its term is not billed.
    fn take_from_expired_lease(cluster: &mut Cluster, node: NodeId, outcome: &mut Outcome) {
        let lease = cluster.nodes.get(node).and_then(|node| cluster.commerce.lease_on(node));
        let Some(&Lease { id, phase, .. }) = lease else { return };
        if phase.takes() {
            Self::note_lease(cluster, id, Fact::End);
            Self::enter(cluster, id, LeasePhase::Over);
        }
        Self::tend_node(cluster, node, outcome);
        Self::drop_tenure(cluster, node);
        Self::write_breach(cluster, id);
    }

    /// An ended lease without a buyer. It stands for all lost leases while their nodes are deprovisioned.
    fn unknown_lease(view: &Cluster) -> Lease {
        let now_ms = view.meta.now_ms;
        Lease {
            id: LeaseId(view.meta.last_lease + 1),
            buyer: BuyerId(0),
            tenant: String::new(),
            user: String::new(),
            kind: LeaseKind::OnDemand,
            model: String::new(),
            gpus: 0,
            nodes: Vec::new(),
            level: Level::Node,
            replaces: false,
            labels: Labels { name: "restore".into(), ..Labels::default() },
            keys: Vec::new(),
            windows: Windows::once(now_ms, 1),
            lead_ms: 0,
            notice_ms: 0,
            hand_back_ms: view.commerce.market.rules.hand_back_ms,
            removes_agent: view.commerce.market.rules.removes_agent,
            tariffs: Vec::new(),
            amount_micros: 0,
            phase: LeasePhase::Over,
            start_ms: now_ms,
            sound_gpus: 0,
            breach_gpus: 0,
            breaches: 0,
            tenures: 0,
            is_recalled: false,
            failures: 0,
            last_failure: String::new(),
            billed_ms: now_ms,
            ledger: Ledger::default(),
            shrinks: false.into(),
            part_of: None.into(),
            split_priced_ms: 0.into(),
            key_owners: Default::default(),
            secrets: Default::default(),
        }
    }
}
