//! Checks that a gang preempts other workloads only when necessary. GPUs that are already being released must be used
//! first.
//!
//! The check uses simple counting and shares no code with the planner. It skips gangs that require more than GPUs
//! within one domain, and states in which GPUs are reserved for other workloads.

use std::collections::BTreeSet;

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{AllocationId, JobId, Place, reasons::Note},
    scheduler::{
        jobs::Job,
        nodes::{Allocation, GpuSlot, Node, Owner},
        plans::{Decision, Plan},
    },
};
use rowen_topology::{DomainId, Level, NodePos};

/// Returns the number of checked decisions, and the unnecessary preemptions. The plan must have been computed from
/// exactly this state.
pub(crate) fn check(cluster: &Cluster, plan: &Plan) -> (u64, Vec<String>) {
    let (mut checked, mut found) = (0, Vec::new());
    let evicts = |decision: &Decision| matches!(decision, Decision::Hold { .. });
    let Some(last) = plan.decisions.iter().rposition(evicts) else { return (0, found) };
    let mut cluster = cluster.clone();
    for decision in &plan.decisions[..=last] {
        if let Decision::Hold { job, places, victims, .. } = decision
            && let Some(job) =
                cluster.jobs().get(*job).filter(|job| is_plain(&cluster, job, places))
        {
            checked += 1;
            let wrong = in_vain(&cluster, job, places, victims).into_iter();
            found.extend(wrong.map(|what| format!("{what}, in {:?}", plan.decisions)));
        }
        carry_out(&mut cluster, decision.clone());
    }
    (checked, found)
}

/// Whether GPUs are reserved for a waiting job.
pub(crate) fn has_gpus_kept(job: &Job) -> bool {
    matches!(&job.reason, Note::Waits(wait) if wait.keeps())
}

/// Whether some free GPUs may be withheld from jobs and fillers. Ignores GPUs that are reserved for the job `but`.
pub(crate) fn keeps_gpus(cluster: &Cluster, but: Option<JobId>) -> bool {
    !cluster.reservations().is_empty()
        || crate::workload::market::is_on(cluster)
        || !cluster.impaired().is_empty()
        || !cluster.suspects().is_empty()
        || cluster.risks().len() > 0
        || cluster.spares().next().is_some()
        || cluster.lacking().next().is_some()
        || cluster.queue().any(|job| Some(job.id) != but && has_gpus_kept(job))
        || cluster.jobs().values().any(|job| is_restarting(cluster, job))
}

/// Whether an interrupted job or a required replica is between two attempts, in which it keeps its resources.
pub(crate) fn is_restarting(cluster: &Cluster, job: &Job) -> bool {
    let is_between = job.stopping.is_some() || (job.attempt > 0 && job.is_eligible());
    let restarts_alone = cluster.role_of(job).is_some_and(|(_, role)| role.restarts_alone);
    job.keeps_gpus() || (is_between && !job.spec.is_extra() && restarts_alone)
}

fn carry_out(cluster: &mut Cluster, decision: Decision) {
    let (at_ms, based_on) = (cluster.now_ms(), cluster.applied());
    let command = Command::CommitPlan(Plan { based_on, decisions: vec![decision] });
    let entry = Entry { at_ms, principal: "planner".into(), request: None, command };
    cluster.apply(based_on + 1, &entry);
}

/// Whether the gang can use any GPUs within one domain, and no free GPU is withheld from it.
fn is_plain(cluster: &Cluster, job: &Job, places: &[Place]) -> bool {
    let (spec, shape) = (&job.spec, &job.spec.shape);
    let any = spec.roles().is_none()
        && shape.groups.is_empty()
        && shape.spread.is_empty()
        && shape.nodes == Default::default()
        && shape.min_workers.is_none();
    let let_in = cluster.check_limits(spec, &cluster.gpus_of(places)).is_ok();
    let none_kept = !cluster.has_cells() && !keeps_gpus(cluster, Some(job.id));
    let claim = &spec.resources;
    let gpus_alone = claim.gpu_milli.is_none() && claim.cpus == 0 && claim.memory_mib == 0;
    // A gang that has failed avoids some nodes.
    any && gpus_alone && let_in && none_kept && job.retry.is_none()
}

/// Describes the unnecessary victims: those without whose GPUs the gang still fits into a domain of the same level.
fn in_vain(
    cluster: &Cluster,
    job: &Job,
    places: &[Place],
    victims: &[AllocationId],
) -> Vec<String> {
    let told = victims.iter().filter_map(|id| cluster.allocations().get(*id));
    let told: Vec<&Allocation> = told.filter(|victim| victim.stop.is_none()).collect();
    let notice_ms = told.iter().map(|victim| victim.notice_ms).max().unwrap_or(0);
    let leaves = |one: &&Allocation| goes_by(cluster, one, cluster.now_ms() + notice_ms);
    let leaving = cluster.allocations().values().filter(leaves).map(|one| one.id);
    let mut gone: BTreeSet<AllocationId> = leaving.chain(victims.iter().copied()).collect();
    let level = span(cluster, places);
    let mut found = Vec::new();
    for victim in told {
        gone.remove(&victim.id);
        let holds =
            |ordinal| room(cluster, job, DomainId { level, ordinal }, &gone) >= job.spec.workers;
        if (0..cluster.index().domains(level).len() as u32).any(holds) {
            found.push(format!(
                "allocation {} is preempted unnecessarily for job {}: the job fits in a {level:?} without that preemption",
                victim.id, job.id
            ));
        }
        gone.insert(victim.id);
    }
    found
}

/// Whether an allocation is already stopping and has a deadline no later than `by_ms`. Excludes allocations with
/// exclusive nodes, which release more than their own GPUs.
fn goes_by(cluster: &Cluster, one: &Allocation, by_ms: u64) -> bool {
    let alone = match one.owner {
        Owner::Gang { job, .. } => {
            cluster.jobs().get(job).is_none_or(|job| job.spec.shape.nodes.exclusive.is_some())
        }
        Owner::Instance { .. } => false,
    };
    !alone && one.stop.is_some_and(|stop| (cluster.now_ms()..=by_ms).contains(&stop.deadline_ms))
}

/// Returns the narrowest level at which one domain contains all places.
fn span(cluster: &Cluster, places: &[Place]) -> Level {
    let domain = |place: &Place, level| {
        cluster.pos_of(place.node).map(|pos| cluster.index().domain_of(pos, level))
    };
    let inside = |level: &Level| {
        places.iter().all(|place| domain(place, *level) == domain(&places[0], *level))
    };
    Level::ALL.into_iter().rev().find(inside).unwrap_or(Level::Site)
}

/// Returns the number of workers that fit into a domain after the allocations in `gone` have stopped.
fn room(cluster: &Cluster, job: &Job, domain: DomainId, gone: &BTreeSet<AllocationId>) -> u32 {
    let claim = &job.spec.resources;
    let open = |slot: &GpuSlot| {
        slot.healthy && slot.held.is_none() && slot.owners().all(|owner| gone.contains(&owner))
    };
    // A job avoids the GPU models on which all of its GPUs would exceed a limit.
    let is_within_limits = |node: &Node| {
        let gpus = [(node.gpu_model.clone(), u64::from(job.spec.workers * claim.gpus))];
        cluster.check_limits(&job.spec, &gpus.into()).is_ok()
    };
    let will_do = |node: &&Node| {
        node.schedulable()
            && !node.is_guest()
            && is_within_limits(node)
            && claim.gpu_model.as_ref().is_none_or(|model| *model == node.gpu_model)
            && !cluster.is_taken_whole(node, &[])
    };
    let nodes = cluster.index().domain(domain).nodes.clone();
    let nodes = nodes.map(|pos| cluster.node_at(NodePos(pos)));
    nodes.filter(will_do).map(|node| node.mask(open).count() / claim.gpus).sum()
}
