//! Reads the JSON and the table that `dcgmi diag` prints, in DCGM 2 to 4.

use serde_json::Value;

use super::verdict::{Status, Verdict, documents};

/// The IDs of errors about settings, such as persistence mode, ECC or the power limit. DCGM's severities do not identify
/// them: a failed `cuInit` is only "monitor", and a narrow PCIe link is "configuration".
const HARMLESS: [u64; 8] = [25, 28, 29, 48, 55, 60, 72, 117];

/// Returns `None` if the output has no test result.
pub(super) fn read(text: &str) -> Option<Verdict> {
    let mut all = Vec::new();
    documents(text).for_each(|document| read_document(&document, &mut all));
    if all.is_empty() {
        read_table(text, &mut all);
    }
    Verdict::worst(all)
}

fn items(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(items) => items,
        one => std::slice::from_ref(one),
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn read_document(document: &Value, all: &mut Vec<Verdict>) {
    let parts = ["iterations", "DCGM Diagnostic", "DCGM GPU Diagnostic", "test_categories"];
    parts.iter().flat_map(|key| items(&document[key])).for_each(|part| read_document(part, all));
    all.extend(
        document.get("runtime_error").map(|error| Verdict::new(Status::Unknown, text(error))),
    );
    for test in items(&document["tests"]) {
        let results: Vec<_> =
            items(&test["results"]).iter().filter_map(|one| read_result(test, one)).collect();
        // The summary repeats the results, and also has the errors that belong to no GPU.
        let worst = results.iter().map(|one| one.status).max();
        all.extend(read_result(test, &test["test_summary"]).filter(|one| Some(one.status) > worst));
        all.extend(results);
    }
}

fn read_result(test: &Value, result: &Value) -> Option<Verdict> {
    let warnings = items(&result["warnings"]);
    let is_harmless =
        |one: &Value| one["error_id"].as_u64().is_some_and(|id| HARMLESS.contains(&id));
    let status = match status(result["status"].as_str()?)? {
        Status::Ok => return Some(Verdict::new(Status::Ok, "")),
        Status::Critical if !warnings.is_empty() && warnings.iter().all(is_harmless) => {
            Status::Warning
        }
        status => status,
    };
    let mut message = text(&test["name"]);
    if let Some(id) = ["entity_id", "gpu_id", "gpu_ids"].iter().find_map(|key| result.get(key)) {
        message +=
            &format!(" on {} {}", result["entity_group"].as_str().unwrap_or("GPU"), text(id));
    }
    if let Some(warning) = warnings.iter().min_by_key(|one| is_harmless(one)) {
        message += &format!(
            ": {}",
            text(warning.get("warning").or(warning.get("warnings")).unwrap_or(warning))
        );
    }
    Some(Verdict::new(status, message))
}

fn status(word: &str) -> Option<Status> {
    let all = [("pass", Status::Ok), ("warn", Status::Warning), ("fail", Status::Critical)];
    all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name)).map(|(_, status)| status)
}

/// Reads rows such as `| pcie | Fail - GPU: 3 |`. A row without a name continues the one above.
fn read_table(text: &str, all: &mut Vec<Verdict>) {
    let mut test = "";
    for (name, result) in text.lines().filter_map(|line| line.strip_prefix('|')?.split_once('|')) {
        let result = result.trim_end().trim_end_matches('|').trim();
        let is_remark =
            ["Warning", "Info", "Error"].iter().any(|word| name.trim().starts_with(word));
        if !name.trim().is_empty() && !is_remark {
            test = name.trim();
        }
        let word = result.split(" - ").next().and_then(|first| first.rsplit(": ").next());
        all.extend(word.and_then(status).map(|status| match status {
            Status::Ok => Verdict::new(status, ""),
            _ => Verdict::new(status, format!("{test:.100}: {result}")),
        }));
    }
}
