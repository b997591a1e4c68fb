//! Modifies submitted jobs: holds, releases, setting changes and signals. A change to an array applies to all of its
//! unfinished tasks.

use std::{collections::BTreeSet, sync::Arc};

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        Answer, Earlier, Effect, FieldError, HeldBy, JobChange, JobId, NewLimit, NodeId, Outcome,
        Principal, Reply, Settings, Signal, Standing,
        reasons::{Note, Problem, Refusal, RoleProblem, Start, Wait, Why, why::MOVED_MS},
    },
    scheduler::{
        claims::Claims,
        index::End,
        jobs::{Job, JobSpec, JobState, MailEvent, Recovery, TaskOf},
        limits::{checks, restarts},
        nodes::StopReason,
        sites::SiteRules,
        steps::JobKind,
        teams,
    },
};

/// The number of an attempt's signals that are kept for nodes that have not received them yet.
const SIGNALS: usize = 16;
/// The most waiting array tasks that have rows because they were changed individually. Each change of the array visits
/// all of them.
const SINGLE_TASKS: usize = 1_000;

impl Cluster {
    /// Changes a job, or the task of an array that has this index.
    pub(crate) fn change_job(
        &mut self,
        (id, index): (JobId, Option<u32>),
        change: &JobChange,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        let named = self.live_job(id)?;
        let job = match index {
            None => named.clone(),
            Some(index) => {
                let task = self.task_of(id, index).cloned().or_else(|| named.task(index));
                task.filter(|task| !task.state.ended())
                    .ok_or(Refusal::TaskEnded { array: id, index })?
            }
        };
        self.check_change(&job, change, by)?;
        if asks_for_more(&job, change) {
            crate::scheduler::teams::charge::check_more_time(self, &job.spec, by)?;
        }
        let tasks = job.has_parts().then(|| self.tasks_of(id)).into_iter().flatten();
        let mut changes = Vec::new();
        for (task, change) in tasks.filter_map(|task| Some((task, for_task(change, task)?))) {
            self.check_change(task, &change, by)?;
            changes.push((task.id, change));
        }
        if let JobChange::Set(settings @ Settings { time_limit: Some(_), .. }) = change {
            let rows = changes.iter().filter_map(|(id, _)| self.jobs.get(*id)).chain([&job]);
            checks::check_extension(
                self,
                rows.map(|row| (row, new_limit_ms(&row.spec, settings))),
            )?;
        }
        let cancels_component =
            *change == JobChange::Cancel && self.is_component(&job) && job.state.has_gpus();
        if job.replica_index().is_some()
            && !cancels_component
            && !matches!(change, JobChange::Requeue | JobChange::Signal(_))
        {
            return Err(FieldError::invalid("id", Problem::Roles(RoleProblem::OnlyWholeJob)).into());
        }
        if let Some(task) = job.task_of {
            self.check_single(task, change)?;
        }
        let own = match index {
            Some(index) if job.id == id => self.add_task(id, index, true, outcome)?,
            _ => job.id,
        };
        for (id, change) in changes.into_iter().chain([(own, change.clone())]) {
            self.carry_out(id, &change, by, outcome)?;
        }
        self.derived.due.insert(job.turn());
        Ok(Reply::Done)
    }

    /// Checks a change that is made to one task of an array and not to the others.
    fn check_single(&self, task: TaskOf, change: &JobChange) -> Result<(), FieldError> {
        if *change == JobChange::Release
            && self.jobs.get(task.array).is_some_and(|array| array.on_hold.is_some())
        {
            return Err(FieldError::invalid("id", Problem::ArrayOnHold));
        }
        if matches!(change, JobChange::Set(new) if new.after.is_some() || new.begin_ms.is_some()) {
            return Err(FieldError::invalid("id", Problem::OnlyWholeArray));
        }
        let adds_row =
            *change != JobChange::Cancel && self.task_of(task.array, task.index).is_none();
        if adds_row
            && self.tasks_of(task.array).filter(|task| task.state.waits()).count() >= SINGLE_TASKS
        {
            return Err(FieldError::invalid("id", Problem::TooManyTaskChanges));
        }
        Ok(())
    }

    fn check_change(&self, job: &Job, change: &JobChange, by: &Principal) -> Result<(), Refusal> {
        let is_operator = by.standing == Standing::RunsIt;
        match change {
            JobChange::Requeue if *job.spec.run.kind == JobKind::Interactive => {
                Err(Refusal::JobInteractive(job.id))
            }
            JobChange::Requeue if self.shown_state(job).waits() => Err(Refusal::JobWaits(job.id)),
            // A job that stops can be held, so that it does not start again after a requeue.
            JobChange::Hold
                if job.array.is_none()
                    && matches!(self.shown_state(job), JobState::Starting | JobState::Running) =>
            {
                Err(Refusal::JobStarted(job.id))
            }
            JobChange::Release => {
                self.check_standing(&job.spec.tenant)?;
                match job.on_hold.filter(|_| !is_operator) {
                    Some(HeldBy::Operator) => Err(Refusal::HeldByOperator(job.id)),
                    Some(HeldBy::Credit) => self.check_hours(&job.spec),
                    _ => Ok(()),
                }
            }
            JobChange::Signal(_) if !self.shown_state(job).has_gpus() => {
                Err(Refusal::JobWaits(job.id))
            }
            JobChange::Signal(_) if job.spec.run.pods.is_some() => {
                Err(FieldError::invalid("id", Problem::RunsPods).into())
            }
            JobChange::Signal(signal) => Ok(signal.check()?),
            JobChange::Set(settings) => self.check_settings(job, settings, by),
            _ => Ok(()),
        }
    }

    fn check_settings(
        &self,
        job: &Job,
        settings: &Settings,
        by: &Principal,
    ) -> Result<(), Refusal> {
        if matches!(settings.time_limit, Some(NewLimit::More(_)))
            && job.spec.time_limit_ms.is_none()
        {
            return Err(FieldError::invalid("time_limit", Problem::NoTimeLimitToExtend).into());
        }
        if let Some(NewLimit::Less(ms)) = settings.time_limit
            && job.spec.time_limit_ms.is_none_or(|limit_ms| limit_ms <= ms)
        {
            return Err(FieldError::invalid("time_limit", Problem::ReductionExceedsLimit).into());
        }
        if settings.throttle.is_some() && job.array.is_none() {
            return Err(FieldError::invalid("throttle", Problem::NotAnArray).into());
        }
        if settings.hang_restarts.is_some() && job.spec.control.progress.is_none() {
            return Err(FieldError::invalid("hang_restarts", Problem::NoProgressDeadline).into());
        }
        // The replicas of a job with roles have their own counts, and each is checked.
        if job.members.is_none() && settings.restarts.is_some_and(|limit| limit < job.failures) {
            let problem = Problem::BelowUsedRestarts { used: job.failures };
            return Err(FieldError::invalid("restarts", problem).into());
        }
        let mut spec = with(job, settings);
        self.write_conditions(job, settings, &mut spec);
        settings.replicas.iter().try_for_each(|range| Cluster::write_range(&mut spec, range))?;
        self.check_larger_minimum(&job.spec, &spec)?;
        // The limits for users' specs do not apply to a member, and its job has been checked.
        if job.replica_index().is_none() {
            *spec.shape.nodes.within = None; // Only apply can set the site.
            spec.validate()?;
        }
        self.check_conditions(job, settings, &spec)?;
        let moves = spec.queue != job.spec.queue;
        if moves {
            if !job.state.waits() || (job.members.is_some() && !self.shown_state(job).waits()) {
                return Err(Refusal::JobStarted(job.id));
            }
            let is_sold = |spec: &JobSpec| spec.is_leased() || self.hourly_payer(spec).is_some();
            if is_sold(&spec) || is_sold(&job.spec) {
                return Err(FieldError::invalid("queue", Problem::PaidQueueChange).into());
            }
            self.check_queue(&spec.queue, &spec.tenant)?;
            teams::Applicant::of(&spec, &spec.user, by).check_queue(
                self,
                &spec.queue,
                spec.team.as_deref(),
            )?;
            self.check_tolerance(&spec)?;
        }
        self.check_policy_change((&job.spec, &spec), settings.time_limit.is_some(), by)?;
        if moves && settings.time_limit.is_none() {
            self.limit_moved_job(&mut spec);
        }
        checks::check_change(self, job, &spec)?;
        if moves || spec.priority > job.spec.priority {
            self.check_priority(&spec, by)?;
        }
        let limit_ms = |spec: &JobSpec| spec.time_limit_ms.unwrap_or(u64::MAX);
        match job.state {
            _ if limit_ms(&spec) <= limit_ms(&job.spec) => Ok(()),
            // It is too late for a job that ends at its limit. Any other that stops has the time in its next attempt.
            JobState::Stopping if is_last(job) => Err(Refusal::JobStops(job.id)),
            JobState::Starting | JobState::Running if !spec.is_extra() => {
                self.check_more_time(job, &spec, by)
            }
            _ => Ok(()),
        }
    }

    /// Rejects an extension that overlaps a calendar reservation. Only an operator can extend a job past the expected
    /// start of a waiting job. Otherwise, users could jump the queue with a short limit and extend it later.
    fn check_more_time(&self, job: &Job, spec: &JobSpec, by: &Principal) -> Result<(), Refusal> {
        let end_ms = |spec: &JobSpec| match job.limit_from_ms() {
            Some(up_ms) => spec.time_limit_ms.map(|limit_ms| up_ms + limit_ms + spec.notice_ms),
            None => End::of_new(spec, self.meta.now_ms),
        };
        let [old_ms, new_ms] = [&job.spec, spec].map(|spec| end_ms(spec).unwrap_or(u64::MAX));
        if spec.is_leased() {
            return Ok(()); // it ends with its lease at the latest
        }
        let sold = self
            .nodes_of(job)
            .into_iter()
            .filter_map(|node| self.sold_from_ms(node))
            .filter(|take_ms| *take_ms < new_ms && !self.has(Earlier::LeasePreemption));
        let windows = self
            .nodes_of(job)
            .into_iter()
            .filter_map(|node| self.kept_from_gang(&spec.queue, node, new_ms));
        let first_ms = windows.filter_map(|one| one.gone_by_ms(self.meta.now_ms)).chain(sold).min();
        if let Some(first_ms) = first_ms.filter(|_| !planted(Bug::LongerIntoWindow)) {
            return Err(Refusal::TimeReserved {
                job: job.id,
                more_s: first_ms.saturating_sub(old_ms) / 1_000,
            });
        }
        let is_put_off = |other: &Job| match other.reason {
            Note::Waits(Wait { start: Start::By(start), .. }) => {
                start.after == Some(job.id)
                    || (old_ms.saturating_sub(MOVED_MS)..new_ms).contains(&start.by_ms)
            }
            _ => false,
        };
        match by.standing != Standing::RunsIt && self.queue().any(is_put_off) {
            true => Err(Refusal::TimePromised(job.id)),
            false => Ok(()),
        }
    }

    fn carry_out(
        &mut self,
        id: JobId,
        change: &JobChange,
        by: &Principal,
        outcome: &mut Outcome,
    ) -> Answer {
        match change {
            JobChange::Cancel => return self.cancel_job(id, by, outcome),
            JobChange::Requeue => return self.requeue_job(id, by, outcome),
            JobChange::Hold => {
                let job = self.jobs.get_mut(id).expect("it was checked");
                let is_others = by.standing == Standing::RunsIt && by.user != job.spec.user;
                let held = if is_others { HeldBy::Operator } else { HeldBy::User };
                job.hold_for(held);
            }
            JobChange::Release => self.jobs.get_mut(id).expect("it was checked").on_hold = None,
            JobChange::Signal(_) if planted(Bug::SignalLost) => {}
            JobChange::Signal(signal) => {
                let is_divided = self.jobs.get(id).is_some_and(|job| job.spec.has_slurm_signals());
                if !signal.to_children && !is_divided {
                    self.signal_steps(id, signal.number, outcome);
                }
                self.signal(id, *signal, outcome);
            }
            JobChange::Set(_) if planted(Bug::ChangeForgotten) => {}
            JobChange::Set(settings) => self.set(id, settings, outcome),
        }
        self.tell(
            id,
            Note::Changed { by: self.asker(by), change: Box::new(change.clone()) },
            outcome,
        );
        Ok(Reply::Done)
    }

    fn set(&mut self, id: JobId, settings: &Settings, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("it was checked");
        let (old, mut spec) = (job.spec.clone(), with(job, settings));
        if spec.queue != old.queue && settings.time_limit.is_none() {
            self.limit_moved_job(&mut spec);
        }
        self.write_conditions(job, settings, &mut spec);
        if let Some(range) = &*settings.replicas {
            Cluster::write_range(&mut spec, range).expect("it was checked");
            self.release_members(id, outcome);
        }
        let own_rules = spec.shape.nodes.labels.len();
        match spec.queue == old.queue {
            true => spec.shape.nodes.labels.clone_from(&old.shape.nodes.labels),
            false => spec = self.in_its_pool(&spec),
        }
        // The GPUs that are held for it were chosen for its old queue, time limit and nodes.
        if spec.queue != old.queue
            || spec.time_limit_ms != old.time_limit_ms
            || spec.shape.nodes.exclude != old.shape.nodes.exclude
        {
            self.let_go(id, &Why::Changed, outcome);
        }
        // A job that keeps its GPUs counts as running, so it would bypass its new queue's limits.
        if spec.queue != old.queue {
            Recovery::release(self, id);
        }
        if settings.after.is_some() || settings.begin_ms.is_some() {
            self.unlist_conditions(id);
        }
        self.unqueue(id);
        self.count_change(&old, &spec);
        let job = self.jobs.get_mut(id).expect("looked up above");
        job.pool_rules = (spec.shape.nodes.labels.len() - own_rules) as u32;
        if let Some((array, new)) = job.array.as_mut().zip(spec.control.array.as_ref()) {
            array.spec.at_once = new.at_once;
        }
        if settings.after.is_some() {
            job.mailed.remove(MailEvent::InvalidDependency);
        }
        job.spec = Arc::new(spec);
        restarts::follow_time_limit(self, id, old.time_limit_ms);
        if settings.any_site.is_some() {
            SiteRules::pin(self, id);
        }
        self.withdraw_warning(id);
        self.list_job(id);
        for node in self.nodes_of(self.jobs.get(id).expect("looked up above")) {
            self.nodes.touch(node); // the planner's rows say when time limits end there
        }
    }

    /// Forgets that a running job was warned of its time limit, if the warning of its new limit is not due yet.
    fn withdraw_warning(&mut self, id: JobId) {
        let (now_ms, applies) = (self.meta.now_ms, self.has(Earlier::WarningWithdrawal));
        let job = self.jobs.get_mut(id).expect("it was checked");
        let before_ms = job.spec.control.warning.map_or(0, |warning| warning.before_ms);
        let is_early = job.limit_ms().is_none_or(|limit_ms| now_ms + before_ms < limit_ms);
        if let Some(signals) =
            job.signals.as_mut().filter(|_| applies && is_early && job.stopping.is_none())
        {
            signals.warned_of_ms = None;
        }
    }

    /// Sends a signal to the current attempt of a job, if it has one. Steps count as children of the command.
    pub(crate) fn signal(&mut self, id: JobId, signal: Signal, outcome: &mut Outcome) {
        let has_steps = signal.to_children && self.signal_steps(id, signal.number, outcome);
        let lost = self.lost_signals();
        let job = self.jobs.get_mut(id).expect("the caller looked it up");
        // The children of a batch script include the clients of its steps, which would forward the signal again.
        if (has_steps && job.spec.runs_once())
            || (signal.to_children && job.spec.has_slurm_signals())
        {
            return;
        }
        let Some(own) = job.allocation.and_then(|own| self.allocations.get(own)) else { return };
        let sent = &mut job.signals.get_or_insert_default().sent;
        sent.push((sent.last().map_or(0, |(last, _)| *last).max(lost) + 1, signal));
        sent.drain(..sent.len().saturating_sub(SIGNALS));
        outcome.effects.extend(own.tasks.iter().map(|task| Effect::Push(task.node)));
    }

    /// The nodes that a job has, holds or keeps others away from.
    fn nodes_of(&self, job: &Job) -> BTreeSet<NodeId> {
        let own = job.allocation.and_then(|own| self.allocations.get(own));
        let held = job.hold.iter().flat_map(|hold| self.wanted(job.id, &hold.places));
        own.into_iter().flat_map(|own| self.reach(own)).chain(held).collect()
    }
}

/// Whether a job is stopping at its time limit and will not be requeued.
fn is_last(job: &Job) -> bool {
    job.stopping == Some(StopReason::TimeLimit) && !job.spec.control.requeue_at_limit
}

/// Whether a change can increase the GPU time that a job uses.
fn asks_for_more(job: &Job, change: &JobChange) -> bool {
    let JobChange::Set(new) = change else { return *change == JobChange::Requeue };
    let is_longer = |old_ms| {
        new.time_limit.is_some() && new_limit_ms(&job.spec, new).is_none_or(|ms| ms > old_ms)
    };
    job.spec.time_limit_ms.is_some_and(is_longer)
        || new.replicas.is_some()
        || new.restarts.is_some()
        || new.hang_restarts.is_some()
}

/// The change that an array's change implies for one task's row, or `None` if the row is unaffected.
fn for_task(change: &JobChange, task: &Job) -> Option<JobChange> {
    match change {
        JobChange::Cancel | JobChange::Requeue | JobChange::Hold => None,
        JobChange::Release => task.on_hold.map(|_| change.clone()),
        JobChange::Signal(_) => task.state.has_gpus().then(|| change.clone()),
        JobChange::Set(settings) => {
            let mut own = Settings {
                throttle: None.into(),
                after: None.into(),
                replicas: None.into(),
                ..settings.clone()
            };
            if task.replica_index().is_some() {
                own.begin_ms = None.into();
            }
            if task.spec.control.progress.is_none() {
                own.hang_restarts = None.into();
            }
            if !task.state.waits() {
                (own.queue, own.begin_ms, own.exclude) = Default::default();
            }
            (own != Settings::default() && !is_last(task)).then_some(JobChange::Set(own))
        }
    }
}

/// A job as its user would have submitted it with these settings, without the rules that its queue has added.
fn with(job: &Job, settings: &Settings) -> JobSpec {
    let mut spec = JobSpec::clone(&job.spec);
    let labels = &mut spec.shape.nodes.labels;
    // A member with a pool of its own does not have the rules of its job's queue.
    labels.truncate(labels.len().saturating_sub(job.pool_rules as usize));
    if let Some(name) = &settings.name {
        spec.name.clone_from(name);
        spec.run.slurm.remove("SLURM_JOB_NAME");
    }
    spec.queue = settings.queue.clone().unwrap_or(spec.queue);
    spec.priority = settings.priority.unwrap_or(spec.priority);
    *spec.control.any_site = settings.any_site.unwrap_or(*spec.control.any_site);
    if let Some(limit) = *settings.restarts {
        spec.restarts = limit;
        spec.roles_mut().filter(|role| role.restarts_alone).for_each(|role| role.restarts = limit);
    }
    if let Some((deadline, limit)) = spec.control.progress.as_mut().zip(*settings.hang_restarts) {
        deadline.restarts = limit;
    }
    if let Some((array, tasks)) = spec.control.array.as_mut().zip(*settings.throttle) {
        array.at_once = (tasks > 0).then_some(tasks);
    }
    spec.time_limit_ms = new_limit_ms(&spec, settings);
    spec
}

fn new_limit_ms(spec: &JobSpec, settings: &Settings) -> Option<u64> {
    match settings.time_limit {
        None => spec.time_limit_ms,
        Some(NewLimit::To(limit_ms)) => limit_ms,
        Some(NewLimit::More(ms)) => spec.time_limit_ms.map(|limit_ms| limit_ms.saturating_add(ms)),
        Some(NewLimit::Less(ms)) => spec.time_limit_ms.map(|limit_ms| limit_ms.saturating_sub(ms)),
    }
}
