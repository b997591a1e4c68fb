//! Launches a task's processes, finds their descendants and sends them signals.
//!
//! `shim` decides when to do so. This module never blocks on disk IO while any of the processes is alive.

use std::{
    collections::BTreeMap,
    fs, io,
    os::{fd::OwnedFd, unix::process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use nix::{
    errno::Errno,
    sys::{
        prctl,
        resource::{UsageWho, getrusage},
        signal::{Signal, kill, killpg},
        time::TimeValLike,
    },
    unistd::{self, Pid},
};

use super::{
    cgroup::Cgroups,
    devices,
    inside::inside,
    log_file::LogFile,
    output_file,
    program::{self, Program},
    pump::{Pipe, Pump},
    supervisors::{self, Supervisors},
};
use crate::{
    cause::EndCause,
    clock, json_file,
    launch::limits,
    process,
    rusage::{self, Ended, ProcessUsage, Reaped},
    session_dir,
    spec::{ProcessId, Role, STATUS_FILE, Spec, Status},
};

/// How long the runtime may take to clean up after the program in a container was killed. The agent waits twice as long
/// before it considers the shim dead.
const RUNTIME_LIMIT: Duration = Duration::from_secs(1);
/// How long the runtime may take to clean up after the program has exited by itself.
const CLEAR_UP_LIMIT: Duration = Duration::from_secs(5);

/// A task that is still alive this long after SIGTERM is searched for processes that have left its cgroups. The search
/// reads all of /proc, which is too expensive to do for each of hundreds of tasks that are canceled at once.
const SEARCH_AFTER_MS: u64 = 500;

/// If a container has printed more than this to stderr, or anything to stdout, the runtime must have started its
/// program.
const REFUSAL_BYTES: u64 = 64 << 10;

/// The exit status of a process that the shim launched.
pub(super) struct Exit {
    local: usize,
    /// The exit code, which is 128 + the signal if the process was killed.
    pub(super) code: i32,
    signal: Option<i32>,
}

impl Exit {
    /// Whether SIGKILL ended the process.
    pub(super) fn killed(&self) -> bool {
        self.signal == Some(Signal::SIGKILL as i32)
    }

    /// Why the process ended, unless it lacked memory.
    pub(super) fn cause(&self) -> EndCause {
        if self.signal.is_some() { EndCause::Signal } else { EndCause::Other }
    }

    /// Describes the exit for users. Empty if there is nothing to add to the exit code.
    pub(super) fn message(&self, processes: usize) -> String {
        let how = match self.signal {
            Some(signal) => rusage::killed_by(signal),
            None if processes > 1 => format!("exited with {}", self.code),
            None => return String::new(),
        };
        if processes > 1 { format!("process {} {how}", self.local) } else { how }
    }
}

#[derive(Default)]
pub(super) struct Children {
    launched: Vec<ProcessId>,
    /// The local ranks of the launched processes that are still alive, by PID.
    mains: BTreeMap<i32, usize>,
    group: Option<i32>,
    pump: Option<Pump>,
    cgroups: Option<Cgroups>,
    /// Whether the task runs in a container, whose runtime adds its own processes to those of the task.
    contained: bool,
    /// When the container's program was first found to have no processes left.
    over: Option<Instant>,
    /// When the task's processes were first sent SIGKILL.
    killed: Option<Instant>,
    /// Set from SIGTERM until the search for processes that have left the cgroups.
    told: Option<Told>,
    /// The sequence number of the last signal that a user or the time limit requested.
    signalled: u32,
    pub(super) supervisors: Supervisors,
    /// Whether the task is a holder, which stays alive without processes until it is terminated.
    is_holding: bool,
    /// Whether the only launched process is the supervisor of the main session.
    is_attached: bool,
    signals_main_only: bool,
    /// The usage of the launched processes that have exited, which excludes steps.
    pub(super) command_usage: ProcessUsage,
}

/// When SIGTERM was sent, and the processes and the process group that received it.
struct Told {
    at_ms: u64,
    pids: Vec<i32>,
    group: Option<i32>,
}

/// The stdout and stderr logs of one process.
type Logs = [LogFile; 2];

impl Children {
    /// Starts one process for each environment of `spec`, all in one process group.
    pub(super) fn launch(&mut self, spec: &Spec) -> Result<(), String> {
        limits::set_for_tasks();
        devices::mount(spec)?;
        self.cgroups = Some(Cgroups::enter(spec));
        devices::block(spec).inspect_err(|_| self.cgroups.iter().for_each(Cgroups::leave))?;
        self.contained = spec.container.is_some();
        self.signals_main_only = spec.signals_main_only;
        (self.is_holding, self.is_attached) =
            (spec.role == Role::Holder, spec.role == Role::Attached);
        self.supervisors.open();
        let commands = if self.is_holding || self.is_attached { 0 } else { spec.processes.len() };
        // Open all logs before starting any process, so that nothing is running if the disk hangs here.
        let logs: Result<Vec<Logs>, String> =
            program::prepare(spec).map_err(|error| format!("task directory: {error}")).and_then(
                |()| (0..commands).map(|local| open_logs(spec, local, Path::new(""))).collect(),
            );
        let mut pipes = Vec::new();
        let launched = logs.and_then(|logs| {
            logs.into_iter()
                .enumerate()
                .try_for_each(|(local, logs)| self.launch_one(spec, local, logs, &mut pipes))
        });
        self.cgroups.iter().for_each(Cgroups::leave);
        launched?;
        if self.is_attached {
            let main = self
                .supervisors
                .start_main()
                .map_err(|error| format!("cannot start the session: {error}"))?;
            self.note(&main, 0);
        }
        self.pump = Some(Pump::start(pipes).map_err(|error| format!("logs: {error}"))?);
        super::passwd::keep_mounted(spec);
        Ok(())
    }

    fn launch_one(
        &mut self,
        spec: &Spec,
        local: usize,
        logs: Logs,
        pipes: &mut Vec<Pipe>,
    ) -> Result<(), String> {
        let program = program::find(spec, local).map_err(|error| error.to_string())?;
        let mut command = command_for(spec, &program)?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.process_group(self.group.unwrap_or(0));
        let failed = |error: io::Error| format!("logs: {error}");
        let joined = output_file::join(&mut command, spec, local).map_err(failed)?;
        let mut child = command.spawn().map_err(|error| {
            program::cannot_start(spec, &program.words[0], &program.file, &error).to_string()
        })?;
        self.note(&child, local);
        let out = joined.map(OwnedFd::from).or(child.stdout.take().map(OwnedFd::from));
        let err = child.stderr.take().map(OwnedFd::from);
        for (pipe, log) in [out, err].into_iter().zip(logs) {
            pipes.extend(pipe.map(|pipe| Pipe::new(pipe, log)).transpose().map_err(failed)?);
        }
        Ok(())
    }

    fn note(&mut self, child: &Child, local: usize) {
        let pid = i32::try_from(child.id()).expect("a PID fits in i32");
        self.group.get_or_insert(pid);
        self.mains.insert(pid, local);
        self.launched.push(process::identify(pid));
    }

    /// All launched processes, including those that have exited.
    pub(super) fn launched(&self) -> &[ProcessId] {
        &self.launched
    }

    /// The number of launched processes that are still alive.
    pub(super) fn mains(&self) -> usize {
        self.mains.len()
    }

    /// Returns the exits of launched processes since the last call, and whether any process of the task remains. The
    /// shim is a subreaper, so it has a child for as long as any descendant is alive.
    pub(super) fn reap(&mut self) -> (Vec<Exit>, bool) {
        let mut exits = Vec::new();
        let lives_on = self.supervisors.is_starting() || self.is_holding;
        loop {
            let Ended { pid, code, signal, usage } = match rusage::reap() {
                Reaped::Child(ended) => ended,
                Reaped::AllRunning => {
                    if self.contained && self.mains.is_empty() && !lives_on {
                        self.clear_up();
                    }
                    self.terminate_escaped();
                    return (exits, true);
                }
                Reaped::NoChildren => return (exits, lives_on),
            };
            if let Some(local) = self.mains.remove(&pid) {
                exits.push(Exit { local, code, signal });
                self.command_usage.add(usage);
                if self.mains.is_empty() {
                    self.supervisors.close();
                }
            }
        }
    }

    /// Limits the cleanup of a runtime that has already reported its program's exit, regardless of the grace period.
    fn clear_up(&mut self) {
        let left = below();
        if !inside(&left, self.group).is_empty() {
            return;
        }
        match self.over {
            Some(over) if over.elapsed() >= CLEAR_UP_LIMIT => {
                left.into_iter().for_each(process::kill_now);
            }
            Some(_) => {}
            None => {
                self.over = Some(Instant::now());
                left.into_iter().for_each(go_on); // enroot's stopped file server must resume to exit.
            }
        }
    }

    /// Sends a signal to the task's command, once for each `seq`. With `to_children`, the command's descendants receive
    /// it instead, if there are any, because the signal would kill a shell that does not trap it.
    pub(super) fn signal(&mut self, seq: u32, number: u32, to_children: bool) {
        let Some(signal) = Signal::try_from(number as i32).ok().filter(|_| seq > self.signalled)
        else {
            return;
        };
        self.signalled = seq;
        let (commands, children) = self.commands_and_children();
        for pid in if to_children && !children.is_empty() { children } else { commands } {
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }

    /// The processes that run the task's command, and their descendants.
    fn commands_and_children(&self) -> (Vec<i32>, Vec<i32>) {
        let mut all = if self.contained { inside(&below(), self.group) } else { below() };
        // Steps receive their signals through the agent, and other sessions receive none.
        all.retain(|pid| {
            !(self.supervisors.owns(*pid) || (self.is_attached && self.mains.contains_key(pid)))
        });
        let is_command = |pid: &i32| match self.contained || self.is_attached {
            true => process::parent(*pid).is_none_or(|parent| !all.contains(&parent)),
            false => self.mains.contains_key(pid),
        };
        all.iter().copied().partition(is_command)
    }

    /// Sends SIGTERM to all processes of the task, including those that have left its process group. Each receives it
    /// only once, because many programs exit immediately on a second SIGTERM. Stopped processes are resumed so that
    /// they can handle it. With `signals_main_only`, the descendants of a running command are spared.
    pub(super) fn terminate(&mut self, kill_at_ms: u64) {
        if std::mem::take(&mut self.is_holding) {
            self.supervisors.close();
            supervisors::wake();
        }
        if self.signals_main_only
            && !self.mains.is_empty()
            && let (commands, _) = self.commands_and_children()
            && !commands.is_empty()
        {
            return commands.into_iter().for_each(end);
        }
        let at_ms = clock::boottime_ms();
        let has_time = kill_at_ms >= at_ms + 4 * SEARCH_AFTER_MS;
        let members = has_time.then(|| self.members()).filter(|members| !members.is_empty());
        let is_partial = members.is_some();
        let all = members.unwrap_or_else(below);
        if self.contained {
            let inside = inside(&all, self.group);
            if !inside.is_empty() {
                return inside.into_iter().for_each(end);
            }
            if self.mains.is_empty() {
                return; // see `clear_up`
            }
        }
        let group = self.signal_group(&all, Signal::SIGTERM);
        all.iter().for_each(|pid| end_outside(group, *pid));
        self.told = is_partial.then_some(Told { at_ms, pids: all, group });
    }

    /// Lists the processes in the task's cgroups. The list is empty for a container, because the runtime may have moved
    /// them.
    fn members(&self) -> Vec<i32> {
        let cgroups = self.cgroups.iter().filter(|_| !self.contained);
        let own = unistd::getpid().as_raw();
        cgroups.flat_map(Cgroups::members).filter(|pid| *pid != own).collect()
    }

    /// Sends SIGTERM to the processes that [`Children::terminate`] has missed, once that is due. Processes that were
    /// started since then are spared, because they may be writing a checkpoint.
    fn terminate_escaped(&mut self) {
        let is_due = |told: &mut Told| clock::boottime_ms() >= told.at_ms + SEARCH_AFTER_MS;
        let Some(Told { at_ms, pids, group }) = self.told.take_if(is_due) else { return };
        let is_missed = |pid: &i32| !pids.contains(pid) && process::is_older(*pid, at_ms);
        below().into_iter().filter(is_missed).for_each(|pid| end_outside(group, pid));
    }

    /// Sends SIGKILL to all processes of the task, and returns whether there were any. Call this until it returns
    /// false, because a process that is forked in the meantime is only found by the next call.
    ///
    /// A container's runtime is spared for [`RUNTIME_LIMIT`], because killing it would leave the container behind.
    pub(super) fn kill_all(&mut self) -> bool {
        let killed = *self.killed.get_or_insert_with(Instant::now);
        if self.contained && killed.elapsed() < RUNTIME_LIMIT {
            let left = below();
            inside(&left, self.group).into_iter().for_each(process::kill_now);
            return !left.is_empty();
        }
        self.cgroups.iter().for_each(Cgroups::kill);
        let left = below();
        self.signal_group(&left, Signal::SIGKILL);
        left.iter().copied().for_each(process::kill_now);
        !left.is_empty()
    }

    /// Sends a signal to the process group if it has a live member, and returns the group in that case. After the last
    /// member has exited, the group's ID may be reused.
    fn signal_group(&self, all: &[i32], signal: Signal) -> Option<i32> {
        let lives = |group: &i32| all.iter().any(|pid| process::group(*pid) == Some(*group));
        let group = self.group.filter(lives)?;
        let _ = killpg(Pid::from_raw(group), signal);
        Some(group)
    }

    /// Waits until the remaining output is in the logs. Call this only after all processes have exited.
    pub(super) fn drain_logs(&mut self, limit: Duration) {
        if let Some(pump) = &mut self.pump {
            pump.finish(limit);
        }
    }

    /// Whether the kernel's OOM killer has killed a process of the task.
    pub(super) fn lacked_memory(&self) -> bool {
        self.cgroups.as_ref().is_some_and(Cgroups::lacked_memory)
    }

    pub(super) fn lacked_processes(&self) -> bool {
        self.cgroups.as_ref().is_some_and(Cgroups::lacked_processes)
    }

    /// Call this after the task has ended, because only empty cgroups can be removed.
    pub(super) fn remove_cgroups(&mut self) {
        self.cgroups.take().into_iter().for_each(Cgroups::remove);
    }
}

/// A command that runs `program` as the task's user, and dies with the calling process.
pub(super) fn command_for(spec: &Spec, program: &Program) -> Result<Command, String> {
    let mut command = Command::new(&program.file);
    command.arg0(&program.words[0]).args(&program.words[1..]).env_clear().envs(&program.env);
    match &spec.user {
        Some(user) => user.runs(&mut command, &program.dir).map_err(program::task_user_error)?,
        None => drop(command.current_dir(&program.dir)),
    }
    program.propagated.apply(&mut command);
    end_with_shim(&mut command);
    crate::signals::reset_for(&mut command);
    Ok(command)
}

/// Why the command of an interactive job has ended, according to its supervisor.
pub(super) fn main_message(spec: &Spec) -> Option<String> {
    let dir = (spec.role == Role::Attached)
        .then(|| session_dir::path(Path::new("."), session_dir::MAIN))?;
    let status: Status = json_file::read(&dir.join(STATUS_FILE)).ok()?;
    Some(status.message).filter(|message| !message.is_empty())
}

/// The CPU time (ms) of all reaped processes, and the largest peak memory usage (MiB) among them.
pub(super) fn used() -> (u64, u64) {
    let Ok(used) = getrusage(UsageWho::RUSAGE_CHILDREN) else { return (0, 0) };
    let cpu_ms = (used.user_time() + used.system_time()).num_milliseconds();
    (cpu_ms as u64, (used.max_rss() as u64).div_ceil(1_024))
}

/// Sends SIGTERM, and resumes the process if it is stopped.
fn end(pid: i32) {
    let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    go_on(pid);
}

/// Like [`end`], but sends no second SIGTERM to a member of `group`, which has already received one.
fn end_outside(group: Option<i32>, pid: i32) {
    if group.is_some() && process::group(pid) == group { go_on(pid) } else { end(pid) }
}

fn go_on(pid: i32) {
    if process::is_stopped(pid) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
    }
}

pub(super) fn open_logs(spec: &Spec, local: usize, dir: &Path) -> Result<Logs, String> {
    let open = |stream: &str| -> Result<LogFile, String> {
        let name = output_file::stream(spec, stream, local);
        let path = dir.join(format!("{name}.log"));
        let log = LogFile::open(&path, spec.log_max_bytes, spec.log_keep);
        let log = log.map_err(|error| format!("logs: {error}"))?;
        Ok(log.and_into(output_file::open(spec, &name, local)?))
    };
    Ok([open("stdout")?, open("stderr")?])
}

/// Why the runtime could not start the container of a task that exited with `code`. `None` if the container started, or
/// if the task has none.
pub(super) fn refusal(spec: &Spec, code: i32) -> Option<String> {
    let container = spec.container.as_ref().filter(|_| code != 0)?;
    let runtime = container.runtime.as_ref()?;
    let bytes = |path: &PathBuf| path.metadata().map_or(0, |file| file.len());
    let why = (0..spec.processes.len()).find_map(|local| {
        let log = |stream| format!("{}.log", output_file::stream(spec, stream, local));
        let [out, err] = ["stdout", "stderr"].map(|stream| PathBuf::from(log(stream)));
        let is_short = bytes(&out) == 0 && bytes(&err) <= REFUSAL_BYTES;
        runtime.refusal(code, &is_short.then(|| fs::read_to_string(err).ok())??)
    })?;
    Some(format!("container: {} could not run {}: {why}", runtime.name, container.image))
}

/// Makes the kernel kill the process when the shim dies, even if the guard dies too. The process's children do not
/// inherit this setting, and a setuid program loses it. The guard or the next agent finds those processes.
fn end_with_shim(command: &mut Command) {
    let shim = unistd::getpid();
    let bind = move || {
        prctl::set_pdeathsig(Signal::SIGKILL)?;
        if unistd::getppid() != shim {
            return Err(Errno::ESRCH.into()); // The shim died before the prctl call.
        }
        Ok(())
    };
    #[expect(unsafe_code, reason = "two system calls, between fork and exec")]
    unsafe {
        command.pre_exec(bind);
    }
}

pub(super) fn below() -> Vec<i32> {
    process::descendants(i32::try_from(std::process::id()).expect("a PID fits in i32"))
}
