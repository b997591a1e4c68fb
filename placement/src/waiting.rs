//! Remembers waiting gangs between cycles, so that the planner reconsiders them only after a change that could let one
//! start.
//!
//! Submitting a job frees no resources, so gangs that were waiting still cannot start. The next cycle considers only
//! the new job, after the few gangs for which GPUs are set aside. Any other event, including the passage of time, may
//! let any gang start, so all gangs are reconsidered.

use std::collections::BTreeMap;

use rowen_state::{Cluster, Decision, JobId, Plan};

use crate::grant::Grant;

/// A plan has at most about this many decisions, and the next cycle decides the rest. A caller plans again after each commit, until a
/// plan is empty.
pub const MAX_DECISIONS: usize = 4_096;

/// Gangs for which GPUs are kept while they wait, and which. None: a reservation or the limit of its queue keeps them.
pub(crate) type KeptFor = BTreeMap<JobId, Vec<Grant>>;

/// What one planning cycle leaves to the next.
#[derive(Clone, Debug)]
pub struct Waiting {
    /// All jobs up to this one were looked at.
    newest: JobId,
    /// Later gangs are tried beside these.
    kept_for: KeptFor,
}

impl Waiting {
    /// `None`: the next cycle has to look at all gangs. It has to if the plan was cut, if the plan evicts something, or if queues are
    /// guaranteed shapes.
    pub(crate) fn after(view: &Cluster, plan: &Plan, kept_for: KeptFor) -> Option<Waiting> {
        let only_takes = |decision: &Decision| {
            matches!(
                decision,
                Decision::Start { .. }
                    | Decision::Wait { .. }
                    | Decision::StartInstance { .. }
                    | Decision::StartFallback { .. }
                    | Decision::Unfilled { .. }
            )
        };
        let whole = plan.decisions.len() < MAX_DECISIONS && plan.decisions.iter().all(only_takes);
        let newest = view.meta().last_job;
        (whole && !view.has_cells()).then_some(Waiting { newest: JobId(newest), kept_for })
    }

    /// Whether a gang was looked at before.
    pub(crate) fn knows(&self, job: JobId) -> bool {
        job <= self.newest
    }

    /// Whether a gang is to be looked at after a submission.
    pub(crate) fn concerns(&self, job: JobId) -> bool {
        !self.knows(job) || self.kept_for.contains_key(&job)
    }

    /// Whether GPUs that were kept for a gang no longer are, because a new job took some of them. Jobs that have waited longer than the new
    /// ones may want the rest, so all are to be looked at.
    pub(crate) fn gives_back(&self, kept_for: &KeptFor) -> bool {
        let gpus =
            |on: &[Grant]| on.iter().map(|grant| (grant.pos, grant.gpus)).collect::<Vec<_>>();
        let still = |(job, before): (&JobId, &Vec<Grant>)| {
            kept_for.get(job).is_some_and(|now| gpus(now) == gpus(before))
        };
        !self.kept_for.iter().all(still)
    }
}
