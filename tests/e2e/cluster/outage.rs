//! Tests that running jobs outlive a control plane outage, and that the leader waits for nodes that it cannot judge.
//! `tests/partitions/run.py` tests real network partitions.

use std::{fs, thread::sleep, time::Duration};

use nix::sys::signal::Signal;
use rowen_client::now_ms;
use serde_json::{Value, json};

use super::{
    group::{Group, NODE_LEASE_MS},
    proxy::Proxy,
};
use crate::rig::{lives, shared, wait};

const TWO_TIMEOUTS: Duration = Duration::from_millis(2 * NODE_LEASE_MS);

/// Starts a job that runs until the file `NAME.done` exists, and returns its ID and the PID of its first worker.
fn start(group: &Group, name: &str, flags: &[&str]) -> (String, u32) {
    let path = group.folder.join(name).display().to_string();
    let script = format!("echo $$ > {path}.$RANK; until [ -e {path}.done ]; do sleep 0.1; done");
    let args = ["--name", name, "--set", "notice=0s"];
    let id = group.submit(&[&args, flags, &["--", "sh", "-c", &script]].concat());
    group.wait_state(&id, "running");
    let pid = || fs::read_to_string(format!("{path}.0")).ok()?.trim().parse().ok();
    (id, wait("the job to write its PID", 20, pid))
}

fn show(group: &Group, id: &str) -> Value {
    group.json(&["job", "show", id])
}

fn upkeep(group: &Group) -> String {
    group.json(&["status"]).to_string()
}

#[test]
fn jobs_outlast_an_outage_and_keep_their_time_limits() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(4);
    group.wait_witnessed(4);
    let (gang, gang_pid) = start(&group, "gang", &["-n", "2", "-g", "8"]);
    let (quick, _) = start(&group, "quick", &["-g", "1"]);
    let (slow, slow_pid) = start(&group, "slow", &["-g", "1"]);
    let shown = [&quick, &slow].map(|job| show(&group, job));
    let [quick_node, node] =
        shown.each_ref().map(|job| job["nodes"][0].as_str().unwrap().to_owned());
    let [quick_start_ms, slow_start_ms] = shown.map(|job| job["running_unix_ms"].as_u64().unwrap());
    // The limits end during the outage, however long the jobs have taken to start.
    let limit_ms = (now_ms() - quick_start_ms + 12_000).next_multiple_of(1_000);
    for job in [&quick, &slow] {
        group.ok(&["job", "set", job, "--time-limit", &format!("{}s", limit_ms / 1_000)]);
    }
    let slow_end_ms = slow_start_ms + limit_ms;
    wait("the agent to save the time limit", 10, || {
        let saved = fs::read_to_string(group.node_dir(&node).join("witnesses")).ok()?;
        saved.contains(&slow_end_ms.to_string()).then_some(())
    });

    group.end(1, Signal::SIGKILL);
    fs::write(group.folder.join("quick.done"), "").unwrap();
    sleep(TWO_TIMEOUTS);
    wait("the agent to enforce the time limit", 20, || (!lives(slow_pid)).then_some(()));
    assert!(now_ms() >= slow_end_ms, "the job ended before its time limit");
    assert!(lives(gang_pid));
    // When and why a task ended must survive a restart of its agent.
    for node in std::collections::BTreeSet::from([&quick_node, &node]) {
        group.end_agent(node, Signal::SIGKILL);
        group.start_agent(node);
    }
    sleep(Duration::from_secs(3));
    group.serve(1);

    group.wait_voters(&[1]);
    assert_eq!(group.wait_state(&slow, "failed")["why"]["code"], "time_limit");
    let quick = group.wait_state(&quick, "completed");
    assert!(
        quick["gpu_ms"].as_u64().unwrap() < limit_ms,
        "it is charged for the outage: {quick:#}"
    );
    let after = show(&group, &gang);
    assert_eq!((&after["state"], &after["attempt"]), (&json!("running"), &json!(1)));
    assert!(lives(gang_pid));
    assert_eq!(group.json(&["status"])["violations"], json!([]));

    group.ok(&["cluster", "set-timing", "--witnesses", "off"]);
    for node in ["n1", "n2", "n3", "n4"] {
        wait("the node to give up its witnesses", 20, || {
            group.poll().node(node)["outlasts_outage"].is_null().then_some(())
        });
    }
    group.end(1, Signal::SIGKILL);
    wait("the heartbeat timeout", 20, || (!lives(gang_pid)).then_some(()));
}

#[test]
fn a_job_that_finished_is_not_repeated_if_its_node_reconnects_late() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    let proxies: Vec<Proxy> = (0..3).map(|_| Proxy::start(&group.addrs[0])).collect();
    group.start_agents_at(3, |node| proxies[node as usize - 1].addr.clone());
    group.wait_witnessed(3);
    let (job, _) = start(&group, "once", &["-g", "1", "--nodes", "n1"]);
    proxies.iter().for_each(|proxy| proxy.cut(true, true));
    fs::write(group.folder.join("once.done"), "").unwrap();
    sleep(TWO_TIMEOUTS);
    proxies[1..].iter().for_each(|proxy| proxy.cut(false, false));
    group.wait_up(2);
    sleep(TWO_TIMEOUTS / 4);
    proxies[0].cut(false, false);
    assert_eq!(group.wait_state(&job, "completed")["attempt"], 1);
}

#[test]
fn status_names_a_node_that_cannot_reach_its_witnesses() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    group.wait_witnessed(2);
    // No socket can send to the loopback network's broadcast address without SO_BROADCAST.
    group.end_agent("n2", Signal::SIGKILL);
    group.agent_addr = "127.255.255.255";
    group.start_agent("n2");
    wait("the warning", 30, || {
        upkeep(&group).contains("n1 cannot reach enough witnesses").then_some(())
    });
    assert!(group.json(&["node", "show", "n1"])["outlasts_outage"].is_null());
}

#[test]
fn a_leader_without_witnesses_waits_for_the_operator() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    let proxy = Proxy::start(&group.addrs[0]);
    group.start_agents_at(3, |_| proxy.addr.clone());
    group.wait_witnessed(3);
    let (job, pid) = start(&group, "gang", &["-n", "2", "-g", "8"]);
    let nodes = show(&group, &job)["nodes"].clone();
    let forget = ["node", "forget", "--rack", "r1", "--i-checked"];
    assert!(group.refused(1, &forget).contains("still arrive from n[1-3]"));
    let unknown = ["node", "forget", "--domain", "power=a", "--i-checked"];
    assert!(group.refused(1, &unknown).contains("no node is in the domain"));

    proxy.cut(true, true);
    wait("the leader to name the nodes", 20, || {
        (group.json(&["why", &job])["awaited_nodes"] == nodes).then_some(())
    });
    sleep(TWO_TIMEOUTS);
    assert!(upkeep(&group).contains("whose tasks may still be running"));
    assert!(lives(pid) && show(&group, &job)["state"] == "running");

    for node in ["n1", "n2", "n3"] {
        group.end_agent(node, Signal::SIGKILL);
        rowen_agent::power_off(&group.node_dir(node));
    }
    group.ok(&forget);
    assert!(!upkeep(&group).contains("may still be running"));
    assert_ne!(show(&group, &job)["state"], "running");
}

#[test]
fn a_restore_adopts_running_tasks_and_waits_for_missing_nodes() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(4);
    group.wait_witnessed(4);
    let (gang, pid) = start(&group, "gang", &["-n", "3", "-g", "8"]);
    let waits = ["--name", "waits", "-n", "3", "-g", "8", "--set", "notice=0s", "--", "true"];
    let waits = group.submit(&waits);
    let busy = show(&group, &gang)["nodes"].clone();
    let is_idle = |node: &&str| !busy.as_array().unwrap().contains(&json!(node));
    let idle = ["n1", "n2", "n3", "n4"].into_iter().find(is_idle).unwrap();
    let file = group.folder.join("backup").display().to_string();
    group.ok(&["cluster", "backup", &file]);

    group.end(1, Signal::SIGKILL);
    group.end_agent(idle, Signal::SIGKILL);
    sleep(TWO_TIMEOUTS);
    let config = group.write_config(1, "restored");
    group.ok(&["cluster", "restore", &file, "--config", &config, "--longest-lease", "4s"]);
    group.serve(1);
    group.wait_up(3);
    wait("the leader to name the missing node", 20, || {
        (group.json(&["why", &waits])["awaited_nodes"] == json!([idle])).then_some(())
    });
    assert!(lives(pid) && show(&group, &gang)["attempt"] == 1);

    fs::write(group.folder.join("gang.done"), "").unwrap();
    group.wait_state(&gang, "completed");
    sleep(TWO_TIMEOUTS);
    assert_eq!(show(&group, &waits)["state"], "queued");
    assert!(upkeep(&group).contains(&format!("waiting for {idle},")));
    group.ok(&["node", "forget", idle, "--i-checked"]);
    group.wait_state(&waits, "completed");
}
