//! Converts job control options and task resource usage.

use std::sync::Arc;

use rowen_api::v1::{self, change_job_request::Change, job_settings::TimeLimit};
use rowen_convert::{hosts, signal_from_proto};
use rowen_state::scheduler::jobs::GpuTime;
use rowen_state::{
    messages::Words,
    model::{Dependency, FieldError, JobChange, NewLimit, ReplicaRange, Settings, Signal},
    scheduler::jobs::{ProgressDeadline, Usage},
};

use super::{
    given, ordinals,
    step_usage::{process_from_proto, process_to_proto},
};

pub(super) fn dependency_to_proto(
    one: &Dependency,
    satisfied: bool,
    words: Words<'_>,
) -> v1::Dependency {
    let job = match (words.parent_number(&one.parent), one.parent.index) {
        (None, _) => String::new(),
        (Some(number), None) => number.to_string(),
        (Some(number), Some(index)) => format!("{number}_{index}"),
    };
    v1::Dependency { condition: one.parent.condition.as_str().to_owned(), job, satisfied }
}

/// Omits new dependencies, because the caller must look up their jobs.
pub(crate) fn change_from_proto(change: Change) -> Result<JobChange, FieldError> {
    Ok(match change {
        Change::Hold(true) => JobChange::Hold,
        Change::Hold(false) => JobChange::Release,
        Change::Signal(signal) => JobChange::Signal(signal_from_proto(signal)),
        Change::Set(new) => {
            let time_limit = new.time_limit.map(|limit| match limit {
                TimeLimit::TimeLimitMs(ms) => NewLimit::To(given(ms)),
                TimeLimit::MoreTimeMs(ms) => NewLimit::More(ms),
                TimeLimit::LessTimeMs(ms) => NewLimit::Less(ms),
            });
            let exclude =
                new.exclude_nodes.map(|list| hosts("nodes.exclude", &list)).transpose()?;
            JobChange::Set(Settings {
                name: new.name,
                queue: new.queue,
                priority: new.priority,
                time_limit,
                throttle: new.throttle.into(),
                after: None.into(),
                begin_ms: new.begin_ms.into(),
                exclude: exclude.map(Arc::new).into(),
                nice: new.nice.into(),
                comment: new.comment.into(),
                any_site: new.any_site.into(),
                restarts: new.restarts.into(),
                hang_restarts: new.hang_restarts.into(),
                replicas: new
                    .replicas
                    .map(|v1::ReplicaRange { role, min, max }| {
                        Box::new(ReplicaRange { role, min, max })
                    })
                    .into(),
            })
        }
    })
}

pub(super) fn signal_to_proto(Signal { number, to_children }: Signal) -> v1::Signal {
    v1::Signal { number, to_children }
}

pub(super) fn progress_to_proto(deadline: &ProgressDeadline) -> v1::ProgressDeadline {
    let ProgressDeadline { timeout_ms, restarts, diagnostic, diagnostic_timeout_ms } =
        deadline.clone();
    v1::ProgressDeadline { timeout_ms, restarts, diagnostic, diagnostic_timeout_ms }
}

pub(super) fn usage_from_proto(usage: &v1::TaskUsage) -> Usage {
    Usage {
        cpu_ms: usage.cpu_ms,
        peak_memory_mib: usage.peak_memory_mib,
        gpu_samples: usage.gpu_samples,
        gpu_load_sum: usage.gpu_load_sum,
        peak_gpu_memory_mib: usage.peak_gpu_memory_mib,
        idle_gpus: usage.idle_gpus.iter().copied().filter(|gpu| *gpu < 64).collect(),
        script: usage.script.as_ref().map(process_from_proto).into(),
        gpu_time: GpuTime { active_ms: usage.active_gpu_ms, idle_ms: usage.idle_gpu_ms }.into(),
    }
}

/// `None`: nothing was measured.
pub(crate) fn usage_to_proto(usage: Usage) -> Option<v1::TaskUsage> {
    given(v1::TaskUsage {
        cpu_ms: usage.cpu_ms,
        peak_memory_mib: usage.peak_memory_mib,
        gpu_samples: usage.gpu_samples,
        gpu_load_sum: usage.gpu_load_sum,
        peak_gpu_memory_mib: usage.peak_gpu_memory_mib,
        idle_gpus: ordinals(usage.idle_gpus),
        script: usage.script.map(process_to_proto),
        active_gpu_ms: usage.gpu_time.active_ms,
        idle_gpu_ms: usage.gpu_time.idle_ms,
    })
}
