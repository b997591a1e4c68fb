//! Manages the archive's period directories: which periods exist, which one receives writes, and which have expired.
//! Older periods are opened on demand. This module does not track missing records.

use std::{
    collections::BTreeMap,
    iter::Peekable,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, RwLock, Weak},
    thread,
    time::Duration,
};

use super::{
    ArchiveError, Indexed, Retention,
    db::Place,
    period::{Notes, Period},
};

/// The cache size of the newest period, which receives the writes.
const CACHE_BYTES: u64 = 32 << 20;
/// The cache size of each open older period.
const OLD_CACHE_BYTES: u64 = 4 << 20;
/// The interval of sled's background flush. A killed process loses at most the writes of one interval, and the log
/// still contains their entries.
const FLUSH_EVERY_MS: u64 = 1_000;
/// The delay between attempts to open a period. sled releases its lock shortly after the database is dropped.
const LOCK_POLL: Duration = Duration::from_millis(10);
const LOCK_POLLS: u32 = 200;
/// The extension of a period directory that is being removed.
const DROPPED: &str = "dropped";
/// The extension of a period directory whose database is corrupt.
const DAMAGED: &str = "damaged";

/// All periods of one archive.
pub(super) struct Periods {
    place: Place,
    dir: PathBuf,
    retention: Retention,
    /// `None` after the archive is closed.
    newest: RwLock<Option<Arc<Period>>>,
    /// The other periods, by start index.
    older: Mutex<BTreeMap<u64, Slot>>,
}

/// An older period.
#[derive(Default)]
struct Slot {
    open: Option<Arc<Period>>,
    /// Whether it was requested since the last call of [`Periods::close_idle`].
    is_used: bool,
    /// The previous handle. It is reused while a reader keeps it open, because sled cannot open a database twice.
    earlier: Weak<Period>,
}

impl Periods {
    /// Finds the periods in `dir` and opens the newest. If that period is corrupt, it is set aside and the previous one
    /// is opened.
    pub(super) fn open(
        place: Place,
        dir: &Path,
        retention: Retention,
    ) -> Result<Periods, ArchiveError> {
        let mut starts = Vec::new();
        for name in place.names(dir)? {
            if name.ends_with(DROPPED) {
                place.remove(dir, &name)?;
            }
            starts.extend(name.parse::<u64>());
        }
        starts.sort_unstable();
        let newest = loop {
            let start = starts.pop().unwrap_or(0);
            let opened = open_newest(&place, dir, start);
            match opened.and_then(|period| period.notes().map(|_| period)) {
                Err(error) if error.is_damage() => {
                    tracing::warn!(%error, start, "the latest part of the archive is corrupt; its records will be \
                         recovered from the log or another replica");
                    put_aside(&place, dir, start, DAMAGED)?;
                }
                opened => break opened?,
            }
        };
        // The newest period's directory entry may not be durable: it was created either just now, or by a process that
        // was killed before syncing it. A checkpoint syncs only the directory's contents before it allows the log to be
        // purged.
        place.sync_names(dir)?;
        let older = starts.into_iter().map(|start| (start, Slot::default())).collect();
        Ok(Periods {
            place,
            dir: dir.into(),
            retention,
            newest: RwLock::new(Some(Arc::new(newest))),
            older: Mutex::new(older),
        })
    }

    /// Returns the start indexes of all periods, oldest first.
    pub(super) fn starts(&self) -> Result<Vec<u64>, ArchiveError> {
        let newest = self.newest()?.start;
        let older = self.older();
        Ok(older.keys().copied().filter(|start| *start != newest).chain([newest]).collect())
    }

    /// Returns the start index of the period that contains entry `index`, even if that period does not exist yet.
    pub(super) fn start_of(&self, index: u64) -> Result<u64, ArchiveError> {
        let aligned = index - index % self.retention.period_entries;
        // The apply path calls this for every record. It must not wait for `older`, which is locked while an older
        // period is opened.
        let newest = self.newest()?.start;
        if index >= newest {
            return Ok(aligned.max(newest));
        }
        // An older period may have been created with a different `period_entries` setting.
        let known = self.starts()?.into_iter().rfind(|start| *start <= index);
        Ok(aligned.max(known.unwrap_or(0)))
    }

    /// Returns the first index after the period that starts at `start`.
    pub(super) fn end_of(&self, start: u64) -> u64 {
        let entries = self.retention.period_entries;
        let aligned = (start / entries + 1).saturating_mul(entries);
        // A period that started early shortens the previous period.
        let newest = self.newest().map_or(u64::MAX, |newest| newest.start);
        let older = self.older().keys().copied().find(|other| *other > start);
        let following = [Some(newest).filter(|newest| *newest > start), older];
        following.into_iter().flatten().fold(aligned, u64::min)
    }

    /// Whether a period that starts at `start` is within the retention limit.
    pub(super) fn is_kept(&self, start: u64) -> bool {
        self.newest().is_ok_and(|newest| start >= self.floor(newest.start))
    }

    /// Returns the newest period, which receives the writes.
    pub(super) fn newest(&self) -> Result<Arc<Period>, ArchiveError> {
        let newest = self.newest.read().expect("the lock is not poisoned");
        newest.clone().ok_or(ArchiveError::Closed)
    }

    /// Returns the period that starts at `start`, and creates it if it does not exist.
    pub(super) fn period(&self, start: u64) -> Result<Arc<Period>, ArchiveError> {
        let newest = self.newest()?;
        if newest.start == start {
            return Ok(newest);
        }
        let mut older = self.older();
        let slot = older.entry(start).or_default();
        slot.is_used = true;
        if let Some(open) = slot.open.clone().or_else(|| slot.earlier.upgrade()) {
            return Ok(open);
        }
        let open = Arc::new(open_older(&self.place, &self.dir, start)?);
        slot.open = Some(Arc::clone(&open));
        Ok(open)
    }

    /// Creates a new newest period and removes the expired periods. `notes` builds the new period's metadata from the
    /// start indexes of the retained periods.
    ///
    /// The previous period is synced first, because a restarting replica uses only the newest period's metadata to
    /// determine which entries it must take from the log again.
    pub(super) fn begin(
        &self,
        start: u64,
        notes: impl FnOnce(Vec<u64>) -> Notes,
    ) -> Result<Arc<Period>, ArchiveError> {
        let last = self.newest()?;
        last.sync()?;
        let gone = self.take_expendable(start, last.start);
        let kept = self.older().keys().copied().chain([last.start, start]).collect();
        let begun = Arc::new(open_newest(&self.place, &self.dir, start)?);
        begun.write([], &notes(kept))?;
        begun.sync()?;
        self.place.sync(&self.dir)?;
        tracing::info!(start, dropped = gone.len(), "started a new archive period");
        let slot = Slot { earlier: Arc::downgrade(&last), ..Slot::default() };
        self.older().insert(last.start, slot);
        *self.newest.write().expect("the lock is not poisoned") = Some(Arc::clone(&begun));
        drop(last);
        for start in gone {
            // Rename the directory first, so that a partially removed directory is not mistaken for a period.
            let aside = put_aside(&self.place, &self.dir, start, DROPPED)?;
            self.place.remove(&self.dir, &aside)?;
        }
        Ok(begun)
    }

    /// Sets a corrupt older period aside, and creates an empty period at the same index to receive a peer's records.
    pub(super) fn set_aside(&self, start: u64) -> Result<(), ArchiveError> {
        {
            let mut older = self.older();
            older.insert(start, Slot::default());
            put_aside(&self.place, &self.dir, start, DAMAGED)?;
        }
        self.begin_anew(start)
    }

    /// Recreates a missing older period as an empty period.
    pub(super) fn begin_anew(&self, start: u64) -> Result<(), ArchiveError> {
        self.period(start).map(drop)
    }

    /// Makes an older period durable.
    pub(super) fn sync(&self, start: u64) -> Result<(), ArchiveError> {
        let is_there = self.older().contains_key(&start);
        if is_there { self.period(start)?.sync() } else { Ok(()) }
    }

    /// Closes the older periods that nobody has requested since the last call. Each can hold several times its cache
    /// size, because sled keeps a page in each of 256 shards.
    pub(super) fn close_idle(&self) {
        let close = |slot: &mut Slot| {
            let is_used = std::mem::take(&mut slot.is_used);
            let period = slot.open.take_if(|_| !is_used)?;
            slot.earlier = Arc::downgrade(&period);
            Some(period)
        };
        // They are dropped after the lock is released.
        let _idle: Vec<_> = self.older().values_mut().filter_map(close).collect();
    }

    /// Closes all databases.
    pub(super) fn close(&self) {
        self.older().clear();
        let newest = self.newest.write().expect("the lock is not poisoned").take();
        if let Some(newest) = newest
            && let Err(error) = newest.flush()
        {
            tracing::warn!(%error, "cannot write the latest archive records; they will be rebuilt from the log");
        }
    }

    /// Unregisters and returns the periods that end at or before [`Periods::floor`]. `last`, which was the newest
    /// period until now, is kept until the next period starts.
    fn take_expendable(&self, newest: u64, last: u64) -> Vec<u64> {
        let floor = self.floor(newest);
        let mut older = self.older();
        let starts: Vec<u64> = older.keys().copied().chain([last, newest]).collect();
        let gone = starts.windows(2).filter(|pair| pair[1] <= floor).map(|pair| pair[0]);
        let gone: Vec<u64> = gone.filter(|start| *start != last).collect();
        older.retain(|start, _| !gone.contains(start));
        gone
    }

    /// Returns the first retained index. Periods that started early do not affect it, so all replicas retain the same
    /// entries.
    pub(super) fn floor(&self, newest: u64) -> u64 {
        let Retention { period_entries, periods } = self.retention;
        let aligned = newest - newest % period_entries;
        aligned.saturating_sub(period_entries.saturating_mul(periods - 1))
    }

    fn older(&self) -> MutexGuard<'_, BTreeMap<u64, Slot>> {
        self.older.lock().expect("the lock is not poisoned")
    }
}

fn folder(dir: &Path, start: u64) -> PathBuf {
    dir.join(start.to_string())
}

fn open_newest(place: &Place, dir: &Path, start: u64) -> Result<Period, ArchiveError> {
    Period::open(place, start, &folder(dir, start), CACHE_BYTES, Some(FLUSH_EVERY_MS))
}

/// Opens an older period. Waits for sled's lock, because the handle that wrote the period may have only just been
/// dropped.
fn open_older(place: &Place, dir: &Path, start: u64) -> Result<Period, ArchiveError> {
    let open = || Period::open(place, start, &folder(dir, start), OLD_CACHE_BYTES, None);
    for _ in 0..LOCK_POLLS {
        match open() {
            Err(error) if error.is_locked() => thread::sleep(LOCK_POLL),
            opened => return opened,
        }
    }
    open()
}

/// Renames a period's directory, replacing any directory that has the new name. Returns the new name.
fn put_aside(place: &Place, dir: &Path, start: u64, why: &str) -> Result<String, ArchiveError> {
    let aside = format!("{start}.{why}");
    place.remove(dir, &aside)?;
    place.rename(dir, &start.to_string(), &aside)?;
    Ok(aside)
}

type Records = Box<dyn Iterator<Item = Result<Indexed, ArchiveError>> + Send>;

/// Merges the records of several periods in key order. For a duplicate key, only the newest period's record is
/// returned.
#[derive(Default)]
pub(crate) struct Merged {
    /// Oldest first.
    periods: Vec<Peekable<Records>>,
}

impl Merged {
    pub(super) fn add(
        &mut self,
        records: impl Iterator<Item = Result<Indexed, ArchiveError>> + Send + 'static,
    ) {
        let records: Records = Box::new(records);
        self.periods.push(records.peekable());
    }

    /// Returns the position of the iterator whose next item is an error or has the smallest key.
    fn first(&mut self) -> Option<usize> {
        let mut first: Option<(usize, &[u8])> = None;
        for (position, records) in self.periods.iter_mut().enumerate() {
            match records.peek() {
                None => {}
                Some(Err(_)) => return Some(position),
                Some(Ok(item)) => {
                    let key = item.record.key.as_slice();
                    if first.is_none_or(|(_, least)| key <= least) {
                        first = Some((position, key));
                    }
                }
            }
        }
        first.map(|(position, _)| position)
    }
}

impl Iterator for Merged {
    type Item = Result<Indexed, ArchiveError>;

    fn next(&mut self) -> Option<Self::Item> {
        let position = self.first()?;
        let item = self.periods[position].next()?;
        if let Ok(item) = &item {
            for records in &mut self.periods[..position] {
                let key = &item.record.key;
                let same = |other: &Result<Indexed, _>| {
                    other.as_ref().is_ok_and(|other| other.record.key == *key)
                };
                while records.next_if(same).is_some() {}
            }
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread, time::Duration};

    use super::{Notes, Periods, Place, Retention};

    #[test]
    fn starting_a_period_early_does_not_change_retention() {
        let dir = tempfile::tempdir().unwrap();
        let retention = Retention { period_entries: 10, periods: 3 };
        let periods = Periods::open(Place::Folders, dir.path(), retention).unwrap();
        periods.begin(35, |_| Notes::default()).unwrap();
        assert!(periods.is_kept(10) && !periods.is_kept(9));
    }

    #[test]
    fn an_idle_period_is_closed_and_opens_again() {
        let dir = tempfile::tempdir().unwrap();
        let retention = Retention { period_entries: 10, periods: 3 };
        let periods = Periods::open(Place::Folders, dir.path(), retention).unwrap();
        periods.begin(10, |_| Notes::default()).unwrap();
        let old = std::sync::Arc::downgrade(&periods.period(0).unwrap());
        let is_open = [(); 2].map(|()| {
            periods.close_idle();
            old.upgrade().is_some()
        });
        assert_eq!((is_open, periods.period(0).unwrap().start), ([true, false], 0));
    }

    #[test]
    fn opening_an_older_period_does_not_block_apply() {
        let dir = tempfile::tempdir().unwrap();
        let retention = Retention { period_entries: 10, periods: 3 };
        let periods = Periods::open(Place::Folders, dir.path(), retention).unwrap();
        periods.begin(15, |_| Notes::default()).unwrap(); // Simulate a different `period_entries` setting.
        assert_eq!([3, 14, 15, 19].map(|index| periods.start_of(index).unwrap()), [0, 10, 15, 15]);
        let opening = periods.older();
        let (sender, answers) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(|| {
                for index in [15, 20, 34] {
                    sender.send(periods.start_of(index).unwrap()).unwrap();
                }
            });
            let patience = Duration::from_secs(60);
            let starts = [(); 3].map(|()| answers.recv_timeout(patience));
            drop(opening); // Otherwise, the test would hang on failure.
            assert_eq!(starts, [Ok(15), Ok(20), Ok(30)]);
        });
    }
}
