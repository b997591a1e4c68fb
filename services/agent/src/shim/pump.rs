//! Copies a task's output from its pipes to its logs on a dedicated thread.
//!
//! If the disk hangs, this thread blocks, and so do the processes that write output, but they still receive signals.
//! The caller decides when the thread stops.

use std::{
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use nix::{
    fcntl::{FcntlArg, OFlag, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
};

use super::log_file::LogFile;
use crate::progress_file::ProgressFile;

/// At most this much is read from one pipe before the next one has its turn.
const PUMP_BYTES: usize = 64 * 1024;
/// When the task has ended, its pipes are read this many times at most. A process outside of the task may have got
/// one of them, and would keep it open.
const DRAIN_ROUNDS: u32 = 1024;

/// A pipe from a process to its log.
pub(super) struct Pipe {
    reader: File,
    log: LogFile,
}

impl Pipe {
    pub(super) fn new(reader: OwnedFd, log: LogFile) -> io::Result<Self> {
        fcntl(reader.as_fd(), FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(Pipe { reader: File::from(reader), log })
    }

    /// Moves what is there and returns how many bytes that were. `None`: the pipe has ended.
    fn step(&mut self, buffer: &mut [u8]) -> Option<usize> {
        match self.reader.read(buffer) {
            Ok(0) => None,
            Ok(length) => {
                self.log.append(&buffer[..length]);
                Some(length)
            }
            Err(error) => (error.kind() == io::ErrorKind::WouldBlock).then_some(0),
        }
    }
}

/// The thread at work.
pub(super) struct Pump {
    /// Dropped when no process is left to write more.
    go_on: UnixStream,
    thread: JoinHandle<()>,
}

impl Pump {
    pub(super) fn start(pipes: Vec<Pipe>) -> io::Result<Self> {
        let (go_on, end) = UnixStream::pair()?;
        let thread =
            thread::Builder::new().stack_size(128 * 1024).spawn(move || work(pipes, &end))?;
        Ok(Pump { go_on, thread })
    }

    /// No process of the task is left. Waits until the rest is in the logs, but no longer than `limit`.
    pub(super) fn finish(self, limit: Duration) {
        let deadline = Instant::now() + limit;
        drop(self.go_on);
        while !self.thread.is_finished() && Instant::now() < deadline {
            thread::sleep(Duration::from_micros(200));
        }
    }
}

fn work(mut pipes: Vec<Pipe>, end: &UnixStream) {
    let mut buffer = vec![0; PUMP_BYTES];
    let progress = ProgressFile::open(".".as_ref());
    while !pipes.is_empty() {
        let fds = pipes.iter().map(|pipe| pipe.reader.as_fd()).chain([end.as_fd()]);
        let fds: Vec<BorrowedFd<'_>> = fds.collect();
        let mut polled: Vec<PollFd<'_>> =
            fds.into_iter().map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let _ = poll(&mut polled, PollTimeout::NONE);
        let ended = polled.last().is_some_and(|end| end.any().unwrap_or(false));
        let mut moved = 0;
        pipes.retain_mut(|pipe| pipe.step(&mut buffer).inspect(|bytes| moved += bytes).is_some());
        if moved > 0 {
            progress.touch();
        }
        if ended {
            return drain(pipes, &mut buffer);
        }
    }
}

fn drain(mut pipes: Vec<Pipe>, buffer: &mut [u8]) {
    for _ in 0..DRAIN_ROUNDS {
        let mut moved = 0;
        pipes.retain_mut(|pipe| match pipe.step(buffer) {
            None => false,
            Some(length) => {
                moved += length;
                true
            }
        });
        if moved == 0 {
            return;
        }
    }
}
