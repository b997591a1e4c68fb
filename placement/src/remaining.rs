//! Estimates the remaining GPU time of jobs, for queues that run the shortest jobs first.
//!
//! If a job has a time limit, the estimate uses that limit. Otherwise it uses the job's elapsed time and the run times
//! of finished jobs of similar size in the same queue. If no such job has finished, a job that has run longer is
//! assumed to need more time. Estimates are never written to the log.

use std::{cell::OnceCell, collections::BTreeMap};

use rowen_state::{
    Cluster,
    model::{JobId, QueueId},
    scheduler::{
        jobs::{Job, JobSpec, JobState},
        queues::JobOrder,
    },
};

/// Run times are sorted into octaves, powers of two from a minute to half a year.
const OCTAVES: usize = 20;
const FIRST_MS: u64 = 60_000;
/// The fixed-point representation of 1.
const ONE: u128 = 1 << 32;

/// A job's expected remaining run time, for each octave of its elapsed time.
type Rest = [u64; OCTAVES];

/// How much GPU time jobs of the view still need.
pub(crate) struct Remaining<'a> {
    view: &'a Cluster,
    /// By queue and [`size`]. Computed for the first job without a time limit.
    learned: OnceCell<BTreeMap<(QueueId, u32), Rest>>,
    /// For gangs of which no similar one has run.
    unknown: OnceCell<Rest>,
}

impl<'a> Remaining<'a> {
    pub(crate) fn new(view: &'a Cluster) -> Self {
        Remaining { view, learned: OnceCell::new(), unknown: OnceCell::new() }
    }

    /// Whether short jobs of a queue go first.
    pub(crate) fn count_in(&self, queue: &str) -> bool {
        self.queue(queue).is_some()
    }

    fn queue(&self, name: &str) -> Option<QueueId> {
        let queue = self.view.queue_named(name);
        queue.filter(|queue| queue.spec.order == JobOrder::Shortest).map(|queue| queue.id)
    }

    /// In thousandths of a GPU times milliseconds. 0 where short jobs do not go first.
    pub(crate) fn of(&self, id: JobId, spec: &JobSpec) -> u128 {
        let Some(queue) = self.queue(&spec.queue).filter(|_| !spec.resources.is_cpu_only()) else {
            return 0;
        };
        let ran_ms = self.view.jobs().get(id).map_or(0, |job| ran_ms(self.view, job));
        let rest_ms = match spec.time_limit_ms {
            None => self.learned(queue, spec)[octave(ran_ms)],
            Some(limit_ms) => limit_ms.saturating_sub(ran_ms),
        };
        u128::from(rest_ms) * milli(spec)
    }

    fn learned(&self, queue: QueueId, spec: &JobSpec) -> Rest {
        let learned = self.learned.get_or_init(|| self.learn());
        let unknown = || self.unknown.get_or_init(|| RunTimes::default().rest());
        *learned.get(&(queue, size(spec))).unwrap_or_else(unknown)
    }

    fn learn(&self) -> BTreeMap<(QueueId, u32), Rest> {
        let mut run_times: BTreeMap<(QueueId, u32), RunTimes> = BTreeMap::new();
        for job in self
            .view
            .jobs()
            .values()
            .filter(|job| job.array.is_none() && !job.spec.resources.is_cpu_only())
        {
            let ran_ms = ran_ms(self.view, job);
            if ran_ms > 0
                && let Some(queue) = self.queue(&job.spec.queue)
            {
                let run_times = run_times.entry((queue, size(&job.spec))).or_default();
                let jobs =
                    if job.state.ended() { &mut run_times.ended } else { &mut run_times.live };
                jobs[octave(ran_ms)] += 1;
            }
        }
        run_times.into_iter().map(|(of, run_times)| (of, run_times.rest())).collect()
    }
}

/// A job's useful run time: all attempts if it writes checkpoints, and otherwise the current attempt.
fn ran_ms(view: &Cluster, job: &Job) -> u64 {
    let runs = matches!(job.state, JobState::Running | JobState::Stopping);
    let up_ms = job.running_ms.filter(|_| runs);
    let present_ms = up_ms.map_or(0, |up_ms| view.now_ms() - up_ms);
    match job.spec.checkpoint_interval_ms.is_none() && !job.state.ended() {
        true => present_ms,
        false => present_ms + (job.gpu_us / milli(&job.spec)) as u64,
    }
}

/// Thousandths of GPUs of a whole gang.
fn milli(spec: &JobSpec) -> u128 {
    let a_worker = spec.resources.place_gpus() * spec.resources.taken_milli();
    match spec.roles() {
        Some(_) => u128::from(spec.gpus()) * 1_000,
        None => u128::from(spec.workers) * u128::from(a_worker),
    }
}

/// A gang's size class. The GPU counts in one class differ by less than a factor of two.
fn size(spec: &JobSpec) -> u32 {
    (spec.workers * spec.resources.place_gpus()).ilog2()
}

fn octave(ran_ms: u64) -> usize {
    (ran_ms / FIRST_MS).checked_ilog2().map_or(0, |octave| octave as usize + 1).min(OCTAVES - 1)
}

fn length_ms(octave: usize) -> u64 {
    FIRST_MS << octave.saturating_sub(1)
}

/// Jobs by the octave of how long they ran.
#[derive(Default)]
struct RunTimes {
    ended: [u32; OCTAVES],
    /// Jobs that still run, or that wait again after they ran.
    live: [u32; OCTAVES],
}

impl RunTimes {
    /// For each octave, the expected run time per completed job, minimized over the length of the next stretch. This is
    /// the inverse of the Gittins index, which gives the best average order if only the distribution of run times is
    /// known (Tiresias, NSDI 2019).
    fn rest(&self) -> Rest {
        let ends: [u128; OCTAVES] = std::array::from_fn(|octave| self.ends(octave));
        std::array::from_fn(|from| {
            let (mut left, mut spent_ms, mut ended) = (ONE, 0, 0);
            let stretches = (from..OCTAVES).map(|octave| {
                let here = left * ends[octave] / ONE;
                spent_ms += (left - here / 2) * u128::from(length_ms(octave));
                ended += here;
                left -= here;
                spent_ms / ended
            });
            stretches.min().map_or(u64::MAX, |rest_ms| rest_ms as u64)
        })
    }

    /// The fraction of the jobs reaching an octave that end in it. As a prior, one more job is counted that ends in
    /// each octave with probability 0.3, so that without data the estimate grows with the elapsed time.
    fn ends(&self, octave: usize) -> u128 {
        let sum = |jobs: &[u32]| jobs.iter().map(|jobs| u128::from(*jobs)).sum::<u128>();
        let reached = sum(&self.ended[octave..]) + sum(&self.live[octave + 1..]);
        (10 * u128::from(self.ended[octave]) + 3) * ONE / (10 * reached + 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: usize = 6; // 32 to 64 minutes

    #[test]
    fn octaves_begin_with_a_minute() {
        let minutes = [0, 1, 2, 3, 4, 60, 1 << 40].map(|minutes| octave(minutes * FIRST_MS));
        assert_eq!((octave(FIRST_MS - 1), minutes), (0, [0, 1, 2, 2, 3, HOUR, OCTAVES - 1]));
        let before = |octave: usize| (0..octave).map(length_ms).sum::<u64>();
        (1..OCTAVES).for_each(|at| assert_eq!(octave(before(at)), at));
    }

    #[test]
    fn without_history_the_estimate_grows_with_elapsed_time() {
        let rest = RunTimes::default().rest();
        assert!(rest.is_sorted() && rest[1] < rest[2] && rest[2] < rest[3], "{rest:?}");
    }

    #[test]
    fn a_job_near_the_typical_run_time_has_the_lowest_estimate() {
        let mut run_times = RunTimes::default();
        run_times.ended[HOUR] = 100;
        let rest = run_times.rest();
        assert!(rest[HOUR] < rest[HOUR - 1] && rest[HOUR - 1] < rest[0], "{rest:?}");
        assert!(rest[HOUR + 1] > rest[0], "what outlasts them all may last long");
        assert!((40..70).contains(&(rest[0] / FIRST_MS)), "{rest:?}");
    }

    #[test]
    fn running_jobs_affect_the_estimate() {
        let mut run_times = RunTimes::default();
        run_times.ended[0] = 10;
        let few = run_times.rest()[0];
        run_times.live[HOUR] = 90;
        assert!(run_times.rest()[0] > 5 * few);
    }
}
