//! Decides whether the tenant that a job names is really its tenant, or only an accounting label.
//!
//! Queues, leases, credit, limits, visibility and Unix users all depend on `JobSpec::tenant`. Every path that accepts a
//! job from a caller must therefore pass it through [`assign`].

use rowen_state::{
    Cluster,
    scheduler::{
        claims::LEASED_QUEUE,
        jobs::JobSpec,
        teams::{Applicant, Teams},
    },
};
use tonic::Status;

use crate::identity::{principal::Principal, rights::Kind};

/// Gives a job the caller's own tenant. If the job names another tenant, that name becomes its accounting label. Only
/// operators and the pod scheduler can submit jobs for other tenants. The name of a team is never a tenant's.
pub(crate) fn assign(view: &Cluster, principal: &Principal, spec: &mut JobSpec) {
    let tenant = tenant_for(view, principal, &spec.tenant).to_owned();
    let named = std::mem::replace(&mut spec.tenant, tenant);
    *spec.account =
        Some(named).filter(|named| *named != spec.tenant && named != JobSpec::NO_TENANT);
}

/// The tenant that [`assign`] gives to a job that names `named`.
pub(crate) fn tenant_for<'a>(view: &Cluster, principal: &'a Principal, named: &'a str) -> &'a str {
    let is_granted =
        principal.is_pod_scheduler() || principal.granted_tenant.as_deref() == Some(named);
    let may_name = principal.kind() == Kind::Operator || is_granted;
    if may_name && Teams::of(view).named(named).is_none() { named } else { own_tenant(principal) }
}

/// The queue for a job of this caller that names none.
pub(crate) fn default_queue(view: &Cluster, principal: &Principal, spec: &JobSpec) -> String {
    let by = principal.in_log(view);
    Applicant::of(spec, &by.job_user(view), &by).default_queue(view).to_owned()
}

/// Rejects a team's name for a new token, buyer or queue of a tenant.
pub(crate) fn check_tenant(view: &Cluster, tenant: &str) -> Result<(), Status> {
    if tenant == JobSpec::NO_TENANT || Teams::of(view).named(tenant).is_none() {
        return Ok(());
    }
    let problem = format!(
        "{tenant} is a team, and its members have no tenant; omit the tenant, or choose another name"
    );
    Err(rowen_api::field_error(tonic::Code::InvalidArgument, "tenant", problem))
}

/// Rejects a queue that is reserved for a tenant other than the caller's. `named` is the tenant in the job.
pub(crate) fn check_queue(
    view: &Cluster,
    principal: &Principal,
    queue: &str,
    named: &str,
) -> Result<(), Status> {
    let own = own_tenant(principal);
    let is_open = match queue {
        LEASED_QUEUE => view.commerce().buyer_named(own).is_some(),
        queue => view.tenant_of_queue(queue).is_none_or(|owner| owner == own),
    };
    if is_open {
        return Ok(());
    }
    let limit = principal
        .tenant()
        .map_or("has no tenant".into(), |own| format!("can submit only for tenant {own}"));
    let problem = format!(
        "cannot use {queue}: {} {limit}, and naming {named} grants no access; choose another \
         queue, or ask an operator for a token of that tenant",
        principal.name
    );
    Err(rowen_api::field_error(tonic::Code::PermissionDenied, "queue", problem))
}

fn own_tenant(principal: &Principal) -> &str {
    principal.tenant().unwrap_or(JobSpec::NO_TENANT)
}
