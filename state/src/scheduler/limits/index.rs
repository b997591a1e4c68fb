//! Counts the active jobs of each scope, so that checking a limit takes the same time for any number of jobs. Only the
//! jobs of queues with limits are counted. The counts are derived, and not stored.

use std::sync::Arc;

use imbl::OrdMap;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    Cluster,
    model::{JobId, QueueId},
    scheduler::{
        jobs::{Hold, Job, JobSpec},
        limits::{allowance::UNRESERVED_GRACE_MS, holders, restarts},
        nodes::{Allocation, WHOLE_MILLI},
        queues::{KeptGpus, Queue},
        roles::ReplicasPhase,
    },
};

/// A queue or a team's account, and the hash of a user, or 0 for all users together. A hash keeps the key small and copyable.
pub type LimitScope = (QueueId, u128);

pub(crate) fn scope(queue: QueueId, user: Option<&str>) -> LimitScope {
    (queue, user.map_or(0, |user| xxh3_128(user.as_bytes())))
}

/// The scopes of a job of this counted user: for each queue and team with limits, the user's and then the shared one.
pub(crate) fn scopes<'c, 'u>(
    cluster: &'c Cluster,
    spec: &JobSpec,
    user: &'u str,
) -> impl Iterator<Item = (&'c Queue, Option<&'u str>)> + use<'c, 'u> {
    let line =
        if cluster.derived.limits.is_on { holders::of_job(cluster, spec) } else { Vec::new() };
    scopes_among(line.into_iter(), user)
}

pub(super) fn scopes_among<'c>(
    line: impl Iterator<Item = &'c Queue>,
    user: &str,
) -> impl Iterator<Item = (&'c Queue, Option<&str>)> {
    let limited = line.filter(|queue| !queue.spec.limits.is_empty());
    limited.flat_map(move |queue| [(queue, Some(user)), (queue, None)])
}

/// The sum of several GPU times, each of which begins or ends at a known time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Spans {
    milli: i128,
    /// The sum of each amount multiplied by its time.
    milli_ms: i128,
}

impl Spans {
    fn add(&mut self, milli: i128, at_ms: u64) {
        self.milli += milli;
        self.milli_ms += milli * i128::from(at_ms);
    }

    /// The GPU-microseconds from each time until `now_ms`. Later times count as negative.
    pub(crate) fn until(self, now_ms: u64) -> i128 {
        self.milli * i128::from(now_ms) - self.milli_ms
    }
}

/// The active jobs of one scope.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sums {
    pub(crate) user: Option<Arc<str>>,
    pub(crate) running: i64,
    pub(crate) submitted: i64,
    /// The starts of the attempts that count against budgets.
    pub(crate) charged: Spans,
    /// The time limits of those attempts.
    pub(crate) ends: Spans,
    /// The starts of the attempts that run over budget.
    pub(crate) borrowed: Spans,
    /// The GPU-microseconds that pending placements reserve.
    pub(crate) held_us: i128,
    /// See [`crate::scheduler::limits::BudgetUse::owed_us`].
    pub(crate) owed_us: i128,
    /// The number of rows that are counted.
    rows: i64,
}

/// What one row of the job table adds to each of its scopes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Share {
    is_running: bool,
    submitted: u32,
    /// The size of its attempt in thousandths of a GPU.
    milli: u64,
    from_ms: u64,
    until_ms: Option<u64>,
    is_over_budget: bool,
    held_us: u128,
    owed_us: u128,
}

impl Share {
    fn of(cluster: &Cluster, job: &Job) -> Share {
        let submitted = match &job.array {
            Some(array) => array.counts(cluster.tasks_of(job.id).count() as u32).queued,
            None => (!job.spec.is_replica()).into(),
        };
        let (is_running, owed_us) = (job.counts_as_running(), restarts::owed_us(cluster, job));
        let mut share = Share { is_running, submitted, owed_us, ..Share::default() };
        if let Some(own) = job.allocation.and_then(|id| cluster.allocations.get(id)) {
            share.milli = own.budgeted_milli();
            (share.from_ms, share.is_over_budget) = (own.bound_ms, own.is_over_budget());
            let from_ms = job.limit_from_ms().unwrap_or(own.bound_ms.saturating_sub(*job.spent_ms));
            let until_ms = match own.stop {
                Some(stop) => Some(stop.deadline_ms.saturating_sub(UNRESERVED_GRACE_MS))
                    .filter(|ms| *ms > stop.since_ms),
                None => job.spec.budgeted_ms().map(|ms| from_ms + ms),
            };
            share.until_ms = until_ms.filter(|_| !share.is_over_budget);
        }
        if let Some(hold) = job.hold.as_ref().filter(|hold| !hold.is_over_budget()) {
            let milli = hold.budgeted_milli(cluster, &job.spec);
            let cut_ms = match cluster.role_of(job) {
                Some((whole, _)) => (*job.spent_ms).max(*whole.next_cut_ms),
                None => *job.next_cut_ms,
            };
            let left_ms = job.spec.budgeted_ms().unwrap_or(0).saturating_sub(cut_ms);
            share.held_us = u128::from(milli) * u128::from(left_ms);
        }
        share
    }
}

impl Allocation {
    /// The thousandths of a GPU for which an attempt's budgets are charged.
    pub(crate) fn budgeted_milli(&self) -> u64 {
        let each = self.resources.place_gpus() * self.resources.taken_milli();
        self.tasks.len() as u64 * u64::from(each)
            + u64::from(*self.service.idle_gpus) * u64::from(WHOLE_MILLI)
    }
}

impl Hold {
    /// The thousandths of a GPU that a pending placement reserves in its budgets.
    pub(crate) fn budgeted_milli(&self, cluster: &Cluster, spec: &JobSpec) -> u64 {
        let each = spec.resources.place_gpus() * spec.resources.taken_milli();
        (self.places.len() as u64 + u64::from(self.lacks)) * u64::from(each)
            + KeptGpus::idle_on(cluster, spec, &self.places) * u64::from(WHOLE_MILLI)
    }
}

impl Job {
    /// Whether the job counts toward the limits on running jobs. A job with roles counts once.
    pub fn counts_as_running(&self) -> bool {
        let has_resources = self.state.has_gpus()
            || self.hold.is_some()
            || self.keeps_gpus()
            || self.phase().is_some_and(|phase| phase != ReplicasPhase::Waiting);
        has_resources && !self.spec.is_replica() && !self.state.ended()
    }
}

/// The counts of all scopes.
#[derive(Clone, Debug, Default)]
pub(crate) struct LimitIndex {
    /// Whether any queue or team has limits.
    pub(crate) is_on: bool,
    pub(crate) sums: OrdMap<LimitScope, Sums>,
    /// What was added for each job, so that it can be subtracted after the job has changed.
    shares: OrdMap<JobId, (Arc<JobSpec>, Share)>,
    /// When the next budget counter is reset.
    pub(crate) reset_ms: Option<u64>,
}

impl LimitIndex {
    /// Counts all jobs again. Call this after the queues or the start of any budget counter have changed.
    pub(crate) fn rebuild(cluster: &mut Cluster) {
        let is_on = holders::all(cluster).any(|queue| !queue.spec.limits.is_empty());
        let reset_ms = cluster.budgets.values().map(|counter| counter.reset_ms).min();
        cluster.derived.limits = LimitIndex { is_on, reset_ms, ..LimitIndex::default() };
        let jobs = cluster.jobs.values().take_while(|_| is_on).filter(|job| !job.state.ended());
        for id in jobs.map(|job| job.id).collect::<Vec<_>>() {
            LimitIndex::count(cluster, id);
        }
    }

    /// Updates the counts after a job has changed.
    pub(crate) fn count(cluster: &mut Cluster, id: JobId) {
        if !cluster.derived.limits.is_on {
            return;
        }
        let job = cluster.jobs.get(id).filter(|job| !job.state.ended());
        let new = job.map(|job| (job.spec.clone(), Share::of(cluster, job)));
        let old = cluster.derived.limits.shares.get(&id).cloned();
        if let (Some(old), Some(new)) = (&old, &new)
            && Arc::ptr_eq(&old.0, &new.0)
            && old.1 == new.1
        {
            return;
        }
        let is_counted = new.as_ref().is_some_and(|(spec, share)| add(cluster, spec, share, 1));
        if let Some((spec, share)) = old {
            add(cluster, &spec, &share, -1);
        }
        match new.filter(|_| is_counted) {
            Some(new) => cluster.derived.limits.shares.insert(id, new),
            None => cluster.derived.limits.shares.remove(&id),
        };
    }

    /// A job's own part of [`Sums::owed_us`].
    pub(crate) fn owed_us(&self, id: JobId) -> u128 {
        self.shares.get(&id).map_or(0, |(_, share)| share.owed_us)
    }

    /// The GPU-microseconds that a job's attempt still reserves.
    pub(crate) fn reserved_us(&self, id: JobId, now_ms: u64) -> u128 {
        self.shares.get(&id).map_or(0, |(_, share)| {
            u128::from(share.milli) * u128::from(share.until_ms.unwrap_or(0).saturating_sub(now_ms))
        })
    }
}

/// Adds a share to the scopes of a job, or subtracts it. Returns whether the job has any scope.
fn add(cluster: &mut Cluster, spec: &JobSpec, share: &Share, sign: i64) -> bool {
    let user = spec.counted_user();
    let all: Vec<_> =
        scopes(cluster, spec, &user).map(|(queue, user)| (scope(queue.id, user), user)).collect();
    for (key, user) in &all {
        let since_ms = cluster.budgets.get(*key).map_or(0, |counter| counter.since_ms);
        let index = &mut cluster.derived.limits;
        let new = || Sums { user: user.map(Arc::from), ..Sums::default() };
        let sums = index.sums.entry(*key).or_insert_with(new);
        sums.rows += sign;
        sums.running += sign * i64::from(share.is_running);
        sums.submitted += sign * i64::from(share.submitted);
        sums.held_us += i128::from(sign) * share.held_us as i128;
        sums.owed_us += i128::from(sign) * share.owed_us as i128;
        let milli = i128::from(sign) * i128::from(share.milli);
        let starts = if share.is_over_budget { &mut sums.borrowed } else { &mut sums.charged };
        starts.add(milli, share.from_ms.max(since_ms));
        share.until_ms.into_iter().for_each(|until_ms| sums.ends.add(milli, until_ms));
        if sums.rows == 0 {
            index.sums.remove(key);
        }
    }
    !all.is_empty()
}
