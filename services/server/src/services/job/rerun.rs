//! Handles a request to requeue a finished job or the failed tasks of an array.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    command::Command,
    model::Reply,
    scheduler::jobs::{Job, JobSpec, Rerun},
};
use tonic::Status;

use super::{
    lookup,
    tenant::{Seen, is_closed_to_buyer},
};
use crate::{
    consensus::log::Done,
    convert,
    identity::{
        principal::Principal,
        rights::{Deed, Kind},
    },
    leader::root_buyers,
    server::Server,
    services::shared::invalid,
};

/// Submits the job again. `None`: the request is for an ordinary requeue, which also reports all errors about the job.
pub(super) async fn if_finished(
    server: &Server,
    principal: &Principal,
    request: &v1::RequeueJobRequest,
) -> Result<Option<v1::RequeueJobResponse>, Status> {
    let (view, archive) = (server.log.read().await?, server.log.replica.archive());
    let id = convert::request_id(request.request.clone()).map_err(invalid)?;
    if let Some(done) = server.log.replayed(&view, principal, id.as_ref())? {
        return response(server, principal, done).await.map(Some);
    }
    let found = lookup::find(archive, &Seen { view: &view, principal }, &request.id).ok();
    let Some(job) = found.filter(|job| principal.may(&view, Deed::End, job)) else {
        return Ok(None);
    };
    let part = match job.task_of {
        _ if job.spec.is_replica() => return Ok(None),
        None if request.failed_tasks => Rerun::FailedTasks,
        Some(_) if request.failed_tasks => {
            return Err(Status::invalid_argument(
                "--failed: applies to a whole array; omit the task index",
            ));
        }
        _ if !(request.finished && job.state.ended()) => return Ok(None),
        None => Rerun::Whole,
        Some(task) => Rerun::Task(task.index),
    };
    // The new job runs with the owner's Unix user, variables and secrets.
    if principal.kind() != Kind::Operator && view.user_of_job(&job) != principal.user {
        server.audit.denied_change(principal, "requeue another user's finished job");
        return Err(Status::permission_denied(
            "only the job's user or an operator can requeue a finished job",
        ));
    }
    if !may_submit(&view, principal, &job) {
        server.audit.denied_change(principal, "requeue a job that the caller could not submit");
        return Err(Status::permission_denied(
            "you can no longer use the job's queue or tenant; submit it again",
        ));
    }
    root_buyers::check_job(&server.leader, &job.spec)?;
    let done =
        server.log.propose(principal, id, Command::RerunJob { job: job.turn(), part }).await?;
    response(server, principal, done).await.map(Some)
}

async fn response(
    server: &Server,
    principal: &Principal,
    done: Done,
) -> Result<v1::RequeueJobResponse, Status> {
    server.log.caught_up(done.index).await?;
    let seen = Seen { view: &server.log.view(), principal };
    // An earlier try of this request may have requeued the job while it still ran.
    let new_id = match done.reply {
        Reply::Job(id) if principal.rehearsal.is_none() => {
            seen.number(&lookup::get(server.log.replica.archive(), &seen, id, "of this request")?)
        }
        _ => 0,
    };
    Ok(v1::RequeueJobResponse { index: seen.index(done.index), new_id })
}

/// Whether the caller still has the job's tenant and, as a buyer, would pay for the job.
fn may_submit(view: &Cluster, principal: &Principal, job: &Job) -> bool {
    let spec = &job.spec;
    let has_tenant = principal.kind() == Kind::Operator
        || spec.tenant == JobSpec::NO_TENANT
        || principal.tenant().or(principal.granted_tenant.as_deref()) == Some(&spec.tenant);
    has_tenant && !is_closed_to_buyer(view, principal, &spec.tenant, &spec.queue)
}
