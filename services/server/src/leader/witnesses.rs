//! Keeps every node prepared for an outage: assigns its witnesses, logs its confirmations, and sends it its briefing.
//!
//! The leader visits a fixed number of nodes per beat, so the cost does not depend on the size of the cluster or on how
//! many nodes change at once. This module never decides that a node is unreachable.

use std::collections::{BTreeMap, BTreeSet};

use rowen_state::{
    Cluster,
    command::Command,
    model::{NodeId, Table},
    scheduler::{
        nodes::{Liveness, Node, Vouching, WitnessChange},
        sites::SiteRules,
    },
};

use super::{leading::Leading, liveness::Contact, witness_choice::Ring};
use crate::mutex::lock;

/// At ten beats per second, a round over 16,384 nodes takes 6.4 s.
const NODES_PER_BEAT: usize = 256;
/// The number of nodes without a set that a beat visits out of turn.
const URGENT_PER_BEAT: usize = 64;

/// The position of the leader's round over all nodes.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// The nodes that this round has not visited yet.
    left: Vec<NodeId>,
    /// The nodes that have joined or rebooted, and may already run tasks that no witness protects.
    urgent: BTreeSet<NodeId>,
    /// The rows from which `urgent` was last updated.
    followed: Option<Table<NodeId, Node>>,
    ring: Ring,
    /// Whether witnesses are turned on, whether they are local, and the heartbeat timeout.
    settings: (bool, bool, Option<u64>),
    /// The nodes that need no change, with the index of their set. It is cleared when the ring or the settings change.
    settled: BTreeMap<NodeId, u64>,
}

impl Round {
    /// Visits the next nodes, and returns the changes to log.
    pub(crate) fn step(
        &mut self,
        view: &Cluster,
        leading: &Leading,
        now_ms: u64,
    ) -> Option<Command> {
        if self.left.is_empty() {
            self.left = view.nodes().iter().map(|(id, _)| id).collect();
            let settings = (
                view.uses_witnesses(),
                SiteRules::survive_cuts(view),
                view.meta().timing.map(|one| one.timing.node_lease_ms),
            );
            if self.ring.follow(view)
                | (std::mem::replace(&mut self.settings, settings) != settings)
            {
                self.settled.clear();
            }
        }
        let ids = self.next_nodes(view);
        let mut changes = Vec::new();
        for node in ids.into_iter().filter_map(|id| view.nodes().get(id)) {
            if node.liveness != Liveness::Up {
                continue;
            }
            if node.witnessing.own.is_some()
                && let Some(connection) = leading.sessions.get(node.id)
            {
                connection.brief(view, node);
            }
            let of = &node.witnessing;
            if of.next.is_none() && self.settled.get(&node.id) == Some(&of.saved.index) {
                continue;
            }
            let Some(contact) = lock(&leading.watch).contact(node) else { continue };
            changes.extend(self.change(view, &contact, node, now_ms).map(|one| (node.id, one)));
        }
        (!changes.is_empty()).then_some(Command::Vouching(Vouching::Update(changes)))
    }

    /// A first set takes one visit to assign and another to send, so it must not wait for the round.
    fn next_nodes(&mut self, view: &Cluster) -> BTreeSet<NodeId> {
        let changed = match self.followed.replace(view.nodes().clone()) {
            Some(earlier) => view.nodes().changed_since(&earlier),
            None => view.nodes().iter().map(|(id, _)| id).collect(),
        };
        let lacks_set = |node: &Node| {
            let of = &node.witnessing;
            node.liveness == Liveness::Up && of.own.is_some() && of.saved.index == 0
        };
        for id in changed {
            match view.nodes().get(id).is_some_and(lacks_set) {
                true => self.urgent.insert(id),
                false => self.urgent.remove(&id),
            };
        }
        let in_turn = self.left.split_off(self.left.len().saturating_sub(NODES_PER_BEAT));
        self.urgent.iter().copied().take(URGENT_PER_BEAT).chain(in_turn).collect()
    }

    fn change(
        &mut self,
        view: &Cluster,
        contact: &Contact,
        node: &Node,
        now_ms: u64,
    ) -> Option<WitnessChange> {
        let (of, timing) = (&node.witnessing, view.meta().timing?.timing);
        if of.own.is_none() {
            let timeout_ms =
                of.sets().filter_map(|set| set.timeout_ms).fold(timing.node_lease_ms, u64::max);
            let is_over = of.may_extend() && contact.last_ms > contact.first_ms + 2 * timeout_ms;
            return is_over.then_some(WitnessChange::Clear { came: node.came });
        }
        if let Some(next) = &of.next {
            return (contact.saved_index == next.index)
                .then_some(WitnessChange::Confirm(next.index));
        }
        // A node that has just died would never confirm, and would then need two majorities.
        if now_ms > contact.last_ms + 2 * timing.heartbeat_interval_ms(view.nodes().len()) {
            return None;
        }
        // The nodes of a site reconnect one by one. The first would get remote witnesses, and stop if the link failed again.
        let is_awaited = |id| view.nodes().get(id).is_some_and(|other| other.witnessing.is_awaited);
        if SiteRules::survive_cuts(view)
            && contact.last_ms < contact.first_ms + 3 * timing.node_lease_ms
            && of.saved.witnesses.iter().any(|one| is_awaited(one.node))
        {
            return None;
        }
        let chosen =
            view.uses_witnesses().then(|| self.ring.choose(view, node.id, &of.saved.witnesses));
        // A node without witnesses is lost only when it is forgotten. Other agents may still be about to connect.
        let is_alone = chosen.as_ref().is_some_and(Vec::is_empty);
        let is_new = contact.last_ms < contact.first_ms + timing.node_lease_ms;
        if is_alone && is_new && view.nodes().len() > 1 {
            return None;
        }
        let timeout_ms = chosen.is_some().then_some(timing.node_lease_ms);
        let is_same = of.saved.timeout_ms == timeout_ms
            && of.saved.witnesses == chosen.as_deref().unwrap_or_default();
        if is_same && !of.is_unknown && !*of.is_unreported {
            self.settled.insert(node.id, of.saved.index);
            return None;
        }
        Some(WitnessChange::Assign(chosen.map(|all| all.iter().map(|one| one.node).collect())))
    }
}

#[cfg(test)]
mod tests {
    use rowen_state::scheduler::timing::Timing;

    use super::*;
    use crate::leader::witness_choice::tests::{apply, boot, connected};

    #[test]
    fn a_rebooted_node_is_visited_on_every_beat_until_it_has_a_set() {
        let (mut cluster, _) = connected("block a: n[1-3] x1");
        let timing =
            Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
        apply(&mut cluster, Command::SetTiming { timing, granted: Some(timing) });
        let (mut round, node) = (Round::default(), NodeId(2));
        let update = |change| Command::Vouching(Vouching::Update(vec![(node, change)]));
        for boot_id in ["second", "third"] {
            boot(&mut cluster, node, boot_id);
            assert!(round.next_nodes(&cluster).contains(&node));
            apply(&mut cluster, update(WitnessChange::Assign(Some(vec![NodeId(1)]))));
            assert!((0..2).all(|_| round.next_nodes(&cluster).contains(&node)));
            let index = cluster.applied();
            apply(&mut cluster, update(WitnessChange::Confirm(index)));
            assert!(!round.next_nodes(&cluster).contains(&node));
        }
    }
}
