//! Lower bounds on completion times for any schedule of whole gangs.

use rowen_experiment::{ReportMaker, percentile};

use super::{
    outcome::{self, Stage},
    peers::Peer,
};
use crate::sim::{
    TraceJob,
    jobs::{mean_s, seconds},
};

/// The bound of the mean: if every gang could use all GPUs at once and ran as many times as fast, the shortest
/// remaining time first would be best. Of the 99th percentile: no gang waits. Of the makespan: all GPUs are busy
/// until the end, and no gang can end before it would without waiting.
pub(super) fn figures(report: ReportMaker, jobs: &[TraceJob], stage: Stage) -> ReportMaker {
    let gpus = u64::from(stage.nodes * stage.gpus);
    let fast = jobs.iter().map(|job| {
        let duration_ms = job.duration_ms * u64::from(job.gpus) / gpus;
        TraceJob { duration_ms, gpus: stage.gpus * stage.nodes, ..job.clone() }
    });
    let fast: Vec<TraceJob> = fast.collect();
    let ended = Peer::Srtf.play(&fast, Stage { preemption_ms: 0, ..stage }).ended;
    let shared: Vec<u64> = ended.iter().map(|job| job.ended_ms - job.submitted_ms).collect();
    let mut alone: Vec<u64> = jobs.iter().map(|job| job.duration_ms).collect();
    alone.sort_unstable();
    let work_ms: u64 = fast.iter().map(|job| job.duration_ms).sum();
    let last_ms = jobs.iter().map(|job| job.submitted_ms + job.duration_ms).max().unwrap_or(0);
    let mean_s = mean_s(&shared).max(mean_s(&alone));
    outcome::figures(
        report,
        [mean_s, seconds(percentile(&alone, 99)), seconds(work_ms.max(last_ms))],
    )
}
