//! Slurm's best fit for a switch tree (`topology/tree` in its Topology Guide). The rule selects the lowest switch under
//! which the whole job fits, preferring the switch with the least free capacity. It then uses the fewest leaf switches
//! under that switch, and takes each leaf switch's nodes in order.

use rowen_topology::{FlatIndex, Level};

use super::rule::{Rule, fewest_parts};

pub(crate) struct Slurm;

impl Rule for Slurm {
    fn place(&self, fabric: &FlatIndex, slots: &[u32], workers: u32) -> Option<Vec<u32>> {
        let room = |nodes: &std::ops::Range<u32>| {
            slots[nodes.start as usize..nodes.end as usize].iter().sum::<u32>()
        };
        let switches = [Level::Block, Level::Pod, Level::Site].into_iter().find_map(|level| {
            let domains = fabric.domains(level).iter().map(|domain| domain.nodes.clone());
            domains.filter(|nodes| room(nodes) >= workers).min_by_key(room)
        });
        let switch =
            switches.or_else(|| Some(0..fabric.node_count()).filter(|all| room(all) >= workers))?;
        let leafs = fabric.domains(Level::Block).iter().map(|leaf| &leaf.nodes);
        let leafs: Vec<_> =
            leafs.filter(|leaf| switch.start <= leaf.start && leaf.end <= switch.end).collect();
        let rooms: Vec<u32> = leafs.iter().map(|leaf| room(leaf)).collect();
        let mut nodes = Vec::with_capacity(workers as usize);
        for (leaf, taken) in fewest_parts(&rooms, workers) {
            let each = leafs[leaf]
                .clone()
                .flat_map(|node| std::iter::repeat_n(node, slots[node as usize] as usize));
            nodes.extend(each.take(taken as usize));
        }
        Some(nodes)
    }
}
