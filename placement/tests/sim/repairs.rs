//! Checks sales while nodes are out of service, and the jobs of buyers who pay by the GPU-hour.
//!
//! Each workload draws a cluster, with or without queues and a filler. Its scenarios take nodes out of service in every
//! way, buy whatever is for sale, and then observe whether training starts. They never read the planner's reservations.

use rowen_placement::{Begin, Inquiry, delays_a_run, plan, quote};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        market::{BuyerSpec, MarketRules, Order, Price, Trade},
    },
    model::{GuaranteedShape, JobId, LeaseId, LeaseKind, NodeId, Part, Reply},
    scheduler::{
        accounting::HOUR_MS,
        care::{Care, Policy},
        jobs::{FillerSpec, JobSpec, Resources},
        nodes::{PartReport, Seer, TaskPhase},
        queues::{QueueSpec, Quota, Windows},
    },
};
use rowen_topology::{Level, drawing};

use crate::{
    rules::Checker,
    workload::{GRACE_MS, HOURLY_BUYER, MINUTE_MS, Workload},
    world::{node_up, reports},
};

const ON_DEMAND: &str = "4. an on-demand sale leaves room for jobs that wait for a repair";
const RESERVED: &str = "4. a reserved sale leaves room for jobs that wait for a repair";
const EXTENDED: &str = "4. an extension leaves room for jobs that wait for a repair";
const GUARANTEED: &str = "4. a sale leaves room for guarantees on usable GPUs";
const STILL_SOLD: &str = "4. nodes that no job needs still sell";
const SURPLUS_SOLD: &str = "4. nodes that no guarantee needs still sell";
const SPARES: &str = "4. a buyer's job has no unpaid spare nodes";
const EXCLUSIVE: &str = "4. a buyer's job has no unpaid exclusive nodes";
const HOST: &str = "4. a buyer's job has no unpaid cores or memory";
const ACCEPTED: &str = "4. a buyer's job that pays for everything runs";
const GRACE: &str = "4. a buyer's job has a limited grace period";
const WAITING: &str = "4. a buyer's waiting job keeps no node idle";
const YIELDS: &str = "4. a buyer's running job yields to training";
/// The rules that cluster version 4 breaks.
const SINCE_5: [&str; 10] =
    [ON_DEMAND, RESERVED, EXTENDED, GUARANTEED, SPARES, EXCLUSIVE, HOST, GRACE, WAITING, YIELDS];

pub(crate) fn rules() -> impl Iterator<Item = &'static str> {
    SINCE_5.into_iter().chain([STILL_SOLD, SURPLUS_SOLD, ACCEPTED])
}

const TERM_MS: u64 = 480 * HOUR_MS;

/// A cluster whose nodes have four GPUs. Training needs H100s, which the nodes with the lowest IDs have.
#[derive(Clone)]
struct World {
    cluster: Cluster,
    now_ms: u64,
    h100_nodes: u32,
    a100_nodes: u32,
    /// The queues of training jobs. They can be the same as each other and as the buyers' queue.
    queues: [&'static str; 2],
    buyers_queue: &'static str,
    max_notice_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    Drained,
    Lost,
    InRepair,
    OnProbation,
    FaultyGpu,
}

pub(crate) fn run(seed: u64, cluster: Cluster, checker: &mut Checker) {
    let rng = &mut Workload::new(seed);
    let world = World::new(cluster, rng);
    world.clone().buyers_job(rng, checker);
    world.clone().waiting_buyer(rng, checker);
    world.clone().guarantee(rng, checker);
    world.waiting_for_repairs(rng, checker);
}

/// Version 4 selects apply's rules of release 0.3.0. The planner does not support them, so they only test the checker.
fn has_old_rules(cluster: &Cluster) -> bool {
    cluster.meta().version == 4
}

#[test]
fn the_checker_finds_the_faults_of_cluster_version_4() {
    let mut checker = Checker::default();
    (0..60).for_each(|seed| run(seed, Cluster::at_version(4), &mut checker));
    let mut expected = SINCE_5;
    expected.sort_unstable();
    assert_eq!(Vec::from_iter(checker.report.violations.into_keys()), expected);
}

/// The scenarios.
impl World {
    /// If a buyer's job is accepted, the unpaid GPUs must remain usable with their share of cores and memory.
    fn buyers_job(mut self, rng: &mut Workload, checker: &mut Checker) {
        let node = self.cluster.nodes().get(NodeId(1)).unwrap();
        let (cpus, memory_mib) = (node.cpus.unwrap() / 4, node.memory_mib.unwrap() / 4);
        let share = Resources { gpus: 1, cpus, memory_mib, ..Resources::default() };
        let mut spec = self.hourly_job(rng, 1);
        spec.resources = Resources { gpus: rng.pick(&[1, 1, 2, 4]), ..share.clone() };
        let rule = rng.pick(&[ACCEPTED, SPARES, EXCLUSIVE, HOST, GRACE]);
        match rule {
            SPARES => spec.shape.spares = rng.pick(&[1, 2]),
            EXCLUSIVE => spec.shape.nodes.exclusive = Some(rng.pick(&[Level::Node, Level::Block])),
            HOST => match rng.between(0, 2) {
                0 => spec.resources.cpus *= 3,
                1 => spec.resources.memory_mib *= 3,
                _ => spec.resources.gpus = 0,
            },
            GRACE => spec.notice_ms = rng.pick(&[MINUTE_MS, 2 * MINUTE_MS, HOUR_MS]),
            _ => {}
        }
        let Some(id) = self.submit(spec.clone()) else {
            return checker.check(rule, rule != ACCEPTED, || format!("rejected: {spec:?}"));
        };
        let workers = 4 * (self.h100_nodes + self.a100_nodes) - spec.resources.gpus;
        let rest = JobSpec { resources: share, ..self.training_job(rng, 0, workers) };
        let rest = self.submit(rest).unwrap();
        let is_brief = spec.notice_ms <= self.max_notice_ms.unwrap_or(5 * MINUTE_MS);
        checker.check(rule, is_brief && self.runs(id) && self.runs(rest), || format!("{spec:?}"));
    }

    /// A buyer asks for all H100s while training has one node. The other nodes must be open to training and to sales.
    fn waiting_buyer(mut self, rng: &mut Workload, checker: &mut Checker) {
        let time_limit_ms = rng.pick(&[None, Some(24 * HOUR_MS)]);
        let first = JobSpec { time_limit_ms, ..self.training_job(rng, 0, 1) };
        let jobs =
            [first, self.hourly_job(rng, self.h100_nodes)].map(|spec| self.submit(spec).unwrap());
        let sold = self.clone().buy_all("H100", LeaseKind::OnDemand);
        let later = self.submit(self.training_job(rng, 1, self.h100_nodes - 1)).unwrap();
        let holds = self.runs(jobs[0]) && self.runs(later) && sold == self.h100_nodes - 1;
        checker
            .check(WAITING, holds, || format!("{sold} nodes were for sale\n{}", self.describe()));
    }

    /// Sales must leave a guarantee's GPUs on nodes that its jobs can use now, and no more than that.
    fn guarantee(mut self, rng: &mut Workload, checker: &mut Checker) {
        if self.cluster.queues().is_empty() {
            return;
        }
        let (mut queue, guarantee_gpus) = (QueueSpec::named("owed"), rng.pick(&[4, 6, 8]));
        queue.by_model.insert("H100".into(), Quota { guarantee_gpus, limit_gpus: None });
        self.apply(Command::SetQueue(queue));
        let out = self.break_nodes(rng, 25, &[]);
        let mut idle = self.h100_nodes - out.len() as u32;
        let faulty = out.iter().filter(|(_, how)| *how == Outage::FaultyGpu).count() as u32;
        let mut usable = 4 * idle + 3 * faulty;
        if out.is_empty() && rng.chance(60) {
            let mut spec = self.training_job(rng, 0, 1);
            spec.shape.spares = 1;
            self.submit(spec).unwrap();
            // The guarantee can preempt this job, but does not count its spare node.
            (idle, usable) = (idle - 2, usable - 4);
        }
        let sold = self.buy_all("H100", rng.pick(&[LeaseKind::OnDemand, LeaseKind::Reserved]));
        let surplus = (usable.saturating_sub(guarantee_gpus as u32) / 4).min(idle);
        let describe =
            format!("{sold} nodes sold with {guarantee_gpus} GPUs guaranteed and {out:?}");
        checker.check(SURPLUS_SOLD, sold >= surplus, || describe.clone());
        if sold > 0 {
            self.pass(20 * MINUTE_MS);
            let mut spec = JobSpec {
                queue: "owed".into(),
                ..self.training_job(rng, 0, guarantee_gpus as u32)
            };
            spec.resources.gpus = 1;
            let job = self.submit(spec).unwrap();
            checker.check(GUARANTEED, sold <= surplus && self.runs(job), || {
                format!("{describe}\n{}", self.describe())
            });
        }
    }

    /// The first job of each queue must start after the repairs, whatever buyers did in the meantime.
    fn waiting_for_repairs(mut self, rng: &mut Workload, checker: &mut Checker) {
        let rule = rng.pick(&[ON_DEMAND, RESERVED, EXTENDED, YIELDS]);
        let lease = (rule == EXTENDED)
            .then(|| self.buy("H100", LeaseKind::OnDemand, 15 * MINUTE_MS).unwrap());
        let leased = lease.map_or(Vec::new(), |id| {
            self.cluster.commerce().leases().get(id).unwrap().nodes.clone()
        });
        let out = self.break_nodes(rng, 40, &leased);
        let first = rng.between(2, self.h100_nodes.into()) as u32;
        let second = if self.queues[0] == self.queues[1] {
            0
        } else {
            rng.between(0, (self.h100_nodes - first).into()) as u32
        };
        let sizes = [first, second].into_iter().enumerate().filter(|(_, workers)| *workers > 0);
        let jobs: Vec<JobId> = sizes
            .map(|(queue, workers)| self.submit(self.training_job(rng, queue, workers)).unwrap())
            .collect();
        if jobs.iter().all(|job| self.runs(*job)) {
            return;
        }
        let kind = if rule == RESERVED { LeaseKind::Reserved } else { LeaseKind::OnDemand };
        if let Some(lease) = lease {
            self.extend(lease);
        } else if rule == YIELDS {
            for _ in 0..self.h100_nodes {
                let time_limit_ms = rng.pick(&[None, Some(TERM_MS)]);
                self.submit(JobSpec { time_limit_ms, ..self.hourly_job(rng, 1) }).unwrap();
            }
        } else {
            self.buy_all("H100", kind);
        }
        let sold = self.buy_all("A100", kind);
        checker.check(STILL_SOLD, sold == self.a100_nodes, || self.describe());
        self.pass(20 * MINUTE_MS);
        out.iter().for_each(|(node, how)| self.mend(*node, *how));
        self.settle();
        checker.check(rule, jobs.iter().all(|job| self.runs(*job)), || {
            format!("{out:?}\n{}", self.describe())
        });
    }
}

fn filler() -> FillerSpec {
    FillerSpec {
        name: "chat".into(),
        tenant: "lab".into(),
        model: String::new(),
        resources: Resources { gpus: 2, ..Resources::default() },
        min_instances: 0,
        max_instances: 12,
        value_micros: 1,
        warm_up_ms: 0,
        notice_ms: GRACE_MS,
        withdraw_ms: 0,
        readiness: None,
        command: vec!["true".into()],
        env: Default::default(),
        working_dir: None,
        settle_ms: 0,
        evictions_per_h: None,
        ranks: false,
        container: None,
        serving: Box::default(),
    }
}

/// The operator, the agents, the users and the buyers.
impl World {
    fn new(cluster: Cluster, rng: &mut Workload) -> World {
        let [first, second, buyers_queue] =
            rng.pick(&[["default"; 3], ["lab", "vision", "hourly"], ["lab", "vision", "lab"]]);
        let mut world = World {
            max_notice_ms: (rng.chance(30) && !has_old_rules(&cluster)).then_some(MINUTE_MS),
            cluster,
            now_ms: 1 << 40,
            h100_nodes: rng.pick(&[3, 4, 5]),
            a100_nodes: rng.pick(&[1, 2]),
            queues: [first, second],
            buyers_queue,
        };
        let (h100, a100) = (world.h100_nodes, world.a100_nodes);
        let fabric = format!("block a: a[1-{h100}] x4 H100\nblock b: b[1-{a100}] x4 A100");
        world.apply(Command::SetFabric(drawing::parse(&fabric).unwrap()));
        (1..=h100 + a100).for_each(|node| drop(world.apply(node_up(NodeId(node)))));
        world.apply(Command::Care(Care::SetPolicy(Policy {
            large_gang_gpus: 8,
            ..Policy::default()
        })));
        for name in [first, second, buyers_queue].into_iter().filter(|name| *name != "default") {
            world.apply(Command::SetQueue(QueueSpec::named(name)));
        }
        world.open_market();
        if rng.chance(50) {
            world.apply(Command::DeployFiller(filler()));
            world.settle();
        }
        world
    }

    fn open_market(&mut self) {
        self.trade(Trade::SetRules(MarketRules {
            queue: Some(self.buyers_queue.into()),
            max_notice_ms: self.max_notice_ms.into(),
            hand_over_ms: MINUTE_MS,
            hand_back_ms: MINUTE_MS,
            ..MarketRules::default()
        }));
        for model in ["H100", "A100"] {
            for kind in [LeaseKind::OnDemand, LeaseKind::Reserved] {
                self.trade(Trade::SetPrice(Price::flat(model.into(), kind, 0, 2_000_000)));
            }
        }
        let (tenant, kinds) = (HOURLY_BUYER.into(), LeaseKind::ALL.to_vec());
        self.trade(Trade::SetBuyer(BuyerSpec { tenant, credit_micros: 1 << 50, kinds }));
    }

    fn try_apply(&mut self, command: Command) -> Option<Reply> {
        let entry =
            Entry { at_ms: self.now_ms, principal: "operator/ann".into(), request: None, command };
        self.cluster.apply(self.cluster.applied() + 1, &entry).answer.unwrap().ok()
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.try_apply(command).unwrap()
    }

    fn trade(&mut self, trade: Trade) -> Reply {
        self.apply(Command::Trade(Box::new(trade)))
    }

    /// Plans, starts and stops tasks, and runs the operator's hooks, until nothing changes. No time passes.
    fn settle(&mut self) {
        for _ in 0..16 {
            let before = self.cluster.planning_digest();
            let all = self.cluster.allocations().values().flat_map(|one| {
                reports(
                    one,
                    one.stop.map_or(TaskPhase::Running, |_| TaskPhase::Exited { code: 143 }),
                )
            });
            self.apply(Command::Report(all.collect()));
            for (lease, step, node) in Commerce::awaited_steps(&self.cluster).collect::<Vec<_>>() {
                self.trade(Trade::Handed { lease, step, done: vec![node], error: None });
            }
            let reply = self.apply(Command::CommitPlan(plan(&self.cluster)));
            let is_accepted = reply.rejected().is_empty();
            assert!(is_accepted || has_old_rules(&self.cluster), "{reply:?}\n{}", self.describe());
            if self.cluster.planning_digest() == before {
                return;
            }
        }
        panic!("plans do not converge\n{}", self.describe());
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..5 {
            self.now_ms += ms / 5;
            self.apply(Command::Tick);
            self.settle();
        }
    }

    fn break_nodes(
        &mut self,
        rng: &mut Workload,
        percent: u64,
        except: &[NodeId],
    ) -> Vec<(NodeId, Outage)> {
        use Outage::*;
        let nodes = (1..=self.h100_nodes).map(NodeId).filter(|node| !except.contains(node));
        let all = [Drained, Lost, InRepair, OnProbation, FaultyGpu];
        let mut out = Vec::new();
        for node in nodes {
            out.extend(rng.chance(percent).then(|| (node, rng.pick(&all))));
        }
        for &(node, how) in &out {
            let (reason, came) = ("test".to_owned(), self.cluster.nodes().get(node).unwrap().came);
            self.apply(match how {
                Drained => Command::DrainNode { node, reason },
                Lost => Command::NodeLost { node, came },
                FaultyGpu => self.gpu_health(node, 0),
                _ => Command::Care(Care::Repair { node, reason, is_planned: false }),
            });
            self.settle();
            if how == OnProbation {
                self.apply(Command::UndrainNode(node));
            }
        }
        out
    }

    fn mend(&mut self, node: NodeId, how: Outage) {
        self.apply(match how {
            Outage::Lost => node_up(node),
            Outage::FaultyGpu => self.gpu_health(node, 1_000),
            _ => Command::UndrainNode(node),
        });
        self.apply(Command::Care(Care::Trust(node)));
    }

    fn gpu_health(&self, node: NodeId, left_milli: u16) -> Command {
        let part = Part::Gpu { node: self.cluster.nodes().get(node).unwrap().name.clone(), gpu: 3 };
        let (seer, reason) = (Seer::Operator, "test".into());
        Command::SetHealth(vec![PartReport { part, left_milli, mended: true, seer, reason }])
    }

    /// A gang of whole H100 nodes in one of the training queues.
    fn training_job(&self, rng: &mut Workload, queue: usize, workers: u32) -> JobSpec {
        let mut spec = JobSpec {
            tenant: "lab".into(),
            queue: self.queues[queue].into(),
            workers,
            ..rng.plain_job()
        };
        spec.resources.gpu_model = Some("H100".into());
        spec
    }

    fn hourly_job(&self, rng: &mut Workload, workers: u32) -> JobSpec {
        let (tenant, queue) = (HOURLY_BUYER.into(), self.buyers_queue.into());
        JobSpec { tenant, queue, priority: rng.pick(&[0, 5]), ..self.training_job(rng, 0, workers) }
    }

    fn submit(&mut self, spec: JobSpec) -> Option<JobId> {
        let Reply::Job(id) = self.try_apply(Command::SubmitJob(spec))? else { unreachable!() };
        self.settle();
        Some(id)
    }

    fn runs(&self, job: JobId) -> bool {
        self.cluster.jobs().get(job).unwrap().allocation.is_some()
    }

    /// Buys single nodes for a long term until none is left, and counts them.
    fn buy_all(&mut self, model: &str, kind: LeaseKind) -> u32 {
        std::iter::from_fn(|| self.buy(model, kind, TERM_MS)).count() as u32
    }

    fn buy(&mut self, model: &str, kind: LeaseKind, term_ms: u64) -> Option<LeaseId> {
        let inquiry = Inquiry {
            shape: GuaranteedShape { count: 1, level: Level::Node, nodes: None },
            gpus: None,
            model: Some(model.into()),
            kind,
            notice_ms: None,
            begin: if kind == LeaseKind::Reserved {
                Begin::At(self.now_ms + 10 * MINUTE_MS)
            } else {
                Begin::Now
            },
            windows: Windows::once(0, term_ms),
            max_micros: None,
            site: None,
        };
        let order = quote(&self.cluster, &inquiry).quote.ok()?.order;
        let bought = self.trade(Trade::Buy(Order { tenant: HOURLY_BUYER.into(), ..order }));
        let Reply::Lease(id) = bought else { unreachable!() };
        self.settle();
        Some(id)
    }

    /// Extends a lease if the check that the server makes allows it.
    fn extend(&mut self, id: LeaseId) {
        let lease = self.cluster.commerce().leases().get(id).unwrap();
        if !delays_a_run(&self.cluster, lease.kind, &lease.nodes, lease.end_ms() + TERM_MS) {
            self.trade(Trade::Extend { lease: id, more_ms: TERM_MS, max_micros: None });
        }
    }

    fn describe(&self) -> String {
        let jobs = self.cluster.jobs().values().map(|job| {
            let JobSpec { tenant, queue, workers, .. } = &*job.spec;
            format!(
                "job {} of {tenant} in {queue}, {workers} workers: {:?}, {:?}\n",
                job.id, job.state, job.reason
            )
        });
        let leases = self
            .cluster
            .commerce()
            .leases()
            .values()
            .map(|lease| format!("lease of {:?}: {:?}\n", lease.nodes, lease.phase));
        format!("{} H100 nodes\n{}", self.h100_nodes, jobs.chain(leases).collect::<String>())
    }
}
