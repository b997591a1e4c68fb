//! Counts the events of all agents. The benchmark polls these counts instead of the leader, so waiting for the end of a
//! phase costs the leader nothing.

use std::sync::{Mutex, MutexGuard, PoisonError};

use rowen_api::v1::{Owner, OwnerKind};

use crate::bench::agents::{Event, Observer};

/// The totals since the agents started.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Counts {
    /// The size of all messages except heartbeat acknowledgements, without framing.
    pub(super) bytes: u64,
    pub(super) disconnections: u64,
    pub(super) connections: u64,
    /// The TLS handshakes that agents have begun, which requires a running replica.
    pub(super) handshakes: u64,
    pub(super) renewals: u64,
    /// The newest term in which a node lease was renewed.
    pub(super) term: u64,
    /// The agents that have renewed their node lease in that term.
    pub(super) agents_in_term: u64,
    pub(super) witnessed: u64,
    pub(super) launched: u64,
    pub(super) stopped: u64,
    /// This count and the next two include only reports that the leader has acknowledged.
    pub(super) instances_ready: u64,
    pub(super) workers_started: u64,
    pub(super) workers_ended: u64,
}

impl Counts {
    /// The totals of two groups of agents.
    pub(super) fn plus(self, other: Counts) -> Counts {
        let sum = |of: fn(&Counts) -> u64| of(&self) + of(&other);
        let term = self.term.max(other.term);
        let in_term = |one: Counts| if one.term == term { one.agents_in_term } else { 0 };
        Counts {
            bytes: sum(|one| one.bytes),
            disconnections: sum(|one| one.disconnections),
            connections: sum(|one| one.connections),
            handshakes: sum(|one| one.handshakes),
            renewals: sum(|one| one.renewals),
            term,
            agents_in_term: in_term(self) + in_term(other),
            witnessed: sum(|one| one.witnessed),
            launched: sum(|one| one.launched),
            stopped: sum(|one| one.stopped),
            instances_ready: sum(|one| one.instances_ready),
            workers_started: sum(|one| one.workers_started),
            workers_ended: sum(|one| one.workers_ended),
        }
    }
}

/// The counts, and the first fault.
#[derive(Default)]
pub(super) struct Tally(Mutex<(Counts, Option<String>)>);

impl Tally {
    pub(super) fn counts(&self) -> Counts {
        self.lock().0
    }

    pub(super) fn fault(&self) -> Option<String> {
        self.lock().1.clone()
    }

    fn lock(&self) -> MutexGuard<'_, (Counts, Option<String>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for Tally {
    fn observe(&self, _: usize, event: Event<'_>) {
        let (counts, fault) = &mut *self.lock();
        match event {
            Event::Received { bytes } => counts.bytes += bytes as u64,
            Event::Disconnected => counts.disconnections += 1,
            Event::Connected => counts.connections += 1,
            Event::Renewed { term, is_first } => {
                counts.renewals += 1;
                if term > counts.term {
                    (counts.term, counts.agents_in_term) = (term, 0);
                }
                counts.agents_in_term += u64::from(is_first && term == counts.term);
            }
            Event::Witnessed => counts.witnessed += 1,
            Event::Stopped => counts.stopped += 1,
            Event::Up(owner) if owner.kind() == OwnerKind::Filler => counts.instances_ready += 1,
            Event::Up(_) => counts.workers_started += 1,
            Event::Ended(owner) => {
                counts.workers_ended += u64::from(owner.kind() == OwnerKind::Job)
            }
            Event::Fault(what) => drop(fault.get_or_insert(what)),
        }
    }

    fn launch(&self, _: &Owner) -> Option<u64> {
        self.lock().0.launched += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_agents_of_the_newest_term_count_as_connected() {
        let tally = Tally::default();
        for (term, is_first) in [(1, true), (1, true), (2, true), (2, false), (1, true)] {
            tally.observe(0, Event::Renewed { term, is_first });
        }
        let Counts { term, agents_in_term, renewals, .. } = tally.counts();
        assert_eq!((term, agents_in_term, renewals), (2, 1, 5));
    }
}
