//! The state machine interface and its driver, which applies committed entries in order, sends their records to the
//! archive, and builds and installs snapshots. This module makes no decisions about the log.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Mutex},
};

use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use tokio::task::JoinHandle;

use crate::{
    archive::{Archive, ArchiveError, ArchiveRecord, Indexed},
    blobs::{Blob, Blobs},
    snapshots::Snapshots,
    types::{
        Entry, LogId, Reply, Snapshot, SnapshotBytes, SnapshotMeta, StoredMembership, TypeConfig,
    },
};

/// The result of applying one entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The reply to the entry's proposer.
    pub reply: Vec<u8>,
    /// The records to store in every replica's archive.
    pub records: Vec<ArchiveRecord>,
    /// A file that is on this replica's disk before the entry counts as applied.
    pub blob: Option<Blob>,
}

/// The replicated state, which the caller of this crate implements. Its methods are called from one task at a time, in
/// log order. A panic stops the replica, and the same entry will also stop every other replica.
pub trait StateMachine: Send + 'static {
    /// Applies one committed entry.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Applied;
    /// Called once after each batch of entries, which ends at `index`, and before the proposers receive their replies.
    /// Publish views and effects here.
    fn applied(&mut self, index: u64);
    /// Cheaply captures the current state. The returned function serializes it later, outside the task that applies
    /// entries.
    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send>;
    /// Replaces the state with a snapshot that was taken at `index`.
    fn restore(&mut self, index: u64, snapshot: &[u8]) -> Result<(), String>;
    /// Returns the digest of all records that the state has emitted, or `None` if the state does not maintain one yet.
    /// The digest may start at any value, and increases by the [`StateMachine::record_digest`] of each record, modulo
    /// 2^128. Each archive period is verified against the increase over its entries.
    fn archive_digest(&self) -> Option<u128> {
        None
    }
    /// Returns the function that computes a record's contribution to [`StateMachine::archive_digest`]. Keys must be
    /// unique, because the archive keeps only the last record for a key, and an earlier record would appear to be
    /// missing.
    fn record_digest(&self) -> fn(&ArchiveRecord) -> u128 {
        |_| 0
    }
}

/// The maximum number of entries per archive batch and per call of [`StateMachine::applied`].
const BATCH_ENTRIES: usize = 512;

/// The size of the buffered records at which the archive writes them to its database. All replicas do so at the same
/// entry, so larger writes would show in the latency of commits.
const SPILL_BYTES: usize = 1 << 20;
/// The size of the buffered records at which apply waits for the archive's current write to finish.
const MOST_WAITING_BYTES: usize = 32 << 20;

/// Adapts a [`StateMachine`] to openraft's interface.
pub(crate) struct Applier {
    /// The lock is never contended: it only makes the box `Sync`, which openraft requires.
    machine: Mutex<Box<dyn StateMachine>>,
    last: Option<LogId>,
    membership: StoredMembership,
    archive: Arc<Archive>,
    blobs: Arc<Blobs>,
    snapshots: Arc<Snapshots>,
    /// The background task that writes the archive's buffered records while apply continues.
    spilling: Option<JoinHandle<Result<(), ArchiveError>>>,
    /// Whether blocking work may run on another thread. This is false in simulations, which must be deterministic.
    may_block: bool,
}

#[derive(Default)]
struct Batch {
    records: Vec<Indexed>,
    replies: Vec<(ApplyResponder<TypeConfig>, Reply)>,
    entries: usize,
}

impl Applier {
    pub(crate) fn new(
        machine: Box<dyn StateMachine>,
        archive: Arc<Archive>,
        blobs: Arc<Blobs>,
        snapshots: Arc<Snapshots>,
        may_block: bool,
    ) -> Applier {
        archive.sum_by(machine.record_digest());
        Applier {
            machine: Mutex::new(machine),
            last: None,
            membership: StoredMembership::default(),
            archive,
            blobs,
            snapshots,
            spilling: None,
            may_block,
        }
    }

    fn machine(&mut self) -> &mut dyn StateMachine {
        self.machine.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner).as_mut()
    }

    fn apply_entry(&mut self, entry: Entry) -> io::Result<Applied> {
        let index = entry.log_id.index();
        let applied = match entry.payload {
            EntryPayload::Blank => Applied::default(),
            EntryPayload::Normal(bytes) => {
                let machine = self.machine();
                catch_unwind(AssertUnwindSafe(|| machine.apply(index, &bytes.0))).map_err(
                    |panic| {
                        let why = panic.downcast_ref::<String>().map_or("", String::as_str);
                        io::Error::other(format!(
                            "the state machine panicked at entry {index}: {why}"
                        ))
                    },
                )?
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                Applied::default()
            }
        };
        self.last = Some(entry.log_id);
        Ok(applied)
    }

    /// Completes a batch: writes its records to the archive, lets the state machine publish its views, and then replies
    /// to the proposers. With this order, a client that has its reply finds its entry's effects in both places.
    async fn finish(&mut self, batch: &mut Batch) -> io::Result<()> {
        let Some(last) = self.last else { return Ok(()) };
        let Batch { records, replies, .. } = std::mem::take(batch);
        let digest = self.machine().archive_digest();
        self.archive.write(last.index(), records, digest)?;
        self.machine().applied(last.index());
        for (responder, reply) in replies {
            responder.send(reply);
        }
        self.spill().await
    }

    /// No snapshot can cover the entry before this returns, so the log is never purged ahead of a blob.
    async fn write_blob(&mut self, blob: Blob) -> io::Result<()> {
        let blobs = Arc::clone(&self.blobs);
        let write = move || blobs.write(blob.id, &blob.bytes).map_err(io::Error::other);
        if self.may_block { tokio::task::spawn_blocking(write).await? } else { write() }
    }

    /// Starts writing the archive's buffered records once they reach [`SPILL_BYTES`]. Apply continues during the write,
    /// unless the buffer grows to [`MOST_WAITING_BYTES`].
    async fn spill(&mut self) -> io::Result<()> {
        let waiting_bytes = self.archive.waiting_bytes();
        if waiting_bytes < SPILL_BYTES {
            return Ok(());
        }
        if !self.may_block {
            return Ok(self.archive.spill()?);
        }
        if let Some(spilling) = &mut self.spilling {
            if !spilling.is_finished() && waiting_bytes < MOST_WAITING_BYTES {
                return Ok(());
            }
            spilling.await.map_err(io::Error::other)??;
        }
        let archive = Arc::clone(&self.archive);
        self.spilling = Some(tokio::task::spawn_blocking(move || archive.spill()));
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotBytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batch = Batch::default();
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            let index = entry.log_id.index();
            let Applied { reply, records, blob } = self.apply_entry(entry)?;
            if let Some(blob) = blob {
                self.write_blob(blob).await?;
            }
            batch.records.extend(records.into_iter().map(|record| Indexed { index, record }));
            batch.replies.extend(responder.map(|responder| (responder, Reply(reply))));
            batch.entries += 1;
            if batch.entries == BATCH_ENTRIES {
                self.finish(&mut batch).await?;
            }
        }
        if batch.entries > 0 {
            self.finish(&mut batch).await?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Builder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let handle = self.machine().snapshot();
        let meta =
            SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() };
        let work = Work {
            handle,
            meta,
            archive: Arc::clone(&self.archive),
            snapshots: Arc::clone(&self.snapshots),
        };
        Builder { work: Mutex::new(Some(work)), may_block: self.may_block }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotBytes,
    ) -> Result<(), io::Error> {
        let index = meta.last_log_id.map_or(0, |id| id.index());
        self.machine().restore(index, &snapshot).map_err(|why| {
            io::Error::other(format!("cannot restore the snapshot at index {index}: {why}"))
        })?;
        self.snapshots.save(meta, &snapshot)?;
        if meta.last_log_id.is_some() {
            let digest = self.machine().archive_digest();
            self.archive.skip_to(index, digest)?;
        }
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.machine().applied(index);
        tracing::info!(index, bytes = snapshot.len(), "snapshot installed");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.newest()?)
    }
}

/// Builds one snapshot.
pub(crate) struct Builder {
    /// The lock only makes the builder `Sync`, which openraft requires. `None` after the build has started.
    work: Mutex<Option<Work>>,
    may_block: bool,
}

struct Work {
    handle: Box<dyn FnOnce() -> Vec<u8> + Send>,
    meta: SnapshotMeta,
    archive: Arc<Archive>,
    snapshots: Arc<Snapshots>,
}

impl Work {
    fn run(self) -> io::Result<Snapshot> {
        let body = (self.handle)();
        // Sync the archive before saving the snapshot, because a saved snapshot allows the log to be purged.
        self.archive.checkpoint()?;
        self.snapshots.save(&self.meta, &body)?;
        let index = self.meta.last_log_id.map(|id| id.index());
        tracing::info!(index, bytes = body.len(), "snapshot built");
        Ok(Snapshot { meta: self.meta, snapshot: SnapshotBytes::new(body) })
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotBytes;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let work = self.work.get_mut().unwrap_or_else(std::sync::PoisonError::into_inner).take();
        let work =
            work.ok_or_else(|| io::Error::other("this builder has already built its snapshot"))?;
        if !self.may_block {
            return work.run();
        }
        tokio::task::spawn_blocking(|| work.run()).await.map_err(io::Error::other)?
    }
}
