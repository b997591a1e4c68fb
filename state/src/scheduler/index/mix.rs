//! The combined resource usage of single-worker jobs, which is the best available prediction of future requests.
//!
//! The data is derived from allocations, so it is not part of the state hash or of snapshots. Multi-worker gangs are
//! excluded, because they use whole nodes and leave no fragments to fill.

use crate::scheduler::nodes::{Allocation, Owner, WHOLE_MILLI};

/// The number of distinct share sizes.
const SIZES: usize = 100;

/// The total resources of the single-worker jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mix {
    /// How many shares there are of each size. Sizes are in hundredths of a GPU, rounded up.
    pub shares: [u32; SIZES + 1],
    /// The GPUs of these jobs in thousandths, including whole GPUs.
    pub gpu_milli: u64,
    /// Cores that these jobs claim.
    pub cpus: u64,
    /// Memory that these jobs claim.
    pub memory_mib: u64,
    /// How many jobs without GPUs run. They count for nothing else here.
    pub(crate) cpu_jobs: u32,
}

impl Default for Mix {
    fn default() -> Mix {
        Mix { shares: [0; SIZES + 1], gpu_milli: 0, cpus: 0, memory_mib: 0, cpu_jobs: 0 }
    }
}

impl Mix {
    /// Counts the jobs of one worker among these allocations.
    pub(crate) fn of<'a>(allocations: impl Iterator<Item = &'a Allocation>) -> Mix {
        let mut mix = Mix::default();
        allocations.for_each(|allocation| mix.count(allocation, 1));
        mix
    }

    /// Adds an allocation if `by` is 1, or removes it if `by` is -1.
    pub(crate) fn count(&mut self, allocation: &Allocation, by: i32) {
        if allocation.resources.is_cpu_only() {
            self.cpu_jobs = self.cpu_jobs.strict_add_signed(by);
            return;
        }
        let gang = matches!(allocation.owner, Owner::Gang { .. });
        if !gang || allocation.tasks.len() != 1 {
            return;
        }
        let resources = &allocation.resources;
        let gpu_milli = u64::from(resources.place_gpus() * resources.taken_milli());
        let change = |sum: &mut u64, each: u64| {
            *sum = sum.strict_add_signed(each as i64 * i64::from(by));
        };
        change(&mut self.gpu_milli, gpu_milli);
        change(&mut self.cpus, resources.cpus.into());
        change(&mut self.memory_mib, resources.memory_mib);
        if let Some(milli) = resources.gpu_milli {
            let size = (milli as usize * SIZES).div_ceil(usize::from(WHOLE_MILLI));
            self.shares[size] = self.shares[size].strict_add_signed(by);
        }
    }
}
