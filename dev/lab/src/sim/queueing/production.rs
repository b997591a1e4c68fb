//! Rowen's policy: the production core in virtual time, with queue settings that an operator could configure.

use rowen_state::{
    command::Command,
    scheduler::{
        jobs::{JobSpec, JobState, Shape},
        queues::{JobOrder, QueueSpec},
    },
};

use super::outcome::{Ended, Outcome, Stage};
use crate::sim::{
    Pace, TraceJob, World,
    jobs::{gang, took_ms, uniform_fabric},
};

const QUEUE: &str = "main";
/// A gang runs at least so many times as long as a preemption costs, so that preemptions cost a tenth at most.
const RUNS_TIMES: u64 = 10;
/// Between two ticks of the cluster's clock. Only a tick shows that a gang has run so long that others go first now.
const TICK_MS: u64 = 600_000;

/// Plays jobs in the order of their submission until the last has ended.
pub(super) fn play(jobs: &[TraceJob], stage: Stage, limited: bool) -> Outcome {
    let pace = Pace {
        launch_ms: 0,
        stop_ms: 0,
        resume_ms: stage.preemption_ms,
        plan_ms: 0,
        tick_ms: TICK_MS,
        verify_every: 0,
    };
    let fabric = uniform_fabric(stage.nodes, stage.gpus);
    let mut world = World::new(fabric.clone(), pace);
    world.ask(0, Command::SetQueue(queue(stage)));
    for job in jobs {
        let plain = gang(job, &fabric).expect("the caller removed jobs that do not fit");
        // One millisecond more, so that the job ends before its limit.
        let limit_ms = job.duration_ms + stage.preemption_ms + 1;
        let spec = JobSpec {
            queue: QUEUE.into(),
            time_limit_ms: limited.then_some(limit_ms),
            notice_ms: 0,
            checkpoint_interval_ms: Some(1), // it writes one when it is preempted
            shape: Shape { move_after_ms: Some(min_run_ms(stage).max(1)), ..Shape::default() },
            ..plain
        };
        world.submit(job.submitted_ms, spec, job.duration_ms);
    }
    world.run(&|_| {});
    outcome(&world)
}

/// `rowen queue set main --order shortest --preempts true --min-run …`.
fn queue(stage: Stage) -> QueueSpec {
    QueueSpec {
        order: JobOrder::Shortest,
        preempts: true,
        min_run_ms: min_run_ms(stage),
        ..QueueSpec::named(QUEUE)
    }
}

fn min_run_ms(stage: Stage) -> u64 {
    RUNS_TIMES * stage.preemption_ms
}

fn outcome(world: &World) -> Outcome {
    let mut failures = world.failures();
    let not_completed = world.ended().iter().filter(|job| job.state != JobState::Completed).count();
    if not_completed > 0 {
        failures.push(format!("{not_completed} jobs did not complete"));
    }
    let ended = world.ended().iter().map(|job| Ended {
        submitted_ms: job.submitted_ms - crate::sim::START_MS,
        ended_ms: job.submitted_ms + took_ms(job) - crate::sim::START_MS,
    });
    let preemptions = world.ended().iter().map(|job| u64::from(job.attempt) - 1).sum();
    Outcome { ended: ended.collect(), preemptions, failures }
}
