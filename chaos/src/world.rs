//! Runs one simulation (a *world*). The seed determines the cluster, the workload and the faults. After fault injection
//! stops, the cluster must converge: every job that fits has run, and no work remains.
//!
//! A simulation uses one thread and one tokio runtime with virtual time. Replicas run as tasks on this runtime, as they
//! do in production. Everything else is a queued [`Event`]. A single loop sleeps until the next event is due or a
//! replica posts a message to the [`Inbox`], and then dispatches it. `arrived` and `carry_out` have a match arm for
//! each kind.

pub(crate) mod context;
pub(crate) mod draws;
pub(crate) mod faults;
pub(crate) mod group;
mod guests;
mod health;
pub(crate) mod inbox;
pub(crate) mod machine;
pub(crate) mod message;
pub(crate) mod net;
pub(crate) mod peers;
pub(crate) mod restore;
pub(crate) mod rng;
pub(crate) mod setup;
pub(crate) mod streams;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rowen_state::{
    command::Command,
    model::{NodeId, Part, READS_VERSION},
};
use tokio::time::{Instant, sleep_until};

use crate::{
    checks::{
        self,
        history::History,
        invariant::{Checked, Finding},
        log::Control,
        reference_log::Truth,
    },
    report::{
        coverage,
        timeline::{Lane, Timeline},
    },
    workload::{
        clients::Operation, drills::Drill, health::Caretaker, hosting::Host, joins::Joiners,
        logs::Readers, market::Trader, watches::Watches,
    },
    world::{
        context::Context,
        draws::{Draw, Draws},
        group::Group,
        inbox::{Arrived, Inbox},
        machine::{Machine, Visits},
        message::{Asks, Event, MachineAt, ReplicaAt},
        net::Net,
        restore::Restores,
        rng::Rng,
        setup::{Patients, Timing},
        streams::Streams,
    },
};

/// A cluster that has not converged this long after the last fault counts as stuck.
const REST_WITHIN_MS: u64 = 2 * 3_600_000;
/// How long the cluster must stay converged before the final checks run.
const REST_MS: u64 = 30_000;
/// The interval at which the loop checks for convergence.
const LOOK_MS: u64 = 1_000;
/// Replicas may still fetch missing archive records for this long after the faults have ended.
const FETCHED_WITHIN_MS: u64 = 600_000;
/// The interval of the periodic checks. One replica's archive is checked every `ARCHIVE_LOOKS` intervals.
const LOOK_AROUND_MS: u64 = 1_000;
const ARCHIVE_LOOKS: u64 = 15;
/// A cluster that has no fabric this long after its start counts as stuck.
const FOUND_WITHIN_MS: u64 = 600_000;

/// The simulated cluster with its clients and faults, and the state of the checks.
pub(crate) struct World {
    pub(crate) context: Context,
    pub(crate) timing: Timing,
    pub(crate) machines: Vec<Machine>,
    /// The names of the nodes, in the order of `machines`.
    pub(crate) names: Vec<String>,
    pub(crate) group: Group,
    pub(crate) streams: Streams,
    pub(crate) truth: Truth,
    pub(crate) inbox: Inbox,
    pub(crate) control: Control,
    pub(crate) operations: Vec<Operation>,
    pub(crate) history: History,
    pub(crate) draws: Draws,
    pub(crate) faults: Coverage,
    /// Whether some machines are guests.
    has_guests: bool,
    /// Whether the faults have ended.
    pub(crate) healed: bool,
    /// The number of submitted jobs, which is used in their names.
    pub(crate) jobs: usize,
    /// The replica whose disk a fault has corrupted, until it restarts or is replaced. There is at most one at a time.
    pub(crate) weakened: Option<ReplicaAt>,
    /// The number of network partitions so far. [`Event::Unsplit`] ends only the latest partition.
    pub(crate) splits: u64,
    /// The addresses of joining replicas, each with the replica that it replaces.
    pub(crate) replacing: BTreeMap<String, Option<ReplicaAt>>,
    pub(crate) restores: Restores,
    pub(crate) watches: Watches,
    pub(crate) readers: Readers,
    pub(crate) trader: Trader,
    pub(crate) host: Host,
    pub(crate) drill: Drill,
    pub(crate) identifiers: checks::identifiers::Identifiers,
    pub(crate) caretaker: Caretaker,
    pub(crate) joiners: Joiners,
    pub(crate) tokens: checks::joins::Tokens,
    pub(crate) drained: checks::health::Drained,
    /// The furthest that the cluster clock has been ahead of true time.
    pub(crate) clock_ahead_ms: u64,
    pub(crate) healed_ms: u64,
    /// The number of times that `look_around` has run.
    looks: u64,
    began: Instant,
}

/// The options of a simulation.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    /// The faults and operations to omit.
    pub(crate) drop: BTreeSet<Draw>,
    /// The duration of the faults in minutes. If `None`, the seed determines it.
    pub(crate) minutes: Option<u64>,
    /// The number of lines to keep from the end of the trace.
    pub(crate) tail: usize,
    /// Whether some replicas stay sick. See `workload/drills/liveness.rs`.
    pub(crate) liveness: bool,
}

impl Options {
    fn patients(&self) -> Option<Patients> {
        self.liveness.then(|| Patients::of(self.seed))
    }

    /// The flags of `chaos sim` that a replay needs in addition to the seed.
    pub(crate) fn flags(&self) -> String {
        let minutes = self.minutes.map(|minutes| format!(" --minutes {minutes}"));
        minutes.unwrap_or_default() + if self.liveness { " --liveness" } else { "" }
    }
}

/// The number of faults, by name and by the phase of the affected machine or of the cluster.
pub(crate) type Coverage = BTreeMap<(&'static str, &'static str), u64>;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) seed: u64,
    /// See [`Options::flags`].
    pub(crate) flags: String,
    pub(crate) simulated_ms: u64,
    pub(crate) digest: u64,
    pub(crate) state_hash: u128,
    pub(crate) findings: Vec<Finding>,
    pub(crate) checked: Checked,
    pub(crate) reached: coverage::Reached,
    /// The last lines of the trace. A run ends at its first violation.
    pub(crate) tail: Vec<String>,
    pub(crate) faults: Coverage,
    pub(crate) history: History,
    pub(crate) timeline: Timeline,
    /// The faults and operations that were not dropped.
    pub(crate) draws: Vec<Draw>,
    pub(crate) entries: u64,
    pub(crate) launches: u64,
}

impl Outcome {
    /// The arguments of `chaos sim` that replay this run.
    pub(crate) fn arguments(&self) -> String {
        format!("--seed {}{}", self.seed, self.flags)
    }
}

/// Simulates a seed to its end, or to its first violation.
pub(crate) fn run(options: &Options) -> Outcome {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(rowen_chaos)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&options.seed.to_le_bytes()));
    let runtime = builder.build().expect("a runtime without IO always builds");
    runtime.block_on(live(options))
}

async fn live(options: &Options) -> Outcome {
    let mut world = World::new(options);
    let began_ms = world.context.now_ms;
    while world.machines.is_empty() && world.context.findings.is_empty() {
        world.step().await;
        if !world.control.core.cluster().nodes().is_empty() {
            if world.has_guests {
                world.admit_guests().await;
            }
            if world.context.findings.is_empty() {
                world.people();
            }
        } else if world.context.now_ms > began_ms + FOUND_WITHIN_MS {
            checks::unrest(&mut world);
        }
    }
    if let Some(patients) = options.patients() {
        let drawn_ms = world.context.rng.between(10_000, 40_000);
        let faults_ms = options.minutes.map_or(drawn_ms, |minutes| minutes * 60_000);
        world.context.later(patients.replicas().map_or(faults_ms, |_| 100), Event::Heal);
        world.check_liveness(patients).await;
        return world.outcome(options, began_ms);
    }
    let drawn_ms = world.context.rng.between(120_000, 600_000);
    let faults_ms = options.minutes.map_or(drawn_ms, |minutes| minutes * 60_000);
    world.context.later(faults_ms, Event::Heal);
    if !world.drill.restores() {
        world.may_restore(faults_ms);
    }
    world.until_rest(began_ms + faults_ms + REST_WITHIN_MS).await;
    if world.context.findings.is_empty() && world.may_outlast().await {
        world.until_rest(world.context.now_ms + REST_WITHIN_MS).await;
    }
    if world.context.findings.is_empty() {
        world.run_drill().await;
        world.until_rest(world.context.now_ms + REST_WITHIN_MS).await;
    }
    if world.context.findings.is_empty() && world.may_squeeze().await {
        world.until_rest(world.context.now_ms + REST_WITHIN_MS).await;
    }
    if world.context.findings.is_empty() {
        checks::at_end(&mut world);
        world.look_at_last();
    }
    world.outcome(options, began_ms)
}

impl World {
    fn new(options: &Options) -> World {
        let mut context = Context::new(options.seed, options.tail);
        let drill = Drill::of(options.seed);
        let timing = Timing::draw(drill.needs_repairs(), &mut context.rng);
        let timing = if options.liveness {
            Timing { raft_heartbeat_ms: rowen_raft::HEARTBEAT_MS, ..timing }
        } else if drill.needs_fast_elections() {
            timing.with_fast_elections()
        } else {
            timing
        };
        let inbox = Inbox::default();
        let net = Net::new(Rng::new(context.rng.next()), inbox.clone());
        let truth = Truth::new(inbox.clone());
        let group = Group::new(net, inbox.clone(), truth.clone(), timing);
        let mut world = World {
            context,
            timing,
            machines: Vec::new(),
            names: Vec::new(),
            group,
            streams: Streams::default(),
            truth,
            inbox,
            control: Control::default(),
            operations: Vec::new(),
            history: History::default(),
            draws: Draws::new(options.seed, options.drop.clone()),
            faults: Coverage::new(),
            has_guests: false,
            healed: false,
            jobs: 0,
            weakened: None,
            splits: 0,
            replacing: BTreeMap::new(),
            restores: Restores::default(),
            watches: Watches::default(),
            readers: Readers::default(),
            trader: Trader::new(options.seed),
            host: Host::new(options.seed),
            caretaker: Caretaker::new(options.seed, timing),
            drained: Default::default(),
            drill,
            identifiers: Default::default(),
            joiners: Joiners::new(options.seed),
            tokens: Default::default(),
            clock_ahead_ms: 0,
            healed_ms: 0,
            looks: 0,
            began: Instant::now(),
        };
        world.found(options.patients().and_then(Patients::replicas));
        let is_new = world.group.seats.iter().all(|seat| seat.reads == READS_VERSION);
        world.has_guests = is_new && options.seed.is_multiple_of(3);
        let cpu_node = is_new && world.context.rng.chance(40);
        let fabric = setup::fabric(&mut world.context.rng, cpu_node, drill == Drill::SiteCut);
        world.names = fabric.nodes.iter().map(|node| node.name.clone()).collect();
        world.begin(Command::SetFabric(fabric));
        world.context.later(2_000, Event::Tend);
        world
    }

    /// Starts the machines, clients and faults, once the state has its fabric.
    fn people(&mut self) {
        let half_ppm = self.timing.drift_ppm * 9 / 20;
        let cluster = self.control.core.cluster();
        let nodes = self.names.iter().map(|name| {
            let node = cluster.node_named(name).expect("the node is in the fabric");
            (node.id, node.gpus.len() as u32, node.is_guest())
        });
        let nodes: Vec<(NodeId, u32, bool)> = nodes.collect();
        for (at, (node, gpus, is_guest)) in nodes.into_iter().enumerate() {
            let drift_ppm = self.context.rng.between(0, 2 * half_ppm) as i64 - half_ppm as i64;
            let mut machine = Machine::new(at, node, gpus, drift_ppm);
            machine.booted(&self.context);
            machine.visits = is_guest.then_some(Visits::Short);
            self.machines.push(machine);
            self.context.later(10, Event::StartAgent { machine: at });
        }
        self.context.later(200, Event::Operate);
        self.context.later(5_000, Event::Fault);
        self.context.later(1_000, Event::LookAround);
    }

    /// Runs the periodic workloads and checks. For example, watchers must receive every change, and archives must be
    /// complete.
    fn look_around(&mut self) {
        self.context.later(LOOK_AROUND_MS, Event::LookAround);
        self.looks += 1;
        self.look_at_watches();
        self.trade();
        self.host_models();
        self.take_care();
        self.send_joins();
        if self.drill.needs_tolerance() {
            self.change_tolerance();
        }
        self.check_hung_tasks();
        if self.looks.is_multiple_of(ARCHIVE_LOOKS) {
            let at = (self.looks / ARCHIVE_LOOKS) as usize % self.group.seats.len();
            self.check_archive(at);
        }
    }

    /// Runs the final checks of watches and archives.
    fn look_at_last(&mut self) {
        self.verify_now();
        self.check_watches();
        for at in self.group.active() {
            self.check_archive(at);
        }
        self.check_gaps();
    }

    pub(crate) async fn go_on_for(&mut self, ms: u64) {
        let until_ms = self.context.now_ms + ms;
        while self.context.findings.is_empty() && self.context.now_ms < until_ms {
            self.step().await;
        }
    }

    async fn until_rest(&mut self, until_ms: u64) {
        let mut rest_ms = None;
        let mut looked_ms = 0;
        while self.context.findings.is_empty() {
            self.step().await;
            let now_ms = self.context.now_ms;
            if !self.healed || now_ms < looked_ms + LOOK_MS {
                continue;
            }
            looked_ms = now_ms;
            let fetching =
                now_ms < self.healed_ms + FETCHED_WITHIN_MS && !self.archives_are_alike();
            rest_ms = (checks::at_rest(self) && !fetching).then(|| rest_ms.unwrap_or(now_ms));
            let rested_ms = rest_ms.map_or(0, |since_ms| now_ms - since_ms);
            // An instance may have exited so recently that the leader has not received its report yet.
            let settled = || rested_ms > 2 * REST_MS || checks::diverging(self).is_empty();
            if rested_ms >= REST_MS && settled() {
                return;
            }
            if now_ms > until_ms {
                checks::unrest(self);
            }
        }
    }

    fn outcome(self, options: &Options, began_ms: u64) -> Outcome {
        let mut faults = self.faults;
        let (lost, doubled) = self.group.net().counts();
        faults.insert(("message lost", "running"), lost);
        faults.insert(("message doubled", "running"), doubled);
        Outcome {
            seed: options.seed,
            flags: options.flags(),
            simulated_ms: self.context.now_ms - began_ms,
            digest: self.context.digest(),
            state_hash: self.control.core.cluster().state_hash(),
            tail: self.context.tail.iter().cloned().collect(),
            findings: self.context.findings,
            checked: self.context.checked,
            reached: self.context.reached,
            faults,
            history: self.history,
            timeline: self.context.timeline.closed(self.context.now_ms),
            draws: self.draws.happened(),
            entries: self.control.entries.len() as u64,
            launches: self.context.journal.launches,
        }
    }

    /// Sleeps until an event is due or a replica has posted a message, and then handles all pending events and
    /// messages.
    async fn step(&mut self) {
        let start_ms = self.context.start_ms;
        let next_ms = self.context.events.next_ms().unwrap_or(self.context.now_ms + LOOK_MS);
        let at = self.began + Duration::from_millis(next_ms - start_ms);
        tokio::select! {
            biased;
            () = self.inbox.came() => {}
            () = sleep_until(at) => {}
        }
        self.context.now_ms = start_ms + self.began.elapsed().as_millis() as u64;
        while let Some(arrived) = self.inbox.take() {
            self.arrived(arrived);
        }
        self.check_waiting();
        while let Some(event) = self.context.events.take_due(self.context.now_ms) {
            self.happen(event);
        }
    }

    fn arrived(&mut self, arrived: Arrived) {
        match arrived {
            Arrived::Applied => self.applied(),
            Arrived::Repair { node } => self.power_cycle(node),
            Arrived::Said { session, message } => self.said(session, message),
            Arrived::HungUp { session } => self.hung_up(session),
            Arrived::Answered { operation, replica, told } => {
                self.answers(operation, replica, told);
            }
            Arrived::Voted { voter, term, candidate } => self.check_vote(voter, term, candidate),
            Arrived::BackedUp { bytes, coverage } => self.backed_up(bytes, coverage),
            Arrived::Made { replica, life, made } => self.made(replica, life, made),
            Arrived::Watched { watch, stream, shown } => self.watch_says(watch, stream, shown),
            Arrived::LogLine { reader, stream, line } => self.log_line(reader, stream, line),
            Arrived::Opened { replica, life, shell } => self.opened(replica, life, shell),
            Arrived::Refused { replica, life, why } => self.refused(replica, life, &why),
            Arrived::Ended { replica, life, why } => self.ended(replica, life, &why),
        }
    }

    fn happen(&mut self, event: Event) {
        if let Some(thaw_ms) = self.put_off(&event) {
            return self.context.events.add(thaw_ms, event);
        }
        self.carry_out(event);
        for killed in std::mem::take(&mut self.context.killed) {
            checks::notice(self, killed);
        }
    }

    fn carry_out(&mut self, event: Event) {
        let World { machines, context, timing, .. } = self;
        match event {
            Event::PowerOn { machine } => {
                machines[machine].power_on(context);
                context.later(500, Event::StartAgent { machine });
            }
            Event::StartAgent { machine } => machines[machine].start_agent(context),
            Event::Crash { machine } => {
                if !self.healed && machines[machine].agent.is_some() {
                    let mut rng = self.context.rng.clone();
                    self.kill_agent(machine, "agent died at an exit", &mut rng);
                    self.context.rng = rng;
                }
            }
            Event::Connect { machine, life } => {
                if lives(&machines[machine], life) {
                    self.connect(machine);
                }
            }
            Event::Turn { machine, life } => {
                if lives(&machines[machine], life) {
                    machines[machine].turn(timing, context);
                    context.later(500, Event::Turn { machine, life });
                }
            }
            Event::GuestTick { machine, boot } => {
                machines[machine].guest_tick(boot, timing, context)
            }
            Event::Shim { machine, key } => machines[machine].shim(key, timing, context),
            Event::News { machine, life, key } => {
                if lives(&machines[machine], life) {
                    machines[machine].news(key, timing, context);
                }
            }
            Event::LinkUp { part } => self.link_is(part, 1_000, self.healed),
            Event::Repaired { machine } => {
                machines[machine].sick = rowen_state::model::GpuMask::default();
                machines[machine].say_health(context);
                self.rediscover(machine);
            }
            Event::Up { machine, session, message } => self.goes_up(machine, session, message),
            Event::Down { machine, session, message } => {
                if machines[machine].link.down {
                    machines[machine].hear(session, message, timing, context);
                }
            }
            Event::Asks(asks) => self.send_to_peer(asks.machine, asks.witness, &Event::Asked(asks)),
            Event::Asked(asks) => self.asked_to_vouch(asks),
            Event::Vouched(Asks { machine, life, request, position, .. }) => {
                if lives(&machines[machine], life) {
                    machines[machine].vouched(request, Some(position), context);
                }
            }
            Event::Flush { session } => self.flush(session),
            Event::Loop { machine, left } => self.next_loop(machine, left),
            Event::Hangup { machine, session } => machines[machine].hangup(session, context),
            Event::Closed { session } => self.closed(session),
            Event::Mend { machine } => {
                (machines[machine].link.up, machines[machine].link.down) = (true, true);
            }
            Event::StartReplica { replica } => self.start_replica(replica),
            Event::KillReplica { replica, life, power_cut } => {
                if self.group.seats[replica].life == life {
                    self.dies(replica, power_cut);
                }
            }
            Event::Thaw { replica, life } => self.thaw(replica, life),
            Event::MendDisk { replica } => self.mend_disk(replica),
            Event::BackUp => self.back_up(),
            Event::Notebooks => self.submit_notebooks(),
            Event::Restore => self.restore(),
            Event::Upgrade { replica } => self.upgrade(replica),
            Event::Uncut { from, to } => self.group.net().cut(from, to, false),
            Event::Unsplit { number } => {
                if number == self.splits {
                    self.group.net().split(None);
                }
            }
            Event::Tend => self.tend(),
            Event::Operate => self.operate(),
            Event::Ask { operation, replica } => self.asked(operation, replica),
            Event::Told { operation, replica, told } => self.told(operation, replica, told),
            Event::Retry { operation } => self.ask(operation),
            Event::Watch { watch } => self.open_watch(watch),
            Event::WatchAsked { watch, replica } => self.watch_asked(watch, replica),
            Event::Shown { watch, stream, shown } => self.shown(watch, stream, shown),
            Event::WatchBroke { watch, stream } => self.watch_broke(watch, stream),
            Event::ReadLog { reader } => self.read_log(reader),
            Event::LookAround => self.look_around(),
            Event::Fault => self.fault(),
            Event::Heal => self.heal(),
        }
    }

    /// Returns the time to which an event must be postponed because its agent or its machine is frozen, or `None` if it
    /// can be handled now. A frozen machine also suspends its shims.
    fn put_off(&self, event: &Event) -> Option<u64> {
        if let Event::StartAgent { machine } | Event::Shim { machine, .. } = event {
            let thaw_ms = self.machines[*machine].frozen_ms;
            return (thaw_ms > self.context.now_ms).then_some(thaw_ms);
        }
        let (Event::Connect { machine, .. }
        | Event::Turn { machine, .. }
        | Event::News { machine, .. }
        | Event::Down { machine, .. }
        | Event::Asked(Asks { witness: machine, .. })
        | Event::Vouched(Asks { machine, .. })
        | Event::Hangup { machine, .. }) = event
        else {
            return None;
        };
        let machine = &self.machines[*machine];
        let thaw_ms = machine.frozen_until_ms.max(machine.frozen_ms);
        (thaw_ms > self.context.now_ms).then_some(thaw_ms)
    }

    /// Ends all faults, and returns all nodes to service, so that the cluster can converge.
    fn heal(&mut self) {
        self.context.note(format_args!("faults end"));
        self.healed = true;
        self.healed_ms = self.context.now_ms;
        self.context.timeline.mark(Lane::Control, "faults end".into(), self.context.now_ms);
        for machine in 0..self.machines.len() {
            self.context.later(1, Event::Mend { machine });
            self.machines[machine].frozen_until_ms = 0;
            self.machines[machine].health = Default::default();
            self.context.later(1, Event::Repaired { machine });
        }
        self.settle_guests();
        self.mend_replicas();
        let nodes: Vec<NodeId> = self.machines.iter().map(|machine| machine.node).collect();
        for node in nodes {
            self.begin(Command::UndrainNode(node));
        }
        let faulty = self.control.core.cluster().health();
        let faulty: Vec<Part> = faulty.map(|(part, _)| part.clone()).collect();
        faulty.into_iter().for_each(|part| self.link_is(part, 1_000, true));
    }

    /// Counts a fault by the phase of its machine, or of the whole cluster if `machine` is `None`. Every fault calls
    /// this.
    pub(crate) fn count(&mut self, fault: &'static str, machine: Option<MachineAt>) {
        let node = machine.map(|machine| self.machines[machine].node);
        let phase = coverage::phase(self.control.core.cluster(), node);
        let lane = machine.map_or(Lane::Control, Lane::Agent);
        self.context.timeline.mark(lane, fault.into(), self.context.now_ms);
        *self.faults.entry((fault, phase)).or_default() += 1;
    }
}

fn lives(machine: &Machine, life: u64) -> bool {
    machine.agent.as_ref().is_some_and(|agent| agent.life == life)
}
