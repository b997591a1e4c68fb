//! Tests filler instances that have workers on several nodes.

use proptest::prelude::*;
use rowen_state::{
    command::Command,
    model::GpuMask,
    scheduler::{
        fillers::InstanceGang,
        jobs::FillerSpec,
        nodes::TaskPhase,
        queues::{QueueSpec, Quota},
    },
};
use rowen_topology::Level;

use crate::fillers::{deployed, listed};
use crate::rollouts::{FAILED, after, deploy, programs, serving, soak, web};
use crate::told::unfilled;
use crate::world::{World, filler, gang};

fn wide(workers: u32, required: Level, mut spec: FillerSpec) -> FillerSpec {
    *spec.serving.gang = (workers > 1).then_some(InstanceGang { workers, required });
    spec
}

fn pairs(spec: FillerSpec) -> FillerSpec {
    wide(2, Level::Site, spec)
}

fn earning(cents: u64, spec: FillerSpec) -> FillerSpec {
    FillerSpec { value_micros: cents * 10_000, ..spec }
}

/// The GPUs of each node, as in `World::picture`.
fn row(world: &World) -> String {
    world.picture().lines().map(|line| &line[4..]).collect::<Vec<_>>().join(" ")
}

/// The tasks on one node reach a phase.
fn report(world: &mut World, node: &str, phase: TaskPhase) {
    let node = world.node(node);
    let reports = world.task_reports(|one, rank| (one.tasks[rank].node == node).then_some(phase));
    world.apply(Command::Report(reports));
}

#[test]
fn only_leftover_nodes_are_combined_across_blocks() {
    let fabric = "block a: n[1-3] x1\nblock b: n[4-6] x1";
    let mut world = World::new(fabric);
    world.deploy(pairs(web("a", 0, 3)));
    let expect = "instance of 1 on n1:{0} n2:{0}\ninstance of 1 on n4:{0} n5:{0}\ninstance of 1 on n3:{0} n6:{0}\n";
    assert_eq!(world.plan(), expect);

    let world = serving(fabric, wide(2, Level::Block, web("a", 0, 3)));
    assert_eq!(row(&world), "w w . w w .");
    assert_eq!(unfilled(&world.cluster, deployed(&world)), "no block has 2 nodes with 1 GPU free");
}

#[test]
fn an_instance_is_listed_only_while_all_workers_run() {
    for failed in ["n1", "n2"] {
        let mut world = World::new("block a: n[1-2] x1");
        deploy(&mut world, pairs(web("a", 1, 1)));
        report(&mut world, "n1", TaskPhase::Ready);
        assert_eq!(listed(&world), "");
        report(&mut world, "n2", TaskPhase::Running);
        assert_eq!(listed(&world), "1");
        report(&mut world, failed, FAILED);
        assert_eq!((listed(&world).as_str(), world.cluster.stopping().count()), ("", 1));
        world.agents();
        let filler = deployed(&world);
        assert_eq!(
            (filler.failures, filler.failure.as_ref().unwrap().node),
            (1, world.node(failed))
        );
        after(&mut world, 10_000);
        assert_eq!(row(&world), "w w");
    }
}

#[test]
fn the_other_workers_receive_sigterm_when_worker_0_has_exited() {
    let mut world = serving("block a: n[1-2] x1", pairs(web("a", 0, 1)));
    world.submit(gang(2, 1, None));
    world.settle();
    let delay = |world: &World, rank| {
        world.cluster.stopping().next().unwrap().sigterm_ms(rank).unwrap() - world.now_ms
    };
    assert_eq!((delay(&world, 0), delay(&world, 1)), (1_000, 5_000));
    report(&mut world, "n1", TaskPhase::Exited { code: 0 });
    assert_eq!((delay(&world, 1), row(&world).as_str()), (0, "+ W"));
}

#[test]
fn a_job_does_not_wait_for_a_worker_on_an_unreachable_node() {
    let mut world = serving("block a: n[1-2] x1", pairs(web("a", 0, 1)));
    world.submit(gang(1, 1, None));
    world.settle();
    let (node, came) = world.came("n2");
    world.apply(Command::NodeSilent { node, came });
    report(&mut world, "n1", FAILED);
    world.settle();
    assert_eq!(row(&world), "1 W");
}

#[test]
fn a_victim_costs_all_its_workers_once() {
    for (workers, expect) in
        [(1, "S s w w w w"), (2, "s s W W w w"), (3, "S s W W w w"), (4, "s s W W W W")]
    {
        let mut world = serving("block a: n[1-6] x1", earning(150, filler("single", 1, 2)));
        world.deploy(pairs(web("a", 0, 2)));
        world.run();
        world.submit(gang(workers, 1, None));
        world.settle();
        assert_eq!(row(&world), expect, "{workers} workers");
    }
}

#[test]
fn two_small_jobs_or_instances_share_one_victim() {
    for is_job in [true, false] {
        let mut world = serving("block a: n[1-4] x1", pairs(web("a", 0, 2)));
        match is_job {
            true => (0..2).for_each(|_| _ = world.submit(gang(1, 1, None))),
            false => {
                _ = world
                    .deploy(FillerSpec { min_instances: 2, ..earning(500, filler("dear", 1, 2)) })
            }
        }
        world.settle();
        assert_eq!(row(&world), "W W w w");
    }
}

#[test]
fn cheaper_instances_are_evicted_only_for_a_whole_instance() {
    for (min_instances, expect) in [(0, "w w c"), (1, "w w c"), (2, "c c c")] {
        let mut world =
            serving("block a: n[1-3] x1", FillerSpec { min_instances, ..filler("cheap", 1, 3) });
        deploy(&mut world, earning(500, pairs(web("a", 0, 2))));
        if min_instances < 2 {
            report(&mut world, "n1", FAILED);
            world.settle();
            assert_eq!(row(&world), ". C c", "the first node is kept until the second is free");
        }
        (0..3).for_each(|_| soak(&mut world));
        assert_eq!(row(&world), expect);
    }
}

#[test]
fn an_update_replaces_one_whole_instance_at_a_time() {
    let mut world = serving("block a: n[1-3] x1\nblock b: n[4-6] x1", pairs(web("a", 3, 3)));
    deploy(&mut world, pairs(web("b", 3, 3)));
    for _ in 0..12 {
        assert!(listed(&world).split(' ').count() >= 2, "{}", row(&world));
        soak(&mut world);
    }
    assert_eq!(programs(&world), "bbb");
}

#[test]
fn a_guarantee_must_cover_all_workers() {
    let mut world = World::new("block a: n[1-4] x1");
    let quota = Quota { guarantee_gpus: 3, ..Default::default() };
    world.apply(Command::SetQueue(QueueSpec { quota, ..QueueSpec::named("serving") }));
    let mut spec = pairs(web("a", 2, 2));
    spec.serving.queue = Some("serving".into());
    assert!(world.try_apply(Command::DeployFiller(spec.clone())).is_err());
    world.deploy(FillerSpec { min_instances: 1, ..spec });
    world.run();
    (0..3).for_each(|_| _ = world.submit(gang(1, 1, None)));
    world.settle();
    assert_eq!(row(&world), "w w W W");
}

proptest! {
    #![proptest_config(crate::sample::sample(256))]

    /// The world verifies the state after each plan, and fails if a plan is rejected.
    #[test]
    fn fillers_of_all_sizes_come_to_rest(steps in prop::collection::vec((0..10_u8, 0..6_u32, 0..12_u32), 40)) {
        check_rest(&steps);
    }
}

/// Applies the steps, and checks that the fillers stop replacing each other's instances.
fn check_rest(steps: &[(u8, u32, u32)]) {
    let mut world = World::with_ports("block a: n[0-2] x2\nblock b: n[3-5] x2");
    for &(step, small, large) in steps {
        let name = format!("n{small}");
        let (node, came) = world.came(&name);
        match step {
            0 | 1 => {
                let mut spec = earning(100 + u64::from(small % 3), web("a", large / 8, 1 + small));
                (spec.name, spec.resources.gpus) = (format!("f{}", small % 3), 1 + large % 2);
                world.deploy(wide(1 + large % 3, [Level::Site, Level::Block][step as usize], spec));
            }
            2 if large < 6 => _ = world.submit(gang(1 + small / 2, 1 + large % 2, None)),
            3 => report(&mut world, &name, TaskPhase::Exited { code: 0 }),
            4 if large < 4 => _ = world.apply(Command::NodeSilent { node, came }),
            4 if large < 8 => _ = world.apply(Command::NodeLost { node, came }),
            4 => _ = world.apply(Command::DrainNode { node, reason: String::new() }),
            5 => world.node_up(node, GpuMask::first(2)),
            6 => world.settle(),
            _ => soak(&mut world),
        }
    }
    for _ in 0..30 {
        world.run();
        after(&mut world, 600_000);
    }
    let started =
        |world: &World| world.cluster.fillers().values().map(|one| one.last_number).sum::<u64>();
    let last = started(&world);
    (0..3).for_each(|_| soak(&mut world));
    assert_eq!(started(&world), last, "{}", world.picture());
}

/// The update of a cheaper filler must not take back the GPUs from which a more valuable filler has just evicted it.
#[test]
fn an_update_above_the_minimum_does_not_race_a_more_valuable_filler() {
    #[rustfmt::skip]
    let steps = [
        (2, 0, 0), (6, 0, 0), (0, 2, 8), (5, 0, 0), (3, 0, 0), (0, 0, 0), (0, 0, 4), (2, 0, 6), (5, 0, 0), (5, 5, 8),
        (5, 3, 9), (5, 0, 7), (7, 2, 9), (6, 5, 9), (5, 0, 6), (7, 0, 3), (4, 2, 7), (8, 3, 4), (3, 1, 10), (9, 1, 10),
        (0, 1, 0), (7, 4, 10), (8, 4, 3), (8, 1, 1), (7, 4, 6), (6, 1, 6), (8, 0, 11), (6, 1, 8), (1, 2, 5), (0, 0, 1),
        (0, 1, 10), (5, 0, 5), (6, 0, 8), (7, 4, 5), (4, 5, 7), (0, 3, 2), (3, 4, 4), (7, 2, 7), (5, 3, 2), (5, 3, 4),
    ];
    check_rest(&steps);
}

#[test]
fn an_instance_that_waits_for_its_successor_can_be_evicted() {
    #[rustfmt::skip]
    let steps = [
        (0, 3, 8), (2, 0, 0), (4, 3, 0), (7, 0, 0), (2, 0, 6), (0, 1, 8), (5, 0, 0), (5, 0, 0), (1, 2, 7), (8, 0, 3),
        (7, 1, 6), (4, 1, 11), (2, 1, 0), (2, 0, 0), (8, 1, 4), (6, 2, 11), (2, 1, 11), (5, 0, 7), (2, 4, 11), (3, 0, 10),
        (7, 5, 8), (4, 5, 2), (2, 3, 7), (9, 0, 3), (1, 0, 0), (1, 2, 11), (8, 3, 4), (0, 2, 2), (9, 3, 2), (8, 1, 1),
        (5, 1, 11), (7, 2, 11), (3, 4, 1), (4, 0, 5), (7, 4, 10), (2, 2, 0), (9, 4, 9), (8, 1, 3), (3, 2, 2), (2, 2, 4),
    ];
    check_rest(&steps);
}
