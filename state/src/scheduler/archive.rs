//! The records that the state writes to the archive, and their keys.

use crate::{
    Cluster,
    model::{
        AuditHead, AuditLine, Earlier, JobId, Outcome, Record,
        audit_chain::escape_controls,
        codec::{self, Stored},
        reasons::Note,
        rules::clip,
    },
    scheduler::{jobs::JobEvent, old_rules::OldWords},
};

impl Cluster {
    /// Adds an event to a job's history in the archive.
    pub(crate) fn tell(&self, id: JobId, what: Note, outcome: &mut Outcome) {
        if let Some((job, event)) = self.event_for_job(id, &what) {
            self.tell(job, event, outcome);
        }
        let what = self.worded(id, what, true);
        let event = JobEvent { index: self.meta.applied, at_ms: self.meta.now_ms, what };
        let (index, number) = (self.meta.applied, outcome.records.len() as u32);
        let key =
            [&Cluster::story_prefix(id)[..], &index.to_be_bytes(), &number.to_be_bytes()].concat();
        outcome.records.push(self.record(key, event));
    }

    /// Makes a line of the archive, in the format of the cluster's version.
    pub(crate) fn record(&self, key: Vec<u8>, value: impl Stored) -> Record {
        let value = codec::encode(self.meta.version, value).expect("an archive line is small");
        Record { key, value }
    }

    /// The archive key prefix of a job's history. The log index and the event's number follow it.
    pub fn story_prefix(id: JobId) -> Vec<u8> {
        [b"story/", &id.0.to_be_bytes()[..]].concat()
    }

    /// The archive's key of an ended job. The value is a [`crate::scheduler::jobs::Job`].
    pub fn job_key(id: JobId) -> Vec<u8> {
        [b"job/", &id.0.to_be_bytes()[..]].concat()
    }

    /// The archive's key of the nodes on which an earlier attempt ran. The value is [`crate::scheduler::jobs::AttemptNodes`]. For the
    /// newest attempt there is no such line.
    pub fn attempt_key(id: JobId, attempt: u32) -> Vec<u8> {
        [b"attempt/", &id.0.to_be_bytes()[..], &attempt.to_be_bytes()].concat()
    }

    /// The archive's key under which the [`JobId`] of an ended job is found by its number among the jobs of its tenant.
    pub fn number_key(tenant: &str, number: u64) -> Vec<u8> {
        [b"number/", tenant.as_bytes(), b"/", &number.to_be_bytes()[..]].concat()
    }

    /// The archive's key under which the [`JobId`] of an ended task is found by its array and its index.
    pub fn task_key(array: JobId, index: u32) -> Vec<u8> {
        [b"task/", &array.0.to_be_bytes()[..], &index.to_be_bytes()].concat()
    }

    /// The archive's key under which the [`JobId`] of a job is found by the number of its end: see [`crate::cluster::Ends`].
    pub fn end_key(number: u64) -> Vec<u8> {
        [b"end/", &number.to_be_bytes()[..]].concat()
    }

    /// The archive's key of the [`crate::scheduler::jobs::Mail`] with this number.
    pub fn mail_key(number: u64) -> Vec<u8> {
        [b"mail/", &number.to_be_bytes()[..]].concat()
    }

    /// The archive's key of a line of the audit.
    pub fn audit_key(number: u64) -> Vec<u8> {
        [b"audit/", &number.to_be_bytes()[..]].concat()
    }

    /// Adds a line to the audit, except in version 1, which has none.
    pub(crate) fn audit_line(
        &mut self,
        (who, from): (&str, &str),
        what: String,
        became: String,
        outcome: &mut Outcome,
    ) {
        if !self.has(Earlier::Audit) {
            return;
        }
        let head = self.meta.audit;
        let line = AuditLine {
            number: head.number + 1,
            index: self.meta.applied,
            at_ms: self.meta.now_ms,
            who: clip(who.to_owned()),
            from: clip(from.to_owned()),
            what: clip(what),
            outcome: clip(became),
            previous: head.hex(),
        };
        let (number, mut line) = (
            line.number,
            serde_json::to_string(&line).expect("numbers and strings serialize to JSON"),
        );
        if self.has(Earlier::EscapedAudit) {
            line = escape_controls(line);
        }
        self.meta.audit = AuditHead::after(number, &line);
        outcome.records.push(self.record(Cluster::audit_key(number), line));
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_128;

    use crate::{cluster::record_digest, model::codec};

    /// Older builds check their archives against the sum of these digests, so the digests must never change.
    #[test]
    fn the_digest_is_that_of_the_canonical_pair() {
        for (key, value) in [(&b""[..], &b""[..]), (b"job/1", b"value"), (b"k", &[255; 300])] {
            let mut bytes = Vec::new();
            codec::canonical(&(key, value), &mut bytes);
            assert_eq!(record_digest(key, value), xxh3_128(&bytes));
        }
    }
}
