//! Passes a task's output to the thread that writes its logs, and buffers it while the disk is stalled.
//!
//! A disk that is only slow still slows the task down, so that little output is in memory when the task ends.

use std::{
    collections::VecDeque,
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The most output that is buffered while the disk is working, and while it is stalled. Beyond that, the task blocks.
const USUAL_BYTES: usize = 64 << 10;
const STALLED_BYTES: usize = 16 << 20;
/// The memory that a chunk needs in addition to its data.
const CHUNK_BYTES: usize = 64;
/// A write that takes this long counts as stalled.
const STALL: Duration = Duration::from_millis(250);

/// A queue of output chunks, each with the number of its log and the time at which it was read.
#[derive(Default)]
pub(super) struct Spool {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    chunks: VecDeque<(usize, Vec<u8>, u64)>,
    bytes: usize,
    /// When the writer last took a chunk.
    taken: Option<Instant>,
    is_closed: bool,
}

impl Spool {
    /// Adds a chunk, and blocks while there is no room for it.
    pub(super) fn push(&self, log: usize, data: &[u8]) {
        let read_us = crate::logs::times::now_us();
        let mut state = self.lock();
        loop {
            let is_stalled = state.taken.is_some_and(|taken| taken.elapsed() >= STALL);
            if state.bytes < if is_stalled { STALLED_BYTES } else { USUAL_BYTES } {
                break;
            }
            state =
                self.changed.wait_timeout(state, STALL).unwrap_or_else(PoisonError::into_inner).0;
        }
        state.bytes += data.len() + CHUNK_BYTES;
        state.chunks.push_back((log, data.to_vec(), read_us));
        self.changed.notify_all();
    }

    /// Marks the end of the output.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Waits for the next chunk. Returns `None` once the spool is closed and empty.
    pub(super) fn pop(&self) -> Option<(usize, Vec<u8>, u64)> {
        let is_idle = |state: &mut State| state.chunks.is_empty() && !state.is_closed;
        let state = self.changed.wait_while(self.lock(), is_idle);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        let (log, data, read_us) = state.chunks.pop_front()?;
        (state.bytes, state.taken) = (state.bytes - data.len() - CHUNK_BYTES, Some(Instant::now()));
        self.changed.notify_all();
        Some((log, data, read_us))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_buffered_in_order_while_a_write_is_stalled() {
        let spool = Spool::default();
        spool.lock().taken = Instant::now().checked_sub(STALL);
        (0..100).for_each(|log| spool.push(log, &[0; USUAL_BYTES]));
        spool.close();
        assert!(std::iter::from_fn(|| spool.pop()).map(|(log, ..)| log).eq(0..100));
    }
}
