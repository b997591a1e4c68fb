//! Jobs: their state, tasks, usage and event history.

use rowen_api::v1::{
    ArrayCounts, Job, JobEvent, JobSpec, JobState, ListJobsResponse, Replica, ReplicaOf,
    SubmitJobResponse, Task, TaskUsage,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{JobGoodputView, JobSpecView, ReasonView, StepView, some, some_text};

/// The states of a job.
pub const JOB_STATES: [&str; 8] =
    ["queued", "holding", "starting", "running", "stopping", "completed", "failed", "cancelled"];

/// A list of jobs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobListView {
    /// The jobs that match the filter.
    pub jobs: Vec<JobView>,
    /// The Raft log index of the state that was read.
    pub index: u64,
}

impl JobListView {
    /// Converts the protocol message.
    pub fn new(list: &ListJobsResponse) -> JobListView {
        let jobs = list.jobs.iter().map(JobView::new).collect();
        JobListView { jobs, index: list.index }
    }
}

/// A job: its specification, its state and its current attempt.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobView {
    /// The job ID. IDs are never reused.
    pub id: u64,
    /// One of `queued`, `holding`, `starting`, `running`, `stopping`, `completed`, `failed` or `cancelled`.
    #[schemars(extend("enum" = JOB_STATES))]
    pub state: &'static str,
    /// Why the job is waiting, or why it ended.
    pub reason: Option<String>,
    /// The machine-readable form of `reason`.
    pub why: Option<ReasonView>,
    /// The job as it was requested.
    pub spec: JobSpecView,
    /// The number of whole GPUs that all workers request together, without those of extra replicas.
    pub gpus: u64,
    /// The number of times that the job has been started.
    pub attempt: u32,
    /// The number of attempts in which one of the job's own tasks failed.
    pub failures: u32,
    /// The node of each worker, ordered by rank. Empty if the job has no allocation.
    pub nodes: Vec<String>,
    /// The spare nodes that are reserved for the job. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spare_nodes: Vec<String>,
    /// A warning for each cached file of which the job uses an older copy. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cache_warnings: Vec<String>,
    /// The time limit of the latest attempt, if a budget has shortened it. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub attempt_limit_ms: Option<u64>,
    /// The tolerance of the current attempt, after the cluster's default and the queue's limit. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub tolerance_ms: Option<u64>,
    /// The tasks of the current attempt, ordered by rank.
    pub tasks: Vec<TaskView>,
    /// The identity that submitted the job, as `ROLE/NAME`.
    pub user: Option<String>,
    /// The user who owns the job, regardless of the token or login that submitted it.
    pub person: Option<String>,
    /// A tenant that the submitter named but does not belong to. It is an accounting label, or the job's team.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub account: Option<String>,
    /// When the job was accepted.
    pub submitted_unix_ms: u64,
    /// When the job last entered the queue.
    pub queued_unix_ms: u64,
    /// When the current attempt began waiting for its GPUs to be vacated.
    pub held_unix_ms: Option<u64>,
    /// When the current attempt was allocated its GPUs.
    pub bound_unix_ms: Option<u64>,
    /// When all tasks of the current attempt were running.
    pub running_unix_ms: Option<u64>,
    /// When the job last reported a checkpoint.
    pub checkpoint_unix_ms: Option<u64>,
    /// When the job reached a final state.
    pub ended_unix_ms: Option<u64>,
    /// The exit code of the first task that failed, or 0. Null until the job has ended.
    pub exit_code: Option<i32>,
    /// The GPU time used by all attempts so far.
    pub gpu_ms: u64,
    /// The measured resource usage of all workers and attempts. Omitted if it is not available.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "UsageView")]
    pub usage: Option<UsageView>,
    /// The number of array tasks in each state. Present only for a job array.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ArrayView")]
    pub array: Option<ArrayView>,
    /// The job array that this job belongs to. Present only for an array task.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "TaskOfView")]
    pub task_of: Option<TaskOfView>,
    /// The replicas of all roles. Omitted if the job has no roles or has never started.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<Replica>,
    /// The job and role that this replica belongs to. Present only for a replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ReplicaOf")]
    pub replica_of: Option<ReplicaOf>,
    /// The ID as users write it.
    #[serde(skip)]
    pub label: String,
    /// The event history, oldest first. Omitted in lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<JobEventView>,
    /// The active steps and the latest finished steps. Omitted in lists.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepView>,
    /// How the job's GPU time was spent. Omitted in lists, and until the job has had GPUs.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "JobGoodputView")]
    pub goodput: Option<JobGoodputView>,
    /// `TENANT/NUMBER`: how the job's tenant names it. Omitted for that tenant itself, and for a job without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub tenant_job: Option<String>,
}

impl JobView {
    /// The time limit as text, with that of a shortened attempt. Empty if there is none.
    pub fn time_limit_text(&self) -> String {
        let text = crate::job_spec::duration_text;
        match (self.spec.time_limit_ms, self.attempt_limit_ms) {
            (Some(all_ms), Some(own_ms)) => format!(
                "{} in this attempt, because its budget does not cover {}",
                text(own_ms - own_ms % 1_000),
                text(all_ms)
            ),
            (all_ms, _) => all_ms.map(text).unwrap_or_default(),
        }
    }

    /// Converts the protocol message.
    pub fn new(job: &Job) -> JobView {
        let spec = JobSpecView::new(job.spec.as_ref().unwrap_or(&JobSpec::default()));
        let ended = has_ended(job.state());
        JobView {
            id: job.id,
            state: job_state(job.state()),
            reason: some_text(&job.reason),
            why: ReasonView::new(job.why.as_ref()),
            gpus: job.spec.as_ref().map_or(0, |spec| spec.total(|each| each.gpus.into())),
            replicas: job.replicas.clone(),
            replica_of: job.replica_of.clone(),
            label: job.label(),
            spec: JobSpecView {
                origin: Some(crate::OriginView {
                    job: job.label(),
                    submitted_unix_ms: job.submitted_ms,
                }),
                ..spec
            },
            attempt: job.attempt,
            failures: job.failures,
            nodes: job.tasks.iter().map(|task| task.node.clone()).collect(),
            spare_nodes: job.spare_nodes.clone(),
            cache_warnings: job.cache_warnings.clone(),
            attempt_limit_ms: crate::some(job.attempt_limit_ms),
            tolerance_ms: crate::some(job.tolerance_ms),
            tasks: job.tasks.iter().map(TaskView::new).collect(),
            user: some_text(&job.user),
            person: some_text(&job.person),
            account: some_text(&job.account),
            tenant_job: some_text(&job.tenant_job),
            submitted_unix_ms: job.submitted_ms,
            queued_unix_ms: job.queued_ms.max(job.submitted_ms),
            held_unix_ms: some(job.held_ms),
            bound_unix_ms: some(job.bound_ms),
            // A time before the job was last queued belongs to an earlier attempt.
            running_unix_ms: some(job.running_ms)
                .filter(|ms| *ms >= job.queued_ms || job.array.is_some()),
            checkpoint_unix_ms: some(job.checkpoint_ms),
            ended_unix_ms: some(job.ended_ms),
            exit_code: ended.then_some(job.exit_code),
            gpu_ms: job.gpu_ms,
            usage: job.usage.as_ref().map(UsageView::new),
            array: job.array.map(
                |ArrayCounts { queued, running, completed, failed, cancelled }| ArrayView {
                    queued,
                    running,
                    completed,
                    failed,
                    cancelled,
                    failed_indexes: job.failed_indexes.clone(),
                },
            ),
            task_of: job.task_of.map(|task| TaskOfView { array: task.array, index: task.index }),
            events: job.events.iter().map(JobEventView::new).collect(),
            steps: job.steps.iter().map(StepView::new).collect(),
            goodput: job.goodput.as_ref().map(JobGoodputView::new),
        }
    }
}

/// The processes of one worker in a job's current attempt.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskView {
    /// The worker's rank, starting at 0.
    pub rank: u32,
    /// The node that the task runs on.
    pub node: String,
    /// The indexes of the task's GPUs on that node.
    pub gpus: Vec<u32>,
    /// One of `planned`, `bound`, `running`, `exited` or `lost`.
    pub phase: String,
    /// The exit code, or 128 plus the number of the signal that killed the task. Null until the task has exited.
    pub exit_code: Option<i32>,
    /// The measured resource usage. Omitted if it is not available.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "UsageView")]
    pub usage: Option<UsageView>,
    /// The task's GPUs that are currently throttled. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub throttled_gpus: Vec<ThrottledGpuView>,
    /// The time without progress that counts toward the job's progress deadline. Omitted if it is not being measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub no_progress_ms: Option<u64>,
    /// The worker's own port. Omitted if the job has not asked for one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u32")]
    pub port: Option<u32>,
}

/// A GPU whose clocks are reduced to protect the hardware.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ThrottledGpuView {
    /// The GPU's index on its node.
    pub gpu: u32,
    /// One or more of `thermal`, `power_brake` and `hardware_slowdown`.
    pub reasons: Vec<String>,
}

impl TaskView {
    /// Converts the protocol message.
    pub fn new(task: &Task) -> TaskView {
        TaskView {
            rank: task.rank,
            node: task.node.clone(),
            gpus: task.gpus.clone(),
            phase: task.phase.clone(),
            exit_code: (task.phase == "exited").then_some(task.exit_code),
            usage: task.usage.as_ref().map(UsageView::new),
            throttled_gpus: task
                .throttled_gpus
                .iter()
                .map(|one| ThrottledGpuView { gpu: one.gpu, reasons: one.reasons.clone() })
                .collect(),
            no_progress_ms: task.no_progress_ms,
            port: Some(task.port).filter(|port| *port > 0),
        }
    }
}

/// The measured resource usage of a task or of a whole job.
#[derive(Debug, Serialize, JsonSchema)]
pub struct UsageView {
    /// The CPU time used.
    pub cpu_ms: u64,
    /// The peak memory usage of a single worker.
    pub peak_memory_mib: u64,
    /// The GPU utilization, averaged over time and GPUs. Null if it was not measured.
    pub gpu_load_percent: Option<u64>,
    /// The peak memory usage of a single GPU. Null if it was not measured.
    pub peak_gpu_memory_mib: Option<u64>,
    /// The indexes of the GPUs that have been idle for an hour. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub idle_gpus: Vec<u32>,
    /// The GPU time that was allocated but idle. Null if it was not measured.
    pub wasted_gpu_ms: Option<u64>,
}

impl UsageView {
    pub(crate) fn new(usage: &TaskUsage) -> UsageView {
        UsageView {
            cpu_ms: usage.cpu_ms,
            peak_memory_mib: usage.peak_memory_mib,
            gpu_load_percent: usage.gpu_load_sum.checked_div(usage.gpu_samples),
            peak_gpu_memory_mib: some(usage.peak_gpu_memory_mib),
            idle_gpus: usage.idle_gpus.clone(),
            wasted_gpu_ms: (usage.active_gpu_ms > 0 || usage.idle_gpu_ms > 0)
                .then_some(usage.idle_gpu_ms),
        }
    }
}

impl JobView {
    /// The GPU time that the job held but did not use, such as `2.5 GPU-h (40%)`. `None` if there is none.
    pub fn wasted_text(&self) -> Option<String> {
        let wasted_ms = some(self.usage.as_ref()?.wasted_gpu_ms?)?;
        Some(format!(
            "{} ({}%)",
            crate::words::gpu_time(wasted_ms),
            100 * wasted_ms / self.gpu_ms.max(wasted_ms)
        ))
    }
}

/// The number of a job array's tasks in each state.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ArrayView {
    /// Array tasks that are waiting.
    pub queued: u32,
    /// Array tasks that are running.
    pub running: u32,
    /// Array tasks that succeeded.
    pub completed: u32,
    /// Array tasks that failed.
    pub failed: u32,
    /// Array tasks that were canceled.
    pub cancelled: u32,
    /// The indexes of the first 1,000 failed array tasks. Omitted if there are none, and in lists of jobs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_indexes: Vec<u32>,
}

/// The position of an array task in its job array.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TaskOfView {
    /// The job ID of the array.
    pub array: u64,
    /// The array index of the task.
    pub index: u32,
}

/// An entry in a job's event history.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobEventView {
    /// The Raft log index of the event.
    pub index: u64,
    /// When the event occurred.
    pub unix_ms: u64,
    /// A description of the event.
    pub what: String,
    /// The machine-readable form of `what`.
    pub why: Option<ReasonView>,
}

impl JobEventView {
    /// Converts the protocol message.
    pub fn new(event: &JobEvent) -> JobEventView {
        JobEventView {
            index: event.index,
            unix_ms: event.at_ms,
            what: event.what.clone(),
            why: ReasonView::new(event.why.as_ref()),
        }
    }
}

/// The result of submitting a job.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SubmittedView {
    /// The ID of the new job.
    pub id: u64,
    /// The Raft log index at which the change was committed.
    pub index: u64,
    /// The job's state shortly after submission. Null if it is not known.
    pub state: Option<&'static str>,
    /// Why the job is waiting, if it is.
    pub reason: Option<String>,
}

impl SubmittedView {
    /// Describes an accepted job. `job` is its state shortly afterward, if that was read.
    pub fn new(accepted: &SubmitJobResponse, job: Option<&Job>) -> SubmittedView {
        SubmittedView {
            id: accepted.id,
            index: accepted.index,
            state: job.map(|job| job_state(job.state())),
            reason: job.and_then(|job| some_text(&job.reason)),
        }
    }
}

/// The name of a job state, as it appears in JSON and in tables.
pub fn job_state(state: JobState) -> &'static str {
    match state {
        JobState::Unspecified => "unknown",
        JobState::Queued => "queued",
        JobState::Holding => "holding",
        JobState::Starting => "starting",
        JobState::Running => "running",
        JobState::Stopping => "stopping",
        JobState::Completed => "completed",
        JobState::Failed => "failed",
        JobState::Cancelled => "cancelled",
    }
}

/// Whether the state is final: no task of the job will run again.
pub fn has_ended(state: JobState) -> bool {
    matches!(state, JobState::Completed | JobState::Failed | JobState::Cancelled)
}

/// The input of the operator's job completion hook: a [`JobView`] with an additional `end_id`, on one line.
pub fn end_json(end_id: &str, job: &Job) -> String {
    let mut json = serde_json::json!(JobView::new(job));
    json["end_id"] = end_id.into();
    format!("{json}\n")
}
