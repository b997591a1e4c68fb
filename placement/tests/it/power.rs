//! Tests power limits: what starts under them, what is shed and when, and how work returns.

use rowen_placement::{inventory, offers};
use rowen_state::{
    command::Command,
    commerce::{
        hosting::{Autoscaler, Hosting, KeyChange},
        market::{LeasePhase, MarketRules, Order, Throughput, Trade},
    },
    model::{LeaseKind, Step, reasons::NoSale},
    scheduler::{
        accounting::HOUR_MS,
        fillers::InstanceGang,
        jobs::{FillerSpec, JobSpec, JobState},
        power::{LimitChange, PowerCommand, PowerRating},
        queues::{QueueSpec, Quota},
    },
};
use rowen_topology::Level;

use crate::{
    autoscaling::served,
    leases::{MINUTE_MS, ask},
    rollouts::web,
    sites::{SITES, serve},
    world::{World, filler, gang},
};

const FEEDS: &str = "block a: a[1-2] x4\nblock b: b[1-2] x4\npower a: a[1-2]\npower b: b[1-2]";
const MIXED: &str = "block a: a1 x4\nblock b: b1 x4 B200";

/// A busy H100 draws 100 W and a busy B200 300 W. Nothing else draws power.
pub(crate) fn rated(fabric: &str) -> World {
    let mut world = World::selling(fabric);
    for (model, busy_gpu_watts) in [("H100", 100), ("B200", 300)] {
        let rating = PowerRating { busy_gpu_watts, ..PowerRating::default() };
        world.try_apply(Command::Power(PowerCommand::Declare(model.into(), rating))).ok();
    }
    world
        .trade(Trade::SetRules(MarketRules {
            queue: Some("default".into()),
            ..MarketRules::default()
        }))
        .unwrap();
    world
}

pub(crate) fn change(domain: &str, watts: Option<u64>) -> LimitChange {
    LimitChange {
        domain: domain.parse().unwrap(),
        name: None,
        watts,
        start_ms: 0,
        end_ms: None,
        ramp_ms: None,
        replaces: false,
    }
}

fn hourly(gpus: u32) -> JobSpec {
    JobSpec { tenant: "acme".into(), ..gang(1, gpus, None) }
}

fn on(model: &str, dollars: u64, mut spec: FillerSpec) -> FillerSpec {
    spec.resources.gpu_model = Some(model.into());
    FillerSpec { value_micros: dollars * 1_000_000, ..spec }
}

fn reserve_one_instance(world: &mut World) {
    let [tenant, model, filler] = ["acme", "m", "paid"].map(String::from);
    let reserved = Throughput {
        tenant,
        model,
        filler,
        instances: 1,
        tokens_per_minute: 1,
        ..Default::default()
    };
    world.apply(Hosting::Reserve(reserved).into());
}

impl World {
    pub(crate) fn limit(&mut self, change: LimitChange) {
        self.apply(Command::Power(PowerCommand::Limit(change)));
        self.pass(0);
    }

    /// Lets tasks start and stop until nothing changes, and returns the picture on one line.
    pub(crate) fn rest(&mut self) -> String {
        for _ in 0..40 {
            let before = self.cluster.allocations().values().cloned().collect::<Vec<_>>();
            self.agents();
            self.pass(2_000);
            if self.cluster.allocations().values().eq(&before) {
                return self.line();
            }
        }
        panic!("the cluster keeps changing: {}", self.line());
    }

    pub(crate) fn line(&self) -> String {
        self.picture().lines().map(|line| &line[4..]).collect::<Vec<_>>().join(" ")
    }

    fn count(&self, cell: char) -> usize {
        self.line().matches(cell).count()
    }
}

#[test]
fn training_starts_above_a_limit_and_fillers_make_room() {
    let mut world = rated(FEEDS);
    world.limit(change("site=lab", Some(650)));
    world.limit(change("power=a", Some(200)));
    world.deploy(filler("web", 1, 16));
    assert_eq!(world.rest(), "ww.. .... wwww ....");
    let job = world.submit(gang(2, 4, None));
    world.pass(0);
    assert_eq!(
        (world.job(job).state, world.line().as_str()),
        (JobState::Starting, "WW.. 1111 WWWW 1111")
    );
    world.rest();
    world.finish(job, 0);
    assert_eq!(world.rest(), "ww.. .... wwww ....");
}

#[test]
fn work_is_shed_in_the_order_of_preemption() {
    let mut world = rated(FEEDS);
    let [spot, firm] =
        [LeaseKind::Spot, LeaseKind::OnDemand].map(|kind| world.buy(&ask(kind, 1, 600)));
    world.hand(Step::HandOver);
    world.pass(HOUR_MS);
    let job = world.submit(hourly(2));
    world.deploy(served("paid", "m", 3, 3));
    world.deploy(filler("web", 1, 3));
    reserve_one_instance(&mut world);
    world.rest();
    let mut left = |watts| {
        world.limit(change("site=lab", Some(watts)));
        world.rest();
        let is_open = |id| world.lease(id).phase == LeasePhase::Open;
        (
            world.count('w'),
            is_open(spot),
            world.count('p'),
            world.job(job).state.has_gpus(),
            is_open(firm),
        )
    };
    assert_eq!(left(1_300), (0, true, 3, true, true));
    assert_eq!(left(900), (0, false, 3, true, true));
    assert_eq!(left(700), (0, false, 1, true, true));
    assert_eq!(left(0), (0, false, 1, false, true));
    assert_eq!(world.code(job), "power_limit");

    // Reserved throughput is updated without a gap, although no watts are left.
    world.deploy(FillerSpec { command: vec!["new".into()], ..served("paid", "m", 3, 3) });
    for _ in 0..10 {
        world.pass(MINUTE_MS);
        let paid = world.cluster.filler_named("paid").unwrap();
        assert!(world.cluster.instances_of(paid).any(|one| one.stays() && paid.is_ready(one)));
        world.agents();
    }
    assert!(
        world.cluster.filler_named("paid").unwrap().is_steady() && world.count('p') == 1,
        "{}",
        world.line()
    );
}

#[test]
fn fillers_are_shed_by_value_per_watt() {
    let mut world = rated(MIXED);
    world.deploy(on("H100", 1, filler("small", 1, 4)));
    world.deploy(on("B200", 2, filler("big", 1, 4)));
    world.rest();
    world.limit(change("site=lab", Some(700)));
    assert_eq!(world.rest(), "ssss b...");
}

#[test]
fn higher_ranks_take_watts_from_other_nodes() {
    let mut world = rated(MIXED);
    world.limit(change("site=lab", Some(400)));
    world.deploy(on("H100", 1, filler("small", 1, 4)));
    world.rest();
    world.deploy(on("B200", 9, filler("huge", 4, 1)));
    assert_eq!(world.rest(), "ssss ....", "nothing is shed in vain");
    world.deploy(on("B200", 9, filler("big", 1, 4)));
    assert_eq!(world.rest(), "s... b...");
    let mut job = hourly(4);
    job.resources.gpu_model = Some("H100".into());
    world.submit(job);
    assert_eq!(world.rest(), "1111 ....");
}

#[test]
fn an_hourly_job_goes_where_the_watts_are() {
    let mut world = rated(FEEDS);
    world.limit(change("power=a", Some(0)));
    world.limit(change("power=b", Some(400)));
    world.deploy(filler("web", 1, 16));
    world.rest();
    let [_, second] = [(); 2].map(|()| world.submit(hourly(3)));
    assert!(world.rest().starts_with(".... .... "));
    assert_eq!((world.count('1'), world.count('w'), world.code(second)), (3, 1, "power_limit"));
}

#[test]
fn an_announced_limit_is_met_at_its_start_and_work_returns_gradually() {
    let mut world = rated(FEEDS);
    world.deploy(FillerSpec { notice_ms: 5 * MINUTE_MS, ..filler("slow", 1, 8) });
    world.deploy(on("H100", 2, filler("fast", 1, 8)));
    world.rest();
    let start_ms = world.now_ms + HOUR_MS;
    let event =
        LimitChange { start_ms, end_ms: Some(start_ms + HOUR_MS), ..change("site=lab", Some(400)) };
    world.limit(event);
    let mut at = |seconds: i64| {
        world.pass(start_ms.saturating_add_signed(seconds * 1_000) - world.now_ms);
        assert!(world.cluster.stopping().all(|one| one.stop.unwrap().deadline_ms <= start_ms));
        world.agents();
        world.pass(0);
        (world.count('s'), world.count('f'))
    };
    assert_eq!([-310, -302, -20, -8, 3_600].map(&mut at), [(8, 8), (0, 8), (0, 8), (0, 4), (0, 4)]);
    assert_eq!([3_700, 3_900, 4_200].map(&mut at), [(0, 6), (2, 8), (8, 8)]);
    assert!(world.cluster.power().is_empty());
}

#[test]
fn an_update_completes_at_the_limit() {
    let shapes: [fn(&mut FillerSpec); 3] = [
        |_| {},
        |spec| (spec.resources.gpus, spec.resources.gpu_milli) = (0, Some(300)),
        |spec| *spec.serving.gang = Some(InstanceGang { workers: 2, required: Level::Site }),
    ];
    for (shape, min) in shapes.into_iter().flat_map(|shape| [(shape, 0), (shape, 20)]) {
        let (mut world, mut counts) = (rated(FEEDS), Vec::new());
        world.limit(change("site=lab", Some(400)));
        for program in ["a", "b"] {
            let mut spec = web(program, min, 20);
            shape(&mut spec);
            let id = world.deploy(spec);
            for _ in 0..60 {
                world.pass(MINUTE_MS);
                world.agents();
                assert!(
                    world.count('w') > 0
                        && world.cluster.power().iter().all(|draw| draw.now_mw <= 400_000)
                );
            }
            assert!(
                world.cluster.fillers().get(id).unwrap().is_steady(),
                "{min}: {}",
                world.line()
            );
            counts.push(world.count('w'));
        }
        assert_eq!(counts[0], counts[1]);
    }
}

#[test]
fn spot_sales_respect_limits_and_firm_sales_do_not() {
    let mut world = rated(FEEDS);
    let (early, start_ms) =
        (world.order("acme", &ask(LeaseKind::Spot, 4, 60)).unwrap(), world.now_ms + 2 * HOUR_MS);
    world.limit(change("power=a", Some(0)));
    world.limit(LimitChange { start_ms, ..change("site=lab", Some(400)) });
    assert!(world.buy_order(early).unwrap_err().contains("power limit"));
    assert!(matches!(
        world.order("acme", &ask(LeaseKind::Spot, 2, 180)),
        Err(NoSale::PowerLimit { .. })
    ));
    assert!(world.order("acme", &ask(LeaseKind::OnDemand, 4, 180)).is_ok());
    let spot = offers(&world.cluster).0.into_iter().filter(|offer| offer.kind == LeaseKind::Spot);
    assert_eq!(spot.map(|offer| offer.gpus).sum::<u32>(), 8);
    let found = &inventory(&world.cluster, &[HOUR_MS, 3 * HOUR_MS], 0)[0].offers;
    assert_eq!([found[0].powered_gpus, found[1].powered_gpus], [Some(8), Some(4)]);

    let order = world.order("acme", &ask(LeaseKind::Spot, 2, 60)).unwrap();
    let lease = world.buy_order(Order { shrinks: true.into(), ..order }).unwrap();
    assert_eq!(world.line(), ".... .... xxxx xxxx");
    assert!(world.trade(Trade::Extend { lease, more_ms: 2 * HOUR_MS, max_micros: None }).is_err());
    world.hand(Step::HandOver);
    world.pass(20 * MINUTE_MS);
    world.limit(change("power=b", Some(400)));
    assert_eq!((world.lease(lease).gpus, world.lease(lease).phase), (4, LeasePhase::Open));
}

#[test]
fn a_change_replaces_only_its_own_name_and_period() {
    let mut world = rated(FEEDS);
    let hour = |hour: u64| crate::leases::DECEMBER_MS + hour * HOUR_MS;
    let during = |from, to, watts| LimitChange {
        start_ms: hour(from),
        end_ms: Some(hour(to)),
        ..change("power=a", watts)
    };
    for _ in 0..2 {
        world.limit(during(1, 5, Some(100)));
        world.limit(change("power=a", Some(500)));
        world.limit(during(2, 3, Some(900)));
        world.limit(during(4, 6, None));
        let draw = world.cluster.power().iter().next().unwrap();
        let watts = [0, 1, 2, 3, 4, 6]
            .map(|at| draw.limit_at(&world.cluster, hour(at)).map_or(0, |one| one.watts));
        assert_eq!((watts, draw.limits(&world.cluster).len()), ([500, 100, 500, 100, 0, 500], 5));
        world.pass(0);
    }
    world.pass(2 * HOUR_MS);
    world.limit(LimitChange { replaces: true, ..during(8, 9, Some(100)) });
    world.limit(during(0, 1, Some(1)));
    let draw = world.cluster.power().iter().next().unwrap();
    assert_eq!([3, 8].map(|at| draw.limit_at(&world.cluster, hour(at)).unwrap().watts), [500, 100]);
    let set = |world: &mut World, change| {
        world.try_apply(Command::Power(PowerCommand::Limit(change))).unwrap_err()
    };
    assert!(set(&mut world, change("power=c", Some(1))).contains("no node is in"));
    assert!(set(&mut world, during(2, 2, Some(1))).contains("not after the start"));
    assert!(set(&mut World::new(FEEDS), change("power=a", Some(1))).contains("not declared"));
}

#[test]
fn reserved_throughput_stays_where_its_keys_work() {
    for most in [1, 3] {
        let (mut world, mut autoscaler) = (rated(SITES), Autoscaler::default());
        world.deploy(served("paid", "m", 1, most));
        reserve_one_instance(&mut world);
        world.limit(change("site=west", Some(0)));
        assert_eq!(serve(&mut world, &mut autoscaler, &[(1, "west", "")]), "p ");
        let [tenant, name, hint] = ["acme", "key", "abcd"].map(String::from);
        let settings = KeyChange { sites: Some(vec!["west".into()]), ..KeyChange::default() };
        world.apply(Hosting::CreateKey { tenant, name, sha256: [1; 32], hint, settings }.into());
        let others = [(1, "east", "east")];
        assert_eq!(
            serve(&mut world, &mut autoscaler, &others),
            if most == 1 { " p" } else { "p p" }
        );
        world.limit(change("site=east", Some(0)));
        assert_eq!(serve(&mut world, &mut autoscaler, &others), " p");
        let reason = format!("{:?}", world.cluster.filler_named("paid").unwrap().reason);
        assert!(
            reason.contains(if most == 1 { "TooFewForSites" } else { "PowerLimit" }),
            "{reason}"
        );
    }
}

#[test]
fn an_instance_gets_a_successor_before_an_announced_limit() {
    for becomes_ready in [true, false] {
        let mut world = rated(SITES);
        world.deploy(FillerSpec { warm_up_ms: 5 * MINUTE_MS, ..filler("web", 1, 1) });
        assert_eq!(world.rest(), "w... ....");
        let start_ms = world.now_ms + HOUR_MS;
        world.limit(LimitChange { start_ms, ..change("site=east", Some(0)) });
        world.pass(55 * MINUTE_MS - 10_000);
        assert_eq!(world.line(), "w... w...");
        if becomes_ready {
            world.agents();
        }
        world.pass(5 * MINUTE_MS + 2_000);
        assert_eq!(world.line(), "W... w...");
    }
}

#[test]
fn an_earlier_limit_does_not_prevent_an_extension() {
    let mut world = rated(FEEDS);
    let (lease, start_ms) = (world.buy(&ask(LeaseKind::Spot, 1, 600)), world.now_ms + HOUR_MS);
    world.limit(LimitChange {
        start_ms,
        end_ms: Some(start_ms + HOUR_MS),
        ..change("site=lab", Some(0))
    });
    assert!(world.trade(Trade::Extend { lease, more_ms: HOUR_MS, max_micros: None }).is_ok());
}

#[test]
fn an_hourly_job_spans_feeds_that_each_have_a_part_of_its_watts() {
    let mut world = rated(FEEDS);
    ["power=a", "power=b"].into_iter().for_each(|feed| world.limit(change(feed, Some(400))));
    let [_, next] =
        [(); 2].map(|()| world.submit(JobSpec { tenant: "acme".into(), ..gang(2, 4, None) }));
    assert_eq!(world.rest(), "1111 .... 1111 ....");
    assert_eq!(world.code(next), "power_limit");
}

#[test]
fn a_long_notice_restricts_no_starts_in_another_domain() {
    let mut world = rated(SITES);
    world.deploy(FillerSpec { notice_ms: HOUR_MS, ..filler("slow", 4, 1) });
    world.rest();
    world.limit(LimitChange {
        start_ms: world.now_ms + 30 * MINUTE_MS,
        ..change("site=west", Some(0))
    });
    world.deploy(filler("fast", 1, 4));
    assert_eq!(world.rest(), "ssss ffff");
}

#[test]
fn a_changing_signal_leaves_few_records() {
    let mut world = rated(FEEDS);
    for step in 0..50 {
        world.limit(change("power=a", Some(100 + step % 2)));
        world.pass(4_000);
    }
    assert_eq!(world.cluster.meta().power.limits.values().flatten().count(), 2);
}

#[test]
fn shed_fillers_count_as_gpus_that_a_queue_can_borrow() {
    let mut world = rated(FEEDS);
    let quota = Quota { guarantee_gpus: 4, ..Default::default() };
    world.apply(Command::SetQueue(QueueSpec {
        quota,
        lend_gpus: Some(0),
        ..QueueSpec::named("owner")
    }));
    world.deploy(filler("web", 4, 4));
    world.rest();
    world.limit(change("site=lab", Some(0)));
    let job = world.submit(gang(3, 4, None));
    world.pass(0);
    assert_eq!(world.job(job).state, JobState::Holding);
}
