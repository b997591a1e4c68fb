//! Describes a session to start, and how it ended.

use std::{env, io};

use nix::sys::{
    resource::getrlimit,
    stat::{Mode, umask},
};
use rowen_api::v1::{Launch, StepRequest, open_session::Start};
use rowen_session::limits::{self, Limits};

/// A session to start.
#[derive(Clone, Debug)]
pub struct Request {
    pub(crate) job: String,
    pub(crate) ranks: Vec<u32>,
    pub(crate) start: Start,
    /// The program of a step or of an interactive job, which is sent when all workers are ready.
    pub(crate) launch: Launch,
    /// The programs of the later groups of a step, each after the lowest rank that runs it.
    later_launches: Vec<(u32, Launch)>,
    pub(crate) reports_first_exit: bool,
    pub(crate) purpose: &'static str,
    /// Whether the other tasks continue after one has failed.
    pub(crate) keeps_going: bool,
    /// Whether the session waits for a leader before it has started, for as long as that takes.
    pub(crate) waits_for_leader: bool,
}

impl Request {
    /// Runs a command on the workers with these ranks, or on all workers if there are none. `purpose` appears in the
    /// audit log.
    pub fn exec(job: &str, ranks: Vec<u32>, launch: Launch, purpose: &'static str) -> Request {
        Request { ranks, purpose, ..Request::new(job, Start::Exec(launch)) }
    }

    /// Runs a step.
    pub fn step(job: &str, step: StepRequest, launch: Launch, keeps_going: bool) -> Request {
        let waits_for_leader = !launch.inherited.is_empty();
        Request { launch, keeps_going, waits_for_leader, ..Request::new(job, Start::Step(step)) }
    }

    /// Makes the workers of a step run another program, from `rank` on. Add groups by increasing rank.
    pub fn add_group(&mut self, rank: u32, launch: Launch) {
        self.later_launches.push((rank, launch));
    }

    pub(crate) fn launch_of(&self, rank: u32) -> &Launch {
        let group = self.later_launches.iter().rfind(|(first, _)| *first <= rank);
        group.map_or(&self.launch, |(_, launch)| launch)
    }

    /// Starts the command of an interactive job.
    pub fn main(job: &str) -> Request {
        Request::new(job, Start::Main(true))
    }

    pub(crate) fn port(job: &str, rank: u32, port: u16) -> Request {
        Request { ranks: vec![rank], ..Request::new(job, Start::Port(port.into())) }
    }

    fn new(job: &str, start: Start) -> Request {
        Request {
            job: job.to_owned(),
            ranks: vec![0],
            start,
            launch: Launch::default(),
            later_launches: Vec::new(),
            reports_first_exit: false,
            purpose: "",
            keeps_going: true,
            waits_for_leader: false,
        }
    }

    pub(crate) fn launch_mut(&mut self) -> &mut Launch {
        match &mut self.start {
            Start::Exec(launch) => launch,
            _ => &mut self.launch,
        }
    }

    /// The programs of all groups of a step.
    pub(crate) fn launches_mut(&mut self) -> impl Iterator<Item = &mut Launch> {
        let later = self.later_launches.iter_mut().map(|(_, launch)| launch);
        std::iter::once(&mut self.launch).chain(later)
    }

    pub(crate) fn is_step(&self) -> bool {
        matches!(self.start, Start::Step(_))
    }

    /// Whether the processes wait for a `launch` frame. Such a session does the job's work.
    pub(crate) fn is_launched_by_client(&self) -> bool {
        matches!(self.start, Start::Step(_) | Start::Main(_))
    }
}

/// Gives a step this process's environment, umask, soft limits and working directory. The step must be in this process's
/// own job.
pub fn inherit(launch: &mut Launch) -> io::Result<()> {
    let variables = env::vars_os().map(|(name, value)| (name.into_string(), value.into_string()));
    launch.inherited = variables.filter_map(|(name, value)| name.ok().zip(value.ok())).collect();
    if !launch.working_dir.starts_with(['/', '~']) {
        let dir = env::current_dir()?.join(&launch.working_dir);
        launch.working_dir = dir.components().as_path().display().to_string();
    }
    launch.inherited.insert("PWD".into(), launch.working_dir.clone());
    launch.inherited.insert("SLURM_UMASK".into(), current_umask());
    launch.inherited.extend(current_limits(None));
    Ok(())
}

/// The name and the value of the variable that gives a task this process's soft limits. `list` selects them as Slurm's
/// `--propagate` does.
pub fn current_limits(list: Option<&str>) -> Result<(String, String), String> {
    let limits = Limits::select(list, |resource| getrlimit(resource).ok().map(|(soft, _)| soft))?;
    Ok((limits::VARIABLE.to_owned(), limits.to_string()))
}

/// This process's umask, as the value of `SLURM_UMASK`.
pub fn current_umask() -> String {
    // Reading the mask requires setting it.
    let mask = umask(Mode::S_IRWXG | Mode::S_IRWXO);
    umask(mask);
    format!("{:04o}", mask.bits())
}

/// How a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// All processes have exited, and this is the highest of their exit codes.
    Exited(u8),
    /// The session ended on some worker without an exit code, or its step was canceled before it started.
    Interrupted,
    /// The client left first, because of this signal.
    Left(u8),
}

impl Ending {
    /// The exit code for the client's process.
    pub fn code(self) -> u8 {
        match self {
            Ending::Exited(code) => code,
            Ending::Interrupted => 125,
            Ending::Left(signal) => 128 + signal,
        }
    }
}
