//! Warns about values in a file that are valid but probably unintended. The values are used unchanged.

use rowen_text::stray_lookalike;
use serde_json::Value;

use super::Problem;

/// Adds the texts at and below `path` that have curly quotes, long dashes and the like.
pub(super) fn lookalikes(at: &Value, path: &str, found: &mut Vec<Problem>) {
    match at {
        Value::Object(table) => {
            let dot = if path.is_empty() { "" } else { "." };
            for (key, value) in table {
                lookalikes(value, &format!("{path}{dot}{key}"), found);
            }
        }
        Value::Array(list) => {
            for (index, value) in list.iter().enumerate() {
                lookalikes(value, &format!("{path}[{index}]"), found);
            }
        }
        Value::String(text) => found.extend(lookalike_in(path, text)),
        _ => {}
    }
}

/// The first line of a script that has such a character and is no comment.
pub(super) fn in_script(script: &str) -> Option<Problem> {
    let mut lines =
        (1..).zip(script.lines()).filter(|(_, text)| !text.trim_start().starts_with('#'));
    lines.find_map(|(line, text)| Some(Problem { line: Some(line), ..lookalike_in("", text)? }))
}

/// Those of `keys` whose paths hold something that only a shell would fill in.
pub(super) fn unexpanded(tree: &Value, keys: &[&str]) -> Vec<Problem> {
    let problem = |key: &&str| Some(Problem::new(*key, for_a_shell(tree.get(*key)?.as_str()?)?));
    keys.iter().filter_map(problem).collect()
}

/// Whether a path begins with the variable HOME.
pub(crate) fn begins_with_home(path: &str) -> bool {
    matches!(path.split('/').next(), Some("$HOME" | "${HOME}"))
}

fn for_a_shell(path: &str) -> Option<&'static str> {
    let is_name =
        |rest: &str| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c));
    if begins_with_home(path) {
        Some("variables have no value here, so $HOME is the name of a folder; write ~ for the home")
    } else if path.split('$').skip(1).any(is_name) {
        Some("variables have no value here, so $ is a part of the name; write the path itself")
    } else if path.strip_prefix('~').is_some_and(is_name) {
        Some("only ~ alone is a home, so ~ is a part of the name; write the whole path")
    } else {
        None
    }
}

fn lookalike_in(path: &str, text: &str) -> Option<Problem> {
    stray_lookalike(text).map(|hint| Problem::new(path, format!("taken as it stands, but {hint}")))
}
