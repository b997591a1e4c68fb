//! Nonblocking reads and buffered writes on a pipe, socket or terminal.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, ErrorKind, Read as _, Write as _},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use nix::{
    fcntl::{FcntlArg, OFlag, fcntl},
    poll::{PollFd, PollFlags},
};
use rowen_api::v1::Frame;
use rowen_session::CHUNK_BYTES;

use crate::session_dir;

pub(super) struct Pipe {
    file: File,
    unwritten: VecDeque<u8>,
    /// The start of an incomplete frame.
    partial: Vec<u8>,
    is_broken: bool,
}

impl Pipe {
    pub(super) fn new(fd: impl Into<OwnedFd>) -> io::Result<Pipe> {
        let file = File::from(fd.into());
        fcntl(&file, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(Pipe { file, unwritten: VecDeque::new(), partial: Vec::new(), is_broken: false })
    }

    /// Returns the available bytes, which may be none, or `None` at the end of the stream.
    pub(super) fn read(&mut self) -> Option<Vec<u8>> {
        let mut buffer = [0; CHUNK_BYTES];
        match self.file.read(&mut buffer) {
            Ok(0) => None,
            Ok(length) => Some(buffer[..length].to_vec()),
            Err(error) => (error.kind() == ErrorKind::WouldBlock).then(Vec::new),
        }
    }

    /// Like [`Pipe::read`], for a stream of frames.
    pub(super) fn read_frames(&mut self) -> Option<Vec<Frame>> {
        let bytes = self.read()?;
        self.partial.extend(bytes);
        Some(std::iter::from_fn(|| session_dir::decode(&mut self.partial)).collect())
    }

    pub(super) fn write(&mut self, bytes: &[u8]) {
        self.unwritten.extend(bytes);
        self.flush();
    }

    pub(super) fn write_frame(&mut self, frame: &Frame) {
        self.write(&session_dir::encode(frame));
    }

    /// Writes as much as possible. The bytes are discarded if the reader has gone.
    pub(super) fn flush(&mut self) {
        while !self.unwritten.is_empty() {
            match self.file.write(self.unwritten.as_slices().0) {
                Ok(length) => drop(self.unwritten.drain(..length)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) => (self.unwritten, self.is_broken) = (VecDeque::new(), true),
            }
        }
    }

    /// Whether a write has failed.
    pub(super) fn is_broken(&self) -> bool {
        self.is_broken
    }

    pub(super) fn backlog(&self) -> usize {
        self.unwritten.len()
    }

    /// The events to wait for, if there are any.
    pub(super) fn interest(&self, reads: bool) -> Option<PollFd<'_>> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, reads);
        flags.set(PollFlags::POLLOUT, self.backlog() > 0);
        (!flags.is_empty()).then(|| PollFd::new(self.as_fd(), flags))
    }
}

impl AsFd for Pipe {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}
