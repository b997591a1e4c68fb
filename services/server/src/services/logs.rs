//! Reads task logs by merging the streams from each task's node into one response.

use std::{collections::BTreeMap, sync::Arc};

use futures::StreamExt as _;
use rowen_api::v1;
use rowen_raft::task;
use rowen_state::{Cluster, model::NodeId};
use tokio::sync::mpsc;
use tonic::Status;

use super::shared::{Answers, answers};
use crate::{
    convert,
    identity::{
        limits::{Limited, Permit},
        principal::Principal,
    },
    server::Server,
};

/// Lines that may wait for a slow client. If there are more, the agents have to wait.
const QUEUE: usize = 256;
/// Most tasks whose logs one call reads.
const TOGETHER: usize = 1_024;

type Line = Result<v1::LogLine, Status>;

/// One task's log.
pub(super) struct Source {
    /// The rank of a worker, or the number of a filler's instance.
    number: u32,
    node: NodeId,
    node_name: String,
    request: v1::ReadLog,
    /// Whether the task has failed to launch, so that a missing log needs no explanation.
    pub(super) may_be_missing: bool,
}

impl Source {
    /// The log that `request` describes, on that node.
    pub(super) fn new(view: &Cluster, number: u32, node: NodeId, request: v1::ReadLog) -> Source {
        Source {
            number,
            node,
            node_name: convert::node_name(view, node),
            request,
            may_be_missing: false,
        }
    }
}

/// Reads all these logs at once.
pub(super) fn read(
    server: &Arc<Server>,
    principal: &Principal,
    sources: Vec<Source>,
) -> Result<Answers<v1::LogLine>, Status> {
    check_count(sources.len())?;
    let permits = sources.iter().map(|one| server.limits.take(Limited::Logs(one.node), principal));
    let permits = permits.collect::<Result<Vec<Permit>, Status>>()?;
    let (sender, receiver) = mpsc::channel(QUEUE);
    // A log that is followed can be silent for long, so the others cannot wait for it.
    let is_merged = sources.len() > 1 && sources.iter().all(|source| !source.request.follow);
    let mut queues = Vec::new();
    for (source, permit) in sources.into_iter().zip(permits) {
        let (server, mut sender) = (server.clone(), sender.clone());
        if is_merged {
            let queue;
            (sender, queue) = mpsc::channel(QUEUE);
            queues.push(queue);
        }
        task::spawn(async move {
            let _permit = permit;
            follow(&server, source, &sender).await;
        });
    }
    if is_merged {
        merge(queues, sender);
    }
    Ok(answers(receiver))
}

/// Starts to send the lines of several logs in the order of their times.
pub(super) fn merge(queues: Vec<mpsc::Receiver<Line>>, merged: mpsc::Sender<Line>) {
    task::spawn(async move {
        tokio::select! {
            () = send_in_order(queues, &merged) => {}
            () = merged.closed() => {}
        }
    });
}

async fn send_in_order(mut queues: Vec<mpsc::Receiver<Line>>, merged: &mpsc::Sender<Line>) {
    let (mut heads, mut empty) = (BTreeMap::new(), Vec::from_iter(0..queues.len()));
    loop {
        while let Some(at) = empty.pop() {
            let line = queues[at].recv().await;
            heads.extend(
                line.map(|line| ((line.as_ref().map_or(0, |line| line.unix_ms), at), line)),
            );
        }
        let Some(((_, at), line)) = heads.pop_first() else { return };
        empty.push(at);
        let _ = merged.send(line).await;
    }
}

/// Reads one short log for the replica itself.
pub(super) async fn collect(server: &Server, source: Source) -> Vec<v1::LogLine> {
    let (sender, receiver) = mpsc::channel(QUEUE);
    let lines = answers(receiver).filter_map(|line| std::future::ready(line.ok())).collect();
    tokio::join!(async move { follow(server, source, &sender).await }, lines).1
}

pub(super) fn check_count(count: usize) -> Result<(), Status> {
    let why = || {
        format!("cannot read {count} logs at once: the limit is {TOGETHER}; select a single log")
    };
    if count > TOGETHER { Err(Status::invalid_argument(why())) } else { Ok(()) }
}

pub(super) fn check_stream(stream: &str) -> Result<(), Status> {
    match stream {
        "" | "stdout" | "stderr" => Ok(()),
        _ => {
            Err(Status::invalid_argument("stream: must be stdout or stderr; omit it to read both"))
        }
    }
}

/// What a client gets when an agent's stream ends while its log is read. If this replica still leads, only this log
/// ends, with a line that says so. If it does not, the client gets an error that names the leader, and reads on there.
fn broken_off(server: &Server, line: impl Fn(&str, &[u8]) -> Line) -> Line {
    if server.log.replica.leadership().borrow().ready {
        return unreadable(line, "the connection to the agent broke off; read the log again");
    }
    Err(server.log.not_leading())
}

/// The line that explains why a log cannot be read.
fn unreadable(line: impl Fn(&str, &[u8]) -> Line, failure: &str) -> Line {
    let line = line("rowen", format!("rowen: {failure}").as_bytes())?;
    Ok(v1::LogLine { failure: failure.into(), ..line })
}

/// Sends the lines of one log, until it ends or the client has gone.
async fn follow(server: &Server, source: Source, lines: &mpsc::Sender<Line>) {
    let line = |stream: &str, text: &[u8]| {
        Ok(v1::LogLine {
            rank: source.number,
            node: source.node_name.clone(),
            stream: stream.into(),
            text: text.into(),
            goes_on: false,
            gap: None,
            replica: String::new(),
            failure: String::new(),
            unix_ms: 0,
        })
    };
    let leading = server.leader.leading();
    let log =
        leading.as_ref().and_then(|own| own.sessions.read_log(source.node, source.request.clone()));
    let Some(mut log) = log else {
        let text = match source.node_name.as_str() {
            "" => "this log cannot be read, because its node was removed from the fabric".into(),
            node => {
                format!("the agent of {node} is not connected; its log cannot be read now")
            }
        };
        let _ = lines.send(unreadable(line, &text)).await;
        return;
    };
    loop {
        let chunk = tokio::select! {
            chunk = log.chunks.recv() => chunk,
            () = lines.closed() => return,
        };
        let Some(chunk) = chunk else {
            let _ = lines.send(broken_off(server, line)).await;
            return;
        };
        if !chunk.error.is_empty() && !source.may_be_missing {
            let _ = lines.send(unreadable(line, &chunk.error)).await;
        }
        let mut times = chunk.unix_ms.iter().copied();
        let mut line = |stream: &str, text: &[u8]| {
            let unix_ms = times.next().unwrap_or(0);
            line(stream, text).map(|line| v1::LogLine { unix_ms, ..line })
        };
        if let Some(gap) = chunk.gap {
            let line = line(&chunk.stream, b"").map(|line| v1::LogLine { gap: Some(gap), ..line });
            if lines.send(line).await.is_err() {
                return;
            }
        }
        let data = chunk.data.strip_suffix(b"\n").unwrap_or(&chunk.data);
        if chunk.goes_on {
            let piece = line(&chunk.stream, &chunk.data);
            if lines.send(piece.map(|piece| v1::LogLine { goes_on: true, ..piece })).await.is_err()
            {
                return;
            }
        } else if !chunk.data.is_empty() {
            for text in data.split(|byte| *byte == b'\n') {
                if lines.send(line(&chunk.stream, text)).await.is_err() {
                    return;
                }
            }
        }
        if chunk.end {
            return;
        }
    }
}
