//! A job's progress deadline, and the record of its hangs. Progress itself is never stored.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{
    FieldError,
    reasons::Problem,
    rules::{Problems, length, range, time},
};

const MAX_TIMEOUT_MS: u64 = 7 * 86_400_000;
const MAX_DIAGNOSTIC_BYTES: usize = 4_096;

/// Restarts a job whose workers all stop making progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressDeadline {
    /// The longest time without output, a checkpoint or a heartbeat call from any worker.
    pub timeout_ms: u64,
    /// How many times the job restarts after a hang.
    pub restarts: u32,
    /// The command to run on each worker before a hung attempt is stopped. Empty if there is none.
    pub diagnostic: Vec<String>,
    /// The time limit of that command.
    pub diagnostic_timeout_ms: u64,
}

/// The latest hang of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hang {
    /// How many attempts have hung, including this one. A checkpoint resets the count only if the job asks for that,
    /// because a job that saves and then hangs would restart forever.
    pub number: u32,
    /// The attempt that hung.
    pub attempt: u32,
    /// When the hang was detected.
    pub at_ms: u64,
}

/// What the leader has observed about a gang with a progress deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HangStage {
    /// The deadline has passed.
    Detected,
    /// The diagnostic command has finished or timed out on every worker.
    Diagnosed,
}

impl ProgressDeadline {
    pub(crate) fn check(&self, found: &mut Problems) {
        const COMMAND: &str = "progress.diagnostic";
        found.check(time("progress.timeout", self.timeout_ms, 5_000, MAX_TIMEOUT_MS));
        found.check(range("progress.restarts", self.restarts.into(), 0, 1_000));
        found.check(time(
            "progress.diagnostic_timeout",
            self.diagnostic_timeout_ms,
            1_000,
            3_600_000,
        ));
        found.check(length(COMMAND, self.len_bytes(), MAX_DIAGNOSTIC_BYTES));
        if self.diagnostic.first().is_some_and(String::is_empty) {
            found.check(Err(FieldError::invalid(COMMAND, Problem::EmptyCommand)));
        }
        if self.diagnostic.iter().any(|word| word.contains('\0')) {
            found.check(Err(FieldError::invalid(COMMAND, Problem::NulByte)));
        }
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.diagnostic.iter().map(|word| word.len() + 1).sum()
    }
}
