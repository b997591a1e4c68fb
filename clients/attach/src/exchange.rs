//! The client's side of the session protocol: launch, input and output, MPI barriers, and exit codes. It performs no I/O.

mod barrier;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
};

use rowen_api::v1::{
    Data, Exit, Frame, Launch, OpenSession, SessionOpened, SessionWorker, StepLayout,
    enter_request, enter_response, frame::Body,
};
use rowen_session::{Link, pmi, pmix};
use rowen_topology::hostlist;

use self::barrier::Barrier;
use crate::request::{Ending, Request};

/// How many failed tasks are named. The tasks of a large step often fail together.
const NAMED_FAILURES: u32 = 10;
/// A longer host list fits into no variable, so it is not sent. Each worker then uses the addresses of its job.
const MAX_HOSTS_BYTES: usize = 128 << 10;

/// An event for the local end of a session.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Event {
    /// The processes are starting. No output precedes this event.
    Started { tasks: u32, opened: Box<SessionOpened> },
    /// For the first time, a task has failed or all tasks of a worker have exited. Sent only on request.
    Exited,
    /// Output of a step task or, outside a step, of the worker with this rank.
    Output { task: u32, stderr: bool, bytes: Vec<u8> },
    /// A message from Rowen for the user.
    Notice(String),
}

/// The state of one session.
pub(crate) struct Exchange {
    request: Request,
    session: String,
    opened: Option<SessionOpened>,
    workers: Vec<Worker>,
    /// The positions of the workers that may have frames to send.
    unsent: BTreeSet<usize>,
    /// The positions of the workers whose frames are acknowledged when `events` is empty.
    unacknowledged: BTreeSet<usize>,
    events: VecDeque<Event>,
    barrier: Barrier,
    ready: usize,
    finished: usize,
    failures: u32,
    is_launched: bool,
    is_terminating: bool,
    is_cancel_due: bool,
    is_interrupted: bool,
    last_notice: String,
    code: i32,
}

struct Worker {
    about: SessionWorker,
    /// The number that identifies the worker's first task in output.
    first_task: u32,
    link: Link,
    port: u32,
    /// Whether the worker has said hello on any connection, and on the current one.
    has_started: bool,
    is_connected: bool,
    is_finished: bool,
}

impl Exchange {
    pub(crate) fn new(request: Request, session: String) -> Exchange {
        Exchange {
            request,
            session,
            opened: None,
            workers: Vec::new(),
            unsent: BTreeSet::new(),
            unacknowledged: BTreeSet::new(),
            events: VecDeque::new(),
            barrier: Barrier::default(),
            ready: 0,
            finished: 0,
            failures: 0,
            is_launched: false,
            is_terminating: false,
            is_cancel_due: false,
            is_interrupted: false,
            last_notice: String::new(),
            code: 0,
        }
    }

    /// The first message of a new connection, which replaces the previous connection.
    pub(crate) fn open(&mut self) -> OpenSession {
        self.workers.iter_mut().for_each(|worker| worker.is_connected = false);
        self.is_cancel_due = self.is_terminating && self.request.is_step() && !self.is_launched;
        let has_started = self.is_open() && self.workers.iter().all(|worker| worker.has_started);
        OpenSession {
            job: self.request.job.clone(),
            session: self.session.clone(),
            resume: self.opened.clone(),
            ranks: self.request.ranks.clone(),
            start: (!has_started).then(|| self.request.start.clone()),
            purpose: self.request.purpose.into(),
        }
    }

    /// Whether the cluster has accepted the session.
    pub(crate) fn is_open(&self) -> bool {
        self.opened.is_some()
    }

    pub(crate) fn is_launched(&self) -> bool {
        self.is_launched
    }

    /// Whether the session's step is waiting for resources.
    pub(crate) fn is_queued(&self) -> bool {
        self.is_open() && self.workers.is_empty()
    }

    pub(crate) fn receive(&mut self, response: enter_response::Kind) {
        match response {
            enter_response::Kind::Opened(opened) => self.describe(opened),
            enter_response::Kind::Frame(frame) => {
                let by_rank = |worker: &Worker| worker.about.rank;
                if let Ok(at) = self.workers.binary_search_by_key(&frame.rank, by_rank) {
                    self.receive_frame(at, frame);
                }
            }
        }
    }

    fn describe(&mut self, opened: SessionOpened) {
        if self.workers.is_empty() {
            let mut next_task = 0;
            for about in opened.workers.iter().cloned() {
                let first_task = if self.request.is_step() { next_task } else { about.rank };
                next_task += about.tasks;
                self.workers.push(Worker {
                    about,
                    first_task,
                    link: Link::new(opened.workers.len()),
                    port: 0,
                    has_started: false,
                    is_connected: false,
                    is_finished: false,
                });
            }
            if self.is_terminating {
                self.broadcast(&Body::Terminate(false));
            } else if !self.request.is_launched_by_client() {
                self.started();
            }
        }
        if let Some(step) = opened.step.as_ref().filter(|step| step.ended_ms > 0)
            && self.workers.is_empty()
        {
            self.is_interrupted = true;
            self.notify(format!("step {} was canceled before it started", step.number));
        }
        self.opened = Some(opened);
    }

    fn receive_frame(&mut self, at: usize, frame: Frame) {
        let worker = &mut self.workers[at];
        let body = match frame.body {
            Some(Body::Hello(_)) => {
                (worker.has_started, worker.is_connected) = (true, true);
                worker.link.rewind();
                self.unsent.insert(at);
                return;
            }
            Some(Body::Gone(_)) => frame.body,
            _ => worker.link.receive(frame),
        };
        let Some(body) = body.filter(|_| !worker.is_finished) else { return };
        self.unacknowledged.insert(at);
        match body {
            Body::Data(Data { bytes, task, stderr }) => {
                let task = worker.first_task.saturating_add(task);
                self.events.push_back(Event::Output { task, stderr, bytes });
            }
            Body::Ready(port) => {
                (worker.port, self.ready) = (port, self.ready + 1);
                if self.ready == self.workers.len() && !self.is_terminating {
                    self.launch();
                }
            }
            Body::Fence(fence) => {
                for fence in self.barrier.arrive(at, fence, self.workers.len()) {
                    self.broadcast(&Body::Fence(fence));
                }
                if self.finished > 0 {
                    self.abort_if_stuck(0..self.workers.len());
                }
            }
            Body::Notice(text) => self.notify(text),
            Body::TaskExit(exit) => self.task_failed(at, &exit),
            Body::Exit(exit) => {
                self.code = self.code.max(exit.code);
                self.finish(at, &exit.message, exit.code != 0);
            }
            Body::Gone(why) => {
                self.is_interrupted = true;
                self.finish(at, &why, true);
            }
            _ => {}
        }
        self.acknowledge();
    }

    fn launch(&mut self) {
        if let Some(task) = self.request.launch.input_task.filter(|task| *task >= self.tasks()) {
            self.notify(format!(
                "cannot send input to task {task}: the step has ranks 0 to {}",
                self.tasks() - 1
            ));
            self.is_interrupted = true;
            return self.stop(true);
        }
        let addrs: Vec<String> = self.workers.iter().map(|one| one.about.addr.clone()).collect();
        let layout = StepLayout {
            tasks_per_node: self.workers.iter().map(|worker| worker.about.tasks).collect(),
            node: 0,
            hosts: Some(hostlist::compress(&addrs))
                .filter(|list| list.len() <= MAX_HOSTS_BYTES)
                .unwrap_or_default(),
            master_addr: addrs[0].clone(),
            master_port: self.workers[0].port,
            ranks: self.workers.iter().map(|worker| worker.about.rank).collect(),
        };
        for at in 0..self.workers.len() {
            let layout = Some(StepLayout { node: at as u32, ..layout.clone() });
            let launch = self.request.launch_of(self.workers[at].about.rank).clone();
            self.send(at, Body::Launch(Launch { layout, ..launch }));
        }
        self.started();
    }

    fn started(&mut self) {
        self.is_launched = true;
        let opened = Box::new(self.opened.clone().unwrap_or_default());
        self.events.push_back(Event::Started { tasks: self.tasks(), opened });
    }

    fn tasks(&self) -> u32 {
        self.workers.iter().map(|worker| worker.about.tasks).sum()
    }

    fn report_exit(&mut self) {
        if std::mem::take(&mut self.request.reports_first_exit) {
            self.events.push_back(Event::Exited);
        }
    }

    fn task_failed(&mut self, at: usize, exit: &Exit) {
        self.report_exit();
        let Worker { about, first_task, .. } = &self.workers[at];
        self.failures += 1;
        if exit.abort {
            self.notify(format!("{}: {}", about.node, exit.message));
        } else if self.failures <= NAMED_FAILURES && self.tasks() > 1 {
            let noun = if self.request.is_step() { "task" } else { "worker" };
            let task = first_task.saturating_add(exit.task);
            self.notify(format!("{noun} {task} on {}: {}", about.node, exit.message));
        }
        // Open MPI ranks also abort when they lose a peer, so all workers adopt the code of the first abort.
        if exit.abort && !self.is_terminating && pmix::is_requested(&self.request.launch) {
            self.broadcast(&Body::TaskExit(exit.clone()));
        }
        if exit.abort || !self.request.keeps_going {
            self.stop(true);
        }
    }

    fn finish(&mut self, at: usize, message: &str, has_failed: bool) {
        self.report_exit();
        let worker = &mut self.workers[at];
        worker.is_finished = true;
        worker.link.acknowledge();
        self.finished += 1;
        self.unsent.insert(at);
        if !message.is_empty() && !self.last_notice.ends_with(message) {
            self.notify(format!("{}: {message}", self.workers[at].about.node));
        }
        if has_failed && !(self.request.keeps_going && self.is_launched) {
            self.stop(true);
        }
        self.abort_if_stuck(at..at + 1);
    }

    /// Aborts the step if an MPI barrier waits for one of these workers, and all tasks of that worker have exited.
    fn abort_if_stuck(&mut self, mut positions: Range<usize>) {
        let is_missing = |at: &usize| self.workers[*at].is_finished && self.barrier.awaits(*at);
        let Some(at) = positions.find(is_missing).filter(|_| !self.is_terminating) else { return };
        let Worker { about, first_task, .. } = &self.workers[at];
        self.notify(format!("{}: {}", about.node, pmi::describe_missing(first_task)));
        self.code = self.code.max(1);
        // The workers record this code, so that the step also fails in the job's history.
        self.broadcast(&Body::TaskExit(Exit { code: self.code, abort: true, ..Exit::default() }));
        self.stop(true);
    }

    /// Tells the user on which nodes tasks are still running. The first line has the words of Slurm's `srun`.
    pub(crate) fn report(&mut self) {
        let Some(opened) = &self.opened else { return };
        let step = opened.step.as_ref().map_or(0, |step| step.number);
        let mut lines = vec!["interrupt (one more within 1 sec to abort)".to_owned()];
        for (is_finished, state) in [(false, "running"), (true, "exited")] {
            let workers = self.workers.iter().filter(|worker| worker.is_finished == is_finished);
            let nodes: Vec<String> = workers.map(|worker| worker.about.node.clone()).collect();
            if !nodes.is_empty() {
                let nodes = hostlist::compress(&nodes);
                lines.push(format!("StepId={}.{step} tasks on {nodes}: {state}", opened.job));
            }
        }
        self.events.extend(lines.into_iter().map(Event::Notice));
    }

    /// Tells the user, unless another worker has just said the same.
    pub(crate) fn notify(&mut self, text: String) {
        if text != self.last_notice {
            self.last_notice.clone_from(&text);
            self.events.push_back(Event::Notice(text));
        }
    }

    /// Terminates all processes, or cancels the step if it has not been launched.
    pub(crate) fn terminate(&mut self) {
        self.is_cancel_due |= self.request.is_step() && !self.is_launched;
        self.is_terminating = true;
        self.broadcast(&Body::Terminate(false));
    }

    fn stop(&mut self, is_excused: bool) {
        if !std::mem::replace(&mut self.is_terminating, true) {
            self.broadcast(&Body::Terminate(is_excused));
        }
    }

    /// Whether more input can be sent. A terminal's input must not precede the launch, which would discard it.
    pub(crate) fn has_room(&self) -> bool {
        self.is_launched && self.readers().all(|at| self.workers[at].link.has_room())
    }

    /// Sends input, or its end.
    pub(crate) fn input(&mut self, bytes: Option<Vec<u8>>) {
        let data = |bytes| Body::Data(Data { bytes, ..Data::default() });
        let body = bytes.map_or(Body::EndOfInput(true), data);
        for at in self.readers().collect::<Vec<_>>() {
            self.send(at, body.clone());
        }
    }

    /// The positions of the workers that receive input.
    fn readers(&self) -> impl Iterator<Item = usize> {
        let only = self.request.launch.input_task;
        let reads = move |worker: &Worker| {
            let tasks = worker.first_task..worker.first_task + worker.about.tasks;
            !worker.is_finished && only.is_none_or(|task| tasks.contains(&task))
        };
        (0..self.workers.len()).filter(move |at| reads(&self.workers[*at]))
    }

    pub(crate) fn broadcast(&mut self, body: &Body) {
        (0..self.workers.len()).for_each(|at| self.send(at, body.clone()));
    }

    fn send(&mut self, at: usize, body: Body) {
        if !self.workers[at].is_finished {
            self.workers[at].link.send(body);
            self.unsent.insert(at);
        }
    }

    /// The next message for the current connection.
    pub(crate) fn next_request(&mut self) -> Option<enter_request::Kind> {
        if std::mem::take(&mut self.is_cancel_due) {
            return Some(enter_request::Kind::Cancel(true));
        }
        while let Some(&at) = self.unsent.first() {
            let worker = &mut self.workers[at];
            match worker.is_connected.then(|| worker.link.next_frame()).flatten() {
                Some(frame) => {
                    let frame = Frame { rank: worker.about.rank, ..frame };
                    return Some(enter_request::Kind::Frame(frame));
                }
                None => self.unsent.remove(&at),
            };
        }
        None
    }

    pub(crate) fn has_event(&self) -> bool {
        !self.events.is_empty()
    }

    pub(crate) fn next_event(&mut self) -> Option<Event> {
        let event = self.events.pop_front();
        self.acknowledge();
        event
    }

    /// Workers send more output only after the local end has taken the earlier output.
    fn acknowledge(&mut self) {
        while self.events.is_empty()
            && let Some(at) = self.unacknowledged.pop_first()
        {
            self.workers[at].link.acknowledge();
            self.unsent.insert(at);
        }
    }

    /// The result, once all processes have exited. The end of a step must also be in the log, because the job may end
    /// as soon as this client exits.
    pub(crate) fn ending(&self) -> Option<Ending> {
        let is_recorded = self.opened.as_ref()?.step.as_ref().is_none_or(|step| step.ended_ms > 0);
        (is_recorded && self.finished == self.workers.len()).then(|| match self.code {
            0 if self.is_interrupted => Ending::Interrupted,
            code => Ending::Exited(u8::try_from(code).unwrap_or(u8::MAX)),
        })
    }
}
