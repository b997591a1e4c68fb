//! Takes nodes out of service whose agents report a task that has survived SIGKILL.

use std::{sync::Arc, time::Duration};

use rowen_api::released::SURVIVED_SIGKILL;
use rowen_state::{
    Cluster,
    command::Command,
    model::JobId,
    scheduler::nodes::{Duty, Node, Owner},
};

use crate::{identity::principal::Principal, leader::state::Leader};

const PERIOD: Duration = Duration::from_secs(5);
/// If more than one in this many nodes is affected, the cause is probably shared, such as a file server. Further nodes
/// are then only cordoned, because a drain would stop tasks that can still recover.
const DRAINED_ONE_IN: usize = 20;

/// The jobs whose tasks on this node should have been killed by now.
pub(crate) fn overdue_jobs(view: &Cluster, node: &Node) -> Vec<JobId> {
    let allocations = node.owners().into_iter().filter_map(|id| view.allocations().get(id));
    let jobs = allocations.filter_map(|allocation| {
        let Owner::Gang { job, .. } = allocation.owner else { return None };
        let runs_here =
            allocation.tasks.iter().any(|task| task.node == node.id && task.phase.live());
        (runs_here && allocation.stop.as_ref()?.deadline_ms < view.now_ms()).then_some(job)
    });
    jobs.collect()
}

/// Whether the node would be drained again. An agent that has restarted takes a minute to report the task.
pub(crate) fn persists(leader: &Leader, view: &Cluster, node: &Node) -> bool {
    let Some(leading) = leader.leading().filter(|_| node.reason == SURVIVED_SIGKILL) else {
        return false;
    };
    leading.sessions.with_unkillable_tasks().contains(&node.id)
        || !overdue_jobs(view, node).is_empty()
}

/// Runs as long as the replica does, and acts while it is the leader.
pub(crate) async fn run(leader: Arc<Leader>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        drain(&leader).await;
    }
}

/// Drains each affected node that is still in service. Only an operator returns it to service.
async fn drain(leader: &Leader) {
    let Some(leading) = leader.leading() else { return };
    let (nodes, view) = (leading.sessions.with_unkillable_tasks(), leader.log.view());
    let is_shared = nodes.len() > view.nodes().len().div_ceil(DRAINED_ONE_IN);
    for node in nodes {
        if view.nodes().get(node).is_some_and(|row| row.duty == Duty::InService) {
            let command = match is_shared {
                true => Command::CordonNode { node, reason: SURVIVED_SIGKILL.into() },
                false => Command::DrainNode { node, reason: SURVIVED_SIGKILL.into() },
            };
            let _ = leader.log.propose(&Principal::own("leader"), None, command).await; // The next round tries again.
        }
    }
}
