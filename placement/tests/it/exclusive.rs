//! Tests jobs with an exclusive NVLink domain beside allocations that are stopping.

use rowen_placement::plan;
use rowen_state::{
    command::Command,
    model::{
        GpuMask,
        reasons::{Note, Start, Wait},
    },
    scheduler::{
        jobs::{JobSpec, JobState},
        plans::Decision,
    },
};
use rowen_topology::Level;

use crate::world::{World, gang};

fn exclusive(gpus: u32) -> JobSpec {
    let mut spec = JobSpec { time_limit_ms: Some(600_000), ..gang(1, gpus, None) };
    spec.shape.nodes.exclusive = Some(Level::Nvlink);
    spec
}

#[test]
fn a_drained_node_whose_only_gpu_has_failed_is_not_empty_until_its_task_exits() {
    let mut world = World::new("block a: n1 x1 + n2 x4\nnvlink v: n1,n2\n");
    let mut first = gang(1, 1, None);
    *first.control.no_requeue = true;
    world.submit(first);
    world.run();
    let (node, tasks) = (world.node("n1"), world.task_reports(|one, _| Some(one.tasks[0].phase)));
    assert_eq!(tasks[0].node, node);
    world.node_says(node, GpuMask::NONE, tasks);
    world.apply(Command::DrainNode { node, reason: "repair".into() });
    let job = world.submit(JobSpec { priority: 9, ..exclusive(4) });
    world.settle();
    assert_eq!(world.job(job).state, JobState::Queued);
    world.agents();
    world.settle();
    assert_eq!(world.job(job).state, JobState::Starting);
}

#[test]
fn an_earmark_closes_the_whole_domain_to_later_jobs() {
    let mut world = World::new("block a: n[1-2] x4\nnvlink v: n1,n2\n");
    let first = world.submit(JobSpec { notice_ms: 120_000, ..gang(1, 4, None) });
    world.run();
    world.apply(Command::CancelJob(first));
    world.submit(exclusive(4));
    let later = world.submit(JobSpec { time_limit_ms: Some(600_000), ..gang(1, 2, None) });
    assert!(plan(&world.cluster).decisions.iter().all(|one| matches!(one, Decision::Wait { .. })));
    world.settle();
    assert!(matches!(world.job(later).reason, Note::Waits(Wait { start: Start::By(_), .. })));
}
