//! Tests forgetting a node that an operator has powered off, and then replaying those events from only the replica's
//! data directory.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::group::Group;
use crate::rig::{processes_of, shared, wait};

#[test]
fn a_node_that_was_switched_off_is_forgotten_and_replay_tells_of_it() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(2);
    // With such a notice the margin of a node that falls silent is half an hour.
    let args = ["--name", "train", "-g", "8", "--set", "notice=30m", "--", "sleep", "600"];
    let job = group.submit(&args);
    let node = group.wait_state(&job, "running")["nodes"][0].as_str().unwrap().to_owned();

    pull_the_plug(&mut group, &node);
    let forget = ["node", "forget", &node];
    assert!(group.refused(2, &forget).contains("--i-checked is missing"));
    let checked = [&forget[..], &["--i-checked"]].concat();
    wait("the node to be silent", 20, || group.rowen(&checked).status.success().then_some(()));
    wait("the next attempt", 20, || {
        (group.wait_state(&job, "running")["attempt"] == 2).then_some(())
    });
    let after = group.json(&["job", "show", &job]);
    assert_ne!(after["nodes"][0], node.as_str());

    let live = group.json(&["status"]);
    group.end(1, Signal::SIGTERM);
    let replayed = replay(&group, &["--until", &live["applied_index"].to_string(), "--job", &job]);
    assert_eq!(replayed["state_hash"], live["state_hash"], "{replayed:#}");
    assert_eq!(replayed["violations"], json!([]));
    assert_eq!(replayed["story"], after["events"]);
    assert_eq!(replayed["story_lacks"], Value::Null);
    assert!(after["events"].as_array().unwrap().len() >= 6, "{after:#}");
    // A replica that was stopped in order knows that all it had was committed.
    let whole = replay(&group, &[]);
    assert_eq!(whole["committed_index"], whole["last_index"], "{whole:#}");
}

/// Ends every process of the node at once.
fn pull_the_plug(group: &mut Group, node: &str) {
    group.end_agent(node, Signal::SIGKILL);
    let folder = group.node_dir(node);
    wait("the node's processes to be gone", 20, || {
        let processes = processes_of(&folder);
        for process in &processes {
            let pid = process.split_once(' ').unwrap().0.parse().unwrap();
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL); // it may have ended by itself
        }
        processes.is_empty().then_some(())
    });
}

fn replay(group: &Group, args: &[&str]) -> Value {
    let data = group.folder.join("replica-1");
    group.json(&[&["replay", "--data", data.to_str().unwrap()], args].concat())
}
