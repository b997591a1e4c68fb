//! Finds the next time at which an unchanged state can produce a different plan.
//!
//! A pass that waits for a time must list that time here. Times at which a tick changes the state need no entry, such
//! as time limits, begin times and the phases of reservations and leases.

use rowen_state::{
    Cluster,
    scheduler::{
        fillers::{Filler, FillerState, Revision},
        jobs::JobState,
        power::PowerBudget,
    },
};
use rowen_topology::NodePos;

use crate::capacity::overlay::waits_until_ms;

/// The longest time without a planning cycle. It bounds the delay for the inputs that change gradually: fair share,
/// estimates of remaining run time, and expected start times.
pub const MAX_IDLE_MS: u64 = 30_000;

/// When to plan again if the state has not changed since a cycle at `planned_ms` found nothing to do.
pub(crate) fn next_deadline_ms(view: &Cluster, planned_ms: u64) -> u64 {
    let mut deadline = Deadline { planned_ms, at_ms: planned_ms + MAX_IDLE_MS };
    let mut is_job_waiting = view.lacking().next().is_some() || view.growing().next().is_some();
    for job in view.jobs().values().filter(|job| !job.state.ended()) {
        is_job_waiting |= job.state == JobState::Queued && !job.blocked;
        deadline.at(job.pauses_until_ms(planned_ms));
        deadline.at(Some(waits_until_ms(job)));
        deadline.at(job.grows_ms());
        deadline.at(job.moves_ms());
        let allocation = job.allocation.and_then(|id| view.allocations().get(id));
        deadline.at(allocation.map(|one| view.protected_until_ms(one, &job.spec)));
    }
    // Passes compare the remaining grace periods of stopping allocations with each other and with those of fillers.
    if is_job_waiting && view.stopping().next().is_some() {
        deadline.at(Some(planned_ms + 1));
    }
    for one in view.reservations().values() {
        deadline.when(|now_ms| one.gone_by_ms(now_ms).is_some());
        deadline.at(Some(one.start_ms + one.spec.keep_empty_ms));
    }
    // Notices become due at any moment before a power limit, and watts return continuously after it.
    let lead_ms = if view.power().is_empty() { 0 } else { PowerBudget::lead_ms(view) };
    for limit in view.meta().power.limits.values().flatten() {
        for (from_ms, until_ms) in [
            (limit.start_ms.saturating_sub(lead_ms), limit.start_ms),
            (limit.end_ms, limit.ramp_end_ms()),
        ] {
            deadline.at(Some((planned_ms + 1).clamp(from_ms, until_ms)));
        }
    }
    let fillers = || view.fillers().values().filter(|filler| filler.state == FillerState::Active);
    fillers().for_each(|filler| deadline.add_filler(view, filler));
    deadline.add_settling(view, fillers().map(Filler::settle_ms).collect());
    deadline.at_ms
}

struct Deadline {
    planned_ms: u64,
    at_ms: u64,
}

impl Deadline {
    /// Adds a time, unless the previous cycle has already seen it.
    fn at(&mut self, at_ms: Option<u64>) {
        let at_ms = at_ms.filter(|at_ms| *at_ms > self.planned_ms);
        self.at_ms = self.at_ms.min(at_ms.unwrap_or(u64::MAX));
    }

    /// Adds the time at which a condition changes. The condition must not change back.
    fn when(&mut self, condition: impl Fn(u64) -> bool) {
        let (mut unchanged_ms, before) = (self.planned_ms, condition(self.planned_ms));
        if condition(self.at_ms) == before {
            return;
        }
        while self.at_ms - unchanged_ms > 1 {
            let middle_ms = unchanged_ms.midpoint(self.at_ms);
            match condition(middle_ms) == before {
                true => unchanged_ms = middle_ms,
                false => self.at_ms = middle_ms,
            }
        }
    }

    /// Adds the ends of a filler's back-offs, and the times at which its rolling update can continue.
    fn add_filler(&mut self, view: &Cluster, filler: &Filler) {
        self.when(|now_ms| filler.is_halted(now_ms));
        self.when(|now_ms| filler.is_worn(now_ms));
        for revision in [Revision::Present, Revision::Fallback] {
            self.when(|now_ms| filler.startable(revision, now_ms).is_some());
            let Some((_, backoff)) = filler.startable(revision, self.planned_ms) else { continue };
            for node in backoff.nodes.keys() {
                self.when(|now_ms| backoff.pauses(*node, now_ms));
                self.when(|now_ms| backoff.failures_on(*node, now_ms) > 0);
            }
        }
        if !filler.is_steady() {
            view.instances_of(filler)
                .for_each(|one| self.when(|now_ms| filler.serves(one, now_ms)));
        }
    }

    /// Adds the times at which GPUs that gangs have released become available to fillers.
    fn add_settling(&mut self, view: &Cluster, mut settle_ms: Vec<u64>) {
        settle_ms.sort_unstable();
        let Some(longest_ms) = settle_ms.last().filter(|longest_ms| **longest_ms > 0) else {
            return;
        };
        for pos in (0..view.index().node_count()).map(NodePos) {
            for left_ms in view.node_at(pos).gpus.iter().map(|slot| slot.meter.gang_left_ms) {
                if left_ms + longest_ms > self.planned_ms {
                    let next = settle_ms.partition_point(|ms| left_ms + ms <= self.planned_ms);
                    self.at(Some(left_ms + settle_ms[next]));
                }
            }
        }
    }
}
