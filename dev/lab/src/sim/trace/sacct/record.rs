//! Converts one row of an accounting export to a run of a GPU job, and defines the errors of the parser.

use rowen_topology::hostlist;

use super::{
    rows::{Column, Row, Rows},
    values::{self, Resources},
};
use crate::sim::table::TableError;

const TIME: &str =
    "a time such as 2026-03-01T08:00:00, or Unix seconds; export again without SLURM_TIME_FORMAT";
const DURATION: &str = "a duration such as 1-02:30:00";
const WHOLE: &str = "a whole number";

/// One run of a GPU job.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Run {
    /// The job ID.
    pub id: String,
    /// When the job was submitted, in Unix time.
    pub submitted_ms: u64,
    /// When the run became eligible to start.
    pub ready_ms: u64,
    /// When the run started.
    pub start_ms: u64,
    /// The run time, up to the time of the export.
    pub duration_ms: u64,
    /// The time limit.
    pub limit_ms: Option<u64>,
    /// The GPUs on all nodes together.
    pub gpus: u32,
    /// The number of nodes.
    pub nodes: Option<u32>,
    /// The lowercase GPU model, or an empty string if it is unknown. The same applies to the following fields.
    pub model: String,
    /// The nodes, as a host list.
    pub node_list: String,
    /// The partition or queue.
    pub partition: String,
    /// The user.
    pub user: String,
    /// The account or tenant.
    pub account: String,
}

impl Run {
    /// When the run ended.
    pub fn end_ms(&self) -> u64 {
        self.start_ms + self.duration_ms
    }

    /// The names of the nodes, or `None` if the export does not list all of them.
    pub(crate) fn node_names(&self) -> Option<Vec<String>> {
        let is_complete = !self.node_list.is_empty() && !self.node_list.ends_with('+');
        hostlist::expand(&self.node_list).ok().filter(|names| is_complete && !names.is_empty())
    }
}

/// Why an export cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AccountingError {
    /// No line contains known column names.
    #[error("no header line was found; export with `sacct -P`, and without --noheader")]
    NoHeader,
    /// A required column is missing.
    #[error("missing column {0}; the export needs at least JobID, Submit, Elapsed and AllocTRES")]
    MissingColumn(&'static str),
    /// All rows were skipped. The string has the counts.
    #[error(
        "no job ran on GPUs (skipped {0}); Slurm records GPUs only if AccountingStorageTRES includes gres/gpu"
    )]
    NoGpuJobs(String),
    /// No job used more than MIG slices.
    #[error(
        "every GPU job ran on MIG slices, which are not replayed; export jobs that used whole GPUs"
    )]
    OnlySlices,
    /// Every job was pending, or was canceled before it started.
    #[error("no job has run; export a longer period with `sacct -S`")]
    NoRuns,
    /// Every row looks like a step.
    #[error(
        "every job ID contains a period, which marks a step; include the jobs, and write their IDs without decimals"
    )]
    OnlySteps,
    /// A row is invalid.
    #[error(transparent)]
    Row(#[from] TableError),
}

/// The meaning of a row.
#[expect(clippy::large_enum_variant, reason = "most rows are runs")]
pub(super) enum Parsed {
    Run(Run),
    Step,
    WithoutGpus,
    OnSlices,
    NeverRan,
    Array,
}

pub(super) fn check_columns(rows: &Rows<'_>) -> Result<(), AccountingError> {
    let any = |columns: &[Column]| columns.iter().any(|column| rows.has(*column));
    let has_elapsed = any(&[Column::Elapsed, Column::ElapsedSeconds, Column::ElapsedMillis]);
    let required = [
        ("JobID", rows.has(Column::Id)),
        ("Submit", rows.has(Column::Submit)),
        ("Elapsed", has_elapsed || (rows.has(Column::Start) && rows.has(Column::End))),
        ("AllocTRES", any(&[Column::AllocTres, Column::Gang])),
    ];
    let missing = required.into_iter().find(|(_, is_present)| !is_present);
    missing.map_or(Ok(()), |(name, _)| Err(AccountingError::MissingColumn(name)))
}

pub(super) fn parse(row: &Row<'_>, has_start: bool) -> Result<Parsed, TableError> {
    let id = row.cell(Column::Id);
    if id.contains('.') {
        return Ok(Parsed::Step);
    }
    let time = |column| optional(row, column, TIME, values::time_ms);
    let scaled =
        |column, unit_ms| optional(row, column, WHOLE, |text| values::scaled_ms(text, unit_ms));
    let (start_ms, end_ms) = (time(Column::Start)?, time(Column::End)?);
    // Elapsed excludes suspensions and is not affected by daylight saving time, so it takes precedence.
    let duration_ms = optional(row, Column::Elapsed, DURATION, values::duration_ms)?
        .or(scaled(Column::ElapsedSeconds, 1_000)?)
        .or(scaled(Column::ElapsedMillis, 1)?)
        .or_else(|| end_ms?.checked_sub(start_ms?))
        .unwrap_or(0);
    if duration_ms == 0 || (has_start && start_ms.is_none()) {
        return Ok(Parsed::NeverRan);
    }
    let resources = resources(row)?;
    if resources.gpus == 0 {
        return Ok(if resources.slices > 0 { Parsed::OnSlices } else { Parsed::WithoutGpus });
    }
    // In Rowen's history, the time of a job that never started is the time that it waited.
    if row.cell(Column::UsedGpuMillis) == "0" {
        return Ok(Parsed::NeverRan);
    }
    // An array has the GPU time of its tasks, but no attempts of its own.
    if row.cell(Column::Attempt) == "0" {
        return Ok(Parsed::Array);
    }
    let submitted_ms = time(Column::Submit)?.ok_or_else(|| row.invalid(Column::Submit, TIME))?;
    let ready_ms = time(Column::Eligible)?.unwrap_or(0).max(submitted_ms);
    let start_ms = start_ms.or_else(|| end_ms?.checked_sub(duration_ms)).unwrap_or(ready_ms);
    let limit_ms = optional(row, Column::Limit, DURATION, values::duration_ms)?;
    Ok(Parsed::Run(Run {
        id: id.to_owned(),
        submitted_ms,
        ready_ms: ready_ms.min(start_ms),
        start_ms,
        duration_ms,
        limit_ms: limit_ms.or(scaled(Column::LimitMinutes, 60_000)?).filter(|ms| *ms > 0),
        gpus: resources.gpus,
        nodes: resources.nodes.or(values::count(row.cell(Column::Nodes))),
        model: resources.model.unwrap_or_default().to_lowercase(),
        node_list: row.cell(Column::NodeList).to_owned(),
        partition: row.cell(Column::Partition).to_owned(),
        user: row.cell(Column::User).to_owned(),
        account: row.cell(Column::Account).to_owned(),
    }))
}

fn resources<'a>(row: &Row<'a>) -> Result<Resources<'a>, TableError> {
    if let Some(gang) = optional(row, Column::Gang, "a size such as 2×8", values::gang)? {
        return Ok(gang);
    }
    let list = row.cell(Column::AllocTres);
    if list.ends_with('+') {
        return Err(
            row.invalid(Column::AllocTres, "complete; export with -P to prevent truncation")
        );
    }
    values::tres(list).ok_or_else(|| row.invalid(Column::AllocTres, "a list such as gres/gpu=4"))
}

fn optional<'a, T>(
    row: &Row<'a>,
    column: Column,
    wanted: &'static str,
    parse: impl Fn(&'a str) -> Option<T>,
) -> Result<Option<T>, TableError> {
    match row.cell(column) {
        text if values::is_absent(text) => Ok(None),
        text => parse(text).map(Some).ok_or_else(|| row.invalid(column, wanted)),
    }
}
