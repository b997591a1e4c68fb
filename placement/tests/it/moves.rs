//! Tests defragmentation: movable gangs make room for a gang when the free GPUs are scattered.

use expect_test::expect;
use rowen_state::{
    command::Command,
    model::JobId,
    scheduler::{
        jobs::{JobSpec, JobState},
        sites::SiteRules,
    },
};

use crate::told::explain;
use crate::world::{World, filler, gang};

fn movable(workers: u32, gpus: u32) -> JobSpec {
    let mut spec = gang(workers, gpus, None);
    spec.shape.move_after_ms = Some(60_000);
    spec
}

fn state(world: &World, job: JobId) -> JobState {
    world.cluster.jobs().get(job).unwrap().state
}

/// Half of each of three nodes is free. `spec` says whether the jobs on them may be moved.
fn in_pieces(spec: impl Fn() -> JobSpec) -> (World, Vec<JobId>) {
    let mut world = World::new("pod p\nblock a: a[1-3] x4\n");
    let jobs: Vec<JobId> = (0..6)
        .map(|at| world.submit(if at % 2 == 0 { spec() } else { gang(1, 2, None) }))
        .collect();
    world.settle();
    world.agents();
    [1, 3, 5].iter().for_each(|at| world.finish(jobs[*at], 0));
    (world, vec![jobs[0], jobs[2], jobs[4]])
}

#[test]
fn one_moves_so_that_a_whole_node_is_free() {
    let (mut world, small) = in_pieces(|| movable(1, 2));
    let large = world.submit(gang(1, 4, None));
    world.settle();
    assert_eq!(state(&world, large), JobState::Queued, "they have not run long enough");
    world.now_ms += 60_000;
    world.apply(Command::Tick);
    expect![[r#"
        move 1 to a2:{2, 3}, evicting [] (moving to make room for job 7)
        hold 7 on a1:{0, 1, 2, 3}, evicting [1] (node a1: moves job 1 to other nodes within 120000 ms)
    "#]].assert_eq(&world.plan());
    expect!["job 7 will be placed in the next scheduling cycle: node a1: moves job 1 to other nodes within 120000 ms"].assert_eq(&explain(&world.cluster, large).summary);
    world.settle();
    expect![[r#"
        a1  //++
        a2  33++
        a3  55..
    "#]]
    .assert_eq(&world.picture());
    world.agents();
    world.agents();
    expect![[r#"
        a1  7777
        a2  3311
        a3  55..
    "#]]
    .assert_eq(&world.picture());
    assert_eq!(state(&world, large), JobState::Running);
    let moved: Vec<u32> =
        small.iter().map(|job| world.cluster.jobs().get(*job).unwrap().attempt).collect();
    assert_eq!(moved.iter().sum::<u32>(), 4, "one of them moved: {moved:?}");
}

#[test]
fn nobody_moves_in_vain_or_without_being_asked() {
    let (mut world, _) = in_pieces(|| gang(1, 2, None));
    world.now_ms += 600_000;
    let large = world.submit(gang(1, 4, None));
    world.settle();
    assert_eq!(state(&world, large), JobState::Queued);
    // Three halves cannot become two whole nodes.
    let (mut world, small) = in_pieces(|| movable(1, 2));
    world.now_ms += 600_000;
    let large = world.submit(gang(2, 4, None));
    world.settle();
    assert_eq!(state(&world, large), JobState::Queued);
    assert!(small.iter().all(|job| state(&world, *job) == JobState::Running));
}

#[test]
fn a_filler_that_leaves_for_a_gang_starts_elsewhere_before_it_has_gone() {
    let mut world = World::new("pod p\nblock a: a[1-2] x4\nblock b: b1 x4 H200\n");
    world.deploy(filler("chat", 4, 1));
    world.settle();
    world.agents();
    let mut spec = gang(1, 4, None);
    spec.resources.gpu_model = Some("H200".into());
    world.submit(spec);
    world.settle();
    expect![[r#"
        a1  cccc
        a2  ....
        b1  CCCC
    "#]]
    .assert_eq(&world.picture());
}

#[test]
fn other_gangs_move_if_the_cheapest_ones_have_no_room_in_their_site() {
    let sites = "site east\npod e\nblock e: e[1-2] x2\nsite west\npod w\nblock w: w[1-4] x2";
    let mut world = World::new(sites);
    world.apply(Command::Sites(SiteRules::LOCAL));
    let small: Vec<JobId> = (0..12).map(|_| world.submit(movable(1, 1))).collect();
    world.rest();
    small.iter().skip(1).step_by(2).for_each(|job| world.finish(*job, 0));
    world.pass(60_000);
    let large = world.submit(gang(2, 2, None));
    world.rest();
    assert_eq!(state(&world, large), JobState::Running, "{}", world.picture());
}
