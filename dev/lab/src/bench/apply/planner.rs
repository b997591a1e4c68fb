//! The planner's slowest cases, on a cluster that is small enough for an instruction counter.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use rowen_placement::{Basis, Planner, plan, what_if};
use rowen_state::{
    command::{Command, Entry},
    model::{LimitKind, Replan, reasons::Start},
    scheduler::{jobs::JobSpec, limits::QueueLimits, plans::Decision, queues::QueueSpec},
};
use rowen_topology::NodePos;

use crate::bench::placement::{
    backlog,
    world::{Load, NODE_GPUS, World, gang},
};
use crate::bench::proc::counted;

const GPUS: u32 = 16_384;

pub(super) fn full_cluster() -> Result<f64> {
    let mut world = World::new(GPUS, Load::Full95)?;
    world.submit(gang(GPUS / 8, NODE_GPUS, None))?;
    first_decision(
        &world,
        |one| matches!(one, Decision::Wait { reason, .. } if reason.start == Start::Kept),
    )
}

pub(super) fn victims() -> Result<f64> {
    let mut world = World::new(GPUS, Load::Half)?;
    world.fill()?;
    world.submit(gang(GPUS / 8, NODE_GPUS, None))?;
    first_decision(&world, |one| matches!(one, Decision::Hold { .. }))
}

pub(super) fn backlog() -> Result<f64> {
    let (world, _) = backlog::world(GPUS)?;
    first_decision(
        &world,
        |one| matches!(one, Decision::Wait { reason, .. } if matches!(reason.start, Start::By(_))),
    )
}

pub(super) fn preview() -> Result<f64> {
    let ((mut world, _), mut planner) = (backlog::world(GPUS)?, Planner::default());
    backlog::plan_us(&mut world, &mut planner, Replan::All)?;
    let node = world.cluster.node_at(NodePos(1)).id;
    counted(&mut || {
        let drain = vec![Command::DrainNode { node, reason: "repair".into() }];
        let found = what_if(Basis::new(&world.cluster, planner.waiting()), drain).ok();
        found.filter(|found| !found.jobs.is_empty()).map(drop).context("the drain affects no job")
    })
}

/// No limit is reached, because a job at a limit skips the rest of the planner's work.
pub(super) fn users(has_limits: bool) -> Result<f64> {
    const JOBS: u32 = 100_000;
    const USERS: u32 = 1_000;
    const QUEUES: u32 = 10;
    use LimitKind::{Budget, JobGpus, JobNodes, Running, Submitted};
    let mut world = World::new(64, Load::Empty)?;
    let set = |kinds: &[LimitKind]| {
        let most = |kind| if kind == Budget { 1 << 50 } else { u64::from(JOBS) };
        kinds.iter().filter(|_| has_limits).map(|kind| (*kind, most(*kind).into())).collect()
    };
    let limits = QueueLimits {
        total: set(&[Running, Submitted, Budget]),
        each_user: set(&[Running, Submitted, JobGpus, JobNodes, Budget]),
        ..QueueLimits::default()
    };
    for queue in 0..QUEUES {
        let spec = QueueSpec {
            limits: Arc::new(limits.clone()).into(),
            ..QueueSpec::named(&format!("q{queue}"))
        };
        world.apply(Command::SetQueue(spec))?;
    }
    for number in 0..JOBS {
        let gpus = NODE_GPUS << (number % 3);
        let (queue, time_limit_ms) = (format!("q{}", number % QUEUES), Some(3_600_000));
        let spec = JobSpec { queue, time_limit_ms, ..gang(gpus, NODE_GPUS, None) };
        let principal = format!("operator/user-{}", number % USERS).as_str().into();
        let entry = Entry {
            at_ms: world.cluster.now_ms(),
            principal,
            request: None,
            command: Command::SubmitJob(spec),
        };
        let answer = world.cluster.apply(world.cluster.applied() + 1, &entry).answer;
        ensure!(matches!(answer, Some(Ok(_))), "{answer:?}");
    }
    world.settle()?;
    counted(&mut || {
        ensure!(plan(&world.cluster).decisions.is_empty(), "the plan is not empty");
        Ok(())
    })
}

/// Seven of every eight queues are at their limits, beside idle nodes. In one of them, an urgent job must preempt.
pub(super) fn full_queues() -> Result<f64> {
    const QUEUES: u32 = 64;
    const LIMIT_GPUS: u32 = 128;
    let mut world = World::new(GPUS, Load::Empty)?;
    let job = |queue: u32, nodes: u32| JobSpec {
        queue: format!("q{queue}"),
        time_limit_ms: Some(3_600_000 * u64::from(nodes)),
        ..gang(nodes * NODE_GPUS, NODE_GPUS, None)
    };
    for queue in 0..QUEUES {
        let mut spec = QueueSpec { preempts: true, ..QueueSpec::named(&format!("q{queue}")) };
        spec.quota.guarantee_gpus = u64::from(LIMIT_GPUS / 2);
        spec.quota.limit_gpus = Some(LIMIT_GPUS.into());
        world.apply(Command::SetQueue(spec))?;
        for number in 0..if queue % 8 == 7 { 2 } else { 32 } {
            world.submit(job(queue, 1 << (number % 3)))?;
        }
    }
    world.settle()?;
    let urgent = job(0, 4);
    world.submit(JobSpec { priority: urgent.priority + 1, ..urgent })?;
    counted(&mut || {
        let is_hold = |one: &Decision| matches!(one, Decision::Hold { .. });
        ensure!(plan(&world.cluster).decisions.iter().any(is_hold), "no job preempts");
        Ok(())
    })
}

fn first_decision(world: &World, is_expected: fn(&Decision) -> bool) -> Result<f64> {
    counted(&mut || {
        ensure!(
            plan(&world.cluster).decisions.first().is_some_and(is_expected),
            "the plan is not the expected one"
        );
        Ok(())
    })
}
