//! Bounds the total size of the bodies that the gateway keeps in memory.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;

use crate::{failure::Failure, sync::lock};

/// A body above this size is parsed on another thread, and cannot use the last quarter of the memory.
pub(crate) const LARGE_BYTES: usize = 256 << 10;

/// The memory that all requests share.
#[derive(Debug)]
pub(crate) struct Buffers {
    used_bytes: Arc<AtomicUsize>,
    limit_bytes: usize,
    tenants: Mutex<BTreeMap<String, Arc<Share>>>,
}

/// The memory of one tenant. It is at most half of the limit, but enough for any one request.
#[derive(Debug)]
struct Share {
    own_bytes: AtomicUsize,
    all_bytes: Arc<AtomicUsize>,
    limit_bytes: usize,
}

impl Buffers {
    pub(crate) fn new(limit_bytes: usize) -> Buffers {
        Buffers { used_bytes: Arc::default(), limit_bytes, tenants: Mutex::default() }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// An empty reservation.
    pub(crate) fn reserve(&self, tenant: &str) -> Reservation {
        let mut tenants = lock(&self.tenants);
        let share = tenants.get(tenant).cloned().unwrap_or_else(|| {
            let (all_bytes, limit_bytes) = (self.used_bytes.clone(), self.limit_bytes);
            let share = Arc::new(Share { own_bytes: 0.into(), all_bytes, limit_bytes });
            tenants.insert(tenant.to_owned(), share.clone());
            share
        });
        Reservation { share, bytes: 0 }
    }
}

/// A part of the shared memory, which is released when it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    share: Arc<Share>,
    bytes: usize,
}

impl Reservation {
    /// An empty reservation of the same tenant.
    pub(crate) fn another(&self) -> Reservation {
        Reservation { share: self.share.clone(), bytes: 0 }
    }

    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), Failure> {
        let Share { own_bytes, all_bytes, limit_bytes } = &*self.share;
        if bytes > self.bytes {
            let limit = if bytes > LARGE_BYTES { limit_bytes / 4 * 3 } else { *limit_bytes };
            let more = bytes - self.bytes;
            let [own, all] = [own_bytes, all_bytes].map(|it| it.fetch_add(more, Relaxed) + more);
            if all > limit || own > (bytes + LARGE_BYTES).max(limit_bytes / 2) {
                self.share.release(more);
                return Err(Failure::overloaded(
                    "the gateway's buffers are full; try again shortly",
                ));
            }
        } else if bytes < self.bytes {
            self.share.release(self.bytes - bytes);
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Like [`Reservation::resize`], but never releases memory.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), Failure> {
        self.resize(bytes.max(self.bytes))
    }

    /// Keeps the reservation until the last reference to `body` is dropped.
    pub(crate) fn attach(self, body: Vec<u8>) -> Bytes {
        Bytes::from_owner(Reserved { body, _reservation: self })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.share.release(self.bytes);
    }
}

impl Share {
    fn release(&self, bytes: usize) {
        self.own_bytes.fetch_sub(bytes, Relaxed);
        self.all_bytes.fetch_sub(bytes, Relaxed);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_tenant_leaves_room_for_others() {
        let buffers = Buffers::new(16 * LARGE_BYTES);
        let take = |tenant, bytes| {
            let mut memory = buffers.reserve(tenant);
            memory.resize(bytes).ok().map(|()| memory)
        };
        let backlog = Vec::from_iter(std::iter::from_fn(|| take("flood", LARGE_BYTES)));
        assert_eq!(backlog.len(), 8);
        assert!(take("other", 4 * LARGE_BYTES).is_some());
        drop(backlog);
        assert!(take("flood", 12 * LARGE_BYTES).is_some());
        assert_eq!(buffers.used_bytes(), 0);
    }
}
