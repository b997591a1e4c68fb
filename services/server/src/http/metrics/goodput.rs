//! Exports the goodput of the current month, summed over all jobs.
//!
//! The values are gauges, because an interruption moves time that was productive to the lost time.

use rowen_state::{Cluster, scheduler::goodput::Goodput};

use super::Metrics;

impl Metrics {
    pub(super) fn goodput(&mut self, view: &Cluster) {
        let month = |unix_ms| rowen_views::words::time(unix_ms).strftime("%Y-%m").to_string();
        let (rows, mut sums) = (view.goodput_rows(), Goodput::default());
        // The rows are ordered by month.
        let newest_ms =
            rows.last().map(|row| row.month_ms).filter(|ms| month(*ms) == month(view.now_ms()));
        rows.iter()
            .filter(|row| Some(row.month_ms) == newest_ms)
            .for_each(|row| sums.add(&row.sums));
        let outcomes = [
            ("productive", sums.productive_us),
            ("starting", sums.starting_us),
            ("lost", sums.used_us() - sums.productive_us - sums.starting_us),
            ("waiting", sums.setbacks.iter().map(|setback| setback.waiting_us).sum()),
        ];
        let rows = outcomes
            .map(|(outcome, gpu_us)| (vec![("outcome", outcome.to_owned())], gpu_us as f64 / 1e6));
        self.gauge(
            "month_gpu_seconds",
            "GPU time of jobs in the current UTC month, by outcome",
            rows,
        );
    }
}
