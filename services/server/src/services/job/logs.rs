//! Locates a job's logs. Each worker has one log, on the node where it runs or ran.

use rowen_api::v1;
use rowen_state::scheduler::nodes::TaskPhase;
use rowen_state::{
    Cluster,
    model::{NodeId, codec},
    scheduler::{
        jobs::{AttemptNodes, Job},
        steps::{JobStep, StepId},
    },
};
use tonic::Status;

use super::tenant::Seen;
use crate::{
    identity::rights::Deed,
    server::Server,
    services::logs::{Source, check_stream},
    storage::archive::archive_status,
};

/// The phase of a task that its agent could not launch.
const NOT_LAUNCHED: TaskPhase = TaskPhase::Exited { code: 125 };

/// Fails unless the caller may read the job's logs.
pub(super) fn authorize(server: &Server, seen: &Seen<'_>, job: &Job) -> Result<(), Status> {
    if seen.principal.may(seen.view, Deed::ReadLogs, job) {
        return Ok(());
    }
    server.audit.denied(seen.principal.to_string(), "read the logs of another user's job".into());
    let (label, user) = (seen.label(job), seen.view.user_of_job(job).name);
    Err(Status::permission_denied(format!(
        "only {user} and operators can read the logs of job {label}; to share a job's logs, submit it with --share-logs"
    )))
}

/// The logs that a request asks for.
pub(super) fn sources(
    server: &Server,
    seen: &Seen<'_>,
    job: &Job,
    request: &v1::ReadLogsRequest,
) -> Result<Vec<Source>, Status> {
    let (attempt, step) = attempt_and_step(server, seen, job, request)?;
    if seen.view.allocation_of(job.id, attempt).is_some_and(|own| *own.service.is_deferred)
        && let Some((_, role)) = seen.view.role_of(job)
    {
        return Err(Status::failed_precondition(format!(
            "job {} has no log yet, because it is launched when {} is ready; use --follow to wait",
            seen.label(job),
            role.after.join(", ")
        )));
    }
    let nodes = nodes(server, seen, job, attempt)?;
    if request.rank.is_some_and(|rank| rank as usize >= nodes.len()) {
        return Err(no_such_rank(seen, job, attempt, nodes.len()));
    }
    let wanted = (0..).zip(nodes).filter(|(rank, _)| request.rank.is_none_or(|only| only == *rank));
    let wanted = wanted.filter(|(rank, _)| has_log(job, step.as_ref(), *rank));
    Ok(wanted
        .map(|(rank, node)| {
            let mut source = Source::new(
                seen.view,
                rank,
                node,
                read_log(job, (attempt, rank), step.as_ref(), request),
            );
            let task = job
                .last_tasks
                .get(rank as usize)
                .filter(|_| attempt == job.attempt && job.state.ended());
            source.may_be_missing = task.is_some_and(|task| task.phase == NOT_LAUNCHED);
            source
        })
        .collect())
}

/// Checks a request, and returns the attempt and the step that it selects.
pub(super) fn attempt_and_step(
    server: &Server,
    seen: &Seen<'_>,
    job: &Job,
    request: &v1::ReadLogsRequest,
) -> Result<(u32, Option<JobStep>), Status> {
    let view = seen.view;
    check_stream(&request.stream)?;
    if let Some(index) = job.array.as_ref().and_then(|array| array.spec.indexes().next()) {
        let number = seen.label(job);
        let why = format!(
            "job {number} is an array; specify one of its tasks, for example {number}_{index}"
        );
        return Err(Status::failed_precondition(why));
    }
    if let Some(group) = &*job.spec.run.pods {
        return Err(Status::failed_precondition(format!(
            "job {} runs Kubernetes pods; use `kubectl logs --namespace {}`",
            seen.label(job),
            group.namespace
        )));
    }
    if job.attempt == 0 {
        return Err(Status::failed_precondition(format!(
            "job {} has not started; run `rowen why` to see the reason",
            seen.label(job)
        )));
    }
    let attempt = if request.attempt == 0 { job.attempt } else { request.attempt };
    let step = request.step.map(|number| {
        let step = super::lookup::step(
            server.log.replica.archive(),
            view,
            StepId { job: job.id, number },
        )?;
        let missing = || {
            Status::not_found(format!(
                "step {number} of job {} has not started; see `rowen job show`",
                seen.label(job)
            ))
        };
        step.filter(|step| step.started_ms.is_some()).ok_or_else(missing)
    });
    let step = step.transpose()?;
    let attempt = step.as_ref().map_or(attempt, |step| step.attempt);
    if attempt > job.attempt {
        let what = format!("attempt: job {} has had {} attempts", seen.label(job), job.attempt);
        return Err(Status::not_found(what));
    }
    Ok((attempt, step))
}

pub(super) fn no_such_rank(seen: &Seen<'_>, job: &Job, attempt: u32, workers: usize) -> Status {
    Status::not_found(format!(
        "rank: attempt {attempt} of job {} had {workers} workers; ranks start at 0",
        seen.label(job)
    ))
}

/// Whether the worker with this rank in the job runs the job's command or the step.
pub(super) fn has_log(job: &Job, step: Option<&JobStep>, rank: u32) -> bool {
    step.map_or(rank == 0 || !job.spec.runs_once(), |step| step.part(rank).is_some())
}

/// The request to the agent of one worker of a gang.
pub(super) fn read_log(
    gang: &Job,
    (attempt, rank): (u32, u32),
    step: Option<&JobStep>,
    request: &v1::ReadLogsRequest,
) -> v1::ReadLog {
    v1::ReadLog {
        read: 0, // It is set when the request is sent.
        owner: Some(v1::Owner {
            kind: v1::OwnerKind::Job.into(),
            id: gang.id.0,
            name: gang.spec.name.clone(),
            part: attempt.into(),
        }),
        rank,
        tenant: gang.spec.tenant.clone(),
        stream: request.stream.clone(),
        follow: request.follow && !gang.state.ended(),
        tail_lines: request.tail_lines,
        since_unix_ms: request.since_unix_ms,
        pieces: request.pieces,
        gaps: request.gaps,
        gpu_span_ms: 0,
        repository: None,
        session: step
            .iter()
            .map(|step| crate::convert::session_to_proto(step.spec.session))
            .collect(),
    }
}

/// The node on which each worker of an attempt runs or ran, by rank.
pub(super) fn nodes(
    server: &Server,
    seen: &Seen<'_>,
    job: &Job,
    attempt: u32,
) -> Result<Vec<NodeId>, Status> {
    if attempt < job.attempt {
        let key = Cluster::attempt_key(job.id, attempt);
        let found = server.log.replica.archive().get(&key).map_err(archive_status)?;
        let bytes = found.ok_or_else(|| {
            Status::failed_precondition(format!(
                "attempt: the archive of the control plane's leader has no record of where attempt \
                 {attempt} of job {} ran; omit --attempt to read the latest attempt",
                seen.label(job)
            ))
        })?;
        let AttemptNodes(nodes) = codec::decode(&bytes).map_err(archive_status)?;
        return Ok(nodes);
    }
    let allocation = job.allocation.and_then(|id| seen.view.allocations().get(id));
    let tasks = allocation.map_or(&job.last_tasks, |allocation| &allocation.tasks);
    Ok(tasks.iter().map(|task| task.node).collect())
}
