//! Predicts the result of submitting a job to the current queue, without changing the state.

use std::{cmp::Reverse, collections::BTreeSet};

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    commerce::Commerce,
    model::{
        AllocationId, JobId, NodeId, Place, Principal, Reply, Standing,
        reasons::{Start, Wait, Why},
    },
    scheduler::{
        index::End,
        jobs::{Control, JobSpec},
        nodes::Owner,
        plans::Decision,
    },
};

use super::leases::{LeaseChange, lease_changes};
use crate::{
    basis::Basis,
    capacity::draft::Draft,
    cycle::{Cycle, Placed, Verdict},
    grant::Placement,
    panics::skipped_wait,
    passes::{backfill, request},
    reason::name,
};

/// The most lease reclaims for earlier jobs that a dry run simulates.
const MAX_RECALLS: usize = 8;

/// What would happen if the job were submitted now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DryRun {
    /// Whether the job would start on free GPUs.
    pub fits_now: bool,
    /// Whether the job would start once `victims` and the allocations that are already stopping have stopped.
    pub fits_by_eviction: bool,
    /// The place of each worker, ordered by rank. Empty if the job would wait.
    pub places: Vec<Place>,
    /// The spare nodes that would be reserved for the job.
    pub spares: Vec<NodeId>,
    /// The allocations that would be preempted.
    pub victims: Vec<AllocationId>,
    /// The longest grace period that the job would wait for. `None` if it would stay queued.
    pub start_in_ms: Option<u64>,
    /// The reason for the placement, or the reason for waiting with the expected start time.
    pub reason: Wait,
    /// The smallest domain that contains all workers, such as `block b1-leaf`. Empty if the job would wait.
    pub span: String,
    /// The spot leases that it would reclaim.
    pub leases: Vec<LeaseChange>,
    /// When it would be preempted because a future lease takes its nodes, unix time.
    pub preempted_ms: Option<u64>,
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
            leases: Vec::new(),
            preempted_ms: None,
        }
    }
}

/// Predicts the result of a submission. The new job is considered at its place in the scheduling order.
pub fn dry_run<'a>(basis: impl Into<Basis<'a>>, spec: &JobSpec) -> DryRun {
    let basis = basis.into();
    let found = basis.unless_failed(|| dry_run_on(&basis, spec));
    found.unwrap_or_else(|| DryRun::waiting(skipped_wait()))
}

/// Why a job with GPUs or roles would not fit even if the cluster were empty.
pub fn never_fits<'a>(basis: impl Into<Basis<'a>>, spec: &JobSpec) -> Option<Why> {
    let basis = basis.into();
    let draft = &mut basis.cycle().trial.draft;
    let candidate = draft.new_candidate(spec);
    request::never(draft, &candidate)
}

fn dry_run_on(basis: &Basis<'_>, spec: &JobSpec) -> DryRun {
    let view = basis.view();
    if let Some(buyer) = view.commerce().buyer_named(&spec.tenant).filter(|_| spec.is_leased()) {
        let mut spec = JobSpec { queue: "default".into(), ..spec.clone() };
        *spec.control.checkpoint_on_notice = None; // A buyer's job never starts provisionally.
        return dry_run(&Commerce::of_buyer(view, buyer.id), &spec);
    }
    let mut found = without_leases(basis, spec);
    if !found.fits_now
        && let Some(recalling) = recalling(basis.clone(), spec)
    {
        found = recalling;
    }
    let taken_ms = found.places.iter().filter_map(|place| view.sold_from_ms(place.node)).min();
    let end_ms =
        End::of_new(spec, view.now_ms() + found.start_in_ms.unwrap_or(0)).unwrap_or(u64::MAX);
    let leave_ms = view.leaves_for_lease_ms(spec).saturating_sub(view.now_ms());
    let is_during_run = |at_ms: &u64| (view.now_ms() + 1..end_ms).contains(at_ms);
    found.preempted_ms = taken_ms.filter(is_during_run).map(|at_ms| at_ms.saturating_sub(leave_ms));
    found
}

/// The outcome if the job would reclaim leased nodes. The job is submitted to a copy of the state, which is then planned.
fn recalling(mut basis: Basis<'_>, spec: &JobSpec) -> Option<DryRun> {
    let view = basis.view();
    if view.commerce().spot_leases().next().is_none()
        && Commerce::moving_nodes(view).next().is_none()
    {
        return None;
    }
    let apply = |cluster: &mut Cluster, command| {
        let principal =
            Principal { standing: Standing::RunsIt, user: spec.user.clone(), .."dry-run".into() };
        let entry = Entry { at_ms: view.now_ms(), principal, request: None, command };
        cluster.apply(cluster.applied() + 1, &entry).answer?.ok()
    };
    let control = Box::new(Control { roles: spec.control.roles.clone(), ..Control::default() });
    let (mut copy, spec) = (view.clone(), JobSpec { run: Box::default(), control, ..spec.clone() });
    let Reply::Job(id) = apply(&mut copy, Command::SubmitJob(spec))? else { return None };
    // A plan reclaims leases for at most one job, and earlier jobs take precedence.
    for _ in 0..MAX_RECALLS {
        let (before, plan) = (copy.clone(), basis.plan(&copy));
        let [.., Decision::Recall { job, .. }] = plan.decisions[..] else { return None };
        apply(&mut copy, Command::CommitPlan(plan))?;
        if job == id {
            let hold = copy.pending_placement(copy.jobs().get(id)?)?;
            let within_ms = hold.deadline_ms - hold.since_ms;
            let runs = |id: &AllocationId| {
                view.allocations().get(*id).is_some_and(|one| one.stop.is_none())
            };
            let span = Draft::new(view)
                .span(hold.places.iter().filter_map(|place| view.pos_of(place.node)));
            return Some(DryRun {
                fits_by_eviction: true,
                places: hold.places.clone(),
                victims: hold.victims.iter().copied().filter(runs).collect(),
                start_in_ms: Some(within_ms),
                span: span.map_or_else(String::new, |domain| name(view.index(), domain)),
                leases: lease_changes(&before, &copy),
                ..DryRun::waiting(Wait {
                    why: Why::LeasesReturn { within_ms },
                    start: Start::Unknown,
                })
            });
        }
    }
    None
}

fn without_leases(basis: &Basis<'_>, spec: &JobSpec) -> DryRun {
    let (view, mut cycle) = (basis.view(), basis.cycle());
    let rest = cycle.ledger.remaining.of(JobId::default(), spec);
    let verdict = cycle.consider_new(spec, &|remaining, job| {
        let own = view.queues().is_empty() || job.spec.queue == spec.queue;
        let rank = |priority, rest| (Reverse(priority), rest);
        let theirs = rank(job.spec.priority, remaining.of(job.id, &job.spec));
        own && theirs > rank(spec.priority, rest)
    });
    let candidate = cycle.trial.draft.new_candidate(spec);
    let is_over_budget = verdict.lacks_budget();
    let may_borrow = is_over_budget || (verdict.lacks_room() && spec.may_run_provisionally(view));
    let provisional =
        may_borrow.then(|| cycle.place_provisionally(&candidate, is_over_budget)).flatten();
    match provisional.unwrap_or(verdict) {
        Verdict::Wait(mut reason) => {
            let is_limited = matches!(
                reason.why,
                Why::OverLimit { .. }
                    | Why::OverUserLimit { .. }
                    | Why::AtLimit { .. }
                    | Why::NotLent { .. }
                    | Why::LimitReserved(_)
            );
            if !matches!(reason.start, Start::By(_))
                && !spec.resources.is_cpu_only()
                && spec.roles().is_none()
                && !is_limited
                && let Some(start) = backfill::estimate(&cycle.ledger, &mut cycle.trial, &candidate)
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
    victims.extend(other_replicas(view, &victims));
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

/// The allocations that stop too, because a victim restarts with its whole job.
fn other_replicas(view: &Cluster, victims: &[AllocationId]) -> BTreeSet<AllocationId> {
    let requeued = |victim: &AllocationId| {
        let Owner::Gang { job, .. } = view.allocations().get(*victim)?.owner else { return None };
        let (whole, role) = view.role_of(view.jobs().get(job)?)?;
        (!role.restarts_alone).then_some(whole.id)
    };
    let jobs: BTreeSet<JobId> = victims.iter().filter_map(requeued).collect();
    let all = jobs.into_iter().flat_map(|job| view.tasks_of(job)).filter_map(|row| row.allocation);
    &all.collect::<BTreeSet<_>>() - &victims.iter().copied().collect()
}
