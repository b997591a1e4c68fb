//! Backfill reservations against limits. They do for a limit what [`crate::passes::backfill`] does for nodes: later jobs
//! may use the limit only if they end before the waiting job starts, or if enough remains for it.

use std::{cell::OnceCell, collections::BTreeMap};

use rowen_state::{Cluster, End, Feature, JobId, JobSpec, ModelGpus, Owner, QueueId, of_model};
use rowen_topology::NodePos;

use super::{Queues, accepts};
use crate::{
    grant::{COMMIT_MS, NEVER},
    timeline::periods::UNKNOWN,
};

/// A number of GPUs that several jobs share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Limit {
    /// A queue's limit for one GPU model, or for all models if the name is empty.
    Model(QueueId, String),
    /// A queue's limit for one user.
    User(QueueId, String),
    /// The idle GPUs, without those that queues do not lend.
    Lent,
}

/// GPUs that a job has until a time.
#[derive(Clone)]
pub(super) struct Use {
    line: Vec<QueueId>,
    user: String,
    gpus: ModelGpus,
    until_ms: u64,
}

impl Use {
    pub(super) fn of(view: &Cluster, spec: &JobSpec, gpus: ModelGpus, until_ms: u64) -> Use {
        let line = view.queue_line(&spec.queue).iter().map(|queue| queue.id).collect();
        Use { line, user: spec.user.clone(), gpus, until_ms }
    }

    fn gpus_of(&self, limit: &Limit) -> i64 {
        let gpus = match limit {
            Limit::Model(queue, model) if self.line.contains(queue) => counted(&self.gpus, model),
            Limit::User(queue, user) if self.line.contains(queue) && self.user == *user => {
                counted(&self.gpus, "")
            }
            Limit::Lent => counted(&self.gpus, ""),
            _ => 0,
        };
        gpus as i64
    }
}

/// The GPUs that count for a model. Those of an unknown model count for every model.
pub(super) fn counted(gpus: &ModelGpus, model: &str) -> u64 {
    let unknown = gpus.get("").filter(|_| !model.is_empty());
    of_model(gpus, model) + unknown.unwrap_or(&0)
}

/// A part of a limit that is reserved for a waiting job.
#[derive(Clone)]
struct Reserved {
    job: JobId,
    gpus: i64,
    start_ms: u64,
    until_ms: u64,
    /// How much of the limit is still unused at `start_ms`.
    spare: i64,
}

/// The reservations of one cycle.
#[derive(Clone, Default)]
pub(super) struct Reservations {
    by_limit: BTreeMap<Limit, Vec<Reserved>>,
    /// Jobs that have GPUs in the view.
    running: OnceCell<Vec<Use>>,
    /// Jobs that this cycle starts.
    started: Vec<Use>,
    /// Whether any queue has a limit of any kind.
    has_limits: OnceCell<bool>,
}

impl Reservations {
    pub(super) fn start(&mut self, new: Use) {
        for (limit, all) in &mut self.by_limit {
            let gpus = new.gpus_of(limit);
            all.iter_mut()
                .filter(|one| one.start_ms < new.until_ms)
                .for_each(|one| one.spare -= gpus);
        }
        self.started.push(new);
    }

    /// The job whose reservation would be broken by `gpus` that are in use until `until_ms`.
    fn broken(&self, limit: &Limit, gpus: u64, until_ms: u64) -> Option<JobId> {
        let mut all = self.by_limit.get(limit)?.iter();
        all.find(|one| one.start_ms < until_ms && one.spare < gpus as i64).map(|one| one.job)
    }

    /// When the current users of a limit return their GPUs, and how many.
    fn returns<'s>(
        &'s self,
        view: &Cluster,
        limit: &'s Limit,
    ) -> impl Iterator<Item = (u64, i64)> + 's {
        let all = self.running.get_or_init(|| running(view)).iter().chain(&self.started);
        all.map(|one| (one.until_ms, one.gpus_of(limit)))
            .filter(|(until_ms, gpus)| *gpus > 0 && *until_ms < NEVER)
    }
}

fn running(view: &Cluster) -> Vec<Use> {
    let soonest_ms = view.now_ms() + 1;
    let allocations = view.allocations().values().filter_map(|one| {
        let Owner::Gang { job, .. } = one.owner else { return None };
        let until_ms = view.gone_by(one)?.max(soonest_ms);
        Some(Use::of(view, &view.jobs().get(job)?.spec, view.gpus_of_gang(one), until_ms))
    });
    let holds = view.jobs().values().filter_map(|job| {
        let hold = job.hold.as_ref()?;
        let until_ms = End::of_new(&job.spec, hold.deadline_ms.max(soonest_ms))?;
        Some(Use::of(view, &job.spec, view.held_beside(job.id, &hold.places), until_ms))
    });
    allocations.chain(holds).collect()
}

impl Queues<'_> {
    pub(super) fn has_limits(&self) -> bool {
        *self.reservations.has_limits.get_or_init(|| {
            self.view.has(Feature::LimitReservations)
                && self.view.queues().values().any(|queue| {
                    let spec = &queue.spec;
                    spec.user_limit_gpus.or(spec.lend_gpus).is_some()
                        || spec.quotas().any(|(_, quota)| quota.limit_gpus.is_some())
                })
        })
    }

    /// Each limit that applies to a job, and how much of it is unused now.
    fn limits(&self, spec: &JobSpec, gpus: u64) -> Vec<(Limit, i64)> {
        let mut limits = Vec::new();
        for queue in self.view.queue_line(&spec.queue) {
            for (model, quota) in queue.spec.quotas().filter(|(model, _)| accepts(spec, model)) {
                let unused =
                    quota.limit_gpus.map(|limit| limit as i64 - self.used_of(queue, model) as i64);
                limits.extend(
                    unused.map(|unused| (Limit::Model(queue.id, model.to_owned()), unused)),
                );
            }
            if let Some(limit) = queue.spec.user_limit_gpus {
                let used = queue.user(&spec.user).gpus + self.given_to(queue, &spec.user);
                limits.push((Limit::User(queue.id, spec.user.clone()), limit as i64 - used as i64));
            }
        }
        let kept = self.not_lent(spec, gpus);
        limits.extend(kept.map(|(kept, ..)| (Limit::Lent, self.open() as i64 - kept as i64)));
        limits
    }

    /// When a job that starts now has returned its GPUs.
    fn until_ms(&self, spec: &JobSpec) -> u64 {
        End::of_new(spec, self.view.now_ms() + COMMIT_MS).unwrap_or(NEVER)
    }

    /// The waiting job that would be delayed if a job got `gpus` now.
    pub(super) fn reserved_for(&self, spec: &JobSpec, gpus: u64) -> Option<JobId> {
        if self.reservations.by_limit.is_empty() {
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
            self.reservations.by_limit.contains_key(&Limit::User(queue.id, spec.user.clone()))
        })
    }

    /// Whether a job needs more GPUs than one of its limits allows in total.
    pub(crate) fn can_never_allow(&self, spec: &JobSpec, gpus: u64) -> bool {
        self.view.queue_line(&spec.queue).iter().any(|queue| {
            let quotas = queue.spec.quotas().filter(|(model, _)| accepts(spec, model));
            let mut limits =
                quotas.filter_map(|(_, quota)| quota.limit_gpus).chain(queue.spec.user_limit_gpus);
            limits.any(|limit| limit < gpus)
        }) || self.not_lent(spec, gpus).is_some_and(|(kept, ..)| {
            let index = self.view.index();
            let all = (0..index.node_count()).map(|pos| u64::from(index.gpu_count(NodePos(pos))));
            all.sum::<u64>() < kept + gpus
        })
    }

    /// When the limits allow a job to start at the latest: 0 for now, and [`UNKNOWN`] if time limits do not tell.
    pub(crate) fn allowed_from_ms(&self, spec: &JobSpec, gpus: u64) -> u64 {
        if !self.has_limits() {
            return if self.refuse(spec, gpus).is_some() { UNKNOWN } else { 0 };
        }
        let from_ms = |(limit, mut unused): (Limit, i64)| {
            let reserved = self.reservations.by_limit.get(&limit).map_or(&[][..], Vec::as_slice);
            unused -= reserved.iter().map(|one| one.gpus).sum::<i64>();
            if unused >= gpus as i64 {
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
                unused >= gpus as i64
            });
            enough.map_or(UNKNOWN, |(at_ms, _)| at_ms)
        };
        self.limits(spec, gpus).into_iter().map(from_ms).max().unwrap_or(0)
    }

    /// Reserves `gpus` of each of a job's limits from `start_ms` on.
    pub(crate) fn reserve(&mut self, job: JobId, spec: &JobSpec, gpus: u64, start_ms: u64) {
        if !self.has_limits() {
            return;
        }
        let until_ms = End::of_new(spec, start_ms.min(NEVER / 2))
            .filter(|_| start_ms < UNKNOWN)
            .unwrap_or(NEVER);
        for (limit, unused) in self.limits(spec, gpus) {
            let returns = self
                .reservations
                .returns(self.view, &limit)
                .filter(|(at_ms, _)| *at_ms <= start_ms);
            let (gpus, returned) = (gpus as i64, returns.map(|(_, gpus)| gpus).sum::<i64>());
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
