//! The first phase of a planning cycle, which places the gangs that a guaranteed shape or a GPU guarantee covers.

use std::collections::BTreeSet;

use rowen_state::JobId;
use rowen_topology::NodePos;

use super::{Cycle, Selector, Verdict, obstacle};
use crate::{ask::Candidate, passes::cells, queues::order::Order, reason, waiting::MAX_DECISIONS};

impl<'a> Cycle<'a> {
    /// Gives every gang that fits into the cells of its queue its place there, before any other gang is placed.
    pub(super) fn send_home(&mut self) {
        if !self.ledger.view.has_cells() {
            return;
        }
        let given = self.ledger.given.iter().flat_map(|given| given.reach(&self.trial.draft));
        self.cells.close(given.collect::<Vec<NodePos>>());
        let mut order = Order::new(self.ledger.view, &self.ledger.remaining, |_| true);
        while let Some(job) = order.next(&self.ledger.queues) {
            let view = self.ledger.view;
            if view.is_unsure_of(job.id) || job.pauses_until_ms(view.now_ms()).is_some() {
                continue;
            }
            let (ledger, trial, cells) = (&self.ledger, &mut self.trial, &mut self.cells);
            let candidate = trial.draft.candidate(job);
            match cells::place(ledger, trial, cells, &candidate) {
                Some(found) => {
                    let verdict = self.commit(&candidate, found);
                    self.settle_early(job.id, verdict);
                }
                None => cells::keep(ledger, &trial.draft, cells, &candidate),
            }
        }
    }

    /// Tries the first jobs of each queue for as long as a guarantee covers them. This comes before any backfill
    /// reservation is made for another job, because none may delay them.
    /// Returns the queues whose first waiting gang has not started.
    pub(super) fn honor_guarantees(&mut self, is_behind: &Selector<'_>) -> BTreeSet<&'a str> {
        let mut blocked = BTreeSet::new();
        if !self.may_honor_guarantees() {
            return blocked;
        }
        let mut order = self.order();
        while let Some(job) =
            order.next(&self.ledger.queues).filter(|_| self.early_order.len() < MAX_DECISIONS)
        {
            if is_behind(&self.ledger.remaining, job) {
                order.skip_queue();
                continue;
            }
            let candidate = self.trial.draft.candidate(job);
            if self.early.contains_key(&job.id) || obstacle(self.ledger.view, &candidate).is_some()
            {
                continue;
            }
            let goes_on = match self.by_guarantee(&candidate) {
                Some(verdict) => {
                    let is_placed = matches!(verdict, Verdict::Placed(_));
                    self.settle_early(job.id, verdict);
                    is_placed
                }
                None => self.on_open_models(&candidate, Self::can_never_start),
            };
            if !goes_on {
                blocked.insert(job.spec.queue.as_str());
                order.skip_queue();
            }
        }
        blocked
    }

    pub(super) fn may_honor_guarantees(&self) -> bool {
        self.ledger.queues.any_is_owed() && !self.cells.sends_away() && !self.lets_go
    }

    /// Tries a gang if a guarantee covers it. `None`: nothing was given to it or kept for it.
    pub(super) fn by_guarantee(&mut self, candidate: &Candidate<'_>) -> Option<Verdict> {
        self.on_open_models(candidate, |cycle, candidate| {
            let guarantees =
                cycle.ledger.queues.guarantees(candidate.spec, candidate.ask.least_gpus());
            if guarantees.is_empty() { None } else { cycle.place(candidate).ok() }
        })
    }

    /// Whether a gang is too large for the cluster or for a limit, so that it does not count as its queue's first job.
    fn can_never_start(&mut self, candidate: &Candidate<'_>) -> bool {
        self.ledger.queues.can_never_allow(candidate.spec, candidate.ask.least_gpus())
            || reason::never(&mut self.trial.draft, &candidate.ask).is_some()
    }

    fn settle_early(&mut self, job: JobId, verdict: Verdict) {
        self.early.insert(job, verdict);
        self.early_order.push(job);
    }

    /// Writes the decisions on the gangs that were tried first. They come before those on other gangs, because other
    /// decisions count them towards the limits of queues.
    pub(super) fn write_early(&mut self) -> BTreeSet<JobId> {
        let mut written = BTreeSet::new();
        for id in std::mem::take(&mut self.early_order) {
            if self.is_full() {
                break;
            }
            if let Some(verdict) = self.early.remove(&id) {
                self.decide(self.ledger.view.jobs().get(id).expect("the job is queued"), verdict);
                written.insert(id);
            }
        }
        written
    }
}
