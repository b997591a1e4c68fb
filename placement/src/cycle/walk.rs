//! Visits the queued gangs in scheduling order, either to plan them or to answer a question about one of them.

use std::{cmp::Reverse, collections::BTreeSet};

use rowen_state::scheduler::jobs::{Job, JobSpec, JobState, provisional_jobs};

use super::{Cycle, Selector, Verdict, obstacle};
use crate::{book::order::Order, remaining::Remaining};

impl<'a> Cycle<'a> {
    /// Considers every queued gang. Returns false if the plan ended early, or if it releases GPUs that only the next
    /// cycle can assign.
    pub(super) fn place_gangs(&mut self) -> bool {
        if !self.decisions.releases_nodes {
            self.decide_guaranteed();
            self.regain_guarantees();
        }
        let has_provisional = provisional_jobs(self.ledger.view).next().is_some();
        let is_complete = self.walk_in(self.order_with_provisional(), |cycle, job| {
            if cycle.decisions.is_full() || cycle.decisions.releases_nodes {
                return false;
            }
            if job.state != JobState::Queued {
                // Otherwise, the earlier gangs are skipped below, and have no reservations.
                if !cycle.searches.cells.preempts_gangs() {
                    cycle.confirm(job);
                }
                return true;
            }
            if cycle.decisions.confirms {
                return false;
            }
            if cycle.guarantees.decided.contains(&job.id) {
                return true;
            }
            // The GPUs that preempted guests release may suit this gang, but only the next cycle sees them.
            if cycle.searches.cells.preempts_gangs()
                && !cycle.guarantees.verdicts.contains_key(&job.id)
            {
                return true;
            }
            let candidate = cycle.trial.draft.candidate(job);
            let verdict = cycle.consider(&candidate);
            if verdict.lacks_room() && job.may_start_provisionally(cycle.ledger.view) {
                cycle.provisional.waiting.push(job);
            }
            if verdict.lacks_budget() {
                cycle.provisional.over_budget.push(job);
            }
            if has_provisional
                && matches!(verdict, Verdict::Wait(_))
                && !cycle.kept_for.contains_key(&job.id)
            {
                cycle.provisional.unreserved.insert(job.id);
            }
            let is_known = cycle.considered.is_some_and(|considered| considered.contains(job.id));
            // Only a full cycle changes the reason of a job that was already waiting.
            if !(is_known && matches!(verdict, Verdict::Wait(_))) {
                cycle.decisions.add(cycle.ledger.view, job, verdict);
            }
            true
        });
        is_complete
            && !self.decisions.needs_rows
            && !self.decisions.confirms
            && !self.decisions.releases_nodes
            && !self.searches.cells.preempts_gangs()
    }

    /// Calls `step` for each queued gang in scheduling order. Stops and returns false when `step` does.
    pub(crate) fn walk(&mut self, step: impl FnMut(&mut Self, &'a Job) -> bool) -> bool {
        self.begin(&|_, _| false);
        self.walk_in(self.order(), step)
    }

    /// Considers the gangs that precede the first one that `until` selects, without recording decisions.
    pub(crate) fn gangs_before(&mut self, until: impl Fn(&Remaining<'_>, &Job) -> bool) {
        self.begin(&|_, _| false);
        self.consider_before(self.order(), &until);
    }

    /// Considers a job that has not been submitted. `is_behind` selects the jobs that it would precede.
    pub(crate) fn consider_new(&mut self, spec: &JobSpec, is_behind: &Selector<'_>) -> Verdict {
        let view = self.ledger.view;
        if spec.resources.is_cpu_only() {
            self.gangs_before(|_, _| false);
            let order = self.begin_cpu_jobs().until_new(view, &self.ledger.remaining, spec);
            self.consider_before(order, is_behind);
            let candidate = self.trial.draft.new_candidate(spec);
            return self.consider(&candidate);
        }
        let is_first = !self.begin(is_behind).contains(spec.queue.as_str());
        let candidate = self.trial.draft.new_candidate(spec);
        if let Some(why) = obstacle(&self.ledger.book, &candidate) {
            return Verdict::wait(why);
        }
        // Later reservations would take the cores of its roles without GPUs.
        if spec.roles().is_some()
            && spec.gpus() > 0
            && let Some(verdict) = self.start_with(&candidate, |cycle| cycle.in_shape(&candidate))
        {
            return verdict;
        }
        if is_first && self.may_honor_guarantees() {
            self.guarantees.is_active = true;
            let verdict = self.by_guarantee(&candidate);
            self.guarantees.is_active = false;
            if let Some(verdict) = verdict {
                return verdict;
            }
        }
        self.consider_before(self.order().until_new(view, &self.ledger.remaining, spec), is_behind);
        self.consider(&candidate)
    }

    /// Runs the first three phases of [`Cycle::run`]. Returns the result of [`Cycle::place_guaranteed`].
    fn begin(&mut self, is_behind: &Selector<'_>) -> BTreeSet<&'a str> {
        self.book_calendar();
        self.recover();
        self.place_guaranteed(is_behind)
    }

    fn consider_before(&mut self, order: Order<'a>, until: &Selector<'_>) {
        self.walk_in(order, |cycle, job| {
            let before = !until(&cycle.ledger.remaining, job);
            if before {
                let candidate = cycle.trial.draft.candidate(job);
                cycle.consider(&candidate);
            }
            before
        });
    }

    /// Calls `step` for each job. Stops and returns false when `step` does.
    pub(super) fn walk_in(
        &mut self,
        mut order: Order<'a>,
        mut step: impl FnMut(&mut Self, &'a Job) -> bool,
    ) -> bool {
        while let Some(job) = order.next(&self.ledger.book) {
            if self.for_job(job, |cycle| step(cycle, job)) == Some(false) {
                return false;
            }
        }
        true
    }

    /// Like [`Cycle::order`], but a full cycle also visits the jobs that run provisionally, which keep their places.
    fn order_with_provisional(&self) -> Order<'a> {
        let view = self.ledger.view;
        if self.considered.is_some() || provisional_jobs(view).next().is_none() {
            return self.order();
        }
        let mut jobs: Vec<&Job> = view.queue().chain(provisional_jobs(view)).collect();
        jobs.sort_by_key(|job| (Reverse(job.spec.priority), job.turn(), job.id));
        Order::of(view, &self.ledger.remaining, jobs.into_iter())
    }

    /// The queued gangs that this cycle considers.
    pub(super) fn order(&self) -> Order<'a> {
        let considered = self.considered;
        let concerned = move |id| considered.is_none_or(|considered| considered.is_needed(id));
        Order::new(self.ledger.view, &self.ledger.remaining, concerned)
    }
}
