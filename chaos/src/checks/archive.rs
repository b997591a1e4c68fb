//! Compares each replica's archive with the records that apply emitted. The archive must contain every record within
//! retention and no record that was never emitted, and each job's event history must be complete.

use std::ops::Range;

use rowen_api::v1;
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::{JobId, codec},
    scheduler::jobs::JobEvent,
};

use crate::{
    checks::{invariant::Invariant, log::Control},
    world::{World, message::ReplicaAt, setup::Timing},
};

/// The maximum number of events that a replica returns for a job.
const STORY_LINES: usize = 100;

impl World {
    /// Checks the archive of one replica.
    pub(crate) fn check_archive(&mut self, at: ReplicaAt) {
        if self.group.seats[at].shell.is_some() {
            let found = self.archive_differs(at);
            let found = found.map(|what| format!("the archive of replica {at}: {what}"));
            self.context.check(Invariant::SnapshotReplays, found);
        }
    }

    /// Checks that after convergence, no archive lacks records that another archive has.
    pub(crate) fn check_gaps(&mut self) {
        let alike = self.archives_are_alike();
        let found = (!alike)
            .then(|| "an archive is missing records that another archive contains".to_owned());
        self.context.check(Invariant::SnapshotReplays, found);
        if self.gaps().flatten().next().is_some() {
            self.count("records gone with their replicas", None);
        }
    }

    /// Whether all archives lack the same records: none, or those that were lost with their replicas.
    pub(crate) fn archives_are_alike(&self) -> bool {
        let mut gaps = self.gaps();
        let first = gaps.next();
        gaps.all(|others| Some(&others) == first.as_ref())
    }

    /// Returns each archive's gaps within the range that all replicas retain.
    fn gaps(&self) -> impl Iterator<Item = Vec<Range<u64>>> {
        let floor = floor(&self.timing, self.truth.last());
        let shells = self.group.seats.iter().filter_map(|seat| seat.shell.as_ref());
        let gaps = shells.map(|shell| shell.replica().archive().gaps().unwrap_or_default());
        gaps.map(move |gaps| {
            let kept = gaps.into_iter().map(|gap| gap.start.max(floor)..gap.end);
            kept.filter(|gap| !gap.is_empty()).collect()
        })
    }

    fn archive_differs(&self, at: ReplicaAt) -> Option<String> {
        let archive = self.group.seats[at].shell.as_ref()?.replica().archive();
        let (applied, gaps) = (archive.applied()?, archive.gaps().ok()?);
        // Use the end of the whole log, not this replica's last index. The replica may have fetched its records from a
        // peer that was further ahead and had already expired another period.
        let floor = floor(&self.timing, self.truth.last());
        let must = |index: &u64| {
            (floor..=applied).contains(index) && !gaps.iter().any(|gap| gap.contains(index))
        };
        let records = match archive.scan(b"") {
            Ok(records) => records,
            Err(error) => return Some(error.to_string()),
        };
        let mut kept = self.control.kept.iter().peekable();
        for record in records {
            let record = match record {
                Ok(record) => record,
                Err(error) => return Some(error.to_string()),
            };
            while let Some((key, (index, _))) = kept.next_if(|(key, _)| **key < record.key) {
                if must(index) {
                    return Some(missing(key, *index, applied));
                }
            }
            match kept.next_if(|(key, _)| **key == record.key) {
                None => return Some(format!("{} was never archived", name(&record.key))),
                // Until a gap is filled, the archive keeps the record that an entry in the gap has replaced.
                Some((_, (index, _)))
                    if gaps.iter().any(|gap| gap.contains(index))
                        && (self.control.replaced)
                            .contains(&(record.key.clone(), record.value.clone())) => {}
                Some((_, (index, value))) if *index <= applied && *value != record.value => {
                    return Some(format!(
                        "{} of #{index} differs from the original",
                        name(&record.key)
                    ));
                }
                Some(_) => {}
            }
        }
        let rest = kept.find(|(_, (index, _))| must(index));
        rest.map(|(key, (index, _))| missing(key, *index, applied))
    }

    /// Checks the event history that a replica returned for a job.
    pub(crate) fn check_story(&mut self, at: ReplicaAt, job: JobId, told: &v1::Job) {
        let (index, floor) = (told.index, floor(&self.timing, self.truth.last()));
        let story = story(&self.control, job);
        let events = told.events.iter().map(|event| {
            let why = event.why.clone().unwrap_or_default();
            (event.index, event.at_ms, codes(&why.code, &why.event))
        });
        let events: Vec<_> = events.collect();
        // A replica that caught up from a snapshot may not have the complete history yet.
        let shell = self.group.seats[at].shell.as_ref();
        let whole = shell.is_some_and(|s| s.replica().archive().has_gap().is_ok_and(|gap| !gap));
        let must = story.iter().filter(|(at, ..)| (floor..=index).contains(at));
        let wrong = events.iter().find(|event| !story.contains(event));
        let room = events.len() < STORY_LINES;
        let missing = must.clone().find(|event| !events.contains(event));
        let order = events.windows(2).find(|pair| pair[0].0 > pair[1].0);
        let found = match (wrong, missing, order) {
            (Some(event), ..) => Some(format!("never happened: {event:?}")),
            (_, Some(event), _) if whole && room => Some(format!("is missing: {event:?}")),
            (.., Some(pair)) => Some(format!("is out of order: {pair:?}")),
            _ => None,
        };
        let found = found.map(|what| format!("the event history of job {job} at #{index}: {what}"));
        self.context.check(Invariant::StreamsOrdered, found);
    }
}

/// Returns the first index whose records a replica retains after applying the log up to `applied`.
pub(crate) fn floor(timing: &Timing, applied: u64) -> u64 {
    let entries = timing.archive_period_entries;
    (applied - applied % entries).saturating_sub(entries * (timing.archive_retain - 1))
}

/// Returns a job's events without their messages, which contain names that may have changed since.
fn story(control: &Control, job: JobId) -> Vec<(u64, u64, v1::Reason)> {
    let words = Words::new(control.core.cluster(), Reader::Everything);
    let row = control.core.cluster().jobs().get(job);
    let prefix = Cluster::story_prefix(job);
    let lines = control.kept.range(prefix.clone()..);
    let lines = lines.take_while(|(key, _)| key.starts_with(&prefix));
    let events = lines.map(|(_, (_, value))| {
        let event: JobEvent = codec::decode(value).expect("apply wrote the record");
        let told = words.event(row, &event.what);
        (event.index, event.at_ms, codes(told.code, told.event))
    });
    events.collect()
}

fn codes(code: &str, event: &str) -> v1::Reason {
    v1::Reason { code: code.to_owned(), event: event.to_owned(), ..v1::Reason::default() }
}

fn missing(key: &[u8], index: u64, applied: u64) -> String {
    format!("it has applied #{applied} but is missing {} of #{index}", name(key))
}

fn name(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
