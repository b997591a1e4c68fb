//! Renders borderless tables and `key  value` pages, in the style of kubectl and squeue.

use anstyle::{AnsiColor, Style};
use comfy_table::{Cell, CellAlignment, Color, Table, presets};
use rowen_terminal::{Printable, ToPrintable, escape};

use crate::moment;

/// The lines of a page that have times in UTC. Others may have a user's own text, which must stay as it is.
const WITH_TIMES: [&str; 5] = ["Begin", "Bound by", "Clock", "Reason", "Submitted"];
/// The values that keep their line breaks. [`page`] indents their further lines, so that none can pass for a key.
const WITH_LINES: [&str; 3] = ["Arguments", "Command", "Diagnostic"];

/// What the colour of a word says of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tint {
    /// As it should be.
    Good,
    /// Something is going on.
    Busy,
    /// Wants attention.
    Bad,
    /// Of little interest.
    Faint,
    /// Nothing.
    Plain,
}

impl Tint {
    /// What the state of a job, node, task, instance or GPU says.
    pub(super) fn of_state(state: &str) -> Tint {
        match state {
            "running" | "ready" | "up" | "active" | "completed" | "allocated" | "mixed" => {
                Tint::Good
            }
            "holding" | "starting" | "stopping" | "pending" | "warming" | "draining" | "held"
            | "bound" | "removing" | "cordoned" | "silent" | "unpriced" => Tint::Busy,
            "critical" | "needs operator" | "failed" | "down" | "lost" | "unready"
            | "suspended" | "unavailable" => Tint::Bad,
            "cancelled" | "drained" | "unknown" | "exited" | "revoked" | "expired" => Tint::Faint,
            _ => Tint::Plain,
        }
    }

    /// `text` in this tint.
    pub(super) fn paint(self, text: &str, colour: bool) -> Printable {
        let style = match self {
            Tint::Good => AnsiColor::Green.on_default(),
            Tint::Busy => AnsiColor::Yellow.on_default(),
            Tint::Bad => AnsiColor::Red.on_default().bold(),
            Tint::Faint => Style::new().dimmed(),
            Tint::Plain => Style::new(),
        };
        Printable::styled(text, if colour { style } else { Style::new() })
    }
}

/// One cell of a table.
pub(super) enum Value {
    /// A word, to the left.
    Word(String),
    /// A state, to the left, tinted by what it says.
    State(String),
    /// A number, to the right.
    Number(String),
}

/// A word.
pub(super) fn word(text: impl ToString) -> Value {
    Value::Word(text.to_string())
}

/// A state.
pub(super) fn state(text: impl ToString) -> Value {
    Value::State(text.to_string())
}

/// A number.
pub(super) fn number(text: impl ToString) -> Value {
    Value::Number(text.to_string())
}

/// `rows` under `header`, each column as wide as it must be.
pub(super) fn columns(header: &[&str], rows: Vec<Vec<Value>>, colour: bool) -> Printable {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if colour {
        table.enforce_styling()
    } else {
        table.force_no_tty()
    };
    let right: Vec<bool> = (0..header.len())
        .map(|at| rows.iter().any(|row| matches!(row.get(at), Some(Value::Number(_)))))
        .collect();
    let aligned = |right: bool| if right { CellAlignment::Right } else { CellAlignment::Left };
    let titles = header.iter().zip(&right);
    table.set_header(
        titles.map(|(title, &right)| Cell::new(escape(title)).set_alignment(aligned(right))),
    );
    for row in rows {
        table.add_row(row.into_iter().map(cell));
    }
    let last = header.len().saturating_sub(1);
    for (at, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, if at == last { 0 } else { 2 }));
    }
    Printable::already_escaped(table.trim_fmt())
}

/// The same; nothing, not even a header, where there are no rows.
pub(super) fn columns_if_any(header: &[&str], rows: Vec<Vec<Value>>, colour: bool) -> Printable {
    if rows.is_empty() { Printable::default() } else { columns(header, rows, colour) }
}

fn cell(value: Value) -> Cell {
    match value {
        Value::Word(text) => Cell::new(escape(&text)),
        Value::Number(text) => Cell::new(escape(&text)).set_alignment(CellAlignment::Right),
        Value::State(text) => {
            let tint = Tint::of_state(&text);
            let cell = Cell::new(escape(&text));
            match tint {
                Tint::Good => cell.fg(Color::Green),
                Tint::Busy => cell.fg(Color::Yellow),
                Tint::Bad => cell.fg(Color::Red),
                Tint::Faint => cell.fg(Color::DarkGrey),
                Tint::Plain => cell,
            }
        }
    }
}

/// A page: a title and a line each for the pairs whose value is not empty. Times are given in the user's zone, too.
pub(super) fn page(title: &str, pairs: &[(&str, impl ToPrintable)], colour: bool) -> Printable {
    let pairs = pairs.iter().map(|(key, value)| (*key, value.to_printable()));
    let shown: Vec<_> = pairs.filter(|(_, value)| !value.is_empty()).collect();
    let width = shown.iter().map(|(key, _)| key.len()).max().unwrap_or(0);
    let bold = if colour { Style::new().bold() } else { Style::new() };
    let faint = if colour { Style::new().dimmed() } else { Style::new() };
    let zone = moment::own_zone();
    let title = Printable::styled(&moment::in_sentence(title, &zone), bold);
    let line = |(key, value): (&str, Printable)| {
        let has_times = WITH_TIMES.contains(&key);
        let value = if has_times { moment::in_sentence(&value, &zone).into() } else { value };
        let value =
            Printable::already_escaped(value.replace('\n', &format!("\n  {:width$}  ", "")));
        Printable::from("  ") + Printable::styled(&format!("{key:width$}"), faint) + "  " + value
    };
    Printable::lines([title].into_iter().chain(shown.into_iter().map(line)))
}

/// The pairs of a page, preceded by its colored `State`.
pub(super) fn with_state<'a>(
    state: Printable,
    pairs: impl IntoIterator<Item = (&'a str, String)>,
) -> Vec<(&'a str, Printable)> {
    let pairs = pairs.into_iter().map(|(key, value)| match WITH_LINES.contains(&key) {
        true => (key, Printable::lines(value.split('\n'))),
        false => (key, value.into()),
    });
    [("State", state)].into_iter().chain(pairs).collect()
}

/// Parts of a page with an empty line between, those without text left out.
pub(super) fn paragraphs(parts: impl IntoIterator<Item = Printable>) -> Printable {
    let parts = parts.into_iter().filter(|part| !part.is_empty());
    Printable::lines(parts.flat_map(|part| [Printable::default(), part]).skip(1))
}
