//! One node of a guaranteed shape, from the perspective of the queue that owns the shape: the resources available to
//! the queue's gangs, and the guests that would have to be evicted. This module does not consider other nodes.

use std::{cmp::Reverse, collections::BTreeSet};

use rowen_state::{
    Cluster,
    model::{AllocationId, GpuMask, JobId},
    scheduler::{
        index::Host,
        nodes::{Node, Owner},
        queues::Reservation,
    },
};

use crate::{
    ask::Claim,
    capacity::{
        counts::Fits,
        occupant::{self, Fate},
    },
    grant::NEVER,
};

/// A node of a guaranteed shape.
#[derive(Clone)]
pub(super) struct CellNode {
    /// GPUs that the queue's gangs could have if the queue had none.
    pub(super) all: GpuMask,
    /// The GPUs that the queue's gangs do not use.
    pub(super) open: GpuMask,
    /// The cores and memory that the queue's gangs do not use.
    pub(super) host: Host,
    /// The queue has a gang here.
    pub(super) used: bool,
    /// A new gang must end by this time, because a reservation or a lease begins.
    pub(super) gone_by_ms: u64,
    guests: Vec<Guest>,
}

/// An allocation or a pending placement on the node that the guarantee does not cover.
#[derive(Clone)]
struct Guest {
    who: GuestId,
    /// The GPUs that it uses, shares or has set aside.
    gpus: GpuMask,
    cpus: i64,
    memory_mib: i64,
    rank: Rank,
    /// The resources that a pending placement inherits from its job's stopping attempt. They are included in `cpus` and
    /// `memory_mib`.
    kept: Option<Kept>,
}

/// The cores and memory of a stopping attempt. They count for the job's pending placement while it exists, and
/// otherwise for the attempt.
#[derive(Clone, Copy)]
struct Kept {
    attempt: GuestId,
    cpus: i64,
    memory_mib: i64,
}

impl Guest {
    fn claim_more(&mut self, kept: Kept, times: i64) {
        self.cpus += times * kept.cpus;
        self.memory_mib += times * kept.memory_mib;
    }
}

/// The order in which guests are preempted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Leaving,
    Filler,
    Hold,
    Gang,
}

/// An allocation, or a job with a pending placement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum GuestId {
    Owner(AllocationId),
    Hold(JobId),
}

impl CellNode {
    pub(super) fn of(view: &Cluster, node: &Node) -> CellNode {
        let pos = view.pos_of(node.id).expect("a node of a cell is in the fabric");
        let host = view.rooms().machines()[pos.0 as usize].1;
        let none = GpuMask::NONE;
        // A reservation that has begun gives the node to its queue. Without a queue nothing may run there.
        let closed = |one: &&Reservation| !one.is_open() || one.spec.queue.is_none();
        let others = view.reserved(node.id).filter(closed);
        let gone_by_ms = others
            .filter_map(|one| one.gone_by_ms(view.now_ms()))
            .chain(view.sold_from_ms(node.id))
            .min();
        let gone_by_ms = gone_by_ms.unwrap_or(NEVER);
        let guests = Vec::new();
        let mut space = CellNode { all: none, open: none, host, used: false, gone_by_ms, guests };
        if view.spare_of(node.id).is_some() {
            space.used = true; // only a gang of the queue can have a spare node here
        } else if node.schedulable() {
            space.open = node.mask(|slot| slot.healthy);
        }
        space.all = space.open;
        let (owners, holders) = view.shut_by(node);
        let owners = node.owners().into_iter().chain(owners);
        for owner in owners.filter_map(|id| view.allocations().get(id)) {
            let claim = &owner.resources;
            let tasks = i64::from(view.tasks_on(node, owner));
            let rank = match occupant::fate(view, owner) {
                Fate::Leaving => Rank::Leaving,
                Fate::Evictable => Rank::Filler,
                Fate::Staying => Rank::Gang,
            };
            let overdue = rank == Rank::Gang && owner.stop.is_some(); // it may never leave, so no gang waits for it
            let there = Guest {
                who: GuestId::Owner(owner.id),
                gpus: node.mask(|slot| slot.has(owner.id)),
                cpus: tasks * i64::from(claim.cpus),
                memory_mib: tasks * claim.memory_mib as i64,
                rank,
                kept: None,
            };
            let alone = match owner.owner {
                Owner::Gang { job, .. } => is_exclusive(view, job),
                Owner::Instance { .. } => false,
            };
            if overdue {
                space.all = space.all.without(there.gpus);
            }
            space.add(there, view.is_guest_in_cell(owner, node.id) && !overdue, alone);
        }
        let holders = node.holders().into_iter().chain(holders);
        for job in holders.filter_map(|id| view.jobs().get(id)) {
            let gpus = node.mask(|slot| slot.held == Some(job.id));
            let claim = &job.spec.resources;
            let workers = i64::from(view.next_on(node, job));
            let mut there = Guest {
                who: GuestId::Hold(job.id),
                gpus,
                cpus: workers * i64::from(claim.cpus),
                memory_mib: workers * claim.memory_mib as i64,
                rank: Rank::Hold,
                kept: None,
            };
            if let Some(own) = job.allocation.and_then(|own| view.allocations().get(own))
                && let Some(attempt) = space.guest(GuestId::Owner(own.id))
            {
                let tasks = i64::from(view.tasks_on(node, own) - view.frees_on(node, own));
                let kept = Kept {
                    attempt: attempt.who,
                    cpus: tasks * i64::from(claim.cpus),
                    memory_mib: tasks * claim.memory_mib as i64,
                };
                attempt.claim_more(kept, -1);
                there.claim_more(kept, 1);
                there.kept = Some(kept);
            }
            let guest = !view.is_home(&job.spec.queue, node.id);
            space.add(there, guest, job.spec.shape.nodes.exclusive.is_some());
        }
        space
    }

    /// Whether the workers fit without preempting another guest.
    pub(super) fn is_clear_for(&self, claim: &Claim, workers: u32) -> bool {
        let stay = self.guests.iter().filter(|guest| guest.rank > Rank::Leaving);
        let (mut open, mut host) = (self.open, self.host);
        for guest in stay.clone() {
            open = open.without(guest.gpus);
            host = host.plus(-guest.cpus, -guest.memory_mib);
        }
        let alone = claim.exclusive.is_some() && stay.count() > 0;
        !alone && u32::from(Fits::new(claim).on(open.count() as u8, host)) >= workers
    }

    /// The GPUs of guests that are gangs or pending placements.
    pub(super) fn gpus_of_gangs(&self) -> u32 {
        let gangs = self.guests.iter().filter(|guest| guest.rank >= Rank::Hold);
        gangs.fold(GpuMask::NONE, |mask, guest| mask.or(guest.gpus)).count()
    }

    /// Marks the guests that this plan preempts.
    pub(super) fn mark_stopping(&mut self, leaving: &BTreeSet<GuestId>) {
        let leaves = |guest: &&mut Guest| leaving.contains(&guest.who);
        self.guests.iter_mut().filter(leaves).for_each(|guest| guest.rank = Rank::Leaving);
    }

    /// The node without the pending placements of these jobs.
    pub(super) fn without(mut self, yielded: &BTreeSet<JobId>) -> CellNode {
        let gone =
            |guest: &Guest| matches!(guest.who, GuestId::Hold(job) if yielded.contains(&job));
        for at in 0..self.guests.len() {
            if gone(&self.guests[at]) {
                self.give_back(at);
            }
        }
        self.guests.retain(|guest| !gone(guest));
        self
    }

    fn guest(&mut self, who: GuestId) -> Option<&mut Guest> {
        self.guests.iter_mut().find(|guest| guest.who == who)
    }

    /// Returns the resources that a preempted pending placement had inherited to its job's stopping attempt.
    fn give_back(&mut self, at: usize) {
        let Some(kept) = self.guests[at].kept.take() else { return };
        self.guests[at].claim_more(kept, -1);
        if let Some(attempt) = self.guest(kept.attempt) {
            attempt.claim_more(kept, 1);
        }
    }

    fn add(&mut self, mut there: Guest, guest: bool, alone: bool) {
        if alone {
            there.gpus = GpuMask::first(64);
        }
        if guest {
            return self.guests.push(there);
        }
        self.used = true;
        self.open = self.open.without(there.gpus);
        self.host = self.host.plus(-there.cpus, -there.memory_mib);
    }

    /// Assigns GPUs to workers of the queue, and adds the guests that must be preempted to `leave`.
    pub(super) fn take(
        &mut self,
        claim: &Claim,
        workers: u32,
        leave: &mut Vec<GuestId>,
    ) -> GpuMask {
        let gpus = self.cheapest(workers * claim.gpus);
        let need =
            (claim.cpus as i64 * i64::from(workers), claim.memory_mib as i64 * i64::from(workers));
        let own = Guest {
            who: GuestId::Hold(JobId::default()),
            gpus,
            cpus: need.0,
            memory_mib: need.1,
            rank: Rank::Gang,
            kept: None,
        };
        let alone = claim.exclusive.is_some();
        self.add(own, false, alone);
        let mut left = self.host;
        self.guests.sort_by_key(|guest| (Reverse(guest.rank), guest.who));
        for at in 0..self.guests.len() {
            let guest = &mut self.guests[at];
            let with = left.plus(-guest.cpus, -guest.memory_mib);
            let room = (claim.cpus == 0 || with.cpus >= 0)
                && (claim.memory_mib == 0 || with.memory_mib >= 0);
            if room && !alone && guest.gpus.and(gpus).is_empty() {
                left = with;
                continue;
            }
            leave.push(guest.who);
            guest.rank = Rank::Leaving;
            self.give_back(at);
        }
        gpus
    }

    /// Selects free GPUs first, and then those of the guests that are cheapest to preempt. The GPUs of one guest stay
    /// together.
    fn cheapest(&self, count: u32) -> GpuMask {
        let mut open: Vec<_> = self
            .open
            .iter()
            .map(|gpu| {
                let there = self.guests.iter().filter(|guest| guest.gpus.contains(gpu));
                (there.map(|guest| (guest.rank, guest.who)).max(), gpu)
            })
            .collect();
        open.sort_unstable();
        open.into_iter().take(count as usize).map(|(_, gpu)| gpu).collect()
    }
}

fn is_exclusive(view: &Cluster, job: JobId) -> bool {
    view.jobs().get(job).is_some_and(|job| job.spec.shape.nodes.exclusive.is_some())
}
