//! Tests that `rowen tenant export` contains one tenant's data and nothing of another tenant.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::Value;

use super::buyer::Buyer;
use super::group::Group;
use crate::rig::{shared, text};

/// Returns the number of records in each included part, and the text of all files.
fn read(dir: &Path) -> (BTreeMap<String, usize>, String) {
    let mut all = fs::read_to_string(dir.join("manifest.json")).unwrap();
    let manifest: Value = serde_json::from_str(&all).unwrap();
    let mut counts = BTreeMap::new();
    for part in manifest["parts"].as_array().unwrap() {
        let Some(file) = part["file"].as_str() else { continue };
        let lines = fs::read_to_string(dir.join(file)).unwrap();
        assert_eq!(part["records"], lines.lines().count(), "{file}");
        counts.insert(part["name"].as_str().unwrap().to_owned(), lines.lines().count());
        all += &lines;
    }
    assert_eq!(fs::read_dir(dir).unwrap().count(), counts.len() + 1);
    (counts, all)
}

#[test]
fn an_export_has_all_data_of_one_tenant_and_none_of_another() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    group.start_agents(1);
    // One name is a prefix of the other.
    let [(acme, secret), (rival, _)] = ["acme", "acme-rival"].map(|tenant| {
        group.ok(&["buyer", "set", tenant, "--credit", "100"]);
        group.ok(&["buyer", "paid", tenant, "5", "--reason", tenant]);
        group.ok(&["queue", "set", tenant, "--tenant", tenant]);
        let buyer = Buyer::of(&group, tenant);
        group.ok(&["member", "invite", "ann", "--tenant", tenant]);
        let secret = buyer.json(&["key", "create", "old"])["secret"].as_str().unwrap().to_owned();
        buyer.json(&["key", "revoke", "old"]);
        buyer.json(&["key", "create", "new"]);
        buyer.json(&["submit", "--queue", tenant, "--hold", "--name", tenant, "--", "true"]);
        (buyer, secret)
    });
    let array =
        acme.rowen(&["submit", "--queue", "acme", "--array", "1-2", "--wait", "--", "true"]);
    assert!(array.status.success(), "{}", text(&array.stderr));
    // The server lists this job under acme, although it belongs to the rival.
    rival.json(&[
        "submit",
        "--queue",
        "acme-rival",
        "--hold",
        "--set",
        "tenant=acme",
        "--",
        "rival",
    ]);

    let dir = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    acme.json(&["tenant", "export", "--to", &dir("by-buyer")]);
    group.ok(&["tenant", "export", "acme", "--to", &dir("by-operator")]);
    let (by_buyer, by_operator) =
        (read(dir("by-buyer").as_ref()), read(dir("by-operator").as_ref()));
    for (counts, all) in [&by_buyer, &by_operator] {
        let parts = ["jobs", "keys", "account", "billing-records", "invoices", "members"];
        assert_eq!(parts.map(|part| counts[part]), [4, 2, 1, 1, 1, 1], "{all}");
        assert!(!all.contains("rival") && !all.contains(&secret), "{all}");
    }
    assert!(!by_buyer.0.contains_key("audit") && !by_operator.0.contains_key("secrets"));
    assert_eq!(["tokens", "queues"].map(|part| by_operator.0[part]), [2, 1]);
    assert!(by_operator.0["audit"] >= 5, "{}", by_operator.1);

    let denied = rival.rowen(&["tenant", "export", "acme", "--to", &dir("by-rival")]);
    assert_eq!(denied.status.code(), Some(4));
    assert!(!Path::new(&dir("by-rival")).exists());
    let error = group.refused(2, &["tenant", "export", "acme-rival", "--to", &dir("by-buyer")]);
    assert!(error.contains("not empty"), "{error}");
}
