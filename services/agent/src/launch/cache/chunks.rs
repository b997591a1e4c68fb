//! Hashes the chunks of a growing file, which makes them available to peers.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    sync::Arc,
};

use aws_lc_rs::digest::{SHA256, digest};

use super::{
    offers::{FileIndex, Identity},
    store::Claim,
};

/// The size of every chunk except the last, which is always shorter and may be empty.
pub(super) const CHUNK_BYTES: u64 = if cfg!(test) { 500 } else { 4 << 20 };

/// One file of a claimed entry. The methods do nothing unless the entry is offered.
pub(super) struct Chunks<'a> {
    pub(super) claim: &'a Arc<Claim>,
    /// The file's name in the partial download.
    pub(super) name: &'a str,
}

impl Chunks<'_> {
    /// Sets the version of the file. `copy` is absent if this node reads the origin.
    pub(super) fn describe(
        &self,
        path: &str,
        validator: &str,
        size_bytes: Option<u64>,
        copy: Option<u64>,
    ) {
        let copy =
            copy.unwrap_or_else(|| getrandom::u64().expect("the kernel provides random bytes"));
        let identity = Identity { copy, validator: validator.to_owned(), size_bytes };
        self.with(|file| (file.identity, file.path) = (identity, path.to_owned()));
    }

    /// Call this before the file is truncated or deleted.
    pub(super) fn clear(&self) {
        self.with(|file| file.hashes.clear());
    }

    /// Records the hash of the chunk at `offset`, if it is the next one.
    pub(super) fn record(&self, offset: u64, hash: Vec<u8>) {
        self.with(|file| {
            if file.hashes.len() as u64 * CHUNK_BYTES == offset {
                file.hashes.push(hash);
            }
        });
        self.claim.store.offers.changed.notify_waiters();
    }

    /// Hashes the new chunks that end within `bytes`.
    pub(super) async fn extend(&self, path: PathBuf, bytes: u64) -> io::Result<()> {
        while let Some(offset) = self.with(|file| file.hashes.len() as u64 * CHUNK_BYTES)
            && offset + CHUNK_BYTES <= bytes
        {
            let path = path.clone();
            let hash = self.claim.run(move |_| read(&path, offset).map(|data| hash(&data))).await?;
            self.record(offset, hash);
        }
        Ok(())
    }

    /// Hashes the remaining chunks of a file whose final size is `bytes`.
    pub(super) async fn finish(&self, path: PathBuf, bytes: u64) -> io::Result<()> {
        self.with(|file| file.identity.size_bytes = Some(bytes));
        self.extend(path, bytes + CHUNK_BYTES).await
    }

    pub(super) fn with<T>(&self, access: impl FnOnce(&mut FileIndex) -> T) -> Option<T> {
        let Claim { store, key } = &**self.claim;
        store.offers.with(key, |index| access(index.files.entry(self.name.into()).or_default()))
    }
}

pub(super) fn read(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut data = Vec::with_capacity(CHUNK_BYTES as usize);
    file.take(CHUNK_BYTES).read_to_end(&mut data)?;
    Ok(data)
}

pub(super) fn hash(data: &[u8]) -> Vec<u8> {
    digest(&SHA256, data).as_ref().to_vec()
}
