//! Tests a new cluster's version and the timing settings that it stores.

use rowen_state::codec::READS_VERSION;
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
