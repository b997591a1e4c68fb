//! Tests calendar reservations: which work runs on a reserved node before, during and after its window.

use expect_test::expect;
use proptest::prelude::*;
use rowen_state::{
    command::Command,
    model::{GpuMask, GuaranteedShape, JobId},
    scheduler::{
        jobs::{JobSpec, JobState},
        nodes::{Duty, Owner},
        queues::{Phase, QueueSpec, Reservation, ReservationSpec},
    },
};
use rowen_topology::Level;

use crate::told::{explain, reason, words};
use crate::{
    queues::{job, queue},
    world::{World, filler},
};

pub(crate) const FABRIC: &str = "pod p\nblock a: a[1-2] x2\nblock b: b[1-2] x2\n";
const MINUTE_MS: u64 = 60_000;

/// Reserves one block for the lab, that many minutes from now and for as many minutes.
pub(crate) fn block_in(world: &World, minutes: u64) -> ReservationSpec {
    ReservationSpec {
        name: "launch".into(),
        queue: Some("lab".into()),
        shape: Some(GuaranteedShape { count: 1, level: Level::Block, nodes: None }),
        nodes: Vec::new(),
        start_ms: Some(world.now_ms + minutes * MINUTE_MS),
        duration_ms: minutes * MINUTE_MS,
        every_ms: None,
        keep_empty_ms: 0,
        evicts: false,
    }
}

fn world() -> World {
    let mut world = World::new(FABRIC);
    for name in ["lab", "batch"] {
        world.apply(Command::SetQueue(queue(name, 0, None)));
    }
    world
}

fn limited(queue: &str, workers: u32, minutes: u64) -> JobSpec {
    JobSpec {
        time_limit_ms: Some(minutes * MINUTE_MS),
        notice_ms: 1_000,
        ..job(queue, workers, 2, 0)
    }
}

#[test]
fn a_gang_takes_no_nvlink_domain_for_itself_of_which_a_broken_node_is_reserved() {
    for is_down in [true, false] {
        let mut world = World::new("block a: a[1-2] x2\nnvlink pair: a[1-2]\n");
        for name in ["lab", "batch"] {
            world.apply(Command::SetQueue(queue(name, 0, None)));
        }
        let nodes = vec![world.node("a2")];
        world.apply(Command::Reserve(ReservationSpec {
            shape: None,
            nodes,
            ..block_in(&world, 1)
        }));
        let (node, came) = world.came("a2");
        if is_down {
            world.apply(Command::NodeSilent { node, came });
            world.apply(Command::NodeLost { node, came });
        } else {
            world.node_up(node, GpuMask::NONE);
        }
        let mut alone = job("batch", 1, 2, 0);
        alone.shape.nodes.exclusive = Some(Level::Nvlink);
        let alone = world.submit(alone);
        pass(&mut world, 70);
        assert_eq!(world.job(alone).state, JobState::Queued);
        pass(&mut world, 60);
        assert_eq!(world.job(alone).state, JobState::Running);
    }
}

/// Every second there is a tick, tasks that must end do so, and plans are carried out.
fn pass(world: &mut World, seconds: u64) {
    for _ in 0..seconds {
        world.now_ms += 1_000;
        world.apply(Command::Tick);
        world.settle();
        world.agents();
        world.settle();
    }
}

fn reservation<'w>(world: &'w World, name: &str) -> &'w Reservation {
    world.cluster.reservation_named(name).unwrap()
}

fn state(world: &World, job: JobId) -> JobState {
    world.cluster.jobs().get(job).unwrap().state
}

/// With a time limit it would fit before the window opens, but its queue may never have so many GPUs.
#[test]
fn a_job_beyond_the_limit_of_its_queue_is_promised_no_time() {
    let mut world = World::new(FABRIC);
    world.apply(Command::SetQueue(queue("lab", 0, Some(4))));
    world.apply(Command::Reserve(block_in(&world, 100)));
    let wide = world.submit(job("lab", 3, 2, 0));
    world.settle();
    let why = explain(&world.cluster, wide);
    assert_eq!((why.cheapest_change.as_str(), why.start_estimate_ms), ("1 fewer worker", None));
}

#[test]
fn a_window_opens_on_the_second_and_its_gang_starts_at_once() {
    let mut world = world();
    world.deploy(filler("chat", 1, 8));
    world.apply(Command::Reserve(block_in(&world, 10)));
    let long = world.submit(job("batch", 3, 2, 0));
    let short = world.submit(limited("batch", 1, 5));
    pass(&mut world, 1);
    expect!["needs 3 × 2 GPUs inside one site; only 2 of 6 GPUs available in site lab, the best match (2 used by jobs, 4 reserved on the calendar); starts by 1970-01-01 00:36:45 UTC at the latest"]
        .assert_eq(&reason(&world.cluster, long));
    assert_eq!(state(&world, short), JobState::Running);
    world.apply(Command::CancelJob(long));
    world.submit(job("batch", 2, 2, 0)); // without a limit, beside the window
    let launch = world.submit(job("lab", 2, 2, 0));
    let later = world.submit(job("lab", 4, 2, 0)); // more than is reserved
    pass(&mut world, 579);
    expect![[r#"
        a1  cc
        a2  cc
        b1  44
        b2  44
    "#]]
    .assert_eq(&world.picture());
    pass(&mut world, 19);
    assert_eq!(reservation(&world, "launch").phase, Phase::Planned);
    expect![[r#"
        a1  ..
        a2  ..
        b1  44
        b2  44
    "#]]
    .assert_eq(&world.picture());
    expect![""].assert_eq(&reason(&world.cluster, launch));
    expect!["needs 4 × 2 GPUs inside one site; no GPUs available in site lab, the best match (4 used by jobs, 4 reserved on the calendar); GPUs are reserved for it as they become free"].assert_eq(&reason(&world.cluster, later));
    pass(&mut world, 1);
    let launched = reservation(&world, "launch");
    assert_eq!((launched.phase, launched.windows, launched.breaches), (Phase::Open, 1, 0));
    assert_eq!(state(&world, launch), JobState::Running);
    pass(&mut world, 600);
    assert_eq!(reservation(&world, "launch").phase, Phase::Over);
    assert_eq!(state(&world, launch), JobState::Running, "nobody else has been promised its nodes");
}

#[test]
fn maintenance_empties_a_node_and_gives_it_back() {
    let mut world = world();
    let gang = world.submit(JobSpec { notice_ms: 10_000, ..job("batch", 4, 2, 0) });
    pass(&mut world, 1);
    let fans = ReservationSpec {
        name: "fans".into(),
        queue: None,
        shape: None,
        nodes: vec![world.node("a2")],
        start_ms: None,
        ..block_in(&world, 2)
    };
    world.apply(Command::Reserve(fans));
    pass(&mut world, 14);
    let node = world.cluster.node_named("a2").unwrap();
    assert_eq!(
        (words(&world.cluster).out_of_service(node), node.owners().len()),
        ("reservation fans".into(), 0)
    );
    assert_eq!((state(&world, gang), reservation(&world, "fans").breaches), (JobState::Queued, 0));
    pass(&mut world, 120);
    assert_eq!(state(&world, gang), JobState::Running);
}

/// The lab's window was reserved first, and opens in the second in which the maintenance ends.
#[test]
fn a_window_may_follow_maintenance_at_once() {
    let mut world = world();
    world.apply(Command::Reserve(ReservationSpec { evicts: true, ..block_in(&world, 2) }));
    let nodes: Vec<_> = reservation(&world, "launch").nodes().collect();
    let fans = ReservationSpec {
        name: "fans".into(),
        queue: None,
        shape: None,
        nodes,
        ..block_in(&world, 1)
    };
    world.apply(Command::Reserve(fans));
    pass(&mut world, 119);
    assert_eq!(reservation(&world, "fans").phase, Phase::Open);
    pass(&mut world, 1);
    assert_eq!(reservation(&world, "fans").phase, Phase::Over);
    let launched = reservation(&world, "launch");
    assert_eq!((launched.phase, &launched.missing), (Phase::Open, &None));
}

/// No tick happens from before the first maintenance window until after the start of the second.
#[test]
fn a_window_that_passes_during_an_outage_does_not_end_the_next_one() {
    let mut world = world();
    let node = world.node("a1");
    for (name, minutes) in [("fans", 1), ("cables", 3)] {
        let (name, nodes, block) = (name.into(), vec![node], block_in(&world, minutes));
        let spec = ReservationSpec { name, queue: None, shape: None, nodes, ..block };
        world.apply(Command::Reserve(spec));
    }
    world.now_ms += 4 * MINUTE_MS;
    pass(&mut world, 2);
    let missed = reservation(&world, "fans");
    assert_eq!((missed.phase, missed.windows, missed.breaches), (Phase::Over, 1, 1));
    assert_eq!(reservation(&world, "cables").phase, Phase::Open);
    assert_eq!(world.cluster.nodes().get(node).unwrap().duty, Duty::Cordoned);
}

#[test]
fn what_cannot_be_promised_is_refused() {
    let mut world = world();
    for _ in 0..2 {
        world.submit(job("batch", 1, 2, 0));
    }
    pass(&mut world, 1);
    world.apply(Command::Reserve(block_in(&world, 10)));
    let mut refused = |spec| world.try_apply(Command::Reserve(spec)).unwrap_err();
    let again = ReservationSpec { name: "again".into(), ..block_in(&World::new(FABRIC), 20) };
    let said = [
        refused(ReservationSpec { start_ms: Some(1), ..again.clone() }),
        refused(again.clone()),
        refused(ReservationSpec { queue: Some("none".into()), ..again.clone() }),
        refused(ReservationSpec { name: "launch".into(), ..again }),
    ];
    expect![[r#"
        field: start: is too soon; start at least 3 s from now, so that running work gets its grace period
        field: shape: cannot reserve 1xblock at that time: only 0 available, with 0 of 4 nodes free; a1 is used by job 1, which has no time limit; request fewer nodes or another time, or allow the reservation to evict jobs
        field: queue: does not exist; create it with `rowen queue set none`
        reservation_exists: reservation launch already exists; cancel it first"#]].assert_eq(&said.join("\n"));
}

/// An owner on the reserved nodes that is not of the lab.
fn stranger(world: &World, one: &Reservation) -> Option<Owner> {
    let nodes = one.nodes().map(|node| world.cluster.nodes().get(node).unwrap());
    let owners = nodes.flat_map(|node| node.owners());
    let mut owners = owners.map(|id| world.cluster.allocations().get(id).unwrap().owner);
    owners.find(|owner| match owner {
        Owner::Gang { job, .. } => {
            Some(&world.cluster.jobs().get(*job).unwrap().spec.queue) != one.spec.queue.as_ref()
        }
        Owner::Instance { .. } => true,
    })
}

proptest! {
    #![proptest_config(crate::sample::sample(48))]

    /// Every window opens on the second, and empty of all but the lab's own. This holds whatever runs when the nodes
    /// are promised and whatever comes until then, if all tasks that are told to end do so within their notice.
    #[test]
    fn no_window_is_missed(
        events in prop::collection::vec((0u8..100, 1u32..=2, 0u64..12), 4..30),
        reserved in prop::collection::vec((0u8..4, 1u32..=2, 1u64..8), 1..4),
    ) {
        let mut world = world();
        let mut reserved = reserved.into_iter();
        for (what, count, minutes) in events {
            match what {
                0..=39 => drop(world.submit(limited(["lab", "batch"][what as usize % 2], count, minutes))),
                40..=59 => drop(world.deploy(filler(["chat", "code"][what as usize % 2], count, 6))),
                _ => {}
            }
            if what % 4 == 0 && let Some((kind, count, minutes)) = reserved.next() {
                let every_ms = (kind == 1).then_some(3 * minutes * MINUTE_MS);
                let level = if kind == 2 { Level::Block } else { Level::Node };
                let _refused_is_fine = world.try_apply(Command::Reserve(ReservationSpec {
                    name: format!("r{count}{minutes}"),
                    queue: (kind != 3).then(|| "lab".into()),
                    shape: Some(GuaranteedShape { count, level, nodes: None }),
                    every_ms,
                    keep_empty_ms: MINUTE_MS,
                    evicts: kind != 0,
                    ..block_in(&world, minutes)
                }));
            }
            for _ in 0..20 {
                let before: Vec<Reservation> = world.cluster.reservations().values().cloned().collect();
                pass(&mut world, 1);
                for old in before.iter().filter(|old| old.phase == Phase::Planned) {
                    let new = world.cluster.reservations().get(old.id).unwrap();
                    prop_assert_eq!(new.is_open(), new.start_ms <= world.now_ms);
                    prop_assert_eq!((new.breaches, &new.missing), (0, &None));
                    if new.is_open() {
                        prop_assert_eq!(stranger(&world, new), None, "{}", world.picture());
                    }
                }
            }
        }
    }
}

/// The operator ends the maintenance of the node early. The window for it is still open.
#[test]
fn a_queue_goes_elsewhere_while_a_node_of_its_own_is_in_maintenance() {
    let mut world = World::new(FABRIC);
    let block = GuaranteedShape { count: 1, level: Level::Block, nodes: None };
    for name in ["lab", "prod"] {
        world.apply(Command::SetQueue(QueueSpec { shapes: vec![block], ..queue(name, 0, None) }));
    }
    let (queue, nodes) = (None, vec![world.node("a1")]);
    let disks = ReservationSpec { queue, shape: None, nodes, ..block_in(&world, 1) };
    world.apply(Command::Reserve(ReservationSpec { duration_ms: 120 * MINUTE_MS, ..disks }));
    pass(&mut world, 61);
    world.apply(Command::UndrainNode(world.node("a1")));
    let whole = world.submit(job("lab", 2, 2, 0));
    pass(&mut world, 1);
    assert_eq!(state(&world, whole), JobState::Running, "{}", world.picture());
}
