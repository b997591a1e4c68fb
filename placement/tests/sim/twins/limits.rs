//! The twin for limits on jobs and GPU-hours: a job that waits for its user's running jobs or for a budget, and is
//! therefore not eligible, must delay no other job.

use std::sync::Arc;

use rowen_state::{
    Cluster,
    command::Command,
    model::{JobChange, LimitKind, reasons::Why},
    scheduler::{
        jobs::{Job, JobSpec},
        plans::Decision,
        pods::{PodCommand, PodNode},
    },
};

use super::{
    compare::Probe,
    generate::{CORES, Generator},
    picture,
    sim::Sim,
};
use crate::{
    limits,
    rules::Checker,
    workload::{MINUTE_MS, Workload},
};

pub(super) const INELIGIBLE: &str =
    "a job that waits for its user's limit or a budget delays no other";
pub(super) const OF_ROLES: &str = "a job with roles starts under limits";
pub(super) const OF_PODS: &str = "a job with pods starts under limits";
pub(super) const OVER_BUDGET: &str = "a job starts over budget";
const POD_CLASS: u64 = 7;

pub(super) fn accept_pods(sim: &mut Sim) {
    let node = Arc::new(PodNode {
        classes: [POD_CLASS].into(),
        cpus: CORES,
        memory_mib: 1 << 30,
        is_cordoned: false,
    });
    let all = sim.cluster.nodes().iter().map(|(id, _)| (id, Some(node.clone())));
    sim.apply(Command::Pods(PodCommand::SetNodes(all.collect()))).unwrap();
}

/// Gives a job the time limit that a budget needs, and sometimes lets it run pods.
pub(super) fn adapt(spec: &mut JobSpec, rng: &mut Workload) {
    spec.time_limit_ms.get_or_insert(rng.pick(&[5, 12, 30]) * MINUTE_MS);
    if rng.chance(20) && spec.control.array.is_none() {
        (*spec.run.pods, *spec.shape.nodes.pod_class) = (Some(Arc::default()), Some(POD_CLASS));
        spec.roles_mut().for_each(|role| *role.shape.nodes.pod_class = Some(POD_CLASS));
        *spec.control.progress = None;
    }
}

/// Checks the limits of the jobs that a plan has placed.
pub(super) fn check(
    before: &Cluster,
    after: &Cluster,
    decisions: &[Decision],
    checker: &mut Checker,
) {
    for decision in decisions {
        let (Decision::Start { job, why, .. }
        | Decision::Hold { job, why, .. }
        | Decision::Grow { job, why, .. }
        | Decision::Move { job, why, .. }) = decision
        else {
            continue;
        };
        let Some(job) = after.jobs().get(*job) else { continue };
        limits::check_start(after, job, checker, || {
            picture::twins(&format!("job {} starts", job.id), before, after)
        });
        let kinds = [
            (OF_ROLES, job.members.is_some()),
            (OF_PODS, job.spec.run.pods.is_some()),
            (OVER_BUDGET, *why == Why::OverBudget),
        ];
        let is_limited = limits::scopes(after, &job.spec).next().is_some();
        kinds
            .into_iter()
            .filter(|(_, is)| *is && is_limited)
            .for_each(|(kind, _)| checker.count(kind));
    }
}

/// Holds the jobs that are not eligible, and compares the fates of all others after a new job has arrived.
pub(super) fn without_ineligible_jobs(
    sim: &Sim,
    generator: &mut Generator,
    checker: &mut Checker,
) -> Option<()> {
    let mut spec = generator.job();
    adapt(&mut spec, generator.job_limits.as_mut()?);
    let is_ineligible = |job: &&Job| {
        let Some(Why::AtLimit { excess, reserved_for: None }) = job.reason.why() else {
            return false;
        };
        // Holding a task passes its turn under the array's own limit to another task.
        let takes_turn =
            |other: &Job| other.task_of.is_some() && other.reason.why() == Some(&Why::ArrayTurn);
        (excess.of_user || excess.kind == LimitKind::Budget)
            && !job.spec.is_replica()
            && !(job.task_of.is_some() && sim.cluster.jobs().values().any(takes_turn))
    };
    let held: Vec<_> = sim
        .cluster
        .queue()
        .chain(sim.cluster.cpu_queue())
        .filter(is_ineligible)
        .map(|job| job.id)
        .collect();
    let mut twin = (!held.is_empty()).then(|| sim.fork())?;
    for job in &held {
        twin.apply(Command::ChangeJob { job: *job, index: None, change: JobChange::Hold })?;
    }
    // Holding a task gives its array another row.
    (twin.cluster.meta().last_job == sim.cluster.meta().last_job).then_some(())?;
    let (probe, twin) = (Probe::new(sim, &spec, checker)?, Probe::new(&twin, &spec, checker)?);
    let mut others =
        probe.before.cluster.jobs().iter().map(|(id, _)| id).filter(|id| !held.contains(id));
    let changed = others.find(|id| probe.fate_of(*id) != twin.fate_of(*id));
    checker.check(INELIGIBLE, changed.is_none(), || probe.beside(&twin, changed.unwrap()));
    Some(())
}
