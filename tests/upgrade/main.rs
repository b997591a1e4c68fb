//! A rolling upgrade: replicas of two builds share a cluster, while clients submit jobs and send commands that are
//! rejected. A job with roles, a `rowen exec` session, gateway streams and a batch also run
//! throughout. The order is that of `docs/guides/upgrade.md`: the replicas, the agents, and then the gateway.
//!
//! `cargo xtask upgrade` runs this test. It sets `ROWEN_OLD` to the release's binary,
//! `ROWEN_OLD_CLUSTER_VERSION` to the newest cluster version that it reads, and `ROWEN_UPGRADE_REPORT` to the path of
//! the report.

#![expect(clippy::unwrap_used, reason = "tests, and what only they use")]

#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../e2e/cluster/client.rs"]
mod client;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../e2e/cluster/curl.rs"]
mod curl;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../e2e/cluster/group.rs"]
mod group;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../e2e/cluster/hosting/fixture.rs"]
mod hosting;
#[expect(dead_code, unused_imports, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../e2e/rig.rs"]
mod rig;
#[expect(dead_code, reason = "only `tests/e2e` uses all of the fixture")]
#[path = "../e2e/slots.rs"]
mod slots;

/// The paths that the fixtures have in `tests/e2e`.
mod cluster {
    pub(crate) use crate::{curl, group};
}

mod batch;
mod long_job;
mod streams;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use rowen_api::v1::{RemoveQueueRequest, queue_service_client::QueueServiceClient};
use rowen_state::model::READS_VERSION;
use serde_json::{Value, json};

use crate::group::Group;
use crate::long_job::LongJob;
use crate::rig::{ROWEN, text, wait};
use crate::streams::Streams;

/// Replicas compare their state hashes at multiples of this log index.
const HASH_INTERVAL: u64 = 1_024;

/// Commands that reach the log and that the state machine of every release rejects, with their audit summaries.
const REJECTED: [(&[&str], &str); 7] = [
    (&["queue", "remove", "nowhere"], "remove queue nowhere"),
    (&["queue", "remove", "lab"], "remove queue lab"),
    (&["queue", "set", "orphan", "--parent", "nowhere"], "set queue orphan"),
    (&["queue", "set", "greedy", "--guarantee-shape", "9xnode"], "set queue greedy"),
    (&["submit", "--name", "lost", "--queue", "nowhere", "--", "true"], "submit job lost"),
    (&["calendar", "cancel", "nothing"], "cancel reservation nothing"),
    (&["token", "remove", "nobody"], "remove token nobody"),
];

type Figures = Vec<(String, Value)>;

#[test]
fn replicas_of_two_builds_share_a_cluster() {
    let old = PathBuf::from(std::env::var_os("ROWEN_OLD").expect("`cargo xtask upgrade` sets it"));
    let old_version: u32 = std::env::var("ROWEN_OLD_CLUSTER_VERSION").unwrap().parse().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let begun = Instant::now();
    let mut group = Group::start_as(old.clone(), 20_000, folder.path(), 3);
    wait_version(&group, old_version);
    install(&old, &group);
    group.exe = installed(&group);
    group.start_agents(2);
    group.exe = old.clone();
    group.ok(&["queue", "set", "default"]);
    group.ok(&["queue", "set", "lab"]);
    group.ok(&["queue", "set", "team", "--parent", "lab"]);
    let mut long = LongJob::start(&group);
    let streams = Streams::start(&mut group, &long.id);
    let mut figures = Figures::new();

    let stop = AtomicBool::new(false);
    let addrs = group.addrs.join(",");
    let (acknowledged, mixed) = std::thread::scope(|scope| {
        let load = scope.spawn(|| submit_until(&stop, &old, &addrs));
        scope.spawn(|| send_rejected_until(&stop, &old, &addrs));
        let steps = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let mixed = replace_all(&mut group, &old, old_version, &mut long, &mut figures);
            // The new agent adopts the job, the session and the engine that the old one started.
            install(ROWEN.as_ref(), &group);
            upgrade_agent(&mut group, "n2", Signal::SIGKILL);
            mixed
        }));
        stop.store(true, Ordering::Relaxed);
        (load.join().unwrap(), steps.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    let rejected = count_rejected(&group, &mixed);
    figures.push(("commands rejected while builds were mixed".to_owned(), json!(rejected)));

    for id in &acknowledged {
        group.wait_state(id, "completed");
    }

    // A gang spans agents of both builds. The old agent starts its task with the binary that has replaced its own.
    // Beside the engines, each node has room for only one worker with two GPUs.
    run_gang(&group, "2");
    upgrade_agent(&mut group, "n1", Signal::SIGTERM);
    figures.extend(streams.finish(&mut group));
    run_gang(&group, "7");
    long.restart_replica(&group);
    figures.push(("restarts of one replica in a job with roles".to_owned(), json!(long.restarts)));
    assert_eq!(group.json(&["status"])["violations"], json!([]));
    figures.push(("acknowledged jobs, all completed".to_owned(), json!(acknowledged.len())));
    assert!(acknowledged.len() > 5, "there was no load: {acknowledged:?}");

    old_binary_refuses_new_data(&mut group, &old, old_version);
    figures.push(("an old binary on the new data".to_owned(), json!("refuses")));
    figures.push(("seconds".to_owned(), json!(begun.elapsed().as_secs())));
    report(&figures);
}

/// Upgrades one replica after the other. Each build leads once while both followers run the other build. Returns the
/// log indexes during which the builds were mixed.
fn replace_all(
    group: &mut Group,
    old: &Path,
    version: u32,
    long: &mut LongJob,
    figures: &mut Figures,
) -> Range<u64> {
    group.exe = ROWEN.into();
    restart(group, 1);
    let start = applied(group);
    transfer_leadership(group, 1);
    long.restart_replica(group);
    compare_hashes(group);
    assert_eq!(group.status()["cluster_version"], version, "two old replicas are left");

    restart(group, 2);
    transfer_leadership(group, 3);
    long.restart_replica(group);
    compare_hashes(group);
    assert_eq!(group.status()["cluster_version"], version, "one old replica is left");
    figures.push(("cluster version while builds were mixed".to_owned(), json!(version)));
    let end = applied(group);

    // The old leader stops. Its log has entries of both builds, and both must reach the same state from it.
    group.end(3, Signal::SIGTERM);
    let by_old = replay(old, group, 3, &[]);
    let index = by_old["index"].to_string();
    let by_new = replay(ROWEN.as_ref(), group, 3, &["--until", &index]);
    assert_eq!(by_old["state_hash"], by_new["state_hash"], "the state after entry {index}");
    figures.push((format!("state hash of both builds at {index}"), by_old["state_hash"].clone()));
    group.serve(3);
    wait_replicated(group); // Otherwise, killing the leader below could leave no quorum.

    // The cluster version now rises one step at a time, and the leader fails at about the same moment.
    let leader = group.leader();
    group.end(leader, Signal::SIGKILL);
    group.serve(leader);
    wait_version(group, READS_VERSION);
    long.restart_replica(group);
    compare_hashes(group);
    figures.push(("cluster version after the upgrade".to_owned(), json!(READS_VERSION)));
    start..end
}

/// The path of the agents' binary.
fn installed(group: &Group) -> PathBuf {
    group.folder.join("rowen")
}

/// Replaces the agents' binary by renaming a copy, as a package manager does.
fn install(exe: &Path, group: &Group) {
    let copy = installed(group).with_extension("new");
    // If this process wrote the file, a child of another thread could inherit it, and running it would fail as busy.
    assert!(Command::new("cp").arg(exe).arg(&copy).status().unwrap().success());
    std::fs::rename(copy, installed(group)).unwrap();
}

/// Restarts an agent, and waits until the node reports this build.
fn upgrade_agent(group: &mut Group, node: &str, signal: Signal) {
    let is_new = |group: &Group| {
        group.json(&["node", "show", node])["agent_version"] == env!("CARGO_PKG_VERSION")
    };
    assert!(!is_new(group), "{node} must run the release until its agent restarts");
    group.end_agent(node, signal);
    group.start_agent(node);
    wait(&format!("the new agent of {node}"), 20, || is_new(group).then_some(()));
    group.wait_up(2);
}

/// Runs a job with one worker on each node.
fn run_gang(group: &Group, gpus: &str) {
    let gang = ["--name", "wide", "-n", "2", "-g", gpus, "--required", "block", "--", "true"];
    group.wait_state(&group.submit(&gang), "completed");
}

fn restart(group: &mut Group, number: usize) {
    group.end(number, Signal::SIGTERM);
    group.serve(number);
    wait_replicated(group);
}

fn transfer_leadership(group: &Group, to: usize) {
    if group.leader() != to {
        group.ok(&["cluster", "transfer-leader", "--to", &to.to_string()]);
    }
    // The command only starts the transfer, and a status during the election lists no leader.
    wait(&format!("replica {to} to lead"), 20, || {
        let status = group.status();
        let replicas = status["replicas"].as_array().unwrap();
        replicas.iter().any(|one| one["id"] == to && one["role"] == "leader").then_some(())
    });
}

fn applied(group: &Group) -> u64 {
    group.status()["applied_index"].as_u64().unwrap()
}

fn wait_version(group: &Group, version: u32) {
    wait(&format!("cluster version {version}"), 20, || {
        (group.status()["cluster_version"] == version).then_some(())
    });
}

/// Waits until every replica has applied the entries that are committed now. None may be quarantined.
fn wait_replicated(group: &Group) {
    let index = applied(group).to_string();
    for number in 1..=3 {
        wait(&format!("replica {number} to reach entry {index}"), 20, || {
            let marker = group.folder.join(format!("replica-{number}/QUARANTINED"));
            assert!(!marker.exists(), "replica {number} is quarantined");
            group.at(number, &["queue", "--read", &index]).status.success().then_some(())
        });
    }
}

/// Fills the log with rejected commands until the replicas compare their hashes, which is when a replica with a
/// different state would be quarantined.
fn compare_hashes(group: &Group) {
    let checkpoint = (applied(group) + 1).next_multiple_of(HASH_INTERVAL);
    wait("the log to grow", 60, || {
        let missing = checkpoint.saturating_sub(applied(group));
        reject_many(&group.addrs[group.leader() - 1], missing);
        (missing == 0).then_some(())
    });
    wait_replicated(group);
    wait("the replicas to compare their hashes", 20, || {
        (group.status()["checkpoint_index"].as_u64() >= Some(checkpoint)).then_some(())
    });
    wait_replicated(group);
}

/// Uses gRPC, because starting a process for each command would take minutes.
fn reject_many(leader: &str, count: u64) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{leader}"));
        let mut client = QueueServiceClient::new(endpoint.unwrap().connect().await.unwrap());
        for _ in 0..count {
            let request = RemoveQueueRequest { request: None, name: "padding".to_owned() };
            client.remove_queue(request).await.unwrap_err();
        }
    });
}

/// Replays the whole log of a stopped replica with the given binary.
fn replay(exe: &Path, group: &Group, number: usize, flags: &[&str]) -> Value {
    let data = group.folder.join(format!("replica-{number}"));
    let mut command = Command::new(exe);
    command.args(["replay", "-o", "json", "--data"]).arg(data).args(flags);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let view: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(view["state_hash"].is_string() && view["snapshot_index"].is_null(), "{view:#}");
    view
}

fn client(exe: &Path, addrs: &str, args: &[&str]) -> Output {
    let output = Command::new(exe).args(args).env("ROWEN_ADDR", addrs).output().unwrap();
    std::thread::sleep(Duration::from_millis(100));
    output
}

/// Submits one job after another, and returns the IDs of those that were acknowledged.
fn submit_until(stop: &AtomicBool, exe: &Path, addrs: &str) -> Vec<String> {
    let mut acknowledged = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let args = ["submit", "--parsable", "--name", "load", "-g", "1", "--", "true"];
        let id = text(&client(exe, addrs, &args).stdout);
        if id.parse::<u64>().is_ok() {
            acknowledged.push(id);
        }
    }
    acknowledged
}

fn send_rejected_until(stop: &AtomicBool, exe: &Path, addrs: &str) {
    for (args, _) in REJECTED.iter().cycle().take_while(|_| !stop.load(Ordering::Relaxed)) {
        assert!(!client(exe, addrs, args).status.success(), "{args:?} was accepted");
    }
}

/// Counts the rejections that the audit log has at these indexes. Every command of [`REJECTED`] must be among them.
fn count_rejected(group: &Group, indexes: &Range<u64>) -> usize {
    let audit = group.ok(&["audit", "export"]);
    let lines = audit.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let lines = lines.filter(|line| indexes.contains(&line["index"].as_u64().unwrap()));
    let rejected: Vec<Value> = lines.filter(|line| line["outcome"] != "done").collect();
    for (args, summary) in REJECTED {
        assert!(rejected.iter().any(|line| line["what"] == summary), "{args:?} is not in the log");
    }
    rejected.len()
}

fn old_binary_refuses_new_data(group: &mut Group, old: &Path, version: u32) {
    group.end(3, Signal::SIGTERM);
    let mut child = Command::new(old)
        .args(["serve", "--config", &group.config(3)])
        .stderr(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let ended = wait("the old binary to refuse", 30, || child.try_wait().unwrap());
    assert!(!ended.success());
    let said = std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
    assert!(said.contains(&format!(" up to {version}; ")), "{said}");
    group.serve(3);
    wait_replicated(group);
}

#[expect(clippy::print_stdout, reason = "the test runner shows it with --nocapture")]
fn report(figures: &[(String, Value)]) {
    let width = figures.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines = figures.iter().map(|(name, value)| format!("{name:width$}  {value}\n"));
    let table: String = lines.collect();
    println!("{table}");
    let Some(file) = std::env::var_os("ROWEN_UPGRADE_REPORT").map(PathBuf::from) else { return };
    let figure = |(name, value): &(String, Value)| json!({"name": name, "value": value});
    let figures: Vec<Value> = figures.iter().map(figure).collect();
    let view = json!({"command": "xtask upgrade", "figures": figures, "ok": true});
    std::fs::write(file.with_extension("json"), view.to_string()).unwrap();
    std::fs::write(file.with_extension("txt"), table).unwrap();
}
