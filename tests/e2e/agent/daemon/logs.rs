//! Tests log delivery to a replica, to output files and to the operator's log directory.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use rowen_api::v1::{DesiredTask, LogChunk, ReadLog, TaskPhase, server_message::Kind};
use tempfile::TempDir;
use tokio::time::timeout;
use tonic::Streaming;

use super::rig::{Agent, LIMIT, Server, config, job};

/// Enough lines to overflow all buffers between an agent and a reader.
const LINES: u64 = 300_000;

pub(super) async fn next(log: &mut Streaming<LogChunk>) -> LogChunk {
    timeout(LIMIT, log.message()).await.expect("the log comes").unwrap().unwrap()
}

/// Reads a log to its end, and counts its lines.
async fn rest(log: &mut Streaming<LogChunk>) -> u64 {
    let mut expected = 0;
    loop {
        let chunk = next(log).await;
        for line in std::str::from_utf8(&chunk.data).unwrap().lines() {
            assert_eq!(line.split(' ').next(), Some(&*expected.to_string()));
            expected += 1;
        }
        if chunk.end {
            return expected;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_readers_block_neither_heartbeats_nor_other_readers() {
    let mut server = Server::start().await;
    let _agent = Agent::start(&server);
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let script = format!("seq 0 {} | sed 's/$/ of a long log with many lines/'", LINES - 1);
    let task = job(4, &script);
    leader.want(1, vec![task.clone()]).await;
    leader.phase(TaskPhase::Exited).await;
    let mut logs = Vec::new();
    for read in 1..=6 {
        let request = ReadLog { read, owner: task.owner.clone(), ..ReadLog::default() };
        leader.say(Kind::ReadLog(request)).await;
        logs.push(timeout(LIMIT, server.logs.recv()).await.unwrap().unwrap());
    }
    let beats = Arc::new(AtomicU32::new(0));
    let counter = beats.clone();
    let leading = tokio::spawn(async move {
        loop {
            leader.turn().await;
            counter.fetch_add(1, Ordering::Relaxed);
            assert!(leader.logs.is_empty(), "it came between heartbeats");
        }
    });
    // Five readers pause, and the last one reads.
    let mut last = logs.pop().unwrap();
    let before = beats.load(Ordering::Relaxed);
    assert_eq!(rest(&mut last).await, LINES);
    while beats.load(Ordering::Relaxed) < before + 20 {
        assert!(!leading.is_finished(), "the agent goes on");
        tokio::task::yield_now().await;
    }
    for mut log in logs {
        assert_eq!(rest(&mut log).await, LINES, "nothing is lost by a pause");
    }
    assert!(!leading.is_finished());
    leading.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_is_written_to_the_output_file_and_copied_for_the_operator() {
    let mut server = Server::start().await;
    let (kept, work) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut agent = Agent { dir: TempDir::new().unwrap(), running: None };
    let copies = kept.path().join("logs");
    fs::write(&copies, "no folder yet").unwrap();
    let config = config(agent.dir.path(), &server.addr);
    agent.run(rowen_agent::Config { copy_logs: Some(copies.clone()), ..config });
    let (mut leader, _) = server.welcomed().await;
    leader.beat().await;
    let task = DesiredTask {
        working_dir: work.path().display().to_string(),
        output: "logs/%x-%5j.out".to_owned(),
        ..job(4, "echo one; echo two >&2; echo three")
    };
    leader.want(1, vec![task]).await;
    assert_eq!(leader.phase(TaskPhase::Exited).await.exit_code, 0);
    let written = fs::read_to_string(work.path().join("logs/test-00004.out")).unwrap();
    assert_eq!(written, "one\ntwo\nthree\n");
    // A failed copy is retried.
    fs::remove_file(&copies).unwrap();
    let copy = copies.join("4/attempt-1-rank-0.stdout.log");
    while !copy.exists() {
        leader.turn().await; // The agent sends a heartbeat every 50 ms.
    }
    assert_eq!(fs::read_to_string(&copy).unwrap(), written);
    let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&copy), mode(&copies.join("4"))), (0o600, 0o700));
    assert_eq!(fs::metadata(&copy).unwrap().uid(), nix::unistd::getuid().as_raw());
    let marker = agent.task("j4-a1-r0").join("copied.logs");
    while !marker.exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
