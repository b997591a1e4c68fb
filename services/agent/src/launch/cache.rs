//! The node's disk cache for files, directories and repositories. Each is downloaded once, and the least recently used ones
//! are evicted first.
//!
//! An instance receives hard links to its files in its own directory. This hides the rest of the cache from the
//! instance's container and user, and the link count shows which files are in use.

mod chunks;
mod content;
mod directory;
mod download;
mod http;
mod hub;
mod images;
mod job_files;
pub(crate) mod kernels;
mod offers;
mod peers;
mod prefetch;
mod room;
mod stamps;
mod store;
mod user_files;
mod versions;

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{PermissionsExt, lchown},
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
};

use anyhow::{Context, bail};
use rowen_api::v1::{CachedFile, KeyedFile};
use tokio::task::spawn_blocking;

use self::{
    content::Checksum,
    download::{Download, Source},
    http::{Network, Session},
    offers::Offers,
    peers::{route::Route, throttle::Throttle},
    room::NoRoom,
    store::{Claim, Sealed, Store},
};
pub(crate) use self::{http::cause, images::Image, peers::server::PeerServer, store::FOLDER};
use crate::user::TaskUser;

/// The name of the file in the partial download of an entry that is not a repository.
const SINGLE_FILE: &str = "file";

/// How an agent exchanges cached files with other agents.
#[derive(Clone, Copy, Debug)]
pub struct Peers {
    /// The TCP port. If it is 0, a free port is used.
    pub port: u16,
    /// The bandwidth limit in each direction.
    pub bytes_per_s: u64,
}

/// The sources that a job's user has opened, or the reasons why the user could not, by key.
type Opened = BTreeMap<String, Result<fs::File, String>>;

/// The cache of one agent.
#[derive(Clone)]
pub(crate) struct Cache {
    store: Arc<Store>,
    network: Network,
    /// The base URL of the Hugging Face Hub, or of a mirror.
    hub: String,
    /// Limits the data that is received from peers.
    throttle: Arc<Throttle>,
    opened: Arc<Opened>,
    /// The user of a job, whose permissions apply to its directories.
    reader: Option<crate::user::Name>,
    /// The keys of a task's drafts, by the keys of its files. See [`versions`].
    drafts: Arc<BTreeMap<String, String>>,
}

impl Cache {
    /// Opens the cache in an agent's directory. The default limit is half of the disk.
    pub(crate) fn open(
        agent_dir: &Path,
        tasks: &Path,
        boot_id: &str,
        limit_bytes: Option<u64>,
    ) -> io::Result<Cache> {
        let store = Arc::new(Store::open(agent_dir, tasks, boot_id, limit_bytes)?);
        Ok(Cache {
            store,
            network: Network::default(),
            hub: hub::endpoint(),
            throttle: Arc::new(Throttle::new(u64::MAX)),
            opened: Arc::default(),
            reader: None,
            drafts: Arc::default(),
        })
    }

    /// Starts to serve peers. Call this before the cache is cloned.
    pub(crate) fn serve_peers(&mut self, host: &str, peers: Peers) -> anyhow::Result<PeerServer> {
        self.throttle = Arc::new(Throttle::new(peers.bytes_per_s));
        PeerServer::start(self.store.clone(), host, peers.port, peers.bytes_per_s)
    }

    pub(crate) fn offers(&self) -> &Offers {
        &self.store.offers
    }

    fn route<'a>(&'a self, key: &'a str, topic: String) -> Route<'a> {
        Route::join(self.offers(), &self.throttle, key, topic)
    }

    /// The keys of all complete files and repositories.
    pub(crate) fn keys(&self) -> Vec<String> {
        self.store.keys()
    }

    /// Links the files into the directory of a task, and downloads those that the node does not have. When `stop`
    /// resolves, the download is interrupted, and a later task can resume it.
    pub(crate) async fn provide(
        &self,
        files: &[KeyedFile],
        task_dir: &Path,
        stop: impl Future<Output = ()>,
    ) -> anyhow::Result<()> {
        let mut stop = pin!(stop);
        let mut missing = Vec::new();
        // Files that are linked first cannot be evicted to make room for the others.
        for keyed in files {
            let file = file_of(keyed)?;
            let link = task_dir.join(FOLDER).join(&file.name);
            let linked = self.link(keyed, link.clone()).await;
            if !linked.with_context(|| format!("cache: {}", file.name))? {
                missing.push((keyed, file, link));
            }
        }
        for (keyed, file, link) in missing {
            let context = || format!("cache: {}", file.name);
            // Linking is never interrupted, so no link can appear after the task's directory has been deleted.
            let _claim = tokio::select! {
                claim = Box::pin(self.fetch(keyed)) => claim.with_context(context)?,
                () = self.store.is_forbidden(&keyed.key) => return Err(Sealed).with_context(context),
                () = &mut stop => bail!("the task was stopped while its files were being downloaded"),
            };
            if !self.link(keyed, link).await.with_context(context)? {
                bail!("{}: the file was deleted immediately after its download", context());
            }
        }
        let task_dir = task_dir.to_owned();
        spawn_blocking(move || restrict(&task_dir, None)).await?.context("cache")?;
        self.delete_drafts().await.context("cache")
    }

    /// Returns false if the cache does not have the file.
    async fn link(&self, keyed: &KeyedFile, link: PathBuf) -> anyhow::Result<bool> {
        let (store, file) = (self.store.clone(), file_of(keyed)?.clone());
        let KeyedFile { key, source_key, version, .. } = keyed.clone();
        spawn_blocking(move || {
            if file.private {
                store.mark_private(&key)?;
            }
            // Earlier releases cached error pages.
            if file.sha256.is_empty()
                && file.from.starts_with("http")
                && content::is_cached_page(&store.path(&key), &file.name)
            {
                store.delete(&key)?;
            }
            let is_linked = store.link(&key, &link)?;
            if let Some(version) = version.filter(|_| is_linked && !source_key.is_empty()) {
                store.record_version(&key, source_key, version);
            }
            Ok(is_linked)
        })
        .await?
    }

    /// Downloads an entry, unless another task has done so meanwhile. The claim protects the entry from eviction.
    async fn fetch(&self, keyed: &KeyedFile) -> anyhow::Result<Arc<Claim>> {
        let claim = self.store.claim(&keyed.key).await;
        if file_of(keyed)?.private {
            // A deletion for a buyer may have removed the marker while this task waited. The claim now protects it.
            claim.run(|claim| claim.store.mark_private(&claim.key)).await?;
        }
        if claim.run(|claim| claim.store.path(&claim.key).try_exists()).await? {
            return Ok(claim);
        }
        let Err(error) = self.download(&claim, keyed).await else { return Ok(claim) };
        let is_full = room::is_disk_full(&error);
        let keeps_progress = !is_full && !error.is::<NoRoom>();
        let clean_up = move |claim: &Claim| match keeps_progress {
            true => fs::remove_dir(claim.partial()),
            false => fs::remove_dir_all(claim.partial()),
        };
        let _ = claim.run(clean_up).await;
        Err(if is_full { error.context(room::DISK_FULL) } else { error })
    }

    async fn download(&self, claim: &Arc<Claim>, keyed: &KeyedFile) -> anyhow::Result<()> {
        let (file, token, version) = (file_of(keyed)?, &keyed.token, keyed.version.as_ref());
        claim.run(Claim::create_partial).await?;
        if let Some(name) = file.from.strip_prefix(hub::SCHEME) {
            let repository = hub::Repository::new(&self.hub, name)?;
            let session = Session::new(&self.network, &repository.endpoint, token)?;
            let route = |commit: &str| self.route(&claim.key, format!("{}@{commit}", claim.key));
            let tree = repository.download(&session, claim, &file.include, route).await?;
            return Ok(claim.run(move |claim| claim.publish(&tree)).await?);
        }
        if let Some(tree) = self.copy_directory(claim, &file.from, version).await? {
            return Ok(claim.run(move |claim| claim.publish(&tree)).await?);
        }
        let (url, session);
        let source = if file.from.starts_with('/') {
            match self.opened.get(&claim.key) {
                Some(Err(why)) => Source::PeersOnly(why),
                Some(Ok(opened)) => Source::Path(&file.from, Some(opened)),
                None => Source::Path(&file.from, None),
            }
        } else {
            url = file.from.parse().context("the source is not a valid URL")?;
            session = Session::new(&self.network, &url, token)?;
            Source::Url(&session, &url)
        };
        // For 0.6.0: without a checksum or a version, a filler's path may differ between nodes.
        let is_local =
            matches!(source, Source::Path(_, None)) && file.sha256.is_empty() && version.is_none();
        let route = (!is_local).then(|| self.route(&claim.key, claim.key.clone()));
        let target = claim.partial().join(SINGLE_FILE);
        let changed = format!("its checksum when it was resolved; {}", stamps::CHANGED_ADVICE);
        let (sha256, stated_by) = match version.filter(|version| !version.sha256.is_empty()) {
            Some(version) => {
                self.take_draft(claim, &version.sha256, &target).await?;
                (&version.sha256, changed.as_str())
            }
            None => (&file.sha256, "`sha256`"),
        };
        let download = Download {
            route: route.as_ref(),
            source,
            name: &file.name,
            size_bytes: file.size_bytes.or(version.and_then(|version| version.size_bytes)),
            checksum: (!sha256.is_empty()).then(|| Checksum::Sha256(sha256.clone())),
            version,
            stated_by: ("`size`", stated_by),
            target,
        };
        download.run(claim).await?;
        let target = download.target;
        Ok(claim.run(move |claim| claim.publish(&target)).await?)
    }

    /// Marks the private files of a running task, whose spec may have changed since the task started.
    pub(crate) fn protect(&self, files: &[KeyedFile]) {
        for KeyedFile { key, file, .. } in files.iter().filter(|keyed| !keyed.is_unresolved) {
            if file.as_ref().is_some_and(|file| file.private) && !self.store.is_private(key) {
                let (store, key) = (self.store.clone(), key.clone());
                spawn_blocking(move || match store.mark_private(&key) {
                    Err(error) if !error.is::<Sealed>() => {
                        tracing::error!(%error, key, "cannot mark a cached file as private");
                    }
                    _ => {}
                });
            }
        }
    }

    /// Whether the cache may contain a private file, or a part of one.
    pub(crate) fn has_private_files(&self) -> bool {
        !self.store.private_keys().is_empty()
    }

    /// While the cache is sealed, private files are neither downloaded nor linked, and peers are not used.
    pub(crate) fn seal(&self, is_sealed: bool) {
        if self.store.seal(is_sealed) {
            // A buyer may have changed the files, so they are never offered again.
            self.offers().seal(is_sealed);
            let store = self.store.clone();
            spawn_blocking(move || store.delete_unoffered_indexes());
        }
    }

    /// Deletes the private files of a sealed cache, including partial downloads and the links of all tasks.
    pub(crate) async fn delete_private_files(&self) -> anyhow::Result<()> {
        for key in self.store.private_keys() {
            // The seal interrupts any download that holds the claim.
            let claim = self.store.claim(&key).await;
            let deleted = claim.run(|claim| claim.store.delete_private(&claim.key)).await;
            deleted.context("cannot delete the private files in this node's cache")?;
        }
        Ok(())
    }
}

fn file_of(keyed: &KeyedFile) -> anyhow::Result<&CachedFile> {
    keyed.file.as_ref().context("cache: the leader sent an entry without a file")
}

/// Lets only `user` reach the links of a task, if it has any. The user's whole group can traverse the task's directory.
pub(crate) fn restrict(task_dir: &Path, user: Option<&TaskUser>) -> io::Result<()> {
    let links = task_dir.join(FOLDER);
    if !fs::symlink_metadata(&links).is_ok_and(|links| links.is_dir()) {
        return Ok(());
    }
    fs::set_permissions(&links, fs::Permissions::from_mode(0o700))?;
    lchown(links, user.map(|user| user.uid), user.map(|user| user.gid))
}

/// Deletes the links of a task that has ended, so that its files count as unused.
pub(crate) fn release(task_dir: &Path) {
    let _ = fs::remove_dir_all(task_dir.join(FOLDER));
}

#[cfg(test)]
mod tests;
