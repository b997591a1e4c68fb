//! Limits the registrations of agents, which all connect at once after a leader change.
//!
//! An agent must wait if too many others are still registering. If the operator has also set a rate, the leader assigns
//! time slots at fixed intervals, and reserves a later slot for an agent that finds none free. This module performs no
//! IO: the time is an argument, in milliseconds on the boot clock.

use std::{collections::BTreeMap, sync::Arc};

use rowen_state::model::NodeId;

/// How many agents may connect at once after a quiet time.
const BURST: u64 = 64;
/// How long after its moment an agent may come. If it comes later, it has to ask for a new one.
const LATE_US: u64 = 10_000_000;
/// The number of agents that may be registering at once. It is reached only if the leader is overloaded.
const BACKLOG: usize = 2_048;
/// The shortest wait if the backlog is full. Agents wait up to twice as long, so that they do not return together.
const BACKLOG_RETRY_MS: u64 = 500;

/// The moments that were handed out.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    /// The next moment that is free.
    next_us: u64,
    /// The moments that are kept for agents, by node.
    kept: BTreeMap<NodeId, u64>,
    handshakes: Handshake,
}

/// Counts toward the backlog until it is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Handshake(Arc<()>);

impl Admission {
    /// Lets an agent register now, or returns the number of milliseconds that it must wait.
    pub(crate) fn begin(
        &mut self,
        node: NodeId,
        now_ms: u64,
        per_s: Option<u64>,
    ) -> Result<Handshake, u64> {
        if Arc::strong_count(&self.handshakes.0) > BACKLOG {
            return Err(BACKLOG_RETRY_MS + u64::from(node.0) % BACKLOG_RETRY_MS);
        }
        per_s.map_or(Ok(()), |per_s| self.ask(node, now_ms, per_s))?;
        Ok(self.handshakes.clone())
    }

    /// Whether the agent of a node may connect now. The error says in how many milliseconds it may.
    fn ask(&mut self, node: NodeId, now_ms: u64, per_s: u64) -> Result<(), u64> {
        let now_us = now_ms * 1_000;
        let wait_ms = |at_us: u64| (at_us - now_us).div_ceil(1_000);
        match self.kept.remove(&node) {
            Some(at_us) if at_us > now_us => {
                self.kept.insert(node, at_us);
                return Err(wait_ms(at_us)); // an agent that restarts asks again too early
            }
            Some(at_us) if now_us - at_us <= LATE_US => return Ok(()),
            _ => {}
        }
        if now_us > self.next_us + LATE_US {
            self.kept.clear(); // their agents are too late, or have found another leader
        }
        let apart_us = 1_000_000_u64.div_ceil(per_s.max(1));
        let at_us = self.next_us.max(now_us.saturating_sub(BURST * apart_us));
        self.next_us = at_us + apart_us;
        if at_us <= now_us {
            return Ok(());
        }
        self.kept.insert(node, at_us);
        Err(wait_ms(at_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_000_000;

    /// When each agent connects, if all come at once, and each comes again when it was told to.
    fn heard(nodes: u32, per_s: u64) -> Vec<u64> {
        let mut admission = Admission::default();
        let mut due: BTreeMap<(u64, u32), u32> = (0..nodes).map(|n| ((NOW_MS, n), 0)).collect();
        let mut heard = Vec::new();
        while let Some(((now_ms, node), asked)) = due.pop_first() {
            match admission.ask(NodeId(node), now_ms, per_s) {
                Ok(()) => heard.push(now_ms - NOW_MS),
                Err(after_ms) => {
                    assert_eq!(asked, 0, "node {node} was sent away twice");
                    due.insert((now_ms + after_ms, node), asked + 1);
                }
            }
        }
        heard
    }

    #[test]
    fn thousands_at_once_are_spread_at_the_rate_and_none_waits_in_vain() {
        for (nodes, per_s) in [(10, 500), (1_000, 500), (1_000, 2_000), (16_384, 6_554)] {
            let heard = heard(nodes, per_s);
            assert_eq!(heard.len(), nodes as usize);
            // Moments are whole microseconds apart, and agents wait whole milliseconds.
            let exact_ms = u64::from(nodes).saturating_sub(BURST) * 1_000 / per_s;
            let last_ms = exact_ms + exact_ms / 100 + 2;
            assert!(heard.iter().all(|at_ms| *at_ms <= last_ms), "{:?} {last_ms}", heard.last());
            for second in 0..=last_ms / 1_000 {
                let within = |at_ms: &&u64| **at_ms / 1_000 == second;
                let count = heard.iter().filter(within).count() as u64;
                assert!(count <= per_s + BURST + 2, "{count} in second {second} at {per_s}/s");
            }
        }
    }

    #[test]
    fn a_kept_moment_is_the_agents_own_until_it_is_long_over() {
        let mut admission = Admission::default();
        let fill = |admission: &mut Admission, now_ms: u64| {
            for node in 100..100 + BURST as u32 + 1 {
                let _ = admission.ask(NodeId(node), now_ms, 500);
            }
        };
        fill(&mut admission, NOW_MS);
        assert_eq!(admission.ask(NodeId(1), NOW_MS, 500), Err(2));
        assert_eq!(admission.ask(NodeId(2), NOW_MS, 500), Err(4));
        assert_eq!(admission.ask(NodeId(1), NOW_MS + 1, 500), Err(1), "too early: the same moment");
        assert_eq!(admission.ask(NodeId(2), NOW_MS + 5, 500), Ok(()));
        assert_eq!(admission.ask(NodeId(1), NOW_MS + 6, 500), Ok(()), "a little late");
        fill(&mut admission, NOW_MS + 1_000);
        assert!(admission.ask(NodeId(3), NOW_MS + 1_000, 500).is_err());
        let much_later = NOW_MS + 20_000;
        fill(&mut admission, much_later);
        assert!(admission.ask(NodeId(3), much_later, 500).is_err(), "it asks like any other");
        assert!(admission.kept.len() < 5, "forgotten: {:?}", admission.kept);
    }

    #[test]
    fn a_quiet_leader_hears_everybody_at_once() {
        let mut admission = Admission::default();
        for second in 0..100 {
            for node in 0..BURST as u32 {
                assert_eq!(admission.ask(NodeId(node), NOW_MS + second * 1_000, 500), Ok(()));
            }
        }
    }

    #[test]
    fn a_leader_that_falls_behind_admits_no_more_agents() {
        let mut admission = Admission::default();
        let mut begin = |at: u64| admission.begin(NodeId(at as u32), NOW_MS, None);
        let mut open: Vec<Handshake> = (0..BACKLOG as u64).map(|at| begin(at).unwrap()).collect();
        assert_eq!(begin(5_000).err(), Some(BACKLOG_RETRY_MS));
        open.pop();
        assert!(begin(5_001).is_ok());
    }
}
