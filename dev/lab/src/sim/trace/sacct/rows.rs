//! Splits an accounting export into rows, and finds the columns by name. It does not interpret the cells.
//!
//! `sacct` never quotes a cell, so a job name can contain a quote or the separator. Its own formats are therefore split by
//! [`Layout`]. Files that Rowen or a spreadsheet wrote are CSV, and are split by [`Table`].

use super::layout::Layout;
use crate::sim::table::{Table, TableError};

/// The columns that are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Column {
    Id,
    Submit,
    Eligible,
    Start,
    End,
    Elapsed,
    ElapsedSeconds,
    ElapsedMillis,
    Limit,
    LimitMinutes,
    AllocTres,
    Nodes,
    NodeList,
    Partition,
    User,
    Account,
    Gang,
    UsedGpuMillis,
    Attempt,
}

/// The names of each [`Column`], in its order. If a file has several names of a column, the first one is used.
const NAMES: [&[&str]; 19] = [
    &["JobID", "JobIDRaw", "id"],
    &["Submit", "submitted"],
    &["Eligible"],
    &["Start"],
    &["End", "ended"],
    &["Elapsed"],
    &["ElapsedRaw"],
    &["time_ms"],
    &["Timelimit"],
    &["TimelimitRaw"],
    &["AllocTRES", "ReqTRES"],
    &["NNodes", "AllocNodes"],
    &["NodeList", "nodes"],
    &["Partition", "queue"],
    &["User", "UID"],
    &["Account", "tenant"],
    &["gang"],
    &["used_gpu_ms"],
    &["attempt"],
];

/// An export whose header has been found.
pub(super) struct Rows<'t> {
    /// The name under which each column was found.
    names: [Option<&'static str>; NAMES.len()],
    format: Format<'t>,
}

enum Format<'t> {
    Sacct(Layout<'t>),
    Csv(Table<'t>),
}

/// One row. A cell is empty if the export lacks its column.
pub(super) struct Row<'a> {
    line: u64,
    names: &'a [Option<&'static str>; NAMES.len()],
    cells: [&'a str; NAMES.len()],
}

impl<'a> Row<'a> {
    pub(super) fn cell(&self, column: Column) -> &'a str {
        self.cells[column as usize]
    }

    pub(super) fn invalid(&self, column: Column, wanted: &'static str) -> TableError {
        let name = self.names[column as usize].unwrap_or(NAMES[column as usize][0]);
        let value = self.cell(column).chars().take(80).collect();
        TableError::Value { line: self.line, column: name.to_owned(), value, wanted }
    }
}

impl<'t> Rows<'t> {
    pub(super) fn find(text: &'t str) -> Option<Rows<'t>> {
        let known = NAMES.concat();
        let format = match Layout::find(text, &known).filter(|layout| !layout.is_csv()) {
            Some(layout) => Format::Sacct(layout),
            None => Format::Csv(Table::find(text, &known).ok()?),
        };
        let has = |name: &&str| match &format {
            Format::Sacct(layout) => layout.position(name).is_some(),
            Format::Csv(table) => table.has(name),
        };
        let names = NAMES.map(|names| names.iter().copied().find(has));
        Some(Rows { names, format })
    }

    /// Whether the file has one of `sacct`'s own layouts and its name for job IDs.
    pub(super) fn is_from_sacct(&self) -> bool {
        matches!(&self.format, Format::Sacct(layout) if layout.has_job_ids())
    }

    pub(super) fn has(&self, column: Column) -> bool {
        self.names[column as usize].is_some()
    }

    /// Visits each row. Repeated headers, as in concatenated exports, are ignored.
    pub(super) fn for_each(
        &self,
        mut visit: impl FnMut(&Row<'_>) -> Result<(), TableError>,
    ) -> Result<(), TableError> {
        let names = &self.names;
        let mut visit = |row: Row<'_>| {
            let header = names[Column::Id as usize].unwrap_or_default();
            if row.cell(Column::Id).eq_ignore_ascii_case(header) { Ok(()) } else { visit(&row) }
        };
        match &self.format {
            Format::Csv(table) => table.rows().try_for_each(|row| {
                let row = row?;
                let cells = names.map(|name| name.map_or("", |name| row.text(name)));
                visit(Row { line: row.line(), names, cells })
            }),
            Format::Sacct(layout) => {
                let positions = names.map(|name| layout.position(name?));
                layout.for_each(|line, all| {
                    let cells = positions.map(|position| position.map_or("", |at| all[at]));
                    visit(Row { line, names, cells })
                })
            }
        }
    }
}
