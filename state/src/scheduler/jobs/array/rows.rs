//! Creates job table rows for array tasks shortly before they can start, and finishes an array when its last task
//! finishes.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        Array, Earlier, Feature, JobId, Outcome, Replan,
        reasons::{Note, Refusal, Why},
    },
    scheduler::{
        jobs::{Job, JobState},
        limits::index::LimitIndex,
    },
};

/// An array has as many queued rows as running tasks, but at least one and at most this number. A waiting array
/// therefore costs two rows, and an array that finds room fills it within a few plans.
const QUEUED_ROWS: usize = 64;
/// An array starts no new tasks while this many are in backoff, because each of them has a row.
const BACKOFF_ROWS: usize = 1_000;

impl Cluster {
    /// Brings an array up to date after it, one of its tasks or one of its parents has changed.
    pub(crate) fn advance_array(&mut self, id: JobId, outcome: &mut Outcome) {
        if self.array(id).cancelled.is_none() {
            let room = self.review_tasks(id, outcome);
            if self.jobs.get(id).is_some_and(|job| !job.blocked) {
                self.queue_tasks(id, room, outcome);
            }
        }
        LimitIndex::count(self, id);
        let array = self.array(id);
        let counts = array.counts(0);
        if counts.queued > 0 {
            return;
        }
        let state = match counts {
            _ if array.cancelled.is_some() => JobState::Cancelled,
            counts if counts.failed > 0 => JobState::Failed,
            counts if counts.cancelled > 0 => JobState::Cancelled,
            _ => JobState::Completed,
        };
        let why = array.cancelled.clone().unwrap_or(Why::Tasks(counts));
        self.end_job(id, state, why, outcome);
    }

    /// Blocks and unblocks the waiting tasks that have rows. Returns how many more tasks may be queued.
    fn review_tasks(&mut self, id: JobId, outcome: &mut Outcome) -> usize {
        let head = self.jobs.get(id).expect("the array exists");
        let of_all = head.reason.why().filter(|_| head.blocked);
        let (mut running, mut pausing, mut waiting) = (0, 0, Vec::new());
        for task in self.tasks_of(id) {
            if task.state.has_gpus() {
                running += 1;
                continue;
            }
            let own = task.task_of.and_then(|task| self.awaited_by_task(&head.spec, task.index));
            let why = own.or(task.on_hold.map(Why::OnHold)).or_else(|| of_all.cloned());
            let until_ms =
                task.pauses_until_ms(self.meta.now_ms).filter(|_| self.has(Earlier::ArrayBackoff));
            pausing += usize::from(until_ms.is_some());
            let why =
                why.or(until_ms.map(|until_ms| Why::Failed { times: task.failures, until_ms }));
            // An interrupted task keeps its turn with its GPUs, even during its backoff.
            let keeps_turn = task.keeps_gpus()
                && self.has(Feature::KeptArrayTurns)
                && matches!(why, None | Some(Why::Failed { .. }));
            waiting.push((
                (!keeps_turn, task.blocked),
                task.state == JobState::Queued,
                task.id,
                why,
            ));
        }
        let at_once = self.array(id).spec.at_once.filter(|_| !planted(Bug::ArrayLimitIgnored));
        let mut allowed =
            at_once.map_or(usize::MAX, |most| (most as usize).saturating_sub(running));
        let mut rows = running.clamp(1, QUEUED_ROWS);
        waiting.sort_by_key(|(order, ..)| *order); // tasks that the planner sees already keep their turn
        for ((is_new, _), is_queued, task, why) in waiting {
            let why = why.or((allowed == 0).then_some(Why::ArrayTurn));
            if why.is_none() {
                allowed -= 1;
                rows = rows.saturating_sub(is_queued.into());
            } else if !is_new {
                allowed = allowed.saturating_sub(1);
            }
            self.block(task, why, outcome);
        }
        if pausing < BACKOFF_ROWS { allowed.min(rows) } else { 0 }
    }

    /// Queues up to `room` tasks that have no row yet, the lowest index first. Those whose parent tasks have not
    /// completed are passed over, or cancelled if that is final.
    fn queue_tasks(&mut self, id: JobId, mut room: usize, outcome: &mut Outcome) {
        let spec = self.jobs.get(id).expect("the array exists").spec.clone();
        let indexes = spec.control.array.as_ref().expect("it is an array");
        // No task can be ready whose index is above all that have ended in a parent array.
        let parents = spec.control.after.iter().filter_map(|one| self.paired(one));
        let last = parents.map(|array| array.highest_ended).min().unwrap_or(Some(u32::MAX));
        let first = self.array(id).next;
        let mut from = first;
        while room > 0 {
            // A parent has all indexes of the child, so one of the same size has just these.
            let parents = spec.control.after.iter().filter_map(|one| self.paired(one));
            let alike: Vec<&Array> =
                parents.filter(|one| one.spec.count() == indexes.count()).collect();
            let Some(at) = self.array(id).next_open(from, &alike) else { break };
            let Some(index) = indexes.index_at(at).filter(|index| Some(*index) <= last) else {
                break;
            };
            from = at + 1;
            match self.awaited_by_task(&spec, index) {
                _ if self.task_of(id, index).is_some() => {}
                None => {
                    self.add_task(id, index, false, outcome).expect("only requests are limited");
                    room -= 1;
                }
                Some(Why::NeverSatisfied(_)) if !spec.control.keep_waiting => {
                    self.array_mut(id).end(index, JobState::Cancelled);
                    self.wake_children(id);
                }
                Some(_) => {}
            }
        }
        let rest = (first..).map_while(|at| indexes.index_at(at));
        let done = rest.take_while(|index| !self.is_untouched(id, *index)).count() as u32;
        if done > 0 {
            self.array_mut(id).next += done;
        }
    }

    /// Creates the row of an array task. `on_request` means that a user is changing the task before it is due. The row
    /// then counts toward the job limits, and the task is blocked until its array is reviewed.
    pub(crate) fn add_task(
        &mut self,
        array: JobId,
        index: u32,
        on_request: bool,
        outcome: &mut Outcome,
    ) -> Result<JobId, Refusal> {
        let head = self.jobs.get(array).expect("the array exists");
        let task = head.task(index).expect("the caller checked the index");
        let by_number = head.own_id != head.id.0 || self.is_known_by_number(head);
        if on_request {
            self.check_job_count()?;
        }
        let number = self.count_job(&task.spec, on_request)?;
        self.share_texts(&task.spec);
        self.meta.last_job += 1;
        let id = JobId(self.meta.last_job);
        let own_id = if by_number { number } else { id.0 };
        let queued_ms = self.meta.now_ms;
        self.jobs.insert(id, Job { id, number, own_id, queued_ms, blocked: on_request, ..task });
        self.say(id, Note::Submitted, outcome);
        self.list_job(id);
        outcome.replan = outcome.replan.max(Replan::New);
        Ok(id)
    }

    /// Adds a finished task to its array's totals. The task's row is removed at the end of the entry.
    pub(crate) fn count_task(&mut self, task: &Job, outcome: &mut Outcome) {
        let Some(of) = task.task_of else { return };
        let state =
            if planted(Bug::TaskFailureForgotten) { JobState::Completed } else { task.state };
        match task.replica_index() {
            Some(_) => self.count_member(task),
            None => self.array_mut(of.array).end(of.index, state),
        }
        let head = self.jobs.get_mut(of.array).expect("an array outlives its tasks");
        head.gpu_us += task.gpu_us;
        if let Some(goodput) = task.goodput.as_deref() {
            head.goodput.get_or_insert_default().add_task(goodput);
        }
        if head.array.is_some() {
            head.exit_code = head.exit_code.max(task.exit_code);
            head.running_ms = head.running_ms.into_iter().chain(task.running_ms).min();
        }
        head.used = head.used.and(task.used);
        outcome.records.push(self.record(Cluster::task_key(of.array, of.index), task.id));
        self.derived.ended_tasks.push(task.id);
    }

    /// Cancels all queued tasks of an array. The array ends for this reason when the others have ended.
    pub(crate) fn give_up_array(&mut self, id: JobId, why: Why, outcome: &mut Outcome) {
        let rest = self.array(id).spec.indexes().filter(|index| self.is_untouched(id, *index));
        let rest: Vec<u32> = rest.collect();
        let array = self.array_mut(id);
        rest.into_iter().for_each(|index| array.end(index, JobState::Cancelled));
        (array.next, array.cancelled) = (array.spec.count(), Some(why.clone()));
        let queued = self.tasks_of(id).filter(|task| task.state == JobState::Queued);
        for task in queued.map(|task| task.id).collect::<Vec<_>>() {
            self.end_job(task, JobState::Cancelled, why.clone(), outcome);
        }
        self.derived.due.insert(id);
        self.wake_children(id);
    }

    /// Whether a task has neither a row nor an outcome.
    fn is_untouched(&self, id: JobId, index: u32) -> bool {
        self.array(id).outcome(index).is_none() && self.task_of(id, index).is_none()
    }

    fn array(&self, id: JobId) -> &Array {
        self.jobs.get(id).and_then(|job| job.array.as_deref()).expect("the job is an array")
    }

    fn array_mut(&mut self, id: JobId) -> &mut Array {
        self.jobs.get_mut(id).and_then(|job| job.array.as_deref_mut()).expect("the job is an array")
    }
}
