//! Converts the time limits, default resources and account lists of a partition to options of `rowen queue set`.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::scheduler::queues::QueuePolicy;

use super::{entry::Entry, findings::Findings, names};
use crate::{FileError, duration_text, sbatch::values};

/// The settings that can also be set for the whole cluster.
pub(super) const CLUSTER_KEYS: [&str; 4] =
    ["DefCpuPerGPU", "DefMemPerGPU", "DefMemPerNode", "DefMemPerCPU"];
/// The longest time limit that a job can have.
const MAX_TIME_MS: u64 = 366 * 86_400_000;

/// The default resources of a partition or of the cluster. `None` means that the setting is absent.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Defaults {
    cpus_per_gpu: Option<u32>,
    per_gpu_mib: Option<u64>,
    per_node_mib: Option<u64>,
    per_cpu_mib: Option<u64>,
}

impl Defaults {
    pub(super) fn take(entry: &mut Entry, findings: &mut Findings) -> Result<Defaults, FileError> {
        let mut own = Defaults {
            cpus_per_gpu: entry.take_number("DefCpuPerGPU")?,
            per_gpu_mib: take_mib(entry, "DefMemPerGPU")?,
            per_node_mib: take_mib(entry, "DefMemPerNode")?,
            per_cpu_mib: take_mib(entry, "DefMemPerCPU")?,
        };
        // This also applies if DefMemPerNode comes from a DEFAULT line.
        if own.per_node_mib.is_some() && own.per_cpu_mib.take().is_some() {
            let note = "ignored DefMemPerCPU where DefMemPerNode is also set, as Slurm does";
            findings.note(&entry.name, note);
        }
        // Unlike the other settings, DefMemPerNode=0 does not override the cluster's default.
        own.per_node_mib = own.per_node_mib.filter(|mib| *mib > 0);
        Ok(own)
    }

    /// Adds the cluster's defaults. A default per CPU or per node replaces all of the cluster's memory defaults.
    fn or(self, cluster: Defaults) -> Defaults {
        let memory = if self.per_node_mib.or(self.per_cpu_mib).is_some() { self } else { cluster };
        Defaults {
            cpus_per_gpu: self.cpus_per_gpu.or(cluster.cpus_per_gpu),
            per_gpu_mib: self.per_gpu_mib.or(memory.per_gpu_mib),
            ..memory
        }
    }

    pub(super) fn policy(self) -> QueuePolicy {
        QueuePolicy {
            default_cpus_per_gpu: self.cpus_per_gpu.unwrap_or(0),
            default_memory_per_gpu_mib: self.per_gpu_mib.unwrap_or(0),
            default_memory_per_node_mib: self.per_node_mib.unwrap_or(0),
            default_memory_per_cpu_mib: self.per_cpu_mib.unwrap_or(0),
            ..QueuePolicy::default()
        }
    }
}

/// Removes the converted settings from a partition. `children` has the direct subaccounts of each account.
pub(super) fn convert(
    entry: &mut Entry,
    cluster: Defaults,
    children: &BTreeMap<String, Vec<String>>,
    findings: &mut Findings,
) -> Result<QueuePolicy, FileError> {
    let mut policy = Defaults::take(entry, findings)?.or(cluster).policy();
    policy.max_time_ms = take_ms(entry, "MaxTime", findings)?;
    policy.default_time_ms = take_ms(entry, "DefaultTime", findings)?;
    if (1..policy.default_time_ms).contains(&policy.max_time_ms) {
        findings.note(&entry.name, "ignored a DefaultTime that exceeds MaxTime, as Slurm does");
        policy.default_time_ms = 0;
    }
    if entry.get("AllowAccounts").is_some() && entry.take("DenyAccounts").is_some() {
        let note = "ignored DenyAccounts where AllowAccounts is also set, as Slurm does";
        findings.note(&entry.name, note);
    }
    policy.allow_accounts = take_accounts(entry, "AllowAccounts", children, findings)?;
    policy.deny_accounts = take_accounts(entry, "DenyAccounts", children, findings)?;
    policy.deny_accounts.remove("all"); // The queue is closed instead.
    Ok(policy)
}

/// The flags of `rowen queue set`, each with its value if the policy has one.
pub(super) fn options(policy: &QueuePolicy) -> [(&'static str, Option<String>); 8] {
    let time = |ms: u64| (ms > 0).then(|| duration_text(ms));
    let memory = |mib: u64| (mib > 0).then(|| format!("{mib}MiB"));
    let list = |accounts: &BTreeSet<String>| {
        (!accounts.is_empty()).then(|| Vec::from_iter(accounts.iter().cloned()).join(","))
    };
    let cpus = policy.default_cpus_per_gpu;
    [
        ("--max-time", time(policy.max_time_ms)),
        ("--default-time", time(policy.default_time_ms)),
        ("--default-cpus-per-gpu", (cpus > 0).then(|| cpus.to_string())),
        ("--default-mem-per-gpu", memory(policy.default_memory_per_gpu_mib)),
        ("--default-mem-per-node", memory(policy.default_memory_per_node_mib)),
        ("--default-mem-per-cpu", memory(policy.default_memory_per_cpu_mib)),
        ("--allow-accounts", list(&policy.allow_accounts)),
        ("--deny-accounts", list(&policy.deny_accounts)),
    ]
}

/// An amount of memory, which is 0 if it is unlimited.
fn take_mib(entry: &mut Entry, key: &str) -> Result<Option<u64>, FileError> {
    if entry.take_if(key, &["unlimited", "infinite"]) {
        return Ok(Some(0));
    }
    // Slurm's parser accepts the suffix K for 1,024 in any number.
    let parse = |text: String| match text.strip_suffix(['k', 'K']) {
        Some(number) => entry.number::<u64>(key, number).map(|count| count.saturating_mul(1_024)),
        None => entry.number(key, &text),
    };
    let mib = entry.get(key).map(str::to_owned).map(parse).transpose()?;
    entry.take(key);
    Ok(mib)
}

/// A time that is rounded up to whole minutes, or 0 if it is absent or unlimited.
fn take_ms(entry: &mut Entry, key: &str, findings: &mut Findings) -> Result<u64, FileError> {
    let Some(text) = entry.take(key) else { return Ok(0) };
    let seconds = values::seconds(&text).map_err(|problem| entry.error(key, problem))?;
    // For a job, 0 means no limit. For a partition, it rejects jobs, and `MaxTime=0` closes the queue.
    if key != "MaxTime" && seconds.is_none() && text.starts_with('0') {
        findings.unsupported("partition", &entry.name, &format!("{key}=0"));
    }
    let ms = seconds.unwrap_or(0).next_multiple_of(60).saturating_mul(1_000);
    if ms > MAX_TIME_MS {
        findings.note(&entry.name, "a time limit of more than 366 days became unlimited");
        return Ok(0);
    }
    Ok(ms)
}

/// The converted names of the listed accounts and their subaccounts.
fn take_accounts(
    entry: &mut Entry,
    key: &str,
    children: &BTreeMap<String, Vec<String>>,
    findings: &mut Findings,
) -> Result<BTreeSet<String>, FileError> {
    let list = entry.take(key).unwrap_or_default().to_lowercase();
    let listed = list.split(',').map(str::trim).filter(|name| !name.is_empty());
    let (mut pending, mut found) = (Vec::from_iter(listed), BTreeSet::new());
    if !pending.is_empty() && children.is_empty() {
        let note =
            "the allowed and denied accounts include no subaccounts, because no dump lists them";
        findings.note(&entry.name, note);
    }
    while let Some(account) = pending.pop() {
        if found.insert(names::checked(entry, key, account)?) {
            pending.extend(children.get(account).into_iter().flatten().map(String::as_str));
        }
    }
    Ok(found)
}
