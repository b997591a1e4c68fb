//! Tests guests with Slurm's variables and signals. `tests/slurm/guests.py` runs them under Slurm itself.

use std::fs;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::site::{Site, agent};
use crate::rig::{shared, wait};

fn guest(node: &str, dir: &str) -> String {
    agent(node, dir) + " --guest --grace 5s"
}

fn json(site: &Site, line: &str) -> Value {
    serde_json::from_str(&site.run(0, &format!("-o json {line}"))).unwrap()
}

/// Deploys one instance that ignores SIGTERM.
fn deploy(site: &Site, name: &str, flags: &str) {
    let spec = json!({
        "name": name, "command": "trap '' TERM; echo $$ >pid; exec sleep 300", "resources": {"gpus": 1},
        "instances": {"min": 1, "max": 1}, "value_per_gpu_hour": 1, "warm_up": "1s", "notice": "5m",
    });
    fs::write(site.path("filler.json"), spec.to_string()).unwrap();
    site.run(0, &format!("filler deploy filler.json{flags}"));
}

fn next_task(site: &Site) -> Pid {
    let pid =
        wait("an instance", 30, || fs::read_to_string(site.path("pid")).ok()?.trim().parse().ok());
    fs::remove_file(site.path("pid")).unwrap();
    Pid::from_raw(pid)
}

fn preempt(site: &mut Site, task: Pid) {
    let agent = site.running.get_mut("guest").unwrap();
    let status = wait("the guest's exit", 30, || {
        kill(Pid::from_raw(agent.id() as i32), Signal::SIGTERM).unwrap();
        agent.try_wait().unwrap()
    });
    assert!(status.success() && kill(task, None).is_err());
}

#[test]
fn no_task_outlives_a_guest_however_it_leaves() {
    let (_slot, mut site) = (shared(), Site::bootstrap());
    let token = site.run(0, "join-token create --role guest");
    deploy(&site, "chat", "");
    site.start("guest", &token, &guest("g1", "first"));
    let task = next_task(&site);
    preempt(&mut site, task);
    site.wait_for(1, "node list", "nodes", |node| node["state"] == "absent");
    // The replica rightly reports a nearly full disk, and the test does not control the machine's.
    let mut problems = json(&site, "status")["problem_details"].as_array().unwrap().clone();
    problems.retain(|problem| problem["kind"] != "replica_disk_full");
    assert_eq!(json!(problems), json!([]));
    assert!(!site.run(0, "status").contains("GpuSlot"), "an invariant is broken");

    site.start("guest", &token, &guest("g1", "second"));
    let task = next_task(&site);
    site.stop("guest");
    wait("the orphan's end", 30, || kill(task, None).err());

    site.start("guest", &token, &guest("g1", "second"));
    let (task, totals) = (next_task(&site), json(&site, "guest status"));
    assert_eq!(
        ["visits", "preemptions", "losses"].map(|key| totals[key].as_u64().unwrap()),
        [3, 1, 1]
    );
    site.stop("c1");
    preempt(&mut site, task);
}

#[test]
fn a_guest_and_its_credentials_serve_only_the_operators_fillers() {
    let (_slot, mut site) = (shared(), Site::bootstrap());
    let [guests, nodes] =
        ["--role guest", "--rejoin"].map(|flag| site.run(0, &format!("join-token create {flag}")));
    site.start("n1", &nodes, &agent("n1", "n1"));
    site.wait_for(1, "node list", "nodes", |node| node["state"] == "up");
    fs::write(site.path("own.yaml"), site.run(0, "fabric get")).unwrap();
    site.run(0, "node cordon n1");
    site.start("guest", &guests, &guest("g1", "g1"));
    site.wait_for(1, "guest status", "nodes", |node| node["stage"] == "open");
    site.rejects(&guests, &agent("n2", "n2"), "--role guest");
    site.rejects(&nodes, &guest("g2", "g2"), "--role guest");
    site.rejects(&guests, &guest("n1", "g2"), "belongs to another machine");
    site.run(4, "node list --tls g1/g1/tls");
    site.run(0, "fabric set own.yaml");
    for line in ["node repair g1 --reason fan", "node test g1"] {
        let refused = site.command(line).output().unwrap();
        assert!(crate::rig::text(&refused.stderr).contains("is a guest"), "{refused:?}");
    }

    site.command("submit --gpus 1 -- true").output().unwrap();
    site.run(0, "buyer set acme --credit 1");
    deploy(&site, "foreign", " --set tenant=acme");
    deploy(&site, "slow", " --set warm_up=30m");
    deploy(&site, "own", " --set serve.model=own --set serve.engine=vllm");
    next_task(&site);
    let status = json(&site, "guest status");
    assert_eq!(
        (&status["nodes"][0]["instances"], &status["demand"][0]["filler"]),
        (&json!(1), &json!("slow"))
    );
    assert_eq!(json(&site, "job show 1")["state"], "queued");
    site.run(0, "model price own --input 1 --output 1");
    let reserved =
        site.command("model reserve own --tenant acme --tpm 10k --per-hour 4").output().unwrap();
    assert!(crate::rig::text(&reserved.stderr).contains("runs on guests"), "{reserved:?}");
}
