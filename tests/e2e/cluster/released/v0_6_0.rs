//! Opens the files of release 0.6.0: a data directory, a snapshot, a backup and an agent's directory.

use std::fs;

use rowen_state::Cluster;
use serde_json::{Value, json};

use super::{
    check_audit_and_invariants, check_records, extract, open, open_in, open_snapshot, read_json,
    restore, same,
};
use crate::cluster::hosting::fixture::{connect, deploy, wait_ready};
use crate::cluster::{curl::Curl, group::Group, users::Asker};
use crate::rig::{shared, wait};

const VERSION: &str = "0.6.0";

#[test]
fn a_data_directory_opens() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (mut group, seen) = open(VERSION, dir.path());
    continues(&mut group, &seen);
}

#[test]
fn a_snapshot_opens() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (mut group, seen) = open_snapshot(VERSION, dir.path());
    continues(&mut group, &seen);
}

#[test]
fn a_backup_is_restored() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (mut group, seen) = restore(VERSION, dir.path());
    group.ok(&["key", "confirm", "--all"]);
    continues(&mut group, &seen);
}

/// No replica is started, because a job keeps its GPUs for only five minutes.
#[test]
fn an_interrupted_job_keeps_its_gpus() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let kept = read_json(VERSION, "seen.json")["jobs"][3]["id"].as_u64().unwrap();
    let check = |state: Cluster| {
        let keeping = state.jobs().values().filter(|job| job.keeps_gpus());
        assert_eq!(keeping.map(|job| job.id.0).collect::<Vec<_>>(), [kept]);
    };
    let data = dir.path().join("data");
    for name in ["data.tar.xz", "snapshot.tar.xz"] {
        extract(VERSION, name, dir.path());
        check(rowen_server::replay(&data, None, None).unwrap().cluster);
        fs::remove_dir_all(&data).unwrap();
    }
    let backup = fs::read(dir.path().join("backup")).unwrap();
    check(rowen_server::backup::read(&backup).unwrap().cluster);
}

#[test]
fn an_agent_directory_opens() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let (mut group, seen) = open_in(VERSION, Group::start_secure(dir.path(), 1));
    let [first, second, running] = [0, 1, 2].map(|at| seen["jobs"][at]["id"].to_string());
    start_agent(&mut group);

    // The power failure has ended the first attempt. The logs of the earlier boot remain.
    wait("the second attempt", 30, || {
        let job = group.poll().job(&running);
        (job["attempt"] == 2 && job["state"] == "running").then_some(())
    });
    assert_eq!(group.ok(&["logs", &running, "--attempt", "1"]), "attempt 1");
    assert_eq!(group.ok(&["logs", &first]), "the weights");

    // The file's origin is gone, so it can only come from the cache, which keeps it for its user.
    let file = group.folder.join("cached.json");
    fs::write(&file, seen["cached"].to_string()).unwrap();
    let alice = Asker::new(&group, "alice-2", &["--role", "submitter", "--user", "alice"]);
    let (code, said) = alice.asks(&[
        "submit",
        "--parsable",
        file.to_str().unwrap(),
        "--name",
        "again",
        "--nodes",
        "n1",
    ]);
    assert!([0, 3].contains(&code), "{said}");
    let again = said.lines().next().unwrap();
    group.wait_state(again, "completed");
    assert_eq!(group.ok(&["logs", again]), "the weights");

    group.ok(&["queue", "set", "students", "--for-user", "alice:budget=2"]);
    group.wait_state(&second, "completed");
    check_audit_and_invariants(&group);
}

/// Starts the agent of n1 on the fixture's directory, which keeps its ID as if it had never moved.
fn start_agent(group: &mut Group) {
    let dir = group.node_dir("n1");
    fs::create_dir_all(dir.parent().unwrap()).unwrap();
    fs::rename(group.folder.join("agent"), &dir).unwrap();
    fs::write(dir.join("path"), dir.to_str().unwrap()).unwrap();
    let id = fs::read(dir.join("folder")).unwrap();
    group.start_agent("n1");
    wait("the new agent of n1", 20, || {
        (group.poll().node("n1")["agent_version"] != VERSION).then_some(())
    });
    assert_eq!(fs::read(dir.join("folder")).unwrap(), id);
}

/// The limits, the usage of the budgets, the alias and the status of each buyer are unchanged, and still apply.
fn continues(group: &mut Group, seen: &Value) {
    let month = seen["invoice"]["id"].as_str().unwrap().strip_prefix("late-").unwrap();
    for (part, args) in [
        ("students", &["queue", "show", "students"][..]),
        ("lab", &["queue", "show", "lab"]),
        ("limits", &["queue", "limits", "students", "--all-users"]),
        ("models", &["model", "list"]),
        ("buyers", &["buyer", "list"]),
        ("invoice", &["invoice", "--tenant", "late", "--month", month]),
    ] {
        same(part, &seen[part], &group.json(args));
    }
    same("timing", &seen["timing"], &group.status()["timing"]);
    check_records(group, seen);
    let large = ["submit", "--queue", "students", "-g", "8", "-t", "1h", "--", "true"];
    assert_eq!(group.refusal_code(&large), "field");
    check_alias_and_buyers(group, seen);
    check_audit_and_invariants(group);
}

fn check_alias_and_buyers(group: &mut Group, seen: &Value) {
    for node in ["n2", "n3"] {
        group.ok(&["node", "cordon", node]); // It has no agent, but is not yet known to be down.
    }
    start_agent(group);
    deploy(group, "tiny", &json!({}));
    let gateway = Curl::new(group.start_gateway("g1", &[]));
    let secret = |buyer: &str| seen["secrets"][buyer].as_str().unwrap();
    let request = json!({"model": "latest", "prompt": "Hello", "max_tokens": 2});
    let ask = |buyer: &str| {
        let client = gateway.header(&format!("Authorization: Bearer {}", secret(buyer)));
        client.post("/v1/completions", &request)
    };
    connect(&gateway, secret("acme"));
    wait_ready(group, "tiny", 1);
    assert_eq!(ask("acme").status, 200);
    assert_eq!(ask("late").error(), "403 account_suspended");
    assert_eq!(ask("gone").status, 401);
    group.ok(&["buyer", "resume", "late"]);
    wait("an answer for the resumed buyer", 10, || (ask("late").status == 200).then_some(()));
}
