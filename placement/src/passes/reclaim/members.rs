//! Preempts running gangs for all required members of a job with roles.

use std::collections::BTreeSet;

use rowen_topology::NodePos;

use super::{
    Gang, SEARCHES, Searches, by_queue, drop_unneeded, gpus_by_node, shortest_prefix, vacate,
    victims,
};
use crate::{
    ask::Candidate,
    capacity::draft::Draft,
    ledger::Ledger,
    passes::roles::{self, Part},
    trial::Trial,
};

/// Leaves the members on the draft if preempting gangs makes room for all of them. A guarantee must cover the whole job.
pub(crate) fn for_members<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: &mut Searches<'a>,
    job: &Candidate<'_>,
) -> Option<Vec<Part>> {
    let (view, spec) = (ledger.view, job.spec);
    let mut guarantees = ledger.queues.guarantees(spec, spec.gpus()).into_iter();
    let claimant = guarantees.next().map(|(queue, _)| queue);
    let preempts = view.outranks_hourly_jobs(spec)
        || view.queue_named(&spec.queue).is_some_and(|queue| queue.spec.preempts);
    if searches.count >= SEARCHES || (claimant.is_none() && !preempts) {
        return None;
    }
    let running = searches.running.get_or_insert_with(|| by_queue(view));
    let mut mature = victims::outranked(ledger, running, job, claimant);
    mature.retain(|gang| view.now_ms() >= view.protected_until_ms(gang.allocation, &gang.job.spec));
    mature.truncate(victims::MOST);
    searches.count += u32::from(!mature.is_empty());
    let borrowers = victims::borrowers(ledger, spec, &mature);
    let draft = &mut trial.draft;
    // Other gangs of the same queues may be on nodes that suit the job better.
    let (mut parts, gangs) =
        [borrowers, mature].iter().filter(|may| !may.is_empty()).find_map(|may| {
            search(ledger, draft, job, may)
                .filter(|(_, gangs)| victims::can_all_leave(ledger, spec, gangs))
        })?;
    for part in &mut parts {
        let nodes: BTreeSet<NodePos> = part.placement.nodes().collect();
        for gang in gangs.iter().filter(|gang| is_on(draft, gang, &nodes)) {
            part.placement.victims.push(gang.allocation.id);
            part.placement.notice_ms = part.placement.notice_ms.max(gang.allocation.notice_ms);
        }
    }
    parts.iter().for_each(|part| part.put_on(draft, job));
    Some(parts)
}

/// The members' placements, and a minimal set of victims among `may`. The draft is unchanged.
fn search<'a>(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    may: &[Gang<'a>],
) -> Option<(Vec<Part>, Vec<Gang<'a>>)> {
    let place = |draft: &mut Draft<'_>, gangs: &[Gang<'_>]| {
        let before = draft.checkpoint();
        gangs.iter().for_each(|gang| vacate(draft, gang));
        let parts = roles::in_any_domain(ledger, draft, job, true, None);
        draft.rollback(before);
        parts
    };
    let fits = |draft: &mut Draft<'_>, gangs: &[Gang<'_>]| place(draft, gangs).is_some();
    let mut gangs = shortest_prefix(draft, may, fits)?;
    let nodes: BTreeSet<NodePos> =
        place(draft, &gangs)?.iter().flat_map(|part| part.placement.nodes()).collect();
    gangs.retain(|gang| is_on(draft, gang, &nodes));
    let gangs = drop_unneeded(draft, gangs, fits)?;
    Some((place(draft, &gangs)?, gangs))
}

fn is_on(draft: &Draft<'_>, gang: &Gang<'_>, nodes: &BTreeSet<NodePos>) -> bool {
    gpus_by_node(draft, &[*gang]).keys().any(|pos| nodes.contains(pos))
}
