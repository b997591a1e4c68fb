//! The phase of a planning cycle that places jobs without GPUs.

use rowen_state::model::reasons::{Start, Wait, Why};

use super::{Cycle, Verdict};
use crate::{
    ask::Candidate,
    book::order::Order,
    passes::{backfill, request},
};

impl<'a> Cycle<'a> {
    /// Considers every queued job without GPUs. Returns false if the plan ended early.
    pub(super) fn place_cpu_jobs(&mut self) -> bool {
        let view = self.ledger.view;
        if view.cpu_queue().next().is_none() {
            return true;
        }
        let order = self.begin_cpu_jobs();
        let is_complete = self.walk_in(order, |cycle, job| {
            if cycle.decisions.is_full() {
                return false;
            }
            if !cycle.guarantees.decided.contains(&job.id) {
                let candidate = cycle.trial.draft.candidate(job);
                let verdict = cycle.consider(&candidate);
                cycle.decisions.add(view, job, verdict);
            }
            true
        });
        is_complete && !self.decisions.needs_rows
    }

    /// Ends the phase of the gangs. Returns the queued jobs without GPUs.
    pub(super) fn begin_cpu_jobs(&mut self) -> Order<'a> {
        self.ledger.book.charge_running_cpu_jobs();
        self.ledger.book.forget_served();
        // From here on, each placement updates the capacity, which is cheaper than computing it for each job.
        self.ledger.cpu_rooms_mut(&self.trial.draft);
        Order::of(self.ledger.view, &self.ledger.remaining, self.ledger.view.cpu_queue())
    }

    /// Like [`Cycle::place`], without the passes that concern only GPUs.
    pub(super) fn place_cpu_job(&mut self, job: &Candidate<'_>) -> Verdict {
        let (view, spec) = (self.ledger.view, job.spec);
        if let Err(why) = self.ledger.book.admit_job(job) {
            return Verdict::wait(why);
        }
        let flags =
            [spec.resources.preemptible, view.borrowing_claim(spec).is_some(), spec.needs_port()];
        let kind = (job.ask, spec.queue.clone(), spec.time_limit_ms, spec.notice_ms, flags);
        let kind = spec.roles().is_none().then_some(kind);
        let known = kind.as_ref().and_then(|kind| self.searches.lacking_cores.get(kind)).cloned();
        let why = match known {
            // An equal job has found no reservation, so this one cannot either.
            Some(wait) if wait.start == Start::Unknown => return Verdict::Wait(wait),
            Some(wait) => wait.why,
            None => {
                self.trial.complete_host_bookings(&self.ledger);
                let found = self.beside_gangs(job, Some(job)).or_else(|| {
                    backfill::try_in_calendar_reservation(&self.ledger, &mut self.trial, job)
                        .map(Into::into)
                });
                if let Some(found) = found {
                    return self.commit(job, found);
                }
                request::why_not(&self.ledger, &mut self.trial.draft, job)
            }
        };
        let wait = Wait { start: self.reserve_cpu_start(job, &why), why };
        self.searches.lacking_cores.extend(kind.map(|kind| (kind, wait.clone())));
        Verdict::Wait(wait)
    }

    /// Like [`Cycle::reserve_start`]. A job with one required replica receives the reservation of that replica.
    fn reserve_cpu_start(&mut self, job: &Candidate<'_>, why: &Why) -> Start {
        let required = job.spec.roles().into_iter().flat_map(|roles| roles.required());
        let [role] = required.collect::<Vec<_>>()[..] else { return self.reserve_start(job, why) };
        let spec = &job.spec.replica(role, None);
        let ask = self.trial.draft.ask(spec, false);
        self.reserve_start(&Candidate { spec, ask, ..*job }, why)
    }
}
