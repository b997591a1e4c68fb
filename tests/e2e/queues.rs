//! Tests a queue's guaranteed shape. When the queue's gang arrives, another queue's gang that borrowed the nodes is
//! preempted after its grace period.

use crate::rig::{Dev, shared, text};

#[test]
fn a_queue_gets_its_shape_back_whole() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 3);
    let set = |args: &[&str]| dev.rowen(&[&["queue", "set"], args].concat());
    for args in [&["batch"][..], &["lab", "--guarantee-shape", "1xnode"]] {
        let done = set(args);
        assert!(done.status.success(), "{}", text(&done.stderr));
    }
    let refused = set(&["greedy", "--guarantee-shape", "3xnode"]);
    assert!(text(&refused.stderr).contains("does not fit"), "{}", text(&refused.stderr));
    let wrong = set(&["greedy", "--guarantee-shape", "3nodes"]);
    assert!(text(&wrong.stderr).contains("as in 2xnvlink"), "{}", text(&wrong.stderr));

    let sleep = ["--set", "notice=1s", "--", "sleep", "600"];
    let batch = ["--name", "guest", "--set", "queue=batch", "--workers", "3", "-g", "8"];
    let guest = dev.submit(0, &[&batch[..], &sleep].concat());
    dev.wait_state(&guest, "running");
    let lab = ["--name", "owner", "--set", "queue=lab", "-g", "8"];
    let owner = dev.submit(0, &[&lab[..], &sleep].concat());
    dev.wait_state(&owner, "running");
    dev.wait_state(&guest, "queued");
    let queues = dev.json(&["queue", "list"]);
    let lab = queues["queues"].as_array().unwrap().iter().find(|queue| queue["name"] == "lab");
    let lab = lab.unwrap();
    assert_eq!(lab["guaranteed_shapes"][0], "1xnode", "{lab:#}");
    assert_eq!(lab["cells"][0]["used"], true, "{lab:#}");
    dev.stop();
}
