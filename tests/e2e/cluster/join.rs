//! Tests a cluster whose replicas and nodes join with tokens, and the commands that edit its fabric.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rowen_tls::{Certificate, KeyDir};

use super::site::{Site, agent};
use crate::rig::{shared, wait};

#[test]
fn only_an_unused_gateway_token_admits_a_gateway() {
    let _slot = shared();
    let mut site = Site::bootstrap();
    let addr = crate::rig::free_addr();
    let gateway = |name: &str| format!("gateway --listen {addr} --data-dir {name} --name {name}");
    let token = site.run(0, "join-token create --role gateway");
    site.start("g1", &token, &gateway("g1"));
    let own = wait("the certificate", 30, || Certificate::of_folder(&site.path("g1/tls")).ok());
    assert_eq!(own.identity.role, rowen_tls::Role::Gateway);
    wait("the gateway to listen", 30, || std::net::TcpStream::connect(&addr).ok());
    let curl = super::curl::Curl::new(format!("http://{addr}"));
    wait("the gateway's catalog", 30, || (curl.get("/healthz").status == 200).then_some(()));
    site.run(0, "cert renew g1/tls");

    let others = ["node", "login", "guest"]
        .map(|role| site.run(0, &format!("join-token create --role {role}")));
    for token in others.iter().chain([&token]) {
        assert!(!site.prepare("g2", token, &gateway("g2")).status().unwrap().success());
        assert!(Certificate::of_folder(&site.path("g2/tls")).is_err());
    }
}

#[test]
fn machines_join_and_renew_through_a_leader_change() {
    let _slot = shared();
    let mut site = Site::bootstrap();
    // These nodes join at once, and before the other replicas exist.
    let nodes = site.run(0, "join-token create nodes");
    for name in ["n1", "n2", "n3"] {
        site.start(name, &nodes, &agent(name, name));
    }
    site.wait_for(3, "node list", "nodes", |node| node["state"] == "up");
    let replicas = site.run(0, "join-token create --role replica");
    site.start("c2", &replicas, &site.serve(2));
    site.start("c3", &replicas, &site.serve(3));
    site.wait_for(3, "cluster status", "replicas", |one| one["role"] != "learner");
    let read = |file: &str| fs::read(site.path(file)).unwrap();
    assert_eq!(read("c1/secret.key"), read("c3/secret.key"));
    wait("the new addresses", 30, || {
        (KeyDir(&site.path("n1/tls")).replicas().len() == 3).then_some(())
    });

    site.run(0, "join-token revoke nodes");
    for name in ["c1", "c2", "n1"] {
        site.stop(name);
    }
    kill(Pid::from_raw(site.running["c3"].id() as i32), Signal::SIGHUP).unwrap();
    let old = ["n1/tls", "c2/tls"].map(|dir| (dir, site.age(dir, 1)));
    site.start("c2", &replicas, &site.serve(2));
    site.wait_for(1, "cluster status", "replicas", |one| one["role"] == "leader");
    site.start("n1", &nodes, &agent("n1", "n1"));
    for (dir, old) in old {
        let renewed = || {
            Certificate::of_folder(&site.path(dir)).ok().filter(|new| new.expires_s > old.expires_s)
        };
        assert_eq!(wait("the renewal", 30, renewed).issued_s, old.issued_s);
    }
    site.start("n4", &site.run(0, "join-token create"), &agent("n4", "n4"));
    site.wait_for(4, "node list", "nodes", |node| node["state"] == "up");
    site.run(0, "submit --wait --workers 4 --gpus 2 -- true");
    site.run(0, "cert revoke agent/n1");
    assert!(site.run(4, "cert renew n1/tls").contains("revoked"));

    // The emergencies in docs/guides/emergencies.md. First, the replica that is down has lost its data.
    fs::remove_dir_all(site.path("c1/data")).unwrap();
    site.run(0, "cluster remove 1");
    fs::write(site.path("token"), site.run(0, "join-token create --role replica")).unwrap();
    site.start("c1", "", &(site.serve(1) + " --join-token-file token"));
    site.wait_for(3, "cluster status", "replicas", |one| {
        one["id"] != 1 && one["role"] != "learner"
    });

    // Then the certificates of a node and a replica expire while their machines are off.
    fs::write(site.path("token"), site.run(0, "join-token create")).unwrap();
    let node = agent("n2", "n2") + " --join-token-file token";
    for (name, line) in [("n2", node), ("c1", site.serve(1))] {
        site.stop(name);
        let dir = format!("{name}/tls");
        let expired = site.age(&dir, 0);
        site.start(name, "", &line);
        wait("a new certificate", 30, || {
            let new = Certificate::of_folder(&site.path(&dir)).ok()?;
            (new.expires_s > expired.expires_s).then_some(())
        });
    }
    // The replica presents its new certificate only after it has noticed the file.
    let through_c1 = format!("cluster status --addr {}", site.addrs[0]);
    site.wait_for(1, &through_c1, "replicas", |one| one["role"] == "leader");
    site.run(0, "submit --wait --nodes n2 -- true");
}

#[test]
fn wrong_tokens_and_outdated_fabric_files_are_rejected() {
    let _slot = shared();
    let mut site = Site::bootstrap();
    let token = site.run(0, "join-token create nodes");
    site.start("n1", &token, &agent("n1", "n1"));
    site.wait_for(1, "node list", "nodes", |node| node["state"] == "up");
    fs::write(site.path("old.yaml"), site.run(0, "fabric get")).unwrap();
    site.run(0, "fabric diff --exit-code old.yaml");

    assert!(site.run(1, "join-token create typo --replace n9").contains("no node n9"));
    let other_ca = token.replace(token.split('_').nth(2).unwrap(), &"0".repeat(64));
    site.rejects(&other_ca, &agent("n2", "n2"), "does not match");
    site.rejects(&token, &agent("n1", "twin"), "belongs to another machine");
    site.rejects(&token, &site.serve(2), "another role");
    assert!(!site.path("c2/tls/ca.key").exists());
    site.run(0, "fabric diff --exit-code old.yaml");

    fs::write(site.path("token"), format!("\u{feff}{token}\r\n")).unwrap();
    site.start("n2", "", &(agent("n2", "n2") + " --join-token-file token"));
    site.wait_for(2, "node list", "nodes", |node| node["state"] == "up");
    assert_eq!(site.run(0, "fabric diff old.yaml"), "remove node n2");
    assert!(site.run(5, "fabric set old.yaml").contains("n2"));
    assert!(site.run(0, "fabric set old.yaml --remove-nodes").contains("Removed n2"));
    site.run(0, "join-token revoke nodes");
    site.rejects(&token, &agent("n3", "n3"), "revoked");
    let audit = site.run(0, "audit export");
    assert!(audit.lines().any(|line| line.contains("join/nodes") && line.contains("join node n2")));
}
