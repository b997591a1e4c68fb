//! Backfill reservations against limits and guarantees, the counterpart of [`crate::passes::backfill`] for nodes. A later
//! job may use a part of them only if it finishes before the waiting job starts, or if enough remains for the waiting job.

use std::ops::Range;

use rowen_state::{
    model::JobId,
    scheduler::{index::End, limits::holders},
};
use rowen_topology::NodePos;

use super::{
    Book, Demand, Right,
    reservations::{Limit, Reserved, Use},
};
use crate::{grant::NEVER, timeline::periods::UNKNOWN};

impl Book<'_> {
    fn has_limits(&self) -> bool {
        *self.reservations.has_limits.get_or_init(|| {
            holders::all(self.view).any(|queue| {
                let spec = &queue.spec;
                spec.user_limit_gpus.or(spec.lend_gpus).is_some()
                    || !spec.limits.is_empty()
                    || spec.quotas().any(|(_, quota)| quota.limit_gpus.is_some())
            })
        })
    }

    /// Whether any reservation can depend on the time at which a job ends.
    pub(super) fn tracks_ends(&self) -> bool {
        self.has_limits() || self.reservations.has_gpus()
    }

    /// Each limit that applies to a demand, and how much of it is unused now. None applies to a job without GPUs.
    fn limits(&self, demand: &Demand<'_>) -> Vec<(Limit, i64)> {
        let (mut limits, user) = (Vec::new(), &demand.account.user);
        if demand.gpus == 0 {
            return limits;
        }
        for queue in &demand.account.line {
            for (model, quota) in queue.spec.quotas().filter(|(model, _)| demand.gpus_of(model) > 0)
            {
                let unused = |limit: u64| limit as i64 - self.used_of(queue, model) as i64;
                let limit = |limit| (Limit::Model(queue.id, model.to_owned()), unused(limit));
                limits.extend(quota.limit_gpus.map(limit));
            }
            if let Some(limit) = queue.spec.user_limit(user) {
                let used = queue.user(user).gpus + self.given_to(queue, user);
                limits.push((Limit::User(queue.id, user.clone()), limit as i64 - used as i64));
            }
        }
        let kept = self.not_lent(demand).filter(|_| self.right_of(demand) != Right::Own);
        limits.extend(kept.map(|(kept, ..)| (Limit::Lent, self.open() as i64 - kept as i64)));
        limits
    }

    /// Each limit that a backfill reservation for a demand includes, with its unused part and the demand's.
    fn reservable(&self, demand: &Demand<'_>) -> Vec<(Limit, i64, i64)> {
        let of_gpus = self.limits(demand).into_iter();
        let of_gpus = of_gpus.map(|(limit, unused)| (limit, unused, demand.gpus as i64));
        let slots = self.allowances.shared_slots(&demand.account);
        let slots = slots.filter(|_| self.allowances.takes_slot(demand));
        of_gpus.chain(slots.map(|(limit, unused)| (Limit::Jobs(limit.queue), unused, 1))).collect()
    }

    /// The reserved guarantees that a demand would use. One that covers it further inside takes precedence over them.
    fn reserved_guarantees(&self, demand: &Demand<'_>) -> Vec<Limit> {
        if !self.reservations.has_guarantees() {
            return Vec::new();
        }
        let own = self.guarantees(demand).first().map(|(queue, _)| *queue);
        let line = demand.account.queues();
        let inner = line.iter().position(|queue| Some(queue.id) == own);
        let quotas = line[..inner.map_or(line.len(), |at| at + 1)].iter().flat_map(|queue| {
            let models = queue.spec.quotas().filter(|(model, _)| demand.gpus_of(model) > 0);
            models.map(|(model, _)| Limit::Guarantee(queue.id, model.to_owned()))
        });
        quotas.filter(|limit| self.reservations.by_limit.contains_key(limit)).collect()
    }

    fn broken(&self, limit: &Limit, demand: &Demand<'_>, victims: &[Use]) -> Option<&Reserved> {
        self.reservations.broken(
            limit,
            (demand.id, demand.gpus),
            self.until_ms(demand.spec),
            victims,
        )
    }

    /// The waiting job that would be delayed if a demand were met now, in the place of `victims`.
    pub(super) fn reserved_for(&self, demand: &Demand<'_>, victims: &[Use]) -> Option<JobId> {
        if !self.reservations.has_gpus() {
            return None;
        }
        let limits = self.limits(demand).into_iter().map(|(limit, _)| limit);
        let mut all = limits.chain(self.reserved_guarantees(demand));
        all.find_map(|limit| Some(self.broken(&limit, demand, victims)?.job))
    }

    /// How many reservations against its limits a demand would outlast. Equal demands of an account have the same number.
    pub(crate) fn reservations_met(&self, demand: &Demand<'_>) -> usize {
        let (limits, until_ms) = (self.limits(demand), self.until_ms(demand.spec));
        let all = limits.iter().filter_map(|(limit, _)| self.reservations.by_limit.get(limit));
        all.flatten().filter(|one| one.start_ms < until_ms).count()
    }

    /// Whether the selected limits, and the reservations against them, allow a demand now.
    pub(super) fn has_room(&self, demand: &Demand<'_>, such: impl Fn(&Limit) -> bool) -> bool {
        let is_own = self.right_of(demand) == Right::Own;
        self.limits(demand).iter().filter(|(limit, _)| such(limit)).all(|(limit, unused)| {
            *unused >= demand.gpus as i64 && (is_own || self.broken(limit, demand, &[]).is_none())
        })
    }

    /// Whether a limit of the job's user or team, or a reservation against one, keeps the job from starting now. Other
    /// users or teams of its queue do not wait for such a limit.
    pub(crate) fn waits_for_own_limit(&self, demand: &Demand<'_>) -> bool {
        !self.has_room(demand, |limit| limit.is_own(&demand.account))
    }

    /// Whether an earlier job already has a reservation against a limit of the user, or against a limit of the team for
    /// which this job waits.
    pub(crate) fn has_own_reservation(&self, demand: &Demand<'_>) -> bool {
        let (account, reserved) = (&demand.account, &self.reservations.by_limit);
        let mut of_user = account.line.iter().map(|one| Limit::User(one.id, account.user.clone()));
        of_user.any(|limit| reserved.contains_key(&limit))
            || !self.has_room(demand, |limit| limit.is_own(account) && reserved.contains_key(limit))
    }

    /// Whether a demand has more GPUs than one of its limits allows in total.
    pub(crate) fn can_never_allow(&self, demand: &Demand<'_>) -> bool {
        let (account, gpus) = (&demand.account, demand.gpus);
        if account.line.is_empty() || gpus == 0 {
            return false;
        }
        account.line.iter().any(|queue| {
            let quotas = queue.spec.quotas().filter(|(model, _)| demand.gpus_of(model) > 0);
            let limits = quotas.filter_map(|(_, quota)| quota.limit_gpus);
            limits.chain(queue.spec.user_limit(&account.user)).any(|limit| limit < gpus)
        }) || self.not_lent(demand).is_some_and(|(kept, ..)| {
            let index = self.view.index();
            let own = (0..index.node_count())
                .map(NodePos)
                .filter(|pos| self.view.rooms().takes_jobs(*pos));
            let all = own.map(|pos| u64::from(index.gpu_count(pos)));
            all.sum::<u64>() < kept + gpus
        })
    }

    /// When the limits allow a demand at the latest: 0 for now, and [`UNKNOWN`] if time limits do not determine it.
    pub(crate) fn allowed_from_ms(&self, demand: &Demand<'_>) -> u64 {
        if !self.tracks_ends() {
            return 0;
        }
        let from_ms = |(limit, mut unused, needs): (Limit, i64, i64)| {
            let reserved = self.reservations.by_limit.get(&limit).map_or(&[][..], Vec::as_slice);
            unused -= reserved.iter().map(|one| one.gpus).sum::<i64>();
            if unused >= needs {
                return 0;
            }
            let ends = reserved
                .iter()
                .filter(|one| one.until_ms < NEVER)
                .map(|one| (one.until_ms, one.gpus));
            let mut returns: Vec<(u64, i64)> = self
                .reservations
                .returns(self.view, &self.accounts, &limit)
                .into_iter()
                .chain(ends)
                .collect();
            returns.sort_unstable();
            let enough = returns.into_iter().find(|(_, returned)| {
                unused += returned;
                unused >= needs
            });
            enough.map_or(UNKNOWN, |(at_ms, _)| at_ms)
        };
        if self
            .reserved_guarantees(demand)
            .iter()
            .any(|limit| self.broken(limit, demand, &[]).is_some())
        {
            return UNKNOWN;
        }
        self.reservable(demand).into_iter().map(from_ms).max().unwrap_or(0)
    }

    /// Reserves a demand's part of each of its limits from `from_ms` on, unless the job keeps that part anyway. The job
    /// starts at `start_ms`.
    pub(crate) fn reserve(&mut self, demand: &Demand<'_>, from_ms: u64, start_ms: u64) {
        if !self.has_limits() {
            return;
        }
        self.claim_whole(demand);
        if self.right_of(demand) == Right::Own {
            return;
        }
        let until_ms = End::of_new(demand.spec, start_ms.min(NEVER / 2))
            .filter(|_| start_ms < UNKNOWN)
            .unwrap_or(NEVER);
        for part in self.reservable(demand) {
            self.add_reservation(demand.id, part, from_ms..until_ms);
        }
    }

    /// Keeps a demand covered by its innermost guarantee. Even a short job must not exceed it, because the next
    /// cycle would then find no right to preempt.
    pub(crate) fn reserve_guarantee(&mut self, demand: &Demand<'_>) {
        let view = self.view;
        let Some((id, model)) = self.guarantees(demand).first().copied() else { return };
        let model = model.map_or("", |model| view.index().model_name(model));
        let Some(queue) = view.queues().get(id) else { return };
        let quota =
            queue.spec.quotas().find(|(of, quota)| *of == model && quota.guarantee_gpus > 0);
        let Some((_, quota)) = quota else { return };
        let unused = quota.guarantee_gpus as i64 - self.used_of(queue, model) as i64;
        let gpus = if self.right_of(demand) == Right::Own { 0 } else { demand.gpus as i64 };
        self.add_reservation(
            demand.id,
            (Limit::Guarantee(id, model.to_owned()), unused, gpus),
            view.now_ms()..NEVER,
        );
    }

    fn add_reservation(
        &mut self,
        job: JobId,
        (limit, unused, gpus): (Limit, i64, i64),
        Range { start: start_ms, end: until_ms }: Range<u64>,
    ) {
        let returns = self.reservations.returns(self.view, &self.accounts, &limit).into_iter();
        let returned: i64 =
            returns.filter(|(at_ms, _)| *at_ms <= start_ms).map(|(_, gpus)| gpus).sum();
        let all = self.reservations.by_limit.entry(limit).or_default();
        let mut spare = unused + returned - gpus;
        for other in all.iter_mut() {
            spare -=
                if (other.start_ms..other.until_ms).contains(&start_ms) { other.gpus } else { 0 };
            other.spare -= if (start_ms..until_ms).contains(&other.start_ms) { gpus } else { 0 };
        }
        all.push(Reserved { job, gpus, start_ms, until_ms, spare });
    }
}
