//! The crate's entry points for computing a plan, used by the leader, the simulator and the tests.

use std::{collections::BTreeMap, sync::Arc};

use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::{
        JobId,
        reasons::{PlannedStart, Start, Wait},
    },
    scheduler::plans::{Decision, Plan},
};

use crate::{
    cycle::{Cycle, Finished, Verdict},
    recall::recall,
    waiting::{Considered, MAX_DECISIONS, Waiting},
};

/// Computes a plan without the results of earlier cycles. The same view always produces the same plan.
pub fn plan(view: &Cluster) -> Plan {
    plan_new(view, &Waiting::default()).0
}

/// Computes a plan with the results of the previous cycle, and returns the results for the next one. If anything other
/// than a submission has happened since that cycle, pass [`Waiting::for_all_jobs`].
pub fn plan_new(view: &Cluster, previous: &Waiting) -> (Plan, Waiting) {
    let Finished { mut decisions, kept_for, mut waiting } = Cycle::new(view, Some(previous)).run();
    let considered = previous.considered.as_deref();
    if let (Some(considered), Some(kept_for)) = (considered, &kept_for)
        && (considered.is_displaced_in(kept_for) || evicts_minimum(view, &decisions))
    {
        let (plan, next) = plan_new(view, &waiting);
        return (plan, Waiting { searches: waiting.searches + next.searches, ..next });
    }
    let is_new = |job| considered.is_none_or(|considered| !considered.contains(job));
    // A recall replaces all other decisions, and could give away what a restart has kept. It follows in the next plan.
    let defers_recall = !view.commerce().leases().is_empty() && restarts(view, &decisions);
    let kept_for = kept_for.filter(|_| !defers_recall);
    if !defers_recall && let Some(decisions) = recall(view, &waiting, &decisions, is_new) {
        return (Plan { based_on: view.applied(), decisions }, waiting);
    }
    for buyer in view.commerce().waiting_buyers() {
        if decisions.len() < MAX_DECISIONS {
            let own = Commerce::of_buyer(view, buyer);
            let mut cycle = Cycle::new(&own, None);
            cycle.ledger.panics = previous.panics.clone();
            decisions.extend(cycle.run().decisions);
        }
    }
    decisions.extend(previous.panics.reasons(view));
    let plan = view.plan_in_words(Plan { based_on: view.applied(), decisions });
    waiting.considered =
        kept_for.and_then(|kept_for| Considered::after(view, &plan, kept_for)).map(Arc::new);
    (plan, waiting)
}

/// Whether an interrupted job gets its next attempt.
fn restarts(view: &Cluster, decisions: &[Decision]) -> bool {
    decisions.iter().any(|decision| match decision {
        Decision::Start { job, .. } => view.jobs().get(*job).is_some_and(|job| job.keeps_gpus()),
        Decision::Swap { .. } => true,
        _ => false,
    })
}

/// Whether a gang evicts an instance of a filler that has a minimum. Its successor has to start in the same plan, or the instance
/// cannot serve on until that is ready.
fn evicts_minimum(view: &Cluster, decisions: &[Decision]) -> bool {
    let victims = decisions.iter().flat_map(|decision| match decision {
        Decision::Hold { victims, .. } => &victims[..],
        _ => &[],
    });
    let mut fillers =
        victims.filter_map(|id| view.fillers().get(view.allocations().get(*id)?.owner.filler()?));
    fillers.any(|filler| filler.min_instances() > 0)
}

/// The expected start times of the waiting gangs with a backfill reservation, where time limits determine them.
pub fn planned_starts(view: &Cluster) -> BTreeMap<JobId, PlannedStart> {
    let mut starts = BTreeMap::new();
    Cycle::new(view, None).walk(|cycle, job| {
        let candidate = cycle.trial.draft.candidate(job);
        let verdict = cycle.consider(&candidate);
        if let Verdict::Wait(Wait { start: Start::By(start), .. }) = verdict {
            starts.insert(job.id, start);
        }
        true
    });
    starts
}
