//! Compares the timeline's inputs in two views, to find the nodes whose future availability has changed.
//!
//! Filler instances count as free GPUs here, as they do in the timeline, so starting or stopping one changes nothing.

use std::{collections::BTreeMap, sync::Arc};

use rowen_state::{
    Cluster,
    model::NodeId,
    scheduler::{care::Risk, index::Rooms},
};
use rowen_topology::{FabricRecord, Impaired, NodePos};

use super::prospect::Prospect;
use crate::{
    capacity::{occupant::Leaving, overlay::Overlay},
    grant::NEVER,
};

/// The parts of a view from which the timeline is computed. It shares most of its memory with the view.
#[derive(Debug)]
pub(crate) struct Snapshot {
    fabric: Arc<FabricRecord>,
    impaired: Vec<Impaired>,
    risks: Vec<(NodeId, Risk)>,
    rooms: Rooms,
    leaving: BTreeMap<NodePos, Leaving>,
    now_ms: u64,
}

/// A change in the availability of one node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) pos: NodePos,
    /// From this time on, the availability is unchanged.
    pub(crate) until_ms: u64,
    /// The same time for GPUs alone. The cores and memory of a leased node are not counted.
    pub(crate) gpus_until_ms: u64,
    /// Nothing on the node becomes available earlier than before.
    pub(crate) is_loss: bool,
}

impl Snapshot {
    pub(crate) fn of(draft: &Overlay<'_>) -> Snapshot {
        let view: &Cluster = draft.view;
        Snapshot {
            fabric: view.fabric().clone(),
            impaired: view.impaired().to_vec(),
            risks: view.risks().collect(),
            rooms: view.rooms().clone(),
            leaving: draft.leaving().clone(),
            now_ms: view.now_ms(),
        }
    }

    /// The changes since `old`. Returns `None` if the fabric or the eligibility of nodes has changed.
    pub(crate) fn changes_since(&self, old: &Snapshot) -> Option<Vec<Change>> {
        let (machines, old_machines) = (self.rooms.machines(), old.rooms.machines());
        let is_comparable = Arc::ptr_eq(&self.fabric, &old.fabric)
            && self.impaired == old.impaired
            && self.risks == old.risks
            && Arc::ptr_eq(self.rooms.pod_nodes(), old.rooms.pod_nodes())
            && machines == old_machines;
        let positions = (0..machines.len() as u32).map(NodePos);
        is_comparable.then(|| positions.filter_map(|pos| self.change(old, pos)).collect())
    }

    fn change(&self, old: &Snapshot, pos: NodePos) -> Option<Change> {
        let (count, old_count) = (self.rooms.count(pos), old.rooms.count(pos));
        let (ends, old_ends) = (self.rooms.ends(pos), old.rooms.ends(pos));
        let has_same_health =
            (count.schedulable, count.sick) == (old_count.schedulable, old_count.sick);
        let (mut now, mut before) = (self.prospect(pos), old.prospect(pos));
        let is_same_time = |end| now.release_ms(end) == before.release_ms(end);
        if has_same_health
            && (now.open, now.host) == (before.open, before.host)
            && ends == old_ends
            && ends.iter().all(is_same_time)
        {
            return None;
        }
        // A closed node becomes available only if it is leased, and then it has an end.
        let stays_closed = (!count.schedulable && ends.is_empty())
            || (!old_count.schedulable && old_ends.is_empty());
        if stays_closed || count.sick != old_count.sick {
            return Some(Change { pos, until_ms: NEVER, gpus_until_ms: NEVER, is_loss: false });
        }
        (now.ends, before.ends) = (ends.into(), old_ends.into());
        let (until_ms, gpus_until_ms, is_loss) = now.difference_from(&before);
        Some(Change { pos, until_ms, gpus_until_ms, is_loss })
    }

    /// The node's prospect without its time limits, which most comparisons do not need.
    fn prospect(&self, pos: NodePos) -> Prospect<'_> {
        let leaving = self.leaving.get(&pos).copied().unwrap_or_default();
        Prospect::new(self.rooms.room(pos), &self.rooms.evictable(pos), leaving, self.now_ms)
    }
}
