//! Formats the lifecycle and resource usage sections of a job's detail page and JSON.

use nix::sys::signal::Signal;
use rowen_api::v1::{JobSpec, TaskUsage};
use serde::Serialize;

use super::words::{self, span};
use crate::files::duration_text;

/// When a job may start and what happens at its time limit, with the keys of a job file.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct ControlView {
    pub(super) array: Option<String>,
    after: Vec<String>,
    keep_waiting: bool,
    begin_unix_ms: Option<u64>,
    on_time_limit: Option<&'static str>,
    signal: Option<String>,
    only_nodes: Option<String>,
    exclude_nodes: Option<String>,
    preemptible: bool,
}

impl ControlView {
    /// `None`: the job says nothing of all that.
    pub(super) fn new(spec: &JobSpec) -> Option<ControlView> {
        let signal = spec.signal.map(|signal| {
            let name = Signal::try_from(signal.number as i32).map_or("?", Signal::as_str);
            let reach = if signal.to_children { "children:" } else { "" };
            format!("{reach}{name}@{}", duration_text(spec.signal_before_ms))
        });
        let view = ControlView {
            array: words::some_text(&spec.array),
            after: spec.after.iter().map(|one| format!("{}:{}", one.condition, one.job)).collect(),
            keep_waiting: spec.keep_waiting,
            begin_unix_ms: words::some(spec.begin_ms),
            on_time_limit: spec.requeue_at_limit.then_some("requeue"),
            signal,
            only_nodes: words::some_text(&spec.only_nodes),
            exclude_nodes: words::some_text(&spec.exclude_nodes),
            preemptible: spec.preemptible,
        };
        (view != ControlView::default()).then_some(view)
    }

    /// Its lines on the page of a job.
    pub(super) fn pairs(&self) -> [(&'static str, String); 8] {
        [
            ("Array", self.array.clone()),
            ("After", Some(self.after.join(", "))),
            ("Begin", self.begin_unix_ms.map(words::utc)),
            ("At the limit", self.on_time_limit.map(str::to_owned)),
            ("Signal", self.signal.clone()),
            ("Only on", self.only_nodes.clone()),
            ("Not on", self.exclude_nodes.clone()),
            ("Preemptible", self.preemptible.then(|| "yes".to_owned())),
        ]
        .map(|(name, value)| (name, value.unwrap_or_default()))
    }
}

/// How many tasks of an array are in each state.
#[derive(Debug, Serialize)]
pub(crate) struct ArrayView {
    pub(super) queued: u32,
    pub(super) running: u32,
    pub(super) completed: u32,
    pub(super) failed: u32,
    pub(super) cancelled: u32,
}

/// Which task of which array a job is.
#[derive(Debug, Serialize)]
pub(crate) struct TaskOfView {
    pub(super) array: u64,
    pub(super) index: u32,
}

/// What a worker has used, or a whole job.
#[derive(Debug, Serialize)]
pub(crate) struct UsageView {
    pub(super) cpu_ms: u64,
    /// The most that one worker had.
    pub(super) peak_memory_mib: u64,
    /// The mean over time and GPUs; null: GPUs were not measured.
    pub(super) gpu_load_percent: Option<u64>,
    /// The most that one GPU had.
    pub(super) peak_gpu_memory_mib: Option<u64>,
    /// Ordinals of the GPUs that have done nothing for an hour.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) idle_gpus: Vec<u32>,
}

impl UsageView {
    pub(super) const HEADER: [&str; 4] = ["CPU", "MEMORY", "GPU-LOAD", "GPU-MEMORY"];

    pub(super) fn new(usage: &TaskUsage) -> UsageView {
        UsageView {
            cpu_ms: usage.cpu_ms,
            peak_memory_mib: usage.peak_memory_mib,
            gpu_load_percent: usage.gpu_load_sum.checked_div(usage.gpu_samples),
            peak_gpu_memory_mib: words::some(usage.peak_gpu_memory_mib),
            idle_gpus: usage.idle_gpus.clone(),
        }
    }

    /// The cells under [`UsageView::HEADER`].
    pub(super) fn cells(usage: Option<&UsageView>) -> [String; 4] {
        [
            usage.map(|usage| span(usage.cpu_ms)),
            usage.map(|usage| words::memory(usage.peak_memory_mib)),
            usage.and_then(|usage| usage.gpu_load_percent).map(|percent| format!("{percent}%")),
            usage.and_then(|usage| usage.peak_gpu_memory_mib).map(words::memory),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }
}
