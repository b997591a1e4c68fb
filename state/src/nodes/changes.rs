//! The liveness changes that one log entry can record for many nodes.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{AllocationId, Command, NodeId, NodeReport, Vouching};

/// One change in [`Command::Nodes`]. Each `u64` is [`crate::Node::came`] at the time of the leader's decision.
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
        /// The value of [`crate::Node::came`] when the leader decided.
        came: u64,
        /// The gangs whose tolerance has expired, so that the node is stopping their tasks.
        stopped: Vec<AllocationId>,
        /// The allocations whose tasks on the node have exited.
        exited: Vec<AllocationId>,
    },
    /// Like [`NodeChange::Up`], for an agent that enforces failure grace periods.
    UpWithFailureNotices(Box<NodeReport>),
    /// Sets [`crate::Node::is_late`].
    Late(NodeId, u64, bool),
}

impl From<NodeChange> for Command {
    fn from(change: NodeChange) -> Command {
        match change {
            NodeChange::Up(report) => Command::NodeUp(*report),
            NodeChange::Unreachable(node, came) => {
                Command::Vouching(Vouching::Unreachable { node, came })
            }
            NodeChange::Silent(node, came) => Command::NodeSilent { node, came },
            NodeChange::Lost(node, came) => Command::NodeLost { node, came },
            NodeChange::Fenced { .. }
            | NodeChange::UpWithFailureNotices(_)
            | NodeChange::Late(..) => Command::Nodes(vec![change]),
        }
    }
}

impl NodeChange {
    /// The change that records an agent's connection.
    pub fn up(report: NodeReport, enforces_failure_notices: bool) -> NodeChange {
        match enforces_failure_notices {
            true => NodeChange::UpWithFailureNotices(Box::new(report)),
            false => NodeChange::Up(Box::new(report)),
        }
    }

    /// The change that has the same effect as a command, if there is one.
    pub fn of(command: &Command) -> Option<NodeChange> {
        Some(match *command {
            Command::NodeUp(ref report) => NodeChange::Up(Box::new(report.clone())),
            Command::Vouching(Vouching::Unreachable { node, came }) => {
                NodeChange::Unreachable(node, came)
            }
            Command::NodeSilent { node, came } => NodeChange::Silent(node, came),
            Command::NodeLost { node, came } => NodeChange::Lost(node, came),
            Command::Nodes(ref changes) if changes.len() == 1 => changes[0].clone(),
            _ => return None,
        })
    }
}
