//! Why an instance waits for a successor. `rollout/progress.rs` starts and ends the move.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    scheduler::nodes::{Allocation, Node, Service},
};

/// Why an instance is being replaced by one on another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCause {
    /// Its node is being drained.
    NodeDrained,
    /// Its node is unreachable, but may still serve its own site.
    CutOff,
    /// The Slurm job of its guest node is about to end.
    GuestEnds,
    /// The planner wants the instance in another site or power domain. Only this move can be canceled.
    Relocation,
}

impl Allocation {
    /// Why the instance waits for a successor, or `None` if it does not.
    pub fn move_cause(&self, view: &Cluster) -> Option<MoveCause> {
        self.service.drained_ms?;
        Some(self.service.move_cause.unwrap_or_else(|| self.inferred_move_cause(view)))
    }

    /// Cluster versions up to 6 store no cause. Their state hash depends on this function, so never change it.
    fn inferred_move_cause(&self, view: &Cluster) -> MoveCause {
        let nodes = || self.nodes().map(|id| view.nodes().get(id));
        let any = |test: fn(&Node) -> bool| nodes().flatten().any(test);
        match nodes().all(|node| node.is_some_and(Node::schedulable)) {
            true if any(Node::is_guest) => MoveCause::GuestEnds,
            true => MoveCause::Relocation,
            false if any(|node| node.witnessing.is_awaited) => MoveCause::CutOff,
            false => MoveCause::NodeDrained,
        }
    }
}

impl Service {
    /// Lets an instance stay that was waiting for a successor.
    pub(crate) fn end_move(&mut self) {
        self.drained_ms = None;
        *self.move_cause = None;
    }
}
