//! The events for which a job requests mail with Slurm's `--mail-type`, and the record of one message to send. It never
//! composes or sends a message.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{Earlier, JobId},
    scheduler::jobs::{Job, JobSpec},
};

/// An event for which a job can request mail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MailEvent {
    /// An attempt has received its nodes.
    Begin,
    /// The job has finished.
    End,
    /// The job has failed. This replaces `End`.
    Fail,
    /// An attempt has ended, and the job will run again.
    Requeue,
    /// A dependency can never be satisfied.
    InvalidDependency,
    /// The attempt has used half of its time limit.
    Limit50,
    /// The attempt has used 80% of its time limit.
    Limit80,
    /// The attempt has used 90% of its time limit.
    Limit90,
    /// The attempt has reached its time limit.
    Limit,
    /// The job has received an idle warning. Every job that requests any mail is told.
    Idle,
}

impl MailEvent {
    fn bit(self) -> u16 {
        if self == MailEvent::Idle { ARRAY_TASKS << 1 } else { 1 << self as u16 }
    }
}

/// The events before the time limit, with their percentages of it.
const SHARES: [(MailEvent, u64); 3] =
    [(MailEvent::Limit50, 50), (MailEvent::Limit80, 80), (MailEvent::Limit90, 90)];

/// A message that the leader has to send. It is stored in the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mail {
    /// The job, array or array task that the message describes.
    pub job: JobId,
    /// The reason for the message.
    pub event: MailEvent,
    /// The time of the event.
    pub at_ms: u64,
    /// The job's attempt at that time, or 0.
    pub attempt: u32,
    /// When that attempt received its nodes. `None` if the job has finished while it was waiting.
    pub bound_ms: Option<u64>,
    /// When the job last entered the queue.
    pub queued_ms: u64,
}

/// A set of the words of `--mail-type`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MailTypes(u16);

/// The word for each bit of [`MailTypes`]. The events come first, in the order of [`MailEvent`].
const WORDS: [&str; 10] = [
    "BEGIN",
    "END",
    "FAIL",
    "REQUEUE",
    "INVALID_DEPEND",
    "TIME_LIMIT_50",
    "TIME_LIMIT_80",
    "TIME_LIMIT_90",
    "TIME_LIMIT",
    "ARRAY_TASKS",
];
const ALL: u16 = 0b1_1111;
const ARRAY_TASKS: u16 = 1 << 9;

impl MailTypes {
    /// The Slurm attribute that lists a job's types.
    pub const ATTRIBUTE: &str = "mail-type";

    /// Parses a list that is separated by commas, and also returns its unknown words. `NONE` clears the earlier words.
    pub fn parse(list: &str) -> (MailTypes, Vec<&str>) {
        let (mut bits, mut unknown) = (0, Vec::new());
        for word in list.split(',').map(str::trim).filter(|word| !word.is_empty()) {
            let is = |known: &str| word.eq_ignore_ascii_case(known);
            match WORDS.into_iter().position(is) {
                Some(bit) => bits |= 1 << bit,
                None if is("ALL") => bits |= ALL,
                None if is("NONE") => bits = 0,
                None if is("STAGE_OUT") => {} // Rowen has no burst buffers, so the event never occurs
                None => unknown.push(word),
            }
        }
        (MailTypes(bits), unknown)
    }

    /// The types that a job has requested.
    pub fn of(spec: &JobSpec) -> MailTypes {
        let list = spec.run.slurm.get(MailTypes::ATTRIBUTE);
        list.map(|list| MailTypes::parse(list).0).unwrap_or_default()
    }

    /// The words in the set.
    pub fn words(self) -> Vec<&'static str> {
        (0..WORDS.len()).filter(|bit| self.0 & (1 << bit) != 0).map(|bit| WORDS[bit]).collect()
    }

    pub(crate) fn has(self, event: MailEvent) -> bool {
        self.0 & event.bit() != 0
    }

    pub(crate) fn wants(self, event: MailEvent) -> bool {
        self.has(event) || (event == MailEvent::Idle && self.0 != 0)
    }

    pub(crate) fn is_for_each_task(self) -> bool {
        self.0 & ARRAY_TASKS != 0
    }

    pub(crate) fn insert(&mut self, event: MailEvent) {
        self.0 |= event.bit();
    }

    pub(crate) fn remove(&mut self, event: MailEvent) {
        self.0 &= !event.bit();
    }
}

/// The Slurm attribute with the value of `--mail-user`.
pub const MAIL_USER: &str = "mail-user";
/// Marks the attributes of a job that requests mail, but was not described with Slurm's options.
pub const MAIL_ONLY: &str = "mail-only";
const MAX_RECIPIENTS: usize = 8;
const MAX_ADDRESS_BYTES: usize = 254;

/// Whether `list` consists of a few user names or addresses that are separated by commas.
///
/// This is stricter than RFC 5322, because mail programs interpret a recipient that starts with `-`, `|`, `+` or `.`,
/// or that contains `/`, as an option, a command or a file.
pub fn is_recipient_list(list: &str) -> bool {
    let is_part = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c))
    };
    let is_address =
        |address: &str| address.len() <= MAX_ADDRESS_BYTES && address.splitn(2, '@').all(is_part);
    list.split(',').count() <= MAX_RECIPIENTS && list.split(',').all(is_address)
}

impl Job {
    /// The next requested event before the time limit of the running attempt, and its time.
    pub(crate) fn next_limit_mail(&self) -> Option<(MailEvent, u64)> {
        let (running_ms, limit_ms) = self.limit_from_ms().zip(self.spec.time_limit_ms)?;
        let wanted = MailTypes::of(&self.spec);
        let (event, percent) =
            SHARES.into_iter().find(|(event, _)| wanted.has(*event) && !self.mailed.has(*event))?;
        Some((event, running_ms + limit_ms * percent / 100))
    }
}

impl Cluster {
    /// The key in `serve.toml` that enables mail.
    pub const MAIL_SETTING: &str = "mail_program";

    /// Whether the cluster sends mail, which it does if a replica has reported a mail program.
    pub fn sends_mail(&self) -> bool {
        self.has(Earlier::Mail)
            && self.replicas.values().any(|one| one.settings.contains_key(Cluster::MAIL_SETTING))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_those_of_slurm() {
        let words = |list| MailTypes::parse(list).0.words().join(",");
        assert_eq!(words("all"), "BEGIN,END,FAIL,REQUEUE,INVALID_DEPEND");
        assert_eq!(words("BEGIN,None, time_limit_80,,Stage_Out"), "TIME_LIMIT_80");
        assert_eq!(MailTypes::parse("END,ABORT").1, ["ABORT"]);
    }

    #[test]
    fn every_set_survives_its_words() {
        for types in (0..1 << WORDS.len()).map(MailTypes) {
            assert_eq!(MailTypes::parse(&types.words().join(",")), (types, Vec::new()));
        }
    }

    #[test]
    fn a_recipient_is_never_an_option_a_file_or_a_command() {
        for valid in ["ann", "_x", "ann.lee+gpu@cs.example.org,ben-2"] {
            assert!(is_recipient_list(valid), "{valid}");
        }
        let (long, many) = ("a".repeat(255), ["a"; 9].join(","));
        for invalid in ["", "a,", "-a", "a,-b", "+a", ".a", "a@", "a@-b", "a@b@c", &long, &many] {
            assert!(!is_recipient_list(invalid), "{invalid}");
        }
        for character in " \t\r\n\0|/\\$`'\"<>;&!%*~(=é".chars() {
            assert!(!is_recipient_list(&format!("a{character}b@example.org")), "{character:?}");
        }
    }
}
