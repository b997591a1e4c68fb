//! The log's single writer. It collects all pending jobs, issues one `pwrite` and one `fdatasync`, advances the synced
//! mark, and then notifies the callers. After any failure it permanently rejects writes, because a retried sync may
//! succeed without having written anything.

use std::{path::PathBuf, sync::Arc};

use rowen_planted::{Bug, planted};
use tokio::sync::mpsc;

use super::{
    Shared, WalError,
    history::History,
    record::{self, Kind},
    recover::{self, Recovered, SEGMENT_HEAD_BYTES},
    state::{Location, Segment},
    synced::SyncedMark,
};
use crate::{
    codec::{self, SCHEMA},
    disk::DiskFile,
    types::{Entry, LogId, Vote},
};

/// A callback that runs when the job is durable or has permanently failed.
pub(crate) type Done = Box<dyn FnOnce(Result<(), WalError>) + Send>;

/// A change that the writer must make durable.
pub(crate) struct Job {
    pub(crate) change: Change,
    pub(crate) done: Option<Done>,
}

pub(crate) enum Change {
    /// New entries, each with the ticket of its slot.
    Entries(Vec<(u64, Entry)>),
    Vote(Vote),
    /// Deletes the entry at this index and all later entries.
    Truncate(u64),
    Purge {
        upto: LogId,
        keep_from: u64,
    },
    /// Writes nothing. Its callback runs when all earlier jobs are durable.
    Nothing,
    Close,
}

/// A batch is closed when it reaches this size. Later jobs wait for the next sync.
const BATCH_BYTES: usize = 8 << 20;
/// Segments are filled with zeros this far ahead, so that most syncs do not change the file's length,
/// and no sync has to fill a whole segment.
const FILL_BYTES: u64 = 1 << 20;
/// Linux caches a large write as one large folio, and then visits all of its blocks in every later write and sync.
static ZEROS: [u8; 32 << 10] = [0; _];
/// A larger buffer is not kept for the next batch.
const KEPT_BUFFER_BYTES: usize = 1 << 20;

/// The last segment and its write position.
pub(crate) struct Tail {
    pub(crate) segment: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) end: u64,
    /// The length of the file, including the preallocated zeros.
    pub(crate) filled: u64,
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    tail: Option<Tail>,
    mark: SyncedMark,
    history: History,
    next_batch: u64,
    /// Buffers that each batch reuses: one for its records, and one for the bytes to write.
    buffers: [Vec<u8>; 2],
    /// This field and the next two are the values after the last batch. They are repeated at the start of each
    /// segment, so that earlier segments can be deleted.
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    failed: Option<WalError>,
}

impl Writer {
    pub(crate) fn new(shared: Arc<Shared>, recovered: Recovered, history: History) -> Writer {
        let Recovered { content, tail, mark, next_batch } = recovered;
        let (vote, purged, committed) = (content.vote, content.purged, content.committed);
        *shared.content() = content;
        let (buffers, failed) = (Default::default(), None);
        Writer { shared, tail, mark, history, next_batch, buffers, vote, purged, committed, failed }
    }

    /// Processes jobs on a dedicated thread until the log is closed or its last handle is dropped.
    pub(crate) fn run(mut self, mut jobs: mpsc::UnboundedReceiver<Job>) {
        while let Some(job) = jobs.blocking_recv() {
            self.shared.timer.start();
            if self.serve(job, &mut jobs) {
                return;
            }
        }
    }

    /// Like [`Writer::run`], but as a task, for a simulated disk.
    pub(crate) async fn run_task(mut self, mut jobs: mpsc::UnboundedReceiver<Job>) {
        while let Some(job) = jobs.recv().await {
            self.shared.timer.start();
            // Jobs that arrive during the simulated delay share the sync.
            let delay = self.shared.disk.simulated_delay();
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            if self.serve(job, &mut jobs) {
                return;
            }
        }
    }

    /// Writes one batch. Returns whether the batch closed the log.
    fn serve(&mut self, first: Job, jobs: &mut mpsc::UnboundedReceiver<Job>) -> bool {
        let records = std::mem::take(&mut self.buffers[0]);
        let mut batch = Batch { records, ..Batch::default() };
        let mut next = Some(first);
        while let Some(job) = next {
            batch.add(job);
            next = if batch.is_full() { None } else { jobs.try_recv().ok() };
        }
        let number = self.next_batch;
        let result = match &self.failed {
            Some(failed) => Err(failed.clone()),
            None => self.write(&mut batch),
        };
        self.shared.timer.stop(self.next_batch != number);
        if let Err(error) = &result {
            self.fail(error);
        }
        self.buffers[0] = emptied(batch.records);
        let closed = batch.closed;
        for done in batch.done {
            done(result.clone());
        }
        closed
    }

    fn fail(&mut self, error: &WalError) {
        if self.failed.is_none() {
            tracing::error!(%error, "cannot write to the log; this replica must stop");
            self.failed = Some(error.clone());
            self.shared.fail(error);
        }
    }

    fn write(&mut self, batch: &mut Batch) -> Result<(), WalError> {
        // The commit index is saved with the next batch. Losing its newest value is harmless, and a separate sync
        // would be expensive.
        let committed = self.shared.content().committed;
        if committed != self.committed {
            batch.add_committed(committed);
        }
        if !batch.records.is_empty() {
            self.write_records(batch)?;
        }
        if let Some(vote) = batch.vote {
            // The vote is written again in a separate batch before it is acknowledged. Only the last batch can be
            // uncertain after a power failure, so an acknowledged vote is never lost. `recovering` depends on this.
            let mut again = Batch::default();
            again.add(Job { change: Change::Vote(vote), done: None });
            self.write_records(&mut again)?;
        }
        if batch.closed {
            self.mark.sync()?;
        }
        Ok(())
    }

    fn write_records(&mut self, batch: &mut Batch) -> Result<(), WalError> {
        if self.must_roll(batch.records.len() as u64) {
            self.roll()?;
        }
        // A segment can also be empty after a restart, if the process crashed between creating and writing it.
        let is_first = self.tail.as_ref().is_some_and(|tail| tail.end == SEGMENT_HEAD_BYTES);
        let head = if is_first { self.head_records() } else { Vec::new() };
        let mut bytes = std::mem::take(&mut self.buffers[1]);
        bytes.reserve(64 + head.len() + batch.records.len());
        let length = u32::try_from(head.len() + batch.records.len()).expect("batches are bounded");
        record::push(&mut bytes, Kind::Batch, SCHEMA, self.next_batch, &length.to_le_bytes());
        bytes.extend_from_slice(&head);
        let records_at = bytes.len() as u64;
        bytes.append(&mut batch.records);

        let tail = self.tail.as_mut().expect("a tail segment was created above");
        let start = tail.end;
        let end = start + bytes.len() as u64;
        fill_ahead(tail, end, self.shared.options.segment_bytes)?;
        tail.file.write_at(&bytes, start).map_err(WalError::io("write", &tail.path))?;
        let skipped =
            planted(Bug::AckBeforeSync) || (planted(Bug::VoteNotSynced) && batch.vote.is_some());
        if !skipped {
            tail.file.sync_data().map_err(WalError::io("sync", &tail.path))?;
        }
        self.shared.count_sync();
        tail.end = end;
        self.mark.advance(tail.segment, end)?;
        self.next_batch += 1;
        self.buffers[1] = emptied(bytes);
        let segment = tail.segment;
        self.publish(batch, segment, start + records_at)
    }

    /// Publishes the entries' locations to readers, shrinks the cache, and retires purged segments.
    fn publish(&mut self, batch: &Batch, segment: u64, start: u64) -> Result<(), WalError> {
        self.vote = batch.vote.or(self.vote);
        self.purged = batch.purged.or(self.purged);
        self.committed = batch.committed.or(self.committed);
        let dead = {
            let mut content = self.shared.content();
            for placed in &batch.placed {
                let at = Location { segment, offset: start + placed.offset, len: placed.len };
                content.place(placed.index, placed.ticket, at);
            }
            let held =
                content.segments.get_mut(&segment).expect("the tail segment is never removed");
            held.max_index = held.max_index.max(batch.placed.iter().map(|p| p.index).max());
            content.shrink_cache(self.shared.options.cache_bytes);
            if batch.purged.is_some() {
                content.take_dead_segments(self.purged)
            } else {
                Vec::new()
            }
        };
        if batch.purged.is_some() { self.retire(dead, batch.keep_from) } else { Ok(()) }
    }

    fn retire(&mut self, dead: Vec<(u64, Segment)>, keep_from: u64) -> Result<(), WalError> {
        let disk = &*self.shared.disk;
        for (number, Segment { file, max_index }) in dead {
            tracing::debug!(segment = number, max_index, "log segment is no longer needed");
            let bytes = file.len().map_err(WalError::io("stat", &self.shared.options.dir))?;
            self.history.retire(disk, number, max_index, bytes, keep_from)?;
        }
        self.history.trim(disk, keep_from)
    }

    fn must_roll(&self, bytes: u64) -> bool {
        self.tail.as_ref().is_none_or(|tail| {
            tail.end > SEGMENT_HEAD_BYTES && tail.end + bytes > self.shared.options.segment_bytes
        })
    }

    /// Starts the next segment. The previous segment is already synced.
    fn roll(&mut self) -> Result<(), WalError> {
        let segment = self.tail.as_ref().map_or(1, |tail| tail.segment + 1);
        let dir = &self.shared.options.dir;
        let path = dir.join(recover::segment_name(segment));
        let disk = &self.shared.disk;
        let file = disk.create(&path).map_err(WalError::io("create", &path))?;
        let head = recover::segment_head(segment, self.next_batch);
        let end = head.len() as u64;
        let mut tail = Tail { segment, path, file, end, filled: 0 };
        fill_ahead(&mut tail, end, self.shared.options.segment_bytes)?;
        tail.file.write_at(&head, 0).map_err(WalError::io("write", &tail.path))?;
        tail.file.sync_data().map_err(WalError::io("sync", &tail.path))?;
        disk.sync_dir(dir).map_err(WalError::io("sync", dir))?;
        let held = Segment { file: Arc::clone(&tail.file), max_index: None };
        self.shared.content().segments.insert(segment, held);
        self.tail = Some(tail);
        Ok(())
    }

    fn head_records(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(vote) = &self.vote {
            record::push(&mut out, Kind::Vote, SCHEMA, 0, &codec::write_vote(vote));
        }
        for (kind, id) in [(Kind::Purge, self.purged), (Kind::Committed, self.committed)] {
            if let Some(id) = id {
                record::push(&mut out, kind, SCHEMA, id.index(), &codec::write_log_id(&id));
            }
        }
        out
    }
}

fn emptied(mut buffer: Vec<u8>) -> Vec<u8> {
    buffer.clear();
    buffer.shrink_to(KEPT_BUFFER_BYTES);
    buffer
}

fn fill_ahead(tail: &mut Tail, end: u64, segment_bytes: u64) -> Result<(), WalError> {
    if end > tail.filled {
        let target = end.next_multiple_of(FILL_BYTES.min(segment_bytes));
        while tail.filled < target {
            let zeros = &ZEROS[..ZEROS.len().min((target - tail.filled) as usize)];
            tail.file.write_at(zeros, tail.filled).map_err(WalError::io("write", &tail.path))?;
            tail.filled += zeros.len() as u64;
        }
    }
    Ok(())
}

/// The location of an entry within its batch's records.
struct Placed {
    index: u64,
    ticket: u64,
    offset: u64,
    len: u32,
}

/// The jobs that share one sync.
#[derive(Default)]
struct Batch {
    records: Vec<u8>,
    placed: Vec<Placed>,
    done: Vec<Done>,
    vote: Option<Vote>,
    purged: Option<LogId>,
    keep_from: u64,
    committed: Option<LogId>,
    closed: bool,
}

impl Batch {
    fn is_full(&self) -> bool {
        self.closed || self.records.len() >= BATCH_BYTES
    }

    fn add(&mut self, job: Job) {
        let out = &mut self.records;
        match job.change {
            Change::Entries(entries) => {
                for (ticket, entry) in entries {
                    let (index, offset) = (entry.log_id.index(), out.len() as u64);
                    record::push(out, Kind::Entry, SCHEMA, index, &codec::write_entry(&entry));
                    let len = (out.len() as u64 - offset) as u32;
                    self.placed.push(Placed { index, ticket, offset, len });
                }
            }
            Change::Vote(vote) => {
                record::push(out, Kind::Vote, SCHEMA, 0, &codec::write_vote(&vote));
                self.vote = Some(vote);
            }
            Change::Truncate(from) => record::push(out, Kind::Truncate, SCHEMA, from, &[]),
            Change::Purge { upto, keep_from } => {
                let body = codec::write_log_id(&upto);
                record::push(out, Kind::Purge, SCHEMA, upto.index(), &body);
                (self.purged, self.keep_from) = (Some(upto), keep_from);
            }
            Change::Nothing => {}
            Change::Close => self.closed = true,
        }
        self.done.extend(job.done);
    }

    fn add_committed(&mut self, committed: Option<LogId>) {
        let Some(id) = committed else { return };
        let body = codec::write_log_id(&id);
        record::push(&mut self.records, Kind::Committed, SCHEMA, id.index(), &body);
        self.committed = Some(id);
    }
}
