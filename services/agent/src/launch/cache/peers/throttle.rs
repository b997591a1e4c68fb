//! Limits the bandwidth of all transfers in one direction.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::time::{Instant, sleep_until};

pub(crate) struct Throttle {
    bytes_per_s: u64,
    free_at: Mutex<Instant>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_s: u64) -> Throttle {
        Throttle { bytes_per_s: bytes_per_s.max(1), free_at: Mutex::new(Instant::now()) }
    }

    /// Waits until the earlier chunks have used their time.
    pub(crate) async fn pass(&self, bytes: usize) {
        let start = {
            let mut free_at = self.free_at.lock().unwrap_or_else(PoisonError::into_inner);
            let start = Instant::now().max(*free_at);
            *free_at = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64);
            start
        };
        if start > Instant::now() {
            sleep_until(start).await;
        }
    }
}
