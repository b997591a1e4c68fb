//! Converts the roles of a job.

use std::sync::Arc;

use rowen_api::v1;
use rowen_state::{FieldError, JobRole, MAX_ROLES, Roles};

use super::gang_from_proto;
use crate::{filler::probe_from_proto, given};

const DEFAULT_BELOW_MIN_MS: u64 = 600_000;

pub(super) fn from_proto(
    roles: Vec<v1::RoleSpec>,
    below_min_ms: Option<u64>,
) -> Result<Option<Arc<Roles>>, FieldError> {
    let role = |(at, role)| {
        role_from_proto(role)
            .map_err(|error| FieldError { field: format!("roles[{at}].{}", error.field), ..error })
    };
    // Validation rejects the one that is too many.
    let all: Vec<JobRole> =
        roles.into_iter().take(MAX_ROLES + 1).enumerate().map(role).collect::<Result<_, _>>()?;
    let below_min_ms = below_min_ms.unwrap_or(DEFAULT_BELOW_MIN_MS);
    Ok((!all.is_empty()).then(|| Arc::new(Roles { all, below_min_ms })))
}

fn role_from_proto(role: v1::RoleSpec) -> Result<JobRole, FieldError> {
    let replica = role.replica.unwrap_or_default();
    if !replica.secrets.is_empty() {
        return Err(FieldError::new("env", "cannot contain secrets", "move them to the job's env"));
    }
    let replica = gang_from_proto(replica)?;
    let probe = |v1::RoleProbe { http_path, port, period_ms, exec }| {
        probe_from_proto(v1::Probe { http_path, port, period_ms, exec, ..Default::default() })
    };
    Ok(JobRole {
        name: role.name,
        min: role.min_replicas,
        max: given(role.max_replicas).unwrap_or(role.min_replicas),
        restarts_alone: role.restarts_alone,
        restarts: replica.restarts,
        must_finish: role.must_finish,
        after: role.after,
        readiness: role.readiness.map(probe).transpose()?,
        workers: replica.workers,
        processes_per_worker: replica.processes_per_worker,
        resources: replica.resources,
        required: replica.required,
        preferred: replica.preferred,
        shape: replica.shape,
        command: replica.command,
        env: replica.env,
        container: replica.run.container,
    })
}
