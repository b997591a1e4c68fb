//! Tests leases: quotes, node provisioning and deprovisioning, the buyer's jobs, and gangs that reclaim spot leases.

use rowen_placement::{Begin, Differs, Inquiry, Quoted, dry_run, offers, plan, quote};
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::{
        Commerce,
        market::{
            Adjustment, Billed, BuyerSpec, Fact, Lease, LeasePhase, MarketRules, Order, Price,
            Trade,
        },
    },
    model::{
        GpuMask, GuaranteedShape, JobChange, JobId, LeaseId, LeaseKind, NodeId, Replan, Reply,
        Step, reasons::NoSale,
    },
    scheduler::{
        accounting::HOUR_MS,
        claims::LEASED_QUEUE,
        goodput::Culprit,
        jobs::{JobSpec, JobState},
        plans::Decision,
        queues::{ReservationSpec, Windows},
    },
};
use rowen_topology::Level;

use crate::world::{World, filler, gang};

pub(crate) const MINUTE_MS: u64 = 60_000;
const NOTICE_MS: u64 = 2 * MINUTE_MS;
/// 2026-12-01 00:00 UTC.
pub(crate) const DECEMBER_MS: u64 = 1_796_083_200_000;
const TWO_BLOCKS: &str = "pod p\nblock a: a[1-2] x8\nblock b: b[1-2] x8\n";

pub(crate) fn price(world: &World, kind: LeaseKind, micros: u64) -> Price {
    let model = world.cluster.nodes().values().next().unwrap().gpu_model.clone();
    let notice_ms = if kind == LeaseKind::Spot { NOTICE_MS } else { 0 };
    Price::flat(model, kind, notice_ms, micros)
}

pub(crate) fn ask(kind: LeaseKind, nodes: u32, minutes: u64) -> Inquiry {
    Inquiry {
        shape: GuaranteedShape { count: nodes, level: Level::Node, nodes: None },
        gpus: None,
        model: None,
        kind,
        notice_ms: None,
        begin: Begin::Now,
        windows: Windows::once(0, minutes * MINUTE_MS),
        max_micros: None,
        site: None,
    }
}

impl World {
    /// A fabric on the first of December, with prices and the buyer `acme`.
    pub(crate) fn selling(fabric: &str) -> World {
        World::at(DECEMBER_MS, fabric).with_market()
    }

    pub(crate) fn with_market(mut self) -> World {
        for (kind, micros) in LeaseKind::ALL.into_iter().zip([1_390_000, 3_670_000, 3_000_000]) {
            self.trade(Trade::SetPrice(price(&self, kind, micros))).unwrap();
        }
        self.buyer("acme", 1_000_000);
        self
    }

    pub(crate) fn buyer(&mut self, tenant: &str, dollars: u64) {
        let spec = BuyerSpec {
            tenant: tenant.into(),
            credit_micros: dollars * 1_000_000,
            kinds: LeaseKind::ALL.to_vec(),
        };
        self.trade(Trade::SetBuyer(spec)).unwrap();
    }

    pub(crate) fn trade(&mut self, trade: Trade) -> Result<Reply, String> {
        self.try_apply(Command::Trade(Box::new(trade)))
    }

    pub(crate) fn order(&self, tenant: &str, inquiry: &Inquiry) -> Result<Order, NoSale> {
        quote(&self.cluster, inquiry)
            .quote
            .map(|quote| Order { tenant: tenant.into(), ..quote.order })
    }

    pub(crate) fn buy_order(&mut self, order: Order) -> Result<LeaseId, String> {
        match self.trade(Trade::Buy(order))? {
            Reply::Lease(id) => Ok(id),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn buy(&mut self, inquiry: &Inquiry) -> LeaseId {
        self.buy_order(self.order("acme", inquiry).unwrap()).unwrap()
    }

    pub(crate) fn lease(&self, id: LeaseId) -> &Lease {
        self.cluster.commerce().leases().get(id).unwrap()
    }

    /// The operator's command succeeds for all nodes that wait for it.
    pub(crate) fn hand(&mut self, step: Step) {
        let waiting: Vec<_> =
            Commerce::awaited_steps(&self.cluster).filter(|(_, own, _)| *own == step).collect();
        for (lease, _, node) in waiting {
            self.trade(Trade::Handed { lease, step, done: vec![node], error: None }).unwrap();
        }
        assert_eq!(self.cluster.verify(), []);
    }

    /// Time passes, and then all is planned. Every decision must be carried out.
    pub(crate) fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.apply(Command::Tick);
        for _ in 0..16 {
            assert_eq!(self.cluster.verify(), []);
            let plan = plan(&self.cluster);
            if plan.decisions.is_empty() {
                return;
            }
            assert_eq!(self.apply(Command::CommitPlan(plan.clone())).rejected(), [], "{plan:?}");
        }
        panic!("plans do not converge: {:?}", plan(&self.cluster));
    }

    /// The rows of December: what is billed, in GPU-minutes and micro-dollars.
    fn december(&self) -> Vec<(Billed, u64, i128)> {
        let invoice = Commerce::invoice(
            &self.cluster,
            self.cluster.commerce().buyer_named("acme").unwrap().id,
            DECEMBER_MS,
            &|_, _| None,
        )
        .unwrap();
        invoice
            .rows
            .iter()
            .map(|row| (row.of.unwrap().2, row.gpu_ms / MINUTE_MS, row.amount_micros))
            .collect()
    }

    pub(crate) fn nodes_of(&self, job: JobId) -> Vec<NodeId> {
        let allocation = self.cluster.allocations().get(self.job(job).allocation.unwrap()).unwrap();
        allocation.tasks.iter().map(|task| task.node).collect()
    }
}

pub(crate) fn own_job(tenant: &str, workers: u32, gpus: u32) -> JobSpec {
    JobSpec { tenant: tenant.into(), queue: LEASED_QUEUE.into(), ..gang(workers, gpus, None) }
}

fn reserved(world: &World, nodes: u32, in_minutes: u64, minutes: u64) -> Inquiry {
    Inquiry {
        begin: Begin::At(world.now_ms + in_minutes * MINUTE_MS),
        ..ask(LeaseKind::Reserved, nodes, minutes)
    }
}

#[test]
fn on_demand_is_billed_from_the_hand_over_and_the_next_owner_waits_for_the_hand_back() {
    let mut world = World::selling("block a: n1 x8");
    world.deploy(filler("chat", 8, 1));
    world.pass(0);
    let id = world.buy(&ask(LeaseKind::OnDemand, 1, 60));
    world.hand(Step::HandOver);
    assert_eq!(world.lease(id).phase, LeasePhase::Preparing, "the filler has its notice");
    world.agents();
    world.pass(30_000);
    world.hand(Step::HandOver);
    assert_eq!((world.lease(id).phase, world.lease(id).start_ms), (LeasePhase::Open, world.now_ms));
    let job = world.submit(gang(1, 8, None));
    world.pass(HOUR_MS + 10_000);
    assert_eq!(
        (world.lease(id).phase, world.job(job).state),
        (LeasePhase::Over, JobState::Holding)
    );
    world.hand(Step::HandBack);
    assert_eq!(world.job(job).state, JobState::Starting);
    assert_eq!(world.december(), [(Billed::Usage, 8 * 60, 8 * 3_670_000)]);
    assert_eq!(world.cluster.commerce().buyer_named("acme").unwrap().owed_micros, 8 * 3_670_000);
}

#[test]
fn a_buyers_jobs_run_on_his_nodes_alone_and_end_with_the_lease() {
    let mut world = World::selling(TWO_BLOCKS);
    world.buyer("bolt", 1_000);
    let id = world.buy(&ask(LeaseKind::OnDemand, 2, 60));
    let (own, large, foreign) = (
        world.submit(own_job("acme", 2, 4)),
        world.submit(own_job("acme", 3, 8)),
        world.submit(own_job("bolt", 1, 1)),
    );
    world.pass(0);
    assert_eq!(world.job(own).state, JobState::Queued);
    world.hand(Step::HandOver);
    world.pass(0);
    assert!(world.nodes_of(own).iter().all(|node| world.lease(id).nodes.contains(node)));
    assert_eq!([large, foreign].map(|job| world.job(job).state), [JobState::Queued; 2]);
    assert!(
        world
            .try_apply(Command::SubmitJob(own_job("lab", 1, 1)))
            .unwrap_err()
            .contains("is not a buyer")
    );

    world.agents();
    let (node, came) =
        world.came(&world.cluster.nodes().get(world.nodes_of(own)[0]).unwrap().name.clone());
    world.apply(Command::NodeLost { node, came });
    assert_eq!(
        world.job(own).state,
        JobState::Running,
        "a firm lease ends nothing on a node that is cut off"
    );
    world.node_up(node, GpuMask::first(8));
    world.pass(58 * MINUTE_MS);
    assert_eq!((world.job(own).state, world.code(own)), (JobState::Stopping, "lease_ends"));
    world.agents();
    world.pass(2 * MINUTE_MS);
    world.hand(Step::HandBack);
    world.pass(0);
    assert_eq!(world.job(own).state, JobState::Queued, "not even on nodes that are free");

    // The job waits to restart only while its buyer has a lease.
    let waiting_us = |world: &World| {
        let goodput = world.cluster.goodput_of(world.job(own)).unwrap();
        goodput.sums.setback(Culprit::Preemption).waiting_us
    };
    world.pass(HOUR_MS);
    assert_eq!(waiting_us(&world), 0);
    world.buy(&ask(LeaseKind::OnDemand, 2, 60));
    world.pass(0);
    world.hand(Step::HandOver);
    world.now_ms += 1_000;
    world.apply(Command::Tick);
    assert_eq!(waiting_us(&world), 8_000_000);
}

#[test]
fn a_gang_takes_back_the_cheapest_spot_lease_that_is_enough() {
    let mut world = World::selling(TWO_BLOCKS);
    let [large, small] = [2, 1].map(|nodes| world.buy(&ask(LeaseKind::Spot, nodes, 600)));
    world.hand(Step::HandOver);
    let own = world.submit(own_job("acme", 3, 8));
    world.pass(10 * MINUTE_MS);
    world.agents();
    let job = world.submit(gang(2, 8, None));
    assert!(matches!(plan(&world.cluster).decisions[..], [Decision::Recall { .. }]));
    world.pass(0);
    assert_eq!(
        [large, small].map(|id| world.lease(id).phase),
        [LeasePhase::Open, LeasePhase::Ending]
    );
    assert_eq!(
        world.job(job).hold.as_ref().unwrap().deadline_ms,
        world.now_ms + NOTICE_MS + MINUTE_MS
    );
    assert_eq!(world.job(own).state, JobState::Stopping);
    world.agents();
    world.pass(NOTICE_MS - 1);
    world.hand(Step::HandBack);
    assert_eq!(world.job(job).state, JobState::Holding, "the buyer has all of his notice");
    world.pass(1);
    world.hand(Step::HandBack);
    assert_eq!(world.job(job).state, JobState::Starting);
    assert_eq!(world.december()[1], (Billed::Usage, 8 * 12, 2_224_000));
}

#[test]
fn a_gang_takes_back_a_spot_lease_and_moves_a_job_in_one_plan() {
    let mut world = World::selling("block a: a[1-3] x4\n");
    let lease = world.buy(&ask(LeaseKind::Spot, 1, 600));
    world.hand(Step::HandOver);
    let mut movable = gang(1, 2, None);
    movable.shape.move_after_ms = Some(MINUTE_MS);
    let small = [(); 4].map(|()| world.submit(movable.clone()));
    world.pass(0);
    world.agents();
    [small[1], small[3]].into_iter().for_each(|job| world.finish(job, 0));
    world.pass(MINUTE_MS);

    let preview = dry_run(&world.cluster, &gang(2, 4, None));
    assert!(preview.fits_by_eviction && preview.leases.len() == 1, "{preview:?}");
    let large = world.submit(gang(2, 4, None));
    let decisions = plan(&world.cluster).decisions;
    assert!(matches!(decisions[..], [Decision::Move { .. }, Decision::Recall { .. }]));
    world.pass(0);
    assert_eq!(world.lease(lease).phase, LeasePhase::Ending);
    world.agents();
    world.pass(NOTICE_MS);
    world.hand(Step::HandBack);
    world.agents();
    for job in [large, small[0], small[2]] {
        assert_eq!(world.job(job).state, JobState::Running, "job {job}");
    }
}

#[test]
fn a_gang_gets_another_node_for_one_that_is_late() {
    let mut world = World::selling("block a: n[1-2] x8");
    world.buy(&ask(LeaseKind::Spot, 1, 600));
    world.hand(Step::HandOver);
    let first = world.submit(gang(1, 8, None));
    world.pass(0);
    let job = world.submit(gang(1, 8, None));
    world.pass(0);
    world.pass(NOTICE_MS);
    world.finish(first, 0);
    world.pass(MINUTE_MS - 1);
    assert_eq!(world.job(job).state, JobState::Holding);
    world.pass(1);
    assert_eq!(world.job(job).state, JobState::Starting);
    assert!(
        Commerce::moving_nodes(&world.cluster)
            .all(|node| !node.schedulable() && !world.nodes_of(job).contains(&node.id))
    );
}

#[test]
fn jobs_and_fillers_use_the_nodes_of_a_reserved_lease_until_their_notice() {
    let mut world = World::selling("block a: n1 x8");
    let id = world.buy(&reserved(&world, 1, 120, 60));
    let endless = world.submit(gang(1, 4, None));
    let short = world.submit(JobSpec { time_limit_ms: Some(HOUR_MS), ..gang(1, 4, None) });
    world.deploy(filler("chat", 4, 1));
    world.pass(0);
    assert_eq!([endless, short].map(|job| world.job(job).state), [JobState::Starting; 2]);
    world.agents();
    let nodes = world.lease(id).nodes.clone();
    let (start_ms, duration_ms) = (Some(world.now_ms + 150 * MINUTE_MS), HOUR_MS);
    let window = ReservationSpec {
        name: "disks".into(),
        queue: None,
        shape: None,
        nodes,
        start_ms,
        duration_ms,
        every_ms: None,
        keep_empty_ms: 0,
        evicts: true,
    };
    assert!(world.try_apply(Command::Reserve(window)).unwrap_err().contains("n1 is leased"));
    world.finish(short, 0);
    world.pass(117 * MINUTE_MS - 4_000);
    assert_eq!(world.cluster.stopping().count(), 0);
    world.pass(1_000);
    assert_eq!(world.job(endless).state, JobState::Stopping);
    world.agents();
    world.pass(2 * MINUTE_MS - 6_000);
    assert_eq!(world.cluster.stopping().count(), 0);
    world.pass(1_000);
    assert_eq!(
        world.cluster.stopping().count(),
        1,
        "the filler leaves with its notice, and no earlier"
    );
    world.agents();
    world.pass(8_000);
    world.hand(Step::HandOver);
    world.pass(MINUTE_MS);
    assert_eq!((world.lease(id).phase, world.lease(id).breaches), (LeasePhase::Open, 0));
}

#[test]
fn a_failed_node_is_a_breach_and_a_credit_and_is_replaced() {
    let mut world = World::selling(TWO_BLOCKS);
    let id = world.buy(&Inquiry {
        shape: GuaranteedShape { count: 1, level: Level::Block, nodes: Some(1) },
        ..reserved(&world, 0, 10, 120)
    });
    world.pass(9 * MINUTE_MS);
    world.hand(Step::HandOver);
    world.pass(MINUTE_MS + 900);
    world.pass(30 * MINUTE_MS - 900);
    let (node, came) = world.came("a1");
    world.apply(Command::NodeSilent { node, came });
    assert_eq!(
        world.cluster.commerce().billing(None, 0).last().unwrap().fact,
        Fact::Breach(8),
        "in the same entry"
    );
    world.pass(14 * MINUTE_MS);
    assert_eq!(world.lease(id).nodes, [node], "it may only be restarting");
    world.pass(MINUTE_MS);
    world.hand(Step::HandOver);
    assert_eq!(
        (&world.lease(id).nodes[..], world.lease(id).missing_gpus()),
        (&[world.node("a2")][..], 0)
    );
    world.pass(15 * MINUTE_MS);
    world.trade(Trade::End { lease: id, waive: false }).unwrap();
    world.pass(2 * HOUR_MS);
    let rows = [
        (Billed::Usage, 480, 24_000_000),
        (Billed::Shortfall, 480, 24_000_000),
        (Billed::Credit, 120, -6_000_000),
    ];
    assert_eq!(world.december(), rows);
    assert_eq!(world.cluster.commerce().buyer_named("acme").unwrap().owed_micros, 42_000_000);
}

#[test]
fn a_purchase_is_checked_again() {
    let mut world = World::selling(TWO_BLOCKS);
    world.buyer("poor", 20);
    let order = world.order("acme", &ask(LeaseKind::OnDemand, 1, 60)).unwrap();
    let check = |world: &mut World, order: Order, why: &str| {
        let refused = world.buy_order(order).unwrap_err();
        assert!(refused.contains(why), "{refused}");
    };
    check(&mut world, Order { tenant: "poor".into(), ..order.clone() }, "costs $29.36, and $20.00");
    check(&mut world, Order { amount_micros: 1, ..order.clone() }, "other_price:");
    check(
        &mut world,
        Order { keys: vec!["command=\"rm\" ssh-rsa AAAA".into()], ..order.clone() },
        "not an SSH public key",
    );
    world.principal = "tenant/poor@192.0.2.1";
    check(&mut world, order.clone(), "no_such_buyer:");
    world.principal = "operator";
    world.now_ms += 1;
    world.trade(Trade::SetPrice(price(&world, LeaseKind::OnDemand, 5_000_000))).unwrap();
    let id = world.buy_order(order.clone()).unwrap();
    assert_eq!(world.lease(id).amount_micros, 8 * 3_670_000, "the price of the quote holds");
    check(&mut world, order.clone(), "nodes_taken:");
    world.hand(Step::HandOver);
    let extend = |max_micros| Trade::Extend { lease: id, more_ms: HOUR_MS, max_micros };
    assert!(world.trade(extend(Some(4_000_000))).unwrap_err().starts_with("above_max:"));
    world.trade(extend(None)).unwrap();
    world.pass(3 * HOUR_MS);
    assert_eq!(
        world.december(),
        [(Billed::Usage, 480, 8 * 3_670_000), (Billed::Usage, 480, 8 * 5_000_000)]
    );
    check(&mut world, order, "expired");

    let rules = |floor_micros, max_gpus| {
        Trade::SetRules(MarketRules { floor_micros, max_gpus, ..MarketRules::default() })
    };
    world.trade(rules(2_000_000, Some(8))).unwrap();
    assert_eq!(world.order("acme", &ask(LeaseKind::Spot, 1, 60)), Err(NoSale::NoPrice));
    assert_eq!(world.order("acme", &ask(LeaseKind::OnDemand, 2, 60)), Err(NoSale::SoldOut));
}

#[test]
fn a_quote_says_what_is_cheaper_or_free_instead() {
    let mut world = World::selling(TWO_BLOCKS);
    world
        .trade(Trade::SetPrice(Price {
            hours: Some((22, 6)),
            ..price(&world, LeaseKind::Reserved, 2_000_000)
        }))
        .unwrap();
    let others = |cluster: &Cluster, inquiry| {
        let Quoted { others, .. } = quote(cluster, &inquiry);
        let start = |order: &Order| (order.windows.first_ms - DECEMBER_MS) / MINUTE_MS;
        others
            .iter()
            .map(|(differs, one)| (*differs, one.order.kind, start(&one.order)))
            .collect::<Vec<_>>()
    };
    world.pass(12 * HOUR_MS);
    let cheaper = [
        (Differs::Later, LeaseKind::Reserved, 22 * 60),
        (Differs::Terms, LeaseKind::Spot, 721),
        (Differs::Terms, LeaseKind::Reserved, 722),
    ];
    assert_eq!(others(&world.cluster, ask(LeaseKind::OnDemand, 2, 360)), cheaper);
    let tonight = Inquiry {
        begin: Begin::Before(world.now_ms + 20 * HOUR_MS),
        ..ask(LeaseKind::Reserved, 2, 360)
    };
    assert_eq!(world.order("acme", &tonight).unwrap().amount_micros, 16 * 6 * 2_000_000);

    let in_blocks = |count, nodes| Inquiry {
        shape: GuaranteedShape { count, level: Level::Block, nodes: Some(nodes) },
        ..ask(LeaseKind::OnDemand, 0, 60)
    };
    world.buy(&in_blocks(2, 1));
    assert_eq!(world.order("acme", &in_blocks(1, 2)), Err(NoSale::Taken));
    assert_eq!(
        others(&world.cluster, in_blocks(1, 2)),
        [(Differs::Later, LeaseKind::Reserved, 783), (Differs::Shape, LeaseKind::OnDemand, 721)]
    );
}

#[test]
fn an_offer_ends_before_the_next_run() {
    let mut world = World::selling("block a: n[1-2] x8");
    world.submit(JobSpec { time_limit_ms: Some(3 * HOUR_MS), ..gang(1, 8, None) });
    world.pass(0);
    world.agents();
    world.submit(gang(2, 8, None));
    world.pass(0);
    let (offered, now) = offers(&world.cluster);
    let end_ms = Some(DECEMBER_MS + 3 * HOUR_MS + 2 * MINUTE_MS - MINUTE_MS);
    assert_eq!(
        offered.iter().map(|one| (one.kind, one.gpus, one.end_ms)).collect::<Vec<_>>(),
        LeaseKind::ALL.map(|kind| (kind, 8, end_ms.filter(|_| kind != LeaseKind::Spot)))
    );
    assert_eq!(now.into_values().collect::<Vec<_>>(), [8]);
    assert_eq!(world.order("acme", &ask(LeaseKind::OnDemand, 1, 181)), Err(NoSale::Taken));
    let order = world.order("acme", &ask(LeaseKind::OnDemand, 1, 180)).unwrap();
    let delays =
        |end_ms| rowen_placement::delays_a_run(&world.cluster, order.kind, &order.nodes, end_ms);
    assert_eq!([0, 1].map(|more| delays(order.windows.end_ms() + more * HOUR_MS)), [false, true]);
}

#[test]
fn a_window_that_opens_late_is_credited() {
    let mut world = World::selling(TWO_BLOCKS);
    let id = world.buy(&reserved(&world, 1, 10, 60));
    world.pass(9 * MINUTE_MS);
    world.hand(Step::HandOver);
    world.pass(11 * MINUTE_MS);
    assert_eq!((world.lease(id).breaches, world.lease(id).missing_gpus()), (1, 0));
    world.pass(HOUR_MS);
    assert_eq!(
        world.december(),
        [(Billed::Usage, 480, 24_000_000), (Billed::Credit, 80, -4_000_000)]
    );
}

#[test]
fn jobs_are_billed_by_the_gpu_hour_until_the_credit_is_used() {
    let mut world = World::selling(TWO_BLOCKS);
    world
        .trade(Trade::SetRules(MarketRules {
            queue: Some("hours".into()),
            ..MarketRules::default()
        }))
        .unwrap();
    world.buyer("acme", 200);
    let spec = JobSpec { queue: "hours".into(), ..own_job("acme", 1, 2) };
    let job = world.submit(spec.clone());
    world.pass(0);
    world.agents();
    let waiting = world.submit(JobSpec { workers: 16, ..spec.clone() });
    world.pass(27 * HOUR_MS);
    assert_eq!(
        (world.job(job).state, world.december()),
        (JobState::Running, vec![(Billed::Usage, 54 * 60, 54 * 3_670_000)])
    );
    world.pass(HOUR_MS / 4);
    assert_eq!(world.code(job), "no_credit");
    world.agents();
    world.pass(48 * HOUR_MS);
    assert_eq!([job, waiting].map(|job| world.job(job).state), [JobState::Queued; 2]);
    assert_eq!(world.cluster.commerce().buyer_named("acme").unwrap().owed_micros, 200_015_000);
    assert!(world.try_apply(Command::SubmitJob(spec)).unwrap_err().starts_with("credit_used:"));
}

#[test]
fn a_prepaid_buyer_releases_its_own_job_after_a_payment() {
    let mut world = World::selling(TWO_BLOCKS);
    let rules = MarketRules { queue: Some("hours".into()), ..MarketRules::default() };
    world.trade(Trade::SetRules(rules)).unwrap();
    world.buyer("acme", 0);
    let operator = world.principal;
    let pay = |world: &mut World| {
        let (tenant, reason) = ("acme".into(), String::new());
        let payment = Adjustment { tenant, micros: 10_000_000, is_payment: true, reason };
        world.principal = operator;
        world.trade(Trade::Adjust(payment)).unwrap();
    };
    let change = |world: &mut World, job, change| {
        world.principal = "tenant/acme/token";
        let result = world.change(job, None, change);
        world.principal = operator;
        result
    };
    pay(&mut world);
    let job = world.submit(JobSpec { queue: "hours".into(), ..own_job("acme", 1, 2) });
    world.run();
    world.pass(3 * HOUR_MS / 2);
    world.agents();
    change(&mut world, job, JobChange::Hold).unwrap();
    assert_eq!(world.code(job), "held_without_credit");
    assert!(change(&mut world, job, JobChange::Release).unwrap_err().starts_with("credit_used:"));
    pay(&mut world);
    change(&mut world, job, JobChange::Release).unwrap();
    world.pass(MINUTE_MS);
    world.run();
    assert_eq!(world.job(job).state, JobState::Running);
}

/// All ask the same state, and then all buy. Those who lose ask again.
#[test]
fn of_two_thousand_buyers_as_many_get_a_node_as_there_are() {
    let mut world = World::selling("pod p\nblock a: a[1-32] x8\nblock b: b[1-32] x8\n");
    let mut waiting: Vec<String> = (0..2_000).map(|number| format!("buyer-{number}")).collect();
    waiting.iter().for_each(|tenant| world.buyer(tenant, 100));
    while let Ok(order) = world.order("", &ask(LeaseKind::OnDemand, 1, 60)) {
        let before = waiting.len();
        waiting.retain(|tenant| {
            world.buy_order(Order { tenant: tenant.clone(), ..order.clone() }).is_err()
        });
        assert_eq!(waiting.len(), before - 1);
    }
    assert_eq!((waiting.len(), world.cluster.commerce().sold_gpus()), (2_000 - 64, 64 * 8));
    assert_eq!(world.cluster.verify(), []);
}

/// The second recall ends no lease, so nothing else would make the planner look at the third gang.
#[test]
fn each_recall_is_followed_by_another_plan() {
    let mut world = World::selling(TWO_BLOCKS);
    world.buy(&ask(LeaseKind::Spot, 4, 600));
    world.hand(Step::HandOver);
    for job in [(); 3].map(|()| world.submit(gang(1, 8, None))) {
        world.index += 1;
        let command = Command::CommitPlan(plan(&world.cluster));
        let entry =
            Entry { at_ms: world.now_ms, principal: "planner".into(), request: None, command };
        assert_eq!(world.cluster.apply(world.index, &entry).replan, Replan::All);
        assert_eq!(world.job(job).state, JobState::Holding);
    }
}

#[test]
fn a_gang_that_wants_an_nvlink_domain_for_itself_takes_back_all_leases_there() {
    for is_one_free in [false, true] {
        let mut world = World::selling("pod p\nblock a: a[1-2] x8\nnvlink pair: a[1-2]\n");
        let [first, second] = [(); 2].map(|()| world.buy(&ask(LeaseKind::Spot, 1, 600)));
        world.hand(Step::HandOver);
        if is_one_free {
            world.trade(Trade::End { lease: first, waive: false }).unwrap();
            world.hand(Step::HandBack);
        }
        let mut alone = gang(1, 8, None);
        alone.shape.nodes.exclusive = Some(Level::Nvlink);
        let job = world.submit(alone);
        world.pass(0);
        assert_eq!(
            (world.lease(second).phase, world.job(job).state),
            (LeasePhase::Ending, JobState::Holding)
        );
        world.pass(NOTICE_MS);
        world.hand(Step::HandBack);
        assert_eq!(world.job(job).state, JobState::Starting);
    }
}

#[test]
fn a_gang_that_wants_an_nvlink_domain_for_itself_keeps_away_from_buyers() {
    let mut world = World::selling("pod p\nblock a: a[1-2] x8\nnvlink pair: a[1-2]\n");
    world.buy(&ask(LeaseKind::OnDemand, 1, 600));
    let mut alone = gang(1, 8, None);
    alone.shape.nodes.exclusive = Some(Level::Nvlink);
    world.submit(alone);
    assert!(matches!(plan(&world.cluster).decisions[..], [Decision::Wait { .. }]));
}

#[test]
fn a_node_that_dies_in_its_hand_over_is_replaced() {
    let mut world = World::selling(TWO_BLOCKS);
    let id = world.buy(&ask(LeaseKind::OnDemand, 1, 600));
    let (node, came) = world.came("a1");
    assert_eq!(world.lease(id).nodes, [node]);
    world.apply(Command::NodeLost { node, came });
    world.pass(15 * MINUTE_MS);
    world.pass(1);
    world.hand(Step::HandOver);
    assert!(world.lease(id).nodes != [node] && world.lease(id).missing_gpus() == 0);
}

#[test]
fn nodes_that_fail_together_are_replaced_by_different_ones_as_far_as_there_are_any() {
    let mut world = World::selling("block a: n[1-5] x8");
    let id = world.buy(&ask(LeaseKind::OnDemand, 3, 600));
    world.hand(Step::HandOver);
    for name in ["n1", "n2", "n3"] {
        let (node, came) = world.came(name);
        world.apply(Command::NodeSilent { node, came });
    }
    world.pass(15 * MINUTE_MS);
    world.hand(Step::HandOver);
    assert_eq!(world.lease(id).nodes, ["n4", "n5", "n3"].map(|name| world.node(name)));
    assert_eq!(world.lease(id).missing_gpus(), 8);
}

/// Otherwise the buyer's shell would belong to the operator.
#[test]
fn a_lease_that_an_operator_buys_has_the_tenant_as_its_user() {
    let mut world = World::selling(TWO_BLOCKS);
    world.principal = "operator";
    let id = world.buy(&ask(LeaseKind::OnDemand, 1, 60));
    assert_eq!(world.lease(id).user, "acme");
}

#[test]
fn a_buyer_pays_for_the_notice_of_his_jobs() {
    let mut world = World::selling(TWO_BLOCKS);
    assert_eq!(world.order("acme", &ask(LeaseKind::Spot, 1, 2)), Err(NoSale::AllNotice));
    let id = world.buy(&ask(LeaseKind::OnDemand, 1, 600));
    world.hand(Step::HandOver);
    let job = world.submit(JobSpec { notice_ms: MINUTE_MS, ..own_job("acme", 1, 8) });
    world.pass(0);
    world.agents();
    world.trade(Trade::End { lease: id, waive: false }).unwrap();
    assert_eq!(world.job(job).state, JobState::Stopping);
    world.pass(5 * MINUTE_MS);
    assert_eq!(world.december(), [(Billed::Usage, 8, 8 * 3_670_000 / 60)]);
}

#[test]
fn a_lease_does_not_begin_early_in_a_dearer_hour() {
    let mut world = World::selling(TWO_BLOCKS);
    let night = Price { hours: Some((1, 6)), ..price(&world, LeaseKind::OnDemand, 1_000_000) };
    world.trade(Trade::SetPrice(night)).unwrap();
    world.pass(DECEMBER_MS + HOUR_MS - MINUTE_MS - world.now_ms);
    let id = world.buy(&ask(LeaseKind::OnDemand, 1, 60));
    world.hand(Step::HandOver);
    assert_eq!(world.lease(id).phase, LeasePhase::Preparing);
    world.pass(MINUTE_MS);
    world.pass(2 * HOUR_MS);
    assert_eq!(world.december(), [(Billed::Usage, 480, 8_000_000)]);
}

#[test]
fn why_announces_the_preemption_by_a_lease_with_and_without_roles() {
    for spec in [gang(1, 8, None), crate::roles::job([crate::roles::role("train", 1, 8)])] {
        let mut world = World::selling("block a: a1 x8");
        let begin = Begin::At(world.now_ms + HOUR_MS);
        world.buy(&Inquiry { begin, ..ask(LeaseKind::Reserved, 1, 60) });
        let id = world.submit(spec);
        world.run();
        let summary = crate::told::explain(&world.cluster, id).summary;
        assert!(summary.contains("it will be preempted at"), "{summary}");
    }
}
