//! Generates the log of a busy cluster without agents. Jobs are submitted, planned, started and finished, and some are
//! canceled or fail. The commands are the ones that a real cluster's services and agents propose, and each is derived
//! from the state after the previous command.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use rowen_raft::{Applied, ArchiveRecord, Replica, StateMachine};
use rowen_server::{Core, desired_tasks};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{GpuMask, NodeId, READS_VERSION, RequestId, codec},
    scheduler::{
        jobs::{JobSpec, Resources},
        nodes::{NodeReport, TaskPhase, TaskReport},
    },
};

/// GPUs of each node.
const GPUS: u32 = 8;
/// Jobs of a round, each from another client: about half of what the GPUs could run.
const SUBMITS: u64 = 64;
const BEGIN_MS: u64 = 1_700_000_000_000;
/// How far the state's clock moves with each step, where nothing else is asked for.
const STEP_MS: u64 = 700;
/// Entries of a round, and its steps, as far as the clock must know them.
const ROUND_ENTRIES: u64 = 192;
const ROUND_STEPS: u64 = 6;
const DAY_MS: u64 = 86_400_000;

/// The production core, to which the log is applied. All clones share it.
#[derive(Clone, Default)]
pub(super) struct Machine(Arc<Mutex<Driven>>);

/// The core, and what was counted.
#[derive(Default)]
pub(super) struct Driven {
    pub(super) core: Core,
    pub(super) entries: u64,
    pub(super) ended_jobs: u64,
    /// Bytes of all keys and values that went to the archive.
    pub(super) archived_bytes: u64,
}

impl Machine {
    pub(super) fn look(&self) -> MutexGuard<'_, Driven> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn cluster(&self) -> Cluster {
        self.look().core.cluster().clone()
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Applied {
        let mut driven = self.look();
        let step = driven.core.apply(index, entry).expect("this build wrote the record");
        driven.entries += 1;
        let reply = codec::encode(1, step.answer).expect("a reply is within the size limit");
        let mut records = Vec::new();
        for record in step.records {
            driven.ended_jobs += u64::from(record.key.starts_with(b"job/"));
            driven.archived_bytes += (record.key.len() + record.value.len()) as u64;
            records.push(ArchiveRecord { key: record.key, value: record.value });
        }
        Applied { reply, records, blob: None }
    }

    fn applied(&mut self, _index: u64) {}

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let cluster = self.cluster();
        Box::new(move || cluster.to_snapshot().expect("the state fits the snapshot's limit"))
    }

    fn restore(&mut self, _index: u64, snapshot: &[u8]) -> Result<(), String> {
        self.look().core.restore(snapshot).map_err(|error| error.to_string())
    }
}

/// Proposes round after round.
pub(super) struct Traffic {
    replica: Replica,
    machine: Machine,
    now_ms: u64,
    step_ms: u64,
    round: u64,
}

/// How large the cluster is, and how fast its time passes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    pub(super) nodes: u32,
    step_ms: u64,
}

impl Pace {
    /// Spreads the entries over so many days.
    pub(super) fn new(nodes: u32, entries: u64, days: Option<u64>) -> Pace {
        let steps = (entries / ROUND_ENTRIES * ROUND_STEPS).max(1);
        Pace { nodes, step_ms: days.map_or(STEP_MS, |days| days * DAY_MS / steps) }
    }
}

impl Traffic {
    /// Begins with a fabric on which all agents are up.
    pub(super) async fn start(replica: Replica, machine: Machine, pace: Pace) -> Result<Traffic> {
        let step_ms = pace.step_ms;
        let mut traffic = Traffic { replica, machine, now_ms: BEGIN_MS, step_ms, round: 0 };
        // The first leader of a new cluster does the same, so that the newest records are written.
        let newest = Command::RaiseVersion { to: READS_VERSION, asked: Vec::new() };
        traffic.propose("leader", vec![(None, newest)]).await?;
        let fabric = crate::sim::uniform_fabric(pace.nodes, GPUS);
        traffic.propose("operator", vec![(None, Command::SetFabric(fabric))]).await?;
        let nodes = traffic.nodes().into_iter().map(|node| (None, Command::NodeUp(hello(node))));
        traffic.propose("agent", nodes.collect()).await?;
        Ok(traffic)
    }

    /// Submits, places and starts jobs, ends some and cancels one of sixteen.
    pub(super) async fn round(&mut self) -> Result<()> {
        self.round += 1;
        let round = self.round;
        let submit = |client: u64| {
            let request = RequestId { client: format!("client-{client}"), seq: round };
            (Some(request), Command::SubmitJob(job(round * SUBMITS + client)))
        };
        self.propose("operator", (1..=SUBMITS).map(submit).collect()).await?;
        let view = self.machine.cluster();
        let queued = view.queue().filter(|job| job.id.0.is_multiple_of(16));
        let cancels = queued.map(|job| (None, Command::CancelJob(job.id))).collect();
        self.propose("operator", cancels).await?;
        if let Some(plan) = Core::plan(&self.machine.cluster()) {
            self.propose("planner", vec![(None, plan)]).await?;
        }
        for _ in 0..2 {
            let reports = self.reports();
            self.propose("agent", reports).await?;
        }
        self.propose("leader", vec![(None, Command::Tick)]).await
    }

    /// What the agents report: tasks that were bound run now, and some running ones have ended, by themselves or
    /// because they were told to.
    fn reports(&self) -> Vec<(Option<RequestId>, Command)> {
        let view = self.machine.cluster();
        let mut reports: BTreeMap<NodeId, Vec<TaskReport>> = BTreeMap::new();
        for node in self.nodes() {
            for (allocation, rank) in desired_tasks(&view, node) {
                let phase = match allocation.tasks[rank].phase {
                    _ if allocation.stop.is_some() => TaskPhase::Exited { code: 143 },
                    TaskPhase::Bound => TaskPhase::Running,
                    // One task of three goes on. Of those that end, one of 32 has failed.
                    _ if (allocation.id.0 + self.round).is_multiple_of(3) => continue,
                    _ => TaskPhase::Exited { code: i32::from(allocation.id.0.is_multiple_of(32)) },
                };
                reports.entry(node).or_default().push(TaskReport {
                    node,
                    allocation: allocation.id,
                    rank: rank as u32,
                    epoch: allocation.epoch,
                    phase,
                    port: 0,
                    message: String::new(),
                    usage: None,
                    instance: None,
                    ended_ms: Default::default(),
                    steps: Default::default(),
                    cause: None.into(),
                });
            }
        }
        reports.into_values().map(|reports| (None, Command::Report(reports))).collect()
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.machine.cluster().nodes().iter().map(|(id, _)| id).collect()
    }

    /// Proposes all commands at once and waits for the answers. A refusal would be a bug of this file.
    async fn propose(
        &mut self,
        principal: &str,
        commands: Vec<(Option<RequestId>, Command)>,
    ) -> Result<()> {
        self.now_ms += self.step_ms;
        let version = self.machine.look().core.cluster().meta().version;
        let propose = async |(request, command): (Option<RequestId>, Command)| {
            let principal = principal.to_owned();
            let entry = Entry { at_ms: self.now_ms, principal: principal.into(), request, command };
            let bytes = codec::encode(version, entry.clone())?;
            let answer = self.replica.propose(bytes).await?.reply;
            let answer: rowen_server::Answer = codec::decode(&answer)?;
            let refusal = answer.err().map(|refusal| refusal.to_string());
            ensure!(refusal.is_none(), "{:?}: {}", entry.command, refusal.unwrap_or_default());
            anyhow::Ok(())
        };
        let all = try_join_all(commands.into_iter().map(propose));
        all.await.with_context(|| format!("round {}", self.round)).map(drop)
    }
}

/// Mostly small gangs, some of several nodes.
fn job(number: u64) -> JobSpec {
    let (workers, gpus) =
        [(1, 1), (1, 2), (1, 1), (2, 4), (1, 8), (1, 1), (4, 8), (1, 4)][(number % 8) as usize];
    let args = ["python3", "-m", "train", "--config", "/shared/configs/run.yaml", "--resume"];
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: format!("train-{number}"),
        tenant: ["research", "products", "evals"][(number % 3) as usize].into(),
        queue: "main".into(),
        priority: (number % 5) as u32 * 100,
        workers,
        processes_per_worker: gpus,
        resources: Resources { gpus, ..Resources::default() },
        required: None,
        preferred: None,
        command: args.map(str::to_owned).to_vec(),
        env: [("WANDB_PROJECT".to_owned(), "pretraining".to_owned())].into(),
        working_dir: Some("/shared/work".into()),
        time_limit_ms: None,
        notice_ms: 120_000,
        restarts: 1,
        checkpoint_interval_ms: Some(600_000),
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

fn hello(node: NodeId) -> NodeReport {
    NodeReport {
        node,
        boot_id: "bench".into(),
        addr: format!("node-{node}"),
        ports: vec![29_500, 29_501, 29_502, 29_503, 29_504, 29_505, 29_506, 29_507],
        healthy: GpuMask::first(GPUS),
        simulated: true,
        version: env!("CARGO_PKG_VERSION").into(),
        folder: None,
        said_ms: None,
        tasks: Vec::new(),
        witness: Default::default(),
    }
}
