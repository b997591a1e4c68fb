//! Applies the arrivals and departures of guests, and keeps them in the fabric.

use std::collections::BTreeSet;

use rowen_topology::FabricRecord;

use crate::{
    Cluster,
    model::{AllocationId, Outcome, Reply, reasons::Refusal, rules::clip},
    scheduler::{
        fillers::MoveCause,
        guests::{Guest, VisitReport, VisitStage},
        nodes::{Node, StopReason},
    },
};

impl VisitReport {
    pub(crate) fn apply(
        &self,
        cluster: &mut Cluster,
        outcome: &mut Outcome,
    ) -> Result<Reply, Refusal> {
        if !self.is_news(cluster) {
            return Ok(Reply::Done);
        }
        let until_ms = cluster.meta.now_ms.saturating_add(self.remaining_ms);
        let node = cluster.nodes.get_mut(self.node).expect("`is_news` found it");
        let instances = node.owners();
        let guest = node.guest.as_mut().expect("`is_news` found a visit");
        (guest.job, guest.stage, guest.delay_ms) =
            (clip(self.job.clone()), self.stage, self.delay_ms);
        match self.stage {
            VisitStage::Arriving | VisitStage::Open => guest.open_until_ms = until_ms,
            VisitStage::Ending => instances
                .into_iter()
                .for_each(|id| cluster.drain_instance(id, MoveCause::GuestEnds, outcome)),
            VisitStage::Leaving | VisitStage::Departed => {
                instances.into_iter().for_each(|id| stop_by(cluster, id, until_ms, outcome));
            }
        }
        if self.stage < VisitStage::Departed {
            return Ok(Reply::Done);
        }
        cluster.node_lost(self.node, outcome)
    }
}

/// Removes an instance from the endpoints, and limits its grace period.
fn stop_by(cluster: &mut Cluster, id: AllocationId, deadline_ms: u64, outcome: &mut Outcome) {
    cluster.stop(id, StopReason::GuestLeaves, outcome);
    cluster.withdraw(id, outcome);
    cluster.change_allocation(id, |instance| {
        let stop = instance.stop.as_mut().expect("it was just stopped");
        stop.deadline_ms = stop.deadline_ms.min(deadline_ms);
        stop.withdraw_ms = stop.withdraw_ms.min(stop.deadline_ms - stop.since_ms);
    });
}

impl Guest {
    /// Adds the selected guests to an operator's fabric, whose file does not list them.
    pub(crate) fn keep_in(
        view: &Cluster,
        fabric: &FabricRecord,
        is_kept: fn(&Node) -> bool,
    ) -> FabricRecord {
        let listed: BTreeSet<&String> = fabric.nodes.iter().map(|node| &node.name).collect();
        let kept = view.rooms().guests().iter().filter(|pos| is_kept(view.node_at(**pos)));
        let records = kept.map(|pos| &view.fabric.nodes[view.index().node_record(*pos)]);
        let mut fabric = fabric.clone();
        fabric.nodes.extend(records.filter(|record| !listed.contains(&record.name)).cloned());
        fabric
    }
}
