//! Prints the output of a session. The bytes of a single task pass unchanged, and several tasks take turns by line.

use std::{
    collections::BTreeMap,
    io,
    os::fd::{AsFd as _, BorrowedFd},
};

use nix::{
    errno::Errno,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    unistd,
};
use rowen_session::CHUNK_BYTES;
use rowen_terminal::ToPrintable as _;

use super::Files;
use crate::exchange::Event;

pub(super) struct Printer {
    /// Whether the terminal is in raw mode, where a new line needs a carriage return.
    pub(super) is_raw: bool,
    /// Whether incomplete lines are printed at once, unless they need labels.
    pub(super) is_unbuffered: bool,
    pub(super) files: Files,
    has_labels: bool,
    is_shared: bool,
    /// The incomplete lines, by task and by whether they are for standard error.
    partial: BTreeMap<(u32, bool), Vec<u8>>,
}

impl Printer {
    pub(super) fn new(has_labels: bool) -> Printer {
        Printer {
            is_raw: false,
            is_unbuffered: false,
            files: Files::new(),
            has_labels,
            is_shared: false,
            partial: BTreeMap::new(),
        }
    }

    pub(super) fn print(&mut self, event: Event) -> io::Result<()> {
        match event {
            Event::Started { tasks, .. } => self.is_shared = tasks > 1 && !self.is_unbuffered,
            Event::Exited => {}
            Event::Output { task, stderr, bytes }
                if self.is_raw || !(self.is_shared || self.has_labels) =>
            {
                self.write(task, stderr, &bytes)?;
            }
            Event::Output { task, stderr, bytes } => {
                let lines = self.complete_lines(task, stderr, &bytes);
                self.write(task, stderr, &lines)?;
            }
            Event::Notice(text) => {
                let (before, after) = if self.is_raw { ("\r\n", "\r\n") } else { ("", "\n") };
                let _ = write(
                    true,
                    format!("{before}rowen: {}{after}", text.to_printable()).as_bytes(),
                );
            }
        }
        Ok(())
    }

    /// Prints the lines that the tasks did not complete.
    pub(super) fn finish(mut self) -> io::Result<()> {
        for ((task, stderr), rest) in std::mem::take(&mut self.partial) {
            self.write(task, stderr, &self.labeled(task, rest))?;
        }
        Ok(())
    }

    fn write(&self, task: u32, stderr: bool, bytes: &[u8]) -> io::Result<()> {
        match self.files.get(&(task, stderr)) {
            Some(file) => write_all(file.as_fd(), bytes),
            None => write(stderr, bytes),
        }
    }

    /// A carriage return completes a line too, so that progress bars move.
    fn complete_lines(&mut self, task: u32, stderr: bool, bytes: &[u8]) -> Vec<u8> {
        let partial = self.partial.entry((task, stderr)).or_default();
        let before = partial.len();
        partial.extend(bytes);
        // A final carriage return may be the first half of a Windows line ending.
        let searched =
            before.saturating_sub(1)..partial.strip_suffix(b"\r").unwrap_or(partial).len();
        let end = match searched.rev().find(|at| matches!(partial[*at], b'\n' | b'\r')) {
            Some(at) => at + 1,
            None if partial.len() >= CHUNK_BYTES => partial.len(),
            None => 0,
        };
        let rest = partial.split_off(end);
        let lines = std::mem::replace(partial, rest);
        self.labeled(task, lines)
    }

    fn labeled(&self, task: u32, lines: Vec<u8>) -> Vec<u8> {
        if !self.has_labels || lines.is_empty() {
            return lines;
        }
        let label = format!("{task}: ");
        let mut labeled = Vec::new();
        for part in lines.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
            if !(part == b"\n" && labeled.ends_with(b"\r")) {
                labeled.extend(label.as_bytes());
            }
            labeled.extend(part);
        }
        if !matches!(labeled.last(), Some(b'\n' | b'\r')) {
            labeled.push(b'\n');
        }
        labeled
    }
}

fn write(is_error: bool, bytes: &[u8]) -> io::Result<()> {
    if is_error {
        write_all(io::stderr().as_fd(), bytes)
    } else {
        write_all(io::stdout().as_fd(), bytes)
    }
}

/// Another process that shares the stream may have made it nonblocking.
fn write_all(fd: BorrowedFd<'_>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match unistd::write(fd, bytes) {
            Ok(length) => bytes = &bytes[length..],
            Err(Errno::EAGAIN | Errno::EINTR) => {
                poll(&mut [PollFd::new(fd, PollFlags::POLLOUT)], PollTimeout::NONE).ok();
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn each_line_gets_one_label_however_it_arrives() {
        let mut printer = Printer::new(true);
        let parts = ["a", "b\nc\r", "\n1%\r2", "%"];
        let printed: Vec<u8> = parts
            .iter()
            .flat_map(|part| printer.complete_lines(7, false, part.as_bytes()))
            .collect();
        assert_eq!(String::from_utf8(printed).unwrap(), "7: ab\n7: c\r\n7: 1%\r");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn output_without_labels_is_unchanged(parts in vec("[a\r\n]{0,6}", 0..20)) {
            let mut printer = Printer::new(false);
            let mut printed = Vec::new();
            for part in &parts {
                printed.extend(printer.complete_lines(0, false, part.as_bytes()));
                prop_assert!(matches!(printed.last(), None | Some(b'\r' | b'\n')));
            }
            printed.extend(printer.partial.into_values().flatten());
            prop_assert_eq!(printed, parts.concat().into_bytes());
        }
    }
}
