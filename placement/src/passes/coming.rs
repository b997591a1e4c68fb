//! Counts the GPUs that are already being released before any further eviction is planned.
//!
//! An allocation that has received its preemption notice stops even if its GPUs are no longer needed, for example
//! because the waiting job was canceled. Every evicting pass therefore searches as if such allocations had already
//! stopped. The gang then claims their resources in a pending placement.
//!
//! Fillers must not delay a gang by more than their grace period. A gang therefore never waits longer for these GPUs
//! than for the fillers that it would otherwise evict. For example, a GPU that becomes free in ten minutes does not
//! save a filler that can stop in ten seconds. If evicting fillers cannot make room at all, the bound is the longest
//! grace period of any filler. [`super::earmark`] handles GPUs that take longer.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::{AllocationId, GpuMask, reasons::Why},
    scheduler::{
        jobs::provisional_jobs,
        nodes::{Allocation, Node, Owner},
    },
};
use rowen_topology::{Level, NodePos};

use crate::{
    ask::{Ask, Claim},
    capacity::{draft::Draft, occupant::Fate, overlay::Overlay},
    grant::{Grant, Placement, put_on},
    passes::{allocate, clear, preempt, share},
    reason,
};

/// The stopping allocations that a gang may wait for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waits {
    ForAll,
    /// The next attempt of a running gang does not wait for other gangs.
    ForFillers,
}

/// A stopping allocation with GPUs that no pending placement has claimed.
pub(crate) struct Leaver {
    pub(super) id: AllocationId,
    in_ms: u64,
    is_provisional: bool,
    /// Set if a gang has exclusive use of its nodes or their NVLink domains.
    exclusive: Option<Level>,
    /// The nodes that it uses exclusively.
    around: BTreeSet<NodePos>,
}

/// A placement for a running gang's next attempt, on free GPUs or by evicting only fillers.
pub(crate) fn next_attempt(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    let free = allocate::allocate(draft, ask);
    free.or_else(|| evicting(draft, ask, Waits::ForFillers))
}

/// Evicts the fillers that a gang needs in addition to the resources that are already being released.
pub(crate) fn evicting(draft: &mut Draft<'_>, ask: &Ask, waits: Waits) -> Option<Placement> {
    let leavers = leavers(draft, waits, Some(&ask.claim));
    if leavers.is_empty() {
        return evict(draft, ask);
    }
    let found = beside(draft, ask, &leavers).filter(|found| !found.victims.is_empty())?;
    put_on(draft, &ask.claim, &found.on, &found.victims);
    Some(found)
}

fn beside(draft: &mut Draft<'_>, ask: &Ask, leavers: &[Leaver]) -> Option<Placement> {
    let notices = draft.view.fillers().values().map(|filler| filler.spec.notice_ms);
    let running_ms = provisional_jobs(draft.view).next_back().map(|job| job.spec.notice_ms);
    let stopping_ms = leavers.iter().filter(|one| one.is_provisional).map(|one| one.in_ms);
    let longest_ms = stopping_ms.chain(running_ms).fold(longest_notice_ms(draft.view), u64::max);
    let mut within_ms = notices.min().unwrap_or(0);
    loop {
        let in_time = in_time(leavers, within_ms);
        let pass =
            |draft: &mut Draft<'_>| allocate::allocate(draft, ask).or_else(|| evict(draft, ask));
        within_ms = match after_release(draft, &in_time, pass) {
            // Also count the allocations that stop before the new victims do.
            Some(found)
                if leavers
                    .iter()
                    .any(|leaver| (within_ms + 1..=found.notice_ms).contains(&leaver.in_ms)) =>
            {
                found.notice_ms
            }
            Some(found) => return Some(awaiting(draft, &ask.claim, found, &in_time)),
            None if within_ms < longest_ms => longest_ms,
            None => return None,
        };
    }
}

/// Evicts fillers with the pass that supports the gang's constraints.
pub(super) fn evict(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    if !draft.view.may_have_evictables() {
        return None;
    }
    if ask.claim.is_share() {
        return share::evict(draft, ask);
    }
    match ask.is_formless() && ask.claim.exclusive.is_none() {
        true => preempt::preempt(draft, ask),
        false => clear::clear(draft, ask),
    }
}

/// The longest grace period of any filler or extra replica.
pub(crate) fn longest_notice_ms(view: &Cluster) -> u64 {
    let of_extras = view.running_extras().next_back().map(|job| job.spec.notice_ms);
    view.fillers().values().map(|filler| filler.spec.notice_ms).chain(of_extras).max().unwrap_or(0)
}

/// All stopping allocations, including the draft's victims, sorted by ID. With a claim, only those on nodes where it
/// could gain capacity.
pub(crate) fn leavers(draft: &Overlay<'_>, waits: Waits, claim: Option<&Claim>) -> Vec<Leaver> {
    if planted(Bug::EvictsAgain) || !draft.may_be_releasing() {
        return Vec::new();
    }
    let mut found: BTreeMap<(AllocationId, u64), bool> = BTreeMap::new();
    for pos in draft.releasing_nodes() {
        let node = draft.node(pos);
        let gives = |claim: &Claim| {
            let soon = node.holds(claim, |occupant| occupant.fate != Fate::Staying);
            soon > node.holds(claim, |_| false) && draft.admits(claim, pos)
        };
        let mut there = node.leavers().peekable();
        let of_use = there.peek().is_some() && claim.is_none_or(gives);
        there.for_each(|one| *found.entry(one).or_default() |= of_use);
    }
    let leaver = |((id, in_ms), of_use): ((AllocationId, u64), bool)| {
        let own = draft.view.allocations().get(id)?;
        let is_provisional = own.is_provisional();
        if matches!(own.owner, Owner::Instance { .. }) || own.resources.is_extra() {
            let around = BTreeSet::new();
            return of_use.then_some(Leaver { id, in_ms, is_provisional, exclusive: None, around });
        }
        let exclusive = draft.exclusive_of(id);
        let around = exclusive.map_or_else(BTreeSet::new, |level| draft.around(id, level));
        // On exclusive nodes, the GPUs of other jobs' pending placements cannot be distinguished from the rest.
        let is_whole = |pos: &NodePos| draft.view.node_at(*pos).holders().is_empty();
        // An exclusive gang releases more than its own GPUs, unless this plan has promised its nodes.
        let is_open = |pos: &NodePos| !draft.node(*pos).on(id).is_empty();
        let of_use = if exclusive.is_some() { around.iter().any(is_open) } else { of_use };
        let counts = of_use && waits == Waits::ForAll && around.iter().all(is_whole);
        counts.then_some(Leaver { id, in_ms, is_provisional, exclusive, around })
    };
    found.into_iter().filter_map(leaver).collect()
}

/// The allocations that stop within this time.
pub(crate) fn in_time(leavers: &[Leaver], within_ms: u64) -> Vec<&Leaver> {
    leavers.iter().filter(|leaver| leaver.in_ms <= within_ms).collect()
}

/// Runs `pass` as if the allocations had stopped, and then restores the draft.
pub(crate) fn after_release<T>(
    draft: &mut Draft<'_>,
    leavers: &[&Leaver],
    pass: impl FnOnce(&mut Draft<'_>) -> Option<T>,
) -> Option<T> {
    let before = draft.checkpoint();
    leavers.iter().for_each(|leaver| draft.vacate(leaver.id, leaver.exclusive));
    let found = pass(draft);
    draft.rollback(before);
    found
}

/// Whether an allocation shares a node with one of `leavers`.
pub(crate) fn is_beside(view: &Cluster, one: &Allocation, leavers: &[&Leaver]) -> bool {
    let nodes = one.tasks.iter().filter_map(|task| view.nodes().get(task.node));
    let mut owners = nodes.flat_map(Node::owners);
    owners.any(|owner| find(leavers, owner).is_some())
}

/// Completes a placement that was found as if `leavers` had stopped. Those that the gang must wait for become victims.
pub(crate) fn awaiting(
    draft: &mut Overlay<'_>,
    claim: &Claim,
    mut placement: Placement,
    leavers: &[&Leaver],
) -> Placement {
    if !placement.parts.is_empty() {
        let (before, all) = (draft.checkpoint(), std::mem::take(&mut placement.on));
        let parts = std::mem::take(&mut placement.parts);
        for part in &parts {
            let on = &part.placement.on;
            placement =
                awaiting(draft, &part.claim, Placement { on: on.clone(), ..placement }, leavers);
            put_on(draft, &part.claim, on, &[]);
        }
        draft.rollback(before);
        return Placement { on: all, parts, ..placement };
    }
    let evicted = placement.victims.len();
    let mut gone: BTreeSet<AllocationId> = placement.victims.iter().copied().collect();
    let mut exclusive: BTreeMap<NodePos, Vec<AllocationId>> = BTreeMap::new();
    for leaver in leavers {
        leaver.around.iter().for_each(|pos| exclusive.entry(*pos).or_default().push(leaver.id));
    }
    let mut grants = placement.on.clone();
    if claim.is_wide() {
        let nodes: Vec<NodePos> = placement.nodes().collect();
        let neighbors = draft.neighbors(&nodes).into_iter();
        grants.extend(neighbors.map(|pos| Grant { pos, gpus: GpuMask::NONE, workers: 0 }));
    }
    for grant in grants {
        let occupants = draft.node(grant.pos).occupants.iter().map(|one| one.allocation);
        let ids = occupants.chain(exclusive.remove(&grant.pos).unwrap_or_default());
        let ids: BTreeSet<AllocationId> = ids.filter(|id| !gone.contains(id)).collect();
        let here = ids.into_iter().filter_map(|id| find(leavers, id));
        for leaver in in_the_way(draft, claim, grant, &gone, here) {
            gone.insert(leaver.id);
            placement.victims.push(leaver.id);
            placement.notice_ms = placement.notice_ms.max(leaver.in_ms);
        }
    }
    let leave_anyway = (placement.victims.len() - evicted) as u32;
    match &mut placement.why {
        _ if leave_anyway == 0 => {}
        Why::FillersLeave { others, .. } if evicted > 0 => *others = leave_anyway,
        Why::JobsEvicted { .. } if evicted > 0 => {}
        why => {
            let at = reason::span(draft, placement.on.iter().map(|grant| grant.pos));
            *why = Why::AllLeave { at, within_ms: placement.notice_ms };
        }
    }
    placement.victims.sort_unstable();
    placement
}

/// Looks up an allocation in a list that is sorted by ID, as the result of [`leavers`] is.
fn find<'l>(leavers: &[&'l Leaver], id: AllocationId) -> Option<&'l Leaver> {
    Some(leavers[leavers.binary_search_by_key(&id, |leaver| leaver.id).ok()?])
}

/// The allocations among `here` that must stop before workers can use a grant, in addition to those in `gone`.
fn in_the_way<'l>(
    draft: &Overlay<'_>,
    claim: &Claim,
    Grant { pos, gpus, workers }: Grant,
    gone: &BTreeSet<AllocationId>,
    here: impl Iterator<Item = &'l Leaver>,
) -> Vec<&'l Leaver> {
    let node = draft.node(pos);
    let conflicts = |leaver: &&Leaver| {
        let is_exclusive = claim.exclusive.is_some() || leaver.around.contains(&pos);
        is_exclusive || !node.on(leaver.id).and(gpus).is_empty()
    };
    let (mut needed, mut others): (Vec<&Leaver>, Vec<&Leaver>) = here.partition(conflicts);
    others.sort_by_key(|leaver| (leaver.in_ms, leaver.id));
    for leaver in others {
        // The gang does not need this allocation's GPUs, but it may need its cores or memory.
        let stops = |id| gone.contains(&id) || needed.iter().any(|one| one.id == id);
        if node.holds(claim, |occupant| stops(occupant.allocation)) >= workers {
            break;
        }
        needed.push(leaver);
    }
    needed
}
