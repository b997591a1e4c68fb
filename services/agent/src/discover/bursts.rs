//! Measures GPU work between two samples. NVML's utilization covers as little as 1/6 second, so a job that works in short
//! bursts could otherwise be canceled as idle.

use std::{
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

const PERIOD: Duration = Duration::from_millis(150);

/// Polls each GPU until `wait` returns. Returns the result of `wait`, and each GPU's mean utilization, rounded up.
pub(super) fn loads_during<G: Send, T>(
    gpus: Vec<G>,
    percent: impl Fn(&G) -> u32 + Send,
    wait: impl FnOnce() -> T,
) -> (T, Vec<(G, u32)>) {
    thread::scope(|scope| {
        let (stop, stopped) = mpsc::channel::<()>();
        let poller = scope.spawn(move || {
            let (mut sums, mut polls) = (vec![0_u32; gpus.len()], 0);
            while stopped.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                sums.iter_mut().zip(&gpus).for_each(|(sum, gpu)| *sum += percent(gpu));
                polls += 1;
            }
            gpus.into_iter().zip(sums.into_iter().map(|sum| sum.div_ceil(polls.max(1)))).collect()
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
        let percent = move |_: &char| next.recv().unwrap_or(0);
        let wait = move || [0, 0, 0, 1, 0, 0].map(|percent| readings.send(percent).unwrap());
        assert_eq!(loads_during(vec!['a', 'b'], percent, wait).1, [('a', 0), ('b', 1)]);
    }
}
