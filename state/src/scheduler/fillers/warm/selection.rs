//! Selects a filler's [warm instances](crate::scheduler::fillers::warm), and counts them as needed again when demand rises or other
//! instances are lost. It never starts an instance.
//!
//! An update keeps no warm instances. They would either have to be replaced, which slows the update, or keep serving
//! the old revision.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    model::{AllocationId, FillerId, Outcome, Replan},
    scheduler::{
        fillers::Filler,
        nodes::{Allocation, Node, StopReason},
    },
};

/// Like [`select`], but visits no instance while the counts are right.
pub(crate) fn review(cluster: &mut Cluster, id: FillerId, outcome: &mut Outcome) {
    let filler = cluster.fillers.get(id).expect("the caller looked it up");
    let (warm, room) = (filler.warm_instances().len() as u32, room(cluster, filler));
    let is_settled = || {
        let (has, wanted) = (cluster.headcount(filler).all(), filler.max_instances());
        filler.is_steady() && warm <= room && (has == wanted || has < wanted && warm == 0)
    };
    if (warm > 0 || room > 0) && !is_settled() {
        select(cluster, id, outcome);
    }
}

/// Keeps the instances beyond the wanted number warm, and stops those that cannot be kept.
pub(crate) fn select(cluster: &mut Cluster, id: FillerId, outcome: &mut Outcome) {
    let filler = cluster.fillers.get(id).expect("the caller looked it up");
    // An idle guest holds an allocation of another scheduler, so the cluster's default does not cover it.
    let may_keep = |one: &Allocation| {
        filler.settings().serving.keep_warm().is_some()
            || !one.nodes().any(|node| cluster.nodes.get(node).is_some_and(Node::is_guest))
    };
    let (mut warm, mut stopped) = (BTreeSet::new(), Vec::new());
    let room = room(cluster, filler) as usize;
    // Without room, the rollout stops the excess, as it does for any filler.
    for one in if room > 0 { unneeded(cluster, filler) } else { Vec::new() } {
        if warm.len() < room && may_keep(one) {
            warm.insert(one.id);
        } else {
            stopped.push(one.id);
        }
    }
    let before: BTreeSet<AllocationId> = filler.warm_instances().iter().copied().collect();
    let changed = before.symmetric_difference(&warm).filter_map(|id| cluster.allocations.get(*id));
    let nodes: BTreeSet<_> = changed.flat_map(Allocation::nodes).collect();
    if nodes.is_empty() && stopped.is_empty() {
        return;
    }
    cluster.fillers.get_mut(id).expect("looked up above").warm.ids = warm.iter().copied().collect();
    warm.difference(&before).for_each(|instance| cluster.end_guarantee(*instance));
    nodes.into_iter().for_each(|node| cluster.refresh_index(node));
    stopped.into_iter().for_each(|one| cluster.stop(one, StopReason::Withdrawn, outcome));
    cluster.derived.due_fillers.insert(id);
    outcome.replan = Replan::All;
}

/// Records that an instance is stopping or has ended. Another warm instance may then be needed.
pub(crate) fn forget(cluster: &mut Cluster, filler: FillerId, instance: AllocationId) {
    let Some(warm) = cluster.fillers.get(filler).map(Filler::warm_instances) else { return };
    if warm.contains(&instance) {
        cluster.fillers.get_mut(filler).expect("looked up above").warm.ids.remove(&instance);
    } else if !warm.is_empty() {
        cluster.derived.due_fillers.insert(filler);
    }
}

/// The most warm instances that a filler may have now.
fn room(view: &Cluster, filler: &Filler) -> u32 {
    let is_updating = !filler.former.is_empty() || filler.is_on_trial();
    match filler.keeps_warm(view) && !is_updating {
        true => filler.settings().max_instances - filler.max_instances(),
        false => 0,
    }
}

/// The instances beyond the wanted number, the most useful first. A site's target comes before readiness, because the
/// planner would otherwise start another instance for that target.
fn unneeded<'a>(view: &'a Cluster, filler: &'a Filler) -> Vec<&'a Allocation> {
    let mut all: Vec<_> = view.instances_of(filler).filter(|one| one.stays()).collect();
    all.sort_by_key(|one| (!filler.is_ready(one), one.service.guaranteed.is_none()));
    if let Some(targets) = filler.site_targets() {
        targets.sort_by_need(view, &mut all, std::iter::empty());
    }
    all.split_off(all.len().min(filler.max_instances() as usize))
}
