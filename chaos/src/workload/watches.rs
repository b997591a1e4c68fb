//! Simulates clients that wait for a job as `rowen submit --wait` does. A client watches the job on a stream from one
//! replica. If the stream breaks, the client resumes on another replica from the last index that it received.
//!
//! The updates are checked against the log: indexes increase, each update matches the state at its index, no lasting
//! change is omitted, and every watcher sees the job finish.

use futures::StreamExt as _;
use rowen_api::v1::{self, job_service_server::JobService as _};
use rowen_server::{RunningReplica, convert};
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::JobId,
    scheduler::jobs::Job,
};
use tokio::task::AbortHandle;
use tonic::Code;

use crate::{
    checks::invariant::Invariant,
    world::{
        World,
        inbox::Arrived,
        message::{Event, ReplicaAt},
        net::Host,
        rng::Rng,
    },
};

/// A change that persists for this long must have been sent, even while the stream checks whether its replica is cut off.
const LASTS_MS: u64 = 1_000;
/// The percentage of jobs that a client watches.
const WATCHED_PERCENT: u64 = 40;

/// The status of a job that a watcher observes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Look {
    state: v1::JobState,
    pub(crate) attempt: u32,
    /// The reason's code. The message is not compared, because names in it may change.
    reason: String,
}

/// A message on a watch stream.
#[derive(Clone, Debug)]
pub(crate) enum Shown {
    Job { look: Look, index: u64 },
    Failed(Code),
    End,
}

/// All clients that watch a job.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    list: Vec<Watch>,
    streams: u64,
}

#[derive(Debug)]
struct Watch {
    job: JobId,
    /// The last index that the watcher received, or 0 if it has received nothing.
    index: u64,
    look: Option<Look>,
    over: bool,
    /// Whether a restore lost the job, so that its ID no longer identifies it.
    lost: bool,
    /// The number of streams that have failed since the last update.
    failures: usize,
    open: Option<Open>,
}

/// An open watch stream.
#[derive(Debug)]
struct Open {
    stream: u64,
    replica: ReplicaAt,
    life: u64,
    pump: Option<AbortHandle>,
    /// The last status that the replica sent, and its index.
    said: Option<(Look, u64)>,
    /// A newer status that the replica has not sent yet, and the time when it was first observed.
    unsaid: Option<(Look, u64)>,
    /// The arrival time of the last message. Later messages cannot arrive earlier, because a stream preserves order.
    arrives_ms: u64,
}

impl Look {
    pub(crate) fn of(view: &Cluster, job: &Job) -> Look {
        let told = Words::new(view, Reader::Everything).reason(job);
        let state = convert::job_state_to_proto(job.state);
        Look { state, attempt: job.attempt, reason: told.code.to_owned() }
    }

    fn shown(job: v1::Job) -> Look {
        Look {
            state: job.state(),
            attempt: job.attempt,
            reason: job.why.map_or_else(String::new, |why| why.code),
        }
    }

    fn ended(&self) -> bool {
        use v1::JobState::{Cancelled, Completed, Failed};
        matches!(self.state, Completed | Failed | Cancelled)
    }

    pub(crate) fn runs(&self) -> bool {
        self.state == v1::JobState::Running
    }
}

impl World {
    /// Randomly decides whether the client that submitted `job` watches it.
    pub(crate) fn may_watch(&mut self, job: JobId) {
        let watched = Rng::new(job.0 ^ 0x7761_7463).chance(WATCHED_PERCENT);
        let mut all = self.watches.list.iter();
        if watched && !all.any(|watch| watch.job == job && !watch.lost) {
            let watch = Watch {
                job,
                index: 0,
                look: None,
                over: false,
                lost: false,
                failures: 0,
                open: None,
            };
            self.watches.list.push(watch);
            self.open_watch(self.watches.list.len() - 1);
        }
    }

    /// Opens a watch stream on a random replica.
    pub(crate) fn open_watch(&mut self, watch: usize) {
        let known = &self.watches.list[watch];
        if known.over || known.open.is_some() {
            return;
        }
        let active = self.group.active();
        let replica = self.context.rng.pick(&active).expect("a group is never empty");
        // Followers redirect an initial request to the leader. A watcher that only picked random replicas might never
        // reach the leader.
        let is_told = self.healed && known.failures >= 2 * active.len();
        let replica = self.group.leader().filter(|_| is_told).map_or(replica, |(_, at)| at);
        let there = Host::Replica(self.group.seats[replica].id);
        match self.group.net().fate_us(Host::Client, there).first() {
            Some(us) => {
                let event = Event::WatchAsked { watch, replica };
                self.context.later(us.div_ceil(1_000), event);
            }
            None => self.watch_again(watch),
        }
    }

    fn watch_again(&mut self, watch: usize) {
        let in_ms = self.context.rng.between(100, 2_000);
        self.context.later(in_ms, Event::Watch { watch });
    }

    /// Handles a watch request's arrival at a replica.
    pub(crate) fn watch_asked(&mut self, watch: usize, replica: ReplicaAt) {
        let seat = &self.group.seats[replica];
        let (Some(shell), Some(process)) = (&seat.shell, &seat.process) else {
            return self.watch_again(watch);
        };
        self.watches.streams += 1;
        let (stream, life) = (self.watches.streams, seat.life);
        let known = &mut self.watches.list[watch];
        let id = known.job.to_string();
        let mut request = RunningReplica::authorized(v1::WatchJobRequest { id });
        // The watcher either resumes from its last index, or starts from the current state.
        if known.index > 0 && self.context.rng.chance(60) {
            request.metadata_mut().insert(rowen_api::READ_KEY, known.index.into());
        }
        let (jobs, inbox) = (shell.jobs(), self.inbox.clone());
        let pump = process.spawn(async move {
            let say = |shown| inbox.push(Arrived::Watched { watch, stream, shown });
            let mut changes = match jobs.watch_job(request).await {
                Ok(answer) => Box::pin(answer.into_inner()),
                Err(status) => return say(Shown::Failed(status.code())),
            };
            drop(jobs);
            loop {
                match changes.next().await {
                    Some(Ok(job)) => {
                        let index = job.index;
                        say(Shown::Job { look: Look::shown(job), index });
                    }
                    Some(Err(status)) => return say(Shown::Failed(status.code())),
                    None => return say(Shown::End),
                }
            }
        });
        known.open = Some(Open {
            stream,
            replica,
            life,
            pump: Some(pump.abort_handle()),
            said: None,
            unsaid: None,
            arrives_ms: 0,
        });
    }

    /// Checks a message that a replica sends to a watcher, and schedules its delivery.
    pub(crate) fn watch_says(&mut self, watch: usize, stream: u64, shown: Shown) {
        let known = &mut self.watches.list[watch];
        let job = known.job;
        let Some(open) = known.open.as_mut().filter(|open| open.stream == stream) else { return };
        if let Shown::Job { look, index } = &shown {
            let fell = open.said.as_ref().is_some_and(|(_, before)| before >= index);
            open.said = Some((look.clone(), *index));
            open.unsaid = None;
            let was = self.control.look(job, *index);
            let found = match (fell, was) {
                (true, _) => Some(format!("a watch of job {job} received #{index} out of order")),
                (_, Some(was)) if was == look => None,
                (_, was) => {
                    Some(format!("a watcher of job {job} received {look:?} at #{index}: {was:?}"))
                }
            };
            self.context.check(Invariant::StreamsOrdered, found);
        }
        let replica = self.watches.list[watch].open.as_ref().expect("looked up above").replica;
        let here = Host::Replica(self.group.seats[replica].id);
        let fate = self.group.net().fate_us(here, Host::Client);
        let open = self.watches.list[watch].open.as_mut().expect("looked up above");
        match fate.first() {
            Some(us) => {
                open.arrives_ms = open.arrives_ms.max(self.context.now_ms + us.div_ceil(1_000));
                self.context.events.add(open.arrives_ms, Event::Shown { watch, stream, shown });
            }
            // The message is lost, which breaks the stream. The watcher detects this after a delay.
            None => {
                open.pump.take().inspect(AbortHandle::abort);
                let in_ms = self.context.rng.between(500, 6_000);
                self.context.later(in_ms, Event::WatchBroke { watch, stream });
            }
        }
    }

    /// Handles a message's arrival at the watcher.
    pub(crate) fn shown(&mut self, watch: usize, stream: u64, shown: Shown) {
        let known = &mut self.watches.list[watch];
        let job = known.job;
        if known.open.as_ref().is_none_or(|open| open.stream != stream) {
            return;
        }
        match shown {
            Shown::Job { look, index } => {
                let back = index < known.index;
                let found = back.then(|| {
                    format!("a watcher of job {job} saw #{}, then again #{index}", known.index)
                });
                let starts = look.runs() && known.look.as_ref().is_none_or(|look| !look.runs());
                let attempt = look.attempt;
                (known.index, known.over, known.failures) = (index, look.ended(), 0);
                known.look = Some(look);
                if known.over {
                    known.open = None;
                }
                self.context.check(Invariant::StreamsOrdered, found);
                if starts {
                    self.may_read_log(job, attempt);
                }
            }
            Shown::Failed(Code::NotFound) if self.control.look(job, u64::MAX).is_none() => {
                (known.open, known.over, known.lost) = (None, true, true); // A restore has lost the job.
            }
            Shown::Failed(Code::NotFound) => {
                let what = format!("a watcher of job {job} received a not-found error");
                self.context.finding(Invariant::StreamsOrdered, what);
            }
            Shown::Failed(_) | Shown::End => self.watch_broke(watch, stream),
        }
    }

    /// Handles a watcher's detection of a broken stream, and schedules a retry.
    pub(crate) fn watch_broke(&mut self, watch: usize, stream: u64) {
        let known = &mut self.watches.list[watch];
        if let Some(open) = known.open.take_if(|open| open.stream == stream) {
            open.pump.inspect(AbortHandle::abort);
            known.failures += 1;
            self.watch_again(watch);
        }
    }

    /// Breaks the watch streams of a replica whose process has exited.
    pub(crate) fn watches_end(&mut self, replica: ReplicaAt) {
        for watch in 0..self.watches.list.len() {
            let open = self.watches.list[watch].open.as_ref();
            if let Some(open) = open.filter(|open| open.replica == replica) {
                let stream = open.stream;
                let in_ms = self.context.rng.between(1, 6_000);
                self.context.later(in_ms, Event::WatchBroke { watch, stream });
            }
        }
    }

    /// Checks that no stream withholds a change for longer than [`LASTS_MS`] after its replica applied it.
    pub(crate) fn look_at_watches(&mut self) {
        let World { watches, group, context, .. } = self;
        for watch in &mut watches.list {
            let Some(open) = &mut watch.open else { continue };
            let seat = &group.seats[open.replica];
            let runs =
                seat.life == open.life && seat.process.as_ref().is_some_and(|p| !p.is_frozen());
            let (Some(shell), Some((said, _)), true, true) =
                (&seat.shell, &open.said, runs, open.pump.is_some())
            else {
                open.unsaid = None;
                continue;
            };
            let view = shell.view();
            let look = view.jobs().get(watch.job).map(|job| Look::of(&view, job));
            let Some(look) = look.filter(|look| look != said) else {
                open.unsaid = None;
                continue;
            };
            let since_ms = match &open.unsaid {
                Some((before, since_ms)) if *before == look => *since_ms,
                _ => {
                    open.unsaid = Some((look, context.now_ms));
                    continue;
                }
            };
            context.checked.add(Invariant::StreamsOrdered, 1);
            if context.now_ms > since_ms + LASTS_MS {
                let what = format!(
                    "a watcher of job {} at replica {} last received {said:?}; since {since_ms} it is {:?}",
                    watch.job, open.replica, open.unsaid
                );
                context.finding(Invariant::StreamsOrdered, what);
                return;
            }
        }
    }

    /// Checks that after convergence, every watcher has received its job's current status.
    pub(crate) fn check_watches(&mut self) {
        let World { watches, control, context, .. } = self;
        for watch in watches.list.iter().filter(|watch| !watch.lost) {
            let now = control.look(watch.job, u64::MAX);
            let knows = watch.look.as_ref() == now || now.is_none();
            let found = (!knows).then(|| {
                let Watch { job, look, index, .. } = watch;
                format!("a watcher of job {job} last received {look:?} at #{index}; it is {now:?}")
            });
            context.check(Invariant::StreamsOrdered, found);
        }
    }

    /// Resets the watches after a restore to `index`. Updates from later entries no longer count, and jobs that were
    /// submitted later are lost.
    pub(crate) fn roll_back_watches(&mut self, index: u64) {
        for watch in &mut self.watches.list {
            watch.lost |= self.control.look(watch.job, index).is_none();
            (watch.index, watch.over) = (watch.index.min(index), watch.lost);
            watch.open = None;
        }
        for watch in 0..self.watches.list.len() {
            self.watch_again(watch);
        }
    }
}
