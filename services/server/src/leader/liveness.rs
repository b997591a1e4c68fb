//! Determines which nodes are unreachable and which are lost. Only the leader tracks each node's last heartbeat; the
//! log records only that a node has become unreachable or lost.
//!
//! This module performs no IO: the time is an argument, in milliseconds on a clock that keeps running while the machine
//! is suspended.

mod heard;
mod late;
mod margins;
pub(crate) mod restore;

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    command::Command,
    model::{NodeId, Table},
    scheduler::{
        nodes::{Allocation, Liveness, Node, NodeChange, Vouching},
        restored::RestoreWait,
        sites::SiteRules,
        timing::Timing,
    },
};

use self::{
    heard::{Heard, PROPOSE_AGAIN_MAX_MS, Verdict},
    late::Late,
    margins::{exit_ms, longest_exit_ms, until_lost_ms},
    restore::Countdown,
};
use super::testimony::{Testimonies, Testimony, with_drift};

/// The least number of heartbeats in a node lease.
const BEATS_A_LEASE: u64 = 3;

/// When this leader last acknowledged a heartbeat of each node.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    /// The timing in force. Until the state has one, it is the configured one.
    timing: Timing,
    /// Log index of the entry that put it in force. 0: it is the configured one.
    since: u64,
    /// The longest times of all earlier timings, and since when they are not granted any more. Agents may still have
    /// such leases, so no node counts as lost before they have run out.
    earlier: Option<(u64, Timing)>,
    /// When to check again whether [`Command::SettleTiming`] must be proposed.
    settle_again_at_ms: u64,
    /// By this time, all leases of earlier timings have run out. Unlike `earlier`, it is never forgotten, because witnesses
    /// may have extended such a lease at its very end.
    earlier_end_ms: u64,
    /// The time of the last beat.
    awake_ms: u64,
    nodes: BTreeMap<NodeId, Heard>,
    testimonies: Testimonies,
    /// The rows with which `nodes` was last compared.
    followed: Table<NodeId, Node>,
    /// The nodes that had missed their heartbeat timeout at the last scan.
    overdue: BTreeSet<NodeId>,
    /// No other node has been silent since an earlier time, so no scan is needed until one timeout after it.
    oldest_ms: u64,
    late: Late,
    /// Set while the jobs of a restored backup wait.
    countdown: Option<Countdown>,
}

/// This leader's contact with the connected agent of a node.
pub(crate) struct Contact {
    /// When it began.
    pub(crate) first_ms: u64,
    /// When a heartbeat was last acknowledged.
    pub(crate) last_ms: u64,
    /// The witness set that the agent last confirmed.
    pub(crate) saved_index: u64,
}

impl Watch {
    /// For a new leader. It cannot know which heartbeats the previous leader acknowledged, so for all nodes the lease
    /// counts from now on. `configured` is the timing until the state has one.
    pub(crate) fn new(configured: Timing, cluster: &Cluster, now_ms: u64) -> Self {
        let mut watch = Watch {
            timing: configured,
            since: 0,
            earlier: None,
            settle_again_at_ms: 0,
            earlier_end_ms: 0,
            awake_ms: now_ms,
            nodes: BTreeMap::new(),
            testimonies: Testimonies::default(),
            followed: cluster.nodes().clone(),
            overdue: BTreeSet::new(),
            oldest_ms: now_ms,
            late: Late::new(cluster, now_ms),
            countdown: Countdown::begin(cluster, now_ms),
        };
        if let Some(in_force) = cluster.meta().timing {
            (watch.timing, watch.since) = (in_force.timing, in_force.since);
            in_force.earlier.into_iter().for_each(|earlier| watch.remember(earlier, now_ms));
        }
        for node in cluster.nodes().values().filter(|node| is_watched(node)) {
            watch.heard(node, now_ms);
        }
        watch
    }

    /// Whether a heartbeat may be acknowledged. Before that, a majority of the replicas has to confirm that this one
    /// leads, and it has to be asked after the heartbeat came. If the answer is no, the agent has to connect again.
    /// That is so if the state counts the node as silent or lost, or is about to, and if the agent was `welcomed` with
    /// a timing that is not in force any more: it would count its lease by that.
    pub(crate) fn renew(
        &mut self,
        cluster: &Cluster,
        node: NodeId,
        welcomed: Timing,
        now_ms: u64,
    ) -> bool {
        self.follow_timing(cluster, now_ms);
        if welcomed != self.timing {
            return false;
        }
        let Some(row) = cluster.nodes().get(node).filter(|row| row.liveness == Liveness::Up) else {
            return false;
        };
        let heard = self.heard(row, now_ms);
        if !heard.doomed {
            let Heard { first_ms, saved_index, .. } = *heard;
            let renewed = Heard::new(row.came, heard.at_ms.max(now_ms));
            *heard = Heard { first_ms, saved_index, renewed_ms: Some(now_ms), ..renewed };
        }
        let is_renewed = !heard.doomed;
        self.late.reached(node);
        is_renewed
    }

    /// Records that an agent has reconnected without a log entry. Fails if a verdict about the node may be on its way to
    /// the log, because only a new entry voids that.
    pub(crate) fn resume(&mut self, node: &Node, now_ms: u64) -> bool {
        let heard = self.heard(node, now_ms);
        let is_undisputed = heard.proposed.is_none();
        if is_undisputed {
            *heard = Heard::new(node.came, heard.at_ms.max(now_ms));
        }
        is_undisputed
    }

    /// Records the testimony in a heartbeat that [`Watch::renew`] has just accepted.
    pub(crate) fn testify(&mut self, cluster: &Cluster, node: NodeId, testimony: Testimony) {
        let row = cluster.nodes().get(node).filter(|row| row.came == testimony.came);
        let Some(own) = row.and_then(|row| row.witnessing.own.as_ref()) else { return };
        self.testimonies.record(node, own.key, testimony, self.timing.drift_ppm);
        self.nodes.entry(node).and_modify(|heard| heard.saved_index = testimony.said.saved_index);
    }

    /// `None` if this leader does not know the node's current connection yet.
    pub(crate) fn contact(&self, node: &Node) -> Option<Contact> {
        let heard = self.nodes.get(&node.id).filter(|heard| heard.came == node.came)?;
        Some(Contact {
            first_ms: heard.first_ms,
            last_ms: heard.at_ms,
            saved_index: heard.saved_index,
        })
    }

    /// Call this on every beat. A leader that was frozen has missed heartbeats through its own fault.
    pub(crate) fn wake(&mut self, now_ms: u64) {
        if now_ms.saturating_sub(std::mem::replace(&mut self.awake_ms, now_ms))
            > self.timing.node_lease_ms / 2
        {
            self.restart_timeouts(now_ms);
        }
    }

    /// Waits for all nodes again, as a new leader does.
    pub(crate) fn restart_timeouts(&mut self, now_ms: u64) {
        for heard in self.nodes.values_mut().filter(|heard| heard.proposed.is_none()) {
            (heard.at_ms, heard.first_ms) = (now_ms, now_ms);
        }
    }

    /// The commands that are due: for nodes that are silent or lost, and for the timing.
    pub(crate) fn due(&mut self, cluster: &Cluster, now_ms: u64) -> Vec<Command> {
        self.follow(cluster, now_ms);
        let mut commands = match &mut self.countdown {
            Some(countdown) => countdown.due(cluster, now_ms),
            None => Vec::from_iter(self.settled(cluster, now_ms)),
        };
        let remembered = self.earlier;
        // Until an agent hears of a shorter lease, it sends heartbeats as rarely as the previous timing allowed. How
        // rarely follows from the earlier interval between heartbeats, and not from the earlier lease. After a restore
        // that may be of any length.
        let earlier = cluster.meta().timing.and_then(|in_force| in_force.earlier);
        let beats_ms = earlier.map_or(0, |earlier| {
            earlier.heartbeat_interval_ms(cluster.nodes().len()) * BEATS_A_LEASE
        });
        let lease_ms = self.timing.node_lease_ms.max(beats_ms);
        let Timing { kill_ms, drift_ppm, .. } =
            earlier.map_or(self.timing, |earlier| earlier.widest(self.timing));
        self.find_overdue(lease_ms, now_ms);
        for id in &self.overdue {
            let Some(heard) = self.nodes.get_mut(id) else { continue };
            let silence_ms = now_ms.saturating_sub(heard.at_ms);
            if silence_ms <= lease_ms {
                continue;
            }
            let Some(node) = cluster.nodes().get(*id) else { continue };
            // An extension permits no launch, so it is harmless on a node without allocations. In a site that is cut off,
            // however, no node must count as faulty.
            let is_witnessed = node.witnessing.may_extend()
                && (!node.is_firm() && !node.owners().is_empty()
                    || SiteRules::survive_cuts(cluster));
            if is_witnessed {
                // An agent confirms a set only after its leases of earlier timings have run out.
                let earlier_ms =
                    if node.witnessing.saved.index > self.since { 0 } else { self.earlier_end_ms };
                let granted_ms =
                    earlier_ms.max(heard.at_ms + with_drift(self.timing.node_lease_ms, drift_ppm));
                let proven =
                    || self.testimonies.expired_ms(&node.witnessing, granted_ms, drift_ppm);
                heard.expired_ms = heard.expired_ms.or_else(proven);
            }
            let proven_ms = heard.expired_ms.filter(|_| {
                is_witnessed && !planted(Bug::GraceFromHeartbeat) && !planted(Bug::NoMargin)
            });
            // Whether `wait_ms` have certainly passed on the node since its timeout expired.
            let has_passed = |wait_ms: u64| {
                silence_ms > with_drift(self.timing.node_lease_ms + wait_ms, drift_ppm)
                    && proven_ms.is_none_or(|ms| now_ms > ms + with_drift(wait_ms, drift_ppm))
            };
            let has_exited = |exit_ms: u64| {
                silence_ms > until_lost_ms(self.timing, exit_ms)
                    && remembered.is_none_or(|(since_ms, timing)| {
                        now_ms.saturating_sub(since_ms) > until_lost_ms(timing, exit_ms)
                    })
                    && proven_ms
                        .is_none_or(|ms| now_ms > ms + with_drift(exit_ms + kill_ms, drift_ppm))
            };
            let (id, came) = (*id, heard.came);
            let is_stopping = node.liveness == Liveness::Silent && !node.witnessing.is_awaited;
            let stopping = (!is_stopping)
                .then_some((Verdict::Stopping, Command::NodeSilent { node: id, came }));
            let news = if is_witnessed && heard.expired_ms.is_none() {
                let unreachable = Command::Vouching(Vouching::Unreachable { node: id, came });
                match planted(Bug::UnreachableStopsGang) {
                    true => stopping,
                    false => (node.liveness == Liveness::Up)
                        .then_some((Verdict::Unreachable, unreachable)),
                }
            } else if has_exited(
                owners(cluster, node).map(|own| exit_ms(cluster, node, own)).max().unwrap_or(0),
            ) {
                Some((Verdict::Lost, Command::NodeLost { node: id, came }))
            } else {
                // A node that the state lists as silent cannot renew its lease without voiding this change.
                stopping.or_else(|| {
                    Some((Verdict::Fenced, fenced(cluster, node, has_passed, has_exited)?.into()))
                })
            };
            match news {
                Some((verdict, command)) if heard.should_propose(verdict, now_ms) => {
                    commands.push(command);
                }
                // The next allocation on this node must not wait for the backoff of the previous one.
                None if heard.proposed == Some(Verdict::Fenced) => {
                    heard.proposed = Some(Verdict::Stopping);
                }
                _ => {}
            }
        }
        commands
    }

    /// Whether every node on which the state permits new work has reached this leader.
    pub(crate) fn has_called_roll(&self) -> bool {
        self.late.has_reached_all()
    }

    /// The changes for the nodes that have begun or ceased to miss heartbeats.
    pub(crate) fn late_changes(&mut self, cluster: &Cluster, now_ms: u64) -> Vec<NodeChange> {
        self.follow(cluster, now_ms);
        self.late.changes(cluster, self.timing, &self.nodes, now_ms)
    }

    /// Updates `overdue`. While all agents send heartbeats, this visits the nodes about once per heartbeat timeout.
    fn find_overdue(&mut self, lease_ms: u64, now_ms: u64) {
        let is_overdue = |at_ms: u64| now_ms.saturating_sub(at_ms) > lease_ms;
        if !is_overdue(self.oldest_ms) {
            return;
        }
        self.overdue.clear();
        self.oldest_ms = now_ms;
        for (id, heard) in &self.nodes {
            if is_overdue(heard.at_ms) {
                self.overdue.insert(*id);
            } else {
                self.oldest_ms = self.oldest_ms.min(heard.at_ms);
            }
        }
    }

    /// Takes over a new timing from the state. Leases that were granted before it stay valid, and are remembered.
    fn follow_timing(&mut self, cluster: &Cluster, now_ms: u64) {
        // The wait after a restore ends only when no timeout of an earlier timing remains.
        if self.countdown.take_if(|_| !RestoreWait::is_pending(cluster)).is_some() {
            self.earlier = None;
        }
        let Some(in_force) = cluster.meta().timing.filter(|new| new.since != self.since) else {
            return;
        };
        self.countdown = Countdown::begin(cluster, now_ms);
        let before = std::mem::replace(&mut self.timing, in_force.timing);
        self.since = in_force.since;
        let more = [self.earlier.map(|(_, timing)| timing), in_force.earlier];
        let widest = more.into_iter().flatten().fold(before, Timing::widest);
        self.remember(widest, now_ms);
    }

    fn remember(&mut self, earlier: Timing, now_ms: u64) {
        self.earlier = Some((now_ms, earlier));
        self.earlier_end_ms = now_ms + with_drift(earlier.node_lease_ms, earlier.drift_ppm);
    }

    /// The command that says that no lease of an earlier timing is left, once that is sure.
    fn settled(&mut self, cluster: &Cluster, now_ms: u64) -> Option<Command> {
        let (since_ms, timing) = self.earlier?;
        if now_ms < self.settle_again_at_ms {
            return None;
        }
        let end_ms = since_ms + until_lost_ms(timing, longest_exit_ms(cluster));
        if now_ms <= end_ms {
            // The check visits all allocations, so it is not repeated on every beat.
            self.settle_again_at_ms = end_ms.min(now_ms + self.timing.node_lease_ms);
            return None;
        }
        let Some(in_force) = cluster.meta().timing.filter(|timing| timing.earlier.is_some()) else {
            self.earlier = None;
            return None;
        };
        self.settle_again_at_ms = now_ms + PROPOSE_AGAIN_MAX_MS;
        Some(Command::SettleTiming { since: in_force.since })
    }

    /// Takes over from the state which agents have connected, and which nodes are lost or gone.
    fn follow(&mut self, cluster: &Cluster, now_ms: u64) {
        self.follow_timing(cluster, now_ms);
        let earlier = std::mem::replace(&mut self.followed, cluster.nodes().clone());
        for id in cluster.nodes().changed_since(&earlier) {
            self.late.follow(id, cluster.nodes().get(id));
            match cluster.nodes().get(id).filter(|node| is_watched(node)) {
                Some(node) => _ = self.heard(node, now_ms),
                None => _ = self.nodes.remove(&id),
            }
        }
    }

    /// What the leader knows of a node. If its agent has connected again, that begins anew.
    fn heard(&mut self, node: &Node, now_ms: u64) -> &mut Heard {
        let heard = self.nodes.entry(node.id).or_insert(Heard::new(node.came, now_ms));
        if heard.came != node.came {
            *heard = Heard::new(node.came, now_ms);
        }
        heard
    }
}

fn is_watched(node: &Node) -> bool {
    matches!(node.liveness, Liveness::Up | Liveness::Silent)
}

/// The allocations on a silent node that can be ended before the node is lost, because they have a shorter tolerance or
/// grace period than another one. `None`: there is no such allocation now.
fn fenced(
    cluster: &Cluster,
    node: &Node,
    has_passed: impl Fn(u64) -> bool,
    has_exited: impl Fn(u64) -> bool,
) -> Option<NodeChange> {
    let is_urgent =
        |own: &Allocation| *own.service.tolerance_ms > 0 || own.owner.filler().is_none();
    owners(cluster, node).find(|own| is_urgent(own) && !node.is_firm())?;
    let must_stop = |own: &&Allocation| {
        own.stop.is_none() && *own.service.tolerance_ms > 0 && has_passed(*own.service.tolerance_ms)
    };
    let is_gone = |own: &&Allocation| {
        has_exited(exit_ms(cluster, node, own))
            && cluster.tasks_at(own, node.id).any(|task| task.phase.live())
    };
    let stopped: Vec<_> = owners(cluster, node).filter(must_stop).map(|own| own.id).collect();
    let exited: Vec<_> = owners(cluster, node).filter(is_gone).map(|own| own.id).collect();
    let is_news = !stopped.is_empty() || !exited.is_empty();
    is_news.then_some(NodeChange::Fenced { node: node.id, came: node.came, stopped, exited })
}

fn owners<'a>(cluster: &'a Cluster, node: &Node) -> impl Iterator<Item = &'a Allocation> {
    node.owners().into_iter().filter_map(|id| cluster.allocations().get(id))
}

#[cfg(test)]
mod tests;
