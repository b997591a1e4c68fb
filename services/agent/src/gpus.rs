//! Tracks this node's GPUs and the state of each.

pub(crate) mod handover;
mod isolation;
mod nvml_test;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use rowen_api::v1;
use tokio::{sync::mpsc, time::timeout};

pub(crate) use self::nvml_test::NvmlTest;
use crate::{
    Config,
    core::Ordinal,
    discover::{self, Gpu},
    events::Event,
    gpus::{handover::Handover, isolation::Isolator},
};

/// An agent that comes back waits this long for the driver to list the GPUs.
const SIGHT: Duration = Duration::from_secs(3);

/// The GPUs of the node.
pub(crate) struct Gpus {
    /// With the trouble that the driver last told of each.
    driver: Vec<v1::Gpu>,
    /// The result of the discovery. Empty if the GPUs are simulated.
    pub(crate) discovered: Vec<Gpu>,
    uuids: BTreeMap<u32, String>,
    pub(crate) isolator: Isolator,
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
            return Ok(Gpus::new(gpus, Isolator::none(), handover(&[], &[])));
        }
        let found = match seen {
            Some(found) => found,
            None => find_anew(config, same_boot).await,
        };
        if config.guest.is_some() && !same_boot {
            discover::forget_ordinals(dir);
        }
        let gpus = discover::keep_ordinals(dir, same_boot, found).with_context(|| {
            format!(
                "dir: cannot use {}/gpus, so the GPU indexes are unknown; restart the machine",
                dir.display()
            )
        })?;
        let handover = handover(&config.gpu_services, &gpus);
        let isolator = Isolator::new(&gpus);
        let driver = gpus.iter().cloned().map(discover::wire).collect();
        Ok(Gpus { discovered: gpus, ..Gpus::new(driver, isolator, handover) })
    }

    fn new(driver: Vec<v1::Gpu>, isolator: Isolator, handover: Handover) -> Self {
        let uuids = driver.iter().map(|gpu| (gpu.ordinal, gpu.uuid.clone())).collect();
        Gpus { driver, discovered: Vec::new(), uuids, isolator, handover }
    }

    /// The ordinals of all GPUs, except those that were missing at the discovery.
    pub(crate) fn present(&self) -> Vec<u32> {
        let is_missing = |ordinal: &u32| {
            self.discovered.iter().any(|gpu| gpu.ordinal == *ordinal && gpu.is_missing())
        };
        self.uuids.keys().copied().filter(|ordinal| !is_missing(ordinal)).collect()
    }

    /// The device files of all GPUs that are not among `own`. `None`: they cannot be hidden from a task here.
    pub(crate) fn others(&self, own: &[u32]) -> Option<Vec<PathBuf>> {
        self.isolator.others(own)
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
        self.isolator.obstacle()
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
            let Some(gpu) = gpu.filter(|gpu| discover::trouble_of((*gpu).clone()) != said) else {
                continue;
            };
            tracing::warn!(
                gpu = gpu.ordinal,
                was = gpu.health,
                now = said.trouble,
                "GPU health changed"
            );
            (gpu.healthy, gpu.health) = (said.trouble.is_empty(), said.trouble);
            (gpu.lets_tasks_finish, gpu.nvlink_domain) =
                (said.lets_tasks_finish, said.nvlink_domain);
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
    fn a_gpu_that_appeared_late_is_sorted_by_its_bus_id() {
        let gpu = |(ordinal, bus): (u32, &str)| v1::Gpu {
            ordinal,
            pci_bus_id: format!("0000:{bus}:00.0"),
            ..Default::default()
        };
        let driver = (0..).zip(["19", "5d", "3b"]).map(gpu).collect();
        let handover = Handover::new("none".into(), &[], &[], crate::events::queue().0);
        let gpus = Gpus::new(driver, Isolator::none(), handover);
        assert_eq!(gpus.in_bus_order([0, 1, 2]), [0, 2, 1]);
    }
}
