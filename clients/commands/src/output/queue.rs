//! Formats queues as a list, and one queue as a page.

use rowen_spec::duration_text;
use rowen_terminal::Printable;
use rowen_views::{
    CellView, GpuBudgetView, LimitListView, LimitUsageView, QueueLimitsView, QueueListView,
    QueuePolicyView, QueueView, QuotaView, words::gpu_hours_number,
};

use super::style::Style;
use super::table::{columns, number, page, word};
use super::words;

/// `64+2xnvlink`.
fn guarantee(queue: &QueueView) -> String {
    let gpus = (queue.guarantee_gpus > 0 || queue.guaranteed_shapes.is_empty())
        .then(|| queue.guarantee_gpus.to_string());
    let all = gpus.into_iter().chain(queue.guaranteed_shapes.iter().cloned());
    all.collect::<Vec<_>>().join("+")
}

/// `nvlink n1 (used), nvlink n2`.
fn cells(queue: &QueueView) -> String {
    let used = |cell: &CellView| if cell.used { " (used)" } else { "" };
    let cell = |cell: &CellView| format!("{}{}", cell.domain, used(cell));
    queue.cells.iter().map(cell).collect::<Vec<_>>().join(", ")
}

/// `H100 64:128, H200 0:8`.
fn models(queue: &QueueView) -> String {
    let model = |quota: &QuotaView| {
        format!("{} {}:{}", quota.gpu_model, quota.guarantee_gpus, or_dash(quota.limit_gpus))
    };
    queue.by_model.iter().map(model).collect::<Vec<_>>().join(", ")
}

pub(super) fn or_dash(gpus: Option<u64>) -> String {
    gpus.map_or_else(|| "-".to_owned(), |gpus| gpus.to_string())
}

/// `queue list`.
pub(crate) fn list(view: &QueueListView, Style { wide, colour }: Style) -> Printable {
    if view.queues.is_empty() {
        return "No queues are configured, so jobs may use any queue name, without limits. \
                Add a queue with `rowen queue set NAME`."
            .into();
    }
    let mut header =
        vec!["NAME", "PARENT", "USED", "GUARANTEE", "LIMIT", "WEIGHT", "HAD", "RUNNING", "WAITING"];
    if wide {
        header.extend([
            "LENDS",
            "ORDER",
            "PREEMPTS",
            "MIN-RUN",
            "MAX-TOLERANCE",
            "MAX-TIME",
            "TENANT",
            "NODES",
            "BY MODEL",
            "CELLS",
        ]);
    }
    let row = |queue: &QueueView| {
        let mut row = vec![
            word(&queue.name),
            word(queue.parent.as_deref().unwrap_or("-")),
            number(queue.used_gpus + queue.extra_gpus),
            number(guarantee(queue)),
            number(or_dash(queue.limit_gpus)),
            number(queue.weight),
            number(words::gpu_time(queue.spent_gpu_ms)),
            number(queue.jobs_running),
            number(queue.jobs_queued),
        ];
        if wide {
            row.extend([
                number(queue.lend_gpus.map_or_else(|| "all".to_owned(), |gpus| gpus.to_string())),
                word(&queue.order),
                word(if queue.preempts { "yes" } else { "no" }),
                number(duration_text(queue.min_run_ms)),
                number(match queue.max_tolerance_ms {
                    0 if !queue.forbids_tolerance => "-".to_owned(),
                    ms => duration_text(ms),
                }),
                number(queue.effective_policy.max_time_ms.map_or("-".into(), duration_text)),
                word(queue.tenant.as_deref().unwrap_or("-")),
                word(if queue.nodes.is_empty() { "any".into() } else { queue.nodes.join(",") }),
                word(models(queue)),
                word(cells(queue)),
            ]);
        }
        row
    };
    columns(&header, view.queues.iter().map(row).collect(), colour)
}

/// `queue show`. Settings that the queue does not have are omitted.
pub(crate) fn show(queue: &QueueView, colour: bool) -> Printable {
    let count = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
    let time = |ms: u64| if ms > 0 { duration_text(ms) } else { String::new() };
    let mut pairs = vec![
        ("Parent", queue.parent.clone().unwrap_or_default()),
        ("Tenant", queue.tenant.clone().unwrap_or_default()),
        ("Members", queue.members.join(", ")),
        ("Nodes", queue.nodes.join(",")),
        ("Jobs", format!("{} running, {} waiting", queue.jobs_running, queue.jobs_queued)),
        ("GPUs in use", (queue.used_gpus + queue.extra_gpus).to_string()),
        (
            "GPUs of extra replicas",
            rowen_views::some(queue.extra_gpus).map(|gpus| gpus.to_string()).unwrap_or_default(),
        ),
        ("Recent usage", words::gpu_time(queue.spent_gpu_ms)),
        ("Guarantee", guarantee(queue)),
        ("Guaranteed domains", cells(queue)),
        ("Limit", count(queue.limit_gpus)),
        ("By model", models(queue)),
        ("User limit", count(queue.user_limit_gpus)),
        ("Lends", count(queue.lend_gpus)),
        ("Weight", queue.weight.to_string()),
        ("Order", queue.order.clone()),
        ("Preempts", if queue.preempts { "yes" } else { "no" }.to_owned()),
        ("Minimum run time", time(queue.min_run_ms)),
        ("Maximum priority", count(queue.max_priority.map(u64::from))),
        (
            "Maximum tolerance",
            if queue.forbids_tolerance { duration_text(0) } else { time(queue.max_tolerance_ms) },
        ),
        (
            "Replica value",
            format!("{} per GPU-hour", rowen_views::words::dollars(queue.replica_value_micros)),
        ),
    ];
    let settings = policy(&queue.effective_policy).into_iter().zip(policy(&queue.policy));
    pairs.extend(settings.map(|((key, value), (_, own))| {
        (key, if value == own { value } else { format!("{value} (inherited)") })
    }));
    pairs.extend(limit_pairs(&queue.limits));
    page(&format!("Queue {}", queue.name), &pairs, colour)
}

/// The lines of a page for the limits on jobs and GPU-hours.
pub(super) fn limit_pairs(limits: &QueueLimitsView) -> Vec<(&'static str, String)> {
    let count = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
    let has_budget =
        limits.budget.is_some() || limits.user_budget.is_some() || limits.over_budget != "wait";
    let mut pairs = Vec::from([
        ("Maximum running jobs", count(limits.max_running)),
        ("Running jobs per user", count(limits.user_max_running)),
        ("Maximum submitted jobs", count(limits.max_submitted)),
        ("Submitted jobs per user", count(limits.user_max_submitted)),
        ("GPUs per job", count(limits.max_job_gpus)),
        ("Nodes per job", count(limits.max_job_nodes)),
        ("GPU-hours", limits.budget.clone().unwrap_or_default()),
        ("GPU-hours per user", limits.user_budget.clone().unwrap_or_default()),
        ("Over budget", if has_budget { limits.over_budget.clone() } else { String::new() }),
    ]);
    pairs.extend(limits.user_limits.iter().map(|own| ("For user", own.clone())));
    pairs
}

/// `queue limits`. The times are GPU-hours.
pub(crate) fn limits(view: &LimitListView, Style { wide, colour }: Style) -> Printable {
    if view.rows().next().is_none() {
        return "No limits apply. To see the limits of other users, use --user or --all-users."
            .into();
    }
    let mut header = vec![
        if view.team_limits.is_empty() { "QUEUE" } else { "QUEUE OR TEAM" },
        "USER",
        "GPUS",
        "RUNNING",
        "SUBMITTED",
        "BUDGET",
        "USED",
        "RESERVED",
        "LEFT",
        "WASTED",
    ];
    header.extend(["BORROWED", "RESET", "JOB-GPUS", "JOB-NODES"].into_iter().filter(|_| wide));
    let row = |one: &LimitUsageView| {
        let budget = one.budget.as_ref();
        let hours = |ms: fn(&GpuBudgetView) -> Option<u64>| {
            number(budget.and_then(ms).map_or("-".to_owned(), gpu_hours_number))
        };
        let mut row = vec![word(one.holder()), word(one.user.as_deref().unwrap_or("(all)"))];
        row.extend(one.shares().map(number));
        row.extend([
            number(budget.map_or("-".to_owned(), |one| {
                format!("{}/{}", gpu_hours_number(one.gpu_ms), one.period)
            })),
            hours(|one| one.used_gpu_ms),
            hours(|one| one.reserved_gpu_ms),
            hours(|one| Some(one.left_gpu_ms)),
            hours(|one| one.wasted_gpu_ms),
        ]);
        if wide {
            let reset = budget
                .and_then(|one| one.reset_ms)
                .map_or("-".to_owned(), rowen_views::words::minute);
            row.extend([
                hours(|one| one.borrowed_gpu_ms),
                word(reset),
                number(or_dash(one.max_job_gpus)),
                number(or_dash(one.max_job_nodes)),
            ]);
        }
        row
    };
    columns(&header, view.rows().map(row).collect(), colour)
}

fn policy(policy: &QueuePolicyView) -> [(&'static str, String); 14] {
    let time = |ms: Option<u64>| ms.map(duration_text).unwrap_or_default();
    let memory = |mib: Option<u64>| mib.map(words::memory).unwrap_or_default();
    let cpus = policy.default_cpus_per_gpu.map(|cpus| cpus.to_string());
    let saving = policy
        .checkpoint_on_notice_gpus
        .map(|gpus| format!("jobs with up to {}", words::count(gpus.into(), "GPU")));
    [
        ("Maximum time", time(policy.max_time_ms)),
        ("Default time", time(policy.default_time_ms)),
        ("Idle warning", time(policy.idle_warn_ms)),
        ("Idle limit", time(policy.idle_stop_ms)),
        (
            "Idle GPU",
            policy
                .idle_threshold_percent
                .map(|own| format!("at most {own}% utilization"))
                .unwrap_or_default(),
        ),
        (
            "Idle job",
            policy
                .idle_gpus_percent
                .map(|own| format!("at least {own}% of its GPUs are idle"))
                .unwrap_or_default(),
        ),
        ("Longest idle start", time(policy.max_idle_start_ms)),
        ("Checkpoint on notice", saving.unwrap_or_default()),
        ("Default CPUs per GPU", cpus.unwrap_or_default()),
        ("Default memory per GPU", memory(policy.default_memory_per_gpu_mib)),
        ("Default memory per node", memory(policy.default_memory_per_node_mib)),
        ("Default memory per CPU", memory(policy.default_memory_per_cpu_mib)),
        ("Allowed accounts", policy.allow_accounts.join(", ")),
        ("Denied accounts", policy.deny_accounts.join(", ")),
    ]
}
