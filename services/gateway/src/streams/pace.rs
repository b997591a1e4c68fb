//! Combines the events of a fast stream into fewer writes, which are most of the gateway's cost for each token.

use std::{
    cell::RefCell,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream::poll_fn};
use tokio::time::{Instant, sleep};

thread_local! {
    /// The streams of a thread share one timer, because a wakeup costs more than a write.
    static TICKER: RefCell<Ticker> = RefCell::default();
}

#[derive(Default)]
struct Ticker {
    ticks: u64,
    waiting: Vec<Waker>,
}

/// Delays events by up to `interval` while they arrive more often than that. The HTTP server writes all events that are
/// ready at once. An event is paired with whether the output has begun, because the first token is never delayed.
///
/// The stream must stay on one thread.
pub(crate) fn combined(
    mut events: Pin<Box<impl Stream<Item = (Bytes, bool)>>>,
    interval: Duration,
) -> impl Stream<Item = Bytes> {
    let (mut unwritten, mut last_write, mut paused_at) = (0, None::<Instant>, None);
    poll_fn(move |context| {
        if paused_at.is_some_and(|tick| tick == TICKER.with_borrow(|ticker| ticker.ticks)) {
            return Poll::Pending;
        }
        paused_at = None;
        let now = (unwritten > 0 && !interval.is_zero()).then(Instant::now);
        let is_fast =
            now.zip(last_write).is_some_and(|(now, last)| unwritten > 1 || now < last + interval);
        // The ticker wakes a fast stream, so its events do not have to.
        let waker = if is_fast { Waker::noop() } else { context.waker() };
        if let Poll::Ready(next) = events.poll_next_unpin(&mut Context::from_waker(waker)) {
            unwritten += usize::from(next.as_ref().is_some_and(|(_, has_output)| *has_output));
            return Poll::Ready(next.map(|(bytes, _)| bytes));
        }
        (unwritten, last_write) = (0, now.or(last_write));
        paused_at = is_fast.then(|| wait_for_tick(context.waker(), interval));
        Poll::Pending
    })
}

/// Wakes a task within `interval`. Returns the current tick.
fn wait_for_tick(waker: &Waker, interval: Duration) -> u64 {
    TICKER.with_borrow_mut(|ticker| {
        if ticker.waiting.is_empty() {
            tokio::spawn(async move {
                sleep(interval).await;
                TICKER.with_borrow_mut(|ticker| {
                    ticker.ticks += 1;
                    ticker.waiting.drain(..).for_each(Waker::wake);
                });
            });
        }
        ticker.waiting.push(waker.clone());
        ticker.ticks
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
