//! Records the resources that a planning cycle has granted so far. Passes read the ledger, and only the cycle writes
//! it.

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{AllocationId, Cluster, JobId, Owner};

use crate::{
    capacity::open::OpenNodes, grant::Given, queues::Queues, remaining::Remaining,
    timeline::periods::Booking,
};

/// What a planning cycle has given so far.
pub(crate) struct Ledger<'a> {
    pub(crate) view: &'a Cluster,
    pub(crate) queues: Queues<'a>,
    pub(crate) remaining: Remaining<'a>,
    /// Every start, every hold and everything that is kept for a gang, in order.
    pub(crate) given: Vec<Given>,
    pub(crate) evicted: EvictedGangs,
    pub(crate) bookings: Bookings,
    /// The cycle only finds the nodes that a sale must leave alone, so every queue's first waiting gang is booked.
    pub(crate) is_for_sales: bool,
    open: OnceCell<OpenNodes>,
}

impl<'a> Ledger<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        Ledger {
            view,
            queues: Queues::new(view),
            remaining: Remaining::new(view),
            given: Vec::new(),
            evicted: EvictedGangs::default(),
            bookings: Bookings::default(),
            is_for_sales: false,
            open: OnceCell::new(),
        }
    }

    /// The nodes on which a gang can start without preempting or moving another gang.
    pub(crate) fn open(&self) -> &OpenNodes {
        self.open.get_or_init(|| OpenNodes::of(self.view))
    }
}

/// Gangs that leave because of this plan, or move.
#[derive(Default)]
pub(crate) struct EvictedGangs {
    gangs: BTreeSet<AllocationId>,
    /// Those that are preempted, so that their queues get the GPUs back.
    pub(crate) preempted: Vec<AllocationId>,
}

impl EvictedGangs {
    pub(crate) fn is_empty(&self) -> bool {
        self.gangs.is_empty()
    }

    pub(crate) fn contains(&self, gang: AllocationId) -> bool {
        self.gangs.contains(&gang)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = AllocationId> {
        self.gangs.iter().copied()
    }

    /// A gang moves. It leaves its place, but its queue gives up nothing.
    pub(crate) fn moves(&mut self, gang: AllocationId) {
        self.gangs.insert(gang);
    }

    /// An allocation leaves for a gang. Gives the job whose time limit does not count any more, if it was a running gang.
    pub(crate) fn leaves(&mut self, view: &Cluster, id: AllocationId) -> Option<JobId> {
        let allocation =
            view.allocations().get(id).filter(|allocation| allocation.stop.is_none())?;
        let Owner::Gang { job, .. } = allocation.owner else { return None };
        let job = view.jobs().get(job)?;
        if self.gangs.insert(id) {
            self.preempted.push(id);
        }
        Some(job.id)
    }
}

/// GPUs that are kept for later: for reservations, which come first, and for gangs that wait.
#[derive(Default)]
pub(crate) struct Bookings {
    pub(crate) all: Vec<Booking>,
    /// Gangs that were promised a start.
    pub(crate) planned: usize,
    /// The same by queue: gangs with whole GPUs, and gangs with shares, so that notebooks take no planned start away from others.
    pub(crate) of_queue: [BTreeMap<String, u32>; 2],
    /// Queues for whose first gang GPUs are kept although no time limit tells when it starts.
    pub(crate) without_start: BTreeSet<String>,
}
