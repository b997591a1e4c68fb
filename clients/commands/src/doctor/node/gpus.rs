//! Checks the NVIDIA driver and the services that GPUs depend on.

use rowen_agent::discover::Gpu;
use rowen_views::words::count;

use super::machine::Machine;
use crate::doctor::finding::{Check, Finding};

const NVIDIA: &str = "0x10de";
/// The PCI classes of VGA controllers and 3D controllers.
const GPU_CLASSES: [&str; 2] = ["0x0300", "0x0302"];
/// NVSwitches up to the H200 generation appear as bridges of this PCI class.
const NVSWITCH_CLASS: &str = "0x0680";
/// The GPUs whose NVLink domain spans several nodes.
const MULTI_NODE_MODELS: [&str; 2] = ["GB200", "GB300"];
const IMEX_NODES: &str = "/etc/nvidia-imex/nodes_config.cfg";
/// NVML's clock event reasons for hardware slowdown, two kinds of thermal slowdown, and the power brake.
const SLOWDOWNS: u64 = 0x08 | 0x20 | 0x40 | 0x80;
const NO_SMI: &str = "nvidia-smi reports nothing";

pub(super) fn driver(machine: &Machine) -> Vec<Finding> {
    let check = Check("driver");
    let (on_bus, gpus) = (pci_devices(machine, &GPU_CLASSES), &machine.discovery.gpus);
    let version = driver_version(machine);
    if gpus.is_empty() {
        let why = machine.discovery.note.as_deref().unwrap_or("no GPU");
        return vec![match version {
            Some(version) => check.failed(
                format!("driver {version} is loaded, but the agent would report {why}"),
                format!("Install the NVML and CUDA libraries of driver {version}. If you have just upgraded the driver, reboot."),
            ),
            None if on_bus > 0 => check.failed(
                format!("the PCI bus has {}, but the NVIDIA driver is not loaded", count(on_bus as u64, "GPU")),
                "Install the NVIDIA driver for the running kernel, and run `modprobe nvidia`.",
            ),
            None => check.warning(
                "this machine has no NVIDIA GPU",
                "Unless this is a CPU node, check that `lspci -d 10de:` lists the GPUs.",
            ),
        }];
    }
    let fix = "Look for NVRM and Xid messages in `dmesg`, and reset the GPU or reboot.";
    let troubled = gpus.iter().filter(|gpu| !gpu.trouble.is_empty());
    let mut problems: Vec<Finding> = troubled
        .map(|gpu| check.failed(format!("GPU {}: {}", gpu.ordinal, gpu.trouble), fix))
        .collect();
    // `fabric_manager` reports the GPUs that are cordoned for their fabric.
    let cordoned = gpus.iter().filter(|gpu| !gpu.cordon.is_empty() && fabric_problem(gpu).is_none());
    problems.extend(
        cordoned.map(|gpu| check.failed(format!("GPU {}: {}", gpu.ordinal, gpu.cordon), fix)),
    );
    if gpus.len() < on_bus {
        let message =
            format!("the driver lists {} of the {on_bus} GPUs on the PCI bus", gpus.len());
        problems.push(check.failed(message, fix));
    }
    let version = version.map(|version| format!(", driver {version}")).unwrap_or_default();
    check.or_ok(problems, format!("{} x {}{version}", gpus.len(), gpus[0].model))
}

pub(super) fn fabric_manager(machine: &Machine) -> Finding {
    let check = Check("fabric-manager");
    // From the B200 on, the switches are managed through an InfiniBand adapter instead of the PCI bus.
    let has_switches = pci_devices(machine, &[NVSWITCH_CLASS]) > 0
        || machine
            .list("sys/class/infiniband")
            .iter()
            .any(|name| manages_nvswitches(machine, name));
    let gpus = &machine.discovery.gpus;
    if has_switches && !machine.is_running("nv-fabricmanager") {
        check.failed(
            "nv-fabricmanager is not running, so CUDA cannot start on this NVSwitch system",
            "Install the fabric manager of exactly the driver's version, and run `systemctl enable --now nvidia-fabricmanager`.",
        )
    } else if let Some(problem) = gpus.iter().find_map(fabric_problem) {
        let affected = gpus.iter().filter(|gpu| fabric_problem(gpu).is_some());
        let ordinals: Vec<String> = affected.map(|gpu| gpu.ordinal.to_string()).collect();
        check.failed(
            format!("GPU {}: {problem}", ordinals.join(", ")),
            "Read the log of the fabric manager, which runs on the switch trays of an NVL72 rack. `nvidia-smi -q` must show the fabric state Completed.",
        )
    } else if gpus.iter().any(|gpu| gpu.fabric.is_some()) {
        check.ok("all GPUs are registered with the NVLink fabric")
    } else if has_switches {
        check.ok("nv-fabricmanager is running")
    } else {
        check.skipped("this machine has no NVSwitch")
    }
}

fn fabric_problem(gpu: &Gpu) -> Option<&str> {
    gpu.fabric.as_ref()?.problem.as_deref()
}

fn manages_nvswitches(machine: &Machine, adapter: &str) -> bool {
    machine.read(&format!("sys/class/infiniband/{adapter}/device/vpd")).contains("SW_MNG")
}

pub(super) fn imex(machine: &Machine) -> Finding {
    let check = Check("imex");
    // An unregistered GPU reports no domain.
    let is_multi_node = |gpu: &Gpu| {
        gpu.fabric.as_ref().is_some_and(|fabric| fabric.domain.is_some())
            || MULTI_NODE_MODELS.iter().any(|name| gpu.model.contains(name))
    };
    if !machine.discovery.gpus.iter().any(is_multi_node) {
        return check.skipped("this machine has no multi-node NVLink");
    }
    let nodes = machine.read(IMEX_NODES);
    if !machine.read("proc/devices").contains("nvidia-caps-imex-channels") {
        check.failed(
            "the driver provides no IMEX channels",
            "Install a driver that supports multi-node NVLink, and reboot.",
        )
    } else if machine.is_running("nvidia-imex") {
        check.ok("nvidia-imex is running")
    } else if nodes.is_empty() {
        check.failed(
            "nvidia-imex is not configured, so NCCL cannot use NVLink between nodes",
            format!("List the addresses of the rack's nodes in {IMEX_NODES}, and run `systemctl enable --now nvidia-imex`."),
        )
    } else {
        check.failed(
            "nvidia-imex is not running, so NCCL cannot use NVLink between nodes",
            "Run `systemctl enable --now nvidia-imex`.",
        )
    }
}

pub(super) fn persistence_mode(machine: &Machine) -> Finding {
    let check = Check("persistence-mode");
    match select_gpus(machine, 1, |mode| ["Enabled", "Disabled"].contains(&mode).then_some(mode == "Disabled")) {
        None => check.skipped(NO_SMI),
        Some(off) if off.is_empty() => check.ok("enabled on all GPUs"),
        Some(off) => check.warning(
            format!("disabled on GPU {}, so CUDA programs start slowly", off.join(", ")),
            "Run `systemctl enable --now nvidia-persistenced`, and remove --no-persistence-mode from its unit.",
        ),
    }
}

pub(super) fn clocks(machine: &Machine) -> Finding {
    let check = Check("gpu-clocks");
    let is_slowed =
        |mask: &str| Some(u64::from_str_radix(mask.strip_prefix("0x")?, 16).ok()? & SLOWDOWNS != 0);
    match select_gpus(machine, 2, is_slowed) {
        None => check.skipped(NO_SMI),
        Some(slowed) if slowed.is_empty() => check.ok("no GPU is throttled"),
        Some(slowed) => check.failed(
            format!("GPU {} is throttled to protect the hardware", slowed.join(", ")),
            "Run `nvidia-smi -q -d PERFORMANCE` for the cause, and check the cooling and the power supplies.",
        ),
    }
}

/// The indexes of the GPUs whose value in a column of `nvidia-smi` matches. Returns `None` if no GPU has a value that
/// `matches` understands.
fn select_gpus(
    machine: &Machine,
    column: usize,
    matches: impl Fn(&str) -> Option<bool>,
) -> Option<Vec<&str>> {
    let mut selected = None;
    for line in machine.smi.as_deref()?.lines() {
        let cells: Vec<&str> = line.split(',').map(str::trim).collect();
        if let Some(is_match) = cells.get(column).and_then(|cell| matches(cell)) {
            selected.get_or_insert_with(Vec::new).extend(is_match.then_some(cells[0]));
        }
    }
    selected
}

fn driver_version(machine: &Machine) -> Option<String> {
    machine.try_read("sys/module/nvidia/version").ok()
}

fn pci_devices(machine: &Machine, classes: &[&str]) -> usize {
    let is_match = |address: &&String| {
        let read = |file: &str| machine.read(&format!("sys/bus/pci/devices/{address}/{file}"));
        read("vendor") == NVIDIA && classes.iter().any(|class| read("class").starts_with(class))
    };
    machine.list("sys/bus/pci/devices").iter().filter(is_match).count()
}
