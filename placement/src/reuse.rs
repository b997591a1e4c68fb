//! Reuses the previous cycle's searches for backfill reservations. See docs/designs/0022-incremental-planning.md.
//!
//! A search depends on the gang's request, on the bookings that precede it, and on when each node becomes available. Its
//! result is reused if the first two are the same and no [`Change`] of a node can affect it. The saved results are
//! checked against the view in which they are used, so callers never have to invalidate them.

use std::{collections::BTreeMap, sync::Arc};

use rowen_state::{model::JobId, scheduler::jobs::Shape};

use crate::{
    ask::{Ask, Claim},
    capacity::overlay::Overlay,
    grant::{Given, NEVER},
    ledger::Ledger,
    timeline::{
        periods::{Booking, UNKNOWN},
        snapshot::{Change, Snapshot},
    },
};

/// All searches are repeated after this time. The layout of fillers and of jobs without GPUs can affect a search
/// slightly, and is not compared.
const MAX_AGE_MS: u64 = 600_000;

/// The bookings and search results of a finished cycle.
#[derive(Debug)]
pub(crate) struct Saved {
    snapshot: Snapshot,
    /// When the oldest result may have been computed.
    since_ms: u64,
    bookings: Vec<Booked>,
    results: Results,
}

/// A booking with its owner.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Booked {
    pub(crate) booking: Booking,
    /// The default ID for a calendar reservation or a lease.
    pub(crate) job: JobId,
    /// When the owner releases the GPUs at the latest.
    pub(crate) until_ms: u64,
    pub(crate) claim: Claim,
}

/// The kinds of search in the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Search {
    /// The earliest start by time limits, but not before this time.
    Earliest(u64),
    /// The nodes that come closest to fitting a gang whose start time is unknown.
    Nearest,
}

/// The key is the number of preceding bookings, the search and the request.
type Results = BTreeMap<(usize, Search, Ask), Arc<Found>>;

#[derive(Debug)]
struct Found {
    /// The indexes in an [`Ask`] are valid only in one cycle. The shape determines their meaning.
    shape: Shape,
    /// `None` if the gang does not fit even after all time limits have expired.
    booking: Option<Booking>,
}

/// The state of reuse during one cycle.
#[derive(Default)]
pub(crate) struct Reuse<'a> {
    /// Whether a later cycle may use this cycle's results.
    pub(crate) is_enabled: bool,
    /// Becomes `None` as soon as this cycle's bookings differ from the saved ones.
    previous: Option<&'a Saved>,
    /// This view's snapshot and its changes since `previous`. Computed on first use.
    compared: Option<(Snapshot, Vec<Change>)>,
    pub(crate) bookings: Vec<Booked>,
    results: Results,
    reused_since_ms: Option<u64>,
    grants: GrantSummary,
    /// The number of searches that could not be reused.
    pub(crate) searches: usize,
}

/// A summary of the cycle's grants, which change the timeline in addition to the view's changes.
#[derive(Default)]
struct GrantSummary {
    count: usize,
    /// When the last of them ends.
    until_ms: u64,
    /// A gang is among their victims, so that some GPUs may become free earlier than the view says.
    displaces_gangs: bool,
}

impl<'a> Reuse<'a> {
    pub(crate) fn new(previous: Option<&'a Saved>, now_ms: u64) -> Self {
        let previous = previous.filter(|saved| now_ms.abs_diff(saved.since_ms) < MAX_AGE_MS);
        Reuse { is_enabled: true, previous, ..Reuse::default() }
    }

    /// The result of a search, if it is known without searching.
    pub(crate) fn get(
        &mut self,
        ledger: &Ledger<'_>,
        draft: &Overlay<'_>,
        (search, ask, shape): (Search, &Ask, &Shape),
    ) -> Option<Option<Booking>> {
        let key = (self.bookings.len(), search, *ask);
        if !self.is_enabled || self.grants.update(ledger).displaces_gangs {
            return None;
        }
        // Grants only take resources, so a gang that did not fit earlier in this cycle still does not.
        if self.results.get(&key).is_some_and(|one| one.booking.is_none() && one.shape == *shape) {
            return Some(None);
        }
        let previous = self.previous?;
        let found = previous.results.get(&key).filter(|found| found.shape == *shape)?;
        if self.compared.is_none() {
            let snapshot = Snapshot::of(draft);
            let changes = snapshot.changes_since(&previous.snapshot);
            self.previous = self.previous.filter(|_| changes.is_some());
            self.compared = Some((snapshot, changes?));
        }
        let (_, changes) = self.compared.as_ref()?;
        let is_harmless = |change: &Change| found.survives(ask, change);
        let grant_is_harmless = |given: &Given| {
            let until_ms = until_ms(given);
            let mut nodes = given.reach(draft).into_iter();
            nodes.all(|pos| {
                is_harmless(&Change { pos, until_ms, gpus_until_ms: until_ms, is_loss: true })
            })
        };
        let is_valid = found.start_ms() > ledger.view.now_ms() + 1
            && changes.iter().all(is_harmless)
            && (self.grants.until_ms < found.start_ms()
                || ledger.given.iter().all(grant_is_harmless));
        if !is_valid {
            return None;
        }
        self.reused_since_ms = Some(previous.since_ms);
        self.results.insert(key, found.clone());
        Some(found.booking.clone())
    }

    /// Saves the result of a search, unless this cycle's grants may have affected it.
    pub(crate) fn put(
        &mut self,
        ledger: &Ledger<'_>,
        (search, ask, shape): (Search, &Ask, &Shape),
        booking: Option<&Booking>,
    ) {
        if !self.is_enabled {
            return;
        }
        let grants = self.grants.update(ledger);
        let found = Found { shape: shape.clone(), booking: booking.cloned() };
        if !grants.displaces_gangs && grants.until_ms < found.start_ms() {
            self.results.insert((self.bookings.len(), search, *ask), Arc::new(found));
        }
    }

    /// Records the cycle's next booking. If it differs from the saved one, all later searches are repeated.
    pub(crate) fn book(&mut self, booked: Booked) {
        let number = self.bookings.len();
        self.previous = self.previous.filter(|saved| saved.bookings.get(number) == Some(&booked));
        self.bookings.push(booked);
    }

    /// The backfill reservations of waiting gangs, without the bookings of the calendar and of leases.
    pub(crate) fn gang_bookings(&self) -> impl Iterator<Item = &Booking> {
        let of_gangs = self.bookings.iter().filter(|booked| booked.job != JobId::default());
        of_gangs.map(|booked| &booked.booking)
    }

    /// The results for the next cycle, or `None` if there are none.
    pub(crate) fn save(self, draft: &Overlay<'_>) -> Option<Saved> {
        (!self.results.is_empty()).then(|| Saved {
            snapshot: self.compared.map_or_else(|| Snapshot::of(draft), |(snapshot, _)| snapshot),
            since_ms: self.reused_since_ms.unwrap_or(draft.view.now_ms()),
            bookings: self.bookings,
            results: self.results,
        })
    }
}

impl Found {
    fn start_ms(&self) -> u64 {
        self.booking.as_ref().map_or(UNKNOWN, |booking| booking.start_ms)
    }

    /// Whether the search would have the same result after a change.
    fn survives(&self, ask: &Ask, change: &Change) -> bool {
        let needs_only_gpus = !ask.claim.needs_host() && ask.claim.exclusive.is_none();
        let until_ms = if needs_only_gpus { change.gpus_until_ms } else { change.until_ms };
        // Availability only grows over time, so the gang still does not fit just before its start, and still fits then.
        if until_ms < self.start_ms() {
            return true;
        }
        let Some(booking) = &self.booking else { return change.is_loss };
        // A simple gang takes the first nodes that are ready, in order, so it does not need any other node.
        change.is_loss
            && booking.start_ms < UNKNOWN
            && ask.is_formless()
            && !ask.claim.is_wide()
            && booking.on.binary_search_by_key(&change.pos, |grant| grant.pos).is_err()
    }
}

impl GrantSummary {
    fn update(&mut self, ledger: &Ledger<'_>) -> &GrantSummary {
        for given in &ledger.given[self.count..] {
            self.until_ms = self.until_ms.max(until_ms(given));
            self.displaces_gangs |= given.victims.iter().any(|id| ledger.view.is_gang(*id));
        }
        self.count = ledger.given.len();
        self
    }
}

/// When the timeline gets a grant's GPUs back. The end of a share returns no whole GPU.
fn until_ms(given: &Given) -> u64 {
    if given.claim.is_share() { NEVER } else { given.until_ms }
}
