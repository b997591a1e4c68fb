//! Measures the planner behind a backlog of large jobs, whose backfill reservations cover the whole cluster many times.

use anyhow::{Result, ensure};
use rowen_experiment::{Figure, percentile};
use rowen_placement::Planner;
use rowen_state::{
    command::Command,
    model::Replan,
    scheduler::{
        jobs::{JobSpec, JobState},
        queues::QueueSpec,
    },
};

use super::world::{Load, NODE_GPUS, World, gang};
use crate::bench::proc::cpu_us;

const JOBS: u32 = 1_000;
const QUEUES: u32 = 20;
const HOUR_MS: u64 = 3_600_000;
const SAMPLES: usize = 9;
const SMALL_JOB_TARGET_US: f64 = 50_000.0;

fn queue(number: u32) -> String {
    format!("team{}", number % QUEUES)
}

/// A busy cluster with the backlog, and the GPUs of each waiting job.
pub(crate) fn world(gpus: u32) -> Result<(World, u32)> {
    let mut world = World::limited(gpus, Load::Full95, Some(40 * HOUR_MS))?;
    for number in 0..QUEUES {
        world.apply(Command::SetQueue(QueueSpec::named(&queue(number))))?;
    }
    let size = (gpus / NODE_GPUS / 4) * NODE_GPUS;
    for number in 0..JOBS {
        let time_limit_ms = Some(u64::from(2 + number % 40) * HOUR_MS);
        world.submit(JobSpec {
            queue: queue(number),
            time_limit_ms,
            ..gang(size, NODE_GPUS, None)
        })?;
    }
    Ok((world, size))
}

/// The cost of a cycle that computes all reservations, and of all cycles from a small job's submission to the next tick.
pub(super) fn measure(gpus: u32) -> Result<[Figure; 2]> {
    let ((mut world, size), mut planner) = (world(gpus)?, Planner::default());
    let first_us = plan_us(&mut world, &mut planner, Replan::All)?;
    let mut small_us = Vec::new();
    for _ in 0..SAMPLES {
        let spec = JobSpec { queue: queue(0), time_limit_ms: Some(300_000), ..gang(1, 1, None) };
        let job = world.submit(spec)?;
        let mut us = 0.0;
        for replan in [Replan::New, Replan::New, Replan::Tick] {
            us += plan_us(&mut world, &mut planner, replan)?;
        }
        small_us.push(us);
        let state = world.cluster.jobs().get(job).map(|job| job.state);
        ensure!(state == Some(JobState::Starting) || gpus < 1_024, "the small job did not start");
        world.end(job)?;
        plan_us(&mut world, &mut planner, Replan::All)?;
    }
    let case = format!("gpus={gpus} pending={JOBS} gang={size}");
    let small = Figure::new("backlog_small_job", &*case, percentile(&small_us, 50), "us");
    Ok([Figure::new("backlog_cycle", case, first_us, "us"), small.at_most(SMALL_JOB_TARGET_US)])
}

/// Plans once and applies the plan. Returns the CPU time of planning.
pub(crate) fn plan_us(world: &mut World, planner: &mut Planner, replan: Replan) -> Result<f64> {
    let begun_us = cpu_us();
    let command = planner.plan(&world.cluster, replan);
    let us = cpu_us() - begun_us;
    if let Some(Command::CommitPlan(plan)) = command {
        world.commit(plan)?;
    }
    Ok(us)
}
