//! Generates the task reports that agents would send in the current state.

use rowen_state::{
    Cluster,
    model::{AllocationId, Feature},
    scheduler::{
        jobs::{GpuTime, Usage},
        nodes::TaskReport,
    },
};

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
        usage: measured(cluster, allocation.task_us(task, cluster.now_ms())),
        instance: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: None.into(),
    })
    .collect()
}

/// Some tasks claim more time than they have had.
fn measured(cluster: &Cluster, held_us: u128) -> Option<Box<Usage>> {
    let held_ms = (held_us / 1_000) as u64;
    let gpu_time = GpuTime { active_ms: held_ms / 3, idle_ms: held_ms / (1 + held_ms % 4) }.into();
    cluster.has(Feature::Ledger).then(|| Box::new(Usage { gpu_time, ..Usage::default() }))
}
