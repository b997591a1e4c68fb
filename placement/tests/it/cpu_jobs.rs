//! Tests jobs without GPUs. A node in a test drawing has 16 cores per GPU, or 16 cores if it has no GPUs.

use rowen_placement::explain;
use rowen_state::{
    command::Command,
    model::{
        JobId,
        reasons::{Note, Start, Wait},
    },
    scheduler::{
        jobs::{JobSpec, JobState, Resources},
        queues::{JobOrder, QueueSpec},
        roles::JobRole,
    },
};
use rowen_topology::Level;

use crate::{
    queues::queue,
    roles,
    world::{World, filler, gang},
};

const HOUR_MS: u64 = 3_600_000;

fn job(gpus: u32, cpus: u32, preemptible: bool) -> JobSpec {
    JobSpec {
        resources: Resources { gpus, cpus, preemptible, ..Resources::default() },
        ..gang(1, 0, None)
    }
}

#[test]
fn every_gpu_keeps_its_share_unless_its_job_claims_less() {
    let mut world = World::new("block a: n1 x2");
    let [ten, one, none, huge] = [10, 1, 0, 33].map(|cpus| {
        let mut spec = job(0, cpus, false);
        *spec.control.never_preemptible = true;
        world.submit(spec)
    });
    world.run();
    assert_eq!((world.code(ten), world.code(huge)), ("cores_kept_for_gpus", "no_such_host"));
    world.submit(job(1, 6, false));
    world.run();
    let last = world.submit(job(1, 16, false));
    world.run();
    let runs = [ten, one, none, last].map(|id| world.job(id).state == JobState::Running);
    assert_eq!(runs, [true, false, true, true]);
}

#[test]
fn a_preemptible_job_leaves_only_when_a_gang_needs_its_cores_or_the_node() {
    let mut alone = job(1, 0, false);
    alone.shape.nodes.exclusive = Some(Level::Node);
    for (gang, evicts) in [(job(1, 8, false), false), (job(1, 9, false), true), (alone, true)] {
        let mut world = World::new("block a: n1 x2");
        let guest = world.submit(job(0, 24, true));
        world.run();
        let gang = world.submit(gang);
        world.run();
        world.run();
        assert_eq!(world.job(gang).state, JobState::Running);
        assert_eq!(world.job(guest).state == JobState::Queued, evicts);
        world.finish(gang, 0);
        world.run();
        assert_eq!(world.job(guest).state, JobState::Running);
    }
}

#[test]
fn a_node_without_gpus_comes_first_and_takes_a_task_a_core() {
    let mut world = World::new("block a: n1 x1 + c1 x0");
    world.deploy(filler("chat", 1, 4));
    let waits = world.submit(gang(2, 1, None));
    world.submit(JobSpec { workers: 16, ..job(0, 0, false) });
    world.submit(job(0, 0, false));
    world.run();
    let tasks = |name| world.cluster.node_named(name).unwrap().cpu_tasks.len();
    assert_eq!((tasks("c1"), tasks("n1")), (16, 1));
    assert_eq!(explain(&world.cluster, world.job(waits)).levels[0].nearest_lacks_gpus, 1);
}

#[test]
fn small_jobs_do_not_starve_a_large_one() {
    let mut world = World::new("block a: c1 x0");
    let [first, large] = [8, 16].map(|cpus| world.submit(job(0, cpus, false)));
    world.run();
    world.now_ms += 600_000;
    let small = world.submit(job(0, 8, false));
    world.run();
    world.finish(first, 0);
    world.run();
    assert_eq!([large, small].map(|id| world.job(id).state), [JobState::Running, JobState::Queued]);
}

#[test]
fn a_gang_names_the_preemptible_job_that_leaves_for_it() {
    let mut world = World::new("block a: n1 x2");
    world.submit(job(0, 24, true));
    world.run();
    let gang = world.submit(job(1, 9, false));
    world.settle();
    let said = world.said(gang);
    assert!(said.contains("job 1 (queue") && !said.contains("filler"), "{said}");
}

#[test]
fn a_job_that_would_wait_borrows_cores_until_a_gang_needs_them() {
    let mut world = World::new("block a: n1 x2");
    let borrower = world.submit(job(0, 10, false));
    world.run();
    assert_eq!(world.job(borrower).state, JobState::Running);
    let gang = world.submit(job(2, 32, false));
    (0..2).for_each(|_| world.run());
    assert_eq!(
        [gang, borrower].map(|id| world.job(id).state),
        [JobState::Running, JobState::Queued]
    );
}

/// A job that ends after a number of hours, without a grace period.
fn timed(gpus: u32, cpus: u32, hours: u64) -> JobSpec {
    JobSpec { time_limit_ms: Some(hours * HOUR_MS), notice_ms: 0, ..job(gpus, cpus, false) }
}

fn in_queue(queue: &str, spec: JobSpec) -> JobSpec {
    JobSpec { queue: queue.into(), ..spec }
}

fn with_queues(drawing: &str, queues: impl IntoIterator<Item = QueueSpec>) -> World {
    let mut world = World::with_ports(drawing);
    for queue in queues {
        world.apply(Command::SetQueue(queue));
    }
    world
}

fn start(world: &World, job: JobId) -> Start {
    match &world.job(job).reason {
        Note::Waits(Wait { start, .. }) => *start,
        other => panic!("job {job} does not wait: {other:?}"),
    }
}

/// The time until a waiting job's expected start.
fn wait_ms(world: &World, job: JobId) -> Option<u64> {
    let Start::By(start) = start(world, job) else { return None };
    Some(start.by_ms - world.now_ms)
}

/// The same in whole hours.
fn wait_hours(world: &World, job: JobId) -> Option<u64> {
    wait_ms(world, job).map(|ms| ms / HOUR_MS)
}

#[test]
fn the_first_eight_jobs_of_a_queue_have_reservations_with_or_without_gpus() {
    for gpus in [1, 0] {
        let mut world = World::new(&format!("block a: n1 x{gpus}"));
        let jobs = [(); 10].map(|()| world.submit(timed(gpus, 16, 1)));
        (0..2).for_each(|_| world.run());
        let waits: Vec<_> = jobs[1..].iter().map(|id| wait_hours(&world, *id)).collect();
        assert_eq!(waits, Vec::from_iter((1..=8).map(Some).chain([None])), "{gpus} GPUs");
    }
}

#[test]
fn a_later_job_backfills_only_if_it_delays_no_reservation() {
    for (hours, state) in [(1, JobState::Running), (3, JobState::Queued)] {
        let mut world = World::new("block a: c1 x0");
        world.submit(timed(0, 12, 1));
        world.run();
        let [_, second, later] =
            [timed(0, 12, 1), timed(0, 16, 1), timed(0, 4, hours)].map(|spec| world.submit(spec));
        world.run();
        assert_eq!((world.job(later).state, wait_hours(&world, second)), (state, Some(2)));
    }
}

#[test]
fn the_first_job_of_each_queue_precedes_the_second_job_of_any() {
    let mut world = with_queues("block a: c1 x0", ["a", "b"].map(|name| queue(name, 0, None)));
    world.submit(in_queue("b", timed(0, 16, 1)));
    world.run();
    let jobs = ["a", "a", "b"].map(|name| world.submit(in_queue(name, timed(0, 16, 1))));
    world.run();
    assert_eq!(jobs.map(|id| wait_hours(&world, id)), [1, 3, 2].map(Some));
}

#[test]
fn a_waiting_gang_does_not_move_its_queue_back_for_jobs_without_gpus() {
    let queues = ["a", "b", "c"].map(|name| queue(name, 0, None));
    let mut world = with_queues("block a: n1 x1 + c1 x0", queues);
    world.submit(in_queue("c", job(1, 16, false)));
    world.run();
    world.submit(in_queue("a", job(1, 16, false)));
    let jobs = ["a", "b"].map(|name| world.submit(in_queue(name, job(0, 16, false))));
    world.run();
    assert_eq!(jobs.map(|id| world.job(id).state), [JobState::Running, JobState::Queued]);
}

#[test]
fn the_expected_start_includes_the_grace_period_of_fillers() {
    let waits = [1, 0].map(|gpus| {
        let mut world = World::new(&format!("block a: n1 x{gpus}"));
        world.submit(timed(gpus, 16, 1));
        world.run();
        world.deploy(filler("chat", 1, 1));
        let waiting = world.submit(timed(gpus, 16, 1));
        world.run();
        wait_ms(&world, waiting).unwrap()
    });
    assert_eq!(waits[1], waits[0]);
}

#[test]
fn small_jobs_do_not_starve_a_job_that_waits_for_the_cores_of_a_gang() {
    let mut world = World::new("block a: n1 x2");
    world.submit(timed(1, 16, 1));
    world.run();
    let [large, small, tiny] = [28, 8, 4].map(|cpus| world.submit(job(0, cpus, false)));
    world.run();
    assert_eq!(wait_hours(&world, large), Some(1));
    assert_eq!([small, tiny].map(|id| world.job(id).state), [JobState::Queued, JobState::Running]);
}

#[test]
fn neither_the_gangs_nor_the_settings_of_a_queue_take_the_reservation_of_a_job_without_gpus() {
    let limited = queue("default", 0, Some(1));
    let shortest =
        QueueSpec { order: JobOrder::Shortest, preempts: true, ..queue("default", 0, None) };
    for (queue, replicas) in [(&limited, 1), (&limited, 2), (&shortest, 1), (&shortest, 2)] {
        let mut world = with_queues("block a: n1 x1 + c1 x0", [queue.clone()]);
        world.submit(job(1, 16, false));
        world.submit(timed(0, 16, 1));
        world.run();
        world.submit(job(1, 16, false));
        let mut role = JobRole { min: replicas, max: replicas, ..roles::role("load", 1, 0) };
        role.resources.cpus = 8;
        let waiting = world.submit(roles::job([role]));
        world.run();
        assert_eq!(wait_hours(&world, waiting), Some(1), "{replicas} replicas in {queue:?}");
    }
}

#[test]
fn a_dry_run_expects_the_start_that_the_submitted_job_receives() {
    let mut world = World::new("block a: c1 x0");
    for cpus in [10, 16, 16, 8] {
        let spec = timed(0, cpus, 1);
        let expected = rowen_placement::dry_run(&world.cluster, &spec).reason;
        let id = world.submit(spec);
        world.run();
        match &world.job(id).reason {
            Note::Waits(wait) => assert_eq!(*wait, expected, "{cpus} cores"),
            _ => assert_eq!(cpus, 10, "only the first job starts"),
        }
    }
}
