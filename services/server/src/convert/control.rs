//! Converts job control options and task resource usage.

use rowen_api::v1::{self, change_job_request::Change, job_settings::TimeLimit};
use rowen_state::{
    Condition, Control, Dependency, FieldError, JobChange, NewLimit, Settings, Signal, Usage,
    Warning, Words,
};

use super::{given, ordinals};

/// Dependencies are left out: their parents have to be looked up.
pub(super) fn control_from_proto(spec: &v1::JobSpec) -> Result<Control, FieldError> {
    let warning =
        |signal| Warning { signal: signal_from_proto(signal), before_ms: spec.signal_before_ms };
    Ok(Control {
        array: given(spec.array.as_str()).map(str::parse).transpose()?,
        whole_array: None.into(),
        after: Vec::new(),
        keep_waiting: spec.keep_waiting,
        begin_ms: given(spec.begin_ms),
        held: spec.held,
        requeue_at_limit: spec.requeue_at_limit,
        warning: spec.signal.map(warning),
        never_preemptible: (spec.never_preemptible && !spec.preemptible).into(),
    })
}

/// The condition of a dependency, by its word here or in Slurm.
pub fn condition_from_proto(word: &str) -> Result<Condition, FieldError> {
    let found = Condition::WORDS.into_iter().find(|(_, own, slurm)| [*own, *slurm].contains(&word));
    let fix = "choose ok, any, not-ok, started or same";
    Ok(found.ok_or_else(|| FieldError::new("after", format!("{word:?} is no condition"), fix))?.0)
}

pub(super) fn dependency_to_proto(one: &Dependency, words: Words<'_>) -> v1::Dependency {
    let job = match (words.parent_number(&one.parent), one.parent.index) {
        (None, _) => String::new(),
        (Some(number), None) => number.to_string(),
        (Some(number), Some(index)) => format!("{number}_{index}"),
    };
    v1::Dependency { condition: one.parent.condition.as_str().to_owned(), job }
}

pub(crate) fn change_from_proto(change: Change) -> JobChange {
    match change {
        Change::Hold(true) => JobChange::Hold,
        Change::Hold(false) => JobChange::Release,
        Change::Signal(signal) => JobChange::Signal(signal_from_proto(signal)),
        Change::Set(v1::JobSettings { name, queue, priority, time_limit, throttle }) => {
            let time_limit = time_limit.map(|limit| match limit {
                TimeLimit::TimeLimitMs(ms) => NewLimit::To(given(ms)),
                TimeLimit::MoreTimeMs(ms) => NewLimit::More(ms),
            });
            JobChange::Set(Settings {
                name,
                queue,
                priority,
                time_limit,
                throttle: throttle.into(),
            })
        }
    }
}

fn signal_from_proto(v1::Signal { number, to_children }: v1::Signal) -> Signal {
    Signal { number, to_children }
}

pub(super) fn signal_to_proto(Signal { number, to_children }: Signal) -> v1::Signal {
    v1::Signal { number, to_children }
}

pub(super) fn usage_from_proto(usage: &v1::TaskUsage) -> Usage {
    Usage {
        cpu_ms: usage.cpu_ms,
        peak_memory_mib: usage.peak_memory_mib,
        gpu_samples: usage.gpu_samples,
        gpu_load_sum: usage.gpu_load_sum,
        peak_gpu_memory_mib: usage.peak_gpu_memory_mib,
        idle_gpus: usage.idle_gpus.iter().copied().filter(|gpu| *gpu < 64).collect(),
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
    })
}
