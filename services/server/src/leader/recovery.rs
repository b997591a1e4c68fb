//! Detects that a wave of agents is still reconnecting, so that the connected ones keep vouching for the others. The
//! time is an argument, in milliseconds on the boot clock.

/// The number of agents that must connect within each heartbeat timeout. Fewer do not delay each other.
const STEP: usize = 32;

/// Follows the number of connected agents during one term.
#[derive(Debug, Default)]
pub(super) struct Recovery {
    /// Only growth beyond this number counts, so that nodes with unstable links cannot prolong a recovery.
    reached: usize,
    until_ms: u64,
}

impl Recovery {
    pub(super) fn is_under_way(&mut self, connected: usize, timeout_ms: u64, now_ms: u64) -> bool {
        if connected < self.reached / 2 {
            self.reached = connected;
        } else if connected >= self.reached + STEP {
            (self.reached, self.until_ms) = (connected, now_ms + timeout_ms);
        }
        now_ms < self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counts are six seconds apart.
    fn states(connected: &[usize]) -> String {
        let mut recovery = Recovery::default();
        let states = connected
            .iter()
            .zip(1..)
            .map(|(count, at)| recovery.is_under_way(*count, 10_000, 6_000 * at));
        states.map(|is_under_way| if is_under_way { '#' } else { '.' }).collect()
    }

    #[test]
    fn a_recovery_lasts_while_more_agents_connect() {
        assert_eq!(states(&[100, 200, 200, 300, 400, 410, 410]), "######.");
        assert_eq!(states(&[8, 16, 31]), "...");
    }

    #[test]
    fn only_the_loss_of_most_agents_begins_another_recovery() {
        assert_eq!(states(&[400, 300, 400, 300, 400]), "##...");
        assert_eq!(states(&[400, 400, 100, 200, 400, 400, 400]), "##.###.");
    }
}
