//! Lists the nodes and GPUs that are eligible for a filler's instances, in fill order.

use rowen_planted::{Bug, planted};
use rowen_state::{Allocation, Backoff, CachedFile, Cluster, Filler, GpuMask, Revision};
use rowen_topology::{Level, NodePos};

use crate::{
    ask::Claim,
    capacity::{counts::Pool, draft::Draft, overlay::Overlay},
};

/// How long GPUs must have been free, and must stay so, for an instance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Residency {
    /// No gang has had them for so long.
    settle_ms: u64,
    /// No reservation wants them back for so long: an instance should serve for at least as long as it warms up.
    least_ms: u64,
    /// The instance has private files, which an agent refuses while a buyer's job is on its node.
    avoids_buyers: bool,
}

/// Which instances may be told to end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Victims {
    /// Those of fillers that earn less. These keep their minimum, unless the room is for a minimum too.
    Cheaper,
    /// The filler's own that run an earlier specification, as long as its minimum stays ready.
    Own,
    /// The filler's own that run an earlier specification, even if fewer than its minimum stay ready.
    OwnMinimum,
    /// The filler's own that tries a specification, unless it is ready.
    Trial,
}

impl Victims {
    /// Whether an instance of the filler that needs the room is one of them.
    pub(super) fn has_own(self, filler: &Filler, instance: &Allocation) -> bool {
        match self {
            Victims::Cheaper => false,
            Victims::Own | Victims::OwnMinimum => filler.is_former(instance),
            Victims::Trial => filler.gives_way(instance),
        }
    }
}

/// In which round of a plan instances start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tier {
    /// Old instances of the filler have left for them, or are about to.
    Owed,
    /// They belong to the filler's minimum.
    Minimum,
    /// They are more than its minimum, and wait until GPUs have settled.
    Beyond,
}

/// What the next instances of a filler need.
pub(super) struct InstanceRequest<'a> {
    pub(super) filler: &'a Filler,
    pub(super) revision: Revision,
    pub(super) tier: Tier,
    pub(super) claim: Claim,
    pub(super) stay: Residency,
    /// Where their specification has failed.
    pub(super) backoff: &'a Backoff,
    /// The keys of the files that they need.
    files: Vec<u128>,
}

impl<'a> InstanceRequest<'a> {
    /// `None`: no instance of that specification may start now.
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
            Residency { settle_ms, least_ms: spec.notice_ms + 2 * warm_up_ms, avoids_buyers };
        let files = spec.serving.cache.iter().filter(|_| !planted(Bug::CacheIgnored));
        let files = files.map(CachedFile::key).collect();
        Some(InstanceRequest {
            filler,
            revision,
            tier,
            claim: draft.claim_of(spec),
            stay,
            backoff,
            files,
        })
    }

    /// The nodes on which no instance starts now, because the last ones have failed there.
    pub(super) fn paused(&self, view: &Cluster) -> impl Iterator<Item = NodePos> {
        let nodes =
            self.backoff.nodes.keys().filter(|node| self.backoff.pauses(**node, view.now_ms()));
        nodes.filter_map(|node| view.pos_of(*node))
    }

    /// Whether an instance may start on a node: it does not pause there, and no reservation or lease wants the node too soon.
    pub(super) fn may_begin(&self, draft: &Overlay<'_>, pos: NodePos) -> bool {
        let node = draft.rooms().node(pos);
        draft.view.kept_empty(node, self.stay.least_ms).is_none()
            && !draft.view.is_sold_within(node, self.stay.least_ms)
            && !draft.view.runs_idle_checks(node)
            && !self.backoff.pauses(node, draft.view.now_ms())
            && (!self.stay.avoids_buyers || !has_buyers_job(draft.view, pos))
    }

    /// GPUs of a node that will do as soon as they are free.
    pub(super) fn gpus(&self, draft: &Overlay<'_>, pos: NodePos) -> GpuMask {
        match self.may_begin(draft, pos) {
            true => draft.settled(pos, self.stay.settle_ms),
            false => GpuMask::NONE,
        }
    }

    /// What speaks against a node, the worst first: how often instances have failed there, that a guarantee would not hold
    /// there, and how many files it would have to fetch.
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
            || view.has_promises()
            || view.node_care().iter().any(|(node, _)| view.runs_idle_checks(node))
    }
}

/// Whether a job that is billed by the GPU-hour is on the node.
fn has_buyers_job(view: &Cluster, pos: NodePos) -> bool {
    let mut owners =
        view.node_at(pos).owners().into_iter().filter_map(|id| view.allocations().get(id));
    owners.any(|one| one.service.billed_to.is_some())
}

/// Nodes that hold instances, and how many each. Of those that are equally liked, the fullest comes first, and still is the fullest after it got an instance, so
/// each node is filled up before the next.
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
