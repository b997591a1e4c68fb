//! Writes the contents of each replica's audit outbox (`audit/outbox.rs`) to the Raft log. Only the leader can write to
//! the log, so the other replicas forward their events to it.

use std::{sync::Arc, time::Duration};

use rowen_state::{
    command::{Command, Witnessed},
    model::RequestId,
};
use tonic::{Code, Status};

use crate::{
    audit::outbox::AuditOutbox, consensus::log::Log, convert, idempotency::random_id,
    identity::principal::Principal,
};

/// Between two deliveries. However many requests are denied, they make one entry in this time.
const PERIOD: Duration = Duration::from_secs(5);

/// Delivers every few seconds, and never returns.
pub(crate) async fn run(log: Arc<Log>, outbox: Arc<AuditOutbox>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        deliver(&log, &outbox).await;
    }
}

/// Returns when the audit has everything that is in the outbox now.
pub(crate) async fn deliver(log: &Log, outbox: &AuditOutbox) {
    let all = outbox.take();
    if all.is_empty() {
        return;
    }
    // All tries have the same id, so that it is written only once.
    let request = match random_id("audit") {
        Ok(client) => RequestId { client, seq: 1 },
        Err(error) => return tracing::error!("cannot write audit events {all:?}: {error:#}"),
    };
    while let Err(status) = pass_on(log, &request, &all).await {
        if !matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Cancelled) {
            return tracing::warn!("cannot write audit events {all:?}: {}", status.message());
        }
        tokio::time::sleep(PERIOD).await;
    }
}

async fn pass_on(log: &Log, id: &RequestId, all: &[Witnessed]) -> Result<(), Status> {
    let leadership = log.replica.leadership().borrow().clone();
    match leadership.leader.filter(|_| !leadership.is_leader) {
        None => write(log, id.clone(), all.to_vec()).await,
        Some(leader) => {
            let request = convert::witness_request(id.clone(), all.to_vec());
            log.peers.witness(&leader, request).await
        }
    }
}

/// Puts the lines into the log. Only the leader can do that.
pub(crate) async fn write(log: &Log, id: RequestId, all: Vec<Witnessed>) -> Result<(), Status> {
    let command = Command::Witness(all);
    log.propose(&Principal::own("leader"), Some(id), command).await.map(drop)
}
