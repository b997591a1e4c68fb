//! The share pass assigns a fraction of a GPU to a single-worker job. It chooses the GPU that costs future jobs the
//! least capacity ([`crate::capacity::leftover`]). If no GPU has room, it evicts only as many fillers as necessary.

use rowen_state::model::{AllocationId, GpuMask, Place, reasons::Why};
use rowen_topology::{Level, NodePos};

use super::preempt::delay_micros;
use crate::{
    ask::Ask,
    capacity::{counts::Pool, draft::Draft, overlay::Overlay},
    grant::{Grant, Placement},
    reason,
};

/// The most nodes whose fillers are inspected for one share. Cost bounds put the cheapest first.
const MAX_CANDIDATES: usize = 128;

/// Places a share on the draft where there is room for it.
pub(crate) fn start(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    let pos = draft.least_loss(&ask.claim)?;
    let (room, beside) = (draft.room(pos), draft.beside(pos));
    let (_, gpu) = draft.valuation().loss_of_share(room, beside, &ask.claim)?;
    let shared = !draft.room(pos).free.contains(gpu);
    draft.take_share(pos, gpu, &ask.claim);
    let why = Why::FreeShare { node: draft.rooms().node(pos), gpu, shared };
    Some(placement(draft, (pos, gpu), Vec::new(), 0, why))
}

fn placement(
    draft: &Overlay<'_>,
    (pos, gpu): (NodePos, u32),
    victims: Vec<AllocationId>,
    notice_ms: u64,
    why: Why,
) -> Placement {
    let gpus = GpuMask::one(gpu);
    let places = vec![Place { node: draft.rooms().node(pos), gpus }];
    Placement {
        places,
        on: vec![Grant { pos, gpus, workers: 1 }],
        victims,
        notice_ms,
        why,
        parts: Vec::new(),
    }
}

/// The victims on a node, and their cost.
struct Best {
    loss_micros: u128,
    /// The cost including the wait for the grace period.
    micros: u128,
    pos: NodePos,
    victims: Vec<AllocationId>,
    notice_ms: u64,
}

/// Evicts the cheapest fillers for a share that fits nowhere.
pub(crate) fn evict(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    let claim = &ask.claim;
    draft.count(claim, Pool::Evicted);
    let workers = draft.counted(claim, Pool::Evicted).nodes().iter().zip(0u32..);
    let mut nodes: Vec<(u128, NodePos)> = workers
        .filter(|(workers, _)| **workers > 0)
        .map(|(_, pos)| {
            let bound = draft.cost_bounds().at(NodePos(pos));
            let delay_micros = delay_micros(ask, bound.notice_ms.into());
            (delay_micros.saturating_add(bound.loss_per_gpu.into()), NodePos(pos))
        })
        .collect();
    nodes.sort_unstable();
    let mut best: Option<Best> = None;
    for (least_micros, pos) in nodes.into_iter().take(MAX_CANDIDATES) {
        if best.as_ref().is_some_and(|best| best.micros <= least_micros) {
            break;
        }
        let found = on_node(draft, ask, pos);
        let better = |found: &Best| best.as_ref().is_none_or(|best| found.micros < best.micros);
        best = found.filter(better).or(best);
    }
    let Best { pos, victims, notice_ms, loss_micros, .. } = best?;
    let gpu = draft.node(pos).spot_of_share(claim, &victims)?;
    draft.hold_for_share(pos, GpuMask::one(gpu), claim, &victims);
    let why = Why::FillersLeave {
        at: reason::at(draft, draft.index().domain_of(pos, Level::Node)),
        gpu: Some(gpu),
        fillers: victims.len() as u32,
        loss_cents: reason::loss_cents(victims.len(), loss_micros),
        within_ms: notice_ms,
        others: 0,
    };
    let why = reason::naming_jobs(draft.view, &victims, why);
    Some(placement(draft, (pos, gpu), victims, notice_ms, why))
}

fn on_node(draft: &Draft<'_>, ask: &Ask, pos: NodePos) -> Option<Best> {
    let offer = draft.node(pos).offers(&ask.claim, 1..=1).pop()?;
    let notice_ms = offer.victims.iter().map(|victim| victim.notice_ms).max()?;
    let micros = offer.loss_micros + delay_micros(ask, notice_ms.into());
    let mut victims: Vec<_> = offer.victims.iter().map(|victim| victim.allocation).collect();
    victims.sort_unstable();
    let loss_micros = offer.loss_micros;
    Some(Best { loss_micros, micros, pos, victims, notice_ms })
}
