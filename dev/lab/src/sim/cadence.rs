//! Decides when a simulation runs its next planning cycle. It never affects what a cycle decides.
//!
//! By default, every change is followed by a cycle. A server instead handles all changes during one cycle together in
//! the next one, and a long replay can do the same with a minimum interval.

use rowen_state::model::Replan;

/// The limits on how often the planner runs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    /// The minimum time between two cycles.
    pub(super) interval_ms: u64,
    /// If nothing has changed for `settle_ms`, ticks start a cycle only at this interval.
    pub(super) quiet_interval_ms: u64,
    /// The longest time after a change at which the planner can act on it.
    pub(super) settle_ms: u64,
}

/// The changes that await a cycle, and the time of that cycle.
#[derive(Debug, Default)]
pub(super) struct Cadence {
    pub(super) limits: Limits,
    replan: Replan,
    due_ms: Option<u64>,
    planned_ms: u64,
    changed_ms: u64,
}

impl Cadence {
    /// Records a change. Returns the time of the cycle that handles it, unless that cycle is already scheduled.
    pub(super) fn request(&mut self, replan: Replan, now_ms: u64, delay_ms: u64) -> Option<u64> {
        let Limits { interval_ms, quiet_interval_ms, settle_ms } = self.limits;
        let is_quiet = self.planned_ms >= self.changed_ms + settle_ms
            && now_ms < self.planned_ms + quiet_interval_ms;
        match replan {
            Replan::No => return None,
            Replan::Tick if is_quiet => return None,
            Replan::Tick => {}
            Replan::New | Replan::All => self.changed_ms = now_ms,
        }
        self.replan = self.replan.max(replan);
        if self.due_ms.is_some() {
            return None;
        }
        self.due_ms = Some((now_ms + delay_ms).max(self.planned_ms + interval_ms));
        self.due_ms
    }

    /// Makes the next tick start a cycle, because a decision was rejected.
    pub(super) fn retry(&mut self) {
        self.changed_ms = self.planned_ms + 1;
    }

    /// Moves a scheduled cycle forward to this time. Returns whether it was moved.
    pub(super) fn hasten(&mut self, to_ms: u64) -> bool {
        let is_later = self.due_ms.is_some_and(|due_ms| due_ms > to_ms);
        if is_later {
            self.due_ms = Some(to_ms);
        }
        is_later
    }

    /// Starts the cycle that is due, if there is one, and returns the changes that it must handle.
    pub(super) fn start(&mut self, now_ms: u64) -> Option<Replan> {
        self.due_ms.take_if(|due_ms| *due_ms <= now_ms)?;
        self.planned_ms = now_ms;
        Some(std::mem::take(&mut self.replan))
    }
}
