//! Checks that the victims of a placement are in its way: on its nodes, or under a limit that it needs.
//! [`Cluster::check_takes`] decides whether a gang may be preempted.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    model::{AllocationId, Earlier, Feature, JobId, NodeId, Place, reasons::Misfit},
    scheduler::{
        jobs::{Hold, JobSpec},
        limits::holders,
        nodes::Allocation,
        queues::{GivenBack, Queue},
    },
};

/// A victim need not have GPUs that the job wants, because the job may lack only cores or memory. If it is already
/// stopping, the job only waits for it. `must_stay` selects further victims to reject.
pub(crate) fn check_each(
    cluster: &Cluster,
    id: JobId,
    places: &[Place],
    victims: &[AllocationId],
    must_stay: impl Fn(AllocationId) -> bool,
) -> Result<(), Misfit> {
    let spec = &cluster.jobs.get(id).ok_or(Misfit::JobGone(id))?.spec;
    let wanted = cluster.wanted(id, places);
    for id in victims.iter().copied() {
        let victim = cluster.allocations.get(id).ok_or(Misfit::AllocationGone(id))?;
        let is_new = (victim.owner.job().is_some() || victim.stop.is_some())
            && !cluster.has(Earlier::GangPreemption);
        if is_new || victim.service.guaranteed.is_some() {
            return Err(Misfit::MayNotLeave(id));
        }
        if !is_on(cluster, victim, &wanted) && !shares_limit(cluster, spec, victim) {
            return Err(Misfit::NotInTheWay(id));
        }
        if must_stay(id) {
            return Err(Misfit::MayNotLeave(id));
        }
    }
    Ok(())
}

fn is_on(cluster: &Cluster, victim: &Allocation, nodes: &BTreeSet<NodeId>) -> bool {
    cluster.reach(victim).iter().any(|node| nodes.contains(node))
}

/// Whether a gang counts toward a GPU limit of a job's queues or teams, so that the job may need it to stop wherever it runs.
pub fn shares_limit(cluster: &Cluster, spec: &JobSpec, victim: &Allocation) -> bool {
    let job = victim.owner.job().filter(|_| cluster.has(Feature::VictimsForLimits));
    let job = job.filter(|_| cluster.is_gang(victim.id)).and_then(|id| cluster.jobs.get(id));
    let theirs = job.map_or(Vec::new(), |job| holders::of_job(cluster, &job.spec));
    let is_shared = |queue: &&Queue| {
        queue.spec.quotas().any(|(_, quota)| quota.limit_gpus.is_some())
            && theirs.iter().any(|other| other.id == queue.id)
    };
    holders::of_job(cluster, spec).iter().any(is_shared)
}

/// The GPUs that queues regain before a pending placement with these victims is bound. A gang whose next attempt has a
/// placement returns none.
pub(crate) fn given_back(cluster: &Cluster, victims: &[AllocationId]) -> GivenBack {
    let returns = |id: &AllocationId| {
        let Some(gang) = cluster.allocations.get(*id).filter(|_| cluster.is_gang(*id)) else {
            return false;
        };
        let job = gang.owner.job().and_then(|id| cluster.jobs.get(id));
        gang.stop.is_none()
            || (cluster.has(Feature::VictimsForLimits) && job.is_some_and(|job| job.hold.is_none()))
    };
    let gangs: Vec<AllocationId> = victims.iter().copied().filter(returns).collect();
    if gangs.is_empty() { GivenBack::new() } else { cluster.given_back(&gangs) }
}

/// The gangs among `victims` that are on none of the nodes of `places`.
pub(crate) fn remote(
    cluster: &Cluster,
    id: JobId,
    places: &[Place],
    victims: &[AllocationId],
) -> Vec<AllocationId> {
    if !cluster.has(Feature::VictimsForLimits) || cluster.queues.is_empty() {
        return Vec::new();
    }
    let wanted = std::cell::LazyCell::new(|| cluster.wanted(id, places));
    let all = victims.iter().filter_map(|victim| cluster.allocations.get(*victim));
    let others = all.filter(|one| one.owner.job().is_some_and(|job| job != id));
    others.filter(|one| !is_on(cluster, one, &wanted)).map(|one| one.id).collect()
}

/// Indexes the remote victims of a job's pending placement. The end of any other victim frees one of its nodes.
pub(crate) fn list_remote(cluster: &mut Cluster, id: JobId) {
    let Some(hold) = cluster.jobs.get(id).and_then(|job| job.hold.as_ref()) else { return };
    for victim in remote(cluster, id, &hold.places, &hold.victims) {
        cluster.derived.remote_victims.insert((victim, id));
    }
}

pub(crate) fn unlist_remote(cluster: &mut Cluster, id: JobId, hold: &Hold) {
    if !cluster.derived.remote_victims.is_empty() {
        hold.victims.iter().for_each(|one| _ = cluster.derived.remote_victims.remove(&(*one, id)));
    }
}

/// Removes a victim that has ended from the index. Returns a node of each pending placement that has waited for it.
pub(crate) fn end_remote(cluster: &mut Cluster, victim: AllocationId) -> Vec<NodeId> {
    let range = (victim, JobId::default())..=(victim, JobId(u64::MAX));
    let all: Vec<_> = cluster.derived.remote_victims.range(range).copied().collect();
    all.iter().for_each(|entry| _ = cluster.derived.remote_victims.remove(entry));
    let node =
        |(_, id): (_, JobId)| Some(cluster.jobs.get(id)?.hold.as_ref()?.places.first()?.node);
    all.into_iter().filter_map(node).collect()
}
