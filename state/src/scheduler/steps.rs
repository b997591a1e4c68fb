//! Steps: groups of processes that run inside a job's allocation.
//!
//! The state contains only the steps that wait or run, and only their resources. A finished step moves to the archive.
//! The client sends a step's command and environment directly to its nodes.

pub(crate) mod commands;
pub(crate) mod fit;
pub(crate) mod usage;
pub(crate) mod workers;

pub use self::usage::{Extreme, ProcessUsage, StepUsage};
pub use self::workers::{Worker, Workers};

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{GpuMask, JobId, NodeId, Since},
    scheduler::nodes::Allocation,
};

/// The most steps of one job that can wait or run at once.
pub const LIVE_STEPS: usize = 1_000;
/// The most tasks of one step on one worker.
pub const STEP_TASKS_PER_WORKER: u32 = 512;

/// Where a job's command runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobKind {
    /// On every worker.
    #[default]
    Gang,
    /// Once, on the first worker. The other workers wait for steps.
    Batch,
    /// Like `Batch`, but the command starts when a client attaches, and the job never restarts.
    Interactive,
}

impl JobKind {
    /// The name in files and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            JobKind::Gang => "gang",
            JobKind::Batch => "batch",
            JobKind::Interactive => "interactive",
        }
    }
}

/// Identifies a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StepId {
    /// The job.
    pub job: JobId,
    /// Counts the steps of all attempts of the job, from 0.
    pub number: u32,
}

/// The commands that manage steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepCommand {
    /// Adds a step, unless its session already has one. The reply is the step's number.
    Start {
        /// The job.
        job: JobId,
        /// The attempt that must be running.
        attempt: u32,
        /// The requested resources.
        spec: StepSpec,
    },
    /// Sends a signal, by its Linux number.
    Signal(StepId, u32),
    /// Records that all tasks have exited, with the highest exit code.
    End(StepId, i32),
    /// Like `End`, with the usage of the tasks.
    EndMeasured(StepId, i32, Box<StepUsage>),
}

/// The resources that a step requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepSpec {
    /// The client's secret ID for the step.
    pub session: u128,
    /// A name for display.
    pub name: String,
    /// The number of tasks on each worker, by increasing rank.
    pub tasks: Vec<u32>,
    /// The ranks of the workers that the step can use, in increasing order. If empty, it can use any worker.
    pub among: Vec<u32>,
    /// The GPUs for each task.
    pub gpus_per_task: Option<u32>,
    /// The GPUs on each worker, unless `gpus_per_task` is set. The default is all.
    pub gpus_per_node: Option<u32>,
    /// The cores for each task. The default is none if the step requests GPUs, and otherwise all.
    pub cpus_per_task: Option<u32>,
    /// Whether the step shares its resources with all other steps.
    pub overlap: bool,
}

/// A step of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStep {
    /// The job and the step's number.
    pub id: StepId,
    /// The attempt that the step belongs to.
    pub attempt: u32,
    /// The request.
    pub spec: StepSpec,
    /// The assigned resources, by increasing rank. Empty until the step starts.
    pub parts: Vec<StepPart>,
    /// When the step was requested.
    pub submitted_ms: u64,
    /// When the step received its resources.
    pub started_ms: Option<u64>,
    /// When the step ended.
    pub ended_ms: Option<u64>,
    /// The highest exit code. A step has none if it never started, or if it ended together with its workers.
    pub exit_code: Option<i32>,
    /// The latest signals, each after its sequence number.
    pub signals: Vec<(u32, u32)>,
    /// The usage of the step's tasks. While the step is running, it covers only the workers that have ended.
    pub usage: Since<5, StepUsage>,
}

/// A step's resources on one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepPart {
    /// The worker's rank.
    pub rank: u32,
    /// The worker's node.
    pub node: NodeId,
    /// The number of step tasks.
    pub tasks: u32,
    /// The assigned GPUs.
    pub gpus: GpuMask,
    /// The assigned cores.
    pub cpus: u32,
}

impl JobStep {
    /// The step's part on a worker.
    pub fn part(&self, rank: u32) -> Option<&StepPart> {
        self.parts.binary_search_by_key(&rank, |part| part.rank).ok().map(|at| &self.parts[at])
    }
}

impl Cluster {
    /// A step that waits or runs.
    pub fn step(&self, id: StepId) -> Option<&JobStep> {
        self.steps.get(id)
    }

    /// The steps of a job that wait or run, oldest first.
    pub fn steps_of(&self, job: JobId) -> impl Iterator<Item = &JobStep> {
        self.steps.values_from(StepId { job, number: 0 }).take_while(move |step| step.id.job == job)
    }

    /// The allocation of an attempt, while that attempt is current.
    pub fn allocation_of(&self, job: JobId, attempt: u32) -> Option<&Allocation> {
        self.allocations.get(self.jobs.get(job).filter(|job| job.attempt == attempt)?.allocation?)
    }

    /// The archive key of a finished step. The value is a [`JobStep`].
    pub fn step_key(id: StepId) -> Vec<u8> {
        [b"step/", &id.job.0.to_be_bytes()[..], &id.number.to_be_bytes()].concat()
    }
}
