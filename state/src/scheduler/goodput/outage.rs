//! Remembers the cluster's latest outages, so that goodput does not attribute their losses to a healthy node.
//!
//! No command announces an outage, because the leader may be its victim. A control plane outage leaves a gap between two
//! log entries. In a network outage, the leader keeps writing, and most nodes become unreachable together.

use rowen_derive::Deserialize;
use serde::Serialize;

use crate::{
    Cluster,
    model::{
        Earlier,
        reasons::{Loss, Why},
    },
    scheduler::{
        jobs::Job,
        nodes::{Allocation, Liveness, StopReason},
    },
};

/// A shorter gap can be the pause between two ticks.
const SHORTEST_GAP_MS: u64 = 2_000;
/// An outage that begins this soon after the previous one continues it.
const CONTINUES_MS: u64 = 60_000;

/// The latest outage of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outages {
    control_plane: Option<OutageSpan>,
    network: Option<OutageSpan>,
    /// Whether most nodes were unreachable at the last tick.
    network_is_down: bool,
    /// How many nodes have become unreachable within one heartbeat timeout of `silences_from_ms`.
    silences: u32,
    silences_from_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct OutageSpan {
    from_ms: u64,
    to_ms: u64,
}

impl Cluster {
    /// Records a gap in the log. Call this before the clock moves to `at_ms`.
    pub(crate) fn note_log_gap(&mut self, at_ms: u64) {
        let Some(timeout_ms) = self.outage_timeout_ms() else { return };
        // Agents also need time to find the new leader, so a gap that is shorter than their timeout can stop tasks.
        if at_ms > self.meta.now_ms + SHORTEST_GAP_MS.max(timeout_ms / 2) {
            record(&mut self.care.outages.control_plane, self.meta.now_ms, at_ms);
        }
    }

    /// Records that a node has become unreachable.
    pub(crate) fn note_silence(&mut self) {
        let Some(timeout_ms) = self.outage_timeout_ms() else { return };
        let (now_ms, outages) = (self.meta.now_ms, &mut self.care.outages);
        if now_ms > outages.silences_from_ms + timeout_ms {
            (outages.silences, outages.silences_from_ms) = (0, now_ms);
        }
        outages.silences += 1;
        if is_most(outages.silences as usize, self.derived.rooms.own_nodes()) {
            outages.network_is_down = true;
            let from_ms = outages.silences_from_ms.saturating_sub(timeout_ms);
            record(&mut outages.network, from_ms, now_ms);
        }
    }

    /// Extends a network outage until most nodes have returned, or have been declared lost with their tasks.
    pub(crate) fn tick_outage(&mut self) {
        let outages = &mut self.care.outages;
        if let Some(span) = outages.network.as_mut().filter(|_| outages.network_is_down) {
            span.to_ms = self.meta.now_ms;
            let silent = self
                .nodes
                .values()
                .filter(|node| node.liveness == Liveness::Silent && !node.is_guest());
            outages.network_is_down = is_most(silent.count(), self.derived.rooms.own_nodes());
        }
    }

    /// Whether an outage explains why an attempt lost a task at `at_ms`. The job must still have its stop reason.
    pub(super) fn is_lost_to_outage(&self, job: &Job, attempt: &Allocation, at_ms: u64) -> bool {
        let Some(timeout_ms) = self.outage_timeout_ms() else { return false };
        // The task may have used its grace period before its agent reported it.
        let explains = |span: OutageSpan| {
            attempt.bound_ms < span.to_ms
                && (span.from_ms..=span.to_ms + timeout_ms + attempt.notice_ms).contains(&at_ms)
        };
        // A node that does not return after a control plane outage has failed by itself.
        let (is_lost, has_returned) = match job.reason.why() {
            Some(Why::NodeLost(_) | Why::WorkerLost { how: Loss::NodeLost, .. }) => (true, false),
            Some(Why::WorkerLost { how: Loss::NodeRestarted, .. }) => (true, false),
            _ => {
                (matches!(job.stopping, Some(StopReason::NodeLost | StopReason::TaskFailed)), true)
            }
        };
        let Outages { control_plane, network, .. } = self.care.outages;
        is_lost
            && (network.is_some_and(explains)
                || (has_returned && control_plane.is_some_and(explains)))
    }

    /// The heartbeat timeout, if the cluster records outages.
    fn outage_timeout_ms(&self) -> Option<u64> {
        let timing = self.meta.timing.filter(|_| self.has(Earlier::GoodputCauses))?;
        Some(timing.timing.node_lease_ms)
    }
}

fn record(latest: &mut Option<OutageSpan>, from_ms: u64, to_ms: u64) {
    let continued = latest.filter(|span| from_ms <= span.to_ms + CONTINUES_MS);
    *latest = Some(OutageSpan { from_ms: continued.map_or(from_ms, |span| span.from_ms), to_ms });
}

/// The failure of a cluster's only node is still the failure of a node.
fn is_most(nodes: usize, all: usize) -> bool {
    nodes > 1 && 2 * nodes > all
}
