//! Formats queues as a list and JSON.

use std::collections::BTreeMap;

use rowen_api::v1::{Cell, GuaranteedShape, LabelRule, Queue, Quota};
use rowen_client::Printable;
use serde::Serialize;

use super::style::Style;
use super::table::{columns, number, word};
use super::words;
use crate::files::duration_text;

/// `queue list -o json`.
#[derive(Debug, Serialize)]
pub(crate) struct QueueListView {
    pub(crate) queues: Vec<QueueView>,
    /// After this time half of the GPU time that a queue has used counts no more.
    pub(crate) half_life_ms: u64,
    /// Log index of the state that was read.
    pub(crate) index: u64,
}

/// One queue.
#[derive(Debug, Serialize)]
pub(crate) struct QueueView {
    name: String,
    parent: Option<String>,
    /// Whose jobs alone it takes; null: those of the queue above it, or else anybody's.
    tenant: Option<String>,
    /// Labels of the nodes on which its jobs may run: `site=fra`.
    nodes: Vec<String>,
    used_gpus: u64,
    used_by_model: BTreeMap<String, u64>,
    guarantee_gpus: u64,
    /// Null: none.
    limit_gpus: Option<u64>,
    by_model: Vec<QuotaView>,
    /// Null: all of an unused guarantee.
    lend_gpus: Option<u64>,
    weight: u32,
    /// Of jobs of one priority.
    order: String,
    /// Jobs that go first evict those that go later.
    preempts: bool,
    min_run_ms: u64,
    /// A limit was set below what it has.
    over: bool,
    /// Decayed.
    spent_gpu_ms: u64,
    jobs_queued: u32,
    jobs_running: u32,
    /// `2xnvlink`.
    guaranteed_shapes: Vec<String>,
    /// The domains that are kept for these shapes now.
    cells: Vec<CellView>,
    /// The highest priority that users may give their jobs; null: any.
    max_priority: Option<u32>,
    /// The most GPUs that one user may have of it; null: as many as the queue.
    user_limit_gpus: Option<u64>,
    /// Users who have GPUs of it, or had some lately.
    users: Vec<UserView>,
}

#[derive(Debug, Serialize)]
struct UserView {
    name: String,
    gpus: u64,
    /// Decayed.
    spent_gpu_ms: u64,
}

#[derive(Debug, Serialize)]
struct CellView {
    domain: String,
    nodes: String,
    /// Whether gangs of the queue use it. Others there leave when the queue needs it.
    used: bool,
}

#[derive(Debug, Serialize)]
struct QuotaView {
    gpu_model: String,
    guarantee_gpus: u64,
    limit_gpus: Option<u64>,
}

impl QueueView {
    pub(crate) fn new(queue: &Queue) -> QueueView {
        let spec = queue.spec.clone().unwrap_or_default();
        let Quota { guarantee_gpus, limit_gpus, .. } = spec.quota.unwrap_or_default();
        let by_model = spec.by_model.into_iter().map(|quota| QuotaView {
            gpu_model: quota.gpu_model,
            guarantee_gpus: quota.guarantee_gpus,
            limit_gpus: quota.limit_gpus,
        });
        QueueView {
            name: spec.name,
            parent: words::some_text(&spec.parent),
            tenant: words::some_text(&spec.tenant),
            nodes: spec.labels.iter().map(label).collect(),
            used_gpus: queue.used_gpus,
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
            guaranteed_shapes: spec.shapes.iter().map(shape).collect(),
            cells: queue.cells.iter().map(CellView::new).collect(),
            max_priority: spec.max_priority,
            user_limit_gpus: spec.user_limit_gpus,
            users: queue
                .users
                .iter()
                .map(|user| UserView {
                    name: user.name.clone(),
                    gpus: user.gpus,
                    spent_gpu_ms: user.spent_gpu_ms,
                })
                .collect(),
        }
    }

    /// `64+2xnvlink`.
    fn guarantee(&self) -> String {
        let gpus = (self.guarantee_gpus > 0 || self.guaranteed_shapes.is_empty())
            .then(|| self.guarantee_gpus.to_string());
        let all = gpus.into_iter().chain(self.guaranteed_shapes.iter().cloned());
        all.collect::<Vec<_>>().join("+")
    }

    /// `nvlink n1 (used), nvlink n2`.
    fn cells(&self) -> String {
        let used = |cell: &CellView| if cell.used { " (used)" } else { "" };
        let cell = |cell: &CellView| format!("{}{}", cell.domain, used(cell));
        self.cells.iter().map(cell).collect::<Vec<_>>().join(", ")
    }

    /// `H100 64:128, H200 0:8`.
    fn models(&self) -> String {
        let model = |quota: &QuotaView| {
            format!("{} {}:{}", quota.gpu_model, quota.guarantee_gpus, or_dash(quota.limit_gpus))
        };
        self.by_model.iter().map(model).collect::<Vec<_>>().join(", ")
    }
}

impl CellView {
    fn new(cell: &Cell) -> CellView {
        CellView { domain: cell.domain.clone(), nodes: cell.nodes.clone(), used: cell.used }
    }
}

/// As it is typed.
pub(super) fn shape(GuaranteedShape { count, level, nodes }: &GuaranteedShape) -> String {
    let part = if *nodes > 0 { format!(":{nodes}") } else { String::new() };
    format!("{count}x{level}{part}")
}

fn or_dash(gpus: Option<u64>) -> String {
    gpus.map_or_else(|| "-".to_owned(), |gpus| gpus.to_string())
}

/// `site=fra`, `zone=a|b`, `zone!=c`, `ssd`, `!old`.
fn label(rule: &LabelRule) -> String {
    let (key, values) = (&rule.key, rule.values.join("|"));
    match rule.test.as_str() {
        "in" => format!("{key}={values}"),
        "not-in" => format!("{key}!={values}"),
        "missing" => format!("!{key}"),
        _ => key.clone(),
    }
}

/// `queue list`.
pub(crate) fn list(view: &QueueListView, Style { wide, colour }: Style) -> Printable {
    if view.queues.is_empty() {
        return "No queues: any name is one, without limits. Add one with `rowen queue set NAME`."
            .into();
    }
    let mut header =
        vec!["NAME", "PARENT", "USED", "GUARANTEE", "LIMIT", "WEIGHT", "HAD", "RUNNING", "WAITING"];
    if wide {
        header.extend([
            "LENDS", "ORDER", "PREEMPTS", "MIN-RUN", "TENANT", "NODES", "BY MODEL", "CELLS",
        ]);
    }
    let row = |queue: &QueueView| {
        let mut row = vec![
            word(&queue.name),
            word(queue.parent.as_deref().unwrap_or("-")),
            number(queue.used_gpus),
            number(queue.guarantee()),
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
                word(queue.tenant.as_deref().unwrap_or("-")),
                word(if queue.nodes.is_empty() { "any".into() } else { queue.nodes.join(",") }),
                word(queue.models()),
                word(queue.cells()),
            ]);
        }
        row
    };
    columns(&header, view.queues.iter().map(row).collect(), colour)
}
