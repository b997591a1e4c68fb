//! A supervisor's connection to its client, and the output that the client has not acknowledged.
//!
//! A slow client slows the processes down, as a pipe would. A disconnected client must not stall a training run, so the
//! output of a step or of a job's command is then spooled to disk.

use std::{collections::VecDeque, fs::File, os::unix::fs::FileExt as _};

use nix::poll::PollFd;
use rowen_api::v1::{Frame, frame::Body};
use rowen_session::{CHUNK_BYTES, Link};

use super::pipe::Pipe;
use crate::session_dir;

const SPOOL_BYTES: u64 = 256 << 20;
const TRUNCATED: &str = "some output was dropped while the connection was down; see `rowen logs`";

pub(super) struct Client {
    pub(super) link: Link,
    socket: Option<Pipe>,
    may_spool: bool,
    spool: Option<Spool>,
}

struct Spool {
    file: Option<File>,
    written: u64,
    read: u64,
    partial: Vec<u8>,
    /// The control frames that follow the file once it is full.
    overflow: VecDeque<Body>,
}

impl Client {
    pub(super) fn new(workers: u32, may_spool: bool) -> Client {
        Client { link: Link::new(workers as usize), socket: None, may_spool, spool: None }
    }

    /// Replaces the connection.
    pub(super) fn connect(&mut self, mut socket: Pipe) {
        socket.write_frame(&Frame { body: Some(Body::Hello(true)), ..Frame::default() });
        self.link.rewind();
        self.socket = Some(socket);
    }

    pub(super) fn is_connected(&self) -> bool {
        self.socket.is_some()
    }

    pub(super) fn is_delivered(&self) -> bool {
        self.spool.is_none() && self.link.is_delivered()
    }

    /// Whether to read more output.
    pub(super) fn has_room(&self) -> bool {
        (self.spool.is_none() && self.link.has_room()) || (self.may_spool && !self.is_connected())
    }

    pub(super) fn send(&mut self, body: Body) {
        if self.spool.is_none() && (self.link.has_room() || self.is_connected() || !self.may_spool)
        {
            return self.link.send(body);
        }
        self.spool.get_or_insert_with(Spool::new).push(body);
    }

    pub(super) fn receive(&mut self) -> Vec<Body> {
        let Some(frames) = self.socket.as_mut().and_then(Pipe::read_frames) else {
            self.socket = None;
            return Vec::new();
        };
        let receive = |frame: Frame| match frame.body {
            Some(Body::Gone(_)) => frame.body,
            _ => self.link.receive(frame),
        };
        frames.into_iter().filter_map(receive).collect()
    }

    pub(super) fn flush(&mut self) {
        while let Some(spool) = self.spool.as_mut().filter(|_| self.link.has_room()) {
            match spool.pop() {
                Some(body) => self.link.send(body),
                None => self.spool = None,
            }
        }
        let Some(socket) = &mut self.socket else { return };
        socket.flush();
        while socket.backlog() == 0
            && let Some(frame) = self.link.next_frame()
        {
            socket.write_frame(&frame);
        }
    }

    pub(super) fn interest(&self, reads: bool) -> Option<PollFd<'_>> {
        self.socket.as_ref()?.interest(reads)
    }
}

impl Spool {
    fn new() -> Spool {
        Spool {
            file: tempfile::tempfile_in(".").ok(),
            written: 0,
            read: 0,
            partial: Vec::new(),
            overflow: VecDeque::new(),
        }
    }

    fn push(&mut self, body: Body) {
        let frame = Frame { body: Some(body), ..Frame::default() };
        if self.overflow.is_empty() {
            let bytes = session_dir::encode(&frame);
            let file = self.file.as_ref().filter(|_| self.written < SPOOL_BYTES);
            if file.is_some_and(|file| file.write_all_at(&bytes, self.written).is_ok()) {
                self.written += bytes.len() as u64;
                return;
            }
            self.overflow.push_back(Body::Notice(TRUNCATED.into()));
        }
        self.overflow.extend(frame.body.filter(|body| !matches!(body, Body::Data(_))));
    }

    fn pop(&mut self) -> Option<Body> {
        loop {
            if let Some(frame) = session_dir::decode(&mut self.partial) {
                return frame.body;
            }
            let mut bytes = vec![0; CHUNK_BYTES.min((self.written - self.read) as usize)];
            if bytes.is_empty() || self.file.as_ref()?.read_exact_at(&mut bytes, self.read).is_err()
            {
                return self.overflow.pop_front();
            }
            self.read += bytes.len() as u64;
            self.partial.extend(bytes);
        }
    }
}
