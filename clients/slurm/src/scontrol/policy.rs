//! Formats a queue's limits and defaults as the fields of `scontrol show partition`.

use rowen_api::v1::QueuePolicy;

use crate::value::Value;

/// `AllowAccounts`, `DenyAccounts` or both.
pub(super) fn accounts(policy: &QueuePolicy) -> String {
    match (policy.allow_accounts.join(","), policy.deny_accounts.join(",")) {
        (allow, deny) if allow.is_empty() && deny.is_empty() => "AllowAccounts=ALL".to_owned(),
        (allow, deny) if deny.is_empty() => format!("AllowAccounts={allow}"),
        (allow, deny) if allow.is_empty() => format!("DenyAccounts={deny}"),
        (allow, deny) => format!("AllowAccounts={allow} DenyAccounts={deny}"),
    }
}

pub(super) fn time(ms: u64, absent: &str) -> Value {
    if ms > 0 { Value::Clock(ms.div_ceil(1_000)) } else { absent.into() }
}

/// The value of `JobDefaults`.
pub(super) fn gpu_defaults(policy: &QueuePolicy) -> Value {
    let all = [
        ("DefCpuPerGPU", policy.default_cpus_per_gpu.into()),
        ("DefMemPerGPU", policy.default_memory_per_gpu_mib),
    ];
    let set =
        all.iter().filter(|(_, value)| *value > 0).map(|(key, value)| format!("{key}={value}"));
    Value::or(Some(&set.collect::<Vec<_>>().join(",")), "(null)")
}

/// `DefMemPerNode` or `DefMemPerCPU`.
pub(super) fn memory(policy: &QueuePolicy) -> String {
    match (policy.default_memory_per_node_mib, policy.default_memory_per_cpu_mib) {
        (0, 0) => "DefMemPerNode=UNLIMITED".to_owned(),
        (0, mib) => format!("DefMemPerCPU={mib}"),
        (mib, _) => format!("DefMemPerNode={mib}"),
    }
}
