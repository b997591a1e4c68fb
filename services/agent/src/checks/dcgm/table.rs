//! Parses the table that `dcgmi diag` prints without `-j`. It does not decide the result.

use super::report::{Error, Row, Scope, State, Test};

/// `dcgmi` wraps a message after this many characters, even inside a word.
const WRAP_CHARS: usize = 45;

/// Reads rows such as `| pcie | Fail - GPU: 3 |`, and the `Warning` and `Error` rows below them.
pub(super) fn read(text: &str) -> Vec<Test> {
    let (mut tests, mut category, mut test_name) = (Vec::<Test>::new(), "", "");
    let mut lines = text.lines().map(str::trim).peekable();
    while let Some(line) = lines.next() {
        let Some((name, cell)) = cells(line) else {
            // A heading looks like `+-----  Hardware  ----------+------+`.
            if line.starts_with("+-") || line.starts_with("|-") {
                category = line.trim_matches(['+', '-', '|', ' ']);
            }
            continue;
        };
        if !name.is_empty() && !matches!(remark(name), "Warning" | "Error" | "Info") {
            test_name = name;
            tests.push(Test::new(category, name));
        } else if tests.is_empty() {
            tests.push(Test::new(category, ""));
        }
        let test = tests.last_mut().expect("a test was just added");
        if !matches!(remark(name), "Warning" | "Error" | "Info") {
            test.rows.extend(read_row(test_name, cell.trim()));
            continue;
        }
        let mut pieces = vec![cell];
        while let Some(piece) = lines.peek().and_then(|line| continuation(line)) {
            pieces.push(piece);
            lines.next();
        }
        if remark(name) != "Info" {
            add_error(test, test_name, remark(name) == "Error", unwrap_text(&pieces));
        }
    }
    tests
}

/// The name and the result cell of a row. A message can continue with a space, so only one leading space is removed.
fn cells(line: &str) -> Option<(&str, &str)> {
    let (name, cell) = line.strip_prefix('|')?.split_once('|')?;
    let cell = cell.strip_suffix('|').unwrap_or(cell).trim_end();
    (!name.starts_with('-')).then(|| (name.trim(), cell.strip_prefix(' ').unwrap_or(cell)))
}

/// DCGM 4 adds the GPU to the name of a remark, as in `Warning: GPU0`.
fn remark(name: &str) -> &str {
    name.split(':').next().unwrap_or(name)
}

/// The next piece of a wrapped message. A row without a name can also be the result for the next GPU.
fn continuation(line: &str) -> Option<&str> {
    let (name, cell) = cells(line)?;
    let is_result = read_row("", cell).is_some_and(|row| row.scope != Scope::Summary);
    (name.is_empty() && !is_result).then_some(cell)
}

fn unwrap_text(pieces: &[&str]) -> String {
    pieces.iter().map(|piece| format!("{piece:WRAP_CHARS$}")).collect()
}

/// Reads `Pass`, `Pass - All`, `Fail - GPUs: 0, 1` or `GPU0: Fail`.
fn read_row(test: &str, cell: &str) -> Option<Row> {
    let (word, scope) = match (cell.split_once(" - "), cell.split_once(": ")) {
        (Some((word, _)), Some((_, gpus))) => (word, Scope::gpus(gpus)),
        (Some((word, _)), None) => (word, Scope::Summary),
        (None, Some((entity, word))) if entity.ends_with(|c: char| c.is_ascii_digit()) => {
            (word, entity.strip_prefix("GPU").map_or(Scope::Other, Scope::gpus))
        }
        (None, _) => (cell, Scope::Summary),
    };
    let state = State::parse(word)?;
    Some(Row { label: format!("{test:.100}: {cell}"), state, scope, errors: Vec::new() })
}

/// DCGM 3 prints the messages below all results of a test, so a message belongs to the last of the worst results.
fn add_error(test: &mut Test, name: &str, is_error: bool, text: String) {
    if test.rows.is_empty() {
        let label = if name.is_empty() { "Error" } else { name }.to_owned();
        test.rows.push(Row {
            label,
            state: State::Error,
            scope: Scope::Summary,
            errors: Vec::new(),
        });
    }
    let row = test.rows.iter_mut().max_by_key(|row| row.state).expect("the test has a row");
    if is_error && row.state == State::Pass {
        row.state = State::Error;
    }
    row.errors.push(Error { text, id: None });
}
