//! Decides which CPUs, memory and network adapters are near a task's GPUs.
//!
//! `machine` reads the node's layout, and all choices are pure functions of it. The shim enforces the result. The agent
//! keeps no table of its own: each task's specification lists its CPUs, so a restarted agent finds them there.

mod adapters;
mod cpus;
mod machine;
mod step;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use rowen_text::binding::Ids;
pub use rowen_text::binding::{Bind, CpuBind, GpuBind};
use serde::{Deserialize, Serialize};

use self::cpus::Cpu;
pub(crate) use self::{
    adapters::Adapters,
    machine::{Machine, host_memory_bytes, list},
    step::Step,
};

/// The part of a node that belongs to a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Binding {
    /// The CPUs of the task's cpuset. Empty if the task has no cpuset.
    pub(crate) cpus: Vec<Cpu>,
    /// The NUMA nodes from which the task may allocate memory.
    pub(crate) mems: Ids,
    /// The NUMA node of each of the task's GPUs, if it is known.
    gpu_numa: BTreeMap<u32, u32>,
    /// The number of the machine's NUMA nodes that have CPUs.
    numa_nodes: u32,
    /// The adapters that are closest to each of the task's GPUs.
    pub(crate) adapters: BTreeMap<u32, Vec<String>>,
    /// The binding of each task of a step. Only the step's supervisor sets this field.
    #[serde(skip)]
    pub(crate) step: Vec<Bound>,
}

/// The CPUs and GPUs of one task of a step.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bound {
    /// Empty if the task may use the worker's whole cpuset.
    pub(crate) cpus: Ids,
    pub(crate) gpus: Vec<u32>,
    /// Whether the task reports its CPUs on standard error.
    pub(crate) reports_cpus: bool,
    /// Other lines for the task's standard error.
    pub(crate) notes: String,
}

/// The resources of a task that is about to start.
pub(crate) struct Request<'a> {
    /// The number of CPUs, or 0 if the task has no limit.
    pub(crate) cpus: u32,
    pub(crate) gpus: &'a [u32],
    /// The GPUs of the task's job on this node, which the task can also open.
    pub(crate) job_gpus: &'a [u32],
}

impl Binding {
    /// Chooses a task's cpuset. `taken` lists the CPUs of the other tasks that have requested CPUs.
    pub(crate) fn choose(machine: &Machine, request: &Request<'_>, taken: &[u32]) -> Binding {
        let near: Vec<Option<u32>> =
            request.gpus.iter().map(|gpu| machine.gpu_numa.get(gpu).copied()).collect();
        let has_all = machine.gpu_numa.keys().all(|gpu| request.gpus.contains(gpu));
        let chosen = match request.cpus {
            0 if has_all => machine.cpus.iter().map(|cpu| cpu.id).collect(),
            0 => cpus::local(&machine.cpus, &near, &machine.gpu_numa),
            count => cpus::pick(&machine.cpus, taken, &near, count),
        };
        let mut gpu_numa = machine.gpu_numa.clone();
        gpu_numa.retain(|gpu, _| request.gpus.contains(gpu));
        Binding {
            cpus: machine.cpus.iter().filter(|cpu| chosen.contains(&cpu.id)).copied().collect(),
            mems: memory_nodes(machine, request.job_gpus),
            gpu_numa,
            numa_nodes: machine.host_nodes.len() as u32,
            ..Binding::default()
        }
    }

    /// The numbers of the CPUs in the task's cpuset.
    pub(crate) fn cpu_ids(&self) -> Ids {
        self.cpus.iter().map(|cpu| cpu.id).collect()
    }

    /// The adapters that are closest to any of `gpus`, separated by commas. `None` if there are none.
    pub(crate) fn adapters_of(&self, gpus: &[u32]) -> Option<String> {
        let mut names: Vec<&str> = Vec::new();
        for name in gpus.iter().filter_map(|gpu| self.adapters.get(gpu)).flatten() {
            if !names.contains(&name.as_str()) {
                names.push(name);
            }
        }
        (!names.is_empty()).then(|| names.join(","))
    }
}

/// The NUMA nodes from which a task whose job has `gpus` may allocate.
///
/// All host memory is allowed. The kernel prefers the node of the allocating CPU anyway, whereas a strict limit would
/// kill tasks when one socket is full, because the scheduler counts only a node's total memory.
///
/// On Grace systems, GPU memory is a NUMA node without CPUs. The driver allocates from that node in the context of the
/// task, so CUDA fails unless the cpuset includes it. If the driver does not name a GPU's node, any node without CPUs
/// could be the right one.
fn memory_nodes(machine: &Machine, gpus: &[u32]) -> Ids {
    let own: Option<Ids> = gpus.iter().map(|gpu| machine.gpu_memory.get(gpu).copied()).collect();
    let possible = || {
        let is_foreign = |node: &u32| {
            machine.gpu_memory.iter().any(|(gpu, memory)| memory == node && !gpus.contains(gpu))
        };
        machine.other_nodes.iter().copied().filter(|node| !is_foreign(node)).collect()
    };
    &machine.host_nodes | &own.unwrap_or_else(possible)
}
