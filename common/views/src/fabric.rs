//! The fabric: its current occupancy, and summaries of fabric files.

use std::collections::BTreeSet;

use rowen_api::v1::Occupancy;
use rowen_topology::{FlatIndex, Inventory, InventoryError, Level, RackRow, rack_rows};
use schemars::JsonSchema;
use serde::Serialize;

use crate::NodeView;

/// All nodes, with the owner of each GPU.
#[derive(Debug, Serialize, JsonSchema)]
pub struct OccupancyView {
    /// The Raft log index of the state that was read.
    pub index: u64,
    /// The cluster's current time.
    pub unix_ms: u64,
    /// The nodes, in topology order.
    pub nodes: Vec<NodeView>,
}

impl OccupancyView {
    /// Converts the protocol message.
    pub fn new(occupancy: &Occupancy) -> OccupancyView {
        OccupancyView {
            index: occupancy.index,
            unix_ms: occupancy.now_ms,
            nodes: occupancy.nodes.iter().map(NodeView::new).collect(),
        }
    }
}

/// A summary of a fabric file.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FoundView {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of GPUs.
    pub gpus: u64,
    /// The number of leaf switches.
    pub leafs: usize,
    /// The number of spine switches.
    pub spines: usize,
    /// Irregularities that are allowed but make placement worse.
    pub irregularities: Vec<String>,
    /// The number of racks.
    pub racks: usize,
    /// The number of rails.
    pub rails: usize,
    /// The domains at each topology level.
    pub levels: Vec<FabricLevelView>,
    /// The name of each rack, and whether each of its nodes is irregular. Only the text output uses this field.
    #[serde(skip)]
    pub rows: Vec<(String, Vec<bool>)>,
}

impl FoundView {
    /// Summarizes a fabric file, or returns its first error.
    pub fn new(inventory: &Inventory) -> Result<FoundView, InventoryError> {
        let record = inventory.expand()?;
        let fabric = inventory.fabric()?;
        let index = FlatIndex::build(&record)?;
        let found = [fabric.irregularities(), record.similar_domains()].concat();
        let odd: BTreeSet<String> = found.iter().flat_map(|found| found.nodes()).collect();
        let is_odd = |at: &usize| odd.contains(&record.nodes[*at].name);
        let row = |row: &RackRow| (row.rack.clone(), row.nodes.iter().map(is_odd).collect());
        Ok(FoundView {
            nodes: record.nodes.len(),
            gpus: record.nodes.iter().map(|node| u64::from(node.gpu_count)).sum(),
            leafs: record.leafs.len(),
            spines: record.spines.len(),
            irregularities: found.iter().map(ToString::to_string).collect(),
            racks: record
                .nodes
                .iter()
                .filter(|node| !node.rack.is_empty())
                .map(|node| (&node.site, &node.rack))
                .collect::<BTreeSet<_>>()
                .len(),
            rails: fabric.rail_count(),
            levels: Level::ALL.iter().map(|level| FabricLevelView::new(&index, *level)).collect(),
            rows: rack_rows(&record).iter().map(row).collect(),
        })
    }
}

/// The domains at one topology level.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FabricLevelView {
    /// The topology level.
    pub level: Level,
    /// The number of domains.
    pub domains: usize,
    /// The number of nodes in the smallest domain.
    pub smallest_nodes: u32,
    /// The number of nodes in the largest domain.
    pub largest_nodes: u32,
}

impl FabricLevelView {
    fn new(index: &FlatIndex, level: Level) -> FabricLevelView {
        let domains = index.domains(level);
        let sizes = || domains.iter().map(|domain| domain.nodes.end - domain.nodes.start);
        FabricLevelView {
            level,
            domains: domains.len(),
            smallest_nodes: sizes().min().unwrap_or(0),
            largest_nodes: sizes().max().unwrap_or(0),
        }
    }
}

/// The result of importing a fabric from the output of another tool.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ImportView<'a> {
    /// A summary of the imported fabric.
    pub found: FoundView,
    /// Warnings about input that looks wrong or was ignored.
    pub remarks: Vec<String>,
    /// The values that were assumed because neither the input nor the options specify them.
    pub assumed: &'a [String],
    /// The resulting fabric file.
    pub inventory: &'a Inventory,
}

/// The result of setting the fabric.
#[derive(Debug, Serialize, JsonSchema)]
pub struct FabricChangedView {
    /// The Raft log index at which the change was committed.
    pub index: u64,
    /// Irregularities that are allowed but make placement worse.
    pub irregularities: Vec<String>,
}
