//! Job arrays: sets of identical jobs, called array tasks, that differ only in their index.
//!
//! The array itself is a row in the job table that is never assigned GPUs. An array task has its own row from shortly
//! before it can start until it finishes. After that, two bits in the array record that the task finished and whether
//! it succeeded.

pub(crate) mod rows;

use std::sync::Arc;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        Array, JobId, TaskCounts,
        reasons::{Note, Start, Wait, Why},
    },
    scheduler::{
        jobs::{Job, JobSpec, JobState},
        roles::ReplicasPhase,
    },
};

/// Which task of which array a job is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskOf {
    /// The array.
    pub array: JobId,
    /// The array's number among the jobs of its tenant.
    pub number: u64,
    /// The index of the task.
    pub index: u32,
}

impl Job {
    /// The ID that orders the job among jobs of equal priority. An array task or a member uses that of its job.
    pub fn turn(&self) -> JobId {
        self.task_of.map_or(self.id, |task| task.array)
    }

    /// An array task that has no row, with the array's ID. `None` if there is no such task.
    pub fn task(&self, index: u32) -> Option<Job> {
        let array = self.array.as_ref().filter(|array| array.spec.position(index).is_some())?;
        let mut spec = JobSpec::clone(&self.spec);
        (spec.control.array, spec.control.after, spec.control.held) = Default::default();
        *spec.control.whole_array = None;
        let (state, reason) = match array.outcome(index) {
            None if self.blocked => (JobState::Queued, self.reason.clone()),
            None => {
                (JobState::Queued, Note::Waits(Wait { why: Why::ArrayTurn, start: Start::Unknown }))
            }
            Some(true) => (JobState::Completed, Note::Ended(Why::Completed)),
            Some(false) => {
                (JobState::Cancelled, Note::Ended(array.cancelled.clone().unwrap_or(Why::Skipped)))
            }
        };
        Some(Job {
            state,
            reason,
            ended_ms: state.ended().then(|| self.ended_ms.unwrap_or(self.queued_ms)),
            number: self.number,
            user: self.user.clone(),
            pool_rules: self.pool_rules,
            task_of: Some(TaskOf { array: self.id, number: self.number, index }),
            blocked: true,
            ..Job::new(self.id, Arc::new(spec), self.submitted_ms, self.reason_index)
        })
    }
}

impl Cluster {
    /// The tasks of an array that have a row and have not ended, by index.
    pub fn tasks_of(&self, array: JobId) -> impl Iterator<Item = &Job> {
        let rows = self.derived.tasks.range((array, 0)..=(array, u32::MAX));
        rows.map(|(_, id)| self.jobs.get(*id).expect("the list of tasks is derived"))
    }

    /// The row of one task, if it has one.
    pub fn task_of(&self, array: JobId, index: u32) -> Option<&Job> {
        self.jobs.get(*self.derived.tasks.get(&(array, index))?)
    }

    /// The number of an array's tasks in each state, or `None` if the job is not an array.
    pub fn task_counts(&self, job: &Job) -> Option<TaskCounts> {
        let running = || self.tasks_of(job.id).filter(|task| task.state.has_gpus()).count();
        job.array.as_ref().map(|array| array.counts(running() as u32))
    }

    /// The state that users are shown. An array runs while one of its tasks does.
    pub fn shown_state(&self, job: &Job) -> JobState {
        match job.array.as_ref().filter(|_| !job.state.ended()) {
            Some(array) if array.cancelled.is_some() => JobState::Stopping,
            Some(_) if self.tasks_of(job.id).any(|task| task.state.has_gpus()) => JobState::Running,
            _ => match job.phase().filter(|_| !job.state.ended()) {
                None | Some(ReplicasPhase::Waiting) => job.state,
                Some(ReplicasPhase::Pending) => JobState::Holding,
                Some(ReplicasPhase::Active) if job.running_ms.is_none() => JobState::Starting,
                Some(ReplicasPhase::Active) => JobState::Running,
                Some(ReplicasPhase::Stopping) => JobState::Stopping,
            },
        }
    }

    /// The array task that starts next. Its reason also explains why the other tasks wait.
    pub fn next_task(&self, job: &Job) -> Option<&Job> {
        job.array.as_ref()?;
        self.tasks_of(job.id).find(|task| task.state.waits() && !task.blocked)
    }

    /// A task of an array that has no row, with what it waits for.
    pub fn task_without_row(&self, array: &Job, index: u32) -> Option<Job> {
        let mut task = array.task(index)?;
        if let Some(why) = self.awaited_by_task(&array.spec, index).filter(|_| !task.state.ended())
        {
            task.reason = Note::Waits(Wait { why, start: Start::Unknown });
        }
        Some(task)
    }

    /// How many queued tasks an array has, if more of its tasks may be queued once these have started.
    pub fn tasks_before_more(&self, id: JobId) -> Option<usize> {
        let array = self.jobs.get(id)?.array.as_ref()?;
        let open = || self.tasks_of(id).filter(|task| !task.blocked);
        let below_limit = array.spec.at_once.is_none_or(|most| open().count() < most as usize);
        let queued = || open().filter(|task| task.state == JobState::Queued).count();
        (array.next < array.spec.count() && below_limit).then(queued)
    }
}

impl Array {
    pub(crate) fn end(&mut self, index: u32, state: JobState) {
        let at = self.spec.position(index).expect("the task is one of the array");
        let (word, bit) = (at as usize / 64, at % 64);
        for (bits, set) in
            [(&mut self.ended, true), (&mut self.succeeded, state == JobState::Completed)]
        {
            bits.resize(bits.len().max(word + 1), 0);
            bits[word] |= u64::from(set) << bit;
        }
        self.failed += u32::from(state == JobState::Failed);
        self.highest_ended = self.highest_ended.max(Some(index));
    }
}
