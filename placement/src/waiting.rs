//! The results that one planning cycle passes to the next: the jobs that it has considered, and its backfill
//! reservations. The reason and the expected start time of each waiting job are in the state, because plans log them.
//!
//! Submitting a job frees no resources, so gangs that were waiting still cannot start. The next cycle can then be
//! *incremental*: it considers only the new jobs and the few gangs for which GPUs are set aside.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use rowen_state::{
    Cluster,
    model::JobId,
    scheduler::plans::{Decision, Plan},
};

use crate::{
    grant::{Grant, Grants},
    panics::{Panics, Subject},
    reuse::Saved,
};

/// A plan has at most about this many decisions. The caller plans again after each commit, until a plan is empty.
pub const MAX_DECISIONS: usize = 4_096;
/// Each panic wastes a part of a cycle, so one plan gives up after this many. The next plan continues from there.
const MAX_PANICS: usize = 64;

/// The GPUs that are set aside for each waiting gang. The list is empty if a calendar reservation or the queue's limit
/// sets them aside.
pub(crate) type KeptFor = BTreeMap<JobId, Grants>;

/// The results of a planning cycle that later cycles reuse. A clone is cheap. The default value has no results.
#[derive(Clone, Debug, Default)]
pub struct Waiting {
    /// `None` if the next cycle must consider all jobs.
    pub(crate) considered: Option<Arc<Considered>>,
    /// The backfill reservations. They can be offered to a cycle for any view, which checks them.
    pub(crate) saved: Option<Arc<Saved>>,
    pub(crate) searches: usize,
    pub(crate) panics: Arc<Panics>,
}

impl Waiting {
    /// The same results for a cycle that considers all jobs. Use it after any change other than a submission.
    #[must_use]
    pub fn for_all_jobs(&self) -> Waiting {
        Waiting { considered: None, ..self.clone() }
    }

    /// Whether the next cycle considers only new jobs.
    pub fn is_incremental(&self) -> bool {
        self.considered.is_some()
    }

    /// How many times the cycle searched the nodes for a backfill reservation, instead of reusing an earlier result.
    pub fn searches(&self) -> usize {
        self.searches
    }

    /// The panics of the cycle.
    pub fn panics(&self) -> &Panics {
        &self.panics
    }

    /// Runs `cycle` until it returns, and skips one more job or filler after each panic. Returns `None` if that does not
    /// help. A cycle changes nothing outside itself, so a panic leaves no inconsistent data behind.
    pub(crate) fn contain<T>(
        &self,
        view: &Cluster,
        cycle: impl Fn(&Waiting) -> (T, Waiting),
    ) -> (Option<T>, Waiting) {
        let mut panics = self.panics.for_next_cycle(view);
        let known = panics.skipped.len();
        let mut input = match panics == *self.panics {
            true => self.clone(),
            false => Waiting { panics: panics.clone().into(), ..self.for_all_jobs() },
        };
        for _ in 0..MAX_PANICS {
            let payload = match catch_unwind(AssertUnwindSafe(|| cycle(&input))) {
                Ok((result, next)) => return (Some(result), next),
                Err(payload) => payload,
            };
            let Ok(subject) = payload.downcast::<Subject>() else { break };
            panics.skipped.insert(*subject, view.now_ms());
            // The results of earlier cycles may be the cause, so they are dropped.
            input = Waiting { panics: panics.clone().into(), ..Waiting::default() };
        }
        let is_unfinished = panics.skipped.len() == known + MAX_PANICS;
        let panics = Panics { is_fatal: true, is_unfinished, ..panics };
        (None, Waiting { panics: panics.into(), ..Waiting::default() })
    }
}

/// The jobs that a cycle has considered.
#[derive(Debug)]
pub(crate) struct Considered {
    /// The highest ID among them.
    newest: JobId,
    kept_for: KeptFor,
}

impl Considered {
    /// Returns `None` if the next cycle must consider all gangs: the plan is incomplete, it preempts something, or
    /// queues have guaranteed shapes.
    pub(crate) fn after(view: &Cluster, plan: &Plan, kept_for: KeptFor) -> Option<Considered> {
        let frees_nothing = |decision: &Decision| {
            matches!(
                decision,
                Decision::Start { .. }
                    | Decision::Wait { .. }
                    | Decision::StartInstance { .. }
                    | Decision::StartFallback { .. }
                    | Decision::StartWorkers { .. }
                    | Decision::Unfilled { .. }
            )
        };
        let suffices =
            plan.decisions.len() < MAX_DECISIONS && plan.decisions.iter().all(frees_nothing);
        let newest = JobId(view.meta().last_job);
        (suffices && !view.has_cells()).then_some(Considered { newest, kept_for })
    }

    pub(crate) fn contains(&self, job: JobId) -> bool {
        job <= self.newest
    }

    /// Whether an incremental cycle must consider a gang.
    pub(crate) fn is_needed(&self, job: JobId) -> bool {
        !self.contains(job) || self.kept_for.contains_key(&job)
    }

    /// Whether a new job has displaced GPUs that were set aside for a gang. Older jobs may then be able to use the rest.
    pub(crate) fn is_displaced_in(&self, kept_for: &KeptFor) -> bool {
        let gpus = |grant: &Grant| (grant.pos, grant.gpus);
        !self.kept_for.iter().all(|(job, before)| {
            kept_for.get(job).is_some_and(|now| {
                now == before || now.iter().map(gpus).eq(before.iter().map(gpus))
            })
        })
    }
}
