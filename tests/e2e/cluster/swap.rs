//! Tests a gang of real processes that loses a node. The affected worker restarts on the spare node, the others restart
//! in place, and two attempts never run at the same time.

use serde_json::json;

use super::freeze::{lines, start_of};
use super::group::Group;
use super::proxy::Proxy;
use crate::rig::{ROWEN, has_event, shared, wait};

#[test]
fn a_lost_node_is_replaced_alone() {
    let _slot = shared();
    let folder = tempfile::tempdir().unwrap();
    let mut group = Group::start(folder.path(), 1);
    let proxies: Vec<Proxy> = (0..4).map(|_| Proxy::start(&group.addrs[0])).collect();
    group.start_agents_at(4, |node| proxies[node as usize - 1].addr.clone());
    let journal = group.folder.join("journal");

    let env = format!("env.ROWEN_DEMO_JOURNAL={}", journal.display());
    let gang = ["--name", "gang", "--workers", "2", "-g", "8", "--set", "nodes.spares=1"];
    let work = ["demo-worker", "--mib", "1", "--pause-ms", "100", "--until", "/never"];
    let rest = ["--set", "notice=0s", "--set", &env, "--", ROWEN];
    let id = group.submit(&[&gang[..], &rest, &work].concat());
    let before = group.wait_state(&id, "running");
    let spare = before["spare_nodes"][0].as_str().expect("it came with the places").to_owned();
    wait("the gang to start", 20, || start_of(&journal, &id, 1));
    // One node is free and one is the spare: no room for two more workers.
    let next = group.submit(&["--name", "next", "--workers", "2", "-g", "8", "--", "sleep", "600"]);

    let lost = before["nodes"][1].as_str().unwrap();
    proxies[lost[1..].parse::<usize>().unwrap() - 1].cut(true, true);
    let after = wait("the second attempt", 40, || {
        let job = group.poll().job(&id);
        (job["state"] == "running" && job["attempt"] == 2).then_some(job)
    });
    assert_eq!(after["nodes"], json!([before["nodes"][0], spare]), "{after:#}");
    assert_eq!(after["failures"], 0, "{after:#}");
    let kept = json!({"code": "keeps_places", "places": 1, "of": 2});
    assert!(has_event(&after, &kept), "{after:#}");
    wait("it to start", 20, || start_of(&journal, &id, 2));
    let clashes: Vec<_> =
        lines(&journal).into_iter().filter(|line| line["what"] == "clash").collect();
    assert!(clashes.is_empty(), "{clashes:#?}");
    assert_eq!(group.json(&["job", "show", &next])["state"], "queued");
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}
