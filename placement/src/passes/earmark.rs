//! The earmark pass sets aside GPUs that are already being released for the next gang in scheduling order.
//!
//! Otherwise, a later gang or a filler would take the first of these GPUs while the last is still in use. Earmarks are
//! not written to the log. Each cycle recomputes them until the gang starts or has a pending placement.

use rowen_state::model::{GpuMask, reasons::Why};

use crate::{
    ask::{Ask, Candidate, Claim},
    capacity::{counts::Pool, draft::Draft, node::DraftNode, occupant::Fate},
    fit::{self, Spot},
    grant::{Grant, Placement},
    ledger::Ledger,
    passes::request,
    reason,
    trial::Trial,
};

/// The earmarked resources of each gang of a job.
type Earmarks = Vec<(Claim, Vec<Grant>)>;

/// Sets aside resources for a job that fits after all stopping allocations have ended. Also returns the reason for waiting.
pub(crate) fn earmark(
    ledger: &Ledger<'_>,
    trial: &mut Trial<'_>,
    job: &Candidate<'_>,
) -> Option<(Why, Earmarks)> {
    if !trial.draft.may_be_releasing() {
        return None; // Nothing is being released, and the job does not fit on free resources.
    }
    let before = trial.draft.checkpoint();
    let found = request::each_gang(
        ledger,
        &mut trial.draft,
        &job.smallest(),
        Pool::Soon,
        |draft, gang, _| earmark_gang(draft, &gang.ask),
    )?;
    let (draft, claim) = (&mut trial.draft, &job.ask.claim);
    let gangs: Earmarks = found.gangs(claim).map(|(claim, on)| (*claim, on.to_vec())).collect();
    if job.is_one_gang() {
        return Some((found.why, gangs));
    }
    draft.rollback(before); // The replicas without GPUs may have chosen victims, which must stay for now.
    found.nodes().find(|pos| draft.node(*pos).leavers().next().is_some())?;
    for (claim, on) in &gangs {
        on.iter().for_each(|grant| draft.earmark(grant.pos, grant.gpus, claim, grant.workers));
    }
    Some((Why::ComesFree(reason::span(draft, found.nodes())), gangs))
}

/// Sets aside the GPUs for one gang that are free, evictable or being released.
pub(crate) fn earmark_gang(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    if ask.claim.is_share() {
        return None; // A share receives a pending placement, or starts in a later cycle.
    }
    draft.count(&ask.claim, Pool::Soon);
    let counts = draft.counted(&ask.claim, Pool::Soon);
    let Spot { domain, on, .. } = fit::spot(draft, ask, counts)?;
    let mut kept = Vec::with_capacity(on.len());
    for (pos, workers) in on {
        let gpus = soonest(draft.node(pos), workers * ask.claim.gpus);
        draft.earmark(pos, gpus, &ask.claim, workers);
        kept.push(Grant { pos, gpus, workers });
    }
    let (places, victims, parts) = Default::default();
    let why = Why::ComesFree(reason::at(draft, domain));
    Some(Placement { places, on: kept, victims, notice_ms: 0, why, parts })
}

/// Selects GPUs that are being released first, then free GPUs, and then those of fillers.
fn soonest(node: &DraftNode, count: u32) -> GpuMask {
    let mut chosen = GpuMask::NONE;
    let of = |fate| node.gpus_of(|other| other == fate);
    // These include GPUs that owners of both kinds share.
    let others = node.gpus_of(|fate| fate != Fate::Staying);
    for pool in [of(Fate::Leaving), node.free, of(Fate::Evictable), others] {
        let (pool, rest) = (pool.without(chosen), count - chosen.count());
        chosen = chosen.or(pool
            .lowest(rest.min(pool.count()))
            .expect("the count does not exceed the available GPUs"));
    }
    chosen
}
