//! Keeps the segments of batch files in a directory or an S3 bucket. No other module writes prompts or answers anywhere.
//! Receipts and stored Responses each use an [area](Store::area) of the same store.
//!
//! A segment is a random nonce followed by AES-256-GCM ciphertext. Its path is authenticated too, so segments cannot be
//! exchanged. The keys and the list of a file's segments are only in the control plane.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, future::ready, stream::BoxStream};
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt as _, PutPayload, RetryConfig, aws::AmazonS3Builder,
    local::LocalFileSystem, path::Path, prefix::PrefixStore,
};
use rowen_api::v1::BatchFile;

use crate::{buffers::process, contact::Contact, sync::lock};

/// A segment is closed at the first line end after this size.
pub(crate) const SEGMENT_BYTES: usize = 1 << 20;
/// All objects of batches are below this prefix, so that a sweep cannot delete other data in the same location.
pub(crate) const PREFIX: &str = "rowen-batches";
/// The prefix of archived receipts.
pub(crate) const RECEIPTS: &str = "rowen-receipts";
/// The prefix of stored Responses.
pub(crate) const RESPONSES: &str = "rowen-responses";
/// The directory of the empty objects whose names say which cluster the store belongs to.
pub(crate) const MARKERS: &str = "identity";
/// No file uses a segment for this long: a batch runs for a day, and a file is kept for 30 days.
const ORPHAN_MS: u64 = 33 * 86_400_000;

/// The location of batch files.
#[derive(Clone, Debug)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// The location that contains all areas.
    base: Arc<dyn ObjectStore>,
    /// The directory, unless the store is a bucket.
    root: Option<PathBuf>,
    pub(crate) status: Arc<Mutex<Status>>,
}

/// The result of the latest check of a store.
#[derive(Debug, Default)]
pub(crate) struct Status {
    /// Whether the store was the cluster's.
    pub(crate) is_identified: bool,
    /// The object whose absence shows that the store has been unmounted or replaced since then.
    pub(crate) marker: Option<Path>,
    /// Whether the latest write has failed.
    pub(crate) is_unwritable: bool,
    /// Why batches cannot run, or an empty string.
    pub(crate) problem: String,
}

/// Why the store cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The location has an unknown scheme.
    #[error("the batch store must be a directory or s3://BUCKET/PREFIX")]
    Location,
    /// The directory is invalid.
    #[error("cannot use the directory of the batch store: {0}")]
    Directory(std::io::Error),
    /// A segment does not exist, or fails authentication.
    #[error("{0} is damaged or missing from the batch store; all gateways must use the same store")]
    Lost(String),
    /// The store is not the cluster's.
    #[error("its batch store is not the cluster's, because {0}")]
    Foreign(String),
    /// A request to the store failed.
    #[error("the batch store failed: {0}")]
    Request(#[from] object_store::Error),
}

impl Store {
    /// Opens a directory, or `s3://BUCKET/PREFIX` with the settings in the `AWS_*` environment variables.
    pub fn open(location: &str) -> Result<Store, StoreError> {
        let mut root = None;
        let (store, prefix): (Box<dyn ObjectStore>, _) = match location.split_once("://") {
            Some(("s3", rest)) if !rest.is_empty() => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let retry =
                    RetryConfig { retry_timeout: Duration::from_secs(20), ..Default::default() };
                let builder = AmazonS3Builder::from_env().with_bucket_name(bucket);
                (Box::new(builder.with_retry(retry).build()?), Path::from(prefix))
            }
            Some(_) => return Err(StoreError::Location),
            None => {
                // Nothing is created yet, because the directory may be on a file system that is not mounted.
                let store = LocalFileSystem::new().with_fsync(true);
                root = Some(std::path::Path::new(location).join(PREFIX));
                (Box::new(store), directory(location).map_err(StoreError::Directory)?)
            }
        };
        let base: Arc<dyn ObjectStore> = Arc::new(PrefixStore::new(store, prefix));
        Ok(Store { objects: base.clone(), base, root, status: Arc::default() }.area(PREFIX))
    }

    /// The objects below another prefix of the same location. All areas share one marker and one status.
    pub(crate) fn area(&self, prefix: &str) -> Store {
        Store {
            objects: Arc::new(PrefixStore::new(self.base.clone(), prefix)),
            root: self.root.as_ref().map(|root| root.with_file_name(prefix)),
            ..self.clone()
        }
    }

    /// Closes the areas of a directory to other users, unless the operator shares one with a group of gateways.
    pub(crate) async fn make_private(&self) {
        let areas = [PREFIX, RECEIPTS, RESPONSES];
        let dirs: Vec<PathBuf> = areas.iter().filter_map(|area| self.area(area).root).collect();
        let restrict = move || {
            for dir in dirs {
                let is_shared = dir.metadata().is_ok_and(|dir| dir.mode() & 0o020 != 0);
                if let Err(error) =
                    rowen_tls::private::restrict(&dir, if is_shared { 0o070 } else { 0 })
                {
                    tracing::warn!(dir = %dir.display(), %error, "cannot make the store private");
                }
            }
        };
        if self.root.is_some() {
            let _ = tokio::task::spawn_blocking(restrict).await;
        }
    }

    /// Fails unless the store is known to be the cluster's, and still has its marker.
    pub(crate) async fn require(&self) -> Result<(), StoreError> {
        if !lock(&self.status).is_identified {
            return Err(StoreError::Foreign("its marker has not been found yet".into()));
        }
        self.verify().await
    }

    /// Waits until the gateway has a leader, and the store is known to be the cluster's.
    pub(crate) async fn wait_until_known(&self, contact: &Contact, interval: Duration) {
        while !contact.has_leader() || self.require().await.is_err() {
            tokio::time::sleep(interval).await;
        }
    }

    /// Why batches cannot run, or an empty string.
    pub(crate) fn problem(&self) -> String {
        lock(&self.status).problem.clone()
    }

    /// Checks that the store still has its marker. Only then is a missing segment lost, or a written segment safe.
    async fn verify(&self) -> Result<(), StoreError> {
        let marker = lock(&self.status).marker.clone();
        match marker {
            Some(marker) if !self.area(PREFIX).has(&marker).await? => {
                Err(StoreError::Foreign(format!("it has lost {PREFIX}/{marker}")))
            }
            _ => Ok(()),
        }
    }

    pub(crate) async fn has(&self, path: &Path) -> Result<bool, StoreError> {
        match self.objects.head(path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            found => Ok(found.map(|_| true)?),
        }
    }

    pub(crate) async fn markers(&self) -> Result<Vec<Path>, StoreError> {
        self.list(&MARKERS.into()).map_ok(|it| it.location).try_collect().await
    }

    /// All objects below a directory, in any order.
    pub(crate) fn list(
        &self,
        directory: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta, StoreError>> {
        self.objects.list(Some(directory)).err_into().boxed()
    }

    /// The names of a directory's subdirectories.
    pub(crate) async fn directories(&self, parent: &Path) -> Result<Vec<String>, StoreError> {
        let found = self.objects.list_with_delimiter(Some(parent)).await?.common_prefixes;
        Ok(found.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(crate) async fn get(&self, path: &Path) -> Result<Bytes, StoreError> {
        Ok(self.objects.get(path).await?.bytes().await?)
    }

    pub(crate) async fn put(&self, path: &Path, payload: PutPayload) -> Result<(), StoreError> {
        let result = self.objects.put(path, payload).await;
        lock(&self.status).is_unwritable = result.is_err();
        Ok(result.map(drop)?)
    }

    /// The decrypted segments of a file, in order. Up to `ahead` segments are fetched at once.
    pub fn read(
        &self,
        file: BatchFile,
        ahead: usize,
    ) -> BoxStream<'static, Result<Bytes, StoreError>> {
        let (store, BatchFile { id, secret, runs, .. }) = (self.clone(), file);
        let names =
            runs.into_iter().flat_map(|run| (0..run.segments).map(move |at| (run.writer, at)));
        let fetch = move |name| store.clone().fetch(path(&id, name), secret.clone());
        futures::stream::iter(names).map(fetch).buffered(ahead).boxed()
    }

    /// Reads and decrypts an object.
    pub(crate) async fn fetch(self, path: Path, secret: Vec<u8>) -> Result<Bytes, StoreError> {
        let lost = StoreError::Lost(path.to_string());
        let mut sealed: Vec<u8> = match self.objects.get(&path).await {
            Err(object_store::Error::NotFound { .. }) => {
                // The file system may have been mounted again between the two requests.
                self.verify().await?;
                if !self.has(&path).await? {
                    return Err(lost);
                }
                self.get(&path).await?.into()
            }
            found => found?.bytes().await?.into(),
        };
        let opened = process(sealed.len(), move || {
            let (nonce, text) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
            let (nonce, aad) = (Nonce::from(&*nonce), Aad::from(path.to_string()));
            let length = key(&secret).open_in_place(nonce, aad, text).ok()?.len();
            Some(Bytes::from(sealed).slice(NONCE_LEN..NONCE_LEN + length))
        });
        opened.await.ok_or(lost)
    }

    /// Durably writes the next segment of the file's last run, and counts it in `file`.
    pub(crate) async fn append(
        &self,
        file: &mut BatchFile,
        text: Vec<u8>,
    ) -> Result<(), StoreError> {
        let run = file.runs.last_mut().expect("a writer adds its run first");
        let (path, bytes) = (path(&file.id, (run.writer, run.segments)), text.len());
        self.write(&path, &file.secret, text).await?;
        run.segments += 1;
        file.bytes += bytes as u64;
        Ok(())
    }

    /// Encrypts an object, and writes it durably.
    pub(crate) async fn write(
        &self,
        path: &Path,
        secret: &[u8],
        mut text: Vec<u8>,
    ) -> Result<(), StoreError> {
        let (key, aad, bytes) = (key(secret), Aad::from(path.to_string()), text.len());
        let seal = move || {
            let nonce = key.seal_in_place_append_tag(aad, &mut text).expect("a segment is small");
            PutPayload::from_iter([Bytes::copy_from_slice(nonce.as_ref()), text.into()])
        };
        let sealed = process(bytes, seal).await;
        self.verify().await?;
        self.put(path, sealed).await?;
        self.verify().await
    }

    /// Deletes all segments of a file, including those that were never committed.
    pub(crate) async fn delete(&self, id: &str) -> Result<(), StoreError> {
        self.delete_before(Some(&id.into()), i64::MAX).await
    }

    /// Deletes the segments that a killed upload or a restore has left behind.
    pub(crate) async fn delete_orphans(&self, now_ms: u64) -> Result<(), StoreError> {
        self.delete_before(None, now_ms.saturating_sub(ORPHAN_MS) as i64).await
    }

    async fn delete_before(&self, prefix: Option<&Path>, unix_ms: i64) -> Result<(), StoreError> {
        let old = self.objects.list(prefix).try_filter(move |object| {
            ready(
                object.last_modified.timestamp_millis() < unix_ms
                    && !object.location.prefix_matches(&MARKERS.into()),
            )
        });
        self.delete_all(old.map_ok(|object| object.location).boxed()).await
    }

    /// Deletes objects, and the directories that this leaves empty.
    pub(crate) async fn delete_all(
        &self,
        paths: BoxStream<'static, object_store::Result<Path>>,
    ) -> Result<(), StoreError> {
        self.verify().await?;
        let mut deleted = self.objects.delete_stream(paths);
        while let Some(result) = deleted.next().await {
            let path = match result {
                // Another gateway may be deleting the same file.
                Err(object_store::Error::NotFound { .. }) => continue,
                result => result?,
            };
            let Some(root) = &self.root else { continue };
            let mut directory = root.join(path.as_ref());
            while directory.pop()
                && directory != *root
                && tokio::fs::remove_dir(&directory).await.is_ok()
            {}
        }
        Ok(())
    }
}

/// The absolute path of a directory that need not exist.
fn directory(location: &str) -> io::Result<Path> {
    let absolute = std::path::absolute(location)?;
    let existing = absolute.ancestors().find(|dir| dir.exists()).filter(|dir| dir.is_dir());
    let existing = existing.ok_or(io::ErrorKind::NotADirectory)?;
    let rest = absolute.strip_prefix(existing).map_err(io::Error::other)?;
    Path::from_absolute_path(existing.canonicalize()?.join(rest)).map_err(io::Error::other)
}

pub(crate) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).expect("random numbers are always available on Linux");
    bytes
}

fn key(secret: &[u8]) -> RandomizedNonceKey {
    RandomizedNonceKey::new(&AES_256_GCM, secret).expect("the cluster stores keys of 32 bytes")
}

pub(crate) fn path(file: &str, (writer, number): (u64, u32)) -> Path {
    format!("{file}/{writer:016x}-{number}").into()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn damage_is_detected_and_only_old_segments_are_swept() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().to_str().unwrap()).unwrap();
        let (secret, runs) = (random::<32>().into(), vec![Default::default()]);
        let mut file = BatchFile { id: "f".into(), secret, runs, ..Default::default() };
        for text in ["a\n", "b\n"] {
            store.append(&mut file, text.into()).await.unwrap();
        }
        let read = || store.read(file.clone(), 2).try_collect::<Vec<_>>();
        store.delete_orphans(rowen_client::now_ms() + 32 * 86_400_000).await.unwrap();
        assert_eq!(read().await.unwrap(), ["a\n", "b\n"]);

        let on_disk = |at| dir.path().join(format!("{PREFIX}/{}", path("f", (0, at))));
        for damaged in [fs::read(on_disk(1)).unwrap(), vec![0; 13], Vec::new()] {
            fs::write(on_disk(0), damaged).unwrap();
            assert!(matches!(read().await, Err(StoreError::Lost(_))));
        }
        fs::write(dir.path().join("other"), "").unwrap();
        store.delete_orphans(rowen_client::now_ms() + 2 * ORPHAN_MS).await.unwrap();
        assert!(!on_disk(1).exists() && dir.path().join("other").exists());
    }
}
