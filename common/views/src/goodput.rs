//! The goodput of a job, and the report of usage, waiting time and goodput.

use rowen_api::v1;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{some_text, words};

/// GPU time by outcome. Goodput is the productive time divided by the sum of the first four fields.
#[derive(Debug, Serialize, JsonSchema)]
pub struct GoodputView {
    /// Work that was kept, or that is still in progress.
    pub productive_gpu_ms: u64,
    /// From the allocation of the GPUs until all tasks were running.
    pub starting_gpu_ms: u64,
    /// From the last checkpoint until an interrupted attempt released its GPUs.
    pub lost_gpu_ms: u64,
    /// From then until the next attempt, and the time of the workers that a shrunken job lacks.
    pub waiting_gpu_ms: u64,
    /// The part of the lost time that is an estimate, because the job had reported no checkpoint.
    pub estimated_lost_gpu_ms: u64,
    /// Interruptions by lost or drained nodes and by faulty GPUs.
    pub by_node: InterruptionCostView,
    /// Interruptions for other jobs, reservations and leases.
    pub by_preemption: InterruptionCostView,
    /// Interruptions by a job's own failures, growth, time limit and requeues.
    pub by_job: InterruptionCostView,
    /// Interruptions by outages of the control plane or of the whole network.
    pub by_outage: InterruptionCostView,
}

/// The cost of the interruptions with one cause.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct InterruptionCostView {
    /// The number of interrupted attempts.
    pub interruptions: u64,
    /// The GPU time lost since the last checkpoint.
    pub lost_gpu_ms: u64,
    /// The GPU time spent waiting to restart.
    pub waiting_gpu_ms: u64,
}

impl GoodputView {
    fn new(sums: Option<v1::Goodput>) -> GoodputView {
        let sums = sums.unwrap_or_default();
        let costs = [sums.node, sums.preemption, sums.job, sums.outage].map(|cost| {
            let v1::InterruptionCost { interruptions, lost_gpu_ms, waiting_gpu_ms } =
                cost.unwrap_or_default();
            InterruptionCostView { interruptions, lost_gpu_ms, waiting_gpu_ms }
        });
        let [by_node, by_preemption, by_job, by_outage] = costs;
        GoodputView {
            productive_gpu_ms: sums.productive_gpu_ms,
            starting_gpu_ms: sums.starting_gpu_ms,
            lost_gpu_ms: costs.iter().map(|cost| cost.lost_gpu_ms).sum(),
            waiting_gpu_ms: costs.iter().map(|cost| cost.waiting_gpu_ms).sum(),
            estimated_lost_gpu_ms: sums.estimated_lost_gpu_ms,
            by_node,
            by_preemption,
            by_job,
            by_outage,
        }
    }

    /// The productive, starting, lost and waiting GPU time.
    pub fn parts(&self) -> [u64; 4] {
        [self.productive_gpu_ms, self.starting_gpu_ms, self.lost_gpu_ms, self.waiting_gpu_ms]
    }

    /// The cost of each cause, with a label.
    pub fn causes(&self) -> [(&'static str, InterruptionCostView); 4] {
        [
            ("Nodes", self.by_node),
            ("Preemptions", self.by_preemption),
            ("The job itself", self.by_job),
            ("Outages", self.by_outage),
        ]
    }

    /// A GPU time as a share of all parts: `97.3%`, or `-` if nothing was measured.
    pub fn percent(&self, gpu_ms: u64) -> String {
        self.milli(gpu_ms).map_or("-".to_owned(), |milli| format!("{}.{}%", milli / 10, milli % 10))
    }

    /// A note that some of the lost time is an estimate, if it is.
    pub fn caveat(&self) -> Option<String> {
        let time = words::gpu_time(crate::some(self.estimated_lost_gpu_ms)?);
        Some(format!("{time} of the lost time is an estimate, because no checkpoint was reported"))
    }

    fn milli(&self, gpu_ms: u64) -> Option<u64> {
        let whole: u128 = self.parts().into_iter().map(u128::from).sum();
        Some((u128::from(gpu_ms) * 1_000 + whole / 2).checked_div(whole)? as u64)
    }
}

/// The goodput of a job, or of all tasks of an array.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobGoodputView {
    /// The GPU time of all attempts.
    #[serde(flatten)]
    pub sums: GoodputView,
    /// The GPU time that the job used before the cluster measured goodput.
    pub unmeasured_gpu_ms: u64,
    /// The last ten interruptions, oldest first.
    pub interruptions: Vec<InterruptionView>,
    /// Null until three node failures have been measured.
    pub checkpoint_advice: Option<CheckpointAdviceView>,
}

/// An attempt that ended before its job was done.
#[derive(Debug, Serialize, JsonSchema)]
pub struct InterruptionView {
    /// The number of the attempt.
    pub attempt: u32,
    /// When the attempt was told to stop.
    pub unix_ms: u64,
    /// One of `node`, `preemption`, `job` or `outage`.
    pub cause: String,
    /// The node that caused the interruption.
    pub node: Option<String>,
    /// A message that names the job for which the attempt was moved or preempted. Omitted for other interruptions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The GPU time lost since the last checkpoint.
    pub lost_gpu_ms: u64,
    /// The GPU time spent waiting to restart.
    pub waiting_gpu_ms: u64,
}

/// A checkpoint interval for the measured rate of node failures.
#[derive(Debug, Serialize, JsonSchema)]
pub struct CheckpointAdviceView {
    /// The interval that loses the least time.
    pub interval_ms: u64,
    /// The assumed time to write a checkpoint. The best interval is proportional to its square root.
    pub write_ms: u64,
    /// The expected time between node failures for a job of this size.
    pub between_failures_ms: u64,
    /// The number of interruptions from which the rate was measured.
    pub failures: u64,
}

impl JobGoodputView {
    /// Converts the protocol message.
    pub fn new(goodput: &v1::JobGoodput) -> JobGoodputView {
        let interruption = |one: &v1::Interruption| InterruptionView {
            attempt: one.attempt,
            unix_ms: one.at_ms,
            cause: one.cause.clone(),
            node: some_text(&one.node),
            reason: some_text(&one.reason),
            lost_gpu_ms: one.cost.unwrap_or_default().lost_gpu_ms,
            waiting_gpu_ms: one.cost.unwrap_or_default().waiting_gpu_ms,
        };
        JobGoodputView {
            sums: GoodputView::new(goodput.sums),
            unmeasured_gpu_ms: goodput.unmeasured_gpu_ms,
            interruptions: goodput.interruptions.iter().map(interruption).collect(),
            checkpoint_advice: goodput.advice.map(|advice| CheckpointAdviceView {
                interval_ms: advice.interval_ms,
                write_ms: advice.write_ms,
                between_failures_ms: advice.between_failures_ms,
                failures: advice.failures,
            }),
        }
    }

    /// The checkpoint advice as a sentence.
    pub fn advice(&self) -> Option<String> {
        let advice = self.checkpoint_advice.as_ref()?;
        Some(format!(
            "checkpoint every {} if saving takes {}; expect a node failure every {} ({} measured)",
            words::count(advice.interval_ms / 60_000, "minute"),
            words::count(advice.write_ms / 1_000, "second"),
            words::span(advice.between_failures_ms),
            advice.failures,
        ))
    }
}

/// The usage, waiting time and goodput of jobs with GPUs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReportView {
    /// One row for each group, ordered by month, tenant, team, user and queue.
    pub rows: Vec<ReportRowView>,
    /// The sum of all rows.
    pub total: ReportRowView,
}

/// One group of jobs. A name is null unless the report is grouped by it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ReportRowView {
    /// The month in UTC, as `YYYY-MM`.
    pub month: Option<String>,
    /// The tenant or accounting label. It is also set if the report is grouped by user.
    pub tenant: Option<String>,
    /// The user.
    pub user: Option<String>,
    /// The queue, without its child queues.
    pub queue: Option<String>,
    /// The number of jobs and array tasks that started their first attempt.
    pub started_jobs: u64,
    /// How long those jobs waited on average after they became eligible.
    pub mean_wait_ms: Option<u64>,
    /// The longest of those waits.
    pub max_wait_ms: Option<u64>,
    /// The allocated GPU time: productive, starting and lost.
    pub gpu_ms: u64,
    /// The goodput in thousandths.
    pub goodput_milli: Option<u64>,
    /// The GPU time by outcome.
    #[serde(flatten)]
    pub sums: GoodputView,
    /// The team, without the teams below it. Omitted unless the report is grouped by team.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub team: Option<String>,
}

impl ReportView {
    /// Converts the protocol message.
    pub fn new(report: v1::UsageReport) -> ReportView {
        let row = |row: v1::UsageReportRow| {
            let sums = GoodputView::new(row.sums);
            ReportRowView {
                month: some_text(&row.month),
                tenant: some_text(&row.tenant),
                team: some_text(&row.team),
                user: some_text(&row.user),
                queue: some_text(&row.queue),
                started_jobs: row.started_jobs,
                mean_wait_ms: row.queued_ms.checked_div(row.started_jobs),
                max_wait_ms: (row.started_jobs > 0).then_some(row.longest_queued_ms),
                gpu_ms: sums.productive_gpu_ms + sums.starting_gpu_ms + sums.lost_gpu_ms,
                goodput_milli: sums.milli(sums.productive_gpu_ms),
                sums,
            }
        };
        ReportView {
            rows: report.rows.into_iter().map(row).collect(),
            total: row(report.total.unwrap_or_default()),
        }
    }
}
