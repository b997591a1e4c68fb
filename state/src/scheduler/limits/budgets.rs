//! Stores the GPU time that each budget's attempts have used, and resets it when a period ends.
//!
//! An attempt is booked when it ends, with the amounts that goodput books, so a budget agrees with the usage report,
//! apart from the GPUs that exclusive jobs keep idle. A counter exists from the first attempt under its budget until its period ends or the budget is removed.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{JobId, LimitKind, LimitPeriod, Outcome, QueueId, Replan},
    scheduler::{
        goodput::{Culprit, Goodput},
        limits::{
            LimitScope, holders,
            index::{LimitIndex, scope, scopes},
        },
        nodes::{Allocation, WHOLE_MILLI},
    },
};

/// The GPU time of the attempts that have ended under one budget, in GPU-microseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BudgetCounter {
    pub(crate) queue: QueueId,
    pub(crate) user: Option<String>,
    period: LimitPeriod,
    /// Earlier GPU time does not count.
    pub(crate) since_ms: u64,
    pub(crate) reset_ms: u64,
    pub(crate) used_us: u128,
    /// The part of `used_us` that was lost to preemptions, node faults and outages.
    pub(crate) wasted_us: u128,
    /// The time of attempts that ran over budget. `used_us` does not include it.
    pub(crate) borrowed_us: u128,
}

impl BudgetCounter {
    pub(crate) fn key(&self) -> LimitScope {
        scope(self.queue, self.user.as_deref())
    }
}

fn period_of(cluster: &Cluster, queue: QueueId, user: Option<&str>) -> Option<LimitPeriod> {
    Some(holders::get(cluster, queue)?.spec.limits.get(user, LimitKind::Budget)?.1)
}

/// Creates the counter of a scope, if the scope has a budget but no counter. It counts from `since_ms`, or from the start
/// of the period if that is later.
fn open(cluster: &mut Cluster, queue: QueueId, user: Option<&str>, since_ms: u64) {
    let key = scope(queue, user);
    let Some(period) = period_of(cluster, queue, user).filter(|_| !cluster.budgets.contains(key))
    else {
        return;
    };
    let (start_ms, reset_ms) = period.around(cluster.now_ms());
    let counter = BudgetCounter {
        queue,
        user: user.map(str::to_owned),
        period,
        since_ms: since_ms.max(start_ms),
        reset_ms,
        used_us: 0,
        wasted_us: 0,
        borrowed_us: 0,
    };
    cluster.budgets.insert(key, counter);
    let next_ms = &mut cluster.derived.limits.reset_ms;
    *next_ms = Some(next_ms.map_or(reset_ms, |ms| ms.min(reset_ms)));
}

/// Creates the counters for a job whose attempt starts now.
pub(crate) fn begin_attempt(cluster: &mut Cluster, id: JobId) {
    let spec = cluster.jobs.get(id).expect("the job is starting").spec.clone();
    let user = spec.counted_user();
    let all = scopes(cluster, &spec, &user).filter(|_| !spec.resources.is_cpu_only());
    for (queue, user) in all.map(|(queue, user)| (queue.id, user)).collect::<Vec<_>>() {
        open(cluster, queue, user, cluster.now_ms());
    }
}

/// Books an attempt that has ended. `since` returns the attempt's GPU time from a given time on.
pub(crate) fn end_attempt(
    cluster: &mut Cluster,
    id: JobId,
    attempt: &Allocation,
    since: impl Fn(u64) -> Goodput,
) {
    let spec = cluster.jobs.get(id).expect("an allocation's owner exists").spec.clone();
    let user = spec.counted_user();
    let all = scopes(cluster, &spec, &user).map(|(queue, user)| scope(queue.id, user));
    let idle_milli = u128::from(*attempt.service.idle_gpus) * u128::from(WHOLE_MILLI);
    let own_milli = u128::from(attempt.budgeted_milli()) - idle_milli;
    let with_idle = |us: u128| us + us * idle_milli / own_milli.max(1);
    for key in all.collect::<Vec<_>>() {
        let Some(counter) = cluster.budgets.get_mut(key) else { continue };
        let sums = since(counter.since_ms);
        let lost_us: u128 = Culprit::ALL.map(|culprit| sums.setback(culprit).lost_us).iter().sum();
        let used_us = with_idle(sums.starting_us + sums.productive_us + lost_us);
        if attempt.is_over_budget() {
            counter.borrowed_us += used_us;
        } else {
            counter.used_us += used_us;
            counter.wasted_us += with_idle(lost_us - sums.setback(Culprit::Job).lost_us);
        }
    }
}

/// Updates the counters and the index after a queue or a team has changed. A new budget counts running attempts from now on.
pub(crate) fn follow_queues(cluster: &mut Cluster) {
    renew(cluster, cluster.now_ms());
}

/// Resets the counters whose period has ended.
pub(crate) fn follow_clock(cluster: &mut Cluster, outcome: &mut Outcome) {
    if cluster.derived.limits.reset_ms.is_some_and(|ms| ms <= cluster.now_ms()) {
        renew(cluster, 0);
        outcome.replan = Replan::All;
    }
}

/// Removes the outdated counters, and creates those that running attempts lack.
fn renew(cluster: &mut Cluster, since_ms: u64) {
    let now_ms = cluster.now_ms();
    let changed = cluster.budgets.values().filter_map(|counter| {
        let period = period_of(cluster, counter.queue, counter.user.as_deref())
            .filter(|_| now_ms < counter.reset_ms);
        (period != Some(counter.period)).then(|| (counter.key(), period))
    });
    for (key, period) in changed.collect::<Vec<_>>() {
        let counter = cluster.budgets.get_mut(key).expect("it was just listed");
        // A counter continues under another period if all its usage lies in that period.
        match period.map(|period| (period, period.around(now_ms))) {
            Some((period, (start_ms, reset_ms))) if start_ms <= counter.since_ms => {
                (counter.period, counter.reset_ms) = (period, reset_ms)
            }
            _ => drop(cluster.budgets.remove(key)),
        }
    }
    let has_limits = holders::all(cluster).any(|queue| !queue.spec.limits.is_empty());
    let attempts = cluster.allocations.values().take_while(|_| has_limits);
    let jobs = attempts
        .filter(|one| !one.resources.is_cpu_only())
        .filter_map(|one| cluster.jobs.get(one.owner.job()?));
    for spec in jobs.map(|job| job.spec.clone()).collect::<Vec<_>>() {
        let user = spec.counted_user();
        for queue in holders::ids(cluster, &spec) {
            open(cluster, queue, Some(&user), since_ms);
            open(cluster, queue, None, since_ms);
        }
    }
    LimitIndex::rebuild(cluster);
}
