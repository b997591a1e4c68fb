//! Runs each emergency command from docs/guides/operations.md in the situation that it is intended for.
//! `join.rs` tests the commands for clusters with join tokens.

use std::fs;

use nix::sys::signal::Signal;
use serde_json::json;

use super::group::Group;
use crate::rig::{shared, text, wait};

const PAGE: &str =
    include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/operations.md"));

/// Runs the commands of a section, with what stands for the names on the page. The last command starts a replica if there is a
/// number for it.
fn follow(group: &mut Group, section: &str, names: &[(&str, &str)], serves: Option<usize>) {
    let rest = PAGE.split_once(&format!("### {section}\n")).expect("the page has this section").1;
    let section = rest.split("\n#").next().unwrap();
    let (_, block) = section.split_once("```sh\n").expect("it has commands");
    for line in block.split("\n```").next().unwrap().lines() {
        if line.starts_with("rowen serve ") {
            group.serve(serves.expect("this section starts a replica"));
            continue;
        }
        if line.starts_with("rowen cluster restore ") {
            group.end(serves.expect("this section starts a replica"), Signal::SIGTERM); // the page says so
        }
        let line =
            names.iter().fold(line.to_owned(), |line, (name, here)| line.replace(name, here));
        let words: Vec<&str> = line.split(' ').collect();
        assert_eq!(words[0], "rowen");
        let done = group.rowen(&words[1..]);
        assert!(done.status.success(), "{line}: {}", text(&done.stderr));
    }
}

#[test]
fn the_page_for_emergencies_helps() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start_secure(folder.path(), 3);
    group.start_agents(2);
    let job =
        group.submit(&["--name", "train", "-g", "8", "--set", "notice=30m", "--", "sleep", "600"]);
    let node = group.wait_state(&job, "running")["nodes"][0].as_str().unwrap().to_owned();

    group.end(2, Signal::SIGKILL);
    fs::remove_dir_all(group.folder.join("replica-2")).unwrap();
    let (config, peers) = (group.config(2), group.addrs.join(","));
    let names = [("serve.toml", &*config), ("c1.example.com:7077", &peers)];
    follow(&mut group, "Replace a replica without join tokens", &names, Some(2));
    group.wait_voters(&[1, 3, 4]);

    group.end(2, Signal::SIGKILL);
    follow(&mut group, "A disk is full", &[], Some(2));
    group.wait_voters(&[1, 3, 4]);

    group.end_agent(&node, Signal::SIGKILL);
    assert!(rowen_agent::power_off(&group.node_dir(&node)) > 0);
    wait("the node to be silent", 30, || {
        (group.json(&["node", "show", &node])["state"] == "silent").then_some(())
    });
    follow(&mut group, "A node is dead", &[("node-7", &node)], None);
    wait("the next attempt", 30, || {
        (group.wait_state(&job, "running")["attempt"] == 2).then_some(())
    });

    let (ca, tls) = (group.folder.join("tls-1"), group.folder.join(format!("agent-{node}")));
    let file = tls.join("tls.crt");
    let (ca, tls) = (format!("--ca {}", ca.display()), format!("--out {}", tls.display()));
    let before = fs::read(&file).unwrap();
    let names = [("--ca ca", &*ca), ("--out node-7", &tls), ("node-7", &node)];
    follow(&mut group, "Issue a certificate manually", &names, None);
    assert_ne!(fs::read(&file).unwrap(), before);

    follow(&mut group, "The clock is behind", &[], None);

    // Two of three replicas are lost for good, and the last one knows no leader.
    group.end(1, Signal::SIGKILL);
    group.end(2, Signal::SIGKILL);
    let (config, saved) = (group.write_config(3, "new"), group.folder.join("last.backup"));
    let names = [("serve.toml", &*config), ("last.backup", saved.to_str().unwrap())];
    follow(&mut group, "Most replicas are gone", &names, Some(3));
    wait("the new cluster", 30, || group.rowen(&["status"]).status.success().then_some(()));
    let status = group.json(&["status"]);
    assert_eq!(status["violations"], json!([]), "{status:#}");
    group.json(&["job", "show", &job]);
}
