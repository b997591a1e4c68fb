//! Queues, their quotas and their usage.

use std::collections::BTreeMap;

use rowen_api::v1::{
    Cell, GuaranteedShape, LabelRule, ListQueuesResponse, Queue, QueuePolicy, Quota,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{QueueLimitsView, some, some_text};

/// A list of queues.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueListView {
    /// The configured queues.
    pub queues: Vec<QueueView>,
    /// The half-life of past GPU time in the fair share calculation.
    pub half_life_ms: u64,
    /// The Raft log index of the state that was read.
    pub index: u64,
}

impl QueueListView {
    /// Converts the protocol message.
    pub fn new(list: &ListQueuesResponse) -> QueueListView {
        let queues = list.queues.iter().map(QueueView::new).collect();
        QueueListView { queues, half_life_ms: list.half_life_ms, index: list.index }
    }
}

/// A queue: its settings and its usage.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueView {
    /// The queue's name.
    pub name: String,
    /// The name of the parent queue.
    pub parent: Option<String>,
    /// The only tenant that may submit to the queue. If null, the parent's restriction applies, if there is one.
    pub tenant: Option<String>,
    /// Label rules that select the nodes for the queue's jobs, for example `site=fra`.
    pub nodes: Vec<String>,
    /// The number of GPUs in use by the queue and its descendants.
    pub used_gpus: u64,
    /// The number of GPUs in use, by GPU model.
    pub used_by_model: BTreeMap<String, u64>,
    /// The number of GPUs that are guaranteed to the queue.
    pub guarantee_gpus: u64,
    /// The maximum number of GPUs. Null if there is no limit.
    pub limit_gpus: Option<u64>,
    /// The quotas for individual GPU models.
    pub by_model: Vec<QuotaView>,
    /// The maximum number of unused guaranteed GPUs that other queues may borrow. Null if there is no limit.
    pub lend_gpus: Option<u64>,
    /// The queue's fair share weight.
    pub weight: u32,
    /// The order of jobs with equal priority: `fifo` or `shortest`.
    pub order: String,
    /// Whether jobs that are earlier in the scheduling order preempt later jobs.
    pub preempts: bool,
    /// How long a job runs before another job may preempt it.
    pub min_run_ms: u64,
    /// Whether the queue exceeds a limit because the limit was lowered.
    pub over: bool,
    /// The GPU time used, decayed by the fair share half-life.
    pub spent_gpu_ms: u64,
    /// The number of queued jobs.
    pub jobs_queued: u32,
    /// The number of running jobs.
    pub jobs_running: u32,
    /// The topology domains that are guaranteed to the queue, for example `2xnvlink`.
    pub guaranteed_shapes: Vec<String>,
    /// The domains that are currently reserved for `guaranteed_shapes`.
    pub cells: Vec<CellView>,
    /// The highest priority that users may give their jobs. Null if there is no limit.
    pub max_priority: Option<u32>,
    /// The maximum number of GPUs for a single user. Null if only the queue's limit applies.
    pub user_limit_gpus: Option<u64>,
    /// The longest tolerance that a job may have. If 0, the cluster's default tolerance is the limit, unless
    /// `forbids_tolerance` is set.
    pub max_tolerance_ms: u64,
    /// Whether the queue's maximum tolerance is set to 0. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub forbids_tolerance: bool,
    /// The GPUs of extra replicas. `used_gpus` does not include them.
    pub extra_gpus: u64,
    /// The value of a GPU-hour of the queue's extra replicas, in micro-dollars. They compete with fillers by this value.
    pub replica_value_micros: u64,
    /// The limits and defaults for jobs that are set on this queue.
    pub policy: QueuePolicyView,
    /// The limits and defaults that apply to the queue's jobs, including those that are inherited.
    pub effective_policy: QueuePolicyView,
    /// The limits on the number, size and GPU-hours of jobs that are set on this queue.
    pub limits: QueueLimitsView,
    /// The users who use the queue's GPUs now or used them recently.
    pub users: Vec<QueueUserView>,
    /// The only users, groups (`@NAME`) and teams (`team:NAME`) whose jobs it accepts. If empty, it accepts everybody's.
    pub members: Vec<String>,
}

impl QueueView {
    /// Converts the protocol message.
    pub fn new(queue: &Queue) -> QueueView {
        let spec = queue.spec.clone().unwrap_or_default();
        let Quota { guarantee_gpus, limit_gpus, .. } = spec.quota.unwrap_or_default();
        let by_model = spec.by_model.into_iter().map(|quota| QuotaView {
            gpu_model: quota.gpu_model,
            guarantee_gpus: quota.guarantee_gpus,
            limit_gpus: quota.limit_gpus,
        });
        QueueView {
            name: spec.name,
            members: spec.members.unwrap_or_default().names,
            parent: some_text(&spec.parent),
            tenant: some_text(&spec.tenant),
            nodes: spec.labels.iter().map(label).collect(),
            used_gpus: queue.used_gpus,
            extra_gpus: queue.extra_gpus,
            replica_value_micros: queue.replica_value_micros,
            used_by_model: queue.used_by_model.clone(),
            guarantee_gpus,
            limit_gpus,
            by_model: by_model.collect(),
            lend_gpus: spec.lend_gpus,
            weight: spec.weight,
            order: spec.order,
            preempts: spec.preempts,
            min_run_ms: spec.min_run_ms,
            over: queue.over,
            spent_gpu_ms: queue.spent_gpu_ms,
            jobs_queued: queue.jobs_queued,
            jobs_running: queue.jobs_running,
            guaranteed_shapes: spec.shapes.iter().map(shape_text).collect(),
            cells: queue.cells.iter().map(CellView::new).collect(),
            max_priority: spec.max_priority,
            user_limit_gpus: spec.user_limit_gpus,
            max_tolerance_ms: spec.max_tolerance_ms.unwrap_or(0),
            forbids_tolerance: spec.max_tolerance_ms == Some(0),
            policy: QueuePolicyView::new(spec.policy.unwrap_or_default()),
            effective_policy: QueuePolicyView::new(
                queue.effective_policy.clone().unwrap_or_default(),
            ),
            limits: QueueLimitsView::new(&spec.limits.unwrap_or_default()),
            users: queue
                .users
                .iter()
                .map(|user| QueueUserView {
                    name: user.name.clone(),
                    gpus: user.gpus,
                    spent_gpu_ms: user.spent_gpu_ms,
                })
                .collect(),
        }
    }
}

/// The limits and defaults for a queue's jobs. A setting that is absent is null or empty.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueuePolicyView {
    /// The longest time limit that a job may request.
    pub max_time_ms: Option<u64>,
    /// The time limit of a job that has none. If null, the job receives the maximum.
    pub default_time_ms: Option<u64>,
    /// The CPUs per GPU for a job that requests no CPUs.
    pub default_cpus_per_gpu: Option<u32>,
    /// The memory per GPU for a job that requests GPUs but no memory.
    pub default_memory_per_gpu_mib: Option<u64>,
    /// The memory per worker for a job that requests none, unless the default per GPU applies.
    pub default_memory_per_node_mib: Option<u64>,
    /// The memory per CPU for a job that requests none, unless another memory default applies.
    pub default_memory_per_cpu_mib: Option<u64>,
    /// The only tenants that may submit jobs.
    pub allow_accounts: Vec<String>,
    /// The tenants and accounting labels whose jobs are rejected.
    pub deny_accounts: Vec<String>,
    /// A job is warned when it has been idle for this long.
    pub idle_warn_ms: Option<u64>,
    /// A job is canceled when it has been idle for this long.
    pub idle_stop_ms: Option<u64>,
    /// A GPU is idle while its utilization is at most this. Null stands for 0.
    pub idle_threshold_percent: Option<u64>,
    /// A job is idle while at least this share of its GPUs is. Null stands for 100.
    pub idle_gpus_percent: Option<u64>,
    /// The longest `idle_start` that a job can request.
    pub max_idle_start_ms: Option<u64>,
    /// New jobs with at most this many GPUs have `checkpoint_on_notice` by default.
    pub checkpoint_on_notice_gpus: Option<u32>,
}

impl QueuePolicyView {
    fn new(policy: QueuePolicy) -> QueuePolicyView {
        QueuePolicyView {
            max_time_ms: some(policy.max_time_ms),
            default_time_ms: some(policy.default_time_ms),
            default_cpus_per_gpu: Some(policy.default_cpus_per_gpu).filter(|cpus| *cpus > 0),
            default_memory_per_gpu_mib: some(policy.default_memory_per_gpu_mib),
            default_memory_per_node_mib: some(policy.default_memory_per_node_mib),
            default_memory_per_cpu_mib: some(policy.default_memory_per_cpu_mib),
            allow_accounts: policy.allow_accounts,
            deny_accounts: policy.deny_accounts,
            idle_warn_ms: some(policy.idle_warn_ms),
            idle_stop_ms: some(policy.idle_stop_ms),
            idle_threshold_percent: some(policy.idle_threshold_percent.into()),
            idle_gpus_percent: some(policy.idle_gpus_percent.into()),
            max_idle_start_ms: some(policy.max_idle_start_ms),
            checkpoint_on_notice_gpus: Some(policy.checkpoint_on_notice_gpus)
                .filter(|gpus| *gpus > 0),
        }
    }
}

/// One user's usage of a queue.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueUserView {
    /// The user's name.
    pub name: String,
    /// The number of GPUs in use.
    pub gpus: u64,
    /// The GPU time used, decayed by the fair share half-life.
    pub spent_gpu_ms: u64,
}

/// A topology domain that is reserved for a queue's guarantee.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CellView {
    /// The domain's level and name.
    pub domain: String,
    /// The domain's nodes, as a host list.
    pub nodes: String,
    /// Whether the queue's jobs use the domain. Other workloads are evicted when the queue needs it.
    pub used: bool,
}

impl CellView {
    fn new(cell: &Cell) -> CellView {
        CellView { domain: cell.domain.clone(), nodes: cell.nodes.clone(), used: cell.used }
    }
}

/// A queue's quota for one GPU model.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QuotaView {
    /// The GPU model.
    pub gpu_model: String,
    /// The number of GPUs that are guaranteed.
    pub guarantee_gpus: u64,
    /// The maximum number of GPUs. Null if there is no limit.
    pub limit_gpus: Option<u64>,
}

/// A shape in the syntax of the command line, for example `2xnvlink` or `1xblock:4`.
pub fn shape_text(GuaranteedShape { count, level, nodes }: &GuaranteedShape) -> String {
    let part = if *nodes > 0 { format!(":{nodes}") } else { String::new() };
    format!("{count}x{level}{part}")
}

/// A label rule in the syntax of the command line: `site=fra`, `zone=a|b`, `zone!=c`, `ssd`, `!old`.
fn label(rule: &LabelRule) -> String {
    let (key, values) = (&rule.key, rule.values.join("|"));
    match rule.test.as_str() {
        "in" => format!("{key}={values}"),
        "not-in" => format!("{key}!={values}"),
        "missing" => format!("!{key}"),
        _ => key.clone(),
    }
}
