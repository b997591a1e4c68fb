//! Lists GPUs, their links and their health through NVML.
//!
//! Queries that a GPU or its driver does not support are skipped, so a GPU is unhealthy only if NVML reports a fault.
//! Only the `probe-gpus` process calls this module.

use std::{
    collections::BTreeMap, fs, io, iter, os::unix::fs::MetadataExt, sync::mpsc, thread,
    time::Duration,
};

use nvml_wrapper::{
    Device, Nvml,
    enum_wrappers::device::{EccCounter, MemoryError},
    enums::device::{SampleValue, UsedGpuMemory},
    error::NvmlError,
    struct_wrappers::device::ProcessInfo,
    structs::device::FieldId,
    sys_exports::field_id,
};

use super::{
    bursts::loads_during,
    events::Events,
    fabric,
    gpu::{Discovery, Fabric, Gpu, Load, Program, Usage, bus_id, ordered},
    recovery::Action,
};
use crate::cause::GpuFault;

/// NVML counts at most this many NVLinks of a GPU.
const LINKS_MAX: u32 = 36;
/// The fault of a GPU in MIG mode. A process sees only one MIG instance, and CUDA may hide the node's other GPUs.
const MIG: &str = "MIG mode is not supported; disable it with `nvidia-smi -mig 0`";

/// Lists the GPUs. A GPU that does not respond is skipped, and the reason is added to `skipped`.
pub(super) fn look(skipped: &mut Vec<String>) -> Result<Discovery, String> {
    let failed = |error: NvmlError| format!("NVML: {error}");
    let nvml = Nvml::init().map_err(failed)?;
    let mut gpus = Vec::new();
    for index in indexes(&nvml).map_err(failed)? {
        match nvml.device_by_index(index).and_then(|device| describe(&device)) {
            Ok(gpu) => gpus.push(gpu),
            Err(error) => skipped.push(format!("GPU {index}: {error}")),
        }
    }
    let driver_version = nvml.sys_driver_version().ok();
    Ok(Discovery { gpus: ordered(through_switches(gpus)), driver_version, ..Discovery::default() })
}

fn indexes(nvml: &Nvml) -> Result<impl Iterator<Item = u32>, NvmlError> {
    let uuid = |index| nvml.device_by_index(index).ok()?.uuid().ok();
    Ok((0..nvml.device_count()?)
        .filter(move |index| super::allocation::includes(*index, || uuid(*index))))
}

/// The GPUs that respond. A GPU that has fallen off the bus must not hide the others.
fn devices(nvml: &Nvml) -> Result<Vec<Device<'_>>, NvmlError> {
    Ok(indexes(nvml)?.filter_map(|index| nvml.device_by_index(index).ok()).collect())
}

/// The memory is 0 if NVML does not report it, as with drivers before R510 and GPUs that share system memory.
fn describe(device: &Device<'_>) -> Result<(Gpu, Vec<String>), NvmlError> {
    let (action, fabric) = (recovery_action(device), fabric::query(device));
    let (fault, trouble) = trouble(device, action).unzip();
    let gpu = Gpu {
        uuid: device.uuid()?,
        model: device.name()?,
        memory_mib: device.memory_info().map_or(0, |memory| memory.total >> 20),
        pci_bus_id: bus_id(&device.pci_info()?.bus_id),
        minor: device.minor_number().ok(),
        trouble: trouble.unwrap_or_default(),
        fault,
        cordon: cordon(action, fabric.as_ref()),
        fabric,
        persistence_mode: device.is_in_persistent_mode().ok(),
        driver_version: device.nvml().sys_driver_version().ok(),
        usage: used_for(device).ok(),
        ..Gpu::default()
    };
    Ok((gpu, remotes(device)))
}

/// Bus ids of the GPUs or switches at the other ends of its active NVLinks.
fn remotes(device: &Device<'_>) -> Vec<String> {
    let links = (0..LINKS_MAX).map(|link| device.link_wrapper_for(link));
    let active = links.filter(|link| link.is_active().unwrap_or(false));
    active.filter_map(|link| Some(bus_id(&link.remote_pci_info().ok()?.bus_id))).collect()
}

/// Adds to the peers of each GPU those that are linked to the same switch.
fn through_switches(gpus: Vec<(Gpu, Vec<String>)>) -> Vec<(Gpu, Vec<String>)> {
    let mut at: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (gpu, remotes) in &gpus {
        for remote in remotes {
            at.entry(remote.clone()).or_default().push(gpu.pci_bus_id.clone());
        }
    }
    let peers = |remotes: Vec<String>| {
        let shared = remotes.iter().filter_map(|remote| at.get(remote)).flatten().cloned();
        shared.chain(remotes.iter().cloned()).collect()
    };
    gpus.into_iter().map(|(gpu, remotes)| (gpu, peers(remotes))).collect()
}

/// Returns the current usage of each GPU.
pub(super) fn usage() -> Result<Vec<Usage>, NvmlError> {
    let nvml = Nvml::init()?;
    Ok(devices(&nvml)?.iter().filter_map(|device| used_for(device).ok()).collect())
}

fn used_for(device: &Device<'_>) -> Result<Usage, NvmlError> {
    let clients = device.mps_running_compute_processes().unwrap_or_default();
    let has_clients = !clients.is_empty();
    let mut all = device.running_compute_processes()?;
    all.extend(clients);
    all.sort_by_key(|process| process.pid);
    all.dedup_by_key(|process| process.pid);
    let (shared, own): (Vec<_>, Vec<_>) = all.into_iter().partition(|process| shares(process.pid));
    // The memory of a display or an MPS server can change at any time. If the operating system manages the GPU's
    // memory, as on Grace, pages can remain after their process has exited.
    let says_nothing = !shared.is_empty()
        || device.is_display_active().unwrap_or(false)
        || device.numa_node_id().is_ok();
    let memory_mib = device.memory_info().map(|memory| memory.used >> 20);
    Ok(Usage {
        uuid: device.uuid()?,
        memory_mib: memory_mib.ok().filter(|_| !says_nothing),
        programs: own.into_iter().map(program).collect(),
        has_mps: has_clients || !shared.is_empty(),
    })
}

/// Whether a process is the CUDA MPS server, which outlives its clients. It runs as their user, so only its root-owned
/// executable distinguishes it from another process with that name.
fn shares(pid: u32) -> bool {
    let file = format!("/proc/{pid}/exe");
    let path = fs::read_link(&file).unwrap_or_default();
    // A package upgrade can replace the executable of a running server.
    let path = path.to_string_lossy();
    let is_named = path.trim_end_matches(" (deleted)").ends_with("/nvidia-cuda-mps-server");
    is_named && fs::metadata(file).is_ok_and(|file| file.uid() == 0)
}

fn program(ProcessInfo { pid, used_gpu_memory, .. }: ProcessInfo) -> Program {
    let folder = format!("/proc/{pid}");
    let name = fs::read_to_string(format!("{folder}/comm")).unwrap_or_default();
    let uid = fs::metadata(folder).map_or(u32::MAX, |folder| folder.uid());
    let memory_mib = match used_gpu_memory {
        UsedGpuMemory::Used(bytes) => Some(bytes >> 20),
        UsedGpuMemory::Unavailable => None,
    };
    Program { name: name.trim_end().to_owned(), pid, uid, memory_mib }
}

/// The health of a GPU according to NVML.
#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) uuid: String,
    /// See [`Gpu::trouble`].
    pub(super) trouble: String,
    /// See [`Gpu::cordon`].
    pub(super) cordon: String,
    pub(super) fabric: Fabric,
    pub(super) minor: Option<u32>,
    pub(super) driver_version: Option<String>,
    /// `None` for drivers before R570, which request no recovery actions.
    pub(super) action: Option<Action>,
    /// Whether a process uses the GPU.
    pub(super) in_use: bool,
    pub(super) load: Option<Load>,
}

/// The UUID of a GPU and its new XID, if there is one.
type News = Result<Option<(String, u64)>, NvmlError>;

/// Calls `tell` immediately, at every event, at every line of standard input, and after the milliseconds that it has
/// returned, until it returns `None`. Its arguments are the news and the health of each GPU.
pub(super) fn watch(
    mut tell: impl FnMut(Option<(String, u64)>, Vec<Health>) -> Option<u32>,
) -> Result<(), NvmlError> {
    // The threads cannot be interrupted, so they end with the process.
    let nvml: &Nvml = Box::leak(Box::new(Nvml::init()?));
    let (events, news) = mpsc::sync_channel::<News>(0);
    let requests = events.clone();
    thread::spawn(move || forward(nvml, &events).or_else(|error| events.send(Err(error))).is_ok());
    let mut next = (news.recv().unwrap_or(Ok(None)), Vec::new());
    thread::spawn(move || {
        io::stdin().lines().map_while(Result::ok).all(|_| requests.send(Ok(None)).is_ok())
    });
    loop {
        let (event, means) = next;
        let means: Vec<(String, u32)> = means
            .iter()
            .filter_map(|(device, mean): &(Device<'_>, u32)| Some((device.uuid().ok()?, *mean)))
            .collect();
        let gpus = devices(nvml)?.iter().filter_map(|device| health(device, &means)).collect();
        let Some(wait_ms) = tell(event?, gpus) else { return Ok(()) };
        let percent = |device: &Device<'_>| device.utilization_rates().map_or(0, |rates| rates.gpu);
        let wait = || news.recv_timeout(Duration::from_millis(wait_ms.into())).unwrap_or(Ok(None));
        next = loads_during(devices(nvml)?, percent, wait);
    }
}

/// Sends the driver's events. The first message follows the subscription at once.
fn forward(nvml: &Nvml, news: &mpsc::SyncSender<News>) -> Result<(), NvmlError> {
    let mut events = Events::of(nvml, devices(nvml)?)?;
    for wait_ms in iter::once(0).chain(iter::repeat(EVENT_WAIT_MS)) {
        let event = match events.wait(wait_ms) {
            Err(NvmlError::Timeout) => None,
            // A GPU has fallen off the bus, so subscribe to the remaining GPUs again.
            Err(NvmlError::GpuLost) => {
                thread::sleep(PAUSE);
                events = Events::of(nvml, devices(nvml)?)?;
                None
            }
            event => event?,
        };
        // Each message causes a poll, so a crashing program's flood of XIDs must not delay a fatal one.
        let mut batch = vec![event];
        for queued in iter::from_fn(|| events.wait(0).ok()).take(MAX_BATCH) {
            if !batch.contains(&queued) {
                batch.push(queued);
            }
        }
        if batch.into_iter().any(|event| news.send(Ok(event)).is_err()) {
            break;
        }
    }
    Ok(())
}

/// The most events that are read at once.
const MAX_BATCH: usize = 10_000;
/// NVML needs a timeout for its events. Each one causes another poll.
const EVENT_WAIT_MS: u32 = 600_000;
/// The pause between retries while NVML reports a lost GPU.
const PAUSE: Duration = Duration::from_secs(1);

/// Returns `None` if the UUID cannot be read, because the GPU is falling off the bus. A GPU's utilization is at
/// least its mean since the previous sample, which `means` has by UUID.
fn health(device: &Device<'_>, means: &[(String, u32)]) -> Option<Health> {
    let uuid = device.uuid().ok()?;
    let (action, fabric) = (recovery_action(device), fabric::query(device));
    Some(Health {
        uuid: uuid.clone(),
        trouble: trouble(device, action).map(|(_, text)| text).unwrap_or_default(),
        cordon: cordon(action, fabric.as_ref()),
        fabric: fabric.unwrap_or_default(),
        minor: device.minor_number().ok(),
        driver_version: device.nvml().sys_driver_version().ok(),
        action,
        load: device.utilization_rates().ok().map(|rates| Load {
            percent: means
                .iter()
                .filter(|(own, _)| *own == uuid)
                .fold(rates.gpu, |most, (_, mean)| most.max(*mean)),
            power_watts: device.power_usage().map_or(0, |milliwatts| milliwatts / 1_000),
            throttled: super::throttle::reasons(device),
            memory_mib: device.memory_info().map_or(0, |memory| memory.used >> 20),
        }),
        in_use: used_for(device).is_ok_and(|usage| !usage.programs.is_empty()),
    })
}

fn recovery_action(device: &Device<'_>) -> Option<Action> {
    field(device, field_id::NVML_FI_DEV_GET_GPU_RECOVERY_ACTION).map(Action)
}

/// Why a GPU must take no new tasks, although its running tasks can finish.
fn cordon(action: Option<Action>, fabric: Option<&Fabric>) -> String {
    let of_fabric = || fabric?.problem.clone();
    action.and_then(Action::cordon).or_else(of_fabric).unwrap_or_default()
}

/// Why a GPU's tasks must stop.
fn trouble(device: &Device<'_>, action: Option<Action>) -> Option<(GpuFault, String)> {
    if device.mig_mode().is_ok_and(|mode| mode.current == 1) {
        return Some((GpuFault::Mig, MIG.to_owned()));
    }
    Some((GpuFault::Other, hardware_fault(device, action)?))
}

fn hardware_fault(device: &Device<'_>, action: Option<Action>) -> Option<String> {
    let remapped = field(device, field_id::NVML_FI_DEV_REMAPPED_FAILURE);
    if remapped.is_some_and(|failed| failed > 0) {
        return Some("memory row remapping failed; replace the GPU".to_owned());
    }
    if let Some(fault) =
        super::memory::failure(device).map(str::to_owned).or_else(|| action?.fault())
    {
        return Some(fault);
    }
    if action.is_some() || remapped.is_some() {
        // Such a GPU keeps working after a contained error, and can take new tasks while a row remapping is pending.
        return None;
    }
    let uncorrected =
        device.total_ecc_errors(MemoryError::Uncorrected, EccCounter::Volatile).unwrap_or(0);
    if uncorrected > 0 {
        return Some(format!("{uncorrected} uncorrected ECC errors since the driver was loaded"));
    }
    if device.are_pages_pending_retired().unwrap_or(false) {
        return Some("memory pages are pending retirement; reset the GPU".to_string());
    }
    None
}

/// Reads a numeric field that only some GPUs or drivers support.
fn field(device: &Device<'_>, id: u32) -> Option<u64> {
    let sample = device.field_values_for(&[FieldId(id)]).ok()?.pop()?.ok()?;
    match sample.value.ok()? {
        SampleValue::U32(value) => Some(value.into()),
        SampleValue::U64(value) => Some(value),
        SampleValue::I64(value) => u64::try_from(value).ok(),
        SampleValue::F64(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_behind_one_switch_are_peers() {
        let gpu = |id: &str| Gpu { pci_bus_id: id.to_string(), ..Gpu::default() };
        let found = vec![
            (gpu("c"), vec!["switch".to_string()]),
            (gpu("a"), vec!["switch".to_string(), "b".to_string()]),
            (gpu("b"), vec!["a".to_string()]),
        ];
        let peers: Vec<_> =
            ordered(through_switches(found)).into_iter().map(|gpu| gpu.nvlink_peers).collect();
        assert_eq!(peers, [vec![1, 2], vec![0], vec![0]]);
    }
}
