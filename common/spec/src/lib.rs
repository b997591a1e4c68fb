//! Reads batch scripts, and job, filler, fabric and health policy files in YAML, TOML or JSON.
//!
//! Each file is parsed, validated against every rule that can be checked without a cluster, and converted to the
//! message that is sent to the server. The command line and the REST API share this crate, which never prints.

mod arguments;
mod cache;
mod control;
mod counts;
mod document;
mod environment;
mod explain;
mod fabric;
mod filler;
mod format;
#[doc(hidden)]
pub mod fuzz;
mod health;
mod hub_links;
mod job;
mod kind;
mod lines;
mod lints;
mod moment;
mod origin;
mod progress;
pub mod requests;
mod resources;
mod review;
mod roles;
pub mod sbatch;
mod schema;
mod schemas;
mod script;
mod serve;
mod shape;
mod slurm_site;
mod syntax;
mod task_range;
mod typed;
mod units;
mod values;
mod variables;

use std::fmt;

use rowen_state::model::FieldError;
use rowen_text::Lookalike;

pub use arguments::{
    dollars, duration, duration_text, expand_tasks, job_state, label_rule, millionths, moment,
    one_name, price, replica_range, replica_value, shape, size_bytes, time_limit,
};
pub use control::{new_dependencies, signal_number, slurm_dependency};
pub use counts::{count_error, is_count, reject_signed_counts, whole};
pub use document::{Source, plain_text, read_text};
pub use environment::{Brought, active_environment, brought, exported, variable};
pub use fabric::{bare_range_notes, read_fabric, read_inventory};
pub use filler::FillerFile;
pub use format::Format;
pub use health::HealthFile;
pub use job::{JobFile, plan_spec};
pub use kind::Kind;
pub use lints::begins_with_home;
pub use moment::Moment;
pub use review::{job_warnings, review, review_filler};
pub use sbatch::{Flags, Script, is_slurm_job, label, request_mail};
pub use schemas::schema;
pub use slurm_site::{
    AccountsAs, CLOSED_LABEL, ReadFile, Site, SiteFiles, SiteQueue, SiteTeam, Tenant, convert_site,
    is_mig_type, merge_fabric, partition_label,
};
pub use task_range::TaskRange;
pub use units::{Size, percent_in, seconds_up_to};

/// The maximum number of problems reported for one file, which is parsed again to find the line of each.
const MAX_PROBLEMS: usize = 20;

/// One thing that is wrong with a file: which field, what, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Path of the field, `resources.gpus`; empty: the file as a whole.
    pub field: String,
    /// Where the field stands in the file, if it does.
    pub line: Option<u64>,
    /// The rest of the line.
    pub text: String,
    /// The look-alike character that `text` reports, if a parser has found one near the problem.
    pub lookalike: Option<Lookalike>,
}

impl Problem {
    /// A problem of `field`.
    pub fn new(field: impl Into<String>, text: impl Into<String>) -> Problem {
        Problem { field: field.into(), line: None, text: text.into(), lookalike: None }
    }

    /// Adds that `subject`, such as a line, contains a look-alike character.
    fn add_lookalike(&mut self, subject: &str, found: Lookalike) {
        self.text += &format!("; {}", found.hint(subject));
        self.lookalike = Some(found);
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
    zeros
        .map(|(field, _)| {
            Problem::new(*field, "must not be 0; use a larger value, or remove the key")
        })
        .collect()
}

/// Problems with texts that are empty in the file, for the same reason.
fn empty(fields: &[(&str, &Option<String>)]) -> Vec<Problem> {
    let empty = fields.iter().filter(|(_, text)| text.as_deref() == Some(""));
    empty
        .map(|(field, _)| Problem::new(*field, "must not be empty; set a value, or remove the key"))
        .collect()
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

impl std::error::Error for Problem {}

/// All that is wrong with one file, a line each.
#[derive(Debug, thiserror::Error)]
pub struct FileError {
    /// As the user named it.
    pub file: String,
    /// At least one.
    pub problems: Vec<Problem>,
}

impl FileError {
    /// Keeps the first problems, and says so if there are more.
    fn new(file: &str, mut problems: Vec<Problem>) -> FileError {
        if problems.len() > MAX_PROBLEMS {
            problems.truncate(MAX_PROBLEMS);
            problems.push(Problem::new("", "more problems are not shown; fix these first"));
        }
        FileError { file: file.to_owned(), problems }
    }
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escaped = |c: char| match c {
            '\n' | '\r' | '\t' => c.escape_default().to_string(),
            _ if c.is_control() => format!("\\u{:04x}", u32::from(c)),
            _ => c.to_string(),
        };
        let file: String = self.file.chars().map(escaped).collect();
        let lines: Vec<_> = self.problems.iter().map(|one| format!("{file}: {one}")).collect();
        f.write_str(&lines.join("\n"))
    }
}

/// The current time, which relative times such as `+2h` start from.
fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}
