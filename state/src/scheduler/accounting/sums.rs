//! The columns of the daily ledger, and the names by which its rows are kept apart.

use std::ops::{Index, IndexMut};

use rowen_derive::Deserialize;
use serde::Serialize;

/// A column of the ledger. Each moment of a GPU is in exactly one of [`Measure::CLASSES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Measure {
    /// A job had the GPU, and used it.
    Active,
    /// A job had the GPU, and did not use it.
    Wasted,
    /// A job had the GPU, and no agent has reported whether it was used.
    Unmeasured,
    /// A filler instance was ready.
    Ready,
    /// A filler instance was starting or stopping.
    Changing,
    /// The node was leased.
    Leased,
    /// A job that is paid by the GPU-hour had the GPU.
    Hourly,
    /// The GPU was kept free for a job, a reservation or a lease.
    Held,
    /// Anything could have used the GPU.
    Free,
    /// The GPU had no work, and could not receive any.
    Down,
    /// The requests to hosted models.
    Requests,
    /// Their input tokens, without the cached ones.
    InputTokens,
    /// Their cached input tokens.
    CachedTokens,
    /// Their output tokens.
    OutputTokens,
    /// The attempts that waited for fillers or leases to release their GPUs.
    DelayedStarts,
    /// The length of these waits, multiplied by the GPUs of the attempts.
    DelayGpuMs,
    /// The attempts that were stopped because a lease started.
    Preemptions,
    /// The work since the last checkpoints of these attempts.
    LostGpuMs,
}

pub(super) const COLUMNS: usize = Measure::LostGpuMs as usize + 1;

impl Measure {
    /// The classes of GPU time.
    pub const CLASSES: [Measure; 10] = {
        use Measure::*;
        [Active, Wasted, Unmeasured, Ready, Changing, Leased, Hourly, Held, Free, Down]
    };
}

/// A value for each [`Measure`]. Classes are in GPU-milliseconds, except in the rows of an open day.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sums(pub(super) [u64; COLUMNS]);

impl Sums {
    /// Adds other sums to these.
    pub fn add(&mut self, other: &Sums) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own = own.saturating_add(other));
    }

    /// The time of all classes.
    pub fn gpu_time(&self) -> u64 {
        Measure::CLASSES.into_iter().map(|class| self[class]).sum()
    }
}

impl Index<Measure> for Sums {
    type Output = u64;

    fn index(&self, measure: Measure) -> &u64 {
        &self.0[measure as usize]
    }
}

impl IndexMut<Measure> for Sums {
    fn index_mut(&mut self, measure: Measure) -> &mut u64 {
        &mut self.0[measure as usize]
    }
}

/// Whose use a row of the ledger counts, and where. A name is empty if it does not apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Line {
    /// The tenant, which may read the row.
    pub tenant: String,
    /// The team that was charged.
    pub team: String,
    /// The user of the job or of the personal key.
    pub user: String,
    /// The job's queue.
    pub queue: String,
    /// The model of the GPUs.
    pub gpu_model: String,
    /// Their site.
    pub site: String,
}

impl Line {
    /// The name of the users and queues for which the ledger had no room.
    pub const OTHER: &str = "(other)";
}
