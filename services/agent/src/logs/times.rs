//! Records when each part of a log was read from its task, so that readers can merge several logs.
//!
//! Segment N of `NAME` has the file `NAME.times.N`. A record is an offset in the segment (32 bits) and a Unix time in
//! microseconds (64 bits), both little-endian. It applies until the next record, and is written before its text.

use std::{
    collections::VecDeque,
    fs::File,
    io::Write as _,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::UNIX_EPOCH,
};

const RECORD_BYTES: usize = 12;
/// Consecutive writes to one log share a record for this long.
const SHARED_US: u64 = 1_000;

/// The latest time that this process has recorded. Times only increase, even if the clock is set back.
static LATEST_US: AtomicU64 = AtomicU64::new(0);

pub(crate) fn now_us() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64)
}

pub(crate) fn path(log: &Path, segment: u64) -> PathBuf {
    log.with_added_extension(format!("times.{segment}"))
}

/// Writes the times of one segment.
#[derive(Debug)]
pub(crate) struct Recorder {
    path: PathBuf,
    /// The file, from the first record on.
    file: Option<File>,
    recorded_us: u64,
}

impl Recorder {
    pub(crate) fn new(log: &Path, segment: u64) -> Recorder {
        Recorder { path: path(log, segment), file: None, recorded_us: 0 }
    }

    /// Notes that the text at `offset` was read at `read_us`. If that fails, the text shares the previous time.
    pub(crate) fn record(&mut self, offset: u64, read_us: u64) {
        let latest_us = LATEST_US.load(Relaxed);
        if latest_us == self.recorded_us && read_us < latest_us + SHARED_US {
            return;
        }
        self.recorded_us = read_us.max(latest_us + 1);
        LATEST_US.store(self.recorded_us, Relaxed);
        if self.file.is_none() {
            self.file = File::options().append(true).create(true).mode(0o600).open(&self.path).ok();
        }
        let record = [&(offset as u32).to_le_bytes()[..], &self.recorded_us.to_le_bytes()].concat();
        self.file.iter().for_each(|mut file| drop(file.write_all(&record)));
    }
}

/// Reads the times of one segment, from its start to its end.
pub(super) struct Times {
    path: PathBuf,
    file: Option<File>,
    position: u64,
    /// The records that have been loaded, and do not apply yet.
    ahead: VecDeque<(u64, u64)>,
    current_us: u64,
}

impl Times {
    pub(super) fn open(log: &Path, segment: u64) -> Times {
        let path = path(log, segment);
        let file = File::open(&path).ok();
        Times { path, file, position: 0, ahead: VecDeque::new(), current_us: 0 }
    }

    /// The time at which each line of `text` ended, or 0 if it was not recorded. `end` is the offset after the text.
    pub(super) fn of_lines(&mut self, text: &[u8], end: u64) -> Vec<u64> {
        let (mut left, mut has_more) = (text.len() as u64, true);
        let time = |line: &[u8]| {
            left -= line.len() as u64;
            let last = end.saturating_sub(left + 1);
            loop {
                while let Some(&(_, us)) = self.ahead.front().filter(|(offset, _)| *offset <= last)
                {
                    self.current_us = us;
                    self.ahead.pop_front();
                }
                if !self.ahead.is_empty() || !has_more {
                    return self.current_us;
                }
                has_more = self.load();
            }
        };
        text.split_inclusive(|byte| *byte == b'\n').map(time).collect()
    }

    /// Loads further records, and returns whether there were any.
    fn load(&mut self) -> bool {
        if self.file.is_none() {
            self.file = File::open(&self.path).ok();
        }
        let mut bytes = [0; 1_024 * RECORD_BYTES];
        let read = self.file.as_ref().and_then(|file| file.read_at(&mut bytes, self.position).ok());
        let (records, _) = bytes[..read.unwrap_or(0)].as_chunks::<RECORD_BYTES>();
        self.position += (records.len() * RECORD_BYTES) as u64;
        self.ahead.extend(records.iter().map(|&[a, b, c, d, time @ ..]| {
            (u32::from_le_bytes([a, b, c, d]).into(), u64::from_le_bytes(time))
        }));
        !records.is_empty()
    }
}
