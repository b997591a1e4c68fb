//! Computes one backfill reservation for all members with GPUs of a job with roles.
//!
//! Each member's search must avoid the GPUs of the members before it, but the common start time is known only after the
//! last search. The searches therefore run on a copy of the cycle's timeline.

use std::collections::BTreeSet;

use rowen_state::Within;
use rowen_topology::NodePos;

use super::{MAX_DOMAINS, by_constraint, large_domains, requests};
use crate::{
    ask::{Candidate, Claim},
    capacity::counts::Pool,
    grant::NEVER,
    ledger::Ledger,
    reuse::{Booked, Reuse},
    timeline::periods::{Booking, UNKNOWN},
    trial::Trial,
};

/// The bookings of the members, which all start at the same time, and no earlier than `from_ms`.
pub(crate) fn reserve<'a>(
    ledger: &Ledger<'a>,
    trial: &Trial<'a>,
    job: &Candidate<'_>,
    from_ms: u64,
) -> Option<Vec<(Booking, Claim)>> {
    let mut copy = Trial::new(ledger, Reuse::default());
    ledger.given.iter().for_each(|given| given.put_on(&mut copy.draft));
    for victim in ledger.given.iter().flat_map(|given| &given.victims) {
        copy.evict(ledger.view, *victim);
    }
    copy.update_timeline(ledger);
    trial.reuse.bookings.iter().for_each(|booked| copy.book(ledger, booked.clone()));
    let domains = large_domains(&mut copy.draft, job.spec, job.spec.job_level(), Pool::Empty);
    // Domains do not overlap, so the searches in one do not affect those in the next.
    let found = domains
        .iter()
        .rev()
        .take(MAX_DOMAINS)
        .filter_map(|within| in_domain(ledger, &mut copy, job, within, from_ms));
    let latest =
        |all: &[(Booking, Claim)]| all.iter().map(|(one, _)| (one.start_ms, one.after)).max();
    let mut best = found.min_by_key(|all| latest(all).map(|(start_ms, _)| start_ms))?;
    let (start_ms, after) = latest(&best)?;
    best.iter_mut().for_each(|(booking, _)| (booking.start_ms, booking.after) = (start_ms, after));
    Some(best)
}

fn in_domain(
    ledger: &Ledger<'_>,
    copy: &mut Trial<'_>,
    job: &Candidate<'_>,
    within: &Within,
    from_ms: u64,
) -> Option<Vec<(Booking, Claim)>> {
    let now_ms = ledger.view.now_ms();
    let mut all: Vec<(Booking, Claim)> = Vec::new();
    let mut unused: BTreeSet<NodePos> = copy.draft.positions().collect();
    for (_, replicas, spec) in by_constraint(job.spec, Some(within))
        .iter()
        .filter(|(.., spec)| !spec.resources.is_cpu_only())
    {
        for ask in requests(copy.draft.ask(spec, false), *replicas) {
            let Trial { timeline, draft, .. } = copy;
            // A later start keeps the search from skipping a member that fits now.
            let booking = timeline.earliest(draft, &ask, from_ms.clamp(now_ms + 1, UNKNOWN - 1));
            let booking = booking.or_else(|| timeline.nearest(draft, &ask, Some(&unused)));
            let booking = booking.or_else(|| timeline.nearest(draft, &ask, None))?;
            booking.on.iter().for_each(|grant| _ = unused.remove(&grant.pos));
            let forever = Booking { start_ms: now_ms, ..booking.clone() };
            copy.book(
                ledger,
                Booked { booking: forever, job: job.id, until_ms: NEVER, claim: ask.claim },
            );
            all.push((booking, ask.claim));
        }
    }
    Some(all)
}
