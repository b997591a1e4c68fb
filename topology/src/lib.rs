//! Models the fabric: a cluster's GPUs and the network that connects them.
//!
//! Operators write an [`Inventory`], which expands to the [`FabricRecord`] that the replicated state stores. A
//! [`Fabric`] is the graph built from a record, for display and for importers. A [`FlatIndex`] is derived from the
//! graph, and is the only representation that the scheduling hot path uses.
//!
//! The crate is pure: it uses no I/O, clocks, threads or hash maps.

mod capacity;
mod check;
pub mod draw;
pub mod drawing;
mod graph;
pub mod hostlist;
pub mod import;
mod index;
mod inventory;
mod irregular;
mod irregular_links;
mod level;
mod links;
mod problem;
mod record;
mod shape;
mod topograph;

pub use capacity::{FaultyLink, Impaired, LinkFault, Offers, impaired, offers};
pub use check::InventoryError;
pub use draw::{RackRow, draw, outline, rack_rows};
pub use graph::{Fabric, FabricGraph, Health, Link, LinkKind, Vertex, VertexId, VertexKind};
pub use index::{Counts, FlatIndex};
pub use inventory::{DEFAULT_SITE, GpuKind, Inventory, LeafGroup, NodeGroup};
pub use irregular::Irregularity;
pub use level::{DomainId, Level, ModelId, NodePos, UnknownLevel};
pub use links::LinkGroup;
pub use problem::FabricProblem;
pub use record::{FabricRecord, LeafRecord, NodeRecord};
pub use shape::Domain;
