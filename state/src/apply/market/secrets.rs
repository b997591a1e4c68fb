//! Replaces the market's secret and the internal SSH keys of leases. No running process is stopped.

use std::sync::Arc;

use crate::{
    AllocationId, Cluster, Effect, Feature, FormerSecret, Lease, LeaseId, NodeId, Outcome,
};

impl Cluster {
    pub(super) fn replace_secret(&mut self, secret: [u8; 32], outcome: &mut Outcome) {
        let last_allocation = AllocationId(self.meta.last_allocation);
        let market = Arc::make_mut(&mut self.market);
        let former = market.secret.replace(secret);
        market.former_secrets.extend(former.map(|secret| FormerSecret { secret, last_allocation }));
        self.derived.market_hash = self.market.hash(self.meta.version);
        self.expire_peer_keys();
        self.replace_due_peer_keys(outcome);
    }

    /// Ends the sessions that have lost access to a lease. Every user of the lease can have copied its internal key, so
    /// that key is replaced too.
    pub(super) fn revoke_access(&mut self, id: LeaseId, outcome: &mut Outcome) {
        if !self.has(Feature::KeyReplacement) {
            return;
        }
        let secrets = &mut *self.leases.get_mut(id).expect("the caller looked it up").secrets;
        secrets.revocations = secrets.revocations.wrapping_add(1);
        secrets.is_peer_due = true;
        if !self.replace_peer_key(id, outcome) {
            self.push_lease(id, outcome);
        }
    }

    /// Marks the internal keys of all current and future leases for replacement.
    pub(in crate::apply) fn expire_peer_keys(&mut self) {
        for id in self.leases_where(|lease| lease.phase.promises()) {
            self.leases.get_mut(id).expect("just listed").secrets.is_peer_due = true;
        }
    }

    pub(in crate::apply) fn replace_due_peer_keys(&mut self, outcome: &mut Outcome) {
        for id in self.leases_where(|lease| lease.secrets.is_peer_due) {
            self.replace_peer_key(id, outcome);
        }
    }

    /// For 0.6.0: the agent that has connected may be the last of its lease to be upgraded.
    pub(in crate::apply) fn replace_due_peer_key_on(
        &mut self,
        node: NodeId,
        outcome: &mut Outcome,
    ) {
        let lease = self.tenure(node).and_then(|tenure| self.leases.get(tenure.lease));
        if let Some(id) = lease.filter(|lease| lease.secrets.is_peer_due).map(|lease| lease.id) {
            self.replace_peer_key(id, outcome);
        }
    }

    /// Returns whether the key was replaced.
    fn replace_peer_key(&mut self, id: LeaseId, outcome: &mut Outcome) -> bool {
        if self.awaits_agent_upgrade(self.leases.get(id).expect("the caller looked it up")) {
            return false;
        }
        let number = self.market.secret_number();
        let secrets = &mut *self.leases.get_mut(id).expect("looked up above").secrets;
        secrets.peer_secret = number;
        secrets.peer_replacements = secrets.peer_replacements.wrapping_add(1);
        secrets.is_peer_due = false;
        self.push_lease(id, outcome);
        true
    }

    /// For 0.6.0: whether one of the lease's SSH servers runs under an agent that cannot install a new internal key. Its
    /// node could no longer log in to the others.
    pub fn awaits_agent_upgrade(&self, lease: &Lease) -> bool {
        lease.nodes.iter().filter_map(|id| self.nodes.get(*id)).any(|node| {
            let tenure = node.sold.as_deref().filter(|tenure| tenure.lease == lease.id);
            let minor = node.version.strip_prefix("0.").and_then(|rest| rest.split('.').next());
            let minor = minor.and_then(|minor| minor.parse::<u32>().ok());
            tenure.is_some_and(|tenure| tenure.live_ssh().is_some())
                && minor.is_some_and(|minor| minor < 7)
        })
    }

    fn push_lease(&mut self, id: LeaseId, outcome: &mut Outcome) {
        for node in self.leases.get(id).expect("the caller looked it up").nodes.clone() {
            if self.tenure(node).is_some_and(|tenure| tenure.lease == id) {
                self.nodes.touch(node);
                outcome.effects.push(Effect::Push(node));
            }
        }
    }

    fn leases_where(&self, test: impl Fn(&Lease) -> bool) -> Vec<LeaseId> {
        self.leases.values().filter(|lease| test(lease)).map(|lease| lease.id).collect()
    }
}
