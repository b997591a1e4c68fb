//! The node's disk cache for filler files. Each file is downloaded once, and the least recently used files are evicted
//! first.
//!
//! An instance receives hard links to its files in its own directory. This hides the rest of the cache from the
//! instance's container and user, and the link count shows which files are in use.

mod source;

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Instant, SystemTime},
};

use anyhow::{Context, bail, ensure};
use nix::sys::statvfs::statvfs;
use rowen_api::v1::{CachedFile, KeyedFile};
use sha2::{Digest, Sha256};
use tokio::{sync::Mutex, task::spawn_blocking};

use self::source::Source;
pub(crate) use self::source::cause;

/// The folder with an instance's files, within its own.
pub(crate) const FOLDER: &str = "cache";
/// The file that is being fetched. There is one at a time.
const PART: &str = "part";
/// A source that sends fewer bytes a second is given up, because GPUs and the files of other fillers wait for it.
const SLOWEST: u64 = 100_000;
/// The speed of a source is judged after so many seconds.
const SLOW_AFTER_S: u64 = 600;

/// The cache of one agent.
#[derive(Clone)]
pub(crate) struct Cache {
    dir: PathBuf,
    /// `None`: half of the disk.
    limit_bytes: Option<u64>,
    /// Held while a file is fetched, so that instances which start together fetch it once.
    fetching: Arc<Mutex<()>>,
}

impl Cache {
    /// The cache in an agent's folder.
    pub(crate) fn new(agent_dir: &Path, limit_bytes: Option<u64>) -> Cache {
        Cache { dir: agent_dir.join(FOLDER), limit_bytes, fetching: Arc::default() }
    }

    /// The keys of all files that are there.
    pub(crate) fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> = self.files().map(|(key, _)| key).collect();
        keys.sort_unstable();
        keys
    }

    fn files(&self) -> impl Iterator<Item = (String, fs::Metadata)> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let files = entries
            .filter_map(|one| Some((one.file_name().into_string().ok()?, one.metadata().ok()?)));
        files.filter(|(key, _)| key != PART)
    }

    /// Puts the files into the folder of a task, and fetches those that the node does not have.
    pub(crate) async fn provide(&self, files: &[KeyedFile], task_dir: &Path) -> anyhow::Result<()> {
        let mut missing = Vec::new();
        // Files that are linked first cannot be deleted to make room for the others.
        for KeyedFile { key, file } in files {
            let file = file.as_ref().context("cache: the leader sent an entry without a file")?;
            let link = task_dir.join(FOLDER).join(&file.name);
            if !self.link(key, &link).with_context(|| format!("cache: {}", file.name))? {
                missing.push((key, file, link));
            }
        }
        for (key, file, link) in missing {
            let _turn = self.fetching.lock().await;
            let fetched = async {
                if !self.link(key, &link)? {
                    self.fetch(key, file).await?;
                    self.link(key, &link)?;
                }
                anyhow::Ok(())
            };
            fetched.await.with_context(|| format!("cache: {}", file.name))?;
        }
        Ok(())
    }

    /// Links a file of the cache, and marks it as used now. False: the cache does not have it.
    fn link(&self, key: &str, link: &Path) -> io::Result<bool> {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(link.parent().unwrap_or(link))?;
        match fs::hard_link(self.dir.join(key), link) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            linked => linked
                .and_then(|()| File::open(link)?.set_modified(SystemTime::now()))
                .map(|()| true),
        }
    }

    async fn fetch(&self, key: &str, file: &CachedFile) -> anyhow::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let (mut source, told_bytes) = Source::open(&file.from).await?;
        if let Some(told_bytes) = told_bytes {
            check_size(file, told_bytes)?;
        }
        let size_bytes = file.size_bytes.or(told_bytes);
        let mut room_bytes = self.make_room(size_bytes.unwrap_or(0)).await?;
        // The name is fixed, so that a large file left by a killed agent is replaced.
        let _ = fs::remove_file(self.dir.join(PART));
        let part = tempfile::Builder::new().prefix(PART).rand_bytes(0).tempfile_in(&self.dir)?;
        let (output, part) = part.into_parts();
        let (mut into, mut bytes) = ((output, Sha256::new()), 0);
        let begun = Instant::now();
        while let Some(chunk) = source.next().await? {
            bytes += chunk.len() as u64;
            let took_s = begun.elapsed().as_secs();
            ensure!(
                took_s < SLOW_AFTER_S || bytes / took_s >= SLOWEST,
                "the download is slower than {SLOWEST} bytes per second"
            );
            if file.size_bytes.is_some_and(|size_bytes| bytes > size_bytes) {
                bail!("the file is larger than `size`");
            }
            if bytes > room_bytes {
                room_bytes = self.make_room(bytes).await?;
            }
            let write = move || {
                into.1.update(&chunk);
                into.0.write_all(&chunk).map(|()| into)
            };
            into = spawn_blocking(write).await??;
        }
        check_size(file, bytes)?;
        let (written, digest) = into;
        let found = hex::encode(digest.finalize());
        ensure!(
            file.sha256.is_empty() || file.sha256 == found,
            "the file's SHA-256 is {found}, which does not match `sha256`"
        );
        written.set_permissions(Permissions::from_mode(0o444))?;
        spawn_blocking(move || written.sync_all()).await??;
        Ok(part.persist(self.dir.join(key))?)
    }

    /// Deletes files that no instance uses until one of `bytes` fits, the oldest first. Returns how large it may be then.
    async fn make_room(&self, bytes: u64) -> anyhow::Result<u64> {
        let cache = self.clone();
        spawn_blocking(move || {
            let disk = statvfs(&cache.dir)?;
            let limit = cache.limit_bytes.unwrap_or(disk.blocks() * disk.fragment_size() / 2);
            let mut files: Vec<_> = cache.files().collect();
            files.sort_by_key(|(_, file)| file.modified().ok());
            let mut has: u64 = files.iter().map(|(_, file)| file.len()).sum();
            files.retain(|(_, file)| file.nlink() == 1);
            let in_use = has - files.iter().map(|(_, file)| file.len()).sum::<u64>();
            ensure!(
                in_use.saturating_add(bytes) <= limit,
                "{bytes} bytes do not fit: this node's cache limit is {limit} bytes, and \
                 {in_use} are in use; increase the agent's --cache-size"
            );
            for (key, file) in files {
                if has + bytes <= limit {
                    break;
                }
                fs::remove_file(cache.dir.join(key))?;
                has -= file.len();
            }
            Ok(limit - has)
        })
        .await?
    }
}

/// Takes the files of an ended task out of its folder, so that they count as unused.
pub(crate) fn release(task_dir: &Path) {
    let _ = fs::remove_dir_all(task_dir.join(FOLDER));
}

fn check_size(file: &CachedFile, bytes: u64) -> anyhow::Result<()> {
    match file.size_bytes {
        Some(size_bytes) if size_bytes != bytes => {
            bail!("the file has {bytes} bytes, but `size` is {size_bytes}")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
