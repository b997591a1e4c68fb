//! Collects the replicas' recent log lines, metrics and audit lines for `rowen debug bundle`.
//!
//! Bundles are made during incidents, so nothing here needs a quorum, and every step has a time limit. A part that is
//! unavailable is replaced by the reason.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesOrdered};
use rowen_api::v1;
use rowen_raft::{RaftMember, task};
use tonic::Status;

use super::{access, shared::Answers};
use crate::{
    http,
    identity::principal::{Principal, Right},
    monitoring::recent_log,
    server::Server,
};

/// The time limit of one step. A peer has twice as long, so that it can still send its log if its metrics time out.
const STEP: Duration = Duration::from_secs(3);
const METRICS_BYTES: usize = 1 << 20;
const AUDIT_BYTES: usize = 512 << 10;
const AUDIT_LINES: usize = 1_000;

/// One message for this replica, and then one for each of the other members.
pub(super) fn collect(server: &Arc<Server>, caller: &Principal) -> Answers<v1::Diagnostics> {
    server.audit.done(caller, "collect diagnostics");
    let own = local_with_audit(server.clone(), caller.rights.contains(&Right::ReadAudit)).boxed();
    let members = server.log.replica.members().into_iter().map(|status| status.member);
    let peers = members.filter(|member| member.id != server.log.replica.id());
    let peers = peers.map(|peer| of_peer(server.clone(), peer).boxed());
    Box::pin(std::iter::once(own).chain(peers).collect::<FuturesOrdered<_>>().map(Ok))
}

/// This replica's log and metrics.
pub(super) async fn local(server: &Arc<Server>) -> v1::Diagnostics {
    let mut found = v1::Diagnostics {
        replica: server.log.replica.id().0,
        addr: server.config.address(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        log: recent_log::lines(),
        ..Default::default()
    };
    match within(STEP, http::metrics_text(server.clone())).await {
        Ok(text) => {
            found.metrics = first_bytes(text.lines().map(str::to_owned), METRICS_BYTES);
            if found.metrics.len() < text.lines().count() {
                found.errors.push("the metrics are truncated".to_owned());
            }
        }
        Err(why) => found.errors.push(format!("cannot read the metrics: {why}")),
    }
    found
}

async fn local_with_audit(server: Arc<Server>, may_read_audit: bool) -> v1::Diagnostics {
    let mut found = local(&server).await;
    if may_read_audit {
        let read = async {
            let lines = task::blocking(move || newest_audit_lines(&server)).await;
            lines.map_err(|error| Status::internal(error.to_string()))
        };
        match within(STEP, read).await {
            Ok(lines) => found.audit = lines,
            Err(why) => found.errors.push(format!("cannot read the audit log: {why}")),
        }
    }
    found
}

async fn of_peer(server: Arc<Server>, peer: RaftMember) -> v1::Diagnostics {
    let found = within(2 * STEP, server.log.peers.diagnostics(&peer, 2 * STEP)).await;
    let found = found.unwrap_or_else(|why| v1::Diagnostics {
        errors: vec![format!("the replica is down or unreachable: {why}")],
        ..Default::default()
    });
    v1::Diagnostics { replica: peer.id.0, addr: peer.addr, ..found }
}

/// Reads backward until a limit is reached or the archive has no older line. It blocks on the disk.
fn newest_audit_lines(server: &Server) -> Vec<String> {
    let numbers = (1..=server.log.view().audit_head().number).rev().take(AUDIT_LINES);
    let lines = numbers.map_while(|number| access::line(server.log.replica.archive(), number).ok());
    let mut lines = first_bytes(lines, AUDIT_BYTES);
    lines.reverse();
    lines
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, String> {
    match tokio::time::timeout(limit, work).await {
        Ok(result) => result.map_err(|status| status.message().to_owned()),
        Err(_) => Err(format!("timed out after {} s", limit.as_secs())),
    }
}

/// The first lines that together have at most `limit` bytes, including their line breaks.
fn first_bytes(lines: impl Iterator<Item = String>, limit: usize) -> Vec<String> {
    let mut bytes = 0;
    let fits = |line: &String| {
        bytes += line.len() + 1;
        bytes <= limit
    };
    lines.take_while(fits).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_lines_within_the_limit_are_kept() {
        let check =
            |limit| first_bytes(["abc", "de", "f"].into_iter().map(str::to_owned), limit).join(" ");
        assert_eq!([check(3), check(6), check(7), check(99)], ["", "abc", "abc de", "abc de f"]);
    }
}
