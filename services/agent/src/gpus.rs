//! Tracks this node's GPUs and the state of each.

pub(crate) mod handover;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use rowen_api::v1;
use tokio::{sync::mpsc, time::timeout};

use crate::{
    Config,
    core::Ordinal,
    discover::{self, Gpu},
    events::Event,
    gpus::handover::Handover,
    shim,
};

/// An agent that comes back waits this long for the driver to list the GPUs.
const SIGHT: Duration = Duration::from_secs(3);
/// Where the driver has its device files.
const DEVICES: &str = "/dev";

/// The GPUs of the node.
pub(crate) struct Gpus {
    /// With the trouble that the driver last told of each.
    driver: Vec<v1::Gpu>,
    uuids: BTreeMap<u32, String>,
    /// The number of each device file, by ordinal. `Err` says why tasks can open the GPUs of others. It is empty
    /// if the GPUs are simulated, or if there are none.
    minors: Result<BTreeMap<u32, u32>, String>,
    /// What is known of them between two owners.
    pub(crate) handover: Handover,
}

impl Gpus {
    /// Those that the driver lists, or simulated ones. `dir` is the agent's folder, and `same_boot` whether an agent
    /// ran in it since the machine was booted. `seen`: that agent has just looked, in the same process.
    pub(crate) async fn find(
        config: &Config,
        seen: Option<Vec<Gpu>>,
        dir: &Path,
        same_boot: bool,
        events: mpsc::Sender<Event>,
    ) -> anyhow::Result<Self> {
        let handover = |services, gpus| Handover::new(config.shim.clone(), services, gpus, events);
        if let Some(simulate) = &config.simulate {
            let gpus = discover::simulated(&config.node, simulate);
            return Ok(Gpus::new(gpus, Err(String::new()), handover(&[], &[])));
        }
        let found = match seen {
            Some(found) => found,
            None => find_anew(config, same_boot).await,
        };
        let gpus = discover::keep_ordinals(dir, same_boot, found).with_context(|| {
            format!(
                "dir: cannot use {}/gpus, so the GPU indexes are unknown; restart the machine",
                dir.display()
            )
        })?;
        let handover = handover(&config.gpu_services, &gpus);
        let minors = minors(&gpus);
        if let Err(why) = &minors
            && !why.is_empty()
        {
            tracing::warn!(why, "GPU isolation is unavailable, so tasks can open other jobs' GPUs");
        }
        Ok(Gpus::new(gpus.into_iter().map(discover::wire).collect(), minors, handover))
    }

    fn new(
        driver: Vec<v1::Gpu>,
        minors: Result<BTreeMap<u32, u32>, String>,
        handover: Handover,
    ) -> Self {
        let uuids = driver.iter().map(|gpu| (gpu.ordinal, gpu.uuid.clone())).collect();
        Gpus { driver, uuids, minors, handover }
    }

    /// The device files of all GPUs that are not among `own`. `None`: they cannot be hidden from a task here.
    pub(crate) fn others(&self, own: &[u32]) -> Option<Vec<PathBuf>> {
        let minors = self.minors.as_ref().ok()?;
        let own: Option<Vec<u32>> = own.iter().map(|gpu| minors.get(gpu).copied()).collect();
        Some(device_files(Path::new(DEVICES), &own?))
    }

    /// Sorts GPUs as CUDA enumerates them with `CUDA_DEVICE_ORDER=PCI_BUS_ID`. Ordinals have this order too, except for
    /// a GPU that appeared after the machine was booted.
    pub(crate) fn in_bus_order(&self, ordinals: impl IntoIterator<Item = u32>) -> Vec<u32> {
        let bus_id = |ordinal: u32| {
            self.driver.iter().find(|gpu| gpu.ordinal == ordinal).map(|gpu| &gpu.pci_bus_id)
        };
        let mut ordinals: Vec<u32> = ordinals.into_iter().collect();
        ordinals.sort_by_key(|ordinal| (bus_id(*ordinal), *ordinal));
        ordinals
    }

    /// Why tasks can open the GPUs of others, if they can.
    pub(crate) fn open_to_all(&self) -> Option<&str> {
        self.minors.as_ref().err().map(String::as_str).filter(|why| !why.is_empty())
    }

    /// As the driver describes them.
    pub(crate) fn by_driver(&self) -> &[v1::Gpu] {
        &self.driver
    }

    /// The uuid of each, by ordinal.
    pub(crate) fn uuids(&self) -> &BTreeMap<u32, String> {
        &self.uuids
    }

    /// The driver says which GPUs are in trouble. Returns whether that has changed.
    pub(crate) fn hear(&mut self, health: v1::GpuHealth) -> bool {
        let mut any = false;
        for said in health.gpus {
            let gpu = self.driver.iter_mut().find(|gpu| gpu.ordinal == said.ordinal);
            let Some(gpu) = gpu.filter(|gpu| gpu.health != said.trouble) else { continue };
            tracing::warn!(
                gpu = gpu.ordinal,
                was = gpu.health,
                now = said.trouble,
                "GPU health changed"
            );
            (gpu.healthy, gpu.health) = (said.trouble.is_empty(), said.trouble);
            any = true;
        }
        any
    }

    /// As they are now. A GPU on which an earlier task has left something counts as out of order.
    pub(crate) fn now(&self) -> Vec<v1::Gpu> {
        let mut gpus = self.driver.clone();
        for (Ordinal(ordinal), left) in self.handover.troubles() {
            let healthy = gpus.iter_mut().filter(|gpu| gpu.healthy && gpu.ordinal == *ordinal);
            healthy.for_each(|gpu| (gpu.healthy, gpu.health) = (false, left.clone()));
        }
        gpus
    }
}

/// `Err` says why the GPUs of others cannot be hidden from a task.
fn minors(gpus: &[Gpu]) -> Result<BTreeMap<u32, u32>, String> {
    if gpus.is_empty() {
        return Err(String::new());
    }
    let minor = |gpu: &Gpu| Some((gpu.ordinal, gpu.minor?));
    let minors: Option<BTreeMap<u32, u32>> = gpus.iter().map(minor).collect();
    let minors = minors.ok_or("NVML does not report the device file of each GPU")?;
    shim::obstacle().map_or(Ok(minors), Err)
}

/// The files in `folder` that belong to one GPU each, but for those with the numbers in `own`. GPUs that the driver has and
/// does not list are among them.
fn device_files(folder: &Path, own: &[u32]) -> Vec<PathBuf> {
    let others = |entry: fs::DirEntry| {
        let minor: u32 = entry.file_name().to_str()?.strip_prefix("nvidia")?.parse().ok()?;
        (!own.contains(&minor)).then(|| entry.path())
    };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.filter_map(others).collect();
    files.sort_unstable();
    files
}

/// If an agent ran here since the machine was booted, its file says which GPUs there are. Then the driver gets little
/// time: tasks may be running, and the node lease is not renewed before the agent has started.
async fn find_anew(config: &Config, same_boot: bool) -> Vec<Gpu> {
    let limit = if same_boot { SIGHT } else { discover::PROBE_LIMIT };
    let Ok(found) = timeout(limit, discover::discover(&config.shim)).await else {
        tracing::warn!("the GPU driver is not responding; starting without GPUs and retrying");
        return Vec::new();
    };
    found.note.iter().for_each(|note| tracing::info!("{note}"));
    found.gpus
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_belongs_to_no_single_gpu_stays_open() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["nvidia0", "nvidia1", "nvidia10", "nvidiactl", "nvidia-uvm", "nvidia-caps"] {
            fs::write(dir.path().join(name), "").unwrap();
        }
        let others = |own: &[u32]| device_files(dir.path(), own);
        assert_eq!(others(&[1]), ["nvidia0", "nvidia10"].map(|name| dir.path().join(name)));
        assert_eq!(others(&[]).len(), 3, "a task without GPUs can open none");
    }

    #[test]
    fn a_gpu_that_appeared_late_is_sorted_by_its_bus_id() {
        let gpu = |(ordinal, bus): (u32, &str)| v1::Gpu {
            ordinal,
            pci_bus_id: format!("0000:{bus}:00.0"),
            ..Default::default()
        };
        let driver = (0..).zip(["19", "5d", "3b"]).map(gpu).collect();
        let handover = Handover::new("none".into(), &[], &[], crate::events::queue().0);
        let gpus = Gpus::new(driver, Err(String::new()), handover);
        assert_eq!(gpus.in_bus_order([0, 1, 2]), [0, 2, 1]);
    }

    #[test]
    fn a_gpu_without_a_known_file_leaves_all_open() {
        let gpu = |ordinal, minor| Gpu { ordinal, minor, ..Gpu::default() };
        assert!(minors(&[gpu(0, Some(1)), gpu(1, None)]).unwrap_err().contains("NVML"));
        assert_eq!(minors(&[]), Err(String::new()));
    }
}
