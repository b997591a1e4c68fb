//! Tests that a private cached file is deleted before a buyer gets the node.

use std::fs;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::json;

use super::fixture::{deploy, wait_ready};
use crate::cluster::buyer::Buyer;
use crate::cluster::group::Group;
use crate::rig::{shared, text, wait};

const PRIVATE: &str = "proprietary-weights";
const PUBLIC: &str = "open-weights";

#[test]
fn a_private_file_is_deleted_before_a_buyer_gets_a_serving_node() {
    lease_the_node(|_| {});
}

#[test]
fn a_private_file_is_deleted_before_a_buyer_gets_an_idle_node() {
    lease_the_node(|group| {
        group.ok(&["filler", "remove", "chat"]);
        wait("the filler to be removed", 10, || {
            (group.json(&["filler", "list"])["fillers"] == json!([])).then_some(())
        });
    });
}

/// Caches a private and a public file on a node, calls `prepare`, and leases the node.
fn lease_the_node(prepare: impl Fn(&Group)) {
    let (_slot, folder) = (shared(), tempfile::tempdir().unwrap());
    let mut group = Group::start(folder.path(), 1);
    let search =
        format!("grep -rhoE \"{PRIVATE}|{PUBLIC}\" {} | sort -u", group.node_dir("n1").display());
    // The provisioning hook gives the buyer access, so it records the files that the buyer could find.
    let (found, config) =
        (group.folder.join("found"), fs::read_to_string(group.config(1)).unwrap());
    let hook = format!("hand_over = 'cat > /dev/null; {search} >> {}'", found.display());
    fs::write(group.config(1), format!("{hook}\n{config}")).unwrap();
    group.end(1, Signal::SIGTERM);
    group.serve(1);
    group.wait_voters(&[1]);
    group.start_agents(1);

    let [private, public] = ["a.bin", "b.bin"].map(|name| group.folder.join(name));
    fs::write(&private, PRIVATE).unwrap();
    fs::write(&public, PUBLIC).unwrap();
    let cache = json!([{"from": private, "private": true}, {"from": public}]);
    deploy(&group, "chat", &json!({"cache": cache, "instances": {"min": 0, "max": 1}}));
    wait_ready(&group, "chat", 1);
    let cached = Command::new("sh").args(["-c", &search]).output().unwrap();
    assert_eq!(text(&cached.stdout), format!("{PUBLIC}\n{PRIVATE}"));

    prepare(&group);
    group.ok(&["price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "2"]);
    group.ok(&["buyer", "set", "acme", "--credit", "100"]);
    let buyer = Buyer::of(&group, "acme");
    buyer.buy(&["--gpus", "8", "--for", "1h"], &[]);
    buyer.wait_lease("provisioning", |lease| lease["state"] == "active");
    assert_eq!(fs::read_to_string(found).unwrap().trim(), PUBLIC);
}
