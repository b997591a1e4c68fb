//! Generates a simulation's initial configuration and workload from its seed: timings, the fabric, jobs, fillers and
//! task durations.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_state::scheduler::{
    fillers::InstanceGang,
    jobs::{FillerSpec, Group, JobSpec, Probe, ProgressDeadline, Resources, Shape, Spread, Text},
    nodes::Owner,
};
use rowen_topology::{FabricRecord, Level, drawing};

use crate::{checks::tenants::TENANTS, world::rng::Rng};

/// Production uses 100 ms. Simulations use longer intervals, because heartbeats cost CPU time.
const MIN_RAFT_HEARTBEAT_MS: u64 = 200;

/// The timings and sizes of a cluster. They are small, so that leases expire and snapshots are taken within minutes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) node_lease_ms: u64,
    pub(crate) heartbeat_ms: u64,
    pub(crate) kill_ms: u64,
    pub(crate) drift_ppm: u64,
    pub(crate) tick_ms: u64,
    /// The heartbeat interval between replicas.
    pub(crate) raft_heartbeat_ms: u64,
    /// A snapshot is built after this many entries. `keep_log` entries before it stay in the log.
    pub(crate) snapshot_every: u64,
    pub(crate) keep_log: u64,
    /// How many entries before the newest snapshot an offline replay can reach back.
    pub(crate) retain_entries: u64,
    pub(crate) segment_bytes: u64,
    /// The number of entries in one archive period, and the number of periods to keep.
    pub(crate) archive_period_entries: u64,
    pub(crate) archive_retain: u64,
    /// How many agents may connect per second. `None` uses the leader's default.
    pub(crate) agents_per_s: Option<u64>,
    /// Whether the cluster has health checks and a repair command.
    pub(crate) has_repairs: bool,
}

impl Timing {
    pub(crate) fn draw(has_repairs: bool, rng: &mut Rng) -> Timing {
        let heartbeat_ms = rng.between(1_000, 3_000);
        Timing {
            node_lease_ms: heartbeat_ms * rng.between(4, 8),
            heartbeat_ms,
            kill_ms: rng.between(500, 2_000),
            drift_ppm: 1_000,
            tick_ms: rng.between(1_000, 3_000),
            raft_heartbeat_ms: rng.between(MIN_RAFT_HEARTBEAT_MS, 1_000),
            snapshot_every: rng.between(30, 400),
            keep_log: rng.between(5, 100),
            retain_entries: if rng.chance(50) { 0 } else { rng.between(5, 100) },
            segment_bytes: rng.between(1, 8) * 8_192,
            archive_period_entries: rng.between(40, 500),
            archive_retain: rng.between(2, 6),
            agents_per_s: rng.chance(50).then(|| rng.between(1, 30)),
            has_repairs,
        }
    }

    /// It is the default if the heartbeat interval is the default.
    pub(crate) fn election_timeout_ms(&self) -> u64 {
        (self.raft_heartbeat_ms * 8).max(rowen_raft::ELECTION_TIMEOUT_MS)
    }

    /// Uses the shortest election timeouts, with which a silent leader is replaced in about 3 seconds.
    pub(crate) fn with_fast_elections(self) -> Timing {
        Timing { raft_heartbeat_ms: MIN_RAFT_HEARTBEAT_MS, ..self }
    }
}

/// The replicas that stay sick in the liveness mode.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Patients {
    Minority,
    /// The only replica.
    Single,
    /// One of three replicas, while another is dead.
    OneBesideDead,
    /// All three replicas.
    All,
}

impl Patients {
    pub(crate) fn of(seed: u64) -> Patients {
        match seed % 10 {
            7 => Patients::Single,
            8 => Patients::OneBesideDead,
            9 => Patients::All,
            _ => Patients::Minority,
        }
    }

    /// The size of the group, if it is fixed. Such a simulation has no random faults, which also change the group.
    pub(crate) fn replicas(self) -> Option<u64> {
        match self {
            Patients::Minority => None,
            Patients::Single => Some(1),
            Patients::OneBesideDead | Patients::All => Some(3),
        }
    }
}

/// The longest node lease that any simulation can grant.
pub(crate) const LONGEST_LEASE_MS: u64 = 36_000;

impl Timing {
    /// The timing with which the cluster is bootstrapped.
    pub(crate) fn initial(&self) -> rowen_state::scheduler::timing::Timing {
        let Timing { node_lease_ms, heartbeat_ms, kill_ms, drift_ppm, .. } = *self;
        rowen_state::scheduler::timing::Timing { node_lease_ms, heartbeat_ms, kill_ms, drift_ppm }
    }

    /// Generates an operator's change of the timing. The kill time and the drift never fall below their initial values,
    /// which the simulated machines need.
    pub(crate) fn change(&self, rng: &mut Rng) -> v1::TimingChange {
        let heartbeat_ms = rng.between(700, 4_000);
        let own = |rng: &mut Rng, value| rng.chance(70).then_some(value);
        v1::TimingChange {
            local_witnesses: None,
            local_restarts: None,
            default_tolerance_ms: None,
            default_failure_notice_ms: None,
            default_keep_warm: None,
            witnesses: rng.chance(30).then(|| rng.chance(60)),
            node_lease_ms: Some(heartbeat_ms * rng.between(3, 9)),
            heartbeat_ms: Some(heartbeat_ms),
            kill_ms: {
                let ms = rng.between(self.kill_ms, 3 * self.kill_ms);
                own(rng, ms)
            },
            drift_ppm: {
                let ppm = rng.between(self.drift_ppm, 5 * self.drift_ppm);
                own(rng, ppm)
            },
        }
    }
}

/// The behavior of a task's processes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Life {
    /// How long the processes run if they are not stopped.
    pub(crate) runs_ms: u64,
    /// The exit code of processes that are not stopped.
    pub(crate) code: i32,
    /// The delay from SIGTERM until the exit, and the exit code. `None` if the processes ignore SIGTERM.
    pub(crate) on_term: Option<(u64, i32)>,
}

impl Life {
    pub(crate) fn draw(owner: Owner, rank: u32, rng: &mut Rng) -> Life {
        let on_term = match rng.between(0, 9) {
            0 | 1 => None,
            // A well-behaved trainer writes its checkpoint and exits with 0.
            2 | 3 => Some((rng.between(50, 5_000), 0)),
            _ => Some((rng.between(10, 3_000), 143)),
        };
        match owner {
            Owner::Gang { job, attempt } => {
                let life = own_end(job.0, rank);
                // Little work remains after several attempts, so a job that is requeued at its time limit also
                // finishes.
                let runs_ms = if attempt > 4 { life.runs_ms.min(5_000) } else { life.runs_ms };
                Life { on_term, runs_ms, ..life }
            }
            Owner::Instance { .. } if rng.chance(10) => {
                Life { runs_ms: rng.between(1_000, 60_000), code: 1, on_term }
            }
            Owner::Instance { .. } => Life { runs_ms: u64::MAX, code: 0, on_term },
        }
    }
}

/// The behavior of a worker that is not stopped. It depends only on the job, so that the final checks can derive it.
fn own_end(job: u64, rank: u32) -> Life {
    let mut rng = Rng::new(job.wrapping_mul(31) ^ 0x6a6f_6200);
    // Some workers exit before their start has been reported to the leader.
    let runs_ms = if rng.chance(10) { rng.between(1, 80) } else { rng.between(500, 90_000) };
    let fails = fails(job) && rank == 0;
    Life { runs_ms, code: i32::from(fails), on_term: None }
}

/// A program whose first attempt hangs.
pub(crate) const HANGS: &str = "hangs";

/// The prefix of a value in every job's environment. Other users must never see it.
pub(crate) const SECRET: &str = "secret-";

/// Whether a job's program fails, regardless of any faults.
pub(crate) fn fails(job: u64) -> bool {
    Rng::new(job).chance(8)
}

/// Generates a fabric of one to three blocks, each with 2 or 3 nodes of 1 to 8 GPUs. `cpu_node` adds a node without
/// GPUs. With `has_sites`, each of at least two blocks is a site.
pub(crate) fn fabric(rng: &mut Rng, cpu_node: bool, has_sites: bool) -> FabricRecord {
    let mut text = String::new();
    let mut name = 0;
    for block in 1..=rng.between(1 + u64::from(has_sites), 3) {
        if has_sites {
            text += &format!("site s{block}\npod p{block}\n");
        }
        let nodes = (0..rng.between(2, 3)).map(|_| {
            name += 1;
            let model = if rng.chance(85) { "H100" } else { "H200" };
            format!("n{name} x{} {model}", rng.between(1, 8))
        });
        text += &format!("block b{block}: {}\n", nodes.collect::<Vec<_>>().join(" + "));
        if rng.chance(40) {
            text += &format!("nvlink v{block}: n{},n{name}\n", name - 1);
        }
        if block == 1 {
            text += &format!("label hall=east: n[1-{name}]\n"); // Some queues may use only these nodes.
        }
    }
    if cpu_node {
        text += &format!("block cpu: n{} x0\n", name + 1);
    }
    drawing::parse(&text).expect("a generated fabric is valid")
}

/// Generates a job of whole GPUs without a shape, which may request more than the fabric has.
pub(crate) fn plain_job(number: usize, rng: &mut Rng) -> JobSpec {
    let levels = [None, None, None, Some(Level::Site), Some(Level::Block), Some(Level::Node)];
    let mut spec = JobSpec {
        user: String::new(),
        run: Default::default(),
        name: format!("job-{number}"),
        tenant: rng.pick(&TENANTS).expect("the list is not empty").into(),
        queue: "main".into(),
        priority: rng.between(0, 3) as u32,
        workers: rng.between(1, 4) as u32,
        processes_per_worker: 1,
        resources: resources(rng, 4),
        required: rng.pick(&levels).flatten(),
        preferred: None,
        command: vec!["train".into()],
        env: BTreeMap::from([("TOKEN".into(), format!("{SECRET}{number}"))]),
        working_dir: None,
        time_limit_ms: rng.chance(10).then(|| rng.between(20_000, 60_000)),
        notice_ms: rng.between(0, 15) * 1_000,
        restarts: rng.between(0, 2) as u32,
        checkpoint_interval_ms: None,
        shape: Default::default(),
        control: Box::default(),
        account: None.into(),
        team: None.into(),
    };
    if rng.chance(20) {
        // A node has 16 cores for each GPU, so some jobs leave GPUs without cores.
        spec.resources.cpus = rng.between(1, 40) as u32;
        spec.resources.memory_mib = u64::from(spec.resources.cpus) << 12;
    }
    spec
}

/// Generates a job that may also have a shape, a share of a GPU, a script or a progress deadline.
pub(crate) fn job(number: usize, rng: &mut Rng) -> JobSpec {
    let mut spec = plain_job(number, rng);
    spec.shape = shape(spec.workers, rng);
    if spec.workers == 1 && spec.shape.nodes.exclusive.is_none() && spec.shape.spares == 0 {
        spec.resources = share_or(spec.resources, 60, rng); // A notebook needs only part of a GPU.
    }
    if rng.chance(30) {
        // There are few distinct scripts, so that jobs share them.
        let text = |rng: &mut Rng| Text::Whole(format!("#!/bin/sh\n# {}", rng.between(1, 3)));
        spec.run.script = Some(text(rng));
        spec.run.environment = rng.chance(50).then(|| text(rng));
    }
    if rng.chance(20) {
        *spec.control.progress = Some(Box::new(ProgressDeadline {
            timeout_ms: rng.between(5_000, 15_000),
            restarts: 100,
            diagnostic: rng.chance(60).then(|| "dump-stacks".to_owned()).into_iter().collect(),
            diagnostic_timeout_ms: 2_000,
        }));
        if rng.chance(30) {
            spec.command = vec![HANGS.into()];
        }
    }
    if spec.validate().is_err() {
        (spec.shape.groups, spec.shape.spread) = (Vec::new(), Vec::new()); // These conflict with some levels.
    }
    if number.is_multiple_of(3) {
        *spec.control.checkpoint_on_notice = Some(true);
        *spec.control.checkpoint_on_notice = spec.validate().is_ok().then_some(true);
    }
    spec.validate().expect("a generated job is valid");
    spec
}

/// Generates the options that make the planner move workloads: exclusive nodes or NVLink domains, elastic sizes and
/// spare nodes.
fn shape(workers: u32, rng: &mut Rng) -> Shape {
    let mut shape = Shape::default();
    let alone = [Level::Node, Level::Nvlink];
    shape.nodes.exclusive = if rng.chance(15) { rng.pick(&alone) } else { None };
    shape.spares = if rng.chance(20) { rng.between(1, 2) as u32 } else { 0 };
    if workers > 1 && rng.chance(40) {
        shape.min_workers = Some(rng.between(1, u64::from(workers) - 1) as u32);
        shape.grow_after_ms = Some(rng.between(1, 10) * 1_000);
    }
    shape.move_after_ms = rng.chance(30).then(|| rng.between(1, 20) * 1_000);
    if workers.is_multiple_of(2) && shape.min_workers.is_none() && rng.chance(40) {
        let level =
            rng.pick(&[Level::Node, Level::Nvlink, Level::Block]).expect("the list is not empty");
        shape.groups = vec![Group { workers: 2, level, preferred: false }];
    } else if workers > 1 && rng.chance(20) {
        shape.spread = vec![Spread { workers: rng.between(1, 2) as u32, level: Level::Node }];
    }
    shape
}

/// Generates a filler of whole GPUs on single nodes, with one of three names.
pub(crate) fn plain_filler(rng: &mut Rng) -> FillerSpec {
    let notice_ms = rng.between(0, 10) * 1_000;
    let resources = resources(rng, 2);
    FillerSpec {
        name: format!("filler-{}", rng.between(1, 3)),
        tenant: "serving".into(),
        model: String::new(),
        resources,
        min_instances: u32::from(notice_ms.is_multiple_of(2_000)),
        max_instances: rng.between(1, 20) as u32,
        value_micros: rng.between(1, 4) * 1_000_000,
        warm_up_ms: rng.between(0, 60_000),
        notice_ms,
        withdraw_ms: notice_ms / 3,
        settle_ms: 0,
        evictions_per_h: None,
        readiness: rng.chance(50).then(|| Probe { period_ms: 100, ..Probe::default() }),
        command: vec!["serve".into()],
        env: BTreeMap::new(),
        working_dir: None,
        ranks: false,
        container: None,
        serving: Box::default(),
    }
}

/// Generates a filler that may also share GPUs, wait for them to settle, limit its evictions or span nodes.
pub(crate) fn filler(rng: &mut Rng) -> FillerSpec {
    let mut spec = plain_filler(rng);
    spec.resources = share_or(spec.resources, 50, rng);
    if spec.notice_ms.is_multiple_of(3_000) {
        spec.settle_ms = spec.notice_ms;
    }
    spec.evictions_per_h = Some((spec.notice_ms / 1_000 % 4) as u32).filter(|times| *times > 0);
    if !spec.resources.is_share() && spec.max_instances.is_multiple_of(2) {
        let workers = 2 + spec.max_instances / 16;
        *spec.serving.gang = Some(InstanceGang { workers, required: rowen_topology::Level::Site });
    }
    spec.validate().expect("a generated filler is valid");
    spec
}

fn resources(rng: &mut Rng, most: u64) -> Resources {
    let models = [None, None, None, Some("H100"), Some("H200")];
    Resources {
        gpus: rng.between(1, most) as u32,
        gpu_model: rng.pick(&models).flatten().map(str::to_owned),
        cpus: 0,
        memory_mib: 0,
        gpu_milli: None,
        preemptible: false,
    }
}

/// Replaces `resources` with a share of one GPU in `chance` percent of calls.
fn share_or(resources: Resources, chance: u64, rng: &mut Rng) -> Resources {
    let sizes = [100, 250, 400, 500, 700, 999];
    match rng.chance(chance) {
        true => Resources { gpus: 0, gpu_milli: rng.pick(&sizes), ..resources },
        false => resources,
    }
}
