//! How long a fault stalls a run with the default settings of a release.
//!
//! The replay stops the run at the instant of a fault, and lets its survivors occupy their GPUs for this time. Reporting
//! the fault later instead would credit the run with checkpoints that it was too stalled to write.

use clap::ValueEnum;
use rowen_server::Timing;
use rowen_state::scheduler::defaults::ClusterDefaults;

use crate::sim::Pace;

/// The release whose default timers apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Release {
    Current,
    #[value(name = "0.5.0")]
    V0_5_0,
}

/// How a fault appears to the cluster, which a trace does not record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Failure {
    // The node sends no heartbeats until its fault ends.
    DeadNode,
    // A worker exits at once, and its peers are stuck until they are killed.
    Crash,
    // The fault is detected at once, and the other workers exit on SIGTERM.
    Ideal,
}

struct Timers {
    heartbeat_timeout_ms: u64,
    tolerance_ms: u64,
    grace_ms: u64,
    kill_ms: u64,
    /// The part of the restart delay that remains after the grace period.
    backoff_ms: u64,
}

impl Release {
    fn timers(self) -> Timers {
        match self {
            Release::Current => Timers {
                heartbeat_timeout_ms: Timing::default().node_lease_ms,
                tolerance_ms: ClusterDefaults::TOLERANCE_MS,
                grace_ms: ClusterDefaults::FAILURE_NOTICE_MS,
                kill_ms: Timing::default().kill_ms,
                backoff_ms: 0,
            },
            Release::V0_5_0 => Timers {
                heartbeat_timeout_ms: 10_000,
                tolerance_ms: 0,
                grace_ms: 120_000,
                kill_ms: 2_000,
                backoff_ms: 2_000,
            },
        }
    }
}

impl Failure {
    /// The time from a fault until the next attempt can be launched.
    pub(super) fn recovery_ms(self, release: Release) -> u64 {
        let timers = release.timers();
        match self {
            Failure::DeadNode => self.tolerated_ms(release) + timers.grace_ms + timers.kill_ms,
            Failure::Crash => timers.grace_ms + timers.backoff_ms,
            Failure::Ideal => Pace::default().stop_ms,
        }
    }

    /// A shorter fault interrupts nothing.
    pub(super) fn tolerated_ms(self, release: Release) -> u64 {
        let timers = release.timers();
        match self {
            Failure::DeadNode => timers.heartbeat_timeout_ms + timers.tolerance_ms,
            Failure::Crash | Failure::Ideal => 0,
        }
    }
}

/// A value as it is written on the command line.
pub(super) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recovery_times_are_those_of_the_manual() {
        let seconds = |release| {
            [Failure::DeadNode, Failure::Crash].map(|failure| failure.recovery_ms(release) / 1_000)
        };
        assert_eq!(seconds(Release::V0_5_0), [132, 122]);
        assert_eq!(seconds(Release::Current), [67, 10]);
    }
}
