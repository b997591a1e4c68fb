//! Tests leases with real processes: a buyer's token, OpenSSH, the operator's hooks and a control plane outage.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;

use super::buyer::{Buyer, NAME, key, reachable, ssh};
use super::group::{Group, NODE_LEASE_MS};
use crate::rig::{shared, text, wait};

/// It keeps its input, prints the file `said` if there is one, and fails twice or while that file is there.
const HAND_BACK: &str = "cat >> handed-back; ! cat said && test $(wc -l < handed-back) -ge 3";

/// One replica with both commands, two nodes, prices, and the buyer `acme`.
fn selling(folder: &Path) -> Group {
    let mut group = Group::start(folder, 1);
    let (dir, config) = (group.folder.display(), fs::read_to_string(group.config(1)).unwrap());
    let commands = format!(
        "hand_over = 'cd {dir}; cat >> handed-over'\nhand_back = 'cd {dir}; {HAND_BACK}'\npublic_offers = true\n"
    );
    fs::write(group.config(1), commands + &config).unwrap();
    group.end(1, Signal::SIGTERM);
    group.serve(1);
    group.wait_voters(&[1]);
    group.start_agents(2);
    group.ok(&[
        "price",
        "set",
        "h100",
        "--kind",
        "spot",
        "--per-gpu-hour",
        "1.39",
        "--notice",
        "2s",
    ]);
    group.ok(&["price", "set", "H100", "--kind", "reserved", "--per-gpu-hour", "3.67"]);
    group.ok(&["buyer", "set", "acme", "--credit", "1000"]);
    group
}

pub(super) fn lines(path: &Path) -> Vec<Value> {
    fs::read_to_string(path)
        .unwrap_or_default()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn a_spot_lease_is_used_taken_back_and_billed() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = selling(folder.path());
    let (buyer, stranger) = (Buyer::of(&group, "acme"), Buyer::of(&group, "bolt"));
    let mut http = TcpStream::connect(&group.addrs[0]).unwrap();
    http.write_all(b"GET /offers HTTP/1.0\r\n\r\n").unwrap();
    let mut offers = String::new();
    http.read_to_string(&mut offers).unwrap();
    assert!(
        offers.contains(
            r#""kind":"spot","notice_ms":2000,"shape":{"count":1,"level":"block","nodes":2}"#
        ),
        "{offers}"
    );

    let key = key(&group.folder);
    let (public, tag) = (key.as_ref().map(|key| format!("{key}.pub")), format!("team={NAME}"));
    let keys: Vec<&str> = public.iter().flat_map(|public| ["--ssh-key", public]).collect();
    buyer.buy(
        &["--shape", "2xnode", "--for", "1h", "--kind", "spot"],
        &[&["--name", NAME, "--tag", &tag], &keys[..]].concat(),
    );
    buyer.wait_lease("the hand-over", |lease| lease["state"] == "active");
    let given = &lines(&group.folder.join("handed-over"))[0];
    assert_eq!(
        (&given["name"], &given["nodes"][1]["ports"][7]["leaf"]),
        (&NAME.into(), &"leaf8".into())
    );
    assert_eq!(group.json(&["inventory"])["surplus"][0]["sale"]["sold"], 16);
    for args in
        [&["lease", "show", "1"][..], &["lease", "end", "1"], &["invoice", "--tenant", "acme"]]
    {
        assert!(!stranger.rowen(args).status.success(), "{args:?}");
    }
    assert!(buyer.rowen(&["submit", "--wait", "--gpus", "8", "--", "true"]).status.success());
    assert_eq!(buyer.json(&["job", "show", "1"])["spec"]["queue"], "@leased");
    assert_eq!(buyer.rowen(&["submit", "--queue", "other", "--", "true"]).status.code(), Some(4));
    let session = key.as_ref().map(|key| {
        let script = "echo $ROWEN_GPUS; until [ -s $ROWEN_NOTICE_FILE ]; do sleep 0.1; done; echo told; sleep 600";
        let mut session = ssh(&reachable(&buyer), key, script).stdout(Stdio::piped()).spawn().unwrap();
        let mut gpus = [0; 16];
        session.stdout.as_mut().unwrap().read_exact(&mut gpus).unwrap();
        assert_eq!(&gpus, b"0,1,2,3,4,5,6,7\n");
        session
    });

    let count = format!("test $(wc -l < {}/handed-back) -ge 3", group.folder.display());
    let job = group.submit(&["--gpus", "8", "--", "sh", "-c", &count]);
    group.wait_state(&job, "completed");
    if let Some(session) = session {
        assert_eq!(text(&session.wait_with_output().unwrap().stdout), "told");
    }
    let lease = buyer.json(&["lease", "show", "1"]);
    assert_eq!(
        (&lease["state"], &lease["taken_back"], &lease["failures"]),
        (&"ended".into(), &true.into(), &2.into())
    );

    let invoice = buyer.json(&["invoice"]);
    let used_ms = lease["end_unix_ms"].as_u64().unwrap() - lease["start_unix_ms"].as_u64().unwrap();
    assert_eq!(invoice["total_micros"], 16 * used_ms * 1_390_000 / 3_600_000);
    let focus = text(&buyer.rowen(&["invoice", "--focus", "1.4"]).stdout);
    let row = csv::Reader::from_reader(focus.as_bytes()).records().next().unwrap().unwrap();
    assert!(
        row.iter().any(|cell| cell == format!("'{NAME}"))
            && !row.iter().any(|cell| cell.starts_with('=')),
        "{row:?}"
    );
    let events = text(&buyer.rowen(&["usage", "export"]).stdout);
    let bought: Value = serde_json::from_str(events.lines().next().unwrap()).unwrap();
    assert_eq!(bought["data"]["tags"]["team"], NAME);
    assert!(!group.folder.join("pwned").exists());
    assert_eq!(group.json(&["status"])["violations"], Value::Array(Vec::new()));
}

#[test]
fn a_node_that_is_done_does_not_wait_for_the_hand_back_of_others() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = selling(folder.path());
    let buyer = Buyer::of(&group, "acme");
    buyer.buy(&["--shape", "2xnode", "--for", "1h", "--kind", "spot"], &[]);
    let lease = buyer.wait_lease("the hand-over", |lease| lease["state"] == "active");
    let [clean, dirty] = [0, 1].map(|at| lease["nodes"][at]["name"].as_str().unwrap());
    fs::write(group.folder.join("said"), format!("done {clean}\ndone {dirty} not\n")).unwrap();
    buyer.json(&["lease", "end", "1"]);

    let on = |node| group.submit(&["--nodes", node, "--gpus", "8", "--", "true"]);
    let (first, second) = (on(clean), on(dirty));
    group.wait_state(&first, "completed");
    let again =
        wait("the second try", 20, || lines(&group.folder.join("handed-back")).into_iter().nth(1));
    let names: Vec<&Value> =
        again["nodes"].as_array().unwrap().iter().map(|node| &node["name"]).collect();
    assert_eq!(names, [dirty]);
    assert_eq!(group.json(&["job", "show", &second])["state"], "holding");
    fs::remove_file(group.folder.join("said")).unwrap();
    group.wait_state(&second, "completed");
}

#[test]
fn a_buyer_gets_no_gpus_of_a_waiting_gang_and_none_for_nothing() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let group = selling(folder.path());
    let (buyer, stranger) = (Buyer::of(&group, "acme"), Buyer::of(&group, "bolt"));
    let refused = |who: &Buyer, args: &[&str], why: &str| {
        let output = who.rowen(args);
        let said = text(&output.stderr);
        assert!(!output.status.success() && said.contains(why), "{args:?}: {said}");
    };
    refused(&stranger, &["submit", "--", "true"], "is not a buyer");
    buyer.json(&["submit", "--name", "own", "--", "true"]);
    refused(&buyer, &["job", "set", "own", "--queue", "default"], "does not belong to your tenant");

    buyer.buy(&["--shape", "1xnode", "--for", "1h", "--start", "+2h"], &[]);
    group.submit(&["--nodes", "n2", "--time-limit", "3h", "--", "sleep", "600"]);
    let gang = group.submit(&["--workers", "2", "--gpus", "8", "--", "true"]);
    let extend = ["lease", "extend", "1", "--for", "1h"];
    refused(&buyer, &extend, "not available for that period");
    group.ok(&["cancel", &gang]);
    buyer.json(&extend);
}

/// `ROWEN_AWAY_S` says for how long. Otherwise it is three node leases.
#[test]
fn nothing_of_a_reserved_lease_ends_while_the_control_plane_is_away() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = selling(folder.path());
    group.ok(&["market", "set", "--hand-over", "1s"]);
    group.ok(&["cluster", "set-timing", "--witnesses", "off"]); // a reserved lease must not depend on them
    let (buyer, key) = (Buyer::of(&group, "acme"), key(&group.folder));
    let public = key.as_ref().map(|key| format!("{key}.pub"));
    let keys: Vec<&str> = public.iter().flat_map(|public| ["--ssh-key", public]).collect();
    buyer.buy(&["--shape", "1xnode", "--for", "1h", "--start", "+10s"], &keys);
    buyer.rowen(&["submit", "--name", "own", "--set", "notice=1s", "--", "sleep", "600"]);
    let other = group.submit(&["--set", "notice=1s", "--", "sleep", "600"]);
    group.wait_state("own", "running");
    group.wait_state(&other, "running");
    let node = key.as_ref().map(|key| (reachable(&buyer), key));

    group.end(1, Signal::SIGKILL);
    let away_ms = std::env::var("ROWEN_AWAY_S")
        .map_or(3 * NODE_LEASE_MS, |seconds| seconds.parse::<u64>().unwrap() * 1_000);
    std::thread::sleep(Duration::from_millis(away_ms));
    if let Some((node, key)) = &node {
        assert_eq!(text(&ssh(node, key, "echo $ROWEN_LEASE").output().unwrap().stdout), "1");
    }
    group.serve(1);
    group.wait_voters(&[1]);
    wait("the other job's second attempt", 20, || {
        (group.poll().job(&other)["attempt"] == 2).then_some(())
    });
    let (own, lease) = (group.json(&["job", "show", "own"]), buyer.json(&["lease", "show", "1"]));
    assert_eq!((&own["state"], &own["attempt"]), (&"running".into(), &1.into()));
    assert_eq!((&lease["state"], &lease["missing_gpus"]), (&"active".into(), &0.into()));
    assert!(node.is_none_or(|(node, _)| node == lease["nodes"][0]), "{lease}");
}
