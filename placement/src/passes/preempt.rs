//! The preempt pass evicts fillers for a gang that does not fit on free GPUs, but only if the whole gang then fits.
//! [`super::reclaim`] handles the preemption of other gangs.
//!
//! The pass chooses the domain with the lowest total cost in micro-dollars. The cost is the sum of the victims' losses
//! (see [`crate::capacity::occupant`]), the gang's waiting time until the last victim stops, and a penalty for a wider
//! domain. [`choose`] selects the fillers to evict in that domain.

mod choose;
mod gangs;
mod search;

use rowen_state::model::{AllocationId, GpuMask, reasons::Why};
use rowen_topology::{DomainId, Level, NodePos};

use self::{
    choose::{Choice, OnNode, choose},
    search::Search,
};
use crate::{
    ask::Ask,
    capacity::{
        cost_bounds::CostBound, counts::Pool, domains::domains, draft::Draft, node,
        occupant::HOUR_MS,
    },
    grant::{Grant, Placement, places},
    reason,
};

/// The assumed cost of one GPU-hour that a gang spends waiting.
const GANG_HOUR_MICROS: u128 = 2_000_000;
/// The waiting time that costs a gang as much as spanning the next wider level.
pub(super) const WIDER_MS: u128 = 60_000;
/// The cost of a domain in which the gang does not fit.
const TOO_SMALL: u64 = u64::MAX;

/// Places the gang on the draft, if evictions make room for it.
pub(crate) fn preempt(draft: &mut Draft<'_>, ask: &Ask) -> Option<Placement> {
    draft.count(&ask.claim, Pool::Evicted);
    draft.count(&ask.claim, Pool::Free);
    let best = Search::new(draft, ask).best()?;
    apply_to_draft(draft, ask, &best)
}

/// The cheapest domain so far, with its victims.
struct Best {
    micros: u128,
    domain: DomainId,
    choice: Choice,
}

impl Search<'_, '_> {
    fn best(&self) -> Option<Best> {
        let mut best: Option<Best> = None;
        let mut finer = 0;
        for (wider, level) in (0u128..).zip(self.ask.levels()) {
            let span_micros = delay_micros(self.ask, wider * WIDER_MS);
            let costs_more = |best: &Option<Best>, least_micros: u64| {
                let least_micros = span_micros + u128::from(least_micros);
                best.as_ref().is_some_and(|best| best.micros <= least_micros)
            };
            if costs_more(&best, 0) {
                break; // Every domain of a wider level costs even more.
            }
            let count = self.draft.index().domains(level).len();
            if std::mem::replace(&mut finer, count) == count {
                continue; // The domains are the same as on the previous level.
            }
            let bounds = self.least_micros_of(level);
            let Some((first, least_micros)) = least(&bounds) else { continue };
            if costs_more(&best, least_micros) {
                continue;
            }
            // The domain with the lowest bound is usually the best, and its cost excludes all others. Only the
            // remaining domains are sorted.
            self.evaluate(DomainId { level, ordinal: first }, span_micros, &mut best);
            let mut rest: Vec<(u64, u32)> = bounds.into_iter().zip(0..).collect();
            rest.retain(|(least_micros, ordinal)| {
                *least_micros != TOO_SMALL && *ordinal != first && !costs_more(&best, *least_micros)
            });
            rest.sort_unstable();
            for (least_micros, ordinal) in rest {
                if costs_more(&best, least_micros) {
                    break;
                }
                self.evaluate(DomainId { level, ordinal }, span_micros, &mut best);
            }
        }
        best
    }

    fn evaluate(&self, domain: DomainId, span_micros: u128, best: &mut Option<Best>) {
        let Some(choice) = choose(self, domain) else { return };
        let delay_micros = delay_micros(self.ask, choice.notice_ms().into());
        let micros = span_micros + choice.loss_micros + delay_micros;
        if best.as_ref().is_none_or(|best| micros < best.micros) {
            *best = Some(Best { micros, domain, choice });
        }
    }

    /// A lower bound on the cost in each domain of a level, by ordinal.
    fn least_micros_of(&self, level: Level) -> Vec<u64> {
        let (draft, workers) = (self.draft, self.ask.workers);
        let row = self.all.of_level(level);
        if row.least(workers).is_none() {
            return Vec::new();
        }
        let mut bound = self.bound();
        if draft.index().domains(level).len() == draft.index().node_count() as usize {
            let free = draft.rooms().columns().flat_map(|run| run.free);
            let bounds = (0..).zip(free.zip(self.bounds.nodes())).map(|(pos, (seen, of_node))| {
                let free = || match draft.has_moved(NodePos(pos)) {
                    true => draft.free_at(NodePos(pos)),
                    false => (*seen).into(),
                };
                if row.at(pos) >= workers { bound(free(), of_node) } else { TOO_SMALL }
            });
            return bounds.collect();
        }
        let of_level = self.bounds.of_level(draft.index(), self.all, level);
        let bounds = domains(draft.index(), level).zip(of_level).map(|(domain, of_domain)| {
            let holds = row.at(domain.ordinal) >= workers;
            if holds { bound(draft.free_in(domain), of_domain) } else { TOO_SMALL }
        });
        bounds.collect()
    }

    /// Each missing GPU costs at least the lowest loss per GPU, and the gang waits for at least the shortest grace
    /// period.
    fn bound(&self) -> impl FnMut(u32, CostBound) -> u64 {
        let (ask, gpus) = (self.ask, self.ask.gpus());
        let delay = |notice_ms: u64| {
            let micros = delay_micros(ask, notice_ms.into());
            u64::try_from(micros).unwrap_or(u64::MAX)
        };
        let mut known = (0, 0);
        move |free, least| {
            if known.0 != least.notice_ms {
                known = (least.notice_ms, delay(least.notice_ms));
            }
            let missing = gpus.saturating_sub(free.into());
            missing.saturating_mul(least.loss_per_gpu).saturating_add(known.1).min(TOO_SMALL - 1)
        }
    }
}

/// The index and value of the first lowest bound.
fn least(bounds: &[u64]) -> Option<(u32, u64)> {
    let least = bounds.iter().copied().min().filter(|least| *least != TOO_SMALL)?;
    let first = bounds.iter().position(|bound| *bound == least)?;
    Some((first as u32, least))
}

/// The cost of delaying a whole gang by `ms`.
pub(super) fn delay_micros(ask: &Ask, ms: u128) -> u128 {
    let hourly_micros = u128::from(ask.gpus()) * GANG_HOUR_MICROS;
    match u64::try_from(hourly_micros.saturating_mul(ms)) {
        Ok(product) => (product / HOUR_MS as u64).into(), // Division by a constant is fast.
        Err(_) => hourly_micros * ms / HOUR_MS,
    }
}

/// Places the gang on the draft as chosen. On failure, the draft is unchanged.
fn apply_to_draft(draft: &mut Draft<'_>, ask: &Ask, best: &Best) -> Option<Placement> {
    let before = draft.checkpoint();
    let placement = try_on(draft, ask, best);
    if placement.is_none() {
        draft.rollback(before);
    }
    placement
}

fn try_on(
    draft: &mut Draft<'_>,
    ask: &Ask,
    Best { domain, choice, .. }: &Best,
) -> Option<Placement> {
    let nodes = choice.nodes(&Search::new(draft, ask), *domain)?;
    let mut by_rank = Vec::with_capacity(ask.workers as usize);
    let mut on = Vec::with_capacity(nodes.len());
    for node in nodes {
        let gpus = take(draft, ask, &node)?;
        on.push(Grant { pos: node.pos, gpus, workers: node.workers });
        by_rank.extend(places(draft.rooms().node(node.pos), gpus, &ask.claim));
    }
    let mut victims: Vec<_> = choice.victims.iter().map(|victim| victim.allocation).collect();
    victims.sort_unstable();
    victims.dedup(); // A victim can be on several nodes.
    let notice_ms = choice.notice_ms();
    let why = Why::FillersLeave {
        at: reason::at(draft, *domain),
        gpu: None,
        fillers: victims.len() as u32,
        loss_cents: reason::loss_cents(victims.len(), choice.loss_micros),
        within_ms: notice_ms,
        others: 0,
    };
    let why = reason::naming_jobs(draft.view, &victims, why);
    Some(Placement { places: by_rank, on, victims, notice_ms, why, parts: Vec::new() })
}

/// Gives the workers on one node their GPUs. It takes GPUs of victims before free ones, because fillers can use free ones at once.
fn take(draft: &mut Draft<'_>, ask: &Ask, node: &OnNode<'_>) -> Option<GpuMask> {
    let OnNode { pos, workers, victims } = *node;
    let (claim, free) = (&ask.claim, draft.room(pos).free);
    let count = workers * claim.gpus;
    match victims {
        [] => {
            let gpus = free.lowest(count)?;
            draft.take_free(pos, gpus, claim, workers);
            Some(gpus)
        }
        [victim] if victim.only => {
            let gpus = node::pick(count, draft.rooms().evictable(pos).gpus, free)?;
            draft.take_from_only(pos, victim.allocation, gpus, claim, workers);
            Some(gpus)
        }
        _ => {
            let victims: Vec<AllocationId> = victims.iter().map(|one| one.allocation).collect();
            let gpus = node::pick(count, draft.node(pos).gpus_of_these(&victims), free)?;
            draft.take(pos, gpus, claim, workers, &victims).then_some(gpus)
        }
    }
}
