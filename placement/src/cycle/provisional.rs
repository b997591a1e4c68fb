//! The phases of a planning cycle that start, confirm and interrupt [provisional attempts](provisional).

use std::collections::BTreeSet;

use rowen_state::{
    model::{JobId, QueueId, reasons::Why},
    scheduler::{
        jobs::{Job, JobSpec, JobState, provisional_jobs},
        plans::Decision,
    },
};

use super::{Cycle, Verdict};
use crate::{
    ask::Candidate,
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
                && view.queue_line(&other.spec.queue).iter().any(|one| one.id == queue)
                && other.runs_over_budget(view)
        };
        let stopping = view.stopping().filter_map(|one| view.jobs().get(one.owner.job()?));
        let (mut gpus, mut victims) = (job.least_gpus(), Vec::new());
        for other in stopping.chain(provisional_jobs(view)).filter(|other| is_own(other)) {
            if self.ledger.queues.over_limit(spec, gpus).is_some() {
                gpus = gpus.saturating_sub(other.spec.gpus());
                let is_running = other.stopping.is_none()
                    && other.allocation.is_some_and(|own| !self.ledger.evicted.contains(own));
                victims.extend(is_running.then_some(other));
            }
        }
        if victims.is_empty() || self.ledger.queues.over_limit(spec, gpus).is_some() {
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
        let (queues, Candidate { id, spec, .. }, gpus) =
            (&self.ledger.queues, *job, job.spec.gpus());
        if (self.ledger.bookings.planned == 0 && !is_over_budget)
            || self.ledger.open().max_gpus < gpus
        {
            return None;
        }
        let is_allowed = match is_over_budget {
            true => queues
                .allowances
                .obstacle(id, spec, job.least_gpus())
                .is_some_and(|why| why.may_borrow()),
            false => queues.allowances.obstacle(id, spec, gpus).is_none(),
        };
        if !is_allowed || queues.lacks_slot(id, spec).is_some() {
            return None;
        }
        if self.provisional.starts.is_none() {
            self.provisional.starts = Some(provisional::Starts::new(self.granted(|_| true)));
        }
        self.on_allowed_models(job, |cycle, job| {
            if cycle.takes_quota_of_reservation(job.id, job.spec) {
                return None;
            }
            let starts = cycle.provisional.starts.as_mut()?;
            let placement =
                starts.place(&cycle.ledger, &cycle.trial.reuse.bookings, job, is_over_budget)?;
            placement.put_on(&mut cycle.trial.draft, &job.ask.claim);
            cycle.provisional.queues.iter_mut().for_each(|queues| queues.give(job.spec, gpus));
            Some(cycle.commit(job, placement.into()))
        })
    }

    /// Whether a job would use a limit or a guarantee that a job with a reservation needs. Preempting the attempt returns
    /// neither in time, because a job must be within them before it preempts anything.
    fn takes_quota_of_reservation(&mut self, id: JobId, spec: &JobSpec) -> bool {
        let (view, queues, gpus) = (self.ledger.view, &self.ledger.queues, spec.gpus());
        if view.queues().is_empty() {
            return false;
        }
        let reserved = || self.kept_for.keys().filter_map(|id| view.jobs().get(*id));
        let all_started = self.provisional.queues.get_or_insert_with(|| {
            let mut all = queues.clone();
            reserved().for_each(|job| all.give(&job.spec, job.spec.gpus()));
            all
        });
        let more_gpus = if self.kept_for.contains_key(&id) { 0 } else { gpus };
        queues.refuse(spec, gpus).is_some_and(|why| why != Why::LimitReserved(id))
            || all_started.over_limit(spec, more_gpus).is_some()
            || reserved().any(|job| job.id != id && queues.may_uncover(spec, &job.spec))
    }
}
