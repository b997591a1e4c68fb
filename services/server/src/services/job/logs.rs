//! Locates a job's logs. Each worker has one log, on the node where it runs or ran.

use rowen_api::v1;
use rowen_state::{AttemptNodes, Cluster, Job, NodeId, StepId, codec};
use tonic::Status;

use super::tenant::Seen;
use crate::{
    server::Server,
    services::{
        logs::{Source, check_stream},
        shared::archive_status,
    },
};

/// The logs that a request asks for.
pub(super) fn sources(
    server: &Server,
    seen: &Seen<'_>,
    job: &Job,
    request: &v1::ReadLogsRequest,
) -> Result<Vec<Source>, Status> {
    let view = seen.view;
    check_stream(&request.stream)?;
    if let Some(index) = job.array.as_ref().and_then(|array| array.spec.indexes().next()) {
        let number = seen.label(job);
        let why = format!(
            "job {number} is an array; specify one of its tasks, for example {number}_{index}"
        );
        return Err(Status::failed_precondition(why));
    }
    if job.attempt == 0 {
        return Err(Status::failed_precondition(format!(
            "job {} has not started; run `rowen why` to see the reason",
            seen.label(job)
        )));
    }
    let attempt = if request.attempt == 0 { job.attempt } else { request.attempt };
    let step = request.step.map(|number| {
        let step =
            super::lookup::step(server.replica.archive(), view, StepId { job: job.id, number })?;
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
    let nodes = nodes(server, seen, job, attempt)?;
    if request.rank.is_some_and(|rank| rank as usize >= nodes.len()) {
        let workers = nodes.len();
        return Err(Status::not_found(format!(
            "rank: attempt {attempt} of job {} had {workers} workers; ranks start at 0",
            seen.label(job)
        )));
    }
    let wanted = (0..).zip(nodes).filter(|(rank, _)| request.rank.is_none_or(|only| only == *rank));
    let has_log = |rank: u32| {
        step.as_ref().map_or(rank == 0 || !job.spec.runs_once(), |step| step.part(rank).is_some())
    };
    let wanted = wanted.filter(|(rank, _)| has_log(*rank));
    let source = |(rank, node): (u32, NodeId)| {
        let log = v1::ReadLog {
            read: 0, // set when the agent is asked
            owner: Some(v1::Owner {
                kind: v1::OwnerKind::Job.into(),
                id: job.id.0,
                name: job.spec.name.clone(),
                part: attempt.into(),
            }),
            rank,
            tenant: job.spec.tenant.clone(),
            stream: request.stream.clone(),
            follow: request.follow && !job.state.ended(),
            tail_lines: request.tail_lines,
            pieces: request.pieces,
            gaps: request.gaps,
            session: step
                .iter()
                .map(|step| crate::convert::session_to_proto(step.spec.session))
                .collect(),
        };
        Source::new(view, rank, node, log)
    };
    Ok(wanted.map(source).collect())
}

/// The node on which each worker of an attempt runs or ran, by rank.
fn nodes(server: &Server, seen: &Seen<'_>, job: &Job, attempt: u32) -> Result<Vec<NodeId>, Status> {
    if attempt > job.attempt {
        let what = format!("attempt: job {} has had {} attempts", seen.label(job), job.attempt);
        return Err(Status::not_found(what));
    }
    if attempt < job.attempt {
        let key = Cluster::attempt_key(job.id, attempt);
        let found = server.replica.archive().get(&key).map_err(archive_status)?;
        let bytes = found.ok_or_else(|| {
            Status::failed_precondition(format!(
                "attempt: this replica's archive has no record of where attempt {attempt} of job {} \
                 ran; use another replica",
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
