//! Compares what a job needs with what the limits of each of its scopes still allow.

use std::collections::BTreeSet;

use rowen_planted::{Bug, planted};
use rowen_topology::Level;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::{
    Cluster,
    model::{Excess, JobId, LimitKind, LimitPeriod, QueueId},
    scheduler::{
        jobs::{Job, JobSpec},
        limits::{
            LimitScope, holders,
            index::{scope, scopes_among},
            restarts,
        },
        nodes::WHOLE_MILLI,
        queues::Queue,
        roles::Roles,
    },
};

/// The default grace period. It is not reserved, so that a job fits a budget that equals its time limit.
pub(super) const UNRESERVED_GRACE_MS: u64 = 120_000;

/// The state of one budget, in GPU-microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BudgetUse {
    /// The budget.
    pub most_us: u128,
    /// Its period.
    pub period: LimitPeriod,
    /// When the period ends.
    pub reset_ms: Option<u64>,
    /// The usage of all attempts, including those that are running.
    pub used_us: u128,
    /// The rest of the time limits of the attempts that are running or about to start.
    pub reserved_us: u128,
    /// The least that the restarts of the jobs that keep their GPUs need. `reserved_us` does not include it.
    pub owed_us: u128,
    /// The part of `used_us` that was lost to preemptions, node faults and outages.
    pub wasted_us: u128,
    /// The usage of attempts that ran over budget. `used_us` does not include it.
    pub borrowed_us: u128,
}

impl BudgetUse {
    /// What new attempts can reserve.
    pub fn left_us(&self) -> u128 {
        self.most_us.saturating_sub(self.used_us + self.reserved_us)
    }

    /// Whether at least 80% of the budget is used or reserved, so that its users are warned.
    pub fn is_low(&self) -> bool {
        self.left_us() * 5 <= self.most_us
    }
}

/// What the next attempt of a job needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// Whether the job does not count as running yet.
    pub takes_slot: bool,
    /// The GPU-microseconds that it reserves. If absent, it has GPUs but no time limit.
    pub gpu_us: Option<u128>,
    /// The GPUs that it keeps from others.
    pub gpus: u64,
}

impl Need {
    /// The need of an attempt with `gpus`, which replaces the job's running attempt if it has one. `id` is the default
    /// for a job that is not submitted yet.
    pub fn of(cluster: &Cluster, id: JobId, spec: &JobSpec, gpus: u64) -> Need {
        // A required replica that waited for the budget would stop its running job.
        let job = cluster.jobs.get(id);
        let resumes =
            spec.is_replica() && !spec.is_extra() && job.is_some_and(|job| job.attempt > 0);
        match job {
            _ if resumes => Need::reserved(cluster, id, spec, 0),
            // It precedes the jobs that have claimed a part of the budget, and leaves enough for other restarts.
            Some(job) if job.keeps_gpus() => {
                Need::with_cut(cluster, Some(job), spec, gpus, restarts::most_cut_ms(cluster, job))
            }
            _ => Need::reserved(cluster, id, spec, gpus),
        }
    }

    /// An upper bound of that need, which is known without looking up the job.
    pub fn at_most(spec: &JobSpec, gpus: u64) -> Need {
        let milli = u128::from(gpus) * u128::from(spec.resources.taken_milli());
        Need { takes_slot: true, gpus, gpu_us: spec.budgeted_ms().map(|ms| milli * u128::from(ms)) }
    }

    /// What such an attempt takes from later ones, even if it starts regardless of the budget.
    pub fn reserved(cluster: &Cluster, id: JobId, spec: &JobSpec, gpus: u64) -> Need {
        let job = cluster.jobs.get(id);
        let milli = u128::from(gpus) * u128::from(spec.resources.taken_milli());
        let cut_ms = job.map_or(0, |job| {
            restarts::cut_ms(cluster, job, milli)
                .unwrap_or_else(|| restarts::most_cut_ms(cluster, job))
        });
        Need::with_cut(cluster, job, spec, gpus, cut_ms)
    }

    fn with_cut(
        cluster: &Cluster,
        job: Option<&Job>,
        spec: &JobSpec,
        gpus: u64,
        cut_ms: u64,
    ) -> Need {
        let takes_slot = !spec.is_replica() && !job.is_some_and(Job::counts_as_running);
        if gpus == 0 {
            return Need { takes_slot, gpus, gpu_us: Some(0) };
        }
        let milli = u128::from(gpus) * u128::from(spec.resources.taken_milli());
        let spent_ms = cut_ms + job.map_or(0, |job| job.whole_spent_ms(cluster));
        let running = job.filter(|job| job.allocation.is_some());
        let own_us =
            running.map_or(0, |job| cluster.derived.limits.reserved_us(job.id, cluster.now_ms()));
        let need_us = |limit_ms: u64| milli * u128::from(limit_ms.saturating_sub(spent_ms));
        Need {
            takes_slot,
            gpus,
            gpu_us: spec.budgeted_ms().map(|ms| need_us(ms).saturating_sub(own_us)),
        }
    }
}

impl JobSpec {
    /// The time that an attempt reserves: its time limit, and the part of its grace period beyond the usual one.
    pub fn budgeted_ms(&self) -> Option<u64> {
        Some(self.time_limit_ms? + self.notice_ms.saturating_sub(UNRESERVED_GRACE_MS))
    }
}

impl Job {
    /// The part of the time limit that has passed before a replica's next attempt. Other jobs begin a new time limit.
    pub(crate) fn whole_spent_ms(&self, cluster: &Cluster) -> u64 {
        cluster.role_of(self).map_or(0, |(whole, _)| {
            *whole.spent_ms + whole.running_ms.map_or(0, |ms| cluster.now_ms().saturating_sub(ms))
        })
    }
}

/// The limits of one scope, and its usage of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// The scope.
    pub scope: LimitScope,
    /// The jobs that count as running.
    pub running: u64,
    /// The jobs that have not finished. Each task of an array counts.
    pub submitted: u64,
    /// The most running jobs.
    pub most_running: Option<u64>,
    /// The most submitted jobs.
    pub most_submitted: Option<u64>,
    most_job_gpus: Option<u64>,
    most_job_nodes: Option<u64>,
    /// The budget.
    pub budget: Option<BudgetUse>,
    /// Whether a job over the budget can run as a borrower.
    pub borrows: bool,
    /// Whether the limits are a team's.
    pub is_of_team: bool,
}

impl Allowance {
    /// Whether any queue or team has limits on jobs.
    pub fn apply_in(cluster: &Cluster) -> bool {
        cluster.derived.limits.is_on
    }

    /// The allowances that apply to a job, in the order of [its holders](holders::of_job), and the user's first in each.
    pub fn all_for(cluster: &Cluster, spec: &JobSpec) -> Vec<Allowance> {
        match Allowance::apply_in(cluster) {
            true => {
                Allowance::among(cluster, &holders::of_job(cluster, spec), &spec.counted_user())
            }
            false => Vec::new(),
        }
    }

    /// The same for a job with these holders and this counted user.
    pub fn among(cluster: &Cluster, line: &[&Queue], user: &str) -> Vec<Allowance> {
        let all = scopes_among(line.iter().copied(), user);
        all.map(|(queue, user)| Allowance::of(cluster, queue, user)).collect()
    }

    /// A key that is equal for jobs with the same queue, team and user, and faster to compare than their names.
    pub fn key_for(spec: &JobSpec) -> u128 {
        let team = spec.team.as_ref().map_or(0, |team| xxh3_64(team.as_bytes()).rotate_left(1));
        xxh3_128_with_seed(spec.user.as_bytes(), xxh3_64(spec.queue.as_bytes()) ^ team)
    }

    /// The users that have active jobs or a budget counter in a queue with limits.
    pub fn users_of(cluster: &Cluster, queue: QueueId) -> BTreeSet<&str> {
        let (first, last) = ((queue, 1), (queue, u128::MAX));
        let active = cluster
            .derived
            .limits
            .sums
            .range(first..=last)
            .filter_map(|(_, sums)| sums.user.as_deref());
        let counters = cluster.budgets.values_from(first).take_while(|one| one.queue == queue);
        active.chain(counters.filter_map(|one| one.user.as_deref())).collect()
    }

    /// The allowance of a [counted user](JobSpec::counted_user) in a queue, or that of all users together.
    pub fn of(cluster: &Cluster, queue: &Queue, user: Option<&str>) -> Allowance {
        let (key, limits, now_ms) = (scope(queue.id, user), &queue.spec.limits, cluster.now_ms());
        let sums = cluster.derived.limits.sums.get(&key).cloned().unwrap_or_default();
        let most = |kind| limits.get(user, kind).map(|(most, _)| most);
        let budget = limits.get(user, LimitKind::Budget).map(|(most_ms, period)| {
            let counter = cluster.budgets.get(key);
            let reset_ms = counter.map_or_else(|| period.around(now_ms).1, |one| one.reset_ms);
            let amount = |us: i128| us.max(0) as u128;
            let reserved_us = amount(-sums.ends.until(now_ms)) + amount(sums.held_us);
            BudgetUse {
                most_us: u128::from(most_ms) * u128::from(WHOLE_MILLI),
                period,
                reset_ms: Some(reset_ms).filter(|ms| *ms < u64::MAX),
                used_us: counter.map_or(0, |one| one.used_us) + amount(sums.charged.until(now_ms)),
                reserved_us: if planted(Bug::BudgetReservesNothing) { 0 } else { reserved_us },
                owed_us: amount(sums.owed_us),
                wasted_us: counter.map_or(0, |one| one.wasted_us),
                borrowed_us: counter.map_or(0, |one| one.borrowed_us)
                    + amount(sums.borrowed.until(now_ms)),
            }
        });
        Allowance {
            scope: key,
            running: sums.running as u64,
            submitted: sums.submitted as u64,
            most_running: most(LimitKind::Running),
            most_submitted: most(LimitKind::Submitted),
            most_job_gpus: most(LimitKind::JobGpus),
            most_job_nodes: most(LimitKind::JobNodes),
            budget,
            borrows: limits.borrows_over_budget,
            is_of_team: cluster.teams.account(queue.id).is_some(),
        }
    }

    /// Whether the scope is one user's.
    pub fn is_of_user(&self) -> bool {
        self.scope.1 != 0
    }

    fn excess(&self, kind: LimitKind, most: u64, needs: Option<u64>) -> Excess {
        Excess {
            queue: self.scope.0,
            kind,
            of_user: self.is_of_user(),
            most,
            needs,
            period: LimitPeriod::Total,
            reset_ms: None,
            may_borrow: false,
        }
    }

    /// The limit on running jobs, if one more job exceeds it when `claimed` others are about to start.
    pub fn over_running(&self, claimed: u64) -> Option<Excess> {
        let most = self.most_running.filter(|most| self.running + claimed >= *most)?;
        (!planted(Bug::RunningLimitIgnored)).then(|| self.excess(LimitKind::Running, most, Some(1)))
    }

    pub(crate) fn over_submitted(&self, jobs: u64) -> Option<Excess> {
        let most = self.most_submitted.filter(|most| self.submitted + jobs > *most)?;
        Some(self.excess(LimitKind::Submitted, most, Some(jobs)))
    }

    /// The budget, if `gpu_us` exceed it when other jobs are about to reserve `claimed_us`.
    pub fn over_budget(&self, gpu_us: Option<u128>, claimed_us: u128) -> Option<Excess> {
        let budget = self.budget.as_ref()?;
        let ms = |us: u128| us.div_ceil(WHOLE_MILLI.into()) as u64;
        gpu_us.is_none_or(|us| us > budget.left_us().saturating_sub(claimed_us)).then(|| Excess {
            period: budget.period,
            reset_ms: budget.reset_ms,
            ..self.excess(LimitKind::Budget, ms(budget.most_us), gpu_us.map(ms))
        })
    }

    /// The limit on the size of one job that this job exceeds at its largest, or if it keeps `gpus`.
    pub fn over_size(&self, spec: &JobSpec, gpus: u64) -> Option<Excess> {
        let over = |kind, most: Option<u64>, size: &dyn Fn(&JobSpec) -> u64| {
            let (most, needs) = (most.filter(|_| !spec.is_replica())?, size(spec));
            (needs > most).then(|| self.excess(kind, most, Some(needs)))
        };
        over(LimitKind::JobGpus, self.most_job_gpus, &|spec| most_gpus(spec).max(gpus))
            .or_else(|| over(LimitKind::JobNodes, self.most_job_nodes, &most_nodes))
    }
}

fn most_gpus(spec: &JobSpec) -> u64 {
    let of_roles =
        |roles: &Roles| roles.all.iter().map(|role| u64::from(role.max) * role.gpus()).sum();
    spec.roles().map_or_else(|| spec.gpus(), of_roles)
}

/// Any worker can get a node of its own, unless it must share one with the others.
fn most_nodes(spec: &JobSpec) -> u64 {
    let nodes =
        |required, workers: u32| if required == Some(Level::Node) { 1 } else { u64::from(workers) };
    match spec.roles().filter(|_| spec.required != Some(Level::Node)) {
        Some(roles) => roles
            .all
            .iter()
            .map(|role| u64::from(role.max) * nodes(role.required, role.workers))
            .sum(),
        None => nodes(spec.required, spec.workers),
    }
}
