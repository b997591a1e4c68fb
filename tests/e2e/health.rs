//! Tests that a gang moves off a GPU that becomes faulty, and that `rowen whatif` predicts the effect of a drain.

use serde_json::Value;

use crate::rig::{Dev, shared, text, wait};

#[test]
fn a_gang_leaves_a_gpu_that_fell_ill() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 2);
    let gang = ["--name", "train", "-g", "8", "--set", "notice=1s", "--", "sleep", "600"];
    let id = dev.submit(0, &gang);
    let node = node_of(&dev.wait_state(&id, "running"));

    let found = dev.json(&["whatif", "--drain", &node]);
    let job = &found["jobs"][0];
    assert_eq!((&job["becomes"], &job["after_ms"]), (&"moves".into(), &1_000.into()), "{found:#}");
    assert_ne!(job["nodes"][0], Value::from(node.clone()), "{found:#}");
    let shown = dev.wait_state(&id, "running");
    assert_eq!((node_of(&shown), &shown["attempt"]), (node.clone(), &1.into()), "nothing was done");
    let refused = dev.rowen(&["whatif", "--drain", "rack-99"]);
    assert!(text(&refused.stderr).contains("node, rack or domain rack-99 not found"));
    let refused = dev.rowen(&["whatif", "--drain", "node[1\u{2013}2]"]);
    assert!(text(&refused.stderr).contains("it has a long dash; type -"));

    let faults = dev.data.join("nodes").join(&node).join("gpu-faults");
    std::fs::write(&faults, "3 XID 79\n").unwrap();
    wait("the gang to run on the other node", 30, || {
        let shown = dev.poll().job(&id);
        (shown["state"] == "running" && node_of(&shown) != node).then_some(())
    });
    let health = dev.json(&["fabric", "health", "list"]);
    let part = &health["parts"][0];
    assert_eq!(part["part"], Value::from(format!("gpu:{node}/3")), "{health:#}");
    assert_eq!((&part["seen_by"], &part["reason"]), (&"agent".into(), &"XID 79".into()));

    std::fs::remove_file(&faults).unwrap();
    wait("it to be better, but not trusted yet", 20, || {
        let health = dev.json(&["fabric", "health", "list"]);
        (health["parts"][0]["state"] == "mending").then_some(())
    });
    let part = format!("gpu:{node}/3");
    let mended = dev.rowen(&["fabric", "health", "set", "up", &part, "--mended"]);
    assert!(mended.status.success(), "{}", text(&mended.stderr));
    assert_eq!(dev.json(&["fabric", "health", "list"])["parts"].as_array().unwrap().len(), 0);
    dev.stop();
}

fn node_of(job: &Value) -> String {
    job["tasks"][0]["node"].as_str().unwrap_or_default().to_owned()
}
