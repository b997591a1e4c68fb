//! The processes of a session on one worker: their input, output, MPI messages and signals.

use std::path::Path;

use nix::{
    poll::PollFd,
    sys::signal::{Signal, kill, killpg},
    unistd::Pid,
};
use rowen_api::v1::{Data, Exit, Fence, Launch, frame::Body};
use rowen_session::pmi;

use super::{
    client::Client,
    meter::Meter,
    pipe::Pipe,
    pmix::{self, Pmix},
    task::Task,
};
use crate::container::launcher;
use crate::{
    env::HostLists,
    process,
    progress_file::ProgressFile,
    rusage::{Ended, Reaped, killed_by},
    shim::{children::below, inside::inside, program::StartError},
    spec::Spec,
};

#[derive(Default)]
pub(super) struct Group {
    pub(super) tasks: Vec<Task>,
    pub(super) has_input_ended: bool,
    /// The code that a task has passed to `MPI_Abort`.
    pub(super) aborted: Option<i32>,
    /// Keeps other steps off the CPUs of this step.
    pub(super) cpu_claim: Option<std::fs::File>,
    pmi: Option<pmi::Server>,
    /// The PMIx server, until the last task has exited.
    pub(super) pmix: Option<Pmix>,
    contained_spec: Option<Spec>,
    /// Open only if the session does the job's work, so that `rowen exec` cannot hide a hang.
    progress: ProgressFile,
    lists: HostLists,
    meter: Meter,
}

/// A job can run many steps, and each can have a large host file.
impl Drop for Group {
    fn drop(&mut self) {
        self.lists.delete();
        self.contained_spec.iter().for_each(launcher::remove_of_step);
    }
}

impl Group {
    /// Starts the processes of `spec`. After an error, the processes that have started remain in the group.
    pub(super) fn launch(
        &mut self,
        mut spec: Spec,
        lists: HostLists,
        launch: &Launch,
        log_dir: Option<&Path>,
    ) -> Result<(), StartError> {
        self.lists = lists;
        self.lists.write().map_err(|error| format!("cannot write the host list: {error}"))?;
        self.contained_spec = spec.container.is_some().then(|| spec.clone());
        self.progress = log_dir.map(|_| ProgressFile::open(Path::new("."))).unwrap_or_default();
        let layout = launch.layout.clone().unwrap_or_default();
        let first: u32 = layout.tasks_per_node.iter().take(layout.node as usize).sum();
        if let Some(name) = spec.processes[0].get("PMI_JOBID").filter(|_| launch.pmi).cloned() {
            self.pmi = Some(pmi::Server::new(pmi::Layout {
                name,
                tasks_per_node: layout.tasks_per_node,
                node: layout.node as usize,
            }));
        }
        spec.processes.iter_mut().for_each(pmix::remove_inherited);
        if let Some(layout) = &launch.layout
            && rowen_session::pmix::is_requested(launch)
        {
            self.pmix = Some(Pmix::start(&mut spec, layout)?);
        }
        for (local, rank) in (0..spec.processes.len()).zip(first..) {
            let terminal = launch.terminal.as_ref().filter(|_| rank == 0);
            let mut task = Task::spawn(&mut spec, local, terminal, self.pmi.is_some(), log_dir)?;
            if launch.input_task.is_some_and(|only| only != rank) {
                task.end_input();
            }
            self.tasks.push(task);
        }
        self.meter.start(log_dir, self.tasks.iter().filter_map(|task| task.pid));
        Ok(())
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        self.tasks.iter_mut().flat_map(|task| &mut task.input).for_each(|input| input.write(bytes));
    }

    /// The most input that any process has yet to read.
    pub(super) fn backlog(&self) -> usize {
        self.tasks.iter().flat_map(|task| &task.input).map(Pipe::backlog).max().unwrap_or(0)
    }

    /// Moves data in both directions. Returns true if no output was waiting.
    pub(super) fn pump(&mut self, client: &mut Client) -> bool {
        // The room is checked once, so that one talkative process cannot starve the others.
        let has_room = client.has_room();
        let (mut is_drained, mut actions) = (has_room, Vec::new());
        for (local, task) in self.tasks.iter_mut().enumerate() {
            task.input.iter_mut().chain(&mut task.pmi).for_each(Pipe::flush);
            if self.has_input_ended {
                task.end_input();
            }
            match task.pmi.as_mut().and_then(Pipe::read).zip(self.pmi.as_mut()) {
                Some((bytes, server)) => actions.extend(server.receive(local, &bytes)),
                None => task.pmi = None,
            }
            for (stream, output) in task.outputs.iter_mut().enumerate().filter(|_| has_room) {
                match output.as_mut().and_then(Pipe::read) {
                    None => *output = None,
                    Some(bytes) if bytes.is_empty() => {}
                    Some(bytes) => {
                        is_drained = false;
                        self.progress.touch();
                        task.logs.iter_mut().for_each(|logs| logs[stream].append(&bytes));
                        client.send(Body::Data(Data {
                            bytes,
                            task: local as u32,
                            stderr: stream == 1,
                        }));
                    }
                }
            }
        }
        actions.extend(self.pmix.iter_mut().flat_map(Pmix::receive));
        self.act(actions, client);
        is_drained
    }

    /// Applies the keys and values that other workers have published.
    pub(super) fn fence(&mut self, fence: Fence, client: &mut Client) {
        if let Some(pmix) = &mut self.pmix {
            return pmix.fence(fence);
        }
        let Some(server) = &mut self.pmi else { return };
        server.merge(fence.pairs);
        if fence.complete {
            let actions = server.release();
            self.act(actions, client);
        }
    }

    /// Aborts the step if a task has exited, and its MPI peers would wait for it forever.
    pub(super) fn check_finalized(&mut self, exit: &Exit, client: &mut Client) {
        let abort = match (&mut self.pmix, &mut self.pmi) {
            (Some(pmix), _) => pmix.exited(exit),
            (None, Some(server)) => server.exited(exit.task as usize, exit.code),
            (None, None) => None,
        };
        self.act(abort.into_iter().collect(), client);
    }

    fn act(&mut self, actions: Vec<pmi::Action>, client: &mut Client) {
        for action in actions {
            match action {
                pmi::Action::Reply { local, bytes } => {
                    self.tasks[local].pmi.iter_mut().for_each(|socket| socket.write(&bytes))
                }
                pmi::Action::Fence(pairs) => {
                    client.send(Body::Fence(Fence { pairs, complete: false }))
                }
                pmi::Action::Abort { code, message } => {
                    self.aborted.get_or_insert(code & 0xff);
                    client.send(Body::TaskExit(Exit { code, message, task: 0, abort: true }));
                }
            }
        }
    }

    pub(super) fn interests(&self, has_room: bool) -> impl Iterator<Item = PollFd<'_>> {
        let of_tasks = self.tasks.iter().flat_map(move |task| {
            let pipes = [
                (&task.input, false),
                (&task.outputs[0], has_room),
                (&task.outputs[1], has_room),
                (&task.pmi, true),
            ];
            pipes.into_iter().filter_map(|(pipe, reads)| pipe.as_ref()?.interest(reads))
        });
        of_tasks.chain(self.pmix.as_ref().and_then(Pmix::interest))
    }

    /// Returns the tasks that have exited, and whether any descendant remains.
    pub(super) fn reap(&mut self) -> (Vec<Exit>, bool) {
        let mut exits = Vec::new();
        loop {
            let Ended { pid, code, signal, .. } = match self.meter.reap() {
                Reaped::Child(ended) => ended,
                Reaped::AllRunning => return (exits, true),
                Reaped::NoChildren => return (exits, false),
            };
            let message = signal.map_or_else(|| format!("exited with code {code}"), killed_by);
            if let Some(local) = self.tasks.iter().position(|task| task.pid == Some(pid)) {
                self.tasks[local].pid = None;
                exits.push(Exit { code, message, task: local as u32, abort: false });
            }
        }
    }

    /// Signals that interrupt or stop a program reach each task's process group, as they would from a terminal. The others
    /// reach only the task itself, because they would kill children that have no handler.
    pub(super) fn signal(&self, signal: Signal) {
        use Signal::{SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGSTOP, SIGTERM};
        let is_for_group =
            matches!(signal, SIGCONT | SIGHUP | SIGINT | SIGKILL | SIGQUIT | SIGSTOP | SIGTERM);
        let contained = self.contained();
        let is_task = |pid: &&i32| {
            is_for_group || process::parent(**pid).is_none_or(|parent| !contained.contains(&parent))
        };
        for pid in contained.iter().filter(is_task) {
            let _ = kill(Pid::from_raw(*pid), signal);
        }
        for pid in self
            .tasks
            .iter()
            .filter_map(|task| task.pid.map(Pid::from_raw))
            .filter(|_| contained.is_empty())
        {
            let _ = if is_for_group { killpg(pid, signal) } else { kill(pid, signal) };
        }
    }

    /// Signals all descendants. A container runtime is spared until its container is empty, so that it can clean up.
    /// The PMIx server is spared until the tasks have exited, because its exit would be reported as a crash.
    pub(super) fn signal_all(&self, signal: Signal) {
        let contained = self.contained();
        let pids = if contained.is_empty() { below() } else { contained };
        let server = self.pmix.as_ref().map(|pmix| pmix.pid);
        for pid in pids.into_iter().filter(|pid| Some(*pid) != server) {
            let _ = kill(Pid::from_raw(pid), signal);
            let _ = kill(Pid::from_raw(pid), Signal::SIGCONT);
        }
    }

    fn contained(&self) -> Vec<i32> {
        if self.contained_spec.is_some() {
            inside(&below(), self.tasks.first().and_then(|task| task.pid))
        } else {
            Vec::new()
        }
    }
}
