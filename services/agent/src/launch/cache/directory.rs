//! Copies a directory, such as a fine-tuned model. Its version is a hash of the names and stamps of all its files.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, ensure};
use rowen_api::v1::SourceVersion;
use sha2::{Digest, Sha256};

use super::{
    Cache,
    download::{Download, Source},
    hub, room, stamps,
    store::Claim,
    user_files,
};
use crate::user;

/// The start of a directory's validator.
const PREFIX: &str = "directory-";
/// A smaller file is read from its source sooner than a peer is found.
const SHARED_BYTES: u64 = 1 << 20;
const READABLE_BY_ALL: u32 = 0o004;

/// A directory's files, by their relative paths.
pub(super) struct Listing {
    root: PathBuf,
    /// If the agent reads with its own permissions, the directory's owner.
    owner: Option<u32>,
    files: BTreeMap<String, SourceVersion>,
}

impl Listing {
    /// Lists a directory without Git's own copy of its files. This blocks.
    pub(super) fn read(root: &Path, as_agent: bool) -> anyhow::Result<Listing> {
        let owner = as_agent.then_some(fs::metadata(root)?.uid());
        let mut listing = Listing { root: root.to_owned(), owner, files: BTreeMap::new() };
        let (mut pending, mut entries) = (vec![PathBuf::new()], 0);
        while let Some(dir) = pending.pop() {
            for entry in fs::read_dir(root.join(&dir))? {
                let entry = entry?;
                let path = dir.join(entry.file_name());
                entries += 1;
                ensure!(
                    entries <= hub::MAX_FILES,
                    "it has more than {} files and directories",
                    hub::MAX_FILES
                );
                let is_link = entry.file_type()?.is_symlink();
                ensure!(
                    !is_link || entry.path().exists(),
                    "{path:?} is a broken link, or links to its own parent"
                );
                if entry.path().is_dir() {
                    pending.extend((entry.file_name() != ".git").then_some(path));
                    continue;
                }
                let name = path.to_str().filter(|name| hub::is_safe_path(name));
                let name = name.with_context(|| format!("the name {path:?} is not supported"))?;
                let stamp = stamps::of_file(&listing.open(name)?.metadata()?);
                listing.files.insert(name.to_owned(), stamp);
            }
        }
        ensure!(!listing.files.is_empty(), "the directory has no files");
        Ok(listing)
    }

    /// The directory's owner could otherwise link to a file that only the agent may read.
    fn open(&self, name: &str) -> anyhow::Result<File> {
        let file = user_files::open(&self.root.join(name)).with_context(|| name.to_owned())?;
        let found = file.metadata()?;
        ensure!(
            self.owner
                .is_none_or(|owner| owner == found.uid() || found.mode() & READABLE_BY_ALL != 0),
            "{name} must belong to the directory's owner, or be readable by all users"
        );
        Ok(file)
    }

    pub(super) fn version(&self) -> SourceVersion {
        let mut hasher = Sha256::new();
        for (name, stamp) in &self.files {
            hasher.update(format!("{name}\0{}\0{}\0", stamp.validator, stamp.size_bytes()));
        }
        SourceVersion {
            validator: format!("{PREFIX}{}", hex::encode(hasher.finalize())),
            size_bytes: Some(self.files.values().map(SourceVersion::size_bytes).sum()),
            ..SourceVersion::default()
        }
    }
}

impl Cache {
    /// Copies the directory `from`, which must still have `version`, and returns the copy. Returns `None` for any
    /// other source.
    pub(super) async fn copy_directory(
        &self,
        claim: &Arc<Claim>,
        from: &str,
        version: Option<&SourceVersion>,
    ) -> anyhow::Result<Option<PathBuf>> {
        let is_directory = |version: &&SourceVersion| {
            from.starts_with('/') && version.validator.starts_with(PREFIX)
        };
        let Some(version) = version.filter(is_directory) else { return Ok(None) };
        let (root, user) = (PathBuf::from(from), self.reader.clone());
        let as_agent = user.is_none();
        let listing = user_files::access_as(user, move || Listing::read(&root, as_agent)).await;
        let listing = Arc::new(listing.with_context(|| format!("cannot read {from}"))?);
        stamps::check(Some(version), &listing.version())?;
        let bytes = version.size_bytes();
        claim.run(move |claim| room::reserve(claim, bytes, 0)).await?;
        let (route, mut moves) = (self.route(&claim.key, claim.key.clone()), Vec::new());
        for (name, stamp) in &listing.files {
            let partial_name = hex::encode(Sha256::digest(name));
            let file = open_as(self.reader.clone(), listing.clone(), name.clone()).await?;
            let download = Download {
                source: Source::Path(from, Some(&file)),
                route: Some(&route).filter(|_| stamp.size_bytes() >= SHARED_BYTES),
                name,
                size_bytes: stamp.size_bytes,
                checksum: None,
                version: Some(stamp),
                stated_by: ("its size when the directory was listed", ""),
                target: claim.partial().join(&partial_name),
            };
            download.run(claim).await.with_context(|| name.clone())?;
            if file.metadata()?.mode() & 0o100 != 0 {
                tokio::fs::set_permissions(&download.target, PermissionsExt::from_mode(0o500))
                    .await?;
            }
            moves.push((partial_name, name.clone()));
        }
        Ok(Some(claim.run(move |claim| hub::assemble(claim, moves)).await?))
    }
}

async fn open_as(
    user: Option<user::Name>,
    listing: Arc<Listing>,
    name: String,
) -> anyhow::Result<File> {
    user_files::access_as(user, move || listing.open(&name)).await
}
