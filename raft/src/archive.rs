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

mod db;
mod digest;
mod missing;
mod offline;
mod pack;
mod period;
mod periods;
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

/// One record for keeping. A later record with the same key replaces it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ArchiveRecord {
    /// What it is found and sorted by.
    pub key: Vec<u8>,
    /// What is kept.
    pub value: Vec<u8>,
}

/// Why the archive cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// sled refused.
    #[error("archive {}: {source}; remove that directory to fetch it again from a peer", dir.display())]
    Sled {
        /// Where it lies.
        dir: PathBuf,
        /// What sled said.
        source: sled::Error,
    },
    /// A file of it could not be synced.
    #[error("archive {}: {source}", dir.display())]
    Io {
        /// Where it lies.
        dir: PathBuf,
        /// What the disk said.
        source: io::Error,
    },
    /// The replica was shut down.
    #[error("the archive is closed")]
    Closed,
}

impl ArchiveError {
    /// Whether sled refused because another handle on the database is still open.
    pub(crate) fn is_locked(&self) -> bool {
        // sled gives the cause as text alone.
        matches!(self, ArchiveError::Sled { source: sled::Error::Io(error), .. }
            if error.to_string().contains("could not acquire lock"))
    }

    /// Whether what was written can no longer be read.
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

/// How far back the archive reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Retention {
    /// How many entries of the log share a period.
    pub(crate) period_entries: u64,
    /// How many periods are kept, the one being written included.
    pub(crate) periods: u64,
}

/// Records by key, with the index of the entry that wrote each.
type Records = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;

/// Records that are not in a database yet. All belong to the newest period.
#[derive(Default)]
struct Waiting {
    /// Records that came in since the last write to the database.
    new: Records,
    /// Records that are being written to the database, by the holder of [`Archive::turn`].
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
    /// One more than the last index whose records are in.
    next: AtomicU64,
    /// The value of `next` at the last checkpoint.
    synced: AtomicU64,
    waiting: RwLock<Waiting>,
    /// What is known of the records so far. Applying an entry needs this lock, so it is not held
    /// while a database is written to, except by a [`Turn`], which is rare. It is taken before
    /// `waiting`.
    writing: Mutex<Writing>,
    /// Held while a database is written to; taken before `writing`.
    turn: Mutex<()>,
    /// What a record adds to the state's digest. It is set once, before any entry is applied.
    record_digest: OnceLock<RecordDigest>,
}

#[derive(Default)]
struct Writing {
    missing: Missing,
    /// How often records were found to be missing. A fetch that began before such a find may have
    /// lost what it brought, so it does not close the gap.
    times_torn: u64,
    /// The state's digest of all records that were written; `None`: the state keeps none yet.
    sum: Option<u128>,
    /// That digest at the beginning of each period for which it is known.
    sums: Sums,
    trust: Trust,
    /// Older periods that took records from a peer and were not synced since.
    dirty: Vec<u64>,
    waiting_bytes: usize,
}

/// The right to write to the databases while no record can come in. It is needed where a period
/// begins, where records were found to be missing, and where a peer's records come in.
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

/// Records on their way from memory to the database.
struct Leaving {
    period: Arc<Period>,
    records: Arc<Records>,
    /// One more than the index of the last entry whose records are in.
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
    /// The value under `key`.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ArchiveError> {
        if let Some((_, value)) = self.waiting().get(key) {
            return Ok(Some(value.clone()));
        }
        // The newest period comes first: a later record of the same key lies in the same period or
        // in a later one.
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

    /// The records whose keys begin with `prefix`, in key order.
    pub fn scan(
        &self,
        prefix: &[u8],
    ) -> Result<
        impl Iterator<Item = Result<ArchiveRecord, ArchiveError>> + Send + use<>,
        ArchiveError,
    > {
        Ok(self.scan_indexed(prefix)?.map(|item| item.map(|indexed| indexed.record)))
    }

    /// The records of all entries up to `index`, in key order. Records that come in meanwhile are
    /// left out.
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

    /// The last index whose records are in.
    pub fn applied(&self) -> Option<u64> {
        self.next.load(Ordering::Acquire).checked_sub(1)
    }

    /// Whether records are missing, because this replica caught up by snapshot or lost a period,
    /// and has not fetched them from a peer yet.
    pub fn has_gap(&self) -> Result<bool, ArchiveError> {
        Ok(!self.missing()?.is_empty())
    }

    /// The entries whose records are missing, as ranges of indexes.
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
        // The newest period has no notes if the process died right after it began the period. The
        // notes of the period before it then count.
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

    /// Takes the records of the entries up to `upto` into memory, from where [`Archive::spill`]
    /// writes them out. Records that the archive has already are left out. `digest` is the state's,
    /// after the last of these entries.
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

    /// Keeps records of the newest period in memory.
    fn take(&self, records: impl IntoIterator<Item = Indexed>, writing: &mut Writing) {
        let mut waiting = self.waiting.write().expect("the lock is not poisoned");
        for Indexed { index, record } in records {
            self.add(writing, &record);
            writing.waiting_bytes += record.key.len() + record.value.len();
            waiting.new.insert(record.key, (index, record.value));
        }
    }

    /// Takes records of which some belong to a period that has not begun.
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

    /// How many bytes of records wait in memory for [`Archive::spill`].
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.writing().waiting_bytes
    }

    /// Writes the records that wait to the newest period, while others come in.
    pub(crate) fn spill(&self) -> Result<(), ArchiveError> {
        self.write_waiting().map(drop)
    }

    fn write_waiting(&self) -> Result<Leaving, ArchiveError> {
        let _turn = self.lock_turn();
        let leaving = self.take_leave(&mut self.writing())?;
        self.let_go(&leaving)?;
        Ok(leaving)
    }

    /// Notes that the state jumped to `upto` by a snapshot, where its digest is `digest`. The
    /// records of the entries between are missing here.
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
        writing.sum = None; // the digest at the beginning of a period within the gap is not known
        let period = self.reach(self.periods.start_of(upto)?, &mut writing)?;
        writing.sum = digest;
        let (next, missing, sum) = (Some(upto + 1), Some(writing.missing.clone()), digest);
        period.write([], &Notes { next, missing, sum, ..Notes::default() })?;
        self.next.store(upto + 1, Ordering::Release);
        Ok(())
    }

    /// Makes the records that were written so far durable. [`Archive::is_synced_to`] then says how
    /// far the log may be purged.
    pub(crate) fn checkpoint(&self) -> Result<(), ArchiveError> {
        let Leaving { period, next, .. } = self.write_waiting()?;
        period.sync()?;
        self.synced.fetch_max(next, Ordering::AcqRel);
        Ok(())
    }

    /// Whether the records of all entries up to `index` are on the medium.
    pub(crate) fn is_synced_to(&self, index: u64) -> bool {
        self.synced.load(Ordering::Acquire) > index
    }

    /// Takes records of a peer. Of two records with one key, the one with the greater index wins.
    /// Records of periods that are too old to be kept are left out.
    pub(crate) fn merge(&self, mut items: Vec<Indexed>) -> Result<(), ArchiveError> {
        let mut writing = self.turn();
        self.write_out(&mut writing)?;
        // Records of later entries are left out: this replica has still to apply those entries
        // itself.
        let next = self.next.load(Ordering::Acquire);
        items.retain(|item| item.index < next);
        items.sort_by_key(|item| item.index);
        while let Some(first) = items.first() {
            let start = self.periods.start_of(first.index)?;
            let newest = self.periods.newest()?.start;
            let end = if start == newest { u64::MAX } else { self.periods.end_of(start) };
            let rest = items.split_off(items.partition_point(|item| item.index < end));
            if start >= newest {
                // The state's digest at the beginning of that period is not known.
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

    /// Merges records into an older period. A damaged one is put aside, and the call fails all the
    /// same: records that this fetch merged into it before are gone with it, so the rest of the
    /// fetch must not close the gap. The next fetch begins the period anew.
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

    /// How often a gap was noted. A fetch asks this before it begins and passes it to
    /// [`Archive::filled`].
    pub(crate) fn times_torn(&self) -> u64 {
        self.writing().times_torn
    }

    /// Ends a fetch: all records of a peer were merged, except those that it lacks itself. If a gap
    /// was noted after `times_torn` was asked, nothing counts as filled, because a period that was
    /// put aside meanwhile took fetched records with it. Returns whether the archive is whole now.
    pub(crate) fn filled(
        &self,
        peer_lacks: &Missing,
        times_torn: u64,
    ) -> Result<bool, ArchiveError> {
        let mut writing = self.turn();
        if times_torn == writing.times_torn {
            // The records are synced before the gap is closed: a gap that is forgotten is never
            // filled.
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
        // The records in memory are read first. One that moves to the database meanwhile is then
        // found twice, not missed.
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

    /// Closes the databases, so that they can be opened again. A scan that is under way keeps its
    /// own open.
    pub(crate) fn close(&self) {
        if let Err(error) = self.spill() {
            tracing::warn!(%error, "cannot write the latest archive records; they will be rebuilt from the log");
        }
        self.periods.close();
    }

    /// Writes the waiting records to the newest period, while no new one can come in.
    fn write_out(&self, turn: &mut Turn) -> Result<(), ArchiveError> {
        let leaving = self.take_leave(turn)?;
        self.let_go(&leaving)
    }

    /// Moves the waiting records from `new` to `leaving`, where readers still find them. The caller
    /// holds `turn`.
    fn take_leave(&self, writing: &mut Writing) -> Result<Leaving, ArchiveError> {
        let mut waiting = self.waiting.write().expect("the lock is not poisoned");
        let mut records = std::mem::take(&mut waiting.new);
        if !waiting.leaving.is_empty() {
            // An earlier write to the database failed and left these.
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

    /// Writes records to the database and forgets them in memory.
    fn let_go(&self, leaving: &Leaving) -> Result<(), ArchiveError> {
        let records =
            leaving.records.iter().map(|(key, (index, value))| (&**key, *index, &**value));
        // Records and notes go in one batch: after a crash, either both are there or neither is.
        let notes = Notes {
            next: Some(leaving.next),
            missing: Some(leaving.missing.clone()),
            sum: leaving.sum,
            ..Notes::default()
        };
        leaving.period.write(records, &notes)?;
        // Only now are they dropped from memory, so that a reader finds each record in one of the
        // two places.
        self.waiting.write().expect("the lock is not poisoned").leaving = Arc::default();
        Ok(())
    }

    fn waiting(&self) -> RwLockReadGuard<'_, Waiting> {
        self.waiting.read().expect("the lock is not poisoned")
    }

    /// The period to write to for an entry whose period begins at `start`. If that is later than
    /// all others, the period is begun.
    fn reach(&self, start: u64, writing: &mut Turn) -> Result<Arc<Period>, ArchiveError> {
        let newest = self.periods.newest()?;
        if start <= newest.start {
            return Ok(newest);
        }
        let next = self.next.load(Ordering::Acquire);
        let sum = writing.sum;
        newest.write([], &Notes { next: Some(next), sum, ..Notes::default() })?;
        writing.sums.extend(sum.map(|sum| (start, sum)));
        // Records that are too old to be kept no longer count as missing.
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

    /// Opens a period. `None`: it is an older one that is damaged, and was put aside to be fetched
    /// from a peer.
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
