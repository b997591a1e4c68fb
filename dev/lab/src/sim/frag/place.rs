//! The interface of a placement policy, which chooses where a single-worker job runs.

use rowen_state::model::GpuMask;

use super::books::Node;
use crate::sim::Single;

/// Where a job goes.
pub(crate) struct Place {
    pub(crate) node: usize,
    pub(crate) gpus: GpuMask,
}

/// A policy: it says where jobs go.
pub(crate) trait Policy {
    /// Chooses a place for a job that fits on some node. `number` is the same for equal jobs.
    fn place(&mut self, nodes: &[Node], job: &Single, number: usize) -> Option<Place>;

    /// A hash of all its decisions, by which two runs can be compared; 0: it has none.
    fn hash(&self) -> u128 {
        0
    }
}
