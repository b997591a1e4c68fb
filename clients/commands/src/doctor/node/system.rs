//! Checks the settings of the kernel and of systemd that tasks depend on, the container runtime, and the build.

use rowen_agent::container::Runtime;

use super::{
    machine::{Machine, assigned, is_true},
    settings::{CPUSETS, FILE, PRIVATE_SHM, Settings},
};
use crate::doctor::finding::{Check, Finding};

/// The programs that each built-in container runtime needs.
const RUNTIMES: [(&str, &[&str]); 3] = [
    ("enroot", &["enroot", "nvidia-container-cli"]),
    ("apptainer", &["apptainer"]),
    ("podman", &["podman", "crun", "unshare"]),
];

/// A build without the repository's Cargo settings measures CPU jitter to seed its first TLS handshake.
pub(super) fn slow_start(uses_cpu_jitter: bool) -> Option<Finding> {
    uses_cpu_jitter.then(|| {
        Check("build").warning(
            "this binary seeds random numbers from CPU jitter, which delays every command that uses TLS",
            "Install it again with `AWS_LC_SYS_NO_JITTER_ENTROPY=1 cargo install --locked --force --git URL rowen`.",
        )
    })
}

/// Tasks inherit the agent's limit. Without the unit, the agent is assumed to start from a shell like this one.
pub(super) fn memlock(machine: &Machine) -> Finding {
    let check = Check("memlock");
    let too_low = "so RDMA cannot register NCCL's buffers";
    let unit = machine.systemd_file("system/rowen-agent.service");
    if !unit.is_empty() {
        let limit = assigned(&unit, "LimitMEMLOCK").unwrap_or_default();
        if limit.split(':').all(|part| part == "infinity") {
            return check.ok("unlimited in rowen-agent.service");
        }
        return check.failed(
            format!("rowen-agent.service limits locked memory, {too_low}"),
            "Set LimitMEMLOCK=infinity with `systemctl edit rowen-agent`, and restart the agent.",
        );
    }
    let limits = machine.read("proc/self/limits");
    let line = limits.lines().find_map(|line| line.strip_prefix("Max locked memory"));
    match line.and_then(|line| line.split_whitespace().next()) {
        None => check.skipped("cannot read /proc/self/limits"),
        Some("unlimited") => check.ok("unlimited in this shell"),
        Some(bytes) => check.warning(
            format!("an agent in this shell could lock only {bytes} bytes, {too_low}"),
            "Start the agent with its systemd unit, or after `ulimit -l unlimited`.",
        ),
    }
}

pub(super) fn cgroups(machine: &Machine, settings: &Settings) -> Finding {
    let check = Check("cgroups");
    if settings.flag("--no-cgroup").is_some() {
        let fix = format!("Remove --no-cgroup from {FILE}.");
        return check.warning("the agent does not enforce CPU and memory limits", fix);
    }
    let unified = machine.try_read("sys/fs/cgroup/cgroup.controllers").ok();
    let is_available = |name: &str| match &unified {
        // Version 2 controls devices through eBPF, and has no controller of that name.
        Some(list) => name == "devices" || list.split(' ').any(|one| one == name),
        None => machine.exists(&format!("sys/fs/cgroup/{name}/cgroup.procs")),
    };
    let missing: Vec<&str> = ["cpu", "cpuset", "memory", "devices"]
        .into_iter()
        .filter(|name| !is_available(name))
        .collect();
    let version = if unified.is_some() { 2 } else { 1 };
    if missing.is_empty() {
        return check.ok(format!("version {version}, with all necessary controllers"));
    }
    let is_unused = missing == ["cpuset"] && !settings.is_on(&CPUSETS);
    let report = if is_unused { Check::warning } else { Check::failed };
    report(
        check,
        format!("version {version} lacks these controllers: {}", missing.join(", ")),
        "Boot with systemd.unified_cgroup_hierarchy=1, and without cgroup_disable.",
    )
}

pub(super) fn remove_ipc(machine: &Machine, settings: &Settings) -> Finding {
    let check = Check("remove-ipc");
    let value = assigned(&machine.systemd_file("logind.conf"), "RemoveIPC");
    // logind starts on demand, so it need not be running yet.
    if machine.systemd_file("system/systemd-logind.service").is_empty() {
        check.skipped("systemd-logind is not installed")
    } else if value.is_some_and(|value| !value.is_empty() && !is_true(&value)) {
        check.ok("logind keeps shared memory after a logout")
    } else if settings.is_on(&PRIVATE_SHM) {
        check.ok("each job has its own /dev/shm, which logind does not clean")
    } else {
        check.warning(
            "logind may delete the /dev/shm files of a running job when its user logs out",
            "Set RemoveIPC=no in /etc/systemd/logind.conf, and run `systemctl restart systemd-logind`.",
        )
    }
}

pub(super) fn clock(machine: &Machine) -> Finding {
    let check = Check("system-clock");
    match machine.is_synchronized {
        None => check.skipped("timedatectl reports nothing"),
        Some(true) => check.ok("synchronized"),
        Some(false) => check.warning(
            "not synchronized, so valid certificates may be rejected",
            "Install chrony, or run `timedatectl set-ntp true`.",
        ),
    }
}

pub(super) fn pmix(machine: &Machine) -> Finding {
    let check = Check("pmix");
    if machine.read("etc/ld.so.cache").contains("libpmix.so.2\0") {
        return check.ok("libpmix.so.2 is installed");
    }
    check.warning(
        "the dynamic loader's cache lacks libpmix.so.2, which `srun --mpi=pmix` needs",
        "Install OpenPMIx (the package libpmix2 or pmix), and run `ldconfig`.",
    )
}

pub(super) fn container_runtime(machine: &Machine, settings: &Settings) -> Finding {
    let check = Check("container-runtime");
    let Some(name) = settings.flag("--container-runtime") else {
        let fix = match RUNTIMES.iter().find(|(name, _)| machine.has_program(name)) {
            Some((name, _)) => {
                format!("Add `--container-runtime {name}` to ROWEN_AGENT_FLAGS in {FILE}.")
            }
            None => format!(
                "Install enroot, Apptainer or podman, and add --container-runtime to ROWEN_AGENT_FLAGS in {FILE}."
            ),
        };
        return check.warning("none is configured, so jobs that name an image fail", fix);
    };
    let Some((_, programs)) = RUNTIMES.iter().find(|(known, _)| *known == name) else {
        return match Runtime::open_with(&name, |_| {
            Ok(rowen_spec::plain_text(&machine.path(&name))?)
        }) {
            Ok(_) => check.ok(format!("{name} is a valid runtime file")),
            Err(error) => check.failed(
                format!("{error:#}"),
                format!("Correct the runtime file, or --container-runtime in {FILE}."),
            ),
        };
    };
    let missing: Vec<&str> =
        programs.iter().copied().filter(|name| !machine.has_program(name)).collect();
    let is_setuid = name == "apptainer" && machine.exists("usr/libexec/apptainer/bin/starter-suid");
    let is_forbidden = ["user/max_user_namespaces", "kernel/unprivileged_userns_clone"]
        .into_iter()
        .find(|setting| !is_setuid && machine.read(&format!("proc/sys/{setting}")) == "0");
    if !missing.is_empty() {
        let missing = missing.join(", ");
        check.failed(format!("the agent's PATH lacks {missing}"), format!("Install {missing}."))
    } else if let Some(setting) = is_forbidden {
        let fix = format!("Raise {} with sysctl, and in /etc/sysctl.d.", setting.replace('/', "."));
        check.failed(format!("{name} needs user namespaces, which are disabled"), fix)
    } else if !is_setuid && !settings.runs_as_root() && lacks_apparmor_profile(machine, &name) {
        let profile = match name.as_str() {
            "podman" => "/usr/share/rowen/rowen-unshare".to_owned(),
            _ => format!("the AppArmor profile of {name}"),
        };
        check.failed(
            format!("{name} needs user namespaces, which AppArmor restricts"),
            format!("Copy {profile} to /etc/apparmor.d, and run `systemctl reload apparmor`."),
        )
    } else {
        check.ok(format!("{name} is installed"))
    }
}

/// By default, Ubuntu 24.04 denies mounts in a user namespace unless the program that creates it has a profile.
fn lacks_apparmor_profile(machine: &Machine, runtime: &str) -> bool {
    let program = if runtime == "podman" { "bin/unshare" } else { runtime };
    let permits = |file: &String| {
        let profile = machine.read(&format!("etc/apparmor.d/{file}"));
        let rules = || profile.lines().filter_map(|line| line.split('#').next());
        [program, "unconfined", "userns"].iter().all(|word| rules().any(|line| line.contains(word)))
    };
    machine.read("proc/sys/kernel/apparmor_restrict_unprivileged_userns") == "1"
        && !machine.list("etc/apparmor.d").iter().any(permits)
}
