//! Test fixture: runs `rowen demo --json`, and checks the parts of its report that every run must have.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::rig::{ROWEN, alone, processes_of, text};

const FIGURES: [&str; 12] = [
    "submit_to_running",
    "gang_start_delay",
    "requeue_after_node_loss",
    "utilisation_without_fillers",
    "utilisation_with_fillers",
    "harvested",
    "evictions",
    "violations",
    "invoiced",
    "requests_served",
    "requests_failed",
    "tokens_invoiced",
];

const CHECKS: [&str; 4] = [
    "each batch line is answered and billed once",
    "no text is missing or repeated",
    "the output tokens billed equal the tokens received",
    "no GPU had two owners, no job two attempts",
];

/// Runs the demo in its own temporary directory, and returns its report. All of its checks must pass.
pub(crate) fn run_demo(flags: &[&str]) -> Value {
    let _alone = alone(); // The demo checks deadlines, with a heartbeat timeout of 2 s.
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(ROWEN)
        .args(["demo", "--json"])
        .args(flags)
        .env("TMPDIR", directory.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(stdout.lines().count(), 1, "one object and nothing else: {stdout}\n{stderr}");
    let report: Value = serde_json::from_str(&stdout).unwrap();
    let failed: Vec<&Value> =
        report["checks"].as_array().unwrap().iter().filter(|check| check["ok"] != true).collect();
    if !failed.is_empty() {
        let _ = directory.keep(); // It contains the demo's logs.
        panic!("{failed:#?}\n{stderr}");
    }
    assert!(output.status.success() && report["ok"] == true);
    assert_has(&report, "figures", &FIGURES);
    assert_has(&report, "checks", &CHECKS);
    assert!(report["state_hash"].as_str().unwrap().chars().all(|c| c.is_ascii_hexdigit()));
    assert_eq!(processes_of(directory.path()), Vec::<String>::new());
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0, "files are left behind");
    report
}

/// Asserts that a list in the report has an entry for each name.
pub(crate) fn assert_has(report: &Value, list: &str, names: &[&str]) {
    let entries = report[list].as_array().unwrap();
    for name in names {
        assert!(entries.iter().any(|entry| entry["name"] == *name), "no {name:?} in {entries:#?}");
    }
}
