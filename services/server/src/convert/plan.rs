//! Converts the planner's results.

use rowen_api::v1;
use rowen_placement::{Becomes, DryRun, Explanation, LeaseChange, LeaseLoss, WhatIf};
use rowen_state::{
    Cluster,
    messages::{Asks, Reader, Words},
    model::reasons::{Constraint, Start},
    scheduler::jobs::{Job, JobSpec},
};

use super::{
    job_labels, job_state_to_proto, node_name, on_wire, ordinals, owner_to_proto, reason_to_proto,
};

/// Where a job would be placed, and which jobs it would evict.
pub(crate) fn dry_run_to_proto(
    view: &Cluster,
    spec: &JobSpec,
    planned: DryRun,
    words: Words<'_>,
) -> v1::PlanJobResponse {
    let reason = words.wait(&planned.reason, Asks::Job(spec));
    let node_name = |id| node_name(view, id);
    v1::PlanJobResponse {
        fits_now: planned.fits_now,
        fits_by_eviction: planned.fits_by_eviction,
        tasks: (0..)
            .zip(&planned.places)
            .map(|(rank, place)| v1::Task {
                rank,
                node: node_name(place.node),
                gpus: ordinals(place.gpus),
                phase: "planned".into(),
                ..Default::default()
            })
            .collect(),
        victims: planned
            .victims
            .iter()
            .filter_map(|id| view.allocations().get(*id))
            .map(|victim| v1::Victim {
                owner: Some(owner_to_proto(view, victim)),
                node: node_name(victim.tasks[0].node),
                gpus: ordinals(victim.tasks[0].gpus),
                gpu_milli: on_wire(victim.resources.gpu_milli),
                notice_ms: victim.notice_ms,
                all_nodes: victim.tasks.iter().map(|task| node_name(task.node)).collect(),
                all_gpus: victim.tasks.iter().map(|task| task.gpus.count()).sum(),
            })
            .collect(),
        job_labels: job_labels(view, planned.victims.iter().copied(), []),
        start_in_ms: planned.start_in_ms.unwrap_or(0),
        why: reason_to_proto(&reason),
        reason: reason.sentence,
        index: view.applied(),
        span: planned.span,
        planned_start_ms: match planned.reason.start {
            Start::By(start) => Some(start.by_ms),
            Start::Unknown | Start::Kept => None,
        },
        leases: planned.leases.iter().map(lease_change).collect(),
        preempted_unix_ms: planned.preempted_ms,
        spare_nodes: planned.spares.into_iter().map(node_name).collect(),
    }
}

/// Why a job waits, or why it was placed where it is.
pub(crate) fn explanation_to_proto(
    job: &Job,
    explained: Explanation,
    words: Words<'_>,
) -> v1::WhyJobResponse {
    let summary = words.summary(job, &explained.summary);
    let constraint = |what: Option<Constraint>| match what {
        Some(what) => (what.words().to_owned(), what.code().to_owned()),
        None => Default::default(),
    };
    let (mut binding_constraint, binding_code) = constraint(explained.constraint);
    // A buyer's job is planned on the buyer's nodes alone.
    if job.spec.is_leased()
        && matches!(explained.constraint, Some(Constraint::Fabric | Constraint::NoNodes))
    {
        binding_constraint = "the leased nodes of its tenant".into();
    }
    v1::WhyJobResponse {
        id: job.id.0,
        state: job_state_to_proto(job.state).into(),
        why: reason_to_proto(&summary),
        summary: summary.sentence,
        binding_constraint,
        binding_code,
        restore_wait_ms: None,
        queue_position: explained.queue_position,
        queue_length: explained.queue_length,
        levels: explained
            .levels
            .into_iter()
            .map(|level| {
                let (bound_by, bound_by_code) = constraint(level.bound_by);
                v1::LevelReason {
                    level: level.level.to_string(),
                    considered: level.considered,
                    could_if_empty: level.could_if_empty,
                    nearest: level.nearest,
                    nearest_lacks_gpus: u32::try_from(level.nearest_lacks_gpus).unwrap_or(u32::MAX),
                    bound_by,
                    bound_by_code,
                }
            })
            .collect(),
        cheapest_change: words.changes(&explained.changes),
        start_estimate_ms: explained.start_estimate_ms,
        decided_index: job.reason_index,
        awaited_nodes: Default::default(),
        tolerated_nodes: Default::default(),
        tolerance_ms: 0,
    }
}

/// What some changes of the cluster would lead to. `drained`: the nodes that the changes would drain.
pub(crate) fn what_if_to_proto(
    view: &Cluster,
    found: WhatIf,
    drained: Vec<String>,
) -> v1::WhatIfResponse {
    let [idle_before_gpus, idle_after_gpus] = found.idle_gpus;
    let fillers = found.fillers.into_iter().map(|filler| v1::WhatIfFiller {
        name: filler.name,
        instances_before: filler.instances[0],
        instances_after: filler.instances[1],
        evicted: filler.evicted,
    });
    let words = Words::new(view, Reader::Everything);
    let jobs = found.jobs.into_iter().map(|job| v1::WhatIfJob {
        id: job.id.0,
        label: view.jobs().get(job.id).map_or("new".into(), |row| words.label(row)),
        user: view.jobs().get(job.id).map(|row| view.user_of_job(row).name).unwrap_or_default(),
        // The state's clock stands still between entries, but a job that has just started has work to lose too.
        lost_gpu_ms: view.jobs().get(job.id).map_or(0, |row| {
            view.unsaved_gpu_ms(row).max((row.state.has_gpus() && row.spec.gpus() > 0).into())
        }),
        name: job.name,
        new: job.new,
        becomes: word(job.becomes).into(),
        why: reason_to_proto(&job.reason),
        reason: match job.stopped {
            Some(stopped) => format!("{}; then {}", stopped.sentence, job.reason.sentence),
            None => job.reason.sentence,
        },
        nodes: job.nodes,
        span: job.span,
        after_ms: job.after_ms,
        gpus: job.gpus.try_into().unwrap_or(u32::MAX),
    });
    v1::WhatIfResponse {
        jobs: jobs.collect(),
        fillers: fillers.collect(),
        drained,
        idle_before_gpus,
        idle_after_gpus,
        index: view.applied(),
        open: found.open,
        leases: found.leases.iter().map(lease_change).collect(),
    }
}

fn lease_change(change: &LeaseChange) -> v1::LeaseChange {
    let becomes = match change.loss {
        LeaseLoss::Ends => "ends",
        LeaseLoss::Shrinks => "shrinks",
        LeaseLoss::Degrades => "degrades",
    };
    v1::LeaseChange { lease: change.id.0, becomes: becomes.into(), lost_gpus: change.gpus }
}

fn word(becomes: Becomes) -> &'static str {
    match becomes {
        Becomes::Starts => "starts",
        Becomes::Moves => "moves",
        Becomes::Requeues => "requeues",
        Becomes::Waits => "waits",
        Becomes::Ends => "ends",
    }
}
