//! Tests sales rules, shrinking leases, credits for faults, and the market after a restore.

use rowen_placement::{Inquiry, LeaseLoss, dry_run, offers, what_if};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        market::{Adjustment, Billed, Fact, MarketRules, Order, SaleRules, Trade},
    },
    model::{Feature, JobId, LeaseId, LeaseKind, ReplicaId, Step, reasons::NoSale},
    scheduler::{
        accounting::HOUR_MS,
        jobs::{JobSpec, JobState, LabelRule, LabelTest},
        nodes::{TaskPhase, TaskReport},
        queues::{QueueSpec, Windows},
        timing::Timing,
    },
};

use crate::{
    leases::{DECEMBER_MS, MINUTE_MS, ask, own_job},
    world::{World, filler, gang},
};

pub(crate) const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIDm2l0mFq1zD0cN1m0bH0d4l7c0n3q2w1e5r6t7y8u9i";
const TIMING: Timing =
    Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };

impl World {
    pub(crate) fn lease_now(
        &mut self,
        inquiry: &Inquiry,
        change: impl FnOnce(&mut Order),
    ) -> LeaseId {
        let mut order = self.order("acme", inquiry).unwrap();
        change(&mut order);
        let id = self.buy_order(order).unwrap();
        self.hand(Step::HandOver);
        id
    }

    fn credited_gpu_s(&self) -> u64 {
        let rows = Commerce::invoice(
            &self.cluster,
            self.cluster.commerce().buyer_named("acme").unwrap().id,
            DECEMBER_MS,
            &|_, _| None,
        )
        .unwrap()
        .rows;
        rows.iter()
            .filter(|row| row.of.unwrap().2 == Billed::Credit)
            .map(|row| row.gpu_ms / 1_000)
            .sum()
    }

    /// The buyer's corrections, as GPU time at the first lease's price.
    fn corrected_gpu_s(&self) -> u64 {
        let lease = self.cluster.commerce().leases().get(LeaseId(1)).unwrap();
        let hour_micros = lease.micros_an_hour(self.cluster.now_ms()) / u64::from(lease.gpus);
        let micros =
            -self.cluster.commerce().buyer_named("acme").unwrap().ledger.corrected_micros as u64;
        (micros * 3_600).div_ceil(hour_micros)
    }

    fn ssh_reports(&mut self, phase: TaskPhase) {
        self.ssh_reports_at(phase, None);
    }

    fn ssh_reports_at(&mut self, phase: TaskPhase, ended_ms: Option<u64>) {
        let node = self.cluster.nodes().get(self.node("n1")).unwrap();
        let ssh = node.sold.as_ref().unwrap().live_ssh().unwrap();
        let (node, allocation, epoch, message) =
            (node.id, ssh.allocation, ssh.epoch, String::new());
        let report = TaskReport {
            node,
            allocation,
            epoch,
            rank: 0,
            phase,
            port: 22,
            message,
            usage: None,
            instance: None,
            ended_ms: ended_ms.into(),
            steps: Default::default(),
            cause: None.into(),
        };
        self.apply(Command::Report(vec![report]));
    }
}

#[test]
fn an_upgrade_limits_sales_unless_the_operator_has_set_a_rule() {
    let rules_after = |sales: SaleRules| {
        let to = Feature::UpgradedSaleRules.since();
        let mut world = World::of(Cluster::at_version(to - 1), 1_000_000, "block b0: n1 x1\n");
        let mut rules = world.cluster.commerce().market().rules.clone();
        *rules.sales = sales;
        world.apply(Command::Trade(Box::new(Trade::SetRules(rules))));
        world.apply(Command::AdmitReplica { id: None, addr: "r1:7077".into() });
        world.apply(Command::RaiseVersion { to, asked: vec![ReplicaId(1)] });
        world.cluster.commerce().sale_rules().clone()
    };
    let closed = |rules| SaleRules { is_closed: true, ..rules };
    assert_eq!(rules_after(closed(SaleRules::default())), closed(SaleRules::recommended()));
    let own = SaleRules { min_term_ms: 1, ..SaleRules::default() };
    assert_eq!(rules_after(own.clone()), own);
}

#[test]
fn at_version_4_only_a_new_cluster_gets_the_recommended_rules() {
    let rules_after = |mut cluster: Cluster, commands: Vec<Command>| {
        let raise = Command::RaiseVersion { to: 4, asked: vec![ReplicaId(1)] };
        for (index, command) in (1..).zip(commands.into_iter().chain([raise])) {
            let entry = Entry { at_ms: 1, principal: "leader".into(), request: None, command };
            cluster.apply(index, &entry).answer.unwrap().unwrap();
        }
        cluster.commerce().sale_rules().clone()
    };
    assert_eq!(rules_after(Cluster::new(1), Vec::new()), SaleRules::recommended());
    let admit = Command::AdmitReplica { id: None, addr: "r1:7077".into() };
    assert_eq!(rules_after(Cluster::at_version(3), vec![admit]), SaleRules::default());
}

#[test]
fn firm_sales_and_offers_leave_room_for_the_forecast() {
    let mut world = World::selling("block a: n[1-4] x8");
    let sales = SaleRules { uses_forecast: true, ..SaleRules::default() };
    world
        .trade(Trade::SetRules(MarketRules { sales: sales.into(), ..MarketRules::default() }))
        .unwrap();
    world.pass(6 * HOUR_MS);
    let first = world.submit(gang(1, 1, None));
    world.run();
    world.finish(first, 0);
    world.pass(6 * HOUR_MS);
    let daily = world.submit(gang(3, 8, None));
    world.run();
    world.finish(daily, 0);
    world.pass(20 * HOUR_MS);
    assert!(
        world.order("acme", &ask(LeaseKind::OnDemand, 4, 60)).is_ok(),
        "it ends before the daily run"
    );
    assert_eq!(
        world.order("acme", &ask(LeaseKind::OnDemand, 2, 600)),
        Err(NoSale::Forecast { left_gpus: 8 })
    );
    assert!(world.order("acme", &ask(LeaseKind::Spot, 4, 600)).is_ok());
    let offered: Vec<_> = offers(&world.cluster).0.iter().map(|one| (one.kind, one.gpus)).collect();
    assert_eq!(
        offered,
        [(LeaseKind::Spot, 32), (LeaseKind::OnDemand, 8), (LeaseKind::Reserved, 8)]
    );
}

#[test]
fn a_shrinking_lease_loses_only_the_needed_nodes_and_pays_for_what_it_had() {
    let mut world = World::selling("block a: n[1-3] x8");
    let id = world.lease_now(&ask(LeaseKind::Spot, 3, 60), |order| *order.shrinks = true);
    world.pass(10 * MINUTE_MS);
    let preview = dry_run(&world.cluster, &gang(1, 8, None));
    let simulated = what_if(&world.cluster, vec![Command::SubmitJob(gang(1, 8, None))]).unwrap();
    assert_eq!((preview.start_in_ms, &preview.leases), (Some(3 * MINUTE_MS), &simulated.leases));
    assert_eq!((preview.leases[0].loss, preview.leases[0].gpus), (LeaseLoss::Shrinks, 8));
    assert_eq!(simulated.jobs[0].after_ms.div_ceil(MINUTE_MS), 3);

    let job = world.submit(gang(1, 8, None));
    world.pass(0);
    assert_eq!(
        world.cluster.commerce().leases().get(LeaseId(2)).unwrap().amount_micros,
        8 * 2 * 1_390_000 / 60
    );
    world.pass(2 * MINUTE_MS);
    world.hand(Step::HandBack);
    assert_eq!(world.job(job).state, JobState::Starting);
    assert_eq!(world.cluster.commerce().leases().get(id).unwrap().gpus, 16);
    world.pass(48 * MINUTE_MS);
    let buyer = world.cluster.commerce().buyer_named("acme").unwrap();
    let (invoice, due) = (
        Commerce::invoice(&world.cluster, buyer.id, DECEMBER_MS, &|_, _| None).unwrap(),
        (16 * 60 + 8 * 12) * 1_390_000 / 60,
    );
    for micros in [invoice.total_micros(), invoice.balance_micros, buyer.owes_micros()] {
        assert!((micros - due).abs() <= 2, "{micros} instead of {due}");
    }
}

#[test]
fn an_outage_is_credited_unless_the_buyer_could_work_through_it() {
    for (kind, has_ssh, credited_s) in [
        (LeaseKind::Spot, true, 600),
        (LeaseKind::OnDemand, true, 0),
        (LeaseKind::OnDemand, false, 600),
    ] {
        let mut world = World::selling("block a: n1 x8");
        world.apply(Command::SetTiming { timing: TIMING, granted: Some(TIMING) });
        world.lease_now(&ask(kind, 1, 60), |order| {
            order.keys.extend(has_ssh.then(|| KEY.to_owned()))
        });
        for ms in [5_000, 10 * MINUTE_MS, 5_000] {
            world.pass(ms);
        }
        assert_eq!(world.credited_gpu_s(), 8 * credited_s, "{kind:?}");
    }
}

#[test]
fn a_billed_outage_is_credited_if_the_tasks_turn_out_to_have_ended_in_it() {
    // The time between the outage and the report, how long before the outage's end the server was lost, and the credit.
    for (after_s, early_s, credited_s) in
        [(5, Some(240), 240), (5, Some(0), 0), (5, None, 600), (60, None, 0)]
    {
        let mut world = World::selling("block a: n1 x8");
        world.apply(Command::SetTiming { timing: TIMING, granted: Some(TIMING) });
        world.lease_now(&ask(LeaseKind::OnDemand, 1, 60), |order| order.keys.push(KEY.into()));
        world.ssh_reports(TaskPhase::Running);
        world.pass(10 * MINUTE_MS);
        let end_ms = world.cluster.now_ms();
        (0..after_s / 5).for_each(|_| world.pass(5_000));
        world.ssh_reports_at(TaskPhase::Lost, early_s.map(|seconds| end_ms - seconds * 1_000));
        assert_eq!(world.corrected_gpu_s(), 8 * credited_s, "{after_s} {early_s:?}");
    }
}

#[test]
fn a_billed_outage_is_credited_once_if_the_node_never_returns() {
    let mut world = World::selling("block a: n1 x8");
    world.apply(Command::SetTiming { timing: TIMING, granted: Some(TIMING) });
    world.lease_now(&ask(LeaseKind::OnDemand, 1, 60), |_| {});
    for _ in 0..2 {
        world.submit(own_job("acme", 1, 4));
    }
    world.pass(0);
    world.agents();
    world.pass(10 * MINUTE_MS);
    let (node, came) = world.came("n1");
    world.apply(Command::NodeLost { node, came });
    (0..24).for_each(|_| world.pass(5_000));
    assert_eq!(world.corrected_gpu_s(), 0, "the jobs may still be running");
    world.apply(Command::ForgetNode(node));
    assert_eq!(world.corrected_gpu_s(), 8 * 600);
}

#[test]
fn a_failed_ssh_server_is_credited_as_one_breach_but_a_killed_one_is_not() {
    for (code, credited_s, breaches) in [(127, 32, 1), (255, 0, 0)] {
        let mut world = World::selling("block a: n1 x8");
        let id =
            world.lease_now(&ask(LeaseKind::OnDemand, 1, 60), |order| order.keys.push(KEY.into()));
        for _ in 0..3 {
            world.ssh_reports(TaskPhase::Running);
            world.ssh_reports(TaskPhase::Exited { code });
            world.pass(10_000);
        }
        world.ssh_reports(TaskPhase::Running);
        world.pass(2_000);
        world.pass(MINUTE_MS);
        assert_eq!(
            (world.credited_gpu_s(), world.cluster.commerce().leases().get(id).unwrap().breaches),
            (8 * credited_s, breaches)
        );
    }
}

#[test]
fn low_credit_is_recorded_once_until_the_buyer_pays() {
    let mut world = World::selling("block a: n[1-2] x8");
    world.buyer("acme", 31);
    world.lease_now(&ask(LeaseKind::OnDemand, 1, 60), |_| {});
    world.lease_now(&ask(LeaseKind::OnDemand, 1, 1), |_| {});
    let low = world
        .cluster
        .commerce()
        .billing(None, 0)
        .filter(|record| matches!(record.fact, Fact::LowCredit { .. }));
    assert_eq!(
        low.map(|record| &record.fact).collect::<Vec<_>>(),
        [&Fact::LowCredit { left_micros: 1_640_000 }]
    );
}

#[test]
fn a_restore_closes_the_market_skips_numbers_and_wipes_nodes_without_a_known_buyer() {
    let mut world = World::selling("block a: n[1-3] x8");
    let known = world.lease_now(&ask(LeaseKind::OnDemand, 1, 600), |_| {});
    let old_job = world.submit(gang(1, 8, None));
    world.run();
    let restore = |after_s| {
        world
            .cluster
            .clone()
            .reincarnate("r1:7077", world.now_ms / 1_000 + after_s, TIMING, 10_000)
            .0
    };
    let (first, second) = (restore(60), restore(120));
    assert!(second.meta().last_billing > first.meta().last_billing + 1_000_000);
    world.cluster = Cluster::from_snapshot(&first.to_snapshot().unwrap()).unwrap();
    assert_eq!(world.order("acme", &ask(LeaseKind::Spot, 1, 60)), Err(NoSale::Closed));
    assert_eq!(offers(&world.cluster).0, []);

    let job = world.submit(gang(2, 8, None));
    world.apply(Command::CancelJob(old_job));
    world.agents();
    world.pass(1_000);
    assert!(world.job(job).state.waits());
    let wiped: Vec<_> =
        Commerce::awaited_steps(&world.cluster).map(|(_, step, node)| (step, node)).collect();
    let kept = world.cluster.commerce().leases().get(known).unwrap().nodes[0];
    assert!(
        wiped.len() == 2
            && wiped.iter().all(|(step, node)| *step == Step::HandBack && *node != kept),
        "{wiped:?}"
    );
    world.hand(Step::HandBack);
    world.pass(0);
    assert_eq!(world.job(job).state, JobState::Starting);
}

#[test]
fn windows_that_are_too_close_to_be_bought_are_not_quoted() {
    let (world, once) = (World::selling("block a: n1 x8"), ask(LeaseKind::Reserved, 1, 60));
    let every =
        |minutes| Windows { every_ms: Some(minutes * MINUTE_MS), times: Some(3), ..once.windows };
    let order = |minutes| world.order("acme", &Inquiry { windows: every(minutes), ..once.clone() });
    assert_eq!(order(61), Err(NoSale::WindowsTooClose { gap_ms: 2 * MINUTE_MS }));
    assert!(order(62).is_ok());
}

#[test]
fn a_job_takes_unleased_nodes_first_and_then_the_idle_nodes_of_a_shrinking_lease() {
    let mut world = World::selling("block a: n[1-4] x8");
    let id = world.lease_now(&ask(LeaseKind::Spot, 2, 60), |order| *order.shrinks = true);
    let own = world.submit(crate::leases::own_job("acme", 1, 8));
    world.pass(0);
    world.agents();
    world.submit(gang(3, 8, None));
    world.pass(0);
    let lease = world.cluster.commerce().leases().get(id).unwrap();
    assert_eq!(
        (lease.gpus, lease.is_recalled, world.job(own).state),
        (8, false, JobState::Running)
    );
}

#[test]
fn a_node_that_is_out_of_service_leaves_no_room_for_a_guarantee() {
    let mut world = World::selling("block a: n[1-2] x8");
    let mut queue = QueueSpec::named("lab");
    queue.quota.guarantee_gpus = 8;
    world.apply(Command::SetQueue(queue));
    let inquiry = ask(LeaseKind::OnDemand, 1, 60);
    assert!(world.order("acme", &inquiry).is_ok());
    world.apply(Command::DrainNode { node: world.node("n2"), reason: "repair".into() });
    assert_eq!(world.order("acme", &inquiry), Err(NoSale::Guaranteed { left_gpus: 0 }));
}

#[test]
fn a_sale_leaves_a_guarantee_inside_its_node_pool() {
    let mut world = World::selling("block a: n[1-3] x8");
    let mut fabric = rowen_topology::FabricRecord::clone(world.cluster.fabric());
    fabric.nodes[0].labels.insert("zone".into(), "x".into());
    world.apply(Command::SetFabric(fabric));
    let pool = LabelRule { key: "zone".into(), test: LabelTest::Exists };
    let mut queue = QueueSpec { labels: vec![pool], ..QueueSpec::named("lab") };
    queue.quota.guarantee_gpus = 8;
    let order = world.order("acme", &ask(LeaseKind::OnDemand, 1, 60)).unwrap();
    world.apply(Command::SetQueue(queue));
    let on = |name| Order { nodes: vec![world.node(name)], ..order.clone() };
    let (inside, outside) = (on("n1"), on("n2"));
    assert!(world.buy_order(inside).unwrap_err().contains("guaranteed"));
    assert!(world.buy_order(outside).is_ok());
}

#[test]
fn a_buyer_pays_nothing_for_jobs_that_cannot_launch() {
    let cause = "task-user: this node has no user rowen-acme";
    let mut world = World::selling("block a: n1 x8");
    let id = world.lease_now(&ask(LeaseKind::OnDemand, 1, 60), |_| {});
    let job = world.submit(crate::leases::own_job("acme", 1, 8));
    for _ in 0..4 {
        crate::retries::fails_with(&mut world, job, cause);
    }
    assert_eq!(
        (world.credited_gpu_s(), &*world.cluster.commerce().leases().get(id).unwrap().last_failure),
        (8 * 30, cause)
    );

    let (mut world, job) = hourly();
    world.now_ms += 5_000;
    crate::retries::fails_with(&mut world, job, cause);
    assert_eq!(world.cluster.commerce().buyer_named("acme").unwrap().owes_micros(), 0);

    let (mut world, job) = hourly();
    world.now_ms += 5_000;
    world.apply(Command::CancelJob(job));
    crate::retries::fails_with(&mut world, job, cause);
    assert_eq!(world.cluster.commerce().buyer_named("acme").unwrap().owes_micros(), 0);
}

#[test]
fn a_job_that_is_billed_by_the_hour_is_not_billed_during_an_outage() {
    let (mut world, _) = hourly();
    world.apply(Command::SetTiming { timing: TIMING, granted: Some(TIMING) });
    for ms in [9_000, 25 * HOUR_MS, 9_000] {
        world.pass(ms);
    }
    assert_eq!(
        world.cluster.commerce().buyer_named("acme").unwrap().owes_micros(),
        8 * 18 * 3_670_000 / 3_600
    );
}

#[test]
fn a_job_without_five_seconds_of_credit_preempts_nothing_until_a_payment() {
    let mut world = World::selling("block a: n1 x8");
    let rules = MarketRules { queue: Some("default".into()), ..MarketRules::default() };
    world.trade(Trade::SetRules(rules)).unwrap();
    world.buyer("acme", 0);
    world.deploy(filler("chat", 8, 1));
    world.run();
    let pay = |world: &mut World, micros| {
        let (tenant, reason) = ("acme".into(), String::new());
        world
            .trade(Trade::Adjust(Adjustment { tenant, micros, is_payment: true, reason }))
            .unwrap();
    };
    let is_preempted =
        |world: &World| world.cluster.allocations().values().any(|one| one.stop.is_some());
    // Five seconds of eight GPUs cost $0.0408.
    pay(&mut world, 40_000);
    let job = world.submit(JobSpec { tenant: "acme".into(), ..gang(1, 8, None) });
    world.pass(0);
    assert_eq!((world.code(job), is_preempted(&world)), ("no_credit", false));
    pay(&mut world, 1_000);
    world.pass(0);
    assert!(is_preempted(&world));
}

#[test]
fn a_lease_takes_idle_nodes_before_those_of_fillers() {
    for (fabric, idle) in [("block a: a[1-4] x8", 3), ("pod p\nblock a: a1 x8\nblock b: b1 x8", 1)]
    {
        let mut world = World::selling(fabric);
        world.deploy(filler("chat", 8, 1));
        world.run();
        let busy = world.cluster.allocations().values().next().unwrap().tasks[0].node;
        let nodes =
            |count| world.order("acme", &ask(LeaseKind::OnDemand, count, 60)).unwrap().nodes;
        assert!(!nodes(idle).contains(&busy), "{fabric}");
        assert!(nodes(idle + 1).contains(&busy), "{fabric}");
    }
}

/// A buyer's job that has just got 8 GPUs by the hour.
pub(crate) fn hourly() -> (World, JobId) {
    let mut world = World::selling("block a: n1 x8");
    world
        .trade(Trade::SetRules(MarketRules {
            queue: Some("default".into()),
            ..MarketRules::default()
        }))
        .unwrap();
    let job = world.submit(JobSpec { tenant: "acme".into(), ..gang(1, 8, None) });
    world.pass(0);
    (world, job)
}

#[test]
fn a_restore_wipes_the_nodes_of_a_lease_that_has_expired_since_the_backup() {
    let mut world = World::selling("block a: n1 x8");
    let id = world.lease_now(&ask(LeaseKind::OnDemand, 1, 60), |order| order.keys.push(KEY.into()));
    world.submit(crate::leases::own_job("acme", 1, 8));
    world.pass(0);
    world.agents();
    let unix_s = (world.now_ms + 5 * HOUR_MS) / 1_000;
    world.cluster = world.cluster.clone().reincarnate("r1:7077", unix_s, TIMING, 10_000).0;
    assert_eq!(world.cluster.verify(), []);
    world.agents();
    world.pass(1_000);
    let leases = world.cluster.commerce().leases();
    assert!(leases.get(id).is_none_or(|lease| !lease.phase.takes()));
    let steps = Commerce::awaited_steps(&world.cluster);
    let steps = steps.map(|(lease, step, _)| (leases.get(lease).unwrap().tenant.as_str(), step));
    assert_eq!(steps.collect::<Vec<_>>(), [("", Step::HandBack)]);
}

#[test]
fn each_node_on_which_a_gang_cannot_launch_is_credited_unless_ssh_works() {
    // The SSH server starts on only one of the nodes.
    for (has_ssh, credited_gpus) in [(false, 16), (true, 8)] {
        let mut world = World::selling("block a: n[1-2] x8");
        world.lease_now(&ask(LeaseKind::OnDemand, 2, 60), |order| {
            order.keys.extend(has_ssh.then(|| KEY.to_owned()))
        });
        if has_ssh {
            world.ssh_reports(TaskPhase::Running);
        }
        world.submit(crate::leases::own_job("acme", 2, 8));
        world.pass(0);
        let mut reports = world.task_reports(|_, _| Some(TaskPhase::Lost));
        for report in &mut reports {
            report.message = "it could not be launched: task-user: no such user".into();
        }
        world.apply(Command::Report(reports));
        world.pass(10_000);
        assert_eq!(world.credited_gpu_s(), credited_gpus * 10);
    }
}
