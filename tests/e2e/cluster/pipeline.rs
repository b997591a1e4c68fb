//! Tests that a job pipeline outlives the submitting shell and leader changes, and that the operator's hook runs for
//! every finished job.

use std::collections::BTreeMap;
use std::fs;

use nix::sys::signal::Signal;
use serde_json::Value;

use super::group::Group;
use crate::rig::{ROWEN, shared, wait};

#[test]
fn a_pipeline_outlives_its_leaders_and_stops_at_a_failure() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_as(ROWEN.into(), 30_000, folder.path(), 3);
    let dir = group.folder.clone();
    for number in 1..=3 {
        let config = fs::read_to_string(group.config(number)).unwrap();
        let program = format!("on_job_end = 'cat >> {}/ends'\n", dir.display());
        fs::write(group.config(number), program + &config).unwrap();
        group.end(number, Signal::SIGTERM);
        group.serve(number);
        group.wait_voters(&[1, 2, 3]);
    }
    group.start_agents(1);
    let step = |name: &str, flags: &[&str]| {
        let file = dir.join(name);
        let script = "until [ -s $0 ]; do sleep 0.1; done; exit $(cat $0)";
        group.submit(
            &[flags, &["--name", name, "--", "sh", "-c", script, file.to_str().unwrap()]].concat(),
        )
    };
    step("preprocess", &["--gpus", "0"]);
    step("train", &["--after", "ok:preprocess"]);
    step("evaluate", &["--after", "ok:train"]);
    for (name, code) in [("preprocess", "0"), ("train", "1")] {
        group.wait_state(name, "running");
        let leader = group.leader();
        fs::write(dir.join(name), code).unwrap();
        group.end(leader, Signal::SIGKILL);
        group.serve(leader);
    }
    let last = group.wait_state("evaluate", "cancelled");
    assert_eq!(last["attempt"], 0);
    assert_eq!(last["why"]["code"], "dependency_never_satisfied", "{last:#}");
    assert_eq!(last["why"]["job"], 2, "{last:#}");
    let ends = wait("three ends", 10, || {
        let lines = fs::read_to_string(dir.join("ends")).ok()?;
        let jobs = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let ends: BTreeMap<_, _> =
            jobs.map(|job| (job["end_id"].to_string(), job["state"].clone())).collect();
        (ends.len() >= 3).then_some(ends)
    });
    assert_eq!(ends.into_values().collect::<Vec<_>>(), ["completed", "failed", "cancelled"]);
}
