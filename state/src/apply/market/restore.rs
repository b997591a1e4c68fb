//! Adjusts the market after a restore, because the backup has no record of sales made after it was written.

use std::sync::Arc;

use rowen_topology::Level;

use crate::{
    BuyerId, Cluster, Fact, Labels, Lease, LeaseId, LeaseKind, LeasePhase, Ledger, Node, NodeId,
    Outcome, Windows,
};

/// Numbers skip ahead by this much for each second since the backup, which is more than a cluster can use. The skip
/// grows with time so that a second restore of the same backup does not reuse the numbers of the first.
const LEASES_PER_S: u64 = 100;
const RECORDS_PER_S: u64 = 100_000;
/// Added to the age of the backup, in case a clock is wrong.
const MARGIN_S: u64 = 3_600;

impl Cluster {
    /// Closes the market, suspends API keys, skips the numbers that may have been used, and deprovisions the
    /// nodes that may have been leased.
    pub(crate) fn restore_market(&mut self, unix_s: u64, outcome: &mut Outcome) {
        let age_s = unix_s.saturating_sub(self.meta.now_ms / 1_000) + MARGIN_S;
        self.meta.last_lease += age_s * LEASES_PER_S;
        self.meta.last_billing += age_s * RECORDS_PER_S;
        Arc::make_mut(&mut self.market).rules.sales.is_closed = true;
        self.restore_keys(age_s);
        self.skip_throughput_until(unix_s * 1_000);

        let nodes =
            self.nodes.values().filter(|node| self.may_have_lost_lease(node, unix_s * 1_000));
        let nodes: Vec<NodeId> = nodes.map(|node| node.id).collect();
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
            self.clear_for_lease(node, id, false, outcome);
            self.tend_node(node, outcome);
        }
    }

    /// Whether a node was for sale. A node that the backup gives to a buyer at `at_ms` keeps that buyer's data.
    fn may_have_lost_lease(&self, node: &Node, at_ms: u64) -> bool {
        let promises = self.promises_of(node.id);
        let has_price = self.market.prices.iter().any(|price| price.model == node.gpu_model);
        let is_over = |lease: &Lease| !lease.phase.takes() || lease.windows.end_ms() <= at_ms;
        self.lease_on(node).is_none_or(is_over)
            && (has_price && self.sale_rules().sells(node) || !promises.is_empty())
            && promises.iter().all(|promise| promise.span.within(at_ms, at_ms + 1).next().is_none())
    }

    /// Ends the lease that has a node in the backup, because the cluster clock may not have reached its end yet.
    fn take_from_expired_lease(&mut self, node: NodeId, outcome: &mut Outcome) {
        let lease = self.nodes.get(node).and_then(|node| self.lease_on(node));
        let Some(&Lease { id, kind, phase, .. }) = lease else { return };
        if phase.takes() {
            self.note_lease(id, Fact::End);
            self.enter(
                id,
                if kind == LeaseKind::Reserved { LeasePhase::Owed } else { LeasePhase::Over },
            );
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
        }
    }
}
