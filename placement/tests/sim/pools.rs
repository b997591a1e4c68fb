//! Checks the queue flags that restrict who may submit and where jobs run: tenants, priorities, node pools and
//! guaranteed shapes. A flag is *decisive* if the same script has a different outcome without it.

use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{GuaranteedShape, JobId, NodeId, Principal, Reply, Standing},
    scheduler::{
        jobs::{JobSpec, LabelRule, LabelTest},
        nodes::{Owner, TaskPhase},
        queues::QueueSpec,
    },
};
use rowen_topology::{Level, drawing};

use crate::{
    rules::Checker,
    settings::Flag,
    workload::{GRACE_MS, Workload},
    world::{node_up, reports},
};

const ADMISSION: &str = "6. a queue accepts only its tenant and its priorities";
const POOL: &str = "6. jobs run only in their queue's node pool";
const SHAPE: &str = "1. a guaranteed shape is free after one grace period";
pub(crate) const RULES: [&str; 3] = [ADMISSION, POOL, SHAPE];

pub(crate) const FLAGS: [Flag; 4] = [
    ("queue set --tenant", |spec| spec.tenant = None),
    ("queue set --max-priority", |spec| spec.max_priority = None),
    ("queue set --nodes", |spec| spec.labels.clear()),
    ("queue set --guarantee-shape", |spec| spec.shapes.clear()),
];

const FABRIC: &str = "block a: a[1-3] x4\nblock b: b[1-3] x4\nlabel pool=b: b[1-3]";
/// The queue that has the settings. The default queue competes with it.
const QUEUE: &str = "team";

enum Action {
    Submit { spec: Box<JobSpec>, by_operator: bool },
    CancelOldest { queue: &'static str },
}

pub(crate) fn run(seed: u64, checker: &mut Checker) {
    let mut rng = Workload::new(seed);
    let pool = LabelRule { key: "pool".into(), test: LabelTest::In(vec!["b".into()]) };
    let block = GuaranteedShape { count: 1, level: Level::Block, nodes: None };
    let queue = QueueSpec {
        tenant: rng.chance(40).then(|| "lab".into()),
        max_priority: rng.chance(40).then_some(5),
        labels: rng.chance(50).then_some(pool).into_iter().collect(),
        shapes: rng.chance(50).then_some(block).into_iter().collect(),
        ..QueueSpec::named(QUEUE)
    };
    let script: Vec<Action> = (0..20).map(|_| action(&mut rng)).collect();
    let outcome = Pools::run(&queue, &script, checker);
    for (flag, reset) in FLAGS {
        let mut without = queue.clone();
        reset(&mut without);
        if without != queue && Pools::run(&without, &script, checker) != outcome {
            checker.count(flag);
        }
    }
}

fn action(rng: &mut Workload) -> Action {
    let queue = rng.pick(&[QUEUE, "default"]);
    if rng.chance(40) {
        return Action::CancelOldest { queue };
    }
    let spec = JobSpec {
        queue: queue.into(),
        tenant: rng.pick(&["lab", "lab", "guests"]).into(),
        priority: rng.pick(&[0, 5, 6]),
        workers: rng.pick(&[1, 2, 3]),
        ..rng.plain_job()
    };
    Action::Submit { spec: Box::new(spec), by_operator: rng.chance(20) }
}

struct Pools<'a> {
    cluster: Cluster,
    now_ms: u64,
    queue: &'a QueueSpec,
    checker: &'a mut Checker,
}

impl Pools<'_> {
    /// Returns the jobs that run after each action, with their nodes.
    fn run(
        queue: &QueueSpec,
        script: &[Action],
        checker: &mut Checker,
    ) -> Vec<Vec<(JobId, NodeId)>> {
        let mut pools = Pools { cluster: Cluster::newest(), now_ms: 1 << 40, queue, checker };
        pools.apply(Command::SetFabric(drawing::parse(FABRIC).unwrap()));
        (1..=6).for_each(|node| pools.apply(node_up(NodeId(node))));
        pools.apply(Command::SetQueue(queue.clone()));
        script.iter().map(|action| pools.act(action)).collect()
    }

    fn try_apply(&mut self, principal: Principal, command: Command) -> Option<Reply> {
        let entry = Entry { at_ms: self.now_ms, principal, request: None, command };
        self.cluster.apply(self.cluster.applied() + 1, &entry).answer.unwrap().ok()
    }

    fn apply(&mut self, command: Command) {
        self.try_apply("operator/ann".into(), command).unwrap();
    }

    fn live_jobs(&self, queue: &str) -> Vec<JobId> {
        let jobs = self.cluster.jobs().values();
        jobs.filter(|job| job.spec.queue == queue && !job.state.ended()).map(|job| job.id).collect()
    }

    fn act(&mut self, action: &Action) -> Vec<(JobId, NodeId)> {
        match action {
            Action::Submit { spec, by_operator } => self.submit(spec, *by_operator),
            Action::CancelOldest { queue } => {
                if let Some(id) = self.live_jobs(queue).first() {
                    self.apply(Command::CancelJob(*id));
                }
            }
        }
        self.settle();
        let (own, running) = (self.live_jobs(QUEUE), self.running());
        let describe = || format!("{:?}: of {own:?}, these run: {running:?}", self.queue);
        if !self.queue.labels.is_empty() {
            let is_in_pool = |node| self.cluster.nodes().get(node).unwrap().name.starts_with('b');
            let holds = running.iter().all(|(job, node)| !own.contains(job) || is_in_pool(*node));
            self.checker.check(POOL, holds, describe);
        }
        // Each job fits into the guaranteed block, so a queue with live jobs must run at least one.
        if !self.queue.shapes.is_empty() && !own.is_empty() {
            self.checker.check(SHAPE, running.iter().any(|(job, _)| own.contains(job)), describe);
        }
        running
    }

    fn submit(&mut self, spec: &JobSpec, by_operator: bool) {
        let standing = if by_operator { Standing::RunsIt } else { Standing::Other };
        let principal = Principal { standing, .."user/bob".into() };
        let is_accepted = self.try_apply(principal, Command::SubmitJob(spec.clone())).is_some();
        let QueueSpec { tenant, max_priority, .. } = self.queue;
        let is_allowed = spec.queue != QUEUE
            || (tenant.as_ref().is_none_or(|tenant| *tenant == spec.tenant)
                && (by_operator || max_priority.is_none_or(|most| spec.priority <= most)));
        self.checker.check(ADMISSION, is_accepted == is_allowed, || format!("{spec:?}"));
    }

    /// Lets cancelled jobs exit, plans, and lets the plan's victims use their whole grace period.
    fn settle(&mut self) {
        for wait_ms in [0, GRACE_MS] {
            self.now_ms += wait_ms;
            let exited = TaskPhase::Exited { code: 143 };
            let exits = self.cluster.stopping().flat_map(|one| reports(one, exited));
            self.apply(Command::Report(exits.collect()));
            self.apply(Command::CommitPlan(plan(&self.cluster)));
        }
        let started = self.cluster.allocations().values().filter(|one| one.stop.is_none());
        let started = started.flat_map(|one| reports(one, TaskPhase::Running));
        self.apply(Command::Report(started.collect()));
    }

    fn running(&self) -> Vec<(JobId, NodeId)> {
        let tasks = self.cluster.allocations().values().flat_map(|one| {
            let Owner::Gang { job, .. } = one.owner else { unreachable!("no filler is deployed") };
            one.tasks.iter().map(move |task| (job, task.node))
        });
        tasks.collect()
    }
}
