//! Job dependencies: the condition that a dependent job (the child) waits for, and whether its parent has satisfied or
//! can still satisfy that condition.
//!
//! The state retains a finished parent until its children have started or finished. If the parent finished before the
//! child was submitted, the child's log entry includes the parent's result, because apply cannot read the archive.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        Array, Condition, Dependency, Earlier, FieldError, JobId, Parent, ParentEnd,
        reasons::{Note, Problem, Refusal, RoleProblem, Why},
    },
    scheduler::jobs::{Job, JobSpec, JobState},
};

impl Job {
    /// Whether Rowen cancelled the job because one of its dependencies could never be met.
    pub fn was_skipped(&self) -> bool {
        matches!(self.reason, Note::Ended(Why::NeverSatisfied(_) | Why::Skipped))
    }
}

impl Dependency {
    /// A dependency of a job of `tenant` on `parent`, which may be an archived job.
    pub fn on(condition: Condition, parent: &Job, tenant: &str) -> Dependency {
        let ended = parent.state.ended().then(|| match &parent.array {
            Some(array) if condition == Condition::Same => ParentEnd::Tasks(array.clone()),
            _ if condition == Condition::NotOk && parent.was_skipped() => ParentEnd::Whole(true),
            _ => ParentEnd::Whole(parent.state == JobState::Completed),
        });
        let number = parent.task_of.map_or(parent.number, |task| task.number);
        let number = (parent.spec.tenant == tenant).then_some(number);
        let index = parent.task_of.map(|task| task.index);
        Dependency { parent: Parent { condition, job: parent.turn(), number, index }, ended }
    }
}

impl Cluster {
    /// Checks that the parents of a new job are known, and have the tasks that it waits for.
    pub(crate) fn check_parents(&self, spec: &JobSpec) -> Result<(), Refusal> {
        let has_roles = |id| self.jobs.get(id).is_some_and(|job| job.members.is_some());
        let mut parents = spec.control.after.iter().map(|one| &one.parent);
        if parents.any(|parent| parent.index.is_some() && has_roles(parent.job)) {
            let problem = Problem::Roles(RoleProblem::OnlyWholeJob);
            Err(FieldError::invalid("after", problem))?;
        }
        for one in &spec.control.after {
            if one.ended.is_none()
                && self.jobs.get(one.parent.job).is_none_or(|job| job.task_of.is_some())
            {
                return Err(Refusal::JobGone(one.parent.job));
            }
            let Some(theirs) = self.paired(one) else { continue };
            let Some(own) = &spec.control.array else {
                return Err(FieldError::invalid("after", Problem::PairedJobIsNotArray).into());
            };
            if let Some(index) = own.indexes().find(|index| theirs.spec.position(*index).is_none())
            {
                return Err(
                    FieldError::invalid("after", Problem::PairedTaskMissing { index }).into()
                );
            }
        }
        Ok(())
    }

    /// The parent array, if each task of the child waits for one of its tasks.
    pub(crate) fn paired<'a>(&'a self, one: &'a Dependency) -> Option<&'a Array> {
        match &one.ended {
            Some(ParentEnd::Tasks(array)) => Some(array),
            None if one.parent.condition == Condition::Same && one.parent.index.is_none() => {
                self.jobs.get(one.parent.job)?.array.as_deref()
            }
            _ => None,
        }
    }

    /// The dependency that keeps a job or a whole array from starting.
    pub fn awaited(&self, spec: &JobSpec) -> Option<Why> {
        let whole = spec.control.after.iter().filter(|one| self.paired(one).is_none());
        let results = whole.map(|one| (one.parent, self.is_met(one)));
        if !*spec.control.any_dependency {
            return unmet(results);
        }
        // The most promising dependency decides.
        unmet(results.max_by_key(|(_, met)| (*met == Some(true), met.is_none())).into_iter())
    }

    /// The dependencies of a singleton: the active jobs of the same user with the same name.
    pub(crate) fn namesakes(&self, spec: &JobSpec) -> Vec<Dependency> {
        fn original(spec: &JobSpec) -> &String {
            spec.run.slurm.get("SLURM_JOB_NAME").unwrap_or(&spec.name)
        }
        let is_namesake = |job: &&Job| {
            let other = &job.spec;
            (&other.name, &other.user, &other.tenant) == (&spec.name, &spec.user, &spec.tenant)
                && (!self.has(Earlier::OriginalNames) || original(other) == original(spec))
                && job.task_of.is_none()
                && !job.state.ended()
        };
        let namesakes = self.jobs.values().filter(is_namesake);
        namesakes.map(|job| Dependency::on(Condition::Any, job, &spec.tenant)).collect()
    }

    /// The dependency that keeps one task of an array from starting.
    pub(crate) fn awaited_by_task(&self, array: &JobSpec, index: u32) -> Option<Why> {
        unmet(array.control.after.iter().filter_map(|one| {
            let met = self.paired(one)?.outcome(index).map(|ok| ok || planted(Bug::SameMeansAny));
            Some((Parent { index: Some(index), ..one.parent }, met))
        }))
    }

    /// Whether a dependency is satisfied, or `None` if that is not decided yet.
    pub fn is_met(&self, one: &Dependency) -> Option<bool> {
        let Parent { condition, job, index, .. } = one.parent;
        let (has_started, completed) = match (&one.ended, self.jobs.get(job), index) {
            (Some(end), ..) => (false, Some(*end == ParentEnd::Whole(true))),
            (None, None, _) => return Some(false),
            (None, Some(parent), Some(index)) => (
                self.task_of(job, index).is_some_and(|task| task.attempt > 0),
                parent.array.as_ref().and_then(|array| array.outcome(index)),
            ),
            (None, Some(parent), None) => (
                condition == Condition::Started && self.has_started(parent),
                parent.state.ended().then_some(parent.state == JobState::Completed),
            ),
        };
        match condition {
            Condition::Started if has_started => Some(true),
            Condition::Started | Condition::Any => completed.map(|_| true),
            Condition::Ok | Condition::Same => {
                completed.map(|ok| ok || planted(Bug::FailedParentCounts))
            }
            Condition::NotOk => completed.map(|ok| !ok && !self.is_skipped(one)),
        }
    }

    /// Whether a parent that has ended since the child's submission was cancelled for an unmet dependency.
    fn is_skipped(&self, one: &Dependency) -> bool {
        let applies = one.ended.is_none() && self.has(Earlier::SkippedParents);
        let Some(parent) = self.jobs.get(one.parent.job).filter(|_| applies) else { return false };
        let Some(index) = one.parent.index else { return parent.was_skipped() };
        let of_array = parent.array.as_ref().and_then(|array| array.cancelled.clone());
        [of_array, self.awaited_by_task(&parent.spec, index)]
            .iter()
            .any(|why| matches!(why, Some(Why::NeverSatisfied(_))))
    }

    fn has_started(&self, job: &Job) -> bool {
        let Some(array) = &job.array else { return job.attempt > 0 };
        let started = self.tasks_of(job.id).filter(|task| task.attempt > 0).count();
        array.counts(started as u32).queued == 0
    }

    /// The jobs that depend on this one, and have neither started nor ended.
    pub fn children(&self, id: JobId) -> impl Iterator<Item = JobId> {
        let pairs = self.derived.children.range((id, JobId(0))..=(id, JobId(u64::MAX)));
        pairs.map(|(_, child)| *child)
    }
}

/// The first dependency that can never be met, or else the first that is still open.
fn unmet(all: impl Iterator<Item = (Parent, Option<bool>)>) -> Option<Why> {
    let mut open = None;
    for (parent, met) in all {
        match met {
            Some(true) => {}
            Some(false) => return Some(Why::NeverSatisfied(parent)),
            None => open = open.or(Some(Why::Awaits(parent))),
        }
    }
    open
}
