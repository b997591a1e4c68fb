//! Checks the starts of preemptible work against the power limits, and stops the work that a plan sheds.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        GpuMask, NodeId, Outcome, Place, PowerShortage, Replan,
        reasons::{Misfit, Why},
    },
    scheduler::{
        claims::{ClaimEvents, Claims},
        fillers::{Filler, Revision},
        jobs::JobSpec,
        nodes::{Owner, StopReason, WHOLE_MILLI},
        power::{PowerBudget, PowerDraws, Shedding},
        sites::SiteCounts,
    },
};

/// The limit that `milli` thousandths of these GPUs would exceed.
pub(crate) fn shortage(view: &Cluster, places: &[Place], milli: u32) -> Option<PowerShortage> {
    if view.power().is_empty() || planted(Bug::PowerIgnored) {
        return None;
    }
    PowerDraws::exceeded_by(view, &PowerDraws::cost_of_places(view, places, milli))
}

/// The limit that keeps a job off these places. Only extra replicas and jobs that are billed by the GPU-hour wait for power.
pub(crate) fn shortage_of_job(
    view: &Cluster,
    spec: &JobSpec,
    places: &[Place],
) -> Option<PowerShortage> {
    let waits = !view.power().is_empty()
        && !spec.is_leased()
        && (spec.is_extra() || view.yields_to_training(spec));
    waits.then(|| shortage(view, places, spec.resources.taken_milli()))?
}

/// Whether reserved throughput needs another instance in a node's site.
pub(crate) fn is_reserved_in_site(
    view: &Cluster,
    filler: &Filler,
    revision: Revision,
    node: NodeId,
) -> bool {
    let own = view
        .instances_of(filler)
        .filter(|one| one.stays() && filler.revision_of(one) == Some(revision));
    let site = view.failure_domain(node, "site").unwrap_or_default();
    view.reserved_sites(filler).lack_in(site, &SiteCounts::of(view, own)) > 0
}

/// How long a spot lease of these nodes waits for other work to release its watts.
pub(crate) fn spot_wait_ms(view: &Cluster, nodes: &[NodeId]) -> u64 {
    let places: Vec<Place> =
        nodes.iter().map(|node| Place { node: *node, gpus: GpuMask(u64::MAX) }).collect();
    shortage(view, &places, WHOLE_MILLI.into()).map_or(0, |_| PowerBudget::shedding_ms(view))
}

impl Shedding {
    /// Ignores work that has stopped since the plan was made, or whose limit was removed.
    pub(crate) fn apply(&self, cluster: &mut Cluster, outcome: &mut Outcome) -> Result<(), Misfit> {
        let is_limited =
            |node| cluster.pos_of(node).is_some_and(|pos| cluster.power().is_limited(pos));
        let mut owners = Vec::new();
        for one in self.allocations.iter().filter_map(|id| cluster.allocations.get(*id)) {
            if cluster.is_gang(one.id) && one.service.billed_to.is_none() {
                return Err(Misfit::MayNotLeave(one.id));
            }
            owners.extend(one.nodes().any(is_limited).then_some((one.id, one.owner)));
        }
        let mut leases = BTreeMap::<_, BTreeSet<NodeId>>::new();
        for node in self.nodes.iter().filter_map(|id| cluster.nodes.get(*id)) {
            if let Some(lease) = cluster.terms_on(node)
                && lease.is_reclaimable
                && lease.nodes.iter().copied().any(is_limited)
            {
                leases.entry(lease.id).or_default().insert(node.id);
            }
        }
        for (id, owner) in owners {
            match owner {
                Owner::Gang { job, .. } => {
                    cluster.stop_gang(job, StopReason::PowerLimit, &Why::Shed, outcome)
                }
                Owner::Instance { .. } => cluster.stop(id, StopReason::PowerLimit, outcome),
            }
        }
        leases.iter().for_each(|(lease, nodes)| cluster.take_back(*lease, nodes, outcome));
        outcome.replan = Replan::All;
        Ok(())
    }
}
