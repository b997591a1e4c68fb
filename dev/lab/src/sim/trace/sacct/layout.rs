//! Splits the output of `sacct` into cells: fixed-width output, and `-P` or `-p` with any `--delimiter`.
//!
//! `sacct` neither quotes nor escapes a cell, so a cell can contain the delimiter or a line break. This module decides
//! which cell they belong to. It interprets a cell only to check such a decision.

use std::ops::Range;

use rowen_text::is_fence;

use super::values;
use crate::sim::table::TableError;

/// The header must be within this many lines of the start.
const HEADER_LINES: usize = 20;
/// Columns whose cells can contain any character. `Constraints` is first, because `|` is one of its operators.
const FREE_TEXT: [&str; 13] = [
    "Constraints",
    "JobName",
    "SubmitLine",
    "Comment",
    "AdminComment",
    "SystemComment",
    "Extra",
    "WorkDir",
    "StdOut",
    "StdErr",
    "StdIn",
    "Container",
    "WCKey",
];
/// Other columns whose cells can contain commas, apart from resource lists.
const LISTS: [&str; 3] = ["NodeList", "Partition", "Flags"];

/// The layout of an export, as its header shows it.
pub(super) struct Layout<'t> {
    text: &'t str,
    /// With `-p`, which ends each line with the delimiter, the last name is empty.
    header: Vec<&'t str>,
    /// The number of lines before the first row.
    skip: usize,
    delimiter: &'t str,
    /// The byte ranges of the columns in fixed-width output. Empty for `-P` and `-p`.
    spans: Vec<Range<usize>>,
}

impl<'t> Layout<'t> {
    /// Finds the first line that has at least two of the `known` column names.
    pub(super) fn find(text: &'t str, known: &[&str]) -> Option<Layout<'t>> {
        let lines: Vec<&str> = text.lines().take(HEADER_LINES + 1).collect();
        let count =
            |layout: &Layout<'_>| known.iter().filter_map(|name| layout.position(name)).count();
        lines.iter().enumerate().find_map(|(index, line)| {
            let ruler = lines.get(index + 1).filter(|line| is_ruler(line));
            let layouts = ["|"].into_iter().chain(first_delimiter(line)).filter_map(|delimiter| {
                let spans = ruler.map(|ruler| spans(ruler)).unwrap_or_default();
                let header = match ruler {
                    Some(_) => cut(line, &spans)?,
                    None => line.split(delimiter).map(str::trim).collect(),
                };
                Some(Layout { text, header, skip: index + 1, delimiter, spans })
            });
            layouts.max_by_key(count).filter(|layout| count(layout) >= 2)
        })
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        self.header.iter().position(|own| own.eq_ignore_ascii_case(name))
    }

    /// Whether the header has one of `sacct`'s names for job IDs.
    pub(super) fn has_job_ids(&self) -> bool {
        self.header.iter().any(|name| ["JobID", "JobIDRaw"].contains(name))
    }

    /// Whether the file can be read as CSV. It cannot if `sacct` wrote cells that contain the delimiter, without quotes.
    pub(super) fn is_csv(&self) -> bool {
        if !self.spans.is_empty() || ![",", ";", "\t"].contains(&self.delimiter) {
            return false;
        }
        let cells = |line: &'t str| line.split(self.delimiter).map(str::trim);
        let names = self.header.iter().rposition(|name| !name.is_empty()).map_or(0, |at| at + 1);
        let mut rows = self.text.lines().skip(self.skip);
        !self.has_job_ids()
            || rows.clone().all(|row| cells(row).skip(names).all(str::is_empty))
            || rows.any(|row| cells(row).any(|cell| cell.starts_with('"')))
    }

    /// Visits each row with its line number and one cell per column of the header.
    pub(super) fn for_each(
        &self,
        mut visit: impl FnMut(u64, &[&str]) -> Result<(), TableError>,
    ) -> Result<(), TableError> {
        let free_text: Vec<usize> =
            FREE_TEXT.iter().filter_map(|name| self.position(name)).collect();
        let lists =
            LISTS.iter().filter(|_| self.delimiter == ",").filter_map(|name| self.position(name));
        let divisible: Vec<usize> = free_text.iter().copied().chain(lists).collect();
        let last = self.header.iter().rposition(|name| !name.is_empty());
        let ends_with_text = last.is_some_and(|last| free_text.contains(&last));
        let lines = (1..).zip(self.text.lines()).skip(self.skip);
        let mut lines = lines.filter(|(_, text)| !is_decoration(text)).peekable();
        while let Some((line, text)) = lines.next() {
            let cells = if self.spans.is_empty() {
                let mut parts = self.parts(text);
                // A line that ends in free text continues on the following lines that are not rows themselves.
                while (parts.len() < self.header.len() || ends_with_text)
                    && free_text.iter().any(|column| *column < parts.len())
                    && let Some((_, next)) =
                        lines.next_if(|(_, next)| self.continues_row(parts.len(), next))
                {
                    parts.extend(self.parts(next).into_iter().skip(1));
                }
                self.assign(parts, &divisible)
            } else {
                cut(text, &self.spans)
            };
            let cells = cells.ok_or_else(|| TableError::Value {
                line,
                column: "row".to_owned(),
                value: text.chars().take(80).collect(),
                wanted: "a row with one cell per column of the header; \
                         export without columns of free text, or with a --delimiter that no cell contains",
            })?;
            visit(line, &cells)?;
        }
        Ok(())
    }

    /// Splits a line at each delimiter, except for the commas within resource lists and within brackets of host lists.
    fn parts<'l>(&self, line: &'l str) -> Vec<&'l str> {
        if self.delimiter != "," {
            return line.split(self.delimiter).map(str::trim).collect();
        }
        let (mut parts, mut start, mut end) = (Vec::new(), 0, 0);
        for part in line.split(',') {
            if end > 0 && !continues(&line[start..end - 1], part) {
                parts.push(line[start..end - 1].trim());
                start = end;
            }
            end += part.len() + 1;
        }
        parts.push(line[start..].trim());
        parts
    }

    /// Whether a line is the rest of a row that has `before` parts so far, as opposed to a row, a truncated row or a
    /// repeated header.
    fn continues_row(&self, before: usize, line: &str) -> bool {
        let (parts, width) = (self.parts(line), self.header.len());
        let id = self.position("JobID").or(self.position("JobIDRaw")).and_then(|at| parts.get(at));
        let has_id = parts.len() > 1 && id.is_none_or(|id| is_id(id));
        // A delimiter in free text can move the ID of a complete row.
        parts.len() < width && (!has_id || before + parts.len() <= width + 1)
    }

    /// One cell per column. Surplus parts belong to the first `divisible` column that leaves the other cells valid.
    fn assign<'l>(&self, mut parts: Vec<&'l str>, divisible: &[usize]) -> Option<Vec<&'l str>> {
        let width = self.header.len();
        // Concatenated exports can mix `-p` and `-P`.
        match self.header.last() == Some(&"") {
            true if parts.len() + 1 == width => parts.push(""),
            false if parts.len() == width + 1 && divisible.is_empty() => {
                parts.pop_if(|last| last.is_empty());
            }
            _ => {}
        }
        let surplus = parts.len().checked_sub(width)?;
        if surplus == 0 {
            return Some(parts);
        }
        // The header's end is a candidate as well, for a row of `-p` below a header of `-P`.
        let end = (surplus == 1 && parts[width].is_empty()).then_some(width - 1);
        let in_one = divisible.iter().copied().chain(end).find_map(|column| {
            let mut cells = [&parts[..=column], &parts[column + surplus + 1..]].concat();
            // The first part of a host list would understate the nodes, so the list counts as unknown.
            if self.delimiter == "," && self.header[column].eq_ignore_ascii_case("NodeList") {
                cells[column] = "";
            }
            self.header.iter().zip(&cells).all(|(name, cell)| suits(name, cell)).then_some(cells)
        });
        in_one.or_else(|| self.spread(&parts, divisible))
    }

    /// Divides the surplus parts among several columns, because `SubmitLine` repeats the text of others.
    fn spread<'l>(&self, parts: &[&'l str], divisible: &[usize]) -> Option<Vec<&'l str>> {
        let (width, surplus) = (self.header.len(), parts.len() - self.header.len());
        // Whether the columns from this one on can take the remaining parts, for each number of surplus parts so far.
        let mut fits = vec![vec![false; surplus + 1]; width + 1];
        fits[width][surplus] = true;
        for column in (0..width).rev() {
            let (name, mut rest_fits) = (self.header[column], false);
            let is_divisible =
                divisible.contains(&column) && !name.eq_ignore_ascii_case("NodeList");
            for used in (0..=surplus).rev() {
                rest_fits = fits[column + 1][used] || (is_divisible && rest_fits);
                fits[column][used] = rest_fits && suits(name, parts[column + used]);
            }
        }
        let mut used = fits[0][0].then_some(0)?;
        let cell = |column: usize| {
            let first = parts[column + used];
            used = (used..=surplus).find(|used| fits[column + 1][*used])?;
            Some(first)
        };
        (0..width).map(cell).collect()
    }
}

fn is_id(cell: &str) -> bool {
    cell.starts_with("JobID")
        || cell.split(['_', '.', '+']).next().and_then(values::count).is_some()
}

/// The text between the first two names of a header. All of `sacct`'s names start with a capital letter.
fn first_delimiter(header: &str) -> Option<&str> {
    let rest = header.trim_start().trim_start_matches(|c: char| c.is_ascii_alphanumeric());
    let delimiter = rest[..rest.find(|c: char| c.is_ascii_uppercase())?].trim_matches(' ');
    // The quotes of a CSV file are not part of a delimiter.
    (!delimiter.is_empty() && !delimiter.contains('"')).then_some(delimiter)
}

/// Whether `part` follows a comma within `cell`.
fn continues(cell: &str, part: &str) -> bool {
    let is_item = |item: &str| item.split_once('=').is_some_and(|(name, _)| !name.contains(' '));
    let name = |item| str::split(item, '=').next();
    // A repeated name starts the next list, as when AllocTRES follows ReqTRES.
    let is_resource =
        is_item(part) && cell.split(',').all(|item| is_item(item) && name(item) != name(part));
    let is_range =
        cell.rfind('[') > cell.rfind(']') && part.starts_with(|c: char| c.is_ascii_digit());
    is_resource || is_range
}

/// Whether a cell can belong to a column.
fn suits(column: &str, cell: &str) -> bool {
    let is_valid = match column {
        "Submit" | "Eligible" | "Start" | "End" => values::time_ms(cell).is_some(),
        "Elapsed" | "Timelimit" => values::duration_ms(cell).is_some(),
        "ElapsedRaw" | "TimelimitRaw" | "NNodes" | "UID" => values::count(cell).is_some(),
        "AllocTRES" | "ReqTRES" => cell.contains('='),
        "JobID" | "JobIDRaw" => return is_id(cell),
        _ => true,
    };
    is_valid || values::is_absent(cell)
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
