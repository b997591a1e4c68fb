//! Tests queues that run the shortest jobs first: how jobs are ranked, and which jobs are preempted.

use rowen_state::{
    command::Command,
    model::JobId,
    scheduler::{
        jobs::{JobSpec, JobState},
        queues::{JobOrder, QueueSpec},
    },
};

use crate::{
    queues::{job, queue},
    world::World,
};

const MINUTE_MS: u64 = 60_000;

fn shortest(preempts: bool) -> QueueSpec {
    QueueSpec { order: JobOrder::Shortest, preempts, ..queue("lab", 0, None) }
}

/// One node with eight GPUs.
fn world(queue: QueueSpec) -> World {
    let mut world = World::new("pod p\nblock a: a[1-1] x8\n");
    world.apply(Command::SetQueue(queue));
    world
}

/// A gang that writes checkpoints. 0 minutes: it does not say how long it runs.
fn gang(gpus: u32, minutes: u64) -> JobSpec {
    let time_limit_ms = (minutes > 0).then_some(minutes * MINUTE_MS);
    JobSpec { time_limit_ms, checkpoint_interval_ms: Some(MINUTE_MS), ..job("lab", 1, gpus, 0) }
}

fn settle(world: &mut World) {
    world.settle();
    world.agents();
    world.settle();
    world.agents();
}

fn running(world: &World) -> Vec<u64> {
    let jobs = world.cluster.jobs().values();
    jobs.filter(|job| job.state == JobState::Running).map(|job| job.id.0).collect()
}

fn after_minutes(world: &mut World, minutes: u64) {
    world.now_ms += minutes * MINUTE_MS;
    world.apply(Command::Tick);
    settle(world);
}

#[test]
fn who_needs_least_gpu_time_goes_first() {
    let mut world = world(shortest(false));
    for (gpus, minutes) in [(8, 10), (8, 30), (4, 40), (8, 15)] {
        world.submit(gang(gpus, minutes));
    }
    settle(&mut world);
    assert_eq!(running(&world), [1]);
    for next in [4, 3, 2] {
        let runs = JobId(running(&world)[0]);
        world.finish(runs, 0);
        settle(&mut world);
        assert_eq!(running(&world), [next]);
    }
    let urgent = world.submit(JobSpec { priority: 1, ..gang(8, 1_000) });
    world.submit(gang(8, 1));
    world.finish(JobId(2), 0);
    settle(&mut world);
    assert_eq!(running(&world), [urgent.0], "priority counts before length");
}

#[test]
fn a_long_gang_leaves_for_a_short_one_if_its_work_is_kept() {
    for (preempts, checkpoint_interval_ms, leaves) in
        [(true, Some(MINUTE_MS), true), (true, None, false), (false, Some(MINUTE_MS), false)]
    {
        let mut world = world(shortest(preempts));
        world.submit(JobSpec { checkpoint_interval_ms, ..gang(8, 60) });
        settle(&mut world);
        world.submit(gang(8, 70));
        settle(&mut world);
        assert_eq!(running(&world), [1], "the other one is no shorter");
        world.submit(gang(8, 20));
        settle(&mut world);
        assert_eq!(running(&world), [if leaves { 3 } else { 1 }]);
    }
}

#[test]
fn what_a_gang_has_done_makes_it_shorter() {
    let mut world = world(shortest(true));
    world.submit(gang(8, 60));
    settle(&mut world);
    after_minutes(&mut world, 50);
    world.submit(gang(8, 20));
    settle(&mut world);
    assert_eq!(running(&world), [1], "it needs ten minutes more");
}

#[test]
fn nobody_leaves_before_the_minimum_run() {
    let mut world = world(QueueSpec { min_run_ms: 5 * MINUTE_MS, ..shortest(true) });
    world.submit(gang(8, 60));
    settle(&mut world);
    world.submit(gang(8, 20));
    settle(&mut world);
    assert_eq!(running(&world), [1]);
    after_minutes(&mut world, 5);
    assert_eq!(running(&world), [2]);
}

#[test]
fn without_limits_who_has_had_more_leaves_for_who_has_had_less() {
    let mut world = world(shortest(true));
    world.submit(gang(8, 0));
    settle(&mut world);
    world.submit(gang(8, 0));
    settle(&mut world);
    assert_eq!(running(&world), [1], "nobody knows which is longer");
    after_minutes(&mut world, 10);
    assert_eq!(running(&world), [2]);
}

#[test]
fn without_limits_earlier_jobs_say_how_long_one_runs() {
    let mut world = world(shortest(true));
    for _ in 0..20 {
        let job = world.submit(gang(8, 0));
        settle(&mut world);
        after_minutes(&mut world, 40);
        world.finish(job, 0);
    }
    let almost_done = world.submit(gang(8, 0));
    settle(&mut world);
    after_minutes(&mut world, 35);
    world.submit(gang(8, 0));
    settle(&mut world);
    assert_eq!(running(&world), [almost_done.0], "all others ended after 40 minutes");
    after_minutes(&mut world, 60);
    assert_ne!(running(&world), [almost_done.0], "this one does not");
}
