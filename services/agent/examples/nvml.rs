//! A fake `libnvidia-ml.so.1` that reads its responses from a file, so that the real NVML queries can run on machines
//! without a GPU.
//!
//! The file is reread on every call, so a test can edit it to change the driver's responses. Unimplemented functions
//! fail as they would in a library that is too old to provide them.

#![expect(unsafe_code, reason = "NVML's own interface")]
#![expect(clippy::unwrap_used, reason = "a test")]

use std::{
    collections::BTreeMap,
    ffi::{c_char, c_int, c_uint, c_ulonglong, c_void},
    fs,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use nvml_wrapper_sys::bindings as nvml;
use serde::Deserialize;

const OK: c_uint = 0;
const INVALID: c_uint = 2;
const NOT_SUPPORTED: c_uint = nvml::nvmlReturn_enum_NVML_ERROR_NOT_SUPPORTED;
const TOO_SMALL: c_uint = nvml::nvmlReturn_enum_NVML_ERROR_INSUFFICIENT_SIZE;
const TIMEOUT: c_uint = nvml::nvmlReturn_enum_NVML_ERROR_TIMEOUT;
const WRONG_VERSION: c_uint = nvml::nvmlReturn_enum_NVML_ERROR_ARGUMENT_VERSION_MISMATCH;
const LOST: c_uint = nvml::nvmlReturn_enum_NVML_ERROR_GPU_IS_LOST;

/// What the driver says.
#[derive(Deserialize)]
struct Answers {
    gpus: Vec<Gpu>,
    driver_version: Option<String>,
    /// XIDs in the order in which they happen, each with the index of its GPU. 0: that GPU falls off the bus.
    #[serde(default)]
    xids: Vec<(usize, u64)>,
    /// Events that follow the XIDs, each with the index of its GPU and its type. Only subscribers receive them.
    #[serde(default)]
    events: Vec<(usize, u64)>,
    /// Every call blocks for as long as this is set.
    #[serde(default)]
    hangs: bool,
}

#[derive(Deserialize)]
struct Gpu {
    uuid: String,
    name: Option<String>,
    pci: String,
    /// The number of its device file.
    #[serde(default)]
    minor: c_uint,
    /// Whether the driver does not report `minor`.
    #[serde(default)]
    hides_minor: bool,
    /// Total and used MiB. `None`: not supported.
    memory_mib: Option<(u64, u64)>,
    #[serde(default)]
    mig: bool,
    #[serde(default)]
    lost: bool,
    #[serde(default)]
    exceeds_sram_threshold: bool,
    #[serde(default)]
    is_unrepairable: bool,
    /// `None`: the GPU has no ECC.
    uncorrected_ecc: Option<u64>,
    /// By the numbers of nvml.h. Those that are missing are not supported.
    #[serde(default)]
    fields: BTreeMap<u32, u32>,
    #[serde(default)]
    programs: Vec<u32>,
    /// The MiB that programs use, by process ID. The others' are not reported.
    #[serde(default)]
    programs_mib: BTreeMap<u32, u64>,
    /// `None`: not supported.
    load_percent: Option<c_uint>,
    /// The bits of `nvmlClocksEventReasons`. `None`: not supported.
    clock_events: Option<c_ulonglong>,
    /// The persistence mode. `None`: not supported.
    persistence: Option<bool>,
    /// `None`: not supported.
    fabric: Option<Fabric>,
}

/// The fields of `nvmlGpuFabricInfo_v3_t`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fabric {
    cluster_uuid: [u8; 16],
    clique: c_uint,
    state: u8,
    status: c_uint,
    health_mask: c_uint,
    /// `None`: the driver supports only version 2 of the structure.
    health_summary: Option<u8>,
}

/// How many XIDs were told.
static TOLD: AtomicUsize = AtomicUsize::new(0);

/// The types of events that the caller has registered.
static SUBSCRIBED: AtomicU64 = AtomicU64::new(0);

fn answers() -> Answers {
    let file = std::env::var_os("NVML_ANSWERS").expect("the test names a file");
    loop {
        match serde_json::from_slice(&fs::read(&file).unwrap()).unwrap() {
            Answers { hangs: true, .. } => std::thread::sleep(Duration::from_millis(50)),
            answers => return answers,
        }
    }
}

/// A device's handle is one more than its index.
fn gpu(device: nvml::nvmlDevice_t) -> Result<Gpu, c_uint> {
    let index = (device as usize).checked_sub(1).ok_or(INVALID)?;
    let gpu = answers().gpus.into_iter().nth(index).ok_or(INVALID)?;
    if gpu.lost { Err(LOST) } else { Ok(gpu) }
}

fn handle(index: usize) -> nvml::nvmlDevice_t {
    std::ptr::without_provenance_mut(index + 1)
}

/// Writes an answer where the caller wants it, or gives the error.
unsafe fn put<T>(to: *mut T, answer: Result<T, c_uint>) -> c_uint {
    match answer {
        Ok(answer) => {
            unsafe { to.write(answer) };
            OK
        }
        Err(error) => error,
    }
}

unsafe fn put_text(to: *mut c_char, text: Result<String, c_uint>) -> c_uint {
    match text {
        Ok(text) => {
            unsafe {
                std::ptr::copy_nonoverlapping(text.as_ptr().cast(), to, text.len());
                to.add(text.len()).write(0);
            }
            OK
        }
        Err(error) => error,
    }
}

#[unsafe(no_mangle)]
extern "C" fn nvmlInit_v2() -> c_uint {
    OK
}

#[unsafe(no_mangle)]
extern "C" fn nvmlShutdown() -> c_uint {
    OK
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlSystemGetDriverVersion(to: *mut c_char, _: c_uint) -> c_uint {
    unsafe { put_text(to, Ok(answers().driver_version.unwrap_or_else(|| "580.95.05".to_owned()))) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetCount_v2(to: *mut c_uint) -> c_uint {
    unsafe { put(to, Ok(answers().gpus.len() as c_uint)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetHandleByIndex_v2(
    index: c_uint,
    to: *mut nvml::nvmlDevice_t,
) -> c_uint {
    let device = handle(index as usize);
    unsafe { put(to, gpu(device).map(|_| device)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetUUID(
    device: nvml::nvmlDevice_t,
    to: *mut c_char,
    _: c_uint,
) -> c_uint {
    unsafe { put_text(to, gpu(device).map(|gpu| gpu.uuid)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetMinorNumber(
    device: nvml::nvmlDevice_t,
    to: *mut c_uint,
) -> c_uint {
    let minor = |gpu: Gpu| if gpu.hides_minor { Err(NOT_SUPPORTED) } else { Ok(gpu.minor) };
    unsafe { put(to, gpu(device).and_then(minor)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetName(
    device: nvml::nvmlDevice_t,
    to: *mut c_char,
    _: c_uint,
) -> c_uint {
    let name = |gpu: Gpu| gpu.name.unwrap_or_else(|| "NVIDIA H100 80GB HBM3".to_owned());
    unsafe { put_text(to, gpu(device).map(name)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetPersistenceMode(
    device: nvml::nvmlDevice_t,
    to: *mut c_uint,
) -> c_uint {
    let mode = gpu(device).and_then(|gpu| gpu.persistence.ok_or(NOT_SUPPORTED));
    unsafe { put(to, mode.map(c_uint::from)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetGpuFabricInfoV(
    device: nvml::nvmlDevice_t,
    to: *mut nvml::nvmlGpuFabricInfo_v2_t,
) -> c_uint {
    let fabric = match gpu(device).and_then(|gpu| gpu.fabric.ok_or(NOT_SUPPORTED)) {
        Ok(fabric) => fabric,
        Err(error) => return error,
    };
    let version = unsafe { (*to).version };
    match (version >> 24, version & 0xff_ffff, fabric.health_summary) {
        (2, 36, _) => {}
        (3, 40, Some(summary)) => unsafe {
            (*to.cast::<nvml::nvmlGpuFabricInfo_v3_t>()).healthSummary = summary;
        },
        _ => return WRONG_VERSION,
    }
    let info = nvml::nvmlGpuFabricInfo_v2_t {
        version,
        clusterUuid: fabric.cluster_uuid,
        status: fabric.status,
        cliqueId: fabric.clique,
        state: fabric.state,
        healthMask: fabric.health_mask,
    };
    unsafe { put(to, Ok(info)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetPciInfo_v3(
    device: nvml::nvmlDevice_t,
    to: *mut nvml::nvmlPciInfo_t,
) -> c_uint {
    let info = gpu(device).map(|gpu| {
        let mut info: nvml::nvmlPciInfo_t = unsafe { std::mem::zeroed() };
        unsafe { put_text(info.busId.as_mut_ptr(), Ok(gpu.pci)) };
        info
    });
    unsafe { put(to, info) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetMemoryInfo_v2(
    device: nvml::nvmlDevice_t,
    to: *mut nvml::nvmlMemory_v2_t,
) -> c_uint {
    let memory = gpu(device).and_then(|gpu| {
        let (total, used) = gpu.memory_mib.ok_or(NOT_SUPPORTED)?;
        let (total, used) = (total << 20, used << 20);
        Ok(nvml::nvmlMemory_v2_t { version: 0, total, reserved: 0, free: total - used, used })
    });
    unsafe { put(to, memory) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetUtilizationRates(
    device: nvml::nvmlDevice_t,
    to: *mut nvml::nvmlUtilization_t,
) -> c_uint {
    let percent = gpu(device).and_then(|gpu| gpu.load_percent.ok_or(NOT_SUPPORTED));
    unsafe { put(to, percent.map(|gpu| nvml::nvmlUtilization_t { gpu, memory: 0 })) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetCurrentClocksThrottleReasons(
    device: nvml::nvmlDevice_t,
    to: *mut c_ulonglong,
) -> c_uint {
    unsafe { put(to, gpu(device).and_then(|gpu| gpu.clock_events.ok_or(NOT_SUPPORTED))) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetPowerUsage(
    device: nvml::nvmlDevice_t,
    milliwatts: *mut c_uint,
) -> c_uint {
    unsafe { put(milliwatts, gpu(device).map(|_| 350_400)) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetMigMode(
    device: nvml::nvmlDevice_t,
    current: *mut c_uint,
    pending: *mut c_uint,
) -> c_uint {
    let mode = gpu(device).map(|gpu| c_uint::from(gpu.mig));
    unsafe {
        put(pending, mode);
        put(current, mode)
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetTotalEccErrors(
    device: nvml::nvmlDevice_t,
    _: c_uint,
    _: c_uint,
    to: *mut c_ulonglong,
) -> c_uint {
    unsafe { put(to, gpu(device).and_then(|gpu| gpu.uncorrected_ecc.ok_or(NOT_SUPPORTED))) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetSramEccErrorStatus(
    device: nvml::nvmlDevice_t,
    to: *mut nvml::nvmlEccSramErrorStatus_t,
) -> c_uint {
    let flag = gpu(device).map(|gpu| gpu.exceeds_sram_threshold.into());
    unsafe {
        if (*to).version == 0x100_0068 {
            put(&raw mut (*to).bThresholdExceeded, flag)
        } else {
            WRONG_VERSION
        }
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetUnrepairableMemoryFlag_v1(
    device: nvml::nvmlDevice_t,
    to: *mut c_uint,
) -> c_uint {
    let flag = gpu(device).map(|gpu| gpu.is_unrepairable.into());
    unsafe { put(to, flag) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetFieldValues(
    device: nvml::nvmlDevice_t,
    count: c_int,
    values: *mut nvml::nvmlFieldValue_t,
) -> c_uint {
    let gpu = match gpu(device) {
        Ok(gpu) => gpu,
        Err(error) => return error,
    };
    for value in unsafe { std::slice::from_raw_parts_mut(values, count as usize) } {
        value.valueType = nvml::nvmlValueType_enum_NVML_VALUE_TYPE_UNSIGNED_INT;
        let answer = gpu.fields.get(&value.fieldId);
        value.nvmlReturn = if answer.is_some() { OK } else { NOT_SUPPORTED };
        value.value.uiVal = answer.copied().unwrap_or(0);
    }
    OK
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetComputeRunningProcesses_v3(
    device: nvml::nvmlDevice_t,
    count: *mut c_uint,
    to: *mut nvml::nvmlProcessInfo_t,
) -> c_uint {
    let (programs, programs_mib) = match gpu(device) {
        Ok(gpu) => (gpu.programs, gpu.programs_mib),
        Err(error) => return error,
    };
    let room = unsafe { count.read() } as usize;
    unsafe { count.write(programs.len() as c_uint) };
    if room < programs.len() {
        return TOO_SMALL;
    }
    for (at, pid) in programs.into_iter().enumerate() {
        let mut info: nvml::nvmlProcessInfo_t = unsafe { std::mem::zeroed() };
        info.pid = pid;
        info.usedGpuMemory = programs_mib.get(&pid).map_or(u64::MAX, |mib| mib << 20);
        unsafe { to.add(at).write(info) };
    }
    OK
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlEventSetCreate(to: *mut nvml::nvmlEventSet_t) -> c_uint {
    unsafe { put(to, Ok(std::ptr::without_provenance_mut(1))) }
}

#[unsafe(no_mangle)]
extern "C" fn nvmlEventSetFree(_: *mut c_void) -> c_uint {
    OK
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlDeviceGetSupportedEventTypes(
    device: nvml::nvmlDevice_t,
    to: *mut c_ulonglong,
) -> c_uint {
    let types = nvml::nvmlEventTypeXidCriticalError
        | nvml::nvmlEventTypeGpuUnavailableError
        | nvml::nvmlEventTypeGpuRecoveryAction;
    unsafe { put(to, gpu(device).map(|_| types.into())) }
}

#[unsafe(no_mangle)]
extern "C" fn nvmlDeviceRegisterEvents(
    device: nvml::nvmlDevice_t,
    types: c_ulonglong,
    _: *mut c_void,
) -> c_uint {
    SUBSCRIBED.store(types, Ordering::Relaxed);
    gpu(device).map_or_else(|error| error, |_| OK)
}

/// Returns early, as after the time limit, when the file has changed.
#[unsafe(no_mangle)]
unsafe extern "C" fn nvmlEventSetWait_v2(
    _: *mut c_void,
    to: *mut nvml::nvmlEventData_t,
    timeout_ms: c_uint,
) -> c_uint {
    let file = std::env::var_os("NVML_ANSWERS").expect("the test names a file");
    let (begun, before) = (Instant::now(), fs::read(&file).unwrap());
    loop {
        let told = TOLD.load(Ordering::Relaxed);
        let Answers { xids, events, .. } = answers();
        let xids = xids
            .into_iter()
            .map(|(index, xid)| (index, nvml::nvmlEventTypeXidCriticalError.into(), Some(xid)));
        let events =
            events.into_iter().filter(|(_, kind)| kind & SUBSCRIBED.load(Ordering::Relaxed) != 0);
        if let Some((index, kind, xid)) =
            xids.chain(events.map(|(index, kind)| (index, kind, None))).nth(told)
        {
            TOLD.store(told + 1, Ordering::Relaxed);
            let event = nvml::nvmlEventData_t {
                device: handle(index),
                eventType: kind,
                eventData: xid.unwrap_or(0),
                gpuInstanceId: 0,
                computeInstanceId: 0,
            };
            return unsafe { put(to, if xid == Some(0) { Err(LOST) } else { Ok(event) }) };
        }
        let is_late = begun.elapsed() >= Duration::from_millis(timeout_ms.into());
        if is_late || fs::read(&file).unwrap() != before {
            return TIMEOUT;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
