//! The resources granted to a gang: its placement, the victims to evict, and the resulting changes to a draft.

use std::{collections::BTreeSet, ops::Deref, rc::Rc, sync::Arc};

use rowen_state::{
    model::{AllocationId, GpuMask, JobId, NodeId, Place, reasons::Why},
    scheduler::{index::End, jobs::JobSpec},
};
use rowen_topology::NodePos;

use crate::{
    ask::{Candidate, Claim},
    capacity::overlay::Overlay,
};

/// When a gang without a time limit ends.
pub(crate) const NEVER: u64 = u64::MAX;
/// The time allowed for committing a plan. A backfilled gang must end before the booking begins despite this delay.
pub(crate) const COMMIT_MS: u64 = 30_000;

/// GPUs on one node, and the number of workers that use them. That number is 0 if the node is only set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Grant {
    pub(crate) pos: NodePos,
    pub(crate) gpus: GpuMask,
    pub(crate) workers: u32,
}

/// A shared list of grants. Cloning it is cheap, and so is comparing it with its clones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Grants(Arc<Vec<Grant>>);

impl From<Vec<Grant>> for Grants {
    fn from(grants: Vec<Grant>) -> Self {
        Grants(Arc::new(grants))
    }
}

impl Deref for Grants {
    type Target = [Grant];

    fn deref(&self) -> &[Grant] {
        &self.0
    }
}

impl PartialEq for Grants {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

/// The GPUs of a gang, and the allocations that must stop first.
pub(crate) struct Placement {
    /// One place for each rank. Nodes are in the order of the fabric, so that neighbors in rank are near each other.
    pub(crate) places: Vec<Place>,
    /// The same places, by node.
    pub(crate) on: Vec<Grant>,
    pub(crate) victims: Vec<AllocationId>,
    /// The longest grace period of the victims.
    pub(crate) notice_ms: u64,
    pub(crate) why: Why,
    /// The replicas of a job with roles. The other fields describe all of them together.
    pub(crate) parts: Vec<Part>,
}

/// The placement of one replica of a job with roles.
pub(crate) struct Part {
    pub(crate) role: usize,
    pub(crate) spec: Rc<JobSpec>,
    pub(crate) claim: Claim,
    pub(crate) placement: Placement,
}

impl Placement {
    /// The grants of each gang with their claim. `claim` is that of a job without roles.
    pub(crate) fn gangs<'p>(
        &'p self,
        claim: &'p Claim,
    ) -> impl Iterator<Item = (&'p Claim, &'p [Grant])> {
        let parts = self.parts.iter().map(|part| (&part.claim, &part.placement.on[..]));
        parts.chain(self.parts.is_empty().then_some((claim, &self.on[..])))
    }

    /// See [`put_on`].
    pub(crate) fn put_on(&self, draft: &mut Overlay<'_>, claim: &Claim) {
        let mut victims = &self.victims[..];
        for (claim, on) in self.gangs(claim) {
            put_on(draft, claim, on, std::mem::take(&mut victims));
        }
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodePos> + Clone {
        self.on.iter().map(|grant| grant.pos)
    }
}

/// Resources that this cycle has granted. The grant can be replayed on another draft of the same view.
pub(crate) struct Given {
    pub(crate) job: JobId,
    /// The latest end according to the time limit, or [`NEVER`].
    pub(crate) until_ms: u64,
    pub(crate) claim: Claim,
    pub(crate) on: Vec<Grant>,
    pub(crate) victims: Vec<AllocationId>,
    /// Fillers can use the resources for now.
    pub(crate) is_lent: bool,
}

impl Given {
    /// The grant for a placement that starts at `from_ms`.
    pub(crate) fn of(candidate: &Candidate<'_>, placement: &Placement, from_ms: u64) -> Given {
        let on = placement.on.clone();
        Given { victims: placement.victims.clone(), ..Given::kept(candidate, on, from_ms) }
    }

    /// The resources set aside for a gang that does not start yet.
    pub(crate) fn kept(candidate: &Candidate<'_>, on: Vec<Grant>, from_ms: u64) -> Given {
        let until_ms = End::of_new(candidate.spec, from_ms).unwrap_or(NEVER);
        let (job, claim) = (candidate.id, candidate.ask.claim);
        Given { job, until_ms, claim, on, victims: Vec::new(), is_lent: false }
    }

    /// The granted nodes, and the nodes that the grant closes to others.
    pub(crate) fn reach(&self, draft: &Overlay<'_>) -> BTreeSet<NodePos> {
        let own = self.on.iter().map(|grant| grant.pos);
        self.kept_clear(draft).into_iter().chain(own).collect()
    }

    /// The other nodes of the grant's exclusive NVLink domains.
    pub(crate) fn kept_clear(&self, draft: &Overlay<'_>) -> BTreeSet<NodePos> {
        let own: Vec<NodePos> = self.on.iter().map(|grant| grant.pos).collect();
        if self.claim.is_wide() { draft.neighbors(&own) } else { BTreeSet::new() }
    }

    /// Replays the grant on a draft that does not contain it.
    pub(crate) fn put_on(&self, draft: &mut Overlay<'_>) {
        put_on(draft, &self.claim, &self.on, &self.victims);
    }
}

/// Applies a placement that was found on another draft, or on this one before a rollback. It does not check the
/// capacity again.
pub(crate) fn put_on(
    draft: &mut Overlay<'_>,
    claim: &Claim,
    on: &[Grant],
    victims: &[AllocationId],
) {
    victims.iter().for_each(|victim| draft.evict(*victim));
    for Grant { pos, gpus, workers } in on {
        if claim.is_share() && !victims.is_empty() {
            draft.hold_for_share(*pos, *gpus, claim, &[]);
        } else {
            draft.promise(*pos, *gpus, claim, *workers);
        }
    }
    draft.shut(claim, on.iter().map(|grant| grant.pos));
    // Only the next cycle can assign the other resources on the victims' exclusive nodes.
    for victim in victims {
        if let Some(level) = draft.exclusive_of(*victim) {
            draft.around(*victim, level).into_iter().for_each(|pos| draft.close(pos));
        }
    }
}

/// One place for each worker that fits on `gpus`.
pub(crate) fn places(
    node: NodeId,
    mut gpus: GpuMask,
    claim: &Claim,
) -> impl Iterator<Item = Place> + use<> {
    let each = claim.gpus;
    std::iter::from_fn(move || {
        let own = gpus.lowest(each)?;
        gpus = gpus.without(own);
        Some(Place { node, gpus: own })
    })
}
