//! The inputs and outputs of a planning pass.
//!
//! A pass receives a read-only [`Ledger`] and a [`Trial`] for tentative changes. If the pass finds a placement, it
//! leaves the gang on the draft and returns a [`Proposal`]. Otherwise it leaves the draft unchanged. The cycle records
//! the consequences of a proposal, so a pass changes nothing else, except that it may cache its own failed searches.

use rowen_state::{
    Cluster,
    model::{AllocationId, JobId},
    scheduler::{jobs::Job, nodes::Owner, plans::Decision},
};
use rowen_topology::NodePos;

use crate::{
    ask::Ask,
    capacity::draft::Draft,
    grant::{Given, Grant, NEVER, Placement},
    ledger::Ledger,
    lifted::LiftedDrafts,
    reuse::{Booked, Reuse},
    timeline::Timeline,
};

/// The drafts and the timeline on which passes try placements.
pub(crate) struct Trial<'a> {
    /// Contains the cycle's grants and bookings.
    pub(crate) draft: Draft<'a>,
    pub(crate) timeline: Timeline<'a>,
    pub(crate) lifted: LiftedDrafts<'a>,
    pub(crate) reuse: Reuse<'a>,
    /// The numbers of the bookings that the draft and the timeline have only on the [open nodes](Ledger::open).
    deferred: Vec<usize>,
}

impl<'a> Trial<'a> {
    pub(crate) fn new(ledger: &Ledger<'a>, reuse: Reuse<'a>) -> Self {
        let view = ledger.view;
        Trial {
            draft: Draft::new(view),
            timeline: Timeline::new(view),
            lifted: LiftedDrafts::default(),
            reuse,
            deferred: Vec::new(),
        }
    }

    /// Adds the cycle's next booking to the draft and the timeline. A gang's booking is deferred on the nodes that other
    /// gangs use fully, because writing it there would dominate a cycle that reuses its searches.
    pub(crate) fn book(&mut self, ledger: &Ledger<'_>, booked: Booked) {
        let number = self.reuse.bookings.len();
        let defers = self.reuse.is_enabled
            && booked.job != JobId::default()
            && booked.booking.claims.is_empty()
            && ledger.evicted.is_empty()
            && !ledger.view.has_cells();
        self.reuse.book(booked);
        let open = defers.then(|| ledger.open());
        self.write_booking(number, |pos| open.is_none_or(|open| open.contains(pos)));
        self.deferred.extend(defers.then_some(number));
    }

    /// Writes the deferred parts of all bookings. This must precede a search in the timeline, and any attempt to preempt
    /// or move a gang. It must not be rolled back.
    pub(crate) fn complete_bookings(&mut self, ledger: &Ledger<'_>) {
        for number in std::mem::take(&mut self.deferred) {
            let open = ledger.open();
            self.write_booking(number, |pos| !open.contains(pos));
        }
    }

    /// Completes the bookings if they need cores or memory, which jobs without GPUs can take on any node.
    pub(crate) fn complete_host_bookings(&mut self, ledger: &Ledger<'_>) {
        if self.deferred.iter().any(|number| self.reuse.bookings[*number].claim.needs_host()) {
            self.complete_bookings(ledger);
        }
    }

    fn write_booking(&mut self, number: usize, is_selected: impl Fn(NodePos) -> bool) {
        let Trial { draft, timeline, reuse, .. } = self;
        let Booked { booking, job, until_ms, claim } = &reuse.bookings[number];
        timeline.periods.note_end(*until_ms);
        let selected = booking.on.iter().enumerate().filter(|(_, one)| is_selected(one.pos));
        for (at, grant @ Grant { pos, gpus, .. }) in selected {
            let claim = booking.claims.get(at).unwrap_or(claim);
            let is_new = timeline.periods.book(grant, *job, booking.start_ms..*until_ms, claim);
            draft.book(*pos, *gpus, 0, 0);
            if is_new {
                timeline.charged.update(draft, &timeline.periods, *pos, NEVER);
            }
        }
    }

    /// Sets aside the cores and memory that the bookings on a node need, beyond those that are released in time.
    pub(crate) fn charge(&mut self, pos: NodePos) {
        self.timeline.charged.update(&mut self.draft, &self.timeline.periods, pos, NEVER);
    }

    /// Records that a gang is preempted, so that its time limit no longer matters.
    pub(crate) fn evict(&mut self, view: &Cluster, victim: AllocationId) {
        let Some(own) = view.allocations().get(victim) else { return };
        let Owner::Gang { job, .. } = own.owner else { return };
        self.timeline.periods.evict(job);
        if own.resources.is_extra() || own.is_provisional() {
            self.draft.evict(victim); // It also leaves its other nodes.
        }
    }

    /// Adds the cycle's latest grants to the timeline.
    pub(crate) fn update_timeline(&mut self, ledger: &Ledger<'_>) {
        self.timeline.periods.write(&self.draft, &ledger.given);
    }
}

/// A gang's placement, with the other changes that it requires.
pub(crate) struct Proposal<'a> {
    pub(crate) placement: Placement,
    /// Gangs that move elsewhere for it.
    pub(crate) moves: Vec<Move<'a>>,
    /// Jobs that give up their pending placements.
    pub(crate) yields: Vec<JobId>,
    /// An earlier start in the same plan that is relocated.
    pub(crate) shifted: Option<Shifted>,
    /// The gang is in a guaranteed shape of its queue, so it cannot be shifted.
    pub(crate) in_own_shape: bool,
}

impl From<Placement> for Proposal<'_> {
    fn from(placement: Placement) -> Self {
        let (moves, yields) = (Vec::new(), Vec::new());
        Proposal { placement, moves, yields, shifted: None, in_own_shape: false }
    }
}

/// A running gang that receives a new placement.
pub(crate) struct Move<'a> {
    pub(crate) job: &'a Job,
    pub(crate) ask: Ask,
    pub(crate) placement: Placement,
}

/// A relocated start in the same plan.
pub(crate) struct Shifted {
    /// Its index in [`Ledger::given`].
    pub(crate) at: usize,
    pub(crate) elsewhere: Placement,
}

/// A decision on a gang that already has GPUs, or had some until a node was lost.
pub(crate) struct NextAttempt {
    pub(crate) decision: Decision,
    /// The grant, and the number of additional GPUs that are charged to the queue.
    pub(crate) given: Option<(Given, u64)>,
}
