//! Decides which nodes are late: they have missed some heartbeats, or have not reached this leader. A late node receives no
//! new work and is not for sale, but nothing stops there. The time is an argument.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    model::NodeId,
    scheduler::{
        nodes::{Liveness, Node, NodeChange},
        timing::Timing,
    },
};

use super::heard::Heard;

/// A node is late after two heartbeat intervals, plus this time for the network and the leader.
const SLACK_MS: u64 = 500;
/// Agents reconnect without waiting for their next heartbeat, so a new leader waits no longer for them.
const ROLL_CALL_MAX_MS: u64 = 10_000;

/// The nodes that this leader has to check.
#[derive(Clone, Debug)]
pub(super) struct Late {
    began_ms: u64,
    /// The nodes that have not reached this leader, although the state lists them as up and not as late.
    unreached: BTreeSet<NodeId>,
    /// The nodes that the state lists as late.
    marked: BTreeSet<NodeId>,
    /// No node that is not marked has been silent since an earlier time.
    oldest_ms: u64,
    /// The time of the last check.
    pub(super) checked_ms: u64,
    /// Silence before this time does not count.
    excused_ms: u64,
}

impl Late {
    pub(super) fn new(cluster: &Cluster, now_ms: u64) -> Late {
        let up = cluster.nodes().values().filter(|node| node.liveness == Liveness::Up);
        let (marked, unreached): (Vec<_>, Vec<_>) = up.partition(|node| *node.is_late);
        let [marked, unreached] =
            [marked, unreached].map(|all| all.into_iter().map(|node| node.id).collect());
        Late {
            began_ms: now_ms,
            unreached,
            marked,
            oldest_ms: now_ms,
            checked_ms: now_ms,
            excused_ms: now_ms,
        }
    }

    pub(super) fn reached(&mut self, node: NodeId) {
        self.unreached.remove(&node);
    }

    /// Takes over a row that has changed or was removed.
    pub(super) fn follow(&mut self, id: NodeId, node: Option<&Node>) {
        let up = node.filter(|node| node.liveness == Liveness::Up);
        match up.is_some_and(|node| *node.is_late) {
            true => _ = self.marked.insert(id),
            false if self.marked.remove(&id) => self.oldest_ms = 0,
            false => {}
        }
        if up.is_none_or(|node| *node.is_late) {
            self.unreached.remove(&id);
        }
    }

    pub(super) fn has_reached_all(&self) -> bool {
        self.unreached.is_empty()
    }

    /// The changes that bring the state up to date. While all agents send heartbeats, this visits the nodes about once
    /// per heartbeat interval.
    pub(super) fn changes(
        &mut self,
        cluster: &Cluster,
        timing: Timing,
        nodes: &BTreeMap<NodeId, Heard>,
        now_ms: u64,
    ) -> Vec<NodeChange> {
        // Agents keep the interval of an earlier timing until their next heartbeat.
        let earlier = cluster.meta().timing.and_then(|in_force| in_force.earlier);
        let timing = earlier.map_or(timing, |earlier| earlier.widest(timing));
        let late_ms = 2 * timing.heartbeat_interval_ms(cluster.nodes().len()) + SLACK_MS;
        if now_ms > std::mem::replace(&mut self.checked_ms, now_ms) + late_ms / 2 {
            self.excused_ms = now_ms; // This leader was paused, so the heartbeats may be waiting in its sockets.
        }
        let is_overdue = |at_ms: u64| now_ms > at_ms + late_ms;
        let has_returned = |id: &&NodeId| {
            nodes.get(id).and_then(|heard| heard.renewed_ms).is_some_and(|ms| !is_overdue(ms))
        };
        let returned = self.marked.iter().filter(has_returned);
        let mut changes: Vec<(NodeId, bool)> = returned.map(|id| (*id, false)).collect();
        let mut late = BTreeSet::new();
        if now_ms > self.began_ms + late_ms.min(ROLL_CALL_MAX_MS) {
            late.clone_from(&self.unreached);
        }
        if is_overdue(self.oldest_ms.max(self.excused_ms)) {
            self.oldest_ms = now_ms;
            for (id, heard) in nodes.iter().filter(|(id, _)| !self.marked.contains(id)) {
                if heard.proposed.is_none() {
                    self.oldest_ms = self.oldest_ms.min(heard.at_ms);
                    late.extend(is_overdue(heard.at_ms).then_some(*id));
                }
            }
        }
        changes.extend(late.into_iter().map(|id| (id, true)));
        let change = |(id, is_late)| {
            let node = cluster.nodes().get(id).filter(|node| node.liveness == Liveness::Up)?;
            Some(NodeChange::Late(id, node.came, is_late))
        };
        changes.into_iter().filter_map(change).collect()
    }
}
