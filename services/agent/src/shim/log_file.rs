//! A log file with size-based rotation. The first segment is always kept, because it contains the job's settings and
//! first error. Among the later segments, only the newest are kept.
//!
//! This module manages `NAME`, the rotated segments `NAME.1`, `NAME.2` and so on, and `NAME.index`, which records how
//! much output preceded each segment. Segment numbers increase and are never reused, so a reader that follows the log
//! can always identify the next segment.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Seek as _, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use crate::{
    json_file,
    logs::times::{self, Recorder},
};

#[derive(Debug)]
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    max_bytes: u64,
    keep: u32,
    /// The number that the current segment receives when it is rotated.
    number: u64,
    /// The total output since the start of the log.
    all: Size,
    /// The user's output file, which receives the same text and is never rotated.
    output: Option<File>,
    /// The log already says that the output file is incomplete.
    has_warned: bool,
    times: Recorder,
    /// When the text that is being written was read from the task.
    read_us: u64,
    /// The number of bytes that could not be written since the last successful write, and why.
    lost: Option<(usize, io::Error)>,
}

/// An amount of log output.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) lines: u64,
    pub(crate) bytes: u64,
}

impl LogFile {
    pub(super) fn open(path: &Path, max_bytes: u64, keep: u32) -> io::Result<Self> {
        let file = json_file::private_file(path)?;
        Ok(LogFile {
            path: path.to_path_buf(),
            file,
            bytes: 0,
            max_bytes,
            keep,
            number: 1,
            all: Size::default(),
            output: None,
            has_warned: false,
            times: Recorder::new(path, 1),
            read_us: 0,
            lost: None,
        })
    }

    /// Makes the log also copy all text to `output`.
    pub(super) fn and_into(mut self, output: Option<File>) -> Self {
        self.output = output;
        self
    }

    pub(super) fn append(&mut self, data: &[u8]) {
        self.append_at(data, times::now_us());
    }

    /// Appends text that was read at `read_us`. Returns no errors, because a full disk must not stop the task.
    pub(super) fn append_at(&mut self, data: &[u8], read_us: u64) {
        self.read_us = read_us;
        if let Some(Err(error)) = self.output.as_mut().map(|output| output.write_all(data))
            && !std::mem::replace(&mut self.has_warned, true)
        {
            self.write(
                format!("rowen: warning: the output file is incomplete: {error}\n").as_bytes(),
            );
        }
        let mut rest = data;
        while self.bytes + rest.len() as u64 > self.max_bytes {
            // Keep lines intact: a segment ends with the last line that fits, or with the first line if none fits.
            let room = usize::try_from(self.max_bytes.saturating_sub(self.bytes));
            let (fits, over) = rest.split_at(room.unwrap_or(usize::MAX).min(rest.len()));
            let line_end = |byte: &u8| *byte == b'\n';
            let after = || over.iter().position(line_end).map(|at| fits.len() + at);
            let Some(seam) = fits.iter().rposition(line_end).or_else(after) else { break };
            self.write(&rest[..=seam]);
            self.rotate();
            rest = &rest[seam + 1..];
        }
        self.write(rest);
        if self.bytes > 2 * self.max_bytes {
            self.rotate(); // Also bound the size of output without newlines.
        }
    }

    /// Writes `data`, after a line about any earlier output that was lost.
    fn write(&mut self, data: &[u8]) {
        let note = self.lost.as_ref().map(|(bytes, error)| {
            format!("\nrowen: {bytes} bytes of output were lost here: {error}\n")
        });
        let lost = self.lost.take().map_or(0, |(bytes, _)| bytes);
        if let Err(error) = note.iter().try_for_each(|note| self.write_whole(note.as_bytes())) {
            self.lost = Some((lost + data.len(), error));
        } else if let Err(error) = self.write_whole(data) {
            self.lost = Some((data.len(), error));
        }
    }

    /// Writes all of `data`, or nothing.
    fn write_whole(&mut self, data: &[u8]) -> io::Result<()> {
        self.times.record(self.bytes, self.read_us);
        self.file.write_all(data).inspect_err(|_| {
            let _ = self.file.set_len(self.bytes);
            let _ = self.file.seek(io::SeekFrom::Start(self.bytes));
        })?;
        self.bytes += data.len() as u64;
        self.all.bytes += data.len() as u64;
        self.all.lines += data.iter().filter(|byte| **byte == b'\n').count() as u64;
        Ok(())
    }

    fn rotate(&mut self) {
        match fs::rename(&self.path, segment(&self.path, self.number)) {
            Ok(()) => self.number += 1,
            // The file was deleted, or could not be created in the previous rotation because the disk was full.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(_) => return,
        }
        let Ok(file) = json_file::private_file(&self.path) else { return };
        (self.file, self.bytes) = (file, 0);
        let _ = fs::remove_file(times::path(&self.path, self.number));
        self.times = Recorder::new(&self.path, self.number);
        // Update the index before deleting anything, so that a reader can report the size of the gap.
        let _ = self.count();
        let newest = self.number - 1;
        if let Some(oldest) = newest.checked_sub(self.keep.into()).filter(|number| *number > 1) {
            let _ = fs::remove_file(segment(&self.path, oldest));
            let _ = fs::remove_file(times::path(&self.path, oldest));
        }
    }

    /// Records in the index how much output precedes the current segment.
    fn count(&self) -> io::Result<()> {
        let mut index = File::options();
        let mut index = index.append(true).create(true).mode(0o600).open(index_of(&self.path))?;
        let Size { lines, bytes } = self.all;
        index.write_all(format!("{} {lines} {bytes}\n", self.number).as_bytes())
    }
}

impl Drop for LogFile {
    fn drop(&mut self) {
        if self.lost.is_some() {
            self.write(b"");
        }
    }
}

fn index_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".index");
    PathBuf::from(name)
}

/// The amount of output before each segment, by segment number. Builds that did not keep the first segment wrote no
/// index.
pub(crate) fn sizes(path: &Path) -> BTreeMap<u64, Size> {
    let index = fs::read_to_string(index_of(path)).unwrap_or_default();
    let row = |line: &str| {
        let mut numbers = line.split(' ').map(|number| number.parse::<u64>().ok());
        let mut next = || numbers.next().flatten();
        Some((next()?, Size { lines: next()?, bytes: next()? }))
    };
    [(1, Size::default())].into_iter().chain(index.lines().filter_map(row)).collect()
}

fn segment(path: &Path, number: u64) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

/// The rotated segments of a log, oldest first.
pub(crate) fn segments(path: &Path) -> Vec<(u64, PathBuf)> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name().and_then(|name| name.to_str()))
    else {
        return Vec::new();
    };
    let number = |entry: &fs::DirEntry| -> Option<u64> {
        entry.file_name().to_str()?.strip_prefix(name)?.strip_prefix('.')?.parse().ok()
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<(u64, PathBuf)> =
        entries.filter_map(|entry| Some((number(&entry)?, entry.path()))).collect();
    found.sort();
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_log_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("stdout.log");
        let mut log = LogFile::open(&path, 8, 2).unwrap();
        fs::remove_file(&path).unwrap();
        log.append(b"one\ntwo\nthree\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "three\n");
        log.append(b"four\n");
        assert_eq!(segments(&path), [(1, segment(&path, 1))], "no number is left out");
    }

    #[test]
    fn the_first_segment_is_kept_and_discarded_output_is_counted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("stdout.log");
        let mut log = LogFile::open(&path, 8, 2).unwrap();
        (0..40).for_each(|line| log.append(format!("{line}\n").as_bytes()));
        let (segments, sizes) = (segments(&path), sizes(&path));
        let (first, last) = (segments[0].0, segments[2].0);
        assert_eq!((segments.len(), first), (3, 1), "{segments:?}");
        for (number, path) in segments {
            let text = fs::read_to_string(path).unwrap();
            assert_eq!(text.lines().next(), Some(&*sizes[&number].lines.to_string()));
        }
        assert_eq!(sizes.len() as u64, last + 1, "the current segment is counted, too");
    }

    #[test]
    fn output_that_a_full_disk_has_lost_is_marked() {
        let dir = tempfile::tempdir().unwrap();
        let (path, full) = (dir.path().join("log"), File::options().write(true).open("/dev/full"));
        let mut log = LogFile::open(&path, 1000, 1).unwrap();
        log.append(b"one");
        let file = std::mem::replace(&mut log.file, full.unwrap());
        [b"two\n", b"six\n"].iter().for_each(|line| log.append(*line));
        log.file = file;
        log.append(b"ten\n");
        assert_eq!(
            fs::read_to_string(path).unwrap(),
            "one\nrowen: 8 bytes of output were lost here: No space left on device (os error 28)\nten\n"
        );
    }

    #[test]
    fn a_failed_write_to_the_output_file_is_reported_once() {
        let dir = tempfile::tempdir().unwrap();
        let (path, full) = (dir.path().join("log"), File::options().write(true).open("/dev/full"));
        let mut log = LogFile::open(&path, 1000, 1).unwrap().and_into(Some(full.unwrap()));
        log.append(b"one\n");
        log.append(b"two\n");
        assert_eq!(
            fs::read_to_string(path).unwrap(),
            "rowen: warning: the output file is incomplete: No space left on device (os error 28)\none\ntwo\n"
        );
    }
}
