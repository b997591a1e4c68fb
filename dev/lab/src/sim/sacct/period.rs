//! Determines the period for which an export is complete.
//!
//! `sacct -S A -E B` includes jobs that started before A or ended after B, but not the other jobs of those times. The
//! cluster would therefore look almost idle at both ends, which would overstate the idle GPU time and shorten the
//! simulated waits. The period from the first end to the last submission lies within A to B.

use anyhow::{Result, ensure};

use crate::sim::trace::Run;

/// The number of equal parts in which GPU usage is sampled.
pub(super) const SLICES: usize = 240;
const DAY_MS: u64 = 86_400_000;
const MAX_SPAN_MS: u64 = 3_660 * DAY_MS;

/// A range of Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) start_ms: u64,
    pub(super) end_ms: u64,
    /// False if the export is too short to trim, so that the period covers all runs.
    pub(super) is_trimmed: bool,
}

impl Period {
    pub(super) fn of(runs: &[Run]) -> Result<Period> {
        let first = |time: fn(&Run) -> u64| runs.iter().map(time).min().unwrap_or(0);
        let last = |time: fn(&Run) -> u64| runs.iter().map(time).max().unwrap_or(0);
        let (start_ms, end_ms) = (first(|run| run.ready_ms), last(Run::end_ms));
        ensure!(
            end_ms - start_ms <= MAX_SPAN_MS,
            "the jobs span more than ten years; remove the rows with invalid times, or export a shorter period"
        );
        let (first_end_ms, last_submit_ms) =
            (first(Run::end_ms), last(|run| run.submitted_ms.min(run.start_ms)));
        // Trimming would leave little of a sample whose jobs all ran within one day.
        Ok(match last_submit_ms > first_end_ms && end_ms - start_ms > DAY_MS {
            true => Period { start_ms: first_end_ms, end_ms: last_submit_ms, is_trimmed: true },
            false => Period { start_ms, end_ms, is_trimmed: false },
        })
    }

    /// The time for which the export is known to be complete, or 0 if it was not trimmed.
    pub(super) fn complete_ms(self) -> u64 {
        if self.is_trimmed { self.length_ms() } else { 0 }
    }

    /// Whether the export lacks a complete daily cycle of load.
    pub(super) fn is_too_short(self) -> bool {
        self.complete_ms() < DAY_MS
    }

    pub(super) fn length_ms(self) -> u64 {
        self.end_ms - self.start_ms
    }

    /// The time from the start of the period to the end of each slice.
    pub(super) fn slice_ends_ms(self) -> impl Iterator<Item = u64> {
        (1..=SLICES as u64).map(move |slice| self.length_ms() * slice / SLICES as u64)
    }

    /// The GPU time that the runs used within the period.
    pub(super) fn gpu_ms<'r>(self, runs: impl Iterator<Item = &'r Run>) -> f64 {
        let inside_ms = |run: &Run| {
            run.end_ms().min(self.end_ms).saturating_sub(run.start_ms.max(self.start_ms))
        };
        runs.map(|run| inside_ms(run) as f64 * f64::from(run.gpus)).sum()
    }
}
