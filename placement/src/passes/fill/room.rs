//! Makes room for a filler's instances when no GPU is free, by evicting instances of lower-value fillers or some of the
//! filler's own instances.
//!
//! The state records no pending placement for these instances. Instead, each cycle first counts the GPUs that are
//! already being released and withholds them from fillers later in the order. No instance is therefore evicted when
//! such GPUs are sufficient.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{
    model::{AllocationId, GpuMask},
    scheduler::{
        fillers::{Filler, Revision, Stage},
        jobs::Job,
        nodes::Allocation,
        plans::Decision,
    },
};
use rowen_topology::NodePos;

use super::{
    Filling,
    census::Successor,
    nodes::{InstanceRequest, Tier, Victims},
};
use crate::capacity::{
    node::{DraftNode, pick},
    occupant::Fate,
};

impl<'a> Filling<'_, 'a> {
    /// Sets aside GPUs of stopping instances for up to `wanted` instances. Returns the number of instances.
    pub(super) fn await_leavers(&mut self, request: &InstanceRequest<'a>, wanted: u32) -> u32 {
        if request.gang.is_some() {
            return self.make_room_for_gangs(request, wanted, None);
        }
        let nodes = self.releasing_nodes();
        let mut kept = 0;
        for pos in nodes {
            while kept < wanted && self.draft.admits(&request.claim, pos) {
                let Some(more) = self.keep(request, pos, &[]) else { break };
                kept = wanted.min(kept + more);
            }
        }
        self.census.will_start(request.filler, request.revision, kept);
        kept
    }

    /// The nodes of the instances and extra replicas that are stopping.
    pub(super) fn releasing_nodes(&self) -> BTreeSet<NodePos> {
        let view = self.draft.view;
        let leavers = view.stopping().filter(|one| yields(one));
        leavers.flat_map(Allocation::nodes).filter_map(|node| view.pos_of(node)).collect()
    }

    /// Evicts instances until `wanted` more fit, starting with the cheapest nodes.
    pub(super) fn evict(&mut self, request: &InstanceRequest<'a>, mut wanted: u32, who: Victims) {
        if wanted == 0 || self.is_full() {
            return;
        }
        if request.gang.is_some() {
            self.make_room_for_gangs(request, wanted, Some(who));
            return;
        }
        let (view, nodes) = (self.draft.view, self.nodes_with(request, who));
        let offers =
            nodes.iter().copied().filter_map(|pos| Some((self.offer(request, pos, who)?.0, pos)));
        let mut offers: Vec<(u128, NodePos)> = offers.collect();
        offers.sort_by_cached_key(|(loss_micros, pos)| {
            (request.penalty(self.draft.view, *pos), *loss_micros, *pos)
        });
        let mut stack: Vec<NodePos> = offers.into_iter().rev().map(|(_, pos)| pos).collect();
        while let Some(pos) = stack.pop() {
            while wanted > 0 && !self.is_full() {
                let Some((_, victims)) = self.offer(request, pos, who) else { break };
                let Some(starts) = self.keep(request, pos, &victims) else { break };
                let starts = starts.min(wanted);
                wanted -= starts;
                self.census.will_start(request.filler, request.revision, starts);
                // The other nodes of these victims come next, because they now cost nothing.
                let gangs = victims.iter().filter_map(|id| view.allocations().get(*id));
                let others = gangs.filter(|one| one.is_instance_gang()).flat_map(Allocation::nodes);
                stack.extend(
                    others.filter_map(|node| view.pos_of(node)).filter(|pos| nodes.contains(pos)),
                );
                self.make_room(request.filler, victims, starts);
            }
        }
    }

    /// Records that instances are evicted for a filler.
    pub(super) fn make_room(&mut self, filler: &Filler, victims: Vec<AllocationId>, starts: u32) {
        if victims.is_empty() {
            return;
        }
        for victim in &victims {
            let one = self.draft.view.allocations().get(*victim).expect("it is on a node");
            self.census.leaves(one, Successor::Warm);
            self.watts.budget.release(one);
            self.draft.evict(*victim);
        }
        self.decisions.push(Decision::MakeRoom { filler: filler.id, victims, starts });
    }

    /// The nodes that may have such victims. For other fillers' instances, the view's rows exclude most nodes.
    pub(super) fn nodes_with(
        &self,
        request: &InstanceRequest<'a>,
        who: Victims,
    ) -> BTreeSet<NodePos> {
        let (draft, filler) = (&*self.draft, request.filler);
        let mut nodes: BTreeSet<NodePos> = match who {
            Victims::Cheaper => {
                let rows = draft.rooms().evictables().flatten().zip(draft.positions());
                let may_do = rows.filter(|(row, pos)| {
                    let is_cheaper = row.value_micros < filler.value_micros()
                        || planted(Bug::CheapOutbids)
                        || draft.view.has_running_extras();
                    let gpus = || {
                        row.gpus.count() + draft.free_at(*pos) + draft.leaving_at(*pos).gpus.count()
                    };
                    row.largest > 0
                        && is_cheaper
                        && (request.claim.is_share() || gpus() >= request.claim.gpus)
                });
                may_do.map(|(_, pos)| pos).collect()
            }
            Victims::Warm => {
                let warm =
                    self.census.warm_rivals(filler).flat_map(|one| self.census.kept_warm(one));
                let nodes = warm.flat_map(Allocation::nodes);
                nodes.filter_map(|node| draft.view.pos_of(node)).collect()
            }
            Victims::Spare => {
                let rivals =
                    draft.view.fillers().values().filter(|one| self.has_later_spare(one, filler));
                let nodes =
                    rivals.flat_map(|one| self.census.staying(one)).flat_map(Allocation::nodes);
                nodes.filter_map(|node| draft.view.pos_of(node)).collect()
            }
            _ => {
                let own = self.census.staying(filler).filter(|one| who.has_own(filler, one));
                own.flat_map(Allocation::nodes).filter_map(|node| draft.view.pos_of(node)).collect()
            }
        };
        // Only warm instances are evicted on a node where the revision has failed. A revision that has served is
        // allowed one crash.
        let has_served =
            request.revision == Revision::Fallback || filler.rollout.stage == Stage::Proven;
        let forgiven = u32::from(has_served && who == Victims::Cheaper);
        let has_failed = |pos| {
            request.backoff.failures_on(draft.rooms().node(pos), draft.view.now_ms()) > forgiven
        };
        nodes.retain(|pos| {
            draft.admits(&request.claim, *pos) && (who == Victims::Warm || !has_failed(*pos))
        });
        nodes
    }

    /// The cheapest victims on a node that make room for one instance, and their cost.
    pub(super) fn offer(
        &mut self,
        request: &InstanceRequest<'a>,
        pos: NodePos,
        who: Victims,
    ) -> Option<(u128, Vec<AllocationId>)> {
        let view = self.draft.view;
        let (mut node, leavers) = self.usable(request, pos);
        leavers.into_iter().for_each(|leaver| node.vacate(leaver, None));
        let (mut spare, mut warm) = (BTreeMap::new(), BTreeMap::new());
        for occupant in node.occupants.iter_mut().filter(|one| one.fate != Fate::Leaving) {
            let one = view.allocations().get(occupant.allocation).expect("it is on a node");
            let theirs = one.owner.filler().and_then(|id| view.fillers().get(id));
            let is_open = occupant.fate == Fate::Evictable;
            if let Some(theirs) = theirs.filter(|theirs| theirs.is_kept_warm(one)) {
                let left = warm.entry(theirs.id).or_insert_with(|| self.census.warm(theirs));
                let may_leave = is_open && theirs.id != request.filler.id && *left > 0;
                *left -= u32::from(may_leave);
                occupant.fate = if may_leave { Fate::Evictable } else { Fate::Staying };
                continue;
            }
            let theirs = theirs.filter(|theirs| match who {
                Victims::Cheaper => is_open && request.filler.outbids(theirs),
                Victims::Spare => is_open && view.commerce().spare_instances(theirs).is_running,
                _ => {
                    let is_own = theirs.id == request.filler.id && who.has_own(theirs, one);
                    is_own && (is_open || one.service.guaranteed.is_some())
                }
            });
            let may_leave = theirs.is_some_and(|theirs| {
                if who == Victims::OwnMinimum || request.tier == Tier::Minimum {
                    return true;
                }
                let (all, ready) =
                    spare.entry(theirs.id).or_insert_with(|| self.evictable(request, who, theirs));
                let is_ready = u32::from(theirs.is_ready(one));
                let may = *all > 0 && *ready >= is_ready;
                if may {
                    (*all, *ready) = (*all - 1, *ready - is_ready);
                }
                may
            });
            let is_outbid = |job: &Job| {
                request.tier == Tier::Minimum
                    || view.replica_value_micros(&job.spec.queue) < request.filler.value_micros()
            };
            let may_leave = may_leave
                || (who == Victims::Cheaper
                    && is_open
                    && view.extra_replica(one).is_some_and(is_outbid));
            occupant.fate = if may_leave { Fate::Evictable } else { Fate::Staying };
        }
        let offer = node.offers(&request.claim, 1..=1).pop()?;
        Some((offer.loss_micros, offer.victims.iter().map(|one| one.allocation).collect()))
    }

    /// A node without its ineligible GPUs, and its stopping instances.
    pub(super) fn usable(
        &self,
        request: &InstanceRequest<'_>,
        pos: NodePos,
    ) -> (DraftNode, Vec<AllocationId>) {
        let mut node = self.draft.node(pos).clone();
        node.promise(GpuMask(u64::MAX).without(self.powered_gpus(request, pos)));
        let is_instance =
            |id: &AllocationId| self.draft.view.allocations().get(*id).is_some_and(yields);
        let leavers = node.leavers().map(|(id, _)| id).filter(is_instance).collect();
        (node, leavers)
    }

    /// Sets aside capacity for one instance, which is available after `victims` and the stopping instances have ended.
    /// Returns the number of instances that fit in it, which can be several for shares.
    pub(super) fn keep(
        &mut self,
        request: &InstanceRequest<'_>,
        pos: NodePos,
        victims: &[AllocationId],
    ) -> Option<u32> {
        let (claim, (mut node, mut gone)) = (&request.claim, self.usable(request, pos));
        gone.extend(victims);
        let holds = node.holds_without(claim, &gone);
        if holds == 0 || gone.is_empty() {
            return None;
        }
        self.watts.budget.reserve(&request.power_cost(self.draft.view, &[pos]));
        if claim.is_share() {
            let gpu = GpuMask::one(node.spot_of_share(claim, &gone)?);
            self.draft.hold_for_share(pos, gpu, claim, victims);
            node.hold_for_share(gpu, claim);
            return Some(holds.saturating_sub(node.holds_without(claim, &gone)).max(1));
        }
        let gpus = pick(claim.gpus, node.gpus_of_these(&gone), node.free)?;
        self.draft.take(pos, gpus, claim, 1, &gone).then_some(1)
    }
}

/// Whether an allocation is a filler instance or an extra replica.
fn yields(allocation: &Allocation) -> bool {
    allocation.owner.filler().is_some() || allocation.resources.is_extra()
}
