//! Provides PMIx, through which Open MPI programs find their peers, to the tasks of a step on one worker.
//!
//! The system's OpenPMIx library implements the protocol. It runs in a child of the supervisor ([`server`]) as the task's
//! user, because it listens on a local TCP port, and because its crash must end only the step. This module is the
//! supervisor's side, and never loads the library. Fences use the client's barrier, as those of PMI do.

mod environment;
mod library;
mod messages;
mod ranks;
mod server;

use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io,
    os::{
        fd::OwnedFd,
        unix::{
            fs::{FileExt as _, PermissionsExt as _},
            net::UnixStream,
        },
    },
    path::PathBuf,
};

use nix::poll::{PollFd, poll};
use rowen_api::v1::{Exit, Fence, StepLayout};
use rowen_session::pmi::Action;

pub(super) use self::environment::remove_inherited;
pub use self::server::run as run_server;
use self::{
    environment::{DIR_PREFIX, Env, NAMESPACE_PREFIX, SHARED_MEMORY},
    messages::{Report, Setup},
    ranks::Ranks,
};
use super::pipe::Pipe;
use crate::{
    clock,
    shim::{children::command_for, program::Program},
    spec::Spec,
    user::TaskUser,
};

/// The library reads the node's hardware topology when it starts, which can take several seconds.
const START_LIMIT_MS: u64 = 60_000;
/// The server runs as the task's user, so the supervisor limits the memory that it can claim.
const MAX_REPORT_BYTES: usize = 16 << 20;
/// How much of the library's output an error message quotes from its start, and from its end.
const QUOTED_BYTES: u64 = 250;

/// A running server. Dropping this value closes the socket, which makes the server exit.
pub(super) struct Pmix {
    pub(super) pid: i32,
    /// `None` once the server has exited.
    socket: Option<Pipe>,
    /// The start of an incomplete report.
    partial: Vec<u8>,
    /// The library's standard output and standard error.
    log: File,
    ranks: Ranks,
    /// The data of the current fence, by worker, as far as it has arrived.
    collected: BTreeMap<String, String>,
    dir: Directory,
}

/// The step's directory for the library's files and Open MPI's shared memory. It is removed even after a crash.
struct Directory {
    path: PathBuf,
    user: Option<TaskUser>,
}

impl Pmix {
    /// Starts a server, and adds the variables through which the processes of `spec` find it.
    pub(super) fn start(spec: &mut Spec, layout: &StepLayout) -> Result<Pmix, String> {
        let first = spec.processes.first().ok_or("PMIx: the step has no tasks on this node")?;
        let variable = |name: &str| first.get(name).map_or("", String::as_str);
        let settings = environment::describe_settings(first);
        let mut pmix = Pmix::spawn(spec, layout, environment::of_server(first))
            .map_err(|error| format!("PMIx: cannot start the server: {error}"))?;
        let setup = Setup {
            namespace: format!("{NAMESPACE_PREFIX}{}.{}", spec.owner.id, variable("ROWEN_STEP_ID")),
            host: variable("ROWEN_NODE").to_owned(),
            dir: pmix.dir.path.display().to_string(),
            tasks_per_node: layout.tasks_per_node.clone(),
            node: layout.node as usize,
        };
        pmix.send(&messages::encode(&setup));
        let variables =
            pmix.wait_until_ready().map_err(|error| format!("PMIx: {error}{settings}"))?;
        for (env, variables) in spec.processes.iter_mut().zip(variables) {
            environment::add_to_task(env, variables, &setup.dir, spec.container.as_ref());
        }
        Ok(pmix)
    }

    fn spawn(spec: &Spec, layout: &StepLayout, env: Env) -> io::Result<Pmix> {
        let dir = Directory::create(spec.user.clone())?;
        let (ours, theirs) = UnixStream::pair()?;
        let log = tempfile::tempfile_in(".")?;
        let words = vec!["rowen".into(), "shim-pmix".into()];
        let (file, propagated) = ("/proc/self/exe".into(), Default::default());
        let program = Program { file, words, env, dir: dir.path.clone(), propagated };
        let mut command = command_for(spec, &program).map_err(io::Error::other)?;
        command.stdin(OwnedFd::from(theirs)).stdout(log.try_clone()?).stderr(log.try_clone()?);
        Ok(Pmix {
            pid: command.spawn()?.id() as i32,
            socket: Some(Pipe::new(ours)?),
            partial: Vec::new(),
            log,
            ranks: Ranks::new(&layout.tasks_per_node, layout.node as usize),
            collected: BTreeMap::new(),
            dir,
        })
    }

    /// Returns the library's variables for each task.
    fn wait_until_ready(&mut self) -> Result<Vec<Env>, String> {
        let deadline_ms = clock::boottime_ms() + START_LIMIT_MS;
        while clock::boottime_ms() < deadline_ms {
            let _ = poll(&mut Vec::from_iter(self.interest()), 1_000_u16);
            match self.read().into_iter().next() {
                Some(Report::Ready(variables)) => return Ok(variables),
                Some(Report::Failed(message)) => return Err(message + &quote(&self.log)),
                _ if self.socket.is_none() => return Err(self.crash_message()),
                _ => {}
            }
        }
        Err(format!("the server did not start within {} s", START_LIMIT_MS / 1_000))
    }

    /// Processes everything that the server has reported.
    pub(super) fn receive(&mut self) -> Vec<Action> {
        let mut reports = self.read();
        if self.socket.is_none() {
            reports.push(Report::Failed(self.crash_message()));
        }
        reports.into_iter().filter_map(|report| self.ranks.report(report)).collect()
    }

    /// Passes the data of all workers to the server, once the fence is complete.
    pub(super) fn fence(&mut self, fence: Fence) {
        self.collected.extend(fence.pairs);
        if fence.complete {
            let parts: Vec<String> = std::mem::take(&mut self.collected).into_values().collect();
            self.send(&messages::encode(&parts));
        }
    }

    /// Call [`Pmix::receive`] first, because a task finalizes just before it exits.
    pub(super) fn exited(&mut self, exit: &Exit) -> Option<Action> {
        self.ranks.exited(exit.task as usize, exit.code)
    }

    pub(super) fn interest(&self) -> Option<PollFd<'_>> {
        self.socket.as_ref()?.interest(true)
    }

    fn send(&mut self, bytes: &[u8]) {
        self.socket.iter_mut().for_each(|socket| socket.write(bytes));
    }

    fn read(&mut self) -> Vec<Report> {
        while let Some(socket) = &mut self.socket {
            socket.flush();
            match socket.read().filter(|_| self.partial.len() < MAX_REPORT_BYTES) {
                Some(bytes) if bytes.is_empty() => break,
                Some(bytes) => self.partial.extend(bytes),
                None => self.socket = None,
            }
        }
        let end = self.partial.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        let lines: Vec<u8> = self.partial.drain(..end).collect();
        serde_json::Deserializer::from_slice(&lines).into_iter().map_while(Result::ok).collect()
    }

    fn crash_message(&self) -> String {
        format!("the server exited unexpectedly{}", quote(&self.log))
    }
}

/// The library's output as a suffix for an error message, or nothing. Long output is cut in the middle, between words,
/// because the library begins with the cause of an error, but the cause of a crash comes last.
fn quote(log: &File) -> String {
    let words = |start: u64, length: u64| -> Vec<String> {
        let mut bytes = vec![0; length as usize];
        let read = log.read_at(&mut bytes, start).unwrap_or(0);
        let text = ranks::printable(&String::from_utf8_lossy(&bytes[..read]));
        text.split_whitespace().map(str::to_owned).collect()
    };
    let length = log.metadata().map_or(0, |file| file.len());
    let mut quoted = words(0, if length > 2 * QUOTED_BYTES { QUOTED_BYTES } else { length });
    if length > 2 * QUOTED_BYTES {
        quoted.pop();
        quoted.push("...".into());
        quoted.extend(words(length - QUOTED_BYTES, QUOTED_BYTES).into_iter().skip(1));
    }
    // The library draws a line above and below each message.
    quoted.retain(|word| !word.starts_with("----"));
    if quoted.is_empty() { String::new() } else { format!(" (its output: {})", quoted.join(" ")) }
}

impl Directory {
    fn create(user: Option<TaskUser>) -> io::Result<Directory> {
        let create = || -> io::Result<PathBuf> {
            let mut builder = tempfile::Builder::new();
            builder.prefix(DIR_PREFIX).permissions(Permissions::from_mode(0o700));
            Ok(builder.tempdir_in(SHARED_MEMORY)?.keep())
        };
        let path = user.as_ref().map_or_else(create, |user| user.sees(create).flatten())?;
        Ok(Directory { path, user })
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let remove = || fs::remove_dir_all(&self.path);
        let _ = self.user.as_ref().map_or_else(remove, |user| user.sees(remove).flatten());
    }
}
