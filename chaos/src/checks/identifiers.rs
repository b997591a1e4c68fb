//! Checks that a restored cluster never issues an identifier that the lost log has issued.

use rowen_state::Cluster;

use crate::{checks::invariant::Invariant, report::coverage::Milestone, world::World};

const KINDS: [&str; 8] =
    ["job", "allocation", "filler", "queue", "reservation", "lease", "API key", "replica"];

/// The highest identifiers of each kind.
#[derive(Debug, Default)]
pub(crate) struct Identifiers {
    issued: [u64; KINDS.len()],
    /// The highest identifiers at the time of the last restore.
    lost: [u64; KINDS.len()],
}

impl Identifiers {
    pub(crate) fn go_back(&mut self) {
        self.lost = self.issued;
    }
}

impl World {
    pub(super) fn check_identifiers(&mut self, before: &Cluster) {
        let (old, new) = (highest(before), highest(self.control.core.cluster()));
        for kind in (0..KINDS.len()).filter(|kind| new[*kind] > old[*kind]) {
            let (id, Identifiers { issued, lost }) = (new[kind], &mut self.identifiers);
            issued[kind] = issued[kind].max(id);
            if lost[kind] > 0 {
                self.context.reached.add(Milestone::IdAfterRestore);
                let found =
                    (id <= lost[kind]).then(|| format!("{} {id} was issued again", KINDS[kind]));
                self.context.check(Invariant::RestoreSafe, found);
            }
        }
    }
}

/// The highest identifier of each kind in a state, or 0.
fn highest(cluster: &Cluster) -> [u64; KINDS.len()] {
    [
        cluster.jobs().values().next_back().map(|row| row.id.0),
        cluster.allocations().values().next_back().map(|row| row.id.0),
        cluster.fillers().values().next_back().map(|row| row.id.0),
        cluster.queues().values().next_back().map(|row| row.id.0),
        cluster.reservations().values().next_back().map(|row| row.id.0),
        cluster.commerce().leases().values().next_back().map(|row| row.id.0),
        cluster.commerce().keys().values().next_back().map(|row| row.id.0),
        cluster.replicas().values().next_back().map(|row| row.id.0),
    ]
    .map(Option::unwrap_or_default)
}
