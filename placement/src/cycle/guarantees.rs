//! The phase of a planning cycle that places the gangs that a guaranteed shape or a GPU guarantee covers.

use std::collections::BTreeSet;

use rowen_state::{commerce::Commerce, model::JobId, scheduler::jobs::Job};

use super::{Cycle, Selector, Verdict, obstacle};
use crate::{
    ask::Candidate,
    book::order::Order,
    passes::{cells, request},
    trial::Proposal,
    waiting::MAX_DECISIONS,
};

impl<'a> Cycle<'a> {
    /// Runs the phase, except for the gangs that `is_behind` selects. Returns the queues whose first waiting gang has
    /// not started.
    pub(super) fn place_guaranteed(&mut self, is_behind: &Selector<'_>) -> BTreeSet<&'a str> {
        self.guarantees.is_active = true;
        let (protected, borrowers) = self.restarting_replicas();
        self.restart(&protected);
        self.place_in_shapes();
        let blocked = self.honor_guarantees(is_behind, !borrowers.is_empty());
        self.restart(&borrowers);
        self.guarantees.is_active = false;
        blocked
    }

    /// Closes the nodes of all grants so far to the searches in guaranteed shapes.
    pub(super) fn close_granted_cells(&mut self) {
        let from = std::mem::replace(&mut self.searches.closed_grants, self.ledger.given.len());
        let new = self.ledger.given[from..].iter();
        self.searches.cells.close(new.flat_map(|given| given.reach(&self.trial.draft)));
    }

    /// Tries the guaranteed shapes of a job's queue. Their searches do not see the grants of the other passes.
    pub(super) fn in_shape(&mut self, job: &Candidate<'_>) -> Option<Proposal<'a>> {
        self.ledger.view.has_cells().then_some(())?;
        if !job.is_one_gang() {
            self.close_granted_cells();
        }
        cells::place(&self.ledger, &mut self.trial, &mut self.searches.cells, job)
    }

    /// Places every gang that fits in a guaranteed shape of its queue, before any other gang is placed.
    fn place_in_shapes(&mut self) {
        if !self.ledger.view.has_cells() {
            return;
        }
        self.close_granted_cells();
        let mut order = Order::new(self.ledger.view, &self.ledger.remaining, |_| true);
        while let Some(job) = order.next(&self.ledger.book) {
            if self.guarantees.verdicts.contains_key(&job.id) || self.watts.restricts(&job.spec) {
                continue;
            }
            self.for_job(job, |cycle| {
                cycle.with_keep_of(job.id, |cycle| cycle.place_or_keep_shape(job))
            });
        }
    }

    fn place_or_keep_shape(&mut self, job: &'a Job) {
        let candidate = self.trial.draft.candidate(job);
        if obstacle(&self.ledger.book, &candidate).is_some() {
            return;
        }
        let place = |cycle: &mut Self, job: &Candidate<'_>| {
            cycle.start_with(job, |cycle| {
                cells::place(&cycle.ledger, &mut cycle.trial, &mut cycle.searches.cells, job)
            })
        };
        // A later pass would try the other models too, but without seeing what has been granted in the shape since.
        let verdict = place(self, &candidate).or_else(|| {
            let spec =
                &self.ledger.book.without_full_models(&self.ledger.book.least(&candidate))?;
            let ask = self.trial.draft.ask(spec, candidate.ask.waits);
            place(self, &Candidate { spec, ask, ..candidate })
        });
        if let Some(verdict) = verdict {
            return self.record_guaranteed(job.id, verdict);
        }
        cells::keep(&self.ledger, &mut self.trial.draft, &mut self.searches.cells, &candidate);
    }

    /// Tries the first jobs of each queue for as long as a guarantee covers them. This comes before any backfill
    /// reservation is made for another job, because none may delay them.
    /// Returns the queues whose first waiting gang has not started.
    ///
    /// A job that is billed by the GPU-hour cannot preempt a borrower, so it must not precede the restart of one.
    fn honor_guarantees(
        &mut self,
        is_behind: &Selector<'_>,
        borrowers_restart: bool,
    ) -> BTreeSet<&'a str> {
        let mut blocked = BTreeSet::new();
        if !self.may_honor_guarantees() {
            return blocked;
        }
        let mut order = self.order();
        while let Some(job) =
            order.next(&self.ledger.book).filter(|_| self.guarantees.order.len() < MAX_DECISIONS)
        {
            if is_behind(&self.ledger.remaining, job) {
                order.skip_queue();
                continue;
            }
            let yields = Commerce::yields_to_training(self.ledger.view, &job.spec);
            if yields && borrowers_restart {
                continue;
            }
            let blocks = self.for_job(job, |cycle| !cycle.honor_guarantee(job)) == Some(true);
            if blocks && !yields {
                blocked.insert(job.spec.queue.as_str());
                order.skip_queue();
            }
        }
        blocked
    }

    /// Returns whether the next job of the queue may be tried.
    fn honor_guarantee(&mut self, job: &'a Job) -> bool {
        let candidate = self.trial.draft.candidate(job);
        if self.guarantees.verdicts.contains_key(&job.id)
            || obstacle(&self.ledger.book, &candidate).is_some()
        {
            return true;
        }
        let Some(verdict) = self.by_guarantee(&candidate) else {
            return self.on_allowed_models(&candidate, Self::can_never_start);
        };
        let is_placed = matches!(verdict, Verdict::Placed(_));
        self.record_guaranteed(job.id, verdict);
        is_placed
    }

    pub(super) fn may_honor_guarantees(&self) -> bool {
        self.ledger.book.any_is_owed()
            && !self.searches.cells.preempts_gangs()
            && !self.decisions.releases_nodes
    }

    /// Tries a gang if a guarantee covers it. Returns `None` if nothing was granted to it or set aside for it.
    pub(super) fn by_guarantee(&mut self, candidate: &Candidate<'_>) -> Option<Verdict> {
        self.on_allowed_models(candidate, |cycle, allowed| {
            cycle.ledger.book.guarantees(&cycle.ledger.book.least(allowed)).first()?;
            cycle.place_on_some_model(candidate, allowed).ok()
        })
    }

    /// Whether a gang is too large for the cluster or for a limit, so that it does not count as its queue's first job.
    fn can_never_start(&mut self, candidate: &Candidate<'_>) -> bool {
        self.ledger.book.can_never_allow(&self.ledger.book.least(candidate))
            || request::never(&mut self.trial.draft, candidate).is_some()
    }

    pub(super) fn record_guaranteed(&mut self, job: JobId, verdict: Verdict) {
        self.guarantees.verdicts.insert(job, verdict);
        self.guarantees.order.push(job);
    }

    /// Adds this phase's decisions to the plan. They precede all others, because later
    /// decisions count them toward the queues' limits.
    pub(super) fn decide_guaranteed(&mut self) {
        for id in std::mem::take(&mut self.guarantees.order) {
            if self.decisions.is_full() {
                break;
            }
            if let Some(verdict) = self.guarantees.verdicts.remove(&id) {
                let job = self.ledger.view.jobs().get(id).expect("the job is queued");
                self.decisions.add(self.ledger.view, job, verdict);
                self.guarantees.decided.insert(id);
            }
        }
    }
}
