//! Gives some jobs roles, and changes the ranges of their replicas. `checks/roles.rs` checks the outcomes.

use rowen_state::{
    Cluster,
    command::Command,
    model::{JobChange, ReplicaRange, Settings},
    scheduler::{
        jobs::{Job, JobSpec, Resources, Shape},
        roles::{JobRole, Roles},
    },
};

use crate::world::rng::Rng;

const ELASTIC_ROLE: &str = "train";

/// Occasionally turns a gang into a job with a small first role and a role of replicas.
pub(crate) fn job(mut spec: JobSpec, rng: &mut Rng) -> JobSpec {
    if spec.resources.gpus == 0 || spec.control.array.is_some() || !rng.chance(20) {
        return spec;
    }
    let role = |name: &str, gpus: u32| JobRole {
        name: name.into(),
        min: 1,
        max: 1,
        workers: 1,
        processes_per_worker: 1,
        resources: Resources { gpus, ..Resources::default() },
        ..JobRole::default()
    };
    let (restarts_alone, min) = (!spec.runs_once() && rng.chance(70), rng.between(1, 2) as u32);
    let first = JobRole {
        must_finish: spec.runs_once() || rng.chance(30),
        ..role("head", rng.between(0, 1) as u32)
    };
    let replicas = JobRole {
        min,
        max: min + if restarts_alone { rng.between(0, 3) as u32 } else { 0 },
        restarts_alone,
        restarts: u32::from(restarts_alone),
        must_finish: true,
        after: (!spec.runs_once() && rng.chance(40))
            .then(|| first.name.clone())
            .into_iter()
            .collect(),
        workers: spec.workers.min(2),
        ..role(ELASTIC_ROLE, spec.resources.gpus.min(2))
    };
    *spec.control.roles =
        Some(Roles { all: vec![first, replicas], below_min_ms: rng.between(5_000, 60_000) }.into());
    spec.shape = Shape::default();
    spec.take_size_from_roles();
    spec
}

pub(crate) fn change(cluster: &Cluster, rng: &mut Rng) -> Option<Command> {
    let jobs: Vec<&Job> =
        cluster.jobs().values().filter(|job| job.members.is_some() && !job.state.ended()).collect();
    let (job, min) = (rng.pick(&jobs)?.id, rng.between(1, 2) as u32);
    let range =
        ReplicaRange { role: ELASTIC_ROLE.into(), min, max: min + rng.between(0, 3) as u32 };
    let change =
        JobChange::Set(Settings { replicas: Some(Box::new(range)).into(), ..Settings::default() });
    Some(Command::ChangeJob { job, index: None, change })
}
