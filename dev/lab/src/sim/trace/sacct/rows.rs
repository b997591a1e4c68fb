//! Splits an accounting export into rows, and finds the columns by name. It does not interpret the cells.
//!
//! `sacct` never quotes a cell, so a job name can contain a quote or the separator. Its two formats are therefore split
//! here. Files that Rowen or a spreadsheet wrote are CSV, and are split by [`Table`].

use std::ops::Range;

use rowen_text::{Table, TableError, is_fence};

/// The header must be within this many lines of the start.
const HEADER_LINES: usize = 20;
/// Columns whose cells can contain `|`.
const FREE_TEXT: [&str; 6] =
    ["JobName", "Constraints", "Comment", "AdminComment", "SubmitLine", "WorkDir"];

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
    Gang,
    UsedGpuMillis,
    Attempt,
}

/// The names of each [`Column`], in its order. If a file has several names of a column, the first one is used.
const NAMES: [&[&str]; 18] = [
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
    &["gang"],
    &["used_gpu_ms"],
    &["attempt"],
];

/// An export whose header has been found.
pub(super) struct Rows<'t> {
    text: &'t str,
    /// The name under which each column was found.
    names: [Option<&'static str>; NAMES.len()],
    format: Format<'t>,
}

enum Format<'t> {
    Sacct(Layout<'t>),
    Csv(Table<'t>),
}

/// The layout of `sacct`'s own output.
struct Layout<'t> {
    header_line: &'t str,
    header: Vec<&'t str>,
    /// The number of lines before the first row.
    skip: usize,
    /// The byte ranges of the columns in fixed-width output. Empty for `-P` and `-p`.
    spans: Vec<Range<usize>>,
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
        let format = match Layout::find(text) {
            Some(layout) => Format::Sacct(layout),
            None => Format::Csv(Table::find(text, &NAMES.concat()).ok()?),
        };
        let has = |name: &&str| match &format {
            Format::Sacct(layout) => layout.position(name).is_some(),
            Format::Csv(table) => table.has(name),
        };
        let names = NAMES.map(|names| names.iter().copied().find(has));
        Some(Rows { text, names, format })
    }

    /// Whether the file has one of `sacct`'s own layouts and its name for job IDs.
    pub(super) fn is_from_sacct(&self) -> bool {
        matches!(&self.format, Format::Sacct(layout) if layout.header.contains(&"JobID"))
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
                let free_text = FREE_TEXT.iter().filter_map(|name| layout.position(name)).min();
                let lines = (1..).zip(self.text.lines()).skip(layout.skip);
                lines.filter(|(_, text)| !is_decoration(text)).try_for_each(|(line, text)| {
                    let all = layout.split(text, free_text).ok_or_else(|| TableError::Value {
                        line,
                        column: "row".to_owned(),
                        value: text.chars().take(80).collect(),
                        wanted: "a row with one cell per column of the header",
                    })?;
                    let cells = positions.map(|position| position.map_or("", |at| all[at]));
                    visit(Row { line, names, cells })
                })
            }
        }
    }
}

impl<'t> Layout<'t> {
    fn find(text: &'t str) -> Option<Layout<'t>> {
        let lines: Vec<&str> = text.lines().take(HEADER_LINES + 1).collect();
        lines.iter().enumerate().find_map(|(index, header_line)| {
            let ruler = lines.get(index + 1).filter(|line| is_ruler(line));
            let spans = ruler.map(|ruler| spans(ruler)).unwrap_or_default();
            let header = match ruler {
                Some(_) => cut(header_line, &spans)?,
                None => header_line.split('|').map(str::trim).collect(),
            };
            let layout = Layout { header_line, header, skip: index + 1, spans };
            let known = NAMES.concat().iter().filter_map(|name| layout.position(name)).count();
            (known >= 2).then_some(layout)
        })
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.header.iter().position(|own| own.eq_ignore_ascii_case(name))
    }

    /// One cell per column of the header. Surplus separators belong to the first column with free text.
    fn split<'l>(&self, line: &'l str, free_text: Option<usize>) -> Option<Vec<&'l str>> {
        if !self.spans.is_empty() {
            return cut(line, &self.spans);
        }
        let mut cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let width = self.header.len();
        // `-p` ends each line with a separator, and `-P` does not.
        match self.header_line.trim_end().ends_with('|') {
            true if cells.len() + 1 == width => cells.push(""),
            false if cells.len() == width + 1 && free_text.is_none() => {
                cells.pop_if(|last| last.is_empty());
            }
            _ => {}
        }
        let surplus = cells.len().checked_sub(width)?;
        if surplus > 0 {
            cells.drain(free_text?..free_text? + surplus);
        }
        Some(cells)
    }
}

fn is_ruler(line: &str) -> bool {
    line.contains("- -") && line.bytes().all(|byte| byte == b'-' || byte == b' ')
}

fn is_decoration(line: &str) -> bool {
    line.bytes().all(|byte| b"-| \t".contains(&byte)) || is_fence(line)
}

/// The ranges of the runs of dashes below a fixed-width header.
fn spans(ruler: &str) -> Vec<Range<usize>> {
    let mut start = 0;
    let ranges = ruler.split(' ').map(|dashes| {
        let range = start..start + dashes.len();
        start = range.end + 1;
        range
    });
    ranges.filter(|range| !range.is_empty()).collect()
}

/// The cells of a fixed-width line, or `None` if the line is not aligned with the columns.
fn cut<'l>(line: &'l str, spans: &[Range<usize>]) -> Option<Vec<&'l str>> {
    let cell = |span: &Range<usize>| {
        line.as_bytes().get(span.end).is_none_or(|byte| *byte == b' ').then_some(())?;
        line.get(span.start.min(line.len())..span.end.min(line.len())).map(str::trim)
    };
    spans.iter().map(cell).collect()
}
