//! Divides an allocation's GPUs and cores among its steps.

use crate::{Allocation, GpuMask, JobStep, StepPart, StepSpec};

/// The unused resources of an allocation.
#[derive(Clone)]
pub(crate) struct Unused<'a> {
    allocation: &'a Allocation,
    /// The GPUs and cores of each worker.
    workers: Vec<(GpuMask, u32)>,
}

impl<'a> Unused<'a> {
    /// All resources. A worker that requested no cores counts as having one, so that a step can still occupy it.
    pub(crate) fn all(allocation: &'a Allocation) -> Self {
        let cpus = allocation.resources.cpus.max(1);
        Unused {
            allocation,
            workers: allocation.tasks.iter().map(|task| (task.gpus, cpus)).collect(),
        }
    }

    /// Subtracts the resources of a step. Returns false if any of them was not available.
    pub(crate) fn take(&mut self, step: &JobStep) -> bool {
        let mut was_unused = true;
        for part in step.parts.iter().filter(|_| !step.spec.overlap) {
            let Some((gpus, cpus)) = self.workers.get_mut(part.rank as usize) else { return false };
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
        let (worker, (gpus, unused_cpus)) =
            (&self.allocation.tasks[rank as usize], self.workers[rank as usize]);
        let wanted_gpus =
            spec.gpus_per_task.map(|each| each.saturating_mul(tasks)).or(spec.gpus_per_node);
        let cpus = match (spec.cpus_per_task, self.allocation.resources.cpus) {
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
