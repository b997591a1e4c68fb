//! Tests a gang that loses one node and keeps the others. The gang continues on a spare node, on a free node or with
//! fewer workers, or it is requeued.

use expect_test::{Expect, expect};
use rowen_state::{
    command::Command,
    model::{
        GpuMask, JobId, Place,
        reasons::{Misfit, Why},
    },
    scheduler::{
        jobs::{JobSpec, JobState, Shape},
        nodes::TaskPhase,
        plans::{Decision, Plan},
    },
};
use rowen_topology::Level;

use crate::told::explain;
use crate::world::{World, filler, gang};

fn with_spares(workers: u32, gpus: u32, spares: u32) -> JobSpec {
    let spec = JobSpec { shape: Shape { spares, ..Shape::default() }, ..gang(workers, gpus, None) };
    spec.validate().unwrap();
    spec
}

/// The leader no longer hears the node's agent.
fn silent(world: &mut World, name: &str) {
    let (node, came) = world.came(name);
    world.apply(Command::NodeSilent { node, came });
    assert_eq!(world.cluster.verify(), []);
}

/// The margin of the silent node has passed.
fn lost(world: &mut World, name: &str) {
    let (node, came) = world.came(name);
    world.apply(Command::NodeLost { node, came });
    assert_eq!(world.cluster.verify(), []);
}

/// All tasks that should stop end, but for those on the dead node.
fn others_end(world: &mut World, dead: &str) {
    let dead = world.node(dead);
    let reports = world.task_reports(|allocation, rank| {
        let task = &allocation.tasks[rank];
        let ends = allocation.stop.is_some() && task.phase.live() && task.node != dead;
        ends.then_some(TaskPhase::Exited { code: 143 })
    });
    world.apply(Command::Report(reports));
    assert_eq!(world.cluster.verify(), []);
}

fn why(world: &World, job: JobId, expect: &Expect) {
    let why = explain(&world.cluster, job);
    expect.assert_eq(&format!("{}\n{}\n", why.summary, why.binding_constraint));
}

fn state(world: &World, job: JobId) -> (JobState, u32) {
    let job = world.cluster.jobs().get(job).unwrap();
    (job.state, job.attempt)
}

#[test]
fn a_spare_node_takes_the_place_of_a_lost_one() {
    let mut world = World::new("block a: n[1-5] x2");
    world.deploy(filler("serve", 1, 20));
    let job = world.submit(with_spares(3, 2, 1));
    expect![[r#"
        start 1 on n1:{0, 1} n2:{0, 1} n3:{0, 1} (free GPUs in block a-leaf (tightest fit), leaving room for 2 more workers)
        spare for 1: n4
        instance of 1 on n5:{0}
        instance of 1 on n5:{1}
        unfilled 1: no node has 1 GPU free
    "#]]
    .assert_eq(&world.plan());
    world.settle();
    let next = world.submit(gang(2, 2, None));
    world.settle();
    world.agents();
    expect![[r#"
        n1  11
        n2  11
        n3  11
        n4  ss
        n5  ss
    "#]]
    .assert_eq(&world.picture());
    why(
        &world,
        job,
        &expect![[r#"
            job 1 is running; it has 1 of 1 spare nodes: n4

        "#]],
    );

    silent(&mut world, "n2");
    why(
        &world,
        job,
        &expect![[r#"
            job 1 is stopping: n2 was lost; the next attempt keeps 2 worker slots and needs 1 more; it has 1 of 1 spare nodes: n4
            a replacement for the lost node
        "#]],
    );
    expect![[r#"
        swap 1 on n1:{0, 1} n4:{0, 1} n3:{0, 1}, evicting [4, 5] (n4 replaces n2)
        wait 2: needs 2 × 2 GPUs inside one site; only 2 of 4 GPUs available in site lab, the best match (6 used by jobs, 2 down or out of service); GPUs are reserved for it as they become free
    "#]]
    .assert_eq(&world.plan());
    world.cycle();
    why(
        &world,
        job,
        &expect![[r#"
            job 1 is stopping: n2 was lost; the next attempt is fully placed; it has 0 of 1 spare nodes so far
            the previous attempt, which is stopping
        "#]],
    );
    others_end(&mut world, "n2");
    world.settle();
    assert_eq!(state(&world, job), (JobState::Stopping, 1), "n2 may still run it");
    assert_eq!(state(&world, next).0, JobState::Queued, "nobody slips in");
    lost(&mut world, "n2");
    assert_eq!(state(&world, job), (JobState::Starting, 2), "in the same apply");
    expect![[r#"
        n1  11
        n2  xx
        n3  11
        n4  11
        n5  ss
    "#]]
    .assert_eq(&world.picture());
}

#[test]
fn without_spares_a_free_node_will_do() {
    let mut world = World::new("block a: n[1-3] x2\nblock b: m[1-2] x2");
    let job = world.submit(gang(3, 2, Some(Level::Pod)));
    world.settle();
    world.agents();
    let node = world.node("n2");
    world.apply(Command::DrainNode { node, reason: "fan".into() });
    let urgent = world.submit(JobSpec { priority: 9, ..gang(3, 2, None) });
    expect![[r#"
        swap 1 on n1:{0, 1} m1:{0, 1} n3:{0, 1}, evicting [] (m1 replaces n2)
        wait 2: needs 3 × 2 GPUs inside one site; only 2 of 6 GPUs available in site lab, the best match (6 used by jobs, 2 down or out of service); GPUs are reserved for it as they become free
    "#]]
    .assert_eq(&world.plan());
    world.settle();
    world.agents();
    assert_eq!(state(&world, job), (JobState::Starting, 2));
    assert_eq!(state(&world, urgent).0, JobState::Queued);
    expect![[r#"
        n1  11
        n2  xx
        n3  11
        m1  11
        m2  ..
    "#]]
    .assert_eq(&world.picture());
}

/// The old attempt is over before there is a plan for the next. Until then its places are kept for the gang.
#[test]
fn what_is_left_is_kept_until_a_plan_has_spoken() {
    let mut world = World::new("block a: n[1-3] x2");
    let job = world.submit(gang(2, 2, None));
    world.settle();
    world.agents();
    let node = world.node("n2");
    world.apply(Command::DrainNode { node, reason: "fan".into() });
    world.agents();
    assert_eq!(state(&world, job), (JobState::Holding, 1));
    world.submit(JobSpec { priority: 9, ..gang(2, 2, None) });
    world.cycle();
    assert_eq!(state(&world, job), (JobState::Starting, 2));
}

#[test]
fn without_another_node_it_waits_like_any_other() {
    let mut world = World::new("block a: n[1-2] x2");
    let job = world.submit(gang(2, 2, None));
    world.settle();
    world.agents();
    silent(&mut world, "n2");
    world.settle();
    others_end(&mut world, "n2");
    lost(&mut world, "n2");
    assert_eq!(state(&world, job), (JobState::Holding, 1));
    expect![[r#"
        wait 1: no node is available to replace the lost node
    "#]]
    .assert_eq(&world.plan());
    world.settle();
    assert_eq!(state(&world, job), (JobState::Queued, 1));
    assert!(!world.picture().contains('+'), "{}", world.picture());
}

#[test]
fn a_gang_that_may_be_smaller_goes_on_with_who_is_left() {
    let mut world = World::new("block a: n[1-3] x2");
    let shape = Shape { min_workers: Some(1), ..Shape::default() };
    let job = world.submit(JobSpec { shape, ..gang(3, 2, None) });
    world.settle();
    world.agents();
    silent(&mut world, "n2");
    others_end(&mut world, "n2");
    world.settle();
    lost(&mut world, "n2");
    world.settle();
    assert_eq!(state(&world, job), (JobState::Starting, 2));
    expect![[r#"
        n1  11
        n2  xx
        n3  11
    "#]]
    .assert_eq(&world.picture());
}

/// The gang loses two nodes, one after the other. Then the spare node that was to replace one of them is cordoned.
#[test]
fn losses_add_up() {
    let mut world = World::new("block a: n[1-7] x2");
    let job = world.submit(with_spares(4, 2, 2));
    world.settle();
    world.agents();
    silent(&mut world, "n1");
    world.cycle();
    silent(&mut world, "n2");
    world.cycle();
    let node = world.node("n5");
    world.apply(Command::CordonNode { node, reason: "fan".into() });
    world.settle();
    others_end(&mut world, "n1");
    lost(&mut world, "n1");
    lost(&mut world, "n2");
    assert_eq!(state(&world, job), (JobState::Starting, 2));
    expect![[r#"
        n1  xx
        n2  xx
        n3  11
        n4  11
        n5  xx
        n6  11
        n7  11
    "#]]
    .assert_eq(&world.picture());
}

#[test]
fn a_cancelled_job_keeps_nothing() {
    let mut world = World::new("block a: n[1-4] x2");
    let job = world.submit(with_spares(2, 2, 1));
    world.settle();
    world.agents();
    silent(&mut world, "n1");
    world.cycle();
    world.apply(Command::CancelJob(job));
    others_end(&mut world, "n1");
    lost(&mut world, "n1");
    assert_eq!(state(&world, job), (JobState::Cancelled, 1));
    assert_eq!(world.cluster.spares().count(), 0);
    assert!(!world.picture().contains('+'), "{}", world.picture());
}

#[test]
fn the_cores_of_a_kept_place_go_to_no_other_gang() {
    let with_cores = |workers, cpus| {
        let mut spec = gang(workers, 1, None);
        spec.resources.cpus = cpus;
        spec
    };
    // Both workers are on n1, which has 32 cores. The first is lost and goes to n2, and the second keeps its place.
    let crowd = |mut world: World| {
        let job = world.submit(with_cores(2, 14));
        world.run();
        let lost = world.task_reports(|_, rank| (rank == 0).then_some(TaskPhase::Lost));
        world.apply(Command::Report(lost));
        world.settle();
        let other = world.submit(with_cores(1, 28));
        let victims = vec![world.job(job).allocation.unwrap()];
        let places = vec![Place { node: world.node("n1"), gpus: GpuMask::one(0) }];
        let decisions = vec![Decision::Hold { job: other, places, victims, why: Why::NotReplaced }];
        let plan = Plan { based_on: world.cluster.applied(), decisions };
        let reply = world.apply(Command::CommitPlan(plan));
        (world, job, other, reply)
    };
    let fabric = "block a: n[1-2] x2";
    let (mut world, job, other, reply) = crowd(World::new(fabric));
    assert_eq!(reply.rejected()[0].why, Misfit::LacksCores(world.node("n1")));
    world.settle();
    world.agents();
    assert_eq!(state(&world, job), (JobState::Starting, 2));
    assert_eq!(state(&world, other).0, JobState::Queued);

    let (.., reply) = crowd(World::released(fabric));
    assert!(reply.rejected().is_empty(), "a log of version 2 is applied as it was");
}
