//! Predicts when GPUs become free. No other module makes this prediction.
//!
//! The timeline combines the time limits of running gangs with the cycle's commitments on each node ([`periods`]). GPUs
//! that fillers use always count as free, because fillers stop within their grace period. The timeline never modifies
//! the draft or decides the scheduling order.
//!
//! A backfill reservation uses the *first* suitable domain and nodes instead of the best fit. Backfilling a gang
//! therefore changes neither the reservation's start time nor its GPUs.

mod formed;
pub(crate) mod periods;
mod prospect;
mod ready;
mod replicas;
pub(crate) mod snapshot;

use std::{
    cell::OnceCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{
    Cluster,
    model::{AllocationId, GpuMask},
    scheduler::{index::Host, nodes::Owner},
};
use rowen_topology::{DomainId, Level, NodePos};

use self::{
    periods::{Booking, Charged, Periods, UNKNOWN},
    prospect::{Prospect, workers},
    ready::{Outlook, Ready, least_gpus},
};
use crate::{
    ask::{Ask, Claim},
    capacity::{
        counts::{self, Pool},
        domains::domains,
        draft::Draft,
        occupant::Fate,
        overlay::Overlay,
    },
    fit,
    grant::{Grant, NEVER},
};

/// When GPUs become free, for one planning cycle.
pub(crate) struct Timeline<'a> {
    view: &'a Cluster,
    /// Written by the cycle alone.
    pub(crate) periods: Periods<'a>,
    /// The cores and memory that the cycle's draft sets aside for bookings.
    pub(crate) charged: Charged,
    /// Whether anything in the view ends by a time limit.
    ends: OnceCell<bool>,
    outlook: OnceCell<Outlook>,
    ready: BTreeMap<Claim, Ready>,
    /// Requests without a known start time. Valid while the draft and the periods are unchanged.
    no_start: BTreeSet<Ask>,
    /// The numbers of draft moves and period changes for which `no_start` is valid.
    no_start_at: (usize, usize),
    scratch: Vec<u64>,
}

impl<'a> Timeline<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        Timeline {
            view,
            periods: Periods::new(view),
            charged: Charged::default(),
            ends: OnceCell::new(),
            outlook: OnceCell::new(),
            ready: BTreeMap::new(),
            no_start: BTreeSet::new(),
            no_start_at: (0, 0),
            scratch: Vec::new(),
        }
    }

    /// The earliest start and placement that time limits guarantee, but not before `from_ms`. Returns `None` if they
    /// guarantee none.
    pub(crate) fn earliest(
        &mut self,
        draft: &mut Draft<'_>,
        ask: &Ask,
        from_ms: u64,
    ) -> Option<Booking> {
        if from_ms > 0 {
            return self.first(draft, ask, from_ms);
        }
        let at = (draft.moves().len(), self.periods.changes);
        if std::mem::replace(&mut self.no_start_at, at) != at {
            self.no_start.clear();
        }
        if self.no_start.contains(ask) {
            return None;
        }
        let booking = self.first(draft, ask, 0);
        if booking.is_none() {
            self.no_start.insert(*ask);
        }
        booking
    }

    /// Like [`Timeline::earliest`], but the `closed` nodes are available only from the given times.
    pub(crate) fn earliest_around(
        &mut self,
        draft: &mut Draft<'_>,
        ask: &Ask,
        from_ms: u64,
        closed: &[(NodePos, u64)],
    ) -> Option<Booking> {
        if closed.is_empty() {
            return self.earliest(draft, ask, from_ms);
        }
        self.catch_up(draft, &ask.claim);
        let ready = self.ready.get_mut(&ask.claim)?;
        let open = ready.clone();
        for (pos, until_ms) in closed {
            ready.not_before(draft, draft.index().domain_of(*pos, Level::Node), *until_ms);
        }
        let booking = self.first(draft, ask, from_ms);
        self.ready.insert(ask.claim, open);
        booking
    }

    /// Whether anything in the view or in this cycle has a time limit.
    pub(crate) fn has_ends(&self) -> bool {
        self.periods.limited || *self.ends.get_or_init(|| self.view.rooms().count_ends() > 0)
    }

    /// Whether a gang does not fit even after all time limits have expired. Call it only after a search for the gang.
    pub(crate) fn never_fits(&self, draft: &Overlay<'_>, ask: &Ask) -> bool {
        self.ready.get(&ask.claim).is_some_and(|ready| !fit::fits(draft, ask, &ready.ever))
    }

    fn first(&mut self, draft: &mut Draft<'_>, ask: &Ask, from_ms: u64) -> Option<Booking> {
        if !self.has_ends() && from_ms == 0 {
            return None;
        }
        self.catch_up(draft, &ask.claim);
        if !ask.is_formless() {
            return self.first_formed(draft, ask, from_ms);
        }
        let workers = ask.workers as usize;
        let ready = &self.ready[&ask.claim];
        let mut first_ms = UNKNOWN;
        for domain in domains(draft.index(), ask.required) {
            let found = ready.first_ms(draft, domain, workers, first_ms, &mut self.scratch);
            first_ms = found.unwrap_or(first_ms);
        }
        first_ms = first_ms.max(from_ms);
        // Other passes handle a gang that fits now, or after the stopping allocations have ended.
        if first_ms == UNKNOWN || first_ms <= self.view.now_ms() {
            return None;
        }
        let holds = |domain: &DomainId| ready.holds(draft, *domain, workers, first_ms);
        let mut levels =
            ask.levels().filter(|level| ready.ever.of_level(*level).least(ask.workers).is_some());
        let domain = levels.find_map(|level| domains(draft.index(), level).find(holds))?;
        Some(self.booking(draft, ask, domain, first_ms))
    }

    /// The nodes that come closest to fitting a gang whose start time is unknown. They are in one domain that is large
    /// enough. If `among` is set, only those nodes count.
    pub(crate) fn nearest(
        &mut self,
        draft: &mut Draft<'_>,
        ask: &Ask,
        among: Option<&BTreeSet<NodePos>>,
    ) -> Option<Booking> {
        self.catch_up(draft, &ask.claim);
        let counts = |pos: &NodePos| {
            // A leased node is closed now, but has an end.
            let is_usable =
                draft.rooms().count(*pos).schedulable || !draft.rooms().ends(*pos).is_empty();
            is_usable && among.is_none_or(|nodes| nodes.contains(pos))
        };
        if !ask.is_formless() {
            draft.positions().filter(counts).find(|pos| is_occupied(draft, *pos))?;
            let nodes = draft.positions().filter(counts).collect();
            return self.nearest_formed(draft, ask, nodes);
        }
        let (ready, outlook) = (&self.ready[&ask.claim], self.outlook(draft));
        let gpus = |pos| match draft.has_moved(pos) {
            true => self.prospect(draft, pos).gpus_at(UNKNOWN - 1),
            false => outlook.all(pos),
        };
        // For each node: the workers that eventually fit, the GPUs that become free, and the workers that fit on the
        // empty node.
        let of_node = |pos| match ready.at(pos).len() {
            whole @ 1.. if counts(&pos) => {
                [ready.by(pos, UNKNOWN - 1) as u32, gpus(pos).count(), whole as u32]
            }
            _ => [0; 3],
        };
        let by_node: Vec<[u32; 3]> = draft.positions().map(of_node).collect();
        let of = |domain: DomainId| {
            let nodes = draft.nodes_of(domain).map(|pos| by_node[pos.0 as usize]);
            (
                nodes.fold([0; 3], |sum, one| [sum[0] + one[0], sum[1] + one[1], sum[2] + one[2]]),
                Reverse(domain),
            )
        };
        let holding = domains(draft.index(), ask.required).map(of);
        let (_, Reverse(domain)) =
            holding.filter(|([.., whole], _)| *whole >= ask.workers).max()?;
        let nodes = || draft.nodes_of(domain).filter(|pos| by_node[pos.0 as usize][2] > 0);
        nodes().find(|pos| is_occupied(draft, *pos))?;
        let rank = |pos: NodePos| {
            let [workers, gpus, _] = by_node[pos.0 as usize];
            (Reverse(workers << 8 | gpus), pos)
        };
        let mut nodes: Vec<_> = nodes().map(rank).collect();
        nodes.sort_by_key(|(rank, _)| *rank);
        // A gang with exclusive NVLink domains takes one whole domain at a time.
        if ask.claim.is_wide() {
            nodes.sort_by_cached_key(|(_, pos)| {
                Reverse(of(draft.index().domain_of(*pos, Level::Nvlink)))
            });
        }
        let (mut missing, mut on) = (ask.workers, Vec::new());
        for (_, pos) in nodes {
            let here = by_node[pos.0 as usize][2].min(missing);
            missing -= here;
            on.extend(kept(&ask.claim, pos, gpus(pos), here));
            if missing == 0 {
                break;
            }
        }
        self.keep_near(draft, &ask.claim, UNKNOWN - 1, &mut on);
        Some(Booking { start_ms: UNKNOWN, after: None, on: on.into(), claims: Vec::new() })
    }

    /// Adds the other nodes of the gang's exclusive NVLink domains.
    fn keep_near(&self, draft: &Overlay<'_>, claim: &Claim, by_ms: u64, on: &mut Vec<Grant>) {
        if claim.is_wide() {
            let own: Vec<NodePos> = on.iter().map(|grant| grant.pos).collect();
            let near = draft.neighbors(&own).into_iter();
            let gpus = |pos| self.prospect(draft, pos).gpus_at(by_ms);
            let near = near.map(|pos| Grant { pos, gpus: gpus(pos), workers: 0 });
            on.extend(near.filter(|grant| !grant.gpus.is_empty()));
        }
    }

    /// Books the first nodes of a domain that have room by then.
    fn booking(&self, draft: &Overlay<'_>, ask: &Ask, domain: DomainId, start_ms: u64) -> Booking {
        let ready = &self.ready[&ask.claim];
        let mut missing = ask.workers as usize;
        let (mut on, mut after) = (Vec::with_capacity(missing), None);
        for pos in draft.nodes_of(domain) {
            let here = ready.by(pos, start_ms).min(missing);
            if here == 0 {
                continue;
            }
            let prospect = self.gpu_prospect(draft, pos);
            let grant = kept(&ask.claim, pos, prospect.gpus_at(start_ms), here as u32);
            let grant = grant.expect("enough workers are ready by then");
            after = after.or_else(|| prospect.ends_at(start_ms, grant.gpus));
            on.push(grant);
            missing -= here;
            if missing == 0 {
                break;
            }
        }
        self.keep_near(draft, &ask.claim, start_ms, &mut on);
        Booking { start_ms, after, on: on.into(), claims: Vec::new() }
    }

    /// Updates the times at which each node can run workers of a claim.
    fn catch_up(&mut self, draft: &mut Draft<'_>, claim: &Claim) {
        // Exclusive NVLink domains are first treated as exclusive nodes.
        let own = claim.narrow();
        let moves = draft.moves().len();
        let can_update = |ready: &Ready| {
            let moved = moves - ready.moves;
            moved == 0 || !claim.is_wide()
        };
        let known = self.ready.remove(claim).filter(can_update);
        let new = known.is_none();
        let mut ready = known.unwrap_or_else(|| {
            draft.count(&own, Pool::Soon);
            draft.count(&own, Pool::Empty);
            Ready::of_view(draft, &own, self.outlook(draft))
        });
        let moved = &draft.moves()[ready.moves..];
        let all = draft.moved_nodes();
        let moved = if new || moved.len() > all.len() { all } else { moved };
        for pos in moved.chunk_by(PartialEq::eq).map(|same| same[0]) {
            ready.set(draft, pos, |into| self.fill(draft, &own, pos, into));
        }
        if new && claim.is_wide() {
            for domain in domains(draft.index(), Level::Nvlink) {
                let clear_ms = draft.nodes_of(domain).map(|pos| self.clear_ms(draft, &own, pos));
                ready.not_before(draft, domain, clear_ms.max().unwrap_or(0));
            }
        }
        if claim.exclusive.is_some() && (self.view.has_cpu_tasks() || !moved.is_empty()) {
            for pos in if new { draft.positions().collect() } else { moved.to_vec() } {
                let level = claim.exclusive.unwrap_or(Level::Node);
                if let at_ms @ 1.. = self.cpu_tasks_end_ms(draft, pos) {
                    ready.not_before(draft, draft.index().domain_of(pos, level), at_ms);
                }
            }
        }
        ready.moves = moves;
        self.ready.insert(*claim, ready);
    }

    /// When the last worker without GPUs that cannot be evicted has left a node.
    fn cpu_tasks_end_ms(&self, draft: &Overlay<'_>, pos: NodePos) -> u64 {
        let planned = self.periods.of(pos).iter().filter(|period| period.gpus.is_empty());
        let planned_ms = planned.map(|period| period.until_ms).max().unwrap_or(0);
        let Some(node) = self.view.has_cpu_tasks().then(|| self.view.node_at(pos)) else {
            return planned_ms;
        };
        let stays = |id: &&AllocationId| {
            draft
                .node(pos)
                .occupants
                .iter()
                .any(|one| one.allocation == **id && one.fate == Fate::Staying)
        };
        let running = node.cpu_tasks.iter().filter(stays).filter_map(|id| {
            let Owner::Gang { job, .. } = self.view.allocations().get(*id)?.owner else {
                return None;
            };
            Some(job)
        });
        let now_ms = self.view.now_ms();
        let end_ms = |job| {
            let end = self.periods.ends(pos).iter().copied().find(|end| end.job == job);
            end.map_or(NEVER, |end| end.at_ms(now_ms).max(now_ms + 1))
        };
        running.chain(node.cpu_holds.iter().copied()).map(end_ms).fold(planned_ms, u64::max)
    }

    /// When a node is empty, by time limits.
    fn clear_ms(&self, draft: &Overlay<'_>, claim: &Claim, pos: NodePos) -> u64 {
        if counts::is_offline(draft, pos) {
            return 0;
        }
        if draft.has_moved(pos) || !self.periods.of(pos).is_empty() {
            let healthy = self.view.node_at(pos).mask(|slot| slot.healthy);
            return self.prospect(draft, pos).clear_ms(healthy);
        }
        self.outlook(draft).clear_ms(pos, least_gpus(draft, claim, pos))
    }

    fn outlook(&self, draft: &Overlay<'_>) -> &Outlook {
        self.outlook.get_or_init(|| Outlook::new(self.view, draft))
    }

    /// Writes the time at which each worker fits on a node, in ascending order. Returns how many ever fit.
    fn fill(&self, draft: &Overlay<'_>, claim: &Claim, pos: NodePos, into: &mut [u64]) -> usize {
        if !draft.admits(claim, pos) {
            return 0;
        }
        let prospect = if claim.needs_host() {
            self.prospect(draft, pos)
        } else {
            self.gpu_prospect(draft, pos)
        };
        let (least, mut ready) = (least_gpus(draft, claim, pos), 0);
        let mut slots_at = |at_ms, slots: u32| {
            let here = (slots as usize).min(into.len());
            if here > ready {
                into[ready..here].fill(at_ms);
                ready = here;
            }
            ready < into.len()
        };
        if let Some((at_ms, gpus, host)) = prospect.after_only_booking() {
            slots_at(at_ms, workers(claim, least, gpus.count(), host));
            return ready;
        }
        if prospect.periods.iter().any(|period| period.is_booked) {
            let mut next_ms = prospect.first_ms(claim.gpus.max(least));
            while let Some(at_ms) = next_ms
                && slots_at(at_ms, prospect.slots(claim, least, at_ms))
            {
                next_ms = prospect.next_ms(at_ms);
            }
            return ready;
        }
        // Without bookings, the available resources only increase.
        // A grant can cover GPUs that the draft still shows as open, such as those of fillers on an exclusive node.
        let (mut gpus, mut host) = (prospect.gpus_at(0), prospect.host);
        slots_at(0, workers(claim, least, gpus.count(), host));
        for freed in prospect.freed() {
            gpus = gpus.or(freed.gpus);
            host = host.plus(freed.cpus, freed.memory_mib);
            slots_at(freed.at_ms, workers(claim, least, gpus.count(), host));
        }
        ready
    }

    /// A prospect whose cores and memory may be uncounted. The draft does not matter if a period has all GPUs of the node.
    fn gpu_prospect(&self, draft: &Overlay<'_>, pos: NodePos) -> Prospect<'_> {
        let (periods, all) =
            (self.periods.of(pos), GpuMask::first(draft.index().gpu_count(pos).into()));
        if periods.last().is_none_or(|period| period.gpus != all) {
            return self.prospect(draft, pos);
        }
        let host = Host::default();
        Prospect {
            open: GpuMask::NONE,
            host,
            ends: self.periods.ends(pos),
            periods,
            now_ms: self.view.now_ms(),
        }
    }

    fn prospect(&self, draft: &Overlay<'_>, pos: NodePos) -> Prospect<'_> {
        let (room, freed, leaving) = (draft.room(pos), draft.evictable(pos), draft.leaving_at(pos));
        let (cpus, memory_mib) = self.charged.at(pos);
        let now = Prospect::new(room, &freed, leaving, self.view.now_ms());
        Prospect {
            host: now.host.plus(cpus, memory_mib),
            ends: self.periods.ends(pos),
            periods: self.periods.of(pos),
            ..now
        }
    }
}

/// The part of a node that a booking sets aside, given the GPUs that are free by its start.
fn kept(claim: &Claim, pos: NodePos, gpus: GpuMask, workers: u32) -> Option<Grant> {
    let most = (workers * claim.gpus).min(gpus.count());
    let kept = if claim.exclusive.is_some() { gpus } else { gpus.lowest(most)? };
    (!kept.is_empty()).then_some(Grant { pos, gpus: kept, workers })
}

/// Whether a job, a lease or a booking uses part of a node. If none does, the gang waits for something else, such as a
/// repair, and reserving GPUs would not help.
pub(crate) fn is_occupied(draft: &Overlay<'_>, pos: NodePos) -> bool {
    let (view, node) = (draft.view, draft.view.node_at(pos));
    draft.has_moved(pos)
        || node.sold.is_some()
        || !node.holders().is_empty()
        || node.owners().into_iter().chain(view.shut_by(node).0).any(|owner| view.is_gang(owner))
}
