//! Merges the logs of one task by the times of their lines. Logs without times come first, one after the other.

use rowen_api::v1::{LogChunk, ReadLog};

use super::reader::{CHUNK_BYTES, Log, Part};

/// A log, and the part of it that has been read but not sent.
pub(super) struct Source {
    pub(super) log: Log,
    part: Option<Part>,
    /// The time of each line of the part. A gap has the time of the text after it.
    times_us: Vec<u64>,
    sent_lines: usize,
    sent_bytes: usize,
    /// Whether the log had nothing more in this round.
    is_dry: bool,
}

impl Source {
    pub(super) fn new(log: Log) -> Source {
        Source {
            log,
            part: None,
            times_us: Vec::new(),
            sent_lines: 0,
            sent_bytes: 0,
            is_dry: false,
        }
    }

    /// The time of the next line, if one is available.
    fn next_us(&mut self, is_last: bool) -> Option<u64> {
        if self.part.is_none() && !self.is_dry {
            self.part = self.log.next(is_last);
            self.is_dry = self.part.is_none();
            self.times_us = match self.part.as_ref()? {
                Part::Text(text) => self.log.times_us(text),
                Part::Gap(_) => self.log.times_us(b"\n"),
            };
            (self.sent_lines, self.sent_bytes) = (0, 0);
        }
        self.part.as_ref().map(|_| self.times_us[self.sent_lines])
    }

    /// Takes the next line, and those after it until `until_us`.
    fn take(&mut self, until_us: u64) -> LogChunk {
        let times = &self.times_us[self.sent_lines..];
        let count = 1 + times[1..].iter().take_while(|us| **us <= until_us).count();
        let unix_ms = times[..count].iter().map(|us| us / 1_000).collect();
        let mut chunk =
            LogChunk { stream: self.log.stream.clone(), unix_ms, ..LogChunk::default() };
        match self.part.as_ref().expect("a line is available") {
            Part::Gap(gap) => chunk.gap = Some(*gap),
            Part::Text(text) => {
                let rest = &text[self.sent_bytes..];
                let lines = rest.split_inclusive(|byte| *byte == b'\n').take(count);
                chunk.data = match count == times.len() {
                    true => rest.to_vec(),
                    false => rest[..lines.map(<[u8]>::len).sum()].to_vec(),
                };
            }
        }
        self.sent_lines += count;
        self.sent_bytes += chunk.data.len();
        self.part.take_if(|_| self.sent_lines == self.times_us.len());
        chunk
    }
}

/// The chunks that are available now, in order. With `is_last`, they include unfinished lines.
pub(super) fn round<'a>(
    sources: &'a mut [Source],
    request: &'a ReadLog,
    is_last: bool,
) -> impl Iterator<Item = LogChunk> + 'a {
    // A log that was empty a moment ago can have newer lines only.
    let mut dry_since_us = 0;
    let since_us = request.since_unix_ms.saturating_mul(1_000);
    std::iter::from_fn(move || {
        loop {
            let heads = sources.iter_mut().map(|source| source.next_us(is_last));
            let mut heads: Vec<(u64, usize)> =
                heads.zip(0..).filter_map(|(us, at)| Some((us?, at))).collect();
            heads.sort_unstable();
            if heads.first().is_none_or(|(us, _)| *us > dry_since_us) {
                sources.iter_mut().for_each(|source| source.is_dry = false);
            }
            let &(first_us, at) = heads.first()?;
            if first_us > dry_since_us {
                dry_since_us = first_us.max(super::times::now_us());
                continue;
            }
            let until_us = heads.get(1).map_or(dry_since_us, |(us, _)| dry_since_us.min(*us));
            let is_old = (1..since_us).contains(&first_us);
            let chunk =
                sources[at].take(if is_old { until_us.min(since_us - 1) } else { until_us });
            if !is_old && (request.gaps || chunk.gap.is_none()) {
                // A long line is cut at a character's boundary.
                let is_cut = chunk.data.len() + 4 > CHUNK_BYTES && !chunk.data.ends_with(b"\n");
                return Some(LogChunk {
                    read: request.read,
                    goes_on: is_cut && request.pieces,
                    ..chunk
                });
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::logs::times;

    /// Writes a log from pieces of text, each with its time in milliseconds. A time of 0 is not recorded.
    fn source(dir: &std::path::Path, stream: &str, pieces: &[(u64, &str)]) -> Source {
        let (path, mut text, mut records) =
            (dir.join(format!("{stream}.log")), String::new(), vec![]);
        for (ms, piece) in pieces {
            if *ms > 0 {
                records.extend((text.len() as u32).to_le_bytes());
                records.extend((ms * 1_000).to_le_bytes());
            }
            text += piece;
        }
        fs::write(&path, text).unwrap();
        fs::write(times::path(&path, 1), records).unwrap();
        Source::new(Log::open(dir, stream.to_owned(), 0).unwrap())
    }

    fn merged(err: &[(u64, &str)], out: &[(u64, &str)], since_unix_ms: u64) -> (String, Vec<u64>) {
        let dir = tempfile::tempdir().unwrap();
        let mut sources = [source(dir.path(), "stderr", err), source(dir.path(), "stdout", out)];
        let request = ReadLog { since_unix_ms, ..ReadLog::default() };
        let (text, times): (Vec<_>, Vec<_>) =
            round(&mut sources, &request, true).map(|chunk| (chunk.data, chunk.unix_ms)).unzip();
        (String::from_utf8(text.concat()).unwrap(), times.concat())
    }

    #[test]
    fn lines_are_ordered_by_the_time_at_which_they_ended() {
        let (err, out) = ([(2, "B\nC\n"), (6, "F")], [(1, "a\nd"), (3, "d\n"), (4, "e\n")]);
        assert_eq!(merged(&err, &out, 0), ("a\nB\nC\ndd\ne\nF".into(), vec![1, 2, 2, 3, 4, 6]));
        assert_eq!(merged(&err, &out, 4), ("e\nF".into(), vec![4, 6]));
    }

    #[test]
    fn a_log_without_times_is_read_whole() {
        assert_eq!(merged(&[(0, "A\nB\n")], &[(0, "c\n")], 5), ("A\nB\nc\n".into(), vec![0; 3]));
    }

    #[test]
    fn long_alternating_logs_keep_their_order() {
        let lines: Vec<(u64, String)> =
            (1..40_000).map(|at| (at, format!("line {at}\n"))).collect();
        let part = |is_err: bool| -> Vec<(u64, &str)> {
            let own = lines.iter().filter(|(at, _)| (at % 7 < 2) == is_err);
            own.map(|(at, line)| (*at, line.as_str())).collect()
        };
        let (times, text): (Vec<u64>, String) = lines.iter().cloned().unzip();
        assert!(merged(&part(true), &part(false), 0) == (text, times));
    }
}
