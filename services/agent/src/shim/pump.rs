//! Copies a task's output from its pipes to its logs, with one thread that reads and one that writes.
//!
//! If the disk stalls, the spool between the threads buffers the output. When it is full, the processes that write
//! output block, but they still receive signals. The caller decides when the threads stop.

use std::{
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::net::UnixStream,
    },
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use nix::{
    fcntl::{FcntlArg, OFlag, fcntl},
    poll::{PollFd, PollFlags, PollTimeout, poll},
};

use super::{log_file::LogFile, spool::Spool};
use crate::progress_file::ProgressFile;

/// The most bytes that are read from one pipe before moving on to the next.
const PUMP_BYTES: usize = 64 * 1024;
/// The maximum number of reads from each pipe after the task has ended. A process outside the task may hold a pipe
/// open.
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
}

/// Moves available output from the pipes to the spool, closes pipes at end of file, and returns whether there was any
/// output.
fn step(readers: &mut Vec<(usize, File)>, spool: &Spool, buffer: &mut [u8]) -> bool {
    let mut has_moved = false;
    readers.retain_mut(|(log, reader)| match reader.read(buffer) {
        Ok(0) => false,
        Ok(length) => {
            spool.push(*log, &buffer[..length]);
            has_moved = true;
            true
        }
        Err(error) => error.kind() == io::ErrorKind::WouldBlock,
    });
    has_moved
}

/// A handle to the reader and writer threads.
pub(super) struct Pump {
    /// Dropping this socket signals the reader that no process is left to write more.
    go_on: Option<UnixStream>,
    writer: JoinHandle<()>,
}

impl Pump {
    pub(super) fn start(pipes: Vec<Pipe>) -> io::Result<Self> {
        let (go_on, end) = UnixStream::pair()?;
        let split = |(at, Pipe { reader, log })| ((at, reader), log);
        let (readers, logs) = pipes.into_iter().enumerate().map(split).unzip();
        let (spool, thread) =
            (Arc::new(Spool::default()), || thread::Builder::new().stack_size(128 * 1024));
        let filled = spool.clone();
        thread().spawn(move || read(readers, &filled, &end))?;
        let writer = thread().spawn(move || write(logs, &spool))?;
        Ok(Pump { go_on: Some(go_on), writer })
    }

    /// Waits up to `limit` for the remaining output to reach the logs. Call this after all processes have exited.
    pub(super) fn finish(&mut self, limit: Duration) {
        let begun = Instant::now();
        self.go_on = None;
        while !self.writer.is_finished() && begun.elapsed() < limit {
            thread::sleep((begun.elapsed() / 100).max(Duration::from_micros(200)));
        }
    }
}

fn read(mut readers: Vec<(usize, File)>, spool: &Spool, end: &UnixStream) {
    let mut buffer = vec![0; PUMP_BYTES];
    while !readers.is_empty() {
        let fds = readers.iter().map(|(_, reader)| reader.as_fd()).chain([end.as_fd()]);
        let fds: Vec<BorrowedFd<'_>> = fds.collect();
        let mut polled: Vec<PollFd<'_>> =
            fds.into_iter().map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let _ = poll(&mut polled, PollTimeout::NONE);
        if polled.last().is_some_and(|end| end.any().unwrap_or(false)) {
            let _ = (0..DRAIN_ROUNDS).all(|_| step(&mut readers, spool, &mut buffer));
            break;
        }
        step(&mut readers, spool, &mut buffer);
    }
    spool.close();
}

fn write(mut logs: Vec<LogFile>, spool: &Spool) {
    let progress = ProgressFile::open(".".as_ref());
    while let Some((log, data, read_us)) = spool.pop() {
        logs[log].append_at(&data, read_us);
        progress.touch();
    }
}
