//! The resource usage of tasks, as measured by agents. It does not affect scheduling or billing. Requires cluster
//! version 3.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    model::{GpuMask, Since},
    scheduler::steps::ProcessUsage,
};

/// The resource usage of one or more tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The time that its processes have run on cores.
    pub cpu_ms: u64,
    /// The most main memory that one task had at a time.
    pub peak_memory_mib: u64,
    /// How often the load of one of its GPUs was measured.
    pub gpu_samples: u64,
    /// The sum of these measurements, each in percent.
    pub gpu_load_sum: u64,
    /// The most memory that was in use on one of its GPUs.
    pub peak_gpu_memory_mib: u64,
    /// The GPUs of a running task that have done nothing for an hour.
    pub idle_gpus: GpuMask,
    /// The share of a Slurm job's script, without its steps. Only a single task has it.
    pub script: Since<5, Option<ProcessUsage>>,
    /// How long its GPUs were measured as active and as idle.
    pub gpu_time: Since<8, GpuTime>,
}

/// The measured time of some GPUs. A share of a GPU counts as its fraction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuTime {
    /// The GPU-milliseconds above the queue's threshold of utilization.
    pub active_ms: u64,
    /// The other GPU-milliseconds.
    pub idle_ms: u64,
}

impl GpuTime {
    /// All measured time.
    pub fn total_ms(self) -> u64 {
        self.active_ms.saturating_add(self.idle_ms)
    }

    /// Applies `combine` to each pair of values.
    pub(crate) fn with(self, other: GpuTime, combine: fn(u64, u64) -> u64) -> GpuTime {
        GpuTime {
            active_ms: combine(self.active_ms, other.active_ms),
            idle_ms: combine(self.idle_ms, other.idle_ms),
        }
    }
}

impl Usage {
    /// The combined usage.
    #[must_use]
    pub fn and(self, other: Usage) -> Usage {
        Usage {
            cpu_ms: self.cpu_ms.saturating_add(other.cpu_ms),
            peak_memory_mib: self.peak_memory_mib.max(other.peak_memory_mib),
            gpu_samples: self.gpu_samples.saturating_add(other.gpu_samples),
            gpu_load_sum: self.gpu_load_sum.saturating_add(other.gpu_load_sum),
            peak_gpu_memory_mib: self.peak_gpu_memory_mib.max(other.peak_gpu_memory_mib),
            idle_gpus: GpuMask::NONE,
            script: Since(None),
            gpu_time: self.gpu_time.with(*other.gpu_time, u64::saturating_add).into(),
        }
    }
}
