//! Combines the checkpoint reports of a gang's workers into few log entries. A report is delayed, but never dropped.
//! This module performs no I/O.

use std::{collections::BTreeMap, time::Duration};

use rowen_state::model::AllocationId;

/// The longest delay. It is short, because a checkpoint is recorded with the time of its log entry.
const PERIOD_MS: u64 = 1_000;

/// The latest report of each gang that is not in the log yet.
pub(super) struct Checkpoints<T> {
    pending: BTreeMap<AllocationId, T>,
    due_ms: u64,
}

impl<T> Default for Checkpoints<T> {
    fn default() -> Self {
        Checkpoints { pending: BTreeMap::new(), due_ms: 0 }
    }
}

impl<T> Checkpoints<T> {
    pub(super) fn add(&mut self, gang: AllocationId, report: T) {
        self.pending.insert(gang, report);
    }

    /// The time until the pending reports are due. `None` if there are none.
    pub(super) fn due_in(&self, now_ms: u64) -> Option<Duration> {
        (!self.pending.is_empty())
            .then(|| Duration::from_millis(self.due_ms.saturating_sub(now_ms)))
    }

    /// The reports to log now. Log them before the `exits`, because apply ignores the checkpoint of an ended task.
    pub(super) fn take_due(
        &mut self,
        exits: impl Iterator<Item = AllocationId>,
        now_ms: u64,
    ) -> Vec<T> {
        if self.pending.is_empty() {
            return Vec::new();
        }
        if now_ms < self.due_ms {
            return exits.filter_map(|gang| self.pending.remove(&gang)).collect();
        }
        self.due_ms = now_ms + PERIOD_MS;
        std::mem::take(&mut self.pending).into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_report_is_logged_after_the_period_or_before_an_exit() {
        let (one, two) = (AllocationId(1), AllocationId(2));
        let mut all = Checkpoints::default();
        all.add(one, 'a');
        assert_eq!(all.take_due([].into_iter(), 5_000), ['a']);
        assert_eq!(all.due_in(5_000), None);
        for (gang, report) in [(one, 'b'), (one, 'c'), (two, 'd')] {
            all.add(gang, report);
            assert!(all.take_due([].into_iter(), 5_100).is_empty());
        }
        assert_eq!(all.take_due([one, one].into_iter(), 5_200), ['c']);
        assert_eq!(all.due_in(5_200), Some(Duration::from_millis(800)));
        assert_eq!(all.take_due([].into_iter(), 6_000), ['d']);
    }
}
