//! Writes agent reports to the log. Reports that arrive while an entry is being written are batched into the next
//! entry. A thousand simultaneous reports therefore need only a few entries, and a single report never waits for a
//! batch to fill.
//!
//! A report is acknowledged after its entry is committed. Only one entry is in flight at a time, so each agent's
//! reports are applied in the order in which they were sent. This module does not interpret reports.

use std::{collections::VecDeque, sync::Arc};

use rowen_api::v1::{ReportAck, ServerMessage, server_message};
use rowen_state::{Command, NodeId, TaskReport};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tonic::Status;

use crate::{auth::principal::Principal, server::Server};

/// How many reports may wait. If there are more, the streams of the agents wait.
pub(crate) const WAITING: usize = 4_096;
/// Largest sum of reports in one entry. An entry may have 4 MiB.
const ENTRY_BYTES: usize = 1 << 20;
/// Size of a task's report without its message, rounded up.
const TASK_BYTES: usize = 96;

/// One agent's report.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) node: NodeId,
    /// The agent's number for this report. The acknowledgement contains it.
    pub(crate) seq: u64,
    pub(crate) tasks: Vec<TaskReport>,
    /// Where the acknowledgement goes.
    pub(crate) outgoing: mpsc::Sender<Result<ServerMessage, Status>>,
    /// Counts against the messages that the agent may have open at once.
    pub(crate) _permit: OwnedSemaphorePermit,
}

impl Report {
    fn bytes(&self) -> usize {
        let more = |said: &rowen_state::InstanceReport| {
            said.probe_got.as_ref().map_or(0, String::len)
                + said.cached.as_ref().map_or(0, |keys| 20 * keys.len())
        };
        let bytes =
            |task: &TaskReport| task.message.len() + task.instance.as_deref().map_or(0, more);
        self.tasks.iter().map(|task| TASK_BYTES + bytes(task)).sum()
    }
}

/// Puts reports into the log until all senders are dropped.
pub(crate) async fn run(server: Arc<Server>, mut sent: mpsc::Receiver<Report>) {
    let mut waiting = VecDeque::new();
    loop {
        if waiting.is_empty() {
            let Some(report) = sent.recv().await else { return };
            waiting.push_back(report);
        }
        while waiting.len() < WAITING
            && let Ok(report) = sent.try_recv()
        {
            waiting.push_back(report);
        }
        let together = next_entry(&mut waiting);
        commit(&server, together).await;
    }
}

/// Takes as many reports from the front as fit into one entry, and at least one.
fn next_entry(waiting: &mut VecDeque<Report>) -> Vec<Report> {
    let mut bytes = 0;
    let fits = waiting.iter().take_while(|report| {
        bytes += report.bytes();
        bytes <= ENTRY_BYTES
    });
    let count = fits.count().clamp(1, waiting.len());
    waiting.drain(..count).collect()
}

async fn commit(server: &Server, mut together: Vec<Report>) {
    let nodes: Vec<NodeId> = together.iter().map(|report| report.node).collect();
    let tasks = together.iter_mut().flat_map(|report| std::mem::take(&mut report.tasks)).collect();
    let principal = principal(server, &nodes);
    if let Err(status) = server.propose(&principal, None, Command::Report(tasks)).await {
        let reports = together.len();
        tracing::warn!(%status, reports, "reports were not committed; the agents will resend them");
        return;
    }
    for Report { seq, outgoing, .. } in together {
        let kind = Some(server_message::Kind::ReportAck(ReportAck { seq }));
        // If the agent does not read, this is lost, and the agent sends the report again.
        let _ = outgoing.try_send(Ok(ServerMessage { kind }));
    }
}

/// In whose name the entry is written: that of the agent, or `agents` if there are several. Each report names its node.
fn principal(server: &Server, nodes: &[NodeId]) -> Principal {
    let first = nodes.first().copied().filter(|first| nodes.iter().all(|node| node == first));
    let view = server.view();
    match first.and_then(|node| view.nodes().get(node)) {
        Some(node) => Principal::agent(&node.name),
        None => Principal::own("agents"),
    }
}

#[cfg(test)]
mod tests {
    use rowen_state::{AllocationId, Epoch, TaskPhase};
    use tokio::sync::Semaphore;

    use super::*;

    fn report(node: u32, tasks: usize, message: usize) -> Report {
        let task = TaskReport {
            node: NodeId(node),
            allocation: AllocationId(1),
            rank: 0,
            epoch: Epoch::default(),
            phase: TaskPhase::Running,
            port: 0,
            message: "m".repeat(message),
            usage: None,
            instance: None,
            ended_ms: Default::default(),
        };
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        Report {
            node: NodeId(node),
            seq: 1,
            tasks: vec![task; tasks],
            outgoing: mpsc::channel(1).0,
            _permit: permit,
        }
    }

    /// The nodes whose reports went into each entry.
    fn entries(reports: Vec<Report>) -> Vec<Vec<u32>> {
        let mut waiting = VecDeque::from(reports);
        let mut entries = Vec::new();
        while !waiting.is_empty() {
            let entry = next_entry(&mut waiting);
            entries.push(entry.iter().map(|report| report.node.0).collect());
        }
        entries
    }

    #[test]
    fn what_waits_goes_together_in_its_order_and_no_entry_outgrows_the_log() {
        assert_eq!(entries(vec![report(3, 1, 0)]), [[3]]);
        assert_eq!(entries((0..1_000).map(|n| report(n, 2, 20)).collect()).len(), 1);
        let half = ENTRY_BYTES / (TASK_BYTES + 500) / 2;
        let reports = vec![report(1, half, 500), report(2, half, 500), report(3, half, 500)];
        assert_eq!(entries(reports), [vec![1, 2], vec![3]]);
        // A report that is larger than the limit gets an entry of its own.
        assert_eq!(entries(vec![report(1, 4 * half, 500), report(2, 1, 0)]), [vec![1], vec![2]]);
    }

    #[test]
    fn the_largest_message_still_encodes_within_the_bound() {
        let tasks = vec![report(1, 1, 500).tasks.remove(0); 100];
        let bytes = rowen_state::codec::encode(
            1,
            rowen_state::Entry {
                at_ms: 1,
                principal: "agents".into(),
                request: None,
                command: Command::Report(tasks.clone()),
            },
        );
        let counted = tasks.iter().map(|task| TASK_BYTES + task.message.len()).sum::<usize>();
        assert!(bytes.unwrap().len() <= counted, "an entry is larger than it was taken to be");
    }
}
