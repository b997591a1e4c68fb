//! The binary encoding of the state. No other module defines how the state is serialized.
//!
//! A record consists of the header `magic, kind, schema, reserved` and a bincode body. bincode is not self-describing:
//! if enum variants are reordered, old bytes decode as the wrong variant. Therefore, each (kind, schema) pair
//! identifies one frozen format, enums are append-only, trailing bytes are rejected, lengths are checked, and
//! `tests/golden/` contains the bytes of every schema ever written.
//!
//! A record's schema is the cluster version for which it was written (`Meta::version`). All older schemas remain
//! readable. New records use the cluster's current version, so a replica that runs an older build never receives bytes
//! that it cannot read. Versions 1 and 2 have their types in `past/`. Later versions mark new fields with
//! [`crate::model::Since`].

use bincode::Options;
use serde::{Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::xxh3_128;

use crate::model::{READS_VERSION, since::in_version};

/// The initial size of a buffer. It is enough for most rows and records, so that the buffer does not have to grow.
pub(crate) const HASHED_BYTES: usize = 1_024;

const MAGIC: u8 = 0x52; // 'R'
const RESERVED: u8 = 0;
const HEADER_BYTES: usize = 4;

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// An [`crate::command::Entry`] of the log.
    Entry = 1,
    /// The answer in an [`crate::model::Outcome`], from the replica that proposed the entry.
    Answer = 2,
    /// A snapshot of the whole state.
    Snapshot = 3,
    /// A line of the archive, or a block of the billing store.
    Archive = 4,
}

impl Kind {
    /// The most bytes that a record may have, with its header.
    pub const fn limit_bytes(self) -> usize {
        match self {
            Kind::Entry | Kind::Answer | Kind::Archive => 16 << 20,
            // A replica must be able to save whatever state it has reached.
            Kind::Snapshot => usize::MAX,
        }
    }
}

/// A value that is a record by itself, and can be written in every schema.
pub trait Stored: Sized {
    /// The kind of the record.
    const KIND: Kind;

    /// The schema in which a cluster of this version writes it.
    fn schema(&self, version: u32) -> u8 {
        version.min(READS_VERSION) as u8
    }

    /// Writes the body in `schema`.
    fn write(self, schema: u8, body: Body) -> Result<Vec<u8>, CodecError>;

    /// Reads the body of `schema`.
    fn read(schema: u8, body: &[u8]) -> Result<Self, CodecError>;
}

/// A record that has its header, but no body yet.
#[derive(Debug)]
pub struct Body {
    bytes: Vec<u8>,
    version: u32,
    limit_bytes: usize,
}

impl Body {
    /// Returns the record with `shape` as its body.
    pub(crate) fn put<T: Serialize>(mut self, shape: &T) -> Result<Vec<u8>, CodecError> {
        match in_version(self.version, || write(shape, &mut self.bytes)) {
            (Ok(()), _) if self.bytes.len() - HEADER_BYTES > self.limit_bytes => {
                Err(CodecError::Body(bincode::ErrorKind::SizeLimit.to_string()))
            }
            (Ok(()), _) => {
                self.bytes.shrink_to_fit();
                Ok(self.bytes)
            }
            (Err(_), Some(needs)) => Err(CodecError::Older { version: self.version, needs }),
            (Err(error), None) => Err(CodecError::Body(error.to_string())),
        }
    }
}

/// Why bytes cannot be read as a record, or a value cannot be written as one.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum CodecError {
    /// There is no valid header: the bytes are too few, or the magic, the schema or the reserved byte is wrong.
    #[error("not a Rowen record ({0} bytes)")]
    NotARecord(usize),
    /// The record is of another kind.
    #[error("record kind {found}, expected {expected}")]
    Kind {
        /// The kind of the record.
        found: u8,
        /// The expected kind.
        expected: u8,
    },
    /// The record was written by a newer build.
    #[error(
        "record kind {kind} has cluster version {found}, but this build supports only up to {newest}; upgrade rowen \
         on this machine"
    )]
    Newer {
        /// The record's kind.
        kind: u8,
        /// Its schema.
        found: u8,
        /// The newest schema that this build reads.
        newest: u8,
    },
    /// The value cannot be written in the version that the cluster has.
    #[error(
        "cluster version is {version}; upgrade every replica first (this needs version {needs})"
    )]
    Older {
        /// The version of the cluster.
        version: u32,
        /// The first version in which the value can be written.
        needs: u32,
    },
    /// The record is larger than its kind may be.
    #[error("record of {0} bytes exceeds the size limit")]
    TooLarge(usize),
    /// The body does not decode.
    #[error("invalid record body: {0}")]
    Body(String),
}

fn options(limit_bytes: usize) -> impl Options {
    bincode::DefaultOptions::new().with_fixint_encoding().with_limit(limit_bytes as u64)
}

/// Appends the bytes of `value`. With `Options::serialize_into`, the compiler would generate a second serializer for
/// every type, which measures its size even if there is no limit.
fn write<T: Serialize + ?Sized>(value: &T, into: &mut Vec<u8>) -> bincode::Result<()> {
    let options = bincode::DefaultOptions::new().with_fixint_encoding();
    value.serialize(&mut bincode::Serializer::new(into, options))
}

/// Writes `value` as a record of a cluster of `version`.
pub fn encode<T: Stored>(version: u32, value: T) -> Result<Vec<u8>, CodecError> {
    let schema = value.schema(version);
    let mut bytes = Vec::with_capacity(HASHED_BYTES);
    bytes.extend([MAGIC, T::KIND as u8, schema, RESERVED]);
    let limit_bytes = T::KIND.limit_bytes() - HEADER_BYTES;
    value.write(schema, Body { bytes, version: schema.into(), limit_bytes })
}

/// Reads a record of any schema up to this build's; anything left over is an error.
pub fn decode<T: Stored>(bytes: &[u8]) -> Result<T, CodecError> {
    if bytes.len() < HEADER_BYTES || bytes[0] != MAGIC || bytes[2] == 0 || bytes[3] != RESERVED {
        return Err(CodecError::NotARecord(bytes.len()));
    }
    let (kind, schema) = (bytes[1], bytes[2]);
    if kind != T::KIND as u8 {
        return Err(CodecError::Kind { found: kind, expected: T::KIND as u8 });
    }
    let newest = READS_VERSION as u8;
    if schema > newest {
        return Err(CodecError::Newer { kind, found: schema, newest });
    }
    if bytes.len() > T::KIND.limit_bytes() {
        return Err(CodecError::TooLarge(bytes.len()));
    }
    T::read(schema, &bytes[HEADER_BYTES..])
}

/// Reads the body of a record.
pub(crate) fn take<T: DeserializeOwned>(
    kind: Kind,
    schema: u8,
    body: &[u8],
) -> Result<T, CodecError> {
    let (read, _) = in_version(schema.into(), || options(kind.limit_bytes()).deserialize(body));
    read.map_err(|error| CodecError::Body(error.to_string()))
}

/// Adds the canonical bytes that a value has in a cluster of `version`. A value that the version cannot express is
/// hashed in the newest format. A snapshot rejects such a state, but [`crate::Cluster::verify`] must still be able to
/// report what is wrong with it.
pub(crate) fn canonical_in<T: Serialize + ?Sized>(version: u32, value: &T, into: &mut Vec<u8>) {
    let start = into.len();
    if in_version(version, || write(value, into)).0.is_err() {
        into.truncate(start);
        canonical(value, into);
    }
}

/// The size of a value's encoding in the newest version.
pub(crate) fn size_bytes<T: Serialize>(value: &T) -> usize {
    let mut bytes = Vec::with_capacity(HASHED_BYTES);
    canonical_in(READS_VERSION, value, &mut bytes);
    bytes.len()
}

/// Adds the canonical bytes of a value that is the same in all versions, such as a key or a digest.
pub(crate) fn canonical<T: Serialize + ?Sized>(value: &T, into: &mut Vec<u8>) {
    write(value, into).expect("a state row always serializes");
}

/// The hash of `head` and of rows, as a cluster of this version computes it.
pub(crate) fn hash(version: u32, head: &[u8], rows: &[&dyn Row]) -> u128 {
    let mut bytes = Vec::with_capacity(HASHED_BYTES);
    bytes.extend_from_slice(head);
    rows.iter().for_each(|row| row.canonical(version, &mut bytes));
    xxh3_128(&bytes)
}

/// A value that is part of the state hash. Its bytes depend on the cluster version, so an upgrade rehashes everything.
pub trait Row {
    /// Adds its bytes in a cluster of this version.
    fn canonical(&self, version: u32, into: &mut Vec<u8>);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_snapshot_may_exceed_the_limit_of_an_entry() {
        let large = "x".repeat(Kind::Entry.limit_bytes());
        let put = |kind: Kind| {
            let limit_bytes = kind.limit_bytes() - HEADER_BYTES;
            Body { bytes: vec![0; HEADER_BYTES], version: READS_VERSION, limit_bytes }.put(&large)
        };
        assert_eq!(put(Kind::Snapshot).unwrap().len(), HEADER_BYTES + 8 + large.len());
        assert!(matches!(put(Kind::Entry), Err(CodecError::Body(_))));
        assert_eq!(Kind::Snapshot.limit_bytes(), usize::MAX);
    }
}
