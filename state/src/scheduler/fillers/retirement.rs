//! Lets the instances that a rolling update has replaced finish their answers. An answer cannot move to another revision.

use std::collections::BTreeSet;

use crate::{
    Cluster,
    model::{AllocationId, Earlier, FillerId},
    scheduler::{
        claims::Claims,
        fillers::FillerState,
        nodes::{Allocation, Retirement, StopReason},
    },
};

/// The time in which gateways stop using an instance, and the leader logs whether it still has requests.
const REPORT_MS: u64 = 3_000;

type Stops = Vec<(AllocationId, StopReason)>;

impl Cluster {
    /// Returns those of a filler's superfluous instances that must stop now. The others retire.
    pub(crate) fn retire_instances(&mut self, id: FillerId, mut stops: Stops) -> Stops {
        let filler = self.fillers.get(id).expect("the caller looked it up");
        if filler.former.is_empty() || !self.has(Earlier::ModelUpdates) {
            return stops;
        }
        let now_ms = self.meta.now_ms;
        let waits = |one: &Allocation| {
            let end_ms = one.service.retirement.map_or(u64::MAX, |it| {
                it.since_ms + if it.is_busy { filler.drain_limit_ms() } else { REPORT_MS }
            });
            now_ms < end_ms
        };
        let is_sold = |one: &Allocation| {
            filler.is_ready(one)
                && filler.is_former(one)
                && filler.state == FillerState::Active
                && filler.spec_of(one).serving.serve.is_some()
                && self.has_api_keys()
        };
        let is_surplus =
            |it: &&(_, _)| matches!(it.1, StopReason::Redeployed | StopReason::Withdrawn);
        let replaced: BTreeSet<AllocationId> =
            stops.iter().filter(is_surplus).map(|it| it.0).collect();
        let mut changes = Vec::new();
        let mut waiting = BTreeSet::new();
        for one in self.instances_of(filler).filter(|one| one.stop.is_none()) {
            let is_replaced = replaced.contains(&one.id) && is_sold(one);
            waiting.extend((is_replaced && waits(one)).then_some(one.id));
            // An instance returns to service if its replacement has failed.
            if is_replaced != one.service.retirement.is_some() {
                let new = Retirement { since_ms: now_ms, is_busy: false };
                changes.push((one.id, is_replaced.then_some(new)));
            }
        }
        for (id, retirement) in changes {
            *self.allocations.get_mut(id).expect("just listed").service.retirement = retirement;
        }
        stops.retain(|(id, _)| !waiting.contains(id));
        stops
    }

    pub(crate) fn await_answers(&mut self, id: AllocationId, is_busy: bool) {
        let Some(one) = self.allocations.get_mut(id) else { return };
        if let Some((retirement, filler)) = one.service.retirement.as_mut().zip(one.owner.filler())
        {
            retirement.is_busy = is_busy;
            self.tend_soon(filler);
        }
    }
}
