//! Tests that a port's faults in sysfs reach placement, and that its recovery does not clear an operator's report.

use std::fs;

use crate::rig::{Dev, shared, wait};

#[test]
fn a_gang_avoids_a_node_whose_ports_fail() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let set = |adapter: u32, file: &str, value: &str| {
        let file =
            folder.path().join(format!("node1/class/infiniband/mlx5_{adapter}/ports/1/{file}"));
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file.with_extension("new"), format!("{value}\n")).unwrap();
        fs::rename(file.with_extension("new"), file).unwrap();
    };
    for adapter in 0..9 {
        set(adapter, "link_layer", if adapter == 0 { "Ethernet" } else { "InfiniBand" });
        set(adapter, "state", if adapter < 2 { "1: DOWN" } else { "4: ACTIVE" });
        set(adapter, "rate", "400 Gb/sec (4X NDR)");
        set(adapter, "counters/link_error_recovery", "17");
    }
    for node in ["node2", "node3"] {
        fs::create_dir(folder.path().join(node)).unwrap();
    }
    let sysfs = folder.path().join("{node}");
    let env = [("ROWEN_AGENT_SYSFS", sysfs.to_str().unwrap())];
    let dev = Dev::start_with_env(&folder.path().join("data"), 3, &env);
    let check = |expect: &[&str]| {
        wait(&format!("{expect:?}"), 30, || {
            let health = dev.json(&["fabric", "health", "list"]);
            let lines = health["parts"].as_array().unwrap().iter().map(|part| {
                let words = ["part", "state", "seen_by"].map(|key| part[key].as_str().unwrap());
                words.join(" ").replace("rail:node1/b1-", "")
            });
            (lines.collect::<Vec<_>>() == expect).then_some(())
        });
    };
    check(&["leaf1 down agent"]);
    let id = dev.submit(0, &["--workers", "2", "-g", "8", "--", "sleep", "600"]);
    let job = dev.wait_state(&id, "running");
    assert!(job["tasks"].as_array().unwrap().iter().all(|task| task["node"] != "node1"), "{job:#}");

    // The operator confirms one fault, and reports another before the agent does.
    dev.done(&["fabric", "health", "set", "down", "rail:node1/b1-leaf1"]);
    dev.done(&["fabric", "health", "set", "50%", "rail:node1/b1-leaf2"]);
    set(2, "state", "1: DOWN");
    set(3, "rate", "200 Gb/sec (2X NDR)");
    set(4, "counters/link_error_recovery", "23");
    let mut expect =
        ["leaf1 down operator", "leaf2 down operator", "leaf3 slow agent", "leaf4 slow agent"];
    check(&expect);
    set(1, "state", "4: ACTIVE");
    set(2, "state", "4: ACTIVE");
    set(3, "rate", "400 Gb/sec (4X NDR)");
    expect[2] = "leaf3 mending agent";
    check(&expect);
    dev.stop();
}
