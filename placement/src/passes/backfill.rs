//! The backfill pass computes expected start times for waiting gangs, and lets gangs with a time limit run on the
//! reserved GPUs until then.
//!
//! The first gangs of each queue that cannot start receive a backfill reservation, called a *booking* in the code. Time
//! limits determine which GPUs become free for the gang, and when. A gang that would still be running at that time
//! cannot use those GPUs. The same rules apply to jobs without GPUs. Only their search differs ([`cpu::earliest`]),
//! because they also need task slots, and cannot preempt each other or take the cores that are set aside for GPUs.
//!
//! Backfill reservations are not written to the log. The next cycle [reuses](crate::reuse) a reservation, or computes
//! the same one or a better one. A backfilled gang never delays it (see [`crate::timeline`]).

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
};

use rowen_state::{
    commerce::Commerce,
    model::reasons::{PlannedStart, Start},
    scheduler::{index::End, jobs::JobSpec, queues::Windows},
};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate},
    capacity::counts::Pool,
    cpu_rooms::ReservedCores,
    grant::{COMMIT_MS, Placement},
    ledger::Ledger,
    passes::{coming, cpu, provisional, request},
    replicas::RequiredReplicas,
    reuse::Search,
    timeline::{
        is_occupied,
        periods::{Booking, UNKNOWN},
    },
    trial::Trial,
};

/// The most backfill reservations per queue. Later gangs have none, and must not delay these.
const MAX_PER_QUEUE: u32 = 8;
/// The most backfill reservations in total. Each queue's first waiting gang receives one regardless.
const MAX_RESERVATIONS: usize = 64;
/// The most consecutive leases past which a reservation is moved.
const MAX_LEASES_SKIPPED: usize = 8;

/// A draft without the bookings that begin after a gang's time limit, and the gang's request on that draft.
pub(crate) struct Gap {
    lifted: usize,
    ask: Ask,
    until_ms: u64,
    /// A placement was found, but it would have started too late. A job with a shorter time limit may still fit.
    is_too_short: Cell<bool>,
}

/// Finds the gap for a gang. Returns `None` if no booking begins late enough, or if the gang cannot fit there.
pub(crate) fn gap<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    candidate: &Candidate<'_>,
) -> Option<Gap> {
    let until_ms = End::of_new(candidate.spec, ledger.view.now_ms() + COMMIT_MS)?;
    gap_until(ledger, trial, candidate, until_ms)
}

/// Like [`gap`], without the bookings that begin at `until_ms` or later.
fn gap_until<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    candidate: &Candidate<'_>,
    until_ms: u64,
) -> Option<Gap> {
    // Building a draft is expensive, and no draft has more GPUs than the view.
    if ledger.bookings.all.is_empty()
        || (ledger.evicted.is_empty() && ledger.open().max_gpus < candidate.least_gpus())
        || (candidate.ask.claim.gpus == 0 && !trial.timeline.periods.books_host)
    {
        return None;
    }
    let at =
        trial.lifted.find(ledger, &trial.timeline.periods, until_ms, !candidate.is_one_gang())?;
    let lifted = trial.lifted.at(at);
    let ask = lifted.ask(candidate);
    (!candidate.is_one_gang() || !lifted.unplaceable.contains(&ask)).then_some(Gap {
        lifted: at,
        ask,
        until_ms,
        is_too_short: Cell::new(false),
    })
}

/// Tries [`request::place`] in the gap.
pub(crate) fn try_in_gap(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    candidate: &Candidate<'_>,
    gap: &Gap,
    pool: Pool,
) -> Option<Placement> {
    let lifted = trial.lifted.at(gap.lifted);
    let job = Candidate { ask: gap.ask, ..*candidate };
    let before = lifted.draft.checkpoint();
    let placement = request::place(ledger, &mut lifted.draft, &job, pool)?;
    if provisional::delays_backfill(ledger, &placement, gap.until_ms) {
        lifted.draft.rollback(before);
        gap.is_too_short.set(true);
        return None;
    }
    lifted.given += placement.parts.len().max(1); // This draft already has the grants that the cycle will record.
    placement.put_on(&mut trial.draft, &candidate.ask.claim);
    Some(placement)
}

/// Tries a job without GPUs on the nodes that the calendar reserves for its queue now, despite other queues' backfill
/// reservations. Gangs get these nodes from [`super::cells`], which would also let the job preempt other jobs.
pub(crate) fn try_in_calendar_reservation<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    job: &Candidate<'_>,
) -> Option<Placement> {
    let view = ledger.view;
    let own = view.reservations().values().filter(|one| {
        one.is_open()
            && view.is_for(one, &job.spec.queue)
            && !view.queue().any(|gang| view.is_for(one, &gang.spec.queue))
    });
    let own: BTreeSet<_> = own.flat_map(|one| one.nodes()).collect();
    own.first()?;
    let mut spec = job.spec.clone();
    let others = view.nodes().values().filter(|node| !own.contains(&node.id));
    spec.shape.nodes.exclude.extend(others.map(|node| node.name.clone()));
    let job = Candidate { spec: &spec, ..*job };
    let gap = gap_until(ledger, trial, &job, view.now_ms() + 1)?;
    try_in_gap(ledger, trial, &job, &gap, Pool::Soon)
}

/// Notes that no pass found room in the gap.
pub(crate) fn mark_gap_full(trial: &mut Trial<'_>, gap: Gap) {
    if !gap.is_too_short.get() {
        trial.lifted.at(gap.lifted).unplaceable.insert(gap.ask);
    }
}

/// The backfill reservation of a waiting job.
pub(crate) struct Planned {
    pub(crate) start: Start,
    pub(crate) reserved: Reserved,
}

/// The parts of nodes that a backfill reservation sets aside.
pub(crate) enum Reserved {
    /// The job waits only for a limit, or a calendar reservation of its queue already sets its GPUs aside.
    Nothing,
    /// A booking, and when the job releases it at the latest.
    Booking(Booking, u64),
    /// The capacity for one gang without GPUs.
    Cores(Vec<(NodePos, ReservedCores)>),
}

/// Whether a waiting job is early enough in its queue to receive a backfill reservation. A buyer would not pay for the
/// GPUs that a reservation keeps idle.
pub(crate) fn may_reserve(ledger: &Ledger<'_>, candidate: &Candidate<'_>) -> bool {
    if Commerce::yields_to_training(ledger.view, candidate.spec) {
        return false;
    }
    let planned = ledger.bookings.count_like(candidate);
    let room = planned < MAX_PER_QUEUE
        && ledger.bookings.planned < MAX_RESERVATIONS
        && !preempts_longer_jobs(ledger, candidate);
    room || (planned == 0 && (ledger.is_for_sales || !preempts_longer_jobs(ledger, candidate)))
}

/// Computes the backfill reservation of one gang without GPUs.
pub(crate) fn plan_cores(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    job: &Candidate<'_>,
) -> Option<Planned> {
    trial.update_timeline(ledger);
    let (draft, periods) = (&trial.draft, &trial.timeline.periods);
    let rooms = ledger.cpu_rooms(draft);
    // The cores of a gang are a last resort, because the next gang takes precedence on them.
    let (booking, cores) = cpu::earliest(&rooms, draft, job, &BTreeMap::new()).or_else(|| {
        let all = draft.positions().map(|pos| (pos, periods.host_releases(pos)));
        let of_gangs: BTreeMap<_, _> = all.filter(|(_, releases)| !releases.is_empty()).collect();
        of_gangs.first_key_value()?;
        cpu::earliest(&rooms, draft, job, &of_gangs)
    })?;
    if booking.start_ms == UNKNOWN && ledger.bookings.has_unknown_start(job) {
        return None;
    }
    // The cores that backfilled jobs release are not free for a job that outlasts a gang's reservation.
    let is_booked = cores.iter().any(|(pos, one)| periods.books_host_on(*pos, one.until_ms));
    let start = expected_start(ledger, &booking).filter(|_| !is_booked);
    Some(Planned { start: start.map_or(Start::Kept, Start::By), reserved: Reserved::Cores(cores) })
}

/// Computes a gang's backfill reservation. Its limits allow no start before `from_ms`. `opens_ms` is the start of a
/// calendar reservation of its queue that holds it. `among` has the nodes set aside for it in its queue's guaranteed
/// shapes.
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
        return Some(Planned { start, reserved: Reserved::Nothing });
    }
    let booking = match limits {
        Some(booking) => booking,
        // A share needs no more than the first GPU that becomes free.
        None if ask.claim.is_share() => return None,
        None if ledger.bookings.has_unknown_start(candidate) => return None,
        None => nearest(ledger, trial, candidate.spec, &ask, among)?,
    };
    if ledger.view.commerce().pays_by_the_hour(candidate.spec).is_some()
        && reclaim_ms(ledger, &booking) > 0
    {
        return None; // A buyer's job cannot end a spot lease.
    }
    let until_ms = booking.until_ms(candidate.spec);
    let start = expected_start(ledger, &booking).map_or(Start::Kept, Start::By);
    Some(Planned { start, reserved: Reserved::Booking(booking, until_ms) })
}

/// The earliest start from `from_ms` on that does not conflict with an on-demand or reserved lease. The timeline
/// contains only the leases that begin soon.
fn between_leases(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    spec: &JobSpec,
    ask: &Ask,
    from_ms: u64,
) -> Option<Booking> {
    let (mut booking, mut closed) =
        (earliest_or_saved(ledger, trial, spec, ask, from_ms)?, Vec::new());
    if !ledger.view.commerce().has_promises() {
        return Some(booking);
    }
    for _ in 0..MAX_LEASES_SKIPPED {
        let start_ms = booking.start_ms;
        let needed = Windows::once(start_ms, spec.notice_ms + COMMIT_MS);
        let leased_until_ms = |pos| {
            let promises = ledger
                .view
                .commerce()
                .promises(pos)
                .iter()
                .filter(|one| one.is_firm && one.span.meets(&needed));
            promises.filter_map(|one| Some(one.span.after(start_ms)? + one.span.duration_ms)).max()
        };
        let Some(free_ms) = booking.on.iter().filter_map(|grant| leased_until_ms(grant.pos)).max()
        else {
            return Some(booking);
        };
        // The search cannot avoid single nodes for a job that takes whole NVLink domains.
        if ask.claim.is_wide() {
            booking = earliest_or_saved(ledger, trial, spec, ask, free_ms)?;
            continue;
        }
        closed.extend(trial.draft.positions().filter_map(|pos| Some((pos, leased_until_ms(pos)?))));
        trial.complete_bookings(ledger);
        trial.reuse.searches += 1;
        let Trial { timeline, draft, .. } = trial;
        booking = match RequiredReplicas::of(draft, spec) {
            Some(replicas) => timeline.earliest_for(draft, &replicas, start_ms, &closed)?,
            None => timeline.earliest_around(draft, &whole_gpus(ask), start_ms, &closed)?,
        };
    }
    None
}

/// Whether a job preempts the longer jobs of its queue. GPUs that were reserved for it would stay idle in the meantime.
/// A job without GPUs preempts no job.
fn preempts_longer_jobs(ledger: &Ledger<'_>, job: &Candidate<'_>) -> bool {
    let queue = &job.spec.queue;
    let preempts = ledger.view.queue_named(queue).is_some_and(|queue| queue.spec.preempts);
    preempts && job.least_gpus() > 0 && ledger.remaining.count_in(queue)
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
    if let Some(replicas) = RequiredReplicas::of(&mut trial.draft, spec) {
        trial.complete_bookings(ledger);
        return trial.timeline.earliest_for(&mut trial.draft, &replicas, from_ms, &[]);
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
    if let Some(replicas) = RequiredReplicas::of(&mut trial.draft, spec) {
        trial.complete_bookings(ledger);
        return trial.timeline.nearest_for(&trial.draft, &replicas, among);
    }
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

/// Estimates the start time of a gang without a reservation. It books nothing.
pub(crate) fn estimate(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    candidate: &Candidate<'_>,
) -> Option<PlannedStart> {
    trial.update_timeline(ledger);
    let booking = earliest_or_saved(ledger, trial, candidate.spec, &candidate.ask, 0)?;
    expected_start(ledger, &booking)
}

/// The longest time limit with which a waiting gang could be backfilled now. Returns `None` if the limit makes no
/// difference.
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
        // Round down to whole seconds.
        let limit_ms = start_ms.checked_sub(overhead_ms)? / 1_000 * 1_000;
        let spec = limited(limit_ms);
        let candidate = Candidate { spec: &spec, ..*candidate };
        let gap = gap(ledger, trial, &candidate)?;
        try_in_gap(ledger, trial, &candidate, &gap, Pool::Free).map(|_| limit_ms)
    })
}

/// The start time that is reported for a gang. It includes the grace periods of the fillers, provisional attempts
/// and spot leases on its nodes.
pub(crate) fn expected_start(ledger: &Ledger<'_>, booking: &Booking) -> Option<PlannedStart> {
    if booking.start_ms == UNKNOWN {
        return None;
    }
    let by_ms =
        booking.start_ms + coming::longest_notice_ms(ledger.view).max(reclaim_ms(ledger, booking));
    let ends = ledger.provisional_ends();
    let booked = if ends.is_empty() { &[][..] } else { &booking.on[..] };
    let by_ms =
        booked.iter().filter_map(|grant| ends.get(&grant.pos)).copied().fold(by_ms, u64::max);
    Some(PlannedStart { by_ms, after: booking.after })
}

/// How long it takes to reclaim the booked nodes from spot leases.
fn reclaim_ms(ledger: &Ledger<'_>, booking: &Booking) -> u64 {
    if ledger.view.commerce().leases().is_empty() {
        return 0;
    }
    let ends = booking.on.iter().flat_map(|grant| ledger.view.rooms().ends(grant.pos));
    ends.filter_map(End::reclaim_ms).max().unwrap_or(0)
}
