//! Numbers the messages that jobs request, and writes them to the archive, from which the leader sends them.

use crate::{
    Cluster,
    model::{Answer, JobId, Outcome, Reply},
    scheduler::jobs::{JobState, Mail, MailEvent, MailTypes},
};

/// While this many messages are unsent, new ones are dropped.
const MAX_UNSENT: u64 = 10_000;

impl Cluster {
    /// Requests a message if the job has asked for `event`. An attempt has one message for each event. So has a whole
    /// array, unless it has asked for messages about each task.
    pub(crate) fn mail(&mut self, id: JobId, event: MailEvent, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("the caller looked it up");
        let wanted = MailTypes::of(&job.spec);
        if !wanted.wants(event) || job.mailed.has(event) || !self.sends_mail() {
            return;
        }
        let subject = if wanted.is_for_each_task() { job.whole() } else { job.turn() };
        let is_repeated = self.jobs.get(subject).is_some_and(|job| job.mailed.has(event));
        for id in [id, subject] {
            self.jobs.get_mut(id).expect("an array outlives its tasks").mailed.insert(event);
        }
        if is_repeated || self.meta.mail.last - self.meta.mail.told >= MAX_UNSENT {
            return;
        }
        let job = self.jobs.get(subject).expect("it was just changed");
        let (attempt, queued_ms) = (job.attempt, job.queued_ms);
        let bound_ms = job.bound_ms.filter(|bound_ms| !job.state.ended() || *bound_ms >= queued_ms);
        let mail =
            Mail { job: subject, event, at_ms: self.meta.now_ms, attempt, bound_ms, queued_ms };
        self.meta.mail.last += 1;
        outcome.records.push(self.record(Cluster::mail_key(self.meta.mail.last), mail));
    }

    /// Requests the message for a job that has just finished.
    pub(crate) fn mail_end(&mut self, id: JobId, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("the caller looked it up");
        let wanted = MailTypes::of(&job.spec);
        let is_covered =
            if wanted.is_for_each_task() { job.array.is_some() } else { job.task_of.is_some() };
        let has_failed = job.state == JobState::Failed && wanted.has(MailEvent::Fail);
        if !is_covered && !job.spec.is_replica() {
            self.mail(id, if has_failed { MailEvent::Fail } else { MailEvent::End }, outcome);
        }
    }

    /// Requests the messages that are due because a running job has used a share of its time limit.
    pub(crate) fn mail_time_used(&mut self, id: JobId, outcome: &mut Outcome) {
        while let Some(job) = self.jobs.get(id).filter(|job| job.state == JobState::Running)
            && let Some((event, at_ms)) = job.next_limit_mail()
            && at_ms <= self.meta.now_ms
            && self.sends_mail()
        {
            self.mail(id, event, outcome);
            self.list_job(id);
        }
    }

    pub(crate) fn mail_sent(&mut self, number: u64) -> Answer {
        let mail = &mut *self.meta.mail;
        mail.told = number.clamp(mail.told, mail.last);
        Ok(Reply::Done)
    }
}
