//! The shim: a small supervisor process for each task, which keeps running if the agent exits.
//!
//! The shim manages the task from launch until its last process exits: it captures logs, handles stop requests,
//! enforces the node lease and records the exit code. It uses tokio only to stop a pod, and starts in about a millisecond. It stops
//! a task only on request, when the node lease expires, or when one of the task's processes fails. It never contacts a
//! server.
//!
//! While any process of the task is alive, the shim's loop never blocks on disk IO; `files` and `pump` perform that IO.
//! If the shim dies or hangs, the `guard` terminates the task.

mod cgroup;
mod children;
mod clients;
mod cpuset;
mod devices;
mod files;
mod guard;
mod inside;
mod log_file;
mod output_file;
pub(crate) mod passwd;
mod pod;
mod program;
mod pump;
mod scope;
mod session;
mod spool;
mod supervisors;
mod warnings;

use std::{
    fs, io,
    os::fd::{AsFd, BorrowedFd},
    path::Path,
    process::ExitCode,
    time::Duration,
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        prctl,
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd,
};

pub(crate) use cgroup::Parents;
pub(crate) use devices::{Mounts, can_hide_processes, device_controller, gpu_minor, obstacle};
pub(crate) use log_file::{segments, sizes};
pub(crate) use scope::{SHIM_CGROUP, Scope};
pub use session::{run as run_session, run_pmix_server};

use self::{
    children::{Children, Exit},
    clients::Clients,
    files::{File, Files, Ticket},
    guard::Side,
    pod::PodSupervisor,
};
use crate::{
    cause::{EndCause, StopKind},
    clock,
    core::LAUNCH_FAILED,
    fencing::lease::{LeaseReader, LeaseWatch},
    json_file, process,
    released::{COMMAND_EXITED, OUT_OF_MEMORY},
    spec::{self, Notice, Order, ProcessId, ShimPhase, Spec, Status, StopLine},
};

/// The longest interval between checks of the clock. This matters after a suspend, whose duration `poll` does not
/// count.
const IDLE_LOOK_MS: u64 = 1000;
/// The interval between checks while the task is stopping or a status is being written.
const LOOK_MS: u64 = 100;
/// If the disk hangs, SIGTERM waits this long for the notice to be written. SIGKILL does not wait.
const NOTICE_WAIT_MS: u64 = 200;
/// If the disk hangs, a status is sent to the agent after this long, although it has not been written.
const STATUS_WAIT_MS: u64 = 1000;
/// The interval between scans of /proc while processes are being killed.
const KILL_CHECK_MS: u64 = 5;
/// Processes that outlive SIGKILL by this time are reported to the agent, and are scanned less often.
const SURVIVAL_MS: u64 = 5_000;
/// After a process of a task has failed, the grace period of the others is limited to this, because the tenant keeps
/// paying for the GPUs.
const FALL_APART_MS: u64 = 5000;
/// The end of a task is reported after this time, even if its output is not in the logs yet.
const DRAIN_LIMIT: Duration = Duration::from_secs(2);
/// The shim then waits this much longer for output that it has buffered during a disk stall.
const LATE_LOGS_LIMIT: Duration = Duration::from_secs(60);

/// Runs the task in `task_dir` until it ends. The exit code describes the shim itself. The task's exit code is in
/// `status.json`.
pub fn run(task_dir: &Path) -> ExitCode {
    // Errors are not printed, because a shim's stderr is discarded. The agent detects that the shim has exited.
    run_task(task_dir).unwrap_or(ExitCode::FAILURE)
}

fn run_task(task_dir: &Path) -> io::Result<ExitCode> {
    // Start a new session, so that closing a terminal does not kill the task. This fails only if an interactive shell
    // has made this process a group leader.
    let _ = unistd::setsid();
    scope::join()?;
    std::env::set_current_dir(task_dir)?;
    let spec: Spec = json_file::read(Path::new(spec::SPEC_FILE))?;
    // Read the lease before launching anything, so that a disk that hangs here cannot make a task outlive its lease.
    let mut lease = LeaseReader::open(&spec.lease_file, spec.tolerance_ms);
    lease.expires_ms();
    match guard::split(lease, &spec)? {
        Side::Guard(code) => Ok(code),
        Side::Shim(guard, lease) => run_shim(spec, guard, lease).map(|()| ExitCode::SUCCESS),
    }
}

fn run_shim(spec: Spec, guard: ProcessId, mut lease: LeaseReader) -> io::Result<()> {
    let _ = unistd::setsid();
    prctl::set_child_subreaper(true)?;
    let clients = Clients::from_stdin()?;
    unistd::dup2_stdin(fs::File::open("/dev/null")?)?;
    let held = clock::boottime_ms() < lease.expires_ms();
    let signals = take_over_signals()?;
    let mut children = Children::default();
    let lost = !held;
    let launched = match held {
        true if spec.pod_slot.is_some() => Ok(()),
        true => launch(&mut children, &spec),
        false => Err("the node lease expired before the task could start".to_string()),
    };
    // Start these threads after the launch, which must be quick. If no thread can be created, this process exits and
    // the guard kills the task.
    let (lease, files) = (LeaseWatch::start(lease)?, Files::start()?);
    let mut shim = Shim::new(spec, guard, lease, clients, files, children);
    let supervise = |slot| PodSupervisor::start(slot, shim.spec.isolation.imex);
    shim.pod = shim.spec.pod_slot.clone().map(supervise).transpose()?;
    match launched {
        Ok(()) => shim.watch(&signals),
        Err(message) => {
            shim.lost = lost;
            shim.finish(Outcome::not_started(message));
        }
    }
    Ok(())
}

/// Starts all processes of the task. If one cannot start, the others are killed.
fn launch(children: &mut Children, spec: &Spec) -> Result<(), String> {
    let launched = children.launch(spec);
    if launched.is_err() {
        while children.kill_all() {
            let _ = children.reap();
            std::thread::sleep(Duration::from_millis(KILL_CHECK_MS));
        }
    }
    launched
}

/// Redirects signals to a file descriptor. Call this before starting any thread, because a signal that is delivered to
/// a thread that does not block it would kill the process.
fn take_over_signals() -> io::Result<SignalFd> {
    let mut signals = SigSet::empty();
    let others = [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, guard::GUARD_GONE];
    for signal in [Signal::SIGCHLD].into_iter().chain(others) {
        signals.add(signal);
    }
    signals.thread_block()?;
    Ok(SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}

/// A stop that is in progress.
struct End {
    line: StopLine,
    /// The queued write of the notice, which SIGTERM waits for.
    notice: Option<Ticket>,
    /// Whether SIGTERM has been sent.
    terminated: bool,
}

/// How a task ended, apart from any stop. The default is a success.
#[derive(Default)]
struct Outcome {
    code: i32,
    message: String,
    cause: EndCause,
}

impl Outcome {
    /// The task's command could not start. Unlike [`EndCause::NotLaunched`], this does not count against the node.
    fn not_started(message: String) -> Outcome {
        Outcome { code: LAUNCH_FAILED, message, cause: EndCause::Other }
    }
}

/// A status that is being written. It is sent to the agent afterward, because the agent may then read the file.
struct Saying {
    status: Status,
    file: Option<Ticket>,
    told: bool,
    tell_by_ms: u64,
}

struct Shim {
    spec: Spec,
    guard: ProcessId,
    lease: LeaseWatch,
    clients: Clients,
    children: Children,
    pod: Option<PodSupervisor>,
    files: Files,
    saying: Option<Saying>,
    end: Option<End>,
    /// The outcome of the first process that failed.
    failure: Option<Outcome>,
    /// Whether the shim is stopping the task without an order: the node lease expired, the guard died or the machine is
    /// shutting down.
    losing: bool,
    /// Whether the task ended for such a reason. It then counts as neither failed nor completed.
    lost: bool,
    has_survivors: bool,
    /// The time of the last warning that was shown.
    warned_unix_ms: u64,
}

impl Shim {
    fn new(
        spec: Spec,
        guard: ProcessId,
        lease: LeaseWatch,
        clients: Clients,
        files: Files,
        children: Children,
    ) -> Self {
        Shim {
            spec,
            guard,
            lease,
            clients,
            children,
            files,
            pod: None,
            saying: None,
            end: None,
            failure: None,
            losing: false,
            lost: false,
            has_survivors: false,
            warned_unix_ms: 0,
        }
    }

    fn watch(&mut self, signals: &SignalFd) {
        self.say(self.status(ShimPhase::Running, 0, String::new()));
        loop {
            self.take_signals(signals);
            if !self.reap() && self.pod.as_ref().is_none_or(PodSupervisor::is_finished) {
                break;
            }
            self.check_lease();
            self.advance();
            self.tell();
            for order in self.clients.serve() {
                match order {
                    Order::Pod(pod) => self.pod.iter().for_each(|own| own.assign(pod.clone())),
                    Order::PodDeleted { .. } => {
                        self.pod.iter().for_each(PodSupervisor::mark_deleted)
                    }
                    Order::Stop(line) => self.stop(line),
                    Order::Fail { exceeded_share } => self.fail(exceeded_share),
                    Order::Warn { warned_unix_ms, .. } if warned_unix_ms <= self.warned_unix_ms => {
                    }
                    Order::Warn { warned_unix_ms, text } => {
                        self.warned_unix_ms = warned_unix_ms;
                        warnings::show(&self.spec, warned_unix_ms, text);
                    }
                    Order::Session { session } => self.children.supervisors.start(session),
                    Order::Signal { seq, number, to_children } => {
                        self.children.signal(seq, number, to_children)
                    }
                }
            }
            self.wait(Some(signals));
        }
        // A pod can stop before `advance` has recorded why.
        self.lost |= self.pod.is_some() && self.losing;
        self.children.drain_logs(DRAIN_LIMIT);
        let mut outcome = self.failure.take().unwrap_or_default();
        if let Some(message) = children::main_message(&self.spec) {
            outcome = Outcome { code: outcome.code, message, cause: EndCause::Other };
        }
        self.finish(
            children::refusal(&self.spec, outcome.code).map_or(outcome, Outcome::not_started),
        );
        self.children.drain_logs(LATE_LOGS_LIMIT);
    }

    /// Sleeps until the next event or deadline.
    fn wait(&mut self, signals: Option<&SignalFd>) {
        let now = clock::boottime_ms();
        let next_ms = match &self.end {
            _ if self.has_survivors => u64::MAX,
            Some(end) if end.terminated && now >= end.line.kill_at_ms => now + KILL_CHECK_MS,
            Some(end) if end.terminated => end.line.kill_at_ms,
            Some(end) if now >= end.line.term_at_ms => now + KILL_CHECK_MS,
            Some(end) => end.line.term_at_ms.min(end.line.kill_at_ms),
            None => u64::MAX,
        };
        let lease_ms = if self.losing { u64::MAX } else { self.lease.expires_ms() };
        let next_ms = next_ms.min(lease_ms.max(now + KILL_CHECK_MS));
        let is_idle = self.end.is_none() && self.saying.is_none();
        let look_ms = if is_idle { IDLE_LOOK_MS } else { LOOK_MS };
        let timeout_ms = next_ms.saturating_sub(now).min(look_ms);
        let fds = signals.map(|signals| signals.as_fd()).into_iter().chain([self.files.fd()]);
        let fds: Vec<BorrowedFd<'_>> = fds.chain(self.clients.fds()).collect();
        let mut polled: Vec<PollFd<'_>> =
            fds.into_iter().map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let timeout = PollTimeout::try_from(timeout_ms).expect("the timeout is at most one second");
        if poll(&mut polled, timeout).is_err() {
            // The system may be out of memory. Keep running, because the task is still alive.
            std::thread::sleep(Duration::from_millis(KILL_CHECK_MS));
        }
        self.files.clear();
    }

    fn take_signals(&mut self, signals: &SignalFd) {
        while let Ok(Some(signal)) = signals.read_signal() {
            let reason = match i32::try_from(signal.ssi_signo) {
                Ok(number) if number == Signal::SIGCHLD as i32 => continue,
                Ok(number) if number == guard::GUARD_GONE as i32 => "the task's guard process died",
                _ => "the machine is shutting down",
            };
            let now = clock::boottime_ms();
            self.losing = true;
            // A shutdown signals the task too, which may exit with any code before the shim terminates it.
            self.lost |=
                self.failure.is_none() && !self.end.as_ref().is_some_and(|end| end.terminated);
            self.stop(StopLine {
                term_at_ms: now,
                kill_at_ms: now + self.spec.full_notice_ms(),
                reason: reason.to_string(),
                cause: Some(StopKind::NodeFailure.into()),
            });
        }
    }

    /// Handles the processes that have exited. Returns false if no process of the task remains.
    fn reap(&mut self) -> bool {
        let (ended, any_left) = self.children.reap();
        if !ended.is_empty() {
            self.check_lease(); // The guard may have noticed the expiry first, and killed the task.
        }
        let now = clock::boottime_ms();
        let overdue = self.end.as_ref().is_some_and(|end| now >= end.line.kill_at_ms);
        for exit in ended {
            self.lost |= self.losing && overdue && exit.killed() && self.failure.is_none();
            if exit.code != 0 && self.failure.is_none() {
                self.failure = Some(self.failure_of(&exit));
            }
            if exit.code != 0 || self.children.mains() == 0 {
                self.fall_apart(any_left);
            }
        }
        any_left
    }

    fn failure_of(&self, exit: &Exit) -> Outcome {
        if !self.children.lacked_memory() {
            let mut message = exit.message(self.spec.processes.len());
            // A stop also forbids new processes.
            if self.end.is_none() && self.children.lacked_processes() {
                let separator = if message.is_empty() { "" } else { "; " };
                message += &format!(
                    "{separator}it reached its limit of {} processes and threads",
                    self.spec.max_processes
                );
            }
            return Outcome { code: exit.code, message, cause: exit.cause() };
        }
        let message = match self.spec.memory_mib {
            0 => format!("{OUT_OF_MEMORY}: the node's memory was exhausted"),
            asked_mib => format!("{OUT_OF_MEMORY}: the job requested {asked_mib} MiB per worker"),
        };
        Outcome { code: exit.code, message, cause: EndCause::OutOfMemory }
    }

    /// Stops the rest of the task after one launched process has failed, or all of them have exited. If SIGTERM has
    /// already been sent, that stop keeps its times: a wrapper that dies of SIGTERM must not cut short the checkpoint
    /// that its child is writing.
    fn fall_apart(&mut self, any_left: bool) {
        if self.end.as_ref().is_some_and(|end| end.terminated) {
            return;
        }
        let now = clock::boottime_ms();
        let notice_ms =
            if self.failure.is_some() { self.spec.notice_ms } else { self.spec.full_notice_ms() };
        let line = StopLine {
            term_at_ms: now,
            kill_at_ms: now + notice_ms.min(FALL_APART_MS),
            reason: String::new(),
            cause: None,
        };
        // Without a notice, the client of a step would forward its SIGTERM, and the step would receive two.
        if any_left && self.children.supervisors.is_any_running() {
            return self.stop(line);
        }
        let line = earlier(self.end.as_ref(), line);
        let kill_at_ms = line.kill_at_ms;
        self.end = Some(End { line, notice: None, terminated: true });
        // Finding a task's processes may read all of /proc, and most tasks leave none behind.
        if any_left {
            self.children.terminate(kill_at_ms);
        }
    }

    /// Stops a task that has exceeded its share. It fails even if it exits with 0. An earlier stop keeps its grace period.
    fn fail(&mut self, reason: String) {
        let now = clock::boottime_ms();
        if self.end.is_some() {
            return;
        }
        let (message, cause) = (OUT_OF_MEMORY.to_owned(), EndCause::OutOfMemory);
        self.failure = Some(Outcome { code: 128 + Signal::SIGKILL as i32, message, cause });
        let kill_at_ms = now + self.spec.notice_ms.min(FALL_APART_MS);
        self.stop(StopLine {
            term_at_ms: now,
            kill_at_ms,
            reason,
            cause: Some(StopKind::JobFailure.into()),
        });
    }

    fn check_lease(&mut self) {
        if let Some(expires_ms) = self.lease.ran_out(clock::boottime_ms()) {
            self.losing = true;
            self.stop(StopLine {
                term_at_ms: expires_ms,
                kill_at_ms: expires_ms + self.spec.notice_ms,
                reason: "the node lease ran out".to_string(),
                cause: Some(StopKind::NodeFailure.into()),
            });
        }
    }

    /// Begins a stop, or makes the current stop earlier.
    fn stop(&mut self, line: StopLine) {
        let known = self.end.as_ref();
        let line = earlier(known, line);
        if known.is_some_and(|end| end.line == line) {
            return;
        }
        self.pod.iter().for_each(|pod| pod.stop(line.kill_at_ms));
        let terminated = known.is_some_and(|end| end.terminated);
        let notice = self.files.write(File::Notice(notice(&line), line.clone()));
        self.end = Some(End { line, notice, terminated });
    }

    /// Sends SIGTERM and SIGKILL when they are due.
    fn advance(&mut self) {
        let now = clock::boottime_ms();
        let Some(end) = &mut self.end else { return };
        let killing = now >= end.line.kill_at_ms;
        let noticed = end.notice.is_none_or(|notice| self.files.is_done(notice))
            || now >= end.line.term_at_ms + NOTICE_WAIT_MS;
        // The agent may order a stop just as the lease expires, before the shim has read whether the lease was renewed.
        // SIGTERM then waits for that read, so that the reported reason does not depend on a race.
        let doubt = !self.losing && now >= self.lease.expires_ms();
        if !end.terminated && (killing || now >= end.line.term_at_ms && noticed && !doubt) {
            end.terminated = true;
            self.lost |= (self.losing || doubt) && self.failure.is_none();
            self.children.terminate(end.line.kill_at_ms);
        }
        if killing && self.pod.is_none() {
            let is_overdue = now >= end.line.kill_at_ms.saturating_add(SURVIVAL_MS);
            if self.children.kill_all() && is_overdue && !self.has_survivors {
                self.has_survivors = true;
                self.say(self.status(ShimPhase::Running, 0, String::new()));
            }
        }
    }

    fn status(&self, phase: ShimPhase, exit_code: i32, message: String) -> Status {
        let own = i32::try_from(std::process::id()).expect("a PID fits in i32");
        let shim: ProcessId = process::identify(own);
        let processes = self.children.launched().to_vec();
        let guard = Some(self.guard);
        let (cpu_ms, peak_memory_mib) = children::used();
        Status {
            ended_ms: if phase == ShimPhase::Exited { clock::boottime_ms() } else { 0 },
            phase,
            shim,
            processes,
            exit_code,
            message,
            lost: self.lost,
            has_survivors: self.has_survivors,
            guard,
            cpu_ms,
            peak_memory_mib,
            command_usage: self.children.command_usage,
            cause: None,
            stop: None,
        }
    }

    fn say(&mut self, status: Status) {
        let file = self.files.write(File::Status(status.clone()));
        let tell_by_ms = clock::boottime_ms() + STATUS_WAIT_MS;
        self.saying = Some(Saying { status, file, told: false, tell_by_ms });
    }

    /// Sends the pending status to the agent once it is on disk, or after [`STATUS_WAIT_MS`]. Returns true once it has
    /// been both written and sent.
    fn tell(&mut self) -> bool {
        let Some(saying) = &mut self.saying else { return true };
        let written = saying.file.is_none_or(|file| self.files.is_done(file));
        if !saying.told && (written || clock::boottime_ms() >= saying.tell_by_ms) {
            saying.told = true;
            self.clients.push(&saying.status);
        }
        if written {
            self.saying = None;
        }
        written
    }

    /// Reports the exit after all processes have ended, and returns once the status is on disk. If the disk hangs, the
    /// shim keeps running, so that an agent that starts in the meantime can still receive the status.
    fn finish(&mut self, Outcome { code, message, cause }: Outcome) {
        self.children.remove_cgroups();
        let reason = self.end.as_ref().map_or("", |end| end.line.reason.as_str());
        let stop = self.end.as_ref().and_then(|end| end.line.cause);
        output_file::explain_end(&self.spec, stop, reason, &message);
        let message = match (message.is_empty(), reason.is_empty()) {
            (true, _) => reason.to_string(),
            (false, true) => message,
            (false, false) => format!("{message}: {reason}"),
        };
        self.end = None;
        self.say(Status {
            cause: Some(cause),
            stop,
            ..self.status(ShimPhase::Exited, code, message)
        });
        // Also accept an agent that has just connected.
        let _ = self.clients.serve();
        while !self.tell() {
            self.wait(None);
            let _ = self.clients.serve();
        }
    }
}

fn earlier(known: Option<&End>, line: StopLine) -> StopLine {
    let Some(End { line: known, .. }) = known else { return line };
    let newer = line.kill_at_ms < known.kill_at_ms && !line.reason.is_empty();
    let source = if newer { &line } else { known };
    StopLine {
        term_at_ms: known.term_at_ms.min(line.term_at_ms),
        kill_at_ms: known.kill_at_ms.min(line.kill_at_ms),
        ..source.clone()
    }
}

fn notice(line: &StopLine) -> Notice {
    let (now, unix) = (clock::boottime_ms(), clock::unix_ms());
    Notice {
        action: "stop".to_string(),
        not_before_unix_ms: unix + line.term_at_ms.saturating_sub(now),
        deadline_unix_ms: unix + line.kill_at_ms.saturating_sub(now),
        reason: match line.reason.as_str() {
            "" => COMMAND_EXITED.to_string(),
            reason => reason.to_string(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merged_stop_keeps_the_cause_of_its_reason() {
        let line = |kill_at_ms, kind: Option<StopKind>| StopLine {
            term_at_ms: 0,
            kill_at_ms,
            reason: kind.map(|kind| format!("{kind:?}")).unwrap_or_default(),
            cause: kind.map(Into::into),
        };
        let known =
            End { line: line(100, Some(StopKind::Preemption)), notice: None, terminated: false };
        let check = |order, expect| assert_eq!(earlier(Some(&known), order), expect);
        check(line(50, Some(StopKind::NodeFailure)), line(50, Some(StopKind::NodeFailure)));
        check(line(200, Some(StopKind::NodeFailure)), line(100, Some(StopKind::Preemption)));
        check(line(50, None), line(50, Some(StopKind::Preemption)));
    }
}
