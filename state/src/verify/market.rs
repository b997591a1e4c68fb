//! The invariants of leases.

use std::collections::BTreeMap;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{Billed, Fact, Lease, LeasePhase},
        partitions::OWNER_KEY,
    },
    model::{LeaseId, NodeId, TenureStage},
    scheduler::nodes::Node,
    verify::{Check, Findings},
};

impl Cluster {
    pub(super) fn verify_market(&self, findings: &mut Findings) {
        let mut promised: BTreeMap<NodeId, Vec<&Lease>> = BTreeMap::new();
        for lease in self.commerce.leases.values().filter(|lease| lease.phase.promises()) {
            for node in &lease.nodes {
                let (span, others) = (lease.span(), promised.entry(*node).or_default());
                let is_alone = others.iter().all(|other| !other.span().meets(&span))
                    && self.reserved(*node).all(|one| !one.spec.windows().meets(&span));
                findings.check(is_alone, Check::SoldOnce, || {
                    format!("node {node} of lease {}", lease.id)
                });
                others.push(lease);
            }
        }
        let mut had: BTreeMap<LeaseId, (u32, u32)> = BTreeMap::new();
        for node in self.nodes.values() {
            findings.check(self.has_own_tasks(node), Check::BuyerAlone, || node.name.clone());
            findings
                .check(has_occupants_key(self, node), Check::KeyOfOccupant, || node.name.clone());
            let Some(tenure) = &node.sold else { continue };
            let is_its =
                |lease: &&Lease| lease.id == tenure.lease && node.works(lease.removes_agent);
            let serves = tenure.stage == TenureStage::Held
                && !Commerce::locks_buyer_out(self, node)
                && promised.get(&node.id).is_some_and(|all| all.iter().any(is_its));
            let (tenures, gpus) = had.entry(tenure.lease).or_default();
            (*tenures, *gpus) =
                (*tenures + 1, *gpus + if serves { node.gpus.len() as u32 } else { 0 });
        }
        let said = self.last_breaches();
        for lease in self.commerce.leases.values() {
            let (tenures, gpus) = had.remove(&lease.id).unwrap_or_default();
            let found =
                || format!("lease {} has {gpus} GPUs on {tenures} nodes: {lease:?}", lease.id);
            findings.check(
                (tenures, gpus) == (lease.tenures, lease.sound_gpus),
                Check::TenuresCounted,
                found,
            );
            let now_ms = self.meta.now_ms;
            let is_promised =
                lease.phase.promises() && lease.windows.within(now_ms, now_ms + 1).next().is_some();
            let missing = if is_promised { lease.gpus - gpus.min(lease.gpus) } else { 0 };
            let is_written = lease.breach_gpus == missing
                && said.get(&lease.id).is_none_or(|gpus| *gpus == missing);
            findings.check(is_written, Check::BreachWritten, found);
            findings.check(is_billed_once(lease), Check::BilledOnce, found);
        }
        findings.check(had.is_empty(), Check::TenuresCounted, || format!("{had:?} have no lease"));
        let is_consistent = self.commerce.partitions.is_consistent(self.meta.version);
        findings.check(is_consistent, Check::PartitionsDistinct, String::new);
    }

    /// Whether the buyer's jobs are on his nodes alone, and nothing else is there once the hand-over has begun.
    fn has_own_tasks(&self, node: &Node) -> bool {
        let stage = node.sold.as_ref().map(|tenure| tenure.stage);
        let tenant = self
            .commerce
            .lease_on(node)
            .filter(|_| stage != Some(TenureStage::Clearing))
            .map(|lease| &lease.tenant);
        let mut owners = node.owners().into_iter().filter_map(|id| self.allocations.get(id));
        if self.commerce.lease_on(node).is_some_and(Lease::is_unknown) {
            return owners.all(|one| one.stop.is_some());
        }
        owners.all(|one| self.is_leased(one).then_some(&one.tenant) == tenant)
    }

    /// The missing GPUs that the newest billing record about a breach has for each lease.
    fn last_breaches(&self) -> BTreeMap<LeaseId, u32> {
        let breaches = self.commerce.billing.values().filter_map(|record| match record.fact {
            Fact::Breach(gpus) => Some((record.lease?, gpus)),
            _ => None,
        });
        breaches.collect()
    }
}

/// Whether a node is in its occupant's partition, or in none.
fn has_occupants_key(view: &Cluster, node: &Node) -> bool {
    let Some(key) = view.commerce.partitions.members.get(node.id).and_then(|one| one.key) else {
        return true;
    };
    match node
        .sold
        .as_deref()
        .zip(view.commerce.lease_on(node))
        .filter(|_| view.commerce.partitions.is_enabled())
    {
        Some((tenure, lease))
            if !matches!(tenure.stage, TenureStage::Clearing | TenureStage::Rejoining) =>
        {
            Some(key) == view.commerce.partitions.key_of(lease.buyer)
        }
        _ => key == OWNER_KEY,
    }
}

/// Whether the time that was billed is that of the windows until then, each millisecond at its price.
fn is_billed_once(lease: &Lease) -> bool {
    let due = lease.priced_ms_so_far() * u128::from(lease.gpus) + *lease.split_priced_ms;
    let billed = |what: Billed| lease.ledger.priced_ms[what as usize];
    let may_fall_short = matches!(lease.phase, LeasePhase::Owed | LeasePhase::Over);
    billed(Billed::Usage) + billed(Billed::Shortfall) == due
        && billed(Billed::Credit) <= billed(Billed::Usage)
        && (may_fall_short || billed(Billed::Shortfall) == 0)
}
