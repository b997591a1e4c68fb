//! The one check of a demand against budgets, limits, lending and reservations.

use std::ops::RangeInclusive;

use rowen_planted::{Bug, planted};
use rowen_state::{
    model::{
        AllocationId,
        reasons::{RoleWhy, Why},
    },
    scheduler::{
        index::End,
        jobs::JobSpec,
        queues::{GivenBack, of_model},
    },
};
use rowen_topology::ModelId;

use super::{
    Book, Demand,
    allowances::at_limit,
    reservations::{Limit, Use},
};
use crate::{
    ask::Candidate,
    capacity::domains::fewest,
    grant::{COMMIT_MS, NEVER},
};

/// The standing of a demand, which decides what it may ignore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    /// The job only takes its place in the scheduling order.
    Eligible,
    /// The resources are the job's own: its queue's guaranteed shape, or what it has kept since an interruption.
    Own,
    Ordinary,
    /// The job runs over its budget until another job needs the GPUs.
    OverBudget,
    /// An extra replica, which counts together with the other extra replicas, and yields to every job.
    Extra,
}

/// What [`Book::admit`] checks, in this order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    /// Budgets, the size of a job, and the running jobs of its user and team.
    Allowances,
    /// The same, but a budget must be exceeded, and must allow that.
    Borrowing,
    /// A queue's limit on running jobs, and the reservations against it.
    Slots,
    Limits,
    LimitsWithExtras,
    /// The idle GPUs that other queues do not lend.
    Lending,
    /// The parts of limits and guarantees that are reserved for waiting jobs.
    Reservations,
}

impl Right {
    fn checks(self) -> &'static [Check] {
        use Check::{
            Allowances, Borrowing, Lending, Limits, LimitsWithExtras, Reservations, Slots,
        };
        match self {
            Right::Eligible => &[Allowances],
            Right::Own => &[Allowances, Slots, Limits],
            Right::Ordinary => &[Allowances, Slots, Limits, Lending, Reservations],
            Right::OverBudget => &[Borrowing, Slots, Limits, Lending, Reservations],
            Right::Extra => &[Allowances, LimitsWithExtras],
        }
    }
}

/// The GPUs that return to their queues before a demand needs them.
#[derive(Default)]
struct Returns {
    by_queue: GivenBack,
    /// The running gangs among them, each with the end that reservations have counted on.
    uses: Vec<Use>,
}

impl<'a> Book<'a> {
    /// Why a demand cannot be met now.
    pub(crate) fn admit(&self, demand: &Demand<'_>, right: Right) -> Result<(), Why> {
        self.check(demand, right, &Returns::default())
    }

    /// Like [`Book::admit`], once `victims`, `others` and all preempted gangs have stopped. Only `victims` stop for this
    /// demand.
    pub(crate) fn admit_after(
        &self,
        demand: &Demand<'_>,
        right: Right,
        victims: &[AllocationId],
        others: &[AllocationId],
    ) -> Result<(), Why> {
        let view = self.view;
        let use_of = |id: &AllocationId| {
            let gang = view.allocations().get(*id).filter(|one| !one.resources.is_extra())?;
            let account = self.account(&view.jobs().get(gang.owner.job()?)?.spec);
            Some(Use::of(&account, view.gpus_of_gang(gang), view.gone_by(gang).unwrap_or(NEVER)))
        };
        let by_queue = view.given_back(&[victims, others].concat());
        self.check(
            demand,
            right,
            &Returns { by_queue, uses: victims.iter().filter_map(use_of).collect() },
        )
    }

    fn check(&self, demand: &Demand<'_>, right: Right, returns: &Returns) -> Result<(), Why> {
        if demand.account.line.is_empty() {
            return Ok(());
        }
        let refusal = right.checks().iter().find_map(|check| match check {
            Check::Allowances => self.allowances.obstacle(demand),
            Check::Borrowing => self.allowances.obstacle(demand).filter(|why| !why.may_borrow()),
            Check::Slots => self.lacks_slot(demand),
            Check::Limits => self.over_limit(demand, &returns.by_queue),
            Check::LimitsWithExtras => {
                self.limit_for_extra(demand).map(|limit| Why::Roles(RoleWhy::AtLimit(limit)))
            }
            Check::Lending => {
                let (kept, most, queue) = self.not_lent(demand)?;
                let freed: i64 = returns.uses.iter().map(|one| one.gpus_of(&Limit::Lent)).sum();
                (self.open() + (freed as u64) < demand.gpus + kept)
                    .then_some(Why::NotLent { queue, gpus: most })
            }
            Check::Reservations => self.reserved_for(demand, &returns.uses).map(Why::LimitReserved),
        });
        refusal.map_or(Ok(()), Err)
    }

    /// The right of a waiting job outside its queue's guaranteed shapes.
    pub(crate) fn right_of(&self, demand: &Demand<'_>) -> Right {
        match self.lifted.get(&demand.id) {
            Some(keep) if demand.gpus <= keep.total() => Right::Own,
            _ => Right::Ordinary,
        }
    }

    /// Admits the smallest attempt of a waiting job.
    #[inline]
    pub(crate) fn admit_job(&self, job: &Candidate<'_>) -> Result<(), Why> {
        if self.view.queues().is_empty() {
            return Ok(());
        }
        let demand = self.least(job);
        self.admit(&demand, self.right_of(&demand))
    }

    /// The largest admitted size of a gang, from its minimum up to `most` workers. `right` is that of all sizes, or `None`
    /// for [`Book::right_of`] each.
    pub(crate) fn most_workers(
        &self,
        job: &Candidate<'_>,
        most: u32,
        right: Option<Right>,
    ) -> Option<u32> {
        let is_admitted = |workers: u32| {
            let demand = self.demand(job.id, job.spec, job.ask.with(workers).gpus());
            self.admit(&demand, right.unwrap_or_else(|| self.right_of(&demand))).is_ok()
        };
        match is_admitted(most) {
            true => Some(most),
            false => largest_size(job.spec, job.ask.least..=most, is_admitted),
        }
    }

    fn lacks_slot(&self, demand: &Demand<'_>) -> Option<Why> {
        if demand.attempt.is_none() || self.allowances.has_ample_slots() {
            return None;
        }
        let why = self.allowances.shared_slots(&demand.account).find_map(|(excess, unused)| {
            if unused < 1 {
                return Some(at_limit(excess, None));
            }
            let limit = Limit::Jobs(excess.queue);
            let other = self.reservations.broken(
                &limit,
                (demand.id, 1),
                self.until_ms(demand.spec),
                &[],
            )?;
            (!planted(Bug::LaterJobTakesSlot)).then(|| at_limit(excess, Some(other.job)))
        });
        why.filter(|_| self.allowances.takes_slot(demand))
    }

    /// The limit of the user, or else of a team, or else of the innermost queue, that a demand would exceed.
    fn over_limit(&self, demand: &Demand<'_>, back: &GivenBack) -> Option<Why> {
        let (account, more_gpus) = (&demand.account, demand.gpus);
        let of_user = account.line.iter().take_while(|_| more_gpus > 0).find_map(|queue| {
            let more = self.given_to(queue, &account.user) + more_gpus;
            let limit_gpus = queue.user_limit_passed(&account.user, more)?;
            Some(Why::OverUserLimit { queue: queue.id, limit_gpus, more_gpus })
        });
        of_user.or_else(|| {
            let (queues, teams) = account.line.split_at(account.queues().len());
            teams.iter().chain(queues).find_map(|queue| {
                let back =
                    |model: &str| back.get(&queue.id).map_or(0, |gpus| of_model(gpus, model));
                let change = |model: &str| self.given(queue, model) as i64 - back(model) as i64;
                let (model, limit_gpus) =
                    queue.limit_passed(|model| demand.gpus_of(model), change)?;
                let gpu_model = (!model.is_empty()).then(|| model.to_owned());
                Some(Why::OverLimit { queue: queue.id, gpu_model, limit_gpus, more_gpus })
            })
        })
    }

    /// When a job that starts now has returned its GPUs.
    pub(super) fn until_ms(&self, spec: &JobSpec) -> u64 {
        End::of_new(spec, self.view.now_ms() + COMMIT_MS).unwrap_or(NEVER)
    }

    /// The job without the GPU models whose limits block it. Returns `None` if none or all of its models are blocked.
    pub(crate) fn without_full_models(&self, demand: &Demand<'_>) -> Option<JobSpec> {
        let spec = demand.spec;
        let mut quotas = demand.account.line.iter().flat_map(|queue| queue.spec.by_model.values());
        if spec.resources.gpu_model.is_some() || !quotas.any(|quota| quota.limit_gpus.is_some()) {
            return None;
        }
        let index = self.view.index();
        let models = (0..index.model_count()).map(|id| index.model_name(ModelId(id)));
        let (open, full): (Vec<&str>, Vec<&str>) = models
            .filter(|model| !model.is_empty() && spec.accepts_model(model))
            .partition(|model| self.has_room(demand, |limit| limit.is_of_model(model)));
        (!open.is_empty() && !full.is_empty()).then(|| {
            let mut spec = spec.clone();
            spec.shape.nodes.gpu_models = open.into_iter().map(str::to_owned).collect();
            spec
        })
    }

    /// Whether a job can get several GPU models, and a quota of its queues depends on which ones it gets.
    pub(crate) fn counts_models(&self, spec: &JobSpec) -> bool {
        (spec.resources.gpu_model.is_none() || spec.roles().is_some())
            && self.account(spec).line.iter().any(|queue| !queue.spec.by_model.is_empty())
    }
}

/// The largest of a gang's `sizes` that its shape allows and that `is_admitted`, which must hold for all smaller ones too.
pub(crate) fn largest_size(
    spec: &JobSpec,
    sizes: RangeInclusive<u32>,
    is_admitted: impl Fn(u32) -> bool,
) -> Option<u32> {
    let sizes: Vec<u32> =
        sizes.rev().filter(|size| spec.shape.admits_size(spec.workers, *size)).collect();
    let skipped = fewest(sizes.len(), |count| count > 0 && is_admitted(sizes[count - 1]))?;
    Some(sizes[skipped - 1])
}
