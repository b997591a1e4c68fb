//! Shows the progress of a simulation on standard error: as a bar on a terminal, and otherwise as occasional lines.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};
use rowen_terminal::note;

use super::Progress;

/// A shorter simulation prints no line.
const FIRST_LINE: Duration = Duration::from_secs(2);
const BETWEEN_LINES: Duration = Duration::from_secs(10);

/// Shows a progress bar while `run` runs, if standard error is a terminal.
pub(super) fn with_bar<T>(parts: usize, run: impl FnOnce(Progress<'_>) -> T) -> T {
    let bar = bar(parts, "{wide_bar} {pos} of {len}, {eta} left");
    let outcome = run(&|more| bar.inc(more));
    bar.finish_and_clear();
    outcome
}

/// Shows the percentage that is done, even if standard error is a pipe or the output file of a batch job.
pub(super) fn with_percent<T>(parts: usize, run: impl FnOnce(Progress<'_>) -> T) -> T {
    let bar = bar(parts, "Replaying {wide_bar} {percent}%, {eta} left");
    let next_line = Mutex::new(FIRST_LINE);
    let outcome = run(&|more| {
        bar.inc(more);
        let mut next_line = next_line.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed = bar.elapsed();
        if elapsed >= *next_line && bar.is_hidden() {
            *next_line = elapsed + BETWEEN_LINES;
            let percent = 100 * bar.position() / parts.max(1) as u64;
            note(&format!("replaying: {percent}% done after {} s", elapsed.as_secs()));
        }
    });
    bar.finish_and_clear();
    outcome
}

fn bar(parts: usize, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("a valid template");
    ProgressBar::new(parts as u64).with_style(style)
}
