//! Tests the working directory and the private files of filler instances.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use rowen_api::v1::{
    CachedFile, Desired, DesiredTask, KeyedFile, Owner, OwnerKind, TaskPhase, agent_message,
    server_message::Kind,
};
use tempfile::TempDir;
use tokio::time::timeout;

use super::rig::{Agent, LIMIT, Leader, Server, job};

fn instance(id: u64, script: &str) -> DesiredTask {
    let owner = Owner { kind: OwnerKind::Filler.into(), id, name: "chat".into(), part: 1 };
    DesiredTask { owner: Some(owner), ..job(id, script) }
}

fn private_instance(sources: &Path) -> DesiredTask {
    let from = sources.join("weights").display().to_string();
    fs::write(&from, "secret").unwrap();
    let file = CachedFile { from, name: "model".into(), private: true, ..CachedFile::default() };
    let cache = vec![KeyedFile { key: "ab".into(), file: Some(file), ..KeyedFile::default() }];
    DesiredTask { cache, ..instance(1, "exec sleep 300") }
}

/// A command that succeeds if the agent's directory contains a file of the cache, or a link to one.
fn find_files(agent: &Agent) -> String {
    format!("find {} -type f -path '*/cache/*' | grep -q .", agent.dir.path().display())
}

fn has_files(agent: &Agent) -> bool {
    std::process::Command::new("sh").args(["-c", &find_files(agent)]).status().unwrap().success()
}

async fn until_heartbeat_says(leader: &mut Leader, has_private_files: bool) {
    let says = |said| matches!(said, agent_message::Kind::Heartbeat(beat) if beat.has_private_files == has_private_files);
    let wait = async {
        while !says(leader.hear().await) {
            leader.turn().await;
        }
    };
    timeout(LIMIT, wait).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_agent_deletes_private_files_for_a_buyer() {
    let (mut server, sources) = (Server::start().await, TempDir::new().unwrap());
    let mut agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let tasks = vec![private_instance(sources.path())];
    leader.want(1, tasks.clone()).await;
    leader.phase(TaskPhase::Running).await;
    agent.end().await;
    agent.resume(&server);
    let (mut leader, _) = server.welcomed().await;
    until_heartbeat_says(&mut leader, true).await;
    assert!(has_files(&agent));
    leader
        .say(Kind::Desired(Desired {
            generation: 2,
            term: 1,
            tasks,
            for_buyer: true,
            ..Default::default()
        }))
        .await;
    until_heartbeat_says(&mut leader, false).await;
    assert!(!has_files(&agent));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_buyers_task_finds_no_private_file_even_without_the_leaders_flag() {
    let (mut server, sources) = (Server::start().await, TempDir::new().unwrap());
    let agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let filler = private_instance(sources.path());
    leader.want(1, vec![filler.clone()]).await;
    leader.phase(TaskPhase::Running).await;
    assert!(has_files(&agent));
    let buyer =
        DesiredTask { queue: "@leased".into(), gpus: vec![1], ..job(2, &find_files(&agent)) };
    leader.want(2, vec![filler, buyer]).await;
    let report = leader.phase(TaskPhase::Exited).await;
    assert_eq!((report.allocation, report.exit_code), (2, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_probe_runs_in_the_working_directory_and_only_a_default_one_may_be_missing() {
    let (mut server, app) = (Server::start().await, TempDir::new().unwrap());
    let _agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let probe = app.path().join("healthy.sh");
    fs::write(&probe, "#!/bin/sh\n").unwrap();
    fs::set_permissions(&probe, fs::Permissions::from_mode(0o755)).unwrap();
    let task = |id, dir: &Path, probe: &str| DesiredTask {
        working_dir: dir.display().to_string(),
        has_probe: true,
        probe_exec: vec![probe.into()],
        ..instance(id, "exec sleep 300")
    };
    leader.want(1, vec![task(1, app.path(), "./healthy.sh")]).await;
    assert_eq!(leader.phase(TaskPhase::Ready).await.allocation, 1);

    let deleted = app.path().join("deleted");
    let by_default = DesiredTask { working_dir_is_default: true, ..task(2, &deleted, "true") };
    leader.want(2, vec![by_default]).await;
    while leader.phase(TaskPhase::Ready).await.allocation != 2 {}

    leader.want(3, vec![task(3, &deleted, "true")]).await;
    let mut report = leader.phase(TaskPhase::Exited).await;
    while report.allocation != 3 {
        report = leader.phase(TaskPhase::Exited).await;
    }
    assert!(report.message.contains("does not exist on this node"), "{}", report.message);
}
