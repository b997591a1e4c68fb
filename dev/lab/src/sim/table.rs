//! Reads CSV tables as Excel, pandas and R write them. The header may follow title rows. Columns are matched by
//! normalized name, so `Num GPU` matches `num_gpu`.

mod decimal;
mod quotes;

use csv::{ReaderBuilder, StringRecord};
use rowen_text::is_fence;

use self::quotes::QuotesFirst;

/// The separators that are in use. Where several would do, the first does.
const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];
/// The header stands within so many rows.
const ABOVE: usize = 20;
/// The maximum length of a header in an error message.
const SHOWN_CHARS: usize = 200;
/// How a row of sums begins.
const SUMS: [&str; 6] = ["total", "totals", "grandtotal", "sum", "summe", "gesamt"];

/// What is wrong with a table, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TableError {
    /// No row contains a known column. The string lists the expected columns and the columns of the file.
    #[error("no known column was found; the expected columns are {0}")]
    NoHeader(String),
    /// The header lacks a required column.
    #[error("line {line}: missing column {column}; the required columns are {wanted}")]
    NoColumn {
        /// The line of the header, from 1.
        line: u64,
        /// Its name.
        column: String,
        /// The required columns, followed by the columns of the file.
        wanted: String,
    },
    /// Only the header is there.
    #[error("the table has no rows below the header")]
    Empty,
    /// A value cannot be used.
    #[error("line {line}: {column}: {value:?} is not {wanted}")]
    Value {
        /// From 1.
        line: u64,
        /// The name of the column.
        column: String,
        /// As it stands there.
        value: String,
        /// What it should be.
        wanted: &'static str,
    },
    /// A number such as `1.200` stands in a table that does not tell what its point or comma means.
    #[error(
        "line {line}: {column}: {value:?} may have decimals or a thousands separator; save the table with commas between the cells and without thousands separators"
    )]
    Ambiguous {
        /// From 1.
        line: u64,
        /// The name of the column.
        column: String,
        /// As it stands there.
        value: String,
    },
    /// The row is not one of the data.
    #[error("line {0}: this looks like a sum of the rows above; remove it")]
    Sum(u64),
    /// The rest of the file is one cell.
    #[error("line {0}: unterminated quote; add the closing quote")]
    OpenQuote(u64),
}

/// A table with its header.
#[derive(Clone, Debug)]
pub(crate) struct Table<'t> {
    text: &'t str,
    separator: u8,
    /// Columns by the names that the reader gave them, with their places.
    columns: Vec<(String, usize)>,
    /// The cells of the header, as written.
    header: StringRecord,
    /// Where the header is, and how many rows are above it.
    line: u64,
    skipped: usize,
    /// Each column has a point or a comma before its decimals. `None`: no number tells which.
    decimal_marks: Vec<Option<char>>,
    /// How many cells the header has.
    width: usize,
    /// Whether each row begins with a name for which the header has no cell.
    row_names: bool,
}

/// One row of the data.
#[derive(Clone, Debug)]
pub(crate) struct Row<'a, 't> {
    table: &'a Table<'t>,
    line: u64,
    cells: StringRecord,
}

impl<'t> Table<'t> {
    /// Finds the header of a table that has some of the `known` columns.
    pub(crate) fn find(text: &'t str, known: &[&str]) -> Result<Table<'t>, TableError> {
        let mut best: Option<(usize, Table<'t>)> = None;
        for separator in SEPARATORS {
            for (skipped, Record { line, cells, .. }) in
                records(text, separator).take(ABOVE).enumerate()
            {
                let columns = columns(&cells, known);
                let found = columns.len();
                if found > best.as_ref().map_or(0, |(most, _)| *most) {
                    let table = Table {
                        text,
                        separator,
                        columns,
                        header: cells.clone(),
                        line,
                        skipped,
                        decimal_marks: Vec::new(),
                        width: cells.len(),
                        row_names: false,
                    };
                    best = Some((found, table));
                }
            }
        }
        let Some((_, mut table)) = best else { return Err(no_header(text, known)) };
        if table.has_row_names() {
            table.row_names = true;
            table.columns.iter_mut().for_each(|(_, at)| *at += 1);
        }
        table.decimal_marks = table.find_decimal_marks();
        Ok(table)
    }

    /// Whether the header names a column.
    pub(crate) fn has(&self, column: &str) -> bool {
        self.columns.iter().any(|(name, _)| *name == column)
    }

    /// An error unless the header names all of these columns.
    pub(crate) fn need(&self, columns: &[&str]) -> Result<(), TableError> {
        let missing = columns.iter().find(|column| !self.has(column));
        missing.map_or(Ok(()), |column| {
            let (column, wanted) = ((*column).to_owned(), compared(columns, &self.header));
            Err(TableError::NoColumn { line: self.line, column, wanted })
        })
    }

    /// What the user should know if rows are longer than the header. That is no error, because the cells that are too many may be the last.
    pub(crate) fn doubt(&self) -> Option<String> {
        if self.row_names {
            let text = "each row has one more cell than the header, so the first cell is read as an R row name";
            return Some(text.to_owned());
        }
        let Record { line, cells, .. } = self.data().find(|record| self.is_long(record))?;
        Some(format!(
            "line {line}: {} cells, but the header has {}, so columns may be shifted; quote cells that contain a separator, and name every column, including R's row names",
            cells.len(),
            self.width
        ))
    }

    /// The rows below the header that are not empty.
    pub(crate) fn rows<'a>(&'a self) -> impl Iterator<Item = Result<Row<'a, 't>, TableError>> + 'a {
        self.data().map(|Record { line, begin, cells }| {
            let first = cells.iter().find(|cell| !cell.is_empty()).unwrap_or_default();
            if SUMS.contains(&plain(first).as_str()) {
                return Err(TableError::Sum(line));
            }
            match is_open(&self.text[begin..], &cells) {
                true => Err(TableError::OpenQuote(line)),
                false => Ok(Row { table: self, line, cells }),
            }
        })
    }

    /// All rows, made by `row`. At least one must be there.
    pub(crate) fn read<T, E: From<TableError>>(
        &self,
        mut row: impl FnMut(&Row<'_, 't>) -> Result<T, E>,
    ) -> Result<Vec<T>, E> {
        let all = self.rows().map(|found| row(&found?)).collect::<Result<Vec<T>, E>>()?;
        if all.is_empty() { Err(TableError::Empty.into()) } else { Ok(all) }
    }

    fn data(&self) -> impl Iterator<Item = Record> + '_ {
        let below = records(self.text, self.separator).skip(self.skipped + 1);
        below.filter(|record| record.cells.iter().any(|cell| !cell.is_empty()))
    }

    fn is_long(&self, record: &Record) -> bool {
        record.cells.iter().skip(self.width).any(|cell| !cell.is_empty())
    }

    /// R's `write.table` puts the header and the names of rows in quotes, and gives these names no cell in the header. Without the quotes, the
    /// cell that is too many may as well be the last.
    fn has_row_names(&self) -> bool {
        let is_quoted = |record: &Record| self.text[record.begin..].starts_with('"');
        let header = records(self.text, self.separator).nth(self.skipped);
        header.is_some_and(|header| is_quoted(&header))
            && self.data().all(|row| is_quoted(&row) && row.cells.len() == self.width + 1)
            && self.data().any(|row| self.is_long(&row))
    }

    /// Commas between cells go with a decimal point. With other separators, one decimal comma tells how all numbers are
    /// written. A decimal point tells it only for its column, because names such as `4711.0` have points, too.
    fn find_decimal_marks(&self) -> Vec<Option<char>> {
        let all = |mark| vec![mark; self.columns.len()];
        if self.separator == b',' {
            return all(Some('.'));
        }
        let mut marks = all(None);
        for Record { cells, .. } in self.data() {
            for ((_, at), mark) in self.columns.iter().zip(&mut marks) {
                let cell = cells.get(*at).unwrap_or_default();
                match only_mark(cell) {
                    // A comma between semicolons never separates thousands.
                    Some(',') if self.separator == b';' || !may_be_thousands(cell) => {
                        return all(Some(','));
                    }
                    Some('.') if !may_be_thousands(cell) => *mark = Some('.'),
                    _ => {}
                }
            }
        }
        marks
    }
}

impl Row<'_, '_> {
    /// Its line in the file, from 1.
    pub(crate) fn line(&self) -> u64 {
        self.line
    }

    /// A cell. It is empty where the row or the header has none.
    pub(crate) fn text(&self, column: &str) -> &str {
        let place = self.table.columns.iter().find(|(name, _)| *name == column);
        place.and_then(|(_, at)| self.cells.get(*at)).unwrap_or_default()
    }

    /// A whole number that `will_do`. `wanted` says what that is.
    pub(crate) fn whole(
        &self,
        column: &str,
        wanted: &'static str,
        will_do: impl Fn(u64) -> bool,
    ) -> Result<u64, TableError> {
        let value = decimal::whole(&self.number(column)?);
        value.filter(|value| will_do(*value)).ok_or_else(|| self.bad(column, wanted))
    }

    /// Milliseconds of a number of seconds.
    pub(crate) fn seconds_ms(&self, column: &str) -> Result<u64, TableError> {
        decimal::scaled(&self.number(column)?, 3).ok_or_else(|| self.bad(column, "seconds"))
    }

    /// The error that a value is not what was wanted.
    pub(crate) fn bad(&self, column: &str, wanted: &'static str) -> TableError {
        let (column, value) = (column.to_owned(), self.text(column).to_owned());
        TableError::Value { line: self.line, column, value, wanted }
    }

    /// A number with a point. One that has both a point and a comma stays as it is, and is refused.
    fn number(&self, column: &str) -> Result<String, TableError> {
        let text = self.text(column);
        let place = self.table.columns.iter().position(|(name, _)| *name == column);
        match place.and_then(|at| self.table.decimal_marks[at]) {
            // With decimal commas elsewhere in the table, a point separates thousands.
            Some(',') if text.contains('.') => Ok(String::new()),
            Some(',') => Ok(text.replace(',', ".")),
            None if only_mark(text).is_some() => {
                let (column, value) = (column.to_owned(), text.to_owned());
                Err(TableError::Ambiguous { line: self.line, column, value })
            }
            _ => Ok(text.to_owned()),
        }
    }
}

/// Finds the point or comma of a cell that has only digits besides.
fn only_mark(cell: &str) -> Option<char> {
    let mut others = cell.chars().filter(|c| !c.is_ascii_digit());
    others.next().filter(|mark| ".,".contains(*mark) && others.next().is_none())
}

/// Whether the one mark of a number stands where a thousands separator would.
fn may_be_thousands(number: &str) -> bool {
    number.split_once(['.', ',']).is_some_and(|(before, after)| {
        (1..=3).contains(&before.len()) && !before.starts_with('0') && after.len() == 3
    })
}

/// A row as it stands in the text: the number of its line, the byte at which it begins, and its cells.
struct Record {
    line: u64,
    begin: usize,
    cells: StringRecord,
}

/// The rows of a text, without Markdown code fences. A cell in quotes may have separators and line breaks.
fn records(text: &str, separator: u8) -> impl Iterator<Item = Record> + '_ {
    let mut reader = ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All)
        .from_reader(QuotesFirst::new(text, separator));
    let mut cells = StringRecord::new();
    // A text is UTF-8, and rows may have any length, so nothing can fail.
    std::iter::from_fn(move || {
        reader.read_record(&mut cells).is_ok_and(|more| more).then(|| {
            let at = cells.position().map_or((1, 0), |at| (at.line(), at.byte() as usize));
            // The reader passes over empty lines, and counts them to the row that follows.
            let empty = text[at.1..].bytes().take_while(|byte| *byte == b'\n').count();
            Record { line: at.0 + empty as u64, begin: at.1 + empty, cells: cells.clone() }
        })
    })
    .filter(|record| record.cells.len() != 1 || !is_fence(&record.cells[0]))
}

/// The error for a table without any known column. The first of the widest rows is the most likely header.
fn no_header(text: &str, known: &[&str]) -> TableError {
    let rows = SEPARATORS.into_iter().flat_map(|separator| records(text, separator).take(ABOVE));
    let widest = rows.min_by_key(|record| std::cmp::Reverse(record.cells.len()));
    TableError::NoHeader(compared(known, &widest.map(|record| record.cells).unwrap_or_default()))
}

/// Lists the `wanted` columns and the columns in `header`, on one line of bounded length.
fn compared(wanted: &[&str], header: &StringRecord) -> String {
    let names: Vec<&str> = header.iter().filter(|name| !name.is_empty()).collect();
    let mut found = names.join(", ").replace(char::is_control, " ");
    if let Some((end, _)) = found.char_indices().nth(SHOWN_CHARS) {
        found.replace_range(end.., "...");
    }
    let found = if found.is_empty() { "no columns" } else { &found };
    format!("{}, but the file has {found}", wanted.join(", "))
}

/// The places of the known columns in a header.
fn columns(header: &StringRecord, known: &[&str]) -> Vec<(String, usize)> {
    let names: Vec<String> = header.iter().map(plain).collect();
    let place = |column: &&str| {
        Some(((*column).to_owned(), names.iter().position(|name| *name == plain(column))?))
    };
    known.iter().filter_map(place).collect()
}

/// A name without what spellings differ in.
fn plain(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Whether a row is the `rest` of its text because a quote in it never ends. Hardly any row has a line break, and the rest is looked at only
/// for those.
fn is_open(rest: &str, cells: &StringRecord) -> bool {
    let breaks: usize = cells.iter().map(|cell| cell.matches('\n').count()).sum();
    let is_last = || rest.lines().nth(breaks + cells.len()).is_none();
    breaks > 0 && is_last() && rest.matches('"').count() % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [&str; 3] = ["job_id", "duration", "num_gpu"];

    fn rows(text: &str) -> Result<Vec<(String, u64, u64)>, String> {
        let table = Table::find(text, &KNOWN).map_err(|error| error.to_string())?;
        table.need(&KNOWN).map_err(|error| error.to_string())?;
        let row = |row: &Row<'_, '_>| {
            let gpus = row.whole("num_gpu", "a number of GPUs", |gpus| gpus > 0)?;
            Ok((row.text("job_id").to_owned(), row.seconds_ms("duration")?, gpus))
        };
        table.read(row).map_err(|error: TableError| error.to_string())
    }

    #[test]
    fn a_table_is_the_same_however_it_was_saved() {
        let wanted = Ok(vec![("a, b".to_owned(), 3_600_500, 8), ("c".to_owned(), 60_000, 1)]);
        for text in [
            "job_id,duration,num_gpu\n\"a, b\",3600.5,8\nc,60,1\n",
            "\"job_id\",\"duration\",\"num_gpu\"\n\"a, b\",3600.5,8\n\"c\",60,1\n",
            "job_id;duration;num_gpu\na, b;3600,5;8\nc;60;1\n",
            "job_id\tduration\tnum_gpu\na, b\t3600.5\t8\nc\t60\t1\n",
            "Job Id, Duration, Num GPU\n\"a, b\", 3.6005E+03, 8\nc, 60, 1.0\n",
            "num_gpu, \"job_id\", duration\n8, \"a, b\" , 3600.5\n1, c, 60\n",
            "\"job_id\",\"duration\",\"num_gpu\"\n\"1\",\"a, b\",3600.5,8\n\"2\",\"c\",60,1\n",
            "```csv\njob_id,duration,num_gpu\n\"a, b\",3600.5,8\nc,60,1\n```\n",
            "sep=;\njob_id;duration;num_gpu;vc\na, b;3600.5;8;x\n;;;\nc;60;1;y\n",
            "Report,,\n,,\njob_id,duration,num_gpu\n\"a, b\",3600.5,8\n\nc,60,1,\n,,\n",
        ] {
            assert_eq!(rows(text), wanted, "{text}");
        }
    }

    #[test]
    fn what_cannot_be_read_is_named() {
        let header = "job_id,duration,num_gpu\n";
        for (text, wanted) in [
            (
                "Report\nname;seconds\na;1\n",
                "no known column was found; the expected columns are job_id, duration, num_gpu, but the file has name, seconds",
            ),
            (
                "job_id,num_gpu\n",
                "line 1: missing column duration; the required columns are job_id, duration, num_gpu, but the file has job_id, num_gpu",
            ),
            (header, "the table has no rows below the header"),
            (&format!("{header}a,soon,1\n"), "line 2: duration: \"soon\" is not seconds"),
            (&format!("{header}a,\"1,200\",1\n"), "line 2: duration: \"1,200\" is not seconds"),
            (&format!("{header}a,1,0\n"), "line 2: num_gpu: \"0\" is not a number of GPUs"),
            (
                &format!("{header}a,1,1\nTotal,1,1\n"),
                "line 3: this looks like a sum of the rows above; remove it",
            ),
            (
                &format!("{header}\"a,1,1\nb,1,1\n"),
                "line 2: unterminated quote; add the closing quote",
            ),
            (
                "job_id;duration;num_gpu\na;1,5;1\nb;1.200;1\n",
                "line 3: duration: \"1.200\" is not seconds",
            ),
        ] {
            assert_eq!(rows(text), Err(wanted.to_owned()), "{text}");
        }
    }

    #[test]
    fn a_mark_that_may_separate_thousands_is_read_only_if_the_table_tells() {
        let first_ms = |separator: &str, durations: [&str; 2]| {
            let text = format!(
                "job_id|duration|num_gpu\n4711.0|{}|1\nb|{}|1\n",
                durations[0], durations[1]
            );
            rows(&text.replace('|', separator)).map(|rows| rows[0].1)
        };
        for (separator, first) in [(";", "1.200"), ("\t", "1.200"), ("\t", "1,200")] {
            let said = first_ms(separator, [first, "60"]).unwrap_err();
            let wanted = format!("line 2: duration: {first:?} may have decimals or a thousands");
            assert!(said.starts_with(&wanted), "{said}");
        }
        for (separator, durations) in [
            (",", ["1.200", "60"]),
            (";", ["1,200", "60"]),
            (";", ["1.200", "0.125"]),
            ("\t", ["1.200", "3600.500"]),
            ("\t", ["1,200", "2,5"]),
        ] {
            assert_eq!(first_ms(separator, durations), Ok(1_200), "{durations:?}");
        }
    }

    #[test]
    fn rows_that_are_longer_than_the_header_are_pointed_out() {
        let doubt = |text: &str| Table::find(text, &KNOWN).unwrap().doubt().unwrap_or_default();
        assert_eq!(doubt("job_id,duration\na,1\nb,2,\n"), "");
        let said = doubt("job_id,duration\na,1\nbert, large,2\n");
        assert!(said.starts_with("line 3: 3 cells, but the header has 2, "), "{said}");
        assert!(doubt("job_id,duration\n1,a,1\n2,b,2\n").ends_with("R's row names"));
        assert!(doubt("\"job_id\",\"duration\"\n\"1\",\"a\",1\n").ends_with("an R row name"));
    }
}
