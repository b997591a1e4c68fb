//! The JSON formats that the agent and a shim exchange.
//!
//! This module defines the files in a task's directory (`spec.json`, `status.json`) and the messages on the shim's
//! socket.

mod isolation;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

pub use self::isolation::{Bind, Imex, Isolation};
use crate::{
    binding::Binding,
    cause::{EndCause, StopCause},
    container::Container,
    user::TaskUser,
};

/// The file with the task's [`Spec`]. The agent writes it once, before the shim starts.
pub const SPEC_FILE: &str = "spec.json";
/// The file with the task's [`Status`]. The shim replaces it after every change.
pub const STATUS_FILE: &str = "status.json";
/// The socket on which the shim listens.
pub const SOCKET: &str = "sock";
/// The file with the shim's current [`StopLine`]. Shims up to 0.5.0 write only the notice.
pub(crate) const STOP_FILE: &str = "stop-order.json";
/// The file with the task's preemption notice. ROWEN_NOTICE_FILE contains its path.
pub const NOTICE_FILE: &str = "notice.json";
/// The marker that the leader has acknowledged the task's exit.
pub const ACKED_FILE: &str = "acked";

/// The job, filler or lease that a task belongs to. Log requests identify a task by its owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerSpec {
    /// The kind of owner.
    pub kind: OwnerKind,
    /// The owner's ID.
    pub id: u64,
    /// The owner's name.
    pub name: String,
    /// The attempt number of a job, or the instance number of a filler.
    pub part: u64,
}

/// The kind of a task's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnerKind {
    /// A gang attempt.
    Job,
    /// An instance of a filler.
    Filler,
    /// The SSH server of a lease.
    Lease,
}

/// The prefix of the environment variables that pass a task's secrets to its shim, so that no secret is written to
/// disk.
pub(crate) const SECRET_PREFIX: &str = "ROWEN_SECRET_";

/// The readiness probe of an instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeSpec {
    /// The path for an HTTP GET request. If it is empty, a TCP connection is enough.
    pub path: String,
    /// The port to connect to. 0 means the instance's own port.
    pub port: u16,
    /// The interval between probes.
    pub period_ms: u64,
    /// A command to run instead of connecting.
    pub exec: Vec<String>,
    /// The number of consecutive failures that remove the instance from the endpoints. 0 means the default.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failures: u32,
    /// The timeout of one probe. 0 means the default.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub timeout_ms: u64,
}

/// The description of a task, from which the shim runs it and a restarted agent recovers it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// The boot ID under which the task was launched. After a reboot, the task has ended.
    pub boot_id: String,
    /// The allocation that the task belongs to.
    pub allocation: u64,
    /// The worker's index in its gang.
    pub rank: u32,
    /// The incarnation of the allocation's epoch.
    pub incarnation: u64,
    /// The log index of the allocation's epoch.
    pub index: u64,
    /// The job, filler or lease that the task belongs to.
    pub owner: OwnerSpec,
    /// The owner's tenant. Empty in files of older builds.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub tenant: String,
    /// The user who owns the job. Empty for instances, and in files of older builds.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub person: String,
    /// GPU ordinals.
    pub gpus: Vec<u32>,
    /// The task's share of its single GPU, in thousandths. 0 if it has whole GPUs.
    #[serde(default)]
    pub gpu_milli: u32,
    /// The GPU memory of that share. 0 means no limit, as in the files of older builds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub share_mib: u64,
    /// The most processes and threads. 0 means no limit.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub max_processes: u64,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The container in which the task runs. `None` if it runs directly on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<Container>,
    /// The runtime and GPUs for steps that name their own image. Absent if the node has no runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_template: Option<Container>,
    /// The host of each worker of a Slurm job, as a host list.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hosts: String,
    /// The address of each worker of any other job, as a host list. Empty in files of older builds.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub addresses: String,
    /// The working directory. If it is empty, the task starts in its own directory.
    pub working_dir: String,
    /// The user that the task runs as. `None` means the shim's own user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<TaskUser>,
    /// The whole environment of each process, by local rank.
    pub processes: Vec<BTreeMap<String, String>>,
    /// The grace period after a failure, such as the expiry of the node lease. The leader relies on it, so it is in the
    /// field that the shims of all releases enforce: the executable may be replaced while the agent is running.
    pub notice_ms: u64,
    /// The grace period of other stops, if it is longer. Read it with [`Spec::full_notice_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preemption_notice_ms: Option<u64>,
    /// How long the task keeps running after the node lease has expired.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub tolerance_ms: u64,
    /// The process ID of a guest agent. The task is killed as soon as that process has exited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guest_agent: Option<u32>,
    /// The file that contains the node lease.
    pub lease_file: PathBuf,
    /// The directory of the task's cgroup, if it has one.
    pub cgroup: Option<PathBuf>,
    /// The directories of further cgroups. With cgroup v1, CPU and memory are limited in separate hierarchies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_cgroups: Vec<PathBuf>,
    /// The CPUs, memory nodes and adapters near its GPUs.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub binding: Binding,
    /// Cores, 0: no limit.
    pub cpus: u32,
    /// The memory limit. 0 means no limit.
    pub memory_mib: u64,
    /// The port that is reserved for an instance to serve on. 0 if there is none.
    pub port: u16,
    /// The instance's readiness probe.
    pub probe: Option<ProbeSpec>,
    /// The result of checking the task's GPUs before its start, for the audit log. Empty if the driver could not check
    /// them. For the SSH server of a lease, this is the login name instead.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub found: String,
    /// Device files that the task must not be able to open: GPUs that are not its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hidden: Vec<PathBuf>,
    /// How the task is separated from other jobs.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub isolation: Isolation,
    /// Files of the user into which streams are written, too, by the names of the streams: `stdout`, or `stderr.3`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outputs: BTreeMap<String, PathBuf>,
    /// A log file is rotated when it exceeds this size.
    pub log_max_bytes: u64,
    /// The number of rotated segments to keep of each log, in addition to the first.
    pub log_keep: u32,
    /// Whether and when the shim starts the command.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub role: Role,
    /// Whether only the main process receives SIGTERM.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub signals_main_only: bool,
    /// The ports that the operator allows for tasks, unless the default applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port_range: Option<(u16, u16)>,
    /// The directory of the virtualenv or conda environment that was active at submission. Slurm's jobs have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub active_environment: Option<PathBuf>,
    /// Set if the task holds its resources for Kubernetes pods instead of running the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_slot: Option<crate::pods::Slot>,
}

/// The part that a task plays in its job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Like `Command`, under the shim of an older build, which supports no sessions.
    #[default]
    Legacy,
    /// The task runs its command.
    Command,
    /// The task runs its command when a client attaches.
    Attached,
    /// The task runs only sessions, until it is stopped.
    Holder,
}

impl Spec {
    /// The grace period of a healthy task, unless a stop order specifies the times.
    pub(crate) fn full_notice_ms(&self) -> u64 {
        self.preemption_notice_ms.unwrap_or(self.notice_ms)
    }

    /// The directories of all the task's cgroups.
    pub(crate) fn cgroups(&self) -> impl Iterator<Item = &Path> {
        self.cgroup.iter().chain(&self.more_cgroups).map(PathBuf::as_path)
    }
}

#[cfg(test)]
impl Spec {
    /// A minimal spec for tests that launch nothing.
    pub(crate) fn sample(owner: OwnerSpec) -> Self {
        Spec {
            boot_id: String::new(),
            allocation: 1,
            rank: 0,
            incarnation: 1,
            index: 1,
            owner,
            tenant: String::new(),
            person: String::new(),
            gpus: Vec::new(),
            gpu_milli: 0,
            share_mib: 0,
            max_processes: 0,
            command: Vec::new(),
            container: None,
            container_template: None,
            hosts: String::new(),
            addresses: String::new(),
            working_dir: String::new(),
            user: None,
            processes: Vec::new(),
            notice_ms: 0,
            preemption_notice_ms: None,
            lease_file: PathBuf::new(),
            cgroup: None,
            more_cgroups: Vec::new(),
            binding: Binding::default(),
            cpus: 0,
            memory_mib: 0,
            port: 0,
            probe: None,
            found: String::new(),
            hidden: Vec::new(),
            isolation: Isolation::default(),
            outputs: BTreeMap::new(),
            log_max_bytes: 0,
            log_keep: 0,
            role: Role::Command,
            signals_main_only: false,
            port_range: None,
            active_environment: None,
            pod_slot: None,
            tolerance_ms: 0,
            guest_agent: None,
        }
    }
}

/// Identifies a process by its PID and start time, so that a reused PID is not mistaken for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    /// The PID.
    pub pid: i32,
    /// The start time, from field 22 of /proc/PID/stat.
    pub start_ticks: u64,
}

/// The phase of a task, as its shim reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ShimPhase {
    /// The task's processes have started.
    Running,
    /// All of the task's processes have exited.
    Exited,
}

/// A task's status. After each change, the shim writes it to `status.json` and sends it as one line on its socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// The task's phase.
    pub phase: ShimPhase,
    /// The shim itself.
    pub shim: ProcessId,
    /// The processes that the shim launched. The first one leads the task's process group.
    pub processes: Vec<ProcessId>,
    /// The exit code, once the task has exited.
    pub exit_code: i32,
    /// Why the task ended, unless it exited by itself.
    pub message: String,
    /// Whether the task ended for an external reason, such as an expired node lease.
    #[serde(default)]
    pub lost: bool,
    /// The shim's guard. `None` in files of older builds.
    #[serde(default)]
    pub guard: Option<ProcessId>,
    /// The total CPU time of the task's processes, once the task has exited.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub cpu_ms: u64,
    /// The largest peak memory usage among the task's processes, once the task has exited.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub peak_memory_mib: u64,
    /// The usage of the task's command without its steps, once the command has exited.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub command_usage: crate::rusage::ProcessUsage,
    /// When the task exited, on CLOCK_BOOTTIME. 0 while it is running, and in files of older builds.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ended_ms: u64,
    /// Whether processes were still running some time after the shim had sent SIGKILL.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub has_survivors: bool,
    /// Why the task ended. `None` while it is running, and from releases up to 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<EndCause>,
    /// The cause of the stop during which the task ended, if there was one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop: Option<StopCause>,
}

fn is_zero<N: Default + PartialEq>(value: &N) -> bool {
    *value == N::default()
}

/// A message to a shim, sent as one line. A shim ignores the kinds that its build does not support.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Order {
    /// Stop the task.
    Stop(StopLine),
    /// Send a signal to the task.
    Signal {
        /// Increases with each signal. The shim ignores an order whose number it has already seen.
        seq: u32,
        /// The signal's number on Linux.
        number: u32,
        /// Whether to signal the command's descendants instead of the command.
        to_children: bool,
    },
    /// Start the supervisor of a session whose directory exists.
    Session {
        /// The session's ID.
        session: String,
    },
    /// Kill the task's current pod unless it is this one, and let this one start.
    Pod(crate::pods::Pod),
    /// The task's current pod is deleted in Kubernetes, so a running kubelet stops it.
    PodDeleted {
        /// The pod's UID.
        deleted_pod: String,
    },
    /// Stop the task, which fails for lack of memory.
    Fail {
        /// How much memory of its GPU the task has used, and may use.
        exceeded_share: String,
    },
    /// Show a warning in the task's log and terminals.
    Warn {
        /// The shim ignores a warning that is not later than the last one.
        warned_unix_ms: u64,
        /// The warning.
        text: String,
    },
}

/// An order to stop a task. The times are on CLOCK_BOOTTIME, so a delayed or repeated order has the same effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopLine {
    /// When to send SIGTERM.
    pub term_at_ms: u64,
    /// When to send SIGKILL.
    pub kill_at_ms: u64,
    /// The reason to include in the preemption notice.
    pub reason: String,
    /// The cause that `reason` describes. `None` if the task ends by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<StopCause>,
}

/// The preemption notice, which a task reads from ROWEN_NOTICE_FILE or ROWEN_NOTICE_URL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// `stop`, or `none` in an HTTP response while there is no notice.
    pub action: String,
    /// The earliest time at which SIGTERM is sent.
    pub not_before_unix_ms: u64,
    /// The time at which SIGKILL is sent.
    pub deadline_unix_ms: u64,
    /// Why the task must stop.
    pub reason: String,
}

/// Replaces a leading `~` with the task's `HOME`. Returns `None` if that is needed but not set.
pub(crate) fn expand_home(dir: &str, env: &BTreeMap<String, String>) -> Option<PathBuf> {
    match dir.strip_prefix('~') {
        Some(rest) => Some(format!("{}{rest}", env.get("HOME")?).into()),
        None => Some(dir.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::{fmt::Debug, fs};

    use expect_test::expect_file;
    use serde::de::DeserializeOwned;

    use super::*;
    use crate::json_file::{read, write};

    /// An agent must recover tasks that another build started. `NAME.v1.json` is a file from the first release, and
    /// `NAME.v2.json` has the current format.
    fn check<T: Serialize + DeserializeOwned + PartialEq + Debug>(name: &str, now: &T, first: &T) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        write(&path, now).unwrap();
        let golden = |version| {
            let root = Path::new(env!("CARGO_MANIFEST_DIR"));
            root.join(format!("tests/golden/{name}.v{version}.json"))
        };
        expect_file![golden(2)].assert_eq(&fs::read_to_string(&path).unwrap());
        assert_eq!(&read::<T>(&golden(2)).unwrap(), now);
        assert_eq!(&read::<T>(&golden(1)).unwrap(), first);
    }

    #[test]
    fn golden_files_are_written_and_read() {
        let owner = OwnerSpec { kind: OwnerKind::Filler, id: 3, name: "chat".into(), part: 9 };
        let probe =
            ProbeSpec { path: "/health".into(), port: 0, period_ms: 1_000, ..ProbeSpec::default() };
        let first = Spec {
            signals_main_only: false,
            port_range: None,
            active_environment: None,
            pod_slot: None,
            tolerance_ms: 0,
            guest_agent: None,
            boot_id: "boot".into(),
            allocation: 5,
            rank: 1,
            incarnation: 2,
            index: 41,
            owner,
            tenant: String::new(),
            person: String::new(),
            gpus: vec![2],
            gpu_milli: 0,
            share_mib: 0,
            max_processes: 0,
            command: vec!["serve".into(), "--port".into()],
            container: None,
            container_template: None,
            hosts: String::new(),
            addresses: String::new(),
            working_dir: "/srv".into(),
            user: None,
            processes: vec![[("ROWEN_RANK".into(), "1".into())].into()],
            notice_ms: 5_000,
            preemption_notice_ms: None,
            lease_file: "/var/lib/rowen/lease".into(),
            cgroup: Some("/sys/fs/cgroup/rowen".into()),
            more_cgroups: Vec::new(),
            binding: Binding::default(),
            cpus: 4,
            memory_mib: 1_024,
            port: 30_001,
            probe: Some(probe),
            found: String::new(),
            hidden: Vec::new(),
            isolation: Isolation::default(),
            outputs: BTreeMap::new(),
            log_max_bytes: 1_000_000,
            log_keep: 3,
            role: Role::Legacy,
        };
        let now =
            Spec { gpu_milli: 250, found: "clean".into(), tenant: "lab".into(), ..first.clone() };
        check("spec", &now, &first);
        let process = |pid| ProcessId { pid, start_ticks: 90 + pid as u64 };
        let first = Status {
            phase: ShimPhase::Exited,
            shim: process(10),
            processes: vec![process(11)],
            exit_code: 3,
            message: "why".into(),
            lost: true,
            guard: None,
            cpu_ms: 0,
            peak_memory_mib: 0,
            command_usage: Default::default(),
            ended_ms: Default::default(),
            has_survivors: false,
            cause: None,
            stop: None,
        };
        check("status", &Status { guard: Some(process(9)), ..first.clone() }, &first);
    }
}
