//! The flags of `queue set` that limit a queue's jobs and provide their defaults.

use clap::Args;
use rowen_api::v1::{DescribeQueuesRequest, QueuePolicy, QueueSpec};
use rowen_client::Client;
use rowen_state::Feature;

/// A queue inherits each setting that it lacks from its parent.
#[derive(Debug, Args)]
#[command(next_help_heading = "Limits and defaults for jobs")]
pub(crate) struct PolicyArgs {
    /// Longest time limit that a job may request, or `none` [default: none]
    #[arg(long, value_name = "TIME|none", value_parser = time_ms)]
    max_time: Option<u64>,
    /// Time limit of a job that has none, or `none` [default: the maximum time]
    #[arg(long, value_name = "TIME|none", value_parser = time_ms)]
    default_time: Option<u64>,
    /// CPUs per GPU for a job that requests no CPUs, or `none` [default: none]
    #[arg(long, value_name = "CPUS|none", value_parser = cpus)]
    default_cpus_per_gpu: Option<u32>,
    /// Memory per GPU for a job that requests GPUs but no memory, or `none` [default: none]
    #[arg(long, value_name = "SIZE|none", value_parser = mib)]
    default_mem_per_gpu: Option<u64>,
    /// Memory per worker for a job that requests none, unless the default per GPU applies [default: none]
    #[arg(long, value_name = "SIZE|none", value_parser = mib)]
    default_mem_per_node: Option<u64>,
    /// Memory per CPU for a job that requests none, unless another memory default applies [default: none]
    #[arg(long, value_name = "SIZE|none", value_parser = mib)]
    default_mem_per_cpu: Option<u64>,
    /// Accept only the jobs of these tenants, or `all` [default: all]
    ///
    /// The list replaces the previous one. Jobs without a tenant have the account `default`.
    #[arg(long, value_name = "ACCOUNT,…|all", value_delimiter = ',')]
    allow_accounts: Option<Vec<String>>,
    /// Reject the jobs with these tenants or accounting labels, or `none` [default: none]
    ///
    /// The list replaces the previous one.
    #[arg(long, value_name = "ACCOUNT,…|none", value_delimiter = ',')]
    deny_accounts: Option<Vec<String>>,
}

impl PolicyArgs {
    /// Returns `old` with the settings that the flags specify.
    pub(super) fn apply(&self, old: QueuePolicy) -> QueuePolicy {
        let list = |new: &Option<Vec<String>>, empty: &str, old| match new.as_deref() {
            None => old,
            Some([word]) if word.eq_ignore_ascii_case(empty) => Vec::new(),
            Some(names) => names.iter().map(|name| name.trim().to_lowercase()).collect(),
        };
        QueuePolicy {
            max_time_ms: self.max_time.unwrap_or(old.max_time_ms),
            default_time_ms: self.default_time.unwrap_or(old.default_time_ms),
            default_cpus_per_gpu: self.default_cpus_per_gpu.unwrap_or(old.default_cpus_per_gpu),
            default_memory_per_gpu_mib: (self.default_mem_per_gpu)
                .unwrap_or(old.default_memory_per_gpu_mib),
            default_memory_per_node_mib: (self.default_mem_per_node)
                .unwrap_or(old.default_memory_per_node_mib),
            default_memory_per_cpu_mib: (self.default_mem_per_cpu)
                .unwrap_or(old.default_memory_per_cpu_mib),
            allow_accounts: list(&self.allow_accounts, "all", old.allow_accounts),
            deny_accounts: list(&self.deny_accounts, "none", old.deny_accounts),
        }
    }
}

/// Fails if a queue has a policy that the cluster cannot store. An older replica would ignore it without an error.
pub(super) async fn check_support(client: &mut Client, specs: &[QueueSpec]) -> anyhow::Result<()> {
    let mut policies = specs.iter().filter_map(|spec| spec.policy.as_ref());
    if policies.all(|policy| *policy == QueuePolicy::default()) {
        return Ok(());
    }
    let request = DescribeQueuesRequest { queues: vec!["default".into()], ..Default::default() };
    let cluster = client.describe_queues(request).await?;
    anyhow::ensure!(
        cluster.is_some_and(|cluster| Feature::QueuePolicies.is_in(cluster.cluster_version)),
        "the cluster runs an older build, whose queues have no time limits, defaults or account lists; \
         upgrade all replicas first"
    );
    Ok(())
}

fn time_ms(text: &str) -> Result<u64, String> {
    or_none(text, |text| Ok(rowen_spec::duration(text)?.as_millis() as u64))
}

fn mib(text: &str) -> Result<u64, String> {
    or_none(text, |text| Ok(rowen_spec::size_bytes(text)? >> 20))
}

fn cpus(text: &str) -> Result<u32, String> {
    let invalid =
        |_| format!("{text:?} is not a number of CPUs; use a number such as 8, or `none`");
    or_none(text, |text| text.parse().map_err(invalid))
}

fn or_none<T: Default>(
    text: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<T, String> {
    if text == "none" { Ok(T::default()) } else { parse(text) }
}
