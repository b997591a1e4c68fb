//! Chooses the peer from which a node receives a cache entry. It performs no I/O, and nothing here enters the log.
//!
//! The nodes that have or are fetching one entry form a tree. Each has a sequence number, and receives only from a node
//! with a lower number, so nodes never wait for each other in a cycle. The node with the lowest number uses the origin.

use std::collections::{BTreeMap, BTreeSet};

use rowen_api::peers::{COMPLETE, UNNUMBERED};
use rowen_state::model::NodeId;

/// The number of nodes that receive an entry from one node, and share its bandwidth.
const FAN_OUT: usize = 2;
/// A choice examines this many neighbors on each side, and as many of the earliest nodes.
const WINDOW: usize = 16;
/// The most entries that one node can offer.
const MAX_OFFERS: usize = 1_024;

/// The offers of all connected nodes.
#[derive(Default)]
pub(crate) struct Swarms {
    by_topic: BTreeMap<String, Swarm>,
    /// The number of each node's connection, and the topics that it has offered.
    by_node: BTreeMap<NodeId, (u64, BTreeSet<String>)>,
    last_sequence: u64,
}

#[derive(Default)]
struct Swarm {
    members: BTreeMap<NodeId, Peer>,
    by_sequence: BTreeSet<(u64, NodeId)>,
    /// The members with fewer than [`FAN_OUT`] children.
    open_by_sequence: BTreeSet<(u64, NodeId)>,
    open_by_position: BTreeSet<(u32, NodeId)>,
}

struct Peer {
    sequence: u64,
    position: u32,
    parent: Option<NodeId>,
    children: BTreeSet<NodeId>,
}

/// A node with its position in the fabric's index, in which the nodes of a domain are adjacent.
pub(crate) type Located = (NodeId, u32);

impl Swarms {
    /// Discards the offers of the node's earlier connections. Returns false if the node has a later connection.
    pub(crate) fn connect(&mut self, node: NodeId, connection: u64) -> bool {
        self.disconnect(node, connection.saturating_sub(1));
        self.by_node.entry(node).or_insert((connection, BTreeSet::new())).0 == connection
    }

    /// Discards the node's offers, unless they belong to a later connection.
    pub(crate) fn disconnect(&mut self, node: NodeId, connection: u64) {
        if self.by_node.get(&node).is_some_and(|(known, _)| *known <= connection) {
            let (_, topics) = self.by_node.remove(&node).unwrap_or_default();
            topics.iter().for_each(|topic| self.withdraw(node, topic));
        }
    }

    /// Adds or changes an offer. New numbers follow the clock, so that they exceed those of earlier leaders.
    pub(crate) fn offer(
        &mut self,
        (node, position): Located,
        topic: &str,
        sequence: u64,
        now_ms: u64,
    ) {
        let Some((_, topics)) = self.by_node.get_mut(&node) else { return };
        if topics.len() >= MAX_OFFERS && !topics.contains(topic) {
            return;
        }
        topics.insert(topic.to_owned());
        self.last_sequence = (self.last_sequence + 1).max(now_ms * 1_000);
        let sequence = if sequence == UNNUMBERED { self.last_sequence } else { sequence };
        let swarm = self.by_topic.entry(topic.to_owned()).or_default();
        swarm.set_parent(node, None);
        let children = swarm.remove(node).map(|old| old.children).unwrap_or_default();
        swarm.insert(node, Peer { sequence, position, parent: None, children });
    }

    pub(crate) fn withdraw(&mut self, node: NodeId, topic: &str) {
        if let Some((_, topics)) = self.by_node.get_mut(&node) {
            topics.remove(topic);
        }
        let Some(swarm) = self.by_topic.get_mut(topic) else { return };
        swarm.set_parent(node, None);
        for child in swarm.remove(node).into_iter().flat_map(|old| old.children) {
            swarm.set_parent(child, None);
        }
        if swarm.members.is_empty() {
            self.by_topic.remove(topic);
        }
    }

    /// Returns the node's sequence number and its peer. `distance` returns `None` for a node that must not be chosen.
    pub(crate) fn choose(
        &mut self,
        (node, position): Located,
        topic: &str,
        distance: impl Fn(NodeId) -> Option<usize>,
    ) -> (u64, Option<NodeId>) {
        let Some(swarm) = self.by_topic.get_mut(topic) else { return (UNNUMBERED, None) };
        let own = swarm.members.get(&node);
        let sequence = own.map_or(UNNUMBERED, |own| own.sequence);
        let rank = |peer: NodeId| {
            let member = swarm.members.get(&peer).filter(|member| member.sequence < sequence)?;
            Some((distance(peer)?, member.sequence, member.children.len(), peer))
        };
        let nearest_open = || {
            let before = swarm.open_by_position.range(..(position, node)).rev().take(WINDOW);
            let after = swarm.open_by_position.range((position, node)..).take(WINDOW);
            let earliest = swarm.open_by_sequence.iter().take(WINDOW).map(|(_, peer)| *peer);
            before.chain(after).map(|(_, peer)| *peer).chain(earliest).filter_map(rank).min()
        };
        // An additional child costs less than another copy from the origin.
        let any = || {
            let earlier = swarm.by_sequence.range((COMPLETE, NodeId(0))..(sequence, NodeId(0)));
            earlier.rev().take(2 * WINDOW).filter_map(|(_, peer)| rank(*peer)).min()
        };
        let current = own.and_then(|own| rank(own.parent?));
        let peer = current.or_else(nearest_open).or_else(any).map(|(.., peer)| peer);
        swarm.set_parent(node, peer);
        (sequence, peer)
    }
}

impl Swarm {
    fn set_parent(&mut self, node: NodeId, parent: Option<NodeId>) {
        let Some(member) = self.members.get_mut(&node) else { return };
        let former = std::mem::replace(&mut member.parent, parent);
        for id in former.into_iter().chain(parent) {
            let Some(mut other) = self.remove(id) else { continue };
            other.children.remove(&node);
            other.children.extend((Some(id) == parent).then_some(node));
            self.insert(id, other);
        }
    }

    fn insert(&mut self, node: NodeId, member: Peer) {
        self.by_sequence.insert((member.sequence, node));
        if member.children.len() < FAN_OUT {
            self.open_by_sequence.insert((member.sequence, node));
            self.open_by_position.insert((member.position, node));
        }
        self.members.insert(node, member);
    }

    fn remove(&mut self, node: NodeId) -> Option<Peer> {
        let member = self.members.remove(&node)?;
        self.by_sequence.remove(&(member.sequence, node));
        self.open_by_sequence.remove(&(member.sequence, node));
        self.open_by_position.remove(&(member.position, node));
        Some(member)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn join(swarms: &mut Swarms, node: u32, sequence: u64) {
        assert!(swarms.connect(NodeId(node), 1));
        swarms.offer((NodeId(node), node), "k", sequence, 1);
    }

    /// Blocks have 32 nodes.
    fn peer(swarms: &mut Swarms, node: u32, avoided: &[u32]) -> Option<u32> {
        let examined = Cell::new(0);
        let distance = |NodeId(peer)| {
            examined.set(examined.get() + 1);
            (!avoided.contains(&peer)).then_some(usize::from(peer / 32 != node / 32))
        };
        let (_, peer) = swarms.choose((NodeId(node), node), "k", distance);
        assert!(examined.get() <= 5 * WINDOW + 1);
        peer.map(|peer| peer.0)
    }

    #[test]
    fn one_copy_enters_the_cluster_and_few_cross_between_blocks() {
        const NODES: u32 = 16_384;
        for stride in [1, 7_919] {
            let (mut swarms, mut depths, mut crossings) = (Swarms::default(), BTreeMap::new(), 0);
            for node in (0..NODES).map(|at| at * stride % NODES) {
                join(&mut swarms, node, UNNUMBERED);
                let parent = peer(&mut swarms, node, &[]);
                assert_eq!(parent.is_none(), node == 0);
                crossings += u32::from(parent.is_some_and(|parent| parent / 32 != node / 32));
                depths.insert(node, parent.map_or(0, |parent| depths[&parent] + 1));
            }
            // A block needs a second copy if its first node already serves two other blocks.
            assert!(crossings <= 2 * NODES / 32, "{crossings}");
            assert!(depths.values().all(|depth| *depth < 32));
            (0..NODES).for_each(|node| swarms.disconnect(NodeId(node), 1));
            assert!(swarms.by_topic.is_empty() && swarms.by_node.is_empty());
        }
    }

    #[test]
    fn only_the_earliest_node_replaces_a_failed_root() {
        let mut swarms = Swarms::default();
        for node in 0..8 {
            join(&mut swarms, node, UNNUMBERED);
            peer(&mut swarms, node, &[]);
        }
        let parents: Vec<_> =
            (1..8).rev().map(|node| (node, peer(&mut swarms, node, &[0]))).collect();
        for (node, parent) in parents {
            assert!(parent.map_or(node == 1, |parent| 0 < parent && parent < node));
        }
    }

    #[test]
    fn a_new_leader_keeps_the_order_and_ignores_old_connections() {
        let mut swarms = Swarms::default();
        join(&mut swarms, 1, 20);
        join(&mut swarms, 2, 10);
        assert_eq!([peer(&mut swarms, 1, &[]), peer(&mut swarms, 2, &[])], [Some(2), None]);
        assert!(swarms.connect(NodeId(2), 5) && !swarms.connect(NodeId(2), 1));
        assert_eq!(peer(&mut swarms, 1, &[]), None);
        swarms.offer((NodeId(2), 2), "k", COMPLETE, 1);
        swarms.disconnect(NodeId(2), 1);
        assert_eq!(peer(&mut swarms, 1, &[]), Some(2));
    }
}
