//! The liveness changes that one log entry can record for many nodes.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{AllocationId, NodeId},
    scheduler::nodes::NodeReport,
};

/// One change in [`Command::Nodes`]. Each `u64` is [`crate::scheduler::nodes::Node::came`] at the time of the leader's decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeChange {
    /// See [`Command::NodeUp`].
    Up(Box<NodeReport>),
    /// See [`Vouching::Unreachable`].
    Unreachable(NodeId, u64),
    /// See [`Command::NodeSilent`].
    Silent(NodeId, u64),
    /// See [`Command::NodeLost`].
    Lost(NodeId, u64),
    /// Ends some of the allocations on a silent node, while the tolerance or grace period of others still delays
    /// [`Command::NodeLost`].
    Fenced {
        /// The node.
        node: NodeId,
        /// The value of [`crate::scheduler::nodes::Node::came`] when the leader decided.
        came: u64,
        /// The gangs whose tolerance has expired, so that the node is stopping their tasks.
        stopped: Vec<AllocationId>,
        /// The allocations whose tasks on the node have exited.
        exited: Vec<AllocationId>,
    },
    /// Like [`NodeChange::Up`], for an agent that enforces failure grace periods.
    UpWithFailureNotices(Box<NodeReport>),
    /// Sets [`crate::scheduler::nodes::Node::is_late`].
    Late(NodeId, u64, bool),
}

impl NodeChange {
    /// The change that records an agent's connection.
    pub fn up(report: NodeReport, enforces_failure_notices: bool) -> NodeChange {
        match enforces_failure_notices {
            true => NodeChange::UpWithFailureNotices(Box::new(report)),
            false => NodeChange::Up(Box::new(report)),
        }
    }
}
