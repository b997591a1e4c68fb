//! Lists GPUs through the CUDA driver.
//!
//! This module contains the unsafe calls into libcuda, which is loaded at run time. It never creates a CUDA context,
//! because that would allocate memory on every GPU. Only the `probe-gpus` process calls this module.

use cudarc::driver::{result, sys};

use super::gpu::{Gpu, bus_id, ordered};

/// Why CUDA lists no GPUs.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// This is not a fault, because tasks can bring their own libcuda.
    #[error("libcuda is not installed")]
    Missing,
    #[error("CUDA: cuInit: {0:?}")]
    Init(sys::CUresult),
    #[error("CUDA: {0}: {1:?}")]
    Query(&'static str, sys::CUresult),
}

/// Lists the GPUs, or returns the reason why CUDA is unavailable.
pub(super) fn look() -> Result<Vec<Gpu>, Error> {
    // SAFETY: only tries to load the library.
    #[expect(unsafe_code, reason = "the driver's own interface")]
    let present = unsafe { sys::is_culib_present() };
    if !present {
        return Err(Error::Missing);
    }
    let failed = |what| move |error: result::DriverError| Error::Query(what, error.0);
    result::init().map_err(|error| match error.0 {
        // cudarc also loads the toolkit's `libcuda.so`, which is only for linking. Programs never load it.
        sys::CUresult::CUDA_ERROR_STUB_LIBRARY => Error::Missing,
        code => Error::Init(code),
    })?;
    let count = result::device::get_count().map_err(failed("cuDeviceGetCount"))?;
    let mut gpus = Vec::new();
    for index in 0..count {
        let device = result::device::get(index).map_err(failed("cuDeviceGet"))?;
        gpus.push((describe(device).map_err(failed("describing a GPU"))?, device));
    }
    let links: Vec<Vec<String>> = gpus
        .iter()
        .map(|(_, device)| {
            let linked =
                gpus.iter().filter(|(_, other)| other != device && linked(*device, *other));
            linked.map(|(gpu, _)| gpu.pci_bus_id.clone()).collect()
        })
        .collect();
    Ok(ordered(gpus.into_iter().map(|(gpu, _)| gpu).zip(links).collect()))
}

fn describe(device: sys::CUdevice) -> Result<Gpu, result::DriverError> {
    let uuid = result::device::get_uuid(device)?;
    // SAFETY: `device` came from cuDeviceGet.
    #[expect(unsafe_code, reason = "the driver's own interface")]
    let bytes = unsafe { result::device::total_mem(device)? };
    Ok(Gpu {
        // C's `char` is signed on x86-64, and unsigned on Arm.
        uuid: format!("GPU-{}", format_uuid(uuid.bytes.map(|byte| byte.to_ne_bytes()[0]))),
        model: result::device::get_name(device)?,
        memory_mib: bytes as u64 >> 20,
        pci_bus_id: pci(device)?,
        ..Gpu::default()
    })
}

fn pci(device: sys::CUdevice) -> Result<String, result::DriverError> {
    let mut text = [0_u8; 32];
    let length = 32;
    // SAFETY: `length` is the size of the buffer.
    #[expect(unsafe_code, reason = "the driver's own interface")]
    unsafe {
        sys::cuDeviceGetPCIBusId(text.as_mut_ptr().cast(), length, device).result()?;
    }
    let end = text.iter().position(|byte| *byte == 0).unwrap_or(text.len());
    Ok(bus_id(&String::from_utf8_lossy(&text[..end])))
}

/// Peer access with native atomics means NVLink (PCIe peers have none).
fn linked(from: sys::CUdevice, to: sys::CUdevice) -> bool {
    let attribute = sys::CUdevice_P2PAttribute::CU_DEVICE_P2P_ATTRIBUTE_NATIVE_ATOMIC_SUPPORTED;
    let mut value = 0;
    // SAFETY: both came from cuDeviceGet, `value` outlives the call.
    #[expect(unsafe_code, reason = "the driver's own interface")]
    let asked = unsafe { sys::cuDeviceGetP2PAttribute(&mut value, attribute, from, to) };
    asked.result().is_ok() && value != 0
}

/// Formats a UUID as NVIDIA's tools do.
pub(super) fn format_uuid(bytes: [u8; 16]) -> String {
    let hex = hex::encode(bytes);
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uuids_are_formatted_as_in_nvml() {
        let bytes = std::array::from_fn(|at| u8::try_from(at * 16 + at).unwrap());
        assert_eq!(format_uuid(bytes), "00112233-4455-6677-8899-aabbccddeeff");
    }
}
