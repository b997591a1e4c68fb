//! Counts, by cause, the GPUs in a domain that a request cannot use. The reasons for waiting jobs report these counts.

use std::collections::BTreeMap;

use rowen_state::{Cluster, model::reasons::Taken};
use rowen_topology::{DomainId, NodePos};

use super::{counts::Counts, overlay::Overlay};
use crate::ask::Claim;

/// The causes, in the order in which a reason lists them.
const CAUSES: [Taken; 12] = [
    Taken::ByGangs,
    Taken::ByGuaranteed,
    Taken::Kept,
    Taken::Reserved,
    Taken::Down,
    Taken::InPieces,
    Taken::WithoutHost,
    Taken::BesideOthers,
    Taken::BesideGroups,
    Taken::BehindFaults,
    Taken::Leased,
    Taken::OnProbation,
];

/// The number of GPUs, by cause, that a claim cannot use even after all stopping allocations have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Census([u64; CAUSES.len()]);

impl Census {
    fn add(&mut self, cause: Taken, gpus: u32) {
        self.0[cause as usize] += u64::from(gpus);
    }

    /// Adds the GPUs whose workers do not form a whole group.
    pub(crate) fn with_lost(mut self, lost: u64) -> Census {
        self.0[Taken::BesideGroups as usize] = lost;
        self
    }

    /// The causes with at least one GPU, and their counts.
    pub(crate) fn taken(&self) -> Vec<(Taken, u64)> {
        CAUSES.into_iter().zip(self.0).filter(|(_, gpus)| *gpus > 0).collect()
    }

    /// The cause with most GPUs.
    pub(crate) fn binding(&self) -> Option<Taken> {
        let causes = self.taken().into_iter().rev();
        causes.max_by_key(|(_, gpus)| *gpus).map(|(taken, _)| taken)
    }

    /// The census of one node. `soon` is the number of workers that fit after all stopping allocations have ended. If
    /// `moved` is set, the draft's moves are included.
    fn of_node(draft: &Overlay<'_>, claim: &Claim, pos: NodePos, soon: u32, moved: bool) -> Census {
        let mut census = Census::default();
        let without_link_or_risk_limits = claim.without_link_or_risk_limits();
        if !without_link_or_risk_limits.admits_all()
            && !draft.admits(&without_link_or_risk_limits, pos)
        {
            return census;
        }
        let gpus = u32::from(draft.index().gpu_count(pos));
        let count = draft.rooms().count(pos);
        if !count.schedulable {
            let is_leased = !draft.view.commerce().leases().is_empty()
                && draft.view.node_at(pos).sold.is_some();
            census.add(if is_leased { Taken::Leased } else { Taken::Down }, gpus);
            return census;
        }
        let (open, kept) = if moved {
            let leaving = draft.leaving_at(pos).gpus.count();
            let open = draft.free_at(pos) + draft.evictable(pos).gpus.count() + leaving;
            (open, draft.kept(pos))
        } else {
            let leaving = draft.leaving().get(&pos).map_or(0, |leaving| leaving.gpus.count());
            (u32::from(count.free) + u32::from(count.evictable) + leaving, 0)
        };
        let healthy = gpus - u32::from(count.sick);
        census.add(Taken::Down, count.sick.into());
        let reserved = kept > 0 && draft.is_reserved(pos);
        census.add(if reserved { Taken::Reserved } else { Taken::Kept }, kept);
        let home = gpus_in_own_shape(draft.view, pos);
        census.add(Taken::ByGuaranteed, home);
        census.add(Taken::ByGangs, (healthy - open - kept).saturating_sub(home));
        if !draft.reaches(claim, pos) {
            census.add(Taken::BehindFaults, open);
        } else if draft.risk(claim, pos) > claim.max_risk {
            census.add(Taken::OnProbation, open);
        } else if claim.exclusive.is_some() && open < healthy {
            census.add(Taken::BesideOthers, open);
        } else {
            census.add(Taken::InPieces, open % claim.gpus);
            // Several shares fit on one GPU, so there may be more workers than GPUs.
            let without = (open / claim.gpus).saturating_sub(soon) * claim.gpus;
            census.add(Taken::WithoutHost, without);
        }
        census
    }
}

/// The census of a domain for one claim. It is updated for the changed nodes.
pub(super) struct CachedCensus {
    sum: Census,
    domain: DomainId,
    /// Workers on each node of the domain when it was first counted.
    first_seen: Vec<u16>,
    /// The census of each changed node.
    moved: BTreeMap<NodePos, Census>,
    /// The number of the draft's moves that are included.
    moves: usize,
}

impl CachedCensus {
    /// `soon` counts the workers that fit after all stopping allocations have ended.
    pub(super) fn new(
        draft: &Overlay<'_>,
        claim: &Claim,
        domain: DomainId,
        soon: &Counts,
    ) -> CachedCensus {
        let nodes = draft.index().domain(domain).nodes.clone();
        let first_seen = soon.nodes()[nodes.start as usize..nodes.end as usize].to_vec();
        let (mut sum, mut of_moved) = (Census::default(), Vec::new());
        let plain = claim.without_link_or_risk_limits().admits_all() && !draft.view.has_cells();
        for (pos, count) in draft.rooms().counts_of(nodes) {
            let moved = draft.has_moved(pos);
            let full = count.schedulable && count.free + count.evictable + count.sick == 0;
            if plain && full && !moved && draft.leaving().is_empty() {
                sum.add(Taken::ByGangs, draft.index().gpu_count(pos).into()); // This is the common case on a busy cluster.
                continue;
            }
            let part = Census::of_node(draft, claim, pos, soon.at(pos), moved);
            replace(&mut sum, &Census::default(), &part);
            if moved {
                of_moved.push((pos, part));
            }
        }
        let (moved, moves) = (of_moved.into_iter().collect(), draft.moves().len());
        CachedCensus { sum, domain, first_seen, moved, moves }
    }

    /// Whether an incremental update is possible. A recount is faster after many moves. It is also required for
    /// exclusive NVLink domains, because a node then counts only while its neighbors are empty.
    pub(super) fn can_catch_up(&self, draft: &Overlay<'_>, claim: &Claim) -> bool {
        let moves = draft.moves().len() - self.moves;
        moves == 0 || (moves <= self.first_seen.len() / 4 && !claim.is_wide())
    }

    /// Recounts the nodes that have changed, and returns the total.
    pub(super) fn catch_up(&mut self, draft: &Overlay<'_>, claim: &Claim, soon: &Counts) -> Census {
        let nodes = &draft.index().domain(self.domain).nodes;
        for pos in draft.moves()[self.moves..].iter().filter(|pos| nodes.contains(&pos.0)) {
            let new = Census::of_node(draft, claim, *pos, soon.at(*pos), true);
            let old = self.moved.insert(*pos, new).unwrap_or_else(|| {
                let seen = self.first_seen[(pos.0 - nodes.start) as usize];
                Census::of_node(draft, claim, *pos, seen.into(), false)
            });
            replace(&mut self.sum, &old, &new);
        }
        self.moves = draft.moves().len();
        self.sum
    }
}

/// Replaces a part of a sum.
fn replace(sum: &mut Census, old: &Census, new: &Census) {
    for ((sum, old), new) in sum.0.iter_mut().zip(old.0).zip(new.0) {
        *sum = *sum - old + new;
    }
}

/// The GPUs of a node that gangs use inside their own queue's guaranteed shape.
fn gpus_in_own_shape(view: &Cluster, pos: NodePos) -> u32 {
    if !view.has_cells() {
        return 0;
    }
    let node = view.node_at(pos);
    if view.cell_owner(node.id).is_none() {
        return 0;
    }
    let home =
        |id| view.allocations().get(id).is_some_and(|one| !view.is_guest_in_cell(one, node.id));
    node.mask(|slot| slot.healthy && slot.owner.is_some_and(home)).count()
}
