//! Checks the rules of `docs/reference/guests.md` after each log entry. `world/machine/visits.rs` checks the deadlines of
//! a guest that is leaving.

use rowen_state::{
    Cluster,
    scheduler::{
        fillers::Filler,
        guests::{Guest, VisitStage},
        nodes::Node,
    },
};

use crate::{
    checks::{invariant::Invariant, lifecycle::first},
    report::coverage::Milestone,
    world::{World, machine::Visits},
};

impl World {
    pub(super) fn check_guests(&mut self, before: &Cluster) {
        let after = self.control.core.cluster();
        for machine in self.machines.iter().filter(|machine| machine.visits.is_some()) {
            let [old, new] = [before, after].map(|cluster| {
                cluster.nodes().get(machine.node).expect("the fabric never changes")
            });
            let describe = |what| format!("{} {what}, at #{}", new.name, after.applied());
            self.context.check(Invariant::GuestsOnlyFill, wrong_duty(after, new).map(describe));
            self.context.check(
                Invariant::GuestsLeave,
                wrong_departure((before, old), (after, new)).map(describe),
            );
            if !old.boot_id.is_empty() && old.boot_id != new.boot_id {
                self.context.reach(Milestone::GuestReturned);
            }
        }
    }
}

/// Whether a node's visit, if it is a guest, lets an instance of the filler start at `now_ms`.
pub(super) fn admits(cluster: &Cluster, node: &Node, filler: &Filler, now_ms: u64) -> bool {
    node.guest.as_ref().is_none_or(|guest| {
        !node.is_absent()
            && guest.stage == VisitStage::Open
            && now_ms + filler.spec.notice_ms + 2 * filler.warm_up_ms() <= guest.open_until_ms
            && Guest::may_run(cluster, &filler.spec)
    })
}

/// Describes a guest that has returned to stay but is not open, or that has left but is not absent.
pub(super) fn unsettled(world: &World) -> Option<String> {
    world.machines.iter().find_map(|machine| {
        let (visits, node) =
            (machine.visits?, world.control.core.cluster().nodes().get(machine.node)?);
        let is_open = !node.is_absent() && node.visit_stage() == Some(VisitStage::Open);
        let is_settled = if visits == Visits::Over { node.is_absent() } else { is_open };
        (!is_settled).then(|| format!("{} is {:?}: {:?}", node.name, node.liveness, node.guest))
    })
}

fn wrong_duty(cluster: &Cluster, node: &Node) -> Option<&'static str> {
    let here = || cluster.allocations().values().filter(|one| one.nodes().any(|id| id == node.id));
    let mut sets = cluster.nodes().values().flat_map(|other| other.witnessing.sets());
    first([
        (!node.is_guest(), "has become an ordinary node"),
        (here().any(|one| one.owner.filler().is_none()), "runs a job"),
        (here().any(|one| one.service.guaranteed.is_some()), "counts toward a guarantee"),
        (!node.holders().is_empty() || cluster.spare_of(node.id).is_some(), "is kept for a job"),
        (node.sold.is_some() || cluster.sold_from_ms(node.id).is_some(), "is leased"),
        (cluster.checks_of(node).next().is_some(), "has health checks"),
        (
            cluster.repair_of(node.id).is_some_and(|one| one.is_automatic),
            "is repaired automatically",
        ),
        (sets.any(|set| set.witnesses.iter().any(|one| one.node == node.id)), "is a witness"),
        (node.witnessing.may_extend(), "has witnesses"),
    ])
}

fn wrong_departure(
    (before, old): (&Cluster, &Node),
    (after, new): (&Cluster, &Node),
) -> Option<&'static str> {
    let mut gpus = old.gpus.iter().zip(&new.gpus);
    let is_metered = gpus.any(|(old, new)| {
        old.meter.totals_us(before.now_ms()) != new.meter.totals_us(after.now_ms())
    });
    let mut instances = new.owners().into_iter().filter_map(|id| after.instance_with_filler(id));
    let is_listed = instances.any(|(one, filler)| filler.lists(one, after.now_ms()));
    first([
        (after.node_care().get(new.id).is_some_and(|row| !row.faults_ms.is_empty()), "has a fault"),
        (old.is_absent() && is_metered, "adds GPU time or down time while it is absent"),
        (new.is_absent() && !new.owners().is_empty(), "has instances while it is absent"),
        (
            new.visit_stage() == Some(VisitStage::Departed) && !new.is_absent(),
            "has departed, but is not absent",
        ),
        (
            new.visit_stage() >= Some(VisitStage::Leaving) && is_listed,
            "has endpoints while it leaves",
        ),
    ])
}
