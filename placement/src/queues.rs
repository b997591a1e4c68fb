//! Tracks each queue's usage, remaining guarantee and remaining limits during one planning cycle.

mod allowances;
pub(crate) mod extras;
mod limits;
pub(crate) mod order;
mod reservations;

use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::{QueueId, reasons::Why},
    scheduler::{
        index::End,
        jobs::JobSpec,
        nodes::WHOLE_MILLI,
        queues::{GivenBack, ModelGpus, Queue, of_model},
    },
};
use rowen_topology::ModelId;

use self::{
    allowances::Allowances,
    reservations::{Reservations, Use},
};
use crate::{
    capacity::occupant::{allocated_jobs, stopping_evictable_gpus},
    grant::{NEVER, Placement},
};

/// For fair share, a resource that a queue gets in this cycle counts as if the queue had used it for an hour.
const GIVEN_MS: u128 = 3_600_000;

/// The usage of all queues, including what the cycle has given them.
#[derive(Clone)]
pub(crate) struct Queues<'a> {
    pub(crate) view: &'a Cluster,
    pub(crate) allowances: Allowances<'a>,
    /// GPUs given to each queue or to a queue below it. Those of an unknown model have an empty name.
    given: BTreeMap<QueueId, ModelGpus>,
    /// The same for each user of the queue.
    given_to_user: BTreeMap<(QueueId, String), u64>,
    /// The idle GPUs that the cycle has given to all queues.
    given_to_all: u64,
    /// The part of `given` that each queue receives only when its own stopping jobs have ended.
    awaited: BTreeMap<QueueId, u64>,
    /// Cores and memory that the state has not charged yet, in GPU-milliseconds: for the queue, and for each user.
    host_ms: BTreeMap<QueueId, (u128, BTreeMap<String, u128>)>,
    /// Queues whose first waiting job has its backfill reservation.
    served: BTreeSet<String>,
    /// Counts the changes that can affect the scheduling order.
    changes: u64,
    reservations: Reservations,
    /// GPUs that are free or that fillers have.
    open: OnceCell<u64>,
    /// Whether any queue limits the GPUs that it lends.
    limits_lending: OnceCell<bool>,
    /// The GPUs of provisional attempts in each queue or below it.
    provisional: OnceCell<BTreeMap<QueueId, u64>>,
}

impl<'a> Queues<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        Queues {
            view,
            allowances: Allowances::new(view),
            given: BTreeMap::new(),
            given_to_user: BTreeMap::new(),
            given_to_all: 0,
            awaited: BTreeMap::new(),
            host_ms: BTreeMap::new(),
            served: BTreeSet::new(),
            changes: 0,
            reservations: Reservations::default(),
            open: OnceCell::new(),
            limits_lending: OnceCell::new(),
            provisional: OnceCell::new(),
        }
    }

    /// Charges GPUs of an unknown model to a job's queues and user.
    pub(crate) fn give(&mut self, spec: &JobSpec, gpus: u64) {
        self.charge(spec, [(String::new(), gpus)].into(), self.view.now_ms());
    }

    /// Like [`Queues::give`], for GPUs that the queue's stopping jobs still have. The idle GPUs stay idle.
    pub(crate) fn give_when_released(&mut self, spec: &JobSpec, gpus: u64) {
        self.give(spec, gpus);
        self.given_to_all -= gpus;
        for queue in self.view.queue_line(&spec.queue) {
            *self.awaited.entry(queue.id).or_default() += gpus;
        }
    }

    /// Charges a placement to a job's queues and user.
    pub(crate) fn give_places(&mut self, spec: &JobSpec, placement: &Placement) {
        if self.view.queues().is_empty() {
            return;
        }
        let milli = spec.resources.extra_share_milli() * placement.places.len() as u64;
        self.charge_host(spec, milli, GIVEN_MS);
        let from_ms = self.view.now_ms() + placement.notice_ms;
        self.charge(spec, self.view.gpus_of(&placement.places), from_ms);
    }

    fn charge(&mut self, spec: &JobSpec, gpus: ModelGpus, from_ms: u64) {
        let count = of_model(&gpus, "");
        self.given_to_all += count;
        self.changes += 1;
        for queue in self.view.queue_line(&spec.queue) {
            let given = self.given.entry(queue.id).or_default();
            gpus.iter().for_each(|(model, gpus)| *given.entry(model.clone()).or_default() += gpus);
            *self.given_to_user.entry((queue.id, spec.counted_user().into_owned())).or_default() +=
                count;
        }
        if self.has_limits() {
            let until_ms = End::of_new(spec, from_ms).unwrap_or(NEVER);
            self.reservations.start(Use::of(self.view, spec, gpus, until_ms));
        }
    }

    /// Charges running CPU jobs for their time so far. The state charges them only when they end.
    pub(crate) fn charge_running_cpu_jobs(&mut self) {
        let view = self.view;
        if view.queues().is_empty() || !view.has_cpu_tasks() {
            return;
        }
        let all = allocated_jobs(view).into_iter();
        for (job, one) in all.filter(|(_, one)| one.resources.is_cpu_only()) {
            let milli = one.resources.extra_share_milli()
                * one.tasks.iter().filter(|task| !task.released).count() as u64;
            self.charge_host(&job.spec, milli, (view.now_ms() - one.bound_ms).into());
        }
    }

    fn charge_host(&mut self, spec: &JobSpec, milli: u64, for_ms: u128) {
        let gpu_ms = u128::from(milli) * for_ms / u128::from(WHOLE_MILLI);
        if gpu_ms == 0 {
            return;
        }
        for queue in self.view.queue_line(&spec.queue) {
            let (all, users) = self.host_ms.entry(queue.id).or_default();
            *all += gpu_ms;
            *users.entry(spec.counted_user().into_owned()).or_default() += gpu_ms;
        }
    }

    /// Records that the first waiting job of a queue has its backfill reservation.
    pub(crate) fn serve(&mut self, queue: &str) {
        self.changes += u64::from(self.served.insert(queue.to_owned()));
    }

    /// Makes every queue's next waiting job its first again. The jobs without GPUs have an order of their own.
    pub(crate) fn forget_served(&mut self) {
        self.served.clear();
        self.changes += 1;
    }

    fn given_to(&self, queue: &Queue, user: &str) -> u64 {
        if self.given_to_user.is_empty() {
            return 0;
        }
        self.given_to_user.get(&(queue.id, user.to_owned())).copied().unwrap_or(0)
    }

    /// GPUs of a model that the cycle has given to a queue. An empty name stands for all models.
    fn given(&self, queue: &Queue, model: &str) -> u64 {
        self.given.get(&queue.id).map_or(0, |gpus| reservations::counted(gpus, model))
    }

    /// GPUs that a queue has, including those that the cycle has given it.
    pub(crate) fn used(&self, queue: &Queue) -> u64 {
        self.used_of(queue, "")
    }

    fn used_of(&self, queue: &Queue, model: &str) -> u64 {
        queue.used_of(model) + self.given(queue, model)
    }

    /// Whether a queue goes first because it uses less than its guarantee. Provisional attempts do not count, because they
    /// must not cost its waiting jobs their turn.
    fn goes_first(&self, queue: &Queue) -> bool {
        let provisional = self.provisional.get_or_init(|| {
            let mut gpus = BTreeMap::new();
            for job in rowen_state::scheduler::jobs::provisional_jobs(self.view) {
                for queue in self.view.queue_line(&job.spec.queue) {
                    *gpus.entry(queue.id).or_default() += job.spec.gpus();
                }
            }
            gpus
        });
        let used =
            self.used(queue).saturating_sub(provisional.get(&queue.id).copied().unwrap_or(0));
        used < queue.spec.quota.guarantee_gpus
    }

    /// Whether any queue uses less than one of its guarantees.
    pub(crate) fn any_is_owed(&self) -> bool {
        self.view.queues().values().any(|queue| {
            queue
                .spec
                .quotas()
                .any(|(model, quota)| self.used_of(queue, model) < quota.guarantee_gpus)
        })
    }

    /// Whether a queue, other than the job's and those above it, has less than its guarantee.
    pub(crate) fn owes_another(&self, spec: &JobSpec) -> bool {
        let line = self.view.queue_line(&spec.queue);
        let is_other = |queue: &&Queue| line.iter().all(|own| own.id != queue.id);
        let mut others = self.view.queues().values().filter(is_other);
        others.any(|queue| self.used(queue) < queue.spec.quota.guarantee_gpus)
    }

    /// The guarantees that cover `gpus` more for a job. Each is the innermost such queue, and the GPU model to which the
    /// job must keep in order to claim it.
    pub(crate) fn guarantees(&self, spec: &JobSpec, gpus: u64) -> Vec<(QueueId, Option<ModelId>)> {
        let line = self.view.queue_line(&spec.queue);
        if planted(Bug::GuaranteeIgnored) {
            return Vec::new();
        }
        let claimant = |model: &str| {
            let covers = |queue: &&&Queue| {
                queue.covers([model].into_iter(), |of| self.used_of(queue, of) + gpus)
            };
            line.iter().find(covers).map(|queue| queue.id)
        };
        let any = claimant("");
        let models = line.iter().flat_map(|queue| queue.spec.by_model.keys());
        let models: BTreeSet<&String> = models.filter(|model| accepts(spec, model)).collect();
        let of_models = models.into_iter().filter_map(|model| {
            let queue = claimant(model).filter(|queue| Some(*queue) != any)?;
            Some((queue, Some(self.view.index().model_id(model)?)))
        });
        any.map(|queue| (queue, None)).into_iter().chain(of_models).collect()
    }

    /// Whether starting a job could leave too little of a guarantee that it shares with a `waiting` one.
    pub(crate) fn may_uncover(&self, spec: &JobSpec, waiting: &JobSpec) -> bool {
        let (own, gpus) = (self.view.queue_line(&spec.queue), waiting.gpus());
        let theirs = self.view.queue_line(&waiting.queue).into_iter();
        theirs.filter(|queue| own.iter().any(|one| one.id == queue.id)).any(|queue| {
            queue.spec.quotas().any(|(model, quota)| {
                let both = self.used_of(queue, model) + spec.gpus() + gpus;
                (gpus..both).contains(&quota.guarantee_gpus)
            })
        })
    }

    /// Why a job may not use `gpus` more now, or `None` if it may.
    pub(crate) fn refuse(&self, spec: &JobSpec, gpus: u64) -> Option<Why> {
        if self.view.queues().is_empty() {
            return None;
        }
        let lends = || {
            let (kept, most, queue) = self.not_lent(spec, gpus)?;
            (self.open() < gpus + kept).then_some(Why::NotLent { queue, gpus: most })
        };
        let reserved = || self.reserved_for(spec, gpus).map(Why::LimitReserved);
        self.over_limit(spec, gpus).or_else(lends).or_else(reserved)
    }

    /// The limit that `gpus` more would exceed.
    pub(crate) fn over_limit(&self, spec: &JobSpec, gpus: u64) -> Option<Why> {
        if let Some(why) = self.over_user_limit(spec, gpus) {
            return Some(why);
        }
        let (queue, model, limit_gpus) = self.passed(spec, gpus, &GivenBack::new())?;
        let gpu_model = (!model.is_empty()).then(|| model.to_owned());
        Some(Why::OverLimit { queue: queue.id, gpu_model, limit_gpus, more_gpus: gpus })
    }

    /// The limit for the job's user that `gpus` more would exceed.
    pub(crate) fn over_user_limit(&self, spec: &JobSpec, gpus: u64) -> Option<Why> {
        self.view.queue_line(&spec.queue).into_iter().find_map(|queue| {
            let more_gpus = self.given_to(queue, &spec.counted_user()) + gpus;
            let limit_gpus = queue.user_limit_passed(&spec.counted_user(), more_gpus)?;
            Some(Why::OverUserLimit { queue: queue.id, limit_gpus, more_gpus: gpus })
        })
    }

    /// The innermost queue whose limit `gpus` more would exceed after the queues get some `back`, with the limit's GPU
    /// model and size. The limits of all models that the job accepts apply.
    pub(crate) fn passed(
        &self,
        spec: &JobSpec,
        gpus: u64,
        back: &GivenBack,
    ) -> Option<(&'a Queue, &'a str, u64)> {
        if planted(Bug::LimitIgnored) {
            return None;
        }
        self.view.queue_line(&spec.queue).into_iter().find_map(|queue| {
            queue.spec.quotas().find_map(|(model, quota)| {
                let back = back.get(&queue.id).map_or(0, |gpus| of_model(gpus, model));
                let limit = quota
                    .limit_gpus
                    .filter(|limit| self.used_of(queue, model) + gpus > *limit + back)?;
                accepts(spec, model).then_some((queue, model, limit))
            })
        })
    }

    /// The job without the GPU models whose limits block it. Returns `None` if none or all of its models are blocked.
    pub(crate) fn without_full_models(&self, spec: &JobSpec, gpus: u64) -> Option<JobSpec> {
        let limits_models =
            |queue: &&Queue| queue.spec.by_model.values().any(|quota| quota.limit_gpus.is_some());
        let line = self.view.queue_line(&spec.queue);
        if spec.resources.gpu_model.is_some() || !line.iter().any(limits_models) {
            return None;
        }
        let index = self.view.index();
        let models = (0..index.model_count()).map(|id| index.model_name(ModelId(id)));
        let (open, full): (Vec<&str>, Vec<&str>) = models
            .filter(|model| !model.is_empty() && accepts(spec, model))
            .partition(|model| self.model_has_room(spec, model, gpus));
        (!open.is_empty() && !full.is_empty()).then(|| {
            let mut spec = spec.clone();
            spec.shape.nodes.gpu_models = open.into_iter().map(str::to_owned).collect();
            spec
        })
    }

    /// Whether a job can get several GPU models, and a quota of its queues depends on which ones it gets.
    pub(crate) fn counts_models(&self, spec: &JobSpec) -> bool {
        (spec.resources.gpu_model.is_none() || spec.roles().is_some())
            && self.view.queue_line(&spec.queue).iter().any(|queue| !queue.spec.by_model.is_empty())
    }

    /// The job on the GPU model that it is guaranteed, if it may not borrow other GPUs because of `--lend`.
    pub(crate) fn on_guaranteed_model(&self, spec: &JobSpec, gpus: u64) -> Option<JobSpec> {
        self.not_lent(spec, gpus)?;
        let is_refused =
            matches!(self.refuse(spec, gpus)?, Why::NotLent { .. } | Why::LimitReserved(_));
        let model = self.guarantees(spec, gpus).into_iter().find_map(|(_, model)| model);
        model.filter(|_| is_refused).map(|model| {
            let name = self.view.index().model_name(model);
            let mut spec = spec.clone();
            spec.resources.gpu_model = Some(name.to_owned());
            // The replicas of a job with roles inherit only this list.
            spec.shape.nodes.gpu_models = vec![name.to_owned()];
            spec
        })
    }

    /// The idle GPUs that other queues do not lend to a job: their number, and the largest part with its queue. `None`
    /// if there are none, or a guarantee covers the job.
    fn not_lent(&self, spec: &JobSpec, gpus: u64) -> Option<(u64, u64, QueueId)> {
        let any = || self.view.queues().values().any(|queue| queue.spec.lend_gpus.is_some());
        self.limits_lending.get_or_init(any).then_some(())?;
        let line = self.view.queue_line(&spec.queue);
        let kept = self.view.queues().values().filter_map(|queue| {
            let kept = queue.spec.quota.guarantee_gpus.saturating_sub(queue.spec.lend_gpus?);
            let awaited = self.awaited.get(&queue.id).copied().unwrap_or(0);
            let unused = kept.saturating_sub(self.used(queue) - awaited);
            let other = line.iter().all(|own| own.id != queue.id);
            (unused > 0 && other).then_some((unused, queue.id))
        });
        let kept: Vec<(u64, QueueId)> = kept.collect();
        let (most, queue) = *kept.iter().max().filter(|_| !line.is_empty())?;
        let is_covered = |(_, model): &(QueueId, Option<ModelId>)| {
            model.is_none() || spec.resources.gpu_model.is_some()
        };
        let borrows = !self.guarantees(spec, gpus).iter().any(is_covered);
        borrows.then(|| (self.kept_together(&kept), most, queue))
    }

    /// The GPUs that these queues keep idle together. Those that a queue keeps also count for its ancestors.
    fn kept_together(&self, kept: &[(u64, QueueId)]) -> u64 {
        let line = |id| {
            self.view
                .queues()
                .get(id)
                .map_or(Vec::new(), |one| self.view.queue_line(&one.spec.name))
        };
        let mut kept: Vec<_> = kept.iter().map(|(gpus, id)| (line(*id), *id, *gpus)).collect();
        kept.sort_by_key(|(line, ..)| std::cmp::Reverse(line.len()));
        let (mut below, mut total) = (BTreeMap::<QueueId, u64>::new(), 0);
        for (line, id, gpus) in kept {
            let more = gpus.saturating_sub(below.get(&id).copied().unwrap_or(0));
            line.iter().for_each(|queue| *below.entry(queue.id).or_default() += more);
            total += more;
        }
        total
    }

    /// GPUs that are free or that fillers or spot leases have, without those that the cycle has given.
    fn open(&self) -> u64 {
        let open = self.open.get_or_init(|| {
            let sum = |gpus: &[u8]| gpus.iter().map(|gpus| u64::from(*gpus)).sum::<u64>();
            let unsold = self.view.rooms().columns().map(|run| sum(run.free) + sum(run.evictable));
            let leased = self.view.commerce().spot_leases().flat_map(|lease| &lease.nodes);
            let ends = leased
                .filter_map(|node| self.view.pos_of(*node))
                .flat_map(|pos| self.view.rooms().ends(pos));
            let spot = ends.filter(|end| end.reclaim_ms().is_some());
            let guests = self.view.rooms().guests().iter().map(|pos| self.view.rooms().count(*pos));
            unsold.chain(spot.map(|end| end.gpus.count().into())).sum::<u64>()
                + stopping_evictable_gpus(self.view)
                - guests.map(|guest| sum(&[guest.free, guest.evictable])).sum::<u64>()
        });
        open.saturating_sub(self.given_to_all)
    }
}

/// Whether a job can run on a GPU model. An empty name stands for any model.
fn accepts(spec: &JobSpec, model: &str) -> bool {
    let listed = &spec.shape.nodes.gpu_models;
    model.is_empty()
        || (spec.resources.gpu_model.as_ref().is_none_or(|own| own == model)
            && (listed.is_empty() || listed.iter().any(|own| own == model)))
}
