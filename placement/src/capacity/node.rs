//! A single node with a draft's changes applied: its free resources, its allocations, and the resources that evicting
//! some of them would free. This module does not consider other nodes.

use std::ops::RangeInclusive;

use rowen_state::{
    Cluster,
    model::{AllocationId, GpuMask},
    scheduler::{
        index::{Beside, Evictable, Host, Room},
        nodes::{Node, Sharers, WHOLE_MILLI},
    },
};

use super::occupant::{Fate, Leaving, Occupant, Share, occupant};
use crate::ask::Claim;

/// A GPU with sharers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shared {
    pub(crate) gpu: u32,
    /// The remaining capacity, in thousandths.
    pub(crate) room_milli: u32,
    /// The number of sharers, including those of this draft.
    staying: u32,
    /// All sharers, and those among them that this draft has added.
    sharers: Sharers,
    added: Sharers,
}

impl Shared {
    pub(crate) fn beside(&self) -> Beside {
        Beside { gpu: self.gpu, room_milli: self.room_milli, sharers: self.sharers }
    }
}

/// A node with the moves of a draft.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DraftNode {
    pub(crate) free: GpuMask,
    /// By allocation ID. Empty where nothing new may be placed.
    pub(crate) occupants: Vec<Occupant>,
    /// GPUs with sharers that have room for more.
    pub(crate) shared: Vec<Shared>,
    /// Cores and memory that are not claimed.
    pub(crate) host: Host,
}

impl DraftNode {
    /// Loads a node's allocations. `room` has the free resources, including the draft's moves, and `beside` has the
    /// remaining capacity of shared GPUs.
    pub(crate) fn load(view: &Cluster, node: &Node, room: Room, beside: &[Beside]) -> DraftNode {
        if !node.schedulable() {
            return DraftNode::default();
        }
        let occupants = node.owners().into_iter().filter_map(|id| view.allocations().get(id));
        let occupants: Vec<Occupant> =
            occupants.map(|allocation| occupant(view, node, allocation)).collect();
        let shared = beside.iter().map(|one| Shared {
            gpu: one.gpu,
            room_milli: one.room_milli,
            staying: occupants.iter().filter(|occupant| occupant.shares(one.gpu)).count() as u32,
            sharers: one.sharers,
            added: Sharers::NONE,
        });
        DraftNode { free: room.free, shared: shared.collect(), occupants, host: room.host }
    }

    /// The free resources.
    pub(crate) fn room(&self) -> Room {
        Room { free: self.free, host: self.host }
    }

    /// The resources that evictions would free, with the cost bounds of `before`.
    pub(crate) fn evictable(&self, before: Evictable) -> Evictable {
        let mut sum = Leaving::default();
        let evictable = self.occupants.iter().filter(|occupant| occupant.fate == Fate::Evictable);
        evictable.for_each(|occupant| sum.add(occupant));
        let Leaving { gpus, cpus, memory_mib } = sum;
        let gpus = gpus.or(self.shared_by(|occupant| occupant.fate == Fate::Evictable));
        Evictable { gpus, cpus: cpus as u32, memory_mib, only: None, ..before }
    }

    /// The resources that stopping allocations release.
    pub(crate) fn leaving(&self) -> Leaving {
        let mut sum = Leaving::default();
        let leaving = self.occupants.iter().filter(|occupant| occupant.fate == Fate::Leaving);
        leaving.for_each(|occupant| sum.add(occupant));
        let evictable = self.shared_by(|occupant| occupant.fate == Fate::Evictable);
        let open = self.shared_by(|occupant| occupant.fate != Fate::Staying);
        sum.gpus = sum.gpus.or(open.without(evictable)); // The others count as evictable.
        sum
    }

    /// The shared GPUs whose sharers all satisfy `such`.
    fn shared_by(&self, such: impl Fn(&Occupant) -> bool) -> GpuMask {
        let all = |shared: &&Shared| {
            let theirs = self.occupants.iter().filter(|occupant| occupant.shares(shared.gpu));
            theirs.filter(|occupant| such(occupant)).count() as u32 == shared.staying
        };
        self.shared.iter().filter(all).map(|shared| shared.gpu).collect()
    }

    /// Whether cores and memory are enough for one more claim.
    pub(crate) fn has_host(&self, claim: &Claim) -> bool {
        times(self.host.cpus, claim.cpus) > 0 && times(self.host.memory_mib, claim.memory_mib) > 0
    }

    /// The GPU for a share after `victims` have stopped. It prefers a shared GPU, then a victim's GPU, then a free one.
    pub(crate) fn spot_of_share(&self, claim: &Claim, victims: &[AllocationId]) -> Option<u32> {
        let gone = |occupant: &&Occupant| victims.contains(&occupant.allocation);
        let rest = self.without(claim, self.occupants.iter().filter(gone));
        let beside = rest.joinable().filter(|one| one.room_milli >= claim.share_milli);
        let tightest = beside.min_by_key(|one| (one.room_milli, one.gpu)).map(|one| one.gpu);
        tightest
            .or_else(|| self.gpus_of_these(victims).iter().next())
            .or_else(|| self.free.iter().next())
    }

    /// The number of workers that fit without the occupants that `gone` selects.
    pub(crate) fn holds(&self, claim: &Claim, gone: impl Fn(&Occupant) -> bool) -> u32 {
        self.without(claim, self.occupants.iter().filter(|occupant| gone(occupant))).holds(claim)
    }

    /// The number of workers that fit without `victims`.
    pub(crate) fn holds_without(&self, claim: &Claim, victims: &[AllocationId]) -> u32 {
        self.holds(claim, |occupant| victims.contains(&occupant.allocation))
    }

    /// GPUs of the occupants with such a fate.
    pub(crate) fn gpus_of(&self, such: impl Fn(Fate) -> bool) -> GpuMask {
        let occupants = self.occupants.iter().filter(|occupant| such(occupant.fate));
        let shared = self.shared_by(|occupant| such(occupant.fate));
        occupants.fold(shared, |mask, occupant| mask.or(occupant.gpus))
    }

    /// The cheapest minimal set of victims that was found for each number of workers. Victims are spared in two orders.
    /// The highest total cost first is best if one small victim suffices. The highest cost per GPU first is best if one
    /// large victim replaces several small ones.
    pub(crate) fn offers(&self, claim: &Claim, workers: RangeInclusive<u32>) -> Vec<Offer<'_>> {
        let mut costliest: Vec<&Occupant> =
            self.occupants.iter().filter(|occupant| occupant.fate == Fate::Evictable).collect();
        costliest.sort_by_key(|occupant| {
            (occupant.loss_micros, occupant.notice_ms, occupant.allocation)
        });
        let mut costliest_per_gpu = costliest.clone();
        costliest_per_gpu.sort_by_key(|occupant| self.loss_per_gpu(occupant));
        let offer = |workers| {
            let orders = [&costliest, &costliest_per_gpu].into_iter();
            let victims = orders.filter_map(|order| self.needed(claim, workers, order));
            let loss_micros = |these: &Vec<&Occupant>| these.iter().map(|t| t.loss_micros).sum();
            let (loss_micros, victims) =
                victims.map(|these| (loss_micros(&these), these)).min_by_key(|(loss, _)| *loss)?;
            Some(Offer { workers, loss_micros, victims })
        };
        workers.map_while(offer).collect()
    }

    /// What it costs to free a GPU by evicting an occupant. A shared GPU becomes free only when all its sharers are
    /// evicted.
    fn loss_per_gpu(&self, occupant: &Occupant) -> (u128, u32) {
        let Some(share) = occupant.share else { return (occupant.loss_per_gpu, 0) };
        let theirs = self.occupants.iter().filter(|other| other.shares(share.gpu));
        let evictable = theirs.filter(|other| other.fate == Fate::Evictable);
        (evictable.map(|other| other.loss_micros).sum(), share.gpu)
    }

    /// Starts with all occupants in `order` as victims, and spares the unnecessary ones, last first.
    pub(crate) fn needed<'t>(
        &self,
        claim: &Claim,
        workers: u32,
        order: &[&'t Occupant],
    ) -> Option<Vec<&'t Occupant>> {
        let mut rest = self.without(claim, order.iter().copied());
        if rest.holds(claim) < workers {
            return None;
        }
        let mut needed = Vec::new();
        for occupant in order.iter().rev() {
            let with = rest.clone();
            rest.stays(occupant);
            if rest.holds(claim) < workers {
                rest = with;
                needed.push(*occupant);
            }
        }
        Some(needed)
    }

    fn without<'t>(&self, claim: &Claim, gone: impl Iterator<Item = &'t Occupant>) -> Remainder {
        let sharer = claim.sharer;
        let rest_of = |one: &Shared| {
            let excluding = match one.sharers.admit(sharer) {
                true => 0,
                false => self.sharers_on(one).filter(|other| !other.admit(sharer)).count() as u32,
            };
            SharedRest { gpu: one.gpu, room_milli: one.room_milli, staying: one.staying, excluding }
        };
        let shared = self.shared.iter().map(rest_of).collect();
        let mut rest = Remainder { gpus: self.free.count(), host: self.host, shared, sharer };
        gone.for_each(|occupant| rest.leaves(occupant));
        rest
    }

    /// Each allocation on a shared GPU, and then all that this draft has added.
    fn sharers_on(&self, shared: &Shared) -> impl Iterator<Item = Sharers> {
        let shares = self.occupants.iter().filter_map(|occupant| occupant.share);
        let theirs = shares.filter(|share| share.gpu == shared.gpu);
        theirs.map(|share| share.sharer).chain([shared.added])
    }

    /// GPUs of these allocations.
    pub(crate) fn gpus_of_these(&self, these: &[AllocationId]) -> GpuMask {
        let occupants =
            self.occupants.iter().filter(|occupant| these.contains(&occupant.allocation));
        let shared = self.shared_by(|occupant| these.contains(&occupant.allocation));
        occupants.fold(shared, |mask, occupant| mask.or(occupant.gpus))
    }

    /// Marks an allocation as stopping.
    pub(crate) fn evict(&mut self, victim: AllocationId) {
        for occupant in self.occupants.iter_mut().filter(|occupant| occupant.allocation == victim) {
            occupant.fate = Fate::Leaving;
        }
    }

    /// The stopping allocations that release resources outside pending placements, with their remaining grace periods.
    pub(crate) fn leavers(&self) -> impl Iterator<Item = (AllocationId, u64)> {
        let gives = |one: &&Occupant| !one.on().is_empty() || one.cpus > 0 || one.memory_mib > 0;
        let leaving = self.occupants.iter().filter(|occupant| occupant.fate == Fate::Leaving);
        leaving.filter(gives).map(|occupant| (occupant.allocation, occupant.notice_ms))
    }

    /// The GPUs that an allocation uses or shares, except those in pending placements.
    pub(crate) fn on(&self, allocation: AllocationId) -> GpuMask {
        let occupant = self.occupants.iter().find(|occupant| occupant.allocation == allocation);
        occupant.map_or(GpuMask::NONE, Occupant::on)
    }

    /// The GPUs that are free, being released or evictable.
    pub(crate) fn open(&self) -> GpuMask {
        self.free.or(self.gpus_of(|fate| fate != Fate::Staying))
    }

    /// Whether any of these GPUs is not promised yet.
    pub(crate) fn offers_any_of(&self, gpus: GpuMask) -> bool {
        let used = self.occupants.iter().fold(self.free, |all, occupant| all.or(occupant.on()));
        !used.and(gpus).is_empty() || self.shared.iter().any(|shared| gpus.contains(shared.gpu))
    }

    /// Sets aside GPUs for a booking, with the cores and memory that are not released in time. Negative amounts are
    /// returned. The booking takes them from evictable occupants first, which other jobs can still evict for the rest.
    pub(crate) fn book(&mut self, gpus: GpuMask, mut cpus: i64, mut memory_mib: i64) {
        let take = |wanted: &mut i64, has: &mut u64, booked: &mut i64| {
            let part = (*wanted).clamp(-*booked, *has as i64);
            (*wanted, *has, *booked) =
                (*wanted - part, has.strict_sub_signed(part), *booked + part);
        };
        for one in &mut self.occupants {
            // An occupant that was evicted after an earlier booking gets back what that booking took.
            let is_evictable = one.fate == Fate::Evictable;
            if is_evictable {
                one.gpus = one.gpus.without(gpus);
                one.share = one.share.filter(|share| !gpus.contains(share.gpu));
            }
            if is_evictable || cpus < 0 {
                take(&mut cpus, &mut one.cpus, &mut one.booked.0);
            }
            if is_evictable || memory_mib < 0 {
                take(&mut memory_mib, &mut one.memory_mib, &mut one.booked.1);
            }
        }
        self.promise(gpus);
        self.host = self.host.plus(-cpus, -memory_mib);
    }

    /// Whether the bookings lack cores or memory if the selected occupants stay.
    pub(crate) fn is_overbooked_with(&self, stays: impl Fn(AllocationId) -> bool) -> bool {
        let host = self.occupants.iter().fold(self.host, |host, one| match one.fate {
            _ if stays(one.allocation) => host.plus(-one.booked.0, -one.booked.1),
            Fate::Staying => host,
            Fate::Evictable | Fate::Leaving => host.plus(one.cpus as i64, one.memory_mib as i64),
        });
        host.cpus < 0 || host.memory_mib < 0
    }

    /// Removes an allocation. If it had exclusive use of the node, `whole` has the resources that become free.
    pub(crate) fn vacate(&mut self, owner: AllocationId, whole: Option<Room>) {
        let Some(at) = self.occupants.iter().position(|occupant| occupant.allocation == owner)
        else {
            return;
        };
        let occupant = self.occupants.remove(at);
        self.free = self.free.or(occupant.gpus);
        if let Some(Room { free, host }) = whole {
            self.free = self.free.or(free);
            self.host = host;
            return;
        }
        if let Some(share) = occupant.share
            && let Some(at) = self.shared.iter().position(|one| one.gpu == share.gpu)
        {
            let sharers = self.sharers_on(&self.shared[at]).fold(Sharers::NONE, Sharers::and);
            let one = &mut self.shared[at];
            one.sharers = sharers;
            (one.staying, one.room_milli) = (one.staying - 1, one.room_milli + share.milli);
            if one.staying == 0 {
                self.shared.remove(at);
                self.free = self.free.or(GpuMask::one(share.gpu));
            }
        }
        self.host = self.host.plus(occupant.cpus as i64, occupant.memory_mib as i64);
    }

    /// Promises GPUs to a gang. Their present owners do not matter.
    pub(crate) fn promise(&mut self, gpus: GpuMask) {
        self.free = self.free.without(gpus);
        self.shared.retain(|shared| !gpus.contains(shared.gpu));
        for occupant in &mut self.occupants {
            if !occupant.on().and(gpus).is_empty() && occupant.fate == Fate::Evictable {
                occupant.fate = Fate::Staying;
            }
            occupant.gpus = occupant.gpus.without(gpus);
            occupant.share = occupant.share.filter(|share| !gpus.contains(share.gpu));
        }
    }

    /// Assigns GPUs to workers, with their cores and memory.
    pub(crate) fn take(&mut self, gpus: GpuMask, claim: &Claim, workers: u32) {
        if !claim.is_share() || !self.share(gpus, claim) {
            self.promise(gpus);
        }
        if claim.exclusive.is_some() {
            self.promise(GpuMask(u64::MAX)); // It also receives the GPUs that others release.
        }
        let workers = i64::from(workers);
        self.host =
            self.host.plus(-(claim.cpus as i64) * workers, -(claim.memory_mib as i64) * workers);
    }
}

impl DraftNode {
    /// Assigns a share on a shared GPU with enough capacity, or else on a free GPU.
    fn share(&mut self, gpus: GpuMask, claim: &Claim) -> bool {
        let mut found = self.shared.iter_mut().find(|one| gpus.contains(one.gpu));
        if let Some(one) = found.as_mut().filter(|one| claim.shares_on(one.beside()) > 0) {
            one.sharers = one.sharers.and(claim.sharer);
            one.added = one.added.and(claim.sharer);
            (one.staying, one.room_milli) = (one.staying + 1, one.room_milli - claim.share_milli);
            return true;
        }
        let Some(gpu) = gpus.and(self.free).iter().next() else { return false };
        self.free = self.free.without(GpuMask::one(gpu));
        let room_milli = u32::from(WHOLE_MILLI) - claim.share_milli;
        self.shared.push(Shared {
            gpu,
            room_milli,
            staying: 1,
            sharers: claim.sharer,
            added: claim.sharer,
        });
        true
    }

    /// Closes a GPU for a share that waits for its victims. No other share can join until it has started.
    pub(crate) fn hold_for_share(&mut self, gpus: GpuMask, claim: &Claim) {
        self.promise(gpus);
        self.host = self.host.plus(-(claim.cpus as i64), -(claim.memory_mib as i64));
    }
}

/// Picks `count` GPUs, the better ones first.
pub(crate) fn pick(count: u32, better: GpuMask, others: GpuMask) -> Option<GpuMask> {
    let chosen = better.lowest(count.min(better.count()))?;
    Some(chosen.or(others.lowest(count - chosen.count())?))
}

/// The number of workers that fit on a node if these victims stop, and the cost.
pub(crate) struct Offer<'t> {
    pub(crate) workers: u32,
    pub(crate) loss_micros: u128,
    pub(crate) victims: Vec<&'t Occupant>,
}

/// The resources of a node that are available to workers. Counts suffice, because whole GPUs have one owner. A shared
/// GPU counts as free after its last sharer has stopped.
#[derive(Clone)]
struct Remainder {
    gpus: u32,
    host: Host,
    shared: Vec<SharedRest>,
    /// Whose workers they are.
    sharer: Sharers,
}

/// A shared GPU in a [`Remainder`].
#[derive(Clone, Copy)]
struct SharedRest {
    gpu: u32,
    room_milli: u32,
    staying: u32,
    /// The staying sharers that the workers may not join.
    excluding: u32,
}

impl Remainder {
    /// The GPUs that remain shared, and that the workers may join.
    fn joinable(&self) -> impl Iterator<Item = &SharedRest> {
        self.shared.iter().filter(|one| one.staying > 0 && one.excluding == 0)
    }

    fn leaves(&mut self, occupant: &Occupant) {
        self.gpus += occupant.gpus.count();
        self.host = self.host.plus(occupant.cpus as i64, occupant.memory_mib as i64);
        let sharer = self.sharer;
        if let Some((share, one)) = self.shared_with(occupant) {
            one.excluding -= u32::from(!share.sharer.admit(sharer));
            (one.staying, one.room_milli) = (one.staying - 1, one.room_milli + share.milli);
            self.gpus += u32::from(one.staying == 0);
        }
    }

    fn shared_with(&mut self, occupant: &Occupant) -> Option<(Share, &mut SharedRest)> {
        let share = occupant.share?;
        let one = self.shared.iter_mut().find(|one| one.gpu == share.gpu)?;
        Some((share, one))
    }

    fn stays(&mut self, occupant: &Occupant) {
        self.gpus -= occupant.gpus.count();
        self.host = self.host.plus(-(occupant.cpus as i64), -(occupant.memory_mib as i64));
        let sharer = self.sharer;
        if let Some((share, one)) = self.shared_with(occupant) {
            one.excluding += u32::from(!share.sharer.admit(sharer));
            let was_whole = one.staying == 0;
            (one.staying, one.room_milli) = (one.staying + 1, one.room_milli - share.milli);
            self.gpus -= u32::from(was_whole);
        }
    }

    fn holds(&self, claim: &Claim) -> u32 {
        let by_gpus = match claim.is_share() {
            false => self.gpus.checked_div(claim.gpus).unwrap_or(u32::MAX),
            true => {
                let beside: u32 = self.joinable().map(|one| claim.shares_in(one.room_milli)).sum();
                self.gpus * claim.shares_in(WHOLE_MILLI.into()) + beside
            }
        };
        by_gpus
            .min(times(self.host.cpus, claim.cpus))
            .min(times(self.host.memory_mib, claim.memory_mib))
    }
}

/// How many times `each` fits in `left`, which is negative while fillers are stopping for a pending placement. A claim
/// of zero fits even then, as it does in apply.
fn times(left: i64, each: u64) -> u32 {
    if left == Host::UNCOUNTED || each == 0 {
        return u32::MAX;
    }
    u32::try_from(left.max(0) as u64 / each).unwrap_or(u32::MAX)
}
