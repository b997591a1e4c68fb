//! Keeps users' text from acting as commands in terminals and spreadsheets.

use std::{borrow::Cow, fmt::Write as _};

/// Escapes the characters that control a terminal, except those in `kept`.
pub fn escape_except<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let is_escaped = |c: char| is_unsafe(c) && !kept.contains(&c);
    if !text.contains(is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            _ if !is_escaped(c) => escaped.push(c),
            '\n' | '\r' | '\t' => escaped.extend(c.escape_default()),
            _ => write!(escaped, "\\u{:04x}", u32::from(c)).expect("a String accepts every write"),
        }
    }
    Cow::Owned(escaped)
}

/// C0, DEL and C1, Unicode's bidirectional controls, and its line and paragraph separators.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Prevents a spreadsheet from running a cell as a formula.
pub fn harmless(text: String) -> String {
    if text.starts_with(['=', '+', '-', '@', '\t', '\r']) { format!("'{text}") } else { text }
}

/// CSV with escaped cells, and therefore one line for each row. All rows must have the length of the header.
pub fn to_csv(header: &[String], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut out = csv::Writer::from_writer(Vec::new());
    for row in [header.to_vec()].into_iter().chain(rows).filter(|row| !row.is_empty()) {
        let cells = row.iter().map(|cell| escape_except(cell, &[]).into_owned());
        out.write_record(cells).expect("all rows have the same length");
    }
    String::from_utf8_lossy(&out.into_inner().expect("writing to memory cannot fail")).into_owned()
}
