//! The consolidate pass defragments the cluster. If enough GPUs are free for a waiting gang but they are scattered, it
//! moves running gangs that have opted in.
//!
//! Gangs move only if the waiting gang then fits and the same plan gives each moved gang a new placement, on free GPUs
//! or by evicting only fillers. The gangs that lose the least move first, and no gang moves unnecessarily. A gang in
//! one of its queue's guaranteed shapes never moves.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::reasons::Why,
    scheduler::{jobs::Job, queues::KeptGpus},
};

use super::{
    coming,
    reclaim::{Gang, Search},
};
use crate::{
    ask::{Ask, Candidate},
    book::{Book, Right},
    capacity::{counts::Pool, overlay::Overlay},
    fit,
    grant::Placement,
    ledger::Ledger,
    reason,
    trial::{Move, Proposal, Trial},
};

/// The most gangs that may move for one gang.
const MOST: usize = 64;
/// The most searches in one cycle. Each search tries many drafts.
const SEARCHES: u32 = 8;
/// The most sets of gangs that one search tries to move.
const TRIES: u32 = 4;

/// Places the gang on the draft, if moves make room for it. `searches` counts those of the cycle.
pub(crate) fn consolidate<'a>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    searches: &mut u32,
    candidate: &Candidate<'_>,
) -> Option<Proposal<'a>> {
    let ask = &candidate.ask;
    if *searches >= SEARCHES
        || ask.claim.is_share()
        || Commerce::yields_to_training(ledger.view, candidate.spec)
    {
        return None;
    }
    let mut may = movable(ledger, trial);
    if may.is_empty() {
        *searches = SEARCHES; // Capacity only decreases during a cycle, so no gang can move later either.
        return None;
    }
    *searches += 1;
    trial.complete_bookings(ledger);
    for _ in 0..TRIES {
        let search = Search { ledger, job: &candidate.smallest(), pass: None, at_limit: None };
        let (placement, movers) = search.make_room(&mut trial.draft, &may)?;
        match move_all(ledger, trial, candidate, placement, &movers) {
            Ok(proposal) => return Some(proposal),
            // Gangs with another request may still have room, for example because they are bound to another site.
            Err(stuck) => {
                let stuck = ask_of(&mut trial.draft, stuck);
                may.retain(|gang| ask_of(&mut trial.draft, gang) != stuck);
            }
        }
    }
    None
}

/// Puts the placement and the moves on the draft, or returns the first gang that cannot move.
fn move_all<'a, 'g>(
    ledger: &Ledger<'a>,
    trial: &mut Trial<'a>,
    candidate: &Candidate<'_>,
    mut placement: Placement,
    movers: &'g [Gang<'a>],
) -> Result<Proposal<'a>, &'g Gang<'a>> {
    let before = trial.draft.checkpoint();
    placement.put_on(&mut trial.draft, &candidate.ask.claim);
    let mut book = ledger.book.clone();
    book.take_places(candidate.id, candidate.spec, &placement);
    let moves = movers.iter().map(|gang| move_of(trial, &mut book, gang).ok_or(gang));
    let moves: Result<Vec<Move<'a>>, _> = moves.collect();
    let moves = moves.inspect_err(|_| trial.draft.rollback(before))?;
    placement.why = why(&trial.draft, &moves, &placement);
    Ok(Proposal { moves, ..placement.into() })
}

/// The running gangs that may move now and fit elsewhere, ordered by the work that they would lose.
fn movable<'a>(ledger: &Ledger<'a>, trial: &mut Trial<'a>) -> Vec<Gang<'a>> {
    let (view, draft) = (ledger.view, &mut trial.draft);
    let due = |job: &&Job| {
        // A share would only make room for another share, which finds a place anywhere.
        job.may_move(view) && !view.is_unsure_of(job.id) && !job.spec.resources.is_share()
    };
    let gangs = view.movable().filter(due).filter_map(|job| Gang::of(view, job));
    let stays =
        |gang: &Gang<'_>| ledger.evicted.contains(gang.allocation.id) || is_home(view, gang);
    let mut gangs: Vec<Gang<'a>> = gangs.filter(|gang| !stays(gang)).collect();
    gangs.sort_by_cached_key(|gang| (gang.lost_gpu_ms(view), gang.allocation.id));
    let mut holds: BTreeMap<Ask, bool> = BTreeMap::new();
    gangs.retain(|gang| {
        let ask = ask_of(draft, gang);
        *holds.entry(ask).or_insert_with(|| {
            draft.count(&ask.claim, Pool::Soon);
            fit::fits(draft, &ask, draft.counted(&ask.claim, Pool::Soon))
        })
    });
    gangs.truncate(MOST);
    gangs
}

fn is_home(view: &Cluster, gang: &Gang<'_>) -> bool {
    let mut tasks = gang.allocation.tasks.iter();
    view.has_cells() && tasks.any(|task| view.is_home(&gang.job.spec.queue, task.node))
}

/// A gang's request with its current number of workers.
fn ask_of(draft: &mut Overlay<'_>, gang: &Gang<'_>) -> Ask {
    draft.ask(&gang.job.spec, false).with(gang.allocation.tasks.len() as u32)
}

/// Gives a gang its next placement on the draft. Both placements count in its queue until the old one is released.
fn move_of<'a>(trial: &mut Trial<'a>, book: &mut Book<'a>, gang: &Gang<'a>) -> Option<Move<'a>> {
    let ask = ask_of(&mut trial.draft, gang);
    let (id, spec) = (gang.job.id, &gang.job.spec);
    book.admit(&book.demand(id, spec, ask.gpus()), Right::Ordinary).ok()?;
    let placement = coming::next_attempt(&mut trial.draft, &ask)?;
    let kept = KeptGpus::on(book.view, spec, &placement.places);
    book.admit(&book.demand(id, spec, 0).keeping(&kept), Right::Ordinary).ok()?;
    book.take_places(id, spec, &placement);
    Some(Move { job: gang.job, ask, placement })
}

fn why(draft: &Overlay<'_>, moves: &[Move<'_>], placement: &Placement) -> Why {
    let at = reason::span(draft, placement.nodes());
    let (jobs, more) = reason::first_named(moves.iter().map(|one| one.job.id));
    Why::JobsMove { at, jobs, more, within_ms: placement.notice_ms }
}
