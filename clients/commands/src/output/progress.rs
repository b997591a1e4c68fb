//! Formats the progress deadline and the throttled GPUs on a job's detail page.

use std::collections::BTreeSet;

use rowen_spec::duration_text;
use rowen_views::{JobView, ProgressView, TaskView};

use super::words::{self, count, span};

/// A page names this many throttled workers.
const NAMED: usize = 16;

pub(super) fn pairs(job: &JobView) -> Vec<(&'static str, String)> {
    let mut pairs = Vec::new();
    if let Some(deadline) = &job.spec.progress {
        pairs.push(("Progress", progress(deadline, &job.tasks)));
        pairs.push(("Diagnostic", words::command(&deadline.diagnostic)));
    }
    let mut slow = job.tasks.iter().filter(|task| !task.throttled_gpus.is_empty());
    let names = std::iter::once("Throttled").chain(std::iter::repeat(""));
    pairs.extend(names.zip(slow.by_ref().take(NAMED).map(throttled)));
    if let more @ 1.. = slow.count() {
        pairs.push(("", format!("and {more} more; use -o json to list all workers")));
    }
    pairs
}

fn progress(deadline: &ProgressView, tasks: &[TaskView]) -> String {
    let running = tasks.iter().filter(|task| task.phase == "running");
    // `None` sorts first.
    let current = match running.map(|task| (task.no_progress_ms, &task.node)).min() {
        Some((Some(ms), _)) => format!("; quiet for {}", span(ms)),
        Some((None, node)) => format!("; waiting for reports from the agent on {node}"),
        None => String::new(),
    };
    let restarts = count(deadline.restarts.into(), "restart");
    format!("timeout {}, up to {restarts}{current}", duration_text(deadline.timeout_ms))
}

/// `worker 3 on n4: GPU 0-1 (power brake, thermal)`.
fn throttled(task: &TaskView) -> String {
    let gpus: Vec<u32> = task.throttled_gpus.iter().map(|one| one.gpu).collect();
    let reasons = task.throttled_gpus.iter().flat_map(|one| &one.reasons);
    let reasons: BTreeSet<String> = reasons.map(|reason| reason.replace('_', " ")).collect();
    let reasons = Vec::from_iter(reasons).join(", ");
    format!("worker {} on {}: GPU {} ({reasons})", task.rank, task.node, words::ordinals(&gpus))
}
