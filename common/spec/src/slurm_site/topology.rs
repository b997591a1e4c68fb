//! Connects the imported nodes to the switches of Slurm's topology file, and adds them to an existing fabric.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use rowen_topology::{
    FabricRecord, NodeRecord,
    hostlist::compress,
    import::{Format, Options, import},
};

use super::{
    conf::{ReadFile, is_missing},
    entry::file_error,
    findings::Findings,
};
use crate::FileError;

/// The topology files, in Slurm's order of precedence.
const FILES: [&str; 2] = ["topology.yaml", "topology.conf"];

pub(super) fn connect(
    mut nodes: Vec<NodeRecord>,
    (conf, plugin): (&Path, &str),
    read: ReadFile<'_>,
    findings: &mut Findings,
) -> Result<FabricRecord, FileError> {
    let Some(topology) = topology(conf, plugin, read, findings)? else {
        return Ok(FabricRecord { nodes, ..FabricRecord::default() });
    };
    let placed: BTreeMap<&str, &NodeRecord> =
        topology.nodes.iter().map(|node| (node.name.as_str(), node)).collect();
    let mut unplaced = Vec::new();
    for node in &mut nodes {
        let Some(place) = placed.get(node.name.as_str()) else {
            unplaced.push(node.name.clone());
            continue;
        };
        node.site.clone_from(&place.site);
        node.rack.clone_from(&place.rack);
        node.nvlink_domain.clone_from(&place.nvlink_domain);
        node.leafs.clone_from(&place.leafs);
        node.failure_domains.clone_from(&place.failure_domains);
    }
    if !unplaced.is_empty() {
        findings.note(&compress(&unplaced), "the topology file has no switch for some nodes");
    }
    Ok(with_used_switches(FabricRecord { nodes, ..topology }))
}

fn topology(
    conf: &Path,
    plugin: &str,
    read: ReadFile<'_>,
    findings: &mut Findings,
) -> Result<Option<FabricRecord>, FileError> {
    for path in FILES.map(|name| conf.with_file_name(name)) {
        let text = match read(&path) {
            Err(error) if is_missing(&error) => continue,
            text => text.map_err(|error| file_error(&path, error))?,
        };
        // Packages and configuration tools install a file that contains only comments.
        if text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
            continue;
        }
        // Only topology.yaml selects its own plugins.
        let is_used = ["tree", "block"].iter().any(|name| plugin.to_lowercase().ends_with(name));
        if !is_used && path.ends_with("topology.conf") {
            let note = "ignored topology.conf, as Slurm does unless TopologyPlugin is topology/tree or \
                        topology/block, so the fabric has no switches";
            findings.note("", note);
            return Ok(None);
        }
        let imported = import(Format::Slurm, &text, &Options::default())
            .map_err(|error| file_error(&path, error))?;
        let mut members = BTreeMap::<&str, Vec<String>>::new();
        for remark in &imported.remarks {
            members.entry(&remark.text).or_default().push(remark.member.clone());
        }
        for (text, members) in members {
            findings.note("", format!("topology: {} {text}", compress(&members)));
        }
        return imported.inventory.expand().map(Some).map_err(|error| file_error(&path, error));
    }
    findings.note("", "found no topology.conf next to slurm.conf, so the fabric has no switches");
    Ok(None)
}

fn with_used_switches(mut fabric: FabricRecord) -> FabricRecord {
    let leafs: BTreeSet<&String> = fabric.nodes.iter().flat_map(|node| &node.leafs).collect();
    fabric.leafs.retain(|leaf| leafs.contains(&leaf.name));
    let spines: BTreeSet<&String> = fabric.leafs.iter().flat_map(|leaf| &leaf.spines).collect();
    fabric.spines.retain(|spine| spines.contains(spine));
    fabric
}

/// Adds imported nodes to a cluster's fabric.
///
/// An existing node only gains labels. Replacing it would discard the operator's corrections, and removing other nodes
/// would make it impossible to import one partition at a time.
pub fn merge_fabric(mut fabric: FabricRecord, imported: &FabricRecord) -> FabricRecord {
    let existing: BTreeMap<String, usize> =
        fabric.nodes.iter().map(|node| node.name.clone()).zip(0..).collect();
    let mut new = FabricRecord { nodes: Vec::new(), ..imported.clone() };
    for node in &imported.nodes {
        match existing.get(&node.name) {
            Some(index) => fabric.nodes[*index].labels.extend(node.labels.clone()),
            None => new.nodes.push(node.clone()),
        }
    }
    let new = with_used_switches(new);
    let leafs: BTreeSet<String> = fabric.leafs.iter().map(|leaf| leaf.name.clone()).collect();
    let spines: BTreeSet<String> = fabric.spines.iter().cloned().collect();
    fabric.nodes.extend(new.nodes);
    fabric.leafs.extend(new.leafs.into_iter().filter(|leaf| !leafs.contains(&leaf.name)));
    fabric.spines.extend(new.spines.into_iter().filter(|spine| !spines.contains(spine)));
    fabric
}
