//! The records of jobs whose GPUs are all idle. The samples that show this are never stored.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::JobId;

/// The leader's observation that all GPUs of a job are idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleReport {
    /// The job.
    pub job: JobId,
    /// The attempt that was measured.
    pub attempt: u32,
    /// The time since any of the GPUs was last busy.
    pub idle_ms: u64,
}

/// The latest warning of an idle job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleWarning {
    pub(crate) at_ms: u64,
    /// See [`crate::scheduler::queues::Policies::idle_limits_ms`].
    pub(crate) limits_ms: (u64, u64),
}

impl IdleWarning {
    /// The owner always has the whole time between the limits to react, even if the warning came late.
    pub(crate) fn deadline_ms(self) -> Option<u64> {
        let (warn_ms, stop_ms) = self.limits_ms;
        (stop_ms > 0).then(|| self.at_ms + stop_ms - warn_ms)
    }
}
