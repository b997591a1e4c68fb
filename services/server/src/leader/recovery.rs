//! Detects that a wave of agents is still reconnecting, so that the connected ones keep vouching for the others. The
//! time is an argument, in milliseconds on the boot clock.

use std::collections::BTreeSet;

use rowen_state::model::NodeId;

/// The number of agents that must connect within each heartbeat timeout. Fewer do not delay each other.
const STEP: usize = 32;
/// The number of heartbeat timeouts after a wave until the same nodes can begin another. Witnesses need a time without
/// vouches to show that a node is dead.
const QUIET_TIMEOUTS: u64 = 3;

/// Follows the hellos of one term.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// Each node counts once in a wave, so that nodes with unstable links cannot prolong it.
    counted: BTreeSet<NodeId>,
    /// When the current step began, and how many agents it has.
    step: (u64, usize),
    until_ms: u64,
}

impl Recovery {
    /// Records a hello, while `connected` agents have a stream.
    pub(super) fn hello(&mut self, node: NodeId, connected: usize, timeout_ms: u64, now_ms: u64) {
        if now_ms > self.step.0 + timeout_ms {
            self.step = (now_ms, 0);
            if now_ms > self.until_ms + QUIET_TIMEOUTS * timeout_ms
                || connected < self.counted.len() / 2
            {
                self.counted.clear();
            }
        }
        self.step.1 += usize::from(self.counted.insert(node));
        if self.step.1 >= STEP {
            (self.step, self.until_ms) = ((now_ms, 0), now_ms + timeout_ms);
        }
    }

    pub(super) fn is_under_way(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Each range of nodes sends its hellos six seconds after the previous one, with `connected` agents.
    fn states(connected: usize, waves: &[Range<u32>]) -> String {
        let mut recovery = Recovery::default();
        let states = waves.iter().zip(1..).map(|(nodes, at)| {
            nodes
                .clone()
                .for_each(|node| recovery.hello(NodeId(node), connected, 10_000, 6_000 * at));
            if recovery.is_under_way(6_000 * at) { '#' } else { '.' }
        });
        states.collect()
    }

    #[test]
    fn a_recovery_lasts_while_more_agents_connect() {
        assert_eq!(states(400, &[0..100, 100..200, 0..0, 200..300, 300..310, 0..0]), "#####.");
        assert_eq!(states(400, &[0..8, 8..16, 16..31, 31..40]), "....");
    }

    #[test]
    fn the_return_of_a_minority_is_a_recovery_but_unstable_links_leave_quiet_times() {
        let waves: Vec<_> =
            std::iter::once(0..400).chain(std::iter::repeat_n(0..100, 11)).collect();
        assert_eq!(states(400, &waves), "##......##..");
        assert_eq!(states(100, &[0..400, 0..0, 0..0, 0..400]), "##.#", "most agents were lost");
    }
}
