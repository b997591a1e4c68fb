//! Bounds the total size of the bodies that the gateway keeps in memory.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use bytes::Bytes;

use crate::failure::Failure;

/// A body above this size is parsed on another thread, and cannot use the last quarter of the memory.
pub(crate) const LARGE_BYTES: usize = 256 << 10;

/// The memory that all requests share.
#[derive(Debug)]
pub(crate) struct Buffers {
    used_bytes: AtomicUsize,
    limit_bytes: usize,
}

impl Buffers {
    pub(crate) fn new(limit_bytes: usize) -> Arc<Buffers> {
        Arc::new(Buffers { used_bytes: AtomicUsize::new(0), limit_bytes })
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// An empty reservation.
    pub(crate) fn reserve(self: &Arc<Self>) -> Reservation {
        Reservation { buffers: self.clone(), bytes: 0 }
    }
}

/// A part of the shared memory, which is released when it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    buffers: Arc<Buffers>,
    bytes: usize,
}

impl Reservation {
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), Failure> {
        let Buffers { used_bytes, limit_bytes } = &*self.buffers;
        if bytes > self.bytes {
            let limit = if bytes > LARGE_BYTES { limit_bytes / 4 * 3 } else { *limit_bytes };
            let more = bytes - self.bytes;
            if used_bytes.fetch_add(more, Relaxed) + more > limit {
                used_bytes.fetch_sub(more, Relaxed);
                return Err(Failure::overloaded(
                    "the gateway's buffers are full; try again shortly",
                ));
            }
        } else if bytes < self.bytes {
            used_bytes.fetch_sub(self.bytes - bytes, Relaxed);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Keeps the reservation until the last reference to `body` is dropped.
    pub(crate) fn attach(self, body: Vec<u8>) -> Bytes {
        Bytes::from_owner(Reserved { body, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.buffers.used_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

struct Reserved {
    body: Vec<u8>,
    _reservation: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// Runs `work` on a body of `bytes`. A large body is processed on another thread, so that other clients do not wait.
pub(crate) async fn process<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    if bytes <= LARGE_BYTES {
        return work();
    }
    match tokio::task::spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and is about to drop this task.
        Err(Err(_)) => std::future::pending().await,
    }
}
