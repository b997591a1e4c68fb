//! Attributes the planner's panics to jobs and fillers, which later cycles skip so that the rest of the cluster is still
//! scheduled. This module does not log or report anything.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use rowen_state::{
    Cluster,
    model::{
        FillerId, JobId,
        reasons::{Start, Wait, Why},
    },
    scheduler::{jobs::JobState, plans::Decision},
};

/// A skipped subject is tried again after this time, because a panic usually depends on the rest of the state too.
const RETRY_MS: u64 = 60_000;

/// A job or a filler that the planner makes decisions for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A job, an array task or a replica.
    Job(JobId),
    /// A filler.
    Filler(FillerId),
}

/// The panics that affect planning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Panics {
    /// The subjects that cycles skip, with the time of the last attempt.
    pub(crate) skipped: BTreeMap<Subject, u64>,
    pub(crate) is_fatal: bool,
    /// The cycle gave up while it still found further subjects to skip.
    pub(crate) is_unfinished: bool,
}

impl Panics {
    /// The jobs and fillers for which planning panics.
    pub fn skipped(&self) -> impl Iterator<Item = Subject> {
        self.skipped.keys().copied()
    }

    /// Whether the last cycle has produced no plan, because skipping jobs and fillers did not prevent a panic.
    pub fn is_fatal(&self) -> bool {
        self.is_fatal
    }

    /// Whether the next cycle should begin at once, because it can skip more than the last one.
    pub fn is_unfinished(&self) -> bool {
        self.is_unfinished
    }

    pub(crate) fn skips(&self, subject: Subject) -> bool {
        self.skipped.contains_key(&subject)
    }

    /// The decisions that record why the skipped subjects wait.
    pub(crate) fn reasons(&self, view: &Cluster) -> impl Iterator<Item = Decision> {
        let reason = |subject| match subject {
            Subject::Job(id) => {
                let (job, reason) = (view.jobs().get(id)?, skipped_wait());
                (job.state == JobState::Queued && job.is_eligible() && !view.is_told(job, &reason))
                    .then_some(Decision::Wait { job: id, reason })
            }
            Subject::Filler(id) => {
                let reason = Some(Why::PlannerFailed);
                (!view.is_told_of(view.fillers().get(id)?, reason.as_ref()))
                    .then_some(Decision::Unfilled { filler: id, reason })
            }
        };
        self.skipped().filter_map(reason)
    }

    /// The panics that the next cycle must avoid. It retries only one subject, so that many cannot slow every cycle.
    pub(crate) fn for_next_cycle(&self, view: &Cluster) -> Panics {
        let mut skipped = self.skipped.clone();
        skipped.retain(|subject, _| match *subject {
            Subject::Job(id) => view.jobs().get(id).is_some_and(|job| !job.state.ended()),
            Subject::Filler(id) => view.fillers().contains(id),
        });
        let oldest = skipped.iter().map(|(subject, at_ms)| (*at_ms, *subject)).min();
        if let Some((at_ms, subject)) = oldest
            && view.now_ms().abs_diff(at_ms) >= RETRY_MS
        {
            skipped.remove(&subject);
        }
        Panics { skipped, ..Panics::default() }
    }
}

/// The reason of a skipped job.
pub(crate) fn skipped_wait() -> Wait {
    Wait { why: Why::PlannerFailed, start: Start::Unknown }
}

/// Runs `work`. If it panics, the panic continues with `subject` as its payload. The panic hook has already printed
/// the message by then.
pub(crate) fn blame<T>(subject: Subject, name: &str, work: impl FnOnce() -> T) -> T {
    let work = || {
        rowen_planted::panic_for(name);
        work()
    };
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| resume_unwind(Box::new(subject)))
}
