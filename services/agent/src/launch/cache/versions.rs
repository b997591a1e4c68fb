//! Resolves sources to the versions that they have now. The leader decides which version a task uses.
//!
//! A URL without a validator is identified by its checksum. It is downloaded under a temporary key, as a *draft*, which
//! becomes the entry if the leader chooses the same checksum.

use std::{collections::BTreeMap, fs, path::Path, sync::Arc, time::Duration};

use anyhow::Context;
use aws_lc_rs::digest;
use futures::{StreamExt, TryStreamExt, stream};
use rowen_api::v1::{KeyedFile, SourceVersion};
use tokio::task::spawn_blocking;

use super::{
    Cache, content,
    directory::Listing,
    file_of,
    http::{Outage, Session},
    hub, stamps,
    store::{self, Claim, Sealed},
    user_files,
};
use crate::user;

const CONCURRENT_SOURCES: usize = 8;
/// The time for each response if an older copy is available, so that an outage does not hold GPUs for minutes.
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);

impl Cache {
    /// Resolves the unresolved files of a task, and returns their versions by position. Paths are opened as `user`.
    pub(crate) async fn resolve(
        &self,
        files: &[KeyedFile],
        user: Option<&user::Name>,
    ) -> anyhow::Result<BTreeMap<u32, SourceVersion>> {
        let store = self.store.clone();
        let copies = spawn_blocking(move || store.newest_versions()).await??;
        let mut lookups = Vec::new();
        for (at, keyed) in (0..).zip(files).filter(|(_, keyed)| keyed.is_unresolved) {
            let (name, older) = (&file_of(keyed)?.name, copies.get(&keyed.source_key));
            lookups.push(async move {
                let version = Box::pin(self.resolve_or_reuse(keyed, user, older)).await;
                anyhow::Ok((at, version.with_context(|| format!("cache: {name}"))?))
            });
        }
        stream::iter(lookups).buffer_unordered(CONCURRENT_SOURCES).try_collect().await
    }

    async fn resolve_or_reuse(
        &self,
        keyed: &KeyedFile,
        user: Option<&user::Name>,
        older: Option<&SourceVersion>,
    ) -> anyhow::Result<SourceVersion> {
        let mut cache = self.clone();
        if older.is_some() {
            cache.network.idle_timeout = cache.network.idle_timeout.min(SHORT_TIMEOUT);
        }
        let found = match cache.probe(keyed, user).await {
            Ok(Some(version)) => Ok(version),
            Ok(None) => self.hash_draft(keyed).await,
            Err(error) => Err(error),
        };
        match (found, older) {
            (Err(error), Some(older)) if error.is::<Outage>() => {
                Ok(SourceVersion { outage: format!("{error:#}"), ..older.clone() })
            }
            (found, _) => found,
        }
    }

    /// Resolves a filler's source for a deployment. An outage is returned as a version that has no other fields.
    pub(crate) async fn version_for_leader(
        &self,
        keyed: &KeyedFile,
    ) -> anyhow::Result<Option<SourceVersion>> {
        match self.probe(keyed, None).await {
            Err(error) if error.is::<Outage>() => {
                Ok(Some(SourceVersion { outage: format!("{error:#}"), ..SourceVersion::default() }))
            }
            found => found,
        }
    }

    /// Returns `None` if only a download can identify the contents.
    async fn probe(
        &self,
        keyed: &KeyedFile,
        user: Option<&user::Name>,
    ) -> anyhow::Result<Option<SourceVersion>> {
        let from = &file_of(keyed)?.from;
        if let Some(name) = from.strip_prefix(hub::SCHEME) {
            let repository = hub::Repository::new(&self.hub, name)?;
            let session = Session::new(&self.network, &repository.endpoint, &keyed.token)?;
            let commit = repository.commit(&session).await?;
            return Ok(Some(SourceVersion { commit, ..SourceVersion::default() }));
        }
        if from.starts_with('/') {
            let (path, as_agent) = (std::path::PathBuf::from(from), user.is_none());
            let read = move || match path.is_dir() {
                true => Ok(Listing::read(&path, as_agent)?.version()),
                // Opening the file makes NFS revalidate its attributes.
                false => Ok(stamps::of_file(&user_files::open(&path)?.metadata()?)),
            };
            let version = user_files::access_as(user.cloned(), read).await;
            return version.map(Some).with_context(|| format!("cannot read {from}"));
        }
        let url = from.parse().context("the source is not a valid URL")?;
        stamps::of_url(&Session::new(&self.network, &url, &keyed.token)?, &url).await
    }

    async fn hash_draft(&self, keyed: &KeyedFile) -> anyhow::Result<SourceVersion> {
        let claim = tokio::select! {
            claim = Box::pin(self.fetch(keyed)) => claim?,
            () = self.store.is_forbidden(&keyed.key) => return Err(Sealed.into()),
        };
        Ok(SourceVersion { sha256: sha256(&claim).await?, ..SourceVersion::default() })
    }

    /// A cache that finds the drafts of the `unresolved` files when it provides the `resolved` files.
    pub(crate) fn with_drafts(&self, unresolved: &[KeyedFile], resolved: &[KeyedFile]) -> Cache {
        let pairs = unresolved.iter().zip(resolved).filter(|(draft, _)| draft.is_unresolved);
        let drafts = pairs.map(|(draft, file)| (file.key.clone(), draft.key.clone()));
        Cache { drafts: Arc::new(drafts.collect()), ..self.clone() }
    }

    /// Moves the claimed entry's draft to `target`, if the draft has this checksum.
    pub(super) async fn take_draft(
        &self,
        claim: &Arc<Claim>,
        checksum: &str,
        target: &Path,
    ) -> anyhow::Result<()> {
        let Some(key) = self.drafts.get(&claim.key) else { return Ok(()) };
        let draft = self.store.claim(key).await;
        if sha256(&draft).await.is_ok_and(|found| found == checksum) {
            let (from, to) = (self.store.path(key), target.to_owned());
            claim.run(move |_| fs::rename(from, to)).await?;
        }
        delete_draft(&draft).await
    }

    pub(super) async fn delete_drafts(&self) -> anyhow::Result<()> {
        for key in self.drafts.values() {
            delete_draft(&self.store.claim(key).await).await?;
        }
        Ok(())
    }
}

async fn sha256(claim: &Arc<Claim>) -> anyhow::Result<String> {
    let hasher = digest::Context::new(&digest::SHA256);
    Ok(content::hash_file(claim, claim.store.path(&claim.key), hasher).await?)
}

async fn delete_draft(draft: &Arc<Claim>) -> anyhow::Result<()> {
    let delete = |draft: &Claim| {
        store::remove(&draft.partial())?;
        draft.store.delete(&draft.key)
    };
    Ok(draft.run(delete).await?)
}
