//! Generates the task reports that agents would send in the current state.

use rowen_state::{Cluster, model::AllocationId, scheduler::nodes::TaskReport};

/// A report for each live task, as its agent would make it now.
pub(crate) fn live_tasks(cluster: &Cluster) -> Vec<TaskReport> {
    cluster.allocations().iter().flat_map(|(id, _)| tasks_of(cluster, id)).collect()
}

/// A report for each live task of one allocation.
pub(crate) fn tasks_of(cluster: &Cluster, id: AllocationId) -> Vec<TaskReport> {
    let allocation = cluster.allocations().get(id).expect("listed by the caller");
    let live = (0u32..).zip(&allocation.tasks).filter(|(_, task)| task.phase.live());
    live.map(|(rank, task)| TaskReport {
        node: task.node,
        allocation: id,
        rank,
        epoch: allocation.epoch,
        phase: task.phase,
        port: 0,
        message: String::new(),
        usage: None,
        instance: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: None.into(),
    })
    .collect()
}
