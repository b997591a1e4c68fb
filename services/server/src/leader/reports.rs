//! Writes the registrations and the reports of agents to the log. Those that arrive while an entry is being written are
//! batched into the next entry. A thousand simultaneous reports therefore need only a few entries, and a single report
//! never waits for a batch to fill.
//!
//! One task writes all of them, so each agent's reports are applied in order, and never before an earlier registration
//! or checkpoint.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use futures::future::join_all;
use rowen_api::v1::{ReportAck, server_message::Kind};
use rowen_state::{
    command::Command,
    model::NodeId,
    scheduler::nodes::{InstanceReport, NodeChange, TaskReport},
};
use tokio::time::timeout;

use super::{
    agents::Item,
    checkpoints::Checkpoints,
    leading::Leading,
    requests::{Registration, Report, ToLog},
};
use crate::{
    batches,
    consensus::log::Log,
    identity::principal::Principal,
    leader::{job_starts::Starting, state::Leader},
    system_time::boot_ms,
};

/// The largest sum of reports in one entry. An entry may have 4 MiB.
const ENTRY_BYTES: usize = 1 << 20;
/// The size of a task's report without its message, rounded up.
const TASK_BYTES: usize = 96;
/// The largest size of a registration without its tasks and ports.
const NODE_BYTES: usize = 1_024;

/// Runs until it is aborted at the end of the term.
pub(super) async fn run(leader: Arc<Leader>, leading: Arc<Leading>) {
    let mut checkpoints = Checkpoints::default();
    loop {
        match checkpoints.due_in(boot_ms()) {
            Some(pause) => drop(timeout(pause, leading.reports.wait()).await),
            None => leading.reports.wait().await,
        }
        let (mut registrations, mut reports) = (Vec::new(), Vec::new());
        for request in leading.reports.take() {
            match request {
                ToLog::Registration(one) => registrations.push(one),
                ToLog::Report(one) => reports.push(one),
                ToLog::Checkpoint(one) => checkpoints.add(one.allocation, (one.node, one.command)),
            }
        }
        let registered = registrations.iter().flat_map(|one| &one.report.tasks);
        let tasks = registered.chain(reports.iter().flat_map(|one| &one.tasks));
        let exits = tasks.filter(|task| !task.phase.live()).map(|task| task.allocation);
        let due = checkpoints.take_due(exits, boot_ms());
        join_all(due.into_iter().map(|(node, command)| save(&leader, node, command))).await;
        let size = |Registration { report, .. }: &Registration| {
            NODE_BYTES + 3 * report.ports.len() + bytes(&report.tasks)
        };
        let entries = batches::by_size(registrations, ENTRY_BYTES, |one| size(one));
        join_all(entries.into_iter().map(|batch| register(&leader, batch))).await;
        for batch in batches::by_size(reports, ENTRY_BYTES, |report| bytes(&report.tasks)) {
            commit(&leader, batch).await;
        }
    }
}

fn bytes(tasks: &[TaskReport]) -> usize {
    let more = |instance: &InstanceReport| {
        instance.probe_got.as_ref().map_or(0, String::len)
            + instance.cached.as_ref().map_or(0, |keys| 20 * keys.len())
    };
    let bytes = |task: &TaskReport| task.message.len() + task.instance.as_deref().map_or(0, more);
    tasks.iter().map(|task| TASK_BYTES + bytes(task)).sum()
}

async fn register(leader: &Leader, batch: impl IntoIterator<Item = Box<Registration>>) {
    let batch: Vec<_> = batch.into_iter().collect();
    let principal = principal(&leader.log, batch.iter().map(|one| one.report.node));
    let starting =
        Starting::among(&leader.log.view(), batch.iter().flat_map(|one| &one.report.tasks));
    let (mut changes, waiting): (Vec<NodeChange>, Vec<_>) = batch
        .into_iter()
        .map(|one| (NodeChange::UpWithFailureNotices(Box::new(one.report)), one.logged))
        .unzip();
    let command = match changes.len() {
        1 => changes.remove(0).into(),
        _ => Command::Nodes(changes),
    };
    let index = leader.log.commit(&principal, None, command).await.map(|done| done.index);
    starting.record(&leader.log.view(), &leader.job_starts);
    for logged in waiting {
        let _ = logged.send(index.clone()); // The agent may have disconnected.
    }
}

async fn save(leader: &Leader, node: NodeId, checkpoint: Command) {
    let principal = principal(&leader.log, std::iter::once(node));
    if let Err(status) = leader.log.commit(&principal, None, checkpoint).await {
        tracing::debug!(%status, %node, "a checkpoint was not committed");
    }
}

async fn commit(leader: &Leader, mut batch: Vec<Report>) {
    let principal = principal(&leader.log, batch.iter().map(|report| report.node));
    let starting =
        Starting::among(&leader.log.view(), batch.iter().flat_map(|report| &report.tasks));
    let tasks = batch.iter_mut().flat_map(|report| std::mem::take(&mut report.tasks)).collect();
    if let Err(status) = leader.log.commit(&principal, None, Command::Report(tasks)).await {
        let reports = batch.len();
        tracing::warn!(%status, reports, "reports were not committed; the agents will resend them");
        return;
    }
    starting.record(&leader.log.view(), &leader.job_starts);
    for Report { seq, outgoing, .. } in batch {
        // If the queue is full, the agent sends the report again.
        let ack = ReportAck { seq: seq.load(Relaxed) };
        let _ = outgoing.try_send(Item::Message(Kind::ReportAck(ack)));
    }
}

/// The principal of an entry: the agent, or `agents` if there are several.
fn principal(log: &Log, mut nodes: impl Iterator<Item = NodeId>) -> Principal {
    let only = nodes.next().filter(|first| nodes.all(|node| node == *first));
    let view = log.view();
    match only.and_then(|node| view.nodes().get(node)) {
        Some(node) => Principal::agent(&node.name),
        None => Principal::own("agents"),
    }
}

#[cfg(test)]
mod tests {
    use rowen_state::{
        command::Entry,
        model::{AllocationId, Epoch},
        scheduler::nodes::TaskPhase,
    };
    use tokio::sync::{Semaphore, mpsc};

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
            steps: Default::default(),
            cause: None.into(),
        };
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        Report {
            node: NodeId(node),
            seq: Arc::default(),
            tasks: vec![task; tasks],
            outgoing: mpsc::channel(1).0,
            _permit: permit,
        }
    }

    /// The nodes whose reports went into each entry.
    fn entries(reports: Vec<Report>) -> Vec<Vec<u32>> {
        let entries = batches::by_size(reports, ENTRY_BYTES, |report| bytes(&report.tasks));
        entries.iter().map(|entry| entry.iter().map(|report| report.node.0).collect()).collect()
    }

    #[test]
    fn reports_are_batched_in_order_up_to_the_size_limit() {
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
        let bytes = rowen_state::model::codec::encode(
            1,
            Entry {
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
