//! The archive's storage backend: sled, or on a simulated disk, a map that is written in full at each flush. It does
//! not interpret records.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    ops::Bound,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock},
    thread,
    time::{Duration, Instant},
};

use sled::IVec;

use super::{ArchiveError, predecessor};
use crate::disk::{Disk, RealDisk};

/// How long to wait for the lock of a database that this process has just closed.
const LET_GO: Duration = Duration::from_secs(5);

/// Where databases are stored.
pub(super) enum Place {
    /// One directory per database, on the real file system.
    Folders,
    /// One file per database, on a simulated disk.
    Simulated(Arc<dyn Disk>),
}

/// The key-value database of one period.
pub(super) enum Db {
    /// The lock excludes writes from a search for a predecessor, because they can split a leaf between its steps.
    Sled(sled::Db, RwLock<()>),
    Simulated(MapDb),
}

/// A map on a simulated disk. As with sled, unflushed changes are lost when the process exits.
pub(super) struct MapDb {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    map: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
}

pub(super) type Change = (Vec<u8>, Vec<u8>);

/// Opens a sled database. A database that this process has just closed stays locked until its old pages are freed,
/// which a reader of another database can delay. This function therefore frees pages and retries.
pub(super) fn open_sled(config: &sled::Config) -> sled::Result<sled::Db> {
    let give_up = Instant::now() + LET_GO;
    loop {
        match config.open() {
            Err(sled::Error::Io(error))
                if error.to_string().contains("could not acquire lock")
                    && Instant::now() < give_up =>
            {
                free_old_pages(1);
                thread::sleep(Duration::from_millis(10));
            }
            opened => return opened,
        }
    }
}

impl Place {
    /// Opens or creates the database at `path`. `flush_every_ms` is the interval of sled's background flush, which
    /// limits how much a killed process can lose. `None` disables the background flush.
    pub(super) fn open(
        &self,
        path: &Path,
        cache_bytes: u64,
        flush_every_ms: Option<u64>,
    ) -> Result<Db, ArchiveError> {
        let sled = |source| ArchiveError::Sled { dir: path.into(), source };
        match self {
            Place::Folders => {
                fs::create_dir_all(path).map_err(|error| io_error(path, error))?;
                let config = sled::Config::new().path(path).cache_capacity(cache_bytes);
                open_sled(&config.flush_every_ms(flush_every_ms))
                    .map(|db| Db::Sled(db, RwLock::default()))
                    .map_err(sled)
            }
            Place::Simulated(disk) => {
                let map = read(&**disk, path).map_err(|error| sled(error.into()))?;
                let (disk, map) = (Arc::clone(disk), Mutex::new(map));
                Ok(Db::Simulated(MapDb { disk, path: path.into(), map }))
            }
        }
    }

    /// Lists the contents of `dir`, and creates the directory if it does not exist.
    pub(super) fn names(&self, dir: &Path) -> Result<Vec<String>, ArchiveError> {
        let names = match self {
            Place::Folders => {
                let made = RealDisk::default().create_dir(dir);
                made.and_then(|()| fs::read_dir(dir)).and_then(|entries| {
                    let name =
                        |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
                    entries.map(|entry| entry.map(name)).collect()
                })
            }
            Place::Simulated(disk) => disk.create_dir(dir).and_then(|()| disk.list(dir)),
        };
        names.map_err(|error| io_error(dir, error))
    }

    pub(super) fn rename(&self, dir: &Path, from: &str, to: &str) -> Result<(), ArchiveError> {
        let renamed = match self {
            Place::Folders => fs::rename(dir.join(from), dir.join(to)),
            Place::Simulated(disk) => disk.rename(&dir.join(from), &dir.join(to)),
        };
        renamed.map_err(|error| io_error(dir, error))
    }

    /// Removes a database if it exists.
    pub(super) fn remove(&self, dir: &Path, name: &str) -> Result<(), ArchiveError> {
        let path = dir.join(name);
        let removed = match self {
            Place::Folders if path.exists() => fs::remove_dir_all(path),
            Place::Simulated(disk) => match is_there(&**disk, &path) {
                Ok(true) => disk.remove(&path),
                absent => absent.map(drop),
            },
            Place::Folders => Ok(()),
        };
        removed.map_err(|error| io_error(dir, error))
    }

    /// Syncs the directory entries of `dir`, but not the contents of its databases.
    pub(super) fn sync_names(&self, dir: &Path) -> Result<(), ArchiveError> {
        let synced = match self {
            Place::Folders => File::open(dir).and_then(|dir| dir.sync_all()),
            Place::Simulated(disk) => disk.sync_dir(dir),
        };
        synced.map_err(|error| io_error(dir, error))
    }

    /// Syncs `dir` and everything in it.
    pub(super) fn sync(&self, dir: &Path) -> Result<(), ArchiveError> {
        let synced = match self {
            Place::Folders => sync_tree(dir),
            Place::Simulated(disk) => disk.sync_dir(dir),
        };
        synced.map_err(|error| io_error(dir, error))
    }
}

impl Db {
    pub(super) fn get(&self, key: impl AsRef<[u8]>) -> sled::Result<Option<IVec>> {
        match self {
            Db::Sled(db, _) => db.get(key),
            Db::Simulated(db) => {
                Ok(db.map().get(key.as_ref()).map(|value| value.as_slice().into()))
            }
        }
    }

    /// Applies all changes atomically, even across a crash.
    pub(super) fn apply(&self, changes: Vec<Change>) -> sled::Result<()> {
        match self {
            Db::Sled(db, lock) => {
                let mut batch = sled::Batch::default();
                let count = changes.len();
                changes.into_iter().for_each(|(key, value)| batch.insert(key, value));
                let applied = {
                    let _alone = lock.write();
                    db.apply_batch(batch)
                };
                free_old_pages(count);
                applied
            }
            Db::Simulated(db) => {
                db.map().extend(changes);
                Ok(())
            }
        }
    }

    /// Returns the last item whose key is less than or equal to `key`.
    pub(super) fn last_up_to(&self, key: &[u8]) -> sled::Result<Option<(IVec, IVec)>> {
        match self {
            Db::Sled(db, lock) => {
                let _unchanged = lock.read();
                predecessor::last_up_to(db, key)
            }
            Db::Simulated(db) => Ok(db.map().range(..=key.to_vec()).next_back().map(shared)),
        }
    }

    /// Returns the first item whose key is greater than `key`.
    pub(super) fn first_after(&self, key: &[u8]) -> sled::Result<Option<(IVec, IVec)>> {
        let after = (Bound::Excluded(key), Bound::Unbounded);
        match self {
            Db::Sled(db, _) => db.range::<&[u8], _>(after).next().transpose(),
            Db::Simulated(db) => Ok(db.map().range::<[u8], _>(after).next().map(shared)),
        }
    }

    /// Returns the items whose keys are greater than or equal to `key`.
    pub(super) fn scan_from(&self, key: &[u8]) -> Scan {
        match self {
            Db::Sled(db, _) => Scan::Sled(Box::new(db.range(key..))),
            Db::Simulated(db) => {
                let found: Vec<_> = db.map().range(key.to_vec()..).map(shared).collect();
                Scan::Simulated(found.into_iter())
            }
        }
    }

    pub(super) fn scan_prefix(&self, prefix: Vec<u8>) -> Scan {
        match self {
            Db::Sled(db, _) => Scan::Sled(Box::new(db.scan_prefix(prefix))),
            Db::Simulated(db) => {
                let map = db.map();
                let found =
                    map.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
                Scan::Simulated(found.map(shared).collect::<Vec<_>>().into_iter())
            }
        }
    }

    pub(super) fn flush(&self) -> sled::Result<()> {
        match self {
            Db::Sled(db, _) => db.flush().map(drop),
            Db::Simulated(db) => Ok(db.write()?),
        }
    }

    /// Makes all changes durable. `path` is the path at which the database was opened.
    pub(super) fn sync(&self, path: &Path) -> Result<(), ArchiveError> {
        self.flush().map_err(|source| ArchiveError::Sled { dir: path.into(), source })?;
        match self {
            // sled's flush does not fsync.
            Db::Sled(..) => sync_tree(path).map_err(|error| io_error(path, error)),
            Db::Simulated(_) => Ok(()),
        }
    }
}

/// An iterator over keys and values, in key order.
pub(super) enum Scan {
    Sled(Box<sled::Iter>),
    Simulated(std::vec::IntoIter<(IVec, IVec)>),
}

impl Iterator for Scan {
    type Item = sled::Result<(IVec, IVec)>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Scan::Sled(found) => found.next(),
            Scan::Simulated(found) => found.next().map(Ok),
        }
    }
}

fn shared((key, value): (&Vec<u8>, &Vec<u8>)) -> (IVec, IVec) {
    (key.as_slice().into(), value.as_slice().into())
}

/// Frees the old page copies that each change in a batch leaves to crossbeam-epoch's garbage collector. One collection
/// frees at most 512 of them, and a batch of any size counts as only one operation toward the next collection. Without
/// this function, the garbage grows by gigabytes per hour.
fn free_old_pages(changes: usize) {
    for _ in 0..=changes / 64 {
        crossbeam_epoch::pin().flush();
    }
}

impl MapDb {
    fn map(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Vec<u8>>> {
        self.map.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> io::Result<()> {
        // Hold the lock until the end, because concurrent writers would use the same temporary file.
        let map = self.map();
        let mut bytes = Vec::new();
        for (key, value) in map.iter() {
            for part in [key, value] {
                let length = u32::try_from(part.len()).map_err(io::Error::other)?;
                bytes.extend_from_slice(&length.to_le_bytes());
                bytes.extend_from_slice(part);
            }
        }
        let temporary = self.path.with_extension("tmp");
        let file = self.disk.create(&temporary)?;
        file.write_at(&bytes, 0)?;
        file.sync_data()?;
        self.disk.rename(&temporary, &self.path)?;
        self.disk.sync_dir(folder_of(&self.path))
    }
}

fn read(disk: &dyn Disk, path: &Path) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    if !is_there(disk, path)? {
        return Ok(BTreeMap::new());
    }
    let file = disk.open(path)?;
    let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
    file.read_at(&mut bytes, 0)?;
    let mut rest = bytes.as_slice();
    let mut map = BTreeMap::new();
    while !rest.is_empty() {
        let key = take(&mut rest)?;
        map.insert(key, take(&mut rest)?);
    }
    Ok(map)
}

fn take(rest: &mut &[u8]) -> io::Result<Vec<u8>> {
    let cut_short =
        || io::Error::new(io::ErrorKind::InvalidData, "the simulated archive is truncated");
    let (length, after) = rest.split_first_chunk().ok_or_else(cut_short)?;
    let length = u32::from_le_bytes(*length) as usize;
    let (part, after) = after.split_at_checked(length).ok_or_else(cut_short)?;
    *rest = after;
    Ok(part.to_vec())
}

fn is_there(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let names = disk.list(folder_of(path))?;
    Ok(path.file_name().is_some_and(|name| names.iter().any(|there| name == there.as_str())))
}

fn folder_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn io_error(dir: &Path, source: io::Error) -> ArchiveError {
    ArchiveError::Io { dir: dir.into(), source }
}

/// Syncs `dir` and all files and directories below it.
fn sync_tree(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            match File::open(entry.path()) {
                Ok(file) => file.sync_data()?,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {} // sled replaced the file.
                Err(error) => return Err(error),
            }
        }
    }
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
        thread,
        time::Duration,
    };

    use super::Place;

    #[test]
    fn a_predecessor_is_found_while_leaves_split() {
        let dir = tempfile::tempdir().unwrap();
        let db = Place::Folders.open(dir.path(), 1 << 20, None).unwrap();
        let key = |id: u64, index: u64| [id.to_be_bytes(), (!index).to_be_bytes()].concat();
        db.apply(vec![(key(0, 1), vec![])]).unwrap();
        let current = AtomicUsize::new(1);
        thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for id in 1..400 {
                    current.store(id, Ordering::SeqCst);
                    db.apply((1..20).map(|index| (key(id as u64, index), vec![])).collect())
                        .unwrap();
                }
            });
            while !writer.is_finished() {
                let id = current.load(Ordering::SeqCst) as u64;
                assert_eq!(db.last_up_to(&key(id, 1_000)).unwrap().unwrap().0, key(id - 1, 1));
            }
        });
    }

    #[test]
    #[ignore = "slow: writes large batches"]
    fn pages_replaced_by_large_batches_are_freed() {
        const BATCHES: usize = 12;
        let dir = tempfile::tempdir().unwrap();
        let db = Place::Folders.open(dir.path(), 1 << 20, None).unwrap();
        let freed = Arc::new(AtomicUsize::new(0));
        let write = |batch: usize, changes: usize| {
            let key = |change: usize| (change * 7_919 % 40_000).to_be_bytes().to_vec();
            let changes = (0..changes).map(|change| (key(change), vec![batch as u8; 20]));
            db.apply(changes.collect()).unwrap();
        };
        for batch in 0..BATCHES {
            write(batch, 40_000);
            // This deferred call is queued behind sled's garbage, so it runs only after that garbage is freed.
            let freed = Arc::clone(&freed);
            crossbeam_epoch::pin().defer(move || freed.fetch_add(1, Ordering::Relaxed));
        }
        // Retry, because other tests can delay a collection. The number of attempts stays below the 128 operations
        // after which crossbeam collects automatically.
        let all_gone = (0..50).any(|batch| {
            write(batch, 1);
            thread::sleep(Duration::from_millis(20));
            freed.load(Ordering::Relaxed) == BATCHES
        });
        assert!(all_gone, "of {BATCHES} batches {freed:?} are gone from memory");
    }
}
