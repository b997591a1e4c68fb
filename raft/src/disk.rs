//! The file operations that the log and snapshots depend on. They are behind a small trait, so that tests and the chaos
//! simulator can inject lost writes, torn writes, bit flips and errors. [`RealDisk`] is the production implementation,
//! and [`crate::sim_disk::SimDisk`] is the simulated one. This module does not interpret file contents.

use std::{
    any::Any,
    fs::{self, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// A file that is read and written at offsets.
pub trait DiskFile: Send + Sync {
    /// Fills `buffer` with the bytes at `offset`. Fails if the file is too short.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
    /// Writes all of `bytes` at `offset`, and extends the file if necessary.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Returns when all earlier writes are durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Returns the file's length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// A lock on a directory, which is released when this value is dropped.
pub type DiskLock = Box<dyn Any + Send + Sync>;

/// A locked file, which is unlocked when dropped. Closing it is not enough, because a child process that another thread
/// is starting shares the lock until it calls `exec`.
#[derive(Debug)]
pub(crate) struct FileLock(pub(crate) File);

impl Drop for FileLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// A file system.
pub trait Disk: Send + Sync + 'static {
    /// Durably creates a directory and any missing parents.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;
    /// Returns the sorted names of the files in `dir`, excluding subdirectories.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a file, or truncates an existing file. The change is durable only after [`Disk::sync_dir`].
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file, replacing any file at `to`. The change is durable only after [`Disk::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file. The change is durable only after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the creations, renames and removals in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks the file at `path`. Returns `None` if it is already locked.
    fn lock(&self, path: &Path) -> io::Result<Option<DiskLock>>;
    /// Returns an ID that changes whenever the machine loses its page cache. While the ID is unchanged, unsynced writes
    /// are still readable, so any missing bytes were never written.
    fn boot_id(&self) -> [u8; 16];
    /// Returns the number of file and directory syncs requested so far.
    fn sync_count(&self) -> u64;
    /// Whether the disk is simulated, and therefore never blocks. The log's writer then runs as a task on the caller's
    /// runtime instead of a thread, which keeps seeded runs deterministic.
    fn is_simulated(&self) -> bool {
        false
    }
    /// How long the next write and its sync take on a simulated disk.
    fn simulated_delay(&self) -> Duration {
        Duration::ZERO
    }
}

/// The real file system.
#[derive(Default)]
pub struct RealDisk {
    syncs: Arc<AtomicU64>,
}

struct RealFile {
    file: File,
    syncs: Arc<AtomicU64>,
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }
}

/// Opens a file on the real file system as read-only.
pub(crate) fn open_read_only(path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    Ok(Arc::new(RealFile { file: File::open(path)?, syncs: Arc::default() }))
}

impl RealDisk {
    fn wrap(&self, file: File) -> Arc<dyn DiskFile> {
        Arc::new(RealFile { file, syncs: Arc::clone(&self.syncs) })
    }
}

impl Disk for RealDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let parent = match dir.parent() {
            Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
            Some(parent) => parent,
            None => return Ok(()),
        };
        if !dir.is_dir() {
            self.create_dir(parent)?;
            match fs::DirBuilder::new().mode(0o700).create(dir) {
                Err(error) if !dir.is_dir() => return Err(error),
                _ => {}
            }
        }
        // Sync the parent even if the directory exists, because a process may have been killed between creating it and
        // this sync. Ignore errors: a parent that this process cannot open must have existed already.
        self.sync_dir(parent).ok();
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        Ok(self.wrap(
            options.read(true).write(true).create(true).truncate(true).mode(0o600).open(path)?,
        ))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Option<DiskLock>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Box::new(FileLock(file)))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn boot_id(&self) -> [u8; 16] {
        // Without a boot ID, every start is conservatively treated as a start after a power failure.
        let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let hex: String = text.chars().filter(char::is_ascii_hexdigit).collect();
        u128::from_str_radix(&hex, 16).unwrap_or(0).to_be_bytes()
    }

    fn sync_count(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_dir_syncs_the_parent_even_if_the_directory_exists() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("data/log");
        let disk = RealDisk::default();
        disk.create_dir(&dir).unwrap();
        assert!(dir.is_dir());
        let syncs = disk.sync_count();
        assert!(syncs >= 2, "each new folder's parent");
        disk.create_dir(&dir).unwrap();
        assert_eq!(disk.sync_count(), syncs + 1, "a killed process may not have got to it");
        std::fs::write(temporary.path().join("file"), b"").unwrap();
        assert!(disk.create_dir(&temporary.path().join("file/log")).is_err());
    }
}
