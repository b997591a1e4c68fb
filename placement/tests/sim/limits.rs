//! Generates limits on jobs and GPU-hours, and recounts them from the job rows as
//! docs/reference/limits-and-budgets.md defines them. All budgets are totals, and are set before the first job.

use std::{collections::BTreeSet, sync::Arc};

use rowen_state::{
    Cluster,
    model::LimitKind,
    scheduler::{
        jobs::{Job, JobSpec},
        limits::{Limit, LimitSet, QueueLimits},
        queues::QueueSpec,
    },
};

use crate::{
    rules::Checker,
    teams,
    workload::{MINUTE_MS, Workload},
};

pub(crate) const RUNNING: &str = "10. no job starts above a limit on running jobs";
pub(crate) const BUDGET: &str = "10. no attempt reserves more than is left of a budget";
pub(crate) const REJECTED: &str =
    "10. exactly the jobs above a limit on size or submitted jobs are rejected";

/// Gives a queue random limits. With `borrows`, jobs may run over its budgets.
pub(crate) fn draw(rng: &mut Workload, spec: &mut QueueSpec, borrows: bool) {
    use LimitKind::{Budget, JobGpus, JobNodes, Running, Submitted};
    let mut set = |ranges: &[(LimitKind, u64, u64, u64)]| -> LimitSet {
        let drawn = ranges.iter().filter_map(|&(kind, percent, least, most)| {
            let unit = if kind == Budget { MINUTE_MS } else { 1 };
            rng.chance(percent).then(|| (kind, Limit::from(rng.between(least, most) * unit)))
        });
        drawn.collect()
    };
    let total = set(&[(Running, 45, 1, 4), (Submitted, 10, 4, 12), (Budget, 25, 60, 600)]);
    let each_user = set(&[
        (Running, 35, 1, 3),
        (Submitted, 10, 3, 8),
        (JobGpus, 10, 4, 8),
        (JobNodes, 10, 1, 2),
        (Budget, 30, 30, 400),
    ]);
    let mut own = set(&[(Running, 15, 0, 4), (Budget, 10, 0, 200)]);
    if rng.chance(10) {
        own.insert(Running, Limit::default());
    }
    let users = (!own.is_empty()).then(|| ("bob".to_owned(), own)).into_iter().collect();
    let borrows_over_budget = borrows && rng.chance(40);
    *spec.limits = Arc::new(QueueLimits { total, each_user, users, borrows_over_budget });
}

/// The jobs that one set of limits counts.
pub(crate) struct Scope<'a> {
    cluster: &'a Cluster,
    queue: &'a QueueSpec,
    pub(crate) user: Option<&'a str>,
    /// Whether it has only the jobs of one user or team.
    pub(crate) is_private: bool,
}

fn line<'a>(cluster: &'a Cluster, name: &str) -> impl Iterator<Item = &'a QueueSpec> + use<'a> {
    let named = |name: &str| {
        cluster.queues().values().map(|queue| &queue.spec).find(|spec| spec.name == name)
    };
    std::iter::successors(named(name), move |spec| named(spec.parent.as_ref()?))
}

pub(crate) fn scopes<'a>(
    cluster: &'a Cluster,
    spec: &'a JobSpec,
) -> impl Iterator<Item = Scope<'a>> {
    let queues = line(cluster, &spec.queue).map(|queue| (queue, false));
    let all = queues.chain(teams::line(cluster, spec).map(|team| (team, true)));
    all.filter(|(queue, _)| !queue.limits.is_empty()).flat_map(move |(queue, is_team)| {
        [Some(spec.user.as_str()), None].map(|user| Scope {
            cluster,
            queue,
            user,
            is_private: is_team || user.is_some(),
        })
    })
}

impl<'a> Scope<'a> {
    pub(crate) fn limit(&self, kind: LimitKind) -> Option<u64> {
        let limits = &self.queue.limits;
        let Some(user) = self.user else { return limits.total.get(&kind)?.most };
        limits.users.get(user).and_then(|own| own.get(&kind)).or(limits.each_user.get(&kind))?.most
    }

    pub(crate) fn has(&self, job: &Job) -> bool {
        self.user.is_none_or(|user| job.spec.user == user)
            && line(self.cluster, &job.spec.queue)
                .chain(teams::line(self.cluster, &job.spec))
                .any(|queue| queue.name == self.queue.name)
    }

    fn jobs(&self) -> impl Iterator<Item = &'a Job> {
        self.cluster.jobs().values().filter(|job| self.has(job))
    }

    fn running(&self) -> u64 {
        let rows = self
            .jobs()
            .filter(|row| row.allocation.is_some() || row.hold.is_some() || row.keeps_gpus());
        rows.map(Job::whole).collect::<BTreeSet<_>>().len() as u64
    }

    fn submitted(&self) -> u64 {
        let unfinished = |job: &Job| match &job.array {
            Some(array) => {
                array.spec.indexes().filter(|index| array.outcome(*index).is_none()).count() as u64
            }
            None => 1,
        };
        self.jobs().filter(|job| job.task_of.is_none() && !job.state.ended()).map(unfinished).sum()
    }

    /// The GPU-microseconds that attempts have used or reserve. The row of an array or of a job with roles has the usage of
    /// its parts that have finished.
    fn committed_us(&self) -> u128 {
        let now_ms = self.cluster.now_ms();
        let of_row = |row: &Job| {
            let each =
                u128::from(row.spec.resources.place_gpus() * row.spec.resources.taken_milli());
            let limit_ms = row.spec.time_limit_ms.unwrap_or(0).saturating_sub(*row.spent_ms);
            let attempt =
                row.allocation.and_then(|id| self.cluster.allocations().get(id)).map_or(0, |own| {
                    let end_ms = row.running_ms.unwrap_or(own.bound_ms) + limit_ms;
                    let until_ms = if own.stop.is_some() { now_ms } else { end_ms.max(now_ms) };
                    own.tasks.iter().filter(|task| !task.released).count() as u128
                        * u128::from(until_ms - own.bound_ms)
                });
            let whole = self.cluster.jobs().get(row.whole()).unwrap();
            let cut_ms =
                if row.spec.is_replica() { *row.spent_ms } else { 0 }.max(*whole.next_cut_ms);
            let next_ms = row.spec.time_limit_ms.unwrap_or(0).saturating_sub(cut_ms);
            let held =
                row.hold.as_ref().map_or(0, |hold| hold.places.len() as u128 * u128::from(next_ms));
            row.gpu_us + each * (attempt + held)
        };
        self.jobs().map(of_row).sum()
    }

    fn affords(&self, more_us: u128) -> bool {
        self.limit(LimitKind::Budget)
            .is_none_or(|most_ms| self.committed_us() + more_us <= u128::from(most_ms) * 1_000)
    }
}

/// Whether the budgets of a waiting gang, and its user's and team's limits on running jobs, let it be eligible.
pub(crate) fn is_eligible(cluster: &Cluster, job: &Job) -> bool {
    let rest_ms = job.spec.time_limit_ms.map_or(0, |ms| ms.saturating_sub(*job.ran_ms).max(1_000));
    let needs_us = u128::from(job.spec.gpus() * rest_ms) * 1_000;
    scopes(cluster, &job.spec).all(|scope| {
        let has_slot = !scope.is_private
            || scope.limit(LimitKind::Running).is_none_or(|most| scope.running() < most);
        has_slot && (needs_us == 0 || scope.affords(needs_us))
    })
}

/// Whether one of two waiting jobs can claim a budget, or a user's or a team's running job, that the other one needs.
pub(crate) fn compete(cluster: &Cluster, job: &Job, other: &Job) -> bool {
    scopes(cluster, &job.spec).any(|scope| {
        let has_slots = scope.is_private && scope.limit(LimitKind::Running).is_some();
        job.id != other.id
            && scope.has(other)
            && (has_slots || scope.limit(LimitKind::Budget).is_some())
    })
}

/// Whether a gang, whose user is set, must be rejected.
pub(crate) fn rejects(cluster: &Cluster, spec: &JobSpec) -> bool {
    let tasks = spec.control.array.as_ref().map_or(1, |array| array.count().into());
    scopes(cluster, spec).any(|scope| {
        let exceeds = |kind, amount: u64| scope.limit(kind).is_some_and(|most| amount > most);
        exceeds(LimitKind::Submitted, scope.submitted() + tasks)
            || exceeds(LimitKind::JobGpus, spec.gpus())
            || exceeds(LimitKind::JobNodes, spec.workers.into())
            || (spec.gpus() > 0
                && spec.time_limit_ms.is_none()
                && scope.limit(LimitKind::Budget).is_some())
    })
}

/// Checks the limits of a job that a plan has just given resources.
pub(crate) fn check_start(
    after: &Cluster,
    job: &Job,
    checker: &mut Checker,
    describe: impl Fn() -> String,
) {
    // The rows do not say which of their earlier attempts ran over budget, and a required replica always restarts.
    let is_exempt = |scope: &Scope<'_>| {
        job.spec.gpus() == 0
            || (job.spec.is_replica() && !job.spec.is_extra())
            || scope.jobs().any(|row| {
                line(after, &row.spec.queue).any(|queue| queue.limits.borrows_over_budget)
            })
    };
    for scope in scopes(after, &job.spec) {
        if let Some(most) = scope.limit(LimitKind::Running) {
            checker.check(RUNNING, scope.running() <= most, &describe);
        }
        if scope.limit(LimitKind::Budget).is_some() && !is_exempt(&scope) {
            checker.check(BUDGET, scope.affords(0), &describe);
        }
    }
}
