//! Warns and cancels the jobs whose GPUs are all idle. The leader measures the idle time.

use crate::{
    Cluster,
    model::{
        Answer, Earlier, Outcome, Reply,
        reasons::{Note, Why},
    },
    scheduler::{
        jobs::{IdleReport, IdleWarning, Job, JobState},
        nodes::StopReason,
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

    fn idle_consequence(&self, report: &IdleReport) -> Option<Consequence> {
        let job = self.jobs.get(report.job).filter(|job| job.attempt == report.attempt)?;
        let limits_ms = self.policies(&job.spec.queue).idle_limits_ms()?;
        let is_exempt = job.spec.is_leased() || job.spec.is_replica() || job.array.is_some();
        let state = self.shown_state(job);
        let holds_gpus = state == JobState::Running
            || (state == JobState::Starting && self.has(Earlier::IdleStarts));
        if is_exempt || !holds_gpus || report.idle_ms < limits_ms.0 {
            return None;
        }
        match self.current_idle_warning(job, report.idle_ms) {
            None => Some(Consequence::Warn(IdleWarning { at_ms: self.meta.now_ms, limits_ms })),
            Some(warning) => (self.meta.now_ms >= warning.deadline_ms()?
                && report.idle_ms >= limits_ms.1)
                .then_some(Consequence::Cancel),
        }
    }

    /// Ignores a report that is repeated or outdated.
    pub(crate) fn report_idle(&mut self, report: &IdleReport, outcome: &mut Outcome) -> Answer {
        let (id, idle_s) = (report.job, report.idle_ms / 1_000);
        match self.idle_consequence(report) {
            None => {}
            Some(Consequence::Warn(warning)) => {
                *self.jobs.get_mut(id).expect("the job is running").idle_warning =
                    Some(Box::new(warning));
                self.tell(
                    id,
                    Note::IdleWarning { idle_s, deadline_ms: warning.deadline_ms() },
                    outcome,
                );
            }
            Some(Consequence::Cancel) if self.has_roles(id) => {
                self.end_members(id, JobState::Cancelled, Why::Idle { idle_s });
                self.derived.due.insert(id);
            }
            Some(Consequence::Cancel) => {
                self.stop_gang(id, StopReason::Cancelled, &Why::Idle { idle_s }, outcome)
            }
        }
        Ok(Reply::Done)
    }
}
