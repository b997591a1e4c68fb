//! Tests what depends on the site: restarts, the instances of a site that is cut off, autoscaling and prices.

use rowen_placement::{Inquiry, offers, quote};
use rowen_state::{
    Cluster,
    command::Command,
    commerce::{
        hosting::{Autoscaler, Demand, Hosting},
        market::{Price, Trade},
    },
    model::{GpuMask, GuaranteedShape, JobChange, JobId, LeaseKind, ReplicaId, Settings, Step},
    scheduler::{
        accounting::HOUR_MS,
        fillers::MoveCause,
        jobs::{FillerSpec, JobState},
        nodes::{NodeChange, TaskPhase, Vouching},
        restored::RestoreCommand,
        sites::{SiteCounts, SiteRules},
        timing::Timing,
    },
};
use rowen_topology::drawing;

use crate::{
    autoscaling::served,
    leases::{ask, price},
    world::{World, filler, gang},
};

pub(crate) const SITES: &str = "site east\npod e\nblock e: e1 x4\nsite west\npod w\nblock w: w1 x4";

fn local() -> World {
    let mut world = World::selling(SITES);
    world.apply(Command::Sites(SiteRules::LOCAL));
    world
}

fn lose_east(world: &mut World) -> String {
    let (node, came) = world.came("e1");
    world.apply(Command::NodeLost { node, came });
    world.rest()
}

/// Reports requests for a minute: how many, through which site, and the sites of their key.
pub(crate) fn serve(
    world: &mut World,
    autoscaler: &mut Autoscaler,
    all: &[(u32, &str, &str)],
) -> String {
    let demand = all.iter().map(|(active, site, only_in)| Demand {
        model: "m".into(),
        active: *active,
        site: (*site).into(),
        only_in: only_in.split_whitespace().map(String::from).collect(),
        ..Demand::default()
    });
    for _ in 0..30 {
        autoscaler.report("gateway", demand.clone().collect(), world.now_ms);
        world.apply(Hosting::Scale(autoscaler.decide(&world.cluster, world.now_ms)).into());
        world.pass(2_000);
        world.agents();
    }
    world.line().replace('.', "")
}

#[test]
fn only_a_new_cluster_has_the_settings() {
    let mut new = World::of(Cluster::new(1), 1, SITES);
    let mut old = World::of(Cluster::at_version(5), 1, SITES);
    let id = ReplicaId(1);
    old.apply(Command::AdmitReplica { id: Some(id), addr: "host:1".into() });
    for world in [&mut new, &mut old] {
        world.apply(Command::RaiseVersion { to: 6, asked: vec![id] });
        world.submit(gang(1, 4, None));
        world.rest();
    }
    assert_eq!([lose_east(&mut new), lose_east(&mut old)], ["xxxx ....", "xxxx 1111"]);
    assert_eq!([&new, &old].map(|world| SiteRules::survive_cuts(&world.cluster)), [true, false]);
}

#[test]
fn a_job_leaves_its_site_only_if_it_may() {
    let any_site = JobChange::Set(Settings { any_site: Some(true).into(), ..Settings::default() });
    for command in [
        Command::ChangeJob { job: JobId(1), index: None, change: any_site },
        Command::Sites(SiteRules { local_restarts: Some(false), ..SiteRules::default() }),
        Command::SetFabric(drawing::parse("site west\npod w\nblock w: w1 x4").unwrap()),
    ] {
        let (mut world, mut movable) = (local(), gang(1, 1, None));
        *movable.control.any_site = true;
        let [job, _] = [gang(1, 3, None), movable].map(|spec| world.submit(spec));
        assert_eq!(world.rest(), "1112 ....");
        assert_eq!(lose_east(&mut world), "xxxx 2...");
        assert!(world.said(job).contains("it ran in site east"), "{}", world.said(job));
        world.apply(command);
        assert!(world.rest().ends_with("2111"));
    }
}

#[test]
fn instances_that_are_cut_off_get_successors_but_do_not_stop() {
    let mut world = local();
    world.deploy(filler("web", 1, 2));
    assert_eq!(world.rest(), "ww.. ....");
    let (node, came) = world.came("e1");
    world.apply(Command::Vouching(Vouching::Unreachable { node, came }));
    world.rest();
    world.pass(HOUR_MS);
    assert_eq!(world.rest(), "wwxx ww..");
    assert!(SiteRules::unreachable(&world.cluster).eq(["east"]));
    world.node_up(node, GpuMask::first(4));
    assert_eq!(world.rest(), "ww.. ....");
}

#[test]
fn instances_follow_the_demand() {
    let (mut world, mut autoscaler) = (local(), Autoscaler::default());
    world.deploy(served("a", "m", 1, 3));
    let mut check =
        |all, expect| assert_eq!(serve(&mut world, &mut autoscaler, all), expect, "{all:?}");
    check(&[], "a ");
    check(&[(1, "west", "")], " a");
    check(&[(1, "west", ""), (1, "east", "")], "a a");
    check(&[(50, "east", "")], "aaa ");
    check(&[(50, "east", ""), (1, "east", "west")], "aa a");
    check(&[(5, "", "west")], " aa");
    check(&[(1, "east", "east west")], "a ");
}

#[test]
fn demand_spills_over_only_if_its_key_allows_that() {
    let (mut world, mut autoscaler) = (local(), Autoscaler::default());
    world.submit(gang(1, 4, None));
    world.deploy(served("a", "m", 0, 3));
    let mut check =
        |all, expect| assert_eq!(serve(&mut world, &mut autoscaler, all), expect, "{all:?}");
    check(&[], "1111 ");
    check(&[(8, "east", "east")], "1111 ");
    check(&[(8, "east", "")], "1111 aa");
    check(&[(9, "east", "east west")], "1111 aaa");
}

#[test]
fn a_site_can_have_its_own_price() {
    let mut world = local();
    let own = |world: &World, micros| Price {
        site: String::from("west").into(),
        ..price(world, LeaseKind::OnDemand, micros)
    };
    let inquiry = |site: Option<&str>| Inquiry {
        site: site.map(String::from),
        ..ask(LeaseKind::OnDemand, 1, 60)
    };
    let rate =
        |world: &World, site| quote(&world.cluster, &inquiry(site)).quote.unwrap().highest_micros;
    for (micros, expect) in
        [(5_000_000, [3_670_000, 5_000_000]), (0, [3_670_000; 2]), (2_000_000, [2_000_000; 2])]
    {
        world.trade(Trade::SetPrice(own(&world, micros))).unwrap();
        assert_eq!([rate(&world, None), rate(&world, Some("west"))], expect);
        let shape = GuaranteedShape { count: 2, level: rowen_topology::Level::Block, nodes: None };
        let spans =
            |kind| quote(&world.cluster, &Inquiry { shape, ..ask(kind, 2, 60) }).quote.is_ok();
        assert_eq!([LeaseKind::OnDemand, LeaseKind::Spot].map(spans), [micros == 0, true]);
    }
    let offered =
        offers(&world.cluster).0.into_iter().filter(|offer| offer.kind == LeaseKind::OnDemand);
    assert!(
        offered
            .map(|offer| (offer.node.site, offer.price_micros.0))
            .eq([("east", 3_670_000), ("west", 2_000_000)])
    );
    let lease = world.buy(&inquiry(None));
    world.trade(Trade::Extend { lease, more_ms: HOUR_MS, max_micros: None }).unwrap();
    assert_eq!((world.lease(lease).amount_micros, rate(&world, None)), (16_000_000, 3_670_000));
}

#[test]
fn a_lease_keeps_its_node_while_its_site_reconnects() {
    for is_forgotten in [false, true] {
        let mut world = World::selling(
            "site east\npod e\nblock e: e[1-2] x4\nsite west\npod w\nblock w: w1 x4",
        );
        world.apply(Command::Sites(SiteRules::LOCAL));
        let lease =
            world.buy(&Inquiry { site: Some("east".into()), ..ask(LeaseKind::OnDemand, 1, 600) });
        world.hand(Step::HandOver);
        world.pass(HOUR_MS);
        for (node, came) in ["e1", "e2"].map(|name| world.came(name)) {
            world.apply(Command::Vouching(Vouching::Unreachable { node, came }));
            is_forgotten.then(|| world.apply(Command::ForgetNode(node)));
        }
        world.pass(HOUR_MS);
        world.node_up(world.node("e2"), GpuMask::first(4));
        for (ms, expect) in [(10_000, "e1"), (HOUR_MS, "e2")] {
            world.pass(ms);
            assert_eq!(world.lease(lease).nodes, [world.node(expect)]);
        }
    }
}

#[test]
fn a_late_node_keeps_its_work_but_receives_none_and_is_not_for_sale() {
    let mut world = local();
    world.submit(gang(1, 1, None));
    assert_eq!(world.rest(), "1... ....");
    let inquiry = Inquiry { site: Some("west".into()), ..ask(LeaseKind::OnDemand, 1, 600) };
    let order = world.order("acme", &inquiry).unwrap();
    let mark = |world: &mut World, is_late| {
        let nodes = ["e1", "w1"].map(|name| world.came(name));
        world.apply(Command::Nodes(
            nodes.map(|(id, came)| NodeChange::Late(id, came, is_late)).into(),
        ));
    };
    mark(&mut world, true);
    assert!(quote(&world.cluster, &inquiry).quote.is_err());
    assert!(world.buy_order(order.clone()).is_err());
    let waiting = world.submit(gang(1, 1, None));
    world.rest();
    assert_eq!(
        [JobId(1), waiting].map(|id| world.job(id).state),
        [JobState::Running, JobState::Queued]
    );
    mark(&mut world, false);
    assert_eq!(world.rest(), "12.. ....");
    world.buy_order(order).unwrap();
}

#[test]
fn a_late_node_keeps_a_pending_placement_whose_victims_are_stopping() {
    let mut world = local();
    world.deploy(filler("web", 4, 2));
    world.rest();
    let job = world.submit(gang(1, 4, None));
    world.cycle();
    let hold = world.job(job).hold.clone().unwrap();
    let node = world.cluster.nodes().get(hold.places[0].node).unwrap();
    let (id, came) = (node.id, node.came);
    for is_late in [true, false] {
        world.apply(Command::Nodes(vec![NodeChange::Late(id, came, is_late)]));
        world.cycle();
        assert_eq!(world.job(job).hold.as_ref(), Some(&hold));
    }
}

#[test]
fn after_a_restore_only_a_job_that_was_bound_to_a_site_starts_with_that_site() {
    let (mut world, mut movable) = (local(), gang(1, 1, None));
    *movable.control.any_site = true;
    let [bound, rebound] = [gang(1, 1, None), movable].map(|spec| world.submit(spec));
    assert_eq!(world.rest(), "12.. ....");
    let new = world.submit(gang(1, 1, None));
    let timing =
        Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
    world.cluster = world.cluster.reincarnate("a:1", 1, timing, HOUR_MS).0;
    let change = JobChange::Set(Settings { any_site: Some(false).into(), ..Settings::default() });
    world.apply(Command::ChangeJob { job: rebound, index: None, change });
    assert_eq!(world.job(rebound).spec.site(), Some("east"));
    let cases = [
        (true, "west", [true; 3]),
        (false, "east", [true; 3]),
        (true, "east", [false, true, true]),
    ];
    for (is_by_site, site, expect) in cases {
        world.apply(Command::Restore(RestoreCommand::Confirm { is_by_site }));
        world.apply(Command::Restore(RestoreCommand::Release(vec![site.into()])));
        assert_eq!([bound, rebound, new].map(|job| world.cluster.is_unsure_of(job)), expect);
    }
}

#[test]
fn an_update_leaves_no_site_without_a_ready_instance() {
    for first in ["east", "west"] {
        let (mut world, mut autoscaler) = (local(), Autoscaler::default());
        world.deploy(served("a", "m", 0, 3));
        serve(&mut world, &mut autoscaler, &[(1, first, first)]);
        assert_eq!(
            serve(&mut world, &mut autoscaler, &[(1, "east", "east"), (1, "west", "west")]),
            "a a"
        );
        world.deploy(FillerSpec { command: vec!["new".into()], ..served("a", "m", 0, 3) });
        for _ in 0..20 {
            world.pass(30_000);
            let (view, own) = (&world.cluster, world.cluster.filler_named("a").unwrap());
            let ready = SiteCounts::of(
                view,
                view.instances_of(own).filter(|one| one.stays() && own.is_ready(one)),
            );
            assert!(
                ["east", "west"].iter().all(|site| ready.within(&[site.to_string()]) > 0),
                "{}",
                world.line()
            );
            world.agents();
        }
        assert!(world.cluster.filler_named("a").unwrap().is_steady());
    }
}

/// An instance in the east waits for its successor in the west.
fn relocating() -> World {
    let (mut world, mut autoscaler) = (local(), Autoscaler::default());
    world.deploy(served("web", "m", 1, 1));
    serve(&mut world, &mut autoscaler, &[]);
    let demand = Demand { model: "m".into(), active: 1, site: "west".into(), ..Demand::default() };
    autoscaler.report("gateway", vec![demand], world.now_ms);
    world.apply(Hosting::Scale(autoscaler.decide(&world.cluster, world.now_ms)).into());
    world.pass(0);
    assert_eq!(world.line(), "w... w...");
    world
}

#[test]
fn an_instance_stays_if_its_successor_fails_in_the_other_site() {
    for is_cordoned in [false, true] {
        let mut world = relocating();
        if is_cordoned {
            world.apply(Command::CordonNode { node: world.node("e1"), reason: String::new() });
        }
        crate::rollouts::say(&mut world, &[2], TaskPhase::Exited { code: 1 }, None);
        world.pass(0);
        assert_eq!(world.line().replace('x', "."), "w... ....");
        assert!(world.cluster.allocations().values().all(|one| one.stays()));
    }
}

#[test]
fn a_drain_replaces_a_relocation_as_the_cause_of_a_move() {
    let mut world = relocating();
    let cause = |world: &World| {
        world.cluster.allocations().values().find_map(|one| one.move_cause(&world.cluster))
    };
    assert_eq!(cause(&world), Some(MoveCause::Relocation));
    world.apply(Command::DrainNode { node: world.node("e1"), reason: String::new() });
    crate::rollouts::say(&mut world, &[2], TaskPhase::Exited { code: 1 }, None);
    assert_eq!(cause(&world), Some(MoveCause::NodeDrained), "a drain is never canceled");
}

#[test]
fn a_start_that_hangs_is_tried_in_another_site_that_the_requests_allow() {
    for (only_in, expect) in [("", "a a"), ("east west", "a a"), ("west", " a")] {
        let (mut world, mut autoscaler) = (local(), Autoscaler::default());
        world.deploy(served("a", "m", 1, 3));
        let only_in = only_in.split_whitespace().map(String::from).collect();
        let demand = Demand {
            model: "m".into(),
            active: 1,
            site: "west".into(),
            only_in,
            ..Demand::default()
        };
        let lines = [10, 15].map(|ticks| {
            for _ in 0..ticks {
                autoscaler.report("gateway", vec![demand.clone()], world.now_ms);
                world.apply(Hosting::Scale(autoscaler.decide(&world.cluster, world.now_ms)).into());
                crate::rollouts::after(&mut world, 10_000);
            }
            world.line().replace('.', "")
        });
        assert_eq!(lines, [" a", expect]);
    }
}
