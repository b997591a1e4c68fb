//! The request that creates or changes a queue.

use std::ops::RangeInclusive;

use clap::Args;
use rowen_api::v1;
use rowen_state::{model::FieldError, scheduler::queues::JobOrder};
use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    limit_flags::with_limits,
    value::{
        Setting, Shape, Span, cleared, gpus, member_list, ms, set, text_value, without_defaults,
    },
};
use crate::units::{Size, WORKER_MIB};

const POLICY: &str = "Limits and defaults for jobs";

text_value!(Memory(u64), |text| memory_mib(text, WORKER_MIB));
text_value!(CpuMemory(u64), |text| memory_mib(text, 33..=*WORKER_MIB.end()));
text_value!(DeniedAccount(String), denied_account);
text_value!(Dollars(u64), crate::dollars);

with_limits! {
    /// Settings of a queue. Omitted settings keep their values. In JSON, write null for `none`.
    #[derive(Clone, Debug, Default, Args, Deserialize, JsonSchema)]
    #[serde(default, deny_unknown_fields)]
    #[schemars(transform = without_defaults)]
    pub struct QueueRequest {
        /// Parent queue, or `none` [default: none]
        #[arg(long, value_name = "QUEUE")]
        #[serde(deserialize_with = "cleared")]
        parent: Option<Setting<String>>,
        /// Accept only this tenant's jobs, or `none` for no restriction [default: none]
        ///
        /// A queue without a tenant inherits its parent's tenant.
        #[arg(long, value_name = "TENANT")]
        #[serde(deserialize_with = "cleared")]
        tenant: Option<Setting<String>>,
        /// Accept only the jobs of these users, groups and teams, or `all` [default: all]
        ///
        /// For example, ann,@staff,team:nlp. The list replaces the previous one, and also applies to the queues below.
        #[arg(long, value_name = "MEMBER,…|all", value_delimiter = ',')]
        #[serde(deserialize_with = "cleared")]
        members: Option<Vec<String>>,
        /// Run the queue's jobs only on nodes with these labels, or `none` for all nodes [default: none]
        ///
        /// For example, site=fra matches one value, zone=a|b matches either value, and ssd matches any value.
        #[arg(long, value_name = "LABEL[=VALUE|…]", value_delimiter = ',')]
        #[serde(deserialize_with = "cleared")]
        nodes: Option<Vec<String>>,
        /// Number of GPUs guaranteed to the queue's jobs [default: 0]
        #[arg(long = "guarantee", value_name = "GPUS")]
        #[serde(deserialize_with = "cleared")]
        guarantee_gpus: Option<u64>,
        /// Whole topology domains guaranteed to the queue's jobs, or `none` [default: none]
        ///
        /// For example: 2xnvlink, 1xblock, or 1xblock:16 for 16 nodes in one block. The list replaces all previously
        /// guaranteed shapes.
        #[arg(
            long = "guarantee-shape",
            value_name = "COUNTxLEVEL[:NODES]|none",
            value_delimiter = ','
        )]
        #[serde(deserialize_with = "cleared")]
        guaranteed_shapes: Option<Vec<Shape>>,
        /// Maximum number of GPUs that the queue's jobs may use, or `none` [default: none]
        #[arg(long = "limit", value_name = "GPUS|none", value_parser = gpus)]
        #[serde(deserialize_with = "cleared")]
        limit_gpus: Option<Setting<u64>>,
        /// Guarantee and limit for one GPU model, for example H100=64:128 (repeatable).
        ///
        /// Use H100=0:none to remove both.
        #[arg(long, value_name = "MODEL=GPUS:GPUS")]
        #[serde(skip)]
        model: Vec<ModelQuota>,
        /// Guarantees and limits for GPU models. The list replaces the previous one.
        #[arg(skip)]
        #[serde(deserialize_with = "cleared")]
        by_model: Option<Vec<ModelQuota>>,
        /// Number of unused guaranteed GPUs that other queues may borrow, or `all` [default: all]
        #[arg(long = "lend", value_name = "GPUS|all", value_parser = lent_gpus)]
        #[serde(deserialize_with = "cleared")]
        lend_gpus: Option<Setting<u64>>,
        /// Fair-share weight for GPUs that are not guaranteed to any queue [default: 1]
        #[arg(long, value_name = "N")]
        #[serde(deserialize_with = "cleared")]
        weight: Option<u32>,
        /// Scheduling order of jobs with equal priority [default: fifo]
        ///
        /// `fifo` starts the earliest submitted job first. `shortest` starts the job with the least remaining GPU time
        /// first, estimated from time limits and the run times of earlier jobs.
        #[arg(long, value_name = "fifo|shortest", value_parser = order)]
        #[serde(deserialize_with = "cleared")]
        order: Option<String>,
        /// Whether jobs may preempt other jobs in this queue [default: false]
        ///
        /// A job may preempt jobs of lower priority. With `--order shortest`, it may also preempt longer jobs of equal
        /// priority that write checkpoints.
        #[arg(long, value_name = "true|false")]
        #[serde(deserialize_with = "cleared")]
        preempts: Option<bool>,
        /// Highest priority that users may set, or `none`; operators may exceed it [default: none]
        #[arg(long, value_name = "0-1000|none", value_parser = gpus)]
        #[serde(deserialize_with = "cleared")]
        max_priority: Option<Setting<u64>>,
        /// Maximum number of GPUs per user in this queue, or `none` [default: none]
        #[arg(long = "user-limit", value_name = "GPUS|none", value_parser = gpus)]
        #[serde(deserialize_with = "cleared")]
        user_limit_gpus: Option<Setting<u64>>,
        /// Minimum time that a job runs before another job may preempt it [default: 0s]
        #[arg(long, value_name = "TIME")]
        #[serde(deserialize_with = "cleared")]
        min_run: Option<Span>,
        /// Longest `--tolerance` that a job may have; with `none`, a cluster's default tolerance is the limit [default: 0s]
        ///
        /// A value, even 0s, also caps the cluster's default tolerance.
        ///
        /// A tolerance delays the release of a job's GPUs on an unreachable node, and therefore other queues' guarantees.
        #[arg(long, value_name = "TIME|none")]
        #[serde(deserialize_with = "cleared")]
        max_tolerance: Option<Setting<Span>>,
        /// Value of a GPU-hour of the queue's extra replicas in dollars, or `none` [default: the parent's value, or 2]
        ///
        /// An extra replica takes idle GPUs from fillers with a lower value, and yields them to fillers with a higher one.
        #[arg(long, value_name = "DOLLARS")]
        #[serde(deserialize_with = "cleared")]
        replica_value: Option<Setting<Dollars>>,
        /// Longest time limit that a job may request, or `none` [default: none]
        #[arg(long, help_heading = POLICY, value_name = "TIME|none")]
        #[serde(deserialize_with = "cleared")]
        max_time: Option<Setting<Span>>,
        /// Time limit of a job that has none, or `none` [default: the maximum time]
        #[arg(long, help_heading = POLICY, value_name = "TIME|none")]
        #[serde(deserialize_with = "cleared")]
        default_time: Option<Setting<Span>>,
        /// CPUs per GPU for a job that requests no CPUs, or `none` [default: none]
        #[arg(long, help_heading = POLICY, value_name = "CPUS|none")]
        #[serde(deserialize_with = "cleared")]
        default_cpus_per_gpu: Option<Setting<u32>>,
        /// Memory per GPU for a job that requests GPUs but no memory, or `none` [default: none]
        #[arg(long, help_heading = POLICY, value_name = "SIZE|none")]
        #[serde(deserialize_with = "cleared")]
        default_mem_per_gpu: Option<Setting<Memory>>,
        /// Memory per worker for a job that requests none, unless the default per GPU applies [default: none]
        #[arg(long, help_heading = POLICY, value_name = "SIZE|none")]
        #[serde(deserialize_with = "cleared")]
        default_mem_per_node: Option<Setting<Memory>>,
        /// Memory per CPU for a job that requests none, unless another memory default applies [default: none]
        #[arg(long, help_heading = POLICY, value_name = "SIZE|none")]
        #[serde(deserialize_with = "cleared")]
        default_mem_per_cpu: Option<Setting<CpuMemory>>,
        /// Accept only the jobs of these teams and tenants, or `all` [default: all]
        ///
        /// The list replaces the previous one. A team includes the teams below it. Jobs without a tenant also have the account `default`.
        #[arg(long, help_heading = POLICY, value_name = "ACCOUNT,…|all", value_delimiter = ',')]
        #[serde(deserialize_with = "cleared")]
        allow_accounts: Option<Vec<String>>,
        /// Reject the jobs with these teams, tenants or accounting labels, or `none` [default: none]
        ///
        /// The list replaces the previous one.
        #[arg(long, help_heading = POLICY, value_name = "ACCOUNT,…|none", value_delimiter = ',')]
        #[serde(deserialize_with = "cleared")]
        deny_accounts: Option<Vec<DeniedAccount>>,
        /// Warn a job when it has been idle for this long, or `none` [default: half of the idle limit]
        #[arg(long, help_heading = POLICY, value_name = "TIME|none")]
        #[serde(deserialize_with = "cleared")]
        idle_warn: Option<Setting<Span>>,
        /// Idle limit: cancel a job when it has been idle for this long, or `none` [default: none]
        ///
        /// This also applies to jobs that are already running. They are always warned first.
        #[arg(long, help_heading = POLICY, value_name = "TIME|none")]
        #[serde(deserialize_with = "cleared")]
        idle_stop: Option<Setting<Span>>,
        /// Count a GPU as idle while its utilization is at most this, or `none` [default: 0%]
        #[arg(long, help_heading = POLICY, value_name = "PERCENT|none")]
        #[serde(deserialize_with = "cleared")]
        idle_threshold: Option<Setting<Percent>>,
        /// Count a job as idle while at least this share of its GPUs is idle, or `none` [default: 100%]
        #[arg(long, help_heading = POLICY, value_name = "PERCENT|none")]
        #[serde(deserialize_with = "cleared")]
        idle_share: Option<Setting<Percent>>,
        /// Longest --idle-start that a job can request, or `none` [default: none]
        #[arg(long, help_heading = POLICY, value_name = "TIME|none")]
        #[serde(deserialize_with = "cleared")]
        max_idle_start: Option<Setting<Span>>,
        /// Assume that new jobs with at most this many GPUs save a checkpoint on notice, or `none` [default: none]
        ///
        /// Rowen may then move them, or start them early on GPUs that are reserved for another job. A job can opt out.
        /// Interactive, `--no-requeue` and buyers' jobs are excluded.
        #[arg(long, help_heading = POLICY, value_name = "GPUS|none")]
        #[serde(deserialize_with = "cleared")]
        checkpoint_on_notice_gpus: Option<Setting<u32>>,
    }
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ModelQuota {
    /// The GPU model.
    gpu_model: String,
    /// The number of guaranteed GPUs of this model.
    #[serde(default)]
    guarantee_gpus: u64,
    /// The maximum number of GPUs of this model.
    limit_gpus: Option<u64>,
}

/// A whole percentage.
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(transparent)]
struct Percent(u32);

impl std::str::FromStr for Percent {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        crate::units::percent_in(0..=100)(text).map(Percent)
    }
}

impl std::str::FromStr for ModelQuota {
    type Err = String;

    fn from_str(text: &str) -> Result<ModelQuota, String> {
        let wrong = || format!("{text:?} is not MODEL=GUARANTEE:LIMIT, as in H100=64:128");
        let (model, quota) = text.rsplit_once('=').ok_or_else(wrong)?;
        let model = crate::one_name(model)?;
        let (guarantee, limit) = quota.split_once(':').ok_or_else(wrong)?;
        let guarantee_gpus = crate::counts::whole(guarantee).map_err(|_| wrong())?;
        Ok(ModelQuota { gpu_model: model, guarantee_gpus, limit_gpus: gpus(limit)?.0 })
    }
}

impl QueueRequest {
    /// The warnings for values that are valid, but can be mistaken for their opposite.
    pub fn warnings(&self) -> Vec<&'static str> {
        let is_zero = |time| matches!(time, Some(Setting(Some(Span(0)))));
        let is_only = |list: &Option<Vec<String>>, word| matches!(list.as_deref(), Some([only]) if only.eq_ignore_ascii_case(word));
        let is_all = |name: &String| name.trim().eq_ignore_ascii_case("all");
        let checks = [
            (
                matches!(&self.tenant, Some(Setting(Some(name))) if is_all(name)),
                "--tenant: the queue belongs to a tenant named all; for no restriction, use `none`",
            ),
            (
                self.allow_accounts
                    .as_ref()
                    .is_some_and(|list| list.len() > 1 && list.iter().any(is_all)),
                "--allow-accounts: in a list, all is the name of a tenant; for no restriction, use `all` alone",
            ),
            (
                self.nodes
                    .iter()
                    .flatten()
                    .any(|rule| rule != "none" && rule.eq_ignore_ascii_case("none")),
                "--nodes: the queue uses only nodes with that label; for no restriction, use `none` in lowercase",
            ),
            (
                is_zero(self.max_time),
                "--max-time: 0 removes the limit, like `none`; to reject all jobs, use --allow-accounts none",
            ),
            (
                is_zero(self.idle_stop),
                "--idle-stop: 0 removes the limit, like `none`; to cancel idle jobs, use a time such as 30m",
            ),
            (
                is_only(&self.allow_accounts, "none"),
                "--allow-accounts: the queue rejects all jobs, unless a tenant is named none; for no restriction, use `all`",
            ),
            (
                is_only(&self.nodes, "all"),
                "--nodes: the queue uses only nodes with a label named all; for no restriction, use `none`",
            ),
        ];
        checks.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
    }

    /// The settings of the queue `name` after this request. `spec` has its previous settings.
    pub fn apply(self, name: &str, mut spec: v1::QueueSpec) -> v1::QueueSpec {
        name.clone_into(&mut spec.name);
        self.change_limits(spec.limits.get_or_insert_default());
        set(&mut spec.parent, self.parent, |new| new.0.unwrap_or_default());
        set(&mut spec.tenant, self.tenant, |new| new.0.unwrap_or_default());
        set(&mut spec.labels, self.nodes, |rules| {
            rules
                .iter()
                .filter(|rule| *rule != "none")
                .map(|rule| crate::label_rule(rule))
                .collect()
        });
        set(&mut spec.shapes, self.guaranteed_shapes, |all| {
            all.into_iter().filter_map(|shape| shape.0).collect()
        });
        set(&mut spec.lend_gpus, self.lend_gpus, |new| new.0);
        set(&mut spec.weight, self.weight, |new| new);
        set(&mut spec.order, self.order, |new| new);
        set(&mut spec.preempts, self.preempts, |new| new);
        set(&mut spec.max_priority, self.max_priority, |new| {
            new.0.map(|most| most.try_into().unwrap_or(u32::MAX))
        });
        set(&mut spec.user_limit_gpus, self.user_limit_gpus, |new| new.0);
        set(&mut spec.min_run_ms, self.min_run, |new| new.0);
        spec.clears_max_tolerance = matches!(self.max_tolerance, Some(Setting(None)));
        set(&mut spec.max_tolerance_ms, self.max_tolerance, |new| Some(ms(new.0)));
        set(&mut spec.replica_value, self.replica_value, |new| {
            Some(v1::ReplicaValue { micros: new.0.map(|value| value.0) })
        });

        let quota = spec.quota.get_or_insert_default();
        set(&mut quota.guarantee_gpus, self.guarantee_gpus, |new| new);
        set(&mut quota.limit_gpus, self.limit_gpus, |new| new.0);
        let of_model = |ModelQuota { gpu_model, guarantee_gpus, limit_gpus }| v1::Quota {
            gpu_model,
            guarantee_gpus,
            limit_gpus,
        };
        set(&mut spec.by_model, self.by_model, |all| all.into_iter().map(of_model).collect());
        for new in self.model.into_iter().map(of_model) {
            spec.by_model.retain(|old| !old.gpu_model.eq_ignore_ascii_case(&new.gpu_model));
            spec.by_model
                .extend((new.guarantee_gpus > 0 || new.limit_gpus.is_some()).then_some(new));
        }

        let policy = spec.policy.get_or_insert_default();
        let (time, mib) =
            (|new: Setting<Span>| ms(new.0), |new: Setting<Memory>| new.0.map_or(0, |size| size.0));
        set(&mut policy.max_time_ms, self.max_time, time);
        set(&mut policy.default_time_ms, self.default_time, time);
        set(&mut policy.idle_warn_ms, self.idle_warn, time);
        set(&mut policy.idle_stop_ms, self.idle_stop, time);
        set(&mut policy.max_idle_start_ms, self.max_idle_start, time);
        let percent = |new: Setting<Percent>| new.0.map_or(0, |percent| percent.0);
        set(&mut policy.idle_threshold_percent, self.idle_threshold, percent);
        set(&mut policy.idle_gpus_percent, self.idle_share, percent);
        set(&mut policy.checkpoint_on_notice_gpus, self.checkpoint_on_notice_gpus, |new| {
            new.0.unwrap_or(0)
        });
        set(&mut policy.default_cpus_per_gpu, self.default_cpus_per_gpu, |new| new.0.unwrap_or(0));
        set(&mut policy.default_memory_per_gpu_mib, self.default_mem_per_gpu, mib);
        set(&mut policy.default_memory_per_node_mib, self.default_mem_per_node, mib);
        set(&mut policy.default_memory_per_cpu_mib, self.default_mem_per_cpu, |new| {
            new.0.map_or(0, |size| size.0)
        });
        set(&mut policy.allow_accounts, self.allow_accounts, |new| accounts(&new, "all"));
        set(&mut policy.deny_accounts, self.deny_accounts, |new| {
            accounts(&Vec::from_iter(new.into_iter().map(|name| name.0)), "none")
        });

        set(&mut spec.members, self.members, |new| Some(member_list(new, "all")));
        spec
    }
}

fn accounts(names: &[String], empty: &str) -> Vec<String> {
    match names {
        [word] if word.eq_ignore_ascii_case(empty) => Vec::new(),
        names => names.iter().map(|name| name.trim().to_lowercase()).collect(),
    }
}

fn denied_account(name: &str) -> Result<String, String> {
    match name.trim().eq_ignore_ascii_case("all") {
        true => Err(
            "`all` is not a keyword here; to reject all jobs, set the allowed accounts to `none`"
                .to_owned(),
        ),
        false => Ok(name.to_owned()),
    }
}

fn lent_gpus(text: &str) -> Result<Setting<u64>, String> {
    match text.eq_ignore_ascii_case("none") {
        true => Err("`none` is ambiguous; use 0 to lend no GPUs, or `all` for no limit".to_owned()),
        false => gpus(text).map_err(|_| "use a number of GPUs such as 64, or `all`".to_owned()),
    }
}

fn memory_mib(text: &str, plausible_mib: RangeInclusive<u64>) -> Result<u64, String> {
    let size: Size = text.parse()?;
    size.missing_unit(plausible_mib).map_or(Ok(size.bytes >> 20), Err)
}

fn order(text: &str) -> Result<String, FieldError> {
    Ok(text.parse::<JobOrder>()?.as_str().to_owned())
}
