//! Decides why an attempt has failed. The first exit is seldom the culprit, because workers fail when they lose a peer.
//!
//! A fatal fault of the job's GPUs or nodes outranks a death by signal, which outranks an error exit. The attempt ends
//! only after all its workers have exited, and the agents have had time to report faults.

use crate::{
    Cluster,
    model::{
        Earlier, JobId, NodeId, Outcome, Part,
        reasons::{EndCause, Loss, Note, RoleWhy, StopKind, Why},
    },
    scheduler::{
        jobs::{Job, JobState, Recovery},
        nodes::{Allocation, Liveness, Node, Seer, Stop, StopReason, Task, TaskPhase},
        roles::ReplicasPhase,
        steps::JobKind,
    },
};

/// How long an attempt waits for evidence after its first failure, with the default heartbeat timeout or a longer one.
const WAIT_MS: u64 = 4_000;
/// A task that is killed within this time of its deadline was killed by its agent.
const KILL_SLACK_MS: u64 = 1_000;
/// A launcher can take this long to exit after a GPU error has killed one of its processes.
const CORDON_MS: u64 = 60_000;
const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;
/// The highest signal number on Linux.
const LAST_SIGNAL: i32 = 64;

/// Whether an attempt that stops for this reason is already broken, so that its survivors can rarely save their work.
pub(crate) fn is_breakdown(cluster: &Cluster, why: &Why) -> bool {
    match why {
        Why::Roles(RoleWhy::Member { why, .. }) => is_breakdown(cluster, why),
        Why::NodeOut { .. } => false,
        // A GPU that an operator or a check has marked may still work.
        Why::GpuDown { node, gpu, .. } => cluster.nodes.get(*node).is_some_and(|node| {
            let part = Part::Gpu { node: node.name.clone(), gpu: *gpu as u16 };
            cluster.health_of(&part).is_some_and(|health| health.seer == Seer::Agent)
        }),
        _ => matches!(why.stop_kind(), Some(StopKind::JobFailure | StopKind::NodeFailure)),
    }
}

/// Begins to collect evidence if a job has just begun to stop for a failure that may not be its own.
pub(crate) fn open(cluster: &mut Cluster, id: JobId, outcome: &mut Outcome) {
    let job = cluster.jobs.get(id).expect("the job is stopping");
    let own = job.allocation.and_then(|own| cluster.allocations.get(own));
    let Some(own) = own.filter(|_| cluster.has(Earlier::Recovery) && is_blamed(job)) else {
        return;
    };
    // The network fault that the job has tolerated may have broken its connections.
    let is_cut_off = |task: &&Task| {
        let node = cluster.nodes.get(task.node);
        task.phase.live() && node.is_some_and(|node| is_tolerated(own, node))
    };
    let cut_off = own.tasks.iter().find(is_cut_off).map(|task| task.node);
    let timeout_ms = cluster.meta.timing.map_or(0, |in_force| in_force.timing.node_lease_ms);
    let mut wait_ms = WAIT_MS.min(timeout_ms * 2 / 5);
    if job.is_small_task() {
        // Otherwise, the tasks of a sweep that fail at once would hold most of its GPUs.
        wait_ms = wait_ms.min(cluster.meta.now_ms.saturating_sub(own.bound_ms));
    }
    let has_hardware = cluster.jobs.get(job.whole()).is_some_and(|whole| whole.spec.gpus() > 0);
    if wait_ms > 0 && has_hardware && *job.spec.run.kind != JobKind::Interactive {
        let decide_ms = cluster.meta.now_ms + wait_ms;
        let job = cluster.jobs.get_mut(id).expect("looked up above");
        job.recovery.get_or_insert_default().decide_ms = Some(decide_ms);
        cluster.list_job(id);
    }
    if let Some(node) = cut_off {
        add_fault(cluster, id, StopReason::NodeLost, &Why::NodeLost(node), outcome);
    }
}

/// Whether only its tolerance keeps an attempt running on a node.
fn is_tolerated(attempt: &Allocation, node: &Node) -> bool {
    *attempt.service.tolerance_ms > 0
        && node.liveness == Liveness::Silent
        && !node.witnessing.is_awaited
        && !node.is_firm()
}

/// Whether a row is stopping for a failure of the job itself, as far as is known now.
fn is_blamed(row: &Job) -> bool {
    row.reason.why().and_then(Why::stop_kind) == Some(StopKind::JobFailure)
        && matches!(row.reason, Note::Stops(_))
}

/// The job with roles that stops as a whole together with this replica.
fn stopping_whole<'c>(cluster: &'c Cluster, row: &'c Job) -> Option<&'c Job> {
    let (whole, _) = cluster.role_of(row)?;
    (whole.phase() == Some(ReplicasPhase::Stopping) && is_blamed(whole)).then_some(whole)
}

/// Makes a fault of a job's hardware the cause of its stop, if the job has been blamed so far.
pub(crate) fn add_fault(
    cluster: &mut Cluster,
    id: JobId,
    reason: StopReason,
    why: &Why,
    outcome: &mut Outcome,
) {
    let is_fault = match why {
        Why::NodeOut { node, .. } => cluster.fails_checks(*node),
        // An agent also reports a worker as lost if it is stopped before it has started.
        Why::WorkerLost { how: Loss::Reported(..), .. } => {
            cluster.jobs.get(id).is_some_and(|job| job.running_ms.is_some())
        }
        _ => true,
    };
    if !(cluster.has(Earlier::Recovery) && reason.is_loss() && is_fault) {
        return;
    }
    let job = cluster.jobs.get(id).expect("an allocation's owner exists");
    let (shared, whole) = (cluster.about_member(job, why.clone()), stopping_whole(cluster, job));
    let rows: Vec<&Job> = match whole {
        Some(whole) => cluster.tasks_of(whole.id).chain([whole]).collect(),
        None => vec![job],
    };
    let rows: Vec<JobId> =
        rows.into_iter().filter(|row| is_blamed(row)).map(|row| row.id).collect();
    for row_id in rows {
        let row = cluster.jobs.get_mut(row_id).expect("it was just listed");
        if row.stopping == Some(StopReason::NoProgress) {
            row.hang.iter_mut().for_each(|hang| hang.number = hang.number.saturating_sub(1));
        }
        // The faulty replica may have been stopping only because another one had failed.
        if matches!(row.stopping, Some(StopReason::TaskFailed | StopReason::NoProgress))
            || (row_id == id && row.stopping == Some(StopReason::Requeued))
        {
            row.stopping = Some(reason);
        }
        let why = if row_id == id { why } else { &shared };
        cluster.say(row_id, Note::Stops(why.clone()), outcome);
        Recovery::begin(cluster, row_id, why);
    }
}

/// Whether an attempt whose tasks have all ended must wait before its cause is decided.
pub(crate) fn is_awaited(cluster: &Cluster, job: &Job) -> bool {
    let is_live = |row: &Job| {
        let own = row.allocation.and_then(|own| cluster.allocations.get(own));
        own.is_some_and(|own| cluster.tally(own).live > 0)
    };
    let others_run = || {
        stopping_whole(cluster, job).is_some_and(|whole| cluster.tasks_of(whole.id).any(is_live))
    };
    job.state == JobState::Stopping
        && is_blamed(job)
        && job.decide_ms().is_some_and(|ms| cluster.meta.now_ms < ms || others_run())
}

/// Stops collecting evidence. If a worker failed, a worker that a signal killed becomes the cause.
pub(crate) fn close(cluster: &mut Cluster, id: JobId, outcome: &mut Outcome) {
    if let Some(why) = recent_cordon(cluster, id) {
        add_fault(cluster, id, StopReason::GpuDown, &why, outcome);
    }
    let job = cluster.jobs.get_mut(id).expect("an allocation's owner exists");
    job.recovery.iter_mut().for_each(|recovery| recovery.decide_ms = None);
    let job = cluster.jobs.get(id).expect("looked up above");
    // The exit code of a batch job is that of its script.
    let is_open = cluster.has(Earlier::Recovery)
        && job.stopping == Some(StopReason::TaskFailed)
        && !job.spec.runs_once();
    let Some(Why::WorkerFailed { exit_code, cause, .. }) = job.reason.why().filter(|_| is_open)
    else {
        return;
    };
    let own = job.allocation.and_then(|own| cluster.allocations.get(own));
    let Some((own, stop)) = own.and_then(|own| Some((own, own.stop?))) else { return };
    if signal_of(*exit_code).is_some() || **cause == Some(EndCause::OutOfMemory) {
        return;
    }
    let whole = stopping_whole(cluster, job);
    let others = whole.into_iter().flat_map(|whole| cluster.tasks_of(whole.id));
    let rows = others.filter(|row| row.id != id).map(|row| {
        let attempt = row.allocation.and_then(|own| cluster.allocations.get(own));
        (row, attempt.map_or(&row.last_tasks, |attempt| &attempt.tasks))
    });
    let killed = [(job, &own.tasks)].into_iter().chain(rows).flat_map(|(row, tasks)| {
        let tasks = (0u32..).zip(tasks.iter()).filter(|(_, task)| task.since_ms >= own.bound_ms);
        tasks.filter_map(move |(rank, task)| Some((row, rank, task, killed_with(row, stop, task)?)))
    });
    let Some((row, rank, task, exit_code)) = killed.min_by_key(|(_, _, task, _)| task.since_ms)
    else {
        return;
    };
    let Task { node, message, cause, .. } = task.clone();
    let why = Why::WorkerFailed { rank, node, exit_code, message, cause };
    let shared = cluster.about_member(row, why.clone());
    let (why, whole) = (if row.id == id { why } else { shared.clone() }, whole.map(|job| job.id));
    cluster.jobs.get_mut(id).expect("looked up above").exit_code = exit_code;
    cluster.say(id, Note::Stops(why), outcome);
    if let Some(whole) = whole {
        cluster.say(whole, Note::Stops(shared), outcome);
    }
}

/// A GPU of a failed attempt that its agent cordoned around the time of the failure. A cordon lets a program finish, but
/// the error behind it may have killed the program.
fn recent_cordon(cluster: &Cluster, id: JobId) -> Option<Why> {
    let job = cluster.jobs.get(id).filter(|job| job.stopping == Some(StopReason::TaskFailed))?;
    let own = cluster.allocations.get(job.allocation?)?;
    let failed_ms = own.stop?.since_ms;
    own.tasks.iter().find_map(|task| {
        let node = cluster.nodes.get(task.node)?;
        task.gpus.without(node.mask(|slot| slot.healthy)).iter().find_map(|gpu| {
            let health =
                cluster.health_of(&Part::Gpu { node: node.name.clone(), gpu: gpu as u16 })?;
            let is_recent =
                health.seer == Seer::AgentCordon && health.since_ms + CORDON_MS >= failed_ms;
            is_recent.then(|| Why::GpuDown { node: node.id, gpu, message: health.reason.clone() })
        })
    })
}

/// The exit code of a task that died of a signal that Rowen did not send.
fn killed_with(job: &Job, stop: Stop, task: &Task) -> Option<i32> {
    let TaskPhase::Exited { code } = task.phase else { return None };
    if code != 0 && *task.cause == Some(EndCause::OutOfMemory) {
        return Some(code);
    }
    let is_sent = match signal_of(code)? {
        SIGTERM => task.since_ms >= stop.since_ms,
        SIGKILL => task.since_ms + KILL_SLACK_MS >= stop.deadline_ms,
        number => {
            let mut sent = job.signals.iter().flat_map(|signals| &signals.sent);
            sent.any(|(_, signal)| signal.number as i32 == number)
        }
    };
    (!is_sent).then_some(code)
}

/// Shells and launchers report the signal that killed their child in this way.
fn signal_of(exit_code: i32) -> Option<i32> {
    Some(exit_code - 128).filter(|number| (1..=LAST_SIGNAL).contains(number))
}

/// Blames a node for the failures of the `jobs` that were [`tolerating`] its network fault.
pub(crate) fn blame_node(
    cluster: &mut Cluster,
    node: NodeId,
    jobs: &[JobId],
    outcome: &mut Outcome,
) {
    for id in jobs {
        if cluster.jobs.get(*id).is_some_and(|job| job.state == JobState::Stopping) {
            add_fault(cluster, *id, StopReason::NodeLost, &Why::NodeLost(node), outcome);
        }
    }
}

/// The jobs with workers on other nodes that continue on an unreachable node only because of their tolerance.
pub(crate) fn tolerating(cluster: &Cluster, node: NodeId) -> Vec<JobId> {
    let node = cluster.nodes.get(node).expect("the caller looked it up");
    let attempts = node.owners().into_iter().filter_map(|id| cluster.allocations.get(id));
    let jobs = attempts.filter(|own| is_tolerated(own, node)).filter_map(|own| {
        let job = cluster.jobs.get(own.owner.job()?)?;
        (job.spec.is_replica() || own.nodes().any(|other| other != node.id)).then_some(job.id)
    });
    jobs.collect()
}
