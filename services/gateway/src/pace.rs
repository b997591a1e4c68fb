//! Combines the events of a fast stream into fewer writes, which are most of the gateway's cost for each token.

use std::{pin::Pin, task::Poll, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream::poll_fn};
use tokio::time::{Instant, sleep};

/// Delays events by up to `interval` while they arrive more often than that. The HTTP server writes all events that are
/// ready at once. An event is paired with whether the output has begun, because the first token is never delayed.
pub(crate) fn combined(
    mut events: Pin<Box<impl Stream<Item = (Bytes, bool)>>>,
    interval: Duration,
) -> impl Stream<Item = Bytes> {
    let (mut pause, mut is_paused) = (Box::pin(sleep(interval)), false);
    let (mut unwritten, mut last_write) = (0, None::<Instant>);
    poll_fn(move |context| {
        if is_paused && pause.as_mut().poll(context).is_pending() {
            return Poll::Pending;
        }
        is_paused = false;
        if let Poll::Ready(next) = events.poll_next_unpin(context) {
            unwritten += usize::from(next.as_ref().is_some_and(|(_, has_output)| *has_output));
            return Poll::Ready(next.map(|(bytes, _)| bytes));
        }
        if unwritten > 0 && !interval.is_zero() {
            let now = Instant::now();
            let is_recent = last_write.replace(now).is_some_and(|last| now < last + interval);
            // A slow stream needs no timer. During a pause, its next event or the timer wakes the task.
            is_paused = std::mem::take(&mut unwritten) > 1 || is_recent;
            if is_paused {
                pause.as_mut().reset(now + interval);
            }
        }
        Poll::Pending
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep_until;

    use super::*;

    /// The times at which events leave that arrive at `times_ms`. The first two have no output.
    async fn sent(times_ms: &[u64], interval_ms: u64) -> Vec<u64> {
        let start = Instant::now();
        let events = futures::stream::iter(times_ms).enumerate().then(async |(index, ms)| {
            sleep_until(start + Duration::from_millis(*ms)).await;
            (Bytes::new(), index >= 2)
        });
        let events = combined(Box::pin(events), Duration::from_millis(interval_ms));
        events.map(|_| start.elapsed().as_millis() as u64).collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_fast_stream_is_delayed_and_never_its_first_token() {
        let fast = [1, 2, 3, 10, 17, 24, 31, 38, 200];
        assert_eq!(sent(&fast, 20).await, [1, 2, 3, 10, 30, 30, 50, 50, 200]);
        assert_eq!(sent(&fast, 0).await, fast);
        let slow = [1, 2, 3, 23, 50, 70];
        assert_eq!(sent(&slow, 20).await, slow);
    }
}
