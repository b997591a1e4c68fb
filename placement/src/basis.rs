//! The input of a question: a view, and optionally the backfill reservations that the planner has already found.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, OnceLock},
};

use rowen_state::{Cluster, model::JobId, scheduler::plans::Plan};

use crate::{cycle::Cycle, panics::Subject, plan::plan_new, waiting::Waiting};

/// The state that a question is about. A plain view converts to a basis that searches for every reservation again, and
/// that contains no panic.
#[derive(Clone, Debug)]
pub struct Basis<'a> {
    view: &'a Cluster,
    waiting: Option<Waiting>,
    contains_panics: bool,
    pub(crate) needed: NeededNodes,
}

/// When waiting gangs need each node of one view. The first question about a sale computes these times, and all clones
/// share them.
#[derive(Clone, Debug, Default)]
pub struct NeededNodes(pub(crate) Arc<OnceLock<Arc<[u64]>>>);

impl NeededNodes {
    /// Whether a question has computed the times.
    pub fn is_known(&self) -> bool {
        self.0.get().is_some()
    }
}

impl<'a> Basis<'a> {
    /// A basis that reuses the reservations in `waiting`. They can come from any earlier or later view, because each
    /// one is checked against `view` before it is used.
    pub fn new(view: &'a Cluster, waiting: &Waiting) -> Self {
        Basis { waiting: Some(waiting.for_all_jobs()), contains_panics: true, ..view.into() }
    }

    /// Shares `needed` with other questions. Unlike reservations, it is not checked, so they must have the same view.
    #[must_use]
    pub fn sharing(self, needed: NeededNodes) -> Self {
        Basis { needed, ..self }
    }

    /// The state.
    pub fn view(&self) -> &'a Cluster {
        self.view
    }

    /// The reservations of all waiting gangs in this view, for a replica that does not run the planner.
    pub fn reservations(&self) -> Waiting {
        let walk = |previous: &Waiting| {
            let mut cycle = Cycle::new(self.view, Some(previous));
            cycle.gangs_before(|_, _| false);
            ((), cycle.finish(false).waiting)
        };
        self.waiting.clone().unwrap_or_default().contain(self.view, walk).1
    }

    /// Whether the planner skips a job, because planning it panics.
    pub(crate) fn skips(&self, job: JobId) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| waiting.panics.skips(Subject::Job(job)))
    }

    /// A basis for an unrelated view, which shares only the skipped jobs with this one.
    pub(crate) fn on<'b>(&self, view: &'b Cluster) -> Basis<'b> {
        let skipped = |old: &Waiting| Waiting { panics: old.panics.clone(), ..Waiting::default() };
        let waiting = self.waiting.as_ref().map(skipped);
        Basis { waiting, contains_panics: self.contains_panics, ..view.into() }
    }

    /// Answers a question about a job that waits. Returns `None` if the planner makes no plans, or if the question panics.
    pub(crate) fn unless_failed<T>(&self, answer: impl FnOnce() -> T) -> Option<T> {
        if !self.contains_panics {
            return Some(answer());
        }
        let is_fatal = self.waiting.as_ref().is_some_and(|waiting| waiting.panics.is_fatal());
        (!is_fatal).then(|| catch_unwind(AssertUnwindSafe(answer)).ok())?
    }

    pub(crate) fn cycle(&self) -> Cycle<'_> {
        self.cycle_on(self.view)
    }

    /// A cycle for a modified copy of the view.
    pub(crate) fn cycle_on<'c>(&'c self, view: &'c Cluster) -> Cycle<'c> {
        Cycle::new(view, self.waiting.as_ref())
    }

    /// Plans `view`, which is this basis's view or a modified copy, and keeps the reservations for the next call.
    pub fn plan(&mut self, view: &Cluster) -> Plan {
        let previous = self.waiting.take().unwrap_or_default();
        // A follower has not seen the panics of fillers, and a modified view can have new ones.
        let (plan, waiting) = if self.contains_panics {
            let (plan, waiting) = previous.contain(view, |previous| plan_new(view, previous));
            (plan.expect("skipping jobs and fillers does not prevent the planner's panic"), waiting)
        } else {
            plan_new(view, &previous)
        };
        self.waiting = Some(waiting.for_all_jobs());
        plan
    }
}

impl<'a> From<&'a Cluster> for Basis<'a> {
    fn from(view: &'a Cluster) -> Self {
        Basis { view, waiting: None, contains_panics: false, needed: NeededNodes::default() }
    }
}
