//! Reads traces of inference requests, and sums their input and output tokens for each minute.

use jiff::{Timestamp, civil::DateTime, tz::TimeZone};
use rowen_text::is_fence;
use serde::Deserialize;
use serde_json::Value;

use crate::sim::table::{Row, Table, TableError};

const MINUTE_MS: u64 = 60_000;
/// A trace is no longer than a year, in minutes.
const MINUTES: u64 = 366 * 24 * 60;

/// The tokens that are asked for in each minute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requests {
    /// Name of the trace.
    pub name: String,
    /// Tokens of each minute; some are above 0.
    pub tokens: Vec<u64>,
}

/// What is wrong with a trace of requests, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestsError {
    /// The table cannot be read, or a value cannot be used.
    #[error(transparent)]
    Table(#[from] TableError),
    /// A line among JSON lines is no object.
    #[error("line {line}: {text:?} is not a JSON object; write one request per line")]
    Line {
        /// From 1.
        line: u64,
        /// As it stands there.
        text: String,
    },
    /// The file is one JSON array instead of JSON Lines.
    #[error("the file is a JSON array; convert it to one request per line with `jq -c '.[]'`")]
    Array,
    /// There is nothing to do.
    #[error(
        "no request has any tokens; write one request per line, below the header in a CSV file"
    )]
    Empty,
}

/// The columns of Azure's files. That of 2025 has others between them.
const COLUMNS: [&str; 3] = ["TIMESTAMP", "ContextTokens", "GeneratedTokens"];
const TOKENS: &str = "a whole number of tokens";

/// Reads a table with these columns, or JSON Lines with `timestamp` in milliseconds, `input_length` and
/// `output_length`. Requests must be sorted by time.
pub fn read_requests(name: &str, text: &str) -> Result<Requests, RequestsError> {
    let mut minutes = Minutes::default();
    if is_json_array(text) {
        return Err(RequestsError::Array);
    }
    if json_lines(text).next().is_some_and(|(_, first)| first.starts_with('{')) {
        for (line, text) in json_lines(text) {
            let (at_ms, more) = of_json(line, text)?;
            minutes
                .add(at_ms, more)
                .map_err(|wanted| bad(line, "timestamp", at_ms.to_string(), wanted))?;
        }
    } else {
        let table = Table::find(text, &COLUMNS)?;
        table.need(&COLUMNS)?;
        for row in table.rows() {
            let row = row?;
            let (at_ms, more) = of_row(&row)?;
            minutes.add(at_ms, more).map_err(|wanted| row.bad(COLUMNS[0], wanted))?;
        }
    }
    let requests = Requests { name: name.to_owned(), tokens: minutes.tokens };
    if requests.tokens.iter().all(|tokens| *tokens == 0) {
        return Err(RequestsError::Empty);
    }
    Ok(requests)
}

/// The trimmed lines with their numbers, without blank lines, comments and Markdown code fences.
fn json_lines(text: &str) -> impl Iterator<Item = (u64, &str)> {
    let is_comment = |line: &str| line.starts_with('#') || line.starts_with("//");
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(move |(_, line)| !line.is_empty() && !is_comment(line) && !is_fence(line))
}

/// Whether the text starts with an array of objects. A bracket alone could also start the title row of a table.
fn is_json_array(text: &str) -> bool {
    let mut chars =
        json_lines(text).flat_map(|(_, line)| line.chars()).filter(|c| !c.is_whitespace());
    chars.next() == Some('[') && matches!(chars.next(), Some('{' | ']'))
}

fn bad(line: u64, key: &str, value: String, wanted: &'static str) -> TableError {
    TableError::Value { line, column: key.to_owned(), value, wanted }
}

/// The tokens of each minute so far.
#[derive(Default)]
struct Minutes {
    first_ms: Option<u64>,
    tokens: Vec<u64>,
}

impl Minutes {
    /// The error says what the time of the request should be.
    fn add(&mut self, at_ms: u64, more: u64) -> Result<(), &'static str> {
        let since_ms = at_ms.checked_sub(*self.first_ms.get_or_insert(at_ms));
        let minute =
            since_ms.ok_or("at or after the first request; sort them by time")? / MINUTE_MS;
        if minute >= MINUTES {
            return Err("within a year of the first request; split the file");
        }
        let minute = minute as usize;
        self.tokens.resize(self.tokens.len().max(minute + 1), 0);
        self.tokens[minute] += more;
        Ok(())
    }
}

fn of_row(row: &Row<'_, '_>) -> Result<(u64, u64), TableError> {
    let at_ms = unix_ms(row.text(COLUMNS[0]));
    let at_ms = at_ms.ok_or_else(|| row.bad(COLUMNS[0], "a time like 2024-10-15 12:00:00"))?;
    let tokens = |column: &str| row.whole(column, TOKENS, |tokens| tokens <= u64::from(u32::MAX));
    Ok((at_ms, tokens(COLUMNS[1])? + tokens(COLUMNS[2])?))
}

/// A time without `Z` or an offset is UTC.
pub(super) fn unix_ms(text: &str) -> Option<u64> {
    let in_utc = || TimeZone::UTC.to_timestamp(text.parse::<DateTime>().ok()?).ok();
    let at = text.parse::<Timestamp>().ok().or_else(in_utc)?;
    at.as_millisecond().try_into().ok()
}

fn of_json(line: u64, text: &str) -> Result<(u64, u64), RequestsError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Request {
        timestamp: Value,
        input_length: Value,
        output_length: Value,
    }
    let request: Request = serde_json::from_str(text)
        .map_err(|_| RequestsError::Line { line, text: text.chars().take(80).collect() })?;
    let number = |key: &str, value: &Value, wanted: &'static str, will_do: fn(f64) -> bool| {
        let found = value.as_f64().filter(|found| *found >= 0.0 && will_do(*found));
        found.map(|found| found as u64).ok_or_else(|| bad(line, key, value.to_string(), wanted))
    };
    let is_count: fn(f64) -> bool = |count| count.fract() == 0.0 && count <= f64::from(u32::MAX);
    let at_ms =
        number("timestamp", &request.timestamp, "a number of milliseconds", f64::is_finite)?;
    let read = number("input_length", &request.input_length, TOKENS, is_count)?;
    let written = number("output_length", &request.output_length, TOKENS, is_count)?;
    Ok((at_ms, read + written))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CSV: &str = "TIMESTAMP,ContextTokens,GeneratedTokens
2023-11-16 23:59:03.9799600,300,10
2023-11-16 23:59:58.0319600,80,10
2023-11-17 00:01:04.5000000,590,10
";
    const JSON: &str = r#"{"timestamp": 0, "input_length": 390, "output_length": 10, "hash_ids": [0]}
{"timestamp": 120000, "input_length": 500, "output_length": 100, "hash_ids": []}
"#;

    #[test]
    fn both_formats_give_tokens_by_minute() {
        let tokens = |text| read_requests("r", text).unwrap().tokens;
        assert_eq!((tokens(CSV), tokens(JSON)), (vec![400, 0, 600], vec![400, 0, 600]));
    }

    #[test]
    fn json_lines_may_have_comments_and_a_code_fence() {
        for text in [
            format!("```jsonl\n{JSON}```\n"),
            format!("# a trace\n{JSON}// the end\n"),
            format!("\n  {JSON}"),
        ] {
            assert_eq!(read_requests("r", &text), read_requests("r", JSON), "{text}");
        }
        let error = read_requests("r", &format!("```\n{JSON}oops\n"));
        assert_eq!(error, Err(RequestsError::Line { line: 4, text: "oops".into() }));
    }

    #[test]
    fn a_json_array_is_rejected_as_an_array() {
        let requests = JSON.trim().replace('\n', ",");
        for text in [format!("[{requests}]"), format!("```json\n[\n  {requests}\n]\n```\n")] {
            assert_eq!(read_requests("r", &text), Err(RequestsError::Array), "{text}");
        }
        assert!(read_requests("r", &format!("[Report]\n{CSV}")).is_ok());
    }

    #[test]
    fn a_bad_line_is_shown_with_its_number() {
        let bad = |text: &str| read_requests("r", text).unwrap_err().to_string();
        for (before, line, wanted) in [
            (
                CSV,
                "2023-11-16 00:00:00,1,1",
                "line 5: TIMESTAMP: \"2023-11-16 00:00:00\" is not at or",
            ),
            (
                CSV,
                "2025-11-16 00:00:00,1,1",
                "line 5: TIMESTAMP: \"2025-11-16 00:00:00\" is not within",
            ),
            (CSV, "noon,1,1", "line 5: TIMESTAMP: \"noon\" is not a time like"),
            (CSV, "2023-11-18 00:00:00,1.5,1", "line 5: ContextTokens: \"1.5\" is not a whole"),
            (JSON, "{}", "line 3: timestamp: \"null\" is not a number"),
            (JSON, "{", "line 3: \"{\" is not a JSON object"),
        ] {
            let said = bad(&format!("{before}{line}\n"));
            assert!(said.starts_with(wanted), "{said}");
        }
        assert!(bad("TIMESTAMP,ContextTokens,GeneratedTokens\n").starts_with("no request"));
        let images =
            "TIMESTAMP,NumImages,ContextTokens,GeneratedTokens\n2025-01-01 00:00:00,7,300,10\n";
        assert_eq!(read_requests("r", images).unwrap().tokens, [310], "images are no tokens");
    }

    #[test]
    fn times_and_numbers_are_read_as_programs_write_them() {
        let tokens = |text| read_requests("r", text).unwrap().tokens;
        let csv = "TIMESTAMP,ContextTokens,GeneratedTokens\n2024-10-15T12:00:00.269Z,4808.0,2\n\
                   2024-10-15 14:01:30+02:00,4.808E+03,0\n";
        assert_eq!(tokens(csv), [4_810, 4_808]);
        let json = r#"{"timestamp": 0.5, "input_length": 4808.0, "output_length": 2}"#;
        assert_eq!(tokens(json), [4_810]);
    }
}
