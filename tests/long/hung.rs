//! Tests that progress deadlines restart hung jobs and no others, also across an agent restart and a leader change.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::json;

use super::{curl::Curl, group::Group};
use crate::rig::{has_event, shared, wait};

const ROWEN: &str = env!("CARGO_BIN_EXE_rowen");

#[test]
fn only_hung_jobs_are_diagnosed_and_restarted() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_as(ROWEN.into(), 15_000, folder.path(), 3);
    group.start_agents(2);
    let (policy, checked) = (group.folder.join("health.json"), group.folder.join("checked"));
    let check = json!({"name": "mark", "command": ["touch", checked], "when": ["after-failure"]});
    fs::write(&policy, json!({"checks": [check]}).to_string()).unwrap();
    group.ok(&["health", "set", policy.to_str().unwrap()]);
    let submit = |flags: &[&str], script: &str| {
        let common = ["-n", "2", "--progress-timeout", "5s", "--set", "progress.restarts=1"];
        group.submit(&[&common, flags, &["--", "sh", "-ec", script, ROWEN]].concat())
    };
    // Only one worker of each healthy job makes progress.
    let repeat = |command: &str| format!("while sleep 1; do [ $RANK = 0 ] || {command}; done");
    let (replicas, command) =
        (group.folder.join("replicas.json"), repeat("echo").replace("RANK", "ROWEN_REPLICA"));
    let role = json!({"name": "train", "replicas": 2, "command": command});
    fs::write(
        &replicas,
        json!({"name": "replicas", "roles": [role], "progress": {"timeout": "5s"}}).to_string(),
    )
    .unwrap();
    let with_roles = group.submit(&[replicas.to_str().unwrap()]);
    let healthy = [
        submit(&[], &repeat("printf .")),
        submit(&[], &repeat("\"$0\" heartbeat 2>/dev/null")),
        submit(&[], &repeat("\"$0\" checkpoint 2>/dev/null || true")),
        submit(&["--batch"], "rowen step -- sh -c 'while sleep 1; do echo; done' >/dev/null 2>&1"),
    ];
    let file = group.folder.join("hung.out");
    let diagnostic =
        "echo $RANK sees $(cat /proc/$ROWEN_TASK_PIDS/comm); [ $RANK = 0 ] || sleep 600";
    let flags = ["--progress-diagnostic", diagnostic, "--set", "progress.diagnostic_timeout=2s"];
    let hung =
        submit(&[&flags[..], &["--output", file.to_str().unwrap()]].concat(), "exec sleep 600");
    for job in healthy.iter().chain([&hung]) {
        group.wait_state(job, "running");
    }
    for node in ["n1", "n2"] {
        group.end_agent(node, Signal::SIGKILL);
        group.start_agent(node);
    }
    group.end(group.leader(), Signal::SIGKILL);

    wait("the check of the hung job's nodes", 30, || checked.exists().then_some(()));
    let failed = group.wait_state(&hung, "failed");
    assert_eq!((&failed["attempt"], &failed["why"]["code"]), (&json!(2), &json!("no_progress")));
    assert_eq!(failed["exit_code"], 143);
    assert!(has_event(&failed, &json!({"code": "diagnosing"})), "{failed:#}");
    let logs = group.ok(&["logs", &hung, "--attempt", "1", "-o", "json"]);
    for line in
        ["0 sees sleep", "1 sees sleep", "0: exited with code 0", "1: killed at its time limit"]
    {
        assert_eq!(logs.matches(line).count(), 1, "{line} in {logs}");
    }
    assert_eq!(fs::read_to_string(file).unwrap().matches("0 sees sleep").count(), 2);
    assert_eq!(group.wait_state(&with_roles, "running")["attempt"], 1);
    for job in healthy {
        // The leader reports this field only while its observation is fresh, so one late heartbeat hides it.
        wait("an observation of the job's progress", 30, || {
            let job = group.poll().job(&job);
            assert_eq!((&job["state"], &job["attempt"]), (&json!("running"), &json!(1)), "{job:#}");
            job["tasks"][0]["no_progress_ms"].is_u64().then_some(())
        });
    }
    let rest = Curl::new(format!("http://{}", group.addrs[group.leader() - 1]));
    assert!(rest.get("/v1/report?month=now").json()["total"]["gpu_ms"].as_u64() > Some(0));
    let metrics = rest.get("/metrics").body;
    assert!(
        metrics.contains("rowen_job_hangs_total 2.0")
            && metrics.contains("rowen_failed_jobs_total 1.0")
    );
}
