//! Tests checks that fail everywhere, nodes that lose their directory, and certificates that expire, with real processes.

use std::fs;

use serde_json::{Value, json};

use crate::{
    rig::{shared, wait},
    site::{Site, agent},
};

fn json(site: &Site, line: &str) -> Value {
    serde_json::from_str(&site.run(0, &format!("{line} -o json"))).unwrap()
}

fn wait_status(site: &Site, expect: &str) -> String {
    wait(expect, 30, || {
        let output = site.command("status").output().unwrap();
        Some(String::from_utf8(output.stdout).unwrap()).filter(|status| status.contains(expect))
    })
}

#[test]
fn a_common_failure_stops_no_job_and_a_single_failure_does() {
    let _slot = shared();
    let mut site = Site::bootstrap();
    let token = site.run(0, "join-token create");
    // With this interval, a node repeats the check only if its agent restarts, or if a survey asks for it.
    let dir = site.path("").display().to_string();
    let command = format!("echo >> {dir}runs; test ! -e {dir}bad-all -a ! -e {dir}bad-$ROWEN_NODE");
    let check = json!({"name": "fs", "command": command, "when": "periodic", "interval": "1h", "format": "exit-code"});
    fs::write(site.path("health.json"), json!({"checks": [check]}).to_string()).unwrap();
    site.run(0, "health set health.json");
    for name in ["n1", "n2", "n3"] {
        site.start(name, &token, &agent(name, name));
    }
    wait("the first runs", 30, || fs::read(site.path("runs")).ok().filter(|runs| runs.len() >= 3));
    site.run(0, "submit --name train --workers 3 --gpus 2 -- sleep 120");
    site.wait_for(1, "job list", "jobs", |job| job["state"] == "running");

    fs::write(site.path("bad-all"), "").unwrap();
    site.stop("n1");
    site.start("n1", &token, &agent("n1", "n1"));
    wait_status(&site, "rowen health reset");
    site.wait_for(1, "health status", "checks", |check| check["critical_nodes"] == 3);
    let job = json(&site, "job show train");
    assert_eq!((&job["state"], &job["attempt"]), (&json!("running"), &json!(1)));

    fs::rename(site.path("bad-all"), site.path("bad-n1")).unwrap();
    site.run(0, "health reset");
    site.wait_for(1, "node list", "nodes", |node| node["duty"] == "drained");
    site.run(0, "job cancel train");
}

#[test]
fn a_node_that_lost_its_directory_rejoins_only_after_it_is_down() {
    let _slot = shared();
    let mut site = Site::bootstrap();
    let token = site.run(0, "join-token create image --rejoin");
    site.start("old", &token, &agent("n1", "old"));
    site.wait_for(1, "node list", "nodes", |node| node["state"] == "up");
    let began = std::time::Instant::now();
    site.start("new", &token, &agent("n1", "new"));
    wait("the refusal", 30, || {
        let log = fs::read_to_string(site.path("new.log")).unwrap();
        log.contains("the previous machine may still be running").then_some(())
    });
    assert!(!site.path("new/tls/tls.crt").exists());

    site.stop("old");
    wait("the new certificate", 60, || site.path("new/tls/tls.crt").exists().then_some(()));
    site.run(0, "submit --wait --gpus 2 -- true");
    assert!(site.run(4, "cert renew old/tls").contains("revoked"));

    // The agent logs each refusal when it arrives, and then pauses for 1, 2, 4 and from then on 8 seconds.
    let audit = site.run(0, "audit export");
    let times = |line: &str| match line.split_once("denied (") {
        Some((_, rest)) => rest.split(' ').next().unwrap().parse().unwrap(),
        None => 1,
    };
    let refusals: u64 = audit.lines().filter(|line| line.contains("rejoin as n1")).map(times).sum();
    assert!((1..=4 + began.elapsed().as_secs() / 8).contains(&refusals), "{audit}");
}

#[test]
fn the_status_names_expired_certificates() {
    let _slot = shared();
    let mut site = Site::bootstrap();
    let replicas = site.run(0, "join-token create --role replica");
    site.start("c2", &replicas, &site.serve(2));
    site.start("c3", &replicas, &site.serve(3));
    site.wait_for(3, "cluster status", "replicas", |one| one["role"] != "learner");
    site.start("n1", &site.run(0, "join-token create"), &agent("n1", "n1"));
    site.wait_for(1, "node list", "nodes", |node| node["state"] == "up");

    site.age("c1/tls/operator", 2);
    assert_eq!(wait_status(&site, "certificate of operator/").matches("operator/").count(), 1);

    // Both processes load the new files at once, but look for a due renewal only every hour.
    site.age("n1/tls", 0);
    site.age("c3/tls", 0);
    let log = || std::fs::read_to_string(site.path("c3.log")).unwrap();
    crate::rig::wait("the new certificate", 30, || {
        log().contains("loaded new certificates").then_some(())
    });
    // A real expiry closes the replica's connections, whereas these were opened with a certificate that is still valid.
    for (name, number) in [("c1", 1), ("c2", 2)] {
        site.stop(name);
        site.start(name, "", &site.serve(number));
    }
    wait_status(&site, &format!("at {} has expired", site.addrs[2]));
    let status = wait_status(&site, "the agent's certificate has expired: n1");
    assert!(!status.contains("down or unreachable") && !status.contains("start it"), "{status}");
}
