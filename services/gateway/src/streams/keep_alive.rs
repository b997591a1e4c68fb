//! Adds comments to a silent stream, because load balancers commonly close a connection after 60 idle seconds.

use std::{task::Poll, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream::poll_fn};
use tokio::time::{Instant, sleep};

/// An event that clients ignore.
pub(crate) const COMMENT: &str = ": keep-alive\n\n";

/// Adds a comment for each `interval` in which `events` yields nothing. Each item must end with a whole event.
pub(crate) fn with_comments(
    mut events: impl Stream<Item = Bytes> + Unpin,
    interval: Duration,
) -> impl Stream<Item = Bytes> {
    // The timer runs at a fixed rate, because setting it for every event is slow.
    let (mut timer, mut is_silent) = (Box::pin(sleep(interval)), true);
    poll_fn(move |context| {
        if let Poll::Ready(next) = events.poll_next_unpin(context) {
            is_silent = false;
            return Poll::Ready(next);
        }
        while timer.as_mut().poll(context).is_ready() {
            timer.as_mut().reset(Instant::now() + interval);
            if std::mem::replace(&mut is_silent, true) {
                return Poll::Ready(Some(Bytes::from_static(COMMENT.as_bytes())));
            }
        }
        Poll::Pending
    })
}
