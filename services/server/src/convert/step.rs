//! Converts steps, and resolves the defaults of a request for one.

use std::collections::BTreeSet;

use rowen_api::v1;
use rowen_convert::hosts;
use rowen_state::{
    Cluster,
    model::FieldError,
    scheduler::{
        jobs::{Job, JobSpec},
        nodes::Allocation,
        steps::{JobStep, StepPart, StepSpec, Workers},
    },
};
use rowen_topology::hostlist;

use super::{given, node::distinct_host, node_name, on_wire, ordinals};

/// Decides how many workers a step uses, and how many tasks each of them runs.
pub(crate) fn step_spec(
    view: &Cluster,
    job: &Job,
    workers: Workers<'_>,
    session: u128,
    request: &v1::StepRequest,
) -> Result<StepSpec, FieldError> {
    let only = ranks_on(view, workers, &request.only_nodes, true)?;
    let excluded = ranks_on(view, workers, &request.exclude_nodes, false)?;
    let is_usable = |rank: &u32| {
        (only.is_empty() || only.contains(rank))
            && !excluded.contains(rank)
            && (request.ranks.is_empty() || request.ranks.binary_search(rank).is_ok())
    };
    let among: Vec<u32> = workers
        .all()
        .filter(|(_, worker)| worker.task.phase.live())
        .map(|(rank, _)| rank)
        .filter(is_usable)
        .collect();
    let is_restricted = !(only.is_empty() && excluded.is_empty() && request.ranks.is_empty());
    Ok(StepSpec {
        session,
        name: request.name.clone(),
        tasks: distribute(request, among.len() as u32, job.spec.processes_per_worker)?,
        among: if is_restricted { among } else { Vec::new() },
        gpus_per_task: request.gpus_per_task,
        gpus_per_node: request.gpus_per_node,
        cpus_per_task: request.cpus_per_task,
        overlap: request.overlap,
    })
}

/// The ranks of the workers on the nodes of a host list, which can contain names and addresses.
fn ranks_on(
    view: &Cluster,
    workers: Workers<'_>,
    list: &str,
    must_match: bool,
) -> Result<BTreeSet<u32>, FieldError> {
    let names = hosts("nodes", list)?;
    let (mut ranks, mut unmatched) = (BTreeSet::new(), names.clone());
    for (rank, worker) in workers.all() {
        let Some(node) = view.nodes().get(worker.task.node) else { continue };
        let known_as = [&node.name, &node.addr, &distinct_host(node)];
        for name in known_as.into_iter().filter(|name| names.contains(*name)) {
            ranks.insert(rank);
            unmatched.remove(name);
        }
    }
    match unmatched.first().filter(|_| must_match) {
        Some(name) => Err(FieldError::new(
            "nodes",
            format!("the job does not run on {name}"),
            "choose from the nodes in `rowen job show`",
        )),
        None => Ok(ranks),
    }
}

/// Spreads the tasks evenly. The first nodes get the remainder.
fn distribute(
    request: &v1::StepRequest,
    usable: u32,
    usual_per_node: u32,
) -> Result<Vec<u32>, FieldError> {
    if !request.tasks_by_rank.is_empty() {
        let problem = "the step's groups do not match the job's running workers";
        return (request.tasks_by_rank.len() == usable as usize)
            .then(|| request.tasks_by_rank.clone())
            .ok_or_else(|| FieldError::new("nodes", problem, "request fewer nodes"));
    }
    let (tasks, per_node) = (given(request.tasks), given(request.tasks_per_node));
    let nodes = given(request.nodes).unwrap_or(match (tasks, per_node) {
        (Some(tasks), Some(per_node)) => tasks.div_ceil(per_node),
        _ => tasks.unwrap_or(usable).min(usable).max(1),
    });
    if nodes > usable {
        return Err(FieldError::new(
            "nodes",
            format!("the step needs {nodes}, but can use only {usable} of the job's nodes"),
            "request fewer nodes, and check that the job is not stopping",
        ));
    }
    let tasks = tasks.unwrap_or(nodes.saturating_mul(per_node.unwrap_or(usual_per_node)));
    if tasks < nodes || per_node.is_some_and(|most| tasks.div_ceil(nodes) > most) {
        let fix =
            "request at least one task for each node, and no more than the tasks per node allow";
        return Err(FieldError::new(
            "tasks",
            format!("{tasks} cannot be divided among {nodes} nodes"),
            fix,
        ));
    }
    Ok((0..nodes).map(|node| tasks / nodes + u32::from(node < tasks % nodes)).collect())
}

pub(crate) fn step_to_proto(view: &Cluster, step: &JobStep) -> v1::Step {
    let mut nodes: Vec<String> = step.parts.iter().map(|part| node_name(view, part.node)).collect();
    nodes.dedup();
    let state = match (step.started_ms, step.ended_ms, step.exit_code) {
        (None, None, _) => "waiting",
        (_, None, _) => "running",
        (_, _, None) => "cancelled",
        (_, _, Some(0)) => "completed",
        _ => "failed",
    };
    v1::Step {
        number: step.id.number,
        name: step.spec.name.clone(),
        state: state.into(),
        attempt: step.attempt,
        nodes: hostlist::compress(&nodes),
        workers: step.spec.tasks.len() as u32,
        tasks: step.spec.tasks.iter().sum(),
        gpus: step.parts.iter().map(|part| part.gpus.count()).sum(),
        submitted_ms: step.submitted_ms,
        started_ms: on_wire(step.started_ms),
        ended_ms: on_wire(step.ended_ms),
        exit_code: step.exit_code,
        usage: step
            .ended_ms
            .and_then(|_| super::step_usage::step_usage_to_proto(view, step, *step.usage)),
    }
}

/// The parts of steps that should run on one worker.
pub(super) fn desired_steps(
    view: &Cluster,
    allocation: &Allocation,
    rank: u32,
) -> Vec<v1::DesiredStep> {
    let desired = |(step, part): (&JobStep, &StepPart)| v1::DesiredStep {
        number: step.id.number,
        session: session_to_proto(step.spec.session),
        tasks: part.tasks,
        gpus: ordinals(part.gpus),
        gpus_per_task: on_wire(step.spec.gpus_per_task),
        cpus_per_task: on_wire(step.spec.cpus_per_task),
        signals: step.signals.iter().copied().collect(),
        workers: step.parts.len() as u32,
    };
    view.steps_on(allocation, rank).map(desired).collect()
}

pub(crate) fn session_to_proto(session: u128) -> String {
    format!("{session:032x}")
}

pub(crate) fn session_from_proto(text: &str) -> Option<u128> {
    u128::from_str_radix(text, 16).ok().filter(|_| text.len() == 32)
}

/// The kind of a job, which is empty for a gang.
pub(super) fn kind_to_proto(spec: &JobSpec) -> String {
    if spec.runs_once() { spec.run.kind.as_str().into() } else { String::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_spread_over_four_nodes() {
        let check = |nodes, tasks, tasks_per_node, expect: &[u32]| {
            let request = v1::StepRequest { nodes, tasks, tasks_per_node, ..Default::default() };
            assert_eq!(distribute(&request, 4, 2).unwrap_or_default(), expect);
        };
        check(0, 0, 0, &[2, 2, 2, 2]);
        check(1, 0, 0, &[2]);
        check(0, 2, 0, &[1, 1]);
        check(0, 6, 0, &[2, 2, 1, 1]);
        check(0, 6, 3, &[3, 3]);
        check(5, 0, 0, &[]);
        check(3, 2, 0, &[]);
        check(2, 7, 3, &[]);
    }
}
