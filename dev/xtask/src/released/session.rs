//! Lists the machine-readable interface of a small cluster: JSON output, exit codes, metrics and a task's environment.
//!
//! `tests/released/session.sh` starts the cluster, queries it and saves the results to files. This module converts
//! those files to lists.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use anyhow::{Context, ensure};
use serde_json::{Deserializer, Value};

/// Runs the session in an empty folder.
pub(super) fn run(rowen: &Path, lists: &Path, folder: &Path) -> anyhow::Result<()> {
    let _ = fs::remove_dir_all(folder); // of an earlier run
    fs::create_dir_all(folder)?;
    let script = lists.join("session.sh");
    let status = Command::new("bash")
        .arg(&script)
        .args([rowen, lists])
        .current_dir(folder)
        // A batch script exports the submitter's environment, which must not get into the lists.
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .env("HOME", folder)
        .status();
    let status = status.with_context(|| format!("cannot run {}", script.display()))?;
    ensure!(status.success(), "{} failed; see {}", script.display(), folder.display());
    Ok(())
}

/// The keys of each command's answers, with their types.
pub(super) fn answers(folder: &Path) -> anyhow::Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for file in fs::read_dir(folder.join("answers"))? {
        let file = file?;
        let command = file.file_name().to_string_lossy().into_owned();
        let text = fs::read_to_string(file.path())?;
        for answer in Deserializer::from_str(&text).into_iter::<Value>() {
            let answer = answer.with_context(|| format!("`rowen {command} -o json`"))?;
            describe(&answer, &command, &mut lines);
        }
    }
    // A key that was null once and a string otherwise is a string.
    let typed: BTreeSet<String> = lines
        .iter()
        .filter_map(|line| line.rsplit_once(": ").filter(|(_, kind)| *kind != "null"))
        .map(|(key, _)| format!("{key}: null"))
        .collect();
    Ok(&lines - &typed)
}

fn describe(value: &Value, path: &str, lines: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| describe(item, &format!("{path}[]"), lines));
            "list"
        }
        Value::Object(keys) => {
            keys.iter().for_each(|(key, value)| describe(value, &format!("{path}.{key}"), lines));
            "object"
        }
    };
    lines.insert(format!("{path}: {kind}"));
}

/// The lines of one of the session's files.
pub(super) fn noted(folder: &Path, file: &str) -> anyhow::Result<BTreeSet<String>> {
    let text = fs::read_to_string(folder.join(file)).with_context(|| format!("no {file}"))?;
    Ok(text.lines().map(str::to_owned).collect())
}

/// Each metric with its type and its labels.
pub(super) fn metrics(text: &BTreeSet<String>) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for line in text {
        if let Some(metric) = line.strip_prefix("# TYPE ") {
            lines.insert(metric.to_owned());
        } else if let Some((name, labels)) = line.split_once('{') {
            // The values of labels have no quotes in them.
            let labels = labels.split('"').step_by(2).filter_map(|piece| piece.strip_suffix('='));
            let labels = labels.map(|label| format!("{name} by {}", label.trim_start_matches(',')));
            lines.extend(labels);
        }
    }
    lines
}
