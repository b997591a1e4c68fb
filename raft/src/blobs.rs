//! Stores the immutable files that the state machine emits. Unlike the archive, this store never drops anything by
//! itself: the state machine's owner decides which blobs must exist, verifies them and removes them.
//!
//! A blob is written under a temporary name, synced and renamed, and then its directory is synced.

use std::{
    collections::BTreeSet,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use crate::{WalError, disk::Disk, wal::recover::read_all};

/// An immutable file. An ID is never used for different contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blob {
    /// Identifies the blob on every replica.
    pub id: u64,
    /// The contents, which must fit into one message between replicas.
    pub bytes: Vec<u8>,
}

/// The blobs of one replica. All methods but [`Blobs::contains`] and [`Blobs::distrust`] block on the disk.
pub struct Blobs {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The blobs that are on disk and are not known to be corrupt.
    present: Mutex<BTreeSet<u64>>,
    /// Held while the directory is changed. The value is whether the store is closed.
    writing: Mutex<bool>,
}

impl Blobs {
    /// Opens the store in a replica's data directory. The store's own directory is created with the first blob.
    pub(crate) fn open(disk: Arc<dyn Disk>, data: &Path) -> Result<Blobs, WalError> {
        let (present, writing) = Default::default();
        let blobs = Blobs { disk, dir: data.join("blobs"), present, writing };
        let ids = blobs.list()?;
        if !ids.is_empty() {
            // An earlier process may have been killed between a rename and its sync.
            blobs.disk.sync_dir(&blobs.dir).map_err(WalError::io("sync", &blobs.dir))?;
        }
        lock(&blobs.present).extend(ids);
        Ok(blobs)
    }

    /// Whether the blob is on disk and is not known to be corrupt.
    pub fn contains(&self, id: u64) -> bool {
        lock(&self.present).contains(&id)
    }

    /// Treats a blob as missing until it is written again. Its file remains readable, because parts may be intact.
    pub fn distrust(&self, id: u64) {
        lock(&self.present).remove(&id);
    }

    /// Reads a whole blob.
    pub fn read(&self, id: u64) -> Result<Vec<u8>, WalError> {
        let path = self.path(id);
        read_all(&*self.disk.open(&path).map_err(WalError::io("open", &path))?, &path)
    }

    /// Reads a part of a blob.
    pub fn read_range(&self, id: u64, range: Range<usize>) -> Result<Vec<u8>, WalError> {
        let (path, mut bytes) = (self.path(id), vec![0; range.len()]);
        let file = self.disk.open(&path).map_err(WalError::io("open", &path))?;
        file.read_at(&mut bytes, range.start as u64).map_err(WalError::io("read", &path))?;
        Ok(bytes)
    }

    /// Writes a blob durably, unless the store already contains it.
    pub fn write(&self, id: u64, bytes: &[u8]) -> Result<(), WalError> {
        let _writing = self.begin_writing()?;
        if self.contains(id) {
            return Ok(());
        }
        let (path, temporary) = (self.path(id), self.dir.join("unfinished"));
        self.disk.create_dir(&self.dir).map_err(WalError::io("create", &self.dir))?;
        let file = self.disk.create(&temporary).map_err(WalError::io("create", &temporary))?;
        file.write_at(bytes, 0).map_err(WalError::io("write", &temporary))?;
        file.sync_data().map_err(WalError::io("sync", &temporary))?;
        self.disk.rename(&temporary, &path).map_err(WalError::io("rename", &path))?;
        self.disk.sync_dir(&self.dir).map_err(WalError::io("sync", &self.dir))?;
        lock(&self.present).insert(id);
        Ok(())
    }

    /// Removes all blobs with lower IDs.
    pub fn remove_below(&self, kept: u64) -> Result<(), WalError> {
        for id in self.list()?.into_iter().filter(|id| *id < kept) {
            let (_writing, path) = (self.begin_writing()?, self.path(id));
            self.distrust(id);
            self.disk.remove(&path).map_err(WalError::io("remove", &path))?;
        }
        Ok(())
    }

    /// Waits for a write that is in progress, and rejects all later ones.
    pub(crate) fn close(&self) {
        *lock(&self.writing) = true;
    }

    fn begin_writing(&self) -> Result<MutexGuard<'_, bool>, WalError> {
        Some(lock(&self.writing)).filter(|closed| !**closed).ok_or(WalError::Closed)
    }

    fn list(&self) -> Result<Vec<u64>, WalError> {
        let names = match self.disk.list(&self.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names.map_err(WalError::io("list", &self.dir))?,
        };
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    fn path(&self, id: u64) -> PathBuf {
        self.dir.join(format!("{id:020}"))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim_disk::SimDisk;

    fn open(disk: &SimDisk) -> Blobs {
        Blobs::open(Arc::new(disk.process()), Path::new("/data")).unwrap()
    }

    /// The process is killed at each step of a write in turn. The next process applies the entry again.
    #[test]
    fn a_written_blob_survives_a_power_cut() {
        for (step, seed) in (1..=8).flat_map(|step| (0..20).map(move |seed| (step, seed))) {
            let disk = SimDisk::new(seed);
            let blobs = open(&disk);
            disk.die_after(step);
            blobs.write(7, b"seven").ok();
            disk.kill_process();
            open(&disk).write(7, b"seven").unwrap();
            disk.cut_power();
            assert_eq!(open(&disk).read(7).unwrap(), b"seven", "step {step}, seed {seed}");
        }
    }

    #[test]
    fn a_distrusted_blob_is_replaced_and_old_blobs_are_removed() {
        let disk = SimDisk::new(1);
        let blobs = open(&disk);
        (1..=3).for_each(|id| blobs.write(id, b"wrong").unwrap());
        [1, 3].into_iter().for_each(|id| blobs.distrust(id));
        blobs.write(3, b"right").unwrap();
        blobs.remove_below(3).unwrap();
        assert_eq!(blobs.list().unwrap(), [3]);
        assert_eq!(blobs.read_range(3, 1..4).unwrap(), b"igh");
    }
}
