//! Divides a job's GPUs and cores among its steps.

use crate::{
    model::GpuMask,
    scheduler::steps::{JobStep, StepPart, StepSpec, Worker, Workers},
};

/// The unused resources of a job.
#[derive(Clone)]
pub(crate) struct Unused<'a> {
    job: Workers<'a>,
    /// Each worker with its GPUs and cores, by rank.
    workers: Vec<Option<(Worker<'a>, GpuMask, u32)>>,
}

impl<'a> Unused<'a> {
    /// All resources. A worker that requested no cores counts as having one, so that a step can still occupy it.
    pub(crate) fn all(job: Workers<'a>) -> Self {
        let mut workers = vec![None; job.ranks() as usize];
        for (rank, worker) in job.all() {
            workers[rank as usize] =
                Some((worker, worker.task.gpus, worker.allocation.resources.cpus.max(1)));
        }
        Unused { job, workers }
    }

    /// Subtracts the resources of a step. Returns false if any of them was not available.
    pub(crate) fn take(&mut self, step: &JobStep) -> bool {
        let mut was_unused = true;
        for part in step.parts.iter().filter(|_| !step.spec.overlap) {
            let Some(worker) = self.workers.get_mut(part.rank as usize) else { return false };
            let Some((_, gpus, cpus)) =
                worker.as_mut().filter(|_| self.job.of_step(step, part).is_some())
            else {
                continue;
            };
            was_unused &= part.gpus.without(*gpus).is_empty() && part.cpus <= *cpus;
            (*gpus, *cpus) = (gpus.without(part.gpus), cpus.saturating_sub(part.cpus));
        }
        was_unused
    }

    /// Places a step on the first workers that have room.
    pub(crate) fn fit(&self, spec: &StepSpec) -> Option<Vec<StepPart>> {
        let is_allowed =
            |rank: &u32| spec.among.is_empty() || spec.among.binary_search(rank).is_ok();
        let mut ranks = (0..self.workers.len() as u32).filter(is_allowed);
        spec.tasks
            .iter()
            .map(|tasks| ranks.find_map(|rank| self.part(spec, rank, *tasks)))
            .collect()
    }

    fn part(&self, spec: &StepSpec, rank: u32, tasks: u32) -> Option<StepPart> {
        let (Worker { allocation, task: worker, .. }, gpus, unused_cpus) =
            self.workers[rank as usize]?;
        let wanted_gpus =
            spec.gpus_per_task.map(|each| each.saturating_mul(tasks)).or(spec.gpus_per_node);
        let cpus = match (spec.cpus_per_task, allocation.resources.cpus) {
            (None, all) if wanted_gpus.is_none() => all.max(1),
            (None, _) | (_, 0) => 0,
            (Some(each), _) => each.saturating_mul(tasks),
        };
        let gpus = gpus.lowest(wanted_gpus.unwrap_or(worker.gpus.count()))?;
        (worker.phase.live() && cpus <= unused_cpus).then_some(StepPart {
            rank,
            node: worker.node,
            tasks,
            gpus,
            cpus,
        })
    }
}
