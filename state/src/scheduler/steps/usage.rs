//! The resource usage of steps, as measured by agents. It does not affect scheduling or billing.

use rowen_derive::Deserialize;
use serde::Serialize;

/// The usage of a process and its descendants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessUsage {
    /// The CPU time in user mode.
    pub user_ms: u64,
    /// The CPU time in the kernel.
    pub system_ms: u64,
    /// The highest resident memory.
    pub peak_memory_kib: u64,
}

/// A summary of the usage of a step's tasks. Its size does not depend on their number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepUsage {
    /// The number of tasks that were measured.
    pub tasks: u32,
    /// The sums over these tasks.
    pub total: ProcessUsage,
    /// The lowest and the highest CPU time.
    pub cpu_ms: [Extreme; 2],
    /// The lowest and the highest peak memory.
    pub memory_kib: [Extreme; 2],
}

/// A value, and the step task that has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Extreme {
    /// The value.
    pub value: u64,
    /// The rank of the task's worker.
    pub rank: u32,
    /// The task's index on that worker.
    pub local: u32,
}

impl StepUsage {
    /// Summarizes the tasks of one worker, which are ordered by local rank.
    pub fn of_worker(rank: u32, tasks: impl Iterator<Item = ProcessUsage>) -> StepUsage {
        let of_task = |(local, total): (u32, ProcessUsage)| {
            let both = |value| [Extreme { value, rank, local }; 2];
            let cpu_ms = both(total.user_ms.saturating_add(total.system_ms));
            StepUsage { tasks: 1, total, cpu_ms, memory_kib: both(total.peak_memory_kib) }
        };
        (0..).zip(tasks).map(of_task).fold(StepUsage::default(), StepUsage::and)
    }

    /// The summary of one worker, under another rank.
    #[must_use]
    pub fn on_worker(mut self, rank: u32) -> StepUsage {
        self.cpu_ms.iter_mut().chain(&mut self.memory_kib).for_each(|extreme| extreme.rank = rank);
        self
    }

    /// The usage of two disjoint sets of tasks together.
    #[must_use]
    pub fn and(self, other: StepUsage) -> StepUsage {
        if self.tasks == 0 || other.tasks == 0 {
            return if self.tasks == 0 { other } else { self };
        }
        let range = |a: [Extreme; 2], b: [Extreme; 2]| [a[0].min(b[0]), a[1].max(b[1])];
        let (a, b) = (self.total, other.total);
        StepUsage {
            tasks: self.tasks.saturating_add(other.tasks),
            total: ProcessUsage {
                user_ms: a.user_ms.saturating_add(b.user_ms),
                system_ms: a.system_ms.saturating_add(b.system_ms),
                peak_memory_kib: a.peak_memory_kib.saturating_add(b.peak_memory_kib),
            },
            cpu_ms: range(self.cpu_ms, other.cpu_ms),
            memory_kib: range(self.memory_kib, other.memory_kib),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_names_the_extreme_tasks_in_any_order_of_reports() {
        let worker = |rank, tasks: &[(u64, u64)]| {
            let task = |&(user_ms, peak_memory_kib)| ProcessUsage {
                user_ms,
                system_ms: 1,
                peak_memory_kib,
            };
            StepUsage::of_worker(rank, tasks.iter().map(task))
        };
        let (a, b, none) = (worker(0, &[(5, 70), (9, 10)]), worker(3, &[(2, 40)]), worker(4, &[]));
        let at = |value, rank, local| Extreme { value, rank, local };
        let expect = StepUsage {
            tasks: 3,
            total: ProcessUsage { user_ms: 16, system_ms: 3, peak_memory_kib: 120 },
            cpu_ms: [at(3, 3, 0), at(10, 0, 1)],
            memory_kib: [at(10, 0, 1), at(70, 0, 0)],
        };
        assert_eq!([a.and(b).and(none), none.and(b).and(a)], [expect; 2]);
    }
}
