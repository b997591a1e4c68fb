//! Checks sales while nodes are out of service, and the jobs of buyers who pay by the GPU-hour.
//!
//! A workload has one waiting gang, a filler, and nodes that are drained, lost, in repair or on probation. The checker
//! buys every node that is for sale, ends all outages, and looks at whether the gang then starts.

use rowen_placement::{Begin, Inquiry, plan, quote};
use rowen_state::{
    BuyerSpec, Care, Cluster, Command, Entry, Feature, FillerSpec, GuaranteedShape, HOUR_MS, JobId,
    JobSpec, LeaseKind, MarketRules, NodeId, Order, Policy, Price, Reply, Resources, TaskPhase,
    Trade, Windows,
};
use rowen_topology::{Level, drawing};

use crate::{
    rules::Checker,
    workload::{GRACE_MS, MINUTE_MS, Workload},
    world::{node_up, reports},
};

const AFTER_REPAIR: &str = "4. a sale leaves room for a job that waits for a repair";
const STILL_SOLD: &str = "4. nodes that no job needs still sell";
const PAID: &str = "4. a buyer's job keeps only what it pays for";
const GRACE: &str = "4. a buyer's job has a limited grace period";
pub(crate) const RULES: [&str; 4] = [AFTER_REPAIR, STILL_SOLD, PAID, GRACE];

/// Only the nodes of block `a` have the gang's GPU model.
const FABRIC: &str = "block a: a[1-4] x4 H100\nblock b: b[1-2] x4 A100";

#[derive(Clone)]
struct World {
    cluster: Cluster,
    now_ms: u64,
}

pub(crate) fn run(seed: u64, cluster: Cluster, checker: &mut Checker) {
    let (mut rng, mut world) = (Workload::new(seed), World { cluster, now_ms: 1 << 40 });
    let has_limit = rng.chance(30) && world.cluster.has(Feature::PaidResources);
    let max_notice_ms = has_limit.then_some(MINUTE_MS);
    world.set_up(max_notice_ms);
    if rng.chance(50) {
        world.apply(Command::DeployFiller(filler()));
        world.settle();
    }
    world.clone().buyers_job(&mut rng, max_notice_ms.unwrap_or(5 * MINUTE_MS), checker);
    world.outage(&mut rng, checker);
}

#[test]
fn sales_during_repairs_follow_the_rules() {
    let mut checker = Checker::default();
    (0..200).for_each(|seed| run(seed, Cluster::newest(), &mut checker));
    assert_eq!(checker.report.violations, Default::default());
    assert_eq!(checker.report.counts.len(), RULES.len());
}

#[test]
fn the_checker_finds_the_faults_of_cluster_version_4() {
    let mut checker = Checker::default();
    (0..40).for_each(|seed| run(seed, Cluster::at_version(4), &mut checker));
    assert_eq!(Vec::from_iter(checker.report.violations.into_keys()), [GRACE, PAID, AFTER_REPAIR]);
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

impl World {
    fn try_apply(&mut self, command: Command) -> Option<Reply> {
        let entry =
            Entry { at_ms: self.now_ms, principal: "operator/ann".into(), request: None, command };
        self.cluster.apply(self.cluster.applied() + 1, &entry).answer.unwrap().ok()
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.try_apply(command).unwrap()
    }

    fn trade(&mut self, trade: Trade) {
        self.apply(Command::Trade(Box::new(trade)));
    }

    fn set_up(&mut self, max_notice_ms: Option<u64>) {
        self.apply(Command::SetFabric(drawing::parse(FABRIC).unwrap()));
        (1..=6).for_each(|node| drop(self.apply(node_up(NodeId(node)))));
        self.apply(Command::Care(Care::SetPolicy(Policy {
            large_gang_gpus: 8,
            ..Policy::default()
        })));
        let (queue, max_notice_ms) = (Some("default".into()), max_notice_ms.into());
        self.trade(Trade::SetRules(MarketRules { queue, max_notice_ms, ..MarketRules::default() }));
        for model in ["H100", "A100"] {
            self.trade(Trade::SetPrice(Price::flat(
                model.into(),
                LeaseKind::OnDemand,
                0,
                2_000_000,
            )));
        }
        let kinds = LeaseKind::ALL.to_vec();
        self.trade(Trade::SetBuyer(BuyerSpec {
            tenant: "acme".into(),
            credit_micros: 1 << 50,
            kinds,
        }));
    }

    /// Plans, and lets stopped tasks exit.
    fn settle(&mut self) {
        for _ in 0..4 {
            let exits = self
                .cluster
                .stopping()
                .flat_map(|one| reports(one, TaskPhase::Exited { code: 143 }));
            self.apply(Command::Report(exits.collect()));
            self.apply(Command::CommitPlan(plan(&self.cluster)));
        }
    }

    fn submit(&mut self, spec: JobSpec) -> Option<JobId> {
        let Reply::Job(id) = self.try_apply(Command::SubmitJob(spec))? else { unreachable!() };
        self.settle();
        Some(id)
    }

    fn has_started(&self, job: JobId) -> bool {
        self.cluster.jobs().get(job).unwrap().allocation.is_some()
    }

    /// Whatever job of a buyer is accepted, the unpaid GPUs must remain usable with their share of cores and memory.
    fn buyers_job(mut self, rng: &mut Workload, most_ms: u64, checker: &mut Checker) {
        let node = self.cluster.nodes().get(NodeId(1)).unwrap();
        let (cpus, memory_mib) = (node.cpus.unwrap() / 4, node.memory_mib.unwrap() / 4);
        let mut spec = JobSpec { tenant: "acme".into(), workers: 1, ..rng.plain_job() };
        spec.resources = Resources {
            gpus: rng.pick(&[0, 1, 1, 2, 4]),
            cpus: cpus * rng.pick(&[1, 1, 1, 3]),
            memory_mib: memory_mib * rng.pick(&[0, 1, 1, 3]),
            ..Resources::default()
        };
        spec.notice_ms = rng.pick(&[GRACE_MS, GRACE_MS, 2 * MINUTE_MS, HOUR_MS]);
        spec.shape.spares = rng.pick(&[0, 0, 0, 2]);
        spec.shape.nodes.exclusive =
            rng.pick(&[None, None, None, Some(Level::Node), Some(Level::Block)]);
        let Some(id) = self.submit(spec.clone()) else { return };
        checker.check(GRACE, spec.notice_ms <= most_ms, || format!("{spec:?}"));
        let resources = Resources { gpus: 1, cpus, memory_mib, ..Resources::default() };
        let rest = JobSpec {
            tenant: "lab".into(),
            workers: 24 - spec.resources.gpus,
            resources,
            ..rng.plain_job()
        };
        let rest = self.submit(rest).unwrap();
        checker.check(PAID, self.has_started(id) && self.has_started(rest), || format!("{spec:?}"));
    }

    fn outage(mut self, rng: &mut Workload, checker: &mut Checker) {
        let out: Vec<NodeId> = (1..=4).filter(|_| rng.chance(35)).map(NodeId).collect();
        for &node in &out {
            let (reason, came) = ("test".to_owned(), self.cluster.nodes().get(node).unwrap().came);
            let how = rng.between(0, 3);
            self.apply(match how {
                0 => Command::DrainNode { node, reason },
                1 => Command::NodeLost { node, came },
                _ => Command::Care(Care::Repair { node, reason, is_planned: false }),
            });
            self.settle();
            if how == 3 {
                self.apply(Command::UndrainNode(node));
            }
        }
        let workers = rng.pick(&[2, 3, 4]);
        let mut spec = JobSpec { tenant: "lab".into(), workers, ..rng.plain_job() };
        spec.resources.gpu_model = Some("H100".into());
        let job = self.submit(spec).unwrap();
        let waited = !self.has_started(job);
        let [h100, a100] = ["H100", "A100"].map(|model| (0..4).filter(|_| self.buy(model)).count());
        let describe =
            || format!("{workers} workers, nodes {out:?} out, {h100} and {a100} nodes sold");
        checker.check(STILL_SOLD, a100 == 2, describe);
        for &node in &out {
            self.apply(node_up(node));
            self.apply(Command::UndrainNode(node));
            self.apply(Command::Care(Care::Trust(node)));
        }
        self.settle();
        if waited {
            checker.check(AFTER_REPAIR, self.has_started(job), describe);
        }
    }

    fn buy(&mut self, model: &str) -> bool {
        let inquiry = Inquiry {
            shape: GuaranteedShape { count: 1, level: Level::Node, nodes: None },
            gpus: None,
            model: Some(model.into()),
            kind: LeaseKind::OnDemand,
            notice_ms: None,
            begin: Begin::Now,
            windows: Windows::once(0, 480 * HOUR_MS),
            max_micros: None,
        };
        let Ok(quoted) = quote(&self.cluster, &inquiry).quote else { return false };
        self.trade(Trade::Buy(Order { tenant: "acme".into(), ..quoted.order }));
        true
    }
}
