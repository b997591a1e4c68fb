//! A dry run of a submit: what would happen, as the queue is now. Nothing changes.

use std::cmp::Reverse;

use rowen_state::{AllocationId, Cluster, JobId, JobSpec, NodeId, Place, Start, Wait, Why};

use crate::{
    cycle::{Cycle, Placed, Verdict},
    grant::Placement,
    passes::backfill,
    reason::name,
};

/// What would happen if the job were submitted now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DryRun {
    /// On GPUs that are free.
    pub fits_now: bool,
    /// Once `victims` and the allocations that leave anyway are gone.
    pub fits_by_eviction: bool,
    /// By rank; empty when it would wait.
    pub places: Vec<Place>,
    /// Nodes that would be kept beside it.
    pub spares: Vec<NodeId>,
    /// Filler instances that would get their notice.
    pub victims: Vec<AllocationId>,
    /// At the latest: the longest notice of those who leave, 0 without any. `None`: it would wait.
    pub start_in_ms: Option<u64>,
    /// Why there; or why it would wait, and when it would start at the latest.
    pub reason: Wait,
    /// The tightest domain that holds all places, `block b1-leaf`; empty when it would wait.
    pub span: String,
}

impl DryRun {
    fn waiting(reason: Wait) -> DryRun {
        DryRun {
            fits_now: false,
            fits_by_eviction: false,
            places: Vec::new(),
            spares: Vec::new(),
            victims: Vec::new(),
            start_in_ms: None,
            reason,
            span: String::new(),
        }
    }
}

/// A dry run of a submit: nothing changes. Jobs that are queued already go first where their
/// priority is higher, or the same and they are no longer where short ones go first.
pub fn dry_run(view: &Cluster, spec: &JobSpec) -> DryRun {
    if let Some(buyer) = view.buyer_named(&spec.tenant).filter(|_| spec.is_leased()) {
        return dry_run(
            &view.of_buyer(buyer.id),
            &JobSpec { queue: "default".into(), ..spec.clone() },
        );
    }
    let mut cycle = Cycle::new(view, None);
    let rest = cycle.ledger.remaining.of(JobId::default(), spec);
    let verdict = cycle.consider_new(spec, &|remaining, job| {
        let own = view.queues().is_empty() || job.spec.queue == spec.queue;
        let goes = |priority, rest| (Reverse(priority), rest);
        let theirs = goes(job.spec.priority, remaining.of(job.id, &job.spec));
        own && theirs > goes(spec.priority, rest)
    });
    match verdict {
        Verdict::Wait(mut reason) => {
            let candidate = cycle.trial.draft.new_candidate(spec);
            let is_limited = matches!(
                reason.why,
                Why::OverLimit { .. }
                    | Why::OverUserLimit { .. }
                    | Why::NotLent { .. }
                    | Why::LimitReserved(_)
            );
            if !matches!(reason.start, Start::By(_))
                && !spec.resources.is_cpu_only()
                && !is_limited
                && let Some(start) =
                    backfill::estimate(&cycle.ledger, &mut cycle.trial, &candidate.ask)
            {
                reason.start = Start::By(start);
            }
            DryRun::waiting(reason)
        }
        Verdict::Placed(found) => placed(&cycle, found),
    }
}

fn placed(cycle: &Cycle<'_>, Placed { placement, spares, .. }: Placed) -> DryRun {
    let (view, draft) = (cycle.ledger.view, &cycle.trial.draft);
    let Placement { places, mut victims, notice_ms, why, .. } = placement;
    let fits_now = victims.is_empty();
    victims.retain(|id| view.allocations().get(*id).is_some_and(|one| one.stop.is_none()));
    let span = draft.span(places.iter().filter_map(|place| view.pos_of(place.node)));
    DryRun {
        span: span.map_or_else(String::new, |domain| name(draft.index(), domain)),
        fits_now,
        fits_by_eviction: !fits_now,
        start_in_ms: Some(notice_ms),
        places,
        spares,
        victims,
        ..DryRun::waiting(Wait { why, start: Start::Unknown })
    }
}
