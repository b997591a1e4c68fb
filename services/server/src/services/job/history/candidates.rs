//! Chooses the IDs that a search of the history has to read, newest first.

use std::collections::BTreeSet;

use rowen_raft::Archive;
use rowen_state::{
    Cluster,
    model::{Feature, JobId},
    scheduler::{
        accounting::day_of,
        jobs::{HistoryIndex, Job},
    },
};
use tonic::Status;

use crate::storage::archive::archive_status;

/// How many IDs are read at once, before another search gets its turn.
const TOGETHER: u64 = 512;
/// For 0.6.0: that release did not index the jobs that ended. A search that includes its time ends at the first job
/// that was submitted this long before the requested time, so a job that took longer may be missing.
const LONGEST_MS: u64 = 90 * DAY_MS;
const DAY_MS: u64 = 86_400_000;

/// The IDs that remain: first those from an index, and then all from `next` down.
pub(crate) struct Candidates {
    listed: Option<Box<dyn Iterator<Item = Result<JobId, Status>> + Send>>,
    next: u64,
    since_ms: u64,
    /// Whether every job that ended at or after `since_ms` is indexed.
    is_indexed: bool,
}

impl Candidates {
    /// The jobs up to `highest` that may have ended since `since_ms`, and may belong to one of `users` if there are any.
    pub(crate) fn new(
        archive: &Archive,
        view: &Cluster,
        highest: u64,
        since_ms: u64,
        users: &[&str],
    ) -> Result<Self, Status> {
        let (last_unindexed, until_ms) = *view.meta().unindexed;
        let has_index = view.has(Feature::HistoryIndex);
        let is_indexed = has_index && (last_unindexed.0 == 0 || since_ms > until_ms);
        let mut all = Candidates { listed: None, next: highest, since_ms, is_indexed };
        let mut prefixes: Vec<_> =
            users.iter().map(|name| HistoryIndex::user_prefix(name)).collect();
        prefixes.dedup();
        if has_index && !prefixes.is_empty() {
            all.next = if is_indexed { 0 } else { highest.min(last_unindexed.0) };
            all.list(archive, prefixes, all.next + 1..=highest)?;
        }
        Ok(all)
    }

    /// Keeps only these IDs. Call this before the first batch.
    pub(crate) fn only(&mut self, ids: BTreeSet<JobId>, highest: u64) {
        let ids = ids.into_iter().rev().filter(move |id| id.0 <= highest);
        self.listed = Some(Box::new(ids.map(Ok)));
        self.next = 0;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listed.is_none() && self.next == 0
    }

    /// Drops all remaining IDs.
    pub(crate) fn clear(&mut self) {
        (self.listed, self.next) = (None, 0);
    }

    /// The next IDs, and whether they are consecutive instead of listed.
    pub(crate) fn batch(&mut self, view: &Cluster) -> Result<(Vec<JobId>, bool), Status> {
        if let Some(listed) = &mut self.listed {
            let ids: Vec<JobId> = listed.take(TOGETHER as usize).collect::<Result<_, _>>()?;
            self.listed.take_if(|_| ids.len() < TOGETHER as usize);
            return Ok((ids, false));
        }
        let last = view.issued_job_up_to(self.next);
        // A batch ends at a gap, so that skipped IDs are not mistaken for the end of the archive.
        let gap_end = view.job_gaps().map(|gap| *gap.end()).rfind(|end| *end < last);
        self.next = last.saturating_sub(TOGETHER).max(gap_end.unwrap_or(0));
        Ok(((self.next + 1..=last).rev().map(JobId).collect(), true))
    }

    /// Whether reading consecutive IDs can stop at this job. A task has a new ID, but the time of its array.
    pub(crate) fn is_too_old(&self, job: &Job) -> bool {
        let slack_ms = if self.is_indexed { self.since_ms % DAY_MS } else { LONGEST_MS };
        job.submitted_ms < self.since_ms.saturating_sub(slack_ms) && job.task_of.is_none()
    }

    /// Continues with only those jobs up to `highest` that ended on a later day than they were submitted.
    pub(crate) fn skip_to_overnight(
        &mut self,
        archive: &Archive,
        view: &Cluster,
        highest: u64,
    ) -> Result<(), Status> {
        self.clear();
        let days = (day_of(self.since_ms)..=day_of(view.now_ms())).filter(|_| self.is_indexed);
        self.list(archive, days.map(HistoryIndex::overnight_prefix).collect(), 1..=highest)
    }

    fn list(
        &mut self,
        archive: &Archive,
        prefixes: Vec<Vec<u8>>,
        ids: std::ops::RangeInclusive<u64>,
    ) -> Result<(), Status> {
        let (since_ms, mut lists) = (self.since_ms, Vec::new());
        for prefix in prefixes {
            let ids = ids.clone();
            let records = archive.scan(&prefix).map_err(archive_status)?;
            let own = records.filter_map(move |record| {
                let read = record.map(|record| HistoryIndex::read(&record.key, &record.value));
                let wanted = |(id, ended_ms): (JobId, u64)| {
                    (ids.contains(&id.0) && ended_ms >= since_ms).then_some(id)
                };
                read.map(|read| read.and_then(wanted)).map_err(archive_status).transpose()
            });
            lists.push(own.peekable());
        }
        let merged = std::iter::from_fn(move || {
            let heads = lists
                .iter_mut()
                .filter_map(|list| Some(list.peek()?.as_ref().map_or(u64::MAX, |id| id.0)));
            let newest = heads.max()?;
            let is_newest =
                |head: &Result<JobId, Status>| head.as_ref().map_or(u64::MAX, |id| id.0) == newest;
            lists.iter_mut().filter_map(|list| list.next_if(is_newest)).reduce(|first, _| first)
        });
        self.listed = Some(Box::new(merged));
        Ok(())
    }
}
