//! Builds clusters of any size and load for the planner benchmark, by applying real commands generated from one seed.

use anyhow::{Result, ensure};
use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore, SeedableRng},
};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{GpuMask, JobId, NodeId, Place, Reply, reasons::Why},
    scheduler::{
        jobs::{FillerSpec, JobSpec, Resources},
        nodes::{NodeReport, Task, TaskPhase, TaskReport},
        plans::{Decision, Plan},
    },
};
use rowen_topology::{FabricRecord, GpuKind, Inventory, LeafGroup, Level, NodeGroup, NodePos};

use crate::bench::proc::cpu_us;

/// GPUs of a node.
pub(crate) const NODE_GPUS: u32 = 8;
/// Nodes that hang on the same leafs.
const BLOCK_NODES: u32 = 32;
/// Blocks whose leafs reach the same spines.
const POD_BLOCKS: u32 = 64;

/// How much of the fabric is in use by gangs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Empty,
    /// A quarter of the nodes is full, a quarter empty, and the others are partly used.
    Half,
    /// Of 100 nodes 3 are empty and 5 partly used.
    Full95,
}

impl Load {
    pub(super) fn name(self) -> &'static str {
        match self {
            Load::Empty => "empty",
            Load::Half => "half",
            Load::Full95 => "95%",
        }
    }

    /// A random number of used GPUs for a node.
    fn used(self, dice: &mut Dice) -> u32 {
        let whole = dice.below(100);
        match self {
            Load::Empty => 0,
            Load::Half if whole < 25 => 0,
            Load::Half if whole < 50 => NODE_GPUS,
            Load::Full95 if whole < 3 => 0,
            Load::Full95 if whole < 95 => NODE_GPUS,
            Load::Half | Load::Full95 => 1 + dice.below(NODE_GPUS - 1),
        }
    }
}

/// A cluster with its load.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    dice: Dice,
    /// Running jobs of the load: which, and where.
    running: Vec<(JobId, Place)>,
    jobs: u64,
    /// The longest time limit of the load's jobs; the shortest is a tenth of it.
    limit_ms: Option<u64>,
    /// CPU time of the slowest command since this was last set to 0.
    pub(crate) slowest_apply_us: f64,
}

impl World {
    pub(crate) fn new(gpus: u32, load: Load) -> Result<World> {
        World::limited(gpus, load, None)
    }

    pub(super) fn limited(gpus: u32, load: Load, limit_ms: Option<u64>) -> Result<World> {
        let dice = Dice(SplitMix64::seed_from_u64(7));
        let (cluster, running) = (Cluster::newest(), Vec::new());
        let slowest_apply_us = 0.0;
        let mut world = World { cluster, dice, running, jobs: 0, limit_ms, slowest_apply_us };
        world.apply(Command::SetFabric(fabric(gpus / NODE_GPUS)?))?;
        let nodes: Vec<NodeId> = world.cluster.nodes().iter().map(|(id, _)| id).collect();
        for node in &nodes {
            world.apply(Command::NodeUp(node_report(*node)))?;
        }
        for pos in (0..nodes.len() as u32).map(NodePos) {
            let mut used = load.used(&mut world.dice);
            while used > 0 {
                let most = used.ilog2().min(3);
                let size = 1 << world.dice.below(most + 1);
                world.run(pos, size)?;
                used -= size;
            }
        }
        Ok(world)
    }

    /// Lets fillers take all free GPUs: one with instances of 8 GPUs, which is worth more, and one with instances of 1.
    pub(crate) fn fill(&mut self) -> Result<()> {
        for (name, gpus, value_micros) in [("wide", NODE_GPUS, 3_000_000), ("narrow", 1, 2_000_000)]
        {
            self.apply(Command::DeployFiller(filler(name, gpus, value_micros)))?;
        }
        self.settle()
    }

    /// Plans, and carries out the plans, until there is nothing left to decide.
    pub(crate) fn settle(&mut self) -> Result<()> {
        loop {
            let plan = rowen_placement::plan(&self.cluster);
            if plan.decisions.is_empty() {
                return Ok(());
            }
            self.commit(plan)?;
        }
    }

    pub(crate) fn submit(&mut self, spec: JobSpec) -> Result<JobId> {
        self.jobs += 1;
        match self.apply(Command::SubmitJob(spec))? {
            Reply::Job(id) => Ok(id),
            other => anyhow::bail!("{other:?}"),
        }
    }

    pub(super) fn commit(&mut self, plan: Plan) -> Result<()> {
        let reply = self.apply(Command::CommitPlan(plan))?;
        ensure!(reply.rejected().is_empty(), "{reply:?}");
        Ok(())
    }

    /// Ends all tasks of a job, which frees its GPUs.
    pub(super) fn end(&mut self, job: JobId) -> Result<()> {
        let allocation = self.cluster.jobs().get(job).and_then(|job| job.allocation);
        let Some(allocation) = allocation.and_then(|id| self.cluster.allocations().get(id)) else {
            return self.apply(Command::CancelJob(job)).map(drop);
        };
        let report = |(rank, task): (u32, &Task)| TaskReport {
            allocation: allocation.id,
            epoch: allocation.epoch,
            node: task.node,
            rank,
            phase: TaskPhase::Exited { code: 0 },
            port: 0,
            message: String::new(),
            usage: None,
            instance: None,
            ended_ms: Default::default(),
            steps: Default::default(),
            cause: None.into(),
        };
        let reports = (0..).zip(&allocation.tasks).map(report).collect();
        self.apply(Command::Report(reports)).map(drop)
    }

    /// Ends one running job and starts one of another size in its place, so that no two decisions are made on the same
    /// state.
    pub(super) fn churn(&mut self) -> Result<()> {
        if self.running.is_empty() {
            return Ok(());
        }
        let at = self.dice.below(self.running.len() as u32) as usize;
        let (job, place) = self.running.swap_remove(at);
        self.end(job)?;
        let pos = self.cluster.pos_of(place.node).expect("nodes are never removed");
        let size = place.gpus.count();
        let smaller = size > 1 && self.dice.below(2) == 0;
        self.run(pos, if smaller { size / 2 } else { size })
    }

    fn run(&mut self, pos: NodePos, size: u32) -> Result<()> {
        let mut spec = gang(size, size, None);
        if let Some(limit_ms) = self.limit_ms {
            let limit_ms = limit_ms * u64::from(100 + self.dice.below(900)) / 1_000;
            spec.time_limit_ms = Some(limit_ms);
        }
        let id = self.submit(spec)?;
        let node = self.cluster.node_at(pos);
        let gpus = node.free().lowest(size).expect("the load fits the node");
        let place = Place { node: node.id, gpus };
        let start = Decision::Start { job: id, places: vec![place], why: Why::NotReplaced };
        let based_on = self.cluster.applied();
        self.commit(Plan { based_on, decisions: vec![start] })?;
        self.running.push((id, place));
        Ok(())
    }

    pub(crate) fn apply(&mut self, command: Command) -> Result<Reply> {
        let (index, at_ms) = (self.cluster.applied() + 1, self.cluster.now_ms().max(1_000_000) + 1);
        let entry = Entry { at_ms, principal: "bench".into(), request: None, command };
        let begun_us = cpu_us();
        let answer = self.cluster.apply(index, &entry).answer;
        self.slowest_apply_us = self.slowest_apply_us.max(cpu_us() - begun_us);
        let answer = answer.expect("apply always returns a reply");
        answer.map_err(|refusal| anyhow::anyhow!("{refusal}"))
    }
}

/// A gang of `gpus`, with `each` a worker, and with as many cores and as much memory as such workers usually have.
pub(crate) fn gang(gpus: u32, each: u32, required: Option<Level>) -> JobSpec {
    JobSpec {
        user: String::new(),
        run: Default::default(),
        name: "gang".into(),
        tenant: "bench".into(),
        queue: "main".into(),
        priority: 0,
        workers: gpus / each,
        processes_per_worker: 1,
        resources: resources(each),
        required,
        preferred: None,
        command: vec!["true".into()],
        env: Default::default(),
        working_dir: None,
        time_limit_ms: None,
        notice_ms: 0,
        restarts: 0,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    }
}

/// One of 200 different jobs, small and large.
pub(super) fn shape(number: u32) -> JobSpec {
    let each = [1, 2, 4, 8][number as usize % 4];
    let workers = [1, 2, 3, 4, 6, 8, 12, 16, 32, 64][number as usize / 4 % 10];
    let required = [None, Some(Level::Pod), Some(Level::Block), Some(Level::Site), None];
    let mut spec = gang(workers * each, each, required[number as usize / 40 % 5]);
    spec.preferred = (number / 40 % 5 == 4).then_some(Level::Block);
    spec
}

fn resources(gpus: u32) -> Resources {
    let memory_mib = u64::from(gpus) * (160 << 10);
    Resources { gpus, cpus: gpus * 16, memory_mib, ..Resources::default() }
}

pub(crate) fn filler(name: &str, gpus: u32, value_micros: u64) -> FillerSpec {
    FillerSpec {
        name: name.into(),
        tenant: "bench".into(),
        model: String::new(),
        resources: resources(gpus),
        min_instances: 0,
        max_instances: 131_072,
        value_micros,
        warm_up_ms: 60_000,
        notice_ms: 30_000,
        withdraw_ms: 0,
        settle_ms: 0,
        evictions_per_h: None,
        ranks: false,
        container: None,
        serving: Box::default(),
        readiness: None,
        command: vec!["true".into()],
        env: Default::default(),
        working_dir: None,
    }
}

fn node_report(node: NodeId) -> NodeReport {
    NodeReport {
        node,
        boot_id: "boot".into(),
        addr: "127.0.0.1".into(),
        ports: vec![29_500],
        healthy: GpuMask::first(NODE_GPUS),
        simulated: true,
        version: "bench".into(),
        folder: None,
        said_ms: None,
        tasks: Vec::new(),
        witness: Default::default(),
    }
}

/// A fabric of blocks with 32 nodes on 8 rails, and pods of 64 blocks.
pub(crate) fn fabric(nodes: u32) -> Result<FabricRecord> {
    let pods = nodes.div_ceil(BLOCK_NODES * POD_BLOCKS);
    let mut inventory =
        Inventory { spines: Some(format!("s[0-7]p[0-{}]", pods - 1)), ..Default::default() };
    for block in 0..nodes.div_ceil(BLOCK_NODES) {
        let spines = Some(format!("s[0-7]p{}", block / POD_BLOCKS));
        let leafs = format!("b{block}l[0-7]");
        inventory.leafs.push(LeafGroup { names: leafs.clone(), rail: None, spines });
        inventory.nodes.push(NodeGroup {
            names: format!("b{block}n[1-{}]", BLOCK_NODES.min(nodes - block * BLOCK_NODES)),
            site: None,
            rack: Some(format!("b{block}r[1-4]")),
            leafs: Some(leafs),
            nvlink_domain: None,
            gpu: GpuKind { model: "H100".into(), count: NODE_GPUS as u16, memory_mib: 81_559 },
            nic: None,
            cpus: 192,
            memory_mib: 2 << 20,
            addr: None,
            failure_domains: Default::default(),
            labels: Default::default(),
        });
    }
    Ok(inventory.expand()?)
}

/// Random numbers, the same in every run.
struct Dice(SplitMix64);

impl Dice {
    fn below(&mut self, bound: u32) -> u32 {
        ((self.0.next_u64() >> 32) % u64::from(bound)) as u32
    }
}
