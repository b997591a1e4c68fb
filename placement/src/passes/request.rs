//! Applies a pass to a job of any form: one gang, workers without GPUs, or the replicas of a job with roles. The passes
//! choose resources and victims through this module, so that a job's form does not change its rights.

use rowen_state::{
    commerce::Commerce,
    model::{JobId, reasons::Why},
};

use crate::{
    ask::Candidate,
    capacity::{counts::Pool, draft::Draft},
    fit,
    grant::Placement,
    ledger::Ledger,
    passes::{
        allocate,
        coming::{self, Waits},
        cpu, roles,
    },
    reason,
    replicas::RequiredReplicas,
};

/// Leaves the job on the draft if it fits in [`Pool::Free`], or in [`Pool::Soon`] by evicting fillers.
pub(crate) fn place(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    pool: Pool,
) -> Option<Placement> {
    if_accepted(ledger, draft, job, |draft| lay_out(ledger, draft, job, pool))
}

/// Like [`place`], for a caller that adds further victims and then calls [`is_accepted`].
pub(super) fn lay_out(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    pool: Pool,
) -> Option<Placement> {
    each_gang(ledger, draft, job, pool, |draft, Candidate { ask, .. }, _| match pool {
        Pool::Free => allocate::allocate(draft, ask),
        _ if job.is_one_gang() => coming::evicting(draft, ask, Waits::ForAll),
        _ => allocate::allocate(draft, ask).or_else(|| coming::evicting(draft, ask, Waits::ForAll)),
    })
}

/// Leaves the job on the draft if `pass` places each of its gangs with GPUs, using no more than `pool`. The last argument
/// of `pass` is true if all its earlier results were discarded.
pub(crate) fn each_gang(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    pool: Pool,
    mut pass: impl FnMut(&mut Draft<'_>, &Candidate<'_>, bool) -> Option<Placement>,
) -> Option<Placement> {
    match job.spec.roles() {
        Some(_) => roles::place(ledger, draft, job, pool, &mut pass),
        None if job.is_one_gang() => pass(draft, job, true),
        None => cpu::place(&ledger.cpu_rooms(draft), draft, job, cpu::Rights::of(job, pool)),
    }
}

/// Whether a job with GPUs fits once fillers are evicted. The caller must roll the draft back.
pub(super) fn fits(ledger: &Ledger<'_>, draft: &mut Draft<'_>, job: &Candidate<'_>) -> bool {
    if !job.is_one_gang() {
        return lay_out(ledger, draft, job, Pool::Soon).is_some();
    }
    draft.count(&job.ask.claim, Pool::Evicted);
    fit::fits(draft, &job.ask, draft.counted(&job.ask.claim, Pool::Evicted))
}

/// Undoes `pass` unless its result [`is_accepted`].
pub(crate) fn if_accepted(
    ledger: &Ledger<'_>,
    draft: &mut Draft<'_>,
    job: &Candidate<'_>,
    pass: impl FnOnce(&mut Draft<'_>) -> Option<Placement>,
) -> Option<Placement> {
    let before = draft.checkpoint();
    let placement = pass(draft)?;
    if is_accepted(ledger, job, &placement) {
        return Some(placement);
    }
    draft.rollback(before);
    None
}

/// A job that is billed by the GPU-hour preempts no provisional attempt.
///
/// Asks apply about a job with roles where its rules are stricter: the planner knows the quotas of GPU models only for
/// the largest role.
pub(super) fn is_accepted(ledger: &Ledger<'_>, job: &Candidate<'_>, placement: &Placement) -> bool {
    let view = ledger.view;
    let is_provisional = |id: &_| {
        view.allocations().get(*id).is_some_and(|one| one.is_provisional() && one.stop.is_none())
    };
    if Commerce::yields_to_training(view, job.spec) && placement.victims.iter().any(is_provisional)
    {
        return false;
    }
    placement.parts.is_empty()
        || job.id == JobId::default()
        || !ledger.book.counts_models(job.spec)
        || ledger.view.check_replicas(job.id, &placement.places, &placement.victims).is_ok()
}

/// Why a job with GPUs or roles would not fit even if the cluster were empty.
pub(crate) fn never(draft: &mut Draft<'_>, job: &Candidate<'_>) -> Option<Why> {
    match RequiredReplicas::of(draft, job.spec) {
        Some(replicas) => roles::never(draft, replicas),
        None => reason::never(draft, &job.ask),
    }
}

/// The reason for a job that no pass could place.
pub(crate) fn why_not(ledger: &Ledger<'_>, draft: &mut Draft<'_>, job: &Candidate<'_>) -> Why {
    match RequiredReplicas::of(draft, job.spec) {
        Some(replicas) => {
            never(draft, job).unwrap_or_else(|| roles::why_not(ledger, draft, job, &replicas))
        }
        None if job.is_one_gang() => reason::why_not(draft, &job.ask),
        None => cpu::why_not(&ledger.cpu_rooms(draft), draft, job),
    }
}
