//! Names for some GPUs of a node, and for a part that can fail.

use rowen_derive::Deserialize;
use rowen_topology::FaultyLink;
use serde::Serialize;

use crate::model::{GpuMask, NodeId};

/// GPUs of one node, for one task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The node.
    pub node: NodeId,
    /// GPUs of that node.
    pub gpus: GpuMask,
}

/// A part of the fabric that can be faulty by itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Part {
    /// A GPU. It is either up or down.
    Gpu {
        /// The node's name.
        node: String,
        /// The GPU's number in it.
        gpu: u16,
    },
    /// A link.
    Link(FaultyLink),
}

impl Part {
    /// The name of the node that has the part. An uplink has none.
    pub(crate) fn node(&self) -> Option<&String> {
        match self {
            Part::Gpu { node, .. }
            | Part::Link(FaultyLink::NvLink { node, .. } | FaultyLink::Rail { node, .. }) => {
                Some(node)
            }
            Part::Link(FaultyLink::Uplink { .. }) => None,
        }
    }
}

impl std::fmt::Display for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        crate::model::guard::assert_outside_apply();
        match self {
            Part::Gpu { node, gpu } => write!(f, "GPU {gpu} of {node}"),
            Part::Link(FaultyLink::NvLink { node, gpu }) => {
                write!(f, "NVLink of GPU {gpu} of {node}")
            }
            Part::Link(FaultyLink::Rail { node, leaf }) => write!(f, "link {node} to {leaf}"),
            Part::Link(FaultyLink::Uplink { leaf, spine }) => write!(f, "link {leaf} to {spine}"),
        }
    }
}
