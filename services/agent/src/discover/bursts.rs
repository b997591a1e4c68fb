//! Detects GPU work between two samples. NVML's utilization covers as little as 1/6 second, so a job that works in short
//! bursts could otherwise be canceled as idle.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

const PERIOD: Duration = Duration::from_millis(150);

/// Polls each GPU until it is busy or `wait` returns. Returns the result of `wait`, and the GPUs that were busy.
pub(super) fn busy_during<G: Send, T>(
    mut gpus: Vec<G>,
    is_busy: impl Fn(&G) -> bool + Send,
    wait: impl FnOnce() -> T,
) -> (T, Vec<G>) {
    thread::scope(|scope| {
        let (stop, stopped) = mpsc::channel::<()>();
        let poller = scope.spawn(move || {
            let mut busy = Vec::new();
            while !gpus.is_empty() && stopped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout)
            {
                busy.extend(gpus.extract_if(.., |gpu| is_busy(gpu)));
            }
            busy
        });
        let result = wait();
        drop(stop);
        (result, poller.join().expect("polling does not panic"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_busy_reading_is_enough() {
        let (readings, next) = mpsc::sync_channel(0);
        let is_busy = move |_: &char| next.recv().unwrap_or(false);
        let wait =
            move || [false, false, false, true, false].map(|busy| readings.send(busy).unwrap());
        assert_eq!(busy_during(vec!['a', 'b'], is_busy, wait).1, ['b']);
    }
}
