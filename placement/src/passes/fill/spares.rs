//! Starts the instances that only batches need, and divides their GPUs between fillers in proportion to value.
//!
//! The next instance goes to the filler with the fewest spare GPUs for its value (Adams's method of apportionment), so
//! every filler gets one instance before any gets a second. An instance is evicted only for one that comes earlier in
//! that order, so two fillers never evict each other in turn.

use std::{cmp::Reverse, collections::BTreeMap};

use rowen_state::{Cluster, scheduler::fillers::Filler};

use super::{
    Filling, for_filler, main, may_outbid,
    nodes::{InstanceRequest, Tier, Victims},
};

/// The position of a spare instance in the order.
type Rank = (u128, Reverse<u64>);

impl<'a> Filling<'_, 'a> {
    pub(super) fn start_spares(&mut self, mut fillers: Vec<&'a Filler>) {
        let view = self.draft.view;
        let is_any_running =
            fillers.iter().any(|filler| view.commerce().spare_instances(filler).is_running);
        fillers.retain(|filler| {
            view.commerce().spare_instances(filler).instances > 0
                || (is_any_running && self.has_waiting_requests(filler))
        });
        let entry = |this: &Self, filler: &'a Filler| ((this.next_rank(filler), filler.id), filler);
        let mut order: BTreeMap<_, _> = fillers.iter().map(|filler| entry(self, filler)).collect();
        while let Some((_, filler)) = order.pop_first() {
            // Each step searches the nodes, so the steps grow with the filler.
            let step = if order.is_empty() { u32::MAX } else { 1 + self.spares(filler) / 8 };
            if !self.is_full()
                && for_filler(filler, || self.add_spares(filler, step, fillers.len() > 1))
            {
                order.extend([entry(self, filler)]);
            }
        }
    }

    /// Returns whether the filler has received all `step` instances.
    fn add_spares(&mut self, filler: &'a Filler, step: u32, has_rivals: bool) -> bool {
        let (view, revision, has) = (self.draft.view, main(filler), self.census.has(filler));
        let count =
            filler.room_for(revision, has, self.census.may_have(filler), view.now_ms()).min(step);
        let request = InstanceRequest::of(self.draft, filler, revision, Tier::Beyond);
        let Some(request) = request.filter(|_| count > 0) else { return false };
        let mut lacks = count - self.start(&request, count);
        if self.census.warm_rivals(filler).next().is_some() {
            lacks -= self.await_watts(&request, lacks, false);
            lacks -= self.take_warm(&request, lacks);
        }
        if lacks > 0 && has_rivals && may_outbid(filler, revision) {
            let lacks = lacks - self.await_leavers(&request, lacks);
            if !self.census.awaits(filler) {
                self.evict(&request, lacks, Victims::Spare);
            }
        }
        self.census.has(filler).all() - has.all() == step
    }

    /// How many instances of `theirs`, and how many of its ready instances, may be evicted for a request.
    pub(super) fn evictable(
        &mut self,
        request: &InstanceRequest<'a>,
        who: Victims,
        theirs: &'a Filler,
    ) -> (u32, u32) {
        let (all, ready) = self.census.beyond_minimum(theirs);
        if who != Victims::Spare {
            return (all, ready);
        }
        let next = self.next_rank(request.filler);
        let later =
            (0..all).rev().take_while(|before| rank(self.draft.view, theirs, *before) > next);
        (later.count() as u32, ready)
    }

    /// Whether the last spare instance of `theirs` ranks after the next one of `filler`.
    pub(super) fn has_later_spare(&self, theirs: &Filler, filler: &Filler) -> bool {
        let (view, last) = (self.draft.view, self.spares(theirs).checked_sub(1));
        view.commerce().spare_instances(theirs).is_running
            && last.is_some_and(|last| rank(view, theirs, last) > self.next_rank(filler))
    }

    /// Requests come before batches even if their filler has no value with which to outbid.
    fn has_waiting_requests(&self, filler: &Filler) -> bool {
        filler.wanted_instances().is_some()
            && self.census.has(filler).all() < self.draft.view.commerce().demanded_instances(filler)
    }

    fn spares(&self, filler: &Filler) -> u32 {
        self.census
            .has(filler)
            .all()
            .saturating_sub(self.draft.view.commerce().demanded_instances(filler))
    }

    fn next_rank(&self, filler: &Filler) -> Rank {
        match self.has_waiting_requests(filler) {
            true => (0, Reverse(u64::MAX)),
            false => rank(self.draft.view, filler, self.spares(filler)),
        }
    }
}

/// The rank of the spare instance that follows `before` others.
fn rank(view: &Cluster, filler: &Filler, before: u32) -> Rank {
    let (spec, value) = (filler.settings(), view.commerce().batches().usual_value_micros(filler));
    let milli =
        u128::from(before) * u128::from(spec.instance_gpus() * spec.resources.taken_milli());
    ((milli << 64) / u128::from(value.max(1)), Reverse(value))
}
