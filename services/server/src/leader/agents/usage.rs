//! The resource usage, progress and throttling of running tasks. These arrive with heartbeats and, like them, are kept
//! only in the leader's memory.

use rowen_api::v1;
use rowen_state::{Allocation, NodeId, TaskReport, Usage};

use super::{Connection, Sessions};
use crate::{
    leader::{clock::boot_ms, leading::Leading},
    lock,
};

impl Leading {
    /// Adds the progress and the throttled GPUs of an allocation's live tasks to a response.
    pub(crate) fn add_condition(&self, allocation: &Allocation, tasks: &mut [v1::Task]) {
        let now_ms = boot_ms();
        for (task, own) in
            tasks.iter_mut().zip(&allocation.tasks).filter(|(_, own)| own.phase.live())
        {
            task.no_progress_ms = lock(&self.progress).quiet_ms(allocation.id, task.rank, now_ms);
            if let Some(connection) = self.sessions.get(own.node) {
                task.throttled_gpus.clone_from(&lock(&connection.observed).throttled_gpus);
                task.throttled_gpus.retain(|one| task.gpus.contains(&one.gpu));
            }
        }
    }
}

impl Connection {
    /// Keeps the newest measurements of the node's tasks.
    pub(crate) fn keep_measured(&self, measured: Vec<TaskReport>) {
        lock(&self.observed).measured = measured;
    }
}

impl Sessions {
    /// The nodes that have a throttled GPU.
    pub(crate) fn throttled_nodes(&self) -> Vec<NodeId> {
        self.nodes_with(|observed| !observed.throttled_gpus.is_empty())
    }
}

/// The usage of each task of an allocation, by rank. Only the leader has the measurements of running tasks.
pub(crate) fn usage_of(leading: Option<&Leading>, allocation: &Allocation) -> Vec<Usage> {
    let tasks = (0..).zip(&allocation.tasks).map(|(rank, task)| {
        let connection =
            leading.filter(|_| task.phase.live()).and_then(|own| own.sessions.get(task.node));
        let observed = connection.as_ref().map(|connection| lock(&connection.observed));
        let mut measured = observed.iter().flat_map(|observed| &observed.measured);
        let own = measured.find(|one| (one.allocation, one.rank) == (allocation.id, rank));
        own.map_or(&task.usage, |own| &own.usage).as_deref().copied().unwrap_or_default()
    });
    tasks.collect()
}
