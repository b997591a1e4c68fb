//! Lists the nodes and GPUs that are eligible for a filler's instances, in fill order.

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::GpuMask,
    scheduler::{
        fillers::{Backoff, CachedFile, Filler, InstanceGang, Revision},
        nodes::{Allocation, WHOLE_MILLI},
        power::PowerCost,
    },
};
use rowen_topology::{Level, NodePos};

use crate::{
    ask::Claim,
    capacity::{counts::Pool, domains::domains, draft::Draft, overlay::Overlay},
};

/// How long GPUs must have been free, and must stay available, for an instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Residency {
    /// The time since a gang last used the GPUs.
    settle_ms: u64,
    /// The time until a reservation needs the GPUs. An instance should serve for at least as long as it warms up.
    pub(super) least_ms: u64,
    /// The instance has private files, which an agent refuses while a buyer's job is on its node.
    avoids_buyers: bool,
}

/// The instances that may be evicted, in addition to the warm instances of other fillers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Victims {
    /// No further instances.
    Warm,
    /// Instances of lower-value fillers. These fillers keep their minimum, unless the new instances belong to a minimum
    /// too.
    Cheaper,
    /// Spare instances of fillers that have more than their share of the spare GPUs.
    Spare,
    /// The filler's instances of an earlier revision, as long as its minimum stays ready.
    Own,
    /// The filler's instances of an earlier revision, even if fewer than its minimum stay ready.
    OwnMinimum,
    /// The filler's instance of a revision on trial, unless it is ready.
    Trial,
}

impl Victims {
    /// Whether one of the filler's own instances may be evicted.
    pub(super) fn has_own(self, filler: &Filler, instance: &Allocation) -> bool {
        match self {
            Victims::Warm | Victims::Cheaper | Victims::Spare => false,
            Victims::Own | Victims::OwnMinimum => filler.is_former(instance),
            Victims::Trial => filler.gives_way(instance),
        }
    }
}

/// Decides whether an instance may have these nodes. If so, the instance is placed.
pub(super) type Admits<'s, 'a> = dyn FnMut(&mut crate::power::Watts<'a>, &[NodePos]) -> bool + 's;

/// In which round of a plan instances start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tier {
    /// Replacements for old instances that have stopped or are stopping.
    Owed,
    /// Instances within the filler's minimum.
    Minimum,
    /// Instances beyond the minimum, which wait until GPUs have settled.
    Beyond,
}

/// The only site in which a filler may grow.
#[derive(Clone, Copy)]
pub(super) struct InSite<'s> {
    pub(super) name: &'s str,
    /// The most instances to add.
    pub(super) lacks: u32,
    /// See [`InstanceRequest::reserved`].
    pub(super) reserved: u32,
}

/// The requirements of a filler's next instances.
pub(super) struct InstanceRequest<'a> {
    pub(super) filler: &'a Filler,
    pub(super) revision: Revision,
    pub(super) tier: Tier,
    /// The claim of each worker.
    pub(super) claim: Claim,
    pub(super) gang: Option<InstanceGang>,
    pub(super) stay: Residency,
    /// The nodes on which the revision has failed.
    pub(super) backoff: &'a Backoff,
    /// Until the revision has this many instances, reserved throughput needs them regardless of power limits.
    pub(super) reserved: u32,
    /// The keys of the files that they need.
    files: Vec<u128>,
}

impl<'a> InstanceRequest<'a> {
    /// Returns `None` if no instance of the revision may start now.
    pub(super) fn of(
        draft: &mut Draft<'_>,
        filler: &'a Filler,
        revision: Revision,
        tier: Tier,
    ) -> Option<Self> {
        let (spec, backoff) = filler.startable(revision, draft.view.now_ms())?;
        let warm_up_ms =
            if revision == Revision::Present { filler.warm_up_ms() } else { spec.warm_up_ms };
        let settle_ms = if tier == Tier::Beyond { filler.settle_ms() } else { 0 };
        let avoids_buyers = spec.serving.cache.iter().any(|file| *file.private);
        let stay =
            Residency { settle_ms, least_ms: spec.shortest_stay_ms(warm_up_ms), avoids_buyers };
        let files = spec.serving.cache.iter().filter(|_| !planted(Bug::CacheIgnored));
        let files = files.map(CachedFile::key).collect();
        Some(InstanceRequest {
            filler,
            revision,
            tier,
            claim: draft.claim_of(spec, None),
            gang: *spec.serving.gang,
            stay,
            reserved: draft.view.commerce().market().reserved_instances(filler),
            backoff,
            files,
        })
    }

    /// The same request in one site, or in any.
    pub(super) fn in_site(self, draft: &mut Draft<'_>, site: Option<InSite<'_>>) -> Option<Self> {
        let Some(InSite { name, reserved, .. }) = site else { return Some(self) };
        let (spec, _) = self.filler.startable(self.revision, draft.view.now_ms())?;
        Some(InstanceRequest { claim: draft.claim_of(spec, Some(name)), reserved, ..self })
    }

    /// The watts of workers on these nodes.
    pub(super) fn power_cost(&self, view: &Cluster, nodes: &[NodePos]) -> PowerCost {
        let each = if self.claim.is_share() { self.claim.share_milli } else { WHOLE_MILLI.into() };
        view.power().cost(nodes.iter().map(|pos| (*pos, u64::from(self.claim.gpus * each))))
    }

    pub(super) fn workers(&self) -> usize {
        self.gang.map_or(1, |gang| gang.workers as usize)
    }

    /// The nodes that are in back-off after failed instances.
    pub(super) fn paused(&self, view: &Cluster) -> impl Iterator<Item = NodePos> {
        let nodes =
            self.backoff.nodes.keys().filter(|node| self.backoff.pauses(**node, view.now_ms()));
        nodes.filter_map(|node| view.pos_of(*node))
    }

    /// Whether an instance may start on a node: it is not in back-off, and no reservation, lease or Slurm time
    /// limit takes it too soon.
    pub(super) fn may_begin(&self, draft: &Overlay<'_>, pos: NodePos) -> bool {
        let node = draft.rooms().node(pos);
        draft.view.kept_empty(node, self.stay.least_ms).is_none()
            && !draft.view.is_sold_within(node, self.stay.least_ms)
            && !draft.view.runs_idle_checks(node)
            && (!draft.rooms().is_guest(pos)
                || !draft.view.node_at(pos).closes_before(draft.view.now_ms() + self.stay.least_ms))
            && !self.backoff.pauses(node, draft.view.now_ms())
            && (!self.stay.avoids_buyers || !has_buyers_job(draft.view, pos))
    }

    /// The GPUs of a node that are eligible once they are free.
    pub(super) fn gpus(&self, draft: &Overlay<'_>, pos: NodePos) -> GpuMask {
        match self.may_begin(draft, pos) {
            true => draft.settled(pos, self.stay.settle_ms),
            false => GpuMask::NONE,
        }
    }

    /// A node's sort key, most important first: failed instances, whether a guarantee would not apply there, and the
    /// number of files to download.
    pub(super) fn penalty(&self, view: &Cluster, pos: NodePos) -> (u32, bool, usize) {
        let node = view.rooms().node(pos);
        let is_guaranteed =
            self.tier != Tier::Beyond && self.filler.settings().serving.queue.is_some();
        let lacks = self.files.iter().filter(|key| !view.node_at(pos).cached.contains(key)).count();
        (
            self.backoff.failures_on(node, view.now_ms()),
            is_guaranteed && view.is_promised(node),
            lacks,
        )
    }
}

impl Residency {
    /// Whether some reservation wants its nodes too soon, or nodes are promised to leases or run idle checks.
    pub(super) fn is_kept_from_some(self, view: &Cluster) -> bool {
        let mut all = view.reservations().values();
        all.any(|one| one.keeps_empty(view.now_ms(), self.least_ms))
            || view.commerce().has_promises()
            || view.node_care().iter().any(|(node, _)| view.runs_idle_checks(node))
    }
}

/// Whether a job that is billed by the GPU-hour is on the node.
fn has_buyers_job(view: &Cluster, pos: NodePos) -> bool {
    let mut owners =
        view.node_at(pos).owners().into_iter().filter_map(|id| view.allocations().get(id));
    owners.any(|one| one.service.billed_to.is_some())
}

/// The nodes on which instances fit, with their number. Among nodes with equal penalties the fullest comes first, so
/// each node is filled before the next.
pub(super) fn candidates(
    draft: &mut Draft<'_>,
    request: &InstanceRequest<'_>,
    block_free: &[u32],
) -> Vec<(NodePos, u32)> {
    let index = draft.index();
    let instances = draft.count(&request.claim, Pool::Free).nodes().iter().zip(0u32..);
    let mut nodes: Vec<(NodePos, u32)> = instances
        .filter(|(instances, _)| **instances > 0)
        .map(|(instances, pos)| (NodePos(pos), u32::from(*instances)))
        .collect();
    nodes.sort_by_cached_key(|(pos, _)| {
        let block = index.domain_of(*pos, Level::Block).ordinal;
        (request.penalty(draft.view, *pos), draft.free_at(*pos), block_free[block as usize], *pos)
    });
    nodes
}

/// The number of instances that fit in a pool if they share no node.
pub(super) fn gang_capacity(
    draft: &mut Draft<'_>,
    claim: &Claim,
    gang: InstanceGang,
    pool: Pool,
) -> u32 {
    draft.count(claim, pool);
    let counts = draft.counted(claim, pool);
    let nodes = |domain| draft.nodes_of(domain).filter(|pos| counts.at(*pos) > 0).count() as u32;
    domains(draft.index(), gang.required).map(|domain| nodes(domain) / gang.workers).sum()
}
