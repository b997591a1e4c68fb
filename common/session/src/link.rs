//! Delivers frames exactly once and in order over a series of connections, any of which can break.

use std::collections::VecDeque;

use prost::Message as _;
use rowen_api::v1::{Frame, frame::Body};

/// The most data in one frame.
pub const CHUNK_BYTES: usize = 64 << 10;
/// The most unacknowledged data of one link.
const WINDOW_BYTES: usize = 1 << 20;
/// The most unacknowledged data of all links of a session, as long as each has room for one frame.
const SESSION_BYTES: usize = 64 << 20;

/// One end of the link between a client and a worker.
///
/// Acknowledgments also control the flow: a receiver with a backlog withholds them, and the sender then stops reading
/// data. Control frames ignore the window, so a signal reaches a process that does not read its input.
#[derive(Debug)]
pub struct Link {
    window_bytes: usize,
    unacknowledged: VecDeque<Frame>,
    unacknowledged_bytes: usize,
    /// How many of the unacknowledged frames were sent on the current connection.
    sent: usize,
    last_seq: u64,
    received: u64,
    ack: u64,
    is_ack_due: bool,
}

impl Link {
    /// Creates a link of a session that spans `workers` workers.
    pub fn new(workers: usize) -> Link {
        Link {
            window_bytes: (SESSION_BYTES / workers.max(1)).min(WINDOW_BYTES),
            unacknowledged: VecDeque::new(),
            unacknowledged_bytes: 0,
            sent: 0,
            last_seq: 0,
            received: 0,
            ack: 0,
            is_ack_due: false,
        }
    }

    /// Whether the window allows more data.
    pub fn has_room(&self) -> bool {
        self.unacknowledged_bytes < self.window_bytes
    }

    /// Whether the peer has acknowledged every frame.
    pub fn is_delivered(&self) -> bool {
        self.unacknowledged.is_empty()
    }

    /// Queues a frame.
    pub fn send(&mut self, body: Body) {
        self.last_seq += 1;
        let frame = Frame { seq: self.last_seq, body: Some(body), ..Frame::default() };
        self.unacknowledged_bytes += size(&frame);
        self.unacknowledged.push_back(frame);
    }

    /// Starts over on a new connection.
    pub fn rewind(&mut self) {
        (self.sent, self.is_ack_due) = (0, self.ack > 0);
    }

    /// Returns the next frame to write to the connection.
    pub fn next_frame(&mut self) -> Option<Frame> {
        let queued = self.unacknowledged.get(self.sent).cloned();
        self.sent += usize::from(queued.is_some());
        let frame = queued.or(std::mem::take(&mut self.is_ack_due).then(Frame::default))?;
        Some(Frame { ack: self.ack, ..frame })
    }

    /// Processes a frame from the peer, and returns its body if it is the next one in order.
    pub fn receive(&mut self, frame: Frame) -> Option<Body> {
        while let Some(oldest) = self.unacknowledged.front().filter(|one| one.seq <= frame.ack) {
            self.unacknowledged_bytes -= size(oldest);
            self.unacknowledged.pop_front();
            self.sent = self.sent.saturating_sub(1);
        }
        if frame.seq != self.received + 1 {
            return None;
        }
        self.received = frame.seq;
        frame.body
    }

    /// Acknowledges all received frames, which lets the peer send more data.
    pub fn acknowledge(&mut self) {
        self.is_ack_due |= self.ack < self.received;
        self.ack = self.received;
    }
}

fn size(frame: &Frame) -> usize {
    size_of::<Frame>() + frame.encoded_len()
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn frames_arrive_once_and_in_order(moves in vec((0..2_usize, 0..6), 0..400)) {
            let mut links = [Link::new(1), Link::new(1)];
            let (mut sent, mut got) = ([vec![], vec![]], [vec![], vec![]]);
            let settle = [(0, 1), (1, 1), (0, 3), (1, 3)].repeat(400);
            for (end, action) in moves.into_iter().chain([(0, 5), (1, 5)]).chain(settle) {
                match action {
                    0 => {
                        let body = Body::Signal(sent[end].len() as u32);
                        sent[end].push(body.clone());
                        links[end].send(body);
                    }
                    1 | 2 => got[end].extend(links[end].next_frame().and_then(|frame| links[1 - end].receive(frame))),
                    3 => links[end].acknowledge(),
                    4 => drop(links[end].next_frame()),
                    _ => links[end].rewind(),
                }
            }
            prop_assert_eq!(got, sent);
            prop_assert!(links.iter().all(Link::is_delivered));
        }
    }

    #[test]
    fn the_window_opens_only_when_the_receiver_acknowledges() {
        let (mut sender, mut receiver) = (Link::new(1), Link::new(1));
        sender.send(Body::Notice("x".repeat(WINDOW_BYTES)));
        assert!(receiver.receive(sender.next_frame().unwrap()).is_some());
        assert!(receiver.next_frame().is_none() && !sender.has_room());
        receiver.acknowledge();
        sender.receive(receiver.next_frame().unwrap());
        assert!(sender.has_room());
    }
}
