//! Checks job state transitions across one log entry: started jobs were eligible, blocked jobs have a cause, arrays
//! respect their limits, and updates take effect. A parent job's outcome is read from the archive, independently of the
//! copy that apply maintains.

use std::collections::BTreeMap;

use rowen_state::{
    Cluster,
    command::Command,
    model::{
        Condition, Dependency, JobChange, JobId, NewLimit, Parent, ParentEnd, codec, reasons::Why,
    },
    scheduler::{
        jobs::{Job, JobState},
        nodes::{Allocation, Owner},
        roles::ReplicasPhase,
    },
};

/// The state before and after an entry, and the archive after the entry.
pub(crate) struct Course<'a> {
    pub(crate) before: &'a Cluster,
    pub(crate) after: &'a Cluster,
    pub(crate) kept: &'a BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
}

impl Course<'_> {
    /// Describes the first violation. `done` is the entry's command, unless it was rejected or a duplicate.
    pub(crate) fn check(&self, done: Option<&Command>) -> Option<String> {
        let (index, is_tick) = (self.after.applied(), done == Some(&Command::Tick));
        let of_job = |job: &Job| {
            let own = job.allocation.and_then(|own| self.after.allocations().get(own));
            let wrong = match own {
                _ if job.state.ended() && job.reason_index != index => None,
                _ if job.state.ended() => self.ended(job),
                Some(own) if own.epoch.index == index => self.starts(job, own),
                Some(_) => self.unwarned(job).filter(|_| is_tick),
                None => self.waits(job, is_tick),
            };
            wrong.map(|what| format!("job {} {what}, at #{index}: {:?}", job.id, job.reason))
        };
        let of_command = || Some(format!("{}: {done:?}", self.changed(done?)?));
        self.after.jobs().values().find_map(of_job).or_else(of_command)
    }

    fn starts(&self, job: &Job, own: &Allocation) -> Option<&'static str> {
        let head = self.after.jobs().get(job.turn())?;
        let nodes = &job.spec.shape.nodes;
        let mut names =
            own.tasks.iter().filter_map(|task| Some(&self.after.nodes().get(task.node)?.name));
        first([
            (job.on_hold.or(head.on_hold).is_some(), "starts while it is on hold"),
            (
                job.spec.control.begin_ms > Some(self.after.now_ms()),
                "starts before its earliest start time",
            ),
            (
                self.parents(job).any(|met| met != Some(true)),
                "starts before its dependencies are satisfied",
            ),
            (
                names.any(|name| {
                    nodes.exclude.contains(name)
                        || !nodes.only.is_empty() && !nodes.only.contains(name)
                }),
                "is on a node that it excluded",
            ),
            (self.takes_shares(own), "takes cores that free GPUs need"),
        ])
    }

    /// Whether a job without GPUs leaves too few cores for each free GPU on the node to have its share.
    fn takes_shares(&self, own: &Allocation) -> bool {
        let stays = |one: &&Allocation| {
            matches!(one.owner, Owner::Gang { .. }) && !one.resources.preemptible
        };
        let mut nodes = own.tasks.iter().filter_map(|task| self.after.nodes().get(task.node));
        own.resources.is_cpu_only()
            && own.resources.cpus > 0
            && stays(&own)
            && nodes.any(|node| {
                let here = |one: &Allocation| {
                    one.tasks.iter().filter(|task| task.node == node.id && !task.released).count()
                        as u32
                };
                let claimed: u32 = self
                    .after
                    .allocations()
                    .values()
                    .filter(stays)
                    .map(|one| here(one) * one.resources.cpus)
                    .sum();
                let free = node.mask(|slot| slot.is_unowned()).count();
                node.cpus.is_some_and(|cpus| {
                    claimed + cpus / node.gpus.len().max(1) as u32 * free > cpus
                })
            })
    }

    fn unwarned(&self, job: &Job) -> Option<&'static str> {
        let is_due = self.after.now_ms() + job.spec.control.warning?.before_ms >= job.limit_ms()?;
        first([(
            is_due && job.state == JobState::Running && job.signals.is_none(),
            "is not signaled before its time limit",
        )])
    }

    fn waits(&self, job: &Job, is_tick: bool) -> Option<&'static str> {
        let control = &job.spec.control;
        if (!job.blocked && job.array.is_none()) || job.spec.is_replica() {
            return None;
        }
        let tasks = || self.after.tasks_of(job.id);
        let is_early =
            control.begin_ms.is_some_and(|at_ms| !is_tick || at_ms > self.after.now_ms());
        let is_stopping = self.after.shown_state(job) == JobState::Stopping;
        let has_cause = job.on_hold.is_some()
            || job.task_of.is_some()
            || is_early
            || is_stopping
            || self.parents(job).any(|met| met != Some(true));
        let at_once = control.array.as_ref().and_then(|array| array.at_once).unwrap_or(u32::MAX);
        let is_ready = |index| {
            let task = job.task(index).filter(|task| !task.state.ended());
            task.is_some_and(|task| self.parents(&task).all(|met| met == Some(true)))
        };
        let has_ready = || control.array.iter().flat_map(|array| array.indexes()).any(is_ready);
        first([
            (job.blocked && !has_cause, "is blocked without a cause"),
            (
                !control.keep_waiting && self.parents(job).any(|met| met == Some(false)),
                "waits for a dependency that can never be satisfied",
            ),
            (
                tasks().filter(|task| task.state.has_gpus()).count() > at_once as usize,
                "runs too many tasks at once",
            ),
            (!job.blocked && tasks().next().is_none() && has_ready(), "queues none of its tasks"),
        ])
    }

    fn ended(&self, job: &Job) -> Option<&'static str> {
        let mut indexes = job.spec.control.array.iter().flat_map(|array| array.indexes());
        let is_short = indexes.any(|index| self.completed(job.id, Some(index)) != Some(true));
        let why = job.reason.why();
        first([
            (
                job.state == JobState::Completed && is_short,
                "has completed, but some of its tasks have not",
            ),
            (
                job.spec.control.requeue_at_limit && matches!(why, Some(Why::TimeLimit { .. })),
                "is not requeued",
            ),
            (
                matches!(why, Some(Why::NeverSatisfied(_)))
                    && self.parents(job).all(|met| met != Some(false)),
                "is abandoned although its dependencies can still be satisfied",
            ),
        ])
    }

    fn changed(&self, command: &Command) -> Option<&'static str> {
        if let Command::CancelJob(id) = command {
            // A waiting member is hidden from the planner, and ends with the last one that stops.
            let is_active = |task: &Job| {
                task.state != JobState::Stopping && !(task.spec.is_replica() && task.blocked)
            };
            return first([(
                self.after.tasks_of(*id).any(is_active),
                "its tasks are still active",
            )]);
        }
        let Command::ChangeJob { job, index, change } = command else { return None };
        let job =
            index.map_or(self.after.jobs().get(*job), |index| self.after.task_of(*job, index))?;
        let old = self.before.jobs().get(job.id)?;
        let is_done = match change {
            JobChange::Cancel | JobChange::Requeue => {
                job.state == JobState::Stopping || job.phase() == Some(ReplicasPhase::Stopping)
            }
            JobChange::Hold => job.on_hold.is_some(),
            JobChange::Release => job.on_hold.is_none(),
            JobChange::Signal(_) => job.has_parts() || job.signals != old.signals,
            JobChange::Set(new) => {
                let limit_ms = match new.time_limit {
                    None => old.spec.time_limit_ms,
                    Some(NewLimit::To(limit_ms)) => limit_ms,
                    Some(NewLimit::Less(ms)) => {
                        old.spec.time_limit_ms.map(|limit_ms| limit_ms - ms)
                    }
                    Some(NewLimit::More(ms)) => {
                        old.spec.time_limit_ms.map(|limit_ms| limit_ms + ms)
                    }
                };
                job.spec.time_limit_ms == limit_ms
                    && job.spec.priority == new.priority.unwrap_or(old.spec.priority)
                    && job.spec.queue == *new.queue.as_ref().unwrap_or(&old.spec.queue)
            }
        };
        let longer_ms =
            job.limit_ms().filter(|ms| old.limit_ms().is_some_and(|old_ms| old_ms < *ms));
        // The new limit of a job that is already stopping applies only to its next attempt.
        let own = job.allocation.and_then(|own| self.after.allocations().get(own));
        let own = own.filter(|own| own.stop.is_none());
        let is_reserved = longer_ms.zip(own).is_some_and(|(until_ms, own)| {
            let mut windows = own.tasks.iter().flat_map(|task| self.after.reserved(task.node));
            windows.any(|one| !one.is_open() && one.start_ms < until_ms)
        });
        first([
            (!is_done, "acknowledged but not applied"),
            (is_reserved, "the job overlaps a reservation"),
        ])
    }

    /// Returns whether each dependency of a job, or of its array, is satisfied. `None` means that the outcome is still
    /// undecided.
    fn parents(&self, job: &Job) -> impl Iterator<Item = Option<bool>> {
        let head = self.after.jobs().get(job.turn());
        head.into_iter().flat_map(|head| &head.spec.control.after).filter_map(move |one| {
            let Parent { condition, job: parent, index, .. } = one.parent;
            let index = if condition == Condition::Same { Some(job.task_of?.index) } else { index };
            let completed = self.completed(parent, index);
            Some(match condition {
                Condition::Ok | Condition::Same => completed,
                Condition::NotOk => completed.map(|completed| !completed && !self.was_skipped(one)),
                Condition::Any => completed.map(|_| true),
                Condition::Started => self.has_started(parent, index).then_some(true),
            })
        })
    }

    /// Whether a parent counts as skipped, because it was canceled for an unsatisfiable dependency. The child's
    /// submission may already record this.
    fn was_skipped(&self, one: &Dependency) -> bool {
        let Some(parent) = self.after.jobs().get(one.parent.job) else { return false };
        let is_skipped =
            |job: &Job| matches!(job.reason.why(), Some(Why::NeverSatisfied(_) | Why::Skipped));
        match (&one.ended, one.parent.index) {
            (Some(end), _) => *end == ParentEnd::Whole(true),
            (None, None) => is_skipped(parent),
            (None, Some(index)) => parent
                .task(index)
                .is_some_and(|task| self.parents(&task).any(|met| met == Some(false))),
        }
    }

    fn has_started(&self, id: JobId, index: Option<u32>) -> bool {
        let row = index.map_or(self.after.jobs().get(id), |index| self.after.task_of(id, index));
        self.completed(id, index).is_some()
            || row.is_some_and(|row| match &row.spec.control.array {
                Some(array) => array.indexes().all(|index| self.has_started(id, Some(index))),
                None => row.attempt > 0,
            })
    }

    /// Whether a job or array task completed successfully, or `None` if it has not finished.
    fn completed(&self, id: JobId, index: Option<u32>) -> Option<bool> {
        let job = self.after.jobs().get(id)?;
        let Some(index) = index else {
            return job.state.ended().then_some(job.state == JobState::Completed);
        };
        let Some((_, id)) = self.kept.get(&Cluster::task_key(id, index)) else {
            // An array task without a record never ran, unless the cluster was restored from a backup that no longer
            // had the record.
            let is_restored = self.after.meta().incarnation > 1;
            return job.array.as_ref()?.outcome(index).map(|completed| completed && is_restored);
        };
        let (_, task) = self.kept.get(&Cluster::job_key(codec::decode(id).ok()?))?;
        Some(codec::decode::<Job>(task).ok()?.state == JobState::Completed)
    }
}

pub(crate) fn first<const N: usize>(findings: [(bool, &'static str); N]) -> Option<&'static str> {
    findings.into_iter().find_map(|(is_wrong, what)| is_wrong.then_some(what))
}
