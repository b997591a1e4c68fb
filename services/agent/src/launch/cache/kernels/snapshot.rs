//! Saves, fetches and restores the cache entry that contains compiled kernels. The entry is always private.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use super::archive::{self, Listing, Size};
use crate::{
    launch::cache::{
        Cache, SINGLE_FILE,
        chunks::Chunks,
        download::{Download, Source},
        room,
        store::{self, Claim},
    },
    user::TaskUser,
};

/// Copies the entry from a peer, if this node lacks it and a peer has it.
pub(super) async fn fetch(cache: &Cache, key: &str) -> anyhow::Result<()> {
    let (claim, offers) = (cache.store.claim(key).await, cache.offers());
    if !offers.is_open()
        || claim.run(|claim| claim.store.path(&claim.key).try_exists()).await?
        || offers.ask(key, key, &[]).await.is_none_or(|answer| answer.peer.is_none())
    {
        return Ok(());
    }
    let target = claim.run(begin).await?;
    let download = Download {
        source: Source::PeersOnly("no peer can supply the file"),
        route: Some(&cache.route(key, key.to_owned())),
        name: SINGLE_FILE,
        size_bytes: None,
        checksum: None,
        version: None,
        stated_by: Default::default(),
        target: target.clone(),
    };
    download.run(&claim).await?;
    Ok(claim.run(move |claim| claim.publish(&target)).await?)
}

/// Replaces the entry with the listed files of `dir`.
pub(super) async fn save(claim: &Arc<Claim>, dir: PathBuf, listing: Listing) -> anyhow::Result<()> {
    let pack = move |claim: &Claim| {
        let limit_bytes = listing.archive_bytes()?;
        let target = begin(claim)?;
        room::reserve(claim, limit_bytes, 0)?;
        let bytes = listing.pack(&dir, &target)?;
        claim.store.delete(&claim.key)?;
        anyhow::Ok((target, bytes))
    };
    let (target, bytes) = claim.run(pack).await?;
    claim.store.offers.begin(&claim.key, &claim.key);
    let chunks = Chunks { claim, name: SINGLE_FILE };
    chunks.describe(SINGLE_FILE, "", Some(bytes), None);
    chunks.finish(target.clone(), bytes).await?;
    claim.run(move |claim| claim.publish(&target)).await?;
    tracing::info!(key = claim.key, bytes, "saved compiled kernels");
    Ok(())
}

/// Creates `dir`, with the entry's files if the node has the entry.
pub(super) fn restore(claim: &Claim, dir: &Path, user: Option<&TaskUser>) -> anyhow::Result<Size> {
    archive::create(dir, user)?;
    let Ok(file) = File::open(claim.store.path(&claim.key)) else { return Ok(Size::default()) };
    let unpack = || {
        file.set_modified(SystemTime::now())?;
        room::reserve(claim, 2 * file.metadata()?.len(), 0)?;
        archive::unpack(&file, dir, user)
    };
    if let Err(error) = unpack() {
        tracing::warn!(
            key = claim.key,
            error = format!("{error:#}"),
            "cannot restore compiled kernels"
        );
        archive::create(dir, user)?;
    }
    Ok(Listing::of(dir)?.size())
}

/// Returns the path at which to write a new archive.
fn begin(claim: &Claim) -> anyhow::Result<PathBuf> {
    claim.store.mark_private(&claim.key)?;
    store::remove(&claim.partial())?;
    claim.create_partial()?;
    Ok(claim.partial().join(SINGLE_FILE))
}
