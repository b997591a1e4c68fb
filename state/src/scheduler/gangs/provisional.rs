//! Validates the start of a provisional attempt, and ends its provisional standing. Apply cannot see backfill
//! reservations, so it trusts the planner about them.

use crate::{
    Cluster,
    model::{
        AllocationId, JobId, Outcome, Place, Replan,
        reasons::{Misfit, Note, Why},
    },
    scheduler::{jobs::JobState, nodes::Allocation},
};

/// Checks that a queued job may start on `places` for the reason `why`, if that makes the attempt provisional.
pub(crate) fn check_start(
    cluster: &Cluster,
    id: JobId,
    places: &[Place],
    why: &Why,
) -> Result<(), Misfit> {
    if why.provisional_for().is_none() {
        return Ok(());
    }
    let job = cluster.jobs.get(id).ok_or(Misfit::JobGone(id))?;
    let may_start = match why {
        Why::OverBudget => job.spec.may_run_over_budget(cluster),
        _ => job.may_start_provisionally(cluster),
    };
    let is_valid = may_start && places.len() == job.spec.workers as usize;
    if is_valid { Ok(()) } else { Err(Misfit::NotToMove(id)) }
}

/// Turns a provisional attempt into an ordinary one.
pub(crate) fn confirm(
    cluster: &mut Cluster,
    id: JobId,
    outcome: &mut Outcome,
) -> Result<(), Misfit> {
    let own = attempt(cluster, id)?;
    if cluster.allocations.get(own).is_some_and(Allocation::is_over_budget) {
        return Err(Misfit::NotToMove(id));
    }
    cluster.change_allocation(own, |own| *own.service.provisional_for = None);
    cluster.refresh_rooms_of(own);
    cluster.list_job(id);
    cluster.tell(id, Note::Confirmed, outcome);
    outcome.replan = Replan::All;
    Ok(())
}

/// Preempts a provisional attempt, so that it has ended when the backfill reservation of job `by` begins.
pub(crate) fn interrupt(
    cluster: &mut Cluster,
    id: JobId,
    by: JobId,
    outcome: &mut Outcome,
) -> Result<(), Misfit> {
    let own = attempt(cluster, id)?;
    cluster.queued(by)?;
    cluster.evict_for(by, &[own], outcome);
    outcome.replan = Replan::All;
    Ok(())
}

fn attempt(cluster: &Cluster, id: JobId) -> Result<AllocationId, Misfit> {
    let job = cluster.jobs.get(id).ok_or(Misfit::JobGone(id))?;
    let runs = matches!(job.state, JobState::Starting | JobState::Running);
    let own = job.allocation.filter(|_| runs && job.provisional_for(cluster).is_some());
    own.ok_or(Misfit::NotRunning(id))
}
