//! Tests the replacement of filler instances after a spec change, a node drain or scaling. No instance is stopped in
//! favor of a replacement that is not serving.

use rowen_state::{
    Cluster,
    command::Command,
    model::{JobId, reasons::Why},
    scheduler::{
        fillers::{FillerEdit, Stage},
        jobs::{FillerSpec, Probe},
        nodes::{Allocation, InstanceReport, StopReason, TaskPhase},
    },
};

use crate::fillers::{deployed, down, drain, listed, up};
use crate::world::{World, filler, gang};

/// A filler with a probe, whose instances run `program`.
pub(crate) fn web(program: &str, min_instances: u32, max: u32) -> FillerSpec {
    let readiness = Some(Probe { period_ms: 100, ..Probe::default() });
    FillerSpec { min_instances, readiness, command: vec![program.into()], ..filler("web", 1, max) }
}

pub(crate) fn serving(fabric: &str, filler: FillerSpec) -> World {
    let mut world = World::new(fabric);
    world.deploy(filler);
    world.run();
    world
}

/// The instances with these numbers come to a phase, or their probes get something.
pub(crate) fn say(world: &mut World, numbers: &[u64], phase: TaskPhase, probe_got: Option<&str>) {
    let is_named =
        |one: &Allocation| one.owner.number().is_some_and(|number| numbers.contains(&number));
    let mut reports = world.task_reports(|one, _| is_named(one).then_some(phase));
    assert_eq!(reports.len(), numbers.len());
    for report in &mut reports {
        let probe_got = probe_got.map(str::to_owned);
        report.instance = Some(Box::new(InstanceReport { probe_got, cached: None }));
    }
    world.apply(Command::Report(reports));
    world.settle();
}

pub(crate) fn after(world: &mut World, ms: u64) {
    world.now_ms += ms;
    world.apply(Command::Tick);
    world.settle();
}

/// Instances become ready, and stay ready for long enough to prove a revision.
pub(crate) fn soak(world: &mut World) {
    world.run();
    after(world, 5_000);
}

/// What each instance that stays runs, oldest first.
pub(crate) fn programs(world: &World) -> String {
    let staying = world.cluster.instances_of(deployed(world)).filter(|one| one.stop.is_none());
    staying.map(|one| deployed(world).spec_of(one).command[0].clone()).collect()
}

pub(crate) fn edit(world: &mut World, edit: FillerEdit) -> Result<(), String> {
    let done = world.try_apply(Command::ChangeFiller { filler: deployed(world).id, edit });
    world.settle();
    done.map(drop)
}

pub(crate) fn deploy(world: &mut World, spec: FillerSpec) {
    world.deploy(spec);
    world.settle();
}

pub(crate) const FAILED: TaskPhase = TaskPhase::Exited { code: 1 };

#[test]
fn an_old_instance_serves_for_as_long_as_the_new_one_warms_up() {
    let mut world = serving("block a: n1 x2\n", web("a", 1, 1));
    deploy(&mut world, web("b", 1, 1));
    up(&mut world);
    after(&mut world, 600_000);
    assert_eq!((listed(&world), world.picture()), ("1".into(), "n1  ww\n".into()));
    say(&mut world, &[2], TaskPhase::Ready, None);
    after(&mut world, 59_999);
    assert_eq!(listed(&world), "1 2", "the new instance must stay ready for up to a minute");
    after(&mut world, 1);
    assert_eq!((listed(&world), world.picture()), ("2".into(), "n1  Ww\n".into()));
    assert_eq!(deployed(&world).warm_up_ms(), 600_000, "it is measured, and the file says 10 s");
}

#[test]
fn one_free_gpu_is_enough_to_keep_all_serving() {
    let mut world = serving("block a: n1 x5\n", web("a", 4, 4));
    deploy(&mut world, web("b", 4, 4));
    for _ in 0..8 {
        soak(&mut world);
        assert_eq!(listed(&world).split(' ').count(), 4, "{}", world.picture());
    }
    assert_eq!((programs(&world).as_str(), deployed(&world).is_steady()), ("bbbb", true));
}

#[test]
fn without_a_free_gpu_one_tries_and_then_a_quarter_goes_at_a_time() {
    for (min_instances, expect) in [(0, [7, 6, 6, 6, 7]), (8, [7; 5])] {
        let mut world = serving("block a: n1 x8\n", web("a", min_instances, 8));
        deploy(&mut world, web("b", min_instances, 8));
        let least = expect.map(|_| {
            let ready = listed(&world).split(' ').count();
            down(&mut world);
            soak(&mut world);
            ready
        });
        assert_eq!(least, expect);
    }
}

#[test]
fn larger_instances_get_the_room_of_several() {
    let mut world = serving("block a: n1 x4\n", web("a", 0, 4));
    let mut larger = web("b", 0, 2);
    larger.resources.gpus = 2;
    deploy(&mut world, larger);
    (0..6).for_each(|_| soak(&mut world));
    assert_eq!((programs(&world).as_str(), world.picture().as_str()), ("bb", "n1  wwww\n"));
}

#[test]
fn a_file_that_fails_takes_no_more_with_it_and_the_last_one_that_worked_comes_back() {
    let mut world = serving("block a: n1 x4\n", web("a", 1, 4));
    deploy(&mut world, web("x", 1, 4));
    down(&mut world);
    world.settle();
    assert_eq!(programs(&world), "aaax");
    say(&mut world, &[5], FAILED, None);
    after(&mut world, 600_000);
    assert_eq!(programs(&world), "aaaa");
    assert_eq!(deployed(&world).reason, Some(Why::TrialWaits));

    let job = world.submit(gang(1, 4, None));
    (0..2).for_each(|_| world.run());
    assert_eq!(programs(&world), "");
    world.finish(job, 0);
    world.run();
    assert_eq!(programs(&world), "aaaa");
    assert_eq!(edit(&mut world, FillerEdit::Rollback), Ok(()));
    assert_eq!((listed(&world).as_str(), deployed(&world).is_steady()), ("8 9 10 11", true));
    assert!(edit(&mut world, FillerEdit::Rollback).unwrap_err().starts_with("no_earlier_file:"));
}

/// Two instances of a minimum of two serve, and a third one tries a file that never gets ready.
fn on_trial(fabric: &str) -> World {
    let patient = |program| FillerSpec { notice_ms: 60_000, ..web(program, 2, 2) };
    let mut world = serving(fabric, patient("a"));
    deploy(&mut world, patient("x"));
    up(&mut world);
    assert_eq!((programs(&world), listed(&world)), ("aax".into(), "1 2".into()));
    world
}

fn gang_on(world: &mut World, node: &str, gpus: u32) -> JobId {
    let mut spec = gang(1, gpus, None);
    spec.shape.nodes.only.extend([node.to_owned()]);
    let job = world.submit(spec);
    world.settle();
    job
}

#[test]
fn a_trial_leaves_its_gpu_to_the_minimum_that_a_gang_has_evicted() {
    let mut world = on_trial("block a: n1 x1 + n2 x2\n");
    let same = FillerSpec::clone(&deployed(&world).spec);
    deploy(&mut world, same);
    let job = gang_on(&mut world, "n1", 1);
    assert_eq!((programs(&world), listed(&world)), ("a".into(), "1! 2".into()));
    let stops: Vec<_> = world.cluster.stopping().filter_map(|one| one.stop).collect();
    assert_eq!((stops[1].reason, stops[1].withdraw_ms), (StopReason::GivesWay, 0));
    down(&mut world);
    (0..3).for_each(|_| world.run());
    assert_eq!(programs(&world), "aa");
    assert_eq!(deployed(&world).reason, Some(Why::TrialWaits));
    world.finish(job, 0);
    world.settle();
    assert_eq!(programs(&world), "aax");
}

#[test]
fn a_trial_that_a_gang_has_evicted_takes_no_gpu_of_the_minimum() {
    let mut world = on_trial("block a: n1 x2 + n2 x3\n");
    gang_on(&mut world, "n2", 3);
    (0..3).for_each(|_| world.run());
    assert_eq!((programs(&world), listed(&world)), ("aa".into(), "1 2".into()));
    assert_eq!(deployed(&world).reason, Some(Why::TrialWaits));
}

#[test]
fn a_trial_that_took_a_gpu_of_the_minimum_takes_no_second_one_after_a_gang() {
    let patient = |program| FillerSpec { notice_ms: 60_000, ..web(program, 3, 3) };
    let mut world = serving("block a: n1 x1 + n2 x1 + n3 x1\n", patient("a"));
    deploy(&mut world, patient("x"));
    down(&mut world);
    world.settle();
    up(&mut world);
    assert_eq!(programs(&world), "aax");
    let trial = world.cluster.instances_of(deployed(&world)).last().unwrap().tasks[0].node;
    let node = world.cluster.nodes().get(trial).unwrap().name.clone();
    gang_on(&mut world, &node, 1);
    (0..3).for_each(|_| world.run());
    assert_eq!(programs(&world), "aa");
}

#[test]
fn a_trial_stays_while_a_crashed_instance_waits_for_its_own_gpu() {
    let mut world = on_trial("block a: n1 x1 + n2 x2\n");
    say(&mut world, &[1], FAILED, None);
    assert_eq!(programs(&world), "ax");
    after(&mut world, 1_000);
    assert_eq!(programs(&world), "axa");
}

#[test]
fn a_command_without_a_probe_has_to_run_for_its_warm_up() {
    let unprobed = |program| FillerSpec { readiness: None, ..web(program, 1, 1) };
    let mut world = World::new("block a: n1 x2\n");
    deploy(&mut world, unprobed("a"));
    up(&mut world);
    deploy(&mut world, unprobed("b"));
    up(&mut world);
    after(&mut world, 9_999);
    assert_eq!(programs(&world), "ab");
    after(&mut world, 1);
    assert_eq!(programs(&world), "b");
}

#[test]
fn in_version_3_a_file_that_crashes_after_it_got_ready_replaces_no_more() {
    let mut world = World::of(Cluster::at_version(3), 1_000_000, "block a: n1 x5\n");
    world.deploy(web("a", 0, 4));
    world.run();
    deploy(&mut world, web("b", 0, 4));
    world.run();
    say(&mut world, &[5], FAILED, None);
    for _ in 0..5 {
        after(&mut world, 60_000);
        world.run();
    }
    assert_eq!(programs(&world), "aaab");
}

#[test]
fn a_canary_waits_to_be_promoted() {
    let mut world = serving("block a: n1 x4\n", web("a", 2, 2));
    let canary = |program| FillerEdit::Canary(Box::new(web(program, 2, 2)));
    assert!(edit(&mut world, canary("a")).unwrap_err().starts_with("nothing_to_try:"));
    assert!(edit(&mut world, FillerEdit::Promote).unwrap_err().starts_with("no_canary:"));
    edit(&mut world, canary("x")).unwrap();
    world.run();
    after(&mut world, 3_600_000);
    assert_eq!((programs(&world), listed(&world)), ("aax".into(), "1 2 3".into()));
    edit(&mut world, FillerEdit::Rollback).unwrap();
    assert_eq!(listed(&world), "1 2");
    edit(&mut world, canary("b")).unwrap();
    world.run();
    edit(&mut world, FillerEdit::Promote).unwrap();
    (0..3).for_each(|_| soak(&mut world));
    assert_eq!(programs(&world), "bb");
    edit(&mut world, FillerEdit::Rollback).unwrap();
    (0..4).for_each(|_| world.run());
    assert_eq!(programs(&world), "aa");
}

#[test]
fn a_drained_filler_comes_back_with_its_new_file_alone() {
    let mut world = serving("block a: n1 x2\n", web("a", 0, 2));
    world.apply(Command::DrainFiller(deployed(&world).id));
    down(&mut world);
    deploy(&mut world, web("b", 0, 2));
    assert_eq!(programs(&world), "bb");
}

#[test]
fn scaling_down_keeps_those_that_serve() {
    let mut world = World::new("block a: n1 x3\n");
    deploy(&mut world, web("a", 2, 3));
    say(&mut world, &[2], TaskPhase::Ready, None);
    edit(&mut world, FillerEdit::Scale { max: 1, min: None }).unwrap();
    assert_eq!((world.picture().as_str(), deployed(&world).spec.min_instances), ("n1  WwW\n", 1));
}

#[test]
fn an_instance_of_a_drained_node_serves_until_its_successor_does() {
    let mut world = serving("block a: n[1-2] x1\n", web("a", 0, 1));
    drain(&mut world, "n1");
    up(&mut world);
    after(&mut world, 599_000);
    assert_eq!((listed(&world), world.picture()), ("1".into(), "n1  w\nn2  w\n".into()));
    let waiting = world.cluster.clone();
    say(&mut world, &[2], TaskPhase::Ready, None);
    assert_eq!((listed(&world), world.picture()), ("2".into(), "n1  W\nn2  w\n".into()));

    world.cluster = waiting.clone();
    world.apply(Command::UndrainNode(world.node("n1")));
    assert_eq!(world.picture(), "n1  w\nn2  W\n", "the successor is not needed after all");

    world.cluster = waiting;
    after(&mut world, 1_000);
    assert_eq!(world.picture(), "n1  W\nn2  w\n", "a drain waits ten minutes at most");
}

#[test]
fn a_drain_does_not_wait_for_a_successor_that_has_no_room() {
    let mut world = serving("block a: n1 x2 + n2 x1\n", web("a", 0, 8));
    drain(&mut world, "n1");
    assert_eq!(world.picture(), "n1  WW\nn2  w\n");
}

#[test]
fn a_rollout_of_version_2_goes_on_after_the_rise() {
    let mut world = World::released("block a: n1 x4\n");
    world.deploy(web("a", 0, 4));
    world.run();
    deploy(&mut world, web("x", 0, 4));
    world.apply(Command::RaiseVersion { to: 3, asked: Vec::new() });
    down(&mut world);
    world.settle();
    assert_eq!((programs(&world).as_str(), deployed(&world).rollout.stage), ("aaax", Stage::Trial));
}

#[test]
fn an_update_on_a_full_cluster_leaves_the_minimum_of_a_cheaper_filler() {
    let mut world = World::new("block a: n1 x2");
    let dear = |program| FillerSpec { value_micros: 9_000_000, ..web(program, 1, 1) };
    world.deploy(dear("a"));
    let cheap =
        FillerSpec { min_instances: 1, value_micros: 1, ..crate::world::filler("cheap", 1, 1) };
    let cheap = world.deploy(cheap);
    world.rest();
    world.deploy(dear("b"));
    for _ in 0..10 {
        world.pass(2_000);
        world.rest();
    }
    assert_eq!(world.cluster.filler_named("web").unwrap().last_number, 2);
    assert_eq!(world.cluster.fillers().get(cheap).unwrap().last_number, 1);
}

#[test]
fn a_filler_that_changes_its_gpu_count_reaches_its_minimum() {
    for (old, new) in [(1, 2), (2, 1), (1, 4), (4, 1), (2, 4), (4, 2), (3, 2), (2, 3)] {
        for is_full in [false, true] {
            let sized = |program, gpus: u32| {
                let most = 2 * (4 / gpus);
                let mut spec = web(program, if is_full { most } else { most / 2 }, most);
                spec.resources.gpus = gpus;
                spec
            };
            let mut world = serving("block a: n[1-2] x4\n", sized("a", old));
            soak(&mut world);
            deploy(&mut world, sized("b", new));
            (0..30).for_each(|_| soak(&mut world));
            assert_eq!(programs(&world), "b".repeat(2 * (4 / new as usize)), "{old} to {new}");
        }
    }
}
