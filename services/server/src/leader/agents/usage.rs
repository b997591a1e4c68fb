//! The resource usage of running tasks. Usage arrives with heartbeats and, like them, is kept only in the leader's
//! memory.

use rowen_state::{Allocation, NodeId, TaskReport, Usage};

use super::Sessions;

impl Sessions {
    /// Keeps the newest measurements of a node's tasks.
    pub(crate) fn keep_measured(&self, node: NodeId, measured: Vec<TaskReport>) {
        if let Some(session) = self.attached().nodes.get_mut(&node) {
            session.measured = measured;
        }
    }

    /// What each task of an allocation has used, by rank.
    pub(crate) fn usage_of(&self, allocation: &Allocation) -> Vec<Usage> {
        let attached = self.attached();
        let tasks = (0..).zip(&allocation.tasks).map(|(rank, task)| {
            let session = attached.nodes.get(&task.node).filter(|_| task.phase.live());
            let mut measured = session.into_iter().flat_map(|session| &session.measured);
            let own = measured.find(|one| (one.allocation, one.rank) == (allocation.id, rank));
            own.map_or(&task.usage, |own| &own.usage).as_deref().copied().unwrap_or_default()
        });
        tasks.collect()
    }
}
