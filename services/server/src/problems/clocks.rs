//! Detects wrong clocks, by comparing the cluster clock with the system clocks of all replicas that answer.

use crate::{
    consensus::health::CLOCK_TOLERANCE_MS,
    problem_kind::{Kind, Problem},
};

/// The system clocks of the replicas, by ID.
pub(super) struct Clocks {
    cluster_ms: u64,
    /// In ascending order.
    system_ms: Vec<(u64, u64)>,
}

impl Clocks {
    pub(super) fn new(cluster_ms: u64, replicas: impl Iterator<Item = (u64, u64)>) -> Clocks {
        let mut system_ms: Vec<_> = replicas.collect();
        system_ms.sort_unstable_by_key(|(_, unix_ms)| *unix_ms);
        Clocks { cluster_ms, system_ms }
    }

    /// A problem if the cluster clock is ahead of most replicas.
    pub(super) fn cluster_ahead(&self) -> Option<Problem> {
        let (_, most_ms) = self.system_ms.get(self.system_ms.len() / 2)?;
        let seconds = seconds_ahead(self.cluster_ms, *most_ms)?;
        Some(Kind::ClockAhead.advising(
            format!(
                "the cluster clock is {seconds} s ahead of the replicas' system clocks, so reservations start early and \
                 tokens expire early"
            ),
            "correct the system clocks if they are wrong, because the cluster clock cannot be set back",
        ))
    }

    /// A problem if a replica is ahead of both the cluster clock and the other replicas.
    pub(super) fn replica_ahead(&self, replica: u64) -> Option<Problem> {
        let (_, own_ms) = self.system_ms.iter().find(|(id, _)| *id == replica)?;
        let (_, most_ms) = self.system_ms[(self.system_ms.len() - 1) / 2];
        let seconds = seconds_ahead(*own_ms, most_ms.max(self.cluster_ms))?;
        Some(Kind::ClockAhead.advising(
            format!(
                "the system clock of replica {replica} is {seconds} s ahead of the cluster clock and of the \
                 other replicas"
            ),
            "correct it, for example by repairing NTP on that machine",
        ))
    }

    /// A problem if a replica is behind both the cluster clock and the other replicas.
    pub(super) fn replica_behind(&self, replica: u64) -> Option<Problem> {
        let (_, own_ms) = self.system_ms.iter().find(|(id, _)| *id == replica)?;
        let (_, most_ms) = self.system_ms[self.system_ms.len() / 2];
        let seconds = seconds_ahead(most_ms.min(self.cluster_ms), *own_ms)?;
        Some(Kind::ReplicaClockBehind.advising(
            format!(
                "the system clock of replica {replica} is {seconds} s behind the cluster clock and the other replicas"
            ),
            "correct it, for example by repairing NTP on that machine",
        ))
    }
}

fn seconds_ahead(clock_ms: u64, reference_ms: u64) -> Option<u64> {
    let ahead_ms = clock_ms.saturating_sub(reference_ms);
    (ahead_ms > CLOCK_TOLERANCE_MS).then_some(ahead_ms / 1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Times are in seconds. `expect` lists the replicas with wrong clocks, and 0 for the cluster clock.
    #[track_caller]
    fn check(cluster_s: u64, replicas_s: &[u64], expect: &[u64]) {
        let clocks =
            Clocks::new(cluster_s * 1_000, (1..).zip(replicas_s.iter().map(|s| s * 1_000)));
        let replicas =
            (1..=3).filter(|id| clocks.replica_ahead(*id).or(clocks.replica_behind(*id)).is_some());
        let found: Vec<u64> =
            clocks.cluster_ahead().map(|_| 0).into_iter().chain(replicas).collect();
        assert_eq!(found, expect);
    }

    #[test]
    fn the_clock_that_disagrees_with_the_others_is_reported() {
        check(560, &[500, 501, 499], &[]);
        check(900, &[500, 501, 499], &[0]);
        check(900, &[500], &[0]);
        check(500, &[500, 900, 501], &[2]);
        check(500, &[900, 500], &[1]);
        check(900, &[900, 500, 500], &[0]);
        // The cluster clock is behind, or one replica is.
        check(100, &[500, 501, 499], &[]);
        check(500, &[500, 100, 500], &[2]);
    }
}
