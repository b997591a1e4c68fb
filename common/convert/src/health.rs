//! Converts the health policy, and fills in its defaults.

use std::collections::BTreeSet;

use rowen_api::v1;
use rowen_state::{
    model::FieldError,
    scheduler::care::{
        CheckFormat, HealthCheck, NodeLimit, OnFailure, Policy, RepairPolicy, Trigger,
    },
};

const MINUTE_MS: u64 = 60_000;

/// Converts a policy. [`Policy::problems`] checks its limits.
pub fn policy_from_proto(policy: v1::HealthPolicy) -> Result<Policy, FieldError> {
    let default = Policy::default();
    let limit = |v1::NodeLimit { value, is_percent }| match is_percent {
        true => NodeLimit::Percent(value),
        false => NodeLimit::Count(value),
    };
    let checks = policy.checks.into_iter().enumerate();
    Ok(Policy {
        checks: checks.map(|(at, check)| check_from_proto(at, check)).collect::<Result<_, _>>()?,
        max_drained: policy.max_drained.map_or(default.max_drained, limit),
        max_idle_nodes: policy.max_idle_nodes.map_or(default.max_idle_nodes, limit),
        repair: RepairPolicy {
            timeout_ms: policy.repair_timeout_ms.unwrap_or(default.repair.timeout_ms),
            attempts: policy.repair_attempts.unwrap_or(default.repair.attempts),
            max_nodes: policy.repair_max_nodes.map_or(default.repair.max_nodes, limit),
            reboots: policy.repair_reboots,
            down_after_ms: policy.repair_down_after_ms,
        },
        probation_ms: policy.probation_ms.unwrap_or(default.probation_ms),
        large_gang_gpus: policy.large_gang_gpus.unwrap_or(default.large_gang_gpus),
        repeat_faults: policy.repeat_faults.unwrap_or(default.repeat_faults),
    })
}

fn check_from_proto(at: usize, check: v1::HealthCheck) -> Result<HealthCheck, FieldError> {
    let field = |key: &str| format!("checks[{at}].{key}");
    let triggers = check.triggers.iter().map(|name| named(&field("when"), name, Trigger::NAMED));
    let triggers: BTreeSet<Trigger> = triggers.collect::<Result<_, _>>()?;
    // As in Slurm, a prolog or an epilog fails with any exit code, and the node's other jobs may finish.
    let is_for_jobs = triggers.contains(&Trigger::Prolog) || triggers.contains(&Trigger::Epilog);
    let (format, on_failure) =
        if is_for_jobs { ("exit-code", "cordon") } else { ("nagios", "drain") };
    let format =
        named(&field("format"), check.format.as_deref().unwrap_or(format), CheckFormat::NAMED)?;
    let on_failure = check.on_failure.as_deref().unwrap_or(on_failure);
    if check.min_bandwidth_mbs > 0 && format != CheckFormat::Nccl {
        return Err(FieldError::new(
            &field("min_bandwidth"),
            "applies only to nccl-tests",
            "add `format: nccl`",
        ));
    }
    let interval_ms = if triggers.contains(&Trigger::Periodic) { 5 } else { 24 * 60 } * MINUTE_MS;
    let timeout_ms = match format {
        CheckFormat::Nagios | CheckFormat::ExitCode => MINUTE_MS,
        CheckFormat::Dcgm | CheckFormat::Nccl => 30 * MINUTE_MS,
    };
    Ok(HealthCheck {
        on_failure: named(&field("on_failure"), on_failure, OnFailure::NAMED)?,
        name: check.name,
        command: check.command,
        triggers,
        interval_ms: check.interval_ms.unwrap_or(interval_ms),
        timeout_ms: check.timeout_ms.unwrap_or(timeout_ms),
        retries: check.retries,
        format,
        min_bandwidth_mbs: check.min_bandwidth_mbs,
        gpu_model: check.gpu_model,
        labels: check.labels,
    })
}

/// Looks up the value that has a name.
pub fn named<T: Copy>(field: &str, name: &str, all: &[(&str, T)]) -> Result<T, FieldError> {
    all.iter().find(|(known, _)| *known == name).map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
        FieldError::new(
            field,
            format!("unknown value {name:?}"),
            format!("use one of {}", names.join(", ")),
        )
    })
}
