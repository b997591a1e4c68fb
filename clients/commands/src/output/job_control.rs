//! Formats the lifecycle and resource usage sections of a job's detail page.

use rowen_views::{ControlView, UsageView};

use super::words::{self, span};

/// The lifecycle settings on a job's detail page.
pub(super) fn control_pairs(control: &ControlView) -> [(&'static str, String); 10] {
    let is_stated = control.preemptible || control.never_preemptible;
    [
        ("Array", control.array.clone()),
        ("After", Some(control.after.join(if control.any_dependency { " or " } else { ", " }))),
        ("Begin", control.begin_unix_ms.map(words::utc)),
        ("At the limit", control.on_time_limit.map(str::to_owned)),
        ("Signal", control.signal.clone()),
        ("Only on", control.only_nodes.clone()),
        ("Not on", control.exclude_nodes.clone()),
        (
            "Preemptible",
            is_stated.then(|| if control.preemptible { "yes" } else { "no" }.to_owned()),
        ),
        ("Restarts in", control.any_site.then(|| "any site".to_owned())),
        ("Requeue", control.no_requeue.then(|| "no".to_owned())),
    ]
    .map(|(name, value)| (name, value.unwrap_or_default()))
}

/// The columns for measured resource usage.
pub(super) const USAGE_HEADER: [&str; 4] = ["CPU", "MEMORY", "GPU-LOAD", "GPU-MEMORY"];

/// The cells under [`USAGE_HEADER`].
pub(super) fn usage_cells(usage: Option<&UsageView>) -> [String; 4] {
    [
        usage.map(|usage| span(usage.cpu_ms)),
        usage.map(|usage| words::memory(usage.peak_memory_mib)),
        usage.and_then(|usage| usage.gpu_load_percent).map(|percent| format!("{percent}%")),
        usage.and_then(|usage| usage.peak_gpu_memory_mib).map(words::memory),
    ]
    .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}
