//! A child process that runs in its own session, with its output redirected to a file.
//!
//! `sweep` finds and kills the processes that the child starts.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rowen_api::v1::FabricNode;

/// A child with a name for people and a log file.
pub(crate) struct Process {
    name: String,
    log: PathBuf,
    child: Child,
    started: Instant,
}

/// A process that ends earlier than this would end again if it were started again.
const STABLE: Duration = Duration::from_secs(2);

impl Process {
    /// Starts `exe` in a session of its own, so that Ctrl-C at the terminal reaches only the owner of the cluster, which
    /// then ends the others in order. Where Linux shares the CPU by sessions, the process also gets as much of it as a task.
    pub(crate) fn spawn(
        name: &str,
        exe: &Path,
        args: &[impl AsRef<OsStr>],
        log: &Path,
    ) -> Result<Process> {
        Process::start(name, Command::new(exe).args(args), log)
    }

    /// Like [`Process::spawn`], for a command that has its own environment.
    pub(crate) fn start(name: &str, command: &mut Command, log: &Path) -> Result<Process> {
        // The user's credentials are for another cluster.
        for variable in ["ROWEN_TLS", "ROWEN_TOKEN"] {
            if command.get_envs().all(|(name, _)| name != variable) {
                command.env_remove(variable);
            }
        }
        let file = OpenOptions::new().create(true).append(true).open(log)?;
        #[expect(unsafe_code, reason = "one system call, between fork and exec")]
        let command = unsafe { command.pre_exec(|| Ok(nix::unistd::setsid().map(drop)?)) };
        let child = command
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .with_context(|| format!("cannot start the {name}"))?;
        let (name, log) = (name.to_string(), log.to_path_buf());
        Ok(Process { name, log, child, started: Instant::now() })
    }

    /// Starts the agent of a node on loopback, with simulated GPUs. Its folder is under `data`, and
    /// so is its log.
    pub(crate) fn agent(
        exe: &Path,
        data: &Path,
        servers: &str,
        node: &FabricNode,
    ) -> Result<Process> {
        let FabricNode { name, gpu_model, .. } = node;
        let dir = data.join("nodes").join(name);
        fs::create_dir_all(&dir)?;
        let dir = dir.to_string_lossy();
        let (gpus, memory) = (node.gpu_count.to_string(), node.gpu_memory_mib.to_string());
        let args = [
            ["--server", servers],
            ["--node", name],
            ["--dir", &*dir],
            ["--addr", "127.0.0.1"],
            ["--simulate-gpus", &gpus],
            ["--simulate-model", gpu_model],
            ["--simulate-memory-mib", &memory],
        ];
        let mut command = Command::new(exe);
        // The folder is named in a variable, because `exe` may be an older build that would refuse the flag.
        command.arg("agent").args(args.as_flattened()).env("ROWEN_AGENT_TURNS", data.join("turns"));
        // A local cluster belongs to one user, and only that user can enter its directory.
        let own = nix::unistd::User::from_uid(nix::unistd::geteuid())?;
        command.env("ROWEN_TASK_USER", own.map(|user| user.name).unwrap_or_default());
        let tmp = data.join("tmp");
        if tmp.is_dir() {
            command.env("TMPDIR", tmp);
        }
        let log = data.join(format!("logs/{name}.log"));
        Process::start(&format!("agent of {name}"), &mut command, &log)
    }

    /// Fails with the last line of its log when it has ended.
    pub(crate) fn ensure_alive(&mut self) -> Result<()> {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let last = text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no output");
        bail!("the {} exited ({status}): {last}; see {}", self.name, self.log.display())
    }

    /// Whether it has ended after running well for a while; fails when it ended at once.
    pub(crate) fn ensure_alive_or_stable(&mut self) -> Result<bool> {
        if self.started.elapsed() < STABLE {
            return self.ensure_alive().map(|()| false);
        }
        Ok(self.child.try_wait()?.is_some())
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// SIGKILL, and waits for the end.
    pub(crate) fn kill(&mut self) {
        // It fails only when it has been waited for already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// SIGTERM, without waiting.
    pub(crate) fn signal_term(&self) {
        self.signal(Signal::SIGTERM);
    }

    /// SIGKILL, without waiting.
    pub(crate) fn signal_kill(&self) {
        self.signal(Signal::SIGKILL);
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.child.id().cast_signed());
        let _ = kill(pid, signal);
    }

    /// SIGTERM, and SIGKILL when it is not gone after `limit`.
    pub(crate) fn terminate(&mut self, limit: Duration) {
        if matches!(self.child.try_wait(), Ok(None)) {
            self.signal_term();
        }
        self.wait_or_kill(limit);
    }

    /// Waits for its end, and ends it after `limit`.
    pub(crate) fn wait_or_kill(&mut self, limit: Duration) {
        let deadline = Instant::now() + limit;
        while matches!(self.child.try_wait(), Ok(None)) {
            if Instant::now() >= deadline {
                return self.kill();
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
