//! Entry points for the fuzz targets in `fuzz/`. No other code should call them.
//!
//! Each function decodes arbitrary bytes. Decoding must not panic or use memory out of proportion to the input size,
//! and a decoded value must be unchanged after it is encoded and decoded again.
//!
//! The functions are `#[inline]`, so that only the programs that call them compile them.

use std::fmt::Debug;

use crate::{
    Cluster,
    command::{Command, Entry},
    model::{
        Reply,
        codec::{self, Stored},
        reasons::Refusal,
    },
    scheduler::jobs::{Job, JobEvent},
};

/// Reading an input may use at most this many times its length in memory, plus [`MOST_BYTES`].
pub const MOST_TIMES: usize = 64;
/// This is for an empty state, and for what serde reserves for a list before it has seen the elements: 1 MiB for each
/// list, also for lists inside lists.
pub const MOST_BYTES: usize = 4 << 20;

/// Reads an entry of the log.
#[inline]
pub fn entry(bytes: &[u8]) {
    let Some(entry) = read::<Entry>(bytes) else { return };
    // In the input the keys of a map may be in any order, or occur twice. They are always written in one order.
    let has_map = matches!(
        entry.command,
        Command::SubmitJob(_) | Command::SubmitJobs(_) | Command::DeployFiller(_)
    );
    write_again(bytes, &entry, !has_map);
}

/// Reads an answer.
#[inline]
pub fn answer(bytes: &[u8]) {
    let Some(answer) = read::<Result<Reply, Refusal>>(bytes) else { return };
    write_again(bytes, &answer, true);
}

/// Reads a line of the archive: an event or a job.
#[inline]
pub fn archive(bytes: &[u8]) {
    if let Some(event) = read::<JobEvent>(bytes) {
        write_again(bytes, &event, true);
    }
    if let Some(job) = read::<Job>(bytes) {
        write_again(bytes, &job, false);
    }
}

/// Reads a snapshot. If it is accepted, its state must not change when it is written and read again.
#[inline]
pub fn snapshot(bytes: &[u8]) {
    let Ok(cluster) = Cluster::from_snapshot(bytes) else { return };
    let again = cluster.to_snapshot().expect("what was read can be written");
    let restored = Cluster::from_snapshot(&again).expect("what was written can be read");
    assert_eq!(restored.state_hash(), cluster.state_hash());
    assert_eq!(
        restored.to_snapshot().expect("encoding succeeded above"),
        again,
        "a state has one form"
    );
}

fn read<T: Stored>(bytes: &[u8]) -> Option<T> {
    codec::decode(bytes).ok()
}

fn write_again<T: Stored + Clone + PartialEq + Debug>(bytes: &[u8], value: &T, has_one_form: bool) {
    let version = bytes[2].into(); // the schema; what was read has a header
    let again = codec::encode(version, value.clone()).expect("what was read can be written");
    if has_one_form {
        assert_eq!(again, bytes, "{value:?} has one form");
    }
    let restored: T = codec::decode(&again).expect("what was written can be read");
    assert_eq!(restored, *value);
    assert_eq!(codec::encode(version, restored).expect("encoding succeeded above"), again);
}
