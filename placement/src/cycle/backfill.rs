//! Records the backfill reservations of waiting jobs, and the bookings for the calendar.

use rowen_state::{
    model::{
        JobId,
        reasons::{Start, Wait, Why},
    },
    scheduler::index::End,
};

use super::{Cycle, Verdict};
use crate::{
    ask::{Candidate, Claim},
    grant::{Grants, NEVER},
    ledger::Ledger,
    passes::{
        backfill::{self, Planned, Reserved},
        cells, request, window,
    },
    reason,
    reuse::Booked,
    timeline::periods::{Booking, UNKNOWN},
};

impl Cycle<'_> {
    /// Sets aside the nodes of calendar reservations and imminent leases.
    pub(super) fn book_calendar(&mut self) {
        for (booking, until_ms) in window::bookings(self.ledger.view) {
            self.book(booking, JobId::default(), until_ms, &Claim::ONE_GPU);
        }
        self.ledger.bookings.of_calendar = self.ledger.bookings.all.len();
    }

    /// Makes a backfill reservation for a job that waits for the reason `why`, if it is one of its queue's first.
    pub(super) fn reserve_start(&mut self, candidate: &Candidate<'_>, why: &Why) -> Start {
        let (ledger, spec, gpus) = (&self.ledger, candidate.spec, candidate.least_gpus());
        let demand = ledger.book.least(candidate);
        // A user or a team that is at its limit gets one reservation, so that its other jobs do not use up the queue's.
        let may_be_own = match why {
            Why::OverLimit { queue, .. } => !ledger.view.queues().contains(*queue),
            why => matches!(why, Why::OverUserLimit { .. } | Why::LimitReserved(_)),
        };
        let waits_for_own = may_be_own && ledger.book.waits_for_own_limit(&demand);
        if reason::is_never(why)
            || !backfill::may_reserve(ledger, candidate)
            || (waits_for_own && ledger.book.has_own_reservation(&demand))
            || matches!(why, Why::AtLimit { excess, .. } if excess.is_final())
            || ledger.book.can_never_allow(&demand)
        {
            return Start::Unknown;
        }
        let from_ms = ledger.book.allowed_from_ms(&demand);
        let planned = if gpus == 0 && spec.roles().is_none() {
            backfill::plan_cores(ledger, &mut self.trial, candidate)
        } else if from_ms < UNKNOWN {
            let opens_ms =
                cells::opens_ms(&mut self.trial.draft, &mut self.searches.cells, candidate);
            let among = self.searches.cells.kept_for(candidate.id);
            backfill::plan_start(ledger, &mut self.trial, candidate, (from_ms, opens_ms), among)
        } else {
            // No nodes are booked, because the jobs that return GPUs to the limit also leave their nodes.
            let is_kept = (waits_for_own || !ledger.bookings.has_unknown_start(candidate))
                && request::never(&mut self.trial.draft, candidate).is_none();
            is_kept.then_some(Planned { start: Start::Kept, reserved: Reserved::Nothing })
        };
        let Some(planned) = planned else { return Start::Unknown };
        let start = planned.start;
        let start_ms = match (&planned.reserved, start) {
            (Reserved::Booking(booking, _), _) => booking.start_ms,
            (_, Start::By(start)) => start.by_ms,
            _ => UNKNOWN,
        };
        self.ledger.book.reserve(&demand, start_ms, start_ms);
        self.record_reservation(candidate, planned, !waits_for_own);
        start
    }

    /// Reserves the GPUs of gangs that can be preempted once they have had their minimum run time. Each cycle until then
    /// must find the job within its limits and covered by its guarantee, so those are reserved from now on.
    pub(super) fn reserve_after_minimum_run(
        &mut self,
        candidate: &Candidate<'_>,
        mut booking: Booking,
        why: &Why,
    ) -> Verdict {
        let why = booking.after.take().map_or(why.clone(), Why::AwaitsMinimumRun);
        let start = backfill::expected_start(&self.ledger, &booking).map_or(Start::Kept, Start::By);
        let until_ms = End::of_new(candidate.spec, booking.start_ms).unwrap_or(NEVER);
        let demand = self.ledger.book.least(candidate);
        self.ledger.book.reserve(&demand, self.ledger.view.now_ms(), booking.start_ms);
        self.ledger.book.reserve_guarantee(&demand);
        self.trial.update_timeline(&self.ledger);
        let planned = Planned { start, reserved: Reserved::Booking(booking, until_ms) };
        self.record_reservation(candidate, planned, true);
        Verdict::Wait(Wait { why, start })
    }

    /// Records a job's backfill reservation on nodes. If `counts` is set, it counts against the number that its queue may have.
    fn record_reservation(&mut self, candidate: &Candidate<'_>, planned: Planned, counts: bool) {
        let Planned { start, reserved } = planned;
        let Ledger { bookings, book, .. } = &mut self.ledger;
        if counts {
            book.serve(&candidate.spec.queue);
            bookings.count(candidate, start);
        }
        bookings.planned += usize::from(!matches!(reserved, Reserved::Nothing));
        match reserved {
            Reserved::Nothing => {
                self.kept_for.insert(candidate.id, Grants::default());
            }
            Reserved::Booking(booking, until_ms) => {
                self.kept_for.insert(candidate.id, booking.on.clone());
                self.book(booking, candidate.id, until_ms, &candidate.ask.claim.whole());
            }
            // Every cycle considers all jobs without GPUs, so `kept_for` does not need them.
            Reserved::Cores(cores) => self.ledger.cpu_rooms_mut(&self.trial.draft).reserve(cores),
        }
    }

    /// Sets GPUs aside for a job from the booking's start until `until_ms`.
    fn book(&mut self, booking: Booking, job: JobId, until_ms: u64, claim: &Claim) {
        if claim.exclusive.is_some() || !booking.claims.is_empty() {
            let is_exclusive =
                |at: &usize| booking.claims.get(*at).unwrap_or(claim).exclusive.is_some();
            let nodes = (0..booking.on.len()).filter(is_exclusive).map(|at| booking.on[at].pos);
            self.ledger.bookings.exclusive.extend(nodes.map(|pos| (pos, booking.start_ms)));
        }
        self.ledger.bookings.all.push(booking.clone());
        self.trial.book(&self.ledger, Booked { booking, job, until_ms, claim: *claim });
    }
}
