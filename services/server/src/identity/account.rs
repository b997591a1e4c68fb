//! Decides whether the tenant that a job names is really its tenant, or only an accounting label.
//!
//! Queues, leases, credit, limits, visibility and Unix users all depend on `JobSpec::tenant`. Every path that accepts a
//! job from a caller must therefore pass it through [`assign`].

use rowen_state::{
    Cluster,
    scheduler::{claims::LEASED_QUEUE, jobs::JobSpec},
};
use tonic::Status;

use crate::identity::{principal::Principal, rights::Kind};

/// Gives a job the caller's own tenant. If the job names another tenant, that name becomes its accounting label. Only
/// operators and the pod scheduler can submit jobs for other tenants.
pub(crate) fn assign(principal: &Principal, spec: &mut JobSpec) {
    let tenant = tenant_for(principal, &spec.tenant).to_owned();
    let named = std::mem::replace(&mut spec.tenant, tenant);
    *spec.account =
        Some(named).filter(|named| *named != spec.tenant && named != JobSpec::NO_TENANT);
}

/// The tenant that [`assign`] gives to a job that names `named`.
pub(crate) fn tenant_for<'a>(principal: &'a Principal, named: &'a str) -> &'a str {
    let is_granted =
        principal.is_pod_scheduler() || principal.granted_tenant.as_deref() == Some(named);
    if principal.kind() == Kind::Operator || is_granted { named } else { own_tenant(principal) }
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
