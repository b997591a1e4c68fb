//! A cluster in virtual time, consisting of one replica's core, its planner, and simulated agents. There is no
//! consensus: each entry is applied immediately.

use std::collections::BTreeMap;

use rowen_experiment::Events;
use rowen_placement::{MAX_DECISIONS, MAX_IDLE_MS, planned_starts};
use rowen_server::{Answer, Core, Planner, desired_tasks};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        market::{Lease, LeasePhase, Trade},
    },
    model::{
        AllocationId, Effect, Epoch, GpuMask, JobId, NodeId, Replan, Reply, codec,
        reasons::{Obstacle, Refusal, Why},
    },
    scheduler::{
        care::Care,
        jobs::{FillerSpec, Job, JobSpec},
        nodes::{Liveness, NodeReport, Owner, TaskPhase, TaskReport},
    },
    verify::Violation,
};
use rowen_topology::FabricRecord;

use crate::sim::{
    Progress,
    cadence::{Cadence, Limits},
    curve::Curve,
};

/// The unix time at which every world begins. It is not 0, which would often mean "not yet".
pub const START_MS: u64 = 1_600_000_000_000;
/// A simulation ends after so many ticks in which nothing could change any more.
const STUCK_TICKS: u32 = 5;
/// How many violations are kept. One is enough to fail.
const VIOLATIONS: usize = 100;
/// Exit code after SIGKILL.
const KILLED: i32 = 137;
/// How long the hand-over or the hand-back of a leased node takes.
const HAND_MS: u64 = 20_000;

/// How long things take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// From the decision to start a task until its agent reports that it runs.
    pub launch_ms: u64,
    /// From SIGTERM to the end of a task; its notice bounds it.
    pub stop_ms: u64,
    /// How long an attempt takes to read the checkpoint from which it goes on.
    pub resume_ms: u64,
    /// From a change of the state until the plan for it is applied.
    pub plan_ms: u64,
    /// Between two ticks of the state's clock.
    pub tick_ms: u64,
    /// After how many entries the invariants of the state are checked; 0: only at the end.
    pub verify_every: u64,
}

impl Default for Pace {
    fn default() -> Self {
        Pace {
            launch_ms: 1_000,
            stop_ms: 5_000,
            resume_ms: 0,
            plan_ms: 10,
            tick_ms: 60_000,
            verify_every: 0,
        }
    }
}

/// A cluster in virtual time.
#[derive(Debug)]
pub struct World {
    core: Core,
    index: u64,
    start_ms: u64,
    now_ms: u64,
    pace: Pace,
    events: Events<Event>,
    tasks: BTreeMap<TaskKey, Task>,
    /// GPU time served by instances that have ended.
    served_gpu_ms: u64,
    work: BTreeMap<JobId, Work>,
    ended: Vec<Job>,
    to_submit: usize,
    live: usize,
    planner: Planner,
    cadence: Cadence,
    stuck_ticks: u32,
    /// Whether an [`Event::Hand`] is to come.
    hands: bool,
    violations: Vec<Violation>,
    /// Jobs, queues and reservations that the cluster refused, and jobs that never ended.
    wrong: Vec<String>,
    /// The first planned start of each gang, if [`World::note_planned_starts`] was called.
    planned: Option<BTreeMap<JobId, u64>>,
    /// What it looked like over time, if [`World::note_curve`] was called.
    curve: Option<Curve>,
    /// GPU time that instances had served at each tick, if [`World::note_served`] was called.
    served_by_tick: Option<Vec<u64>>,
    /// Every entry with its index, if [`World::keep_log`] was called.
    log: Option<Vec<(u64, Entry)>>,
}

#[derive(Debug)]
enum Event {
    Ask(Box<Command>),
    Submit(Box<JobSpec>, u64),
    Up(TaskKey),
    /// An instance of a served filler has warmed up and passes its probe.
    Ready(TaskKey),
    Exit(TaskKey, i32),
    /// The hand-overs and hand-backs that are due succeed.
    Hand,
    Plan,
    Tick,
}

/// What a job still has to do.
#[derive(Clone, Copy, Debug)]
struct Work {
    left_ms: u64,
    /// It has a checkpoint to go on from.
    resumes: bool,
}

impl Work {
    /// How long its next attempt runs.
    fn length_ms(self, pace: &Pace) -> u64 {
        self.left_ms + if self.resumes { pace.resume_ms } else { 0 }
    }

    /// An attempt was stopped after `ran_ms`. The next one goes on from its last checkpoint.
    fn cut_short(&mut self, ran_ms: u64, interval_ms: Option<u64>, pace: &Pace) {
        let new_ms = ran_ms.saturating_sub(self.length_ms(pace) - self.left_ms);
        let kept_ms = interval_ms.map_or(0, |interval_ms| new_ms / interval_ms * interval_ms);
        self.left_ms = self.left_ms.saturating_sub(kept_ms);
        self.resumes |= kept_ms > 0;
    }
}

type TaskKey = (AllocationId, u32);

/// A task on its simulated agent.
#[derive(Debug)]
struct Task {
    node: NodeId,
    epoch: Epoch,
    job: Option<JobId>,
    /// Since when it runs; 0: not yet.
    up_ms: u64,
    /// When it ends, once it was told to stop.
    ends_ms: Option<u64>,
}

impl World {
    /// A cluster with that fabric, on which all agents are up.
    pub fn new(fabric: FabricRecord, pace: Pace) -> World {
        World::on(Core::newest(), fabric, pace)
    }

    /// Like [`World::new`], on this empty core.
    pub fn on(core: Core, fabric: FabricRecord, pace: Pace) -> World {
        World::at(core, START_MS, pace).with_fabric(fabric)
    }

    /// Like [`World::new`], at another time than [`START_MS`].
    pub(crate) fn starting(start_ms: u64, fabric: FabricRecord, pace: Pace) -> World {
        World::at(Core::newest(), start_ms, pace).with_fabric(fabric)
    }

    fn with_fabric(mut self, fabric: FabricRecord) -> World {
        self.apply("operator", Command::SetFabric(fabric));
        let nodes: Vec<NodeId> = self.cluster().nodes().iter().map(|(id, _)| id).collect();
        for node in nodes {
            self.apply("agent", Command::NodeUp(hello(node)));
        }
        self
    }

    /// A cluster that goes on from the state of `core`. Gangs that run there have `left_ms` to go.
    pub fn resume(core: Core, left_ms: &BTreeMap<JobId, u64>, pace: Pace) -> World {
        let cluster = core.cluster();
        let (start_ms, index) = (cluster.now_ms(), cluster.applied());
        let live = cluster.jobs().iter().filter(|(_, job)| !job.state.ended());
        let live: Vec<JobId> = live.map(|(id, _)| id).collect();
        let nodes: Vec<NodeId> = cluster.nodes().iter().map(|(id, _)| id).collect();
        let mut world = World { index, ..World::at(core, start_ms, pace) };
        world.live = live.len();
        let work =
            |id: JobId| Work { left_ms: left_ms.get(&id).copied().unwrap_or(0), resumes: false };
        world.work = live.into_iter().map(|id| (id, work(id))).collect();
        nodes.into_iter().for_each(|node| world.agent_hears(node));
        world.wake_planner(Replan::All);
        world
    }

    fn at(core: Core, start_ms: u64, pace: Pace) -> World {
        let mut events = Events::default();
        events.add(start_ms + pace.tick_ms, Event::Tick);
        World {
            core,
            index: 0,
            start_ms,
            now_ms: start_ms,
            pace,
            events,
            tasks: BTreeMap::new(),
            served_gpu_ms: 0,
            work: BTreeMap::new(),
            ended: Vec::new(),
            to_submit: 0,
            live: 0,
            planner: match pace.tick_ms > MAX_IDLE_MS {
                true => Planner::for_rare_ticks(),
                false => Planner::default(),
            },
            cadence: Cadence::default(),
            stuck_ticks: 0,
            hands: false,
            violations: Vec::new(),
            wrong: Vec::new(),
            planned: None,
            curve: None,
            served_by_tick: None,
            log: None,
        }
    }

    /// Keeps the planned start of each gang from now on.
    pub fn note_planned_starts(&mut self) {
        self.planned = Some(BTreeMap::new());
    }

    /// Keeps what the cluster looks like over time from now on.
    pub fn note_curve(&mut self) {
        self.curve = Some(Curve::default());
    }

    /// Keeps at each tick what instances have served from now on.
    pub fn note_served(&mut self) {
        self.served_by_tick = Some(Vec::new());
    }

    /// [`World::served_gpu_ms`] at each tick since then.
    pub fn served_by_tick(&self) -> &[u64] {
        self.served_by_tick.as_deref().unwrap_or_default()
    }

    /// Keeps the log from now on.
    pub fn keep_log(&mut self) {
        self.log = Some(Vec::new());
    }

    /// The log since [`World::keep_log`].
    pub fn log(&self) -> &[(u64, Entry)] {
        self.log.as_deref().unwrap_or_default()
    }

    /// A job comes `after_ms` after the start and, once all its tasks are up, runs for
    /// `duration_ms`. After an attempt that was cut short the next one goes on from the last
    /// checkpoint, if it writes any.
    pub fn submit(&mut self, after_ms: u64, spec: JobSpec, duration_ms: u64) {
        self.to_submit += 1;
        let at_ms = self.start_ms + after_ms;
        self.events.add(at_ms, Event::Submit(Box::new(spec), duration_ms));
    }

    /// A filler is deployed `after_ms` after the start. Its instances run until they must end.
    pub fn deploy(&mut self, after_ms: u64, spec: FillerSpec) {
        self.ask(after_ms, Command::DeployFiller(spec));
    }

    /// The operator asks for something `after_ms` after the start.
    pub fn ask(&mut self, after_ms: u64, command: Command) {
        self.events.add(self.start_ms + after_ms, Event::Ask(Box::new(command)));
    }

    /// Runs until every job has ended, or until nothing can change any more. `progress` is told of each job that ends.
    pub fn run(&mut self, progress: Progress<'_>) {
        let mut told = self.ended.len();
        while self.to_submit + self.live > 0 && self.stuck_ticks < STUCK_TICKS && self.step() {
            progress((self.ended.len() - told) as u64);
            told = self.ended.len();
        }
        self.close();
        let is_limited = |job: &&Job| {
            let why = job.reason.why().filter(|_| job.state.waits());
            why.is_some_and(|why| {
                matches!(why, Why::AtLimit { .. }) || why.obstacle() == Some(Obstacle::Limit)
            })
        };
        if self.unfinished() > self.cluster().jobs().values().filter(is_limited).count() {
            self.wrong.push(format!("{} jobs never finished", self.unfinished()));
        }
    }

    /// Runs for this long.
    pub fn run_for(&mut self, ms: u64) {
        self.advance_to(ms);
        self.close();
    }

    /// Handles all events up to this time after the start, without verifying the state.
    pub fn advance_to(&mut self, ms: u64) {
        let end_ms = self.start_ms + ms;
        while self.events.next_ms().is_some_and(|next_ms| next_ms <= end_ms) && self.step() {}
        self.now_ms = end_ms;
    }

    /// Brings the meters up to the last instant.
    fn close(&mut self) {
        self.apply("leader", Command::Tick);
        self.verify();
    }

    /// The production core that decides.
    pub fn core(&self) -> &Core {
        &self.core
    }

    /// The state of the cluster.
    pub fn cluster(&self) -> &Cluster {
        self.core.cluster()
    }

    /// Ended jobs in the order of their ends, as the archive has them.
    pub fn ended(&self) -> &[Job] {
        &self.ended
    }

    /// Jobs that have not ended.
    pub fn unfinished(&self) -> usize {
        self.to_submit + self.live
    }

    /// What went wrong: invariants that did not hold, jobs and queues that were refused,
    /// jobs that never ended.
    pub fn failures(&self) -> Vec<String> {
        let violations = self.violations.iter().map(ToString::to_string);
        violations.chain(self.wrong.iter().cloned()).collect()
    }

    /// Virtual time since the start.
    pub fn elapsed_ms(&self) -> u64 {
        self.now_ms - self.start_ms
    }

    /// The gangs that have ended, with the first planned start of each.
    pub fn planned_starts(&self) -> impl Iterator<Item = (&Job, u64)> {
        let planned = self.planned.as_ref();
        self.ended.iter().filter_map(move |job| Some((job, *planned?.get(&job.id)?)))
    }

    /// GPU time in which instances of fillers served: they were warm, and not told to go yet.
    pub fn served_gpu_ms(&self) -> u64 {
        let live = self.tasks.iter().map(|(key, task)| self.served_by(*key, task));
        self.served_gpu_ms + live.sum::<u64>()
    }

    /// The IDs of the instances that have warmed up, each with the time until its SIGTERM if it is stopping.
    pub(crate) fn warm_instances(&self) -> impl Iterator<Item = (u64, Option<u64>)> {
        let warm = self.tasks.iter().filter(|(key, task)| self.served_by(**key, task) > 0);
        warm.filter_map(|((id, _), _)| {
            let stop = self.cluster().allocations().get(*id)?.stop;
            Some((
                id.0,
                stop.map(|stop| (stop.since_ms + stop.withdraw_ms).saturating_sub(self.now_ms)),
            ))
        })
    }

    fn served_by(&self, (id, _): TaskKey, task: &Task) -> u64 {
        let Some(allocation) = self.cluster().allocations().get(id) else { return 0 };
        let Owner::Instance { filler, .. } = allocation.owner else { return 0 };
        let warm_up_ms = self.cluster().fillers().get(filler).map_or(0, |one| one.spec.warm_up_ms);
        let until_ms = allocation.stop.map_or(self.now_ms, |stop| stop.since_ms);
        let gpus = u64::from(allocation.resources.place_gpus());
        if task.up_ms == 0 { 0 } else { until_ms.saturating_sub(task.up_ms + warm_up_ms) * gpus }
    }

    /// What it looked like over time.
    pub(crate) fn curve(&self) -> Option<&Curve> {
        self.curve.as_ref()
    }

    /// Handles everything that happens at the next instant. All reports of tasks are one entry.
    fn step(&mut self) -> bool {
        let Some(now_ms) = self.events.next_ms() else { return false };
        self.now_ms = now_ms;
        let mut reports = Vec::new();
        let mut plan = false;
        while let Some(event) = self.events.take_due(now_ms) {
            match event {
                Event::Ask(command) => self.ask_now(*command),
                Event::Submit(spec, duration_ms) => {
                    self.to_submit -= 1;
                    self.submit_now(*spec, duration_ms);
                }
                Event::Up(key) => reports.extend(self.task_up(key)),
                Event::Ready(key) => {
                    let task = self.tasks.get(&key).filter(|task| task.ends_ms.is_none());
                    reports.extend(task.map(|task| report(key, task, TaskPhase::Ready)));
                }
                Event::Exit(key, code) => reports.extend(self.task_exit(key, code)),
                Event::Hand => self.hand(),
                Event::Plan => plan = true,
                Event::Tick => self.tick(),
            }
        }
        if !reports.is_empty() {
            self.apply("agent", Command::Report(reports));
        }
        if plan {
            self.plan();
        }
        true
    }

    /// Submits a job immediately. Returns its ID unless the cluster rejects it.
    pub fn submit_now(&mut self, spec: JobSpec, duration_ms: u64) -> Option<JobId> {
        self.stuck_ticks = 0;
        match self.answer("operator", Command::SubmitJob(spec)) {
            Ok(Reply::Job(id)) => {
                self.live += 1;
                self.work.insert(id, Work { left_ms: duration_ms, resumes: false });
                Some(id)
            }
            Ok(other) => unreachable!("unexpected reply to a job submission: {other:?}"),
            Err(refusal) => {
                self.refuse(&refusal);
                None
            }
        }
    }

    /// Ends a job now, even if it is stopping in order to restart.
    pub(super) fn end_now(&mut self, job: JobId) {
        self.apply("operator", Command::CancelJob(job));
        let own = self.tasks.iter().filter(|(_, task)| task.job == Some(job));
        let own: Vec<TaskKey> = own.map(|(key, _)| *key).collect();
        let reports = own.into_iter().filter_map(|key| self.task_exit(key, 0)).collect();
        self.apply("agent", Command::Report(reports));
    }

    /// The time from the start to the next event. `None`: nothing can change without a new job.
    pub(crate) fn next_event_ms(&self) -> Option<u64> {
        let next_ms = self.events.next_ms().filter(|_| self.stuck_ticks < STUCK_TICKS);
        next_ms.map(|next_ms| next_ms - self.start_ms)
    }

    /// Limits how often the planner runs. Call it before the first job is submitted.
    pub(super) fn limit_planning(&mut self, limits: Limits) {
        self.cadence.limits = limits;
    }

    /// Sets the minimum time between two planning cycles.
    pub(super) fn set_planning_interval(&mut self, interval_ms: u64) {
        self.cadence.limits.interval_ms = interval_ms;
    }

    /// Runs the next planning cycle without waiting for the minimum interval.
    pub(super) fn hasten_planner(&mut self) {
        let due_ms = self.now_ms + self.pace.plan_ms;
        if self.cadence.hasten(due_ms) {
            self.events.add(due_ms, Event::Plan);
        }
    }

    /// The number of planning cycles so far.
    pub(super) fn cycles(&self) -> u64 {
        self.planner.cycles()
    }

    /// Gives a command at once.
    pub fn ask_now(&mut self, command: Command) {
        let heard = |node: NodeId| {
            let node = self.cluster().nodes().get(node);
            node.map_or((0, false), |node| (node.came, node.liveness == Liveness::Up))
        };
        let command = match command {
            // It must name the agent's present connection, or it would be ignored.
            Command::NodeLost { node, .. } => Command::NodeLost { node, came: heard(node).0 },
            Command::NodeUp(report) if heard(report.node).1 => return,
            // The tasks are simulated here, so the report has none to tell.
            Command::NodeUp(report) => Command::NodeUp(NodeReport { tasks: Vec::new(), ..report }),
            command => command,
        };
        if let Command::NodeLost { node, .. } = command {
            self.lose(node);
        }
        let must_be = matches!(
            command,
            Command::SetQueue(_)
                | Command::Reserve(_)
                | Command::Trade(_)
                | Command::Care(Care::SetPolicy(_))
        );
        if let Err(refusal) = self.answer("operator", command)
            && must_be
        {
            self.refuse(&refusal);
        }
    }

    fn refuse(&mut self, refusal: &Refusal) {
        if self.wrong.len() < VIOLATIONS {
            self.wrong.push(refusal.to_string());
        }
    }

    /// A node is lost with all its tasks. No agent reports their end.
    fn lose(&mut self, node: NodeId) {
        let gone = self.tasks.iter().filter(|(_, task)| task.node == node);
        let gone: Vec<TaskKey> = gone.map(|(key, _)| *key).collect();
        for key in gone {
            self.task_exit(key, KILLED);
        }
    }

    fn hand(&mut self) {
        let mut due: BTreeMap<_, Vec<NodeId>> = BTreeMap::new();
        for (lease, step, node) in Commerce::awaited_steps(self.cluster()) {
            due.entry((lease, step)).or_default().push(node);
        }
        for ((lease, step), done) in due {
            self.apply(
                "leader",
                Command::Trade(Box::new(Trade::Handed { lease, step, done, error: None })),
            );
        }
        // The ticks of a simulation are too far apart to end a notice in time.
        self.hands = false;
        self.apply("leader", Command::Tick);
    }

    fn tick(&mut self) {
        let awaits_reset = |job: &Job| matches!(job.reason.why(), Some(Why::AtLimit { excess, .. }) if excess.reset_ms.is_some() && !excess.is_final());
        let is_stuck = self.events.is_empty() && !self.cluster().queue().any(awaits_reset);
        self.stuck_ticks = if is_stuck { self.stuck_ticks + 1 } else { 0 };
        self.apply("leader", Command::Tick);
        let cluster = self.core.cluster();
        if let Some(planned) = self.planned.as_mut().filter(|_| cluster.queue().next().is_some()) {
            for (job, start) in planned_starts(cluster) {
                planned.entry(job).or_insert(start.by_ms);
            }
        }
        if let Some(curve) = &mut self.curve {
            curve.see(cluster);
        }
        let served_gpu_ms = self.served_by_tick.is_some().then(|| self.served_gpu_ms());
        if let Some(served) = &mut self.served_by_tick {
            served.extend(served_gpu_ms);
        }
        self.events.add(self.now_ms + self.pace.tick_ms, Event::Tick);
    }

    fn plan(&mut self) {
        let Some(replan) = self.cadence.start(self.now_ms) else { return };
        let command = self.planner.plan(self.core.cluster(), replan);
        assert_eq!(self.planner.waiting().panics(), &Default::default(), "the planner panicked");
        let Some(command) = command else { return };
        let full =
            matches!(&command, Command::CommitPlan(plan) if plan.decisions.len() >= MAX_DECISIONS);
        if !self.answer("planner", command).is_ok_and(|reply| reply.rejected().is_empty()) {
            self.planner.forget();
            self.cadence.retry();
        }
        if full {
            self.wake_planner(Replan::All);
        }
    }

    fn wake_planner(&mut self, replan: Replan) {
        if let Some(due_ms) = self.cadence.request(replan, self.now_ms, self.pace.plan_ms) {
            self.events.add(due_ms, Event::Plan);
        }
    }

    fn apply(&mut self, principal: &str, command: Command) {
        drop(self.answer(principal, command));
    }

    fn answer(&mut self, principal: &str, command: Command) -> Answer {
        self.index += 1;
        let entry =
            Entry { at_ms: self.now_ms, principal: principal.into(), request: None, command };
        let step = self.core.apply_entry(self.index, &entry);
        if let Some(log) = &mut self.log {
            log.push((self.index, entry));
        }
        for record in step.records.iter().filter(|record| record.key.starts_with(b"job/")) {
            let job: Job = codec::decode(&record.value).expect("this build wrote the record");
            if job.spec.is_replica() {
                continue;
            }
            self.work.remove(&job.id);
            self.live -= 1;
            self.ended.push(job);
        }
        for Effect::Push(node) in step.effects {
            self.agent_hears(node);
        }
        self.wake_planner(step.replan);
        let ends = |lease: &Lease| lease.phase == LeasePhase::Ending;
        if !self.hands
            && (Commerce::moving_nodes(self.cluster()).next().is_some()
                || self.cluster().commerce().spot_leases().any(ends))
        {
            self.hands = true;
            self.events.add(self.now_ms + HAND_MS, Event::Hand);
        }
        if self.pace.verify_every > 0 && self.index.is_multiple_of(self.pace.verify_every) {
            self.verify();
        }
        step.answer
    }

    fn verify(&mut self) {
        let room = VIOLATIONS - self.violations.len();
        let found = self.core.cluster().verify();
        self.violations.extend(found.into_iter().take(room));
    }

    /// An agent is sent what should run on its node: it starts and stops tasks.
    fn agent_hears(&mut self, node: NodeId) {
        for (allocation, rank) in desired_tasks(self.core.cluster(), node) {
            let key = (allocation.id, rank as u32);
            let task = self.tasks.entry(key).or_insert_with(|| {
                self.events.add(self.now_ms + self.pace.launch_ms, Event::Up(key));
                let job = self.core.cluster().job_of_gang(allocation).map(|(job, _)| job.id);
                Task { node, epoch: allocation.epoch, job, up_ms: 0, ends_ms: None }
            });
            let Some(stop) = allocation.stop else { continue };
            let sigterm_ms = allocation.sigterm_ms(rank).unwrap_or(stop.since_ms);
            // The other workers of an instance learn of their SIGTERM only when worker 0 has exited.
            let sigterm_ms = if allocation.is_instance_gang() {
                sigterm_ms.max(self.now_ms)
            } else {
                sigterm_ms
            };
            let end_ms = sigterm_ms + self.pace.stop_ms;
            let end_ms = end_ms.min(stop.deadline_ms).max(self.now_ms);
            // An instance that serves on until another is ready may be told to end sooner.
            if task.ends_ms.is_none_or(|known_ms| end_ms < known_ms) {
                task.ends_ms = Some(end_ms);
                self.events.add(end_ms, Event::Exit(key, 143));
            }
        }
    }

    fn task_up(&mut self, key: TaskKey) -> Option<TaskReport> {
        let task = self.tasks.get_mut(&key).filter(|task| task.ends_ms.is_none())?;
        task.up_ms = self.now_ms;
        if let Some(job) = task.job {
            let length_ms = self.work.get(&job).map_or(0, |work| work.length_ms(&self.pace));
            self.events.add(self.now_ms + length_ms, Event::Exit(key, 0));
        }
        let cluster = self.core.cluster();
        if let Some(Owner::Instance { filler, .. }) =
            cluster.allocations().get(key.0).map(|one| one.owner)
            && let Some(filler) = cluster.fillers().get(filler).filter(|one| one.serve().is_some())
        {
            self.events.add(self.now_ms + filler.spec.warm_up_ms, Event::Ready(key));
        }
        Some(report(key, task, TaskPhase::Running))
    }

    /// A task ends, by itself or because it was told to; the later of the two is ignored.
    fn task_exit(&mut self, key: TaskKey, code: i32) -> Option<TaskReport> {
        let task = self.tasks.remove(&key)?;
        self.served_gpu_ms += self.served_by(key, &task);
        if let Some(job) = task.job.filter(|_| code != 0 && key.1 == 0 && task.up_ms > 0)
            && let Some(work) = self.work.get_mut(&job)
        {
            let cluster = self.core.cluster();
            let spec = &cluster.jobs().get(job).expect("the job is active").spec;
            let stop = cluster.allocations().get(key.0).and_then(|own| own.stop);
            // A job that saves on notice keeps all its work until then.
            let (until_ms, interval_ms) = match stop.filter(|_| spec.saves_on_notice()) {
                Some(stop) => (stop.since_ms, Some(1)),
                None => (self.now_ms, spec.checkpoint_interval_ms),
            };
            work.cut_short(until_ms.saturating_sub(task.up_ms), interval_ms, &self.pace);
        }
        Some(report(key, &task, TaskPhase::Exited { code }))
    }
}

fn report((allocation, rank): TaskKey, task: &Task, phase: TaskPhase) -> TaskReport {
    let (node, epoch) = (task.node, task.epoch);
    TaskReport {
        node,
        allocation,
        rank,
        epoch,
        phase,
        port: 0,
        message: String::new(),
        usage: None,
        instance: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: None.into(),
    }
}

/// The first report of an agent.
pub(crate) fn hello(node: NodeId) -> NodeReport {
    NodeReport {
        node,
        boot_id: "simulated".into(),
        addr: format!("node-{node}"),
        ports: vec![29_500],
        healthy: GpuMask(u64::MAX),
        simulated: true,
        version: env!("CARGO_PKG_VERSION").into(),
        folder: None,
        said_ms: None,
        tasks: Vec::new(),
        witness: Default::default(),
    }
}
