//! Runs thousands of simulated agents in one process. Each has its own connection, and uses the production agent's
//! connection, timing and core. It launches no processes: a task starts, becomes ready and stops instantly.
//!
//! The agents write nothing to disk, keep no host lists and report no usage. Witnesses vouch for each other
//! through channels instead of signed datagrams.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Result;
use prost::Message as _;
use rowen_agent::core::{Action, Core, Fence, Phase, Request, Saved, StaleTerm, Task, TaskKey};
use rowen_agent::stream::{self, Link, RESEND_MS, leader::Leader};
use rowen_agent::{Simulate, clock, discover, wire};
use rowen_api::v1::{self, agent_message, server_message};
use rowen_local::Group;
use rowen_tls::Connector;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

/// The time between two turns of an agent that has no leader.
const TICK_MS: u64 = 500;
/// The time between the starts of two agents, without and with TLS. Their connection attempts share the machine's cores
/// with the replicas.
const START_SPACING: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(25)];
/// A later vouch is ignored.
const REQUEST_MS: u64 = 60_000;
/// The exit code of a task that was told to stop.
const TERMINATED: i32 = 143;
/// The port of the filler instance on GPU 0. No simulated port is ever opened.
const INSTANCE_PORT: u16 = 21_000;
/// The ports that a node offers to gangs.
const GANG_PORTS: std::ops::Range<u32> = 20_000..20_008;

/// Receives the events of all agents, and decides how long their tasks run.
pub(super) trait Observer: Send + Sync {
    /// Records an event of the agent with this number.
    fn observe(&self, agent: usize, event: Event<'_>);

    /// Records a launch, and returns the task's run time. Without one, the task runs until it is stopped.
    fn launch(&self, owner: &v1::Owner) -> Option<u64>;
}

/// An event on one agent.
pub(super) enum Event<'a> {
    /// A message other than a heartbeat acknowledgement has arrived.
    Received { bytes: usize },
    /// A connection that a leader had accepted has ended.
    Disconnected,
    /// A heartbeat has renewed the node lease. `is_first` is set for the agent's first renewal in this term.
    Renewed { term: u64, is_first: bool },
    /// The first heartbeat on a stream has renewed the node lease.
    Connected,
    /// The agent has confirmed a set of witnesses for the first time.
    Witnessed,
    /// The agent has stopped a task.
    Stopped,
    /// The leader has acknowledged that a task is running, or ready if it has a readiness probe.
    Up(&'a v1::Owner),
    /// The leader has acknowledged that a task has ended.
    Ended(&'a v1::Owner),
    /// Something happened that must never happen.
    Fault(String),
}

/// The running agents. Dropping them is as if all machines lost power.
pub(super) struct Agents {
    tasks: JoinSet<()>,
    machines: BTreeMap<usize, (Machine, AbortHandle)>,
    network: Arc<Network>,
}

/// Everything that is needed to start a node's agent.
#[derive(Clone)]
struct Machine {
    number: usize,
    node: String,
    gpus: Simulate,
    boots: u32,
    servers: Arc<[String]>,
    connector: Connector,
    observer: Arc<dyn Observer>,
    network: Arc<Network>,
}

/// Carries the requests and the vouches between agents.
struct Network {
    /// The inbox of each local agent's current boot, by number.
    inboxes: BTreeMap<usize, Mutex<Option<mpsc::Sender<Input>>>>,
    /// The datagrams for the agents of other processes.
    outbox: Mutex<Vec<Datagram>>,
    /// The agents with a lower number are cut off from the replicas and from the other agents.
    cut: watch::Sender<usize>,
}

/// A request to vouch, or its answer. The fields are the numbers of the receiver and of the sender, the request's time, the
/// witness's position in the set, and whether this is the answer.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Datagram(pub(super) usize, usize, u64, usize, bool);

/// An event in an agent's inbox.
enum Input {
    Link(Link),
    Datagram(Datagram),
}

impl From<Link> for Input {
    fn from(link: Link) -> Input {
        Input::Link(link)
    }
}

impl Network {
    /// The datagram is lost if its receiver is off, busy or cut off.
    fn send(&self, datagram: Datagram) {
        let (Datagram(to, from, ..), cut) = (datagram, *self.cut.borrow());
        match self.inboxes.get(&to) {
            _ if (to < cut) != (from < cut) => {}
            Some(inbox) => {
                let inbox = inbox.lock().expect("no holder panics");
                let _ = inbox.as_ref().map(|inbox| inbox.try_send(Input::Datagram(datagram)));
            }
            None => self.outbox.lock().expect("no holder panics").push(datagram),
        }
    }
}

impl Agents {
    /// Starts the agent of each node. The agents are numbered in the order of `nodes`.
    pub(super) fn start(
        group: &Group,
        nodes: &[v1::FabricNode],
        observer: Arc<dyn Observer>,
    ) -> Result<Agents> {
        // Certificates take a while to issue, and the agents should start together.
        let connectors = nodes.iter().map(|node| group.agent_connector(&node.name));
        let connectors: Vec<Connector> = connectors.collect::<Result<_>>()?;
        Ok(Agents::start_some(
            group.addrs(),
            nodes.iter().zip(connectors).enumerate().collect(),
            observer,
        ))
    }

    /// Starts the agents with these numbers. Other processes may run the rest.
    pub(super) fn start_some(
        servers: Vec<String>,
        nodes: Vec<(usize, (&v1::FabricNode, Connector))>,
        observer: Arc<dyn Observer>,
    ) -> Agents {
        let servers: Arc<[String]> = servers.into();
        let inboxes = nodes.iter().map(|(number, _)| (*number, Mutex::default())).collect();
        let network =
            Arc::new(Network { inboxes, outbox: Mutex::default(), cut: watch::Sender::new(0) });
        let mut agents = Agents { tasks: JoinSet::new(), machines: BTreeMap::new(), network };
        for (number, (node, connector)) in nodes {
            let gpus = Simulate {
                gpus: node.gpu_count as u16,
                model: node.gpu_model.clone(),
                memory_mib: node.gpu_memory_mib,
            };
            let (node, servers, observer) = (node.name.clone(), servers.clone(), observer.clone());
            let delay =
                START_SPACING[usize::from(connector.credentials().is_some())] * number as u32;
            // With one source address, the kernel's search for a free port would dominate large runs.
            let connector = connector.with_source([127, 0, 1, number as u8 | 1].into());
            let network = agents.network.clone();
            let machine =
                Machine { number, node, gpus, boots: 0, servers, connector, observer, network };
            let shell = Shell::new(machine.clone());
            let task = agents.tasks.spawn(async move {
                tokio::time::sleep(delay).await;
                shell.run().await;
            });
            agents.machines.insert(number, (machine, task));
        }
        agents
    }

    /// Kills a node's agent and all of its tasks, if this process runs it.
    pub(super) fn power_off(&self, number: usize) {
        self.machines.get(&number).into_iter().for_each(|(_, task)| task.abort());
    }

    /// Starts the agent of a node that was powered off, with a new boot ID.
    pub(super) fn power_on(&mut self, number: usize) {
        let Some((machine, task)) = self.machines.get_mut(&number) else { return };
        machine.boots += 1;
        *task = self.tasks.spawn(Shell::new(machine.clone()).run());
    }

    /// Cuts off the first `count` agents, and no others. They lose all their connections.
    pub(super) fn cut_off(&self, count: usize) {
        self.network.cut.send_replace(count);
    }

    /// Delivers the datagrams of other processes.
    pub(super) fn deliver(&self, datagrams: Vec<Datagram>) {
        datagrams.into_iter().for_each(|datagram| self.network.send(datagram));
    }

    /// Takes the datagrams for other processes.
    pub(super) fn outgoing(&self) -> Vec<Datagram> {
        std::mem::take(&mut self.network.outbox.lock().expect("no holder panics"))
    }

    /// The TLS handshakes that the agents have begun.
    pub(super) fn handshakes(&self) -> u64 {
        self.machines.values().map(|(machine, _)| machine.connector.handshakes()).sum()
    }

    /// Returns when an agent has exited by itself, which is an error.
    pub(super) async fn failed(&mut self) {
        while self.tasks.join_next().await.is_some_and(|end| end.is_err_and(|e| e.is_cancelled())) {
        }
    }
}

impl Machine {
    /// Runs the production agent's connection, except while the node is cut off.
    async fn connect(self, links: mpsc::Sender<Input>) -> Result<()> {
        let mut cut = self.network.cut.subscribe();
        loop {
            cut.wait_for(|cut| self.number >= *cut).await?;
            let link =
                stream::run(self.servers.to_vec(), self.connector.clone(), None, links.clone());
            tokio::select! {
                end = link => return end,
                _ = cut.wait_for(|cut| self.number < *cut) => {}
            }
            let _ = links.send(Link::Down.into()).await;
        }
    }
}

/// The latest phase of a task that the leader has acknowledged.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum Logged {
    Starting,
    Up,
    Ended,
}

/// A task that the leader wants, or that the core still has.
struct Known {
    owner: v1::Owner,
    has_probe: bool,
    is_wanted: bool,
    logged: Logged,
}

/// One agent.
struct Shell {
    machine: Machine,
    core: Core,
    leader: Leader,
    known: BTreeMap<TaskKey, Known>,
    /// When running tasks end.
    ends: BTreeSet<(u64, TaskKey)>,
    /// The content of each unacknowledged report.
    reports: BTreeMap<u64, Vec<(TaskKey, Logged)>>,
    /// The term of the last renewal of the node lease.
    renewed_term: u64,
    is_witnessed: bool,
    /// A long time means that the agents are overloaded.
    slowest_vouch_ms: u64,
    /// Whether every desired task has been launched or stopped, so that a heartbeat needs no reconciliation.
    is_settled: bool,
    /// Whether a heartbeat was acknowledged on the current stream.
    is_connected: bool,
    /// The recent requests to the witnesses.
    requests: VecDeque<Request>,
}

impl Shell {
    fn new(machine: Machine) -> Shell {
        let mut core = Core::new(Fence::default(), BTreeMap::new(), 0);
        core.resume(Saved::default(), clock::boottime_ms());
        Shell {
            machine,
            core,
            leader: Leader::default(),
            known: BTreeMap::new(),
            ends: BTreeSet::new(),
            reports: BTreeMap::new(),
            renewed_term: 0,
            is_witnessed: false,
            slowest_vouch_ms: 0,
            is_settled: false,
            is_connected: false,
            requests: VecDeque::new(),
        }
    }

    async fn run(mut self) {
        let (links_in, mut links) = mpsc::channel(256);
        let Machine { number, network, .. } = &self.machine;
        *network.inboxes[number].lock().expect("no holder panics") = Some(links_in.clone());
        let link = Box::pin(self.machine.clone().connect(links_in));
        tokio::pin!(link);
        loop {
            tokio::select! {
                end = &mut link => {
                    let why = end.err().map(|error| format!("{error:#}")).unwrap_or_default();
                    return self.fault(format!("the agent exited: {why}"));
                }
                Some(input) = links.recv() => self.on_input(input),
                () = tokio::time::sleep(self.until_next()) => {}
            }
            // Messages that arrived together lead to one report.
            while let Ok(input) = links.try_recv() {
                self.on_input(input);
            }
            self.turn();
        }
    }

    /// A connected agent has no periodic tick, which would cost more than its heartbeats.
    fn until_next(&self) -> Duration {
        let now = clock::boottime_ms();
        let end = self.ends.first().map_or(u64::MAX, |(at, _)| *at);
        let beat = self.leader.next_heartbeat_ms().unwrap_or(now + TICK_MS);
        let resend = if self.reports.is_empty() { u64::MAX } else { now + RESEND_MS };
        Duration::from_millis(end.min(beat).min(resend).saturating_sub(now))
    }

    fn on_input(&mut self, input: Input) {
        match input {
            Input::Link(link) => self.on_link(link),
            Input::Datagram(Datagram(own, asker, sent_ms, position, false)) => {
                if self.core.outage.vouch(clock::boottime_ms()) {
                    self.machine.network.send(Datagram(asker, own, sent_ms, position, true));
                }
            }
            Input::Datagram(Datagram(_, _, sent_ms, position, true)) => {
                let now = clock::boottime_ms();
                self.slowest_vouch_ms = self.slowest_vouch_ms.max(now - sent_ms);
                if let Some(request) = self.requests.iter().rfind(|one| one.sent_ms == sent_ms) {
                    self.core.vouched(*request, Some(position), now);
                }
            }
        }
    }

    /// A witness's key starts with its agent's number.
    fn ask_witnesses(&mut self, now: u64) {
        let Some(request) = self.core.ask(now) else { return };
        let witnesses = self.core.outage.set().into_iter().flat_map(|set| &set.witnesses);
        for (position, witness) in witnesses.enumerate() {
            let Some(number) = witness.key.first_chunk() else { continue };
            let to = u64::from_le_bytes(*number) as usize;
            self.machine.network.send(Datagram(
                to,
                self.machine.number,
                request.sent_ms,
                position,
                false,
            ));
        }
        self.requests.retain(|earlier| earlier.sent_ms + REQUEST_MS > now);
        self.requests.push_back(request);
        self.core.vouched(request, None, now);
    }

    fn on_link(&mut self, link: Link) {
        match link {
            Link::Up(outbox) => {
                self.leader.connected(outbox);
                self.reports.clear(); // The new connection reports everything again.
                let hello = self.hello();
                self.leader.send(agent_message::Kind::Hello(Box::new(hello)));
            }
            Link::Rejected => self.core.outage.rejected(),
            Link::Down => {
                if self.leader.welcome().is_some() {
                    self.is_connected = false;
                    self.notify(Event::Disconnected);
                }
                self.leader.disconnected();
            }
            Link::Message(message) => {
                if !matches!(message.kind, Some(server_message::Kind::HeartbeatAck(_))) {
                    self.notify(Event::Received { bytes: message.encoded_len() });
                }
                if message.kind.is_some_and(|kind| self.on_message(kind).is_err()) {
                    self.leader.hang_up();
                }
            }
        }
    }

    fn on_message(&mut self, kind: server_message::Kind) -> Result<(), StaleTerm> {
        use server_message::Kind;
        match kind {
            Kind::Welcome(welcome) => {
                self.core.welcome(welcome.term, welcome.node_lease_ms)?;
                wire::welcome_witnesses(&mut self.core, &welcome);
                self.leader.welcomed(welcome);
            }
            Kind::HeartbeatAck(ack @ v1::HeartbeatAck { seq, term, .. }) => {
                if self.core.heartbeat_ack(seq, term)?.is_some() {
                    let is_first = std::mem::replace(&mut self.renewed_term, term) != term;
                    self.notify(Event::Renewed { term, is_first });
                    if !std::mem::replace(&mut self.is_connected, true) {
                        self.notify(Event::Connected);
                    }
                }
                wire::acknowledged(&mut self.core, &ack, clock::boottime_ms());
            }
            Kind::Briefing(briefing) => {
                let before = self.core.outage.set().map(|set| set.id);
                self.core.outage.brief(wire::briefing(briefing));
                self.core.outage.unsaved();
                if self.core.outage.set().map(|set| set.id) != before {
                    self.leader.beat_now();
                }
            }
            Kind::Desired(desired) => self.on_desired(&desired)?,
            Kind::ReportAck(ack) => self.on_report_ack(ack.seq),
            _ => {} // Only real processes need the other messages.
        }
        Ok(())
    }

    fn on_desired(&mut self, message: &v1::Desired) -> Result<(), StaleTerm> {
        if !wire::desire(&mut self.core, message, clock::boottime_ms())? {
            return Ok(());
        }
        self.is_settled = false;
        self.known.values_mut().for_each(|known| known.is_wanted = false);
        let mut assigned = BTreeSet::new();
        for task in &message.tasks {
            for gpu in task.gpus.iter().filter(|gpu| !assigned.insert(**gpu)) {
                self.fault(format!("GPU {gpu} was assigned to two tasks at once"));
            }
            let new = || Known {
                owner: task.owner.clone().unwrap_or_default(),
                has_probe: task.has_probe,
                is_wanted: true,
                logged: Logged::Starting,
            };
            self.known.entry(wire::key(task)).or_insert_with(new).is_wanted = true;
        }
        self.forget();
        Ok(())
    }

    fn on_report_ack(&mut self, seq: u64) {
        let Machine { number, observer, .. } = &self.machine;
        for (key, logged) in self.reports.remove(&seq).unwrap_or_default() {
            if let Some(known) = self.known.get_mut(&key).filter(|known| known.logged < logged) {
                known.logged = logged;
                let event = if logged == Logged::Up { Event::Up } else { Event::Ended };
                observer.observe(*number, event(&known.owner));
            }
        }
        self.core.report_ack(seq);
        self.forget();
    }

    fn forget(&mut self) {
        self.known.retain(|key, known| known.is_wanted || self.core.task(key).is_some());
    }

    fn turn(&mut self) {
        let now = clock::boottime_ms();
        while let Some((at, key)) = self.ends.first().copied().filter(|(at, _)| *at <= now) {
            self.ends.remove(&(at, key));
            self.core.observe(key, Phase::exited(0, ""));
        }
        self.ask_witnesses(now);
        if !self.is_settled || !self.core.holds_lease(now) {
            self.reconcile(now);
        }
        self.report(now);
        if self.leader.is_heartbeat_due(now) {
            self.heartbeat(now);
        }
        if self.leader.is_health_due(now) {
            let healthy = |ordinal| v1::GpuTrouble { ordinal, ..Default::default() };
            let gpus = (0..self.machine.gpus.gpus.into()).map(healthy).collect();
            self.leader.send(agent_message::Kind::GpuHealth(v1::GpuHealth { gpus }));
        }
    }

    fn reconcile(&mut self, now: u64) {
        for action in self.core.reconcile(now) {
            match action {
                Action::Persist => {}
                Action::Launch(key) => self.launch(key, now),
                Action::Stop(key, stop) => {
                    if !self.core.holds_lease(now) {
                        self.fault(format!(
                            "its heartbeat timeout expired; the slowest vouch took {} ms",
                            self.slowest_vouch_ms
                        ));
                    }
                    self.ends.retain(|(_, ends)| *ends != key);
                    let exit = Phase::exited(TERMINATED, stop.reason);
                    self.core.observe(key, exit.judged(Some(stop.cause)));
                    self.notify(Event::Stopped);
                }
                // The order to stop arrived before the task was launched.
                Action::Refuse(_, Phase::Exited { .. }) => self.notify(Event::Stopped),
                Action::Refuse(key, phase) => self.fault(format!("refused {key:?}: {phase:?}")),
            }
        }
        self.is_settled = self.known.keys().all(|key| self.core.task(key).is_some());
    }

    fn launch(&mut self, key: TaskKey, now: u64) {
        let gpus = self.core.task(&key).map(|task| task.gpus.clone()).unwrap_or_default();
        let others =
            self.core.tasks().iter().filter(|(other, task)| **other != key && task.lives());
        let mut shared = others.filter(|(_, task)| task.gpus.iter().any(|gpu| gpus.contains(gpu)));
        if let Some((other, _)) = shared.next() {
            self.fault(format!("{key:?} was launched on a GPU that {other:?} uses"));
        }
        let known = &self.known[&key];
        self.core.observe(key, Phase::Running);
        if known.has_probe {
            let gpu = gpus.first().map_or(0, |gpu| gpu.0 as u16);
            self.core.observe_port(key, INSTANCE_PORT + gpu);
            self.core.observe(key, Phase::Ready);
        }
        let run_ms = self.machine.observer.launch(&known.owner);
        self.ends.extend(run_ms.map(|run_ms| (now + run_ms, key)));
    }

    fn report(&mut self, now: u64) {
        if self.leader.welcome().is_none() {
            return;
        }
        let Some((seq, keys)) = self.core.report(now, RESEND_MS) else { return };
        let tasks = keys.iter().filter_map(|key| Some((key, self.core.task(key)?)));
        let logged = |task: &Task| if task.lives() { Logged::Up } else { Logged::Ended };
        self.reports.insert(seq, tasks.clone().map(|(key, task)| (*key, logged(task))).collect());
        let tasks = tasks.map(|(key, task)| wire::report(key, task)).collect();
        self.leader.send(agent_message::Kind::Report(v1::Report { seq, tasks }));
    }

    fn heartbeat(&mut self, now: u64) {
        let (seq, generation) = self.core.heartbeat(now);
        // A leader without witnesses sends no clock.
        let testimony = wire::testimony(&self.core, now).filter(|said| said.leader_ms > 0);
        if !self.is_witnessed && testimony.as_ref().is_some_and(|said| said.saved_index > 0) {
            self.is_witnessed = true;
            self.notify(Event::Witnessed);
        }
        let heartbeat = v1::Heartbeat { seq, generation, testimony, ..Default::default() };
        self.leader.send(agent_message::Kind::Heartbeat(heartbeat));
    }

    fn hello(&self) -> v1::Hello {
        let Machine { number, node, gpus, boots, .. } = &self.machine;
        let report = |(key, task): (&TaskKey, &Task)| wire::report(key, &task.at_hello());
        let now = clock::boottime_ms();
        v1::Hello {
            node: node.clone(),
            boot_id: format!("boot-{number}-{boots}"),
            instance: format!("{number}-{boots}"),
            addr: format!("{node}.cluster.invalid"),
            gpus: discover::simulated(node, gpus),
            simulated: true,
            highest_term: self.core.term(),
            ports: GANG_PORTS.collect(),
            running: self.core.tasks().iter().map(report).collect(),
            folder: format!("bench-{number}"),
            said_ms: now,
            witness_key: (*number as u64).to_le_bytes().repeat(4),
            witness_port: 1,
            cluster_ms: self.core.outage.cluster_ms(now).unwrap_or(0),
            buyer_access: v1::BuyerAccess::Unprivileged.into(),
            ..wire::capabilities()
        }
    }

    fn notify(&self, event: Event<'_>) {
        self.machine.observer.observe(self.machine.number, event);
    }

    fn fault(&self, what: String) {
        self.notify(Event::Fault(format!("{}: {what}", self.machine.node)));
    }
}
