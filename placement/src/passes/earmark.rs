//! The earmark pass sets aside GPUs that are already being released for the next gang in scheduling order.
//!
//! Otherwise, a later gang or a filler would take the first of these GPUs while the last is still in use. Earmarks are
//! not written to the log. Each cycle recomputes them until the gang starts or has a pending placement.

use rowen_state::{GpuMask, Why};

use crate::{
    ask::Ask,
    capacity::{counts::Pool, draft::Draft, node::DraftNode, occupant::Fate},
    fit::{self, Spot},
    grant::Grant,
    reason,
};

/// Sets aside GPUs for a gang that fits after all stopping allocations have ended. Returns the reason for waiting and
/// the GPUs.
pub(crate) fn earmark(draft: &mut Draft<'_>, ask: &Ask) -> Option<(Why, Vec<Grant>)> {
    if ask.claim.is_share() {
        return None; // A share receives a pending placement, or starts in a later cycle.
    }
    if !draft.may_be_releasing() {
        return None; // Nothing is being released, and the gang does not fit on free GPUs.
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
    Some((Why::ComesFree(reason::at(draft, domain)), kept))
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
