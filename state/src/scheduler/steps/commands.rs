//! Starts, signals and ends the steps of jobs.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, Answer, Effect, JobId, Outcome, Reply, Signal,
        reasons::{Counted, Refusal},
        rules::{length, range},
    },
    scheduler::{
        nodes::TaskReport,
        steps::{
            JobStep, LIVE_STEPS, STEP_TASKS_PER_WORKER, StepCommand, StepId, StepPart, StepSpec,
            Workers, fit::Unused,
        },
    },
};

/// How many signals of a step are kept for its nodes.
const SIGNALS: usize = 16;
/// SIGHUP, SIGINT, SIGKILL and SIGTERM cancel a step that is waiting.
const CANCELING: [u32; 4] = [1, 2, 9, 15];
const NAME_BYTES: usize = 128;

impl Cluster {
    pub(crate) fn step_command(&mut self, command: &StepCommand, outcome: &mut Outcome) -> Answer {
        match *command {
            StepCommand::Start { job, attempt, ref spec } => {
                return self
                    .start_step(job, attempt, spec, outcome)
                    .map(|number| Reply::Count(number.into()));
            }
            StepCommand::Signal(id, number) => {
                Signal { number, to_children: false }.check()?;
                match self.steps.get(id).map(|step| step.started_ms) {
                    Some(Some(_)) => self.signal_step(id, number, outcome),
                    Some(None) if CANCELING.contains(&number) => self.end_step(id, None, outcome),
                    _ => return Err(Refusal::StepNotRunning(id.number)),
                }
            }
            StepCommand::End(id, code) => {
                self.end_step(id, Some(code), outcome);
                self.advance_steps(id.job, outcome);
            }
            StepCommand::EndMeasured(id, code, ref usage) => {
                // Both summaries can cover the same worker, so they cannot be added.
                if let Some(step) = self.steps.get_mut(id)
                    && usage.tasks >= step.usage.tasks
                {
                    *step.usage = **usage;
                }
                return self.step_command(&StepCommand::End(id, code), outcome);
            }
        }
        Ok(Reply::Done)
    }

    fn start_step(
        &mut self,
        job: JobId,
        attempt: u32,
        spec: &StepSpec,
        outcome: &mut Outcome,
    ) -> Result<u32, Refusal> {
        let number = *self.live_job(job)?.steps;
        if let Some(step) = self.steps_of(job).find(|step| step.spec.session == spec.session) {
            return Ok(step.id.number);
        }
        let all = self.workers_of(job, attempt).filter(|all| self.accepts_steps(*all));
        let all = all.ok_or(Refusal::JobStops(job))?;
        let workers = u64::from(all.ranks());
        length("name", spec.name.len(), NAME_BYTES)?;
        range("nodes", spec.tasks.len() as u64, 1, workers)?;
        range("nodes", spec.among.len() as u64, 0, workers)?;
        for tasks in &spec.tasks {
            range("tasks_per_node", (*tasks).into(), 1, STEP_TASKS_PER_WORKER.into())?;
        }
        if Unused::all(all).fit(spec).is_none() {
            let first = all
                .get(spec.among.first().copied().unwrap_or(0))
                .or_else(|| Some(all.all().next()?.1));
            let allocation = first.ok_or(Refusal::JobStops(job))?.allocation;
            let (gpus, cpus) = (allocation.resources.place_gpus(), allocation.resources.cpus);
            let gpus = if allocation.resources.is_cpu_only() { 0 } else { gpus };
            return Err(Refusal::StepTooLarge { tasks: spec.tasks[0], gpus, cpus });
        }
        if self.steps_of(job).count() >= LIVE_STEPS || number == u32::MAX {
            return Err(Refusal::too_many(Counted::Steps, LIVE_STEPS));
        }
        *self.jobs.get_mut(job).expect("looked up above").steps += 1;
        let step = JobStep {
            id: StepId { job, number },
            attempt,
            spec: spec.clone(),
            parts: Vec::new(),
            submitted_ms: self.meta.now_ms,
            started_ms: None,
            ended_ms: None,
            exit_code: None,
            signals: Vec::new(),
            usage: Default::default(),
        };
        self.steps.insert(step.id, step);
        self.advance_steps(job, outcome);
        Ok(number)
    }

    /// A job can start steps until SIGTERM is due, for example to save a checkpoint after its warning signal.
    fn accepts_steps(&self, workers: Workers<'_>) -> bool {
        workers.gangs().any(|(_, own)| {
            own.stop.is_none_or(|stop| self.meta.now_ms < stop.since_ms + stop.withdraw_ms)
        })
    }

    /// Adds the usage in a worker's last report to its steps, which may end together with their workers.
    pub(crate) fn add_step_usage(&mut self, report: &TaskReport) {
        let Some(allocation) = self.allocations.get(report.allocation) else { return };
        let measured = self.steps_on(allocation, report.rank).filter_map(|(step, part)| {
            Some((step.id, report.steps.get(&step.spec.session)?.on_worker(part.rank)))
        });
        for (id, usage) in measured.collect::<Vec<_>>() {
            let step = self.steps.get_mut(id).expect("listed above");
            *step.usage = step.usage.and(usage);
        }
    }

    /// Updates a job's steps after the phase of one worker has changed. Unless a step is waiting, the cost does not
    /// depend on the size of the job.
    pub(crate) fn worker_changed(
        &mut self,
        allocation: AllocationId,
        rank: u32,
        outcome: &mut Outcome,
    ) {
        let own = self.allocations.get(allocation).filter(|_| !self.steps.is_empty());
        let Some((job, first)) = own.and_then(|own| self.job_of_gang(own)) else { return };
        let (job, rank) = (job.id, first + rank);
        let is_affected = |step: &JobStep| {
            let Ok(at) = step.parts.binary_search_by_key(&rank, |part| part.rank) else {
                return step.started_ms.is_none();
            };
            let Some(workers) = self.workers_of(job, step.attempt) else { return false };
            let is_live =
                |part: Option<&StepPart>| part.is_some_and(|part| workers.is_live(step, part));
            // A search from one end would pass over the same ended workers for every report.
            let (before, after) = step.parts.split_at(at);
            !(0..step.parts.len()).any(|distance| {
                is_live(after.get(distance)) || is_live(before.iter().nth_back(distance))
            })
        };
        if self.steps_of(job).any(is_affected) {
            self.advance_steps(job, outcome);
        }
    }

    /// Starts the waiting steps that fit, oldest first, and ends the steps that cannot continue.
    pub(crate) fn advance_steps(&mut self, job: JobId, outcome: &mut Outcome) {
        let Some(attempt) = self.steps_of(job).next().map(|step| step.attempt) else { return };
        let Some(workers) = self.workers_of(job, attempt) else { return };
        let all = Unused::all(workers);
        let (mut unused, mut started, mut ended) = (all.clone(), Vec::new(), Vec::new());
        let (running, waiting): (Vec<_>, Vec<_>) =
            self.steps_of(job).partition(|step| step.started_ms.is_some());
        for step in running {
            unused.take(step);
            let is_live = step.parts.iter().any(|part| workers.is_live(step, part));
            if !is_live && !planted(Bug::StepOutlivesJob) {
                ended.push(step.id);
            }
        }
        for step in waiting {
            let available =
                if step.spec.overlap || planted(Bug::StepNeverWaits) { &all } else { &unused };
            if !self.accepts_steps(workers) || all.fit(&step.spec).is_none() {
                ended.push(step.id);
            } else if let Some(parts) = available.fit(&step.spec) {
                let step = JobStep { parts, started_ms: Some(self.meta.now_ms), ..step.clone() };
                unused.take(&step);
                started.push(step);
            }
        }
        for step in started {
            push(&step, outcome);
            self.steps.insert(step.id, step);
        }
        ended.into_iter().for_each(|id| self.end_step(id, None, outcome));
    }

    /// Signals the running steps whose first worker is in this gang, so that a step across several members receives a
    /// signal for all of them only once. Returns whether the whole job has running steps.
    pub(crate) fn signal_steps(&mut self, gang: JobId, number: u32, outcome: &mut Outcome) -> bool {
        let Some(own) = self.jobs.get(gang).and_then(|row| self.allocations.get(row.allocation?))
        else {
            return false;
        };
        let Some((job, first)) = self.job_of_gang(own) else { return false };
        let ranks = first..first + own.tasks.len() as u32;
        let running =
            self.steps_of(job.id).filter_map(|step| Some((step.id, step.parts.first()?.rank)));
        let running: Vec<(StepId, u32)> = running.collect();
        for (id, _) in running.iter().filter(|(_, rank)| ranks.contains(rank)) {
            self.signal_step(*id, number, outcome);
        }
        !running.is_empty()
    }

    fn signal_step(&mut self, id: StepId, number: u32, outcome: &mut Outcome) {
        let lost = self.lost_signals();
        let step = self.steps.get_mut(id).expect("the caller looked it up");
        step.signals.push((step.signals.last().map_or(0, |(seq, _)| *seq).max(lost) + 1, number));
        step.signals.drain(..step.signals.len().saturating_sub(SIGNALS));
        push(step, outcome);
    }

    fn end_step(&mut self, id: StepId, exit_code: Option<i32>, outcome: &mut Outcome) {
        let Some(step) = self.steps.remove(id) else { return };
        push(&step, outcome);
        let step = JobStep { ended_ms: Some(self.meta.now_ms), exit_code, ..step };
        outcome.records.push(self.record(Cluster::step_key(id), step));
    }
}

fn push(step: &JobStep, outcome: &mut Outcome) {
    outcome.effects.extend(step.parts.iter().map(|part| Effect::Push(part.node)));
}
