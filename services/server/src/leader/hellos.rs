//! Records when each node's agent last sent a hello or a standby message to this replica, whether or not the replica was the
//! leader. `handover.rs` uses these as proof that a node is alive. Time is passed as an argument.

use rowen_state::{Cluster, model::NodeId, scheduler::nodes::Node};
use rowen_topology::NodePos;

use super::handover::{Ages, RECENT_MS};

/// The largest number of nodes that a handover considers.
pub(crate) const SAMPLE: usize = 512;

/// The time of the last hello, by node ID.
#[derive(Debug, Default)]
pub(crate) struct Hellos(Ages);

impl Hellos {
    pub(crate) fn record(&mut self, node: NodeId, now_ms: u64) {
        self.0.insert(node.0, now_ms);
    }

    pub(crate) fn last_ms(&self, node: NodeId) -> Option<u64> {
        self.0.get(&node.0).copied()
    }

    /// The ages of the recent hellos of the nodes in the [`sample`].
    pub(crate) fn recent(&self, view: &Cluster, now_ms: u64) -> Ages {
        let age = |node: &Node| Some((node.id.0, now_ms.saturating_sub(self.last_ms(node.id)?)));
        sample(view).filter_map(age).filter(|(_, age_ms)| *age_ms <= RECENT_MS).collect()
    }
}

/// Nodes that are spread evenly over the fabric. All replicas choose the same ones, so the cost of the comparison does
/// not grow with the cluster.
pub(crate) fn sample(view: &Cluster) -> impl Iterator<Item = &Node> {
    let count = view.nodes().len();
    let positions = (0..count).step_by(count.div_ceil(SAMPLE).max(1));
    positions.map(|position| view.node_at(NodePos(position as u32)))
}
