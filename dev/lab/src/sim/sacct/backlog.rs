//! Submits jobs to a simulated cluster at their arrival times, and bounds the planner's work during a backlog.
//!
//! A planning cycle examines every waiting job. With one cycle for each job that ends, the time of a replay would grow
//! with the square of the backlog. Like Slurm, the replay therefore limits the depth of the queue and the rate of cycles:
//!
//! - Only the first few waiting jobs of each user and size are submitted. A held job is submitted when a similar job
//!   starts. One limit for the whole queue was rejected, because a single user's jobs would hide all others.
//! - The interval between cycles grows with the backlog, but stays small compared with the waiting jobs' run times.

use std::collections::{BTreeMap, VecDeque};

use rowen_state::{
    model::JobId,
    scheduler::jobs::{JobSpec, JobState},
};

use crate::sim::World;

/// The range for the number of similar jobs that wait in the cluster. The maximum exceeds the backfill reservations of
/// a queue.
pub(super) const MIN_VISIBLE_JOBS: usize = 2;
pub(super) const MAX_VISIBLE_JOBS: usize = 16;
/// The groups share a queue depth of one job for this many GPUs, and of at least [`MIN_DEPTH`].
const GPUS_PER_VISIBLE_JOB: usize = 16;
const MIN_DEPTH: usize = 128;
/// The interval between cycles grows by this much for each waiting job.
const INTERVAL_PER_JOB_MS: u64 = 1_000;
pub(super) const MAX_INTERVAL_MS: u64 = 300_000;
/// The interval is at most this percentage of the waiting jobs' mean run time. On average, a released GPU waits for
/// half of the interval.
const MAX_INTERVAL_PERCENT: u64 = 2;
/// The percentage also applies to each group with this many waiting jobs, such as an array of short tasks.
const LARGE_GROUP_JOBS: u64 = 32;

/// A job that has yet to arrive.
pub(super) struct Arrival {
    /// The time since the start of the simulation.
    pub(super) after_ms: u64,
    /// Similar jobs have the same group.
    pub(super) group: (usize, usize),
    pub(super) spec: JobSpec,
    pub(super) duration_ms: u64,
}

/// The jobs that have not started.
pub(super) struct Backlog<I: Iterator<Item = Arrival>> {
    arrivals: std::iter::Peekable<I>,
    /// The groups that have waiting jobs.
    groups: BTreeMap<(usize, usize), Group>,
    depth: usize,
    /// The number of planning cycles at the last review.
    cycles: u64,
}

/// Similar jobs that have arrived and are waiting.
#[derive(Default)]
struct Group {
    /// Each job's ID and run time.
    submitted: Vec<(JobId, u64)>,
    held: VecDeque<Arrival>,
    /// The total run time of the submitted and the held jobs.
    duration_ms: u64,
}

impl<I: Iterator<Item = Arrival>> Backlog<I> {
    /// The arrivals must be sorted by time. `gpus` is the size of the cluster.
    pub(super) fn new(arrivals: I, gpus: usize) -> Backlog<I> {
        let depth = (gpus / GPUS_PER_VISIBLE_JOB).max(MIN_DEPTH);
        Backlog { arrivals: arrivals.peekable(), groups: BTreeMap::new(), depth, cycles: 0 }
    }

    /// Runs the simulation until every job that can be submitted by `end_ms` has been submitted. `after_step` is called
    /// after each advance.
    pub(super) fn submit_until(
        &mut self,
        world: &mut World,
        end_ms: u64,
        after_step: &mut dyn FnMut(&World),
    ) {
        while let Some(now_ms) = self.next_ms(world).filter(|ms| *ms <= end_ms) {
            world.advance_to(now_ms);
            if std::mem::replace(&mut self.cycles, world.cycles()) != world.cycles() {
                self.replace_started(world);
                world.set_planning_interval(self.interval_ms());
            }
            while let Some(arrival) = self.arrivals.next_if(|next| next.after_ms <= now_ms) {
                let visible = self.visible();
                let group = self.groups.entry(arrival.group).or_default();
                group.duration_ms += arrival.duration_ms;
                group.held.push_back(arrival);
                group.release(world, visible);
            }
            after_step(world);
        }
    }

    fn next_ms(&mut self, world: &World) -> Option<u64> {
        let event_ms = world.next_event_ms().filter(|_| !self.groups.is_empty());
        event_ms.into_iter().chain(self.arrivals.peek().map(|next| next.after_ms)).min()
    }

    /// The number of jobs of one group that may wait in the cluster.
    fn visible(&self) -> usize {
        (self.depth / self.groups.len().max(1)).clamp(MIN_VISIBLE_JOBS, MAX_VISIBLE_JOBS)
    }

    /// Submits held jobs in place of those that have started. If all submitted jobs of a group have started, more may
    /// fit, so twice as many are submitted and planned immediately.
    fn replace_started(&mut self, world: &mut World) {
        let visible = self.visible();
        self.groups.retain(|_, group| {
            let started = group.forget_started(world);
            let is_exhausted = group.submitted.is_empty() && !group.held.is_empty();
            group.release(world, visible.max(2 * started));
            if is_exhausted {
                world.hasten_planner();
            }
            group.jobs() > 0
        });
    }

    fn interval_ms(&self) -> u64 {
        let sizes = self.groups.values().map(|group| (group.jobs(), group.duration_ms));
        let all = sizes.clone().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        let large = sizes.filter(|(jobs, _)| *jobs >= LARGE_GROUP_JOBS);
        let by_run_time = large
            .chain([all])
            .map(|(jobs, duration_ms)| duration_ms / jobs.max(1) * MAX_INTERVAL_PERCENT / 100);
        by_run_time.fold((all.0 * INTERVAL_PER_JOB_MS).min(MAX_INTERVAL_MS), u64::min)
    }
}

impl Group {
    fn jobs(&self) -> u64 {
        (self.submitted.len() + self.held.len()) as u64
    }

    /// Removes the submitted jobs that no longer wait, and returns their number.
    fn forget_started(&mut self, world: &World) -> usize {
        let (jobs, before) = (world.cluster().jobs(), self.submitted.len());
        self.submitted.retain(|(id, duration_ms)| {
            let waits = jobs.get(*id).is_some_and(|job| job.state == JobState::Queued);
            self.duration_ms -= if waits { 0 } else { *duration_ms };
            waits
        });
        before - self.submitted.len()
    }

    fn release(&mut self, world: &mut World, visible: usize) {
        while self.submitted.len() < visible
            && let Some(Arrival { spec, duration_ms, .. }) = self.held.pop_front()
        {
            let is_allowed =
                rowen_state::scheduler::limits::check_submission(world.cluster(), &spec).is_ok();
            match is_allowed.then(|| world.submit_now(spec, duration_ms)).flatten() {
                Some(id) => self.submitted.push((id, duration_ms)),
                None => self.duration_ms -= duration_ms,
            }
        }
    }
}
