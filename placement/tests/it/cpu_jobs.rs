//! Tests jobs without GPUs. A node in a test drawing has 16 cores per GPU, or 16 cores if it has no GPUs.

use rowen_placement::explain;
use rowen_state::{JobSpec, JobState, Resources};
use rowen_topology::Level;

use crate::world::{World, filler, gang};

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
