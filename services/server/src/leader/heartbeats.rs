//! Acknowledges heartbeats, on a task that does nothing else and never waits for the log.
//!
//! A majority of the replicas must confirm the leadership after a heartbeat has arrived. Otherwise, a leader that was
//! replaced could keep extending heartbeat timeouts. All waiting heartbeats share one confirmation.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_api::v1;
use rowen_planted::{Bug, planted};
use tokio::time::{Instant, sleep_until};

use super::{
    agents::{Connection, Item},
    leading::Leading,
    recovery::Recovery,
    requests::{Heartbeat, ToConfirm},
};
use crate::{
    consensus::{log::Log, timing},
    mutex::lock,
    system_time::boot_ms,
};

/// The number of confirmations per heartbeat interval, if heartbeats keep arriving.
const ROUNDS_PER_HEARTBEAT: u32 = 10;
/// The longest pause between two confirmations. Agents wait only two seconds for the response to a hello.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// While updates are waiting, only one in this many acknowledgements also updates its stream. Otherwise, all updates would
/// be sent within one heartbeat interval, and would delay the acknowledgements until agents disconnect.
const ACKS_PER_UPDATE: u64 = 8;

/// Runs until it is aborted at the end of the term.
pub(super) async fn run(log: Arc<Log>, leading: Arc<Leading>) {
    let (mut next_round, mut recovery) = (Instant::now(), Recovery::default());
    loop {
        leading.heartbeats.wait().await;
        sleep_until(next_round).await;
        let heartbeat_ms = timing::in_force(&log, &log.view()).heartbeat_ms;
        next_round = Instant::now()
            + MAX_PAUSE.min(Duration::from_millis(heartbeat_ms) / ROUNDS_PER_HEARTBEAT);
        let requests = leading.heartbeats.take();
        let is_confirmed =
            planted(Bug::RenewWithoutQuorum) || log.replica.confirm_leadership().await.is_ok();
        // This replica may have lost the leadership and regained it in the meantime.
        if is_confirmed && is_current(&log, &leading) {
            answer(&log, &leading, &mut recovery, requests);
        } else {
            // The nodes are not at fault, and an entry that blames them could still be committed.
            lock(&leading.watch).restart_timeouts(boot_ms());
        }
    }
}

/// Whether the term of `leading` is still Raft's term.
pub(crate) fn is_current(log: &Log, leading: &Leading) -> bool {
    let leadership = log.replica.leadership().borrow().clone();
    leadership.ready && log.fence(leadership.term) == leading.fence
}

fn answer(log: &Log, leading: &Leading, recovery: &mut Recovery, requests: Vec<ToConfirm>) {
    let connected = leading.sessions.count();
    let mut watch = lock(&leading.watch);
    let (view, leader_ms) = (log.view(), boot_ms());
    let in_force = timing::in_force(log, &view);
    let (revoked, cluster_ms) = (view.revoked_replicas(), leading.clock.now_ms());
    let is_recovering = recovery.is_under_way(leader_ms);
    let is_busy = leading.has_waiting_updates.load(Relaxed);
    for request in requests {
        let Heartbeat { connection, seq, testimony, .. } = match request {
            ToConfirm::Heartbeat(heartbeat) => heartbeat,
            ToConfirm::Hello(node, confirmed) => {
                recovery.hello(node, connected, in_force.node_lease_ms, leader_ms);
                let _ = confirmed.send(()); // The agent may have disconnected.
                continue;
            }
        };
        let Connection { node, came, timing, .. } = *connection;
        let is_registered = view.nodes().get(node).is_some_and(|row| row.came == came);
        if !(is_registered && timing == in_force && watch.renew(&view, node, timing, leader_ms)) {
            connection.close();
            continue;
        }
        if let Some(testimony) = testimony {
            watch.testify(&view, node, testimony);
        }
        let (term, revoked) = (leading.fence, revoked.clone());
        let ack = v1::HeartbeatAck { seq, term, revoked, leader_ms, cluster_ms, is_recovering };
        connection.push(
            match is_busy && seq % ACKS_PER_UPDATE != u64::from(node.0) % ACKS_PER_UPDATE {
                true => Item::Message(v1::server_message::Kind::HeartbeatAck(ack)),
                false => Item::HeartbeatAck(ack),
            },
        );
    }
}
