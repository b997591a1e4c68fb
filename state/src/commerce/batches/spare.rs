//! Spare instances, which an autoscaled filler wants only for batches.
//!
//! The planner starts them last, and evicts only other spare instances for them. While any runs, the filler's value is 0,
//! so every other filler can outbid it, down to the instances that interactive requests need.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    commerce::{Commerce, batches::Batches, hosting::Scaling},
    model::FillerId,
    scheduler::fillers::Filler,
};

/// The part of a filler's wanted instances that only batches need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spare {
    /// The number of instances.
    pub instances: u32,
    /// Whether the filler has at least one of them.
    pub is_running: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpareRow {
    pub(super) filler: FillerId,
    spare: Spare,
    /// The measured value, which applies again when no spare instance runs.
    value_micros: Option<u64>,
}

impl Batches {
    /// The value that a filler would have without spare instances. It determines the filler's share of the spare GPUs.
    pub fn usual_value_micros(&self, filler: &Filler) -> u64 {
        let measured = self.spares.get(filler.id).and_then(|row| row.value_micros);
        measured.unwrap_or(filler.settings().value_micros)
    }
}

impl Commerce {
    /// The spare instances of a filler.
    pub fn spare_instances(&self, filler: &Filler) -> Spare {
        let row = filler.wanted_instances().and(self.batches().spares.get(filler.id));
        row.map(|row| row.spare).unwrap_or_default()
    }

    /// The number of instances that a filler wants regardless of batches.
    pub fn demanded_instances(&self, filler: &Filler) -> u32 {
        match (self.spare_instances(filler).instances, filler.autoscaled.wanted) {
            (0, _) | (_, None) => filler.max_instances(),
            (spare, Some(wanted)) => {
                wanted.saturating_sub(spare).clamp(filler.min_instances(), filler.max_instances())
            }
        }
    }

    /// Records a decision. Takes the filler's value, and returns the value with which it competes from now on.
    pub(crate) fn set_spare(&mut self, scaling: &Scaling, value: Option<u64>) -> Option<u64> {
        let (filler, spare, rows) =
            (scaling.filler, *scaling.spare, &mut self.hosted.batches.spares);
        let saved = rows.remove(filler).filter(|row| row.spare.is_running && value == Some(0));
        let value_micros = saved.map_or(value, |row| row.value_micros);
        if spare != Spare::default() {
            rows.insert(filler, SpareRow { filler, spare, value_micros });
        }
        if spare.is_running { Some(0) } else { value_micros }
    }

    pub(super) fn forget_spares(cluster: &mut Cluster) {
        let ids = cluster.commerce.batches().spares.iter().map(|(id, _)| id);
        for id in ids.filter(|id| !cluster.fillers.contains(*id)).collect::<Vec<_>>() {
            cluster.commerce.hosted.batches.spares.remove(id);
        }
    }
}
