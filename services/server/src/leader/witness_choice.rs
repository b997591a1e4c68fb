//! Chooses the witnesses of a node. It performs no IO.
//!
//! Witnesses should share as few failure domains as possible with the node, and then with each other. Comparing all
//! nodes would take quadratic time, so the candidates are evenly spaced on a ring that is sorted by failure domain. That
//! also spreads the requests evenly. With local witnesses, only the node's site is searched, unless it has no candidate.

use std::{collections::BTreeMap, sync::Arc};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::NodeId,
    scheduler::{
        nodes::{Liveness, Witness},
        sites::SiteRules,
    },
};
use rowen_topology::{FabricRecord, Level};

/// The number of witnesses of a node, if the cluster is large enough.
const WITNESSES: usize = 5;
/// A witness of more nodes than this is replaced where possible. Otherwise, the first nodes of a growing cluster would
/// remain the witnesses of most others.
const CROWD: usize = 4 * WITNESSES;
/// The number of candidates on the ring.
const SAMPLES: usize = 20;
/// The number of failure domains that are compared, widest first.
const KINDS: usize = u64::BITS as usize / 4;

/// The nodes that can be witnesses.
#[derive(Debug, Default)]
pub(crate) struct Ring {
    fabric: Arc<FabricRecord>,
    /// All nodes in ring order, each with the IDs of its failure domains, widest first. 0: it is not in such a domain.
    places: Vec<(NodeId, Vec<u32>)>,
    place_of: BTreeMap<NodeId, usize>,
    /// The places of the nodes that can be witnesses, in order.
    eligible: Vec<usize>,
    /// The number of nodes that each place was a witness of when the cluster last grew.
    loads: Vec<usize>,
    /// The highest number of eligible nodes in this term.
    most_eligible: usize,
    /// The sum of the log indexes at which the eligible nodes connected. An agent's key and address can change only then.
    connections: u64,
}

impl Ring {
    /// Brings the ring up to date, and returns whether it has changed.
    pub(crate) fn follow(&mut self, view: &Cluster) -> bool {
        let is_new = !Arc::ptr_eq(&self.fabric, view.fabric());
        if is_new {
            self.fabric = view.fabric().clone();
            self.places = places(view);
            self.loads = vec![0; self.places.len()];
            self.place_of = self.places.iter().enumerate().map(|(at, (id, _))| (*id, at)).collect();
        }
        let (mut count, mut connections) = (0, 0);
        for node in view.nodes().values().filter(|node| node.liveness == Liveness::Up) {
            if node.as_witness().is_some() {
                (count, connections) = (count + 1, connections + node.came);
            }
        }
        let known = (self.eligible.len(), self.connections);
        if !is_new && known == (count, connections) {
            return false;
        }
        self.connections = connections;
        let eligible = view.nodes().values().filter(|node| node.as_witness().is_some());
        self.eligible = eligible.filter_map(|node| self.place_of.get(&node.id).copied()).collect();
        self.eligible.sort_unstable();
        // Only growth crowds witnesses. A new leader replaces none, because it is busy with reconnections.
        if (1..count).contains(&self.most_eligible) {
            self.count_loads(view);
        }
        self.most_eligible = self.most_eligible.max(count);
        true
    }

    fn count_loads(&mut self, view: &Cluster) {
        self.loads.fill(0);
        let witnesses = view.nodes().values().flat_map(|node| &node.witnessing.saved.witnesses);
        witnesses
            .filter_map(|one| self.place_of.get(&one.node))
            .for_each(|at| self.loads[*at] += 1);
    }

    /// The witnesses that a node should have. These are the `current` ones unless one has become unfit or others are
    /// better, because each change costs two log entries.
    pub(crate) fn choose(&self, view: &Cluster, node: NodeId, current: &[Witness]) -> Vec<Witness> {
        let Some(&own) = self.place_of.get(&node) else { return current.to_vec() };
        let witness = |id: NodeId| view.nodes().get(id)?.as_witness();
        let fit = current.iter().filter(|one| witness(one.node) == Some(*one));
        let local = self
            .in_site_of(own)
            .filter(|_| SiteRules::survive_cuts(view) && !planted(Bug::RemoteWitnesses));
        let eligible = local.unwrap_or(&self.eligible);
        let mut kept: Vec<usize> =
            fit.filter_map(|one| self.place_of.get(&one.node).copied()).collect();
        kept.retain(|at| local.is_none() || self.places[*at].1[0] == self.places[own].1[0]);
        let (count, start) = (eligible.len(), eligible.partition_point(|at| *at <= own));
        let samples = count.min(SAMPLES);
        let sampled = (0..samples).map(|step| eligible[(start + step * count / samples) % count]);
        let others = sampled.filter(|at| *at != own && !kept.contains(at));
        let rank = |at| self.overlap(own, at) << 1 | u64::from(self.loads[at] > CROWD);
        // Each candidate has its rank, and its total overlap with the chosen witnesses.
        let mut candidates: Vec<(u64, u64, usize)> =
            kept.iter().copied().chain(others).map(|at| (rank(at), 0, at)).collect();
        let (now, best) = candidates.split_at(kept.len());
        let worst = now.iter().map(|(rank, ..)| *rank).max();
        let can_improve = best.iter().any(|one| now.len() < WITNESSES || Some(one.0) < worst);
        if kept.len() == current.len() && !can_improve {
            return current.to_vec();
        }
        let mut chosen = Vec::new();
        while chosen.len() < WITNESSES
            && let Some(next) =
                (0..candidates.len()).min_by_key(|at| (candidates[*at].0, candidates[*at].1))
        {
            let (.., place) = candidates.remove(next);
            chosen.extend(witness(self.places[place].0).cloned());
            candidates.iter_mut().for_each(|one| one.1 += self.overlap(place, one.2));
        }
        chosen.sort_by_key(|one| one.node);
        chosen
    }

    /// The eligible places in a node's site, if any belongs to another node. The ring is sorted by site first.
    fn in_site_of(&self, own: usize) -> Option<&[usize]> {
        let site = |at: &usize| self.places[*at].1[0];
        let rest = &self.eligible[self.eligible.partition_point(|at| site(at) < site(&own))..];
        Some(&rest[..rest.partition_point(|at| site(at) == site(&own))])
            .filter(|all| all.iter().any(|at| *at != own))
    }

    /// The failure domains that two nodes share. A wider domain outweighs all narrower ones.
    fn overlap(&self, one: usize, other: usize) -> u64 {
        let pairs = self.places[one].1.iter().zip(&self.places[other].1).take(KINDS);
        pairs.fold(0, |sum, (one, other)| sum << 4 | u64::from(one == other && *one != 0))
    }
}

fn places(view: &Cluster) -> Vec<(NodeId, Vec<u32>)> {
    let (fabric, index) = (view.fabric(), view.index());
    let mut kinds: Vec<&String> =
        fabric.nodes.iter().flat_map(|one| one.failure_domains.keys()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let mut ids = BTreeMap::from([("", 0)]);
    let mut places = Vec::new();
    for node in view.nodes().values() {
        let Some(pos) = view.pos_of(node.id) else { continue };
        let record = &fabric.nodes[index.node_record(pos)];
        let level = |level| index.domain(index.domain_of(pos, level)).name.as_str();
        let named =
            kinds.iter().map(|kind| record.failure_domains.get(*kind).map_or("", String::as_str));
        let names = [level(Level::Site)].into_iter().chain(named);
        let names = names.chain([level(Level::Pod), level(Level::Block), &record.rack]);
        let domains = names.map(|name| {
            let next = ids.len() as u32;
            *ids.entry(name).or_insert(next)
        });
        places.push((node.id, domains.collect::<Vec<_>>()));
    }
    places.sort_by(|one, other| one.1.cmp(&other.1));
    places
}

#[cfg(test)]
pub(super) mod tests {
    use rowen_api::v1;
    use rowen_state::{
        command::{Command, Entry},
        scheduler::{
            nodes::{Vouching, WitnessChange},
            timing::Timing,
        },
    };

    use super::*;
    use crate::convert;

    pub(crate) fn apply(cluster: &mut Cluster, command: Command) {
        let entry = Entry { at_ms: 1, principal: "test".into(), request: None, command };
        cluster.apply(cluster.applied() + 1, &entry).answer.unwrap().unwrap();
    }

    pub(crate) fn boot(cluster: &mut Cluster, node: NodeId, boot_id: &str) {
        let hello = v1::Hello {
            boot_id: boot_id.into(),
            addr: "host".into(),
            witness_key: vec![1; 32],
            witness_port: 1,
            ..Default::default()
        };
        apply(cluster, Command::NodeUp(convert::node_report(node, &hello).unwrap()));
    }

    pub(crate) fn connected(drawing: &str) -> (Cluster, Ring) {
        let (mut cluster, mut ring) = (Cluster::newest(), Ring::default());
        apply(&mut cluster, Command::SetFabric(rowen_topology::drawing::parse(drawing).unwrap()));
        for id in 1..=cluster.nodes().len() as u32 {
            boot(&mut cluster, NodeId(id), "boot");
        }
        ring.follow(&cluster);
        (cluster, ring)
    }

    fn ids(witnesses: &[Witness]) -> Vec<u32> {
        witnesses.iter().map(|one| one.node.0).collect()
    }

    #[test]
    fn a_small_cluster_uses_all_other_nodes() {
        let (cluster, ring) = connected("block a: n[1-4] x1");
        assert_eq!(ids(&ring.choose(&cluster, NodeId(2), &[])), [1, 3, 4]);
        let (cluster, ring) = connected("block a: n1 x1");
        assert_eq!(ring.choose(&cluster, NodeId(1), &[]), []);
    }

    #[test]
    fn witnesses_are_in_different_other_blocks_and_share_the_load() {
        let block = |at: u32| format!("block b{at}: n[{}-{}] x1\n", at * 16 + 1, at * 16 + 16);
        let (cluster, ring) = connected(&(0..8).map(block).collect::<String>());
        let mut load = BTreeMap::new();
        for id in 1..=128 {
            let chosen = ring.choose(&cluster, NodeId(id), &[]);
            let mut blocks: Vec<u32> =
                ids(&chosen).iter().chain([&id]).map(|id| (id - 1) / 16).collect();
            blocks.sort_unstable();
            blocks.dedup();
            assert_eq!(blocks.len(), 6, "n{id}: {:?}", ids(&chosen));
            assert_eq!(ring.choose(&cluster, NodeId(id), &chosen), chosen);
            chosen.iter().for_each(|one| *load.entry(one.node).or_insert(0) += 1);
        }
        assert!(load.values().all(|nodes| *nodes <= 3 * WITNESSES), "{load:?}");
    }

    #[test]
    fn the_first_nodes_do_not_remain_the_witnesses_of_all_others() {
        let (mut cluster, _) = connected("block a: n[1-60] x1");
        let for_others = |change: WitnessChange| {
            Command::Vouching(Vouching::Update(
                (6..=60).map(|id| (NodeId(id), change.clone())).collect(),
            ))
        };
        let timing =
            Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 1_000 };
        apply(&mut cluster, Command::SetTiming { timing, granted: Some(timing) });
        apply(&mut cluster, for_others(WitnessChange::Assign(Some((1..=5).map(NodeId).collect()))));
        let index = cluster.applied();
        apply(&mut cluster, for_others(WitnessChange::Confirm(index)));
        let mut ring = Ring { most_eligible: 5, ..Ring::default() };
        let mut of_new_leader = Ring::default();
        ring.follow(&cluster);
        of_new_leader.follow(&cluster);
        for node in cluster.nodes().values().skip(5) {
            let current = &node.witnessing.saved.witnesses;
            assert_eq!(ids(current), [1, 2, 3, 4, 5]);
            assert_eq!(of_new_leader.choose(&cluster, node.id, current), *current);
            let chosen = ring.choose(&cluster, node.id, current);
            assert_eq!(ids(&chosen).iter().filter(|id| **id > 5).count(), WITNESSES);
            assert_eq!(ring.choose(&cluster, node.id, &chosen), chosen);
        }
    }

    #[test]
    fn only_an_unreachable_witness_is_replaced() {
        let (mut cluster, mut ring) = connected("block a: n[1-30] x1");
        let before = ring.choose(&cluster, NodeId(1), &[]);
        let node = before[0].node;
        let came = cluster.nodes().get(node).unwrap().came;
        apply(&mut cluster, Command::NodeSilent { node, came });
        ring.follow(&cluster);
        let after = ring.choose(&cluster, NodeId(1), &before);
        assert_eq!(after.len(), WITNESSES);
        assert!(!after.contains(&before[0]) && before[1..].iter().all(|one| after.contains(one)));
    }

    #[test]
    fn local_witnesses_replace_remote_ones_unless_the_node_is_alone() {
        let (mut cluster, ring) = connected(
            "site a\nblock a: a[1-8] x1\nsite b\nblock b: b[1-3] x1\nsite c\nblock c: c1 x1",
        );
        let remote = ring.choose(&cluster, NodeId(9), &[]);
        assert!(ids(&remote).iter().all(|id| !(9..=11).contains(id)));
        apply(&mut cluster, Command::Sites(SiteRules::LOCAL));
        assert_eq!(ids(&ring.choose(&cluster, NodeId(9), &remote)), [10, 11]);
        assert_eq!(ring.choose(&cluster, NodeId(12), &[]).len(), WITNESSES);
    }
}
