//! The cluster on which policies are compared, and each policy's results for a trace.

use rowen_experiment::ReportMaker;

/// What the policies are compared on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stage {
    /// Nodes of the cluster.
    pub nodes: u32,
    /// GPUs of each.
    pub gpus: u32,
    /// What a gang runs longer for each time that it was preempted: it writes a checkpoint, starts
    /// again and reads it.
    pub preemption_ms: u64,
}

/// What a policy did with a trace.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) ended: Vec<Ended>,
    pub(super) preemptions: u64,
    pub(super) failures: Vec<String>,
}

/// A gang that ran to its end.
pub(super) struct Ended {
    pub(super) submitted_ms: u64,
    pub(super) ended_ms: u64,
}

/// Mean and 99th percentile of the completion times, and the makespan, in seconds.
pub(super) fn figures(report: ReportMaker, [mean_s, p99_s, makespan_s]: [f64; 3]) -> ReportMaker {
    report.figure("jct_mean_s", mean_s, "s").figure("jct_p99_s", p99_s, "s").figure(
        "makespan_s",
        makespan_s,
        "s",
    )
}
