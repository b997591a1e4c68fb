//! The fill pass starts filler instances on GPUs that no gang can use.
//!
//! Every filler first receives its minimum. Fillers then scale up as far as they are allowed, starting with the highest
//! value per GPU-hour. If no GPU is free, [`warm`] instances are evicted, and then instances of lower-value fillers
//! ([`room`]). For an autoscaled filler, demand sets the limit and the measured earnings of its tokens set the value.
//!
//! An instance is placed on the node with the fewest free GPUs that fits it, and ties favor the fullest block. Empty
//! nodes and empty blocks are therefore filled last. [`gangs`] places instances that have several workers.

mod census;
mod extras;
mod gangs;
mod nodes;
mod room;
mod shares;
mod sites;
mod spares;
mod spread;
mod waiting;
mod warm;
mod watts;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_planted::{Bug, planted};
use rowen_state::{
    model::{FillerId, Place, PowerShortage, reasons::Why},
    scheduler::{
        fillers::{Filler, FillerState, Revision, Stage},
        plans::Decision,
        power::ShedClass,
        sites::SiteCounts,
    },
};
use rowen_topology::{Level, NodePos};

use self::{
    census::Census,
    nodes::{Admits, InSite, InstanceRequest, Residency, Tier, Victims, candidates},
    spread::Spread,
    waiting::Extras,
};
use crate::{
    ask::Claim,
    capacity::{counts::Pool, domains::domains, draft::Draft},
    ledger::Ledger,
    panics::{Subject, blame},
    power::Watts,
    reason,
    trial::Trial,
};

/// Starts instances, and records why each filler has no more. Returns at most `most` decisions.
pub(crate) fn fill<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    watts: &mut Watts<'a>,
    most: usize,
) -> Vec<Decision> {
    let view = ledger.view;
    let mut extras = Extras::new(ledger);
    if view.fillers().is_empty() && extras.is_none() {
        return Vec::new();
    }
    let mut filling = Filling::new(ledger, &mut trial.draft, watts, most);
    let planned =
        || view.fillers().values().filter(|one| !ledger.panics.skips(Subject::Filler(one.id)));
    let mut order: Vec<&Filler> =
        planned().filter(|filler| filler.state == FillerState::Active).collect();
    order.sort_by_key(|filler| (Reverse(filler.value_micros()), filler.id));
    if planted(Bug::ValueIgnored) {
        order.sort_by_key(|filler| filler.id);
    }
    for filler in order.iter().filter(|filler| filler.rollout.owed > 0) {
        for_filler(filler, || {
            filling.grow(filler, Revision::Present, Tier::Owed, filling.census.may_have(filler));
        });
    }
    for filler in &order {
        for_filler(filler, || {
            filling.grow(filler, main(filler), Tier::Minimum, filler.min_instances());
        });
    }
    for filler in &order {
        extras
            .iter_mut()
            .for_each(|extras| filling.start_extras(ledger, extras, Some(filler.value_micros())));
        for_filler(filler, || filling.beyond_minimum(filler));
    }
    extras.iter_mut().for_each(|extras| filling.start_extras(ledger, extras, None));
    filling.start_spares(order);
    planned().for_each(|filler| for_filler(filler, || filling.give_reason(filler)));
    filling.decisions
}

/// Runs the work for one filler, which a [panic](crate::panics) is then attributed to.
fn for_filler<T>(filler: &Filler, work: impl FnOnce() -> T) -> T {
    blame(Subject::Filler(filler.id), &filler.spec.name, work)
}

/// The revision with which most of a filler's instances start.
fn main(filler: &Filler) -> Revision {
    if filler.is_on_trial() { Revision::Fallback } else { Revision::Present }
}

struct Filling<'f, 'a> {
    draft: &'f mut Draft<'a>,
    decisions: Vec<Decision>,
    /// The most decisions that this pass may make.
    most: usize,
    /// Free GPUs of each block before anything was filled.
    block_free: Vec<u32>,
    census: Census<'a>,
    /// Claims for which no node has room any more.
    used_up: BTreeSet<(Claim, Residency)>,
    /// The nodes of the instances that this plan starts for fillers that spread.
    spread_on: BTreeMap<FillerId, Vec<NodePos>>,
    /// The instances of the fillers that have targets, including those that this plan starts for the targets.
    by_site: BTreeMap<FillerId, SiteCounts<'a>>,
    watts: &'f mut Watts<'a>,
    /// The limit that has kept each filler off free GPUs.
    short_of_power: BTreeMap<FillerId, PowerShortage>,
}

impl<'f, 'a> Filling<'f, 'a> {
    fn new(
        ledger: &Ledger<'a>,
        draft: &'f mut Draft<'a>,
        watts: &'f mut Watts<'a>,
        most: usize,
    ) -> Self {
        let evicted = ledger.given.iter().flat_map(|given| &given.victims).copied();
        let census = Census::new(ledger.view, evicted.collect());
        let blocks = domains(draft.index(), Level::Block);
        let block_free = blocks.map(|block| draft.free_in(block)).collect();
        let (decisions, used_up, spread_on, by_site, short_of_power) = Default::default();
        Filling {
            draft,
            decisions,
            most,
            block_free,
            census,
            used_up,
            spread_on,
            by_site,
            watts,
            short_of_power,
        }
    }

    fn is_full(&self) -> bool {
        self.decisions.len() >= self.most
    }

    /// Scales a filler up to its maximum. A revision on trial gets its one instance as soon as the previous revision
    /// has one. After a failure, it gets the instance last.
    fn beyond_minimum(&mut self, filler: &'a Filler) {
        let with_spares = self.census.may_have(filler);
        let most = with_spares.min(self.draft.view.commerce().demanded_instances(filler));
        if filler.is_on_trial() {
            let first = if filler.rollout.backoff.streak == 0 { most.min(1) } else { most };
            self.grow(filler, Revision::Fallback, Tier::Beyond, first);
            self.grow(filler, Revision::Present, Tier::Beyond, most);
        }
        self.grow(filler, main(filler), Tier::Beyond, most);
        self.evade_limits(filler, most);
        self.replace_in_place(filler, with_spares);
    }

    /// Starts instances until the filler has `wanted`, no GPU is free, or the plan is full. Then evicts instances to
    /// make room.
    fn grow_in(
        &mut self,
        filler: &'a Filler,
        (revision, tier): (Revision, Tier),
        wanted: u32,
        site: Option<InSite<'_>>,
    ) {
        let now_ms = self.draft.view.now_ms();
        let room = |census: &Census<'_>, wanted| {
            filler.room_for(revision, census.has(filler), wanted, now_ms)
        };
        let due = match tier {
            Tier::Owed => filler.rollout.owed,
            // The surge of an update can be evicted for a more valuable filler, so it must not start ahead of that filler.
            Tier::Minimum if !filler.is_on_trial() => {
                wanted.saturating_sub(self.census.has(filler).all())
            }
            _ => u32::MAX,
        };
        let count =
            room(&self.census, wanted).min(due).min(site.map_or(u32::MAX, |site| site.lacks));
        if count == 0 || self.is_full() {
            return;
        }
        let request = InstanceRequest::of(self.draft, filler, revision, tier);
        let Some(request) = request.and_then(|one| one.in_site(self.draft, site)) else {
            return;
        };
        let lacks = count - self.start(&request, count);
        if lacks == 0 {
            return;
        }
        // Limit the evictions for a revision that has never served.
        let justified = |census: &Census<'_>, lacks: u32| match filler.rollout.stage {
            Stage::Fresh => lacks.min(room(census, filler.min_instances().max(1))),
            _ => lacks,
        };
        // A trial that has replaced an instance of the minimum is no reason to take the minimum of another filler.
        let has = self.census.has(filler);
        let is_covered = (revision, tier) == (Revision::Fallback, Tier::Minimum)
            && has.all() >= wanted
            && !filler.has_lost_minimum(has);
        let takes = tier != Tier::Owed && !is_covered && may_outbid(filler, revision);
        let lacks = lacks - self.await_watts(&request, justified(&self.census, lacks), takes);
        let lacks = lacks - self.take_warm(&request, lacks);
        let takes = takes
            && (self.census.has_cheaper(filler)
                || self.census.outbids_extras(filler, tier == Tier::Minimum))
            && !planted(Bug::DearWaits);
        let has_lost = |census: &Census<'_>| {
            tier == Tier::Minimum && filler.has_lost_minimum(census.has(filler))
        };
        if !takes && !has_lost(&self.census) && !self.census.awaits(filler) {
            return;
        }
        let lacks = lacks.saturating_sub(self.await_leavers(&request, lacks));
        let lacks = justified(&self.census, lacks);
        // Beyond its minimum, a filler waits for its victims before it selects more. Otherwise, each cycle could divide
        // the released GPUs differently and evict one more instance.
        if takes && (tier == Tier::Minimum || !self.census.awaits(filler)) {
            self.evict(&request, lacks, Victims::Cheaper);
        }
        if has_lost(&self.census) && !self.has_room_soon(&request) && !planted(Bug::TrialKeepsGpu) {
            self.evict(&request, room(&self.census, wanted), Victims::Trial);
        }
    }

    /// Whether a node with free capacity is in the short back-off after its first failure.
    fn has_room_soon(&mut self, request: &InstanceRequest<'a>) -> bool {
        let view = self.draft.view;
        request.paused(view).any(|pos| {
            request.backoff.failures_on(view.rooms().node(pos), view.now_ms()) == 1
                && self.draft.count(&request.claim, Pool::Free).at(pos) > 0
        })
    }

    /// Starts up to `count` instances on free GPUs. Returns how many.
    fn start(&mut self, request: &InstanceRequest<'a>, count: u32) -> u32 {
        if self.used_up.contains(&(request.claim, request.stay)) {
            return 0;
        }
        let (filler, wanted) =
            (request.filler.id, (count as usize).min(self.most - self.decisions.len()));
        let (mut places, workers) = (Vec::new(), request.workers());
        let mut spread =
            Spread::of(self.draft.view, request, &self.census, self.spread_on.get(&filler));
        let (view, mut shortage) = (self.draft.view, None);
        let mut take_watts =
            |watts: &mut Watts<'a>, nodes: &[NodePos], spread: Option<&mut Spread<'_>>| {
                let cost = request.power_cost(view, nodes);
                if let Some(found) = watts.budget.shortage(&cost, request.stay.least_ms) {
                    shortage.get_or_insert(found);
                    return false;
                }
                spread
                    .is_none_or(|spread| spread.admits(nodes[0]))
                    .then(|| watts.budget.take(&cost))
                    .is_some()
            };
        if let Some(spread) = &mut spread {
            while spread.widen(wanted - places.len() / workers) {
                places.extend(self.places(
                    request,
                    wanted - places.len() / workers,
                    &mut |watts, nodes| take_watts(watts, nodes, Some(spread)),
                ));
            }
        }
        if places.len() / workers < wanted {
            places.extend(self.places(
                request,
                wanted - places.len() / workers,
                &mut |watts, nodes| take_watts(watts, nodes, None),
            ));
        }
        let lacks_power = shortage.map(|found| self.short_of_power.insert(filler, found)).is_some();
        if lacks_power {
            let exempt = wanted
                .min(self.exempt_instances(request) as usize)
                .saturating_sub(places.len() / workers);
            places.extend(self.places(request, exempt, &mut |watts, nodes| {
                watts.budget.take(&request.power_cost(view, nodes));
                true
            }));
        }
        let started = (places.len() / workers) as u32;
        for places in places.chunks(workers) {
            let place = places[0];
            self.census.starts(request.filler, request.revision);
            if request.filler.spec.serving.spread.is_some() {
                self.spread_on
                    .entry(filler)
                    .or_default()
                    .extend(self.draft.view.pos_of(place.node));
            }
            self.decisions.push(match request.revision {
                revision if workers > 1 => {
                    Decision::StartWorkers { filler, revision, places: places.to_vec() }
                }
                Revision::Present => Decision::StartInstance { filler, place },
                Revision::Fallback => Decision::StartFallback { filler, place },
            });
        }
        if started < count
            && workers == 1
            && !lacks_power
            && !self.is_full()
            && request.paused(self.draft.view).next().is_none()
        {
            self.used_up.insert((request.claim, request.stay));
        }
        started
    }

    /// Places the workers of up to `wanted` instances.
    fn places(
        &mut self,
        request: &InstanceRequest<'a>,
        wanted: usize,
        admits: &mut Admits<'_, 'a>,
    ) -> Vec<Place> {
        if request.gang.is_some() {
            return self.place_gangs(request, wanted, admits);
        }
        let claim = &request.claim;
        if claim.is_share() {
            return shares::fill(self.draft, request, &self.block_free, wanted, &mut |pos| {
                admits(self.watts, &[pos])
            });
        }
        let mut places = Vec::new();
        for (pos, instances) in candidates(self.draft, request, &self.block_free) {
            let suitable = request.gpus(self.draft, pos);
            for _ in 0..instances {
                if places.len() >= wanted {
                    return places;
                }
                let free = self.draft.room(pos).free.and(suitable);
                let Some(gpus) = free.lowest(claim.gpus).filter(|_| admits(self.watts, &[pos]))
                else {
                    break;
                };
                places.push(Place { node: self.draft.rooms().node(pos), gpus });
                self.draft.take_free(pos, gpus, claim, 1);
            }
        }
        places
    }

    /// Stops old instances first if no GPU is free for their successors: a quarter at a time, or one at a time if the
    /// filler would fall below its minimum.
    fn replace_in_place(&mut self, filler: &'a Filler, most: u32) {
        let (view, has) = (self.draft.view, self.census.has(filler));
        if has.earlier == 0 || has.present >= most.max(1) || !may_take(filler, view.now_ms()) {
            return;
        }
        if has.all() > most && self.census.is_at_eviction_limit(filler) && !filler.is_on_trial() {
            return; // no successor could start
        }
        let Some(request) = InstanceRequest::of(self.draft, filler, Revision::Present, Tier::Owed)
        else {
            return;
        };
        let in_progress = self.census.in_progress(filler);
        let at_a_time = if filler.is_on_trial() { 1 } else { filler.batch(has) };
        let left = if filler.is_on_trial() { 1 } else { most }.saturating_sub(has.present);
        let wanted = at_a_time.saturating_sub(in_progress).min(left);
        // GPUs that have not settled count as free here, so that no instance stops while there are any.
        let wanted = wanted
            - self.start(
                &request,
                wanted.min(filler.room_for(Revision::Present, has, most, view.now_ms())),
            );
        let wanted = wanted - self.replace_for_watts(&request, wanted, ShedClass::Surplus);
        self.evict(&request, wanted, Victims::Own);
        if self.census.in_progress(filler) == 0 && !filler.spares_minimum(has) {
            let wanted =
                wanted.min(1) - self.replace_for_watts(&request, wanted.min(1), ShedClass::Minimum);
            self.evict(&request, wanted, Victims::OwnMinimum);
        }
        let serves = has.present >= filler.min_instances().max(1) && !filler.is_on_trial();
        if serves
            && self.census.in_progress(filler) == 0
            && !self.census.awaits(filler)
            && !self.is_full()
        {
            // No successor can ever use the old instances' GPUs, and enough new instances serve elsewhere.
            let old = self.census.staying(filler).filter(|one| filler.is_former(one));
            let victims = old.take(at_a_time as usize).map(|one| one.id).collect();
            self.make_room(filler, victims, 0);
        }
    }

    fn give_reason(&mut self, filler: &'a Filler) {
        if self.is_full() {
            return; // The filler may not have been considered.
        }
        let reason = self.reason(filler);
        if !self.draft.view.is_told_of(filler, reason.as_ref()) {
            self.decisions.push(Decision::Unfilled { filler: filler.id, reason });
        }
    }

    /// Why a filler has no more instances. `None` if it has all that it may have.
    fn reason(&mut self, filler: &'a Filler) -> Option<Why> {
        let (view, has) = (self.draft.view, self.census.has(filler));
        if filler.state != FillerState::Active {
            return Some(Why::Drained);
        }
        if self.census.is_promised_room(filler) {
            return Some(Why::MakesRoom);
        }
        let tries = filler.is_on_trial() && has.present == 0;
        let counted = if filler.is_on_trial() { has.earlier } else { has.all() };
        let is_stuck =
            has.earlier > 0 && !filler.is_on_trial() && self.census.in_progress(filler) == 0;
        if counted >= filler.max_instances() && !tries && !is_stuck {
            return self.unserved_keys(filler);
        }
        let revision = if tries { Revision::Present } else { main(filler) };
        let Some(request) = InstanceRequest::of(self.draft, filler, revision, Tier::Beyond) else {
            return Some(Why::Pauses);
        };
        if let Some(times) = filler.spec.evictions_per_h
            && self.census.is_at_eviction_limit(filler)
        {
            return Some(Why::OftenEvicted { times });
        }
        if let Some(shortage) = self.short_of_power.remove(&filler.id) {
            return Some(Why::PowerLimit(shortage.into()));
        }
        let paused: Vec<NodePos> = request.paused(view).collect();
        let has_room = |pos| self.draft.count(&request.claim, Pool::Free).at(pos) > 0;
        if paused.into_iter().any(has_room) || (is_stuck && !may_take(filler, view.now_ms())) {
            return Some(Why::Pauses);
        }
        Some(
            reason::no_such_node(self.draft, &request.claim)
                .unwrap_or_else(|| self.no_room(&request, tries)),
        )
    }

    fn no_room(&mut self, request: &InstanceRequest<'_>, tries: bool) -> Why {
        let (view, has) = (self.draft.view, self.census.has(request.filler).all());
        if tries && request.filler.was_ever_tried() {
            return Why::TrialWaits;
        }
        if let Some((targets, counts)) =
            request.filler.site_targets().zip(self.by_site.get(&request.filler.id))
            && targets.all.iter().any(|target| counts.within(&target.sites) < target.instances)
        {
            return Why::SitesFull;
        }
        if has < request.filler.min_instances().max(1) {
            let mut fit = |pool| {
                if let Some(gang) = request.gang {
                    return nodes::gang_capacity(self.draft, &request.claim, gang, pool);
                }
                self.draft
                    .count(&request.claim, pool)
                    .nodes()
                    .iter()
                    .map(|fit| u32::from(*fit))
                    .sum::<u32>()
            };
            if fit(Pool::Free) == 0 && fit(Pool::Evicted) > has {
                return Why::OtherFillers;
            }
        }
        Why::NoNodeFree { some_reserved: request.stay.is_kept_from_some(view) }
    }
}

/// Whether a revision may evict instances of other fillers. A revision that has served keeps that right after a crash,
/// because a cheaper filler takes the GPU during the back-off.
fn may_outbid(filler: &Filler, revision: Revision) -> bool {
    match (revision, filler.rollout.stage) {
        (Revision::Fallback, _) | (_, Stage::Proven) => true,
        (_, Stage::Fresh) => filler.rollout.backoff.streak < 2,
        (_, Stage::Trial | Stage::Canary) => !filler.rollout.tried,
    }
}

/// Whether a filler's old instances may be stopped for its current revision. One bad node does not prevent that. A
/// revision on trial gets one attempt.
fn may_take(filler: &Filler, now_ms: u64) -> bool {
    match filler.is_on_trial() {
        true => !filler.rollout.tried,
        false => filler.rollout.backoff.streak < 2 && !filler.is_halted(now_ms),
    }
}
