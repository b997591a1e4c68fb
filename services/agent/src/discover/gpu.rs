//! The description of a GPU, as stored on this node and reported to the leader.

use std::fmt;

use rowen_api::v1;
use serde::{Deserialize, Serialize};

/// The trouble of a GPU begins like this if NVML finds no fault in it but CUDA cannot use it. CUDA is asked only when
/// the agent starts, so what NVML says later does not end this trouble.
pub(super) const UNSEEN: &str = "not visible to CUDA";
/// The trouble of a GPU that was there earlier, since the machine was booted.
pub(super) const GONE: &str = "no longer listed by the driver";

/// What was found.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discovery {
    /// By ordinal, which follows the PCI bus.
    pub gpus: Vec<Gpu>,
    /// Why there are none, or what could not be asked.
    pub note: Option<String>,
}

/// One GPU.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gpu {
    /// Its position on the PCI bus when the first agent looked after the machine was booted.
    pub ordinal: u32,
    /// `GPU-…`.
    pub uuid: String,
    /// As the driver calls it.
    pub model: String,
    /// Its memory.
    pub memory_mib: u64,
    /// `domain:bus:device.function`.
    pub pci_bus_id: String,
    /// The number in the name of its device file, `/dev/nvidia3`. Drivers count these in an order of their own. `None`: NVML
    /// could not be asked.
    #[serde(default)]
    pub minor: Option<u32>,
    /// Ordinals of the GPUs to which it has NVLink, directly or through switches.
    pub nvlink_peers: Vec<u32>,
    /// Why it should not be used; empty: it is healthy.
    pub trouble: String,
    /// What it was used for when the first agent looked after the machine was booted. `None`: NVML cannot tell that
    /// for this GPU.
    #[serde(default)]
    pub usage: Option<Usage>,
}

/// What a GPU is used for at some moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// `GPU-…`.
    pub uuid: String,
    /// How much of its memory is in use. `None`: that would say nothing about programs, or it was not looked at.
    pub memory_mib: Option<u64>,
    /// The programs that have it open.
    pub programs: Vec<Program>,
}

/// A program on a GPU.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    /// As the kernel has it: 15 bytes at most.
    pub name: String,
    /// Its process.
    pub pid: u32,
    /// The user that it runs as.
    pub uid: u32,
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (process {})", self.name, self.pid)
    }
}

/// The trouble of a GPU at some moment, as the child process that watches NVML prints it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Seen {
    pub(super) uuid: String,
    /// Empty: none.
    pub(super) trouble: String,
    /// `None`: the driver does not tell it.
    #[serde(default)]
    pub(super) load: Option<Load>,
}

/// How busy a GPU is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Load {
    /// Why the clocks are reduced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) throttled: Vec<String>,
    /// The part of the driver's last sample period, a second at most, in which a kernel ran.
    pub(crate) percent: u32,
    /// The memory in use. 0: the driver does not tell it.
    pub(crate) memory_mib: u64,
}

/// The form in which the leader is told of a GPU.
pub(crate) fn wire(gpu: Gpu) -> v1::Gpu {
    v1::Gpu {
        ordinal: gpu.ordinal,
        uuid: gpu.uuid,
        model: gpu.model,
        memory_mib: gpu.memory_mib,
        pci_bus_id: gpu.pci_bus_id,
        nvlink_peers: gpu.nvlink_peers,
        healthy: gpu.trouble.is_empty(),
        health: gpu.trouble,
    }
}

/// Gives GPUs their ordinals in the order of their PCI bus ids, whatever order the driver lists them in. Each comes
/// with the bus ids of its NVLink peers.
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

/// One form for the bus ids `0000:3B:00.0` and `00000000:3b:00.0`, which name the same GPU.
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
