//! Keeps the kernels that instances compile.
//!
//! Instances write to `kernels/KEY` in the agent's directory. That path is the same for every instance, because
//! compilers record absolute paths. The directory exists only while a task uses it. Its archive is an ordinary cache
//! entry, so it is evicted, deleted for buyers and copied to peers like any other file.

mod archive;
mod snapshot;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::Ordering::Relaxed},
    time::Duration,
};

use sha2::{Digest, Sha256};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use self::archive::{Listing, Size};
use super::{
    Cache,
    store::{self, Claim, Sealed},
};
use crate::{
    core::TaskKey,
    discover::Gpu,
    user::{self, TaskUser},
};

/// The variable that contains the directory.
pub(crate) const VARIABLE: &str = "ROWEN_KERNEL_CACHE";
/// The variables of compilers, and the subdirectory for each.
pub(crate) const COMPILERS: [(&str, &str); 8] = [
    ("CUDA_CACHE_PATH", "cuda"),
    ("FLASHINFER_WORKSPACE_BASE", "flashinfer"),
    ("SGLANG_CACHE_DIR", "sglang"),
    ("SGLANG_JIT_CACHE_DIR", "sglang-jit"),
    ("TILELANG_CACHE_DIR", "tilelang"),
    ("TORCHINDUCTOR_CACHE_DIR", "inductor"),
    ("TRITON_CACHE_DIR", "triton"),
    ("VLLM_CACHE_ROOT", "vllm"),
];
/// An instance compiles its own kernels rather than wait longer for a peer.
const FETCH_LIMIT: Duration = Duration::from_secs(60);
/// The interval at which a directory is checked for new kernels.
const REVIEW: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Kernels {
    cache: Cache,
    root: PathBuf,
    dirs: Arc<Mutex<BTreeMap<String, Dir>>>,
    wake: Arc<Notify>,
}

#[derive(Clone, Default)]
struct Dir {
    tasks: BTreeSet<TaskKey>,
    exists: bool,
    /// Whether an instance has become ready. The kernels of an instance that never worked are not saved.
    is_proven: bool,
    /// `None` requests an immediate review.
    review_at: Option<Instant>,
    seen: Size,
    saved: Size,
}

/// Adds the hardware for which kernels are compiled to the leader's key. It also adds the task's Unix user, because a
/// directory belongs to one user, and kernels that another user could write must not run.
pub(crate) fn local_key(key: &str, gpu: Option<&Gpu>, user: Option<&user::Name>) -> String {
    let account = format!("{user:?}");
    let model = gpu.map_or("", |gpu| &gpu.model);
    let driver = gpu.and_then(|gpu| gpu.driver_version.as_deref()).unwrap_or_default();
    let hardware = Sha256::digest([model, driver, std::env::consts::ARCH, &account].join("\0"));
    format!("{key}-{}", hex::encode(&hardware[..8]))
}

impl Kernels {
    /// The directories of an earlier agent are deleted unless their tasks are adopted before [`Kernels::maintain`].
    pub(crate) fn open(cache: Cache, agent_dir: &Path) -> io::Result<Kernels> {
        let root = agent_dir.join("kernels");
        let dirs = store::names(&root)?.into_iter().map(|key| (key, Dir::default())).collect();
        Ok(Kernels { cache, root, dirs: Arc::new(Mutex::new(dirs)), wake: Arc::default() })
    }

    pub(crate) fn path(&self, key: &str) -> PathBuf {
        self.root.join(key)
    }

    pub(crate) fn acquire(&self, task: TaskKey, key: &str) {
        self.dirs().entry(key.to_owned()).or_default().tasks.insert(task);
    }

    /// Records a running task of an earlier agent, given its value of [`VARIABLE`].
    pub(crate) fn adopt(&self, task: TaskKey, path: &str) {
        if let Some(dir) = self.dirs().get_mut(path.rsplit('/').next().unwrap_or_default()) {
            dir.tasks.insert(task);
            dir.exists = true;
        }
    }

    pub(crate) fn ready(&self, task: TaskKey) {
        for dir in
            self.dirs().values_mut().filter(|dir| !dir.is_proven && dir.tasks.contains(&task))
        {
            (dir.is_proven, dir.review_at) = (true, None);
            self.wake.notify_one();
        }
    }

    pub(crate) fn release(&self, task: TaskKey) {
        for dir in self.dirs().values_mut() {
            if dir.tasks.remove(&task) && dir.tasks.is_empty() {
                dir.review_at = None;
                self.wake.notify_one();
            }
        }
    }

    /// Whether a directory contains kernels, which a buyer must not receive.
    pub(crate) fn are_present(&self) -> bool {
        self.dirs().values().any(|dir| dir.seen.files > 0 || dir.tasks.is_empty())
    }

    /// Copies a task's kernels from a peer, if possible.
    pub(crate) async fn fetch(&self, task: TaskKey) {
        let Some(key) = self.key_of(task) else { return };
        let fetched = timeout(FETCH_LIMIT, Box::pin(snapshot::fetch(&self.cache, &key))).await;
        if let Err(error) = fetched.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(key, error = format!("{error:#}"), "cannot fetch compiled kernels");
        }
    }

    /// Creates a task's directory, unless another task has done so.
    pub(crate) async fn restore(
        &self,
        task: TaskKey,
        user: Option<TaskUser>,
    ) -> anyhow::Result<()> {
        let Some(key) = self.key_of(task) else { return Ok(()) };
        let (claim, path) = (self.cache.store.claim(&key).await, self.path(&key));
        if !self.update(&key, |dir| dir.exists) {
            let size =
                claim.run(move |claim| snapshot::restore(claim, &path, user.as_ref())).await?;
            self.update(&key, |dir| (dir.exists, dir.seen, dir.saved) = (true, size, size));
        }
        Ok(())
    }

    /// Saves new kernels and deletes unused directories, until it is dropped.
    pub(crate) async fn maintain(self) {
        loop {
            let mut due = self.dirs().clone();
            due.retain(|_, dir| dir.review_at.is_none_or(|at| at <= Instant::now()));
            for key in due.keys() {
                let claim = self.cache.store.claim(key).await;
                let results = [self.save(&claim).await, self.delete_if_unused(&claim).await];
                for error in results
                    .into_iter()
                    .filter_map(Result::err)
                    .filter(|error| !error.is::<Sealed>())
                {
                    tracing::warn!(
                        key,
                        error = format!("{error:#}"),
                        "cannot update a kernel cache"
                    );
                }
            }
            let _ = timeout(REVIEW, self.wake.notified()).await;
        }
    }

    /// A periodic review saves only a directory that has stopped changing, because a compiler may be writing to it.
    async fn save(&self, claim: &Arc<Claim>) -> anyhow::Result<()> {
        let (key, path) = (&claim.key, self.path(&claim.key));
        let (is_requested, is_proven) = self.update(key, |dir| {
            (dir.review_at.replace(Instant::now() + REVIEW).is_none(), dir.is_proven)
        });
        let listing = claim.run(move |_| Listing::of(&path)).await?;
        let size = listing.size();
        let (seen, saved) =
            self.update(key, |dir| (std::mem::replace(&mut dir.seen, size), dir.saved));
        if is_proven && size != saved && (is_requested || size == seen) {
            snapshot::save(claim, self.path(key), listing).await?;
            self.update(key, |dir| dir.saved = size);
        }
        Ok(())
    }

    async fn delete_if_unused(&self, claim: &Arc<Claim>) -> anyhow::Result<()> {
        let (key, path) = (&claim.key, self.path(&claim.key));
        if self.update(key, |dir| !dir.tasks.is_empty() || dir.review_at.is_none()) {
            return Ok(());
        }
        // A task that arrives now waits for the claim, and then creates the directory again.
        self.update(key, |dir| (dir.exists, dir.is_proven, dir.seen) = Default::default());
        claim.run(move |_| store::remove(&path)).await?;
        self.dirs().retain(|other, dir| other != key || !dir.tasks.is_empty());
        Ok(())
    }

    fn key_of(&self, task: TaskKey) -> Option<String> {
        self.dirs().iter().find(|(_, dir)| dir.tasks.contains(&task)).map(|(key, _)| key.clone())
    }

    /// Accesses a directory's record, and counts the size of all directories against the cache's limit.
    fn update<T>(&self, key: &str, access: impl FnOnce(&mut Dir) -> T) -> T {
        let mut dirs = self.dirs();
        let result = access(dirs.entry(key.to_owned()).or_default());
        let bytes = dirs.values().map(|dir| dir.seen.bytes).fold(0, u64::saturating_add);
        self.cache.store.kernel_bytes.store(bytes, Relaxed);
        result
    }

    fn dirs(&self) -> MutexGuard<'_, BTreeMap<String, Dir>> {
        self.dirs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
