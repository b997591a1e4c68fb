//! Reads the two flags with which the driver declares a GPU's memory beyond repair. They survive a reset.

#![expect(unsafe_code, reason = "nvml-wrapper lacks these calls")]

use nix::libc;
use nvml_wrapper::Device;
use nvml_wrapper_sys::bindings::{nvmlDevice_t, nvmlEccSramErrorStatus_v1_t as SramStatus};

/// Why the GPU must be replaced, if it must. Older drivers and GPUs have neither flag.
pub(super) fn failure(device: &Device<'_>) -> Option<&'static str> {
    match (exceeds_sram_threshold(device), is_unrepairable(device)) {
        (true, _) => Some("too many uncorrectable SRAM errors; replace the GPU"),
        (_, true) => Some("the memory cannot be repaired; replace the GPU"),
        _ => None,
    }
}

/// The first field of NVML's structures.
fn version_1<T>() -> u32 {
    1 << 24 | size_of::<T>() as u32
}

fn exceeds_sram_threshold(device: &Device<'_>) -> bool {
    let Ok(get) = &device.nvml().lib().nvmlDeviceGetSramEccErrorStatus else { return false };
    // SAFETY: The structure is plain data, and the handle is valid while `device` exists.
    unsafe {
        let mut status = SramStatus { version: version_1::<SramStatus>(), ..std::mem::zeroed() };
        get(device.handle(), &mut status) == 0 && status.bThresholdExceeded != 0
    }
}

fn is_unrepairable(device: &Device<'_>) -> bool {
    /// In nvml.h, the structure has only the flag. In NVIDIA's Python bindings, a version precedes it.
    type Status = [u32; 2];
    type Get = unsafe extern "C" fn(nvmlDevice_t, *mut Status) -> u32;
    // SAFETY: The library stays loaded while `device` exists, and the buffer suffices for both layouts.
    unsafe {
        let library =
            libc::dlopen(c"libnvidia-ml.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD);
        let symbol = libc::dlsym(library, c"nvmlDeviceGetUnrepairableMemoryFlag_v1".as_ptr());
        let get = std::mem::transmute::<*mut libc::c_void, Option<Get>>(symbol);
        let mut status = [version_1::<Status>(), 0];
        get.is_some_and(|get| get(device.handle(), &mut status) == 0) && status.contains(&1)
    }
}
