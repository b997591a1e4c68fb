//! The planner's slowest cases, on a cluster that is small enough for an instruction counter.

use anyhow::{Context as _, Result, ensure};
use rowen_placement::{Basis, Planner, plan, what_if};
use rowen_state::{Command, Decision, Replan, Start};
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

fn first_decision(world: &World, is_expected: fn(&Decision) -> bool) -> Result<f64> {
    counted(&mut || {
        ensure!(
            plan(&world.cluster).decisions.first().is_some_and(is_expected),
            "the plan is not the expected one"
        );
        Ok(())
    })
}
