//! Finds a gang that could start if spot leases were reclaimed, and the cheapest set of leases that is sufficient.
//!
//! The passes do not handle leases. They run on a view of the cluster in which the leased nodes have been returned.

use rowen_state::{
    Cluster,
    commerce::{Commerce, market::LeasePhase},
    model::{AllocationId, JobId, LeaseId, NodeId, Place},
    scheduler::plans::Decision,
};

use crate::{
    cycle::{Cycle, Placed, Verdict},
    grant::Placement,
    waiting::Waiting,
};

/// The plan for the first such gang. Gangs that `decisions` place without preempting other gangs need none. `is_new`
/// selects the jobs that no earlier cycle has considered for the same capacity.
pub(crate) fn recall(
    view: &Cluster,
    waiting: &Waiting,
    decisions: &[Decision],
    is_new: impl Fn(JobId) -> bool,
) -> Option<Vec<Decision>> {
    if view.commerce().leases().is_empty() || view.queue_len() == 0 {
        return None;
    }
    let mut placed: Vec<JobId> = decisions
        .iter()
        .filter_map(|decision| match decision {
            Decision::Start { job, .. } => Some(*job),
            Decision::Hold { job, victims, .. } if !evicts_gangs(view, victims) => Some(*job),
            _ => None,
        })
        .collect();
    placed.sort_unstable();
    view.queue_of(is_new).find(|job| placed.binary_search(&job.id).is_err())?;
    let mut leases: Vec<(u64, LeaseId)> = view
        .commerce()
        .spot_leases()
        .map(|lease| (lease.micros_an_hour(view.now_ms()), lease.id))
        .collect();
    if hand_backs_fail(view) {
        leases.clear();
    }
    let returns = Commerce::moving_nodes(view)
        .any(|node| node.sold.as_ref().is_some_and(|tenure| tenure.returns() && !tenure.is_late));
    if leases.is_empty() && !returns {
        return None;
    }
    leases.sort_unstable();
    let leases: Vec<LeaseId> = leases.into_iter().map(|(_, id)| id).collect();
    // A gang that the plan does not place at all may also preempt gangs, if the leases alone are not enough.
    let holds = |id: JobId| {
        decisions.iter().any(|one| matches!(one, Decision::Hold { job, .. } if *job == id))
    };
    let may_preempt = |id| !holds(id);
    let (job, mut found) = first(
        view,
        waiting,
        (&leases, &[]),
        |job| placed.binary_search(&job).is_err(),
        may_preempt,
    )?;
    let preempts = evicts_gangs(view, &found.placement.victims);
    let place = |leases: &[LeaseId], kept: &[NodeId]| {
        Some(first(view, waiting, (leases, kept), |other| other == job, |_| preempts)?.1)
    };
    let leases = &leases[..fewest(leases.len(), &mut found, |count| place(&leases[..count], &[]))];
    // Leases that can shrink give up as few nodes as possible, and idle nodes first.
    let shrinking = leases.iter().filter_map(|id| view.commerce().leases().get(*id));
    let shrinking = shrinking.filter(|lease| *lease.shrinks && lease.phase != LeasePhase::Ending);
    let mut nodes: Vec<NodeId> = shrinking.flat_map(|lease| &lease.nodes).copied().collect();
    nodes.sort_by_key(|id| view.nodes().get(*id).is_some_and(|node| !node.owners().is_empty()));
    fewest(nodes.len(), &mut found, |count| place(leases, &nodes[count..]));
    Some(plan_for(view, job, &found))
}

/// The gang's pending placement, after any moves of other jobs that it also needs. Either can be on leased nodes.
fn plan_for(view: &Cluster, job: JobId, placed: &Placed) -> Vec<Decision> {
    let Placement { places, victims, why, .. } = &placed.placement;
    let (places, victims) = (places.clone(), victims.clone());
    let moves_onto_lease = placed.before.iter().any(|one| {
        matches!(one, Decision::Move { places, .. } if places.iter().any(|place| is_leased(view, place)))
    });
    let last = match moves_onto_lease && !places.iter().any(|place| is_leased(view, place)) {
        true => Decision::Hold { job, places, victims, why: why.clone() },
        false => Decision::Recall { job, places, victims },
    };
    placed.before.iter().cloned().chain([last]).collect()
}

fn is_leased(view: &Cluster, place: &Place) -> bool {
    view.nodes().get(place.node).is_some_and(|node| node.sold.is_some())
}

/// Bisects for the smallest count at which `place` succeeds. `found` is the placement for `most`, and is updated.
fn fewest(most: usize, found: &mut Placed, place: impl Fn(usize) -> Option<Placed>) -> usize {
    let (mut low, mut high) = (0, most);
    while low < high {
        let middle = (low + high) / 2;
        match place(middle) {
            Some(fewer) => (high, *found) = (middle, fewer),
            None => low = middle + 1,
        }
    }
    high
}

/// The first of the `wanted` gangs that gets leased nodes once these leases have returned all nodes but those in `kept`.
fn first(
    view: &Cluster,
    waiting: &Waiting,
    (leases, kept): (&[LeaseId], &[NodeId]),
    wanted: impl Fn(JobId) -> bool,
    may_preempt: impl Fn(JobId) -> bool,
) -> Option<(JobId, Placed)> {
    let (then, mut found) = (Commerce::with_returned(view, leases, kept), None);
    Cycle::new(&then, Some(&waiting.for_all_jobs())).walk(|cycle, job| {
        let candidate = cycle.trial.draft.candidate(job);
        if let Verdict::Placed(placed) = cycle.consider(&candidate)
            && wanted(job.id)
            && (!evicts_gangs(&then, &placed.placement.victims) || may_preempt(job.id))
            // This plan replaces all other decisions, so it would stop all planning if apply kept rejecting it.
            && view.accepts(&plan_for(view, job.id, &placed))
        {
            found = Some((job.id, placed));
        }
        found.is_none()
    });
    found
}

/// Whether the nodes of several leases are overdue because the operator's command fails. Ending more leases would then
/// cost buyers their nodes and start no job.
fn hand_backs_fail(view: &Cluster) -> bool {
    let late = Commerce::moving_nodes(view)
        .filter(|node| node.sold.as_ref().is_some_and(|tenure| tenure.is_late));
    let mut failing =
        late.filter_map(|node| view.commerce().lease_on(node)).filter(|lease| lease.failures > 0);
    failing.next().is_some_and(|first| failing.any(|other| other.id != first.id))
}

fn evicts_gangs(view: &Cluster, victims: &[AllocationId]) -> bool {
    let stays = |id| {
        view.allocations().get(id).is_some_and(|one| one.stop.is_none() && !one.is_provisional())
    };
    victims.iter().any(|id| view.is_gang(*id) && stays(*id))
}
