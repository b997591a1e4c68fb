//! Times the log's writes, including the write that is in progress, so that other threads can detect a stalled disk.
//!
//! It reads tokio's clock, which is the virtual clock in a simulation.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;

use crate::latency::{Histogram, Latencies};

/// Only the log's writer starts and stops the timer.
#[derive(Default)]
pub(crate) struct WriteTimer {
    started: Mutex<Option<Instant>>,
    synced: Histogram,
    recent: Mutex<[Duration; 3]>,
}

impl WriteTimer {
    pub(crate) fn start(&self) {
        *self.started() = Some(Instant::now());
    }

    /// A batch that had nothing to sync is left out of the histogram.
    pub(crate) fn stop(&self, has_synced: bool) {
        if let Some(started) = self.started().take().filter(|_| has_synced) {
            let took = started.elapsed();
            self.synced.record(took);
            let mut recent = self.recent.lock().expect("the lock is not poisoned");
            *recent = [recent[1], recent[2], took];
        }
    }

    /// The median of the last three batches, which ignores a single slow one.
    pub(crate) fn recent(&self) -> Duration {
        let mut recent = *self.recent.lock().expect("the lock is not poisoned");
        recent.sort();
        recent[1]
    }

    /// How long the current batch has taken so far. Zero if the writer is idle.
    pub(crate) fn blocked(&self) -> Duration {
        self.started().map_or(Duration::ZERO, |started| started.elapsed())
    }

    pub(crate) fn latencies(&self) -> Latencies {
        self.synced.read()
    }

    fn started(&self) -> MutexGuard<'_, Option<Instant>> {
        self.started.lock().expect("the lock is not poisoned")
    }
}
