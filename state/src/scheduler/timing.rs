//! The timing settings that determine when a lost node's GPUs can be reused. They are part of the replicated state,
//! because replicas with different configurations could otherwise release a GPU at different times.

pub(crate) mod commands;

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::model::{FieldError, reasons::Problem};

/// The longest node lease that any cluster grants.
pub const MAX_NODE_LEASE_MS: u64 = 3_600_000;
const KILL_MS: std::ops::RangeInclusive<u64> = 500..=600_000;
const MAX_DRIFT_PPM: u64 = 100_000;
/// An agent must be able to miss two heartbeats and keep its lease.
const HEARTBEATS_A_LEASE: u64 = 3;
/// The total rate of heartbeats above which their interval is lengthened.
const HEARTBEATS_PER_S: u64 = 6_000;

/// How long things may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// How long an agent may run tasks without a leader that a quorum has confirmed.
    pub node_lease_ms: u64,
    /// The shortest time between two heartbeats of an agent. See [`Timing::heartbeat_interval_ms`].
    pub heartbeat_ms: u64,
    /// The longest time from SIGKILL until the processes are gone.
    pub kill_ms: u64,
    /// By how much the clocks of two machines may drift apart, in millionths.
    pub drift_ppm: u64,
}

/// The timing that all replicas use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InForce {
    /// The timing under which leases are granted now.
    pub timing: Timing,
    /// Log index of the entry that set it.
    pub since: u64,
    /// The longest times of all earlier timings under which a node lease may still be held. A leader cannot know when
    /// the last such lease was granted, so it waits for their full duration. `None` once all have expired.
    pub earlier: Option<Timing>,
}

impl Timing {
    /// The time between two heartbeats in a cluster of this size. A leader's CPU time is mostly spent on heartbeats, so
    /// a large cluster sends them less often, but at least four times per heartbeat timeout.
    pub fn heartbeat_interval_ms(&self, nodes: usize) -> u64 {
        let affordable_ms = nodes as u64 * 1_000 / HEARTBEATS_PER_S;
        self.heartbeat_ms.max(affordable_ms.min(self.node_lease_ms / 4))
    }

    /// Checks all values, and returns the first error.
    pub fn validate(&self) -> Result<(), FieldError> {
        let error =
            |field: &str, problem| Err(FieldError::invalid(&format!("timing.{field}"), problem));
        if self.node_lease_ms > MAX_NODE_LEASE_MS {
            let (value, limit) = (self.node_lease_ms, MAX_NODE_LEASE_MS);
            return error("node_lease_ms", Problem::TimingTooHigh { value, limit });
        }
        let most_ms = self.node_lease_ms / HEARTBEATS_A_LEASE;
        if !(1..=most_ms).contains(&self.heartbeat_ms) {
            let (value, node_lease_ms) = (self.heartbeat_ms, self.node_lease_ms);
            return error("heartbeat_ms", Problem::InvalidHeartbeat { value, node_lease_ms });
        }
        if !KILL_MS.contains(&self.kill_ms) {
            let (value, low, high) = (self.kill_ms, *KILL_MS.start(), *KILL_MS.end());
            return error("kill_ms", Problem::TimingOutOfRange { value, low, high });
        }
        if self.drift_ppm > MAX_DRIFT_PPM {
            let (value, limit) = (self.drift_ppm, MAX_DRIFT_PPM);
            return error("drift_ppm", Problem::TimingTooHigh { value, limit });
        }
        Ok(())
    }

    /// The longer one of each two times. This covers leases that were granted under either timing.
    #[must_use]
    pub fn widest(self, other: Timing) -> Timing {
        Timing {
            node_lease_ms: self.node_lease_ms.max(other.node_lease_ms),
            heartbeat_ms: self.heartbeat_ms.max(other.heartbeat_ms),
            kill_ms: self.kill_ms.max(other.kill_ms),
            drift_ppm: self.drift_ppm.max(other.drift_ppm),
        }
    }

    /// Each field's name and value.
    pub fn fields(&self) -> [(&'static str, u64); 4] {
        [
            ("node_lease_ms", self.node_lease_ms),
            ("heartbeat_ms", self.heartbeat_ms),
            ("kill_ms", self.kill_ms),
            ("drift_ppm", self.drift_ppm),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_clusters_send_heartbeats_less_often() {
        let usual =
            Timing { node_lease_ms: 10_000, heartbeat_ms: 1_000, kill_ms: 2_000, drift_ppm: 0 };
        let sizes = [1, 6_000, 12_000, 16_384];
        assert_eq!(
            sizes.map(|nodes| usual.heartbeat_interval_ms(nodes)),
            [1_000, 1_000, 2_000, 2_500]
        );
        assert_eq!(Timing { heartbeat_ms: 3_000, ..usual }.heartbeat_interval_ms(16_384), 3_000);
    }
}
