//! Test fixture: one shim and its task in a separate directory.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::net::UnixStream,
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    time::{ClockId, clock_gettime},
    unistd::Pid,
};
use rowen_agent::{
    cause::StopKind,
    json_file,
    spec::{
        OwnerKind, OwnerSpec, ProcessId, SOCKET, SPEC_FILE, STATUS_FILE, ShimPhase, Spec, Status,
        StopLine,
    },
};
use tempfile::TempDir;

use crate::rig::ROWEN;

pub(crate) struct Task {
    folder: TempDir,
    pub(crate) child: Child,
    pub(crate) started: Instant,
}

/// Starts a task that runs `script` in one process, with a node lease that lasts `lease_ms`.
pub(crate) fn start(script: &str, lease_ms: u64, change: impl FnOnce(&mut Spec)) -> Task {
    start_with(Command::new(ROWEN), script, lease_ms, change)
}

/// Starts a task whose shim inherits the limits that these arguments of `ulimit` set. Setting them in this process would
/// affect other tests.
pub(crate) fn start_limited(ulimit: &str, script: &str) -> Task {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!(r#"ulimit {ulimit} && exec "$0" "$@""#), ROWEN]);
    start_with(shell, script, LONG_MS, |_| {})
}

fn start_with(
    mut command: Command,
    script: &str,
    lease_ms: u64,
    change: impl FnOnce(&mut Spec),
) -> Task {
    let folder = TempDir::new().unwrap();
    let path = std::env::var("PATH").unwrap();
    let mut spec = Spec {
        pod_slot: None,
        container_template: None,
        hosts: String::new(),
        addresses: String::new(),
        role: Default::default(),
        signals_main_only: false,
        port_range: None,
        active_environment: None,
        share_mib: 0,
        max_processes: 0,
        tolerance_ms: 0,
        guest_agent: None,
        boot_id: String::new(),
        allocation: 1,
        rank: 0,
        incarnation: 1,
        index: 1,
        owner: OwnerSpec { kind: OwnerKind::Job, id: 1, name: String::new(), part: 1 },
        tenant: String::new(),
        person: String::new(),
        gpus: Vec::new(),
        gpu_milli: 0,
        command: ["sh", "-c", script].map(str::to_string).to_vec(),
        container: None,
        working_dir: String::new(),
        user: None,
        processes: vec![BTreeMap::from([("PATH".to_string(), path)])],
        notice_ms: 300,
        preemption_notice_ms: None,
        lease_file: folder.path().join("lease"),
        cgroup: None,
        more_cgroups: Vec::new(),
        binding: Default::default(),
        hidden: Vec::new(),
        isolation: Default::default(),
        outputs: BTreeMap::new(),
        cpus: 0,
        memory_mib: 0,
        port: 0,
        probe: None,
        found: String::new(),
        log_max_bytes: 1 << 20,
        log_keep: 2,
    };
    change(&mut spec);
    for (local, env) in spec.processes.iter_mut().enumerate() {
        env.insert("LOCAL_RANK".to_string(), local.to_string());
    }
    // Tests compare this time with the end of the lease, so it must not be later than its start.
    let started = Instant::now();
    renew(folder.path(), lease_ms);
    json_file::write(&folder.path().join(SPEC_FILE), &spec).unwrap();
    command.arg("shim").arg(folder.path()).stdin(Stdio::null());
    Task { child: command.spawn().unwrap(), folder, started }
}

pub(crate) fn renew(dir: &Path, lease_ms: u64) {
    let expires_ms = boottime_ms() + lease_ms;
    let bytes = [expires_ms.to_le_bytes(), (!expires_ms).to_le_bytes()].concat();
    fs::write(dir.join("lease"), bytes).unwrap();
}

pub(crate) fn boottime_ms() -> u64 {
    let time = clock_gettime(ClockId::CLOCK_BOOTTIME).unwrap();
    (time.tv_sec() * 1000 + time.tv_nsec() / 1_000_000).try_into().unwrap()
}

/// The timeout for events that are normally immediate, which allows for a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
pub(crate) const LONG_MS: u64 = 60_000;

impl Task {
    pub(crate) fn dir(&self) -> &Path {
        self.folder.path()
    }

    /// Reads the status file. This waits for the file, because a task can print output before its shim has written it.
    pub(crate) fn status(&self) -> Status {
        let (path, deadline) = (self.dir().join(STATUS_FILE), Instant::now() + PATIENCE);
        while !path.exists() {
            assert!(Instant::now() < deadline, "the shim never wrote its status");
            std::thread::sleep(Duration::from_millis(2));
        }
        json_file::read(&path).unwrap()
    }

    pub(crate) fn renew(&self, lease_ms: u64) {
        renew(self.dir(), lease_ms);
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir().join(name)).unwrap_or_default()
    }

    /// Waits until a file contains `text`.
    pub(crate) fn says(&self, name: &str, text: &str) {
        let deadline = Instant::now() + PATIENCE;
        while !self.read(name).contains(text) {
            assert!(Instant::now() < deadline, "{name} never said {text:?}: {:?}", self.read(name));
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    pub(crate) fn stop(&self, withdraw_ms: u64, grace_ms: u64) {
        let term_at_ms = boottime_ms() + withdraw_ms;
        let kill_at_ms = term_at_ms + grace_ms;
        let cause = Some(StopKind::Other.into());
        let line = StopLine { term_at_ms, kill_at_ms, reason: "a test".to_string(), cause };
        let mut stream = self.connect();
        writeln!(stream, "{}", serde_json::to_string(&line).unwrap()).unwrap();
        // Read one line before disconnecting, or the shim might drop the connection before it reads the order.
        BufReader::new(stream).read_line(&mut String::new()).unwrap();
    }

    pub(crate) fn connect(&self) -> UnixStream {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match UnixStream::connect(self.dir().join(SOCKET)) {
                Ok(stream) => return stream,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Waits for the task to end, and returns its status and duration.
    pub(crate) fn end(&mut self) -> (Status, Duration) {
        assert!(self.child.wait().unwrap().success());
        let status: Status = json_file::read(&self.dir().join(STATUS_FILE)).unwrap();
        assert_eq!(status.phase, ShimPhase::Exited);
        (status, self.started.elapsed())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let _ = self.child.kill();
    }
}

pub(crate) fn alive(pid: &str) -> bool {
    let stat = fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}

pub(crate) fn send(process: ProcessId, signal: Signal) {
    kill(Pid::from_raw(process.pid), signal).unwrap();
}
