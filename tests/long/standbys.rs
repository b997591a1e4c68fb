//! Tests the connections that agents keep to every replica, and the report of lost redundancy.

use std::{collections::BTreeSet, fs};

use nix::sys::signal::Signal;

use crate::{
    group::Group,
    rig::{shared, wait},
};

/// The sockets by which the agent of n1 is connected to a replica, as their inodes.
fn connections(group: &Group, replica: usize) -> BTreeSet<String> {
    let files = fs::read_dir(format!("/proc/{}/fd", group.agents["n1"].id())).unwrap();
    let own: Vec<_> = files.filter_map(|file| fs::read_link(file.ok()?.path()).ok()).collect();
    let port: u16 = group.addrs[replica - 1].rsplit_once(':').unwrap().1.parse().unwrap();
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let established =
        rows.filter(|row| row[2].ends_with(&format!(":{port:04X}")) && row[3] == "01");
    let sockets = established.map(|row| format!("socket:[{}]", row[9]));
    sockets.filter(|socket| own.iter().any(|link| link.as_os_str() == socket.as_str())).collect()
}

fn wait_standbys(group: &Group) -> [BTreeSet<String>; 3] {
    wait("one connection to each replica", 30, || {
        Some([1, 2, 3].map(|replica| connections(group, replica)))
            .filter(|all| all.iter().all(|one| one.len() == 1))
    })
}

fn kinds(group: &Group) -> Vec<String> {
    let problems =
        serde_json::from_slice::<serde_json::Value>(&group.rowen(&["status", "-o", "json"]).stdout)
            .unwrap()["problem_details"]
            .as_array()
            .cloned()
            .unwrap_or_default();
    problems.iter().map(|one| one["kind"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn a_leader_change_needs_no_new_connection() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 3);
    group.start_agents(1);
    let before = wait_standbys(&group);
    group.ok(&["cluster", "transfer-leader"]);
    group.ok(&["submit", "--wait", "--", "true"]);
    assert_eq!(wait_standbys(&group), before);

    let killed = group.leader();
    group.end(killed, Signal::SIGKILL);
    group.ok(&["submit", "--wait", "--", "true"]);
    for survivor in (1..=3).filter(|replica| *replica != killed) {
        assert_eq!(connections(&group, survivor), before[survivor - 1]);
    }
    group.serve(killed);
    wait_standbys(&group);
}

#[test]
fn a_revoked_or_renewed_certificate_loses_its_idle_connections() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start_secure(folder.path(), 3);
    group.start_agents(1);
    let wait_closed = |old: [BTreeSet<String>; 3]| {
        let is_closed =
            |replica: usize| connections(&group, replica).is_disjoint(&old[replica - 1]);
        wait("the old connections to close", 30, || (1..=3).all(is_closed).then_some(()));
    };
    let first = wait_standbys(&group);
    // Certificates are compared by their times, which are whole seconds.
    std::thread::sleep(std::time::Duration::from_secs(1));
    group.issue("agent", "n1", "agent-n1");
    wait_closed(first);
    let renewed = wait_standbys(&group);
    group.ok(&["submit", "--wait", "--", "true"]);
    group.ok(&["cert", "revoke", "agent/n1", "--yes"]);
    wait_closed(renewed);
}

#[test]
fn a_cluster_reports_its_lost_redundancy_until_it_has_three_replicas_again() {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 3);
    let is_reported = |group: &Group| kinds(group).contains(&"redundancy_lost".to_owned());
    assert!(!is_reported(&group));
    let removed = group.leader() % 3 + 1;
    group.end(removed, Signal::SIGKILL);
    group.ok(&["cluster", "remove", &removed.to_string(), "--yes"]);
    wait("the problem", 20, || is_reported(&group).then_some(()));
    group.join(&group.write_config(removed, "joined"));
    group.serve(removed);
    wait("the problem to end", 20, || (!is_reported(&group)).then_some(()));
}
