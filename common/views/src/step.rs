//! The steps of a job.

use rowen_api::v1::Step;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{some, some_text};

/// A group of processes inside a job's allocation.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StepView {
    /// The step's number within its job, starting at 0.
    pub number: u32,
    /// The step's name, which defaults to the name of its program.
    pub name: String,
    /// One of `waiting`, `running`, `completed`, `failed` or `cancelled`.
    pub state: String,
    /// The attempt of the job that the step belongs to.
    pub attempt: u32,
    /// The step's nodes, as a host list. Null until the step starts.
    pub nodes: Option<String>,
    /// The number of step tasks.
    pub tasks: u32,
    /// The number of GPUs that were assigned to the step.
    pub gpus: u32,
    /// When the step was requested.
    pub submitted_unix_ms: u64,
    /// When the step received its resources.
    pub started_unix_ms: Option<u64>,
    /// When the step ended.
    pub ended_unix_ms: Option<u64>,
    /// The highest exit code of the step's tasks. Null unless the step has completed or failed.
    pub exit_code: Option<i32>,
}

impl StepView {
    /// Converts the protocol message.
    pub fn new(step: &Step) -> StepView {
        StepView {
            number: step.number,
            name: step.name.clone(),
            state: step.state.clone(),
            attempt: step.attempt,
            nodes: some_text(&step.nodes),
            tasks: step.tasks,
            gpus: step.gpus,
            submitted_unix_ms: step.submitted_ms,
            started_unix_ms: some(step.started_ms),
            ended_unix_ms: some(step.ended_ms),
            exit_code: step.exit_code,
        }
    }
}
