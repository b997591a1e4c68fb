//! Calculates how long tasks can outlive the last contact with their node.

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    scheduler::{
        nodes::{Allocation, Node},
        timing::Timing,
    },
};

use crate::leader::testimony::with_drift;

/// The time from the expiry of a node's timeout until the node kills the allocation's tasks.
pub(super) fn exit_ms(cluster: &Cluster, node: &Node, allocation: &Allocation) -> u64 {
    tolerance_ms(allocation) + allocation.fencing_notice_ms(node, cluster.meta().incarnation)
}

fn tolerance_ms(allocation: &Allocation) -> u64 {
    if planted(Bug::ToleranceNotAwaited) { 0 } else { *allocation.service.tolerance_ms }
}

/// The longest tolerance plus grace period of any task that may be running. Failure grace periods do not shorten it,
/// because any agent may have launched a task that a restored backup lacks.
pub(super) fn longest_exit_ms(cluster: &Cluster) -> u64 {
    let known = cluster.allocations().values().map(|own| tolerance_ms(own) + own.notice_ms);
    // After a restore, jobs may run that the state does not know to be running. A job's own tolerance counts even if it
    // exceeds every limit, because its attempt may have started under a higher one.
    let limits = cluster.queues().values().map(|queue| *queue.spec.max_tolerance_ms);
    let limit_ms = limits.fold(cluster.meta().default_tolerance_ms(), u64::max);
    let jobs = cluster.jobs().values().filter(|job| cluster.is_unsure_of(job.id));
    let unknown = jobs.map(|job| match planted(Bug::RestoreIgnoresTolerance) {
        false => limit_ms.max(*job.spec.control.tolerance_ms) + job.spec.notice_ms,
        true => job.spec.notice_ms,
    });
    known.chain(unknown).max().unwrap_or(0)
}

/// The margin, rounded up: (node lease + `exit_ms` + kill time) × (1 + drift). After a silence of that length, all tasks
/// of the node have surely ended.
pub(super) fn until_lost_ms(timing: Timing, exit_ms: u64) -> u64 {
    if planted(Bug::NoMargin) {
        return timing.node_lease_ms;
    }
    with_drift(timing.node_lease_ms + exit_ms + timing.kill_ms, timing.drift_ppm)
}
