//! The phases of a planning cycle that start, confirm and interrupt [provisional attempts](provisional).

use std::collections::BTreeSet;

use rowen_state::{
    model::QueueId,
    scheduler::{
        jobs::{Job, JobState, provisional_jobs},
        plans::Decision,
    },
};

use rowen_state::scheduler::limits::holders;

use super::{Cycle, Verdict};
use crate::{
    ask::Candidate,
    book::{Demand, Right},
    capacity::counts::Pool,
    passes::{provisional, request},
};

impl<'a> Cycle<'a> {
    /// Makes an attempt ordinary if it delays none of the jobs that precede it in the scheduling order.
    pub(super) fn confirm(&mut self, job: &Job) {
        // A job that is held, or waits for a repair, can regain its reservation at any moment.
        let view = self.ledger.view;
        if job.runs_over_budget(view) {
            return;
        }
        let lender = job.provisional_for(view).and_then(|id| view.jobs().get(id));
        let is_paused = lender.is_some_and(|lender| {
            (lender.state == JobState::Queued && !lender.is_eligible())
                || self.provisional.unreserved.contains(&lender.id)
        });
        if !is_paused && self.provisional.reservations.allow(&self.ledger, &self.trial, job) {
            self.decisions.list.push(Decision::Confirm(job.id));
            self.decisions.confirms = true;
        }
    }

    /// Preempts the attempts that would otherwise delay a backfill reservation.
    pub(super) fn interrupt_provisional(&mut self) {
        for job in provisional_jobs(self.ledger.view) {
            self.for_job(job, |cycle| {
                let reservations = &mut cycle.provisional.reservations;
                if let Some(by) = reservations.due(&cycle.ledger, &cycle.trial, job) {
                    cycle.decisions.list.push(Decision::Interrupt { job: job.id, by });
                    cycle.record_victims(job.allocation.as_slice());
                }
            });
        }
    }

    /// Preempts the attempts over budget that keep a job above its user's GPU limit in `queue`, if the job then starts.
    pub(super) fn interrupt_own_borrowers(&mut self, job: &Candidate<'_>, queue: QueueId) {
        let (view, spec) = (self.ledger.view, job.spec);
        let is_own = |other: &Job| {
            other.spec.counted_user() == spec.counted_user()
                && holders::of_job(view, &other.spec).iter().any(|one| one.id == queue)
                && other.runs_over_budget(view)
        };
        let stopping = view.stopping().filter_map(|one| view.jobs().get(one.owner.job()?));
        let (book, demand) = (&self.ledger.book, self.ledger.book.least(job));
        let is_over = |gpus| book.admit(&demand.only(gpus), Right::Own).is_err();
        let (mut gpus, mut victims) = (demand.gpus, Vec::new());
        for other in stopping.chain(provisional_jobs(view)).filter(|other| is_own(other)) {
            if is_over(gpus) {
                gpus = gpus.saturating_sub(other.spec.gpus());
                let is_running = other.stopping.is_none()
                    && other.allocation.is_some_and(|own| !self.ledger.evicted.contains(own));
                victims.extend(is_running.then_some(other));
            }
        }
        if victims.is_empty() || is_over(gpus) {
            return;
        }
        self.trial.complete_bookings(&self.ledger);
        let (draft, smallest) = (&mut self.trial.draft, job.smallest());
        let before = draft.checkpoint();
        let fits = [Pool::Free, Pool::Soon]
            .into_iter()
            .any(|pool| request::place(&self.ledger, draft, &smallest, pool).is_some());
        draft.rollback(before);
        for other in victims.into_iter().filter(|_| fits) {
            self.decisions.list.push(Decision::Interrupt { job: other.id, by: job.id });
            self.record_victims(other.allocation.as_slice());
        }
    }

    /// Starts jobs on the reserved GPUs that no other job can use. Returns false if the plan is full.
    pub(super) fn start_provisional(&mut self) -> bool {
        let mut started = BTreeSet::new();
        let within =
            std::mem::take(&mut self.provisional.waiting).into_iter().map(|job| (job, false));
        let over =
            std::mem::take(&mut self.provisional.over_budget).into_iter().map(|job| (job, true));
        for (job, is_over_budget) in within.chain(over) {
            if self.decisions.is_full() {
                break;
            }
            self.for_job(job, |cycle| {
                let candidate = cycle.trial.draft.candidate(job);
                if let Some(verdict) = cycle.place_provisionally(&candidate, is_over_budget) {
                    cycle.decisions.add(cycle.ledger.view, job, verdict);
                    started.insert(job.id);
                }
            });
        }
        if started.is_empty() {
            return true;
        }
        let is_outdated =
            |one: &Decision| matches!(one, Decision::Wait { job, .. } if started.contains(job));
        self.decisions.list.retain(|one| !is_outdated(one));
        !self.decisions.is_full()
    }

    /// Tries a job that has found no room, or that would exceed a budget.
    pub(crate) fn place_provisionally(
        &mut self,
        job: &Candidate<'_>,
        is_over_budget: bool,
    ) -> Option<Verdict> {
        let (book, gpus) = (&self.ledger.book, job.spec.gpus());
        if (self.ledger.bookings.planned == 0 && !is_over_budget)
            || self.ledger.open().max_gpus < gpus
        {
            return None;
        }
        let demand =
            if is_over_budget { book.least(job) } else { book.demand(job.id, job.spec, gpus) };
        let right = match book.admit(&demand, Right::Eligible) {
            Ok(()) if !is_over_budget => Right::Ordinary,
            Err(why) if is_over_budget && why.may_borrow() => Right::OverBudget,
            _ => return None,
        };
        if self.provisional.starts.is_none() {
            self.provisional.starts = Some(provisional::Starts::new(self.granted(|_| true)));
        }
        self.on_allowed_models(job, |cycle, job| {
            let demand = cycle.ledger.book.demand(job.id, job.spec, gpus);
            if cycle.ledger.book.admit(&demand, right).is_err()
                || cycle.takes_quota_of_reservation(&demand)
            {
                return None;
            }
            let starts = cycle.provisional.starts.as_mut()?;
            let placement =
                starts.place(&cycle.ledger, &cycle.trial.reuse.bookings, job, is_over_budget)?;
            placement.put_on(&mut cycle.trial.draft, &job.ask.claim);
            cycle.provisional.book.iter_mut().for_each(|book| book.take(&demand.only(gpus)));
            Some(cycle.commit(job, placement.into()))
        })
    }

    /// Whether a job would use a limit or a guarantee that a job with a reservation needs. Preempting the attempt returns
    /// neither in time, because a job must be within them before it preempts anything.
    fn takes_quota_of_reservation(&mut self, demand: &Demand<'_>) -> bool {
        let (view, book, id) = (self.ledger.view, &self.ledger.book, demand.id);
        if view.queues().is_empty() {
            return false;
        }
        let reserved = || self.kept_for.keys().filter_map(|id| view.jobs().get(*id));
        let with_others = || {
            let mut all = book.clone();
            for job in reserved().filter(|job| job.id != id) {
                let whole = book.demand(job.id, &job.spec, job.spec.gpus());
                all.release(job.id);
                all.take(&whole.only(whole.gpus));
            }
            all
        };
        let all_started = match self.kept_for.contains_key(&id) {
            true => &with_others(),
            false => self.provisional.book.get_or_insert_with(with_others),
        };
        all_started.admit(&demand.only(demand.gpus), Right::Own).is_err()
            || reserved().any(|job| job.id != id && book.may_uncover(demand.spec, &job.spec))
    }
}
