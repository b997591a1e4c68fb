//! The backfill pass computes expected start times for waiting gangs, and lets gangs with a time limit run on the
//! reserved GPUs until then.
//!
//! The first gangs of each queue that cannot start receive a backfill reservation, called a *booking* in the code. Time
//! limits determine which GPUs become free for the gang, and when. A gang that would still be running at that time
//! cannot use those GPUs.
//!
//! Backfill reservations are not written to the log. The next cycle [reuses](crate::reuse) a reservation, or computes
//! the same one or a better one. A backfilled gang never delays it (see [`crate::timeline`]).

use std::collections::BTreeSet;

use rowen_state::{End, JobSpec, PlannedStart, Start, Windows};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate},
    capacity::draft::Draft,
    grant::{COMMIT_MS, Given, NEVER, Placement},
    ledger::Ledger,
    passes::allocate,
    reuse::Search,
    timeline::{
        is_occupied,
        periods::{Booking, UNKNOWN},
    },
    trial::Trial,
};

/// Gangs of a queue that get a planned start. Gangs behind them only must not delay these.
const MAX_PER_QUEUE: u32 = 8;
/// Planned starts of all queues together. The first waiting gang of a queue gets one in any case.
const MAX_RESERVATIONS: usize = 64;
/// How many leases in a row a planned start is moved past.
const MAX_LEASES_SKIPPED: usize = 8;

/// Where a gang is tried that will have ended before some bookings begin: a draft without these, and what the gang asks for there.
pub(crate) struct Gap {
    lifted: usize,
    ask: Ask,
}

/// Finds the gap for a gang. `None`: no booking begins that late, or such a gang was found to have no room there.
pub(crate) fn gap<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    candidate: &Candidate<'_>,
) -> Option<Gap> {
    let until_ms = End::of_new(candidate.spec, ledger.view.now_ms() + COMMIT_MS)?;
    // Building a draft is expensive, and no draft has more GPUs than the view.
    if ledger.bookings.all.is_empty()
        || (ledger.evicted.is_empty() && ledger.open().max_gpus < candidate.ask.least_gpus())
    {
        return None;
    }
    let at = trial.lifted.find(ledger, &trial.timeline.periods, until_ms)?;
    let lifted = trial.lifted.at(at);
    let ask = lifted.ask(candidate);
    (!lifted.unplaceable.contains(&ask)).then_some(Gap { lifted: at, ask })
}

/// Tries `pass` in the gap.
pub(crate) fn try_in_gap(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    candidate: &Candidate<'_>,
    gap: &Gap,
    pass: impl Fn(&mut Draft<'_>, &Ask) -> Option<Placement>,
) -> Option<Placement> {
    let lifted = trial.lifted.at(gap.lifted);
    let placement = pass(&mut lifted.draft, &gap.ask)?;
    lifted.given += 1; // it is on that draft already when the cycle writes it down
    Given::of(candidate, &placement, ledger.view.now_ms()).put_on(&mut trial.draft);
    Some(placement)
}

/// Notes that no pass found room in the gap.
pub(crate) fn mark_gap_full(trial: &mut Trial<'_>, gap: Gap) {
    trial.lifted.at(gap.lifted).unplaceable.insert(gap.ask);
}

/// What a gang that waits is promised.
pub(crate) struct Planned {
    pub(crate) start: Start,
    /// GPUs to keep for it, and when it gives them back at the latest. `None`: a reservation of its queue keeps them already.
    pub(crate) booking: Option<(Booking, u64)>,
}

/// Whether a gang that cannot start is one of the first, so that [`plan_start`] may plan its start.
pub(crate) fn may_reserve(ledger: &Ledger<'_>, candidate: &Candidate<'_>) -> bool {
    let (queue, bookings) = (&candidate.spec.queue, &ledger.bookings);
    let planned = bookings.of_queue[kind(&candidate.ask)].get(queue).copied().unwrap_or(0);
    let room = planned < MAX_PER_QUEUE
        && bookings.planned < MAX_RESERVATIONS
        && !preempts_longer_jobs(ledger, queue);
    room || (planned == 0 && (ledger.is_for_sales || !preempts_longer_jobs(ledger, queue)))
}

/// Planned starts of gangs with whole GPUs and with shares are counted apart.
pub(crate) fn kind(ask: &Ask) -> usize {
    usize::from(ask.claim.is_share())
}

/// When a gang starts at the latest, and where. `from_ms`: its limits allow no earlier start. `opens_ms`: then a
/// reservation of its queue begins that holds it. `among`: the nodes that are kept for it in the shapes of its queue.
pub(crate) fn plan_start(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    candidate: &Candidate<'_>,
    (from_ms, opens_ms): (u64, Option<u64>),
    among: Option<&BTreeSet<NodePos>>,
) -> Option<Planned> {
    let ask = candidate.ask.with(candidate.ask.least);
    trial.update_timeline(ledger);
    let limits = between_leases(ledger, trial, candidate.spec, &ask, from_ms);
    let by_ms = limits.as_ref().map_or(UNKNOWN, |booking| booking.start_ms);
    if let Some(by_ms) =
        opens_ms.map(|opens_ms| opens_ms.max(from_ms)).filter(|opens_ms| *opens_ms <= by_ms)
    {
        let start = Start::By(PlannedStart { by_ms, after: None });
        return Some(Planned { start, booking: None });
    }
    let booking = match limits {
        Some(booking) => booking,
        // A share needs no more than the first GPU that comes free.
        None if ask.claim.is_share() => return None,
        None if ledger.bookings.without_start.contains(&candidate.spec.queue) => return None,
        None => nearest(ledger, trial, candidate.spec, &ask, among)?,
    };
    if ledger.view.pays_by_the_hour(candidate.spec).is_some() && reclaim_ms(ledger, &booking) > 0 {
        return None; // A buyer's job cannot end a spot lease.
    }
    let until_ms = match booking.start_ms {
        UNKNOWN => NEVER,
        start_ms => End::of_new(candidate.spec, start_ms).unwrap_or(NEVER),
    };
    let start = expected_start(ledger, &booking).map_or(Start::Kept, Start::By);
    Some(Planned { start, booking: Some((booking, until_ms)) })
}

/// The earliest start from `from_ms` on that no on-demand or reserved lease is in the way of. Only leases that begin soon
/// are booked, so the timeline does not know the others.
fn between_leases(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    spec: &JobSpec,
    ask: &Ask,
    mut from_ms: u64,
) -> Option<Booking> {
    for _ in 0..MAX_LEASES_SKIPPED {
        let booking = earliest_or_saved(ledger, trial, spec, ask, from_ms)?;
        if !ledger.view.has_promises() {
            return Some(booking);
        }
        let needed = Windows::once(booking.start_ms, spec.notice_ms + COMMIT_MS);
        let promises = booking.on.iter().flat_map(|grant| ledger.view.promises(grant.pos));
        let spans =
            promises.filter(|one| one.is_firm && one.span.meets(&needed)).map(|one| one.span);
        match spans.filter_map(|span| Some(span.after(booking.start_ms)? + span.duration_ms)).max()
        {
            Some(free_ms) => from_ms = free_ms,
            None => return Some(booking),
        }
    }
    None
}

/// Whether gangs of a queue take what they need from longer ones of it. What was kept for them would lie idle until then.
fn preempts_longer_jobs(ledger: &Ledger<'_>, queue: &str) -> bool {
    let preempts = ledger.view.queue_named(queue).is_some_and(|queue| queue.spec.preempts);
    preempts && ledger.remaining.count_in(queue)
}

/// Time limits tell only when whole GPUs become free, so a share is booked a whole GPU.
fn whole_gpus(ask: &Ask) -> Ask {
    ask.inside(ask.required, ask.claim.whole())
}

/// When and where time limits let a gang start, but not before `from_ms`.
fn earliest_or_saved(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    spec: &JobSpec,
    ask: &Ask,
    from_ms: u64,
) -> Option<Booking> {
    if from_ms == 0 && !trial.timeline.has_ends() {
        return None;
    }
    let ask = whole_gpus(ask);
    let key = (Search::Earliest(from_ms), &ask, &spec.shape);
    if let Some(saved) = trial.reuse.get(ledger, &trial.draft, key) {
        return saved;
    }
    trial.complete_bookings(ledger);
    trial.reuse.searches += 1;
    let booking = trial.timeline.earliest(&mut trial.draft, &ask, from_ms);
    // The search also fails if the gang fits now, which any change can undo.
    if booking.is_some()
        || (trial.reuse.is_enabled && trial.timeline.never_fits(&trial.draft, &ask))
    {
        trial.reuse.put(ledger, key, booking.as_ref());
    }
    booking
}

/// The nodes to set aside for a gang whose start time is unknown.
fn nearest(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    spec: &JobSpec,
    ask: &Ask,
    among: Option<&BTreeSet<NodePos>>,
) -> Option<Booking> {
    let key = (Search::Nearest, ask, &spec.shape);
    if among.is_none()
        && let Some(Some(saved)) = trial.reuse.get(ledger, &trial.draft, key)
        && saved.on.iter().any(|grant| is_occupied(&trial.draft, grant.pos))
    {
        return Some(saved);
    }
    trial.complete_bookings(ledger);
    trial.reuse.searches += 1;
    let booking = trial.timeline.nearest(&mut trial.draft, ask, among)?;
    if among.is_none() {
        trial.reuse.put(ledger, key, Some(&booking));
    }
    Some(booking)
}

/// When a gang would start that is not one of the first, or not even submitted. Books nothing.
pub(crate) fn estimate(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    candidate: &Candidate<'_>,
) -> Option<PlannedStart> {
    trial.update_timeline(ledger);
    let booking = earliest_or_saved(ledger, trial, candidate.spec, &candidate.ask, 0)?;
    expected_start(ledger, &booking)
}

/// The longest time limit with which a gang that waits would start now, before planned starts of others. `None`: no limit would help,
/// or the gang would start with any.
pub(crate) fn longest_limit_ms<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    candidate: &Candidate<'_>,
) -> Option<u64> {
    let bookings = ledger.bookings.all.iter().map(|booking| booking.start_ms);
    let starts: BTreeSet<u64> = bookings.filter(|start_ms| *start_ms < UNKNOWN).collect();
    let limited = |limit_ms| JobSpec { time_limit_ms: Some(limit_ms), ..candidate.spec.clone() };
    let overhead_ms = End::of_new(&limited(1), ledger.view.now_ms() + COMMIT_MS)? - 1;
    starts.into_iter().rev().find_map(|start_ms| {
        // In whole seconds, as people write it.
        let limit_ms = start_ms.checked_sub(overhead_ms)? / 1_000 * 1_000;
        let spec = limited(limit_ms);
        let candidate = Candidate { spec: &spec, ..*candidate };
        let gap = gap(ledger, trial, &candidate)?;
        try_in_gap(ledger, trial, &candidate, &gap, allocate::allocate).map(|_| limit_ms)
    })
}

/// The start that a gang is told. Fillers and spot leases may have its GPUs until then, and leave after their notice.
pub(crate) fn expected_start(ledger: &Ledger<'_>, booking: &Booking) -> Option<PlannedStart> {
    if booking.start_ms == UNKNOWN {
        return None;
    }
    let notices = ledger.view.fillers().values().map(|filler| filler.spec.notice_ms);
    let by_ms = booking.start_ms + notices.max().unwrap_or(0).max(reclaim_ms(ledger, booking));
    Some(PlannedStart { by_ms, after: booking.after })
}

/// How long it takes to reclaim the booked nodes from spot leases.
fn reclaim_ms(ledger: &Ledger<'_>, booking: &Booking) -> u64 {
    if ledger.view.leases().is_empty() {
        return 0;
    }
    let ends = booking.on.iter().flat_map(|grant| ledger.view.rooms().ends(grant.pos));
    ends.filter_map(End::reclaim_ms).max().unwrap_or(0)
}
