//! The invariants of arrays, dependencies and jobs without GPUs.

use crate::{
    Cluster,
    scheduler::jobs::Job,
    verify::{Check, Findings},
};

impl Cluster {
    pub(super) fn verify_control(&self, findings: &mut Findings) {
        for job in self.jobs.values() {
            let name = || format!("job {}: {:?}", job.id, job.reason);
            findings.check(!job.blocked || !job.state.has_gpus(), Check::BlockedWaits, name);
            findings.check(self.fits_array(job), Check::TasksOfArray, name);
        }
        self.verify_roles(findings);
        for (parent, child) in &self.derived.children {
            let may_go = |job: &Job| self.derived.ended.contains(&(job.reason_index, job.id));
            let is_kept = self.jobs.get(*parent).is_some_and(|job| !may_go(job));
            findings.check(is_kept, Check::ParentKept, || format!("{parent} of {child}"));
        }
        let tasks = self.allocations.iter().flat_map(|(id, one)| {
            let there = one.tasks.iter().filter(|task| !task.released && task.gpus.is_empty());
            there.map(move |task| (task.node, id))
        });
        let mut tasks: Vec<_> = tasks.collect();
        tasks.sort_unstable();
        let listed = self
            .nodes
            .iter()
            .flat_map(|(id, node)| node.cpu_tasks.iter().map(move |one| (id, *one)));
        findings.check(listed.eq(tasks.iter().copied()), Check::SlotsAgree, || {
            format!("without GPUs: {tasks:?}")
        });
    }

    /// A task has a row only while it and its array are live, and an array ends with its last task.
    fn fits_array(&self, job: &Job) -> bool {
        if let Some(array) = &job.array {
            return job.allocation.is_none() && job.state.ended() == (array.counts(0).queued == 0);
        }
        job.task_of.filter(|_| self.role_of(job).is_none()).is_none_or(|task| {
            let array = self.jobs.get(task.array).and_then(|head| head.array.as_ref());
            let is_only = self.task_of(task.array, task.index).is_some_and(|row| row.id == job.id);
            is_only && array.is_some_and(|array| array.outcome(task.index).is_none())
        })
    }
}
