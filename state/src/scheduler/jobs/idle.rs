//! The records of jobs whose GPUs are idle, and the rules for what counts as idle. The samples that show this are never stored.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{JobId, Since, reasons::Note};

/// What a queue counts as idle. A value of 0 is inherited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleRules {
    /// A GPU is idle while its utilization is at most this.
    pub threshold_percent: u32,
    /// A job is idle while at least this share of its GPUs is. By default, all of them must be.
    pub gpus_percent: u32,
    /// The longest start that a job can request.
    pub max_start_ms: u64,
}

impl IdleRules {
    /// How many of a job's GPUs must be idle for the job to be idle.
    pub fn least_gpus(self, gpus: u32) -> u32 {
        if self.gpus_percent == 0 { gpus } else { (gpus * self.gpus_percent).div_ceil(100) }
    }
}

/// The leader's observation that a job is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleReport {
    /// The job.
    pub job: JobId,
    /// The attempt that was measured.
    pub attempt: u32,
    /// The time since any of the idle GPUs was last busy.
    pub idle_ms: u64,
    /// The numbers of its idle GPUs and of all its GPUs, if they differ.
    pub part: Since<8, Option<(u32, u32)>>,
}

/// The latest warning of an idle job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleWarning {
    /// When the job was warned.
    pub at_ms: u64,
    /// See [`crate::scheduler::queues::Policies::idle_limits_ms`].
    pub(crate) limits_ms: (u64, u64),
    /// The report that caused it.
    pub(crate) report: Since<8, Option<IdleReport>>,
}

impl IdleWarning {
    /// What the job's user is told. `None` for a warning from before the upgrade.
    pub fn note(self) -> Option<Note> {
        Some(self.note_for(&(*self.report)?))
    }

    pub(crate) fn note_for(self, report: &IdleReport) -> Note {
        Note::IdleWarning {
            idle_s: report.idle_ms / 1_000,
            deadline_ms: self.deadline_ms(),
            part: report.part,
        }
    }

    /// The owner always has the whole time between the limits to react, even if the warning came late.
    pub(crate) fn deadline_ms(self) -> Option<u64> {
        let (warn_ms, stop_ms) = self.limits_ms;
        (stop_ms > 0).then(|| self.at_ms + stop_ms - warn_ms)
    }
}
