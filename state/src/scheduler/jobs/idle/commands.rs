//! Warns and cancels the jobs whose GPUs are idle. The leader measures the idle time.

use crate::{
    Cluster,
    model::{Answer, Earlier, Effect, Feature, JobId, Outcome, Reply, reasons::Why},
    scheduler::{
        jobs::{IdleReport, IdleWarning, Job, JobState, MailEvent},
        nodes::{Allocation, StopReason},
    },
};

enum Consequence {
    Warn(IdleWarning),
    Cancel,
}

impl Cluster {
    /// Whether a report would warn or cancel its job.
    pub fn is_idle_news(&self, report: &IdleReport) -> bool {
        self.idle_consequence(report).is_some()
    }

    /// When a job that has been idle for `idle_ms` is canceled. `None` until the job has been warned.
    pub fn idle_deadline_ms(&self, job: &Job, idle_ms: u64) -> Option<u64> {
        self.current_idle_warning(job, idle_ms)?.deadline_ms()
    }

    /// A warning no longer counts if the job has used a GPU since, or if the queue's limits have changed.
    fn current_idle_warning(&self, job: &Job, idle_ms: u64) -> Option<IdleWarning> {
        let limits_ms = self.policies(&job.spec.queue).idle_limits_ms()?;
        job.idle_warning.as_deref().copied().filter(|warning| {
            warning.limits_ms == limits_ms
                && warning.at_ms.saturating_add(idle_ms) >= self.meta.now_ms
        })
    }

    /// The time since the end of the start that a job has requested. Idle time before then does not count.
    fn ms_since_idle_start(&self, job: &Job) -> u64 {
        let most_ms = self.policies(&job.spec.queue).idle_rules().max_start_ms;
        let start_ms = Some(most_ms.min(*job.spec.control.idle_start_ms)).filter(|ms| *ms > 0);
        let end_ms = start_ms.zip(job.bound_ms).map(|(start_ms, bound_ms)| bound_ms + start_ms);
        end_ms.map_or(u64::MAX, |end_ms| self.meta.now_ms.saturating_sub(end_ms))
    }

    fn idle_consequence(&self, report: &IdleReport) -> Option<Consequence> {
        let job = self.jobs.get(report.job).filter(|job| job.attempt == report.attempt)?;
        let limits_ms = self.policies(&job.spec.queue).idle_limits_ms()?;
        let is_exempt = job.spec.is_leased() || job.spec.is_replica() || job.array.is_some();
        let state = self.shown_state(job);
        let holds_gpus = state == JobState::Running
            || (state == JobState::Starting && self.has(Earlier::IdleStarts));
        let idle_ms = report.idle_ms.min(self.ms_since_idle_start(job));
        if is_exempt || !holds_gpus || idle_ms < limits_ms.0 {
            return None;
        }
        match self.current_idle_warning(job, idle_ms) {
            None => {
                let report = self.has(Feature::IdleRules).then_some(*report).into();
                Some(Consequence::Warn(IdleWarning { at_ms: self.meta.now_ms, limits_ms, report }))
            }
            Some(warning) => (self.meta.now_ms >= warning.deadline_ms()? && idle_ms >= limits_ms.1)
                .then_some(Consequence::Cancel),
        }
    }

    /// Ignores a report that is repeated or outdated.
    pub(crate) fn report_idle(&mut self, report: &IdleReport, outcome: &mut Outcome) -> Answer {
        let (id, why) =
            (report.job, Why::Idle { idle_s: report.idle_ms / 1_000, part: report.part });
        match self.idle_consequence(report) {
            None => {}
            Some(Consequence::Warn(warning)) => {
                *self.jobs.get_mut(id).expect("the job is running").idle_warning =
                    Some(Box::new(warning));
                self.tell(id, warning.note_for(report), outcome);
                if warning.report.is_some() {
                    self.spread_idle_warning(id, warning, outcome);
                }
            }
            Some(Consequence::Cancel) if self.has_roles(id) => {
                self.end_members(id, JobState::Cancelled, why);
                self.derived.due.insert(id);
            }
            Some(Consequence::Cancel) => self.stop_gang(id, StopReason::Cancelled, &why, outcome),
        }
        Ok(Reply::Done)
    }

    /// Sends a warning to the job's nodes, and by mail. A warning without a deadline is mailed once for each attempt.
    fn spread_idle_warning(&mut self, id: JobId, warning: IdleWarning, outcome: &mut Outcome) {
        let rows = self.tasks_of(id).chain(self.jobs.get(id));
        let gangs = rows.filter_map(|row| self.allocations.get(row.allocation?));
        outcome.effects.extend(gangs.flat_map(Allocation::nodes).map(Effect::Push));
        if warning.deadline_ms().is_some() {
            self.jobs.get_mut(id).expect("the job is running").mailed.remove(MailEvent::Idle);
        }
        self.mail(id, MailEvent::Idle, outcome);
    }

    /// Tells the nodes of all jobs what counts as idle now.
    pub(crate) fn push_idle_thresholds(&self, outcome: &mut Outcome) {
        let gangs = self.allocations.values().filter(|one| one.owner.job().is_some());
        outcome.effects.extend(gangs.flat_map(Allocation::nodes).map(Effect::Push));
    }
}
