//! Makes room for a filler's instances when GPUs are free, but a power limit leaves no watts.
//!
//! As for GPUs, the state sets nothing aside. Each cycle withholds the watts of stopping work from the later fillers.

use rowen_state::{
    model::GpuMask,
    scheduler::{
        fillers::{Filler, Revision},
        nodes::Allocation,
        power::{PowerLoad, ShedClass},
        sites::SiteCounts,
    },
};
use rowen_topology::NodePos;

use super::{
    Filling,
    nodes::{InstanceRequest, Tier},
};

impl<'a> Filling<'_, 'a> {
    /// How many more instances can start regardless of the limits, because reserved throughput needs them.
    pub(super) fn exempt_instances(&self, request: &InstanceRequest<'_>) -> u32 {
        request.reserved.saturating_sub(self.census.has(request.filler).of(request.revision))
    }

    /// Sets aside GPUs and watts for up to `wanted` instances, and returns their number. Warm instances are shed for
    /// them, and with `outbids`, so is other work of a lower rank.
    pub(super) fn await_watts(
        &mut self,
        request: &InstanceRequest<'a>,
        wanted: u32,
        outbids: bool,
    ) -> u32 {
        let (view, filler) = (self.draft.view, request.filler);
        if wanted == 0 || !self.short_of_power.contains_key(&filler.id) {
            return 0;
        }
        let class =
            if request.tier == Tier::Minimum { ShedClass::Minimum } else { ShedClass::Surplus };
        let bid = if outbids { (class, filler.value_micros()) } else { (ShedClass::Surplus, 0) };
        let places = self.places(request, wanted as usize, &mut |watts, nodes| {
            watts.make_room((request.power_cost(view, nodes), request.stay.least_ms, bid), nodes[0])
        });
        let count = (places.len() / request.workers()) as u32;
        self.census.will_start(filler, request.revision, count);
        count
    }

    /// Stops instances of earlier revisions, up to the class `up_to`, so that `wanted` successors get their watts.
    /// Returns the number of successors.
    pub(super) fn replace_for_watts(
        &mut self,
        request: &InstanceRequest<'a>,
        wanted: u32,
        up_to: ShedClass,
    ) -> u32 {
        let (view, filler, mut victims) = (self.draft.view, request.filler, Vec::new());
        if wanted == 0 || self.is_full() || !self.short_of_power.contains_key(&filler.id) {
            return 0;
        }
        let old: Vec<&Allocation> =
            self.census.staying(filler).filter(|one| filler.is_former(one)).collect();
        let is_old = |one: &Allocation| old.binary_search_by_key(&one.id, |old| old.id).is_ok();
        let may_stop =
            |load: &PowerLoad<'_>| load.class <= up_to && load.allocation.is_some_and(is_old);
        let mut failed = None;
        let places = self.places(request, wanted as usize, &mut |watts, nodes| {
            let cost =
                Some(request.power_cost(view, nodes)).filter(|cost| failed.as_ref() != Some(cost));
            let found = cost
                .as_ref()
                .and_then(|cost| watts.budget.make_room(cost, request.stay.least_ms, &may_stop));
            failed = cost.filter(|_| found.is_none()).or(failed.take());
            found.map(|all| victims.extend(all.iter().map(|one| one.id))).is_some()
        });
        let count = (places.len() / request.workers()) as u32;
        self.census.will_start(filler, request.revision, count);
        self.make_room(filler, victims, count);
        count
    }

    /// Starts successors elsewhere for the instances that an announced limit will shed.
    pub(super) fn evade_limits(&mut self, filler: &'a Filler, wanted: u32) {
        let is_own = |one: &&Allocation| {
            one.owner.filler() == Some(filler.id)
                && filler.needs(one)
                && filler.former.is_empty()
                && !filler.is_on_trial()
        };
        for one in Vec::from_iter(self.watts.shed_soon.iter().copied().filter(is_own)) {
            let site = SiteCounts::site_of(self.draft.view, one);
            if !self.census.stays(one) {
                continue;
            }
            self.by_site.entry(filler.id).and_modify(|counts| counts.add(site, -1));
            if !self.try_move(filler, one, |this| {
                this.grow(filler, Revision::Present, Tier::Beyond, wanted)
            }) {
                self.by_site.entry(filler.id).and_modify(|counts| counts.add(site, 1));
                return;
            }
        }
    }

    /// The eligible GPUs of a node, without the idle ones for which no watts are left. An eviction for an instance that
    /// then cannot start would repeat forever.
    pub(super) fn powered_gpus(&self, request: &InstanceRequest<'_>, pos: NodePos) -> GpuMask {
        let (view, eligible) = (self.draft.view, request.gpus(self.draft, pos));
        if !view.power().is_limited(pos) || self.exempt_instances(request) > 0 {
            return eligible;
        }
        let Some(spare) = self.watts.budget.spare_gpus(pos, request.stay.least_ms) else {
            return GpuMask::NONE;
        };
        let spare = spare / request.workers() as u64;
        let (leaving, free) = (
            self.draft.leaving_at(pos).gpus.and(eligible),
            self.draft.room(pos).free.and(eligible),
        );
        eligible.without(leaving.iter().chain(free.iter()).skip(spare as usize).collect())
    }
}
