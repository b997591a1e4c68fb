//! Runs one workload: applies commands, simulates the agents and the operator's hooks, and checks the rules.

use std::collections::BTreeMap;

use rowen_placement::{delays_a_run, plan, quote};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        market::{BuyerSpec, LeasePhase, MarketRules, Order, Price, Trade},
    },
    model::{AllocationId, GpuMask, LeaseKind, NodeId, Principal, Reply, reasons::Refusal},
    scheduler::{
        jobs::JobSpec,
        nodes::{Allocation, NodeReport, Owner, TaskPhase, TaskReport},
        plans::{Decision, Plan},
    },
};

use crate::{
    limits,
    model::Model,
    rules::Checker,
    settings, teams,
    workload::{GRACE_MS, HOURLY_BUYER, MINUTE_MS, Workload},
};

/// How far the clock moves in one step.
pub(crate) const STEP_MS: u64 = 20_000;
/// The time limit of provisioning and of deprovisioning.
pub(crate) const HOOK_MS: u64 = 40_000;
const STEPS: u64 = 180;
const OPERATOR: &str = "operator/ann";

pub(crate) struct World {
    cluster: Cluster,
    now_ms: u64,
    workload: Workload,
    checker: Checker,
    /// When each running attempt exits by itself, and with which code.
    exits: BTreeMap<AllocationId, (u64, i32)>,
}

impl World {
    pub(crate) fn run(seed: u64, is_full: bool) -> Checker {
        let (mut workload, mut rng) =
            (Workload::new(seed), Workload::new(seed.rotate_left(32) ^ 4));
        if is_full {
            workload.queues.iter_mut().for_each(|queue| rng.tighten(queue));
            workload.load = workload.load.max(15);
        }
        World::run_workload(seed, workload)
    }

    pub(crate) fn run_with_limits(seed: u64) -> Checker {
        let (mut workload, mut rng) = (Workload::new(seed), Workload::new(!seed));
        workload.queues.iter_mut().for_each(|queue| limits::draw(&mut rng, queue, false));
        World::run_workload(seed, workload)
    }

    pub(crate) fn run_with_teams(seed: u64) -> Checker {
        let (mut workload, mut rng) =
            (Workload::new(seed), Workload::new(seed.rotate_left(24) ^ 7));
        workload.teams = teams::draw(&mut rng, !workload.is_uniform);
        for queue in workload.queues.iter_mut().filter(|_| seed % 3 == 1 && !workload.is_uniform) {
            rng.tighten(queue);
            limits::draw(&mut rng, queue, false);
        }
        World::run_workload(seed, workload)
    }

    fn run_workload(seed: u64, workload: Workload) -> Checker {
        let mut world = World {
            cluster: Cluster::newest(),
            now_ms: 1_800_000_000_000,
            workload,
            checker: Checker::default(),
            exits: BTreeMap::new(),
        };
        world.set_up();
        for _ in 0..STEPS {
            world.now_ms += STEP_MS;
            world.apply(Command::Tick);
            world.agents();
            world.users();
            world.settle();
            if world.workload.has_market {
                world.buyers();
                world.settle();
            }
            world.checker.at_rest(&Model::of(&world.cluster));
            world.agents();
        }
        assert_eq!(world.cluster.verify(), [], "seed {seed}");
        world.checker
    }

    fn try_apply(&mut self, by: &str, command: Command) -> Result<Reply, Refusal> {
        let entry = Entry { at_ms: self.now_ms, principal: by.into(), request: None, command };
        self.cluster.apply(self.cluster.applied() + 1, &entry).answer.unwrap()
    }

    fn apply(&mut self, command: Command) -> Reply {
        self.try_apply(OPERATOR, command).unwrap()
    }

    fn trade(&mut self, trade: Trade) -> Result<Reply, Refusal> {
        self.try_apply(OPERATOR, Command::Trade(Box::new(trade)))
    }

    fn set_up(&mut self) {
        self.apply(Command::SetFabric(self.workload.fabric()));
        for node in self.cluster.nodes().iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.apply(node_up(node));
        }
        for spec in self.workload.queues.clone() {
            self.apply(Command::SetQueue(spec));
        }
        for spec in self.workload.teams.clone() {
            self.apply(teams::set(spec));
        }
        if !self.workload.has_market {
            return;
        }
        for trade in open_market(self.workload.models()) {
            self.trade(trade).unwrap();
        }
    }

    /// Tasks start at once, and use their whole grace period when they are stopped.
    fn agents(&mut self) {
        let mut reports = Vec::new();
        for one in self.cluster.allocations().values().cloned().collect::<Vec<_>>() {
            let phase = match (one.stop, self.exits.get(&one.id)) {
                (_, None) => {
                    let exit = self.draw_exit(&one);
                    self.exits.insert(one.id, exit);
                    TaskPhase::Running
                }
                (Some(stop), _) if stop.deadline_ms < self.now_ms + STEP_MS => {
                    TaskPhase::Exited { code: 143 }
                }
                (None, Some((at_ms, code))) if *at_ms <= self.now_ms => {
                    TaskPhase::Exited { code: *code }
                }
                _ => continue,
            };
            reports.extend(self::reports(&one, phase));
        }
        if !reports.is_empty() {
            self.apply(Command::Report(reports));
        }
        for (lease, step, node) in Commerce::awaited_steps(&self.cluster).collect::<Vec<_>>() {
            self.trade(Trade::Handed { lease, step, done: vec![node], error: None }).unwrap();
        }
    }

    fn draw_exit(&mut self, one: &Allocation) -> (u64, i32) {
        let Owner::Gang { job, .. } = one.owner else { unreachable!("no filler is deployed") };
        let job = self.cluster.jobs().get(job).unwrap();
        if job.task_of.is_some_and(|task| task.index % 3 == 1) {
            return (self.now_ms, 1);
        }
        let longest_ms = job.spec.time_limit_ms.map_or(25 * MINUTE_MS, |limit_ms| limit_ms * 5 / 4);
        (self.now_ms + self.workload.between(STEP_MS, longest_ms), 0)
    }

    fn users(&mut self) {
        if self.workload.chance(self.workload.load) {
            let (mut spec, user) = self.workload.job();
            teams::charge(&mut self.workload, &mut spec);
            let is_unpaid =
                spec.tenant == HOURLY_BUYER && spec.queue == "q0" && spec.resources.gpus == 0;
            let stored =
                JobSpec { user: Principal::from(user).job_user(&self.cluster), ..spec.clone() };
            let is_over = limits::rejects(&self.cluster, &stored);
            let answer = self.try_apply(user, Command::SubmitJob(spec));
            self.checker.check(limits::REJECTED, answer.is_err() == (is_unpaid || is_over), || {
                format!("{answer:?} for {stored:?}")
            });
        }
        if self.workload.has_calendar && self.workload.chance(2) {
            let spec = self.workload.reservation(self.now_ms);
            let _ = self.try_apply(OPERATOR, Command::Reserve(spec)); // The nodes may be busy.
        }
    }

    /// Buys and extends leases, with the check that the server makes before it proposes a sale.
    fn buyers(&mut self) {
        let (before, trade) = (self.cluster.clone(), self.workload.between(1, 100));
        let open =
            before.commerce().leases().values().find(|lease| lease.phase == LeasePhase::Open);
        // Sales are most likely to break a rule while a job waits.
        if trade <= 6 || (trade > 70 && Model::of(&before).only_first().is_some()) {
            let Ok(quoted) = quote(&before, &self.workload.inquiry(self.now_ms)).quote else {
                return;
            };
            let order = Order { tenant: "beta".into(), ..quoted.order };
            let is_late = delays_a_run(&before, order.kind, &order.nodes, order.windows.end_ms());
            let bought = self.trade(Trade::Buy(order));
            self.checker.quote(!is_late && bought.is_ok(), || {
                format!("{bought:?}\n{}", Model::of(&before))
            });
            if let Ok(Reply::Lease(id)) = bought {
                self.checker.sale(&Model::of(&before), &Model::of(&self.cluster), id);
            }
        } else if let Some(lease) = open.filter(|_| trade <= 9) {
            let more_ms = 30 * MINUTE_MS;
            if !delays_a_run(&before, lease.kind, &lease.nodes, lease.end_ms() + more_ms)
                && self.trade(Trade::Extend { lease: lease.id, more_ms, max_micros: None }).is_ok()
            {
                self.checker.sale(&Model::of(&before), &Model::of(&self.cluster), lease.id);
            }
        }
    }

    /// Plans until nothing is left to decide. Decisions are applied one by one, so that the rules see each of them.
    fn settle(&mut self) {
        if self.cluster.queue_len() > 0 && self.workload.chance(10) {
            settings::decisive(&self.cluster).into_iter().for_each(|flag| self.checker.count(flag));
        }
        for _ in 0..32 {
            let Plan { based_on, decisions } = plan(&self.cluster);
            let mut is_settled = true;
            for decision in decisions {
                let before = self.cluster.clone();
                let reply = self.apply(Command::CommitPlan(Plan {
                    based_on,
                    decisions: vec![decision.clone()],
                }));
                self.checker.applied(reply.rejected().is_empty(), || {
                    format!("{decision:?}: {reply:?}\n{}", Model::of(&before))
                });
                if let Decision::Start { job, .. }
                | Decision::Hold { job, .. }
                | Decision::Recall { job, .. } = decision
                    && reply.rejected().is_empty()
                {
                    is_settled = false;
                    self.checker.start(&Model::of(&before), &Model::of(&self.cluster), job);
                }
            }
            if is_settled {
                return;
            }
        }
        self.checker
            .applied(false, || format!("plans do not converge\n{}", Model::of(&self.cluster)));
    }
}

/// Sets the rules, the prices and two buyers. Their jobs in the queue `q0` are billed by the GPU-hour.
pub(crate) fn open_market(models: &[&str]) -> Vec<Trade> {
    let queue = Some("q0".to_owned());
    let rules = MarketRules {
        hand_over_ms: HOOK_MS,
        hand_back_ms: HOOK_MS,
        queue,
        ..MarketRules::default()
    };
    let prices = models.iter().flat_map(|&model| {
        LeaseKind::ALL.map(|kind| {
            let notice_ms = if kind == LeaseKind::Spot { GRACE_MS } else { 0 };
            Trade::SetPrice(Price::flat(model.into(), kind, notice_ms, 2_000_000))
        })
    });
    let buyers = [HOURLY_BUYER, "beta"].map(|tenant| {
        let kinds = LeaseKind::ALL.to_vec();
        Trade::SetBuyer(BuyerSpec { tenant: tenant.into(), credit_micros: 1 << 50, kinds })
    });
    [Trade::SetRules(rules)].into_iter().chain(prices).chain(buyers).collect()
}

pub(crate) fn node_up(node: NodeId) -> Command {
    Command::NodeUp(NodeReport {
        node,
        boot_id: "boot".into(),
        addr: "127.0.0.1".into(),
        ports: (29_500..29_508).collect(),
        healthy: GpuMask::first(4),
        simulated: true,
        version: "test".into(),
        folder: None,
        said_ms: None,
        tasks: Vec::new(),
        witness: Default::default(),
    })
}

/// Reports that all tasks of an allocation are in a phase.
pub(crate) fn reports(one: &Allocation, phase: TaskPhase) -> impl Iterator<Item = TaskReport> {
    (0..).zip(&one.tasks).map(move |(rank, task)| TaskReport {
        node: task.node,
        allocation: one.id,
        rank,
        epoch: one.epoch,
        phase,
        port: 0,
        message: String::new(),
        usage: None,
        instance: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: None.into(),
    })
}
