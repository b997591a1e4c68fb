//! Defines the `progress` section of a job file.

use rowen_api::v1::ProgressDeadline;
use schemars::JsonSchema;
use serde::Deserialize;

use super::values::{Command, Millis};

/// A progress deadline, which restarts a hung job.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Progress")]
pub(super) struct ProgressFile {
    /// The job is hung after this long without output, a checkpoint or a heartbeat call from any worker.
    timeout: Millis,
    /// Number of times to restart the job after a hang. The next hang fails the job.
    #[serde(default = "default_restarts")]
    #[schemars(range(max = 1000))]
    restarts: u32,
    /// Command to run on each worker before a hung job is stopped: a list of arguments, or a string to run with `sh -c`.
    #[serde(default)]
    diagnostic: Option<Command>,
    /// Time limit of the diagnostic command. Default: 1m.
    #[serde(default)]
    pub(super) diagnostic_timeout: Option<Millis>,
}

fn default_restarts() -> u32 {
    3
}

impl ProgressFile {
    pub(super) fn message(self) -> ProgressDeadline {
        ProgressDeadline {
            timeout_ms: self.timeout.0,
            restarts: self.restarts,
            diagnostic: self.diagnostic.map(|command| command.0).unwrap_or_default(),
            diagnostic_timeout_ms: self.diagnostic_timeout.map_or(0, |limit| limit.0),
        }
    }
}
