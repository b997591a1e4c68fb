//! The measured CPU time and memory of a record.

use rowen_api::v1::{ProcessUsage, StepUsage, TaskExtreme, TaskUsage};

use super::{Part, Record};

impl Record<'_> {
    /// The usage of the tasks of a step or script. As in Slurm, the record of a whole job has none.
    pub(crate) fn usage(&self) -> Option<StepUsage> {
        let total = match self.part {
            Part::Job => return None,
            Part::Step(step) => return step.usage.clone(),
            Part::Script => self.script_usage()?,
        };
        let node = &self.workers().first()?.node;
        let only = |value| Some(TaskExtreme { value, task: 0, node: node.clone() });
        Some(StepUsage {
            tasks: 1,
            total: Some(total),
            min_cpu_ms: only(cpu_ms(total)),
            max_cpu_ms: only(cpu_ms(total)),
            min_memory_kib: only(total.peak_memory_kib),
            max_memory_kib: only(total.peak_memory_kib),
        })
    }

    /// The total CPU time. For a job, this includes processes that belong to no step, and excludes earlier attempts.
    pub(crate) fn cpu_ms(&self) -> u64 {
        match self.part {
            Part::Job => self.worker_usage().map(|usage| usage.cpu_ms).sum(),
            _ => self.usage().and_then(|usage| usage.total).map_or(0, cpu_ms),
        }
    }

    /// The part of [`Record::cpu_ms`] that was spent in the kernel, if it is known.
    pub(crate) fn system_ms(&self) -> Option<u64> {
        match self.part {
            Part::Job => {
                let steps = self.steps();
                Some(steps.iter().map(Record::system_ms).sum::<Option<u64>>()?.min(self.cpu_ms()))
            }
            Part::Script => Some(self.own_script_usage()?.system_ms),
            Part::Step(step) => Some(step.usage.as_ref()?.total?.system_ms),
        }
    }

    /// The usage of each worker in the latest attempt.
    pub(crate) fn worker_usage(&self) -> impl Iterator<Item = &TaskUsage> {
        self.workers().iter().filter_map(|task| task.usage.as_ref())
    }

    /// The script's own usage, if it runs on only one worker and the agent measures it separately.
    fn own_script_usage(&self) -> Option<ProcessUsage> {
        let runs_once = self.spec.kind == "batch" || self.job.tasks.len() == 1;
        self.job.tasks.first()?.usage.as_ref()?.script.filter(|_| runs_once)
    }

    /// Without a measurement of its own, the script has the job's peak memory, and the CPU time that no step has.
    fn script_usage(&self) -> Option<ProcessUsage> {
        self.own_script_usage().or_else(|| {
            let workers = self.job.tasks.iter().filter_map(|task| task.usage.as_ref());
            let steps = self.job.steps.iter().filter(|step| step.attempt == self.job.attempt);
            let steps_ms = steps.filter_map(|step| step.usage.as_ref()?.total).map(cpu_ms).sum();
            Some(ProcessUsage {
                peak_memory_kib: workers
                    .clone()
                    .map(|usage| usage.peak_memory_mib * 1_024)
                    .max()?,
                user_ms: workers.map(|usage| usage.cpu_ms).sum::<u64>().saturating_sub(steps_ms),
                system_ms: 0,
            })
        })
    }
}

fn cpu_ms(usage: ProcessUsage) -> u64 {
    usage.user_ms.saturating_add(usage.system_ms)
}
