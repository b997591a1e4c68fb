//! The format of a segment, which is an immutable file of token records. This module performs no I/O.
//!
//! A segment consists of a magic number, a directory and one block of records for each buyer. A directory entry has the
//! buyer (u32), the length of its block (u32) and the block's xxh3-128 digest, all little-endian. The state stores the
//! digest of everything before the first block. One buyer's records can therefore be read and verified on their own.

use std::{collections::BTreeMap, ops::Range};

use rowen_derive::Deserialize;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    commerce::market::BillingRecord,
    model::{BuyerId, SegmentFile, codec},
};

const MAGIC: &[u8; 8] = b"ROWENBS1";
const DIRECTORY_ENTRY_BYTES: usize = 24;

/// The state's description of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    /// The number of the first record. It identifies the segment.
    pub first: u64,
    /// The number of the last record.
    pub last: u64,
    /// The time of the newest record.
    pub(crate) newest_ms: u64,
    head_bytes: u32,
    bytes: u32,
    head_digest: u128,
}

/// Reads a byte range of the segment with the given [`Segment::first`]. Returns `None` if it cannot.
pub type ReadSegment<'a> = &'a dyn Fn(u64, Range<usize>) -> Option<Vec<u8>>;

/// A segment that a query needs is missing or corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("billing records {first} to {last} are missing or corrupt")]
pub struct MissingRecords {
    /// See [`Segment::first`].
    pub first: u64,
    /// See [`Segment::last`].
    pub last: u64,
}

/// A directory entry.
struct Block {
    buyer: BuyerId,
    range: Range<usize>,
    digest: u128,
}

impl Segment {
    /// Encodes records, which are ordered by number. There must be at least one.
    pub(crate) fn write(version: u32, records: Vec<BillingRecord>) -> (Segment, SegmentFile) {
        let (first, last) = (records[0].number, records[records.len() - 1].number);
        let newest_ms = records.iter().map(|record| record.at_ms).fold(0, u64::max);
        let mut by_buyer = BTreeMap::<BuyerId, Vec<BillingRecord>>::new();
        records.into_iter().for_each(|one| by_buyer.entry(one.buyer).or_default().push(one));
        let (mut bytes, mut blocks) = (MAGIC.to_vec(), Vec::new());
        for (buyer, records) in by_buyer {
            let block = codec::encode(version, records).expect("a segment has few, small records");
            bytes.extend(buyer.0.to_le_bytes());
            bytes.extend((block.len() as u32).to_le_bytes());
            bytes.extend(xxh3_128(&block).to_le_bytes());
            blocks.extend(block);
        }
        let (head_bytes, head_digest) = (bytes.len() as u32, xxh3_128(&bytes));
        bytes.extend(blocks);
        let segment =
            Segment { first, last, newest_ms, head_bytes, bytes: bytes.len() as u32, head_digest };
        (segment, SegmentFile { first, bytes })
    }

    /// Whether `file` is an exact copy of this segment.
    pub fn matches(&self, file: &[u8]) -> bool {
        let blocks = file.get(..self.head_bytes as usize).and_then(|head| self.directory(head));
        let is_intact = |block: &Block| {
            file.get(block.range.clone()).is_some_and(|bytes| xxh3_128(bytes) == block.digest)
        };
        file.len() == self.bytes as usize && blocks.is_some_and(|all| all.iter().all(is_intact))
    }

    /// Reads the records of one buyer, or of all buyers, ordered by number.
    pub(crate) fn records(
        &self,
        buyer: Option<BuyerId>,
        read: ReadSegment,
    ) -> Result<Vec<BillingRecord>, MissingRecords> {
        let missing = MissingRecords { first: self.first, last: self.last };
        let head = read(self.first, 0..self.head_bytes as usize).ok_or(missing)?;
        let mut records = Vec::new();
        for block in self.directory(&head).ok_or(missing)? {
            if buyer.is_none_or(|buyer| buyer == block.buyer) {
                let bytes = read(self.first, block.range);
                let bytes = bytes.filter(|bytes| xxh3_128(bytes) == block.digest).ok_or(missing)?;
                records.extend(codec::decode::<Vec<BillingRecord>>(&bytes).map_err(|_| missing)?);
            }
        }
        records.sort_by_key(|record| record.number);
        Ok(records)
    }

    /// Returns `None` if `head` does not match the digest.
    fn directory(&self, head: &[u8]) -> Option<Vec<Block>> {
        let entries = head.strip_prefix(MAGIC).filter(|_| xxh3_128(head) == self.head_digest)?;
        let mut end = head.len();
        let block = |entry: &[u8]| {
            let (buyer, rest) = entry.split_first_chunk()?;
            let (length, digest) = rest.split_first_chunk()?;
            let start = end;
            end += u32::from_le_bytes(*length) as usize;
            let digest = u128::from_le_bytes(digest.try_into().ok()?);
            Some(Block { buyer: BuyerId(u32::from_le_bytes(*buyer)), range: start..end, digest })
        };
        entries.chunks(DIRECTORY_ENTRY_BYTES).map(block).collect()
    }
}
