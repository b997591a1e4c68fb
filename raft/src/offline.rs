//! Reads the retained snapshots and entries from a stopped replica's data directory, or from a copy of it, for
//! `rowen replay`. This module does not write to the directory, start a replica or interpret entries.
//!
//! It keeps only the location of each entry (about 100 bytes per entry) and one segment at a time in memory.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use openraft::EntryPayload;

use crate::{
    ArchiveError, OfflineArchive, OpenError, archive, codec,
    disk::{self, FileLock},
    snapshots::{self, SnapshotFile},
    wal::{
        WalError,
        history::{self, OldSegment},
        record::{self, Parsed},
        recover::{self, Replay},
        state::LogContent,
        synced,
    },
};

/// The retained log and snapshots of a data directory.
pub struct OfflineLog {
    dir: PathBuf,
    /// A shared lock, which allows other readers but prevents a replica from starting. `None` if the directory is a
    /// copy without a lock file.
    _lock: Option<FileLock>,
    /// Oldest first.
    snapshots: Vec<SnapshotFile>,
    content: LogContent,
    segments: BTreeMap<u64, PathBuf>,
    damage: Option<String>,
}

/// The starting point of a replay, and the entries to apply.
pub struct OfflineReplay<'a> {
    /// The index and contents of the initial snapshot. If `None`, the replay starts from an empty state.
    pub snapshot: Option<(u64, Vec<u8>)>,
    /// The entries that follow the snapshot.
    pub entries: OfflineEntries<'a>,
    /// The last index to replay. It may belong to one of openraft's internal entries, which `entries` omits.
    pub until: u64,
}

/// An iterator over entries and their indexes, in log order. It omits openraft's internal (blank and membership)
/// entries.
pub struct OfflineEntries<'a> {
    log: &'a OfflineLog,
    next: u64,
    last: u64,
    /// The number and full contents of the most recently read segment.
    segment: Option<(u64, Vec<u8>)>,
}

/// Opens the data directory `dir` for reading. Fails if a replica is running there, or if the log is corrupt.
pub fn read_offline(dir: &Path) -> Result<OfflineLog, OpenError> {
    let lock = lock(dir)?;
    let log_dir = dir.join("log");
    let segments = segments(&log_dir)?;
    let synced = match fs::read(log_dir.join(synced::NAME)) {
        Ok(bytes) => synced::read_synced(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (0, 0),
        Err(error) => return Err(WalError::io("read", &log_dir.join(synced::NAME))(error).into()),
    };
    let mut log = OfflineLog {
        dir: dir.into(),
        _lock: lock,
        snapshots: snapshots(&dir.join("snapshots"))?,
        content: LogContent::default(),
        segments,
        damage: None,
    };
    log.scan(synced)?;
    Ok(log)
}

impl OfflineLog {
    /// Returns the index of each retained snapshot, oldest first.
    pub fn snapshots(&self) -> Vec<u64> {
        self.snapshots.iter().map(|file| file.index).collect()
    }

    /// Reads and verifies the snapshot at `index`.
    pub fn snapshot(&self, index: u64) -> Result<Option<Vec<u8>>, OpenError> {
        let Some(file) = self.snapshots.iter().rfind(|file| file.index == index) else {
            return Ok(None);
        };
        let path = self.dir.join("snapshots").join(file.name());
        let bytes = fs::read(&path).map_err(WalError::io("read", &path))?;
        let snapshot = snapshots::parse(&path, bytes)?.snapshot;
        Ok(Some(std::sync::Arc::unwrap_or_clone(snapshot)))
    }

    /// Returns the index of the first retained entry.
    pub fn first_index(&self) -> Option<u64> {
        self.content.first_index()
    }

    /// Returns the index of the last entry or of the newest snapshot, whichever is higher.
    pub fn last_index(&self) -> Option<u64> {
        let last = self.content.first_index().and(self.content.last()).map(|id| id.index());
        last.max(self.snapshots.last().map(|file| file.index))
    }

    /// Returns the last index that is known to be committed. Later entries may or may not be committed.
    pub fn committed(&self) -> Option<u64> {
        let committed = self.content.committed.map(|id| id.index());
        committed.max(self.snapshots.last().map(|file| file.index)).min(self.last_index())
    }

    /// Describes the torn tail of the log, if a power failure left one. All earlier entries are intact.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    /// Reads the archive records whose keys start with `prefix`. Each period is copied to a temporary directory and
    /// read there, because sled writes to every database that it opens.
    pub fn archive(&self, prefix: &[u8]) -> Result<OfflineArchive, ArchiveError> {
        archive::read_offline(&self.dir.join("archive"), prefix)
    }

    /// Returns the snapshot and entries that reproduce the state after entry `until`. The default is the last entry
    /// that is known to be committed, because the cluster may have discarded later entries.
    pub fn replay(&self, until: Option<u64>) -> Result<OfflineReplay<'_>, OpenError> {
        let last = self.last_index().unwrap_or(0);
        let until = until.or(self.committed()).unwrap_or(0);
        let refuse = |fix: String| Err(OpenError::Config { field: "until", fix });
        if until > last {
            return refuse(format!("the log ends at index {last}; use that index or a lower one"));
        }
        let base = self.snapshots.iter().rfind(|file| file.index <= until).map(|file| file.index);
        let from = base.map_or(0, |index| index + 1);
        let reaches = self.content.first_index().is_some_and(|first| first <= from);
        if from <= until && !reaches {
            return refuse(self.reach());
        }
        let snapshot = match base {
            Some(index) => self.snapshot(index)?.map(|bytes| (index, bytes)),
            None => None,
        };
        let entries = OfflineEntries { log: self, next: from, last: until, segment: None };
        Ok(OfflineReplay { snapshot, entries, until })
    }

    /// Returns the entries after `index`, up to the last entry that is known to be committed.
    pub fn after(&self, index: u64) -> Result<OfflineEntries<'_>, OpenError> {
        let last = self.committed().unwrap_or(0);
        match self.content.first_index() {
            Some(first) if first <= index + 1 && index < last => {
                Ok(OfflineEntries { log: self, next: index + 1, last, segment: None })
            }
            _ => Err(OpenError::Config { field: "from", fix: self.reach() }),
        }
    }

    /// Returns the oldest index from which the log can be replayed to its end: the index of a snapshot, or 0 for the
    /// initial empty state.
    pub fn oldest(&self) -> Option<u64> {
        let first = self.content.first_index()?;
        let begins = std::iter::once(0).chain(self.snapshots());
        begins.filter(|index| first <= index + 1).min()
    }

    /// Describes the available range, for the error when a caller requests purged entries.
    fn reach(&self) -> String {
        let first = self.content.first_index();
        let joins = |file: &&SnapshotFile| first.is_some_and(|first| first <= file.index + 1);
        match self.snapshots.iter().find(joins).or(self.snapshots.last()) {
            Some(file) => {
                format!("older entries were purged; set {} to {:?}", file.index, self.last_index())
            }
            None => "older entries were purged, and there is no snapshot".into(),
        }
    }

    fn scan(&mut self, synced: (u64, u64)) -> Result<(), OpenError> {
        let mut replay = Replay { keeps_purged: true, ..Replay::default() };
        let last = self.segments.keys().next_back().copied();
        for (number, path) in &self.segments {
            let file = disk::open_read_only(path).map_err(WalError::io("open", path))?;
            let bytes = recover::read_all(&*file, path)?;
            let is_last = last == Some(*number);
            if is_last && recover::is_unfinished(*number, &bytes, synced) {
                break;
            }
            let scan = replay.segment(*number, path, &file, &bytes)?;
            let Some(damage) = scan.damage else { continue };
            let start = damage.batch_start;
            let was_synced = (*number, start) < synced;
            let later = recover::has_later_batch(&bytes, start as usize, replay.next_batch());
            if !is_last || was_synced || later {
                return Err(damage.corrupt(path).into());
            }
            let (path, offset, why) = (path.display(), damage.offset, damage.why);
            self.damage = Some(format!("{path}, offset {offset}: torn: {why}"));
        }
        self.content = replay.content;
        Ok(())
    }
}

impl OfflineEntries<'_> {
    /// Reads the entry at the next index. Returns `None` for one of openraft's internal entries.
    fn read(&mut self) -> Result<Option<Vec<u8>>, OpenError> {
        let slot = self.log.content.range(self.next, self.next + 1).next();
        let at = slot.and_then(|slot| slot.at).expect("`replay` has scanned this entry");
        let path = &self.log.segments[&at.segment];
        if self.segment.as_ref().is_none_or(|(number, _)| *number != at.segment) {
            let bytes = fs::read(path).map_err(WalError::io("read", path))?;
            self.segment = Some((at.segment, bytes));
        }
        let (_, bytes) = self.segment.as_ref().expect("read above");
        let corrupt = |why: String| WalError::corrupt(path, at.offset, why);
        let Parsed::Record(record) = record::parse(bytes, at.offset as usize) else {
            return Err(corrupt("the file changed while it was being read".into()).into());
        };
        let entry = codec::read_entry(record.schema, record.body)
            .map_err(|error| corrupt(error.to_string()))?;
        Ok(match entry.payload {
            EntryPayload::Normal(bytes) => Some(bytes.0.to_vec()),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        })
    }
}

impl Iterator for OfflineEntries<'_> {
    type Item = Result<(u64, Vec<u8>), OpenError>;

    fn next(&mut self) -> Option<Self::Item> {
        while self.next <= self.last {
            let read = self.read();
            let index = self.next;
            self.next = if read.is_ok() { index + 1 } else { u64::MAX };
            if let Some(entry) = read.transpose() {
                return Some(entry.map(|bytes| (index, bytes)));
            }
        }
        None
    }
}

/// Takes a shared lock on the directory. Does not create the lock file, which a copy may lack.
fn lock(dir: &Path) -> Result<Option<FileLock>, OpenError> {
    let path = dir.join("LOCK");
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(WalError::io("open", &path)(error).into()),
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(FileLock(file))),
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked { dir: dir.display().to_string() }),
        Err(TryLockError::Error(error)) => Err(WalError::io("lock", &path)(error).into()),
    }
}

fn names(dir: &Path) -> Result<Vec<String>, WalError> {
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(WalError::io("list", dir)(error)),
    };
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().into_string());
    let names: io::Result<Vec<_>> = entries.map(name).collect();
    Ok(names.map_err(WalError::io("list", dir))?.into_iter().flatten().collect())
}

fn snapshots(dir: &Path) -> Result<Vec<SnapshotFile>, WalError> {
    let names = names(dir)?;
    let mut files: Vec<_> = names.iter().filter_map(|name| SnapshotFile::from_name(name)).collect();
    files.sort();
    Ok(files)
}

/// Lists the live segments, and the retained old segments that precede them without a gap.
fn segments(log_dir: &Path) -> Result<BTreeMap<u64, PathBuf>, WalError> {
    let old_dir = history::old_dir(log_dir);
    let old = names(&old_dir)?;
    let old = old.iter().filter_map(|name| OldSegment::from_name(name));
    let mut segments: BTreeMap<u64, PathBuf> =
        old.map(|old| (old.number, old_dir.join(old.name()))).collect();
    // `names` returns an empty list for a missing directory. Without this check, a path that is not a data directory
    // would look like an empty log.
    fs::metadata(log_dir).map_err(WalError::io("open", log_dir))?;
    let live = names(log_dir)?;
    let live = live.iter().filter_map(|name| name.strip_suffix(".wal")?.parse::<u64>().ok());
    let live: Vec<u64> = live.collect();
    segments
        .extend(live.iter().map(|number| (*number, log_dir.join(recover::segment_name(*number)))));
    let mut expected = segments.keys().next_back().copied().unwrap_or(0);
    let joined_from = segments.keys().rev().take_while(|number| {
        let joins = **number == expected;
        expected = expected.saturating_sub(1);
        joins
    });
    let joined_from = joined_from.last().copied().unwrap_or(0);
    match live.iter().find(|number| **number < joined_from) {
        Some(_) => {
            let path = log_dir.join(recover::segment_name(joined_from - 1));
            Err(WalError::corrupt(&path, 0, "this segment is missing".into()))
        }
        None => Ok(segments.split_off(&joined_from)),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{
        ReplicaConfig, ReplicaId,
        disk::RealDisk,
        replica::wal_options,
        types::{Entry, EntryBytes, log_id},
        wal::Wal,
    };

    #[test]
    fn replay_ends_at_the_last_committed_entry_by_default() {
        let dir = tempfile::tempdir().unwrap();
        let options = wal_options(&ReplicaConfig::new(ReplicaId(1), dir.path()));
        let wal = Wal::open(Arc::new(RealDisk::default()), options).unwrap();
        let entry = |index| {
            let payload = EntryPayload::Normal(EntryBytes(b"entry".as_slice().into()));
            Entry { log_id: log_id(1, index), payload }
        };
        wal.append((0..6).map(entry).collect(), Box::new(|written| written.unwrap())).unwrap();
        wal.save_committed(Some(log_id(1, 3)));
        futures::executor::block_on(wal.close());

        let log = read_offline(dir.path()).unwrap();
        assert_eq!((log.committed(), log.last_index()), (Some(3), Some(5)));
        let check = |until, expected: &[u64]| {
            let replay = log.replay(until).unwrap();
            assert_eq!(replay.until, *expected.last().unwrap());
            let indexes: Vec<u64> = replay.entries.map(|entry| entry.unwrap().0).collect();
            assert_eq!(indexes, expected, "until {until:?}");
        };
        check(None, &[0, 1, 2, 3]);
        check(Some(1), &[0, 1]);
        let after: Vec<u64> = log.after(1).unwrap().map(|entry| entry.unwrap().0).collect();
        assert_eq!((after, log.oldest()), (vec![2, 3], Some(0)));
        assert!(log.after(3).is_err(), "nothing is known to follow");
        check(Some(5), &[0, 1, 2, 3, 4, 5]);
    }
}
