//! Alternative drafts for backfilling. A gang that finishes before a backfill reservation begins may use the reserved
//! GPUs. Each of these drafts contains all of the cycle's grants, but only the reservations that begin before a given
//! time.

use std::collections::BTreeSet;

use crate::{
    ask::{Ask, Candidate},
    capacity::draft::Draft,
    grant::Grant,
    ledger::Ledger,
    timeline::periods::{Charged, Periods},
};

/// The most drafts in a cycle. Beyond that, a gang uses a draft with more bookings than necessary.
const MOST: usize = 16;

/// The drafts of one cycle.
#[derive(Default)]
pub(crate) struct LiftedDrafts<'a>(Vec<Lifted<'a>>);

/// A draft with the bookings that begin before `until_ms`.
pub(crate) struct Lifted<'a> {
    until_ms: u64,
    pub(crate) draft: Draft<'a>,
    charged: Charged,
    /// The number of the cycle's grants that are on the draft.
    pub(crate) given: usize,
    /// The number of grants for which the booked cores and memory are up to date.
    seen: usize,
    bookings: usize,
    /// The draft has bookings only on the [open nodes](Ledger::open), which suffices until a gang is preempted or moved.
    is_partial: bool,
    /// Requests for which no place was found on this draft.
    pub(crate) unplaceable: BTreeSet<Ask>,
}

impl Lifted<'_> {
    /// A gang's smallest request, with the indexes of this draft's catalog.
    pub(crate) fn ask(&mut self, candidate: &Candidate<'_>) -> Ask {
        let ask = self.draft.ask(candidate.spec, candidate.ask.waits);
        ask.with(ask.least)
    }
}

impl<'a> LiftedDrafts<'a> {
    /// Drops all drafts, because a grant has changed.
    pub(crate) fn forget(&mut self) {
        self.0.clear();
    }

    pub(crate) fn at(&mut self, at: usize) -> &mut Lifted<'a> {
        &mut self.0[at]
    }

    /// The draft for gangs that will have ended by `until_ms`. `None` if all bookings begin before that.
    pub(crate) fn find(
        &mut self,
        ledger: &Ledger<'a>,
        periods: &Periods<'_>,
        until_ms: u64,
        needs_all_nodes: bool,
    ) -> Option<usize> {
        let starts = || ledger.bookings.all.iter().map(|booking| booking.start_ms);
        starts().find(|start_ms| *start_ms >= until_ms)?;
        let is_partial = ledger.evicted.is_empty() && !needs_all_nodes;
        self.0.retain(|lifted| !lifted.is_partial || is_partial);
        let lifted = &self.0;
        let stricter = (0..lifted.len()).filter(|at| lifted[*at].until_ms >= until_ms);
        let nearest = stricter.min_by_key(|at| lifted[*at].until_ms);
        let exact = nearest.filter(|at| {
            !starts().any(|start_ms| (until_ms..lifted[*at].until_ms).contains(&start_ms))
        });
        let at = match (exact, lifted.len()) {
            (Some(at), _) => at,
            (None, MOST..) => nearest?,
            (None, at) => {
                self.0.push(Lifted {
                    until_ms,
                    draft: Draft::new(ledger.view),
                    charged: Charged::default(),
                    given: 0,
                    seen: 0,
                    bookings: 0,
                    is_partial,
                    unplaceable: BTreeSet::new(),
                });
                at
            }
        };
        self.0[at].catch_up(ledger, periods);
        Some(at)
    }
}

impl Lifted<'_> {
    fn catch_up(&mut self, ledger: &Ledger<'_>, periods: &Periods<'_>) {
        let open = self.is_partial.then(|| ledger.open());
        let is_needed = |grant: &&Grant| open.is_none_or(|open| open.contains(grant.pos));
        let Lifted { until_ms, draft, charged, .. } = self;
        ledger.given[self.given..].iter().for_each(|given| given.put_on(draft));
        for Grant { pos, .. } in ledger.given[self.seen..].iter().flat_map(|given| &given.on) {
            charged.update(draft, periods, *pos, *until_ms);
        }
        (self.given, self.seen) = (ledger.given.len(), ledger.given.len());
        let new = &ledger.bookings.all[self.bookings..];
        for booking in new.iter().filter(|booking| booking.start_ms < *until_ms) {
            for Grant { pos, gpus, .. } in booking.on.iter().filter(is_needed) {
                draft.book(*pos, *gpus, 0, 0);
                charged.update(draft, periods, *pos, *until_ms);
            }
        }
        self.bookings = ledger.bookings.all.len();
    }
}
