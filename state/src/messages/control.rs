//! Messages about arrays, dependencies and jobs without GPUs.

use crate::{
    messages::{Asks, Field, Name, Reader, Told, Words, say},
    model::{
        Condition, JobChange, NewLimit, Parent, Settings, TaskCounts,
        reasons::{Lack, Note, Why},
    },
    scheduler::jobs::{Job, JobState},
};

impl Words<'_> {
    /// The reason of an array that has not ended. While no task runs, it is that of the next task.
    pub(super) fn array(&self, job: &Job) -> Option<Told> {
        let counts = self.view.task_counts(job).filter(|_| job.state == JobState::Queued)?;
        let backs_off = |task: &&Job| matches!(task.reason.why(), Some(Why::Failed { .. }));
        Some(
            match self.view.next_task(job).or_else(|| self.view.tasks_of(job.id).find(backs_off)) {
                _ if counts.running > 0 => self.tasks_and_holds(job, counts),
                Some(next) => self.reason(next),
                None if job.blocked => return None,
                None => {
                    let first =
                        job.array.as_ref().and_then(|array| array.spec.index_at(array.next));
                    let task = first.and_then(|index| self.view.task_without_row(job, index));
                    task.map_or_else(
                        || self.tasks_and_holds(job, counts),
                        |task| self.reason(&task),
                    )
                }
            },
        )
    }

    /// The counts of an array's tasks, and how many of the queued ones are on hold.
    fn tasks_and_holds(&self, job: &Job, counts: TaskCounts) -> Told {
        let waiting = self.view.tasks_of(job.id).filter(|task| task.state.waits());
        let alone: Vec<_> = waiting.filter_map(|task| task.on_hold).collect();
        let held = if job.on_hold.is_some() { counts.queued } else { alone.len() as u32 };
        let mut told = tasks(counts);
        if let Some(by) = alone.into_iter().chain(job.on_hold).max().filter(|_| held > 0) {
            let hold = self.why(&Why::OnHold(by), Asks::Job(&job.spec));
            told.sentence += &format!("; {held} {}", hold.sentence);
            told.parts.extend(hold.parts);
            told.fields.push(("held", Field::number(held.into())));
        }
        told
    }

    /// The reason of an array that skipped a task, because the same task of another array did not succeed. It names the
    /// first such task while the other array is in the state.
    pub(super) fn skipped_tasks(&self, job: &Job) -> Option<Told> {
        let Note::Ended(Why::Tasks(counts)) = &job.reason else { return None };
        let is_paired = job.spec.control.after.iter().any(|one| self.view.paired(one).is_some());
        let array = job.array.as_ref().filter(|_| is_paired && counts.cancelled > 0)?;
        let (index, why) = array.spec.indexes().find_map(|index| {
            match self.view.awaited_by_task(&job.spec, index)? {
                why @ Why::NeverSatisfied(_) => Some((index, self.why(&why, Asks::Job(&job.spec)))),
                _ => None,
            }
        })?;
        let told = if counts.cancelled == array.spec.count() {
            why
        } else {
            tasks(*counts).with(|all| format!("{all}; task {index} {}", why.sentence))
        };
        Some(Told { event: job.reason.event(), ..told })
    }

    /// The reader's number for a parent, or `None` if the reader may not see the parent.
    pub fn parent_number(&self, parent: &Parent) -> Option<u64> {
        match self.reader {
            Reader::Everything => Some(parent.job.0),
            Reader::Tenant(_) => parent.number,
        }
    }

    /// The dependency that a job waits for, or with `never`, that can no longer be satisfied.
    pub(super) fn parent(&self, parent: &Parent, never: bool) -> Told {
        let task = parent.index.map_or_else(String::new, |index| format!("_{index}"));
        let job = match self.parent_number(parent) {
            Some(number) => {
                Name { words: format!("job {number}{task}"), field: Some(Field::number(number)) }
            }
            None => Name::hidden("another tenant's job"),
        };
        let verb = match parent.condition {
            Condition::Ok | Condition::Same => "complete",
            Condition::Any => "end",
            Condition::NotOk => "fail",
            Condition::Started => "start",
        };
        let condition = parent.condition.as_str().to_owned();
        let index = parent.index.map(|index| Field::number(index.into()));
        match never {
            false => say!("dependency", "waiting for {job} to {verb}", job, index, condition),
            true => say!(
                "dependency_never_satisfied",
                "can never start: it depends on {job}, which did not {verb}",
                job,
                index,
                condition
            ),
        }
    }
}

/// `tasks: 10 running, 150 queued, 40 completed`.
pub(super) fn tasks(counts: TaskCounts) -> Told {
    let TaskCounts { queued, running, completed, failed, cancelled } = counts;
    let all = [
        ("running", running),
        ("queued", queued),
        ("completed", completed),
        ("failed", failed),
        ("cancelled", cancelled),
    ];
    let some =
        all.iter().filter(|(_, count)| *count > 0).map(|(word, count)| format!("{count} {word}"));
    let sentence = format!("tasks: {}", some.collect::<Vec<_>>().join(", "));
    Told::new(
        "array_tasks",
        all.map(|(word, count)| (word, Some(Field::number(count.into())))),
        sentence,
    )
}

/// Why a job without GPUs waits.
pub(super) fn no_cores(lack: Lack, asks: Asks<'_>) -> Told {
    let needs = asks.for_all(false);
    match lack {
        Lack::Taken => say!("no_cores", "needs {needs}; no node in service has enough free", needs),
        Lack::KeptForGpus => say!(
            "cores_kept_for_gpus",
            "needs {needs}; the free cores are reserved for idle GPUs, and only a preemptible job with one worker can \
             borrow them (see --preemptible)",
            needs
        ),
        Lack::Ports => say!("no_ports", "the nodes in service have too few free rendezvous ports"),
        Lack::Never => {
            say!(
                "no_such_host",
                "can never start: needs {needs}, more than any eligible node has",
                needs
            )
        }
    }
}

/// A change to a job, for its event history.
pub(super) fn change(change: &JobChange) -> String {
    let Settings {
        name,
        queue,
        priority,
        time_limit,
        throttle,
        after,
        begin_ms,
        exclude,
        nice,
        comment,
        any_site,
        restarts,
        hang_restarts,
        replicas,
    } = match change {
        JobChange::Cancel => return "cancel".into(),
        JobChange::Requeue => return "requeue".into(),
        JobChange::Hold => return "hold".into(),
        JobChange::Release => return "release".into(),
        JobChange::Signal(signal) => return format!("signal {}", signal.number),
        JobChange::Set(settings) => settings,
    };
    let limit = time_limit.map(|limit| match limit {
        NewLimit::To(None) => "no time limit".to_owned(),
        NewLimit::To(Some(ms)) => format!("time limit {} s", ms / 1_000),
        NewLimit::More(ms) => format!("time limit +{} s", ms / 1_000),
        NewLimit::Less(ms) => format!("time limit -{} s", ms / 1_000),
    });
    let parts = [
        name.as_ref().map(|name| format!("name {name}")),
        queue.as_ref().map(|queue| format!("queue {queue}")),
        priority.map(|priority| format!("priority {priority}")),
        limit,
        throttle.map(|tasks| format!("throttle {tasks}")),
        after.as_ref().map(|_| "dependencies".to_owned()),
        begin_ms.map(|ms| match ms {
            0 => "no start time".to_owned(),
            ms => format!("start time {}", crate::messages::why::time(ms)),
        }),
        exclude.as_ref().map(|_| "excluded nodes".to_owned()),
        nice.map(|nice| format!("nice {nice}")),
        comment.as_ref().map(|_| "comment".to_owned()),
        any_site.map(|is_on| format!("any site {is_on}")),
        restarts.map(|limit| format!("restarts {limit}")),
        hang_restarts.map(|limit| format!("restarts after hangs {limit}")),
        replicas
            .as_ref()
            .map(|range| format!("replicas {}={}-{}", range.role, range.min, range.max)),
    ];
    format!("set {}", parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
}
