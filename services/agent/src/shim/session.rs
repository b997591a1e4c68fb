//! The supervisor of one session on one worker: a command, a forwarded connection, or a part of a step.
//!
//! It is a child of the task's shim and a member of the task's cgroups, so it needs no fencing of its own and may block.
//! Its standard input is the session's listening socket, and its standard output is a pipe that ends with the task.

mod affinity;
mod client;
mod diagnostic;
mod group;
mod listeners;
mod meter;
mod pipe;
mod pmix;
mod task;

use std::{
    fs,
    io::{self, Read as _},
    os::{fd::AsFd as _, unix::net::UnixListener},
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

use nix::{
    poll::{PollFd, PollFlags, poll},
    sys::{
        prctl,
        signal::{SigSet, Signal},
        signalfd::{SfdFlags, SignalFd},
    },
};
use prost::Message as _;
use rowen_api::v1::{Data, Exit, Frame, Launch, SessionSpec, frame::Body, session_spec::Kind};
use rowen_session::CHUNK_BYTES;

pub use self::pmix::run_server as run_pmix_server;
use self::{client::Client, group::Group, pipe::Pipe, task::Task};
use super::{program::StartError, warnings};
use crate::{
    clock,
    core::LAUNCH_FAILED,
    json_file,
    launch::{ports::Ports, session::spec_for},
    session_dir::{self, MAIN, ONLINE, WATCHER},
    spec::{NOTICE_FILE, Notice, SPEC_FILE, Spec},
    tasks::task_dir,
};

/// A session ends after this long without a client. Time during which the node has no leader does not count.
const ABANDON_MS: u64 = 60_000;
/// The time between asking the processes to exit and killing them.
const GRACE_MS: u64 = 5_000;
/// How long leftover processes, such as `tee`, may continue to write a finished step's output.
const LINGER_MS: u64 = 2_000;
const TICK_MS: u16 = 250;
/// A client that ignores its window is not read beyond this much input.
const BACKLOG_BYTES: usize = 4 << 20;
/// The exit code of a shell for a command that does not exist.
const NOT_FOUND: i32 = 127;

/// Runs a session of the task in the current directory, and returns the exit code of its processes.
pub fn run(id: &str) -> ExitCode {
    if id == session_dir::DIAGNOSTIC {
        let code = join_task().and_then(|task| diagnostic::run(&task)).unwrap_or(LAUNCH_FAILED);
        task_dir::record_end(&session_dir::path(Path::new("."), id), code, "");
        return ExitCode::from(code as u8);
    }
    ExitCode::from(Session::open(id).map_or(LAUNCH_FAILED, Session::supervise) as u8)
}

/// Makes this process a supervisor in the task's cgroups.
fn join_task() -> io::Result<Spec> {
    SigSet::all().thread_block()?;
    prctl::set_child_subreaper(true)?;
    let task: Spec = json_file::read(Path::new(SPEC_FILE))?;
    for cgroup in task.cgroups().filter(|cgroup| cgroup.exists()) {
        let _ = fs::write(cgroup.join("cgroup.procs"), "0");
    }
    super::devices::verify(&task)?;
    Ok(task)
}

struct Session {
    dir: PathBuf,
    task: Spec,
    kind: Kind,
    listener: UnixListener,
    children: SignalFd,
    /// `None` once the task is over.
    lifeline: Option<Pipe>,
    client: Client,
    /// The agent's connection, and the sequence number of its last signal.
    watcher: Option<Pipe>,
    signaled: u64,
    group: Group,
    phase: Phase,
    exit: Exit,
    /// Whether exit codes are ignored, because another task failed first.
    is_excused: bool,
    /// Whether the user has sent a signal that asks the command to exit.
    is_interrupted: bool,
    /// When the last task exited, or a forwarded connection's output ended.
    exited_ms: Option<u64>,
    kill_at_ms: Option<u64>,
    /// The last time at which the client was connected, or could not have been.
    attended_ms: u64,
    /// Whether the client is not expected to return.
    is_abandoned: bool,
    /// The deadline in the last notice that the client was sent.
    noticed_ms: u64,
    /// The time of the last warning that the client was sent, or that preceded the session.
    warned_ms: u64,
    /// Keeps other steps from choosing the same rendezvous port.
    ports: Ports,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    AwaitingLaunch,
    Running,
    Exited,
}

impl Session {
    fn open(id: &str) -> io::Result<Session> {
        let task = join_task()?;
        let dir = session_dir::path(Path::new("."), id);
        let spec = match id {
            MAIN => SessionSpec::default(),
            _ => SessionSpec::decode(&fs::read(dir.join(session_dir::SPEC))?[..])?,
        };
        let kind = spec.kind.unwrap_or(Kind::Main(true));
        let mut session = Session {
            listener: io::stdin().as_fd().try_clone_to_owned()?.into(),
            children: SignalFd::with_flags(&Signal::SIGCHLD.into(), SfdFlags::all())?,
            lifeline: Some(Pipe::new(io::stdout().as_fd().try_clone_to_owned()?)?),
            client: Client::new(spec.workers, is_work(&kind)),
            watcher: None,
            signaled: 0,
            group: Group::default(),
            phase: Phase::AwaitingLaunch,
            exit: Exit::default(),
            is_excused: false,
            is_interrupted: false,
            exited_ms: None,
            kill_at_ms: None,
            attended_ms: clock::boottime_ms(),
            noticed_ms: 0,
            warned_ms: warnings::latest().map_or(0, |(at_ms, _)| at_ms),
            is_abandoned: false,
            ports: Ports::new("0.0.0.0", task.port_range, getrandom::u64().unwrap_or(0)),
            dir,
            task,
            kind,
        };
        session.listener.set_nonblocking(true)?;
        match session.kind.clone() {
            Kind::Exec(launch) => session.launch(&launch),
            Kind::Port(port) => {
                let task = Task::connect(&session.task, port);
                let connected = task.map(|task| session.group.tasks.push(task));
                session.launched(connected.map_err(StartError::Other));
            }
            Kind::Step(_) => session.client.send(Body::Ready(session.ports.lend()?.into())),
            Kind::Main(_) => session.client.send(Body::Ready(0)),
        }
        Ok(session)
    }

    fn supervise(mut self) -> i32 {
        let mut tick_at_ms = 0;
        loop {
            let now = clock::boottime_ms();
            self.accept();
            self.receive();
            let is_task_over = self.lifeline.take_if(|pipe| pipe.read().is_none()).is_some();
            if is_task_over || now >= tick_at_ms {
                tick_at_ms = now + u64::from(TICK_MS);
                self.tick(now);
            }
            let is_unread =
                !self.client.is_connected() && (self.is_abandoned || self.lifeline.is_none());
            let is_busy = self.phase == Phase::Running && self.advance(is_unread);
            if self.group.backlog() < CHUNK_BYTES {
                self.client.link.acknowledge();
            }
            self.client.flush();
            if self.phase == Phase::Exited {
                if let Some(mut watcher) = self.watcher.take() {
                    watcher.write_frame(&Frame {
                        body: Some(Body::Exit(self.exit.clone())),
                        ..Frame::default()
                    });
                }
                if is_unread || self.client.is_delivered() {
                    return self.exit.code;
                }
            }
            self.wait(if is_busy { 0 } else { TICK_MS });
        }
    }

    fn wait(&self, timeout_ms: u16) {
        let mut fds = Vec::from(
            [self.listener.as_fd(), self.children.as_fd()]
                .map(|fd| PollFd::new(fd, PollFlags::POLLIN)),
        );
        fds.extend(
            self.lifeline.iter().chain(&self.watcher).filter_map(|pipe| pipe.interest(true)),
        );
        fds.extend(self.client.interest(self.group.backlog() < BACKLOG_BYTES));
        fds.extend(self.group.interests(self.client.has_room()));
        let _ = poll(&mut fds, timeout_ms);
        while let Ok(Some(_)) = self.children.read_signal() {}
    }

    fn accept(&mut self) {
        while let Ok((mut stream, _)) = self.listener.accept() {
            let mut role = [0];
            let read = stream
                .set_read_timeout(Some(Duration::from_secs(10)))
                .and_then(|()| stream.read_exact(&mut role));
            match read.and_then(|()| Pipe::new(stream)) {
                Ok(pipe) if role == [WATCHER] => self.watcher = Some(pipe),
                Ok(pipe) => self.client.connect(pipe),
                Err(_) => {}
            }
        }
    }

    fn receive(&mut self) {
        let mut bodies =
            if self.group.backlog() < BACKLOG_BYTES { self.client.receive() } else { Vec::new() };
        let signals = self.watcher.as_mut().and_then(Pipe::read_frames);
        self.watcher.take_if(|_| signals.is_none());
        for frame in signals.into_iter().flatten() {
            bodies.extend(frame.body.filter(|_| frame.seq > self.signaled));
            self.signaled = self.signaled.max(frame.seq);
        }
        for body in bodies {
            match body {
                Body::Launch(launch) if self.phase == Phase::AwaitingLaunch => self.launch(&launch),
                Body::Data(data) => self.group.write(&data.bytes),
                Body::EndOfInput(_) => self.group.has_input_ended = true,
                Body::Resize(size) => self.group.tasks.iter().for_each(|task| task.resize(&size)),
                Body::Fence(fence) => self.group.fence(fence, &mut self.client),
                // The step's first abort. It does not hide the code of a task that has failed here.
                Body::TaskExit(first) if self.exit.code == 0 => {
                    self.group.aborted = Some(first.code & 0xff)
                }
                Body::Signal(number) => self.signal(number),
                Body::Gone(why) => {
                    (self.exit.message, self.is_abandoned) = (why, true);
                    self.terminate();
                }
                // One task's exit must not cut short the checkpoints that the others are writing.
                Body::Terminate(true) if notice().is_some() => {}
                Body::Terminate(is_excused) => {
                    self.is_excused = is_excused;
                    self.terminate();
                }
                _ => {}
            }
        }
    }

    fn signal(&mut self, number: u32) {
        use Signal::{SIGHUP, SIGINT, SIGKILL, SIGTERM};
        match Signal::try_from(number as i32) {
            Ok(SIGHUP | SIGINT | SIGKILL | SIGTERM) if self.phase == Phase::AwaitingLaunch => {
                self.terminate()
            }
            Ok(signal) => {
                self.is_interrupted |= matches!(signal, SIGHUP | SIGINT | SIGKILL | SIGTERM);
                self.group.signal(signal);
            }
            Err(_) => {}
        }
    }

    fn launch(&mut self, launch: &Launch) {
        let log_dir = match self.kind {
            Kind::Step(_) => Some(self.dir.as_path()),
            Kind::Main(_) => Some(Path::new(".")),
            Kind::Exec(_) | Kind::Port(_) => None,
        };
        let bound = affinity::bind(&self.task, &self.kind, launch).map_err(StartError::Other);
        let launched = bound.and_then(|(bound, claim)| {
            self.group.cpu_claim = claim;
            let (spec, lists) = spec_for(&self.task, &self.kind, launch, bound)?;
            self.group.launch(spec, lists, launch, log_dir)
        });
        self.launched(launched);
    }

    fn launched(&mut self, result: Result<(), StartError>) {
        self.phase = Phase::Running;
        if let Err(error) = result {
            let code = match error {
                StartError::Command(_) => NOT_FOUND,
                StartError::Other(_) => LAUNCH_FAILED,
            };
            let message = error.to_string();
            (self.exit, self.is_excused) = (Exit { code, message, ..Exit::default() }, true);
            self.terminate();
        }
    }

    /// Handles the end of the task, preemption notices and deadlines.
    fn tick(&mut self, now: u64) {
        let notice = self.forward_notice();
        if let Some((at_ms, text)) = warnings::latest().filter(|(at_ms, _)| *at_ms > self.warned_ms)
        {
            self.warned_ms = at_ms;
            self.client.send(Body::Notice(text));
        }
        self.group.tasks.iter().for_each(Task::repeat_end_of_input);
        if self.client.is_connected() || !self.task.lease_file.with_file_name(ONLINE).exists() {
            self.attended_ms = now;
        }
        if now >= self.attended_ms + ABANDON_MS {
            self.is_abandoned = true;
            self.exit.message = format!("no client was attached for {} s", ABANDON_MS / 1_000);
            self.terminate();
        }
        let is_stopping = self.lifeline.is_none()
            || notice.is_some_and(|notice| clock::unix_ms() >= notice.not_before_unix_ms);
        if (is_stopping && self.phase == Phase::AwaitingLaunch)
            || (self.lifeline.is_none() && !is_work(&self.kind))
        {
            self.exit.message = "the job has stopped on this node".into();
            self.terminate();
        }
        if self.kill_at_ms.is_some_and(|at_ms| now >= at_ms) {
            self.group.signal_all(Signal::SIGKILL);
        }
    }

    fn forward_notice(&mut self) -> Option<Notice> {
        let notice = notice()?;
        if std::mem::replace(&mut self.noticed_ms, notice.deadline_unix_ms)
            != notice.deadline_unix_ms
        {
            let left_s = notice.deadline_unix_ms.saturating_sub(clock::unix_ms()).div_ceil(1_000);
            self.client
                .send(Body::Notice(format!("the job stops within {left_s} s: {}", notice.reason)));
        }
        Some(notice)
    }

    /// Asks all processes to exit, and kills them later. Interactive shells ignore SIGTERM, so they get SIGHUP.
    fn terminate(&mut self) {
        if self.phase == Phase::AwaitingLaunch {
            self.phase = Phase::Running;
            self.exit.code = if self.is_excused { 0 } else { 128 + Signal::SIGTERM as i32 };
        }
        if self.kill_at_ms.is_none() && self.phase == Phase::Running {
            self.kill_at_ms = Some(clock::boottime_ms() + GRACE_MS);
            self.group.signal_all(if self.has_terminal() {
                Signal::SIGHUP
            } else {
                Signal::SIGTERM
            });
        }
    }

    fn has_terminal(&self) -> bool {
        self.group.tasks.iter().any(|task| task.terminal.is_some())
    }

    /// Collects exits and output, and ends the session when both are complete. Returns true to be called again at once.
    fn advance(&mut self, is_unread: bool) -> bool {
        let (exits, has_descendants) = self.group.reap();
        let is_drained = self.group.pump(&mut self.client);
        for exit in exits.iter().filter(|_| self.kill_at_ms.is_none()) {
            self.group.check_finalized(exit, &mut self.client);
        }
        for exit in exits.into_iter().filter(|exit| exit.code != 0 && !self.is_excused) {
            self.exit.code = self.exit.code.max(exit.code);
            self.client.send(Body::TaskExit(exit));
        }
        if self.group.tasks.iter().any(|task| task.pid.is_some()) {
            return false;
        }
        self.group.pmix = None;
        // A step's resources pass to the next step, so it leaves nothing behind. As with ssh, a command can leave daemons.
        let ends_all = is_work(&self.kind) || self.is_interrupted || self.kill_at_ms.is_some();
        let is_open = self.group.tasks.iter().flat_map(|task| &task.outputs).any(Option::is_some);
        if ends_all && has_descendants {
            let now = clock::boottime_ms();
            let lingers = is_open && now < *self.exited_ms.get_or_insert(now) + LINGER_MS;
            if self.has_terminal() || !(lingers || notice().is_some()) {
                self.terminate();
            }
            return false;
        }
        // A server that has closed its half of the connection can still be reading.
        let is_reading = |task: &Task| task.input.as_ref().is_some_and(|input| !input.is_broken());
        if matches!(self.kind, Kind::Port(_))
            && !is_open
            && !ends_all
            && self.group.tasks.iter().any(is_reading)
        {
            if self.exited_ms.replace(clock::boottime_ms()).is_none() {
                self.client.send(Body::Data(Data::default()));
            }
            return false;
        }
        let is_stuck = is_unread && !self.client.has_room();
        if is_open && !is_stuck && !(is_drained && (ends_all || self.has_terminal())) {
            return !is_drained && self.client.has_room();
        }
        self.exit.code = self.group.aborted.unwrap_or(self.exit.code);
        (self.phase, self.group) = (Phase::Exited, Group::default());
        self.forward_notice();
        task_dir::record_end(&self.dir, self.exit.code, &self.exit.message);
        self.client.send(Body::Exit(self.exit.clone()));
        false
    }
}

/// Whether the session does the job's work, and is not just a look inside.
fn is_work(kind: &Kind) -> bool {
    matches!(kind, Kind::Step(_) | Kind::Main(_))
}

fn notice() -> Option<Notice> {
    json_file::read(Path::new(NOTICE_FILE)).ok()
}
