//! Evaluates the testimony of witnesses, to find a time at which a node's heartbeat timeout had certainly expired.
//!
//! A node extends its timeout only with vouches from more than half of its witnesses, and only before it expires. If at
//! least half of them did not vouch during one common interval as long as an extension, the timeout has expired by the
//! end of that interval. See `docs/designs/0014-witnesses.md`. This module performs no IO. Times are on the leader's
//! boot clock.

use std::collections::BTreeMap;

use rowen_api::v1;
use rowen_planted::{Bug, planted};
use rowen_state::{
    model::NodeId,
    scheduler::nodes::{WitnessSet, Witnessing},
};

/// Covers the rounding of the clock readings on three machines.
const ROUNDING_MS: u64 = 3;

/// The testimony in one heartbeat.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Testimony {
    /// The log index at which the agent connected.
    pub(crate) came: u64,
    pub(crate) received_ms: u64,
    pub(crate) said: v1::Testimony,
}

/// The latest interval in which each agent did not vouch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Testimonies(BTreeMap<NodeId, Quiet>);

#[derive(Clone, Copy, Debug)]
struct Quiet {
    key: [u8; 32],
    from_ms: u64,
    until_ms: u64,
}

impl Testimonies {
    /// Records the testimony of the agent with this key. A message can be delayed by any time, so the interval starts as
    /// late and ends as early as the heartbeat allows.
    pub(crate) fn record(&mut self, node: NodeId, key: [u8; 32], new: Testimony, drift_ppm: u64) {
        let Testimony { received_ms, said, .. } = new;
        let at_least = |ms: u64| ms - ms.saturating_mul(drift_ppm).div_ceil(1_000_000).min(ms);
        let from_ms = match planted(Bug::VouchAgeIgnored) {
            false => received_ms.saturating_sub(at_least(said.quiet_ms)),
            true => 0,
        };
        let until_ms = match planted(Bug::ReportProvesFuture) {
            false => said.leader_ms.saturating_add(at_least(said.held_ms)).min(received_ms),
            true => u64::MAX,
        };
        self.0.insert(node, Quiet { key, from_ms, until_ms });
    }

    /// The earliest time at which the node's timeout is known to have expired. `granted_ms` is the time by which every
    /// timeout that a leader granted has expired.
    pub(crate) fn expired_ms(
        &self,
        of: &Witnessing,
        granted_ms: u64,
        drift_ppm: u64,
    ) -> Option<u64> {
        if of.is_unknown {
            return None;
        }
        let mut sets: Vec<&WitnessSet> = of.sets().collect();
        match sets.len() {
            2 if planted(Bug::OldWitnessesIgnored) => sets.drain(..1).for_each(drop),
            2 if planted(Bug::NewWitnessesIgnored) => sets.truncate(1),
            _ => {}
        }
        let timeout_ms = sets.iter().filter_map(|set| set.timeout_ms).max().unwrap_or(0);
        let length_ms = with_drift(timeout_ms, drift_ppm) + ROUNDING_MS;
        let is_proven = |end_ms: &u64| {
            sets.iter().all(|set| {
                let covers =
                    |one: &&Quiet| (one.from_ms + length_ms..=one.until_ms).contains(end_ms);
                let count = self.of(set).filter(covers).count();
                count > 0 && (2 * count >= set.witnesses.len() || planted(Bug::OneWitnessProves))
            })
        };
        let ends = sets.iter().flat_map(|set| self.of(set));
        ends.map(|one| granted_ms.max(one.from_ms + length_ms)).filter(is_proven).min()
    }

    fn of<'a>(&'a self, set: &'a WitnessSet) -> impl Iterator<Item = &'a Quiet> {
        let witnesses = set.witnesses.iter();
        witnesses.filter_map(|one| self.0.get(&one.node).filter(|quiet| quiet.key == one.key))
    }
}

/// The longest time that passes here while `ms` pass on another machine.
pub(crate) fn with_drift(ms: u64, drift_ppm: u64) -> u64 {
    ms + (ms * drift_ppm).div_ceil(1_000_000)
}

#[cfg(test)]
mod tests {
    use rowen_state::scheduler::nodes::Witness;

    use super::*;

    fn set(nodes: &[u32]) -> WitnessSet {
        let witness = |id: &u32| Witness { node: NodeId(*id), key: [0; 32], addr: String::new() };
        WitnessSet {
            index: 1,
            timeout_ms: Some(97),
            witnesses: nodes.iter().map(witness).collect(),
        }
    }

    /// Nodes 1, 2, … were quiet in the given intervals, and an interval must last 100 ms.
    fn expired(of: &Witnessing, quiet: &[(u64, u64)]) -> Option<u64> {
        let mut all = Testimonies::default();
        for (id, (from_ms, until_ms)) in (1..).zip(quiet) {
            let said = v1::Testimony {
                quiet_ms: until_ms - from_ms,
                leader_ms: *until_ms,
                ..Default::default()
            };
            all.record(NodeId(id), [0; 32], Testimony { came: 1, received_ms: *until_ms, said }, 0);
        }
        all.expired_ms(of, 1_000, 0)
    }

    #[test]
    fn half_of_the_witnesses_must_cover_one_interval() {
        let check = |nodes: &[u32], quiet: &[(u64, u64)], expect| {
            let of = Witnessing { saved: set(nodes), ..Witnessing::default() };
            assert_eq!(expired(&of, quiet), expect, "{nodes:?} {quiet:?}");
        };
        check(&[1, 2, 3], &[(0, 1_000), (0, 1_000)], Some(1_000));
        check(&[1, 2, 3], &[(0, 1_000), (0, 999)], None);
        check(&[1, 2, 3], &[(0, 2_000), (1_500, 2_000)], Some(1_600));
        check(&[1, 2, 3], &[(0, 1_599), (1_500, 2_000)], None);
        check(&[1, 2, 3, 4], &[(0, 1_000), (0, 1_000)], Some(1_000));
        check(&[1, 2, 3, 4, 5], &[(0, 1_000), (0, 1_000)], None);
        check(&[], &[(0, 1_000)], None);
    }

    #[test]
    fn an_unconfirmed_set_needs_both_majorities() {
        let quiet = [(0, 1_000)];
        let both = |old, new| Witnessing {
            saved: set(old),
            next: Some(set(new)),
            ..Witnessing::default()
        };
        assert_eq!(expired(&both(&[1], &[1, 2]), &quiet), Some(1_000));
        assert_eq!(expired(&both(&[1], &[2]), &quiet), None);
        assert_eq!(expired(&both(&[2], &[1]), &quiet), None);
        assert_eq!(expired(&Witnessing { is_unknown: true, ..both(&[1], &[1]) }, &quiet), None);
    }

    #[test]
    fn a_delayed_heartbeat_or_another_key_proves_nothing() {
        let of = Witnessing { saved: set(&[1]), ..Witnessing::default() };
        let expired = |key, leader_ms| {
            let said = v1::Testimony { quiet_ms: 5_000, leader_ms, held_ms: 100, saved_index: 0 };
            let mut all = Testimonies::default();
            all.record(NodeId(1), [key; 32], Testimony { came: 1, received_ms: 5_000, said }, 0);
            all.expired_ms(&of, 1_000, 0)
        };
        assert_eq!([expired(0, 900), expired(0, 899), expired(1, 900)], [Some(1_000), None, None]);
    }
}
