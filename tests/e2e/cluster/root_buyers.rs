//! Nodes on which a buyer would be root are not sold on a cluster with TLS, and are sold with a warning on others.

use std::{fs, process::Output};

use nix::{sys::signal::Signal, unistd::Uid};

use super::group::Group;
use crate::rig::{shared, text, wait};

const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
const CONFLICT: i32 = 5;
const LAUNCH_FAILED: i32 = 125;

/// Starts one node whose tasks run as root, and opens the market.
fn open_market(group: &mut Group) {
    if !Uid::effective().is_root() {
        group.agent_flags = vec!["--task-user", "root"];
    }
    group.start_agents(1);
    assert_eq!(warnings(group), 0, "nothing is for sale yet");
    group.ok(&["price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "1"]);
    group.ok(&["buyer", "set", "acme", "--credit", "1000"]);
    wait("a warning about the node", 20, || (warnings(group) == 1).then_some(()));
}

fn warnings(group: &Group) -> usize {
    let status = group.json(&["status"]);
    let all = status["upkeep"].as_array().unwrap().iter();
    all.filter(|one| one.as_str().unwrap().contains("--task-user")).count()
}

/// A restarted agent attaches before its new settings are committed.
fn wait_no_warning(group: &Group) {
    wait("the warning to end", 20, || (warnings(group) == 0).then_some(()));
}

fn buy(group: &Group) -> Output {
    let key = group.folder.join("key.pub");
    fs::write(&key, KEY).unwrap();
    let quoted = group.json(&["quote", "--shape", "1xnode", "--for", "1h"]);
    let quote = quoted["quote"]["body"]["quote"].as_str().unwrap();
    group.rowen(&["lease", "buy", quote, "--tenant", "acme", "--ssh-key", key.to_str().unwrap()])
}

fn restart_agent(group: &mut Group, flags: &[&'static str]) {
    let attachments = |group: &Group| {
        let log = fs::read_to_string(group.folder.join("replica-1.log")).unwrap();
        log.matches("agent attached").count()
    };
    let before = attachments(group);
    group.end_agent("n1", Signal::SIGTERM);
    group.agent_flags = flags.to_vec();
    group.start_agent("n1");
    wait("the new agent", 20, || (attachments(group) > before).then_some(()));
}

#[test]
fn with_tls_root_is_sold_only_if_the_operator_allows_it() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    open_market(&mut group);
    assert_eq!(buy(&group).status.code(), Some(CONFLICT));
    assert_eq!(group.json(&["lease", "list", "--all"])["leases"], serde_json::json!([]));
    group.ok(&["queue", "set", "hourly"]);
    group.ok(&["market", "set", "--queue", "hourly"]);
    group.refused(CONFLICT, &["submit", "--set", "tenant=acme", "--queue", "hourly", "--", "true"]);

    restart_agent(&mut group, &["--task-user", "root", "--allow-root-buyers"]);
    wait_no_warning(&group);
    let bought = buy(&group);
    assert_eq!((bought.status.code(), &*text(&bought.stderr)), (Some(0), ""));
}

#[test]
fn the_agent_refuses_root_even_after_the_sale() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 1);
    open_market(&mut group);
    group.ok(&["queue", "set", "hourly"]);
    group.ok(&["market", "set", "--queue", "hourly"]);
    restart_agent(&mut group, &["--task-user", "nobody"]);
    wait_no_warning(&group);
    let job = |group: &Group, queue| {
        group.submit(&["--hold", "--set", "tenant=acme", "--queue", queue, "--", "true"])
    };
    let is_refused = |group: &Group, job: &str| {
        group.ok(&["job", "release", job]);
        assert_eq!(group.wait_state(job, "failed")["exit_code"], LAUNCH_FAILED);
    };
    let hourly = job(&group, "hourly");
    restart_agent(&mut group, &["--task-user", "root"]);
    is_refused(&group, &hourly);

    restart_agent(&mut group, &["--task-user", "nobody"]);
    wait_no_warning(&group);
    assert!(buy(&group).status.success());
    let leased = job(&group, "@leased");
    restart_agent(&mut group, &["--task-user", "root"]);
    is_refused(&group, &leased);
    wait("the warning to return", 20, || (warnings(&group) == 1).then_some(()));
    group.refused(CONFLICT, &["lease", "extend", "1", "--for", "1h"]);
}

#[test]
fn without_tls_the_sale_comes_with_a_warning() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    open_market(&mut group);
    let bought = buy(&group);
    assert!(bought.status.success());
    assert!(text(&bought.stderr).contains("--task-user"));
}

#[test]
fn every_replica_reports_the_warning() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 2);
    open_market(&mut group);
    for number in [1, 2] {
        let status = text(&group.at(number, &["status", "-o", "json"]).stdout);
        let status: serde_json::Value = status.parse().unwrap();
        for list in ["upkeep", "problems"] {
            let warnings = status[list].to_string().matches("--task-user").count();
            assert_eq!(warnings, 1, "replica {number}: {status}");
        }
    }
}
