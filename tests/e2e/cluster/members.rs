//! Tests adding and removing replicas, and the resulting leader changes, while writes continue.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use super::{curl::Curl, group::Group};
use crate::rig::{free_addr, shared, text, wait};

/// The longest time that a write may take. It is less than what a client waits before it gives up. A debug build on a
/// busy machine allows no better measure.
const LONGEST_WRITE: Duration = Duration::from_secs(20);

#[test]
fn replicas_come_and_go_while_jobs_are_submitted() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 3);
    group.start_agents(4);
    let job = group.submit(&["--name", "wide", "-n", "4", "-g", "8", "--", "true"]);
    group.wait_state(&job, "completed");
    refuses_nonsense(&group);
    leadership_is_handed_over(&mut group);
    a_wiped_replica_comes_back_under_a_new_id(&mut group);
    a_replica_that_was_taken_out_says_so(&group);
}

#[test]
fn a_replica_is_not_needed_once_its_removal_has_succeeded() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 2);
    group.addrs.push(free_addr());
    group.join(&group.write_config(3, "never-started"));
    let said = group.refused(5, &["cluster", "remove", "2"]);
    assert!(said.contains("replica 3 has joined, but does not vote yet"), "{said}");
    assert_eq!(group.status()["replicas"][2]["pending"], "joining");
    let said = group.refused(124, &["cluster", "wait", "--voters", "3", "--timeout", "3s"]);
    assert!(said.contains("only 2 running voters of 3"), "{said}");
    // The join can be repeated, as if its response had been lost.
    group.join(&group.write_config(3, "repeated"));
    group.ok(&["cluster", "remove", "4"]);
    group.ok(&["cluster", "wait", "--voters", "2"]);
    assert_eq!(group.status()["replicas"].as_array().unwrap().len(), 2);

    // REST has no client that could wait, and a leader must hand over before it can leave.
    let leader = group.leader();
    let curl = Curl::new(format!("http://{}", group.addrs[leader - 1]));
    let removed = curl.with(&["-X", "DELETE"]).get(&format!("/v1/cluster/replicas/{leader}"));
    assert_eq!(removed.json()["replica"], leader);
    group.end(leader, Signal::SIGKILL);
    check_write(&group.addrs.join(","));
}

fn refuses_nonsense(group: &Group) {
    let said = group.refused(1, &["cluster", "transfer-leader", "--to", "9"]);
    assert!(said.contains("to: replica 9 is not a voter"), "{said}");
    let said = group.refused(1, &["cluster", "remove", "9"]);
    assert!(said.contains('9'), "{said}");
    let said = group.refused(1, &["cluster", "init", "--config", &group.config(1)]);
    assert!(said.contains("is not empty"), "{said}");
    let said = group.refused(2, &["node", "forget", "n1"]);
    assert!(said.contains("--i-checked"), "{said}");
}

/// The leader hands over on command and on SIGTERM, so that no write waits until the others notice its silence.
fn leadership_is_handed_over(group: &mut Group) {
    let before = group.leader();
    let mut after = before;
    check_writes_during(group, |group| {
        let reported = group.json(&["cluster", "transfer-leader"]);
        after = group.leader();
        assert!(after != before && reported["leader"] == after, "{reported}");
    });
    check_writes_during(group, |group| group.end(after, Signal::SIGTERM));
    assert_ne!(group.leader(), after);
    group.serve(after);
    group.wait_voters(&[1, 2, 3]);
}

fn a_wiped_replica_comes_back_under_a_new_id(group: &mut Group) {
    let wiped = 1 + group.leader() % 3;
    let id = wiped.to_string();
    group.end(wiped, Signal::SIGKILL);
    std::fs::remove_dir_all(group.folder.join(format!("replica-{wiped}"))).unwrap();
    let said = group.refused(5, &["cluster", "transfer-leader", "--to", &id]);
    assert!(said.contains("it does not answer"), "{said}");
    let healthy = 1 + wiped % 3;
    let said = group.refused(5, &["cluster", "remove", &healthy.to_string()]);
    assert!(
        said.contains("there would be no quorum"),
        "the one that is left could decide nothing: {said}"
    );
    let config = group.config(wiped);
    let peers = group.addrs.join(",");
    let join = ["cluster", "join", "--config", &config, "--peer", &peers];
    let said = group.refused(1, &join);
    assert!(said.contains(&format!("rowen cluster remove {id}")), "{said}");
    group.ok(&["cluster", "remove", &id]);
    let joined = group.json(&join);
    assert_eq!(joined["replica"], 4, "an id is never given twice");
    group.serve(wiped);
    let mut ids: Vec<u64> = (1..=4).filter(|id| *id != wiped as u64).collect();
    ids.sort_unstable();
    group.wait_voters(&ids);
    let job = group.submit(&["--name", "after", "-n", "4", "-g", "8", "--", "true"]);
    group.wait_state(&job, "completed");
    let status = group.json(&["status"]);
    assert_eq!(status["violations"], serde_json::json!([]), "{status:#}");
}

/// It still runs, because an operator has forgotten to stop it.
fn a_replica_that_was_taken_out_says_so(group: &Group) {
    let status = group.status();
    let replicas = status["replicas"].as_array().unwrap();
    let follower = replicas.iter().find(|replica| replica["role"] == "voter").unwrap();
    let at = 1 + group.addrs.iter().position(|addr| follower["addr"] == **addr).unwrap();
    let id = follower["id"].to_string();
    group.ok(&["cluster", "remove", &id]);
    let expect = format!("replica {id} was removed from the cluster");
    wait("the replica to notice", 60, || {
        let said = group.at(at, &["submit", "--", "true"]);
        text(&said.stderr).contains(&expect).then_some(())
    });
}

/// Submits one job after another, from before `act` starts until after it has ended.
fn check_writes_during(group: &mut Group, act: impl FnOnce(&mut Group) + Send) {
    let addrs = group.addrs.join(",");
    check_write(&addrs);
    std::thread::scope(|scope| {
        let action = scope.spawn(|| act(group));
        while !action.is_finished() {
            check_write(&addrs);
        }
    });
    check_write(&addrs);
}

fn check_write(addrs: &str) {
    let begun = Instant::now();
    let output = std::process::Command::new(crate::rig::ROWEN)
        .args(["submit", "--parsable", "--name", "stream", "-g", "1", "--", "true"])
        .env("ROWEN_ADDR", addrs)
        .output()
        .unwrap();
    let code = output.status.code();
    assert!(matches!(code, Some(0 | 3)), "a write failed: {}", text(&output.stderr));
    assert!(begun.elapsed() < LONGEST_WRITE, "a write took {:?}", begun.elapsed());
}
