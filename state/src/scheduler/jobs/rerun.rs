//! Reruns a finished job, or finished tasks of an array, as a new job.
//!
//! The new job has its own ID, because the archive, dependent jobs and the operator's hook have already recorded the
//! end of the original job.

use std::sync::Arc;

use crate::{
    Cluster,
    model::{
        Answer, FieldError, JobId, Outcome, Principal, Reply,
        reasons::{Note, Problem, Refusal},
    },
    scheduler::{
        claims::Claims,
        jobs::{Job, JobSpec, JobState},
        steps::JobKind,
        teams,
    },
};

/// Which part of a job runs again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, rowen_derive::Deserialize)]
pub enum Rerun {
    /// The job, or all tasks of an array.
    Whole,
    /// The tasks of an array that failed or were cancelled.
    FailedTasks,
    /// The array task with this index.
    Task(u32),
}

impl Cluster {
    pub(crate) fn rerun_job(
        &mut self,
        id: JobId,
        part: Rerun,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let old = self.jobs.get(id).ok_or(FieldError::invalid("id", Problem::InputsDropped))?;
        let spec = rerun_spec(old, part)?;
        self.check_queue(&spec.queue, &spec.tenant)?;
        let spec = teams::charged(self, &spec, &spec.user, by)?;
        let spec = self.admit(&spec)?;
        self.check_standing(&spec.tenant)?;
        self.check_hours(&spec)?;
        self.check_tolerance(&spec)?;
        self.check_job_count()?;
        self.check_priority(&spec, by)?;
        let (user, by_number) =
            (old.user.clone(), old.own_id != old.id.0 || self.is_known_by_number(old));
        let pooled = self.in_its_pool(&spec);
        crate::scheduler::limits::check_submission(self, &pooled)?;
        let number = self.count_job(&pooled, by.is_tenant())?;
        self.share_texts(&pooled);
        self.meta.last_job += 1;
        let id = JobId(self.meta.last_job);
        let job = Job {
            number,
            user,
            own_id: if by_number { number } else { id.0 },
            pool_rules: (pooled.shape.nodes.labels.len() - spec.shape.nodes.labels.len()) as u32,
            ..Job::new(id, Arc::new(pooled), self.meta.now_ms, self.meta.applied)
        };
        self.derived.due.insert(id);
        self.jobs.insert(id, job);
        self.set_job_state(id, JobState::Queued);
        self.say(id, Note::Submitted, outcome);
        Ok(Reply::Job(id))
    }
}

impl Job {
    /// The job as it was submitted, without the conditions for its start. See also [`Job::lacks_inputs`].
    pub fn template(&self) -> Result<JobSpec, Refusal> {
        if *self.spec.run.kind == JobKind::Interactive {
            return Err(Refusal::JobInteractive(self.id));
        }
        if self.spec.run.pods.is_some() {
            return Err(FieldError::invalid("id", Problem::RunsPods).into());
        }
        let mut spec = JobSpec::clone(&self.spec);
        if let Some(inputs) = self.inputs.as_deref().filter(|_| self.state.ended()) {
            inputs.put_back(&mut spec);
        }
        spec.team.take_if(|team| team == teams::DEFAULT_TEAM); // Its user may have joined a team since.
        let labels = &mut spec.shape.nodes.labels;
        labels.truncate(labels.len() - self.pool_rules as usize);
        (spec.control.after, spec.control.held, spec.control.begin_ms) = Default::default();
        Ok(spec)
    }

    /// Whether the job's script and the values of its variables have been discarded.
    pub fn lacks_inputs(&self) -> bool {
        self.state.ended() && self.inputs.is_none()
    }
}

fn rerun_spec(old: &Job, part: Rerun) -> Result<JobSpec, Refusal> {
    let invalid = |problem| FieldError::invalid("id", problem);
    let mut spec = old.template()?;
    if old.lacks_inputs() {
        return Err(invalid(Problem::InputsDropped).into());
    }
    let (array, indexes): (_, Vec<u32>) = match (old.array.as_deref(), part) {
        (_, Rerun::Whole) if old.state.ended() => return Ok(spec),
        (_, Rerun::Whole) => return Err(Refusal::JobStarted(old.id)),
        (None, _) => return Err(invalid(Problem::NoFailedTasks).into()),
        (Some(array), Rerun::Task(index)) => {
            (array, array.outcome(index).map(|_| index).into_iter().collect())
        }
        (Some(array), Rerun::FailedTasks) => (
            array,
            array.spec.indexes().filter(|index| array.outcome(*index) == Some(false)).collect(),
        ),
    };
    if indexes.is_empty() {
        return Err(invalid(Problem::NoFailedTasks).into());
    }
    spec.control.array = Some(array.spec.only(indexes)?);
    spec.control.whole_array.get_or_insert_with(|| Box::new(array.spec.clone()));
    Ok(spec)
}
