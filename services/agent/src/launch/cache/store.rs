//! The cache's directory. All file operations here block.
//!
//! | Name | Content |
//! |---|---|
//! | `KEY` | A complete file, or the directory of a complete repository. |
//! | `KEY.part/` | An unfinished download. |
//! | `KEY.index` | The hashes of the chunks of an entry that is offered to peers. |
//! | `KEY.version` | The source and the version of a job's entry, which can serve as an older copy. |
//! | `KEY.private` | A marker. It is durable before the first private byte is written, and is deleted after the last. |
//! | `KEY.trash` | An entry that is being deleted. |

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, DirBuilder, File, Metadata, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicU64},
    time::SystemTime,
};

use anyhow::ensure;
use prost::Message;
use rowen_api::{
    peers::COMPLETE,
    v1::{KeyedFile, SourceVersion},
};
use tokio::{sync::watch, task::spawn_blocking};

use super::offers::{Index, Offers};

/// The name of the cache in the agent's directory, and of the directory of links in a task's directory.
pub(crate) const FOLDER: &str = "cache";
pub(super) const PARTIAL: &str = ".part";
const PRIVATE: &str = ".private";
const INDEX: &str = ".index";
const VERSION: &str = ".version";
const TRASH: &str = ".trash";
/// The unfinished download of an earlier release.
const OLD_PARTIAL: &str = "part";

/// A private file was requested while the cache is sealed.
#[derive(Debug, thiserror::Error)]
#[error("the file is private, and a buyer is using this node")]
pub(super) struct Sealed;

pub(crate) struct Store {
    pub(super) dir: PathBuf,
    /// The parent of the tasks' directories.
    tasks: PathBuf,
    pub(super) boot_id: String,
    /// `None`: half of the disk.
    pub(super) limit_bytes: Option<u64>,
    /// Held while entries are linked, marked or deleted. The agent's main loop never takes it.
    disk: Mutex<()>,
    /// The claimed keys, and the number of bytes that is reserved for each.
    pub(super) claims: watch::Sender<BTreeMap<String, u64>>,
    privacy: watch::Sender<Privacy>,
    pub(super) offers: Offers,
    /// The size of the kernel caches that running instances use.
    pub(super) kernel_bytes: AtomicU64,
}

struct Privacy {
    keys: BTreeSet<String>,
    is_sealed: bool,
}

impl Privacy {
    fn forbids(&self, key: &str) -> bool {
        self.is_sealed && self.keys.contains(key)
    }
}

/// The exclusive right to download or delete an entry.
pub(super) struct Claim {
    pub(super) store: Arc<Store>,
    pub(super) key: String,
}

impl Store {
    pub(super) fn open(
        agent_dir: &Path,
        tasks: &Path,
        boot_id: &str,
        limit_bytes: Option<u64>,
    ) -> io::Result<Store> {
        let dir = agent_dir.join(FOLDER);
        // The entries are readable by all accounts, because tasks receive links to them.
        or_absent(fs::set_permissions(&dir, Permissions::from_mode(0o700)))?;
        let mut keys = BTreeSet::new();
        let offers = Offers::default();
        for name in names(&dir)? {
            if let Some(key) = name.strip_suffix(INDEX).filter(|key| dir.join(key).exists())
                && let Ok(bytes) = fs::read(dir.join(&name))
                && let Ok(index) = Index::decode(&bytes[..])
            {
                offers.insert(key, index);
            }
            keys.extend(name.strip_suffix(PRIVATE).map(str::to_owned));
            if name == OLD_PARTIAL || name.ends_with(TRASH) {
                let _ = remove(&dir.join(name));
            }
        }
        Ok(Store {
            dir,
            tasks: tasks.to_owned(),
            boot_id: boot_id.to_owned(),
            limit_bytes,
            offers,
            kernel_bytes: AtomicU64::new(0),
            disk: Mutex::default(),
            claims: watch::Sender::default(),
            privacy: watch::Sender::new(Privacy { keys, is_sealed: false }),
        })
    }

    pub(super) fn path(&self, key: &str) -> PathBuf {
        self.dir.join(key)
    }

    fn with_suffix(&self, key: &str, suffix: &str) -> PathBuf {
        self.dir.join(format!("{key}{suffix}"))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, ()> {
        self.disk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn keys(&self) -> Vec<String> {
        let mut keys = names(&self.dir).unwrap_or_default();
        keys.retain(|name| !name.contains(['.', '-']));
        keys.sort_unstable();
        keys
    }

    /// Waits until no other task has claimed the key.
    pub(super) async fn claim(self: &Arc<Self>, key: &str) -> Arc<Claim> {
        let mut changes = self.claims.subscribe();
        let take = |claims: &mut BTreeMap<String, u64>| {
            !claims.contains_key(key) && claims.insert(key.to_owned(), 0).is_none()
        };
        while !self.claims.send_if_modified(take) {
            let _ = changes.changed().await;
        }
        Arc::new(Claim { store: self.clone(), key: key.to_owned() })
    }

    /// Links all files of an entry, and records the use. Returns false if the entry does not exist.
    pub(super) fn link(&self, key: &str, link: &Path) -> anyhow::Result<bool> {
        let _disk = self.lock();
        ensure!(!self.privacy.borrow().forbids(key), Sealed);
        let entry = self.path(key);
        let files = files(&entry)?;
        for (file, _) in &files {
            let link = match *file == entry {
                true => link.to_owned(),
                false => link.join(file.strip_prefix(&entry)?),
            };
            DirBuilder::new().recursive(true).mode(0o755).create(link.parent().unwrap_or(&link))?;
            fs::hard_link(file, link)?;
        }
        let Some((first, _)) = files.first() else { return Ok(false) };
        File::open(first)?.set_modified(SystemTime::now())?;
        Ok(true)
    }

    /// Records the version of an entry that is in use. Without the record, the entry merely cannot bridge an outage.
    pub(super) fn record_version(&self, key: &str, source_key: String, version: SourceVersion) {
        let (_disk, path) = (self.lock(), self.with_suffix(key, VERSION));
        if !path.exists() && self.path(key).exists() {
            let record = KeyedFile { source_key, version: Some(version), ..KeyedFile::default() };
            let _ = fs::write(path, record.encode_to_vec());
        }
    }

    /// The version that was fetched last, for each source key.
    pub(super) fn newest_versions(&self) -> io::Result<BTreeMap<String, SourceVersion>> {
        let read = |name: &String| {
            let path = self.path(name);
            let record = KeyedFile::decode(&fs::read(&path).ok()?[..]).ok()?;
            Some((path.metadata().ok()?.modified().ok()?, (record.source_key, record.version?)))
        };
        let names = names(&self.dir)?;
        let mut records: Vec<_> =
            names.iter().filter(|name| name.ends_with(VERSION)).filter_map(read).collect();
        records.sort_by_key(|(at, _)| *at);
        Ok(records.into_iter().map(|(_, record)| record).collect())
    }

    /// Deletes a complete entry.
    pub(super) fn delete(&self, key: &str) -> io::Result<()> {
        self.delete_locked(key, &self.lock())
    }

    /// Deletes an entry or a partial download. It is renamed first, so that a crash cannot leave half a repository.
    pub(super) fn delete_locked(&self, name: &str, _disk: &MutexGuard<'_, ()>) -> io::Result<()> {
        self.offers.withdraw(name);
        remove(&self.with_suffix(name, INDEX))?;
        remove(&self.with_suffix(name, VERSION))?;
        let (entry, trash) = (self.path(name), self.with_suffix(name, TRASH));
        if name.ends_with(PARTIAL) || !entry.is_dir() {
            return remove(&entry);
        }
        remove(&trash)?;
        fs::rename(entry, &trash)?;
        remove(&trash)
    }

    /// Marks an entry as private until it is deleted for a buyer, even if other specs do not call it private.
    pub(super) fn mark_private(&self, key: &str) -> anyhow::Result<()> {
        let _disk = self.lock();
        let mut is_sealed = false;
        self.privacy.send_modify(|privacy| {
            is_sealed = privacy.is_sealed;
            if !is_sealed {
                privacy.keys.insert(key.to_owned());
            }
        });
        ensure!(!is_sealed, Sealed);
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        File::create(self.with_suffix(key, PRIVATE))?.sync_all()?;
        Ok(File::open(&self.dir)?.sync_all()?)
    }

    pub(super) fn is_private(&self, key: &str) -> bool {
        self.privacy.borrow().keys.contains(key)
    }

    pub(super) fn private_keys(&self) -> Vec<String> {
        self.privacy.borrow().keys.iter().cloned().collect()
    }

    /// Returns whether the seal has changed.
    pub(super) fn seal(&self, is_sealed: bool) -> bool {
        self.privacy.send_if_modified(|privacy| {
            std::mem::replace(&mut privacy.is_sealed, is_sealed) != is_sealed
        })
    }

    pub(super) fn delete_unoffered_indexes(&self) -> io::Result<()> {
        let (_disk, names) = (self.lock(), names(&self.dir)?);
        let keys = names.iter().filter_map(|name| name.strip_suffix(INDEX));
        keys.filter(|key| self.offers.with(key, |_| ()).is_none())
            .try_for_each(|key| remove(&self.with_suffix(key, INDEX)))
    }

    /// Resolves when the entry is private and the cache is sealed.
    pub(super) async fn is_forbidden(&self, key: &str) {
        let _ = self.privacy.subscribe().wait_for(|privacy| privacy.forbids(key)).await;
    }

    /// Deletes the links, then the content, and then the marker, so that the next agent can finish the work after a
    /// crash. It does nothing if the seal has been lifted meanwhile.
    pub(super) fn delete_private(&self, key: &str) -> io::Result<()> {
        let disk = self.lock();
        if !self.privacy.borrow().forbids(key) {
            return Ok(());
        }
        let inode = |file: &Metadata| (file.dev(), file.ino());
        let inodes: BTreeSet<_> =
            files(&self.path(key))?.iter().map(|(_, file)| inode(file)).collect();
        for task in names(&self.tasks)? {
            let mut links = files(&self.tasks.join(task).join(FOLDER))?;
            links.retain(|(_, file)| inodes.contains(&inode(file)));
            for (link, _) in links {
                remove(&link)?;
                sync_parent(&link)?;
            }
        }
        self.delete_locked(key, &disk)?;
        remove(&self.with_suffix(key, TRASH))?;
        remove(&self.with_suffix(key, PARTIAL))?;
        let marker = self.with_suffix(key, PRIVATE);
        sync_parent(&marker)?;
        remove(&marker)?;
        self.privacy.send_if_modified(|privacy| privacy.keys.remove(key));
        tracing::info!(key, "deleted a private file from the cache for a buyer");
        Ok(())
    }
}

impl Claim {
    /// Runs blocking work. The work keeps the claim even if the caller is cancelled, so that the next download of the
    /// entry cannot overlap with a late write.
    pub(super) async fn run<T: Send + 'static, E: From<io::Error> + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Claim) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let claim = self.clone();
        spawn_blocking(move || work(&claim)).await.map_err(io::Error::other)?
    }

    /// The directory of the unfinished download.
    pub(super) fn partial(&self) -> PathBuf {
        self.store.with_suffix(&self.key, PARTIAL)
    }

    pub(super) fn create_partial(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(self.partial())
    }

    /// Atomically turns a finished file or directory in [`Claim::partial`] into the entry.
    pub(super) fn publish(&self, finished: &Path) -> io::Result<()> {
        let mut synced = BTreeSet::new();
        for (file, metadata) in files(finished)? {
            let mode = if metadata.mode() & 0o100 == 0 { 0o444 } else { 0o555 };
            fs::set_permissions(&file, Permissions::from_mode(mode))?;
            if synced.insert(file.parent().map(Path::to_owned)) {
                sync_parent(&file)?;
            }
        }
        let _disk = self.store.lock();
        fs::rename(finished, self.store.path(&self.key))?;
        if let Some(index) = self.store.offers.complete(&self.key) {
            // Without this file, the entry is merely not offered after a restart.
            let _ = fs::write(self.store.with_suffix(&self.key, INDEX), index.encode_to_vec());
        }
        remove(&self.partial())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.store.offers.with(&self.key, |index| index.sequence != COMPLETE) == Some(true) {
            self.store.offers.withdraw(&self.key);
        }
        self.store.claims.send_if_modified(|claims| claims.remove(&self.key).is_some());
    }
}

/// Treats a path that does not exist as `T::default()`.
fn or_absent<T: Default>(result: io::Result<T>) -> io::Result<T> {
    let absent = [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory];
    result.or_else(|error| absent.contains(&error.kind()).then(T::default).ok_or(error))
}

/// The names in a directory, which need not exist.
pub(super) fn names(dir: &Path) -> io::Result<Vec<String>> {
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    or_absent(fs::read_dir(dir).and_then(|all| all.map(|entry| entry.map(name)).collect()))
}

/// The file at `root`, or all files below it. Symbolic links are not followed.
pub(super) fn files(root: &Path) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let (mut found, mut pending) = (Vec::new(), vec![root.to_owned()]);
    while let Some(path) = pending.pop() {
        match or_absent(fs::symlink_metadata(&path).map(Some))? {
            Some(metadata) if metadata.is_dir() => {
                pending.extend(names(&path)?.iter().map(|name| path.join(name)));
            }
            Some(metadata) => found.push((path, metadata)),
            None => {}
        }
    }
    Ok(found)
}

/// Deletes a file or a directory, which need not exist.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    or_absent(if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) })
}

fn sync_parent(path: &Path) -> io::Result<()> {
    or_absent(File::open(path.parent().unwrap_or(path)).and_then(|dir| dir.sync_all()))
}
