//! Tests that GPUs already being released are counted first. If they are sufficient for a gang, nothing else is
//! evicted.

use expect_test::{Expect, expect};
use rowen_state::{
    command::Command,
    model::{GpuMask, GuaranteedShape, JobId},
    scheduler::{
        jobs::{FillerSpec, Group, JobSpec, JobState, NodeFilter, Resources, Shape, Spread},
        queues::QueueSpec,
    },
};
use rowen_topology::Level;

use crate::{
    queues::{job, queue},
    world::{World, filler, gang},
};

fn check(actual: String, expect: Expect) {
    expect.assert_eq(&actual);
}

/// Each node has an instance of one filler.
fn served(text: &str, gpus: u32) -> World {
    let mut world = World::new(text);
    world.deploy(filler("chat", gpus, 64));
    world.settle();
    world.agents();
    world
}

fn evictions(world: &World) -> u64 {
    world.cluster.meta().evictions
}

fn state(world: &World, job: JobId) -> JobState {
    world.cluster.jobs().get(job).unwrap().state
}

/// The first job is cancelled while the instance that leaves for it still has its notice.
#[test]
fn a_job_that_comes_again_takes_what_its_first_one_freed() {
    let mut world = served("pod p\nblock a: a[1-4] x1\n", 1);
    let typo = world.submit(gang(1, 1, None));
    world.settle();
    world.now_ms += 1_000;
    world.apply(Command::CancelJob(typo));
    let again = world.submit(gang(1, 1, None));
    check(
        world.plan(),
        expect![[r#"
            hold 2 on a1:{0}, evicting [1] (node a1: stopping tasks release the GPUs within 4000 ms)
        "#]],
    );
    world.settle();
    assert_eq!((evictions(&world), state(&world, again)), (1, JobState::Holding));
    world.agents();
    assert_eq!(state(&world, again), JobState::Starting);
}

/// A job that is cancelled and submitted again evicts nothing more, whatever it asks for.
#[test]
fn any_kind_of_job_that_comes_again_sends_nobody_else_away() {
    let group = Group { workers: 2, level: Level::Block, preferred: false };
    let spread = Spread { workers: 1, level: Level::Block };
    let alone = NodeFilter { exclusive: Some(Level::Node), ..NodeFilter::default() };
    let pair = NodeFilter { exclusive: Some(Level::Nvlink), ..NodeFilter::default() };
    let share = Resources { gpus: 0, gpu_milli: Some(500), ..Resources::default() };
    let cores = Resources { gpus: 1, cpus: 20, ..Resources::default() };
    let shaped = |workers, shape| JobSpec { shape, ..gang(workers, 1, None) };
    let kinds = [
        gang(3, 2, Some(Level::Block)),
        shaped(4, Shape { groups: vec![group], ..Shape::default() }),
        shaped(2, Shape { spread: vec![spread], ..Shape::default() }),
        shaped(2, Shape { nodes: alone, ..Shape::default() }),
        shaped(2, Shape { nodes: pair, ..Shape::default() }),
        shaped(4, Shape { min_workers: Some(2), ..Shape::default() }),
        JobSpec { time_limit_ms: Some(60_000), ..gang(2, 2, None) },
        JobSpec { resources: share, ..gang(1, 1, None) },
        JobSpec { resources: cores, ..gang(2, 1, None) },
    ];
    for spec in kinds {
        spec.validate().unwrap();
        let mut world =
            served("pod p\nblock a: a[1-4] x2\nblock b: b[1-4] x2\nnvlink l: a[1-2]\n", 1);
        let first = world.submit(spec.clone());
        world.settle();
        let told = evictions(&world);
        assert!(told > 0, "{spec:?}");
        world.now_ms += 1_000;
        world.apply(Command::CancelJob(first));
        let again = world.submit(spec.clone());
        world.settle();
        assert_eq!(evictions(&world), told, "{spec:?}\n{}", world.picture());
        assert_eq!(state(&world, again), JobState::Holding, "{spec:?}\n{}", world.picture());
        world.agents();
        assert_eq!(state(&world, again), JobState::Starting, "{spec:?}");
    }
}

/// A gang holds two nodes and loses one of them. Only that one is replaced.
#[test]
fn a_hold_that_loses_a_node_keeps_what_the_other_gives() {
    let reason = String::from("fan");
    let losses: [fn(&mut World, String); 4] = [
        |world, reason| {
            world.apply(Command::CordonNode { node: world.node("a1"), reason });
        },
        |world, reason| {
            world.apply(Command::DrainNode { node: world.node("a1"), reason });
        },
        |world, _| {
            let (node, came) = world.came("a1");
            world.apply(Command::NodeSilent { node, came });
        },
        |world, _| world.node_up(world.node("a1"), GpuMask::NONE),
    ];
    for (at, lose) in losses.into_iter().enumerate() {
        let mut world = served("pod p\nblock a: a[1-4] x1\n", 1);
        let job = world.submit(gang(2, 1, None));
        world.settle();
        assert_eq!(evictions(&world), 2);
        assert!(world.cluster.node_named("a1").unwrap().gpus[0].held.is_some());
        lose(&mut world, reason.clone());
        assert_eq!(state(&world, job), JobState::Queued, "{at}");
        world.settle();
        assert_eq!((evictions(&world), state(&world, job)), (3, JobState::Holding), "{at}");
    }
}

/// A gang waits for GPUs that come free anyway only if that takes no longer than the notice of the filler that it
/// would evict.
#[test]
fn a_gang_waits_no_longer_than_for_the_filler_that_it_spares() {
    for (drained, told) in [("slow", 1), ("quick", 0)] {
        let mut world = World::new("pod p\nblock a: a[1-2] x1\n");
        for (name, notice_ms) in [("slow", 600_000), ("quick", 10_000)] {
            world.deploy(FillerSpec { notice_ms, ..filler(name, 1, 1) });
            world.settle();
        }
        world.agents();
        let filler = world.cluster.filler_named(drained).unwrap().id;
        world.apply(Command::DrainFiller(filler));
        let job = world.submit(gang(1, 1, None));
        world.settle();
        assert_eq!(evictions(&world), told, "{drained} drains:\n{}", world.picture());
        let hold = world.cluster.jobs().get(job).unwrap().hold.clone().unwrap();
        assert_eq!(hold.deadline_ms - world.now_ms, 10_000);
    }
}

/// What one gang leaves of an evicted instance's GPUs goes to the next gang.
#[test]
fn gangs_of_one_plan_share_what_an_instance_gives() {
    let mut world = served("pod p\nblock a: a[1-4] x4\n", 4);
    let jobs = [1, 2, 1].map(|gpus| world.submit(gang(1, gpus, None)));
    world.cycle();
    assert_eq!(evictions(&world), 1, "{}", world.picture());
    world.agents();
    assert_eq!(jobs.map(|job| state(&world, job)), [JobState::Starting; 3]);
}

/// Two jobs of another queue have borrowed a node, and one of them was cancelled. So only the other is evicted.
#[test]
fn a_guarantee_takes_back_no_more_than_does_not_come_back_anyway() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\n");
    world.apply(Command::SetQueue(queue("prod", 4, None)));
    world.apply(Command::SetQueue(queue("batch", 0, None)));
    let lent = [0; 4].map(|_| world.submit(job("batch", 1, 2, 0)));
    world.settle();
    world.agents();
    world.apply(Command::CancelJob(lent[0]));
    let wants = world.submit(job("prod", 1, 4, 0));
    world.settle();
    assert_eq!((evictions(&world), state(&world, wants)), (1, JobState::Holding));
    assert_eq!(state(&world, lent[1]), JobState::Stopping, "{}", world.picture());
}

/// The queue may have four GPUs, and uses them. Two of them come free anyway, so the urgent job evicts nothing.
#[test]
fn nobody_leaves_for_a_limit_that_is_kept_soon() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\n");
    let lab = QueueSpec { preempts: true, ..queue("lab", 0, Some(4)) };
    world.apply(Command::SetQueue(lab));
    let calm = [0; 2].map(|_| world.submit(job("lab", 1, 2, 0)));
    world.settle();
    world.agents();
    world.apply(Command::CancelJob(calm[0]));
    let urgent = world.submit(job("lab", 1, 2, 7));
    let later = world.submit(job("lab", 1, 1, 0));
    world.settle();
    assert_eq!((evictions(&world), state(&world, urgent)), (0, JobState::Queued));
    world.agents();
    world.settle();
    assert_eq!(
        [urgent, later].map(|job| state(&world, job)),
        [JobState::Starting, JobState::Queued]
    );
    assert_eq!((evictions(&world), state(&world, calm[1])), (0, JobState::Running));
}

/// A gang that lost a node goes on with one that a filler leaves anyway.
#[test]
fn a_lost_node_is_replaced_by_one_that_comes_free() {
    let mut world = World::new("pod p\nblock a: a[1-4] x1\n");
    let job = world.submit(gang(2, 1, None));
    world.settle();
    world.agents();
    for name in ["stays", "goes"] {
        world.deploy(filler(name, 1, 1));
        world.settle();
    }
    world.agents();
    let goes = world.cluster.filler_named("goes").unwrap().id;
    world.apply(Command::DrainFiller(goes));
    let (node, came) = world.came("a1");
    world.apply(Command::NodeSilent { node, came });
    world.settle();
    let hold = world.cluster.jobs().get(job).unwrap().hold.clone().unwrap();
    assert_eq!((evictions(&world), hold.lacks), (0, 0), "{}", world.picture());
}

/// Guests need not leave a cell as long as another node of it is free.
#[test]
fn a_cell_is_used_where_nobody_is() {
    let mut world = World::new("pod p\nblock a: a[1-4] x1\n");
    let shapes = vec![GuaranteedShape { count: 1, level: Level::Block, nodes: None }];
    world.apply(Command::SetQueue(QueueSpec { shapes, ..queue("lab", 0, None) }));
    world.deploy(filler("chat", 1, 2));
    world.settle();
    world.agents();
    let jobs = [0; 2].map(|_| world.submit(job("lab", 1, 1, 0)));
    world.settle();
    assert_eq!(evictions(&world), 0, "{}", world.picture());
    assert_eq!(jobs.map(|job| state(&world, job)), [JobState::Starting; 2]);
}
