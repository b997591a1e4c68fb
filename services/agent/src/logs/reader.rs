//! Reads one log across its rotated segments while the task is writing it.
//!
//! This module tracks the read position and detects discarded output between segments. Only shims write logs.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rowen_api::v1::LogGap;

use super::times::Times;
use crate::shim::{segments, sizes};

/// The number of bytes in one read.
pub(super) const CHUNK_BYTES: usize = 64 * 1024;
/// The maximum number of attempts to open the next segment. A fast writer can delete a segment before it is opened.
const LOOKS: u32 = 100;

/// The next part of a log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// Complete lines, or a final line without a newline.
    Text(Vec<u8>),
    /// Output that was discarded at this position.
    Gap(LogGap),
}

/// A reader of a log.
pub(crate) struct Log {
    pub(crate) stream: String,
    path: PathBuf,
    file: File,
    /// The number of the segment in `file`.
    number: u64,
    /// The position in `file`.
    offset: u64,
    times: Times,
    /// The discarded output before `file`, until it has been returned.
    gap: Option<LogGap>,
    /// The start of an incomplete line, without the pieces that have already been returned.
    rest: Vec<u8>,
    /// Whether pieces of the incomplete line have been returned.
    is_open: bool,
}

impl Log {
    /// Opens the log at the start of its last `tail_lines` lines, or at its beginning if `tail_lines` is 0.
    pub(crate) fn open(dir: &Path, stream: String, tail_lines: u32) -> io::Result<Self> {
        let path = dir.join(format!("{stream}.log"));
        let (newest, current) = open_current(&path)?;
        let older = segments(&path).into_iter().filter(|(number, _)| *number < newest);
        // A segment that was just deleted becomes part of the gap.
        let mut parts: Vec<(u64, File)> =
            older.filter_map(|(number, path)| Some((number, File::open(path).ok()?))).collect();
        parts.push((newest, current));
        let Start { at, offset, after_gap } = match tail_lines {
            0 => Start { at: 0, offset: 0, after_gap: true },
            lines => tail(&path, &mut parts, lines)?,
        };
        let before = at.checked_sub(1).map_or(0, |before| parts[before].0);
        let (number, mut file) = parts.swap_remove(at);
        file.seek(SeekFrom::Start(offset))?;
        let gap = if after_gap { gap(&path, before, number) } else { None };
        let (times, rest) = (Times::open(&path, number), Vec::new());
        Ok(Log { stream, path, file, number, offset, times, gap, rest, is_open: false })
    }

    /// The Unix time in microseconds of each line of the text that was just returned, or 0 if it was not recorded.
    pub(crate) fn times_us(&mut self, text: &[u8]) -> Vec<u64> {
        self.times.of_lines(text, self.offset.saturating_sub(self.rest.len() as u64))
    }

    /// Returns the next part, or `None` if none is available now. With `last`, an incomplete final line is also
    /// returned.
    pub(crate) fn next(&mut self, last: bool) -> Option<Part> {
        loop {
            if let Some(lines) = self.take_lines() {
                return Some(Part::Text(lines));
            }
            if let Some(gap) = self.gap.take() {
                // The end of the current line may have been discarded too.
                if !self.rest.is_empty() || self.is_open {
                    self.gap = Some(gap);
                    return Some(Part::Text(self.end_line()));
                }
                return Some(Part::Gap(gap));
            }
            let mut data = vec![0; CHUNK_BYTES];
            // Check this before reading, so that the segment is read to its end before the next one is opened.
            let rotated = self.rotated();
            let length = self.file.read(&mut data).unwrap_or(0);
            self.rest.extend_from_slice(&data[..length]);
            self.offset += length as u64;
            if length == 0 {
                if rotated && self.advance() {
                    continue;
                }
                let is_whole = self.rest.is_empty() && !self.is_open;
                return (last && !is_whole).then(|| Part::Text(self.end_line()));
            }
        }
    }

    /// Takes the complete lines that were read. A long line is split at fixed distances from its start, so that every
    /// reader gets the same lines and a client can resume by counting them.
    fn take_lines(&mut self) -> Option<Vec<u8>> {
        let window = &self.rest[..self.rest.len().min(CHUNK_BYTES + 1)];
        let lines = window.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
        let is_long = window.len() > CHUNK_BYTES;
        let cut = lines.or_else(|| is_long.then(|| whole_characters(&window[..CHUNK_BYTES])))?;
        let rest = self.rest.split_off(cut);
        self.is_open = false;
        Some(std::mem::replace(&mut self.rest, rest))
    }

    /// Takes the available part of an incomplete line, such as a progress bar that uses carriage returns.
    pub(crate) fn piece(&mut self) -> Option<Vec<u8>> {
        let piece = std::mem::take(&mut self.rest);
        self.is_open |= !piece.is_empty();
        (!piece.is_empty()).then_some(piece)
    }

    /// Takes the rest of a line that will not be continued.
    fn end_line(&mut self) -> Vec<u8> {
        let rest = std::mem::take(&mut self.rest);
        let ends_here = std::mem::take(&mut self.is_open) && rest.is_empty();
        if ends_here { b"\n".to_vec() } else { rest }
    }

    /// Whether the open segment is no longer the one being written.
    fn rotated(&self) -> bool {
        let current = fs::metadata(&self.path).map(|file| file.ino());
        let own = self.file.metadata().map(|file| file.ino());
        matches!((current, own), (Ok(current), Ok(own)) if current != own)
    }

    /// Opens the segment after the one just read to its end.
    fn advance(&mut self) -> bool {
        for _ in 0..LOOKS {
            let next = segments(&self.path).into_iter().find(|(number, _)| *number > self.number);
            let (number, file) = match next {
                Some((number, path)) => match File::open(path) {
                    Ok(file) => (number, file),
                    Err(_) => continue, // The segment was just deleted.
                },
                None => match open_current(&self.path) {
                    // More segments were rotated in the meantime, and must be read first.
                    Ok((number, _)) if number > self.number + 1 => continue,
                    Ok(current) => current,
                    Err(_) => return false,
                },
            };
            self.gap = gap(&self.path, self.number, number);
            (self.number, self.file, self.offset) = (number, file, 0);
            self.times = Times::open(&self.path, number);
            return true;
        }
        false
    }
}

/// The segment that is being written, and its number.
fn open_current(path: &Path) -> io::Result<(u64, File)> {
    let file = File::open(path)?;
    let own = file.metadata()?.ino();
    let older = segments(path);
    // It may have been rotated since it was opened.
    let is_it = |path: &Path| fs::metadata(path).is_ok_and(|file| file.ino() == own);
    let known = older.iter().rev().find(|(_, path)| is_it(path)).map(|(number, _)| *number);
    let next = older.last().map_or(1, |(newest, _)| newest + 1);
    Ok((known.unwrap_or(next), file))
}

/// The output that was discarded between two segments. Segment 0 means the start of the log.
fn gap(path: &Path, before: u64, after: u64) -> Option<LogGap> {
    let count = after.saturating_sub(before + 1);
    if count == 0 {
        return None;
    }
    let sizes: BTreeMap<_, _> = sizes(path);
    Some(match (sizes.get(&(before + 1)), sizes.get(&after)) {
        (Some(from), Some(to)) => {
            LogGap { lines: to.lines - from.lines, bytes: to.bytes - from.bytes }
        }
        // Older shims wrote no index, so estimate the size. Their segments have about equal lengths.
        _ => {
            let kept = segments(path).into_iter().find(|(number, _)| *number == after);
            let bytes =
                kept.and_then(|(_, path)| path.metadata().ok()).map_or(0, |file| file.len());
            LogGap { lines: 0, bytes: count * bytes }
        }
    })
}

/// The position at which a reader starts.
struct Start {
    /// The index of the segment.
    at: usize,
    offset: u64,
    /// Whether the requested lines extend into discarded output, so that the gap must be reported first.
    after_gap: bool,
}

/// Where the last `lines` lines begin.
fn tail(path: &Path, parts: &mut [(u64, File)], lines: u32) -> io::Result<Start> {
    let mut left = u64::from(lines) + 1; // One more newline precedes the first line.
    for at in (0..parts.len()).rev() {
        let file = &mut parts[at].1;
        let mut end = file.seek(SeekFrom::End(0))?;
        if end > 0 && left > u64::from(lines) && !ends_line(file, end)? {
            left -= 1; // A final line without a newline also counts.
        }
        while end > 0 {
            let start = end.saturating_sub(CHUNK_BYTES as u64);
            let mut data =
                vec![0; usize::try_from(end - start).expect("a chunk's length fits in usize")];
            file.seek(SeekFrom::Start(start))?;
            file.read_exact(&mut data)?;
            for (index, _) in data.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n') {
                left -= 1;
                if left == 0 {
                    let offset = start + index as u64 + 1;
                    return Ok(Start { at, offset, after_gap: false });
                }
            }
            end = start;
        }
        let before = at.checked_sub(1).map_or(0, |before| parts[before].0);
        if let Some(LogGap { lines: gone, .. }) = gap(path, before, parts[at].0) {
            if left == 1 || gone == 0 || gone >= left - 1 {
                return Ok(Start { at, offset: 0, after_gap: left > 1 });
            }
            left -= gone;
        }
    }
    Ok(Start { at: 0, offset: 0, after_gap: false })
}

fn ends_line(file: &mut File, end: u64) -> io::Result<bool> {
    let mut last = [0];
    file.seek(SeekFrom::Start(end - 1))?;
    file.read_exact(&mut last)?;
    Ok(last == *b"\n")
}

/// The length of `bytes` without an incomplete UTF-8 character at its end.
fn whole_characters(bytes: &[u8]) -> usize {
    bytes.len() - bytes.utf8_chunks().last().map_or(0, |last| last.invalid().len())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tempfile::TempDir;

    use super::*;

    /// Creates a log of seven two-line segments, of which only the first and the last three remain.
    fn dir(index: &str) -> TempDir {
        let dir = TempDir::new().unwrap();
        let files = [(".1", "a\nb\n"), (".5", "i\nj\n"), (".6", "k\nl\n"), ("", "m\nn")];
        for (name, text) in files.into_iter().chain([(".index", index)]) {
            fs::write(dir.path().join(format!("stdout.log{name}")), text).unwrap();
        }
        dir
    }

    const INDEX: &str = "2 2 4\n3 4 8\n4 6 12\n5 8 16\n6 10 20\n7 12 24\n";

    fn open(dir: &TempDir, tail_lines: u32) -> Log {
        Log::open(dir.path(), "stdout".to_string(), tail_lines).unwrap()
    }

    fn all(log: &mut Log, last: bool) -> String {
        let text = |part| match part {
            Part::Text(text) => String::from_utf8(text).unwrap(),
            Part::Gap(gap) => format!("<{} lines, {} bytes>", gap.lines, gap.bytes),
        };
        std::iter::from_fn(|| log.next(last)).map(text).collect()
    }

    #[test]
    fn a_long_line_is_split_between_characters() {
        let (dir, line) = (TempDir::new().unwrap(), "€".repeat(100_000) + "\n");
        fs::write(dir.path().join("stdout.log"), &line).unwrap();
        assert!(all(&mut open(&dir, 0), true) == line);
    }

    #[test]
    fn a_long_line_is_split_at_the_same_places_wherever_it_starts() {
        let lengths = |before: &str| {
            let dir = TempDir::new().unwrap();
            fs::write(dir.path().join("stdout.log"), format!("{before}{}\n", "x".repeat(100_000)))
                .unwrap();
            let mut log = open(&dir, 0);
            let parts = std::iter::from_fn(|| log.next(true));
            parts
                .map(|part| if let Part::Text(text) = part { text.len() } else { 0 })
                .collect::<Vec<_>>()
        };
        assert_eq!(lengths("a\n")[1..], lengths(""));
    }

    #[test]
    fn reads_a_tail_of_any_length_across_segments() {
        let dir = dir(INDEX);
        let check = |tail_lines, expect: &str| {
            assert_eq!(all(&mut open(&dir, tail_lines), true), expect, "the last {tail_lines}");
        };
        check(0, "a\nb\n<6 lines, 12 bytes>i\nj\nk\nl\nm\nn");
        check(1, "n");
        check(2, "m\nn");
        check(3, "l\nm\nn");
        check(6, "i\nj\nk\nl\nm\nn");
        check(7, "<6 lines, 12 bytes>i\nj\nk\nl\nm\nn");
        check(12, "<6 lines, 12 bytes>i\nj\nk\nl\nm\nn");
        check(13, "b\n<6 lines, 12 bytes>i\nj\nk\nl\nm\nn");
        check(50, "a\nb\n<6 lines, 12 bytes>i\nj\nk\nl\nm\nn");
    }

    /// An older shim also deletes the first segment, and writes no index.
    #[test]
    fn the_gap_size_is_estimated_for_logs_of_older_shims() {
        let dir = dir("");
        fs::remove_file(dir.path().join("stdout.log.1")).unwrap();
        assert_eq!(all(&mut open(&dir, 0), true), "<0 lines, 16 bytes>i\nj\nk\nl\nm\nn");
        assert_eq!(all(&mut open(&dir, 6), true), "i\nj\nk\nl\nm\nn");
        assert_eq!(all(&mut open(&dir, 9), true), "<0 lines, 16 bytes>i\nj\nk\nl\nm\nn");
    }

    #[test]
    fn follows_a_rotation_and_keeps_lines_whole() {
        let dir = dir(INDEX);
        let current = dir.path().join("stdout.log");
        let mut log = open(&dir, 1);
        assert_eq!(all(&mut log, false), "", "the line has not ended");
        let mut file = File::options().append(true).open(&current).unwrap();
        file.write_all(b"o\np\n").unwrap();
        // Rotate twice between two reads.
        fs::rename(&current, dir.path().join("stdout.log.7")).unwrap();
        fs::write(dir.path().join("stdout.log.8"), "q\n").unwrap();
        fs::write(&current, "r\ns").unwrap();
        assert_eq!(all(&mut log, false), "no\np\nq\nr\n");
        assert_eq!(all(&mut log, true), "s");
    }

    #[test]
    fn a_reader_that_falls_behind_receives_a_gap() {
        let dir = dir(INDEX);
        let mut log = open(&dir, 1);
        assert_eq!(log.next(false), None);
        fs::rename(dir.path().join("stdout.log"), dir.path().join("stdout.log.7")).unwrap();
        fs::remove_file(dir.path().join("stdout.log.7")).unwrap();
        fs::write(dir.path().join("stdout.log.9"), "x\n").unwrap();
        fs::write(dir.path().join("stdout.log"), "y\n").unwrap();
        fs::write(dir.path().join("stdout.log.index"), format!("{INDEX}8 14 28\n9 17 40\n"))
            .unwrap();
        assert_eq!(all(&mut log, false), "n<3 lines, 12 bytes>x\ny\n");
    }

    #[test]
    fn a_progress_bar_comes_piece_by_piece() {
        let dir = TempDir::new().unwrap();
        let path = dir.path().join("stdout.log");
        fs::write(&path, "start\n\r1/3").unwrap();
        let mut log = open(&dir, 0);
        assert_eq!(all(&mut log, false), "start\n");
        assert_eq!((log.piece().unwrap(), log.piece()), (b"\r1/3".to_vec(), None));
        File::options().append(true).open(&path).unwrap().write_all(b"\r2/3").unwrap();
        assert_eq!(all(&mut log, false), "");
        assert_eq!(log.piece().unwrap(), b"\r2/3");
        assert_eq!(all(&mut log, true), "\n", "the line ends with the task");
    }
}
