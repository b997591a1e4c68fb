//! Authorizes a change to an existing job, and builds its command.

use rowen_api::field_error;
use rowen_placement::never_fits;
use rowen_state::{
    Cluster,
    command::Command,
    model::{JobChange, ReplicaRange, Settings},
    scheduler::jobs::{Job, JobSpec, MAX_COMMENT_BYTES},
};
use tonic::{Code, Status, metadata::MetadataValue};

use super::{
    lookup,
    tenant::{Seen, is_buyer},
};
use crate::{
    identity::{
        account,
        principal::Principal,
        rights::{Deed, Kind},
    },
    server::Server,
};

/// Apply enforces the exact limits. This one bounds the copies that a bulk change makes before that.
const MAX_TEXT_BYTES: usize = 512;

/// Applies the checks that do not depend on the job.
pub(super) fn check(
    view: &Cluster,
    principal: &Principal,
    change: &JobChange,
) -> Result<(), Status> {
    let JobChange::Set(Settings { name, queue, comment, .. }) = change else { return Ok(()) };
    if comment.as_ref().is_some_and(|comment| comment.len() > MAX_COMMENT_BYTES) {
        let problem = format!("is too long; use at most {MAX_COMMENT_BYTES} bytes");
        return Err(field_error(Code::InvalidArgument, "comment", problem));
    }
    for (field, value) in [("name", name), ("queue", queue)] {
        if value.as_ref().is_some_and(|value| value.len() > MAX_TEXT_BYTES) {
            return Err(field_error(
                Code::InvalidArgument,
                field,
                "is too long; use a shorter name",
            ));
        }
    }
    name.as_deref().map_or(Ok(()), check_name)?;
    let is_foreign = |queue: &str| view.tenant_of_queue(queue) != principal.tenant();
    if queue.as_deref().is_some_and(is_foreign) && is_buyer(view, principal) {
        return Err(field_error(
            Code::PermissionDenied,
            "queue",
            "does not belong to your tenant, so a buyer cannot move a job there; submit the job again instead",
        ));
    }
    Ok(())
}

pub(super) fn check_name(name: &str) -> Result<(), Status> {
    if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit()) {
        let problem = format!("{name} could be mistaken for a job ID; add a letter");
        return Err(field_error(Code::InvalidArgument, "name", problem));
    }
    Ok(())
}

/// Looks up the job to change, and audits the attempt if the caller cannot see the job.
pub(super) fn find(server: &Server, seen: &Seen<'_>, text: &str) -> Result<Job, Status> {
    lookup::find(server.log.replica.archive(), seen, text).inspect_err(|status| {
        if status.code() == Code::NotFound {
            let what = "change a job that does not exist or is hidden from the caller";
            server.audit.denied_change(seen.principal, what);
        }
    })
}

/// The command that applies `change` to `job`, or to the array task with that `index`.
pub(super) fn command(
    server: &Server,
    seen: &Seen<'_>,
    job: &Job,
    index: Option<u32>,
    change: JobChange,
) -> Result<Command, Status> {
    let Seen { view, principal } = *seen;
    let denied = |what: &str| server.audit.denied_change(principal, what);
    if !(principal.may(view, Deed::End, job) || is_for_leads(&change) && principal.leads(view, job))
    {
        let ends = matches!(change, JobChange::Cancel | JobChange::Requeue);
        let verb = if ends { "end" } else { "change" };
        denied(&format!("{verb} another user's job"));
        let (number, user) = (seen.number(job), view.user_of_job(job).name);
        return Err(Status::permission_denied(format!(
            "job {number} belongs to {user}; ask {user} or an operator to {verb} it"
        )));
    }
    // Apply checks the queue against the job's tenant, which does not have to be the caller's.
    if let JobChange::Set(Settings { queue: Some(queue), .. }) = &change
        && *queue != job.spec.queue
        && principal.kind() != Kind::Operator
        && principal.tenant().or(principal.granted_tenant.as_deref()) != Some(&job.spec.tenant)
        && job.spec.tenant != JobSpec::NO_TENANT
    {
        account::check_queue(view, principal, queue, &job.spec.tenant)
            .inspect_err(|_| denied("move a job to another tenant's queue"))?;
    }
    check_range(view, job, &change)?;
    Ok(match (change, index) {
        (JobChange::Cancel, None) => Command::CancelJob(job.id),
        (JobChange::Requeue, None) => Command::RequeueJob(job.id),
        (change, index) => Command::ChangeJob { job: job.turn(), index, change },
    })
}

/// Whether a change only cancels a job or changes its priority.
fn is_for_leads(change: &JobChange) -> bool {
    match change {
        JobChange::Set(new) => {
            *new == Settings { priority: new.priority, nice: new.nice, ..Settings::default() }
        }
        change => *change == JobChange::Cancel,
    }
}

/// Apply checks the range too, but its error cannot name the roles, and it compares only totals of GPUs.
fn check_range(view: &Cluster, job: &Job, change: &JobChange) -> Result<(), Status> {
    let (JobChange::Set(settings), Some(roles)) = (change, job.spec.roles()) else { return Ok(()) };
    let Some(range) = &*settings.replicas else { return Ok(()) };
    let names = Vec::from_iter(roles.all.iter().map(|role| role.name.as_str()));
    let (field, problem) = match rowen_convert::unknown_role(&range.role, &names) {
        Some(problem) => ("role", problem),
        None if outgrows_cluster(view, &job.spec, range) => (
            "replicas",
            "the minimum would not fit even in the empty cluster; raise only the maximum, as in `train=2-8`".into(),
        ),
        None => return Ok(()),
    };
    let mut status = field_error(Code::InvalidArgument, field, problem);
    status.metadata_mut().insert(rowen_api::REASON_KEY, MetadataValue::from_static("field"));
    Err(status)
}

/// Whether apply accepts a range that would requeue a healthy job forever.
fn outgrows_cluster(view: &Cluster, old: &JobSpec, range: &ReplicaRange) -> bool {
    let mut new = old.clone();
    Cluster::write_range(&mut new, range).is_ok()
        && view.check_larger_minimum(old, &new).and_then(|()| new.validate()).is_ok()
        && never_fits(view, &new).is_some()
        && never_fits(view, old).is_none()
}
