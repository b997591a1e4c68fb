//! Limits how often a background task logs the same problem.

use std::time::Duration;

use tokio::time::Instant;

pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Logs a problem that persists, but neither one that passes quickly nor every repetition.
#[derive(Default)]
pub(crate) struct Trouble(Option<Instant>);

impl Trouble {
    pub(crate) fn warn(&mut self, what: &str, why: impl std::fmt::Display) {
        let due = *self.0.get_or_insert_with(|| Instant::now() + Duration::from_secs(3));
        if Instant::now() >= due {
            tracing::warn!("cannot {what}: {why}");
            self.0 = Some(Instant::now() + WARNING_INTERVAL);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }
}
