//! Runs a thousand agents in one process. Each uses the production agent's connection and core but launches no
//! processes: its tasks simply finish after a random time.
//!
//! The agents write nothing to disk, because they are never restarted. They confirm witnesses and testify, which costs the
//! leader time, but never ask each other to vouch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore, SeedableRng},
};
use rowen_agent::core::{Action, Core, Fence, Phase, TaskKey};
use rowen_agent::stream::{self, Link, Outbox};
use rowen_agent::{Simulate, clock, discover, wire};
use rowen_api::v1::{self, AgentMessage, agent_message, server_message};
use rowen_local::Group;
use rowen_tls::Connector;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::journal::{self, Journal};

/// A report that was not acknowledged is sent again after this time, as in production.
const RESEND_MS: u64 = 1000;
/// The agent looks at the clock at least this often.
const TICK_MS: u64 = 500;
/// Exit code of a task that was told to end.
const TERMINATED: i32 = 143;

/// The running agents. Dropping them is as if all machines lost power.
pub(super) struct Agents {
    tasks: JoinSet<()>,
}

/// What all agents share.
#[derive(Clone)]
pub(super) struct Setting {
    servers: Vec<String>,
    /// How each agent connects, in the order of the nodes.
    connectors: Arc<[Connector]>,
    journal: Arc<Journal>,
    /// Tasks run for half of this to one and a half times this.
    run_ms: u64,
}

impl Setting {
    pub(super) fn new(
        group: &Group,
        nodes: &[v1::FabricNode],
        journal: &Arc<Journal>,
        run_ms: u64,
    ) -> anyhow::Result<Setting> {
        let connectors = nodes.iter().map(|node| group.agent_connector(&node.name));
        let connectors = connectors.collect::<anyhow::Result<_>>()?;
        Ok(Setting { servers: group.addrs(), connectors, journal: journal.clone(), run_ms })
    }
}

impl Agents {
    /// Starts the agent of each node.
    pub(super) fn start(nodes: &[v1::FabricNode], setting: &Setting) -> Agents {
        let mut tasks = JoinSet::new();
        for (number, node) in nodes.iter().enumerate() {
            let shell = Shell::new(number, node, setting.clone());
            tasks.spawn(shell.run());
        }
        Agents { tasks }
    }

    /// Returns when an agent has ended by itself, which is an error.
    pub(super) async fn failed(&mut self) {
        self.tasks.join_next().await;
    }
}

/// One agent, without its core.
struct Shell {
    number: usize,
    node: String,
    gpus: Vec<v1::Gpu>,
    setting: Setting,
    core: Core,
    wanted: BTreeSet<TaskKey>,
    /// The job of each task that the leader wants or the core still knows: its number in the journal, and its id.
    jobs: BTreeMap<TaskKey, (usize, u64)>,
    /// When running tasks end.
    ends: BTreeSet<(u64, TaskKey)>,
    /// Reports without an acknowledgement: of which tasks, and whether these have ended.
    said: BTreeMap<u64, Vec<(TaskKey, bool)>>,
    outbox: Option<Outbox>,
    welcomed: bool,
    heartbeat_ms: u64,
    heartbeat_at_ms: u64,
    draws: SplitMix64,
}

impl Shell {
    fn new(number: usize, node: &v1::FabricNode, setting: Setting) -> Shell {
        let simulate = Simulate {
            gpus: node.gpu_count as u16,
            model: node.gpu_model.clone(),
            memory_mib: node.gpu_memory_mib,
        };
        Shell {
            number,
            node: node.name.clone(),
            gpus: discover::simulated(&node.name, &simulate),
            setting,
            core: Core::new(Fence::default(), BTreeMap::new(), 0),
            wanted: BTreeSet::new(),
            jobs: BTreeMap::new(),
            ends: BTreeSet::new(),
            said: BTreeMap::new(),
            outbox: None,
            welcomed: false,
            heartbeat_ms: 1000,
            heartbeat_at_ms: 0,
            draws: SplitMix64::seed_from_u64(number as u64),
        }
    }

    async fn run(mut self) {
        let (links_in, mut links) = mpsc::channel(256);
        let (node, servers) = (self.node.clone(), self.setting.servers.clone());
        let connector = self.setting.connectors[self.number].clone();
        let link = stream::run(servers, connector, links_in);
        tokio::pin!(link);
        loop {
            tokio::select! {
                end = &mut link => {
                    let why = end.err().map(|error| format!("{error:#}")).unwrap_or_default();
                    return self.setting.journal.fault(format!("the agent of {node} exited: {why}"));
                }
                Some(link) = links.recv() => self.on_link(link),
                () = tokio::time::sleep(self.until_next()) => {}
            }
            // All messages that are there are handled together, so that they lead to one report.
            while let Ok(link) = links.try_recv() {
                self.on_link(link);
            }
            self.turn();
        }
    }

    fn until_next(&self) -> Duration {
        let now = clock::boottime_ms();
        let end = self.ends.first().map_or(u64::MAX, |(at, _)| *at);
        let beat = if self.welcomed { self.heartbeat_at_ms } else { u64::MAX };
        Duration::from_millis(end.min(beat).saturating_sub(now).min(TICK_MS))
    }

    fn on_link(&mut self, link: Link) {
        match link {
            Link::Up(outbox) => {
                (self.outbox, self.welcomed) = (Some(outbox), false);
                self.said.clear(); // the new connection reports everything again
                let hello = self.hello();
                self.send(agent_message::Kind::Hello(hello));
            }
            Link::Rejected => {}
            Link::Down => (self.outbox, self.welcomed) = (None, false),
            Link::Message(message) => {
                let stale = message.kind.is_some_and(|kind| !self.on_message(kind));
                if stale {
                    self.outbox.take().into_iter().for_each(Outbox::hang_up);
                }
            }
        }
    }

    /// Handles a message; false: it is from a leader of an older term.
    fn on_message(&mut self, kind: server_message::Kind) -> bool {
        use server_message::Kind;
        match kind {
            Kind::Welcome(welcome) => {
                if self.core.welcome(welcome.term, welcome.node_lease_ms).is_err() {
                    return false;
                }
                wire::welcome_witnesses(&mut self.core, &welcome);
                (self.welcomed, self.heartbeat_at_ms) = (true, 0);
                self.heartbeat_ms = welcome.heartbeat_ms.max(10);
            }
            Kind::HeartbeatAck(ack) => {
                match self.core.heartbeat_ack(ack.seq, ack.term) {
                    Ok(Some(_)) => self.setting.journal.renewed(self.number, ack.term),
                    Ok(None) => {}
                    Err(_) => return false,
                }
                self.core.outage.answered(ack.leader_ms, ack.cluster_ms, clock::boottime_ms());
            }
            Kind::Briefing(briefing) => {
                self.core.outage.brief(wire::briefing(briefing));
                self.core.outage.unsaved();
            }
            Kind::Desired(desired) => return self.on_desired(&desired),
            Kind::ReportAck(ack) => self.on_report_ack(ack.seq),
            Kind::ReadLog(_)
            | Kind::StopLog(_)
            | Kind::Refused(_)
            | Kind::Replicas(_)
            | Kind::Text(_)
            | Kind::Checks(_)
            | Kind::CheckAck(_)
            | Kind::Bridge(_) => {}
        }
        true
    }

    fn on_desired(&mut self, message: &v1::Desired) -> bool {
        let Ok(taken) = self.core.desire(wire::desired(message, clock::boottime_ms())) else {
            return false;
        };
        if !taken {
            return true;
        }
        self.wanted = message.tasks.iter().map(wire::key).collect();
        let mut owners = BTreeSet::new();
        for task in &message.tasks {
            for gpu in task.gpus.iter().filter(|gpu| !owners.insert(**gpu)) {
                self.fault(format!("GPU {gpu} was assigned to two tasks at once"));
            }
            let owner = task.owner.clone().unwrap_or_default();
            match journal::number(&owner.name) {
                Some(number) => drop(self.jobs.insert(wire::key(task), (number, owner.id))),
                None => self.fault(format!("received an unexpected task of {:?}", owner.name)),
            }
        }
        self.forget();
        true
    }

    fn on_report_ack(&mut self, seq: u64) {
        let said = self.said.remove(&seq).unwrap_or_default();
        let known = said.iter().filter_map(|(key, over)| Some((self.jobs.get(key)?.0, *over)));
        self.setting.journal.reported(known);
        self.core.report_ack(seq);
        self.forget();
    }

    /// Forgets jobs whose tasks are neither wanted nor known to the core.
    fn forget(&mut self) {
        let (core, wanted) = (&self.core, &self.wanted);
        self.jobs.retain(|key, _| wanted.contains(key) || core.task(key).is_some());
    }

    fn turn(&mut self) {
        let now = clock::boottime_ms();
        while let Some((at, key)) = self.ends.first().copied().filter(|(at, _)| *at <= now) {
            self.ends.remove(&(at, key));
            self.core.observe(key, Phase::Exited { code: 0, message: String::new() });
        }
        for action in self.core.reconcile(now) {
            match action {
                Action::Persist => {} // there is no disk to outlive us
                Action::Launch(key) => self.launch(key, now),
                Action::Stop(key, stop) => {
                    self.ends.retain(|(_, ends)| *ends != key);
                    let message = stop.reason;
                    self.core.observe(key, Phase::Exited { code: TERMINATED, message });
                }
                Action::Refuse(key, phase) => self.fault(format!("refused {key:?}: {phase:?}")),
            }
        }
        self.report(now);
        if self.welcomed && now >= self.heartbeat_at_ms {
            self.heartbeat_at_ms = now + self.heartbeat_ms;
            let (seq, generation) = self.core.heartbeat(now);
            self.send(agent_message::Kind::Heartbeat(v1::Heartbeat {
                seq,
                generation,
                has_private_files: false,
                lacks_witnesses: false,
                testimony: wire::testimony(&self.core, now).filter(|said| said.leader_ms > 0),
                measured: Vec::new(),
                ..Default::default()
            }));
        }
    }

    fn launch(&mut self, key: TaskKey, now: u64) {
        let gpus = self.core.task(&key).map(|task| task.gpus.clone()).unwrap_or_default();
        let others =
            self.core.tasks().iter().filter(|(other, task)| **other != key && task.lives());
        let mut shared = others.filter(|(_, task)| task.gpus.iter().any(|gpu| gpus.contains(gpu)));
        if let Some((other, _)) = shared.next() {
            self.fault(format!("{key:?} was launched on a GPU that {other:?} uses"));
        }
        let job = self.jobs.get(&key);
        let said_ms = job.and_then(|(number, id)| self.setting.journal.launched(*number, *id));
        self.core.observe(key, Phase::Running);
        let run_ms = said_ms
            .unwrap_or_else(|| self.setting.run_ms / 2 + self.draw() % self.setting.run_ms.max(1));
        self.ends.insert((now + run_ms, key));
    }

    fn report(&mut self, now: u64) {
        if !self.welcomed {
            return;
        }
        let Some((seq, keys)) = self.core.report(now, RESEND_MS) else { return };
        let tasks = keys.iter().filter_map(|key| Some((*key, self.core.task(key)?)));
        let tasks: Vec<_> = tasks.collect();
        let said = tasks.iter().map(|(key, task)| (*key, !task.lives())).collect();
        let tasks = tasks.iter().map(|(key, task)| wire::report(key, task)).collect();
        self.said.insert(seq, said);
        self.send(agent_message::Kind::Report(v1::Report { seq, tasks }));
    }

    fn hello(&self) -> v1::Hello {
        let tasks = self.core.tasks().iter().filter(|(_, task)| task.phase != Phase::Starting);
        v1::Hello {
            runs_checks: false,
            protocol: rowen_api::AGENT_PROTOCOL,
            node: self.node.clone(),
            boot_id: clock::boot_id().unwrap_or_default(),
            instance: self.number.to_string(),
            addr: "127.0.0.1".into(),
            gpus: self.gpus.clone(),
            simulated: true,
            unlimited: String::new(),
            takes_texts: true,
            has_sessions: false,
            witness_key: vec![0; 32],
            witness_port: 1,
            cluster_ms: 0,
            buyer_access: v1::BuyerAccess::Unprivileged.into(),
            version: env!("CARGO_PKG_VERSION").into(),
            highest_term: self.core.term(),
            ports: Vec::new(),
            running: tasks.map(|(key, task)| wire::report(key, task)).collect(),
            folder: format!("bench-{}", self.number),
            said_ms: clock::boottime_ms(),
        }
    }

    fn send(&mut self, kind: agent_message::Kind) {
        let Some(outbox) = &self.outbox else { return };
        if outbox.control.try_send(AgentMessage { kind: Some(kind) }).is_err() {
            self.outbox.take().into_iter().for_each(Outbox::hang_up);
        }
    }

    fn fault(&self, what: String) {
        self.setting.journal.fault(format!("{}: {what}", self.node));
    }

    /// A random number, the same for each agent in every run.
    fn draw(&mut self) -> u64 {
        self.draws.next_u64()
    }
}
