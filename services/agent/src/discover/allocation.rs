//! Confines GPU discovery and monitoring to the GPUs of a guest's Slurm job.

use std::{path::Path, sync::OnceLock};

use anyhow::ensure;
use tokio::process::Command;

/// Tells a probe the indexes or UUIDs of the only GPUs that it may query.
const VARIABLE: &str = "ROWEN_PROBE_GPUS";

/// The list from Slurm, and the UUIDs of these GPUs. Indexes can shift when another GPU fails.
static GIVEN: OnceLock<String> = OnceLock::new();
static RESOLVED: OnceLock<String> = OnceLock::new();

/// Restricts all later probes of this process to `list`, which is Slurm's `CUDA_VISIBLE_DEVICES`.
pub(super) fn restrict(list: &str) {
    GIVEN.get_or_init(|| list.to_owned());
}

/// Replaces the list with the UUIDs of the GPUs that were found for it.
pub(super) fn resolve(list: &str, found: super::gpu::Discovery) -> anyhow::Result<()> {
    ensure!(
        found.gpus.len() == list.split(',').count(),
        "Slurm has assigned the GPUs {list}, but the driver lists {} of them ({})",
        found.gpus.len(),
        found.note.as_deref().unwrap_or("MIG instances are not supported")
    );
    RESOLVED.get_or_init(|| found.gpus.iter().map(|gpu| &*gpu.uuid).collect::<Vec<_>>().join(","));
    Ok(())
}

/// The command `<exe> probe-gpus`.
pub(super) fn probe(exe: &Path) -> Command {
    let mut command = Command::new(exe);
    command.arg("probe-gpus").envs(crate::driver_root::search_paths()).kill_on_drop(true);
    match RESOLVED.get().or(GIVEN.get()) {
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

/// The index under which Slurm has assigned a GPU to this guest. Both Slurm and discovery use the order of the PCI bus.
pub(crate) fn slurm_index(uuid: &str) -> Option<u32> {
    let mut indexes: Vec<u32> =
        GIVEN.get()?.split(',').map(|item| item.parse().ok()).collect::<Option<_>>()?;
    indexes.sort_unstable();
    indexes.get(RESOLVED.get()?.split(',').position(|own| own == uuid)?).copied()
}
