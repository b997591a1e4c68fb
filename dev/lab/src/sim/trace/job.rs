//! The format-independent representation of a job in a trace, and trace parsing errors.

use crate::sim::table::TableError;

/// One job of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceJob {
    /// As the trace names it.
    pub id: String,
    /// On the trace's own clock.
    pub submitted_ms: u64,
    /// From its start to its end.
    pub duration_ms: u64,
    /// GPUs of the whole gang.
    pub gpus: u32,
}

/// What is wrong with a trace, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TraceError {
    /// The table cannot be read.
    #[error(transparent)]
    Table(#[from] TableError),
    /// It may be in seconds or in milliseconds.
    #[error(
        "the time unit is ambiguous: in milliseconds, jobs run for only {}.{:03} s on average; add --times s or --times ms",
        .mean_ms / 1_000, .mean_ms % 1_000
    )]
    Unit {
        /// How long its jobs run, taken as milliseconds.
        mean_ms: u64,
    },
    /// A line is none of Gavel's.
    #[error("line {line}: {column}: {value:?} is not {wanted}")]
    Value {
        /// From 1.
        line: usize,
        /// Its name.
        column: &'static str,
        /// As it stands there.
        value: String,
        /// What it should be.
        wanted: &'static str,
    },
}

/// Milliseconds of a text like `12` or `12.5` seconds. It is not parsed as a float, which would round.
pub(super) fn millis(text: &str) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !digits(whole) || !digits(part) {
        return None;
    }
    let part: String = part.chars().chain("000".chars()).take(3).collect();
    whole.parse::<u64>().ok()?.checked_mul(1_000)?.checked_add(part.parse().ok()?)
}
