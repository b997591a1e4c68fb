//! The stored witnesses of a node: the other nodes that can extend its heartbeat timeout while no leader is available.
//!
//! The leader chooses witnesses and evaluates their testimony. The state only records which of them a node may be using.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{Earlier, NodeId, Since},
    scheduler::{
        jobs::Job,
        nodes::{Liveness, Node},
        restored::RestoreWait,
    },
};

/// An agent in its role as a witness.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    /// The agent's node.
    pub node: NodeId,
    /// The public key of the agent's directory. An agent with another key cannot testify for this one.
    pub key: [u8; 32],
    /// Where the agent answers requests, as `HOST:PORT`.
    pub addr: String,
}

/// The witnesses that were assigned to a node at one time. The default set is turned off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessSet {
    /// The log index of the assignment.
    pub index: u64,
    /// How far the witnesses extend the timeout. `None`: witnesses are turned off.
    pub timeout_ms: Option<u64>,
    /// If it is empty, the node extends its timeout by itself.
    pub witnesses: Vec<Witness>,
}

/// A node's part in the witness protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witnessing {
    /// The node's own agent. `None`: it does not support witnesses.
    pub own: Option<Witness>,
    /// The last set that the agent has confirmed.
    pub saved: WitnessSet,
    /// A newer set that the agent may or may not have received.
    pub next: Option<WitnessSet>,
    /// The cluster was restored, so the node may have witnesses and tasks that the backup does not contain.
    pub is_unknown: bool,
    /// The node is unreachable, but its tasks have not been stopped because they may still be running.
    pub is_awaited: bool,
    /// The cluster was restored, and the agent has not confirmed that no task and no longer timeout from before the restore
    /// remains. Unlike `is_unknown`, this is also set if witnesses are off.
    pub is_unreported: Since<7, bool>,
}

impl Witnessing {
    /// The sets with which the node may be extending its timeout.
    pub fn sets(&self) -> impl Iterator<Item = &WitnessSet> {
        [&self.saved].into_iter().chain(&self.next).filter(|set| set.timeout_ms.is_some())
    }

    /// Whether the node's tasks may outlive the heartbeat timeout.
    pub fn may_extend(&self) -> bool {
        self.is_unknown || self.sets().next().is_some()
    }

    /// Records that nothing from before a restore remains on the node.
    pub(crate) fn set_reported(&mut self) {
        self.is_unknown = false;
        *self.is_unreported = false;
    }

    /// Whether the node has confirmed witnesses that keep its tasks running during an outage.
    pub fn protects(&self) -> bool {
        self.own.is_some() && self.saved.timeout_ms.is_some()
    }
}

impl Node {
    /// The node's agent, if it can be a witness now. A tenant may control the node that it leases, so it is never one.
    pub fn as_witness(&self) -> Option<&Witness> {
        self.witnessing
            .own
            .as_ref()
            .filter(|_| self.liveness == Liveness::Up && self.sold.is_none())
    }

    /// Whether the node has never confirmed witnesses, although it can have some.
    pub fn awaits_witnesses(&self, view: &Cluster) -> bool {
        let is_witness = |other: &Node| other.id != self.id && other.as_witness().is_some();
        view.uses_witnesses()
            && self.witnessing.own.is_some()
            && self.witnessing.saved.index == 0
            && view.nodes.values().any(is_witness)
    }
}

/// A command of the witness protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Vouching {
    /// Turns witnesses on or off. Each node follows when it confirms its next set.
    SetEnabled(bool),
    /// Changes the witnesses of several nodes. Changes that no longer apply are dropped.
    Update(Vec<(NodeId, WitnessChange)>),
    /// A node has missed its heartbeat timeout, but its witnesses have not shown that its tasks were stopped.
    Unreachable {
        /// The node.
        node: NodeId,
        /// [`Node::came`] at the time of the leader's decision.
        came: u64,
    },
}

/// A change of one node's witnesses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WitnessChange {
    /// Assigns the next set. `None` turns witnesses off for the node.
    Assign(Option<Vec<NodeId>>),
    /// The agent has saved the set with this index, and can no longer use an earlier one.
    Confirm(u64),
    /// An agent without support for witnesses has outlasted any extension that its predecessor received.
    Clear {
        /// [`Node::came`] at the time of the leader's decision.
        came: u64,
    },
}

impl Cluster {
    /// Whether nodes are assigned witnesses.
    pub fn uses_witnesses(&self) -> bool {
        self.has(Earlier::Witnesses) && !*self.meta.witnesses_are_off
    }

    /// The unreachable nodes whose tasks may still be running, so that their jobs cannot restart.
    pub fn awaited_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.witnessing.is_awaited && !node.owners().is_empty())
    }

    /// The nodes for which the jobs of a restored backup wait, because they may run attempts from before the restore.
    pub fn unknown_nodes(&self) -> impl Iterator<Item = &Node> {
        let nodes = (self.meta.unsure_jobs > 0).then(|| self.nodes.values());
        let is_confirmed = RestoreWait::of(self).confirmed_ms.is_some();
        nodes.into_iter().flatten().filter(move |node| {
            node.witnessing.is_unknown || is_confirmed && *node.witnessing.is_unreported
        })
    }

    /// The nodes that keep a job from restarting.
    pub fn nodes_awaited_by(&self, job: &Job) -> Vec<&Node> {
        let own = job.allocation.and_then(|id| self.allocations.get(id));
        let tasks = own.iter().flat_map(|own| &own.tasks).filter(|task| task.phase.live());
        let nodes = tasks.filter_map(|task| self.nodes.get(task.node));
        let mut nodes: Vec<&Node> = nodes.filter(|node| node.witnessing.is_awaited).collect();
        if job.state.waits() && self.is_unsure_of(job.id) {
            let site = RestoreWait::of(self).site_of(job);
            let is_in_site =
                |node: &&Node| site.is_none() || self.failure_domain(node.id, "site") == site;
            nodes.extend(self.unknown_nodes().filter(is_in_site));
        }
        nodes.sort_by_key(|node| node.id);
        nodes.dedup_by_key(|node| node.id);
        nodes
    }
}
