//! Warns about values in a file that are valid but probably unintended. The values are used unchanged.

use rowen_text::{is_fence, stray_lookalike};
use serde_json::Value;

use super::{
    Problem,
    schema::Schema,
    syntax::FENCE,
    units::{Size, WORKER_MIB},
};

/// Adds the texts at and below `path` that have curly quotes, long dashes and the like.
pub(super) fn lookalikes(at: &Value, path: &str, found: &mut Vec<Problem>) {
    match at {
        Value::Object(table) => {
            let dot = if path.is_empty() { "" } else { "." };
            for (key, value) in table {
                let path = format!("{path}{dot}{key}");
                found.extend(lookalike_in(&path, key));
                lookalikes(value, &path, found);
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

/// Finds the first such character outside the comments of a script, and an unmatched code fence at its end.
pub(super) fn in_script(script: &str) -> Vec<Problem> {
    let lines = || (1..).zip(script.lines());
    let lookalike = lines()
        .filter(|(_, text)| !text.trim_start().starts_with('#'))
        .find_map(|(line, text)| Some(Problem { line: Some(line), ..lookalike_in("", text)? }));
    let last = lines().filter(|(_, text)| !text.trim().is_empty()).last();
    let fence = last.filter(|(_, text)| is_fence(text));
    let fence = fence.map(|(line, _)| Problem { line: Some(line), ..Problem::new("", FENCE) });
    lookalike.into_iter().chain(fence).collect()
}

/// Finds variables that were probably meant as top-level keys, and values that only a shell would expand.
pub(super) fn in_env(tree: &Value, schema: &Schema) -> Vec<Problem> {
    let problem = |(name, value): (&String, &Value)| {
        let value = value.as_str().unwrap_or_default();
        let text = if schema.root["properties"].get(name).is_some() {
            format!(
                "this sets an environment variable, not the {}'s {name}; to set that key, move it out of env (in TOML, above [env])",
                schema.kind
            )
        } else if has_variable(value) || value.starts_with("~/") {
            "variables and ~ are not expanded in env values; use the final value, or set the variable in the command".to_owned()
        } else {
            return None;
        };
        Some(Problem::new(format!("env.{name}"), text))
    };
    tree["env"].as_object().into_iter().flatten().filter_map(problem).collect()
}

/// Finds amounts of memory that probably lack their unit.
pub(super) fn memory_units(tree: &Value) -> Vec<Problem> {
    let problem = |(prefix, table): (String, &Value)| {
        let memory = table["resources"].get("memory")?.to_string();
        let text = memory.trim_matches('"').parse::<Size>().ok()?.missing_unit(WORKER_MIB)?;
        Some(Problem::new(format!("{prefix}resources.memory"), text))
    };
    let roles = tree["roles"].as_array().into_iter().flatten().enumerate();
    let roles = roles.map(|(at, role)| (format!("roles[{at}]."), role));
    roles.chain([(String::new(), tree)]).filter_map(problem).collect()
}

/// Finds a `command` whose lines YAML joins into one, unless the lines evidently continue each other.
pub(super) fn joined_command(tree: &Value, yaml: &str) -> Option<Problem> {
    tree["command"].as_str()?;
    let indent = |line: &str| line.len() - line.trim_start().len();
    let keys =
        yaml.lines().enumerate().filter(|(_, line)| line.trim_start().starts_with("command:"));
    let (at, key) = keys.min_by_key(|(_, line)| indent(line))?;
    let first = key.split_once(':')?.1;
    let below = yaml.lines().skip(at + 1).filter(|line| !line.trim().is_empty());
    let lines: Vec<&str> = std::iter::once(first)
        .chain(below.take_while(|line| indent(line) > indent(key)))
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    if lines.first()?.starts_with(['|', '>']) {
        return None;
    }
    let continues = |pair: &[&str]| {
        let is_linked =
            pair[0].ends_with(['&', '|', ';']) || pair[1].starts_with(['-', '&', '|', '>']);
        is_linked && !pair[0].ends_with('\\')
    };
    let text = "YAML joins these lines into one line; use `command: |` to keep the line breaks, or `command: >` to join them";
    (!lines.windows(2).all(continues)).then(|| Problem::new("command", text))
}

/// Those of `keys` whose paths hold something that only a shell would fill in.
pub(super) fn unexpanded(tree: &Value, keys: &[&str]) -> Vec<Problem> {
    let problem = |key: &&str| Some(Problem::new(*key, for_a_shell(tree.get(*key)?.as_str()?)?));
    keys.iter().filter_map(problem).collect()
}

/// Whether a path begins with the variable HOME.
pub fn begins_with_home(path: &str) -> bool {
    matches!(path.split('/').next(), Some("$HOME" | "${HOME}"))
}

fn is_name(rest: &str) -> bool {
    rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{(".contains(c))
}

fn has_variable(text: &str) -> bool {
    text.split('$').skip(1).any(is_name)
}

fn for_a_shell(path: &str) -> Option<&'static str> {
    if begins_with_home(path) {
        Some(
            "variables are not expanded here, so $HOME is a directory name; use ~ for the home directory",
        )
    } else if has_variable(path) {
        Some("variables are not expanded here, so $ is part of the name; use the literal path")
    } else if path.strip_prefix('~').is_some_and(is_name) {
        Some("~USER is not expanded, so ~ is part of the name; use an absolute path")
    } else {
        None
    }
}

fn lookalike_in(path: &str, text: &str) -> Option<Problem> {
    stray_lookalike(text).map(|hint| Problem::new(path, format!("used as written, but {hint}")))
}
