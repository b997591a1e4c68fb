//! The crate's entry points for computing a plan, used by the leader, the simulator and the tests.

use std::collections::BTreeMap;

use rowen_state::{Cluster, Decision, JobId, Plan, PlannedStart, Start, Wait};

use crate::{
    cycle::{Cycle, Verdict},
    recall::recall,
    waiting::{MAX_DECISIONS, Waiting},
};

/// Everything that one cycle proposes for the view as it is. The same view always gives the same plan.
pub fn plan(view: &Cluster) -> Plan {
    plan_new(view, None).0
}

/// The plan for the jobs that were submitted since the cycle that left `waiting`, if nothing else has happened. Other jobs are not looked at.
/// Also gives what this cycle leaves to the next.
pub fn plan_new(view: &Cluster, waiting: Option<&Waiting>) -> (Plan, Option<Waiting>) {
    let (mut decisions, kept_for) = Cycle::new(view, waiting).run();
    if let (Some(waiting), Some(kept_for)) = (waiting, &kept_for)
        && (waiting.gives_back(kept_for) || evicts_minimum(view, &decisions))
    {
        return plan_new(view, None);
    }
    if let Some(recall) = recall(view, &decisions) {
        return (Plan { based_on: view.applied(), decisions: vec![recall] }, None);
    }
    for buyer in view.waiting_buyers() {
        if decisions.len() < MAX_DECISIONS {
            decisions.extend(Cycle::new(&view.of_buyer(buyer), None).run().0);
        }
    }
    let plan = view.plan_in_words(Plan { based_on: view.applied(), decisions });
    let waiting = kept_for.and_then(|kept_for| Waiting::after(view, &plan, kept_for));
    (plan, waiting)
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

/// The planned starts of gangs that wait, for the first ones of each queue and as far as time limits tell them.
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
