//! The `probe-gpus` process, which queries CUDA and NVML for the agent and prints the results as JSON.

use std::{fs, io::Write, path::PathBuf, process::ExitCode};

use super::{
    cuda,
    gpu::{Discovery, Gpu},
    nvml,
    xid::Catalogue,
    xid_faults::XidFaults,
};
use crate::{cause::GpuFault, clock, json_file, released::UNSEEN};

/// The interval at which the monitor polls the GPUs if there is no event.
const LOOK_MS: u32 = 30_000;
/// Names the file in which the monitor keeps the XID faults of this boot, because the driver reports each XID only once.
pub(super) const XID_FAULTS: &str = "ROWEN_XID_FAULTS";

/// Runs `probe-gpus`, which prints a [`Discovery`]. `probe-gpus usage` prints the usage of each GPU. `probe-gpus watch
/// [XID_CATALOG]` prints a line with the state of all GPUs after each poll, until its reader exits. Each line of its
/// input causes a poll.
pub fn probe_main() -> ExitCode {
    let json = match std::env::args().nth(2).as_deref() {
        Some("watch") => return watch(),
        Some("list") => return super::listing::print(),
        Some("usage") => match nvml::usage() {
            Ok(usage) => serde_json::to_vec(&usage),
            Err(error) => {
                let _ = writeln!(std::io::stderr(), "NVML: {error}");
                return ExitCode::FAILURE;
            }
        },
        _ => {
            let mut skipped = Vec::new();
            let by_nvml = nvml::look(&mut skipped);
            let driver_version = by_nvml.as_ref().ok().and_then(|one| one.driver_version.clone());
            let found = merge(by_nvml.map(|found| found.gpus), cuda::look());
            let notes = skipped.iter().map(|gpu| format!("skipping {gpu}"));
            let notes: Vec<String> = notes.chain(found.note).collect();
            let note = (!notes.is_empty()).then(|| notes.join("; "));
            serde_json::to_vec(&Discovery { note, skipped, driver_version, ..found })
        }
    };
    let written =
        json.map_err(std::io::Error::from).and_then(|json| std::io::stdout().write_all(&json));
    if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn watch() -> ExitCode {
    // The agent has already validated the file.
    let named = std::env::args_os().nth(3).and_then(|file| {
        rowen_text::read_from(&mut fs::File::open(file).ok()?, u64::from(u32::MAX)).ok()
    });
    let catalogue = named.and_then(|text| Catalogue::parse(&text).ok()).unwrap_or_default();
    let mut xids = XidFaults::new(catalogue);
    let file = std::env::var_os(XID_FAULTS).map(PathBuf::from);
    let boot = clock::boot_id().unwrap_or_default();
    if let Some(Ok((of_boot, faults))) = file.as_deref().map(json_file::read::<(String, _)>)
        && of_boot == boot
    {
        xids.faults = faults;
    }
    let ended = nvml::watch(|event, gpus| {
        let (now_ms, before) = (clock::boottime_ms(), xids.faults.clone());
        let seen = xids.judge(event, gpus, now_ms);
        if let Some(file) = file.as_deref().filter(|_| xids.faults != before) {
            // A full disk must not hide the fault from this agent.
            let _ = json_file::write(file, &(&boot, &xids.faults));
        }
        let line = serde_json::to_string(&seen).expect("strings always serialize");
        writeln!(std::io::stdout(), "{line}").ok()?;
        Some(xids.next_poll_ms(now_ms).and_then(|ms| ms.try_into().ok()).unwrap_or(LOOK_MS))
    });
    if ended.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// NVML reports the health and the links of the GPUs, and CUDA reports which of them tasks can use.
fn merge(nvml: Result<Vec<Gpu>, String>, cuda: Result<Vec<Gpu>, cuda::Error>) -> Discovery {
    let one_library = |gpus, problem: String| Discovery {
        gpus,
        note: Some(problem.clone()),
        library_problem: Some(problem),
        ..Discovery::default()
    };
    let (gpus, note) = match (nvml, cuda) {
        (Err(nvml), Err(cuda)) => (Vec::new(), Some(format!("no GPU: {nvml}; {cuda}"))),
        (Ok(gpus), Err(cuda @ cuda::Error::Missing)) => {
            return one_library(gpus, format!("only NVML detects the GPUs: {cuda}"));
        }
        (Ok(gpus), Err(cuda)) if gpus.iter().all(|gpu| gpu.fault.is_some()) => {
            return one_library(gpus, cuda.to_string());
        }
        // No program could use a GPU, for example because the NVLink switches are not set up yet.
        (Ok(mut gpus), Err(cuda)) => {
            let is_init = matches!(cuda, cuda::Error::Init(_));
            for gpu in gpus.iter_mut().filter(|gpu| gpu.fault.is_none()) {
                gpu.fault = Some(if is_init { GpuFault::CudaInit } else { GpuFault::Unseen });
                gpu.trouble = format!("{UNSEEN}: {cuda}");
            }
            (gpus, Some(cuda.to_string()))
        }
        (Err(nvml), Ok(gpus)) => {
            let problem = format!("only CUDA detects the GPUs, so their health is unknown: {nvml}");
            return one_library(gpus, problem);
        }
        (Ok(mut gpus), Ok(usable)) => {
            // If a GPU is in MIG mode, CUDA lists only one instance of that GPU.
            let lists_all = gpus.iter().all(|gpu| gpu.fault != Some(GpuFault::Mig));
            for gpu in &mut gpus {
                let seen = usable.iter().find(|other| other.uuid.eq_ignore_ascii_case(&gpu.uuid));
                match seen {
                    Some(seen) if gpu.memory_mib == 0 => gpu.memory_mib = seen.memory_mib,
                    None if lists_all && gpu.fault.is_none() => {
                        gpu.fault = Some(GpuFault::Unseen);
                        gpu.trouble = UNSEEN.to_string();
                    }
                    _ => {}
                }
            }
            let note = gpus.is_empty().then(|| "no GPU: the driver lists none".to_string());
            (gpus, note)
        }
    };
    Discovery { gpus, note, ..Discovery::default() }
}

#[cfg(test)]
mod tests {
    use super::{super::gpu::wire, *};

    fn gpu(uuid: &str) -> Gpu {
        Gpu { uuid: uuid.to_string(), ..Gpu::default() }
    }

    #[test]
    fn what_nvml_does_not_tell_cuda_does() {
        let usable = Gpu { memory_mib: 122_000, ..gpu("GPU-aa") };
        let found = merge(Ok(vec![gpu("GPU-aa")]), Ok(vec![usable]));
        assert_eq!(found.gpus[0].memory_mib, 122_000);
    }

    #[test]
    fn a_gpu_in_mig_mode_leaves_the_others_in_service() {
        let parted = Gpu { fault: Some(GpuFault::Mig), ..gpu("GPU-aa") };
        let found = merge(Ok(vec![parted, gpu("GPU-bb")]), Ok(vec![gpu("MIG-cc")]));
        assert_eq!([found.gpus[0].fault, found.gpus[1].fault], [Some(GpuFault::Mig), None]);
    }

    #[test]
    fn no_library_is_no_gpu_with_both_reasons() {
        let found = merge(Err("no NVML".to_string()), Err(cuda::Error::Missing));
        assert_eq!(found.gpus, []);
        assert_eq!(found.note.unwrap(), "no GPU: no NVML; libcuda is not installed");
    }

    #[test]
    fn a_gpu_that_cuda_does_not_see_is_in_trouble() {
        let found = merge(Ok(vec![gpu("GPU-aa"), gpu("GPU-bb")]), Ok(vec![gpu("gpu-AA")]));
        let trouble: Vec<_> = found.gpus.iter().map(|gpu| gpu.trouble.as_str()).collect();
        assert_eq!(trouble, ["", "not visible to CUDA"]);
        assert!(found.gpus[1].is_unseen());
        assert!(!wire(found.gpus[1].clone()).healthy);
    }

    #[test]
    fn a_failure_of_cuda_is_either_a_fault_or_a_library_problem() {
        let check = |before, error, expect| {
            let found = merge(Ok(vec![Gpu { fault: before, ..gpu("GPU-aa") }]), Err(error));
            assert_eq!((found.gpus[0].fault, found.library_problem.is_some()), expect);
        };
        let code = cudarc::driver::sys::CUresult::CUDA_ERROR_UNKNOWN;
        check(None, cuda::Error::Missing, (None, true));
        check(None, cuda::Error::Init(code), (Some(GpuFault::CudaInit), false));
        check(None, cuda::Error::Query("cuDeviceGet", code), (Some(GpuFault::Unseen), false));
        check(Some(GpuFault::Mig), cuda::Error::Init(code), (Some(GpuFault::Mig), true));
    }
}
