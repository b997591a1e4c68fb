//! Applies the agents' reports about their ports, and the results of the operator's hook.

use std::collections::BTreeSet;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    commerce::partitions::{Membership, OWNER_KEY, Partitions},
    model::{LeaseId, NodeId, TenureStage, rules::clip},
    scheduler::nodes::Duty,
};

/// A change to the partitions. A command that is outdated has no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionCommand {
    /// The replicas have gained or lost the hook. Partitions stay enabled while a port may have a buyer's key.
    SetEnabled(bool),
    /// An agent has reported its ports.
    Ports(PortReport),
    /// The hook has run.
    Applied {
        /// The log index of the state that the hook received.
        index: u64,
        /// The nodes whose tables the fabric manager has shown to be right.
        done: Vec<NodeId>,
        /// Why the hook failed.
        error: Option<String>,
    },
}

/// The ports of a node, according to its agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortReport {
    /// The agent's node.
    pub node: NodeId,
    /// The GUIDs of the InfiniBand ports.
    pub guids: BTreeSet<u64>,
    /// Whether a compute port has no GUID, because it uses RoCE or is missing.
    pub has_other_port: bool,
}

impl PartitionCommand {
    pub(crate) fn apply(&self, cluster: &mut Cluster) {
        match self {
            PartitionCommand::SetEnabled(is_enabled) => set_enabled(cluster, *is_enabled),
            PartitionCommand::Ports(report) => report.apply(cluster),
            PartitionCommand::Applied { index, done, error } => {
                done.iter().for_each(|node| confirm(cluster, *node, *index));
                record_result(cluster, *index, error.as_deref());
            }
        }
    }

    /// The text for the audit log.
    pub(crate) fn summary(&self) -> String {
        match self {
            PartitionCommand::SetEnabled(true) => "turn partitions on".into(),
            PartitionCommand::SetEnabled(false) => "turn partitions off".into(),
            PartitionCommand::Ports(report) => format!("report the ports of node {}", report.node),
            PartitionCommand::Applied { done, .. } => {
                format!("confirm the partitions of {} nodes", done.len())
            }
        }
    }
}

impl PortReport {
    /// Whether the report would change the state.
    pub fn is_news(&self, view: &Cluster) -> bool {
        self.changed_membership(view).is_some()
    }

    fn apply(&self, cluster: &mut Cluster) {
        let Some(new) = self.changed_membership(cluster) else { return };
        match cluster
            .commerce
            .partitions
            .members
            .get(self.node)
            .is_some_and(|old| old.guids == new.guids)
        {
            true => cluster.commerce.partitions.insert(new),
            false => cluster.commerce.partitions.change(new, cluster.meta.applied),
        }
        cluster.nodes.touch(self.node);
    }

    /// A buyer with root access can make the agent report anything, and may keep that access after its lease. Reports
    /// are therefore ignored during a lease, replace recorded GUIDs only on a node that is out of service, and never
    /// take the GUID of another node.
    fn changed_membership(&self, view: &Cluster) -> Option<Membership> {
        let node = view.nodes.get(self.node).filter(|node| node.takes_jobs())?;
        let (all, old) =
            (&view.commerce.partitions, view.commerce.partitions.members.get(self.node));
        let has_buyer = node.sold.as_ref().is_some_and(|one| one.stage != TenureStage::Clearing)
            || view.commerce.lease_on(node).is_some_and(|lease| lease.is_unknown());
        if has_buyer || old.is_none() && self.guids.is_empty() {
            return None;
        }
        let is_unclaimed =
            |guid: &u64| all.index.nodes_by_guid.get(guid).is_none_or(|owner| *owner == self.node);
        let guids = match old {
            Some(old) if all.is_enabled() && node.duty == Duty::InService => old.guids.clone(),
            _ => self.guids.iter().copied().filter(is_unclaimed).collect(),
        };
        let new = Membership {
            node: self.node,
            has_unknown_port: self.has_other_port || !self.guids.is_subset(&guids),
            guids,
            key: old.map_or(Some(OWNER_KEY), |old| old.key),
            pending_index: old.and_then(|old| old.pending_index),
            claim: old.and_then(|old| old.claim),
        };
        (old != Some(&new)).then_some(new)
    }
}

fn set_enabled(cluster: &mut Cluster, is_enabled: bool) {
    let all = &mut cluster.commerce.partitions;
    if is_enabled != all.is_enabled() && (is_enabled || all.is_unused()) {
        (all.status.is_enabled, all.status.failure) = (is_enabled, None);
        Partitions::distrust(cluster);
    }
}

/// The result of a run says nothing about a change that followed its input.
fn confirm(cluster: &mut Cluster, node: NodeId, index: u64) {
    let was_applied = |one: &&Membership| one.pending_index.is_some_and(|since| since <= index);
    let Some(old) = cluster.commerce.partitions.members.get(node).filter(was_applied) else {
        return;
    };
    let claim = old.claim.filter(|_| old.key != Some(OWNER_KEY));
    cluster.commerce.partitions.insert(Membership { pending_index: None, claim, ..old.clone() });
    cluster.nodes.touch(node);
}

/// A failure also appears on the leases that wait for the hook.
fn record_result(cluster: &mut Cluster, index: u64, error: Option<&str>) {
    let status = &mut cluster.commerce.partitions.status;
    status.failure = error.map(|error| clip(error.to_owned()));
    let Some(error) = error else {
        status.applied_index = status.applied_index.max(index);
        return;
    };
    let nodes = cluster.commerce.partitions.pending().filter_map(|node| cluster.nodes.get(node));
    let leases: BTreeSet<LeaseId> =
        nodes.filter_map(|node| Some(node.sold.as_ref()?.lease)).collect();
    for id in leases {
        let lease =
            cluster.commerce.leases.get_mut(id).expect("a lease outlives its node assignments");
        lease.record_failure(format!("partitions: {error}"));
    }
}
