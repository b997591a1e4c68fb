//! Tests that invalid and oversized records are rejected.

use rowen_state::{
    Cluster,
    command::{Command, Entry},
    model::{
        READS_VERSION,
        codec::{self, CodecError, Kind},
    },
    snapshot::SnapshotError,
};

use super::{entry, story};

#[test]
fn what_is_no_record_is_refused() {
    let tick = entry(Command::Tick);
    let bytes = codec::encode(1, tick).unwrap();
    let read = |bytes: &[u8]| codec::decode::<Entry>(bytes).unwrap_err();
    let changed = |at: usize, byte| {
        let mut bytes = bytes.clone();
        bytes[at] = byte;
        bytes
    };
    assert_eq!(read(&[]), CodecError::NotARecord(0));
    assert_eq!(read(&bytes[..3]), CodecError::NotARecord(3));
    assert_eq!(read(&changed(0, b'X')), CodecError::NotARecord(bytes.len()));
    assert_eq!(read(&changed(3, 1)), CodecError::NotARecord(bytes.len()), "reserved");
    assert_eq!(read(&changed(1, 4)), CodecError::Kind { found: 4, expected: 1 });
    assert_eq!(read(&changed(2, 0)), CodecError::NotARecord(bytes.len()), "no schema");
    let newest = READS_VERSION as u8;
    let newer = read(&changed(2, newest + 1));
    assert_eq!(newer, CodecError::Newer { kind: 1, found: newest + 1, newest });
    let longer = [&bytes[..], &[0]].concat();
    assert!(matches!(read(&longer), CodecError::Body(_)), "a trailing byte");
    for length in 4..bytes.len() {
        assert!(matches!(read(&bytes[..length]), CodecError::Body(_)), "cut at {length}");
    }
}

/// The first length in an entry is that of the principal. If 2^42 were believed, the process would abort.
#[test]
fn a_huge_length_is_refused_before_it_is_allocated() {
    let mut bytes = codec::encode(1, entry(Command::Tick)).unwrap();
    for length in [1u64 << 42, u64::MAX, 15 << 20] {
        bytes[12..20].copy_from_slice(&length.to_le_bytes());
        let error = codec::decode::<Entry>(&bytes).unwrap_err();
        assert!(matches!(error, CodecError::Body(_)), "{length}: {error}");
    }
    // The snapshot claims a list of 2^42 nodes. The size limit of snapshots is gigabytes, so it does not catch that.
    let mut bytes = Cluster::new(1).to_snapshot().unwrap();
    let nodes = bytes.len() - (7 * 8 + 16);
    assert_eq!(bytes[nodes..nodes + 8], [0; 8]);
    bytes[nodes..nodes + 8].copy_from_slice(&(1u64 << 42).to_le_bytes());
    let error = Cluster::from_snapshot(&bytes).unwrap_err();
    assert!(matches!(error, SnapshotError::Codec(CodecError::Body(_))), "{error}");
}

/// All that can be written can be read again, because the limit is the same for both.
#[test]
fn the_limit_is_the_same_both_ways() {
    let of_size = |principal: usize| Entry {
        principal: "x".repeat(principal).into(),
        ..entry(Command::Tick)
    };
    let overhead = codec::encode(1, of_size(0)).unwrap().len();
    let largest = of_size(Kind::Entry.limit_bytes() - overhead);
    let bytes = codec::encode(1, largest.clone()).unwrap();
    assert_eq!(bytes.len(), Kind::Entry.limit_bytes());
    assert_eq!(codec::decode::<Entry>(&bytes).unwrap(), largest);
    assert!(codec::encode(1, of_size(largest.principal.name.len() + 1)).is_err());
    let longer = [&bytes[..], &[0]].concat();
    let error = codec::decode::<Entry>(&longer).unwrap_err();
    assert_eq!(error, CodecError::TooLarge(longer.len()));
}

#[test]
fn a_snapshot_of_another_state_is_refused() {
    let mut bytes = story().to_snapshot().unwrap();
    bytes[4] ^= 1; // of the state hash, which comes first
    let error = Cluster::from_snapshot(&bytes).unwrap_err().to_string();
    assert!(error.starts_with("the snapshot restores to state hash"), "{error}");
    bytes[4] ^= 1;
    bytes.pop();
    assert!(Cluster::from_snapshot(&bytes).is_err());
}
