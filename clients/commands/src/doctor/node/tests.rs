//! Runs the checks on the files of a healthy node, with one fault at a time.

use std::fs;

use rowen_agent::{
    cause::GpuFault,
    discover::{Discovery, Gpu},
};

use super::{Machine, check};
use crate::doctor::finding::Status::{self, Failed, Warning};

const ENV: &str = "etc/rowen/agent.env";
const SHIPPED_ENV: &str = include_str!("../../../../../deploy/systemd/agent.env");
const UNIT: &str = "usr/lib/systemd/system/rowen-agent.service";
const TOKEN: &str = "rowen_join_secret";
const FILES: &[(&str, &str)] = &[
    ("sys/module/nvidia/version", "580.82.07\n"),
    ("sys/module/nvidia_peermem/version", "580.82.07\n"),
    ("sys/bus/pci/devices/0000:1b:00.0/vendor", "0x10de\n"),
    ("sys/bus/pci/devices/0000:1b:00.0/class", "0x030200\n"),
    ("sys/bus/pci/devices/0000:07:00.0/vendor", "0x10de\n"),
    ("sys/bus/pci/devices/0000:07:00.0/class", "0x068000\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/link_layer", "InfiniBand\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/state", "4: ACTIVE\n"),
    ("sys/class/infiniband/mlx5_0/ports/1/rate", "400 Gb/sec (4X NDR)\n"),
    ("sys/class/infiniband/mlx5_1/ports/1/link_layer", "InfiniBand\n"),
    ("sys/class/infiniband/mlx5_1/ports/1/state", "4: ACTIVE\n"),
    ("sys/class/infiniband/mlx5_1/ports/1/rate", "400 Gb/sec (4X NDR)\n"),
    ("sys/fs/cgroup/cgroup.controllers", "cpuset cpu io memory pids\n"),
    ("dev/infiniband/uverbs0", ""),
    ("proc/700/comm", "nv-fabricmanage\n"),
    ("proc/sys/kernel/osrelease", "6.8.0-45-generic\n"),
    ("etc/ld.so.cache", "libc.so.6\0libpmix.so.2\0"),
    ("usr/bin/apptainer", ""),
    ("usr/lib/systemd/system/systemd-logind.service", "[Service]\n"),
    (UNIT, include_str!("../../../../../deploy/systemd/rowen-agent.service")),
];

struct Node {
    machine: Machine,
    _root: tempfile::TempDir,
}

fn healthy() -> Node {
    let root = tempfile::tempdir().unwrap();
    let gpu = Gpu { model: "NVIDIA H100 80GB HBM3".into(), ..Gpu::default() };
    let mut discovery = Discovery::default();
    discovery.gpus.push(gpu);
    let machine = Machine {
        root: root.path().into(),
        discovery,
        smi: Some("0, 0x0000000000000001\n".into()),
        is_synchronized: Some(true),
    };
    let node = FILES
        .iter()
        .fold(Node { machine, _root: root }, |node, (path, text)| node.with(path, text));
    let own =
        format!("ROWEN_JOIN_TOKEN={TOKEN}\nROWEN_AGENT_FLAGS=--container-runtime apptainer\n");
    node.with(ENV, &format!("{SHIPPED_ENV}{own}"))
}

impl Node {
    fn with(self, path: &str, text: &str) -> Node {
        let path = self.machine.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        self
    }

    fn without(self, path: &str) -> Node {
        let path = self.machine.path(path);
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
        self
    }

    fn setting(self, line: &str) -> Node {
        let text = format!("{}\n{line}\n", self.machine.read(ENV));
        self.with(ENV, &text)
    }

    fn changed(mut self, change: impl FnOnce(&mut Machine)) -> Node {
        change(&mut self.machine);
        self
    }

    /// Adds a GPU that is registered in an NVLink domain.
    fn gpu_in(self, domain: &str) -> Node {
        let mut gpu = Gpu::default();
        gpu.fabric.get_or_insert_default().domain = Some(domain.into());
        self.changed(|machine| machine.discovery.gpus.push(gpu))
    }

    /// Compares all warnings and failures with their check, their status and a part of their fix.
    #[track_caller]
    fn finds(self, expected: &[(&str, Status, &str)]) -> Node {
        let report = check(&self.machine);
        let found: Vec<_> = report.findings.iter().filter(|one| one.fix.is_some()).collect();
        assert_eq!(found.len(), expected.len(), "{found:#?}");
        for (one, (name, status, fix)) in found.iter().zip(expected) {
            assert_eq!((one.check, one.status), (*name, *status), "{one:?}");
            assert!(one.fix.as_ref().unwrap().contains(fix), "{one:?}");
        }
        assert_eq!(report.passed, expected.iter().all(|(_, status, _)| *status != Failed));
        assert!(!format!("{report:?}").contains(TOKEN));
        self
    }
}

#[test]
fn a_node_with_the_shipped_files_passes() {
    healthy().finds(&[]);
}

#[test]
fn driver_faults_have_different_fixes() {
    healthy()
        .changed(|machine| machine.discovery.gpus[0].trouble = "ECC errors".into())
        .finds(&[("driver", Failed, "dmesg")])
        .changed(|machine| machine.discovery.gpus.clear())
        .finds(&[("driver", Failed, "libraries of driver 580.82.07")])
        .without("sys/module/nvidia")
        .finds(&[("driver", Failed, "modprobe nvidia")])
        .without("sys/bus/pci")
        .finds(&[("driver", Warning, "lspci")]);
    healthy()
        .with("sys/bus/pci/devices/0000:43:00.0/vendor", "0x10de")
        .with("sys/bus/pci/devices/0000:43:00.0/class", "0x030200")
        .finds(&[("driver", Failed, "dmesg")]);
}

#[test]
fn only_nvswitch_systems_need_the_fabric_manager() {
    let missing = [("fabric-manager", Failed, "nvidia-fabricmanager")];
    healthy()
        .without("proc/700")
        .finds(&missing)
        .without("sys/bus/pci/devices/0000:07:00.0")
        .finds(&[])
        .with("sys/class/infiniband/mlx5_9/device/vpd", "V1 SMDL=SW_MNG")
        .with("sys/class/infiniband/mlx5_9/ports/1/state", "2: INIT")
        .finds(&missing);
}

#[test]
fn gpus_with_the_same_fault_share_a_finding_with_its_own_fix() {
    let both = |trouble: &str, fault| {
        let gpu = Gpu { trouble: trouble.into(), fault: Some(fault), ..Gpu::default() };
        healthy().changed(|machine| machine.discovery.gpus = vec![gpu; 2])
    };
    both("not visible to CUDA: CUDA: cuInit: 999", GpuFault::CudaInit).finds(&[(
        "driver",
        Failed,
        "nvidia-uvm",
    )]);
    both("MIG mode is not supported; disable it", GpuFault::Mig).finds(&[(
        "driver",
        Failed,
        "Disable it.",
    )]);
}

#[test]
fn the_notes_of_discovery_are_findings() {
    healthy()
        .changed(|machine| {
            machine.discovery.skipped = vec!["GPU 1: device fell off the bus".into()];
            machine.discovery.library_problem = Some("only NVML detects the GPUs".into());
        })
        .finds(&[("driver", Failed, "dmesg"), ("driver", Warning, "CUDA libraries")]);
}

#[test]
fn a_gpu_that_the_agent_would_cordon_fails_one_check() {
    healthy()
        .changed(|machine| machine.discovery.gpus[0].cordon = "needs a reset".into())
        .finds(&[("driver", Failed, "reset")])
        .changed(|machine| {
            let gpu = &mut machine.discovery.gpus[0];
            gpu.cordon = "not registered".into();
            gpu.fabric.get_or_insert_default().problem = Some(gpu.cordon.clone());
        })
        .finds(&[("fabric-manager", Failed, "Completed")]);
}

#[test]
fn degraded_nvlink_bandwidth_is_a_warning() {
    healthy()
        .changed(|machine| {
            machine.discovery.gpus[0].fabric.get_or_insert_default().is_degraded = true
        })
        .finds(&[("fabric-manager", Warning, "NVLink switches")]);
}

#[test]
fn a_multi_node_domain_needs_imex_and_all_gpus() {
    healthy()
        .changed(|machine| machine.discovery.gpus[0].model = "NVIDIA GB300".into())
        .finds(&[])
        .gpu_in("a.1")
        .finds(&[("imex", Failed, "Install a driver")])
        .with("proc/devices", "195 nvidia\n234 nvidia-caps-imex-channels\n")
        .finds(&[("imex", Failed, "nodes_config.cfg")])
        .with("etc/nvidia-imex/nodes_config.cfg", "10.0.0.1\n10.0.0.2\n")
        .finds(&[("imex", Failed, "Run `systemctl")])
        .with("proc/701/comm", "nvidia-imex\n")
        .gpu_in("a.1")
        .finds(&[])
        .gpu_in("a.2")
        .finds(&[("fabric-manager", Failed, "one NVLink partition")]);
}

#[test]
fn persistence_mode_needs_no_nvidia_smi() {
    healthy()
        .changed(|machine| machine.smi = None)
        .changed(|machine| machine.discovery.gpus[0].persistence_mode = Some(false))
        .finds(&[("persistence-mode", Warning, "persistenced")]);
}

#[test]
fn the_state_of_the_clocks_comes_from_commands() {
    let smi = |text: &str| healthy().changed(|machine| machine.smi = Some(text.into()));
    smi("0, 0x0000000000000004").finds(&[]);
    smi("0, 0x0\n1, 0x0000000000000048").finds(&[("gpu-clocks", Failed, "cooling")]);
    let unknown = smi("0, [N/A]\n\n,,").finds(&[]);
    assert_eq!(super::gpus::clocks(&unknown.machine).status, Status::Skipped);
    healthy().changed(|machine| machine.is_synchronized = Some(false)).finds(&[(
        "system-clock",
        Warning,
        "chrony",
    )]);
}

#[test]
fn only_compute_ports_are_checked() {
    healthy()
        .with("sys/class/infiniband/mlx5_1/ports/1/rate", "100 Gb/sec (1X NDR)")
        .finds(&[("ports", Warning, "reseat")])
        .with("sys/class/infiniband/mlx5_1/ports/1/link_layer", "Ethernet")
        .finds(&[])
        .with("sys/class/infiniband/mlx5_1/ports/1/state", "1: DOWN")
        .finds(&[])
        .with("sys/class/infiniband/mlx5_1/ports/1/link_layer", "InfiniBand")
        .finds(&[("ports", Warning, "cable")])
        .with("sys/class/infiniband/mlx5_0/ports/1/state", "2: INIT")
        .finds(&[("ports", Failed, "subnet manager"), ("ports", Failed, "cable")])
        .without("sys/class/infiniband")
        .finds(&[("ports", Warning, "mlx5_ib")]);
    healthy()
        .with("sys/class/infiniband/mlx5_1/ports/1/state", "1: DOWN")
        .setting("ROWEN_AGENT_FLAGS=--container-runtime apptainer --ib-ports mlx5_0")
        .finds(&[]);
    healthy().without("dev/infiniband").finds(&[("ports", Failed, "ib_uverbs")]);
}

#[test]
fn dma_buf_replaces_the_peer_memory_module() {
    let missing = [("peer-memory", Warning, "nvidia-peermem")];
    healthy()
        .without("sys/module/nvidia_peermem")
        .finds(&missing)
        .with(
            "proc/driver/nvidia/version",
            "NVRM version: NVIDIA UNIX Open Kernel Module for x86_64",
        )
        .finds(&[])
        .with("proc/sys/kernel/osrelease", "5.4.0-150-generic")
        .finds(&missing);
}

#[test]
fn memlock_follows_the_unit_and_its_drop_ins() {
    healthy()
        .with("etc/systemd/system/rowen-agent.service.d/a.conf", "LimitMEMLOCK=8M:infinity")
        .finds(&[("memlock", Failed, "systemctl edit")])
        .with("run/systemd/system/rowen-agent.service.d/b.conf", "LimitMEMLOCK = infinity")
        .finds(&[]);
    healthy()
        .without(UNIT)
        .with(
            "proc/self/limits",
            "Max locked memory         8388608              unlimited            bytes",
        )
        .finds(&[("memlock", Warning, "ulimit")]);
}

#[test]
fn either_cgroup_version_needs_its_controllers() {
    let node = healthy()
        .with("sys/fs/cgroup/cgroup.controllers", "cpuset cpu io")
        .finds(&[("cgroups", Failed, "cgroup_disable")])
        .without("sys/fs/cgroup")
        .finds(&[("cgroups", Failed, "unified")]);
    ["cpu", "cpuset", "memory", "devices"]
        .iter()
        .fold(node, |node, name| node.with(&format!("sys/fs/cgroup/{name}/cgroup.procs"), ""))
        .finds(&[])
        .setting("ROWEN_AGENT_FLAGS=\"--no-cgroup \\\n --container-runtime=apptainer\"")
        .finds(&[("cgroups", Warning, "--no-cgroup")]);
}

#[test]
fn a_shared_dev_shm_needs_remove_ipc_off() {
    let private = ("agent-settings", Warning, "ROWEN_AGENT_PRIVATE_SHM=true");
    healthy()
        .setting("ROWEN_AGENT_PRIVATE_SHM=false")
        .with("etc/systemd/logind.conf", "[Login]\n#RemoveIPC=no\n")
        .finds(&[("remove-ipc", Warning, "RemoveIPC=no"), private])
        .with("usr/lib/systemd/logind.conf.d/site.conf", "[Login]\nRemoveIPC=no\n")
        .finds(&[private])
        .with("etc/systemd/logind.conf.d/site.conf", "[Login]\n")
        .finds(&[("remove-ipc", Warning, "RemoveIPC=no"), private]);
}

#[test]
fn open_mpi_needs_the_pmix_library() {
    healthy().with("etc/ld.so.cache", "libc.so.6\0").finds(&[("pmix", Warning, "libpmix2")]);
}

#[test]
fn the_container_runtime_must_be_usable() {
    healthy()
        .with("proc/sys/user/max_user_namespaces", "0")
        .finds(&[("container-runtime", Failed, "user.max_user_namespaces")])
        .setting("ROWEN_AGENT_FLAGS=--container-runtime enroot")
        .finds(&[("container-runtime", Failed, "enroot, nvidia-container-cli")])
        .setting("ROWEN_AGENT_FLAGS=--container-runtime /etc/rowen/runtime")
        .finds(&[("container-runtime", Failed, "runtime file")])
        .with("etc/rowen/runtime", "run {image} {command}")
        .finds(&[])
        .setting("ROWEN_AGENT_FLAGS=")
        .finds(&[("container-runtime", Warning, "--container-runtime apptainer")]);
}

#[test]
fn the_settings_of_an_older_node_get_recommendations() {
    healthy()
        .with(
            ENV,
            "ROWEN_TASK_USER=root\nROWEN_AGENT_FLAGS=--private-shm --container-runtime apptainer",
        )
        .finds(&[
            ("agent-settings", Warning, "CPUSETS=true"),
            ("agent-settings", Warning, "TASK_USER"),
        ])
        .without(ENV)
        .finds(&[
            ("container-runtime", Warning, ""),
            ("agent-settings", Warning, "/usr/share/rowen/agent.env"),
        ]);
}

#[test]
fn apparmor_needs_a_profile_for_the_runtime() {
    let profile = include_str!("../../../../../deploy/apparmor/rowen-unshare");
    ["usr/bin/podman", "usr/bin/crun", "usr/bin/unshare"]
        .iter()
        .fold(healthy(), |node, program| node.with(program, ""))
        .with("proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1")
        .finds(&[("container-runtime", Failed, "profile of apptainer")])
        .with("etc/apparmor.d/a", "profile apptainer /bin/starter\n flags=(unconfined) { userns, }")
        .finds(&[])
        .setting("ROWEN_AGENT_FLAGS=--container-runtime podman")
        .finds(&[("container-runtime", Failed, "rowen-unshare")])
        .with("etc/apparmor.d/rowen-unshare", profile)
        .finds(&[]);
}

#[test]
fn efa_is_not_taken_for_a_missing_driver() {
    healthy()
        .without("sys/class/infiniband")
        .with("sys/class/infiniband/rdmap16s27/device/uevent", "DRIVER=efa\nPCI_CLASS=20000\n")
        .finds(&[]);
}

#[test]
fn gateways_that_will_refuse_plain_http_are_named() {
    let unit = |flags: &str| {
        let running = "/usr/bin/rowen\0gateway\0--listen\x000.0.0.0:80\0";
        healthy()
            .with("etc/rowen/gateway.env", &format!("ROWEN_GATEWAY_FLAGS={flags}\n"))
            .with("proc/800/cmdline", running)
            .with("proc/800/cgroup", "0::/system.slice/rowen-gateway.service\n")
    };
    unit("--listen 0.0.0.0:80").finds(&[("new-defaults", Failed, "gateway.env")]);
    unit("--listen=[::]:80").finds(&[("new-defaults", Failed, "gateway.env")]);
    unit("--listen 0.0.0.0:80 \\\n --https-cert a --https-key b").finds(&[]);
    unit("--listen 127.0.0.1:80 --metrics-listen 0.0.0.0:90").finds(&[]);
    unit("--listen 0.0.0.0:80 --allow-http").finds(&[]).without("proc/800/cgroup").finds(&[(
        "new-defaults",
        Failed,
        "process 800",
    )]);
}

#[test]
fn only_a_build_without_the_repositorys_settings_is_reported() {
    assert!(super::system::slow_start(true).is_some());
    let is_disabled = option_env!("AWS_LC_SYS_NO_JITTER_ENTROPY") == Some("1");
    assert!(!is_disabled || aws_lc_rs::try_fips_cpu_jitter_entropy().is_err());
}
