//! Tests a queue's guaranteed shape and its budget.

use std::{os::unix::process::CommandExt, process::Command};

use crate::rig::{Dev, ROWEN, shared, text, wait};

#[test]
fn a_restart_shows_the_time_limit_that_its_budget_covers() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&folder.path().join("data"), 1);
    dev.done(&["queue", "set", "default", "--budget", "8/total"]);
    let script = "[ $ROWEN_ATTEMPT = 2 ] && exec sleep 600; sleep 1; exit 1";
    let flags = ["-g", "8", "-t", "1h", "--set", "restarts=1", "--", "sh", "-c", script];
    let id = dev.submit(0, &flags);
    let limit_ms = wait("the second attempt", 60, || {
        let job = dev.json(&["job", "show", &id]);
        job["attempt_limit_ms"].as_u64().filter(|_| job["attempt"] == 2)
    });
    assert!((3_540_000..=3_599_000).contains(&limit_ms), "{limit_ms}");
    let shown = text(&dev.rowen(&["job", "show", &id]).stdout);
    assert!(shown.contains("in this attempt, because its budget does not cover 1h"), "{shown}");
    let mut squeue = Command::new(ROWEN);
    squeue.arg0("squeue").args(["-h", "-o", "%l"]).env("ROWEN_ADDR", &dev.addr);
    let listed = text(&squeue.output().unwrap().stdout);
    assert_eq!(listed.trim(), format!("59:{:02}", limit_ms.div_ceil(1_000) % 60));
    dev.stop();
}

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
