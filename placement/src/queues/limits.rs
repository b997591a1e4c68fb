//! Backfill reservations against limits, the counterpart of [`crate::passes::backfill`] for nodes. A later job may use
//! capacity under a limit only if it finishes before the waiting job starts, or if enough capacity remains for the
//! waiting job.

use rowen_planted::{Bug, planted};
use rowen_state::{
    model::{JobId, reasons::Why},
    scheduler::{index::End, jobs::JobSpec},
};
use rowen_topology::NodePos;

use super::{
    Queues, accepts,
    allowances::at_limit,
    reservations::{Limit, Reserved, Use},
};
use crate::{
    grant::{COMMIT_MS, NEVER},
    timeline::periods::UNKNOWN,
};

impl Queues<'_> {
    pub(super) fn has_limits(&self) -> bool {
        *self.reservations.has_limits.get_or_init(|| {
            self.view.queues().values().any(|queue| {
                let spec = &queue.spec;
                spec.user_limit_gpus.or(spec.lend_gpus).is_some()
                    || !spec.limits.is_empty()
                    || spec.quotas().any(|(_, quota)| quota.limit_gpus.is_some())
            })
        })
    }

    /// Each limit that applies to a job, and how much of it is unused now. None applies to a job without GPUs.
    fn limits(&self, spec: &JobSpec, gpus: u64) -> Vec<(Limit, i64)> {
        let mut limits = Vec::new();
        if gpus == 0 {
            return limits;
        }
        for queue in self.view.queue_line(&spec.queue) {
            for (model, quota) in queue.spec.quotas().filter(|(model, _)| accepts(spec, model)) {
                let unused =
                    quota.limit_gpus.map(|limit| limit as i64 - self.used_of(queue, model) as i64);
                limits.extend(
                    unused.map(|unused| (Limit::Model(queue.id, model.to_owned()), unused)),
                );
            }
            if let Some(limit) = queue.spec.user_limit(&spec.counted_user()) {
                let used = queue.user(&spec.counted_user()).gpus
                    + self.given_to(queue, &spec.counted_user());
                limits.push((
                    Limit::User(queue.id, spec.counted_user().into_owned()),
                    limit as i64 - used as i64,
                ));
            }
        }
        let kept = self.not_lent(spec, gpus);
        limits.extend(kept.map(|(kept, ..)| (Limit::Lent, self.open() as i64 - kept as i64)));
        limits
    }

    /// Each limit that a backfill reservation for a job includes, with its unused part and the job's.
    fn reservable(&self, id: JobId, spec: &JobSpec, gpus: u64) -> Vec<(Limit, i64, i64)> {
        let of_gpus =
            self.limits(spec, gpus).into_iter().map(|(limit, unused)| (limit, unused, gpus as i64));
        let slots =
            self.allowances.shared_slots(spec).filter(|_| self.allowances.takes_slot(id, spec));
        of_gpus.chain(slots.map(|(limit, unused)| (Limit::Jobs(limit.queue), unused, 1))).collect()
    }

    /// Why a queue's limit on running jobs, or a reservation against it, keeps a job from starting now.
    pub(crate) fn lacks_slot(&self, id: JobId, spec: &JobSpec) -> Option<Why> {
        if self.allowances.has_ample_slots() {
            return None;
        }
        let why = self.allowances.shared_slots(spec).find_map(|(excess, unused)| {
            if unused < 1 {
                return Some(at_limit(excess, None));
            }
            let other =
                self.reservations.broken(&Limit::Jobs(excess.queue), 1, self.until_ms(spec))?;
            (other != id && !planted(Bug::LaterJobTakesSlot)).then(|| at_limit(excess, Some(other)))
        });
        why.filter(|_| self.allowances.takes_slot(id, spec))
    }

    /// Counts a job that this plan starts toward the limits on jobs. A borrower passes 0 GPUs.
    pub(crate) fn start_job(&mut self, id: JobId, spec: &JobSpec, gpus: u64, from_ms: u64) {
        if self.allowances.shared_slots(spec).next().is_some()
            && self.allowances.takes_slot(id, spec)
        {
            let until_ms = End::of_new(spec, from_ms).unwrap_or(NEVER);
            self.reservations.start(Use::slot(self.view, spec, until_ms));
        }
        self.allowances.start(id, spec, gpus);
    }

    /// When a job that starts now has returned its GPUs.
    fn until_ms(&self, spec: &JobSpec) -> u64 {
        End::of_new(spec, self.view.now_ms() + COMMIT_MS).unwrap_or(NEVER)
    }

    /// The waiting job that would be delayed if a job got `gpus` now.
    pub(super) fn reserved_for(&self, spec: &JobSpec, gpus: u64) -> Option<JobId> {
        if !self.reservations.has_gpus() {
            return None;
        }
        let (limits, until_ms) = (self.limits(spec, gpus), self.until_ms(spec));
        limits.iter().find_map(|(limit, _)| self.reservations.broken(limit, gpus, until_ms))
    }

    /// Whether the limits for one GPU model allow a job to start now.
    pub(super) fn model_has_room(&self, spec: &JobSpec, model: &str, gpus: u64) -> bool {
        let is_its = |limit: &Limit| matches!(limit, Limit::Model(_, own) if own == model);
        self.limits(spec, gpus).iter().all(|one| !is_its(&one.0) || self.has_room(one, spec, gpus))
    }

    /// Whether the limit for the job's user, or a reservation against it, keeps the job from starting now.
    pub(crate) fn waits_for_user(&self, spec: &JobSpec, gpus: u64) -> bool {
        self.limits(spec, gpus)
            .iter()
            .any(|one| matches!(one.0, Limit::User(..)) && !self.has_room(one, spec, gpus))
    }

    fn has_room(&self, (limit, unused): &(Limit, i64), spec: &JobSpec, gpus: u64) -> bool {
        *unused >= gpus as i64
            && self.reservations.broken(limit, gpus, self.until_ms(spec)).is_none()
    }

    /// Whether an earlier job of the same user already has a reservation against the user's limit.
    pub(crate) fn user_has_reservation(&self, spec: &JobSpec) -> bool {
        let mut line = self.view.queue_line(&spec.queue).into_iter();
        line.any(|queue| {
            self.reservations
                .by_limit
                .contains_key(&Limit::User(queue.id, spec.counted_user().into_owned()))
        })
    }

    /// Whether a job needs more GPUs than one of its limits allows in total.
    pub(crate) fn can_never_allow(&self, spec: &JobSpec, gpus: u64) -> bool {
        if self.view.queues().is_empty() || gpus == 0 {
            return false;
        }
        self.view.queue_line(&spec.queue).iter().any(|queue| {
            let quotas = queue.spec.quotas().filter(|(model, _)| accepts(spec, model));
            let mut limits = quotas
                .filter_map(|(_, quota)| quota.limit_gpus)
                .chain(queue.spec.user_limit(&spec.counted_user()));
            limits.any(|limit| limit < gpus)
        }) || self.not_lent(spec, gpus).is_some_and(|(kept, ..)| {
            let index = self.view.index();
            let own = (0..index.node_count())
                .map(NodePos)
                .filter(|pos| self.view.rooms().takes_jobs(*pos));
            let all = own.map(|pos| u64::from(index.gpu_count(pos)));
            all.sum::<u64>() < kept + gpus
        })
    }

    /// When the limits allow a job to start at the latest: 0 for now, and [`UNKNOWN`] if time limits do not determine
    /// it.
    pub(crate) fn allowed_from_ms(&self, id: JobId, spec: &JobSpec, gpus: u64) -> u64 {
        if !self.has_limits() {
            return if gpus > 0 && self.refuse(spec, gpus).is_some() { UNKNOWN } else { 0 };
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
            let mut returns: Vec<(u64, i64)> =
                self.reservations.returns(self.view, &limit).chain(ends).collect();
            returns.sort_unstable();
            let enough = returns.into_iter().find(|(_, returned)| {
                unused += returned;
                unused >= needs
            });
            enough.map_or(UNKNOWN, |(at_ms, _)| at_ms)
        };
        self.reservable(id, spec, gpus).into_iter().map(from_ms).max().unwrap_or(0)
    }

    /// Reserves `gpus` of each of a job's limits from `start_ms` on.
    pub(crate) fn reserve(&mut self, job: JobId, spec: &JobSpec, gpus: u64, start_ms: u64) {
        if !self.has_limits() {
            return;
        }
        let until_ms = End::of_new(spec, start_ms.min(NEVER / 2))
            .filter(|_| start_ms < UNKNOWN)
            .unwrap_or(NEVER);
        self.allowances.reserve(job, spec, gpus);
        for (limit, unused, gpus) in self.reservable(job, spec, gpus) {
            let returns = self
                .reservations
                .returns(self.view, &limit)
                .filter(|(at_ms, _)| *at_ms <= start_ms);
            let returned = returns.map(|(_, gpus)| gpus).sum::<i64>();
            let all = self.reservations.by_limit.entry(limit).or_default();
            let mut spare = unused + returned - gpus;
            for other in all.iter_mut() {
                spare -= if (other.start_ms..other.until_ms).contains(&start_ms) {
                    other.gpus
                } else {
                    0
                };
                other.spare -=
                    if (start_ms..until_ms).contains(&other.start_ms) { gpus } else { 0 };
            }
            all.push(Reserved { job, gpus, start_ms, until_ms, spare });
        }
    }
}
