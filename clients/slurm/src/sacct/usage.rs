//! Formats the measured usage of a record for `sacct` and `sstat`. A value is empty if it has not been measured.

use rowen_api::v1::{StepUsage, TaskExtreme};

use crate::{record::Record, value::Value};

/// A figure that each task has.
#[derive(Clone, Copy)]
pub(super) enum Figure {
    Cpu,
    Memory,
}

/// How the figures of a step's tasks are combined.
#[derive(Clone, Copy)]
pub(super) enum Statistic {
    Total,
    Average,
    Value(End),
    Node(End),
    Task(End),
}

#[derive(Clone, Copy)]
pub(super) enum End {
    Min,
    Max,
}

pub(super) fn figure(record: &Record<'_>, figure: Figure, statistic: Statistic) -> Value {
    record.usage().and_then(|usage| value(&usage, figure, statistic)).unwrap_or("".into())
}

/// All figures, such as `cpu=00:01:02,mem=1024K`.
pub(super) fn tres(record: &Record<'_>, statistic: Statistic) -> Value {
    let both = record.usage().and_then(|usage| {
        let [cpu, memory] = [Figure::Cpu, Figure::Memory].map(|one| value(&usage, one, statistic));
        Some(format!("cpu={},mem={}", cpu?, memory?))
    });
    both.unwrap_or_default().into()
}

/// A CPU time, with milliseconds if it is less than an hour.
pub(super) fn cpu_time(ms: Option<u64>) -> Value {
    match ms {
        None => "".into(),
        Some(ms) if ms >= 3_600_000 || ms.is_multiple_of(1_000) => Value::Clock(ms / 1_000),
        Some(ms) => format!("{:02}:{:02}.{:03}", ms / 60_000, ms / 1_000 % 60, ms % 1_000).into(),
    }
}

fn value(usage: &StepUsage, figure: Figure, statistic: Statistic) -> Option<Value> {
    let total = usage.total?;
    let (sum, ends, format): (_, _, fn(u64) -> Value) = match figure {
        Figure::Cpu => (
            total.user_ms.saturating_add(total.system_ms),
            [&usage.min_cpu_ms, &usage.max_cpu_ms],
            |ms| Value::Clock(ms / 1_000),
        ),
        Figure::Memory => {
            (total.peak_memory_kib, [&usage.min_memory_kib, &usage.max_memory_kib], Value::Kib)
        }
    };
    let at = |end: End| -> Option<&TaskExtreme> { ends[end as usize].as_ref() };
    Some(match statistic {
        Statistic::Total => format(sum),
        Statistic::Average => format(sum.checked_div(usage.tasks.into())?),
        Statistic::Value(end) => format(at(end)?.value),
        Statistic::Node(end) => at(end)?.node.as_str().into(),
        Statistic::Task(end) => Value::count(at(end)?.task),
    })
}
