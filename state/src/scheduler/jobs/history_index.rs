//! The archive's lists of finished jobs, with which a search by user or by time skips the other jobs.
//!
//! IDs follow the order of submission. A search by time therefore reads back to the start of its first day, and needs
//! a list only for the earlier jobs that ended since then.

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    Cluster,
    model::{Feature, JobId, Outcome, Record},
    scheduler::{accounting::day_of, jobs::Job},
};

/// The keys and values of the lists. Under each prefix, the newest job comes first.
pub struct HistoryIndex;

impl HistoryIndex {
    /// The prefix of a user's or submitter's jobs. It also has those of other users with a similar name.
    pub fn user_prefix(name: &str) -> Vec<u8> {
        let own = name.rsplit('/').next().unwrap_or(name);
        [b"user/", &xxh3_64(own.as_bytes()).to_be_bytes()[..]].concat()
    }

    /// The prefix of the jobs that ended on a day, and were submitted before it.
    pub fn overnight_prefix(day: u32) -> Vec<u8> {
        [b"overnight/", &day.to_be_bytes()[..]].concat()
    }

    /// The job in a record of either list, and the time of its end.
    pub fn read(key: &[u8], value: &[u8]) -> Option<(JobId, u64)> {
        Some((
            JobId(!u64::from_be_bytes(*key.last_chunk()?)),
            u64::from_be_bytes(*value.last_chunk()?),
        ))
    }

    pub(crate) fn add(cluster: &Cluster, job: &Job, outcome: &mut Outcome) {
        if !cluster.has(Feature::HistoryIndex) || job.spec.is_replica() {
            return;
        }
        let now_ms = cluster.meta.now_ms;
        let mut prefixes = Vec::from(
            [&job.user, &cluster.user_of_job(job).name].map(|name| HistoryIndex::user_prefix(name)),
        );
        prefixes.dedup();
        if day_of(job.submitted_ms) < day_of(now_ms) {
            prefixes.push(HistoryIndex::overnight_prefix(day_of(now_ms)));
        }
        outcome.records.extend(prefixes.into_iter().map(|mut key| {
            key.extend((!job.id.0).to_be_bytes());
            Record { key, value: now_ms.to_be_bytes().into() }
        }));
    }
}
