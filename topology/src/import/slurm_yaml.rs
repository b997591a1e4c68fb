//! Parses Slurm's `topology.yaml`, which lists several topologies and marks one as the cluster default. Only tree and
//! block topologies are imported, because only they describe which nodes are close to each other.

use serde::Deserialize;
use serde_saphyr::Spanned;

use super::slurm::{File, Row, block_sizes, expand};
use super::{ImportError, Remark, yaml_error};

const FIX: &str = "a topology.yaml must be a list of topologies with tree: or block:";

#[derive(Deserialize)]
struct Topology {
    topology: String,
    #[serde(default)]
    cluster_default: bool,
    #[serde(default)]
    tree: Option<Tree>,
    #[serde(default)]
    block: Option<Blocks>,
}

#[derive(Deserialize)]
struct Tree {
    #[serde(default)]
    switches: Vec<Spanned<Switch>>,
}

#[derive(Deserialize)]
struct Switch {
    switch: String,
    #[serde(default)]
    children: Option<String>,
    #[serde(default)]
    nodes: Option<String>,
}

#[derive(Deserialize)]
struct Blocks {
    #[serde(default)]
    block_sizes: Vec<Spanned<String>>,
    #[serde(default)]
    blocks: Vec<Spanned<Block>>,
}

#[derive(Deserialize)]
struct Block {
    block: String,
    #[serde(default)]
    nodes: Option<String>,
}

/// Distinguishes a `topology.yaml` from a `topology.conf` by its first line that is not empty or a comment.
pub(super) fn is_yaml(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#'));
    first.is_some_and(|line| line.starts_with(['-', '%']))
}

/// Reads the cluster's default topology. If that has no switches or blocks, reads the first tree topology, or otherwise
/// the first block topology. Beside a tree, the first block topology is returned too, because it has the NVLink domains.
pub(super) fn read(
    text: &str,
    remarks: &mut Vec<Remark>,
) -> Result<(File, Option<File>), ImportError> {
    let all: Vec<Topology> =
        serde_saphyr::from_str(text).map_err(|error| yaml_error(&error, FIX))?;
    let rank = |one: &&Topology| {
        let has_tree = one.tree.as_ref().is_some_and(|tree| !tree.switches.is_empty());
        (has_tree || one.has_blocks()).then_some((!one.cluster_default, !has_tree))
    };
    let ranked = all.iter().filter_map(|one| Some((rank(&one)?, one)));
    let Some((_, chosen)) = ranked.min_by_key(|(rank, _)| *rank) else {
        let names: Vec<&str> = all.iter().map(|one| one.topology.as_str()).collect();
        let problem = format!("no switches or blocks are defined in {}", names.join(", "));
        let fix = "flat, ring and torus3d topologies do not describe locality, so import the fabric \
             from another source";
        return Err(ImportError::whole(problem, fix));
    };
    let others = all.iter().filter(|one| one.topology != chosen.topology);
    let racks =
        others.clone().find(|one| one.has_blocks() && one.tree.is_none() && !chosen.has_blocks());
    let others = others.filter(|one| racks.is_none_or(|racks| racks.topology != one.topology));
    remarks.extend(others.map(|one| {
        Remark::new(&one.topology, format!("was skipped in favor of topology {}", chosen.topology))
    }));
    Ok((file_of(chosen)?, racks.map(file_of).transpose()?))
}

impl Topology {
    fn has_blocks(&self) -> bool {
        self.block.as_ref().is_some_and(|block| !block.blocks.is_empty())
    }
}

fn file_of(chosen: &Topology) -> Result<File, ImportError> {
    let mut file = File::default();
    for Spanned { value, referenced, .. } in chosen.tree.iter().flat_map(|tree| &tree.switches) {
        let line = referenced.line();
        let list = |field: &str, names: &Option<String>| match names.as_deref() {
            None | Some("") => Ok(Vec::new()),
            Some(names) => expand(line, field, names),
        };
        let (switches, nodes) = (list("children", &value.children)?, list("nodes", &value.nodes)?);
        let row = Row::new("switch", expand(line, "switch", &value.switch)?, switches, nodes);
        file.add(line, row)?;
    }
    if let Some(blocks) = chosen.block.as_ref().filter(|_| file.is_empty()) {
        for Spanned { value, referenced, .. } in &blocks.blocks {
            let line = referenced.line();
            let nodes = value.nodes.as_deref().filter(|nodes| !nodes.is_empty());
            let nodes = nodes.map_or(Ok(Vec::new()), |nodes| expand(line, "nodes", nodes))?;
            let names = expand(line, "block", &value.block)?;
            let row = Row::new("BlockName", names, Vec::new(), nodes);
            file.add(line, row)?;
        }
        if let Some(first) = blocks.block_sizes.first() {
            let sizes: Vec<&str> =
                blocks.block_sizes.iter().map(|size| size.value.as_str()).collect();
            let line = first.referenced.line();
            file.block_sizes = Some((line, block_sizes(line, &sizes.join(","))?));
        }
    }
    Ok(file)
}
