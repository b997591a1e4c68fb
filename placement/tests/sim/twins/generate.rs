//! Generates a small cluster and its events. All features are drawn independently, so any two can meet.

use rowen_placement::{delays_a_run, quote};
use rowen_state::{
    Cluster,
    command::Command,
    commerce::market::{Order, Trade},
    model::{Condition, Dependency, GpuMask, GuaranteedShape, LeaseKind},
    scheduler::{
        claims::LEASED_QUEUE,
        fillers::InstanceGang,
        jobs::{
            FillerSpec, Group, JobSpec, LabelRule, LabelTest, ProgressDeadline, Resources, Spread,
        },
        nodes::{Duty, Liveness, Node, NodeReport},
        roles::{JobRole, Roles},
        sites::SiteRules,
        steps::JobKind,
        timing::Timing,
    },
};
use rowen_topology::{Level, NodeRecord, drawing};

use super::{
    guests, provisional,
    sim::{Sim, waits},
    sites,
};
use crate::{
    limits,
    workload::{HOURLY_BUYER, MINUTE_MS, Workload},
    world::{node_up, open_market},
};

/// The size of every node.
pub(super) const CORES: u32 = 64;
const MEMORY_MIB: u64 = 512 << 10;

pub(super) struct Generator {
    pub(super) rng: Workload,
    /// Scales the chance of each feature, in percent. Features hide each other's faults in dense workloads.
    density: u64,
    /// The chance that a job has roles, in percent.
    with_roles: u64,
    /// All jobs have small replicas, so that GPUs stay idle and extra replicas compete for them.
    is_elastic: bool,
    queues: Vec<String>,
    /// Draws the guests and their visits. `None` if the cluster has no guests.
    visits: Option<Workload>,
    /// Draws the sites and power limits.
    sites: Workload,
    has_limits: bool,
    /// Draws the settings that concern failures, and the interruptions of the recovery twin.
    pub(super) faults: Workload,
    has_long_runs: bool,
    /// Draws the jobs that save a checkpoint on notice. `None` if no job does.
    pub(super) declarations: Option<Workload>,
    /// Draws the limits on jobs and GPU-hours, and the jobs that run pods. `None` if there are none.
    pub(super) job_limits: Option<Workload>,
    /// Draws the tighter limits of a workload with full queues.
    pub(super) pressure: Option<Workload>,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Generator {
        let mut rng = Workload::new(seed);
        let (density, with_roles) = (rng.pick(&[30, 100, 200]), rng.pick(&[25, 25, 70]));
        let mut visits = Workload::new(!seed);
        let visits = visits.chance(35).then_some(visits);
        Generator {
            rng,
            density,
            with_roles,
            is_elastic: seed % 16 == 2,
            queues: Vec::new(),
            visits,
            sites: Workload::new(seed.rotate_left(32) ^ 1),
            has_limits: seed % 3 == 1,
            faults: Workload::new(seed.rotate_left(32) ^ 2),
            has_long_runs: has_long_runs(seed),
            declarations: None,
            job_limits: None,
            pressure: None,
        }
    }

    fn uses(&mut self, percent: u64) -> bool {
        self.rng.chance(percent * self.density / 100)
    }

    pub(super) fn set_up(&mut self, sim: &mut Sim) {
        let (a, b) = (self.rng.between(2, 4), self.rng.between(2, 3));
        let model = self.rng.models().last().unwrap();
        let has_sites =
            self.sites.chance(25) && sim.apply(Command::Sites(SiteRules::LOCAL)).is_some();
        let site = if has_sites { "site far\npod far\n" } else { "" };
        let text = format!(
            "block a: a[1-{a}] x4\n{site}block b: b[1-{b}] x4 {model}\nlabel pool=a: a[1-{a}]\npower one: a[1-2],b1"
        );
        let mut fabric = drawing::parse(&text).unwrap();
        if self.rng.chance(40) {
            let (name, like) = ("c1".into(), fabric.nodes.last().unwrap().clone());
            let (gpu_model, gpu_count, gpu_memory_mib, leafs) = Default::default();
            fabric.nodes.push(NodeRecord {
                name,
                gpu_model,
                gpu_count,
                gpu_memory_mib,
                leafs,
                ..like
            });
        }
        sim.apply(Command::SetFabric(fabric)).unwrap();
        for node in sim.cluster.clone().nodes().values() {
            sim.apply(Command::NodeUp(hello(node))).unwrap();
        }
        if self.job_limits.is_some() {
            super::limits::accept_pods(sim);
        }
        if self.has_long_runs {
            set_timing(sim);
        }
        if let Some(rng) = &mut self.visits {
            for like in &["a1", "b1"][..rng.pick(&[1, 2])] {
                guests::add(sim, like, rng.pick(&guests::VISITS_MS));
            }
        }
        let mut unguaranteed = a * 4;
        for number in 0..self.rng.between(2, 4) {
            let mut spec = self.rng.queue(number, &mut unguaranteed);
            if spec.quota.guarantee_gpus > 0 && self.uses(15) {
                spec.lend_gpus = Some(spec.quota.guarantee_gpus / 2);
            }
            if self.uses(8) {
                spec.labels.push(LabelRule { key: "pool".into(), test: LabelTest::Exists });
            }
            *spec.replica_value_micros = self.uses(15).then_some(9_000_000);
            self.job_limits.iter_mut().for_each(|rng| limits::draw(rng, &mut spec, true));
            self.pressure.iter_mut().for_each(|rng| rng.tighten(&mut spec));
            self.queues.push(spec.name.clone());
            sim.apply(Command::SetQueue(spec.clone())).unwrap();
            if self.uses(10) {
                let level = self.rng.pick(&[Level::Node, Level::Node, Level::Block]);
                spec.shapes.push(GuaranteedShape { count: 1, level, nodes: None });
                sim.apply(Command::SetQueue(spec));
            }
        }
        for trade in open_market(self.rng.models()) {
            sim.trade(trade).unwrap();
        }
        for name in ["chat", "code"] {
            if self.rng.chance(45) {
                self.deploy(sim, name);
            }
            // A busy cluster has little to sell.
            if self.uses(40) {
                self.buy(sim);
            }
        }
    }

    /// The events of one step. The state refuses some, for example a job whose features exclude each other.
    pub(super) fn act(&mut self, sim: &mut Sim) {
        if let Some(rng) = &mut self.visits {
            guests::act(sim, rng);
        }
        if self.has_limits && self.sites.chance(50) {
            sites::limit(sim, &mut self.sites);
        }
        let cluster = sim.cluster.clone();
        let jobs =
            cluster.jobs().values().filter(|job| job.task_of.is_none() && !job.state.ended());
        let jobs: Vec<_> = jobs.collect();
        let waiting: Vec<_> = jobs.iter().filter(|job| waits(job)).collect();
        if waiting.len() as u64 > 1 + self.density / 50 {
            sim.apply(Command::CancelJob(self.rng.pick(&waiting).id));
        }
        for _ in 0..1 + u8::from(jobs.len() < 3) + u8::from(self.uses(40)) {
            let mut spec = self.job();
            if !jobs.is_empty() && self.uses(8) {
                let condition = self.rng.pick(&[Condition::Any, Condition::Started]);
                spec.control.after.push(Dependency::on(
                    condition,
                    self.rng.pick(&jobs),
                    &spec.tenant,
                ));
            }
            if spec.roles().is_none() && self.uses(10) {
                spec.control.array = Some(self.rng.pick(&["1-2", "1-4%2"]).parse().unwrap());
            }
            if !cluster.commerce().leases().is_empty() && self.uses(6) {
                (spec.tenant, spec.queue) = ("beta".into(), LEASED_QUEUE.into());
            }
            *spec.control.any_site = self.sites.chance(20);
            self.add_recovery(&sim.cluster, &mut spec);
            self.declarations.iter_mut().for_each(|rng| provisional::declare(&mut spec, rng));
            self.job_limits.iter_mut().for_each(|rng| super::limits::adapt(&mut spec, rng));
            sim.submit(&spec);
        }
        for one in cluster.allocations().values().filter(|one| one.tasks[0].phase.up()) {
            if one.owner.filler().is_none() && self.rng.chance(15) {
                sim.exit(one, self.rng.pick(&[0, 1, 1]));
            }
        }
        if self.uses(10) {
            self.buy(sim);
        }
        if self.uses(10) {
            let mut spec = self.rng.reservation(cluster.now_ms());
            spec.start_ms = Some(cluster.now_ms() + self.rng.pick(&[2, 8, 90]) * MINUTE_MS);
            sim.apply(Command::Reserve(spec));
        }
        if self.uses(20) {
            sim.apply(self.node_event(&cluster));
        }
    }

    fn add_recovery(&mut self, cluster: &Cluster, spec: &mut JobSpec) {
        let rng = &mut self.faults;
        let progress = ProgressDeadline {
            timeout_ms: 60 * MINUTE_MS,
            restarts: 4,
            diagnostic: Vec::new(),
            diagnostic_timeout_ms: MINUTE_MS,
        };
        *spec.control.progress = Some(progress.into());
        // The recovery twin tests itself on version 6, which cannot store this setting.
        if cluster.meta().version != 6 && rng.chance(70) {
            *spec.control.failure_notice_ms = Some(10_000);
        }
        if !self.has_long_runs || spec.resources.is_share() || spec.gpus() == 0 {
            return;
        }
        if let Some(roles) = spec.control.roles.as_mut() {
            let all = &mut std::sync::Arc::make_mut(roles).all;
            for role in all.iter_mut().filter(|role| role.max == role.min) {
                role.restarts_alone &= rng.chance(30);
            }
            return;
        }
        spec.restarts = rng.pick(&[2, 9]);
        let shape = &mut spec.shape;
        if spec.workers.is_multiple_of(2) && shape.min_workers.is_none() && rng.chance(40) {
            shape.groups = vec![Group { workers: 2, level: Level::Block, preferred: false }];
        }
        if rng.chance(25) {
            *spec.run.kind = JobKind::Batch;
        } else if spec.workers > shape.step() && rng.chance(40) {
            shape.min_workers = Some(shape.step());
            shape.grow_after_ms = Some(MINUTE_MS);
        }
        shape.spares |= u32::from(rng.chance(20));
    }

    fn node_event(&mut self, cluster: &Cluster) -> Command {
        let node = self.rng.pick(&cluster.nodes().values().collect::<Vec<_>>());
        match (node.liveness, node.duty) {
            (Liveness::Lost, _) => Command::NodeUp(hello(node)),
            (_, Duty::Draining) => Command::UndrainNode(node.id),
            _ if self.rng.chance(50) => Command::NodeLost { node: node.id, came: node.came },
            _ => Command::DrainNode { node: node.id, reason: String::new() },
        }
    }

    fn buy(&mut self, sim: &mut Sim) {
        let inquiry = self.rng.inquiry(sim.cluster.now_ms());
        let Ok(order) = quote(&sim.cluster, &inquiry).quote.map(|quote| quote.order) else {
            return;
        };
        let shrinks = (self.rng.chance(50) && order.kind == LeaseKind::Spot).into();
        if !delays_a_run(&sim.cluster, order.kind, &order.nodes, order.windows.end_ms()) {
            sim.trade(Trade::Buy(Order { tenant: "beta".into(), shrinks, ..order }));
        }
    }

    fn deploy(&mut self, sim: &mut Sim, name: &str) {
        let (resources, max_instances) = (self.resources(&[1, 2, 4, 4]), self.rng.pick(&[2, 7]));
        let mut spec =
            FillerSpec { name: name.into(), resources, max_instances, ..self.rng.filler() };
        if self.uses(25) {
            *spec.serving.gang = Some(InstanceGang { workers: 2, required: Level::Block });
        } else if self.uses(10) {
            spec.resources = self.fraction();
        }
        if self.uses(35) {
            spec.min_instances = 1;
            let mut queues = sim.cluster.queues().values().map(|queue| &queue.spec);
            let covering =
                queues.find(|queue| queue.quota.guarantee_gpus >= spec.instance_gpus().into());
            spec.serving.queue = covering.map(|queue| queue.name.clone());
        }
        if let Some(rng) = &mut self.visits {
            spec.warm_up_ms = rng.pick(&[0, MINUTE_MS / 3, MINUTE_MS]);
        }
        sim.apply(Command::DeployFiller(spec));
    }

    /// A worker often requests its GPUs' whole portion of the node, and sometimes more.
    fn resources(&mut self, gpus: &[u32]) -> Resources {
        let gpus = self.rng.pick(gpus);
        let sixteenths = match gpus {
            0 => [0, 1, 1, 1, 1, 4, 8, 16],
            _ => [0, gpus, gpus * 2, gpus * 4, gpus * 4, gpus * 4, gpus * 4, 16],
        };
        Resources {
            gpus,
            gpu_model: (gpus > 0 && self.uses(10)).then(|| self.rng.pick(self.rng.models()).into()),
            cpus: CORES / 16 * self.rng.pick(&sixteenths),
            memory_mib: MEMORY_MIB / 16
                * u64::from(self.rng.pick(&sixteenths) * self.rng.pick(&[0, 1])),
            ..Resources::default()
        }
    }

    fn fraction(&mut self) -> Resources {
        Resources { gpu_milli: Some(500), ..self.resources(&[0]) }
    }

    /// A plain job with only the settings that a role can have too.
    pub(super) fn gang(&mut self) -> JobSpec {
        let mut spec = JobSpec {
            name: format!("j{}", self.rng.between(0, 9)),
            user: self.rng.pick(&["ann", "bob"]).into(),
            tenant: "lab".into(),
            queue: self.rng.pick(&self.queues),
            priority: self.rng.pick(&[0, 0, 5]),
            workers: self.rng.pick(&[1, 1, 2, 2, 3]),
            resources: self.resources(&[0, 1, 2, 4, 4, 4]),
            required: self.uses(15).then_some(Level::Block),
            restarts: 2,
            ..self.rng.job().0
        };
        spec.control.array = None;
        if spec.resources.is_cpu_only() {
            spec.workers = self.rng.pick(&[1, 1, 2]);
            return spec;
        }
        spec.preferred = (spec.required.is_none() && self.uses(15)).then_some(Level::Block);
        spec.shape.nodes.exclusive = self.uses(8).then_some(Level::Node);
        if self.uses(8) {
            spec.workers = self.rng.pick(&[2, 4]);
            spec.shape.groups.push(Group { workers: 2, level: Level::Block, preferred: false });
        } else if self.uses(8) {
            spec.shape.spread.push(Spread { workers: 1, level: Level::Node });
        }
        if self.uses(10) {
            (spec.tenant, spec.queue) = (HOURLY_BUYER.into(), "q0".into());
        }
        spec
    }

    pub(super) fn job(&mut self) -> JobSpec {
        let mut spec = self.gang();
        if self.is_elastic {
            spec.resources = self.resources(&[1, 2]);
        }
        if self.is_elastic || self.rng.chance(self.with_roles) {
            return self.add_roles(&spec);
        }
        if spec.resources.is_cpu_only() {
            spec.resources.preemptible = spec.workers == 1 && self.uses(15);
            *spec.control.never_preemptible = !spec.resources.preemptible && self.uses(15);
        } else if self.uses(10) {
            (spec.workers, spec.resources, spec.shape) = (1, self.fraction(), Default::default());
        } else {
            let shape = &mut spec.shape;
            shape.min_workers = (spec.workers > 1 && self.uses(25)).then_some(shape.step());
            shape.grow_after_ms = shape.min_workers.map(|_| MINUTE_MS);
            shape.spares = self.uses(12).into();
            shape.move_after_ms = self.uses(20).then_some(MINUTE_MS);
            shape.locality_wait_ms = spec.preferred.map(|_| MINUTE_MS);
        }
        spec
    }

    fn add_roles(&mut self, gang: &JobSpec) -> JobSpec {
        let mut all = vec![role_of(gang)];
        if self.uses(20) {
            all.push(role("rollout", self.resources(&[1, 2])));
        }
        for role in &mut all {
            role.workers = self.rng.pick(&[role.shape.step(), role.workers]);
            role.min = if role.workers == 1 { self.rng.pick(&[1, 1, 2]) } else { 1 };
            role.restarts_alone = self.rng.chance(80);
            let grows =
                role.restarts_alone && role.gpus() > 0 && role.shape.nodes.exclusive.is_none();
            role.max = role.min + if grows { self.rng.pick(&[0, 1, 3]) } else { 0 };
        }
        if self.rng.chance(65) && gang.tenant != HOURLY_BUYER {
            all[0].after.extend(self.uses(35).then(|| "head".into()));
            let restarts_alone = self.uses(20);
            all.insert(0, JobRole { restarts_alone, ..role("head", self.resources(&[0])) });
        }
        JobSpec { required: self.uses(12).then_some(Level::Block), ..with_roles(gang, all) }
    }

    /// A job that is first in its queue, and does not fit into the empty cluster.
    pub(super) fn impossible(&mut self, cluster: &Cluster) -> JobSpec {
        let nodes = |block| {
            cluster.nodes().values().filter(|node| node.name.starts_with(block)).count() as u32
        };
        let (a, b) = (nodes('a'), nodes('b'));
        let (shape, required, preferred) = Default::default();
        let gang = JobSpec {
            tenant: "lab".into(),
            priority: 9,
            resources: whole_node(),
            shape,
            required,
            preferred,
            ..self.gang()
        };
        let with_head = |workers, cpus| {
            with_roles(&gang, vec![head(cpus), JobRole { workers, ..role_of(&gang) }])
        };
        match self.rng.between(0, 5) {
            0 => JobSpec { workers: a + b + 1, ..gang },
            1 => JobSpec { workers: a + b + 2, resources: head(CORES).resources, ..gang },
            2 => with_head(gang.workers, CORES + 1),
            3 if nodes('c') == 0 => with_head(a + b, 4),
            _ => JobSpec { required: Some(Level::Block), ..with_head(a.max(b), 4) },
        }
    }
}

/// Whether a workload has a timing, batch scripts, and more jobs with groups, spare nodes and a range of sizes.
pub(super) fn has_long_runs(seed: u64) -> bool {
    seed % 7 == 5
}

/// Only in a cluster with a timing does a failed attempt wait for evidence.
pub(super) fn set_timing(sim: &mut Sim) {
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 100 };
    sim.apply(Command::SetTiming { timing, granted: Some(timing) }).unwrap();
}

pub(super) fn whole_node() -> Resources {
    Resources { gpus: 4, cpus: CORES, ..Resources::default() }
}

pub(super) fn head(cpus: u32) -> JobRole {
    role("head", Resources { cpus, ..Resources::default() })
}

pub(super) fn role_of(gang: &JobSpec) -> JobRole {
    let JobSpec { workers, resources, required, preferred, shape, .. } = gang.clone();
    JobRole { workers, required, preferred, shape, must_finish: true, ..role("train", resources) }
}

pub(super) fn with_roles(gang: &JobSpec, all: Vec<JobRole>) -> JobSpec {
    let mut spec =
        JobSpec { required: None, preferred: None, shape: Default::default(), ..gang.clone() };
    *spec.control.roles = Some(Roles { all, below_min_ms: 2 * MINUTE_MS }.into());
    spec
}

fn role(name: &str, resources: Resources) -> JobRole {
    JobRole {
        name: name.into(),
        min: 1,
        max: 1,
        restarts: 3,
        workers: 1,
        processes_per_worker: 1,
        resources,
        ..JobRole::default()
    }
}

pub(super) fn hello(node: &Node) -> NodeReport {
    let Command::NodeUp(report) = node_up(node.id) else { unreachable!() };
    let (healthy, ports) = (GpuMask::first(node.gpus.len() as u32), (29_500..29_532).collect());
    NodeReport { healthy, ports, ..report }
}
