//! Private InfiniBand partitions: the ports of each node, the key that they must have, and whether the fabric manager
//! has confirmed that key. This module never programs a fabric, which is the task of the operator's hook.

pub(crate) mod commands;
pub(crate) mod keys;

pub use self::commands::{PartitionCommand, PortReport};
pub use self::keys::{BUYER_KEYS, OWNER_KEY};

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};
use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{BuyerId, NodeId, Table};

/// The bit of a table entry that marks a full member.
const FULL: u16 = 0x8000;
/// A full member of the default partition can reach every port.
const OPEN: u16 = 0xffff;

/// The partitions of all nodes whose ports are recorded.
#[derive(Clone, Debug)]
pub struct Partitions {
    pub(crate) status: PartitionStatus,
    pub(crate) members: Table<NodeId, Membership>,
    index: Index,
}

/// The facts that belong to no single node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionStatus {
    is_enabled: bool,
    /// The position in [`BUYER_KEYS`] at which the search for a free key starts.
    cursor: u16,
    /// The log index of the last change that the hook must apply.
    changed_index: u64,
    /// The log index of the newest state that the hook has applied completely.
    applied_index: u64,
    failure: Option<String>,
}

/// A node's ports and their partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The node.
    pub node: NodeId,
    /// The GUIDs of its InfiniBand ports. No other node has any of them.
    pub guids: BTreeSet<u64>,
    /// Whether the agent has reported a port that `guids` lacks. A key would not isolate that port.
    pub has_unknown_port: bool,
    /// The key that the ports must have. `None`: they must be in no partition.
    pub key: Option<u16>,
    /// The log index of the last change, until the fabric manager has confirmed it.
    pub pending_index: Option<u64>,
    /// The buyer whose key the ports may have, and that key. It is kept until the owner's key is confirmed.
    pub claim: Option<(BuyerId, u16)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Index {
    nodes_by_guid: OrdMap<u64, NodeId>,
    claims_by_buyer: OrdMap<(BuyerId, NodeId), u16>,
    claims_by_key: OrdSet<(u16, NodeId)>,
    pending: OrdSet<NodeId>,
}

/// The partitions in a snapshot.
pub(crate) type PartitionRows = (PartitionStatus, Vec<Membership>);

impl Partitions {
    /// Whether leases are partitioned, because the replicas have the `partitions` hook.
    pub fn is_enabled(&self) -> bool {
        self.status.is_enabled
    }

    /// The nodes whose ports are recorded.
    pub fn members(&self) -> &Table<NodeId, Membership> {
        &self.members
    }

    /// The nodes whose keys the fabric manager has not confirmed yet.
    pub fn pending(&self) -> impl Iterator<Item = NodeId> {
        self.index.pending.iter().copied()
    }

    /// The log index of the last change that the hook must apply.
    pub fn changed_index(&self) -> u64 {
        self.status.changed_index
    }

    /// Whether the hook must run.
    pub fn is_due(&self) -> bool {
        let PartitionStatus { is_enabled, changed_index, applied_index, failure, .. } =
            &self.status;
        *is_enabled && (applied_index < changed_index || failure.is_some())
    }

    /// The error of the hook's last run, if it failed.
    pub fn failure(&self) -> Option<&str> {
        self.status.failure.as_deref()
    }

    /// Whether all ports belong to the owner, and none can still have a buyer's key.
    pub fn is_unused(&self) -> bool {
        self.members.values().all(|one| one.key == Some(OWNER_KEY) && one.claim.is_none())
    }

    /// Whether a node must not be leased, because some of its ports would be outside the buyer's partition.
    pub fn cannot_isolate(&self, node: NodeId) -> bool {
        self.is_enabled()
            && self.members.get(node).is_none_or(|one| one.has_unknown_port || one.guids.is_empty())
    }

    /// Whether the fabric manager has confirmed that a node has this key. `None` is never confirmed.
    pub(crate) fn confirms(&self, node: NodeId, key: Option<u16>) -> bool {
        let is_confirmed = |one: &Membership| one.key == key && one.pending_index.is_none();
        key.is_some() && self.members.get(node).is_some_and(is_confirmed)
    }

    /// Removes a node that leaves the fabric. The hook's next run takes its ports out of all partitions.
    pub(crate) fn forget(&mut self, node: NodeId, index: u64) {
        if self.remove(node).is_some() {
            self.status.changed_index = index;
        }
    }

    /// Stores a change that the hook must apply.
    fn change(&mut self, member: Membership, index: u64) {
        self.status.changed_index = index;
        self.insert(Membership { pending_index: Some(index), ..member });
    }

    fn insert(&mut self, member: Membership) {
        let node = member.node;
        self.remove(node);
        self.index.nodes_by_guid.extend(member.guids.iter().map(|guid| (*guid, node)));
        self.index.pending.extend(member.pending_index.map(|_| node));
        if let Some((buyer, key)) = member.claim {
            self.index.claims_by_buyer.insert((buyer, node), key);
            self.index.claims_by_key.insert((key, node));
        }
        self.members.insert(node, member);
    }

    fn remove(&mut self, node: NodeId) -> Option<Membership> {
        let member = self.members.remove(node)?;
        for guid in &member.guids {
            self.index.nodes_by_guid.remove(guid);
        }
        self.index.pending.remove(&node);
        if let Some((buyer, key)) = member.claim {
            self.index.claims_by_buyer.remove(&(buyer, node));
            self.index.claims_by_key.remove(&(key, node));
        }
        Some(member)
    }

    pub(crate) fn rows(&self) -> PartitionRows {
        (self.status.clone(), self.members.values().cloned().collect())
    }

    pub(crate) fn from_rows((status, members): PartitionRows, version: u32) -> Self {
        let mut all = Partitions { status, members: Table::new(50), index: Index::default() };
        members.into_iter().for_each(|member| all.insert(member));
        all.members.settle(version);
        all
    }

    /// Whether the indexes and the digest match the rows, no GUID has two nodes, and no key has two buyers.
    pub(crate) fn is_consistent(&self, version: u32) -> bool {
        let fresh = Partitions::from_rows(self.rows(), version);
        let claims: BTreeSet<_> = self.members.values().filter_map(|one| one.claim).collect();
        let (buyers, keys): (BTreeSet<_>, BTreeSet<_>) = claims.iter().copied().unzip();
        fresh.index == self.index
            && fresh.members.digest() == self.members.digest()
            && self.members.values().map(|one| one.guids.len()).sum::<usize>()
                == self.index.nodes_by_guid.len()
            && (buyers.len(), keys.len()) == (claims.len(), claims.len())
    }
}

impl Membership {
    /// Whether the table of one of the node's ports is right. Keys that Rowen never assigns are the operator's concern.
    pub fn accepts_table(&self, table: &[u16]) -> bool {
        let is_foreign = |entry: &u16| {
            let key = entry & !FULL;
            *entry == OPEN
                || Some(key) != self.key && (key == OWNER_KEY || BUYER_KEYS.contains(&key))
        };
        self.key.is_none_or(|key| table.first() == Some(&(key | FULL)))
            && !table.iter().any(is_foreign)
    }
}
