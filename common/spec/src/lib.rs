//! Reads batch scripts, and job, filler and fabric files in YAML, TOML or JSON.
//!
//! Each file is parsed, validated against every rule that can be checked without a cluster, and converted to the
//! message that is sent to the server.

mod cache;
mod control;
mod document;
mod environment;
mod explain;
mod fabric;
mod filler;
mod format;
mod job;
mod kind;
mod lines;
mod lints;
mod moment;
mod resources;
mod sbatch;
mod schema;
mod schemas;
mod script;
mod shape;
mod typed;
mod values;
mod variables;

use std::fmt;

pub(crate) use control::{signal_number, slurm_dependency};
pub(crate) use document::{Source, read_text};
pub(crate) use environment::{brought, variable};
pub(crate) use fabric::{read_fabric, read_inventory, say_bare_ranges};
pub(crate) use filler::FillerFile;
pub(crate) use format::Format;
pub(crate) use job::JobFile;
pub(crate) use kind::Kind;
pub(crate) use lints::begins_with_home;
pub(crate) use moment::Moment;
use rowen_client::{Printable, ToPrintable};
use rowen_state::FieldError;
pub(crate) use sbatch::{Flags, label};
pub(crate) use schemas::schema;

/// The text of a file for which no limit is stated, such as an exported audit.
pub(crate) fn plain_text(path: &std::path::Path) -> anyhow::Result<String> {
    const MAX_BYTES: u64 = 1 << 40;
    rowen_text::read(&path.to_string_lossy(), MAX_BYTES)
        .map_err(|error| anyhow::anyhow!("{}: {error}", path.display()))
}

/// A duration as files have it, for flags.
pub(crate) fn duration(text: &str) -> Result<std::time::Duration, String> {
    values::Millis::parse(text).map(|ms| std::time::Duration::from_millis(ms.0))
}

/// Dollars as micro-dollars, for flags.
pub(crate) fn dollars(text: &str) -> Result<u64, String> {
    let micros = millionths(text)?;
    // A shell replaces an unquoted `$` and the digit after it with nothing.
    match text.trim().as_bytes() {
        [b'.', ..] | [b'0', b'0'..=b'9', ..] => Err(format!(
            "{text} looks like the rest of an amount whose $ and first digit the shell removed; \
             write the amount without $, like 2.50 or 0.50"
        )),
        _ => Ok(micros),
    }
}

/// A decimal number in millionths.
pub(crate) fn millionths(text: &str) -> Result<u64, String> {
    values::MicroDollars::parse(text).map(|amount| amount.0)
}

/// The same for a price that is above 0.
pub(crate) fn price(text: &str) -> Result<u64, String> {
    dollars(text)
        .and_then(|micros| (micros > 0).then_some(micros).ok_or("nothing is sold for 0".into()))
}

/// A time on the command line.
pub(crate) fn moment(text: &str) -> Result<Moment, String> {
    Moment::parse(text, rowen_client::now_ms())
}

/// Parses a size as files write one of memory.
pub(crate) fn size_bytes(text: &str) -> Result<u64, String> {
    values::Mib::parse(text).map(|size| size.0.saturating_mul(1 << 20))
}

/// A duration as a file would have it.
pub(crate) fn duration_text(ms: u64) -> String {
    values::Millis(ms).to_string()
}

/// One thing that is wrong with a file: which field, what, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// Path of the field, `resources.gpus`; empty: the file as a whole.
    pub(crate) field: String,
    /// Where the field stands in the file, if it does.
    pub(crate) line: Option<u64>,
    /// The rest of the line.
    pub(crate) text: String,
}

impl Problem {
    /// A problem of `field`.
    pub(crate) fn new(field: impl Into<String>, text: impl Into<String>) -> Problem {
        Problem { field: field.into(), line: None, text: text.into() }
    }
}

/// What the control plane would refuse.
impl From<FieldError> for Problem {
    fn from(FieldError { field, wrong }: FieldError) -> Problem {
        Problem::new(field, wrong.to_string())
    }
}

/// Problems with values that are 0 in the file: in a message to the server 0 would mean that they were left out.
fn zeros(fields: &[(&str, Option<u64>)]) -> Vec<Problem> {
    let zeros = fields.iter().filter(|(_, value)| *value == Some(0));
    zeros.map(|(field, _)| Problem::new(*field, "is 0; write more, or leave it out")).collect()
}

/// Problems with texts that are empty in the file, for the same reason.
fn empty(fields: &[(&str, &Option<String>)]) -> Vec<Problem> {
    let empty = fields.iter().filter(|(_, text)| text.as_deref() == Some(""));
    empty.map(|(field, _)| Problem::new(*field, "is empty; write more, or leave it out")).collect()
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        let field = if self.field.is_empty() { "" } else { &format!("{}: ", self.field) };
        // A problem is one line, even if a key of the file has line breaks.
        let text = format!("{field}{}", self.text);
        f.write_str(&text.replace(|c: char| c.is_control(), " "))
    }
}

/// All that is wrong with one file, a line each.
#[derive(Debug, thiserror::Error)]
pub(crate) struct FileError {
    /// As the user named it.
    pub(crate) file: String,
    /// At least one.
    pub(crate) problems: Vec<Problem>,
}

impl ToPrintable for FileError {
    fn to_printable(&self) -> Printable {
        Printable::lines(self.problems.iter().map(|problem| format!("{}: {problem}", self.file)))
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_printable())
    }
}
