//! Validates and applies changes to the conditions for a job's start: its dependencies, start time and excluded nodes.
//! It also handles the nice value and the comment, which are Slurm attributes.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    model::{
        FieldError, JobId, Settings,
        reasons::{Absent, Problem, Refusal},
        rules::{clip, length},
    },
    scheduler::jobs::{Job, JobSpec, MAX_COMMENT_BYTES, nice_penalty},
};

impl Cluster {
    /// Checks that the job's state permits the change. `spec` is the changed job.
    pub(crate) fn check_conditions(
        &self,
        job: &Job,
        settings: &Settings,
        spec: &JobSpec,
    ) -> Result<(), Refusal> {
        // A job's first attribute would change its environment and its signals to those of Slurm.
        for (field, is_set) in
            [("nice", settings.nice.is_some()), ("comment", settings.comment.is_some())]
        {
            if is_set && !job.spec.run.is_slurm() {
                return Err(FieldError::invalid(field, Problem::NotSlurmJob).into());
            }
        }
        length("comment", settings.comment.as_ref().map_or(0, String::len), MAX_COMMENT_BYTES)?;
        let needs_waiting_job = settings.begin_ms.is_some() || settings.exclude.is_some();
        // Dependencies apply only to the first attempt.
        if (needs_waiting_job && !job.state.waits())
            || (settings.after.is_some() && job.attempt > 0)
        {
            return Err(Refusal::JobStarted(job.id));
        }
        let mut excluded = settings.exclude.iter().flat_map(|names| names.iter());
        if let Some(name) = excluded.find(|name| self.node_named(name).is_none()) {
            return Err(Absent::NodeNamed(clip(name.clone())).into());
        }
        if settings.after.is_some() {
            self.check_parents(spec)?;
            if self.closes_cycle(job.id, spec) {
                return Err(FieldError::invalid("after", Problem::DependencyCycle).into());
            }
        }
        Ok(())
    }

    /// Whether a parent in `spec` is the job itself, or waits for the job directly or indirectly.
    fn closes_cycle(&self, id: JobId, spec: &JobSpec) -> bool {
        let (mut waiting, mut open) = (BTreeSet::from([id]), vec![id]);
        while let Some(id) = open.pop() {
            open.extend(self.children(id).filter(|child| waiting.insert(*child)));
        }
        let mut parents = spec.control.after.iter();
        parents.any(|one| one.ended.is_none() && waiting.contains(&one.parent.job))
    }

    /// Writes the new conditions and attributes of `job` to `spec`.
    pub(crate) fn write_conditions(&self, job: &Job, settings: &Settings, spec: &mut JobSpec) {
        if let Some(new) = settings.after.as_deref() {
            // Only a job that was submitted with dependencies has chosen to be canceled if they fail.
            spec.control.keep_waiting |= spec.control.after.is_empty();
            spec.control.after.clone_from(&new.parents);
            *spec.control.any_dependency = new.any;
            if new.singleton {
                let earlier =
                    self.namesakes(spec).into_iter().filter(|one| one.parent.job < job.id);
                spec.control.after.extend(earlier);
            }
            spec.run.slurm.remove("SLURM_JOB_DEPENDENCY");
        }
        if let Some(begin_ms) = *settings.begin_ms {
            spec.control.begin_ms = (begin_ms > 0).then_some(begin_ms);
        }
        if let Some(names) = settings.exclude.as_deref() {
            spec.shape.nodes.exclude.clone_from(names);
        }
        if let Some(nice) = *settings.nice {
            let old = spec.run.slurm.insert("nice".into(), nice.to_string());
            let old = nice_penalty(old.and_then(|old| old.parse().ok()).unwrap_or(0));
            let priority =
                spec.priority.saturating_add(old).saturating_sub(nice_penalty(nice.into()));
            spec.priority = settings.priority.unwrap_or(priority);
        }
        match settings.comment.as_deref() {
            None => {}
            Some("") => _ = spec.run.slurm.remove("comment"),
            Some(comment) => _ = spec.run.slurm.insert("comment".into(), comment.into()),
        }
    }
}
