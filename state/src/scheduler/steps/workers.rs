//! The workers that steps and sessions can use. A job with roles numbers the workers of all its members in one sequence.

use crate::{
    Cluster,
    model::JobId,
    scheduler::{
        jobs::Job,
        nodes::{Allocation, Owner, Task},
        roles::{ReplicasPhase, RoleReplica},
        steps::{JobStep, StepPart},
    },
};

/// The workers of a job's current attempt.
#[derive(Clone, Copy)]
pub struct Workers<'a> {
    cluster: &'a Cluster,
    job: &'a Job,
}

/// One worker.
#[derive(Clone, Copy)]
pub struct Worker<'a> {
    /// The allocation of its gang.
    pub allocation: &'a Allocation,
    /// Its rank in that gang.
    pub rank: u32,
    /// Its task.
    pub task: &'a Task,
}

impl<'a> Workers<'a> {
    /// One more than the highest rank. In a job with roles, some of the ranks may have no worker.
    pub fn ranks(self) -> u32 {
        match self.job.members.as_deref() {
            Some(members) => members.next_rank,
            None => self.gang(self.job).map_or(0, |own| own.tasks.len() as u32),
        }
    }

    /// The worker with this rank in the job.
    pub fn get(self, rank: u32) -> Option<Worker<'a>> {
        let (first, allocation) = match self.job.members.as_deref() {
            Some(members) => {
                self.of_member(&members.all[members.by_rank.range(..=rank).next_back()?.1])?
            }
            None => (0, self.gang(self.job)?),
        };
        Some(Worker {
            allocation,
            rank: rank - first,
            task: allocation.tasks.get((rank - first) as usize)?,
        })
    }

    /// The allocations, each with the rank in the job of its first worker.
    pub fn gangs(self) -> impl Iterator<Item = (u32, &'a Allocation)> {
        let members = self.job.members.iter().flat_map(|members| members.ranked());
        members
            .filter_map(move |(_, member)| self.of_member(member))
            .chain(self.gang(self.job).map(|own| (0, own)))
    }

    /// All workers with their ranks in the job.
    pub fn all(self) -> impl Iterator<Item = (u32, Worker<'a>)> {
        self.gangs().flat_map(|(first, allocation)| {
            (0..)
                .zip(&allocation.tasks)
                .map(move |(rank, task)| (first + rank, Worker { allocation, rank, task }))
        })
    }

    /// The worker that has a part of a step. `None` if its replica has restarted since.
    pub fn of_step(self, step: &JobStep, part: &StepPart) -> Option<Worker<'a>> {
        self.get(part.rank).filter(|worker| {
            self.job.members.is_none() || Some(worker.allocation.bound_ms) <= step.started_ms
        })
    }

    /// Whether the worker that has a part of a step is still running.
    pub fn is_live(self, step: &JobStep, part: &StepPart) -> bool {
        self.of_step(step, part).is_some_and(|worker| worker.task.phase.live())
    }

    fn of_member(self, member: &RoleReplica) -> Option<(u32, &'a Allocation)> {
        Some((member.first_rank, self.gang(self.cluster.jobs.get(member.id)?)?))
    }

    fn gang(self, row: &Job) -> Option<&'a Allocation> {
        self.cluster.allocations.get(row.allocation?).filter(|own| !*own.service.is_deferred)
    }
}

impl Cluster {
    /// The workers of an attempt, while that attempt is current.
    pub fn workers_of(&self, job: JobId, attempt: u32) -> Option<Workers<'_>> {
        let job = self.jobs.get(job).filter(|job| job.attempt == attempt)?;
        let has_workers = job.allocation.is_some()
            || matches!(job.phase(), Some(ReplicasPhase::Active | ReplicasPhase::Stopping));
        has_workers.then_some(Workers { cluster: self, job })
    }

    /// The whole job that a gang belongs to, and the rank in it of the gang's first worker.
    pub fn job_of_gang(&self, allocation: &Allocation) -> Option<(&Job, u32)> {
        let Owner::Gang { job, .. } = allocation.owner else { return None };
        let row = self.jobs.get(job)?;
        let Some(task) = row.task_of.filter(|_| row.spec.is_replica()) else {
            return Some((row, 0));
        };
        let job = self.jobs.get(task.array)?;
        Some((job, job.members.as_ref()?.all.get(&task.index)?.first_rank))
    }

    /// The steps that run on the worker with this rank in its gang, each with its part there.
    pub fn steps_on<'a>(
        &'a self,
        allocation: &Allocation,
        rank: u32,
    ) -> impl Iterator<Item = (&'a JobStep, &'a StepPart)> + use<'a> {
        let whole = (!self.steps.is_empty()).then(|| self.job_of_gang(allocation)).flatten();
        whole.into_iter().flat_map(move |(job, first)| {
            let parts = self
                .steps_of(job.id)
                .filter_map(move |step| Some((step, step.part(first + rank)?)));
            parts.filter(move |(step, part)| {
                Workers { cluster: self, job }.of_step(step, part).is_some()
            })
        })
    }
}
