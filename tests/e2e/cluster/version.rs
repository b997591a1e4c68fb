//! Tests a new cluster's version and the timing settings that it stores.

use rowen_state::model::READS_VERSION;
use serde_json::json;

use super::group::{Group, NODE_LEASE_MS};
use crate::rig::{shared, wait};

#[test]
fn a_new_cluster_begins_at_the_newest_version_and_keeps_one_timing() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 3);
    wait("a timing", 20, || {
        let status = group.status();
        assert_eq!(status["cluster_version"], READS_VERSION, "{status:#}");
        (status["timing"]["since_index"] != 0).then_some(())
    });
    let status = group.status();
    for replica in status["replicas"].as_array().unwrap() {
        assert_eq!(replica["reads_version"], READS_VERSION, "{status:#}");
    }
    assert_eq!(status["timing"]["node_lease_ms"], NODE_LEASE_MS, "of the configuration");

    group.start_agents(1);
    let job = ["--name", "long", "-g", "1", "--set", "notice=1s"];
    let job = group.submit(&[&job[..], &["--", "sleep", "600"]].concat());
    group.wait_state(&job, "running");
    let said = group.refused(2, &["cluster", "set-timing", "--kill", "100ms"]);
    assert!(
        said.contains("timing.kill_ms: 100 is out of range; use a value from 500 to"),
        "{said}"
    );
    let said = group.refused(2, &["cluster", "set-timing", "--heartbeat", "2s"]);
    assert!(said.contains("timing.heartbeat_ms: 2000 is out of range"), "{said}");

    // The node lease becomes shorter, then longer. What runs goes on, and the margin of the old lease holds for a
    // while.
    let set = group.json(&["cluster", "set-timing", "--node-lease", "3s"]);
    assert_eq!((&set["node_lease_ms"], &set["kill_ms"]), (&json!(3000), &json!(500)));
    assert_eq!(group.status()["timing"]["settling"], true);
    wait("the leases of before to be over", 20, || {
        (group.status()["timing"]["settling"] == false).then_some(())
    });
    group.ok(&["cluster", "set-timing", "--node-lease", "6s", "--heartbeat", "500ms"]);
    std::thread::sleep(std::time::Duration::from_secs(7));
    group.wait_up(1);
    let shown = group.wait_state(&job, "running");
    assert_eq!(shown["attempt"], 1, "it was never started again: {shown:#}");
}

#[test]
fn a_new_cluster_has_defaults_for_recovery_that_jobs_and_queues_override() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    let defaults = json!({"tolerance_ms": 0, "failure_notice_ms": 10_000, "keep_warm": true});
    assert_eq!(group.status()["timing"]["defaults"], defaults);
    group.ok(&["cluster", "set-timing", "--default-tolerance", "45s"]);

    let settings = |flags: &[&str]| {
        let gang = ["--workers", "2", "-g", "8"];
        let id = group.submit(&[&gang, flags, &["--", "sleep", "600"]].concat());
        group.ok(&["job", "set", &id, "--restarts", "4"]);
        let job = group.wait_state(&id, "running");
        assert_eq!(job["spec"]["restarts"], 4);
        group.ok(&["cancel", &id]);
        group.wait_state(&id, "cancelled");
        (job["tolerance_ms"].as_u64(), job["spec"]["failure_notice_ms"].as_u64())
    };
    assert_eq!(settings(&[]), (Some(45_000), Some(10_000)));
    assert_eq!(settings(&["--tolerance", "0s", "--set", "notice=5s"]), (None, None));

    // Changing another setting neither sets nor removes the limit.
    for (flag, value, expected_ms) in [
        ("--weight", "2", Some(45_000)),
        ("--max-tolerance", "0s", None),
        ("--max-tolerance", "none", Some(45_000)),
    ] {
        group.ok(&["queue", "set", "default", flag, value]);
        group.ok(&["queue", "set", "default", "--weight", "3"]);
        assert_eq!(settings(&["--failure-notice", "3s"]), (expected_ms, Some(3_000)));
    }
}
