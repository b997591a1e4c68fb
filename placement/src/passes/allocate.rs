//! The allocate pass starts a gang on free GPUs, without disturbing running work.

use rowen_state::model::{
    GpuMask,
    reasons::{Choice, Why},
};
use rowen_topology::Level;

use crate::{
    ask::{Ask, Claim, MinBandwidth},
    capacity::{counts::Pool, draft::Draft, node},
    fit::{self, Spot},
    grant::{Grant, Placement, places},
    passes::share,
    reason,
};

/// Places the gang on the draft if it fits on free GPUs.
pub(crate) fn allocate(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    if ask.claim.is_share() {
        return share::start(draft, ask);
    }
    draft.count(&ask.claim, Pool::Free);
    let (found, choice) = match needs_loss_estimate(draft, ask) {
        true => (single(draft, &ask.claim)?, Choice::LeavesMost),
        false => {
            let counts = draft.counted(&ask.claim, Pool::Free);
            (fit::spot(draft, ask, counts)?, Choice::Tightest)
        }
    };
    let spot = better(draft, ask, &found).unwrap_or(found);
    Some(take(draft, ask, spot, choice))
}

/// Gives the gang free GPUs of a spot.
pub(super) fn take(draft: &mut Draft<'_>, ask: &Ask, spot: Spot, choice: Choice) -> Placement {
    let mut by_rank = Vec::with_capacity(ask.workers as usize);
    let mut on = Vec::with_capacity(spot.on.len());
    // GPUs with the same number share a rail. Prefer the numbers that are free on every node, and then those that the
    // gang uses on the previous node.
    let free: Vec<GpuMask> = spot.on.iter().map(|(pos, _)| draft.room(*pos).free).collect();
    let mut rails = free.iter().fold(GpuMask(u64::MAX), |all, free| all.and(*free));
    for ((pos, workers), free) in spot.on.into_iter().zip(free) {
        let gpus = node::pick(workers * ask.claim.gpus, free.and(rails), free.without(rails));
        let gpus = gpus.expect("slots were counted on free GPUs");
        rails = gpus;
        by_rank.extend(places(draft.rooms().node(pos), gpus, &ask.claim));
        draft.take_free(pos, gpus, &ask.claim, workers);
        on.push(Grant { pos, gpus, workers });
    }
    draft.shut(&ask.claim, on.iter().map(|grant| grant.pos));
    let Spot { domain, left, .. } = spot;
    let why = Why::Free { at: reason::at(draft, domain), choice, room_left: left };
    Placement { places: by_rank, on, victims: Vec::new(), notice_ms: 0, why, parts: Vec::new() }
}

/// Whether the tightest fit may not be the best: for a single worker, if nodes differ in cores, memory or GPUs.
fn needs_loss_estimate(draft: &Draft<'_>, ask: &Ask) -> bool {
    let alike = draft.rooms().are_alike() && draft.index().model_count() == 1;
    let any = ask.claim.exclusive.is_none() && ask.preferring().is_none();
    ask.workers == 1 && ask.is_formless() && any && !alike
}

/// The node that loses the least value by running one worker.
fn single(draft: &mut Draft<'_>, claim: &Claim) -> Option<Spot> {
    let pos = draft.least_loss(claim)?;
    let domain = draft.index().domain_of(pos, Level::Node);
    let left = draft.counted(claim, Pool::Free).within(domain) - 1;
    Some(Spot { domain, on: vec![(pos, 1)], left })
}

/// Another location on the same level, if `found` has nodes that the job does not prefer or that have slow links. A
/// wider level would cost the job more than either.
fn better(draft: &mut Draft<'_>, ask: &Ask, found: &Spot) -> Option<Spot> {
    let level = found.domain.level;
    let slow = !draft.view.impaired().is_empty() && ask.gpus() > 1;
    let fast = |claim: Claim| claim.by(MinBandwidth::whole(level.min(Level::Nvlink)));
    let preferred = ask.preferring();
    let both = preferred.filter(|_| slow).map(fast);
    let claims = [both, preferred, slow.then(|| fast(ask.claim))];
    for claim in claims.into_iter().flatten() {
        if found.on.iter().all(|(pos, _)| draft.admits(&claim, *pos)) {
            return None;
        }
        draft.count(&claim, Pool::Free);
        let spot = fit::spot(draft, &ask.inside(level, claim), draft.counted(&claim, Pool::Free));
        if spot.is_some() {
            return spot;
        }
    }
    None
}
