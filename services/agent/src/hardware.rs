//! Describes this machine for the fabric when it joins with a token. It does not detect racks or switches.

use std::{fs, path::Path};

use anyhow::{Context, bail, ensure};
use procfs::{CpuInfo, Current, Meminfo};
use rowen_api::v1::NodeHardware;

use crate::{Config, binding::host_memory_bytes, discover::discover};

/// Detects the GPUs, hardware threads and memory. The fabric keeps the result, so a doubtful result is an error.
pub async fn detect(config: &Config) -> anyhow::Result<NodeHardware> {
    let mut nvlink_domain = String::new();
    let gpus: Vec<(String, u64)> = match &config.simulate {
        Some(given) => vec![(given.model.clone(), given.memory_mib); given.gpus.into()],
        None => {
            let found = discover(&config.shim).await;
            if found.gpus.is_empty() && has_gpu_on_bus() {
                bail!(
                    "the PCI bus has an NVIDIA GPU, but the driver lists none ({})",
                    found.note.unwrap_or_default()
                );
            }
            nvlink_domain = crate::discover::node_domain(&found.gpus)?;
            found.gpus.iter().map(|gpu| (short_model(&gpu.model), gpu.memory_mib)).collect()
        }
    };
    let (gpu_model, gpu_memory_mib) = gpus.iter().min().cloned().unwrap_or_default();
    ensure!(gpus.iter().all(|(model, _)| *model == gpu_model), "the GPUs are of different models");
    // On Grace systems, the total includes the memory of the GPUs.
    let total = Meminfo::current().context("cannot read the memory size")?.mem_total;
    let sysfs = config.links.as_ref().map_or(Path::new("/sys"), |links| &links.sysfs);
    let cpus = CpuInfo::current().context("cannot count the CPUs")?.num_cores().try_into()?;
    let (memory_mib, guest) =
        (host_memory_bytes(sysfs).unwrap_or(total) >> 20, config.guest.as_ref());
    Ok(NodeHardware {
        nvlink_domain,
        gpu_model,
        gpu_count: gpus.len().try_into()?,
        gpu_memory_mib,
        cpus: guest.map_or(cpus, |job| job.cpus),
        memory_mib: guest.and_then(|job| job.memory_mib).unwrap_or(memory_mib),
    })
}

/// Whether any PCI device is a display controller (class 03) from NVIDIA.
fn has_gpu_on_bus() -> bool {
    let starts =
        |file: &Path, start| fs::read_to_string(file).is_ok_and(|text| text.starts_with(start));
    let devices = fs::read_dir("/sys/bus/pci/devices").into_iter().flatten().flatten();
    devices
        .map(|device| device.path())
        .any(|dir| starts(&dir.join("vendor"), "0x10de") && starts(&dir.join("class"), "0x03"))
}

/// The model as jobs name it: the driver's name without the brand, up to the first word with a digit.
fn short_model(name: &str) -> String {
    let words =
        name.split([' ', '-']).filter(|word| !["", "NVIDIA", "Tesla", "GeForce"].contains(word));
    let words: Vec<&str> = words.collect();
    let number = words.iter().position(|word| word.contains(|c: char| c.is_ascii_digit()));
    words[..number.map_or(words.len(), |at| at + 1)].join("-")
}

#[cfg(test)]
mod tests {
    #[test]
    fn models_have_their_usual_names() {
        let check = |name, expect| assert_eq!(super::short_model(name), expect);
        check("NVIDIA H100 80GB HBM3", "H100");
        check("NVIDIA A100-SXM4-80GB", "A100");
        check("Tesla T4", "T4");
        check("NVIDIA GeForce RTX 4090", "RTX-4090");
        check("NVIDIA TITAN V", "TITAN-V");
    }
}
