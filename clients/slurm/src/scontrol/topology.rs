//! `scontrol show topology`: the fabric's switches as a tree, or its NVLink domains as blocks if it has no switches.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use rowen_api::v1::Fabric;
use rowen_topology::hostlist;

use super::show::pairs;
use crate::{Command, Outcome, print, value::Value};

/// A switch or a block.
struct Unit<'a> {
    name: &'a str,
    nodes: BTreeSet<&'a str>,
    line: String,
}

pub(super) async fn show(command: &mut Command, wanted: Option<&str>) -> Outcome {
    let fabric = command.client.get_fabric(Default::default()).await?.fabric.unwrap_or_default();
    print(&describe(&fabric, wanted)?)
}

/// `wanted` is the name of a switch or block, or a host list that selects the units with all of its nodes.
fn describe(fabric: &Fabric, wanted: Option<&str>) -> anyhow::Result<String> {
    let mut units = switches(fabric);
    if units.is_empty() {
        units = blocks(fabric);
    }
    ensure!(!units.is_empty(), "No topology information available");
    match wanted {
        None => {}
        Some(name) if units.iter().any(|unit| unit.name == name) => {
            units.retain(|unit| unit.name == name);
        }
        Some(list) => {
            let nodes = hostlist::expand(list)?;
            let has_all = |unit: &Unit<'_>| nodes.iter().all(|node| unit.nodes.contains(&**node));
            units.retain(|unit| !nodes.is_empty() && has_all(unit));
            ensure!(
                !units.is_empty(),
                "Topology information contains no switch or block that has the name or the nodes {list:?}"
            );
        }
    }
    Ok(units.into_iter().map(|unit| unit.line + "\n").collect())
}

fn switches(fabric: &Fabric) -> Vec<Unit<'_>> {
    let mut leaves: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for node in &fabric.nodes {
        for leaf in &node.leafs {
            leaves.entry(leaf).or_default().insert(&node.name);
        }
    }
    let mut spines: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for leaf in fabric.leafs.iter().filter(|leaf| leaves.contains_key(&*leaf.name)) {
        for spine in &leaf.spines {
            spines.entry(spine).or_default().insert(&leaf.name);
        }
    }
    let line = |name: &str, level: &str, nodes: &BTreeSet<&str>| {
        pairs!("SwitchName" = name, "Level" = level, "LinkSpeed" = "1", "Nodes" = list(nodes))
    };
    let lower = leaves.iter().map(|(&name, nodes)| Unit {
        name,
        line: line(name, "0", nodes),
        nodes: nodes.clone(),
    });
    let upper = spines.iter().map(|(&name, below)| {
        let nodes = below.iter().flat_map(|leaf| &leaves[leaf]).copied().collect();
        let line = format!("{} {}", line(name, "1", &nodes), pairs!("Switches" = list(below)));
        Unit { name, nodes, line }
    });
    lower.chain(upper).collect()
}

fn blocks(fabric: &Fabric) -> Vec<Unit<'_>> {
    let mut domains: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for node in fabric.nodes.iter().filter(|node| !node.nvlink_domain.is_empty()) {
        domains.entry(&node.nvlink_domain).or_default().insert(&node.name);
    }
    let blocks = (0..).zip(domains).map(|(index, (name, nodes))| {
        let line = pairs!(
            "BlockName" = name,
            "BlockIndex" = Value::Number(index),
            "Nodes" = list(&nodes),
            "BlockSize" = Value::Number(nodes.len() as u64)
        );
        Unit { name, nodes, line }
    });
    blocks.collect()
}

/// A host list in which `n9` precedes `n10`.
fn list(names: &BTreeSet<&str>) -> String {
    let mut names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    names.sort_by_cached_key(|name| {
        (name.trim_end_matches(|c: char| c.is_ascii_digit()).to_owned(), name.len())
    });
    hostlist::compress(&names)
}

#[cfg(test)]
mod tests {
    use rowen_api::v1::{FabricLeaf, FabricNode};

    use super::*;

    /// Nodes `n8` to `n11`, two in each NVLink domain and on each leaf switch.
    fn fabric(has_switches: bool) -> Fabric {
        let node = |number: u32| FabricNode {
            name: format!("n{number}"),
            nvlink_domain: format!("rack{}", number / 2),
            leafs: Vec::from_iter(has_switches.then(|| format!("leaf{}", number / 2))),
            ..FabricNode::default()
        };
        let leaf =
            |name: &str| FabricLeaf { name: name.into(), rail: None, spines: vec!["top".into()] };
        Fabric {
            nodes: (8..12).map(node).collect(),
            leafs: vec![leaf("leaf4"), leaf("leaf5"), leaf("unused")],
            spines: vec!["top".into()],
        }
    }

    #[test]
    fn a_name_or_a_host_list_selects_switches() {
        let first = "SwitchName=leaf4 Level=0 LinkSpeed=1 Nodes=n[8-9]\n";
        let second = "SwitchName=leaf5 Level=0 LinkSpeed=1 Nodes=n[10-11]\n";
        let top = "SwitchName=top Level=1 LinkSpeed=1 Nodes=n[8-11] Switches=leaf[4-5]\n";
        let check = |wanted, expect: &[&str]| {
            assert_eq!(describe(&fabric(true), wanted).unwrap(), expect.concat());
        };
        check(None, &[first, second, top]);
        check(Some("leaf5"), &[second]);
        check(Some("n8"), &[first, top]);
        check(Some("n[9-10]"), &[top]);
        for unknown in ["n7", "n[7-8]", ""] {
            assert!(describe(&fabric(true), Some(unknown)).is_err(), "{unknown}");
        }
    }

    #[test]
    fn a_fabric_without_switches_has_blocks() {
        let block = "BlockName=rack5 BlockIndex=1 Nodes=n[10-11] BlockSize=2\n";
        assert_eq!(describe(&fabric(false), Some("n11")).unwrap(), block);
        assert!(describe(&Fabric::default(), None).is_err());
    }
}
