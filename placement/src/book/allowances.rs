//! Applies the limits on the number, size and GPU-hours of jobs during one planning cycle.
//!
//! A job that exceeds a size limit, a budget or its user's or team's limit on running jobs is not eligible, so it reserves nothing
//! and delays no other job. An eligible job *claims* its part of these limits as soon as it starts or has a backfill
//! reservation. If a later job could use that part in the meantime, the earlier one would lose its reservation.
//!
//! A queue's own limit on running jobs is different, because all users wait for it. [`super::backfill`] reserves it.

use std::{cell::OnceCell, collections::BTreeMap};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::{Excess, JobId, LimitKind, reasons::Why},
    scheduler::{
        jobs::JobSpec,
        limits::{Allowance, LimitScope, Need},
        queues::KeptGpus,
    },
};

use super::{Demand, demand::Account};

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

/// The limits of all scopes, including what the cycle has claimed.
#[derive(Clone)]
pub(super) struct Allowances<'a> {
    view: &'a Cluster,
    claims: BTreeMap<LimitScope, Claims>,
    /// An upper bound of the claims of any scope.
    all_claims: Claims,
    /// The fewest jobs that a queue's limit on running jobs still allows in the view.
    fewest_slots: OnceCell<u64>,
    /// What each job has claimed.
    claimed: BTreeMap<JobId, Need>,
}

impl<'a> Allowances<'a> {
    pub(super) fn new(view: &'a Cluster) -> Self {
        Allowances {
            view,
            claims: BTreeMap::new(),
            all_claims: Claims::default(),
            fewest_slots: OnceCell::new(),
            claimed: BTreeMap::new(),
        }
    }

    fn claims(&self, one: &Allowance) -> Claims {
        self.claims.get(&one.scope).copied().unwrap_or_default()
    }

    /// The part of a job's need that it has not claimed yet.
    fn unclaimed(&self, id: JobId, all: Need) -> Need {
        self.claimed.get(&id).map_or(all, |own| Need {
            takes_slot: all.takes_slot && !own.takes_slot,
            gpu_us: all.gpu_us.map(|us| us.saturating_sub(own.gpu_us.unwrap_or(0))),
            ..all
        })
    }

    /// Why a job is not eligible for the attempt of a demand.
    pub(super) fn obstacle(&self, demand: &Demand<'_>) -> Option<Why> {
        let (id, spec, all) = (demand.id, demand.spec, &demand.account.allowances);
        let gpus = demand.attempt.filter(|_| !all.is_empty())?;
        // For a job that is far from its limits, upper bounds suffice, and they need no lookups.
        excess(all, spec, Need::at_most(spec, gpus), false, |_| self.all_claims)?;
        let exactly = |gpus, borrows| {
            let need = self.unclaimed(id, Need::of(self.view, id, spec, gpus));
            excess(all, spec, need, borrows, |one| self.claims(one))
        };
        let (mut excess, reserved_for) = exactly(gpus, false)?;
        excess.may_borrow = excess.kind == LimitKind::Budget
            && excess.needs.is_some()
            && gpus.max(KeptGpus::at_least(self.view, spec, spec.gpus())) == spec.gpus()
            && exactly(spec.gpus(), true).is_none()
            && spec.may_run_over_budget(self.view);
        Some(at_limit(excess, reserved_for))
    }

    /// Claims a job's part of its limits, because it has a backfill reservation or keeps its GPUs.
    pub(super) fn reserve(&mut self, id: JobId, account: &Account<'_>, need: Need) {
        if !planted(Bug::LaterJobTakesBudget) && !account.allowances.is_empty() {
            self.claim(id, account, need, |claims| claims.waiting = claims.waiting.or(Some(id)));
        }
    }

    /// Claims the part of a job whose next attempt this plan starts.
    pub(super) fn start(&mut self, id: JobId, account: &Account<'_>, need: Need) {
        self.claim(id, account, need, |claims| claims.started += u64::from(need.takes_slot));
    }

    fn claim(&mut self, id: JobId, account: &Account<'_>, need: Need, note: impl Fn(&mut Claims)) {
        let new = self.unclaimed(id, need);
        self.all_claims.jobs += 1;
        self.all_claims.gpu_us += new.gpu_us.unwrap_or(0);
        for one in &account.allowances {
            let claims = self.claims.entry(one.scope).or_default();
            claims.jobs += u64::from(new.takes_slot);
            claims.gpu_us += new.gpu_us.unwrap_or(0);
            note(claims);
        }
        let own =
            self.claimed.entry(id).or_insert(Need { takes_slot: false, gpu_us: None, gpus: 0 });
        own.takes_slot |= new.takes_slot;
        own.gpu_us = Some(own.gpu_us.unwrap_or(0) + new.gpu_us.unwrap_or(0));
    }

    /// Each limit on running jobs that a job shares with all users, and how many more jobs it allows now. It applies only
    /// if the job [takes a slot](Allowances::takes_slot).
    pub(super) fn shared_slots(
        &self,
        account: &Account<'_>,
    ) -> impl Iterator<Item = (Excess, i64)> {
        account.allowances.iter().filter_map(|one| {
            let most = one.most_running.filter(|_| !is_private(one))?;
            let unused = most as i64 - (one.running + self.claims(one).started) as i64;
            Some((one.over_running(most)?, unused))
        })
    }

    /// Whether each queue's limit on running jobs allows another job, beside all that this cycle has started or reserved.
    pub(super) fn has_ample_slots(&self) -> bool {
        let fewest = self.fewest_slots.get_or_init(|| {
            let queues = self.view.queues().values().take_while(|_| Allowance::apply_in(self.view));
            let limited =
                queues.filter(|one| one.spec.limits.total.contains_key(&LimitKind::Running));
            let unused = limited
                .map(|queue| Allowance::of(self.view, queue, None))
                .filter_map(|one| Some(one.most_running?.saturating_sub(one.running)));
            unused.min().unwrap_or(u64::MAX)
        });
        self.all_claims.jobs < *fewest
    }

    /// Whether a job does not count as running yet.
    pub(super) fn takes_slot(&self, demand: &Demand<'_>) -> bool {
        Need::of(self.view, demand.id, demand.spec, 0).takes_slot
    }
}

/// Whether only one user or team waits for a limit on running jobs.
fn is_private(one: &Allowance) -> bool {
    one.is_of_user() || one.is_of_team
}

/// The first limit that `need` exceeds, and the waiting job whose claim is the cause.
fn excess(
    all: &[Allowance],
    spec: &JobSpec,
    need: Need,
    borrows: bool,
    claims: impl Fn(&Allowance) -> Claims,
) -> Option<(Excess, Option<JobId>)> {
    for one in all {
        let claims = claims(one);
        if need.takes_slot {
            if let Some(excess) = one.over_size(spec, need.gpus) {
                return Some((excess, None));
            }
            if is_private(one)
                && let Some(excess) = one.over_running(claims.jobs.max(claims.started))
            {
                let is_claimed = one.over_running(claims.started).is_none();
                return Some((excess, claims.waiting.filter(|_| is_claimed)));
            }
        }
        if !(borrows && one.borrows)
            && let Some(excess) = one.over_budget(need.gpu_us, claims.gpu_us)
        {
            let is_claimed = one.over_budget(need.gpu_us, 0).is_none();
            return Some((excess, claims.waiting.filter(|_| is_claimed)));
        }
    }
    None
}

pub(super) fn at_limit(excess: Excess, reserved_for: Option<JobId>) -> Why {
    Why::AtLimit { excess: Box::new(excess), reserved_for }
}
