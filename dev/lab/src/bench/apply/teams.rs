//! Submissions and planning cycles of 5,000 users, whose teams each have a queue, a guarantee and a budget.

use std::sync::Arc;

use anyhow::{Result, ensure};
use rowen_placement::plan;
use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::LimitKind,
    scheduler::{
        jobs::JobSpec,
        limits::QueueLimits,
        queues::QueueSpec,
        teams::{TeamCommand, TeamSettings},
    },
};

use crate::bench::placement::world::{Load, NODE_GPUS, World, gang};
use crate::bench::proc::counted;

const USERS: u32 = 5_000;
const GPUS: u32 = 4_096;
const JOBS: u32 = 4 * USERS;

/// A full cluster, in which every user has waiting jobs.
fn world(teams: u32) -> Result<World> {
    let mut world = World::new(GPUS, Load::Empty)?;
    let limits = Arc::new(QueueLimits {
        total: [(LimitKind::Budget, (1 << 50).into())].into(),
        ..QueueLimits::default()
    });
    for team in 0..teams {
        let settings = TeamSettings {
            token_limits: None,
            account: QueueSpec {
                limits: limits.clone().into(),
                ..QueueSpec::named(&format!("team-{team}"))
            },
            queue: None,
            members: Some(
                (team..USERS).step_by(teams as usize).map(|user| format!("user-{user}")).collect(),
            ),
            leads: None,
            guarantee_gpus: Some((4_000 / teams).into()),
        };
        world.apply(Command::Team(TeamCommand::Set(Box::new(settings))))?;
    }
    apply(&mut world.cluster, &submissions(teams, JOBS))?;
    world.settle()?;
    Ok(world)
}

fn submissions(teams: u32, count: u32) -> Vec<Entry> {
    let entry = |number: u32| {
        let user = number % USERS;
        let spec = JobSpec {
            tenant: JobSpec::NO_TENANT.into(),
            queue: format!("team-{}", user % teams),
            time_limit_ms: Some(3_600_000),
            ..gang(NODE_GPUS, NODE_GPUS, None)
        };
        Entry {
            at_ms: 0,
            principal: format!("user/user-{user}").as_str().into(),
            request: None,
            command: Command::SubmitJob(spec),
        }
    };
    (0..count).map(entry).collect()
}

fn apply(cluster: &mut Cluster, entries: &[Entry]) -> Result<()> {
    entries.iter().try_for_each(|entry| {
        let answer = cluster.apply(cluster.applied() + 1, entry).answer;
        ensure!(matches!(answer, Some(Ok(_))), "{answer:?}");
        Ok(())
    })
}

pub(super) fn submit(teams: u32) -> Result<f64> {
    let (mut world, entries) = (world(teams)?, submissions(teams, USERS));
    counted(&mut || apply(&mut world.cluster, &entries))
}

pub(super) fn cycle(teams: u32) -> Result<f64> {
    let world = world(teams)?;
    counted(&mut || {
        ensure!(plan(&world.cluster).decisions.is_empty(), "the plan is not empty");
        Ok(())
    })
}
