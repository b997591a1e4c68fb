//! Tests the eviction of filler instances by gangs, fillers that are evicted too often, and instance replacement in
//! cluster version 2.

use rowen_state::{
    command::Command,
    model::{AllocationId, GpuMask, Place, reasons::Why},
    scheduler::{
        fillers::Filler,
        jobs::FillerSpec,
        nodes::TaskPhase,
        plans::{Decision, Plan},
    },
};
use rowen_topology::Level;

use crate::told::unfilled;
use crate::world::{World, filler, gang};

fn web(min_instances: u32, max: u32) -> FillerSpec {
    let (warm_up_ms, notice_ms, withdraw_ms) = (1_000, 62_000, 2_000);
    FillerSpec { min_instances, warm_up_ms, notice_ms, withdraw_ms, ..filler("web", 1, max) }
}

pub(crate) fn deployed(world: &World) -> &Filler {
    world.cluster.filler_named("web").unwrap()
}

/// The instances to which clients are sent. `!` marks one that is leaving.
pub(crate) fn listed(world: &World) -> String {
    let (filler, now_ms) = (deployed(world), world.cluster.now_ms());
    let all = filler.instances.iter().map(|id| world.cluster.allocations().get(*id).unwrap());
    let listed = all.filter(|one| filler.lists(one, now_ms));
    let names =
        listed.map(|one| format!("{}{}", one.id, if one.stop.is_some() { "!" } else { "" }));
    names.collect::<Vec<_>>().join(" ")
}

/// All bound tasks come up.
pub(crate) fn up(world: &mut World) {
    let reports = world.task_reports(|allocation, rank| {
        (allocation.tasks[rank].phase == TaskPhase::Bound).then_some(TaskPhase::Running)
    });
    world.apply(Command::Report(reports));
}

/// A cluster of version 2 on which a filler has as many instances as it can.
fn serving(fabric: &str, filler: FillerSpec) -> World {
    let mut world = World::released(fabric);
    world.deploy(filler);
    world.settle();
    up(&mut world);
    world
}

/// All instances that run the new file fail.
fn fail(world: &mut World) {
    let reports = world.task_reports(|allocation, rank| {
        let filler = world.cluster.filler_named("web").unwrap();
        let fails = !filler.is_former(allocation) && allocation.tasks[rank].phase.up();
        fails.then_some(TaskPhase::Exited { code: 1 })
    });
    world.apply(Command::Report(reports));
}

/// All tasks that were told to end do so.
pub(crate) fn down(world: &mut World) {
    let reports = world
        .task_reports(|allocation, _| allocation.stop.map(|_| TaskPhase::Exited { code: 143 }));
    world.apply(Command::Report(reports));
}

pub(crate) fn drain(world: &mut World, name: &str) {
    let node = world.node(name);
    world.apply(Command::DrainNode { node, reason: "by a test".into() });
    world.settle();
}

#[test]
fn an_instance_of_a_drained_node_serves_until_another_does() {
    let mut world = serving("block a: n[1-2] x1\n", web(0, 1));
    drain(&mut world, "n1");
    assert_eq!(listed(&world), "1!");
    world.now_ms += 5_000;
    up(&mut world);
    assert_eq!(listed(&world), "2");
    let leaver = world.cluster.allocations().values().next().unwrap();
    assert_eq!(leaver.stop.unwrap().withdraw_ms, 7_000, "it answers for 2 s more");
}

#[test]
fn one_that_nobody_replaces_serves_for_half_its_notice() {
    let mut world = serving("block a: n1 x1\n", web(0, 1));
    drain(&mut world, "n1");
    world.now_ms += 29_999;
    world.apply(Command::Tick);
    assert_eq!(listed(&world), "1!");
    world.now_ms += 1;
    world.apply(Command::Tick);
    assert_eq!(listed(&world), "");
}

/// The gang needs all of block a, where the only instance runs. Block b has room for its successor.
#[test]
fn a_gang_waits_for_a_successor_only_where_a_filler_falls_below_its_minimum() {
    for (min_instances, expected) in [(0, ""), (1, "2!")] {
        let mut world = World::new("block a: n[1-2] x2\nblock b: n3 x2\n");
        let first = world.submit(gang(1, 2, None));
        world.settle();
        assert_eq!(world.picture(), "n1  ..\nn2  ..\nn3  11\n");
        world.deploy(web(min_instances, 1));
        world.settle();
        up(&mut world);
        world.finish(first, 0);
        world.submit(gang(2, 2, Some(Level::Block)));
        world.cycle();
        assert_eq!(world.picture(), "n1  W+\nn2  ++\nn3  w.\n");
        assert_eq!(listed(&world), expected);
        up(&mut world);
        assert_eq!(listed(&world), "3");
    }
}

/// One of four instances is replaced at a time, and the next only when the new one serves.
#[test]
fn a_new_file_replaces_one_instance_after_the_other() {
    let mut world = serving("block a: n1 x4\n", web(0, 4));
    world.deploy(FillerSpec { command: vec!["serve2".into()], ..web(0, 4) });
    world.settle();
    assert_eq!(listed(&world), "1! 2 3 4");
    assert_eq!(world.picture(), "n1  Wwww\n");
    for expected in ["2! 3 4 5", "3! 4 5 6", "4! 5 6 7", "5 6 7 8"] {
        down(&mut world);
        world.settle();
        up(&mut world);
        assert_eq!(listed(&world), expected);
    }
    assert_eq!(deployed(&world).former, []);

    world.deploy(filler("web", 2, 2));
    world.settle();
    assert_eq!(world.picture(), "n1  WWWW\n", "larger ones need the room of several");
}

/// The old file is deployed again while its instances are being replaced. Those that still run it stay.
#[test]
fn a_change_that_is_taken_back_replaces_only_what_it_had_replaced() {
    let mut world = serving("block a: n1 x4\n", web(0, 4));
    let mut next = |file: Option<FillerSpec>| {
        file.map(|file| world.deploy(file));
        down(&mut world);
        world.settle();
        up(&mut world);
        (listed(&world), deployed(&world).former.len())
    };
    let other = FillerSpec { command: vec!["serve2".into()], ..web(0, 4) };
    assert_eq!(next(Some(other)), ("2! 3 4 5".into(), 1));
    assert_eq!(next(Some(web(0, 4))), ("3 4 5! 6".into(), 2));
    assert_eq!([next(None), next(None)], [("3 4 6 7".into(), 2), ("3 4 6 7".into(), 2)]);
    assert_eq!(next(Some(web(0, 4))).1, 1, "5 ran it last, and has gone");
}

/// Without a probe an instance counts as ready until it fails. By then two of four old instances are gone, and no
/// more follow.
#[test]
fn a_new_file_that_fails_leaves_the_others_alone() {
    let mut world = serving("block a: n1 x4\n", web(0, 4));
    let other = |command: &str| FillerSpec { command: vec![command.into()], ..web(0, 4) };
    world.deploy(other("typo"));
    for _ in 0..5 {
        world.settle();
        up(&mut world);
        fail(&mut world);
        down(&mut world);
        world.now_ms += 60_000;
        world.apply(Command::Tick);
    }
    assert_eq!(listed(&world), "3 4");
    world.deploy(other("mended"));
    assert_eq!(listed(&world), "3! 4");
    world.settle();
    up(&mut world);
    assert_eq!(listed(&world), "12 13", "both have successors");
}

#[test]
fn several_changes_in_a_row_take_no_more_than_one_does() {
    let mut world = serving("block a: n1 x4\n", web(0, 4));
    for command in ["b", "c", "d", "e"] {
        world.deploy(FillerSpec { command: vec![command.into()], ..web(0, 4) });
    }
    assert_eq!(listed(&world), "1! 2 3 4");
}

/// An instance is being replaced, and serves until its successor does. When a gang evicts it and the other one, it
/// stops serving at once.
#[test]
fn a_gang_hurries_an_instance_that_serves_on() {
    let mut world = serving("block a: n1 x2\n", web(0, 2));
    world.deploy(FillerSpec { command: vec!["b".into()], ..web(0, 2) });
    assert_eq!(listed(&world), "1! 2");
    let job = world.submit(gang(1, 2, None));
    let places = vec![Place { node: world.node("n1"), gpus: GpuMask::first(2) }];
    let victims = vec![AllocationId(1), AllocationId(2)];
    let hold = Decision::Hold { job, places, victims, why: Why::NotReplaced };
    let plan = Plan { based_on: world.cluster.applied(), decisions: vec![hold] };
    assert_eq!(world.apply(Command::CommitPlan(plan)).rejected(), []);
    assert_eq!((world.picture().as_str(), listed(&world).as_str()), ("n1  WW\n", ""));
}

#[test]
fn a_filler_that_is_evicted_too_often_starts_no_more_than_its_minimum() {
    let mut world = World::new("block a: n[1-2] x2\n");
    world.deploy(FillerSpec { evictions_per_h: Some(4), ..web(1, 4) });
    world.settle();
    up(&mut world);
    let job = world.submit(gang(2, 2, None));
    world.settle();
    world.agents();
    world.settle();
    world.finish(job, 0);
    world.settle();
    assert_eq!(world.picture(), "n1  w.\nn2  ..\n");
    let reason = "evicted 4 times in the last hour; limited to its minimum instances for now";
    assert_eq!(unfilled(&world.cluster, deployed(&world)), reason);
    world.now_ms += 15 * 60_000;
    world.apply(Command::Tick);
    world.settle();
    assert_eq!(world.picture(), "n1  ww\nn2  ww\n");
}

/// In one plan a gang evicts instances of the filler, and GPUs come free elsewhere. The plan must count these
/// evictions before it starts new instances there.
#[test]
fn evictions_of_the_same_plan_count() {
    let mut world = World::new("block a: n1 x2 H200 + n2 x2 H100\n");
    let on = |model: &str| {
        let mut spec = gang(1, 2, None);
        spec.resources.gpu_model = Some(model.into());
        spec
    };
    let first = world.submit(on("H100"));
    world.settle();
    world.agents();
    world.deploy(FillerSpec { evictions_per_h: Some(1), ..web(0, 4) });
    world.settle();
    up(&mut world);
    world.finish(first, 0);
    world.submit(on("H200"));
    world.settle(); // no decision is refused
    assert_eq!(deployed(&world).instances.len(), 2, "{}", world.picture());
}

/// Between two gangs there is often only a short pause, so a filler waits before it takes their GPUs. What another
/// filler left can be taken at once.
#[test]
fn gpus_settle_after_a_gang_and_not_after_a_filler() {
    let mut world = World::new("block a: n1 x2\n");
    let job = world.submit(gang(1, 1, None));
    world.settle();
    let web = world.deploy(FillerSpec { settle_ms: 60_000, ..web(0, 2) });
    world.settle();
    world.finish(job, 0);
    let mut after = |ms| {
        world.now_ms += ms;
        world.apply(Command::Tick);
        world.settle();
        world.picture()
    };
    assert_eq!([after(59_999), after(1)], ["n1  .w\n", "n1  ww\n"]);
    world.apply(Command::DrainFiller(web));
    down(&mut world);
    world.deploy(FillerSpec { settle_ms: 60_000, ..filler("chat", 1, 2) });
    world.settle();
    assert_eq!(world.picture(), "n1  cc\n");
}
