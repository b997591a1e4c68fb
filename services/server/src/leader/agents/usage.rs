//! The resource usage, progress and throttling of running tasks. These arrive with heartbeats and, like them, are kept
//! only in the leader's memory.

use rowen_api::v1;
use rowen_state::{Allocation, Cluster, Command, NodeId, TaskReport, Usage};

use super::Sessions;
use crate::leader::{clock::boot_ms, progress::Reporter};

impl Sessions {
    /// Records a task's progress. Returns the command to propose if its gang is hung.
    pub(crate) fn keep_progress(
        &self,
        view: &Cluster,
        from: Reporter,
        report: &v1::TaskProgress,
    ) -> Option<Command> {
        self.attached().progress.report(view, from, report, boot_ms())
    }

    /// Adds the progress and the throttled GPUs of an allocation's live tasks to a response.
    pub(crate) fn add_condition(&self, allocation: &Allocation, tasks: &mut [v1::Task]) {
        let (attached, now_ms) = (self.attached(), boot_ms());
        for (task, own) in
            tasks.iter_mut().zip(&allocation.tasks).filter(|(_, own)| own.phase.live())
        {
            task.no_progress_ms = attached.progress.quiet_ms(allocation.id, task.rank, now_ms);
            let throttled =
                attached.nodes.get(&own.node).into_iter().flat_map(|node| &node.throttled_gpus);
            task.throttled_gpus =
                throttled.filter(|one| task.gpus.contains(&one.gpu)).cloned().collect();
        }
    }

    /// The nodes that have a throttled GPU.
    pub(crate) fn throttled_nodes(&self) -> Vec<NodeId> {
        let attached = self.attached();
        let nodes = attached.nodes.iter().filter(|(_, node)| !node.throttled_gpus.is_empty());
        nodes.map(|(id, _)| *id).collect()
    }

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
