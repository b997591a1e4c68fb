//! Lets any task close a connection. Checking for that costs the connection's task no timer and no lock.

use std::{
    sync::OnceLock,
    task::{Context, Poll},
};

use futures::task::AtomicWaker;

/// The request to close one connection. Only one task may wait for it at a time.
#[derive(Debug, Default)]
pub(super) struct Closer {
    reason: OnceLock<&'static str>,
    waker: AtomicWaker,
}

impl Closer {
    pub(super) fn close(&self, reason: &'static str) {
        let _ = self.reason.set(reason); // the first reason is kept
        self.waker.wake();
    }

    pub(super) fn reason(&self) -> Option<&'static str> {
        self.reason.get().copied()
    }

    pub(super) fn poll(&self, context: &Context<'_>) -> Poll<&'static str> {
        self.waker.register(context.waker());
        self.reason().map_or(Poll::Pending, Poll::Ready)
    }
}
