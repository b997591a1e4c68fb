//! Tests that `rowen demo --crash` passes all of its checks and cleans up afterward. CI also runs the plain demo.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::rig::{ROWEN, alone, processes_of, text};

#[test]
fn demo_with_a_short_crash_holds() {
    let checks = crash("1");
    assert!(checks.iter().any(|have| have == "the gang keeps running without a control plane"));
}

#[test]
fn demo_with_a_crash_longer_than_the_node_lease_holds() {
    let checks = crash("2");
    assert!(checks.iter().any(|have| have == "the gang keeps running without a control plane"));
}

fn crash(seed: &str) -> Vec<String> {
    let report = demo(&["demo", "--crash", "--json", "--seed", seed]);
    assert_eq!(report["command"], "demo --crash");
    let figures = names(&report, "figures");
    for name in [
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
    ] {
        assert!(figures.iter().any(|have| have == name), "no figure {name} in {figures:?}");
    }
    let checks = names(&report, "checks");
    for name in [
        "no acknowledged job is lost or duplicated",
        "no text is missing or repeated",
        "the output tokens billed equal the tokens received",
        "a retried submission happens once",
        "the gang continues or is requeued as a whole",
        "no GPU had two owners, no job two attempts",
    ] {
        assert!(checks.iter().any(|have| have == name), "no check {name:?} in {checks:?}");
    }
    checks
}

/// Runs the demo in a temporary folder of its own. All its checks must hold.
fn demo(args: &[&str]) -> Value {
    let _alone = alone(); // The demo checks deadlines, with a heartbeat timeout of 2 s.
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new(ROWEN)
        .args(args)
        .env("TMPDIR", folder.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(stdout.lines().count(), 1, "one object and nothing else: {stdout}\n{stderr}");
    let report: Value = serde_json::from_str(&stdout).unwrap();
    let failed: Vec<&Value> =
        report["checks"].as_array().unwrap().iter().filter(|check| check["ok"] != true).collect();
    if !failed.is_empty() {
        let _ = folder.keep(); // the demo leaves its logs there, which say why
        panic!("{failed:#?}\n{stderr}");
    }
    assert!(output.status.success() && report["ok"] == true);
    assert!(report["state_hash"].as_str().unwrap().chars().all(|c| c.is_ascii_hexdigit()));
    assert_eq!(processes_of(folder.path()), Vec::<String>::new());
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "the folder is cleaned up");
    report
}

fn names(report: &Value, list: &str) -> Vec<String> {
    let list = report[list].as_array().unwrap();
    list.iter().map(|entry| entry["name"].as_str().unwrap().to_string()).collect()
}
