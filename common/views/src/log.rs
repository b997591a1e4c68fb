//! Lines of task logs.

use rowen_api::v1::{LogGap, LogLine};
use schemars::JsonSchema;
use serde::Serialize;

use crate::some;

/// One line of a task's log, or a marker for lines that were truncated.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LogLineView {
    /// The rank of the worker that wrote the line.
    pub rank: u32,
    /// The role and number of the worker's replica, such as `train_3`. Present only in the log of a job with roles.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub replica: String,
    /// The node that the task ran on.
    pub node: String,
    /// `stdout` or `stderr`, with a suffix such as `.3` if the worker has several processes. `rowen` for a truncation
    /// marker.
    pub stream: String,
    /// The line without its line ending. Invalid UTF-8 is replaced by U+FFFD.
    pub text: String,
    /// When the node read the line. Omitted if that was not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub unix_ms: Option<u64>,
    /// The part of the log that was truncated here. Present only in a truncation marker.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "LogGapView")]
    pub gone: Option<LogGapView>,
}

impl LogLineView {
    /// Converts a line or a gap.
    pub fn new(line: &LogLine) -> LogLineView {
        let (stream, text) = match line.gap {
            Some(gap) => ("rowen".to_owned(), gap_notice(line, gap, false)),
            None => (line.stream.clone(), String::from_utf8_lossy(&line.text).into_owned()),
        };
        let gone = line.gap.map(|gap| LogGapView {
            stream: line.stream.clone(),
            lines: some(gap.lines),
            bytes: gap.bytes,
        });
        LogLineView {
            rank: line.rank,
            replica: line.replica.clone(),
            node: line.node.clone(),
            stream,
            text,
            unix_ms: some(line.unix_ms),
            gone,
        }
    }
}

/// The truncated middle of a long log.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LogGapView {
    /// The stream that was truncated.
    pub stream: String,
    /// The number of lines that were removed. Omitted if they were not counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub lines: Option<u64>,
    /// The number of bytes that were removed.
    pub bytes: u64,
}

/// The message that stands in for the truncated part of a log.
pub fn gap_notice(line: &LogLine, gap: LogGap, with_rank: bool) -> String {
    let (amount, verb) = match gap.lines {
        0 => (format!("about {} MiB", (gap.bytes >> 20).max(1)), "were"),
        1 => ("1 line".to_owned(), "was"),
        lines => (format!("{lines} lines"), "were"),
    };
    let rank = if with_rank { format!("{}: ", line.rank) } else { String::new() };
    format!(
        "rowen: {rank}{amount} of {} {verb} truncated here; only the start and the end of a long log are kept",
        line.stream
    )
}
