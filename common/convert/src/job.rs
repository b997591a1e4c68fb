//! Converts a job spec, including its roles and placement constraints.

use std::{collections::BTreeSet, sync::Arc};

use rowen_api::v1;
use rowen_state::{
    model::{FieldError, Since},
    scheduler::{
        jobs::{
            Group, JobSpec, LabelRule, LabelTest, NodeFilter, Packing, Resources, RunOptions,
            Shape, Spread, Text,
        },
        roles::{JobRole, MAX_ROLES, Roles},
        secrets::SecretRefs,
        steps::JobKind,
    },
};
use rowen_topology::{Level, hostlist};

use crate::{
    cache::file_from_proto, check_values, control::control_from_proto, given, or_default,
    probe::probe_from_proto, resources_from_proto,
};

/// The default grace period, which is long enough to write a checkpoint.
pub const DEFAULT_NOTICE_MS: u64 = 120_000;
const DEFAULT_BELOW_MIN_MS: u64 = 600_000;

/// Fills in the defaults. The caller still has to check the limits, with [`JobSpec::validate`].
pub fn job_spec_from_proto(mut spec: v1::JobSpec) -> Result<JobSpec, FieldError> {
    let roles = roles_from_proto(std::mem::take(&mut spec.roles), spec.below_min_ms)?;
    let mut spec = gang_from_proto(spec)?;
    if roles.is_some() {
        if spec.resources.preemptible {
            return Err(FieldError::new(
                "preemptible",
                "is not supported for a job with roles",
                "remove it",
            ));
        }
        (*spec.control.roles, spec.workers) = (roles, 1);
        spec.take_size_from_roles();
    }
    Ok(spec)
}

fn roles_from_proto(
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
    if !replica.cache.is_empty() {
        return Err(FieldError::new("cache", "cannot be set for a role", "set it for the job"));
    }
    let replica = gang_from_proto(replica)?;
    let probe = |v1::RoleProbe { http_path, port, period_ms, exec, .. }| {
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
        ready_timeout_ms: role.readiness.as_ref().and_then(|probe| given(probe.timeout_ms)).into(),
        pool: given(role.pool).into(),
        pool_labels: Vec::new().into(),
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

/// Converts everything but the roles.
fn gang_from_proto(spec: v1::JobSpec) -> Result<JobSpec, FieldError> {
    check_values("env", &spec.env)?;
    check_values("environment", &spec.environment)?;
    let kind = kind(&spec)?;
    let brought = spec.environment.iter();
    if let Some(name) =
        spec.environment.keys().find(|name| name.is_empty() || name.contains(['=', '\0']))
    {
        let problem = format!("{name:?} is not a valid variable name");
        return Err(FieldError::new("environment", problem, "use a name without '=' or NUL"));
    }
    let environment: String = brought.map(|(name, value)| format!("{name}={value}\0")).collect();
    Ok(JobSpec {
        control: Box::new(control_from_proto(&spec)?),
        user: String::new(),
        account: None.into(),
        team: given(spec.team).into(),
        run: Box::new(RunOptions {
            ranks: spec.ranks,
            kind: kind.into(),
            slurm: spec.slurm.into(),
            pods: None.into(),
            cache: Since(spec.cache.into_iter().map(file_from_proto).collect()),
            container: given(spec.container),
            output: given(spec.output),
            error: given(spec.error),
            script: given(spec.script).map(Text::Whole),
            environment: given(environment).map(Text::Whole),
            secrets: SecretRefs { owner: String::new(), names: spec.secrets },
        }),
        name: spec.name,
        tenant: or_default(spec.tenant, JobSpec::NO_TENANT),
        queue: or_default(spec.queue, "default"),
        priority: spec.priority,
        workers: spec.workers,
        processes_per_worker: spec.processes_per_worker.max(1),
        resources: Resources {
            preemptible: spec.preemptible,
            ..resources_from_proto(spec.resources)
        },
        required: level("topology.required", &spec.required_level)?,
        preferred: level("topology.preferred", &spec.preferred_level)?,
        command: spec.command,
        env: spec.env,
        working_dir: given(spec.working_dir),
        time_limit_ms: given(spec.time_limit_ms),
        notice_ms: spec.notice_ms.unwrap_or(DEFAULT_NOTICE_MS),
        restarts: spec.restarts,
        checkpoint_interval_ms: given(spec.checkpoint_interval_ms),
        shape: Shape {
            groups: spec.groups.iter().map(group_from_proto).collect::<Result<_, _>>()?,
            packing: if spec.balanced { Packing::Balanced } else { Packing::Packed },
            spread: spec.spread.iter().map(spread_from_proto).collect::<Result<_, _>>()?,
            locality_wait_ms: given(spec.locality_wait_ms),
            nodes: NodeFilter {
                gpu_models: spec.gpu_models,
                labels: rules_from_proto("nodes.labels", spec.node_labels)?,
                preferred: rules_from_proto("nodes.preferred", spec.preferred_labels)?,
                exclusive: level("nodes.exclusive", &spec.exclusive)?,
                only: hosts("nodes.only", &spec.only_nodes)?,
                exclude: hosts("nodes.exclude", &spec.exclude_nodes)?,
                within: None.into(),
                pod_class: None.into(),
            },
            min_workers: given(spec.min_workers),
            grow_after_ms: given(spec.grow_after_ms),
            spares: spec.spare_nodes,
            move_after_ms: given(spec.move_after_ms),
        },
    })
}

fn kind(spec: &v1::JobSpec) -> Result<JobKind, FieldError> {
    let restarting = [
        ("array", !spec.array.is_empty()),
        ("restarts", spec.restarts > 0),
        ("progress", spec.progress.is_some()),
        ("on_time_limit", spec.requeue_at_limit),
        ("grow_after", spec.grow_after_ms > 0),
        ("move_after", spec.move_after_ms > 0),
    ];
    match (spec.kind.as_str(), restarting.iter().find(|(_, is_set)| *is_set)) {
        ("" | "gang", _) => Ok(JobKind::Gang),
        ("batch", _) => Ok(JobKind::Batch),
        ("interactive", None) => Ok(JobKind::Interactive),
        ("interactive", Some((field, _))) => Err(FieldError::new(
            field,
            "an interactive job runs only once",
            "remove this setting, or use `rowen submit`",
        )),
        (other, _) => Err(FieldError::new(
            "kind",
            format!("{other:.64?} is not a kind of job"),
            "use gang or batch",
        )),
    }
}

/// Expands a host list, which can be empty. Errors refer to `field`.
pub fn hosts(field: &str, list: &str) -> Result<BTreeSet<String>, FieldError> {
    let names = given(list).map_or(Some(Vec::new()), expand_names);
    let wrong = || {
        let problem = format!("{list:?} is not a valid host list");
        FieldError::new(field, problem, "use a list such as node[1-4],node7")
    };
    Ok(names.ok_or_else(wrong)?.into_iter().collect())
}

/// Expands an untrusted host list. Long names are rejected first, because a range copies its name up to 65,536 times.
pub fn expand_names(list: &str) -> Option<Vec<String>> {
    const MAX_NAME_BYTES: usize = 512;
    const MAX_NUMBER_BYTES: usize = 18;
    let (mut bytes, mut in_brackets) = (0, false);
    for byte in list.bytes() {
        match byte {
            b'[' => (bytes, in_brackets) = (bytes + MAX_NUMBER_BYTES, true),
            b']' => in_brackets = false,
            _ if in_brackets => {}
            b',' => bytes = 0,
            _ => bytes += 1,
        }
        if bytes > MAX_NAME_BYTES {
            return None;
        }
    }
    hostlist::expand(list).ok()
}

fn group_from_proto(group: &v1::Group) -> Result<Group, FieldError> {
    let level = needed_level("topology.groups", &group.level)?;
    Ok(Group { workers: group.workers, level, preferred: group.preferred })
}

fn spread_from_proto(spread: &v1::Spread) -> Result<Spread, FieldError> {
    let level = needed_level("topology.spread", &spread.level)?;
    Ok(Spread { workers: spread.workers, level })
}

/// Converts label rules. Errors refer to `field`.
pub fn rules_from_proto(
    field: &str,
    rules: Vec<v1::LabelRule>,
) -> Result<Vec<LabelRule>, FieldError> {
    rules.into_iter().map(|rule| rule_from_proto(field, rule)).collect()
}

fn rule_from_proto(field: &str, rule: v1::LabelRule) -> Result<LabelRule, FieldError> {
    let test = match rule.test.as_str() {
        "in" => LabelTest::In(rule.values),
        "not-in" => LabelTest::NotIn(rule.values),
        "exists" => LabelTest::Exists,
        "missing" => LabelTest::Missing,
        other => {
            let problem = format!("unknown label test {other:?}");
            return Err(FieldError::new(field, problem, "use in, not-in, exists or missing"));
        }
    };
    Ok(LabelRule { key: rule.key, test })
}

/// Parses a topology level that must be present. Errors refer to `field`.
pub fn needed_level(field: &str, word: &str) -> Result<Level, FieldError> {
    let missing =
        || FieldError::new(field, "the level is missing", "use site, pod, block, nvlink or node");
    level(field, word)?.ok_or_else(missing)
}

pub(crate) fn level(field: &str, word: &str) -> Result<Option<Level>, FieldError> {
    if word.is_empty() {
        return Ok(None);
    }
    let unknown = |_| {
        FieldError::new(
            field,
            format!("unknown level {word:?}"),
            "use site, pod, block, nvlink or node",
        )
    };
    word.parse().map(Some).map_err(unknown)
}
