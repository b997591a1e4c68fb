//! Applies the limits on the number, size and GPU-hours of jobs during one planning cycle.
//!
//! A job that exceeds a size limit, a budget or its user's limit on running jobs is not eligible, so it reserves nothing
//! and delays no other job. An eligible job *claims* its part of these limits as soon as it starts or has a backfill
//! reservation. If a later job could use that part in the meantime, the earlier one would lose its reservation.
//!
//! A queue's own limit on running jobs is different, because all users wait for it. [`super::limits`] reserves it.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc};

use rowen_planted::{Bug, planted};
use rowen_state::{Allowance, Cluster, Excess, JobId, JobSpec, LimitKind, LimitScope, Need, Why};

/// What the cycle has claimed of one scope's limits.
#[derive(Clone, Copy, Default)]
struct Claims {
    /// The jobs that start in this plan.
    started: u64,
    /// The jobs that start or have a reservation.
    jobs: u64,
    gpu_us: u128,
    /// The first job with a reservation.
    waiting: Option<JobId>,
}

type ByUser = BTreeMap<String, Rc<[Allowance]>>;

/// The limits of all scopes, including what the cycle has claimed.
#[derive(Clone)]
pub(crate) struct Allowances<'a> {
    view: &'a Cluster,
    /// By queue and user, because many jobs have the same. They are looked up on first use.
    known: Rc<RefCell<BTreeMap<String, ByUser>>>,
    claims: BTreeMap<LimitScope, Claims>,
    /// What each job has claimed.
    claimed: BTreeMap<JobId, Need>,
}

impl<'a> Allowances<'a> {
    pub(super) fn new(view: &'a Cluster) -> Self {
        Allowances { view, known: Rc::default(), claims: BTreeMap::new(), claimed: BTreeMap::new() }
    }

    fn of(&self, spec: &JobSpec) -> Option<Rc<[Allowance]>> {
        if !Allowance::apply_in(self.view) {
            return None;
        }
        let (mut known, user) = (self.known.borrow_mut(), spec.counted_user());
        let found = known.get(&spec.queue).and_then(|users| users.get(&*user)).cloned();
        let all = found.unwrap_or_else(|| {
            let all: Rc<[Allowance]> = Allowance::all_for(self.view, spec).into();
            known.entry(spec.queue.clone()).or_default().insert(user.into_owned(), all.clone());
            all
        });
        Some(all).filter(|all| !all.is_empty())
    }

    fn claims(&self, one: &Allowance) -> Claims {
        self.claims.get(&one.scope).copied().unwrap_or_default()
    }

    /// The part of a job's need that it has not claimed yet.
    fn unclaimed(&self, id: JobId, all: Need) -> Need {
        self.claimed.get(&id).map_or(all, |own| Need {
            takes_slot: all.takes_slot && !own.takes_slot,
            gpu_us: all.gpu_us.map(|us| us.saturating_sub(own.gpu_us.unwrap_or(0))),
        })
    }

    /// Why a job is not eligible for an attempt with `gpus`.
    pub(crate) fn obstacle(&self, id: JobId, spec: &JobSpec, gpus: u64) -> Option<Why> {
        let (mut excess, reserved_for) = self.obstacle_unless(id, spec, gpus, |_| false)?;
        excess.may_borrow = excess.kind == LimitKind::Budget
            && excess.needs.is_some()
            && self.obstacle_unless(id, spec, spec.gpus(), |one| one.borrows).is_none()
            && spec.may_run_over_budget(self.view);
        Some(at_limit(excess, reserved_for))
    }

    fn obstacle_unless(
        &self,
        id: JobId,
        spec: &JobSpec,
        gpus: u64,
        waives: fn(&Allowance) -> bool,
    ) -> Option<(Excess, Option<JobId>)> {
        let (all, need) = (self.of(spec)?, self.unclaimed(id, Need::of(self.view, id, spec, gpus)));
        let of_new = |one: &Allowance| {
            let claims = self.claims(one);
            let of_user = |jobs| one.over_running(jobs).filter(|_| one.is_of_user());
            let excess = one.over_size(spec).or_else(|| of_user(claims.started));
            excess
                .map(|excess| (excess, None))
                .or_else(|| Some((of_user(claims.jobs)?, claims.waiting)))
        };
        let of_budget = |one: &Allowance| {
            let claims = self.claims(one);
            let excess = one.over_budget(need.gpu_us, claims.gpu_us).filter(|_| !waives(one))?;
            Some((excess, claims.waiting.filter(|_| one.over_budget(need.gpu_us, 0).is_none())))
        };
        all.iter().find_map(|one| {
            need.takes_slot.then(|| of_new(one)).flatten().or_else(|| of_budget(one))
        })
    }

    /// Claims a job's part of its limits, because it has a backfill reservation or keeps its GPUs.
    pub(crate) fn reserve(&mut self, id: JobId, spec: &JobSpec, gpus: u64) {
        if !planted(Bug::LaterJobTakesBudget) {
            self.claim(id, spec, gpus, |claims| claims.waiting = claims.waiting.or(Some(id)));
        }
    }

    /// Claims the part of a job whose next attempt this plan starts. A borrower passes 0 GPUs.
    pub(crate) fn start(&mut self, id: JobId, spec: &JobSpec, gpus: u64) {
        if Allowance::apply_in(self.view) {
            let slots = u64::from(Need::of(self.view, id, spec, 0).takes_slot);
            self.claim(id, spec, gpus, |claims| claims.started += slots);
        }
    }

    fn claim(&mut self, id: JobId, spec: &JobSpec, gpus: u64, note: impl Fn(&mut Claims)) {
        let Some(all) = self.of(spec) else { return };
        let new = self.unclaimed(id, Need::reserved(self.view, id, spec, gpus));
        for one in all.iter() {
            let claims = self.claims.entry(one.scope).or_default();
            claims.jobs += u64::from(new.takes_slot);
            claims.gpu_us += new.gpu_us.unwrap_or(0);
            note(claims);
        }
        let own = self.claimed.entry(id).or_insert(Need { takes_slot: false, gpu_us: None });
        own.takes_slot |= new.takes_slot;
        own.gpu_us = Some(own.gpu_us.unwrap_or(0) + new.gpu_us.unwrap_or(0));
    }

    /// Each limit on running jobs that a job shares with all users, and how many more jobs it allows now.
    pub(super) fn shared_slots(&self, id: JobId, spec: &JobSpec) -> Vec<(Excess, i64)> {
        let Some(all) = self.of(spec) else { return Vec::new() };
        let shared = all.iter().filter(|one| !one.is_of_user()).filter_map(|one| {
            let most = one.most_running?;
            Some((
                one.over_running(most)?,
                most as i64 - (one.running + self.claims(one).started) as i64,
            ))
        });
        shared.filter(|_| Need::of(self.view, id, spec, 0).takes_slot).collect()
    }
}

pub(super) fn at_limit(excess: Excess, reserved_for: Option<JobId>) -> Why {
    Why::AtLimit { excess: Box::new(excess), reserved_for }
}
