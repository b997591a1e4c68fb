//! Simulated GPUs for demos and tests, and the files that set their faults and loads.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    path::Path,
    time::Duration,
};

use rowen_api::v1;
use tokio::{sync::mpsc, time::sleep};

use super::gpu::Load;
use crate::{Simulate, events::Event};

/// The file in the agent's directory that injects faults. Each line has the form `ORDINAL REASON`.
pub const FAULTS_FILE: &str = "gpu-faults";
/// The file beside it that sets utilizations. Each line has the form `ORDINAL PERCENT`.
const LOADS_FILE: &str = "gpu-loads";
/// The loads are reported each time that the faults have been read this often.
const LOOKS_PER_LOAD: u32 = 4;
/// The rest of a longer file is ignored.
const FILE_BYTES: usize = 64 << 10;
/// The interval at which the file is read.
const LOOK: Duration = Duration::from_millis(500);

/// The simulated GPUs of a node, which are all connected by NVLink.
pub fn simulated(node: &str, simulate: &Simulate) -> Vec<v1::Gpu> {
    let all = 0..u32::from(simulate.gpus);
    let gpu = |ordinal: u32| v1::Gpu {
        ordinal,
        uuid: format!("SIM-{node}-{ordinal}"),
        model: simulate.model.clone(),
        memory_mib: simulate.memory_mib,
        pci_bus_id: format!("00000000:{:02x}:00.0", ordinal + 1),
        nvlink_peers: all.clone().filter(|other| *other != ordinal).collect(),
        healthy: true,
        ..v1::Gpu::default()
    };
    all.clone().map(gpu).collect()
}

/// Reports the health of `gpus` immediately, and whenever the file changes it. Reports their loads periodically.
pub(super) async fn watch(file: &Path, gpus: &[v1::Gpu], events: &mpsc::Sender<Event>) {
    let mut last = None;
    for look in (0..=u32::MAX).cycle() {
        let now = health(&read(file).await, gpus);
        if last.as_ref() != Some(&now) {
            last = Some(now.clone());
            if events.send(Event::GpuHealth(now)).await.is_err() {
                return;
            }
        }
        if look % LOOKS_PER_LOAD == 0 {
            let loads = loads(&read(&file.with_file_name(LOADS_FILE)).await, gpus, look);
            let _ = events.send(Event::SimulatedLoad(loads)).await;
        }
        sleep(LOOK).await;
        if events.is_closed() {
            return;
        }
    }
}

async fn read(file: &Path) -> String {
    let mut text = tokio::fs::read_to_string(file).await.unwrap_or_default();
    text.truncate(text.floor_char_boundary(FILE_BYTES));
    text
}

/// The loads of a training job, with some noise, except where `text` sets the utilization.
fn loads(text: &str, gpus: &[v1::Gpu], look: u32) -> BTreeMap<u32, Load> {
    let line = |line: &str| {
        let (ordinal, percent) = line.split_once(' ')?;
        Some((ordinal.parse().ok()?, percent.trim().parse::<u32>().ok()?.min(100)))
    };
    let set: BTreeMap<u32, u32> = text.lines().filter_map(line).collect();
    let load = |gpu: &v1::Gpu| {
        let noise = BuildHasherDefault::<DefaultHasher>::new().hash_one((&gpu.uuid, look));
        let percent = set.get(&gpu.ordinal).copied().unwrap_or(88 + (noise % 10) as u32);
        let (memory_mib, power_watts) = (gpu.memory_mib * 4 / 5, 80 + 6 * percent);
        (gpu.ordinal, Load { percent, memory_mib, power_watts, throttled: Vec::new() })
    };
    gpus.iter().map(load).collect()
}

fn health(text: &str, gpus: &[v1::Gpu]) -> v1::GpuHealth {
    let line = |line: &str| {
        let (ordinal, what) = line.split_once(' ').unwrap_or((line, "simulated fault"));
        Some((ordinal.parse::<u32>().ok()?, what.trim().to_owned()))
    };
    let faults: BTreeMap<u32, String> = text.lines().filter_map(line).collect();
    let of = |gpu: &v1::Gpu| {
        let trouble = faults.get(&gpu.ordinal).cloned().unwrap_or_default();
        v1::GpuTrouble { ordinal: gpu.ordinal, trouble, ..Default::default() }
    };
    v1::GpuHealth { gpus: gpus.iter().map(of).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gpus() -> Vec<v1::Gpu> {
        simulated("n1", &Simulate { gpus: 3, model: "h100".to_string(), memory_mib: 81_920 })
    }

    #[test]
    fn simulated_gpus_say_so() {
        let gpus = gpus();
        assert_eq!(gpus[2].uuid, "SIM-n1-2");
        assert_eq!(gpus[2].nvlink_peers, [0, 1]);
        assert!(gpus.iter().all(|gpu| gpu.healthy && gpu.model == "h100"));
    }

    #[test]
    fn simulated_faults_are_lines_of_a_file() {
        let check = |text: &str, expect: [&str; 3]| {
            let health = health(text, &gpus());
            let said: Vec<_> = health.gpus.iter().map(|gpu| gpu.trouble.as_str()).collect();
            assert_eq!(said, expect);
        };
        check("", ["", "", ""]);
        check("1 XID 79\nnonsense\n2\n7 x\n", ["", "XID 79", "simulated fault"]);
    }
}
