//! Queues: their quotas, current usage and past usage.
//!
//! A queue has a *guarantee*, a *limit* and a *weight*. Unused guaranteed GPUs may be lent to other queues, and are
//! reclaimed on demand. Whole domains can also be guaranteed: see [`crate::scheduler::queues::Cell`]. A queue never exceeds its limit.
//! GPUs that are not guaranteed to any queue are shared by weight.
//!
//! A queue's usage also counts toward its ancestors. Past usage decays with a half-life of [`HALF_LIFE_MS`]. The decay
//! uses only integer arithmetic, so all replicas compute the same result. The planner, not this module, decides the
//! scheduling order.

use std::{
    collections::{BTreeMap, BTreeSet},
    str::FromStr,
    sync::Arc,
};

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use serde::Serialize;

use crate::{
    Cluster,
    model::{FieldError, GuaranteedShape, QueueId, Since, Table, reasons::Problem, rules},
    scheduler::{
        jobs::{
            JobSpec, LabelRule,
            spec::{MAX_PRIORITY, MAX_VALUE_MICROS},
            tolerance::MAX_TOLERANCE_MS,
        },
        limits::QueueLimits,
        nodes::pools,
        queues::{Cell, QueuePolicy},
        teams::Member,
    },
};

/// How many queues there may be.
pub(crate) const QUEUES: usize = 1_024;
/// The maximum depth of the queue tree.
const DEPTH: usize = 8;
const MAX_GPUS: u64 = 1 << 32;
const MAX_MEMBERS: u64 = 1_024;
const MAX_WEIGHT: u64 = 1_000_000;
const MAX_MIN_RUN_MS: u64 = 30 * 86_400_000;
/// A user who has no GPUs of a queue is forgotten there once less than this of the past use still counts.
const FORGOTTEN_GPU_MS: u64 = 60_000;
/// The time after which half of what a queue has used is forgotten.
pub const HALF_LIFE_MS: u64 = 7 * 86_400_000;

/// Numbers of GPUs, by GPU model.
pub type ModelGpus = BTreeMap<String, u64>;

/// Guarantee and limit of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    /// The GPUs that the queue receives whenever its jobs need them. Other queues that borrow them are preempted.
    pub guarantee_gpus: u64,
    /// The most GPUs that the queue can use. If absent, there is no limit.
    pub limit_gpus: Option<u64>,
}

/// The order of a queue's jobs with equal priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOrder {
    /// The one that was submitted first.
    #[default]
    Fifo,
    /// The job with the least estimated remaining GPU time is first.
    Shortest,
}

impl JobOrder {
    /// All orders.
    pub const ALL: [JobOrder; 2] = [JobOrder::Fifo, JobOrder::Shortest];

    /// The word used on the command line and on screens.
    pub fn as_str(self) -> &'static str {
        match self {
            JobOrder::Fifo => "fifo",
            JobOrder::Shortest => "shortest",
        }
    }
}

impl FromStr for JobOrder {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<JobOrder, FieldError> {
        let named = JobOrder::ALL.into_iter().find(|order| order.as_str() == text);
        let unknown = || {
            FieldError::new(
                "order",
                format!("{text:?} is not a valid order"),
                "use fifo or shortest",
            )
        };
        named.ok_or_else(unknown)
    }
}

/// The settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSpec {
    /// Its name, which no other queue has.
    pub name: String,
    /// The queue above it, if there is one.
    pub parent: Option<String>,
    /// The only tenant that can submit jobs. If absent, the parent's tenant applies, or else all tenants are accepted.
    pub tenant: Option<String>,
    /// Jobs that are submitted to the queue only run on nodes that fulfil all these rules, and those of the queues
    /// above it.
    pub labels: Vec<LabelRule>,
    /// Guarantee and limit for GPUs of all models together.
    pub quota: Quota,
    /// Guarantees and limits for GPUs of single models.
    pub by_model: BTreeMap<String, Quota>,
    /// The most unused guaranteed GPUs that other queues can borrow. If absent, they can borrow all.
    pub lend_gpus: Option<u64>,
    /// The queue's fair-share weight for the GPUs that no guarantee covers.
    pub weight: u32,
    /// The order of its jobs with equal priority.
    pub order: JobOrder,
    /// Whether its jobs may evict each other: those of higher priority may evict those of lower priority. With
    /// [`JobOrder::Shortest`] a shorter job may also evict a longer one of its priority, if that writes checkpoints.
    pub preempts: bool,
    /// How long a gang of the queue has its GPUs at least before it can be evicted for another gang.
    pub min_run_ms: u64,
    /// The domains that the queue receives whenever its jobs need them.
    pub shapes: Vec<GuaranteedShape>,
    /// The highest priority that users other than operators can set. If absent, there is no limit.
    pub max_priority: Option<u32>,
    /// The most GPUs for one user. If absent, only the queue's limits apply. Read it with [`QueueSpec::user_limit`].
    pub user_limit_gpus: Option<u64>,
    /// The longest tolerance of its jobs. The queues below it do not inherit this limit. Read it with
    /// [`QueueSpec::tolerance_limit_ms`].
    pub max_tolerance_ms: Since<5, u64>,
    /// The limits and defaults for its jobs.
    pub policy: Since<5, QueuePolicy>,
    /// The value of a GPU-hour of its extra replicas in micro-dollars, by which they compete with fillers. If absent,
    /// the parent's value applies.
    pub replica_value_micros: Since<5, Option<u64>>,
    /// A `max_tolerance_ms` of 0 is the operator's choice, instead of the absence of a limit.
    pub forbids_tolerance: Since<7, bool>,
    /// The limits on the number, size and GPU-hours of its jobs.
    pub limits: Since<7, Arc<QueueLimits>>,
    /// The only users, groups and teams whose jobs it accepts: see [`Member`]. If empty, it accepts everybody's.
    pub members: Since<8, Arc<BTreeSet<String>>>,
}

impl QueueSpec {
    /// The longest tolerance of its jobs. If `None`, the cluster's default tolerance is the limit.
    pub fn tolerance_limit_ms(&self) -> Option<u64> {
        Some(*self.max_tolerance_ms).filter(|ms| *ms > 0 || *self.forbids_tolerance)
    }

    /// A queue that has neither a guarantee nor a limit.
    pub fn named(name: &str) -> QueueSpec {
        QueueSpec {
            name: name.to_owned(),
            parent: None,
            tenant: None,
            labels: Vec::new(),
            quota: Quota::default(),
            by_model: BTreeMap::new(),
            lend_gpus: None,
            weight: 1,
            order: JobOrder::Fifo,
            preempts: false,
            min_run_ms: 0,
            shapes: Vec::new(),
            max_priority: None,
            user_limit_gpus: None,
            max_tolerance_ms: 0.into(),
            forbids_tolerance: false.into(),
            limits: Default::default(),
            members: Default::default(),
            policy: Default::default(),
            replica_value_micros: None.into(),
        }
    }

    /// Validates each setting without regard to other queues, and returns the first error.
    pub fn validate(&self) -> Result<(), FieldError> {
        rules::name("name", &self.name)?;
        if let Some(parent) = &self.parent {
            rules::name("parent", parent)?;
        }
        if let Some(tenant) = &self.tenant {
            rules::name("tenant", tenant)?;
        }
        pools::validate(&self.labels)?;
        check_quota("", &self.quota)?;
        for (model, quota) in &self.by_model {
            rules::length("by_model", model.len(), 128)?;
            if model.is_empty() {
                return Err(FieldError::invalid("by_model", Problem::EmptyModelName));
            }
            check_quota(&format!("by_model.{model}."), quota)?;
        }
        rules::length("by_model", self.by_model.len(), 64)?;
        rules::range("lend_gpus", self.lend_gpus.unwrap_or(0), 0, MAX_GPUS)?;
        rules::range("weight", self.weight.into(), 1, MAX_WEIGHT)?;
        rules::time("min_run", self.min_run_ms, 0, MAX_MIN_RUN_MS)?;
        rules::time("max_tolerance", *self.max_tolerance_ms, 0, MAX_TOLERANCE_MS)?;
        rules::range(
            "max_priority",
            self.max_priority.unwrap_or(0).into(),
            0,
            MAX_PRIORITY.into(),
        )?;
        rules::range("user_limit_gpus", self.user_limit_gpus.unwrap_or(0), 0, MAX_GPUS)?;
        self.policy.validate()?;
        self.limits.validate()?;
        rules::range("members", self.members.len() as u64, 0, MAX_MEMBERS)?;
        Member::check_all("members", self.members.iter(), |_| true)?;
        rules::range("replica_value", self.replica_value_micros.unwrap_or(0), 0, MAX_VALUE_MICROS)?;
        GuaranteedShape::validate_all(&self.shapes)
    }

    /// Whether one job of the queue may preempt another, as far as the state can decide. The planner decides which of
    /// two jobs is shorter, because the state has no run times.
    pub fn may_evict(&self, job: &JobSpec, victim: &JobSpec) -> bool {
        let shorter = self.order == JobOrder::Shortest
            && job.priority == victim.priority
            && victim.checkpoint_interval_ms.is_some();
        self.preempts && (job.priority > victim.priority || shorter)
    }

    /// All quotas, each with its GPU model. The first one is for all models together, and its model is empty.
    pub fn quotas(&self) -> impl Iterator<Item = (&str, Quota)> {
        let single = self.by_model.iter().map(|(model, quota)| (model.as_str(), *quota));
        std::iter::once(("", self.quota)).chain(single)
    }
}

fn check_quota(field: &str, quota: &Quota) -> Result<(), FieldError> {
    rules::range(&format!("{field}guarantee_gpus"), quota.guarantee_gpus, 0, MAX_GPUS)?;
    let Some(limit_gpus) = quota.limit_gpus else { return Ok(()) };
    let field = format!("{field}limit_gpus");
    rules::range(&field, limit_gpus, 0, MAX_GPUS)?;
    if limit_gpus < quota.guarantee_gpus {
        return Err(FieldError::invalid(
            &field,
            Problem::LimitBelowGuarantee { limit: limit_gpus, guarantee: quota.guarantee_gpus },
        ));
    }
    Ok(())
}

/// A queue, or the account of a [team](crate::scheduler::teams).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// Its id.
    pub id: QueueId,
    /// Its settings.
    pub spec: QueueSpec,
    /// The GPUs of its gangs, their pending placements, spare nodes and exclusive nodes, and of the instances that
    /// its guarantee protects. This includes its child queues.
    pub used: ModelGpus,
    /// Whether the queue may temporarily exceed its limits: after a limit was lowered, or while a gang has the GPUs of
    /// two attempts. The flag is cleared when the queue is within its limits again.
    pub over: bool,
    /// The domains that are currently assigned to its `shapes`, in the order of the flat index. Some are missing only
    /// after the fabric has shrunk.
    pub cells: Vec<Cell>,
    /// GPU-milliseconds that it had used at `spent_ms`. What was already forgotten then is left out.
    pub(crate) spent_gpu_ms: u64,
    pub(crate) spent_ms: u64,
    /// Each user's current and recent usage. Empty before version 3.
    pub(crate) users: BTreeMap<String, UserShare>,
    /// The GPUs of the extra replicas in the queue and in the queues below it. `used` does not include them.
    pub extra: Since<5, ModelGpus>,
}

/// One user's current and recent usage of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserShare {
    /// GPUs that the user's gangs have, that are held for them, or that are on their spare nodes.
    pub gpus: u64,
    pub(crate) spent_gpu_ms: u64,
    pub(crate) spent_ms: u64,
    /// The GPUs of the user's extra replicas. `gpus` does not include them.
    pub extra_gpus: Since<5, u64>,
}

impl UserShare {
    /// GPU-milliseconds that the user has used, without what is forgotten by now.
    pub fn spent_at(&self, now_ms: u64) -> u64 {
        let since_ms = now_ms.saturating_sub(self.spent_ms);
        decayed(self.spent_gpu_ms, since_ms)
            .saturating_add((self.gpus + *self.extra_gpus).saturating_mul(since_ms))
    }
}

impl Queue {
    pub(crate) fn new(id: QueueId, spec: QueueSpec, now_ms: u64) -> Self {
        let used = ModelGpus::new();
        let cells = Vec::new();
        Queue {
            id,
            spec,
            used,
            over: false,
            cells,
            spent_gpu_ms: 0,
            spent_ms: now_ms,
            users: BTreeMap::new(),
            extra: Default::default(),
        }
    }

    /// The queue's GPUs of one model. An empty name selects all models.
    pub fn used_of(&self, model: &str) -> u64 {
        of_model(&self.used, model)
    }

    /// GPU-milliseconds that the queue has used, without what is forgotten by now.
    pub fn spent_at(&self, now_ms: u64) -> u64 {
        let since_ms = now_ms.saturating_sub(self.spent_ms);
        decayed(self.spent_gpu_ms, since_ms)
            .saturating_add((self.used_of("") + of_model(&self.extra, "")).saturating_mul(since_ms))
    }

    /// A user's current and recent usage of the queue.
    pub fn user(&self, name: &str) -> UserShare {
        self.users.get(name).copied().unwrap_or_default()
    }

    /// The users that have GPUs of the queue, or whose use of it still counts.
    pub fn users(&self) -> impl Iterator<Item = (&str, UserShare)> {
        self.users.iter().map(|(name, share)| (name.as_str(), *share))
    }

    /// The per-user limit, if `more_gpus` would take this user above it.
    pub fn user_limit_passed(&self, user: &str, more_gpus: u64) -> Option<u64> {
        let limit_gpus = self.spec.user_limit(user)?;
        let passed = more_gpus > 0 && self.user(user).gpus + more_gpus > limit_gpus;
        (passed && !planted(Bug::UserLimitIgnored)).then_some(limit_gpus)
    }

    /// Adds past usage that is not GPU time to the queue and to one of its users.
    pub(crate) fn spend(&mut self, user: &str, gpu_ms: u64, now_ms: u64) {
        (self.spent_gpu_ms, self.spent_ms) = (self.spent_at(now_ms).saturating_add(gpu_ms), now_ms);
        let share = self.users.entry(user.to_owned()).or_default();
        (share.spent_gpu_ms, share.spent_ms) =
            (share.spent_at(now_ms).saturating_add(gpu_ms), now_ms);
        self.forget_users(now_ms);
    }

    fn forget_users(&mut self, now_ms: u64) {
        self.users.retain(|_, share| {
            share.gpus + *share.extra_gpus > 0 || share.spent_at(now_ms) >= FORGOTTEN_GPU_MS
        });
    }

    /// Charges GPUs to a user, or gives them back.
    pub(super) fn user_uses(&mut self, spec: &JobSpec, gpus: u64, charge: Charge, now_ms: u64) {
        let share = self.users.entry(spec.counted_user().into_owned()).or_default();
        (share.spent_gpu_ms, share.spent_ms) = (share.spent_at(now_ms), now_ms);
        let count = if spec.is_extra() { &mut *share.extra_gpus } else { &mut share.gpus };
        *count = charge.of(*count, gpus);
        if share.gpus == 0 {
            self.forget_users(now_ms);
        }
        if charge == Charge::GivenBack {
            self.over &= self.is_over();
        }
    }

    /// The first limit that the queue would exceed with `more` GPUs of each model, after its usage has changed by
    /// `change`. The model is empty for the limit on all models.
    pub fn limit_passed(
        &self,
        more: impl Fn(&str) -> u64,
        change: impl Fn(&str) -> i64,
    ) -> Option<(&str, u64)> {
        if planted(Bug::LimitIgnored) {
            return None;
        }
        self.spec.quotas().find_map(|(model, quota)| {
            let (limit_gpus, more) = (quota.limit_gpus?, more(model));
            let passes = || (self.used_of(model) + more) as i64 + change(model) > limit_gpus as i64;
            (more > 0 && passes()).then_some((model, limit_gpus))
        })
    }

    /// Charges GPUs to the queue, or gives them back. What it has used until now is booked first.
    pub(super) fn change(&mut self, gpus: &ModelGpus, is_extra: bool, charge: Charge, now_ms: u64) {
        (self.spent_gpu_ms, self.spent_ms) = (self.spent_at(now_ms), now_ms);
        let all = if is_extra { &mut *self.extra } else { &mut self.used };
        for (model, gpus) in gpus.iter().filter(|(_, gpus)| **gpus > 0) {
            let used = all.entry(model.clone()).or_default();
            *used = charge.of(*used, *gpus);
            if *used == 0 {
                all.remove(model);
            }
        }
        if charge == Charge::GivenBack {
            self.over &= self.is_over();
        }
    }

    /// Gives back the GPUs of all extra replicas.
    pub(crate) fn forget_extras(&mut self, now_ms: u64) {
        self.change(&self.extra.0.clone(), true, Charge::GivenBack, now_ms);
        for share in self.users.values_mut() {
            (share.spent_gpu_ms, share.spent_ms, *share.extra_gpus) =
                (share.spent_at(now_ms), now_ms, 0);
        }
    }

    pub(super) fn is_over(&self) -> bool {
        let over = |(model, quota): (&str, Quota)| {
            quota.limit_gpus.is_some_and(|limit| self.used_of(model) > limit)
        };
        let user_is_over = |(user, share): (&String, &UserShare)| {
            share.gpus > 0 && self.spec.user_limit(user).is_some_and(|limit| share.gpus > limit)
        };
        self.spec.quotas().any(over) || self.users.iter().any(user_is_over)
    }
}

/// Whether GPUs were allocated or released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Charge {
    Taken,
    GivenBack,
}

impl Charge {
    /// Applies the charge to a count.
    pub(crate) fn of(self, count: u64, by: u64) -> u64 {
        match self {
            Charge::Taken => count + by,
            Charge::GivenBack => count.strict_sub(by),
        }
    }
}

/// The number of GPUs of one model. An empty name selects all models.
pub fn of_model(gpus: &ModelGpus, model: &str) -> u64 {
    match model {
        "" => gpus.values().sum(),
        model => gpus.get(model).copied().unwrap_or(0),
    }
}

/// Decays an amount, which halves with each half-life. The remaining time is a binary fraction of a half-life, and each
/// of its 1 digits multiplies the amount by its own factor: 2^-(1/2), 2^-(1/4) and so on.
fn decayed(amount: u64, after_ms: u64) -> u64 {
    let halvings = after_ms / HALF_LIFE_MS;
    if halvings >= 64 {
        return 0;
    }
    let rest = u128::from(after_ms % HALF_LIFE_MS) * (1 << 16) / u128::from(HALF_LIFE_MS);
    let mut left = u128::from(amount >> halvings);
    for (digit, root) in ROOTS.iter().enumerate() {
        if rest >> (15 - digit) & 1 == 1 {
            left = (left * u128::from(*root)) >> 32;
        }
    }
    left as u64
}

/// 2^32 times 2^-(1/2), 2^-(1/4), 2^-(1/8) …
const ROOTS: [u64; 16] = [
    3_037_000_500,
    3_611_622_603,
    3_938_502_376,
    4_112_874_773,
    4_202_935_003,
    4_248_701_965,
    4_271_771_996,
    4_283_353_945,
    4_289_156_690,
    4_292_061_010,
    4_293_513_907,
    4_294_240_540,
    4_294_603_903,
    4_294_785_595,
    4_294_876_445,
    4_294_921_870,
];

impl Cluster {
    /// All queues, by id. If there are none, a job may name any queue, and no limits apply.
    pub fn queues(&self) -> &Table<QueueId, Queue> {
        &self.queues
    }

    /// The queue with this name.
    pub fn queue_named(&self, name: &str) -> Option<&Queue> {
        self.queues.get(*self.derived.queues_by_name.get(name)?)
    }

    /// A queue and all queues above it, the queue itself first. Empty: there is no queue with this name.
    pub fn queue_line(&self, name: &str) -> Vec<&Queue> {
        let mut line: Vec<&Queue> = Vec::new();
        let mut next = self.queue_named(name);
        while let Some(queue) = next.filter(|_| line.len() < DEPTH) {
            line.push(queue);
            next = queue.spec.parent.as_ref().and_then(|parent| self.queue_named(parent));
        }
        line
    }

    /// The only tenant that a queue accepts, by its own or an ancestor's settings. `None` if it accepts all tenants.
    pub fn tenant_of_queue(&self, name: &str) -> Option<&str> {
        self.queue_line(name).into_iter().find_map(|queue| queue.spec.tenant.as_deref())
    }

    /// The queue that belongs to a tenant. Queues below it do not count. It is an error if there is no such queue, or
    /// more than one.
    pub fn queue_of_tenant(&self, tenant: &str) -> Result<&str, FieldError> {
        let theirs = |queue: &&Queue| {
            let above = queue.spec.parent.as_ref().and_then(|above| self.tenant_of_queue(above));
            queue.spec.tenant.as_deref() == Some(tenant) && above != Some(tenant)
        };
        let names: Vec<&str> =
            self.queues.values().filter(theirs).map(|queue| queue.spec.name.as_str()).collect();
        match names[..] {
            [name] => Ok(name),
            [] => Err(FieldError::invalid(
                "tenant",
                Problem::TenantHasNoQueue { tenant: tenant.to_owned() },
            )),
            _ => {
                let queues = names.iter().map(ToString::to_string).collect();
                Err(FieldError::invalid(
                    "tenant",
                    Problem::AmbiguousQueue { tenant: tenant.to_owned(), queues },
                ))
            }
        }
    }

    /// Checks that a queue's parent exists, is not a descendant of the queue, and does not make the tree too deep.
    pub(crate) fn check_parent(&self, spec: &QueueSpec) -> Result<(), FieldError> {
        let Some(parent) = &spec.parent else { return Ok(()) };
        let line = self.queue_line(parent);
        let problem = match line.len() {
            0 => Problem::UnknownParent { parent: parent.clone() },
            _ if line.iter().any(|above| above.spec.name == spec.name) => {
                Problem::QueueCycle { parent: parent.clone(), queue: spec.name.clone() }
            }
            depth if depth + self.depth_below(&spec.name) >= DEPTH => {
                Problem::QueuesTooDeep { limit: DEPTH }
            }
            _ => return Ok(()),
        };
        Err(FieldError::invalid("parent", problem))
    }

    fn depth_below(&self, name: &str) -> usize {
        let lines = self.queues.values().map(|queue| self.queue_line(&queue.spec.name));
        let below = lines.filter_map(|line| line.iter().position(|above| above.spec.name == name));
        below.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_used_is_forgotten_by_halves() {
        let day_ms = HALF_LIFE_MS / 7;
        assert_eq!(decayed(1_000_000, 0), 1_000_000);
        assert_eq!(decayed(1_000_000, HALF_LIFE_MS), 500_000);
        assert_eq!(decayed(u64::MAX, 64 * HALF_LIFE_MS), 0);
        for days in 0..70 {
            let exact = 1e12 * 0.5f64.powf(days as f64 / 7.0);
            let left = decayed(1_000_000_000_000, days * day_ms) as f64;
            assert!((left / exact - 1.0).abs() < 1e-4, "day {days}: {left}, not {exact}");
        }
    }

    #[test]
    fn forgetting_in_steps_is_forgetting_at_once() {
        let steps = (0..14).fold(1_000_000_000_000, |left, _| decayed(left, HALF_LIFE_MS / 7));
        let at_once = decayed(1_000_000_000_000, 2 * HALF_LIFE_MS);
        assert!(steps.abs_diff(at_once) < at_once / 1_000, "{steps}, at once {at_once}");
    }
}
