//! Confines GPU discovery and monitoring to the GPUs of a guest's Slurm job.

use std::{path::Path, sync::OnceLock};

use anyhow::ensure;
use tokio::process::Command;

use super::{gpu::Discovery, listing::Listing};
use crate::mps::{MPS_DIRECTORY, NO_MPS};

/// Tells a probe the indexes or UUIDs of the only GPUs that it may query.
const VARIABLE: &str = "ROWEN_PROBE_GPUS";

/// The list from Slurm, and the GPUs that it has selected. Indexes can shift when another GPU fails.
static GIVEN: OnceLock<String> = OnceLock::new();
static RESOLVED: OnceLock<Resolved> = OnceLock::new();

struct Resolved {
    /// The UUIDs in the order of the PCI bus, separated by commas.
    uuids: String,
    /// Whether the driver shows no other GPUs, because the job has the whole node or Slurm constrains its devices.
    are_all: bool,
}

/// Restricts all later probes of this process to `list`, which is Slurm's `CUDA_VISIBLE_DEVICES`.
pub(super) fn restrict(list: &str) {
    GIVEN.get_or_init(|| list.to_owned());
}

/// Replaces the list with the UUIDs of the GPUs that were found for it. `visible` ignores the list.
pub(super) fn resolve(
    list: &str,
    found: Discovery,
    visible: Option<Listing>,
) -> anyhow::Result<()> {
    ensure!(
        found.gpus.len() == list.split(',').count(),
        "Slurm has assigned the GPUs {list}, but the driver lists {} of them ({})",
        found.gpus.len(),
        found.note.as_deref().unwrap_or("MIG instances are not supported")
    );
    RESOLVED.get_or_init(|| Resolved {
        uuids: found.gpus.iter().map(|gpu| &*gpu.uuid).collect::<Vec<_>>().join(","),
        are_all: visible.is_some_and(|all| all.errors.is_empty() && all.gpus == found.gpus.len()),
    });
    Ok(())
}

/// The command `<exe> probe-gpus`.
pub(super) fn probe(exe: &Path) -> Command {
    let mut command = Command::new(exe);
    command.arg("probe-gpus").envs(crate::driver_root::search_paths()).kill_on_drop(true);
    command.env(MPS_DIRECTORY, NO_MPS);
    match RESOLVED.get().map(|own| &own.uuids).or(GIVEN.get()) {
        // Slurm numbers GPUs as NVML does.
        Some(list) => command
            .env(VARIABLE, list)
            .env("CUDA_VISIBLE_DEVICES", list)
            .env("CUDA_DEVICE_ORDER", "PCI_BUS_ID"),
        // The agent's own environment may hide some of the node's GPUs.
        None => command.env_remove(VARIABLE).env_remove("CUDA_VISIBLE_DEVICES"),
    };
    command
}

/// In a probe, whether the GPU with this NVML index may be used.
pub(super) fn includes(index: u32, uuid: impl Fn() -> Option<String>) -> bool {
    let is_same = |item: &str| {
        item.parse().map_or_else(
            |_| uuid().is_some_and(|uuid| uuid.eq_ignore_ascii_case(item)),
            |own: u32| own == index,
        )
    };
    std::env::var(VARIABLE).map_or(true, |list| list.split(',').any(is_same))
}

/// The index of a guest's GPU in the order of the PCI bus, if the guest can see no other GPUs.
///
/// Otherwise, a task needs the UUID, although older builds of vLLM reject it. CUDA numbers the GPUs when a process starts,
/// so after one has failed, Slurm's index can select the GPU of another job.
pub(crate) fn guest_index(uuid: &str) -> Option<u32> {
    let own = RESOLVED.get().filter(|own| own.are_all)?;
    (0..).zip(own.uuids.split(',')).find_map(|(index, own)| (own == uuid).then_some(index))
}
