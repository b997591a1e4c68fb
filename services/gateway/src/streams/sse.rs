//! Splits a stream of server-sent events at event boundaries, wherever the reads happen to end.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

/// Collects bytes and returns complete events. An incomplete event is never returned.
#[derive(Debug, Default)]
pub struct Splitter {
    /// The start of an event that began in an earlier read.
    partial: BytesMut,
    unread: Bytes,
    /// Whether the current line has any character other than a carriage return.
    is_in_line: bool,
}

impl Splitter {
    /// Adds the next bytes of the stream.
    pub fn push(&mut self, bytes: Bytes) {
        self.unread =
            if self.unread.is_empty() { bytes } else { [&self.unread[..], &bytes].concat().into() };
    }

    /// Returns the next complete event, including the empty line that ends it.
    pub fn next_event(&mut self) -> Option<Bytes> {
        let has_text = |line: &[u8]| line.iter().any(|byte| *byte != b'\r');
        let mut start = 0;
        while let Some(length) = memchr::memchr(b'\n', &self.unread[start..]) {
            let was_in_line = std::mem::take(&mut self.is_in_line);
            let is_empty = !was_in_line && !has_text(&self.unread[start..start + length]);
            start += length + 1;
            if is_empty {
                let end = self.unread.split_to(start);
                if self.partial.is_empty() {
                    return Some(end);
                }
                self.partial.extend_from_slice(&end);
                return Some(std::mem::take(&mut self.partial).freeze());
            }
        }
        self.is_in_line |= has_text(&self.unread[start..]);
        self.partial.extend_from_slice(&std::mem::take(&mut self.unread));
        None
    }

    /// The number of bytes that have not been returned.
    pub fn buffered_bytes(&self) -> usize {
        self.partial.len() + self.unread.len()
    }
}

/// The value of an event's `data` field. Several `data` lines are joined.
pub fn data(event: &str) -> Option<Cow<'_, str>> {
    let mut lines =
        event.lines().filter_map(|line| line.strip_prefix("data:")).map(str::trim_ascii);
    let first = Cow::from(lines.next()?);
    // The format joins lines with a line feed. In JSON, a space means the same and fits on one line.
    Some(lines.fold(first, |joined, line| (joined.into_owned() + " " + line).into()))
}

/// An event that has the other fields of `event`, and `data` as its data.
pub(crate) fn with_data(event: &str, data: &str) -> String {
    other_fields(event).flat_map(|line| [line, "\n"]).chain(["data: ", data, "\n\n"]).collect()
}

fn other_fields(event: &str) -> impl Iterator<Item = &str> {
    event.lines().filter(|line| !line.is_empty() && !line.starts_with("data:"))
}

/// Like [`with_data`], but appends the event to `out`.
pub(crate) fn write(out: &mut Vec<u8>, event: &str, data: &crate::json::Object<'_>) {
    for line in other_fields(event) {
        out.extend_from_slice(line.as_bytes());
        out.push(b'\n');
    }
    out.extend_from_slice(b"data: ");
    data.write(|piece| out.extend_from_slice(piece.as_bytes()));
    out.extend_from_slice(b"\n\n");
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn split<'a>(reads: impl IntoIterator<Item = &'a [u8]>) -> Vec<Bytes> {
        let (mut splitter, mut events) = (Splitter::default(), Vec::new());
        for read in reads {
            splitter.push(Bytes::copy_from_slice(read));
            events.extend(std::iter::from_fn(|| splitter.next_event()));
        }
        events
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn events_do_not_depend_on_where_reads_end(
            events in prop::collection::vec("((data|event|): ?[aé{}]{0,4}\r?\n){1,3}\r?\n", 0..4),
            unfinished in "(data: a\r?\n?)?",
        ) {
            let stream = (events.concat() + &unfinished).into_bytes();
            for at in 0..=stream.len() {
                prop_assert_eq!(&split([&stream[..at], &stream[at..]]), &events);
            }
            prop_assert_eq!(split(stream.chunks(1)), events);
        }
    }

    #[test]
    fn data_lines_are_joined() {
        assert_eq!(data("event: x\r\ndata:{\r\ndata: }\r\n\r\n").unwrap(), "{ }");
        assert_eq!(data(": ping\n\n"), None);
    }
}
