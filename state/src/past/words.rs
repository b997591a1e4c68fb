//! Support for cluster versions 1 and 2, which store reasons as text. This module converts reasons to text, compares
//! the text, and filters stored text for a tenant.
//!
//! The text that apply stores comes from `text.rs`. The leader formats a plan's text before the plan enters the
//! log, so that text uses the current messages.

use std::sync::Arc;

use jiff::{civil::DateTime, tz::TimeZone};

use crate::{
    Cluster,
    messages::{Asks, Reader, Words},
    model::{
        Earlier, JobId, SshEnd,
        reasons::{Loss, Missing, Note, PlannedStart, Start, Wait, Why},
        rules::clip,
        user_of,
    },
    past::text,
    scheduler::{
        fillers::Filler,
        jobs::Job,
        old_rules::OldWords,
        plans::{Decision, Plan},
        queues::calendar::set_aside,
    },
};

/// The separator between the reason why a gang waits and its expected start time.
const STARTS: &str = "; starts by ";
const TIME: &str = "%Y-%m-%d %H:%M:%S UTC";
const TIME_BYTES: usize = "2026-11-22 14:05:00 UTC".len();
/// The longest reason that is proposed, in bytes. The state keeps 512 bytes of a text. So a longer reason would never
/// equal the stored one, and would be proposed again and again.
const REASON_BYTES: usize = 480;

impl Cluster {
    /// Whether the job's reason already expresses `wait`.
    pub fn is_told(&self, job: &Job, wait: &Wait) -> bool {
        match &job.reason {
            Note::Waits(before) => wait.is_known(before, self.meta.now_ms),
            Note::Said(before) if !self.has(Earlier::StructuredReasons) => {
                says_nothing_new(before, &self.waits(job, wait), self.meta.now_ms)
            }
            _ => false,
        }
    }

    /// Whether the filler's reason for having no more instances is already `why`.
    pub fn is_told_of(&self, filler: &Filler, why: Option<&Why>) -> bool {
        match &filler.reason {
            Some(Why::Said(before)) if !self.has(Earlier::StructuredReasons) => {
                why.is_some_and(|why| *before == self.unfilled(filler, why))
            }
            before => before.as_ref() == why,
        }
    }

    /// A plan as the cluster's version writes it.
    pub fn plan_in_words(&self, mut plan: Plan) -> Plan {
        if !self.has(Earlier::StructuredReasons) {
            plan.decisions.iter_mut().for_each(|decision| self.decision_in_words(decision));
        }
        plan
    }

    fn decision_in_words(&self, decision: &mut Decision) {
        let jobs = &self.jobs;
        match decision {
            Decision::Wait { job, reason } => {
                if let Some(job) = jobs.get(*job) {
                    let why = Why::Said(self.waits(job, reason));
                    *reason = Wait { why, start: Start::Unknown };
                }
            }
            Decision::Unfilled { filler, reason: Some(why) } => {
                if let Some(filler) = self.fillers.get(*filler) {
                    *why = Why::Said(self.unfilled(filler, why));
                }
            }
            Decision::Start { job, why, .. }
            | Decision::Hold { job, why, .. }
            | Decision::Grow { job, why, .. }
            | Decision::Swap { job, why, .. }
            | Decision::Move { job, why, .. }
            | Decision::Yield { job, why, .. } => {
                let Some(job) = jobs.get(*job) else { return };
                let text = match &*why {
                    Why::Grows { from, to } => format!("from {from} to {to} workers"),
                    Why::MovesFor(other) => format!("for job {other}"),
                    why => {
                        let words = Words::new(self, Reader::Everything);
                        words.why(why, Asks::Job(&job.spec)).sentence
                    }
                };
                *why = Why::Said(bounded(text, REASON_BYTES));
            }
            Decision::Unfilled { reason: None, .. }
            | Decision::StartFallback { .. }
            | Decision::StartWorkers { .. }
            | Decision::MakeRoom { .. }
            | Decision::Recall { .. }
            | Decision::Shed(_)
            | Decision::Relocate(_)
            | Decision::Confirm(_)
            | Decision::Interrupt { .. }
            | Decision::Replica(_)
            | Decision::StartInstance { .. }
            | Decision::Spare { .. } => {}
        }
    }

    fn waits(&self, job: &Job, wait: &Wait) -> String {
        let words = Words::new(self, Reader::Everything);
        let why = words.why(&wait.why, Asks::Job(&job.spec)).sentence;
        let all = words.wait(wait, Asks::Job(&job.spec)).sentence;
        let start = &all[why.len()..];
        bounded(why, REASON_BYTES - start.len()) + start
    }

    fn unfilled(&self, filler: &Filler, why: &Why) -> String {
        let words = Words::new(self, Reader::Everything);
        bounded(words.why(why, Asks::Filler(&filler.spec)).sentence, REASON_BYTES)
    }

    /// Assigns each job to the user who submitted it, during the upgrade to version 3, so that users find their jobs
    /// after they log in again.
    pub(crate) fn name_users(&mut self) {
        let jobs: Vec<(JobId, String)> =
            self.jobs.iter().map(|(id, job)| (id, user_of(&job.user).to_owned())).collect();
        for (id, user) in jobs {
            let job = self.jobs.get_mut(id).expect("just listed");
            Arc::make_mut(&mut job.spec).user = user;
        }
        self.recount_queues();
    }

    /// Sets `set_aside` for the nodes that a calendar window has taken out of service, during the upgrade to version 3.
    /// Version 2 records this only in the reason's text.
    pub(crate) fn adopt_set_aside(&mut self) {
        let open =
            self.reservations.values().filter(|one| one.is_open() && one.spec.queue.is_none());
        let nodes =
            open.flat_map(|one| one.nodes().map(|node| (node, one.id, set_aside(&one.spec.name))));
        for (node, window, reason) in nodes.collect::<Vec<_>>() {
            if self.nodes.get(node).is_some_and(|node| node.reason == reason) {
                let node = self.nodes.get_mut(node).expect("looked up above");
                (node.set_aside, node.reason) = (Some(window), String::new());
            }
        }
    }
}

/// Cuts a reason that has become too long because of the names in it.
fn bounded(mut reason: String, most_bytes: usize) -> String {
    if reason.len() > most_bytes {
        reason.truncate(reason.floor_char_boundary(most_bytes));
        reason.push('…');
    }
    reason
}

/// Whether a reason repeats the previous one. A small change of the expected start time does not count.
fn says_nothing_new(old: &str, new: &str, now_ms: u64) -> bool {
    if old == new {
        return true;
    }
    let (Some((old_why, old)), Some((new_why, new))) = (split(old), split(new)) else {
        return false;
    };
    old_why == new_why && !old.moves_to(new.by_ms, now_ms)
}

/// Splits a reason into its cause and its expected start time, if it has one.
fn split(reason: &str) -> Option<(&str, PlannedStart)> {
    let (why, when) = reason.rsplit_once(STARTS)?;
    let time = DateTime::strptime(TIME, when.get(..TIME_BYTES)?).ok()?;
    let time = TimeZone::UTC.to_timestamp(time).ok()?;
    let by_ms = u64::try_from(time.as_millisecond()).ok()?;
    Some((why, PlannedStart { by_ms, after: None }))
}

impl OldWords for Cluster {
    fn loss_in_words<'a>(&self, how: &'a Loss) -> &'a str {
        if self.has(Earlier::StructuredReasons) { "" } else { text::loss(how) }
    }

    fn unfit_in_words(&self) -> String {
        if self.has(Earlier::StructuredReasons) { String::new() } else { text::UNFIT.into() }
    }

    fn ssh_end_in_words(&self, end: SshEnd, message: &str) -> String {
        text::ssh_end(end, message)
    }

    fn worded(&self, id: JobId, note: Note, in_story: bool) -> Note {
        if self.has(Earlier::StructuredReasons) {
            return note;
        }
        let job = self.jobs.get(id).expect("the job exists");
        Note::Said(clip(text::note(self, job, &note, in_story)))
    }

    fn missing_in_words(&self, missing: Missing) -> Missing {
        if self.has(Earlier::StructuredReasons) {
            return missing;
        }
        Missing::Said(text::missing(self, &missing))
    }
}
