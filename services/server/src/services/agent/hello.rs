//! Registers an agent that has sent its hello. If nothing has changed on its node, that needs no log entry.
//!
//! A hello can arrive after a newer one of the same agent. If it were logged, the tasks that the agent has launched since
//! would count as lost while they are running. The state rejects such a hello only if the newer one was logged, so this
//! module prevents the other cases. See `docs/designs/0020-agent-streams.md`.

use std::{sync::Arc, time::Duration};

use futures::StreamExt as _;
use rowen_api::{
    AGENT_PROTOCOL,
    v1::{self, agent_message, server_message},
};
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::NodeId,
    scheduler::{
        nodes::{Liveness, NodeReport},
        timing::Timing,
    },
};
use rowen_tls::Certificate;
use tokio::sync::{mpsc, oneshot};
use tonic::Code;

use super::session::{Incoming, Session, come_again, not_leading};
use crate::{
    consensus::{incarnation, timing},
    convert,
    leader::{
        admission::Handshake,
        agents::{Connection, Item, Machine},
        heartbeats,
        leading::Leading,
        requests::{Registration, ToConfirm, ToLog},
    },
    mutex::lock,
    server::Server,
    services::join,
    system_time::boot_ms,
};

/// How long an agent may take to send its hello, and again to respond to the welcome.
pub(super) const HELLO_LIMIT: Duration = Duration::from_secs(10);

/// The next message of an agent that is registering.
pub(super) async fn next(incoming: &mut Incoming) -> Option<agent_message::Kind> {
    tokio::time::timeout(HELLO_LIMIT, incoming.next()).await.ok()??.ok()?.kind
}

/// Returns the agent's session, and the first message after the hello if that had to be read.
pub(super) async fn register(
    server: Arc<Server>,
    (mut hello, certificate): (v1::Hello, Option<Arc<Certificate>>),
    incoming: &mut Incoming,
    outgoing: &mpsc::Sender<Item>,
) -> Result<(Session, Option<agent_message::Kind>), v1::Refused> {
    check_identity(&server, &hello.node, certificate.as_deref())?;
    check_release(&hello)?;
    if let Some(node) = server.log.view().node_named(&hello.node) {
        lock(&server.leader.hellos).record(node.id, boot_ms());
        if node.is_guest() {
            // A guest is never a witness, and cannot move the cluster's clock.
            (hello.witness_key, hello.cluster_ms) = Default::default();
        }
    }
    let leading = lead(&server, &hello).inspect_err(|refused| {
        // An agent that has never reached the leader needs its standby streams to show which replicas it can reach.
        if !refused.leader.is_empty()
            && let Some(list) =
                join::new_standbys(&server, &server.log.view(), &hello.node, &mut Vec::new())
        {
            let _ = outgoing.try_send(Item::Message(list));
        }
    })?;
    let report = check_node(&server.log.view(), &leading, &hello)?;
    let node = report.node;
    let _handshake = admit(&server, &leading, node)?;
    let number = leading.sessions.number_hello(&report).ok_or_else(disconnected)?;
    let timing = timing::in_force(&server.log, &server.log.view());
    let (confirm, confirmed) = oneshot::channel();
    leading.heartbeats.push(ToConfirm::Hello(node, confirm));
    tokio::select! {
        confirmed = confirmed => confirmed.map_err(|_| not_leading(&server))?,
        () = outgoing.closed() => return Err(disconnected()),
    }
    leading.clock.catch_up(server.log.view().now_ms(), hello.cluster_ms);
    let welcome = welcome(&server.log.view(), node, leading.fence, timing);
    let welcome = Item::Message(server_message::Kind::Welcome(welcome));
    outgoing.try_send(welcome).map_err(|_| disconnected())?;

    let mut first = None;
    let came = match resume(&server, &leading, &report) {
        Some(came) => came,
        None => {
            if may_have_resumed(&server.log.view(), &report) {
                // A response to the welcome proves that the agent has not used another stream with an earlier leader.
                first = Some(next(incoming).await.ok_or_else(disconnected)?);
            }
            log(&server, &leading, report).await?
        }
    };
    let machine = Machine {
        buyer_access: hello.buyer_access(),
        accounts: hello.accounts,
        runs_pods: hello.runs_pods,
        resolves_sources: hello.resolves_sources,
        peer_access: hello
            .peer_access
            .filter(|access| access.certificate.len() + access.secret.len() <= 4_096),
        folder: hello.folder,
        hardware: hello.gpus,
        unlimited: hello.unlimited,
        unenforced: hello
            .unenforced
            .filter(|why| why.cores_and_memory.len() + why.gpus.len() <= 1_024),
        certificate,
    };
    let stream = (node, number, came);
    let connection = Connection::new(&server.log.view(), stream, timing, machine, outgoing.clone());
    if !leading.sessions.attach(&connection) {
        return Err(not_leading(&server));
    }
    connection.push(Item::Registered(Arc::downgrade(&connection), leading.fence));
    tracing::info!(node = hello.node, "agent attached");
    let session =
        Session::new(server, leading, connection, outgoing.clone(), (hello.node, hello.boot_id));
    Ok((session, first))
}

pub(super) fn check_identity(
    server: &Server,
    node: &str,
    certificate: Option<&Certificate>,
) -> Result<(), v1::Refused> {
    let only = certificate.map(|own| &own.identity.name);
    let Some(only) = only.filter(|only| *only != node) else { return Ok(()) };
    server.audit.denied(format!("agent/{only}"), format!("speak for node {node:.64}"));
    Err(permanent(format!(
        "the certificate belongs to agent/{only}; issue a certificate for agent/{node}"
    )))
}

/// Refuses an agent older than 0.6.0, the first release that enforces failure grace periods.
///
/// Its node then counts as cut off. The refusal is neither permanent nor `until_mended`, so the agent keeps its tasks as
/// it does in an outage. The state has never recorded that it enforces the short period, so the leader waits for the whole
/// grace period of each task before it frees the GPUs.
fn check_release(hello: &v1::Hello) -> Result<(), v1::Refused> {
    if hello.enforces_failure_notices {
        return Ok(());
    }
    let why = format!(
        "the agent of {:.64} runs Rowen {:.32}, but the cluster needs 0.6.0 or later; restart the agent with Rowen {}",
        hello.node,
        hello.version,
        env!("CARGO_PKG_VERSION")
    );
    Err(v1::Refused { why, ..Default::default() })
}

/// Fails unless this replica leads, and the agent has not seen a newer leader.
fn lead(server: &Server, hello: &v1::Hello) -> Result<Arc<Leading>, v1::Refused> {
    if hello.protocol != AGENT_PROTOCOL {
        return Err(permanent(format!(
            "the agent uses protocol {}, but this replica uses {AGENT_PROTOCOL}; run the same \
             version of Rowen on both",
            hello.protocol
        )));
    }
    // This refusal is not `until_mended`, which would make the node stop vouching for its peers.
    incarnation::check_claim(
        &server.log,
        &server.monitor.claims,
        "agent",
        &hello.node,
        incarnation::of_fence(hello.highest_term),
    )
    .map_err(|why| v1::Refused { why, ..Default::default() })?;
    let leading = server.leader.leading().filter(|leading| {
        leading.fence >= hello.highest_term && heartbeats::is_current(&server.log, leading)
    });
    leading.ok_or_else(|| not_leading(server))
}

fn check_node(
    view: &Cluster,
    leading: &Leading,
    hello: &v1::Hello,
) -> Result<NodeReport, v1::Refused> {
    let Some(node) = view.node_named(&hello.node) else {
        // The agent may try again, because an operator may be about to add the node.
        return Err(until_mended(format!(
            "the fabric has no node {}; add it with `rowen fabric set`, or correct --node; to join again \
             with a token, delete `tls` in the agent's --dir",
            hello.node
        )));
    };
    if node.liveness == Liveness::Up && leading.sessions.is_anothers(node.id, &hello.folder) {
        return Err(until_mended(format!(
            "an agent on {} is already registered as {}; give each machine a unique node \
             name, or stop that agent",
            node.addr, hello.node
        )));
    }
    let mut report =
        convert::node_report(node.id, hello).map_err(|error| permanent(error.to_string()))?;
    report.healthy.0 |= convert::finishing_gpus(node, hello).0;
    Ok(report)
}

/// Limits concurrent registrations. After a leader change, thousands of agents connect at once.
fn admit(server: &Server, leading: &Leading, node: NodeId) -> Result<Handshake, v1::Refused> {
    let per_s = server.config.agents_per_s;
    leading.sessions.admit(node, boot_ms(), per_s).map_err(|retry_after_ms| v1::Refused {
        why: "too many agents are connecting at once".into(),
        retry_after_ms,
        ..Default::default()
    })
}

fn welcome(view: &Cluster, node: NodeId, term: u64, timing: Timing) -> v1::Welcome {
    let witnessing = view.nodes().get(node).map(|row| &row.witnessing);
    v1::Welcome {
        saved_witnesses: witnessing.and_then(|of| convert::witness_set_id(view, &of.saved)),
        next_witnesses: witnessing.and_then(|of| convert::witness_set_id(view, of.next.as_ref()?)),
        term,
        node_lease_ms: timing.node_lease_ms,
        heartbeat_ms: timing.heartbeat_interval_ms(view.nodes().len()),
        kill_ms: timing.kill_ms,
        hears_gpu_health: true,
        accepts_port_health: true,
        hears_checkpoints: true,
        tells_revoked: true,
        takes_logs: true,
    }
}

/// Continues the node's existing registration, and returns its log index.
fn resume(server: &Server, leading: &Leading, report: &NodeReport) -> Option<u64> {
    let mut watch = lock(&leading.watch);
    let view = server.log.view();
    let node = view.nodes().get(report.node)?;
    // If an older release has registered the node, the log must record that its agent now enforces failure grace periods.
    let is_recorded = node.failure_notices_since.is_some();
    (is_recorded && view.is_resumable(report) && watch.resume(node, boot_ms())).then_some(node.came)
}

/// Whether the agent may have sent a newer hello that is not in the log.
fn may_have_resumed(view: &Cluster, report: &NodeReport) -> bool {
    view.nodes().get(report.node).is_some_and(|node| node.boot_id == report.boot_id)
}

/// Logs a registration, and returns its log index.
async fn log(server: &Server, leading: &Leading, report: NodeReport) -> Result<u64, v1::Refused> {
    let summary = NodeReport { tasks: Vec::new(), ..report.clone() };
    let known_addr = server.log.view().nodes().get(report.node).map(|node| node.addr.clone());
    let (logged, index) = oneshot::channel();
    let enqueue = |report| {
        let registration = Box::new(Registration { report, logged });
        leading.reports.push(ToLog::Registration(registration));
    };
    leading.sessions.if_newest(report, enqueue).ok_or_else(disconnected)?;
    let index = index.await.map_err(|_| not_leading(server))?;
    let index = index.map_err(|status| v1::Refused {
        why: status.message().to_owned(),
        until_mended: status.code() == Code::FailedPrecondition,
        ..Default::default()
    })?;
    let view = server.log.view();
    let is_accepted = view.nodes().get(summary.node).is_some_and(|node| {
        (node.came, node.said_ms, &node.folder) == (index, summary.said_ms, &summary.folder)
    });
    if !is_accepted {
        // Apply has skipped this part of a batch, or a newer hello has replaced it.
        return Err(match view.may_come(&summary) {
            Err(why) => until_mended(Words::new(&view, Reader::Everything).refusal(&why).sentence),
            Ok(()) => come_again(server),
        });
    }
    if known_addr.is_some_and(|addr| !addr.is_empty() && addr != summary.addr) {
        leading.gangs.clear();
    }
    Ok(index)
}

fn disconnected() -> v1::Refused {
    v1::Refused { why: "the agent disconnected".into(), ..Default::default() }
}

/// The agent may try again, but it is rejected until an operator fixes the cause.
fn until_mended(why: String) -> v1::Refused {
    v1::Refused { why, until_mended: true, ..Default::default() }
}

fn permanent(why: String) -> v1::Refused {
    v1::Refused { why, r#final: true, ..Default::default() }
}
