//! A gang on the idealized cluster, with all the state that the policies use.

use crate::sim::TraceJob;

/// Where the first two of the three queues of Tiresias-L end: 3,250 and 7,200 GPU-seconds, as in
/// the simulator behind Muri's results.
pub(super) const DEMOTED_AT_GPU_MS: [u64; 2] = [3_250_000, 7_200_000];

/// A gang that was submitted and has not ended.
pub(super) struct Live<'t> {
    pub(super) job: &'t TraceJob,
    pub(super) left_ms: u64,
    /// How long it has had its GPUs.
    pub(super) ran_ms: u64,
    pub(super) runs: bool,
    /// Its queue in Tiresias, and since when it waits there; 0: it runs.
    pub(super) queue: usize,
    pub(super) since_ms: u64,
}

impl<'t> Live<'t> {
    pub(super) fn new(job: &'t TraceJob) -> Self {
        let (left_ms, since_ms) = (job.duration_ms, job.submitted_ms);
        Live { job, left_ms, ran_ms: 0, runs: false, queue: 0, since_ms }
    }

    /// GPU time of so many milliseconds.
    pub(super) fn service(&self, ms: u64) -> u64 {
        ms * u64::from(self.job.gpus)
    }

    /// Its rank in Tiresias: its queue by the service so far, then since when it waits there.
    pub(super) fn queue_at(&mut self, now_ms: u64) -> (u64, u64) {
        let had = self.service(self.ran_ms);
        let queue = DEMOTED_AT_GPU_MS.iter().filter(|end| had >= **end).count();
        if std::mem::replace(&mut self.queue, queue) != queue {
            self.since_ms = now_ms;
        }
        (queue as u64, self.since_ms)
    }

    /// Its rank in Themis: how much of the share of time that it should have it has had.
    pub(super) fn had_of(&self, share: f64) -> (u64, u64) {
        match self.ran_ms {
            0 => (0, (1e9 / share) as u64),
            ran_ms => ((ran_ms as f64 / share) as u64, 0),
        }
    }
}
