//! Tests that `rowen dev --data` preserves its jobs after Ctrl-C and after SIGKILL.

use serde_json::{Value, json};

use crate::rig::{Dev, shared, text, wait};

#[test]
fn dev_resumes_after_ctrl_c_and_after_sigkill() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let dev = Dev::start(&data, 2);
    let done = dev.submit(0, &["--name", "done", "--gpus", "1", "--", "true"]);
    dev.wait_state(&done, "completed");
    // The job asks for more than there is, so it can only wait. `submit` says so by its exit code.
    let waits = dev.submit(3, &["--name", "waits", "--workers", "5", "--gpus", "8", "--", "true"]);
    let before = jobs(&dev);
    assert_eq!(before, json!([[done, "done", "completed"], [waits, "waits", "queued"]]));
    dev.stop();

    let dev = Dev::start(&data, 2);
    assert_eq!(jobs(&dev), before, "after Ctrl-C");
    let more = dev.submit(0, &["--name", "more", "--gpus", "1", "--", "true"]);
    dev.wait_state(&more, "completed");
    assert!(more.parse::<u64>().unwrap() > waits.parse().unwrap(), "ids go on");
    let before = jobs(&dev);
    dev.kill();

    let dev = Dev::start(&data, 2);
    assert_eq!(jobs(&dev), before, "after SIGKILL");
    let status = dev.json(&["status"]);
    assert_eq!(status["violations"], json!([]), "{status:#}");
    dev.stop();
}

/// The log of a cluster that ran is played again with another queue order.
#[test]
fn a_log_tells_what_other_queues_would_have_done() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let (data, policy) = (folder.path().join("data"), folder.path().join("policy"));
    let dev = Dev::start(&data, 1);
    assert!(dev.rowen(&["queue", "set", "lab"]).status.success());
    // The later jobs wait for the first, and `submit` says so by its exit code.
    for (code, seconds) in [(0, "3"), (3, "1"), (3, "0")] {
        dev.submit(code, &["--gpus", "8", "--set", "queue=lab", "--", "sleep", seconds]);
    }
    wait("all jobs to end", 30, || {
        let jobs = dev.json(&["queue", "--all"])["jobs"].clone();
        jobs.as_array().unwrap().iter().all(|job| job["state"] == "completed").then_some(())
    });
    dev.stop();
    let replay = |line: &str| {
        std::fs::write(&policy, line).unwrap();
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_rowen"));
        command.args(["sim", "replay", "--json", "--data"]).arg(data.join("state"));
        command.arg("--policy").arg(&policy).output().unwrap()
    };
    let done = replay("lab --order shortest --preempts true  # as after `rowen queue set`");
    assert!(done.status.success(), "{}", text(&done.stderr));
    let report: Value = serde_json::from_slice(&done.stdout).unwrap();
    let completed = report["figures"].as_array().unwrap().iter();
    let completed = completed.filter(|one| one["name"] == "completed");
    let completed: Vec<Value> = completed.map(|one| json!([one["case"], one["value"]])).collect();
    assert_eq!(completed.len(), 3, "{report:#}");
    assert_eq!(completed[2], json!(["what happened", 3.0]));
    let wrong = replay("lab --order longest");
    assert!(text(&wrong.stderr).contains("policy, line 1"), "{}", text(&wrong.stderr));
}

/// Id, name and state of every job.
fn jobs(dev: &Dev) -> Value {
    let list = dev.json(&["queue", "--all"]);
    let mut jobs: Vec<&Value> = list["jobs"].as_array().unwrap().iter().collect();
    jobs.sort_by_key(|job| job["id"].as_u64());
    let short = |job: &&Value| json!([job["id"].to_string(), job["spec"]["name"], job["state"]]);
    jobs.iter().map(short).collect()
}
