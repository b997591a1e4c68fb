//! Keeps a waiting job's part of its limits. It counts as usage for every demand but the job's own.

use std::sync::Arc;

use rowen_state::{
    model::{AllocationId, JobId},
    scheduler::{limits::Need, nodes::Allocation},
};

use super::{Book, Demand, Keep, Right, reservations::Use};
use crate::capacity::occupant::releasing_job;

impl Book<'_> {
    /// Replaces what a job keeps. Returns false, and keeps nothing, if the limits do not allow it even after the attempts
    /// that are stopping for good have ended.
    pub(crate) fn keep(&mut self, id: JobId, keep: Keep) -> bool {
        self.release(id);
        let (view, demand) = (self.view, self.demand(id, &keep.spec, 0).only(0).on(&keep.gpus));
        let is_replaced = |one: &Allocation| {
            let job = one.owner.job().and_then(|id| view.jobs().get(id));
            job.is_some_and(|job| job.hold.as_ref().is_some_and(|hold| hold.lacks == 0))
        };
        let leaving = || -> Vec<AllocationId> {
            let all = view
                .stopping()
                .filter(|one| is_replaced(one) || releasing_job(view, one).is_some());
            all.map(|one| one.id).collect()
        };
        let is_admitted = self.admit(&demand, Right::Own).is_ok()
            || self.admit_after(&demand, Right::Own, &[], &leaving()).is_ok();
        if is_admitted {
            self.enter(id, keep);
        }
        is_admitted
    }

    /// Keeps a demand that gangs are about to make room for.
    pub(crate) fn keep_until_released(&mut self, demand: &Demand<'_>) {
        self.reserve(&demand.adding(0), self.view.now_ms(), self.view.now_ms());
        let (spec, gpus) = (Arc::new(demand.spec.clone()), [(String::new(), demand.gpus)].into());
        self.lifted.remove(&demand.id);
        self.release(demand.id);
        self.enter(demand.id, Keep { spec, gpus, idle: 0 });
    }

    pub(crate) fn keeps(&self, id: JobId) -> bool {
        self.kept.contains_key(&id)
    }

    pub(crate) fn release(&mut self, id: JobId) -> Option<Keep> {
        let keep = self.kept.remove(&id)?;
        self.count_keep(id, &keep, -1);
        Some(keep)
    }

    /// Stops counting what a job keeps, until [`Book::restore`]. Returns false if it keeps nothing.
    pub(crate) fn lift(&mut self, id: JobId) -> bool {
        self.release(id).map(|keep| self.lifted.insert(id, keep)).is_some()
    }

    /// Counts it again, unless the job has been placed, or a job that could preempt it has taken its part of a limit.
    pub(crate) fn restore(&mut self, id: JobId) {
        if let Some(keep) = self.lifted.remove(&id) {
            self.keep(id, keep);
        }
    }

    /// Claims the part of its budgets that a job's next attempt needs at least.
    pub(crate) fn claim_least(&mut self, demand: &Demand<'_>) {
        let need = Need::of(self.view, demand.id, demand.spec, demand.attempt.unwrap_or(0));
        self.allowances.reserve(demand.id, &demand.account, need);
    }

    /// Claims the part that it takes if it starts now.
    pub(crate) fn claim_whole(&mut self, demand: &Demand<'_>) {
        if let Some(gpus) = demand.attempt.filter(|_| !demand.account.allowances.is_empty()) {
            let need = Need::reserved(self.view, demand.id, demand.spec, gpus);
            self.allowances.reserve(demand.id, &demand.account, need);
        }
    }

    fn enter(&mut self, id: JobId, keep: Keep) {
        self.count_keep(id, &keep, 1);
        self.kept.insert(id, keep);
    }

    fn count_keep(&mut self, id: JobId, keep: &Keep, sign: i64) {
        let (account, idle) = (self.account(&keep.spec), keep.idle.min(keep.total()));
        self.count(&account, &keep.gpus, sign);
        self.given_to_all = self.given_to_all.strict_add_signed(sign * idle as i64);
        for queue in &account.line {
            let awaited = self.awaited.entry(queue.id).or_default();
            *awaited = awaited.strict_add_signed(sign * (keep.total() - idle) as i64);
        }
        match sign {
            1 => self
                .reservations
                .keep(id, Use::of(&account, keep.gpus.clone(), self.until_ms(&keep.spec))),
            _ => self.reservations.release(id),
        }
    }
}
