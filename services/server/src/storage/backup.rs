//! The backup file format, which contains a cluster's state, billing store and archive.
//!
//! The file starts with a magic number, followed by frames. Each frame has a kind (u8), a length (u32, little-endian)
//! and a payload. One or more frames contain the state, one frame follows for each segment of the billing store and for
//! each archive record, and an optional frame contains the encrypted keys. Another optional frame marks an incomplete
//! archive. The final frame contains the xxh3-128 checksum of all preceding bytes. A file with no final frame or with a
//! wrong checksum is rejected.

use std::{collections::BTreeSet, ops::Range};

use rowen_raft::{ArchiveError, ArchiveRecord, Replica};
use rowen_state::{Cluster, commerce::market::Segment, snapshot::SnapshotError};
use xxhash_rust::xxh3::Xxh3;

use crate::storage::billing;

const MAGIC: &[u8; 8] = b"ROWENBK1";
const STATE: u8 = 1;
const RECORD: u8 = 2;
const END: u8 = 3;
/// The number of the segment's first record (u64, little-endian), and the segment.
const SEGMENT: u8 = 4;
/// The encrypted keys: see [`crate::storage::keys`].
const KEYS: u8 = 5;
/// An empty frame, which records that the archive had a gap.
const GAP: u8 = 6;
/// Size of the pieces in which a backup is sent, about.
const CHUNK_BYTES: usize = 1 << 20;
/// Largest frame. A state that is larger is cut into several.
const FRAME_BYTES: usize = 256 << 20;

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The client has gone.
    #[error("the client disconnected")]
    Gone,
    /// The file cannot be written.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// The archive cannot be read.
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    /// The state cannot be written or restored.
    #[error(transparent)]
    State(#[from] SnapshotError),
    /// The file is no complete backup.
    #[error("the backup is corrupt at byte {at}: {why}")]
    Damaged {
        /// The position in the file.
        at: usize,
        /// What is wrong.
        why: &'static str,
    },
}

/// How much of the archive and the billing store a backup contains. The state is always whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// Every record that is still kept.
    Whole,
    /// The replica has not fetched some records from its peers yet. The backup is written all the same, because this may
    /// be the last replica that is left.
    WithGap,
}

/// Sends a backup of `view` in pieces, with the records that `replica` had at that time. Later records are left out.
/// They have log indexes that the restored cluster uses again for other entries.
pub(crate) fn write(
    view: &Cluster,
    replica: &Replica,
    keys: Option<&[u8]>,
    send: impl FnMut(Vec<u8>) -> Result<(), BackupError>,
) -> Result<Coverage, BackupError> {
    // A gap can close while the archive is read, and reading can find a new one.
    let archive = replica.archive();
    let (mut has_gap, mut lacks_segment) = (archive.has_gap()?, false);
    let segments = view.commerce().segments().filter_map(|segment| {
        let file = billing::read(replica, segment);
        lacks_segment |= file.is_none();
        Some((segment.first, file?))
    });
    let writer = write_frames(view, segments, archive.scan_until(view.applied())?, keys, send)?;
    has_gap |= archive.has_gap()?;
    writer.finish(has_gap)?;
    if has_gap || lacks_segment {
        tracing::warn!(
            "the backup lacks archive or billing records that this replica does not have"
        );
        return Ok(Coverage::WithGap);
    }
    Ok(Coverage::Whole)
}

fn write_frames<F: FnMut(Vec<u8>) -> Result<(), BackupError>>(
    view: &Cluster,
    segments: impl Iterator<Item = (u64, Vec<u8>)>,
    records: impl Iterator<Item = Result<ArchiveRecord, ArchiveError>>,
    keys: Option<&[u8]>,
    send: F,
) -> Result<Writer<F>, BackupError> {
    let mut writer = Writer { send, chunk: MAGIC.to_vec(), sum: Xxh3::new() };
    writer.sum.update(MAGIC);
    for piece in view.to_snapshot()?.chunks(FRAME_BYTES) {
        writer.frame(STATE, piece)?;
    }
    for (first, file) in segments {
        writer.frame(SEGMENT, &[&first.to_le_bytes()[..], &file].concat())?;
    }
    for record in records {
        let ArchiveRecord { key, value } = record?;
        let mut frame = (key.len() as u32).to_le_bytes().to_vec();
        frame.extend(key);
        frame.extend(value);
        writer.frame(RECORD, &frame)?;
    }
    if let Some(keys) = keys {
        writer.frame(KEYS, keys)?;
    }
    Ok(writer)
}

struct Writer<F> {
    send: F,
    chunk: Vec<u8>,
    sum: Xxh3,
}

impl<F: FnMut(Vec<u8>) -> Result<(), BackupError>> Writer<F> {
    fn frame(&mut self, kind: u8, bytes: &[u8]) -> Result<(), BackupError> {
        let mut head = [kind, 0, 0, 0, 0];
        head[1..].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
        for part in [&head[..], bytes] {
            self.sum.update(part);
            for piece in part.chunks(CHUNK_BYTES) {
                self.chunk.extend_from_slice(piece);
                if self.chunk.len() >= CHUNK_BYTES {
                    self.flush()?;
                }
            }
        }
        Ok(())
    }

    fn finish(mut self, has_gap: bool) -> Result<(), BackupError> {
        if has_gap {
            self.frame(GAP, &[])?;
        }
        let sum = self.sum.digest128();
        self.frame(END, &sum.to_le_bytes())?;
        self.flush()
    }

    fn flush(&mut self) -> Result<(), BackupError> {
        (self.send)(std::mem::take(&mut self.chunk))
    }
}

/// The contents of a backup.
#[derive(Debug)]
pub struct Backup {
    /// The state.
    pub cluster: Cluster,
    /// The records of the archive, in the order of their keys.
    pub records: Vec<ArchiveRecord>,
    /// The segments of the billing store, as positions in the file. They can be too large to copy.
    pub(crate) segments: Vec<(u64, Range<usize>)>,
    /// The encrypted keys, if the backup includes them.
    pub keys: Option<Vec<u8>>,
    /// Whether the replica had not yet fetched part of its archive.
    pub(crate) has_gap: bool,
}

impl Backup {
    /// The segments that the state lists but the backup lacks.
    pub(crate) fn missing_segments(&self) -> Vec<Segment> {
        let present: BTreeSet<u64> = self.segments.iter().map(|one| one.0).collect();
        self.cluster
            .commerce()
            .segments()
            .filter(|one| !present.contains(&one.first))
            .copied()
            .collect()
    }
}

/// Returns a backup of an empty state, for tests.
#[cfg(test)]
pub(super) fn sample(keys: Option<&[u8]>, has_gap: bool) -> Vec<u8> {
    let (state, mut bytes) = (Cluster::default(), Vec::new());
    let keep = |chunk: Vec<u8>| {
        bytes.extend(chunk);
        Ok(())
    };
    let writer = write_frames(&state, std::iter::empty(), std::iter::empty(), keys, keep);
    writer.unwrap().finish(has_gap).unwrap();
    bytes
}

/// Reads and checks a backup file. A damaged one is refused as a whole.
pub fn read(bytes: &[u8]) -> Result<Backup, BackupError> {
    let damaged = |at, why| BackupError::Damaged { at, why };
    let mut rest = bytes.strip_prefix(MAGIC).ok_or(damaged(0, "not a Rowen backup file"))?;
    let (mut state, mut records, mut segments) = (Vec::new(), Vec::new(), Vec::new());
    let (mut keys, mut has_gap) = (None, false);
    loop {
        let at = bytes.len() - rest.len();
        let (head, tail) =
            rest.split_first_chunk::<5>().ok_or(damaged(at, "the file is truncated"))?;
        let length = u32::from_le_bytes([head[1], head[2], head[3], head[4]]) as usize;
        let (body, tail) =
            tail.split_at_checked(length).ok_or(damaged(at, "the file is truncated"))?;
        rest = tail;
        match head[0] {
            STATE => state.extend_from_slice(body),
            RECORD => {
                let (key_len, body) =
                    body.split_first_chunk::<4>().ok_or(damaged(at, "a record is too short"))?;
                let cut = u32::from_le_bytes(*key_len) as usize;
                let (key, value) =
                    body.split_at_checked(cut).ok_or(damaged(at, "a record is too short"))?;
                records.push(ArchiveRecord { key: key.to_vec(), value: value.to_vec() });
            }
            SEGMENT => {
                let (first, file) =
                    body.split_first_chunk().ok_or(damaged(at, "a record is too short"))?;
                let end = bytes.len() - rest.len();
                segments.push((u64::from_le_bytes(*first), end - file.len()..end));
            }
            KEYS => keys = Some(body.to_vec()),
            GAP => has_gap = true,
            END => {
                let mut sum = Xxh3::new();
                sum.update(&bytes[..at]);
                if body != sum.digest128().to_le_bytes() {
                    return Err(damaged(at, "checksum mismatch"));
                }
                if !rest.is_empty() {
                    return Err(damaged(at, "unexpected data after the last record"));
                }
                return Ok(Backup {
                    cluster: Cluster::from_snapshot(&state)?,
                    records,
                    segments,
                    keys,
                    has_gap,
                });
            }
            _ => return Err(damaged(at, "unknown record type")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;
    use crate::test_replica::TestReplica;

    /// The file has a state of cluster version 1, whose form never changes.
    #[test]
    fn the_golden_file_is_written_and_read() {
        let records = [("a/1", "one"), ("b/2", "")]
            .map(|(key, value)| ArchiveRecord { key: key.into(), value: value.into() });
        let (state, mut bytes) = (Cluster::default(), Vec::new());
        let keep = |chunk: Vec<u8>| {
            bytes.extend(chunk);
            Ok(())
        };
        write_frames(&state, std::iter::empty(), records.iter().cloned().map(Ok), None, keep)
            .and_then(|writer| writer.finish(false))
            .unwrap();
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/backup.v1");
        if std::env::var_os("UPDATE_GOLDEN").is_some() && !path.exists() {
            fs::write(&path, &bytes).unwrap();
        }
        let golden = fs::read(path).unwrap();
        assert!(golden == bytes, "a backup is written differently now: that needs another magic");
        let backup = read(&golden).unwrap();
        assert_eq!(backup.cluster.state_hash(), state.state_hash());
        assert_eq!(backup.records, records);
    }

    fn written(view: &Cluster, replica: &Replica) -> Vec<u8> {
        let mut bytes = Vec::new();
        let keep = |chunk: Vec<u8>| {
            bytes.extend(chunk);
            Ok(())
        };
        assert_eq!(write(view, replica, None, keep).unwrap(), Coverage::Whole);
        bytes
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_archive_in_it_ends_where_its_state_does() {
        let replica = TestReplica::start().await;
        let first = replica.submit().await;
        let view = replica.view();
        let then = written(&view, &replica.raft);
        // Jobs are submitted while the backup is written.
        replica.submit().await;
        let later = written(&view, &replica.raft);
        assert!(then == later, "the same state, and another backup");
        let read = read(&later).unwrap();
        assert_eq!(read.cluster.state_hash(), view.state_hash());
        let story = Cluster::story_prefix(first);
        assert!(!read.records.is_empty());
        assert!(read.records.iter().all(|record| record.key.starts_with(&story)));
        replica.raft.shutdown().await;
    }
}
