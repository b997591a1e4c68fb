//! Determines why a gang does not fit, and how reasons refer to domains and jobs.
//!
//! A reason is written to the log whenever it changes, so it must not contain volatile values. It includes no times,
//! and it counts GPUs as free if fillers use them or if they are being released.

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    commerce::Commerce,
    messages::level_word,
    model::{
        AllocationId, JobId,
        reasons::{DomainOf, Obstacle, Why},
    },
    scheduler::{jobs::Job, limits::Allowance, nodes::Owner},
};
use rowen_topology::{DomainId, FlatIndex, Level, NodePos};

use crate::{
    ask::{Ask, Candidate, Claim, Model},
    book::{Book, Right},
    capacity::{
        counts::{self, Pool},
        draft::Draft,
        occupant::EVICTION_MICROS,
        overlay::Overlay,
    },
    fit::Holding,
};

/// Why a job may not start, regardless of the available resources.
pub(crate) fn obstacle(book: &Book<'_>, candidate: &Candidate<'_>) -> Option<Why> {
    let has_allowances = Allowance::apply_in(book.view);
    let ineligible =
        || has_allowances.then(|| book.admit(&book.least(candidate), Right::Eligible).err())?;
    delay(book.view, candidate).or_else(ineligible).or_else(|| unpaid(book.view, candidate))
}

/// A job that its buyer's credit would stop at once must not preempt anything. A restart is exempt, because it would
/// keep its GPUs idle and unbilled while it waited.
fn unpaid(view: &Cluster, candidate: &Candidate<'_>) -> Option<Why> {
    let is_restart = || {
        candidate.spec.is_replica() || view.jobs().get(candidate.id).is_some_and(Job::keeps_gpus)
    };
    (Commerce::lacks_credit_to_start(view, candidate.spec) && !is_restart())
        .then_some(Why::NoCredit)
}

/// Why a job may not start yet, regardless of resources and limits.
pub(crate) fn delay(view: &Cluster, candidate: &Candidate<'_>) -> Option<Why> {
    if view.is_unsure_of(candidate.id) {
        return Some(Why::MayStillRun);
    }
    if candidate.retry.is_none() || planted(Bug::RetryAtOnce) {
        return None;
    }
    let job = view.jobs().get(candidate.id)?;
    let until_ms = job.pauses_until_ms(view.now_ms())?;
    Some(Why::Failed { times: job.failures, until_ms })
}

/// The reason for a gang that no pass could place.
pub(crate) fn why_not(draft: &mut Draft<'_>, ask: &Ask) -> Why {
    if let Some(why) = never(draft, ask) {
        return why;
    }
    let index = draft.index();
    draft.count(&ask.claim, Pool::Soon);
    draft.count(&ask.claim, Pool::Empty);
    let counts = draft.counted(&ask.claim, Pool::Soon);
    let empty = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Empty));
    let room = Holding::of(draft, ask, counts);
    let Some((nearest, workers)) = room.best_match(&empty, index, ask.required, ask.least) else {
        return Why::NoNodes;
    };
    if ask.claim.is_share() {
        return Why::NoShare;
    }
    let lost = (counts.within(nearest) - workers) * u64::from(ask.claim.gpus);
    Why::NoRoom {
        nearest: at(draft, nearest),
        has_gpus: workers * u64::from(ask.claim.gpus),
        needs_gpus: ask.least_gpus(),
        taken: draft.census(&ask.claim, nearest).with_lost(lost).taken(),
        for_level: ask.waits,
    }
}

/// Why a gang would not fit even if the fabric were empty. `None` if it would.
pub(crate) fn never(draft: &mut Draft<'_>, ask: &Ask) -> Option<Why> {
    if let Some(why) = no_such_node(draft, &ask.claim) {
        return Some(why);
    }
    let index = draft.index();
    if ask.waits {
        return None; // Another level is acceptable after the locality wait.
    }
    draft.count(&ask.claim, Pool::Empty);
    let empty = Holding::of(draft, ask, draft.counted(&ask.claim, Pool::Empty));
    let (largest, holds) = empty.nearest(index, ask.required)?;
    let largest = at(draft, largest);
    (holds < ask.least.into()).then_some(Why::TooLarge { largest, holds, workers: ask.least })
}

/// Whether a job with this reason would not fit even if the fabric were empty.
pub(crate) fn is_never(why: &Why) -> bool {
    why.obstacle() == Some(Obstacle::Size)
}

/// Why one worker does not fit even on an empty node, or `None` if it does.
pub(crate) fn no_such_node(draft: &mut Draft<'_>, claim: &Claim) -> Option<Why> {
    let index = draft.index();
    if index.node_count() == 0 {
        return None; // a fabric may still be added
    }
    if claim.model == Model::Unknown {
        return Some(Why::NoSuchModel);
    }
    if counts::fits_any_empty_node(draft, claim) {
        return None;
    }
    let admitted = draft.positions().filter(|pos| draft.admits(claim, *pos));
    let Some(most_gpus) = admitted.map(|pos| u32::from(index.gpu_count(pos))).max() else {
        return Some(Why::NoSuchLabels);
    };
    Some(if most_gpus < claim.gpus { Why::TooManyGpus { most_gpus } } else { Why::NoSuchHost })
}

/// The cost of evictions as reported to users, in cents. It excludes the fixed cost, which only guides planning.
pub(crate) fn loss_cents(fillers: usize, loss_micros: u128) -> u64 {
    let loss_micros = loss_micros.saturating_sub(EVICTION_MICROS * fillers as u128);
    u64::try_from(loss_micros.div_ceil(10_000)).unwrap_or(u64::MAX)
}

/// Preemptible jobs and provisional attempts are evicted as fillers are. If some are among the victims, the reason names
/// them instead of counting fillers.
pub(crate) fn naming_jobs(view: &Cluster, victims: &[AllocationId], why: Why) -> Why {
    let Why::FillersLeave { at, within_ms, .. } = why else { return why };
    let victims = victims.iter().filter_map(|id| view.allocations().get(*id));
    let (jobs, more) = first_named(victims.filter_map(|one| match one.owner {
        Owner::Gang { job, .. } if one.resources.preemptible || one.is_provisional() => Some(job),
        _ => None,
    }));
    if jobs.is_empty() { why } else { Why::JobsEvicted { at, jobs, more, within_ms } }
}

/// A domain as reasons name it.
pub(crate) fn at(draft: &Overlay<'_>, domain: DomainId) -> DomainOf {
    let first = NodePos(draft.index().domain(domain).nodes.start);
    DomainOf { level: domain.level, node: draft.rooms().node(first) }
}

/// The tightest domain that holds all of these nodes, as reasons name it.
pub(crate) fn span(draft: &Overlay<'_>, nodes: impl Iterator<Item = NodePos> + Clone) -> DomainOf {
    let span = draft.span(nodes).unwrap_or(DomainId { level: Level::Site, ordinal: 0 });
    at(draft, span)
}

/// The first few jobs, which a reason names, and how many more there are.
pub(crate) fn first_named(mut jobs: impl Iterator<Item = JobId>) -> (Vec<JobId>, u32) {
    const NAMED: usize = 4;
    (jobs.by_ref().take(NAMED).collect(), jobs.count() as u32)
}

/// A domain's display name, such as `block b1-leaf`.
pub(crate) fn name(index: &FlatIndex, domain: DomainId) -> String {
    format!("{} {}", level_word(domain.level), index.domain(domain).name)
}
