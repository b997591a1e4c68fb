//! The swap pass completes the pending placement of a gang that has lost a node. It runs while the last attempt is still
//! stopping, so that the grace periods of its victims run at the same time, and before any waiting gang is considered.
//!
//! If there is no [replacement](super::replace) once that attempt has stopped, the gang continues with fewer workers if
//! the job allows it. Otherwise it is queued.

use std::collections::BTreeSet;

use rowen_state::{
    Cluster,
    model::{
        Place,
        reasons::{Start, Wait, Why},
    },
    scheduler::{jobs::Job, plans::Decision, queues::KeptGpus},
};
use rowen_topology::NodePos;

use crate::{
    ask::Candidate,
    book::Right,
    capacity::overlay::Overlay,
    grant::{Given, put_on},
    ledger::Ledger,
    passes::{
        reclaim::Searches,
        replace::{self, Gang, place_of},
    },
    trial::{NextAttempt, Trial},
};

/// The next attempt of a gang that has lost nodes. Returns `None` if nothing can be decided yet.
pub(crate) fn swap<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: &mut Searches<'a>,
    job: &'a Job,
) -> Option<NextAttempt> {
    let view = ledger.view;
    let overcommitted = is_overcommitted(&trial.draft, job);
    trial.complete_bookings(ledger);
    let before = trial.draft.checkpoint();
    let found = replaced(ledger, trial, searches, job, overcommitted);
    if !matches!(found, Some(Some(_))) {
        trial.draft.rollback(before);
    }
    found.unwrap_or_else(|| {
        let decision = job.allocation.is_none().then(|| without_replacement(view, job));
        let decision = decision.filter(|decision| is_acceptable(view, decision, overcommitted))?;
        Some(NextAttempt { decision, given: None })
    })
}

/// Whether apply would accept a swap now. It would not if a victim was already evicted for another gang.
fn is_acceptable(view: &Cluster, decision: &Decision, overcommitted: bool) -> bool {
    match decision {
        Decision::Swap { job, places, victims, .. } => {
            !overcommitted && view.admits_swap(*job, places, victims)
        }
        _ => true,
    }
}

/// Whether this plan has overcommitted the cores or memory of one of the gang's remaining nodes, until other gangs'
/// victims stop.
fn is_overcommitted(draft: &Overlay<'_>, job: &Job) -> bool {
    let claim = &job.spec.resources;
    let kept = job.hold.iter().flat_map(|hold| &hold.places);
    kept.filter_map(|place| draft.view.pos_of(place.node)).any(|pos| {
        let host = draft.room(pos).host;
        (claim.cpus > 0 && host.cpus < 0) || (claim.memory_mib > 0 && host.memory_mib < 0)
    })
}

/// For each rank: its place, if the gang keeps it.
fn seats(view: &Cluster, job: &Job) -> Vec<Option<Place>> {
    let mut kept = job.hold.iter().flat_map(|hold| &hold.places).copied().peekable();
    replace::tasks(view, job).iter().map(|task| kept.next_if_eq(&place_of(task))).collect()
}

/// The gang's placement with replacements for its lost nodes. Returns `None` if there are no replacements, and
/// `Some(None)` if they cannot be used yet.
fn replaced<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: &mut Searches<'a>,
    job: &'a Job,
    overcommitted: bool,
) -> Option<Option<NextAttempt>> {
    let view = ledger.view;
    let (ask, gang) =
        (trial.draft.ask(&job.spec, false), Gang::new(&mut trial.draft, job, seats(view, job)));
    let demand = ledger.book.demand(job.id, &job.spec, 0).only(0);
    let closed = gang.own_nodes(view);
    closed.iter().for_each(|pos| trial.draft.open(*pos));
    let last: Vec<Place> = replace::tasks(view, job).iter().map(place_of).collect();
    let found = gang.complete(ledger, trial, searches, &demand.on(&view.beyond(job.id, &last)))?;
    let draft = &mut trial.draft;
    put_on(draft, &ask.claim, &found.on, &found.victims);
    let taken: BTreeSet<NodePos> = found.nodes().collect();
    closed.difference(&taken).for_each(|pos| draft.close(*pos));
    ledger.book.admit(&demand.on(&view.beyond(job.id, &found.places)), Right::Own).ok()?;
    let (places, victims, why) = (found.places.clone(), found.victims.clone(), found.why.clone());
    let decision = Decision::Swap { job: job.id, places, victims, why };
    if !is_acceptable(view, &decision, overcommitted) {
        return Some(None);
    }
    let new = found.on.iter().filter(|grant| !job.spares.contains(&draft.rooms().node(grant.pos)));
    let more_gpus = match ledger.book.counts_idle_gpus(&job.spec) {
        true => KeptGpus::added(view, job.id, &found.places).values().sum(),
        false => new.map(|grant| u64::from(grant.gpus.count())).sum(),
    };
    let candidate = Candidate::placed_before(job, ask);
    let given = Given::of(&candidate, &found, view.now_ms());
    Some(Some(NextAttempt { decision, given: Some((given, more_gpus)) }))
}

/// The decision for a gang whose attempt has ended without a replacement node. It continues with its remaining whole
/// groups if that is enough workers. Otherwise it waits.
fn without_replacement(view: &Cluster, job: &Job) -> Decision {
    let seats = seats(view, job);
    match replace::remainder(job, &seats) {
        Some(places) => {
            let why = Why::Fewer { workers: places.len() as u32, of: seats.len() as u32 };
            Decision::Swap { job: job.id, places, victims: Vec::new(), why }
        }
        None => {
            let reason = Wait { why: Why::NotReplaced, start: Start::Unknown };
            Decision::Wait { job: job.id, reason }
        }
    }
}
