//! Replaces the market's secret and the internal SSH keys of leases. No running process is stopped.

use std::sync::Arc;

use crate::{
    Cluster,
    commerce::{
        Commerce,
        market::{FormerSecret, Lease},
    },
    model::{AllocationId, Effect, Feature, LeaseId, NodeId, Outcome},
};

impl Commerce {
    pub(crate) fn replace_secret(cluster: &mut Cluster, secret: [u8; 32], outcome: &mut Outcome) {
        let last_allocation = AllocationId(cluster.meta.last_allocation);
        let market = Arc::make_mut(&mut cluster.commerce.market);
        let former = market.secret.replace(secret);
        market.former_secrets.extend(former.map(|secret| FormerSecret { secret, last_allocation }));
        cluster.commerce.market_hash = cluster.commerce.market.hash(cluster.meta.version);
        cluster.commerce.expire_peer_keys();
        Self::replace_due_peer_keys(cluster, outcome);
    }

    /// Ends the sessions that have lost access to a lease. Every user of the lease can have copied its internal key, so
    /// that key is replaced too.
    pub(crate) fn revoke_access(cluster: &mut Cluster, id: LeaseId, outcome: &mut Outcome) {
        if !cluster.has(Feature::KeyReplacement) {
            return;
        }
        let secrets =
            &mut *cluster.commerce.leases.get_mut(id).expect("the caller looked it up").secrets;
        secrets.revocations = secrets.revocations.wrapping_add(1);
        secrets.is_peer_due = true;
        if !Self::replace_peer_key(cluster, id, outcome) {
            Self::push_lease(cluster, id, outcome);
        }
    }

    /// Marks the internal keys of all current and future leases for replacement.
    pub(crate) fn expire_peer_keys(&mut self) {
        for id in self.leases_where(|lease| lease.phase.promises()) {
            self.leases.get_mut(id).expect("just listed").secrets.is_peer_due = true;
        }
    }

    pub(crate) fn replace_due_peer_keys(cluster: &mut Cluster, outcome: &mut Outcome) {
        for id in cluster.commerce.leases_where(|lease| lease.secrets.is_peer_due) {
            Self::replace_peer_key(cluster, id, outcome);
        }
    }

    /// For 0.6.0: the agent that has connected may be the last of its lease to be upgraded.
    pub(crate) fn replace_due_peer_key_on(
        cluster: &mut Cluster,
        node: NodeId,
        outcome: &mut Outcome,
    ) {
        let lease = Self::tenure(cluster, node)
            .and_then(|tenure| cluster.commerce.leases.get(tenure.lease));
        if let Some(id) = lease.filter(|lease| lease.secrets.is_peer_due).map(|lease| lease.id) {
            Self::replace_peer_key(cluster, id, outcome);
        }
    }

    /// Returns whether the key was replaced.
    fn replace_peer_key(cluster: &mut Cluster, id: LeaseId, outcome: &mut Outcome) -> bool {
        if Self::awaits_agent_upgrade(
            cluster,
            cluster.commerce.leases.get(id).expect("the caller looked it up"),
        ) {
            return false;
        }
        let number = cluster.commerce.market.secret_number();
        let secrets = &mut *cluster.commerce.leases.get_mut(id).expect("looked up above").secrets;
        secrets.peer_secret = number;
        secrets.peer_replacements = secrets.peer_replacements.wrapping_add(1);
        secrets.is_peer_due = false;
        Self::push_lease(cluster, id, outcome);
        true
    }

    /// For 0.6.0: whether one of the lease's SSH servers runs under an agent that cannot install a new internal key. Its
    /// node could no longer log in to the others.
    pub fn awaits_agent_upgrade(view: &Cluster, lease: &Lease) -> bool {
        lease.nodes.iter().filter_map(|id| view.nodes.get(*id)).any(|node| {
            let tenure = node.sold.as_deref().filter(|tenure| tenure.lease == lease.id);
            let minor = node.version.strip_prefix("0.").and_then(|rest| rest.split('.').next());
            let minor = minor.and_then(|minor| minor.parse::<u32>().ok());
            tenure.is_some_and(|tenure| tenure.live_ssh().is_some())
                && minor.is_some_and(|minor| minor < 7)
        })
    }

    fn push_lease(cluster: &mut Cluster, id: LeaseId, outcome: &mut Outcome) {
        for node in cluster.commerce.leases.get(id).expect("the caller looked it up").nodes.clone()
        {
            if Self::tenure(cluster, node).is_some_and(|tenure| tenure.lease == id) {
                cluster.nodes.touch(node);
                outcome.effects.push(Effect::Push(node));
            }
        }
    }

    fn leases_where(&self, test: impl Fn(&Lease) -> bool) -> Vec<LeaseId> {
        self.leases.values().filter(|lease| test(lease)).map(|lease| lease.id).collect()
    }
}
