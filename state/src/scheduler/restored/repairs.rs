//! Keeps a restored cluster from repairing a node because of what the backup says about it.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::NodeId,
    scheduler::{
        care::{NodeEventKind, RepairStage},
        nodes::Node,
    },
};

impl Cluster {
    /// Whether the node's row is still that of the backup, because its agent has not connected since the restore.
    pub fn is_absent_since_restore(&self, node: &Node) -> bool {
        !node.is_absent()
            && self.meta.restores.all.last().is_some_and(|last| node.came <= last.index)
    }

    /// Whether an automatic repair must wait. A node that seems down may only be unable to find the restored cluster.
    pub(crate) fn awaits_agent_after_restore(&self, id: NodeId) -> bool {
        self.nodes.get(id).is_some_and(|node| self.is_absent_since_restore(node))
            && !planted(Bug::RestoreRepeatsRepairs)
    }

    /// Hands every repair to the operator. It may have finished after the backup, and its node may be running tasks.
    /// For the same reason, a planned repair is dropped.
    pub(crate) fn suspend_repairs(&mut self) {
        if planted(Bug::RestoreRepeatsRepairs) {
            return;
        }
        let (now_ms, index) = (self.meta.now_ms, self.meta.applied);
        let pending =
            self.care.nodes.iter().filter(|(_, row)| {
                row.repair.is_some() || row.planned.is_some() || row.run.is_some()
            });
        for id in pending.map(|(id, _)| id).collect::<Vec<NodeId>>() {
            let row = self.care.row(id);
            (row.planned, row.run) = (None, None);
            let Some(repair) = &mut row.repair else { continue };
            (repair.stage, repair.index) = (RepairStage::Manual, index);
            (repair.is_automatic, repair.deadline_ms) = (false, None);
            row.note(now_ms, NodeEventKind::Cordoned, "a restore interrupted the repair");
        }
    }
}
