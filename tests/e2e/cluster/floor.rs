//! Tests clusters whose data is older than the oldest cluster version that is served.
//!
//! The recorded directories of `released.rs` have one replica each, because Raft stores the addresses of its members.
//! These tests therefore write their own logs, in the format of cluster version 2.

use std::{fs, path::Path, process::Command as Program, time::Duration};

use nix::sys::signal::Signal;
use rowen_raft::{RaftMember, Replica, ReplicaConfig, ReplicaId};
use rowen_server::{Answer, SimulatedStateMachine};
use rowen_state::{
    command::{Command, Entry},
    model::{READS_VERSION, codec},
    scheduler::queues::QueueSpec,
};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use tonic::transport::{Server, server::TcpIncoming};

use super::group::Group;
use crate::rig::{http_get, shared, text, wait};

const OLD_VERSION: u32 = 2;
/// The time of all old entries.
const START_MS: u64 = 1_700_000_000_000;

#[test]
fn a_killed_replica_of_version_2_replays_its_log_tail_and_runs_a_job() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let mut group = old_cluster(dir.path(), 1);
    let before = replay(&group);
    let [snapshot, last] =
        ["snapshot_index", "last_index"].map(|key| before[key].as_u64().unwrap());
    assert!(snapshot < last, "{before:#}");

    group.serve(1);
    runs_a_job(&mut group);
    group.end(1, Signal::SIGTERM);
    let after = replay(&group);
    assert!(after["snapshot_index"].as_u64() > Some(last), "{after:#}");
}

#[test]
fn an_old_cluster_waits_for_its_lost_replica_until_it_is_removed() {
    let (_slot, dir) = (shared(), tempfile::tempdir().unwrap());
    let mut group = old_cluster(dir.path(), 3);
    group.serve(1);
    group.serve(2);
    let awaited = format!("replica 3 at {} does not answer", group.addrs[2]);
    wait("a leader that waits for replica 3 only", 30, || {
        let shown = text(&group.rowen(&["cluster", "status"]).stdout);
        let is_named = shown.contains("It is waiting for replica 3.");
        (is_named && shown.contains(" leader ")).then_some(())
    });

    let refused = text(&group.rowen(&["-o", "json", "queue", "set", "new"]).stderr);
    assert!(refused.contains(&awaited) && refused.contains("upgrade_pending"), "{refused}");
    assert!(http_get(&group.addrs[0], "/readyz").is_err());
    let file = group.folder.join("backup");
    group.ok(&["cluster", "backup", file.to_str().unwrap()]);
    let saved = rowen_server::backup::read(&fs::read(&file).unwrap()).unwrap().cluster;
    assert_eq!(saved.meta().version, OLD_VERSION);
    assert_eq!(saved.now_ms(), START_MS, "the leader has proposed nothing");

    assert!(group.ok(&["cluster", "remove", "3", "--dry-run"]).contains("remove replica 3"));
    group.ok(&["cluster", "remove", "3", "--yes"]);
    group.wait_voters(&[1, 2]);
    runs_a_job(&mut group);
}

/// Checks that the cluster reaches the newest version, has kept its queues, and runs a job.
fn runs_a_job(group: &mut Group) {
    wait("the newest cluster version", 30, || {
        let status = group.rowen(&["cluster", "status", "-o", "json"]).stdout;
        let status: Value = serde_json::from_slice(&status).ok()?;
        (status["cluster_version"] == READS_VERSION).then_some(())
    });
    group.start_agents(1);
    for queue in ["snapshot", "tail"] {
        let job = group.submit(&["--queue", queue, "-g", "1", "--", "true"]);
        group.wait_state(&job, "completed");
    }
    assert_eq!(group.json(&["status"])["violations"], json!([]));
}

fn replay(group: &Group) -> Value {
    group.json(&["replay", "--data", group.folder.join("replica-1").to_str().unwrap()])
}

/// Returns a group of stopped replicas. Each directory has a snapshot and a log tail of the old version.
fn old_cluster(folder: &Path, count: usize) -> Group {
    let mut group = Group::start(folder, count);
    for number in 1..=count {
        group.end(number, Signal::SIGKILL);
        fs::remove_dir_all(group.folder.join(format!("replica-{number}"))).unwrap();
    }
    Runtime::new().unwrap().block_on(write_old_data(&group));
    group
}

async fn write_old_data(group: &Group) {
    let (mut replicas, mut members) = (Vec::new(), Vec::new());
    for (id, addr) in (1..).zip(&group.addrs) {
        // Nothing may start an election while the first replica writes the log.
        let config = ReplicaConfig {
            election_min_ms: 3_600_000,
            election_max_ms: 3_700_000,
            ..ReplicaConfig::new(ReplicaId(id), group.folder.join(format!("running-{id}")))
        };
        let replica = Replica::open(config, SimulatedStateMachine::new().0).await.unwrap();
        let incoming = TcpIncoming::bind(addr.parse().unwrap()).unwrap();
        tokio::spawn(
            Server::builder().add_service(replica.service()).serve_with_incoming(incoming),
        );
        members.push(RaftMember { id: ReplicaId(id), addr: addr.clone() });
        replicas.push(replica);
    }
    let leader = &replicas[0];
    leader.initialize(members.clone()).await.unwrap();
    leader.leadership().wait_for(|now| now.ready).await.unwrap();

    commit(&replicas, Command::RaiseVersion { to: OLD_VERSION, asked: Vec::new() }).await;
    for RaftMember { id, addr } in members {
        let id = Some(rowen_state::model::ReplicaId(id.0));
        commit(&replicas, Command::AdmitReplica { id, addr }).await;
    }
    let index = commit(&replicas, Command::SetQueue(QueueSpec::named("snapshot"))).await;
    for replica in &replicas {
        replica.request_snapshot().await.unwrap();
        while replica.metrics().snapshot < Some(index) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
    commit(&replicas, Command::SetQueue(QueueSpec::named("tail"))).await;

    // A copy of an open directory has the files that SIGKILL would leave.
    for id in 1..=replicas.len() {
        let [from, to] =
            ["running", "replica"].map(|name| group.folder.join(format!("{name}-{id}")));
        assert!(Program::new("cp").arg("-a").args([&from, &to]).status().unwrap().success());
        fs::write(to.join("identity.toml"), format!("replica = {id}\nfounder = {}\n", id == 1))
            .unwrap();
    }
    for replica in &replicas {
        replica.shutdown().await;
    }
}

/// Returns the entry's index when all replicas have applied it.
async fn commit(replicas: &[Replica], command: Command) -> u64 {
    let entry = Entry { at_ms: START_MS, principal: "leader".into(), request: None, command };
    let done = replicas[0].propose(codec::encode(OLD_VERSION, entry).unwrap()).await.unwrap();
    codec::decode::<Answer>(&done.reply).unwrap().unwrap();
    for replica in replicas {
        replica.wait_applied(done.index, Duration::from_secs(30)).await.unwrap();
    }
    done.index
}
