//! The leader's clock, which timestamps each log entry.
//!
//! The clock adds this machine's elapsed time to the timestamp of the last entry, so setting the wall clock backward or
//! far forward has no effect. A new leader reads the wall clock only if it was not following the previous leader's log.

use std::sync::Mutex;

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    scheduler::nodes::{Liveness, Node},
};

use crate::{
    mutex::lock,
    system_time::{boot_ms, wall_ms},
};

/// How far a new leader may move the state's clock forward to reach the wall clock. After a longer outage, the state's
/// clock stays behind until an agent confirms the time, or an operator sets it with `rowen cluster set-clock`.
const MAX_CATCH_UP_MS: u64 = 86_400_000;
/// The same while jobs with time limits run. A machine with a wrong clock must not use up their time.
const MAX_TIMED_CATCH_UP_MS: u64 = 60_000;
/// The same if agents can confirm the rest.
pub(crate) const MAX_UNCONFIRMED_MS: u64 = 3_000;
/// How far one agent can move the clock past the last entry. Apply rejects a jump of seven days.
const MAX_CONFIRMED_MS: u64 = 6 * 86_400_000;

/// How long a replica must have seen the state's clock run at the right speed, before it may go on from it as leader.
const FOLLOWED_MS: u64 = 3_000;
/// How much the time between two entries may differ from the time that has passed here. Entries take a while to arrive.
const STEP_MS: u64 = 1_000;

/// How far a new leader may advance the clock if most replicas' system clocks agree. See `leader/start_time.rs`.
pub(crate) fn catch_up_ms(view: &Cluster) -> u64 {
    let keeps_time = |node: &Node| node.liveness == Liveness::Up && node.witnessing.own.is_some();
    match view.is_timed() {
        false => MAX_CATCH_UP_MS,
        true if view.nodes().values().any(keeps_time) => MAX_UNCONFIRMED_MS,
        true => MAX_TIMED_CATCH_UP_MS,
    }
}

/// The cluster's time during one term.
#[derive(Debug)]
pub(crate) struct Clock {
    base: Mutex<Base>,
}

#[derive(Clone, Copy, Debug)]
struct Base {
    unix_ms: u64,
    boot_ms: u64,
}

impl Base {
    fn now_ms(self) -> u64 {
        self.unix_ms + boot_ms().saturating_sub(self.boot_ms)
    }
}

impl Clock {
    /// Starts the clock when this replica begins to lead. `state_ms`: what the state's clock shows. `lived`: what the
    /// clock has to show now, if this replica followed the log of the previous leader; then the wall clock does not
    /// matter. `catch_up_ms`: see [`catch_up_ms`].
    pub(crate) fn start(state_ms: u64, lived: Option<u64>, catch_up_ms: u64) -> Clock {
        let wall = wall_ms();
        let unix_ms = match lived {
            _ if state_ms == 0 => wall,
            _ if planted(Bug::WallClockTrusted) => wall.clamp(state_ms, state_ms + MAX_CATCH_UP_MS),
            Some(lived_ms) => lived_ms.max(state_ms),
            None => wall.clamp(state_ms, state_ms + catch_up_ms),
        };
        if wall.abs_diff(unix_ms) > 60_000 {
            tracing::warn!(
                wall_ms = wall,
                state_ms,
                "the system clock differs from the cluster clock by more than a minute; the cluster \
                 clock takes precedence until an agent confirms the system clock, or you run `rowen \
                 cluster set-clock`"
            );
        }
        Clock { base: Mutex::new(Base { unix_ms, boot_ms: boot_ms() }) }
    }

    /// Advances the clock to `unix_ms`, and returns how far it has moved. It never moves backward.
    pub(crate) fn advance(&self, unix_ms: u64) -> u64 {
        let mut base = lock(&self.base);
        let by_ms = unix_ms.saturating_sub(base.now_ms());
        base.unix_ms += by_ms;
        by_ms
    }

    /// Catches up after an outage, as far as two independent clocks agree: this machine's wall clock, and `agent_ms`, the
    /// cluster's time as an agent has kept it. `state_ms` is the time of the last entry.
    pub(crate) fn catch_up(&self, state_ms: u64, agent_ms: u64) {
        let agreed_ms = agent_ms.min(wall_ms()).min(state_ms + MAX_CONFIRMED_MS);
        if agreed_ms > self.now_ms() + STEP_MS {
            let by_ms = self.advance(agreed_ms);
            tracing::info!(by_ms, "advanced the cluster clock to the time that an agent confirmed");
        }
    }

    /// The Unix time for a new entry. It never moves backward.
    pub(crate) fn now_ms(&self) -> u64 {
        lock(&self.base).now_ms()
    }
}

/// Follows the state's clock while another replica leads, to know what it should show now. For that it relies on the
/// time that has passed on this machine, and not on the wall clock, which may be wrong.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    /// Since when the state's clock has run at the right speed, by the boot clock.
    since_boot_ms: u64,
    state_ms: u64,
    boot_ms: u64,
}

impl Pace {
    /// An entry has set the state's clock to `state_ms`.
    pub(crate) fn saw(&mut self, state_ms: u64, boot_ms: u64) {
        if state_ms <= self.state_ms {
            return;
        }
        let (step_ms, here_ms) = (state_ms - self.state_ms, boot_ms.saturating_sub(self.boot_ms));
        if step_ms.abs_diff(here_ms) > STEP_MS {
            self.since_boot_ms = boot_ms; // the entry is old, or the clock was set
        }
        (self.state_ms, self.boot_ms) = (state_ms, boot_ms);
    }

    /// This replica has just stopped leading, and its clock showed `now_ms`.
    pub(crate) fn led(&mut self, now_ms: u64, boot_ms: u64) {
        *self =
            Pace { since_boot_ms: boot_ms.saturating_sub(FOLLOWED_MS), state_ms: now_ms, boot_ms };
    }

    /// What the state's clock should show at `boot_ms`. `None`: this replica has not seen it run for long enough.
    pub(crate) fn expect(&self, boot_ms: u64) -> Option<u64> {
        let going = self.boot_ms.saturating_sub(self.since_boot_ms) >= FOLLOWED_MS;
        going.then(|| self.state_ms + boot_ms.saturating_sub(self.boot_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_followed_a_clock_goes_on_from_it() {
        let mut pace = Pace::default();
        for old in 0..1_000 {
            pace.saw(1_000_000 + old * 1_000, 50_000 + old); // old entries, which arrive quickly
        }
        assert_eq!(pace.expect(60_000), None, "nobody knows how old the last entry is");
        for second in 1..=5 {
            pace.saw(9_000_000 + second * 1_000, 60_000 + second * 1_010);
        }
        assert_eq!(pace.expect(65_050 + 2_500), Some(9_005_000 + 2_500));
    }

    #[test]
    fn catching_up_needs_both_the_wall_clock_and_an_agent() {
        const HOUR_MS: u64 = 3_600_000;
        let state_ms = wall_ms() - 3 * HOUR_MS;
        for (agent_hours, expect_hours) in [(0, 0), (2, 2), (3, 3), (50, 3)] {
            let clock = Clock::start(state_ms, None, MAX_TIMED_CATCH_UP_MS);
            clock.catch_up(state_ms, state_ms + agent_hours * HOUR_MS);
            assert_eq!((clock.now_ms() - state_ms) / HOUR_MS, expect_hours);
        }
    }

    #[test]
    fn the_followed_time_takes_precedence_over_the_wall_clock() {
        let clock = Clock::start(5_000, Some(7_000), MAX_CATCH_UP_MS);
        assert!((7_000..8_000).contains(&clock.now_ms()));
        let clock = Clock::start(5_000, None, MAX_CATCH_UP_MS);
        assert!(clock.now_ms() >= 5_000 + MAX_CATCH_UP_MS, "wall time is far ahead");
        let clock = Clock::start(5_000, None, MAX_TIMED_CATCH_UP_MS);
        let shows_ms = clock.now_ms();
        assert!(shows_ms < 5_000 + 3_600_000, "a job of an hour would be ended at {shows_ms}");
        assert!(clock.advance(90_000_000) > 86_400_000, "an operator may");
        assert_eq!(clock.advance(5_000), 0, "it never goes back");
        assert!(clock.now_ms() >= 90_000_000);
    }
}
