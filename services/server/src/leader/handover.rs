//! Decides when a leader hands over because clearly more agents reach another replica, or because its disk has stalled.
//! This module performs no I/O: `reach.rs` collects the observations and transfers the leadership.
//!
//! Missing heartbeats alone never cause a handover. The nodes may be dead, and every new leader restarts their
//! timeouts. An agent's hellos at other replicas, and its responses to their probes, prove that the node is alive and
//! that another replica could serve it.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_raft::ReplicaId;

/// The leader's disk has stalled if one write takes this long.
const STALLED_MS: u64 = 3_000;
/// A successor's disk must not be blocked for longer, because the replicas may share the stalled storage.
const WORKING_MS: u64 = 500;
/// A hello that is older does not prove that its node is still alive.
pub(crate) const RECENT_MS: u64 = 15_000;
/// A hello at a follower counts only if it is this much newer than the node's last contact with the leader. An agent
/// that finds the leader through a follower reaches both at almost the same time.
const MARGIN_MS: u64 = 1_000;
/// The shortest and the longest pause between two handovers of one replica.
const PAUSES_MS: (u64, u64) = (3_000, 300_000);
/// The shortest pause if only a minority of the nodes is affected.
const MINORITY_PAUSE_MS: u64 = 120_000;
/// A node reaches a follower if it has responded this recently. Probes are at most two seconds apart.
const FRESH_MS: u64 = 4_000;
/// How long a follower must be better, unless most nodes cannot reach the leader. Fewer nodes are less urgent.
const CONFIRMED_MS: u64 = 2_000;
/// How long a new leader may be too busy with connections to serve all agents.
const SETTLING_MS: u64 = 120_000;
/// A follower is clearly better if it adds at least one in this many nodes.
const CLEARLY: usize = 50;

/// A time in milliseconds for each node ID.
pub(crate) type Ages = BTreeMap<u32, u64>;

/// The leader's view of itself.
#[derive(Debug, Default)]
pub(crate) struct Observation {
    /// How long its current write has been blocked.
    pub(crate) write_blocked_ms: u64,
    /// The nodes that are in contact with it.
    pub(crate) reached: Vec<u32>,
    /// The other nodes, each with the time since its last contact.
    pub(crate) silent: Ages,
}

/// A voter that has answered the leader and has caught up with the log.
#[derive(Debug)]
pub(crate) struct Follower {
    pub(crate) id: ReplicaId,
    /// A sick follower may resign at once, so it is only the last resort.
    pub(crate) is_sick: bool,
    pub(crate) write_blocked_ms: u64,
    /// The time since each node's last contact with this follower.
    pub(crate) hellos: Ages,
    /// Those of these nodes that have a standby stream to it, in ascending order.
    pub(crate) standbys: Vec<u32>,
}

/// Why a leader hands over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Isolated,
    DiskStalled,
}

/// One replica's memory of its handovers, which outlasts its terms.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// When its latest term as the leader began.
    began_ms: u64,
    /// Since when every observation has shown a better follower, and the nodes that the leader reached then.
    suspected: Option<(u64, BTreeSet<u32>)>,
    /// The last confirmed isolation.
    pub(crate) isolation: Option<Isolation>,
    turns: Turns,
    /// Handovers for a minority have their own pauses, so that they never delay an urgent one.
    minority_turns: Turns,
}

/// When this replica last handed over, and the pause before it may do so again.
#[derive(Debug, Default)]
struct Turns(Option<(u64, u64)>);

/// The nodes that reached another replica, but not this one while it was the leader.
#[derive(Clone, Debug)]
pub(crate) struct Isolation {
    pub(crate) at_ms: u64,
    pub(crate) nodes: Vec<u32>,
    pub(crate) is_majority: bool,
}

/// Whether `more` nodes make a clear difference to `nodes`.
fn is_clear(more: usize, nodes: usize) -> bool {
    more > 0 && more * CLEARLY >= more + nodes
}

impl Observation {
    /// Whether the followers have to be queried. If not, no answer could lead to a handover.
    pub(crate) fn is_in_doubt(&self) -> bool {
        is_clear(self.silent.len(), self.reached.len()) || self.write_blocked_ms >= STALLED_MS
    }

    /// The nodes that reach `follower` but not the leader.
    pub(crate) fn diverted_to(&self, follower: &Follower) -> impl Iterator<Item = u32> {
        let is_diverted = |(node, age_ms): &(&u32, &u64)| {
            let is_newer = |silence_ms: &u64| age_ms.saturating_add(MARGIN_MS) < *silence_ms;
            **age_ms <= RECENT_MS && self.silent.get(node).is_some_and(is_newer)
        };
        follower.hellos.iter().filter(is_diverted).map(|(node, _)| *node)
    }

    /// How many more nodes reach `follower` than the leader. A hello alone may have come through a load balancer by chance,
    /// so nodes without a standby stream count only as a majority.
    fn gain(&self, follower: &Follower) -> usize {
        let has_standby = |node: &u32| follower.standbys.binary_search(node).is_ok();
        let is_kept = |node: &&u32| {
            has_standby(node) && follower.hellos.get(node).is_some_and(|ms| *ms <= FRESH_MS)
        };
        let is_majority = self.is_outnumbered_at(follower);
        let added = self.diverted_to(follower).filter(|node| is_majority || has_standby(node));
        (added.count() + self.reached.iter().filter(is_kept).count())
            .saturating_sub(self.reached.len())
    }

    fn is_outnumbered_at(&self, follower: &Follower) -> bool {
        self.diverted_to(follower).count() > self.reached.len()
    }

    fn is_better(&self, follower: &Follower) -> bool {
        let may_lead = !follower.is_sick && !planted(Bug::MinorityIgnored);
        is_clear(self.gain(follower), self.reached.len())
            && (may_lead || self.is_outnumbered_at(follower))
    }
}

impl Handover {
    /// Returns the replica that should lead instead, if there is one.
    ///
    /// An isolated leader hands over only to a follower that more nodes reach, so the successor has no reason to hand
    /// back.
    pub(crate) fn decide(
        &mut self,
        leader: &Observation,
        followers: &[Follower],
        now_ms: u64,
    ) -> Option<(ReplicaId, Cause)> {
        // Agents also leave a leader whose disk has stalled, which is no sign of a network fault.
        let is_stalled = leader.write_blocked_ms >= STALLED_MS;
        let better = || followers.iter().filter(|one| !is_stalled && leader.is_better(one));
        let is_isolated = self.confirm(leader, better().max_by_key(|one| leader.gain(one)), now_ms);
        let (cause, candidates): (_, Vec<_>) = if is_isolated && !planted(Bug::IsolatedLeaderStays)
        {
            (Cause::Isolated, better().collect())
        } else if is_stalled && !planted(Bug::StalledLeaderStays) {
            (Cause::DiskStalled, followers.iter().collect())
        } else {
            return None;
        };
        let working = candidates.into_iter().filter(|one| one.write_blocked_ms <= WORKING_MS);
        let best = working
            .max_by_key(|one| (!one.is_sick, leader.gain(one), leader.diverted_to(one).count()))?;
        let has_turn = match cause == Cause::Isolated && !leader.is_outnumbered_at(best) {
            true => self.minority_turns.take(MINORITY_PAUSE_MS, now_ms),
            false => self.turns.take(PAUSES_MS.0, now_ms),
        };
        has_turn.then_some((best.id, cause))
    }

    /// Whether the last observation has shown a better follower.
    pub(crate) fn is_suspected(&self) -> bool {
        self.suspected.is_some()
    }

    /// Allows the next handover at once. A leadership that an operator has moved is no sign of flapping.
    pub(crate) fn end_pauses(&mut self) {
        (self.turns, self.minority_turns) = Default::default();
    }

    /// Forgets the observations of an earlier term.
    pub(crate) fn begin_term(&mut self, now_ms: u64) {
        (self.began_ms, self.suspected) = (now_ms, None);
    }

    /// Whether a follower has been better for long enough. The time starts again while agents are still reconnecting.
    fn confirm(&mut self, leader: &Observation, best: Option<&Follower>, now_ms: u64) -> bool {
        let earlier = self.suspected.take();
        let Some(best) = best else { return false };
        // An overloaded leader loses agents as fast as others arrive, and a successor would have to connect them all again.
        // Only a new leader is excused, because an older one may have become slower than the other replicas.
        let arrivals = |then: &BTreeSet<u32>| match now_ms < self.began_ms + SETTLING_MS {
            true => leader.reached.iter().filter(|node| !then.contains(node)).count(),
            false => leader.reached.len().saturating_sub(then.len()),
        };
        let suspected = earlier.filter(|(_, then)| !is_clear(arrivals(then), then.len()));
        let suspected =
            suspected.unwrap_or_else(|| (now_ms, leader.reached.iter().copied().collect()));
        let since_ms = self.suspected.insert(suspected).0;
        let is_majority = leader.is_outnumbered_at(best);
        let is_confirmed = now_ms >= since_ms + if is_majority { MARGIN_MS } else { CONFIRMED_MS };
        if is_confirmed {
            let nodes = leader.diverted_to(best).collect();
            self.isolation = Some(Isolation { at_ms: now_ms, nodes, is_majority });
        }
        is_confirmed
    }
}

impl Turns {
    /// Records a handover, unless the previous one was too recent. The pause doubles each time, which limits the harm
    /// of a fault that follows the leadership.
    fn take(&mut self, shortest_ms: u64, now_ms: u64) -> bool {
        let pause_ms = match self.0 {
            Some((at_ms, pause_ms)) if now_ms < at_ms + pause_ms => return false,
            Some((at_ms, pause_ms)) if now_ms < at_ms + pause_ms + PAUSES_MS.1 => {
                (pause_ms * 2).min(PAUSES_MS.1)
            }
            _ => shortest_ms,
        };
        self.0 = Some((now_ms, pause_ms));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader whose nodes 0 to `silent - 1` have been silent for 5 s.
    fn leader(reached: usize, silent: u32, write_blocked_ms: u64) -> Observation {
        Observation {
            write_blocked_ms,
            reached: (1_000..).take(reached).collect(),
            silent: (0..silent).map(|id| (id, 5_000)).collect(),
        }
    }

    /// A follower at which the nodes 0 to `nodes - 1` sent a hello `age_ms` ago.
    fn follower(id: u64, nodes: u32, age_ms: u64) -> Follower {
        let hellos = (0..nodes).map(|node| (node, age_ms)).collect();
        Follower {
            id: ReplicaId(id),
            is_sick: false,
            write_blocked_ms: 0,
            hellos,
            standbys: Vec::new(),
        }
    }

    fn stalled(follower: Follower) -> Follower {
        Follower { write_blocked_ms: 2_000, ..follower }
    }

    /// Makes the same observation twice.
    #[track_caller]
    fn check(
        leader: &Observation,
        followers: &[Follower],
        expect: Option<(u64, Cause)>,
    ) -> Handover {
        let mut handover = Handover::default();
        let decided =
            [0, CONFIRMED_MS].into_iter().find_map(|ms| handover.decide(leader, followers, ms));
        assert_eq!(decided.map(|(to, cause)| (to.0, cause)), expect);
        assert!(expect.is_none() || leader.is_in_doubt());
        handover
    }

    #[test]
    fn an_isolated_leader_hands_over_to_the_follower_that_most_nodes_reach() {
        let followers = [follower(2, 7, 300), follower(3, 4, 300)];
        let handover = check(&leader(3, 7, 0), &followers, Some((2, Cause::Isolated)));
        assert_eq!(handover.isolation.unwrap().nodes, [0, 1, 2, 3, 4, 5, 6]);
        // Dead nodes count for neither side.
        check(&leader(1, 99, 0), &[follower(2, 2, 300)], Some((2, Cause::Isolated)));
    }

    #[test]
    fn dead_nodes_and_a_minority_cause_no_handover() {
        assert!(check(&leader(0, 10, 0), &[follower(2, 0, 0)], None).isolation.is_none());
        check(&leader(5, 5, 0), &[follower(2, 5, 300)], None);
        // These nodes found the leader through the follower, and then died.
        check(&leader(0, 10, 0), &[follower(2, 10, 4_900)], None);
        let long_dead = Observation { silent: Ages::from([(0, 60_000)]), ..Observation::default() };
        check(&long_dead, &[follower(2, 1, RECENT_MS + 1)], None);
    }

    /// A follower that the first `silent` silent nodes reach, and the first `reached` of the leader's nodes.
    fn reaching(id: u64, silent: u32, reached: u32) -> Follower {
        let standbys: Vec<u32> = (0..silent).chain(1_000..1_000 + reached).collect();
        Follower {
            hellos: standbys.iter().map(|node| (*node, 300)).collect(),
            standbys,
            ..follower(id, 0, 0)
        }
    }

    #[test]
    fn a_minority_causes_a_handover_only_to_a_healthy_follower_that_reaches_clearly_more() {
        let isolated = |id| Some((id, Cause::Isolated));
        check(&leader(3, 2, 0), &[reaching(2, 2, 0), reaching(3, 2, 3)], isolated(3));
        check(&leader(3, 2, 0), &[reaching(2, 2, 1)], None);
        check(&leader(3, 2, 0), &[Follower { is_sick: true, ..reaching(2, 2, 3) }], None);
        check(
            &leader(3, 2, 0),
            &[Follower { standbys: vec![1_000, 1_001, 1_002], ..reaching(2, 2, 3) }],
            None,
        );
        check(&leader(490, 10, 0), &[reaching(2, 10, 490)], isolated(2));
        check(&leader(491, 9, 0), &[reaching(2, 9, 491)], None);
    }

    #[test]
    fn a_leader_stays_while_more_and_more_agents_reach_it() {
        let mut handover = Handover::default();
        let mut at = |second: u64, reached: u32| {
            let followers = [reaching(2, 500 - reached, reached)];
            handover.decide(&leader(reached as usize, 500 - reached, 0), &followers, second * 1_000)
        };
        assert!((0..20).all(|second| at(second, 20 * second as u32).is_none()));
        assert_eq!([at(20, 380), at(21, 380)], [None, Some((ReplicaId(2), Cause::Isolated))]);
    }

    #[test]
    fn a_new_leader_stays_while_it_loses_as_many_agents_as_arrive() {
        let mut handover = Handover::default();
        handover.begin_term(1_000_000);
        let hands_over = |second: &u32| {
            let (reached, silent): (Vec<u32>, Vec<u32>) =
                (0..500).partition(|node| (node + 20 * second) % 500 < 200);
            let silent = silent.into_iter().map(|node| (node, 5_000)).collect();
            let seen = Observation { reached, silent, write_blocked_ms: 0 };
            handover.decide(&seen, &[follower(2, 500, 300)], u64::from(*second) * 1_000).is_some()
        };
        assert_eq!((1_000..2_000).find(hands_over), Some(1_120));
    }

    #[test]
    fn agents_on_their_way_to_the_leader_cause_no_handover() {
        let mut handover = Handover::default();
        for ms in [0, 250, 500, 750] {
            assert_eq!(handover.decide(&leader(0, 3, 0), &[follower(2, 3, ms + 10)], ms), None);
        }
        assert_eq!(handover.decide(&leader(3, 0, 0), &[], 1_000), None);
        assert_eq!(handover.decide(&leader(0, 3, 0), &[follower(2, 3, 10)], 9_000), None);
    }

    #[test]
    fn a_successor_needs_a_working_disk() {
        let followers = [follower(2, 0, 0), stalled(follower(3, 0, 0))];
        check(&leader(4, 0, 3_000), &followers, Some((2, Cause::DiskStalled)));
        check(&leader(4, 0, 2_999), &followers, None);
        check(&leader(4, 0, 60_000), &followers[1..], None);
        let followers = [follower(2, 0, 0), stalled(follower(3, 4, 300))];
        assert!(check(&leader(0, 4, 0), &followers, None).isolation.is_some());
    }

    #[test]
    fn a_stalled_leader_that_agents_have_left_is_not_isolated() {
        let mut handover = Handover::default();
        let decided = [0, 250, 500, 3_000]
            .map(|ms| handover.decide(&leader(0, 4, 9_000), &[follower(2, 4, 300)], ms));
        assert!(decided.iter().flatten().all(|(_, cause)| *cause == Cause::DiskStalled));
        assert!(decided[0].is_some() && handover.isolation.is_none());
    }

    #[test]
    fn a_minority_moves_the_leadership_rarely_and_delays_no_urgent_handover() {
        let (mut handover, followers) = (Handover::default(), [reaching(2, 1, 5)]);
        let mut at = |s: &u64| handover.decide(&leader(5, 1, 0), &followers, s * 1_000).is_some();
        assert_eq!((0..400).filter(&mut at).collect::<Vec<_>>(), [2, 122, 362]);
        assert!(handover.decide(&leader(5, 1, 5_000), &followers, 400_000).is_some());
    }

    #[test]
    fn repeated_handovers_back_off() {
        let (mut handover, followers) = (Handover::default(), [follower(2, 0, 0)]);
        let mut at =
            |s: &u64| handover.decide(&leader(4, 0, 5_000), &followers, s * 1_000).is_some();
        let times: Vec<u64> = (0..1_000).chain(5_000..5_005).filter(&mut at).collect();
        assert_eq!(times, [0, 3, 9, 21, 45, 93, 189, 381, 681, 981, 5_000, 5_003]);
    }
}
