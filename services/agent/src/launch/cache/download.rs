//! Downloads and verifies one file, and resumes the download after an interruption.
//!
//! The bytes are written to `TARGET.data`, and `TARGET.json` records which version of the file they belong to. The
//! target itself appears only after it has been verified and synced.

mod from_peers;
mod from_url;

use std::{
    fs::{self, File},
    io::{self, Seek, SeekFrom, Write},
    path::PathBuf,
    sync::Arc,
};

use anyhow::{Context, anyhow, bail, ensure};
use axum::body::Bytes;
use reqwest::Url;
use rowen_api::v1::SourceVersion;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncReadExt, AsyncSeekExt},
    time::{Instant, timeout},
};

use super::{
    chunks::Chunks,
    content::{self, Checksum},
    http::{IDLE_TIMEOUT, Session, Transient},
    peers::route::Route,
    room, stamps,
    store::{self, Claim},
};
use crate::json_file;

/// A source that sends fewer bytes per second is abandoned, because GPUs are waiting for it.
const SLOWEST: u64 = 100_000;
/// The speed of a source is judged after this many seconds.
const SLOW_AFTER_S: u64 = 600;
const CHUNK_BYTES: usize = 1 << 20;
/// A file of unknown size reserves disk space in steps of this size.
const RESERVE_STEP_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// A path, and the open file if the agent must not open the path itself.
    Path(&'a str, Option<&'a File>),
    /// The reason why only peers can supply the file.
    PeersOnly(&'a str),
    Url(&'a Session, &'a Url),
}

pub(super) struct Download<'a> {
    pub(super) source: Source<'a>,
    /// The peers to try before the source.
    pub(super) route: Option<&'a Route<'a>>,
    /// The name under which the instance sees the file.
    pub(super) name: &'a str,
    pub(super) size_bytes: Option<u64>,
    pub(super) checksum: Option<Checksum>,
    /// The version that the source must have.
    pub(super) version: Option<&'a SourceVersion>,
    /// Where the expected size and checksum come from, for error messages.
    pub(super) stated_by: (&'a str, &'a str),
    pub(super) target: PathBuf,
}

/// Identifies the version of the file that a partial download belongs to.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Version {
    /// A strong `ETag` or a `Last-Modified` date. Empty if the source sent neither.
    validator: String,
    size_bytes: Option<u64>,
    /// Partial downloads are not synced, so after a reboot only a checksum can validate them.
    boot_id: String,
}

/// The progress of all attempts.
struct Progress {
    started: Instant,
    received_bytes: u64,
    /// The greatest length that the partial download has had.
    furthest_bytes: u64,
    /// Whether the partial download was continued after an interruption.
    is_resumed: bool,
    /// Whether the source rejects a request for the whole file.
    uses_ranges: bool,
    is_between_ranges: bool,
}

impl Progress {
    fn new() -> Progress {
        Progress {
            started: Instant::now(),
            received_bytes: 0,
            furthest_bytes: 0,
            is_resumed: false,
            uses_ranges: false,
            is_between_ranges: false,
        }
    }
}

/// The open partial download.
struct Output {
    file: Arc<File>,
    bytes: u64,
}

impl Download<'_> {
    /// Creates the target, unless an earlier task has done so.
    pub(super) async fn run(&self, claim: &Arc<Claim>) -> anyhow::Result<()> {
        let target = self.target.clone();
        if let Ok(done) = claim.run(move |_| fs::metadata(target)).await {
            self.chunks(claim).describe(self.name, "", Some(done.len()), None);
            return Ok(self.chunks(claim).finish(self.target.clone(), done.len()).await?);
        }
        while let Some(route) = self.route {
            match Box::pin(self.run_with_peers(claim, route)).await {
                Ok(false) => break,
                Err(error) if room::is_disk_full(&error) && claim.run(room::evict_one).await? => {}
                done => return done.map(drop),
            }
        }
        let mut progress = Progress::new();
        let mut failures = 0;
        loop {
            let before = progress.furthest_bytes;
            let Err(error) = self.attempt(claim, &mut progress).await else { return Ok(()) };
            if room::is_disk_full(&error) && claim.run(room::evict_one).await? {
                continue;
            }
            failures = if progress.furthest_bytes > before { 1 } else { failures + 1 };
            let retried = match self.source {
                Source::Url(session, _) => session.retry(error, failures).await,
                Source::Path(..) | Source::PeersOnly(_) => Err(error),
            };
            if retried.is_err() {
                if !matches!(self.resumable(claim).await, Ok(Some(_))) {
                    let _ = self.discard(claim).await;
                }
                return retried;
            }
        }
    }

    async fn attempt(&self, claim: &Arc<Claim>, progress: &mut Progress) -> anyhow::Result<()> {
        let output = match self.source {
            Source::Path(path, opened) => self.copy(claim, path, opened, progress).await?,
            Source::PeersOnly(why) => bail!("{why}"),
            Source::Url(session, url) => loop {
                if let Some(output) = self.receive(claim, session, url, progress).await? {
                    break output;
                }
            },
        };
        // Peers verify the file at the same time as this node.
        self.chunks(claim).finish(self.data(), output.bytes).await?;
        if let Err(error) = self.verify(claim, output.bytes).await {
            self.discard(claim).await?;
            // The earlier part may be corrupt, so retry the download from the start.
            let is_resumed = progress.is_resumed;
            return Err(if is_resumed { Transient(format!("{error:#}")).into() } else { error });
        }
        self.commit(claim, output).await
    }

    async fn commit(&self, claim: &Arc<Claim>, output: Output) -> anyhow::Result<()> {
        let (data, target) = (self.data(), self.target.clone());
        let finish =
            move |_: &Claim| output.file.sync_all().and_then(|()| fs::rename(data, target));
        Ok(claim.run(finish).await?)
    }

    async fn copy(
        &self,
        claim: &Arc<Claim>,
        path: &str,
        opened: Option<&File>,
        progress: &mut Progress,
    ) -> anyhow::Result<Output> {
        let mut file = match opened {
            Some(file) => tokio::fs::File::from_std(file.try_clone()?),
            None => {
                let metadata = read_in_time(path, tokio::fs::metadata(path)).await?;
                ensure!(metadata.is_file(), "{path} is not a file; for a directory, omit `sha256`");
                read_in_time(path, tokio::fs::File::open(path)).await?
            }
        };
        file.rewind().await?;
        let metadata = read_in_time(path, file.metadata()).await?;
        stamps::check(self.version, &stamps::of_file(&metadata))?;
        let mut output = self.open(claim, 0, Some(metadata.len())).await?;
        self.chunks(claim).describe(self.name, "", Some(metadata.len()), None);
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            if read_in_time(path, file.read_buf(&mut chunk)).await? == 0 {
                // A write during the copy would mix two versions.
                let metadata = read_in_time(path, file.metadata()).await?;
                stamps::check(self.version, &stamps::of_file(&metadata))?;
                return Ok(output);
            }
            self.append(claim, &mut output, chunk.into(), progress).await?;
        }
    }

    /// The length and version of the partial download, if it can be resumed safely.
    async fn resumable(&self, claim: &Arc<Claim>) -> io::Result<Option<(u64, Version)>> {
        let (data, path, has_checksum) =
            (self.data(), self.version_file(), self.checksum.is_some());
        let read = move |claim: &Claim| {
            let bytes = fs::metadata(data).map_or(0, |data| data.len());
            let version = json_file::read::<Version>(&path).ok().filter(|version| {
                has_checksum
                    || !version.validator.is_empty() && version.boot_id == claim.store.boot_id
            });
            Ok(version.filter(|_| bytes > 0).map(|version| (bytes, version)))
        };
        claim.run(read).await
    }

    /// Reserves space for a file whose source announced this size, and opens the partial download at `offset`.
    async fn open(
        &self,
        claim: &Arc<Claim>,
        offset: u64,
        announced_bytes: Option<u64>,
    ) -> anyhow::Result<Output> {
        announced_bytes.map_or(Ok(()), |bytes| self.check_size(bytes))?;
        if offset == 0 {
            self.chunks(claim).clear();
        }
        let (data, size_bytes) = (self.data(), self.size_bytes.or(announced_bytes).unwrap_or(0));
        let open = move |claim: &Claim| {
            if size_bytes > room::reserved(claim) {
                room::reserve(claim, size_bytes, 0)?;
            }
            let mut file =
                File::options().create(true).write(true).truncate(offset == 0).open(data)?;
            file.seek(SeekFrom::Start(offset))?;
            Ok(Output { file: Arc::new(file), bytes: offset })
        };
        claim.run(open).await
    }

    /// Records which version of the file the partial download contains.
    async fn set_version(
        &self,
        claim: &Arc<Claim>,
        validator: &str,
        size_bytes: Option<u64>,
        copy: Option<u64>,
    ) -> io::Result<()> {
        self.chunks(claim).describe(self.name, validator, size_bytes, copy);
        let (path, boot_id) = (self.version_file(), claim.store.boot_id.clone());
        let version = Version { validator: validator.to_owned(), size_bytes, boot_id };
        claim.run(move |_| json_file::write(&path, &version)).await
    }

    /// Writes bytes from the origin, and offers them to peers.
    async fn append(
        &self,
        claim: &Arc<Claim>,
        output: &mut Output,
        chunk: Bytes,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        progress.received_bytes += chunk.len() as u64;
        let took_s = progress.started.elapsed().as_secs();
        ensure!(
            took_s < SLOW_AFTER_S || progress.received_bytes / took_s >= SLOWEST,
            "the download is slower than {SLOWEST} bytes per second"
        );
        self.write(claim, output, chunk).await?;
        progress.furthest_bytes = progress.furthest_bytes.max(output.bytes);
        Ok(self.chunks(claim).extend(self.data(), output.bytes).await?)
    }

    async fn write(
        &self,
        claim: &Arc<Claim>,
        output: &mut Output,
        chunk: Bytes,
    ) -> anyhow::Result<()> {
        let (file, bytes) = (output.file.clone(), output.bytes + chunk.len() as u64);
        if self.size_bytes.is_some_and(|size_bytes| bytes > size_bytes) {
            self.discard(claim).await?;
            bail!("the file is larger than {}", self.stated_by.0);
        }
        let write = move |claim: &Claim| {
            if bytes > room::reserved(claim) {
                room::reserve(claim, bytes, RESERVE_STEP_BYTES)?;
            }
            anyhow::Ok((&*file).write_all(&chunk)?)
        };
        claim.run(write).await?;
        output.bytes = bytes;
        Ok(())
    }

    async fn verify(&self, claim: &Arc<Claim>, bytes: u64) -> anyhow::Result<()> {
        self.check_size(bytes)?;
        let Some(checksum) = &self.checksum else { return Ok(()) };
        let (algorithm, expected, hasher) = checksum.start(bytes);
        let found = content::hash_file(claim, self.data(), hasher).await?;
        ensure!(
            found == expected,
            "the file's {algorithm} is {found}, which does not match {}",
            self.stated_by.1
        );
        Ok(())
    }

    fn check_size(&self, bytes: u64) -> anyhow::Result<()> {
        match self.size_bytes {
            Some(size_bytes) if size_bytes != bytes => {
                bail!("the file has {bytes} bytes, but {} is {size_bytes}", self.stated_by.0)
            }
            _ => Ok(()),
        }
    }

    async fn discard(&self, claim: &Arc<Claim>) -> io::Result<()> {
        self.chunks(claim).clear();
        let paths = [self.version_file(), self.data()];
        claim.run(move |_| paths.iter().try_for_each(|path| store::remove(path))).await
    }

    fn chunks<'c>(&'c self, claim: &'c Arc<Claim>) -> Chunks<'c> {
        Chunks {
            claim,
            name: self.target.file_name().and_then(|name| name.to_str()).unwrap_or_default(),
        }
    }

    fn data(&self) -> PathBuf {
        self.target.with_extension("data")
    }

    fn version_file(&self) -> PathBuf {
        self.target.with_extension("json")
    }
}

/// A network file system can hang like a server.
async fn read_in_time<T>(
    path: &str,
    work: impl Future<Output = io::Result<T>>,
) -> anyhow::Result<T> {
    let stalled = |_| anyhow!("{path} returned no data for {} s", IDLE_TIMEOUT.as_secs());
    let read = timeout(IDLE_TIMEOUT, work).await.map_err(stalled)?;
    read.with_context(|| format!("cannot read {path}"))
}
