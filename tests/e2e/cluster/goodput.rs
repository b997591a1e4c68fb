//! Tests that interruptions of a real job reach `job show` and `report`, and that other tenants see none of them.

use serde_json::{Value, json};

use super::group::Group;
use crate::rig::{ROWEN, shared, text, wait};

#[test]
fn drained_nodes_are_blamed_for_the_work_since_the_last_checkpoint() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    group.start_agents(2);
    let [lab, fab] = ["lab", "fab"].map(|name| group.issue("tenant", name, name));
    group.ok(&["queue", "set", "lab", "--tenant", "lab"]);
    let script = format!("sleep 1; '{ROWEN}' checkpoint; exec sleep 600");
    let submit =
        ["submit", "--queue", "lab", "--name", "train", "-g", "8", "--", "sh", "-c", &script];
    assert!(group.with(&lab, &submit).status.success());
    let show = || group.json(&["job", "show", "1"]);

    let mut drained = Vec::new();
    for attempt in 1..=3 {
        let job = wait("an attempt and a checkpoint", 30, || {
            Some(show()).filter(|job| {
                job["attempt"] == attempt
                    && job["state"] == "running"
                    && job["checkpoint_unix_ms"].is_u64()
            })
        });
        let node = job["nodes"][0].as_str().unwrap().to_owned();
        group.ok(&["node", "drain", &node, "--reason", "test"]);
        group.ok(&["node", "undrain", &node]);
        drained.push(json!(node));
    }
    wait("advice", 30, || (show()["goodput"]["checkpoint_advice"]["failures"] == 3).then_some(()));
    group.ok(&["cancel", "1"]);
    let job = group.wait_state("1", "cancelled");
    let goodput = &job["goodput"];
    let blamed = goodput["interruptions"].as_array().unwrap().iter().map(|one| one["node"].clone());
    assert_eq!(blamed.collect::<Vec<_>>(), drained);
    assert!(goodput["by_node"]["lost_gpu_ms"].as_u64() > Some(0), "{goodput:#}");
    assert_eq!(goodput["estimated_lost_gpu_ms"], 0);
    assert!(group.ok(&["job", "show", "1"]).contains("3 interruptions"));

    let report = |tls: &str| -> Value {
        let output = group.with(tls, &["report", "--by", "queue", "--tenant", "lab", "-o", "json"]);
        serde_json::from_str(&text(&output.stdout)).unwrap()
    };
    let row = &report(&lab)["rows"][0];
    assert_eq!((&row["gpu_ms"], &row["by_node"]), (&job["gpu_ms"], &goodput["by_node"]));
    let other = report(&fab);
    assert_eq!((&other["rows"], &other["total"]["gpu_ms"]), (&json!([]), &json!(0)));
    assert!(group.ok(&["report", "--by", "queue", "-o", "csv"]).contains("\n,,,lab,1,"));
}
