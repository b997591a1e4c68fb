//! The part of a planning cycle that handles running extra replicas.

use std::collections::BTreeSet;

use rowen_state::{
    model::{
        JobId,
        reasons::{RoleWhy, Why},
    },
    scheduler::{
        jobs::Job,
        plans::{Decision, ReplicaDecision},
    },
};

use super::{Cycle, Verdict, promotions::Promotions};
use crate::{
    ask::Candidate,
    book::extras::Leaving,
    capacity::{counts::Pool, overlay::Overlay},
    fit,
    grant::{Given, Grant},
};

impl Cycle<'_> {
    /// Lets a running extra replica take the place of a required one that finds no free GPUs.
    pub(super) fn promote(&mut self, waiting: &Candidate<'_>) -> Option<Verdict> {
        self.ledger.view.has_running_extras().then_some(())?;
        self.trial.complete_bookings(&self.ledger);
        let draft = &mut self.trial.draft;
        draft.count(&waiting.ask.claim, Pool::Free);
        let fits = fit::fits(draft, &waiting.ask, draft.counted(&waiting.ask.claim, Pool::Free));
        if fits { None } else { self.swap_with_extra(waiting) }
    }

    /// A larger minimum adds replicas beyond the maximum while extra ones run. These swap first, so that no healthy
    /// replica stops and no number is skipped. Returns a verdict if `replica` is one of them.
    pub(super) fn promote_surplus(&mut self, replica: &Candidate<'_>) -> Option<Verdict> {
        let view = self.ledger.view;
        let row = view.jobs().get(replica.id).filter(|_| view.has_running_extras())?;
        let (job, role) = view.role_of(row)?;
        let at = row.replica_index()?.role;
        let promotions = self.searches.promotions.entry((job.id, at));
        let promotions = promotions.or_insert_with(|| Promotions::of(view, job, at));
        if promotions.tried_from.is_none_or(|first| row.id < first)
            && self.ledger.book.admit_job(replica).is_ok()
        {
            promotions.tried_from = Some(row.id);
            for surplus in view.replicas_of(job, at).skip(role.max as usize) {
                if surplus.id >= row.id
                    && !surplus.spec.is_extra()
                    && surplus.last_tasks.is_empty()
                    && !self.guarantees.verdicts.contains_key(&surplus.id)
                    && !self.guarantees.decided.contains(&surplus.id)
                    && self.ledger.book.admit_job(replica).is_ok()
                    && let Some(verdict) =
                        self.swap_with_extra(&Candidate { id: surplus.id, ..*replica })
                {
                    self.guarantees.verdicts.insert(surplus.id, verdict);
                }
            }
        }
        self.guarantees.verdicts.remove(&row.id)
    }

    /// Returns `None` if other jobs need the GPUs of all extra replicas of the role.
    fn swap_with_extra(&mut self, waiting: &Candidate<'_>) -> Option<Verdict> {
        let view = self.ledger.view;
        let row = view.jobs().get(waiting.id)?;
        let (job, role) = (view.jobs().get(row.turn())?, row.replica_index()?.role);
        self.trial.complete_bookings(&self.ledger);
        let draft = &mut self.trial.draft;
        let promotions = self.searches.promotions.entry((job.id, role));
        let extras = &mut promotions.or_insert_with(|| Promotions::of(view, job, role)).extras;
        // The draft only gets fuller, so these replicas cannot be promoted later either.
        while extras.front().is_some_and(|extra| unassigned_gpus(draft, extra).is_none()) {
            extras.pop_front();
        }
        let (extra, on) = extras.iter().find_map(|extra| {
            view.check_promotion(waiting.id, extra.id).ok()?;
            Some((extra.id, unassigned_gpus(draft, extra)?))
        })?;
        let given = Given::kept(waiting, on, view.now_ms());
        given.put_on(draft);
        self.give(given);
        let demand = self.ledger.book.least(waiting).only(waiting.ask.gpus());
        self.ledger.book.take(&demand);
        self.decisions
            .list
            .push(Decision::Replica(ReplicaDecision::Promote { waiting: waiting.id, extra }));
        Some(Verdict::wait(Why::Roles(RoleWhy::AwaitsIdleGpus)))
    }

    /// Preempts extra replicas, the highest numbers first, until their queues and users are within their limits.
    pub(super) fn enforce_limits_on_extras(&mut self) {
        let view = self.ledger.view;
        if !view.has_running_extras() || view.queues().is_empty() {
            return;
        }
        // A replica that this plan promotes has been counted again as a required one.
        let promoted: BTreeSet<JobId> = self.decisions.promoted().collect();
        let is_leaving = |row: &&Job| {
            row.stopping.is_some()
                || promoted.contains(&row.id)
                || row.allocation.is_some_and(|own| self.ledger.evicted.contains(own))
        };
        let (stopping, staying): (Vec<_>, Vec<_>) =
            view.running_extras().rev().partition(is_leaving);
        let mut leaving = Leaving::default();
        stopping
            .into_iter()
            .for_each(|row| leaving.add(view, &row.spec, &view.gpus_of_attempt(row)));
        for row in staying {
            let gpus = view.gpus_of_attempt(row);
            if self.ledger.book.has_too_many_extras(&row.spec, &gpus, &leaving) {
                leaving.add(view, &row.spec, &gpus);
                self.decisions
                    .list
                    .push(Decision::Replica(ReplicaDecision::OverLimit { extra: row.id }));
                self.record_victims(row.allocation.as_slice());
            }
        }
    }
}

/// The GPUs of a running extra replica, unless this plan has assigned any of them.
fn unassigned_gpus(draft: &Overlay<'_>, extra: &Job) -> Option<Vec<Grant>> {
    let tasks = draft.view.allocations().get(extra.allocation?)?.tasks.iter();
    let on = tasks.map(|task| {
        let pos = draft.view.pos_of(task.node)?;
        let is_evictable = task.gpus.without(draft.evictable(pos).gpus).is_empty();
        is_evictable.then_some(Grant { pos, gpus: task.gpus, workers: 0 })
    });
    on.collect()
}
