//! The description of a GPU, as stored on this node and reported to the leader.

use std::fmt;

use rowen_api::v1;
use serde::{Deserialize, Serialize};

use crate::{
    cause::GpuFault,
    released::{self, GONE},
};

/// The result of GPU discovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discovery {
    /// By ordinal, which follows the PCI bus.
    pub gpus: Vec<Gpu>,
    /// Why no GPU was found, or which queries failed. It includes the text of the next two fields.
    pub note: Option<String>,
    /// The GPUs that NVML counts but cannot describe, each with its error.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    /// Why only one of NVML and CUDA works, unless a GPU's `trouble` reports that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub library_problem: Option<String>,
    /// The version of the NVIDIA driver, if NVML is available.
    #[serde(default)]
    pub driver_version: Option<String>,
}

/// One GPU.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpu {
    /// The GPU's position in PCI bus order. On an agent, it stays the same if another GPU is missing.
    pub ordinal: u32,
    /// `GPU-…`.
    pub uuid: String,
    /// The product name that the driver reports.
    pub model: String,
    /// The total memory.
    pub memory_mib: u64,
    /// `domain:bus:device.function`.
    pub pci_bus_id: String,
    /// The number of the device file, such as 3 for `/dev/nvidia3`. It can differ from the ordinal. `None` if NVML is
    /// unavailable.
    #[serde(default)]
    pub minor: Option<u32>,
    /// The ordinals of the GPUs that are connected by NVLink, directly or through switches.
    pub nvlink_peers: Vec<u32>,
    /// The fault that stops the GPU's tasks. Empty if there is none.
    pub trouble: String,
    /// The class of `trouble`, if there is any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<GpuFault>,
    /// The usage at the first discovery after the machine was booted. `None` if NVML does not report it.
    #[serde(default)]
    pub usage: Option<Usage>,
    /// Why the GPU must take no new tasks, although its running tasks can finish. Empty if there is no such reason.
    #[serde(default)]
    pub cordon: String,
    /// The GPU's registration with the NVLink fabric. `None` if the GPU needs none.
    #[serde(default)]
    pub fabric: Option<Fabric>,
    /// Whether the driver stays initialized without clients. `None` if NVML does not report it.
    #[serde(default)]
    pub persistence_mode: Option<bool>,
    /// The version of the driver that described the GPU. `None` if NVML is unavailable.
    #[serde(default)]
    pub driver_version: Option<String>,
}

impl Gpu {
    /// Whether this is only the record of a GPU that an earlier discovery found.
    pub(crate) fn is_missing(&self) -> bool {
        self.fault == Some(GpuFault::Missing)
    }

    /// Whether NVML considers the GPU healthy, but CUDA cannot use it. Only a new discovery clears this fault, because
    /// the monitor does not query CUDA.
    pub(super) fn is_unseen(&self) -> bool {
        matches!(self.fault, Some(GpuFault::Unseen | GpuFault::CudaInit))
    }

    /// Adds the typed fields that releases up to 0.5.0 did not write.
    pub(super) fn convert_released(&mut self) {
        self.fault = self.fault.or_else(|| released::gpu_fault(&self.trouble));
        if let Some(Fabric { is_registered, problem, .. }) = &mut self.fabric {
            is_registered.get_or_insert_with(|| released::is_registered(problem.as_deref()));
        }
    }

    /// The fault to report when the GPU has disappeared.
    pub(super) fn missing_fault(&self) -> String {
        format!("{GONE} (PCI address {})", self.pci_bus_id)
    }
}

/// Whether two values are both known, and differ.
pub(super) fn has_changed<T: PartialEq>(before: &Option<T>, now: &Option<T>) -> bool {
    before.is_some() && now.is_some() && before != now
}

/// A GPU's registration with the NVLink fabric.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fabric {
    /// `CLUSTER-UUID.CLIQUE`. GPUs with the same value can reach each other through NVLink. `None` if the GPU is not
    /// registered, or if its fabric does not span nodes.
    pub domain: Option<String>,
    /// What is wrong and how to fix it. `None` if the GPU is registered and its fabric is healthy.
    pub problem: Option<String>,
    /// Whether the registration has succeeded. Releases up to 0.5.0 did not write it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_registered: Option<bool>,
    /// Whether the GPU's NVLink bandwidth is reduced. Such a GPU stays in service.
    #[serde(default)]
    pub is_degraded: bool,
}

/// The memory usage and the processes of a GPU.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// `GPU-…`.
    pub uuid: String,
    /// The memory in use. `None` if it was not measured, or if it does not indicate leftover processes.
    pub memory_mib: Option<u64>,
    /// The processes that have opened the GPU.
    pub programs: Vec<Program>,
    /// Whether the GPU has an MPS server, which can hold the memory of its clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_mps: bool,
}

/// A process that uses a GPU.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// The kernel's name of the process, which has at most 15 bytes.
    pub name: String,
    /// The process ID.
    pub pid: u32,
    /// The user ID.
    pub uid: u32,
    /// Its memory on the GPU, if the driver reports that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.as_str() {
            "" => write!(f, "process {}", self.pid),
            name => write!(f, "{name} (process {})", self.pid),
        }
    }
}

/// The state of a GPU, as `probe-gpus watch` prints it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) uuid: String,
    /// See [`Gpu::trouble`].
    pub(super) trouble: String,
    /// `None` if the driver does not report it.
    #[serde(default)]
    pub(super) load: Option<Load>,
    /// See [`Gpu::cordon`].
    #[serde(default)]
    pub(super) cordon: String,
    /// Whether the cordon is a fault for jobs that span nodes.
    #[serde(default)]
    pub(super) lacks_imex: bool,
    /// See [`Fabric::domain`].
    #[serde(default)]
    pub(super) nvlink_domain: Option<String>,
    /// See [`Fabric::is_degraded`].
    #[serde(default)]
    pub(super) is_degraded: bool,
    /// See [`Gpu::minor`].
    #[serde(default)]
    pub(super) minor: Option<u32>,
    /// See [`Gpu::driver_version`].
    #[serde(default)]
    pub(super) driver_version: Option<String>,
}

/// How busy a GPU is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    /// Why the clocks are reduced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) throttled: Vec<String>,
    /// The share of the driver's last sample period (at most a second) in which a kernel ran.
    pub(crate) percent: u32,
    /// The memory in use, or 0 if the driver does not report it.
    pub(crate) memory_mib: u64,
    /// The power draw, or 0 if the driver does not report it.
    #[serde(default)]
    pub(crate) power_watts: u32,
}

/// Converts a GPU to its protocol type.
pub(crate) fn wire(gpu: Gpu) -> v1::Gpu {
    let (health, lets_tasks_finish) = fault(&gpu.trouble, &gpu.cordon);
    v1::Gpu {
        ordinal: gpu.ordinal,
        uuid: gpu.uuid,
        model: gpu.model,
        memory_mib: gpu.memory_mib,
        pci_bus_id: gpu.pci_bus_id,
        nvlink_peers: gpu.nvlink_peers,
        healthy: health.is_empty(),
        health,
        lets_tasks_finish,
        nvlink_domain: gpu.fabric.and_then(|fabric| fabric.domain).unwrap_or_default(),
    }
}

/// The reason that the leader records for a GPU, and whether the GPU's tasks can finish.
pub(super) fn fault(trouble: &str, cordon: &str) -> (String, bool) {
    match (trouble, cordon) {
        (trouble, "") => (trouble.to_owned(), false),
        ("", cordon) => (cordon.to_owned(), true),
        (trouble, cordon) => (format!("{trouble}; {cordon}"), false),
    }
}

/// The part of a GPU's description that the agent reports periodically.
pub(crate) fn trouble_of(gpu: v1::Gpu) -> v1::GpuTrouble {
    let v1::Gpu { ordinal, health: trouble, lets_tasks_finish, nvlink_domain, .. } = gpu;
    v1::GpuTrouble { ordinal, trouble, lets_tasks_finish, nvlink_domain }
}

/// Assigns ordinals in PCI bus order, regardless of the driver's order. Each GPU comes with the bus IDs of its NVLink
/// peers.
pub(super) fn ordered(mut gpus: Vec<(Gpu, Vec<String>)>) -> Vec<Gpu> {
    gpus.sort_by(|(a, _), (b, _)| a.pci_bus_id.cmp(&b.pci_bus_id));
    let ids: Vec<String> = gpus.iter().map(|(gpu, _)| gpu.pci_bus_id.clone()).collect();
    let ordinal = |id: &String| ids.iter().position(|other| other == id);
    let mut out = Vec::new();
    for (at, (mut gpu, links)) in gpus.into_iter().enumerate() {
        let mut peers: Vec<usize> =
            links.iter().filter_map(ordinal).filter(|peer| *peer != at).collect();
        peers.sort_unstable();
        peers.dedup();
        gpu.ordinal = u32::try_from(at).unwrap_or(u32::MAX);
        gpu.nvlink_peers = peers.into_iter().filter_map(|peer| u32::try_from(peer).ok()).collect();
        out.push(gpu);
    }
    out
}

/// Normalizes a bus ID. For example, `0000:3B:00.0` and `00000000:3b:00.0` name the same GPU.
pub(super) fn bus_id(text: &str) -> String {
    let lower = text.trim_end_matches('\0').to_ascii_lowercase();
    let parts = lower.split_once(':');
    let Some((domain, rest)) = parts else { return lower };
    let domain = u32::from_str_radix(domain, 16).unwrap_or(0);
    format!("{domain:08x}:{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bus_ids_of_all_widths_are_one() {
        assert_eq!(bus_id("0000:3B:00.0\0"), bus_id("00000000:3b:00.0"));
    }
}
