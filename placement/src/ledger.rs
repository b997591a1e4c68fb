//! Records the resources that a planning cycle has granted so far. Passes read the ledger, and only the cycle writes
//! it.

use std::{
    borrow::Cow,
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_state::{
    Cluster,
    model::{AllocationId, JobId, reasons::Start},
    scheduler::{jobs::Job, nodes::Owner},
};
use rowen_topology::NodePos;

use crate::{
    ask::Candidate,
    book::Book,
    capacity::{open::OpenNodes, overlay::Overlay},
    cpu_rooms::CpuRooms,
    grant::Given,
    panics::Panics,
    remaining::Remaining,
    timeline::periods::Booking,
};

/// The resources that a planning cycle has granted so far.
pub(crate) struct Ledger<'a> {
    pub(crate) view: &'a Cluster,
    pub(crate) book: Book<'a>,
    pub(crate) remaining: Remaining<'a>,
    /// Every start, pending placement, earmark and spare node, in order.
    pub(crate) given: Vec<Given>,
    pub(crate) evicted: EvictedGangs,
    pub(crate) bookings: Bookings,
    /// The cycle only finds the nodes that must not be sold, so every queue's first waiting gang is booked.
    pub(crate) is_for_sales: bool,
    /// Set in the phase for jobs without GPUs.
    pub(crate) cpu_rooms: Option<CpuRooms>,
    pub(crate) panics: Arc<Panics>,
    cpu_rooms_of_view: OnceCell<CpuRooms>,
    open: OnceCell<OpenNodes>,
    provisional_ends: OnceCell<BTreeMap<NodePos, u64>>,
    over_budget: OnceCell<bool>,
}

impl<'a> Ledger<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        Ledger {
            view,
            book: Book::new(view),
            remaining: Remaining::new(view),
            given: Vec::new(),
            evicted: EvictedGangs::default(),
            bookings: Bookings::default(),
            is_for_sales: false,
            cpu_rooms: None,
            panics: Arc::default(),
            cpu_rooms_of_view: OnceCell::new(),
            open: OnceCell::new(),
            provisional_ends: OnceCell::new(),
            over_budget: OnceCell::new(),
        }
    }

    /// The nodes' capacity for workers without GPUs.
    pub(crate) fn cpu_rooms(&self, draft: &Overlay<'_>) -> Cow<'_, CpuRooms> {
        if let Some(rooms) = &self.cpu_rooms {
            return Cow::Borrowed(rooms);
        }
        let mut rooms = self.cpu_rooms_of_view.get_or_init(|| CpuRooms::of(self.view)).clone();
        for given in &self.given {
            rooms.note(&given.claim, &given.on);
            rooms.close(given.kept_clear(draft), 0);
        }
        // A stream of workers without GPUs would starve a gang that needs exclusive nodes.
        self.bookings.exclusive.iter().for_each(|(pos, from_ms)| rooms.close([*pos], *from_ms));
        Cow::Owned(rooms)
    }

    /// Like [`Ledger::cpu_rooms`], but keeps the result. Only provisional attempts may receive GPUs afterward.
    pub(crate) fn cpu_rooms_mut(&mut self, draft: &Overlay<'_>) -> &mut CpuRooms {
        let rooms = self.cpu_rooms.take().unwrap_or_else(|| self.cpu_rooms(draft).into_owned());
        self.cpu_rooms.insert(rooms)
    }

    /// The nodes on which a gang can start without preempting or moving another gang.
    pub(crate) fn open(&self) -> &OpenNodes {
        self.open.get_or_init(|| OpenNodes::of(self.view))
    }

    /// Whether any attempt runs over budget and is not stopping.
    pub(crate) fn has_attempts_over_budget(&self) -> bool {
        *self.over_budget.get_or_init(|| {
            rowen_state::scheduler::jobs::provisional_jobs(self.view)
                .any(|job| job.runs_over_budget(self.view))
        })
    }

    /// When the provisional attempts that are stopping have left each of their nodes.
    pub(crate) fn provisional_ends(&self) -> &BTreeMap<NodePos, u64> {
        self.provisional_ends.get_or_init(|| {
            let mut ends = BTreeMap::new();
            for one in self.view.stopping().filter(|one| one.is_provisional()) {
                for pos in one.nodes().filter_map(|node| self.view.pos_of(node)) {
                    let end_ms: &mut u64 = ends.entry(pos).or_default();
                    *end_ms = one.stop.map_or(0, |stop| stop.deadline_ms).max(*end_ms);
                }
            }
            ends
        })
    }
}

/// The gangs that this plan preempts or moves.
#[derive(Default)]
pub(crate) struct EvictedGangs {
    gangs: BTreeSet<AllocationId>,
    /// The preempted gangs, whose queues regain the GPUs.
    pub(crate) preempted: Vec<AllocationId>,
    /// The jobs with roles that stop as a whole, because a replica that cannot restart alone is preempted.
    stopped: BTreeSet<JobId>,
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

    /// Whether a replica's job stops because of this plan. Apply then rejects all decisions about the replica.
    pub(crate) fn stops_job_of(&self, replica: &Job) -> bool {
        self.stopped.contains(&replica.turn())
    }

    /// Records a gang that moves. Its queue's usage does not decrease.
    pub(crate) fn moves(&mut self, gang: AllocationId) {
        self.gangs.insert(gang);
    }

    /// Records a victim. If it is a running gang, returns its job, whose time limit no longer applies.
    pub(crate) fn leaves(&mut self, view: &Cluster, id: AllocationId) -> Option<JobId> {
        let allocation =
            view.allocations().get(id).filter(|allocation| allocation.stop.is_none())?;
        let Owner::Gang { job, .. } = allocation.owner else { return None };
        let job = view.jobs().get(job)?;
        if self.gangs.insert(id) {
            self.preempted.push(id);
        }
        let whole = view.role_of(job).filter(|(_, role)| !role.restarts_alone);
        self.stopped.extend(whole.map(|(whole, _)| whole.id));
        Some(job.id)
    }
}

/// The GPUs set aside for later: first for calendar reservations and leases, then for waiting gangs.
#[derive(Default)]
pub(crate) struct Bookings {
    pub(crate) all: Vec<Booking>,
    /// The number of bookings at the start of `all` that are for the calendar or for leases.
    pub(crate) of_calendar: usize,
    /// The nodes that are booked for exclusive use, with the start times.
    pub(crate) exclusive: Vec<(NodePos, u64)>,
    /// The number of waiting jobs for which parts of nodes are set aside.
    pub(crate) planned: usize,
    /// The number of backfill reservations by queue: for whole GPUs, for shares, and for jobs without GPUs. They are
    /// counted separately, so that notebooks do not use up the reservations of larger jobs, nor gangs those of the jobs
    /// that are considered after them.
    of_queue: [BTreeMap<String, u32>; 3],
    /// The queues that have a reservation with an unknown start time: for GPUs, and for a job without GPUs.
    without_start: [BTreeSet<String>; 2],
}

impl Bookings {
    /// The number of backfill reservations that a job's queue has for jobs of its kind.
    pub(crate) fn count_like(&self, job: &Candidate<'_>) -> u32 {
        self.of_queue[kind(job)].get(&job.spec.queue).copied().unwrap_or(0)
    }

    /// Whether a job's queue already has the one reservation with an unknown start time that the job could receive.
    pub(crate) fn has_unknown_start(&self, job: &Candidate<'_>) -> bool {
        self.without_start[usize::from(job.least_gpus() == 0)].contains(&job.spec.queue)
    }

    /// Counts a job's backfill reservation against the number that its queue may have.
    pub(crate) fn count(&mut self, job: &Candidate<'_>, start: Start) {
        *self.of_queue[kind(job)].entry(job.spec.queue.clone()).or_default() += 1;
        if start == Start::Kept {
            self.without_start[usize::from(job.least_gpus() == 0)].insert(job.spec.queue.clone());
        }
    }
}

/// The index of a job's reservation in [`Bookings::of_queue`].
fn kind(job: &Candidate<'_>) -> usize {
    if job.least_gpus() == 0 { 2 } else { usize::from(job.ask.claim.is_share()) }
}
