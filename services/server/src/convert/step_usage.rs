//! Converts the resource usage of steps and of batch scripts.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    scheduler::steps::{Extreme, JobStep, ProcessUsage, STEP_TASKS_PER_WORKER, StepUsage},
};

use super::node_name;

pub(super) fn process_from_proto(usage: &v1::ProcessUsage) -> ProcessUsage {
    let v1::ProcessUsage { user_ms, system_ms, peak_memory_kib } = *usage;
    ProcessUsage { user_ms, system_ms, peak_memory_kib }
}

pub(super) fn process_to_proto(usage: ProcessUsage) -> v1::ProcessUsage {
    let ProcessUsage { user_ms, system_ms, peak_memory_kib } = usage;
    v1::ProcessUsage { user_ms, system_ms, peak_memory_kib }
}

/// Summarizes a step's tasks on the worker with this rank.
pub(crate) fn step_usage_from_proto(rank: u32, part: &v1::StepPartUsage) -> StepUsage {
    let tasks = part.tasks.iter().take(STEP_TASKS_PER_WORKER as usize);
    StepUsage::of_worker(rank, tasks.map(process_from_proto))
}

/// Returns `None` if no task was measured.
pub(crate) fn step_usage_to_proto(
    view: &Cluster,
    step: &JobStep,
    usage: StepUsage,
) -> Option<v1::StepUsage> {
    let extreme = |Extreme { value, rank, local }| {
        let earlier = step.parts.iter().take_while(|part| part.rank < rank);
        let task = earlier.map(|part| part.tasks).sum::<u32>() + local;
        Some(v1::TaskExtreme { value, task, node: node_name(view, step.part(rank)?.node) })
    };
    (usage.tasks > 0).then(|| v1::StepUsage {
        tasks: usage.tasks,
        total: Some(process_to_proto(usage.total)),
        min_cpu_ms: extreme(usage.cpu_ms[0]),
        max_cpu_ms: extreme(usage.cpu_ms[1]),
        min_memory_kib: extreme(usage.memory_kib[0]),
        max_memory_kib: extreme(usage.memory_kib[1]),
    })
}
