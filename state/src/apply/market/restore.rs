//! Adjusts the market after a restore, because the backup has no record of sales made after it was written.

use std::sync::Arc;

use rowen_topology::Level;

use crate::{
    BuyerId, Cluster, Fact, Feature, Labels, Lease, LeaseId, LeaseKind, LeasePhase, Ledger, Node,
    NodeId, Outcome, Owner, StopReason, Why, Windows,
};

impl Cluster {
    /// Whether the `hand_over` and `hand_back` hooks wait for an operator. They may have run after the backup, and the
    /// nodes may contain the data of buyers that the backup does not list.
    pub fn holds_lease_hooks(&self) -> bool {
        self.meta.restores.holds_lease_hooks
    }

    /// Closes the market, suspends API keys, sets aside the nodes that may have been leased, and pauses billing.
    pub(crate) fn restore_market(&mut self, unix_s: u64, outcome: &mut Outcome) {
        Arc::make_mut(&mut self.market).rules.sales.is_closed = true;
        self.skip_throughput_until(unix_s * 1_000, |_| true);
        self.restore_keys();
        let (unverified, others): (Vec<&Node>, Vec<&Node>) = (self.nodes.values())
            .filter(|node| self.may_have_lost_lease(node, unix_s * 1_000))
            .partition(|node| self.runs_gang_of_backup(node));
        let [unverified, others] =
            [unverified, others].map(|nodes| nodes.iter().map(|node| node.id).collect::<Vec<_>>());
        let restores = Arc::make_mut(&mut self.meta.restores);
        (restores.holds_lease_hooks, restores.unverified) = (true, unverified);
        self.deprovision_lost(others, outcome);
        self.begin_waivers(unix_s * 1_000);
        self.tend_leases(outcome);
    }

    /// Decides about the nodes that ran a gang in the backup. A lease would have preempted that gang, so a node is
    /// deprovisioned unless its agent confirms that the gang is still running.
    pub(crate) fn verify_restored_nodes(&mut self, outcome: &mut Outcome) {
        let (mut unverified, mut suspects) = (Vec::new(), Vec::new());
        for node in self.meta.restores.unverified.iter().filter_map(|id| self.nodes.get(*id)) {
            if !self.runs_gang_of_backup(node) {
                suspects.push(node.id);
            } else if self.is_absent_since_restore(node) {
                unverified.push(node.id);
            }
        }
        if unverified.len() < self.meta.restores.unverified.len() {
            Arc::make_mut(&mut self.meta.restores).unverified = unverified;
            self.deprovision_lost(suspects, outcome);
        }
    }

    /// Lets the lease hooks run once an operator has opened the market.
    pub(in crate::apply) fn release_lease_hooks(&mut self) {
        if self.has(Feature::SafeRestores)
            && self.holds_lease_hooks()
            && !self.sale_rules().is_closed
        {
            Arc::make_mut(&mut self.meta.restores).holds_lease_hooks = false;
        }
    }

    fn runs_gang_of_backup(&self, node: &Node) -> bool {
        let owners = node.owners().into_iter().filter_map(|id| self.allocations.get(id));
        let mut gangs = owners.filter(|one| {
            matches!(one.owner, Owner::Gang { .. }) && one.epoch.incarnation < self.meta.incarnation
        });
        node.sold.is_none()
            && gangs.any(|gang| {
                !gang.resources.is_cpu_only()
                    && self.tasks_at(gang, node.id).any(|task| task.phase.live())
            })
    }

    /// Gives nodes to a lease that stands for the lost leases, so that they have no other owner before `hand_back`.
    fn deprovision_lost(&mut self, nodes: Vec<NodeId>, outcome: &mut Outcome) {
        if nodes.is_empty() {
            return;
        }
        let lease = self.unknown_lease();
        let id = lease.id;
        self.meta.last_lease = id.0;
        self.leases.insert(id, lease);
        self.list_lease(id);
        for node in nodes {
            self.take_from_expired_lease(node, outcome);
            self.stop_for_restore(node, outcome);
            self.clear_for_lease(node, id, false, outcome);
            self.tend_node(node, outcome);
        }
    }

    fn stop_for_restore(&mut self, node: NodeId, outcome: &mut Outcome) {
        for owner in self.nodes.get(node).map(Node::owners).unwrap_or_default() {
            match self.allocations.get(owner).map(|one| one.owner) {
                Some(Owner::Gang { job, .. }) => {
                    self.stop_gang(job, StopReason::Restored, &Why::Restored(node), outcome);
                }
                _ => self.stop(owner, StopReason::Restored, outcome),
            }
        }
    }

    /// Whether a node was for sale. A node that the backup gives to a buyer at `at_ms` keeps that buyer's data.
    fn may_have_lost_lease(&self, node: &Node, at_ms: u64) -> bool {
        let promises = self.promises_of(node.id);
        let has_price = self.market.prices.iter().any(|price| price.model == node.gpu_model);
        let is_over = |lease: &Lease| !lease.phase.takes() || lease.windows.end_ms() <= at_ms;
        node.takes_jobs()
            && self.lease_on(node).is_none_or(is_over)
            && (has_price && self.sale_rules().sells(node) || !promises.is_empty())
            && promises.iter().all(|promise| promise.span.within(at_ms, at_ms + 1).next().is_none())
    }

    /// Ends the lease that has a node in the backup, because the cluster clock may not have reached its end yet. The
    /// rest of its term is not billed.
    fn take_from_expired_lease(&mut self, node: NodeId, outcome: &mut Outcome) {
        let lease = self.nodes.get(node).and_then(|node| self.lease_on(node));
        let Some(&Lease { id, phase, .. }) = lease else { return };
        if phase.takes() {
            self.note_lease(id, Fact::End);
            self.enter(id, LeasePhase::Over);
        }
        self.tend_node(node, outcome);
        self.drop_tenure(node);
        self.write_breach(id);
    }

    /// An ended lease without a buyer. It stands for all lost leases while their nodes are deprovisioned.
    fn unknown_lease(&self) -> Lease {
        let now_ms = self.meta.now_ms;
        Lease {
            id: LeaseId(self.meta.last_lease + 1),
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
            hand_back_ms: self.market.rules.hand_back_ms,
            removes_agent: self.market.rules.removes_agent,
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
