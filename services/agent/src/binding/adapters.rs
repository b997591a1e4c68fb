//! Keeps a current list of the network adapters that are closest to each GPU. `links` decides which those are.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, mpsc},
    thread,
    time::Duration,
};

use rowen_api::v1::Gpu;

use crate::links::{Links, nearest_ports, survey};

/// Ports become active some time after a boot, and can fail later.
const REFRESH: Duration = Duration::from_secs(2);
/// The agent starts without the list after this time, because a read blocks if an adapter's firmware hangs.
const FIRST_LIMIT: Duration = Duration::from_secs(2);

/// The closest ports of each GPU. A thread refreshes them until this value is dropped.
#[derive(Default)]
pub(crate) struct Adapters(Arc<Mutex<BTreeMap<u32, Vec<String>>>>);

impl Adapters {
    pub(crate) fn watch(links: Option<&Links>, gpus: &[Gpu]) -> Adapters {
        let adapters = Adapters::default();
        let Some(links) = links.filter(|_| !gpus.is_empty()).cloned() else { return adapters };
        let (shared, gpus) = (Arc::downgrade(&adapters.0), gpus.to_vec());
        let (done, first) = mpsc::sync_channel(1);
        thread::spawn(move || {
            loop {
                let all = survey(&links.sysfs, &links.ports);
                let ports = |gpu: &Gpu| nearest_ports(&links.sysfs, &all, &gpu.pci_bus_id);
                let found = gpus.iter().map(|gpu| (gpu.ordinal, ports(gpu))).collect();
                match shared.upgrade() {
                    Some(shared) => *shared.lock().unwrap_or_else(PoisonError::into_inner) = found,
                    None => return,
                }
                let _ = done.try_send(());
                thread::sleep(REFRESH);
            }
        });
        let _ = first.recv_timeout(FIRST_LIMIT);
        adapters
    }

    /// The closest ports of each of `gpus` that has any.
    pub(crate) fn of(&self, gpus: &[u32]) -> BTreeMap<u32, Vec<String>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        all.retain(|gpu, ports| gpus.contains(gpu) && !ports.is_empty());
        all
    }
}
