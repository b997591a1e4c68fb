//! The archive stores the records that the state machine emits, and the log index up to which they have been written.
//! It is never the only copy, because it can be rebuilt from the log or from a peer. sled's `flush` does not fsync, so
//! the log is purged only up to a checkpoint that this module has synced itself. Records are opaque to the archive.
//!
//! Each value includes the index of the entry that wrote it, so copies can be merged in any order: the higher index
//! wins. The index also determines the record's *period*. A period is a directory with its own sled database, named
//! after its first index. sled never releases disk space, so old records are dropped by deleting their period's
//! directory. Periods are bounded by index rather than by time or size. As a result, replicas with the same
//! configuration hold the same records, and a peer's records can be assigned to periods regardless of how the peer
//! divides its own.
//!
//! Records are buffered in memory and written to sled in large batches, in key order. Buffering helps because sled
//! rewrites a whole page when a few of its records change, and records with adjacent keys (those of one job) arrive at
//! very different times. Killing the process loses no data, because the log retains every entry after the last
//! checkpoint. A sled write can take up to 200 ms, so [`Archive::spill`] writes while new records continue to be
//! buffered.

mod advice;
mod db;
mod digest;
mod missing;
mod offline;
mod pack;
mod period;
mod periods;
mod predecessor;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io,
    ops::{Deref, DerefMut, Range},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use rowen_planted::{Bug, planted};

pub use self::offline::OfflineArchive;
use self::{
    db::Place,
    digest::{RecordDigest, Trust},
    period::{Notes, Period, Sums},
    periods::{Merged, Periods},
};
pub(crate) use self::{missing::Missing, offline::read as read_offline};
use crate::disk::Disk;

/// A record in the archive. A later record with the same key replaces it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveRecord {
    /// The key by which the record is looked up and sorted.
    pub key: Vec<u8>,
    /// The opaque contents.
    pub value: Vec<u8>,
}

/// An error that prevents reading or writing the archive.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// sled returned an error.
    #[error("archive {}: {source}; {}", dir.display(), advice::for_sled(source))]
    Sled {
        /// The directory of the archive or period.
        dir: PathBuf,
        /// The underlying error.
        source: sled::Error,
    },
    /// A file system operation failed.
    #[error("archive {}: {source}", dir.display())]
    Io {
        /// The directory of the archive or period.
        dir: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The replica was shut down.
    #[error("the archive is closed")]
    Closed,
}

impl ArchiveError {
    /// Whether opening the database failed because another handle still holds its lock.
    pub(crate) fn is_locked(&self) -> bool {
        // sled reports this cause only in the error's text.
        matches!(self, ArchiveError::Sled { source: sled::Error::Io(error), .. }
            if error.to_string().contains("could not acquire lock"))
    }

    /// Whether the error indicates corrupt data.
    fn is_damage(&self) -> bool {
        use sled::Error::{Corruption, Unsupported};
        match self {
            ArchiveError::Sled { source: Corruption { .. } | Unsupported(_), .. } => true,
            ArchiveError::Sled { source: sled::Error::Io(error), .. } => {
                matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
            }
            _ => false,
        }
    }
}

impl From<ArchiveError> for io::Error {
    fn from(error: ArchiveError) -> io::Error {
        io::Error::other(error)
    }
}

/// The archive's retention policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Retention {
    /// The number of log entries in a period.
    pub(crate) period_entries: u64,
    /// The number of periods to keep, including the newest.
    pub(crate) periods: u64,
}

/// Records by key, with the index of the entry that wrote each.
type Records = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;

/// Buffered records that are not in a database yet. All of them belong to the newest period.
#[derive(Default)]
struct Waiting {
    /// Records that were added since the last database write began.
    new: Records,
    /// Records that the holder of [`Archive::turn`] is writing to the database.
    leaving: Arc<Records>,
}

impl Waiting {
    fn get(&self, key: &[u8]) -> Option<&(u64, Vec<u8>)> {
        self.new.get(key).or_else(|| self.leaving.get(key))
    }
}

/// The archive of one replica.
pub struct Archive {
    periods: Periods,
    /// The index of the next entry whose records the archive expects.
    next: AtomicU64,
    /// The value of `next` at the last checkpoint.
    synced: AtomicU64,
    waiting: RwLock<Waiting>,
    /// The archive's mutable metadata. Applying an entry needs this lock, so only a [`Turn`], which is rare, holds it
    /// during a database write. Acquire it before `waiting`.
    writing: Mutex<Writing>,
    /// Serializes database writes. Acquire it before `writing`.
    turn: Mutex<()>,
    /// Computes a record's contribution to the state's digest. It is set once, before any entry is applied.
    record_digest: OnceLock<RecordDigest>,
}

#[derive(Default)]
struct Writing {
    missing: Missing,
    /// The number of gaps detected so far. A fetch that began before the latest detection does not close any gap,
    /// because the records that it merged may have been lost.
    times_torn: u64,
    /// The state's digest of all records written so far, or `None` if the state has no digest yet.
    sum: Option<u128>,
    /// The state's digest at the start of each period, where known.
    sums: Sums,
    trust: Trust,
    /// Older periods that have unsynced records from a peer.
    dirty: Vec<u64>,
    waiting_bytes: usize,
}

/// Exclusive access to the databases that also blocks new records. It is required to start a period, record a gap or
/// merge a peer's records.
struct Turn<'a> {
    writing: MutexGuard<'a, Writing>,
    _turn: MutexGuard<'a, ()>,
}

impl Deref for Turn<'_> {
    type Target = Writing;

    fn deref(&self) -> &Writing {
        &self.writing
    }
}

impl DerefMut for Turn<'_> {
    fn deref_mut(&mut self) -> &mut Writing {
        &mut self.writing
    }
}

impl Writing {
    fn miss(&mut self, entries: Range<u64>) {
        self.missing = self.missing.with(entries);
        self.times_torn += 1;
    }
}

/// Buffered records that are being written to the database, with the metadata for the same batch.
struct Leaving {
    period: Arc<Period>,
    records: Arc<Records>,
    /// The index of the first entry that this batch does not cover.
    next: u64,
    missing: Missing,
    sum: Option<u128>,
}

/// A record with the index of the entry that wrote it.
#[derive(Debug)]
pub(crate) struct Indexed {
    pub(crate) index: u64,
    pub(crate) record: ArchiveRecord,
}

impl Archive {
    /// Returns the value of the record with `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ArchiveError> {
        if let Some((_, value)) = self.waiting().get(key) {
            return Ok(Some(value.clone()));
        }
        // Search the newest period first, because a later record with the same key is never in an older period.
        for start in self.periods.starts()?.into_iter().rev() {
            let Some(period) = self.open_or_set_aside(start)? else { continue };
            match period.get(key) {
                Ok(Some((_, value))) => return Ok(Some(value)),
                Ok(None) => {}
                Err(error) => self.judge(start, error)?,
            }
        }
        Ok(None)
    }

    /// Returns the records whose keys start with `prefix`, in key order.
    pub fn scan(
        &self,
        prefix: &[u8],
    ) -> Result<
        impl Iterator<Item = Result<ArchiveRecord, ArchiveError>> + Send + use<>,
        ArchiveError,
    > {
        Ok(self.scan_indexed(prefix)?.map(|item| item.map(|indexed| indexed.record)))
    }

    /// Returns the records of all entries up to and including `index`, in key order. Records of later entries are
    /// skipped, including those that are added during the scan.
    pub fn scan_until(
        &self,
        index: u64,
    ) -> Result<
        impl Iterator<Item = Result<ArchiveRecord, ArchiveError>> + Send + use<>,
        ArchiveError,
    > {
        let known =
            move |item: &Result<Indexed, _>| !matches!(item, Ok(item) if item.index > index);
        Ok(self.scan_indexed(b"")?.filter(known).map(|item| item.map(|indexed| indexed.record)))
    }

    /// Returns the index of the last entry that the archive has processed.
    pub fn applied(&self) -> Option<u64> {
        self.next.load(Ordering::Acquire).checked_sub(1)
    }

    /// Whether any records still have to be fetched from a peer, because this replica installed a snapshot or lost a
    /// period.
    pub fn has_gap(&self) -> Result<bool, ArchiveError> {
        Ok(!self.missing()?.is_empty())
    }

    /// Returns the index ranges of the entries whose records are missing.
    pub fn gaps(&self) -> Result<Vec<Range<u64>>, ArchiveError> {
        Ok(self.missing()?.ranges().to_vec())
    }

    pub(crate) fn missing(&self) -> Result<Missing, ArchiveError> {
        self.periods.newest()?;
        Ok(self.writing().missing.clone())
    }

    pub(crate) fn open(dir: &Path, retention: Retention) -> Result<Archive, ArchiveError> {
        Archive::open_in(Place::Folders, dir, retention)
    }

    /// Like [`Archive::open`], on a simulated disk.
    pub(crate) fn open_simulated(
        disk: Arc<dyn Disk>,
        dir: &Path,
        retention: Retention,
    ) -> Result<Archive, ArchiveError> {
        Archive::open_in(Place::Simulated(disk), dir, retention)
    }

    fn open_in(place: Place, dir: &Path, retention: Retention) -> Result<Archive, ArchiveError> {
        let periods = Periods::open(place, dir, retention)?;
        let starts = periods.starts()?;
        let mut notes = periods.newest()?.notes()?;
        // The newest period has no metadata if the process crashed right after creating it. In that case, use the
        // metadata of the previous period.
        for start in starts.iter().rev().skip(1) {
            if notes.next.is_none() {
                notes = periods.period(*start)?.notes()?;
            }
        }
        let archive = Archive {
            periods,
            next: AtomicU64::new(notes.next.unwrap_or(0)),
            synced: AtomicU64::new(0),
            waiting: RwLock::default(),
            writing: Mutex::new(Writing {
                missing: notes.missing.unwrap_or_default(),
                sum: notes.sum,
                sums: notes.sums,
                ..Writing::default()
            }),
            turn: Mutex::default(),
            record_digest: OnceLock::new(),
        };
        let lost = |start: &&u64| !starts.contains(start) && archive.periods.is_kept(**start);
        for start in notes.periods.iter().filter(lost) {
            tracing::warn!(
                start,
                "part of the archive is missing; fetching it from another replica"
            );
            archive.periods.begin_anew(*start)?;
            let end = archive.periods.end_of(*start);
            archive.note_gap(*start..end, &mut archive.turn())?;
        }
        Ok(archive)
    }

    /// Buffers the records of the entries up to and including `upto`, until [`Archive::spill`] writes them. Records of
    /// entries that were already processed are skipped. `digest` is the state's digest after entry `upto`.
    pub(crate) fn write(
        &self,
        upto: u64,
        records: Vec<Indexed>,
        digest: Option<u128>,
    ) -> Result<(), ArchiveError> {
        let next = self.next.load(Ordering::Acquire);
        if upto < next {
            return Ok(());
        }
        let kept = |index: u64| !planted(Bug::ArchiveLoses) || !index.is_multiple_of(100);
        let new = records.into_iter().filter(|item| item.index >= next && kept(item.index));
        let newest = self.periods.newest()?.start;
        let begins_at_known_sum = if self.periods.start_of(upto)? > newest {
            let mut turn = self.turn();
            self.write_over_an_end(new, &mut turn)?;
            self.count(next..upto + 1, digest, &mut turn)?
        } else {
            let mut writing = self.writing();
            self.take(new, &mut writing);
            self.count(next..upto + 1, digest, &mut writing)?
        };
        if begins_at_known_sum { Ok(()) } else { self.end_period_at(upto + 1) }
    }

    /// Buffers records that belong to the newest period.
    fn take(&self, records: impl IntoIterator<Item = Indexed>, writing: &mut Writing) {
        let mut waiting = self.waiting.write().expect("the lock is not poisoned");
        for Indexed { index, record } in records {
            self.add(writing, &record);
            writing.waiting_bytes += record.key.len() + record.value.len();
            waiting.new.insert(record.key, (index, record.value));
        }
    }

    /// Buffers records that may cross a period boundary, and starts new periods as needed.
    fn write_over_an_end(
        &self,
        records: impl Iterator<Item = Indexed>,
        turn: &mut Turn,
    ) -> Result<(), ArchiveError> {
        for item in records {
            let start = self.periods.start_of(item.index)?;
            if start > self.periods.newest()?.start {
                self.write_out(turn)?;
                self.next.store(item.index, Ordering::Release);
                self.reach(start, turn)?;
            }
            self.take([item], turn);
        }
        Ok(())
    }

    /// Returns the size of the buffered records that [`Archive::spill`] would write.
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.writing().waiting_bytes
    }

    /// Writes the buffered records to the newest period, without blocking new records.
    pub(crate) fn spill(&self) -> Result<(), ArchiveError> {
        self.write_waiting().map(drop)
    }

    fn write_waiting(&self) -> Result<Leaving, ArchiveError> {
        let _turn = self.lock_turn();
        let leaving = self.take_leave(&mut self.writing())?;
        self.let_go(&leaving)?;
        Ok(leaving)
    }

    /// Records that the state skipped to index `upto` by installing a snapshot, and marks the records of the skipped
    /// entries as missing. `digest` is the state's digest at `upto`.
    pub(crate) fn skip_to(&self, upto: u64, digest: Option<u128>) -> Result<(), ArchiveError> {
        let mut writing = self.turn();
        let next = self.next.load(Ordering::Acquire);
        if upto < next {
            return Ok(());
        }
        tracing::warn!(
            from = next,
            upto,
            "the archive is missing records; fetching them from another replica"
        );
        self.write_out(&mut writing)?;
        writing.miss(next..upto + 1);
        writing.sum = None; // The digest is unknown at any period boundary inside the gap.
        let period = self.reach(self.periods.start_of(upto)?, &mut writing)?;
        writing.sum = digest;
        let (next, missing, sum) = (Some(upto + 1), Some(writing.missing.clone()), digest);
        period.write([], &Notes { next, missing, sum, ..Notes::default() })?;
        self.next.store(upto + 1, Ordering::Release);
        Ok(())
    }

    /// Makes all records written so far durable. Afterward, [`Archive::is_synced_to`] reports how far the log may be
    /// purged.
    pub(crate) fn checkpoint(&self) -> Result<(), ArchiveError> {
        let Leaving { period, next, .. } = self.write_waiting()?;
        period.sync()?;
        self.synced.fetch_max(next, Ordering::AcqRel);
        self.periods.close_idle();
        Ok(())
    }

    /// Whether a checkpoint covers all entries up to and including `index`.
    pub(crate) fn is_synced_to(&self, index: u64) -> bool {
        self.synced.load(Ordering::Acquire) > index
    }

    /// Merges records from a peer. If two records have the same key, the higher index wins. Records of expired periods
    /// are skipped.
    pub(crate) fn merge(&self, mut items: Vec<Indexed>) -> Result<(), ArchiveError> {
        let mut writing = self.turn();
        self.write_out(&mut writing)?;
        // Skip the records of entries that this replica has yet to apply itself.
        let next = self.next.load(Ordering::Acquire);
        items.retain(|item| item.index < next);
        items.sort_by_key(|item| item.index);
        while let Some(first) = items.first() {
            let start = self.periods.start_of(first.index)?;
            let newest = self.periods.newest()?.start;
            let end = if start == newest { u64::MAX } else { self.periods.end_of(start) };
            let rest = items.split_off(items.partition_point(|item| item.index < end));
            if start >= newest {
                // The state's digest at the start of a period that is created here is unknown.
                let sum = writing.sum.take_if(|_| start > newest);
                let reached = self.reach(start, &mut writing)?;
                writing.sum = writing.sum.or(sum);
                reached.merge(items)?;
            } else if self.periods.is_kept(start) {
                self.merge_older(start, items, &mut writing)?;
            }
            items = rest;
        }
        writing.dirty.sort_unstable();
        writing.dirty.dedup();
        Ok(())
    }

    /// Merges records into an older period. If the period is corrupt, it is replaced with an empty one and the call
    /// still fails: records that this fetch merged earlier are lost, so the fetch must not close the gap. The next
    /// fetch refills the period.
    fn merge_older(
        &self,
        start: u64,
        items: Vec<Indexed>,
        writing: &mut Turn,
    ) -> Result<(), ArchiveError> {
        let merged = self.periods.period(start).and_then(|period| {
            period.merge(items)?;
            period.flush()
        });
        if let Err(error) = &merged
            && error.is_damage()
        {
            self.replace_damaged(start, error, writing)?;
        }
        merged?;
        writing.dirty.push(start);
        Ok(())
    }

    /// Returns the number of gaps detected so far. A fetch reads this value before it starts, and passes it to
    /// [`Archive::filled`].
    pub(crate) fn times_torn(&self) -> u64 {
        self.writing().times_torn
    }

    /// Completes a fetch that merged all of a peer's records, and returns whether the archive is now complete. Only the
    /// gaps that the peer also has remain. If a gap was detected after `times_torn` was read, no gap is closed, because
    /// fetched records may have been lost with a replaced period.
    pub(crate) fn filled(
        &self,
        peer_lacks: &Missing,
        times_torn: u64,
    ) -> Result<bool, ArchiveError> {
        let mut writing = self.turn();
        if times_torn == writing.times_torn {
            // Sync the records before closing the gap. Otherwise, a crash could lose them and nothing would fetch them
            // again.
            for start in std::mem::take(&mut writing.dirty) {
                self.periods.sync(start)?;
                writing.trust.forget(start);
            }
            writing.missing = writing.missing.and(peer_lacks);
            let (periods, missing) = (self.periods.starts()?, Some(writing.missing.clone()));
            self.periods.newest()?.write([], &Notes { periods, missing, ..Notes::default() })?;
        }
        Ok(writing.missing.is_empty())
    }

    pub(crate) fn scan_indexed(&self, prefix: &[u8]) -> Result<Merged, ArchiveError> {
        // Read the buffers first, so that a record that is concurrently written to the database is seen twice instead
        // of being missed.
        let found = |records: &Records| {
            let found = records.range(prefix.to_vec()..);
            let found = found.take_while(|(key, _)| key.starts_with(prefix));
            let found = found.map(|(key, (index, value))| {
                let record = ArchiveRecord { key: key.clone(), value: value.clone() };
                Ok(Indexed { index: *index, record })
            });
            found.collect::<Vec<_>>().into_iter()
        };
        let (leaving, new) = {
            let waiting = self.waiting();
            (found(&waiting.leaving), found(&waiting.new))
        };
        let mut merged = Merged::default();
        for start in self.periods.starts()? {
            if let Some(period) = self.open_or_set_aside(start)? {
                merged.add(period.scan(prefix));
            }
        }
        merged.add(leaving);
        merged.add(new);
        Ok(merged)
    }

    /// Closes the databases, so that they can be reopened. A scan in progress keeps its databases open.
    pub(crate) fn close(&self) {
        if let Err(error) = self.spill() {
            tracing::warn!(%error, "cannot write the latest archive records; they will be rebuilt from the log");
        }
        self.periods.close();
    }

    /// Writes the buffered records to the newest period while new records are blocked.
    fn write_out(&self, turn: &mut Turn) -> Result<(), ArchiveError> {
        let leaving = self.take_leave(turn)?;
        self.let_go(&leaving)
    }

    /// Moves the buffered records from `new` to `leaving`, where they remain visible to readers. The caller must hold
    /// `turn`.
    fn take_leave(&self, writing: &mut Writing) -> Result<Leaving, ArchiveError> {
        let mut waiting = self.waiting.write().expect("the lock is not poisoned");
        let mut records = std::mem::take(&mut waiting.new);
        if !waiting.leaving.is_empty() {
            // These records remain from a failed database write.
            let older = Arc::unwrap_or_clone(std::mem::take(&mut waiting.leaving));
            let newer = std::mem::replace(&mut records, older);
            records.extend(newer);
        }
        waiting.leaving = Arc::new(records);
        writing.waiting_bytes = 0;
        Ok(Leaving {
            period: self.periods.newest()?,
            records: Arc::clone(&waiting.leaving),
            next: self.next.load(Ordering::Acquire),
            missing: writing.missing.clone(),
            sum: writing.sum,
        })
    }

    /// Writes records to the database and removes them from the buffer.
    fn let_go(&self, leaving: &Leaving) -> Result<(), ArchiveError> {
        let records =
            leaving.records.iter().map(|(key, (index, value))| (&**key, *index, &**value));
        // Write the records and the metadata in one batch, so that they are atomic across a crash.
        let notes = Notes {
            next: Some(leaving.next),
            missing: Some(leaving.missing.clone()),
            sum: leaving.sum,
            ..Notes::default()
        };
        leaving.period.write(records, &notes)?;
        // Clear the buffer only after the write, so that readers always find each record in at least one place.
        self.waiting.write().expect("the lock is not poisoned").leaving = Arc::default();
        Ok(())
    }

    fn waiting(&self) -> RwLockReadGuard<'_, Waiting> {
        self.waiting.read().expect("the lock is not poisoned")
    }

    /// Returns the newest period, after creating one at `start` if that index is later than every period's start.
    fn reach(&self, start: u64, writing: &mut Turn) -> Result<Arc<Period>, ArchiveError> {
        let newest = self.periods.newest()?;
        if start <= newest.start {
            return Ok(newest);
        }
        let next = self.next.load(Ordering::Acquire);
        let sum = writing.sum;
        newest.write([], &Notes { next: Some(next), sum, ..Notes::default() })?;
        writing.sums.extend(sum.map(|sum| (start, sum)));
        // Expired records no longer count as missing.
        writing.missing = writing.missing.and(&Missing::from(self.periods.floor(start)));
        let missing = Some(writing.missing.clone());
        let sums = &mut writing.sums;
        let begun = self.periods.begin(start, |periods| {
            sums.retain(|start, _| periods.contains(start));
            Notes { next: Some(next), missing, sum, periods, sums: sums.clone() }
        })?;
        // `begin` has synced everything before the new period.
        self.synced.fetch_max(next, Ordering::AcqRel);
        Ok(begun)
    }

    /// Opens a period. If an older period is corrupt, sets it aside to be fetched from a peer and returns `None`.
    fn open_or_set_aside(&self, start: u64) -> Result<Option<Arc<Period>>, ArchiveError> {
        match self.periods.period(start) {
            Ok(period) => Ok(Some(period)),
            Err(error) => self.judge(start, error).map(|()| None),
        }
    }

    fn judge(&self, start: u64, error: ArchiveError) -> Result<(), ArchiveError> {
        if !error.is_damage() || start >= self.periods.newest()?.start {
            return Err(error);
        }
        self.replace_damaged(start, &error, &mut self.turn())
    }

    fn replace_damaged(
        &self,
        start: u64,
        error: &ArchiveError,
        writing: &mut Turn,
    ) -> Result<(), ArchiveError> {
        tracing::warn!(%error, start, "part of the archive is corrupt; fetching it from another replica");
        self.periods.set_aside(start)?;
        self.note_gap(start..self.periods.end_of(start), writing)
    }

    fn note_gap(&self, range: Range<u64>, writing: &mut Turn) -> Result<(), ArchiveError> {
        writing.miss(range);
        let missing = Some(writing.missing.clone());
        self.periods.newest()?.write([], &Notes { missing, ..Notes::default() })
    }

    fn writing(&self) -> MutexGuard<'_, Writing> {
        self.writing.lock().expect("the lock is not poisoned")
    }

    fn turn(&self) -> Turn<'_> {
        let _turn = self.lock_turn();
        Turn { writing: self.writing(), _turn }
    }

    fn lock_turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().expect("the lock is not poisoned")
    }
}
