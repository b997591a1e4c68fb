//! Checks the InfiniBand and RoCE ports, and whether their adapters can reach GPU memory.

use rowen_agent::links::{PortInfo, Ports, survey};
use rowen_views::words::count;

use super::{machine::Machine, settings::Settings};
use crate::doctor::finding::{Check, Finding};

/// The first kernel whose RDMA drivers accept DMA-BUF memory.
const DMA_BUF_KERNEL: (u32, u32) = (5, 12);

/// The ports that the agent would monitor as compute ports.
pub(super) fn compute_ports(machine: &Machine, settings: &Settings) -> Vec<PortInfo> {
    let selected = settings.flag("--ib-ports").and_then(|list| list.parse().ok());
    let mut ports = survey(&machine.path("sys"), &selected.unwrap_or(Ports::Auto));
    ports.retain(|port| port.is_compute);
    ports
}

pub(super) fn ports(machine: &Machine, ports: &[PortInfo]) -> Vec<Finding> {
    let check = Check("ports");
    let is_efa = |device: &String| {
        let uevent = machine.read(&format!("sys/class/infiniband/{device}/device/uevent"));
        uevent.lines().any(|line| line == "DRIVER=efa")
    };
    if ports.is_empty() && machine.list("sys/class/infiniband").iter().any(is_efa) {
        return vec![
            check.skipped("EFA adapters are not checked; NCCL needs aws-ofi-nccl to use them"),
        ];
    }
    if ports.is_empty() {
        return vec![check.warning(
            "this machine has no InfiniBand or RoCE port, so NCCL uses TCP between nodes",
            "If it has RDMA adapters, install their driver and run `modprobe mlx5_ib`.",
        )];
    }
    let active = ports.iter().filter(|port| port.outage.is_none()).count();
    // Spare ports are often left without a cable, so a port that is down is only a warning while others work.
    let report = if active == 0 { Check::failed } else { Check::warning };
    let best = ports.iter().filter_map(|port| port.rate_mbps).max().unwrap_or(0);
    let problem = |port: &PortInfo| {
        if let Some(outage) = &port.outage {
            let fix = if ["is INIT", "is ARMED"].iter().any(|state| outage.starts_with(state)) {
                "Start a subnet manager on the port's fabric, and check it with `sminfo`."
            } else {
                "Unless the port is unused, check its cable and its switch port with `mlxlink`."
            };
            return Some(report(check, format!("{} {outage}", port.name), fix));
        }
        let rate = port.rate_mbps.filter(|rate| *rate < best)?;
        let [rate, best] = [rate, best].map(|mbps| f64::from(mbps) / 1e3);
        Some(check.warning(
            format!("{} runs at {rate} Gb/s, and other compute ports at {best} Gb/s", port.name),
            "Unless the port is on a slower network, reseat or replace its cable.",
        ))
    };
    let mut problems: Vec<Finding> = ports.iter().filter_map(problem).collect();
    if !machine.list("dev/infiniband").iter().any(|file| file.starts_with("uverbs")) {
        let message = "/dev/infiniband has no uverbs device, so tasks cannot use RDMA";
        problems.push(check.failed(message, "Install rdma-core, and run `modprobe ib_uverbs`."));
    }
    check.or_ok(problems, format!("{} active", count(active as u64, "compute port")))
}

pub(super) fn peer_memory(machine: &Machine, ports: &[PortInfo]) -> Finding {
    let check = Check("peer-memory");
    if machine.discovery.gpus.is_empty() || ports.is_empty() {
        return check.skipped("this machine lacks GPUs, or InfiniBand and RoCE ports");
    }
    let modules = ["nvidia_peermem", "nv_peer_mem"];
    if let Some(module) = modules.iter().find(|name| machine.exists(&format!("sys/module/{name}")))
    {
        return check.ok(format!("{module} is loaded"));
    }
    let release = machine.read("proc/sys/kernel/osrelease");
    let mut numbers = release.split(['.', '-']).map(|number| number.parse().unwrap_or(0));
    let kernel = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    let is_open = machine.read("proc/driver/nvidia/version").contains("Open Kernel Module");
    if is_open && kernel >= DMA_BUF_KERNEL {
        return check.ok("the open driver and this kernel support DMA-BUF");
    }
    check.warning(
        "GPUDirect RDMA is unavailable, so NCCL copies data through host memory",
        "Run `modprobe nvidia-peermem` and add it to /etc/modules-load.d, or use the open driver with Linux 5.12 or later.",
    )
}
