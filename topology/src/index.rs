//! The flat index, which is the only representation of the fabric that the scheduling hot path uses.
//!
//! Nodes are ordered by the communication hierarchy, so every domain of every level is a contiguous range. Names and
//! ranges are shared through an `Arc`, so a clone copies only the counts. The index makes no decisions and does not
//! track GPU owners. The state supplies the numbers of free GPUs.

use std::sync::Arc;

use crate::shape::Shape;
use crate::{Domain, DomainId, Fabric, FabricRecord, InventoryError, Level, ModelId, NodePos};

/// The numbers of GPUs in a domain, by availability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// GPUs without an owner.
    pub free: u32,
    /// GPUs whose owner can be evicted.
    pub reclaimable: u32,
    /// All GPUs on nodes in service.
    pub capacity: u32,
}

/// A fabric's domains and their numbers of available GPUs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FlatIndex {
    shape: Arc<Shape>,
    /// One cell per domain and GPU model, for all levels. `Domain::cells` is a range in this list.
    cells: Vec<Counts>,
}

impl Default for FlatIndex {
    /// The index of a cluster that has no fabric yet.
    fn default() -> FlatIndex {
        let shape = Shape::derive(&FabricRecord::default(), &Fabric::default());
        FlatIndex { shape: Arc::new(shape), cells: Vec::new() }
    }
}

impl FlatIndex {
    /// Derives the index of a record. Every node starts in service with all its GPUs free.
    pub fn build(record: &FabricRecord) -> Result<FlatIndex, InventoryError> {
        let shape = Shape::derive(record, &Fabric::from_record(record)?);
        let cells = vec![Counts::default(); shape.cell_model.len()];
        let mut index = FlatIndex { shape: Arc::new(shape), cells };
        for pos in (0..index.node_count()).map(NodePos) {
            index.set_in_service(pos, true);
            index.set_node(pos, index.gpu_count(pos), 0);
        }
        Ok(index)
    }

    /// The number of nodes.
    pub fn node_count(&self) -> u32 {
        self.shape.record_of.len() as u32
    }

    /// The node's index in the record.
    pub fn node_record(&self, pos: NodePos) -> usize {
        self.shape.record_of[pos.0 as usize] as usize
    }

    /// The position of the node that has this index in the record.
    pub fn pos_of_record(&self, record_index: usize) -> NodePos {
        NodePos(self.shape.pos_of[record_index])
    }

    /// The node's name.
    pub fn node_name(&self, pos: NodePos) -> &str {
        &self.domains(Level::Node)[pos.0 as usize].name
    }

    /// The number of GPU models. Their IDs start at 0.
    pub fn model_count(&self) -> u16 {
        self.shape.models.len() as u16
    }

    /// The node's GPU model.
    pub fn model(&self, pos: NodePos) -> ModelId {
        self.shape.model[pos.0 as usize]
    }

    /// The name of a GPU model.
    pub fn model_name(&self, model: ModelId) -> &str {
        &self.shape.models[usize::from(model.0)]
    }

    /// Finds a GPU model by its exact name.
    pub fn model_id(&self, name: &str) -> Option<ModelId> {
        let place = self.shape.models.iter().position(|model| model == name)?;
        Some(ModelId(place as u16))
    }

    /// Finds the record's spelling of a GPU model, ignoring case. Returns `None` if the name is unknown or ambiguous.
    pub fn model_spelled(&self, name: &str) -> Option<&str> {
        let mut alike = self.shape.models.iter().filter(|model| model.eq_ignore_ascii_case(name));
        let only = alike.next().filter(|_| alike.next().is_none());
        self.model_id(name).map(|id| self.model_name(id)).or(only.map(|model| &**model))
    }

    /// The node's number of GPUs, even if the node is out of service.
    #[inline]
    pub fn gpu_count(&self, pos: NodePos) -> u16 {
        self.shape.gpu_count[pos.0 as usize]
    }

    /// The domains of a level, in hierarchy order.
    #[inline]
    pub fn domains(&self, level: Level) -> &[Domain] {
        &self.shape.level(level).domains
    }

    /// The domain with this ID.
    #[inline]
    pub fn domain(&self, id: DomainId) -> &Domain {
        &self.domains(id.level)[id.ordinal as usize]
    }

    /// The number of GPUs in the largest domain of a level, including nodes that are out of service.
    pub fn largest(&self, level: Level) -> u32 {
        self.shape.level(level).largest
    }

    /// The domain that contains the node at this level.
    #[inline]
    pub fn domain_of(&self, pos: NodePos, level: Level) -> DomainId {
        DomainId { level, ordinal: self.shape.level(level).domain_of[pos.0 as usize] }
    }

    /// The ordinals of the domain's children at the next narrower level. A node has none.
    pub fn children(&self, id: DomainId) -> std::ops::Range<u32> {
        self.domain(id).children.clone()
    }

    /// GPUs of the node that have no owner.
    pub fn free(&self, pos: NodePos) -> u16 {
        self.node_cell(pos).free as u16
    }

    /// GPUs of the node whose owner can be evicted.
    pub fn reclaimable(&self, pos: NodePos) -> u16 {
        self.node_cell(pos).reclaimable as u16
    }

    /// Whether the node is in service. Other nodes are excluded from all counts.
    pub fn in_service(&self, pos: NodePos) -> bool {
        self.node_cell(pos).capacity > 0
    }

    /// The counts of a domain for one GPU model, or for all models.
    pub fn counts(&self, id: DomainId, model: Option<ModelId>) -> Counts {
        let range = self.domain(id).cells.start as usize..self.domain(id).cells.end as usize;
        let mut sum = Counts::default();
        for (cell, of) in self.cells[range.clone()].iter().zip(&self.shape.cell_model[range]) {
            if model.is_none_or(|model| model == *of) {
                sum.free += cell.free;
                sum.reclaimable += cell.reclaimable;
                sum.capacity += cell.capacity;
            }
        }
        sum
    }

    /// Sets a node's numbers of free and reclaimable GPUs, in O(levels). This has no effect on a node that is out of
    /// service, so call `set_in_service` first.
    pub fn set_node(&mut self, pos: NodePos, free: u16, reclaimable: u16) {
        let (free, reclaimable) = (u32::from(free), u32::from(reclaimable));
        let gpus = u32::from(self.gpu_count(pos));
        assert!(free + reclaimable <= gpus, "node {pos:?} has only {gpus} GPUs");
        let capacity = self.node_cell(pos).capacity;
        if capacity > 0 {
            self.replace(pos, Counts { free, reclaimable, capacity });
        }
    }

    /// Puts a node into service or takes it out of service, in O(levels). In both cases, the node has no free or
    /// reclaimable GPUs until the next `set_node`.
    pub fn set_in_service(&mut self, pos: NodePos, in_service: bool) {
        let capacity = if in_service { u32::from(self.gpu_count(pos)) } else { 0 };
        self.replace(pos, Counts { free: 0, reclaimable: 0, capacity });
    }

    /// The name of the node's failure domain of this kind: `rack`, `site`, or a kind that the inventory defines.
    pub fn failure_domain(&self, pos: NodePos, kind: &str) -> Option<&str> {
        let kind = self.shape.failure.get(kind)?;
        kind.names.get(kind.of[pos.0 as usize] as usize).map(String::as_str)
    }

    /// Each value of a label, with the positions of the nodes that have the value, in ascending order.
    pub fn labelled(&self, key: &str) -> impl Iterator<Item = (&str, &[u32])> {
        let values = self.shape.labels.get(key).into_iter().flatten();
        values.map(|(value, nodes)| (value.as_str(), nodes.as_slice()))
    }

    fn node_cell(&self, pos: NodePos) -> Counts {
        self.cells[self.shape.level(Level::Node).cell_of[pos.0 as usize] as usize]
    }

    /// Replaces a node's counts, and updates the sums at every level.
    fn replace(&mut self, pos: NodePos, new: Counts) {
        let old = self.node_cell(pos);
        for level in &self.shape.levels {
            let cell = &mut self.cells[level.cell_of[pos.0 as usize] as usize];
            cell.free = cell.free - old.free + new.free;
            cell.reclaimable = cell.reclaimable - old.reclaimable + new.reclaimable;
            cell.capacity = cell.capacity - old.capacity + new.capacity;
        }
    }
}
