//! Keeps a session connected to one worker, across restarts of the worker's agent.

use std::{sync::Mutex, time::Duration};

use rowen_api::v1::{
    self, BridgeMessage, Frame, bridge_message::Kind, enter_response, frame::Body, server_message,
};
use rowen_state::{
    messages::Words,
    model::{AllocationId, NodeId},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tonic::Status;

use super::entry::Entry;
use crate::{convert, leader::bridges::Bridge, mutex::lock, storage::archive};

/// How long an agent may take to connect.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// The shortest and the longest pause between two attempts.
const PAUSES: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(500));

pub(super) type Responses = mpsc::Sender<Result<v1::EnterResponse, Status>>;

/// The sending side of the current bridge.
#[derive(Default)]
pub(super) struct Worker(Mutex<Option<mpsc::Sender<Result<BridgeMessage, Status>>>>);

impl Worker {
    /// Without a bridge, the frame is dropped. The client resends it after the worker's next `hello`.
    pub(super) async fn send(&self, frame: Frame) {
        let Some(bridge) = lock(&self.0).clone() else { return };
        let _ = bridge.send(Ok(BridgeMessage { kind: Some(Kind::Frame(frame)) })).await;
    }

    /// Relays the worker's frames until its part of the session has ended.
    pub(super) async fn run(&self, entry: &Entry, rank: u32, responses: &Responses) {
        let respond = |frame| {
            responses.send(Ok(v1::EnterResponse {
                kind: Some(enter_response::Kind::Frame(Frame { rank, ..frame })),
            }))
        };
        let (mut is_over, mut since, mut first) = (false, Instant::now(), None);
        while !is_over {
            let (node, target) = match target(entry, rank, &mut first) {
                Ok(found) => found,
                Err(why) => {
                    return drop(
                        respond(Frame { body: Some(Body::Gone(why)), ..Frame::default() }).await,
                    );
                }
            };
            if let Some(Bridge { mut incoming, outgoing }) = connect(entry, node, target).await {
                *lock(&self.0) = Some(outgoing);
                while let Ok(Some(BridgeMessage { kind: Some(Kind::Frame(frame)) })) =
                    incoming.message().await
                {
                    is_over |= matches!(frame.body, Some(Body::Exit(_) | Body::Gone(_)));
                    let _ = respond(frame).await;
                    since = Instant::now();
                }
                *lock(&self.0) = None;
            }
            sleep((since.elapsed() / 2).clamp(PAUSES.0, PAUSES.1)).await;
        }
    }
}

/// The worker's node and task, or why the session cannot continue there. `first` is the result of the first call.
fn target(
    entry: &Entry,
    rank: u32,
    first: &mut Option<AllocationId>,
) -> Result<(NodeId, v1::BridgeTarget), String> {
    let view = entry.server.log.view();
    let worker = view.workers_of(entry.job, entry.opened.attempt).and_then(|all| all.get(rank));
    // A replica can restart within the attempt of its job.
    let worker = worker.filter(|worker| {
        worker.task.phase.live()
            && *first.get_or_insert(worker.allocation.id) == worker.allocation.id
    });
    let Some(rowen_state::scheduler::steps::Worker { allocation, rank, task }) = worker else {
        let job =
            archive::known(entry.server.log.replica.archive(), &view, entry.job).ok().flatten();
        // The reason of a job that restarts already describes its next attempt.
        let job = job.filter(|job| job.state.ended());
        let why = job.map(|job| {
            format!(": {}", Words::new(&view, entry.principal.reader()).reason(&job).sentence)
        });
        return Err(format!("the job has stopped on this node{}", why.unwrap_or_default()));
    };
    let target = v1::BridgeTarget {
        allocation: allocation.id.0,
        rank,
        epoch: Some(convert::epoch_to_proto(allocation.epoch)),
        session: convert::session_to_proto(entry.session),
        start: entry.start.clone(),
    };
    Ok((task.node, target))
}

async fn connect(entry: &Entry, node: NodeId, target: v1::BridgeTarget) -> Option<Bridge> {
    let server = &entry.server;
    let leading = server.leader.leading()?;
    let mut ticket = leading.bridges.expect(convert::node_name(&server.log.view(), node))?;
    leading.sessions.offer(node, server_message::Kind::Bridge(ticket.number)).then_some(())?;
    let bridge = timeout(CONNECT_LIMIT, &mut ticket.bridge).await.ok()?.ok()?;
    bridge.outgoing.send(Ok(BridgeMessage { kind: Some(Kind::Target(target)) })).await.ok()?;
    Some(bridge)
}
