//! Fabrics for a local cluster: the example fabric, a fabric of any size with the same wiring, or a large fabric.
//!
//! All are built from an inventory and pass the same validation as a real cluster's fabric.

use anyhow::{Context, Result};
use rowen_api::v1;
use rowen_convert::fabric_to_proto;
use rowen_topology::{GpuKind, Inventory, LeafGroup, NodeGroup};

/// `examples/fabric.yaml`: 4 racks × 4 nodes × 8 GPUs, two blocks of 8 nodes.
const EXAMPLE: &str = include_str!("../../../examples/fabric.yaml");

/// Nodes that hang on the same leafs.
const BLOCK_NODES: u32 = 8;
/// Nodes in one rack.
const RACK_NODES: u32 = 4;

/// The example fabric that the demo runs on.
pub fn example() -> Result<v1::Fabric> {
    let inventory: Inventory =
        serde_saphyr::from_str(EXAMPLE).context("cannot parse examples/fabric.yaml")?;
    Ok(fabric_to_proto(&inventory.expand()?))
}

/// A fabric of as many nodes as asked, wired like the example.
pub fn of_size(nodes: u32, gpus: u16) -> Result<v1::Fabric> {
    Ok(fabric_to_proto(&sized(nodes, gpus).expand()?))
}

/// A fabric of up to 16,384 nodes with 8 GPUs each, which still fits in one log entry. It has racks of 8 nodes, blocks of
/// 32 and pods of 512.
pub fn large(nodes: u32) -> Result<v1::Fabric> {
    large_in_sites(nodes, 1)
}

/// The nodes in each site of [`large_in_sites`]. The last site may have fewer.
pub fn site_nodes(nodes: u32, sites: u32) -> u32 {
    nodes.div_ceil(sites).next_multiple_of(32)
}

/// Like [`large`], with consecutive blocks in each of several sites.
pub fn large_in_sites(nodes: u32, sites: u32) -> Result<v1::Fabric> {
    let site_blocks = site_nodes(nodes, sites) / 32;
    let pod =
        |block: u32| block / site_blocks * site_blocks.div_ceil(16) + block % site_blocks / 16;
    let spines = |pod: u32| format!("s{pod}-[0-3]");
    let leafs = |block: u32| format!("l{block}-[0-7]");
    let block =
        |block| LeafGroup { names: leafs(block), rail: None, spines: Some(spines(pod(block))) };
    let rack = |first: u32| NodeGroup {
        names: format!("gpu-[{first:05}-{:05}]", (first + 8).min(nodes) - 1),
        rack: Some(format!("r{}", first / 8)),
        site: (sites > 1).then(|| format!("site{}", first / 32 / site_blocks)),
        ..node_group(first, first, 0, &leafs(first / 32), 8)
    };
    let inventory = Inventory {
        spines: Some((0..=pod((nodes - 1) / 32)).map(spines).collect::<Vec<_>>().join(",")),
        leafs: (0..nodes.div_ceil(32)).map(block).collect(),
        nodes: (0..nodes).step_by(8).map(rack).collect(),
        ..Default::default()
    };
    Ok(fabric_to_proto(&inventory.expand()?))
}

/// The name of a node of a [`large`] fabric, counting from 0.
pub fn large_name(node: u32) -> String {
    format!("gpu-{node:05}")
}

fn sized(nodes: u32, gpus: u16) -> Inventory {
    let mut inventory = Inventory { spines: Some("spine[1-4]".into()), ..Default::default() };
    let width = nodes.to_string().len();
    for first in (1..=nodes).step_by(BLOCK_NODES as usize) {
        let block = first / BLOCK_NODES + 1;
        let leafs = format!("b{block}-leaf[1-{gpus}]");
        inventory.leafs.push(LeafGroup {
            names: leafs.clone(),
            rail: None,
            spines: Some("spine[1-4]".into()),
        });
        let end = (first + BLOCK_NODES).min(nodes + 1);
        for from in (first..end).step_by(RACK_NODES as usize) {
            let to = (from + RACK_NODES).min(end) - 1;
            inventory.nodes.push(node_group(from, to, width, &leafs, gpus));
        }
    }
    inventory
}

fn node_group(from: u32, to: u32, width: usize, leafs: &str, gpus: u16) -> NodeGroup {
    let rack = from / RACK_NODES + 1;
    NodeGroup {
        names: format!("node[{from:0width$}-{to:0width$}]"),
        site: None,
        rack: Some(format!("r{rack}")),
        leafs: Some(leafs.to_string()),
        nvlink_domain: None,
        gpu: GpuKind { model: "H100".into(), count: gpus, memory_mib: 81_559 },
        nic: None,
        cpus: 192,
        memory_mib: 2_097_152,
        addr: None,
        failure_domains: Default::default(),
        labels: Default::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_fabric_has_the_nodes_that_were_asked_for() {
        for nodes in [16, 17, 513] {
            let names: Vec<_> =
                large(nodes).unwrap().nodes.into_iter().map(|one| one.name).collect();
            assert_eq!(names, (0..nodes).map(large_name).collect::<Vec<_>>());
        }
    }

    #[test]
    fn any_size_expands() {
        for nodes in [1, 2, 4, 5, 8, 9, 16, 33, 100] {
            let record = sized(nodes, 8).expand().unwrap();
            assert_eq!(record.nodes.len(), nodes as usize);
            let racks: std::collections::BTreeSet<_> =
                record.nodes.iter().map(|n| &n.rack).collect();
            assert_eq!(racks.len(), nodes.div_ceil(RACK_NODES) as usize);
        }
        assert_eq!(sized(3, 2).expand().unwrap().nodes[2].gpu_count, 2);
    }
}
