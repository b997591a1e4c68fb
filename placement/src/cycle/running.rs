//! The phases of a planning cycle for gangs that already have GPUs: node swaps, spare nodes and growth. Each phase
//! considers the oldest job first.

use std::collections::BTreeMap;

use rowen_state::{
    model::NodeId,
    scheduler::{jobs::Job, plans::Decision, power::PowerDraws, queues::KeptGpus},
};
use rowen_topology::NodePos;

use super::Cycle;
use crate::{
    ask::Candidate,
    grant::Grant,
    ledger::Ledger,
    passes::{grow, spare, swap},
    reason,
    trial::NextAttempt,
};

impl<'a> Cycle<'a> {
    /// Finds replacements for the nodes that gangs have lost.
    pub(super) fn swap_lost_nodes(&mut self) {
        let view = self.ledger.view;
        for job in view.lacking().filter(|job| !view.is_unsure_of(job.id)) {
            if self.decisions.is_full() {
                return;
            }
            self.for_job(job, |cycle| {
                if !cycle.with_keep_of(job.id, |cycle| cycle.swap_nodes(job)) {
                    cycle.reserve_guarantee_of(job);
                }
            });
        }
    }

    /// Returns false if nothing can be decided yet.
    fn swap_nodes(&mut self, job: &'a Job) -> bool {
        let Some(next) = swap::swap(&self.ledger, &mut self.trial, &mut self.searches.reclaim, job)
        else {
            return false;
        };
        self.decisions.releases_nodes |= matches!(next.decision, Decision::Wait { .. });
        self.record_next_attempt(job, next);
        true
    }

    /// Lets shrunken gangs grow within their guarantees, before a borrower takes the GPUs and must be preempted.
    pub(super) fn regain_guarantees(&mut self) {
        if self.considered.is_none() && !self.searches.cells.preempts_gangs() {
            self.grow_gangs(|ledger, job| {
                let has = ledger.view.gpus_of_attempt(job).values().sum::<u64>();
                let had = u64::from(*job.most_workers * job.spec.resources.gpus);
                let [has, had] = [has, had].map(|gpus| ledger.book.demand(job.id, &job.spec, gpus));
                has.gpus < had.gpus
                    && !ledger.book.guarantees(&had.only(had.gpus - has.gpus)).is_empty()
            });
        }
    }

    /// Finds larger placements for the selected gangs that run with fewer workers than they requested.
    pub(super) fn grow_gangs(&mut self, such: impl Fn(&Ledger<'_>, &Job) -> bool) {
        for job in self.ledger.view.growing() {
            if self.decisions.is_full() {
                return;
            }
            self.for_job(job, |cycle| {
                if such(&cycle.ledger, job)
                    && !cycle.watts.restricts(&job.spec)
                    && let Some(next) = grow::grow(
                        &cycle.ledger,
                        &mut cycle.trial,
                        &mut cycle.searches.reclaim,
                        job,
                    )
                {
                    job.allocation.into_iter().for_each(|own| cycle.ledger.evicted.moves(own));
                    cycle.trial.timeline.periods.evict(job.id);
                    cycle.record_next_attempt(job, next);
                }
            });
        }
    }

    fn record_next_attempt(&mut self, job: &Job, next: NextAttempt) {
        if let Some((given, more_gpus)) = next.given {
            let (view, demand) = (self.ledger.view, self.ledger.book.demand(job.id, &job.spec, 0));
            match &next.decision {
                Decision::Grow { places, .. } => {
                    let kept = KeptGpus::on(view, &job.spec, places);
                    self.ledger.book.take(&demand.keeping(&kept).adding(more_gpus));
                }
                _ => self.ledger.book.take(&demand.only(more_gpus)),
            }
            self.record_victims(&given.victims);
            self.give(given);
        }
        if let Decision::Grow { places, .. } | Decision::Swap { places, .. } = &next.decision {
            self.watts.budget.take(&PowerDraws::cost_of_places(self.ledger.view, places, u32::MAX));
        }
        self.decisions.list.push(next.decision);
    }

    /// Finds spare nodes for gangs that have too few.
    pub(super) fn assign_spares(&mut self) {
        let view = self.ledger.view;
        if view.sparing().next().is_none() || self.is_gang_waiting_for_gpus() {
            return;
        }
        for job in view.sparing() {
            if self.decisions.is_full() {
                return;
            }
            self.for_job(job, |cycle| {
                let Some(on) = spare::nodes_of(&cycle.ledger, job) else { return };
                let ask = cycle.trial.draft.ask(&job.spec, false);
                let candidate = Candidate::placed_before(job, ask);
                let nodes = cycle.keep_spares(&candidate, &on, &job.spares);
                cycle.decisions.add_spares(job.id, nodes);
            });
        }
    }

    /// Whether a gang waits for GPUs. Released nodes must not become spares one by one before there are enough for it.
    fn is_gang_waiting_for_gpus(&mut self) -> bool {
        let draft = &mut self.trial.draft;
        self.searches.has_waiting_roles
            || self.searches.unplaceable.keys().any(|ask| reason::never(draft, ask).is_none())
    }

    /// Sets aside spare nodes for a gang. `on` has its number of workers on each node, and `have` its current spares.
    pub(super) fn keep_spares(
        &mut self,
        candidate: &Candidate<'_>,
        on: &BTreeMap<NodePos, u32>,
        have: &[NodeId],
    ) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        for spare in spare::choose(&self.ledger, &mut self.trial, candidate, on, have) {
            for Grant { pos, .. } in &spare.on {
                let demand = spare::demand(&self.ledger.book, candidate, on, *pos);
                self.ledger.book.take(&demand);
                self.searches.cells.close([*pos]);
                nodes.push(self.trial.draft.rooms().node(*pos));
            }
            self.give(spare);
        }
        nodes
    }
}
