//! The one search for the gangs that a job preempts or moves. It removes gangs until the job fits on the nodes, idle ones
//! included, and under its limits. It then puts back those that the job does not need.

use std::{cmp::Reverse, collections::BTreeSet};

use rowen_state::{
    model::{AllocationId, Feature, reasons::Why},
    scheduler::nodes::{Allocation, StopReason},
};
use rowen_topology::NodePos;

use super::{Gang, victims};
use crate::{
    ask::Candidate,
    book::Demand,
    capacity::{counts::Pool, domains::fewest, draft::Draft, occupant, overlay::Overlay},
    grant::Placement,
    ledger::Ledger,
    passes::{
        coming::{self, Waits},
        request,
    },
    reason,
};

/// The most victims that the search tries to put back, because each try places the job again.
const MOST_PUT_BACK: usize = 128;

/// Places a job's next attempt. It need not restore the draft.
pub(crate) type Pass<'p> = dyn Fn(&mut Draft<'_>) -> Option<Placement> + 'p;

/// A job that needs room.
#[derive(Clone, Copy)]
pub(crate) struct Search<'s, 'a> {
    pub(crate) ledger: &'s Ledger<'a>,
    pub(crate) job: &'s Candidate<'s>,
    /// `None` for a job that is placed anew.
    pub(crate) pass: Option<&'s Pass<'s>>,
    /// Its demand, if that exceeds a queue's limit unless gangs stop.
    pub(crate) at_limit: Option<&'s Demand<'s>>,
}

/// A placement, and the running gangs among its victims.
pub(crate) type Room<'a> = (Placement, Vec<Gang<'a>>);

impl<'a> Search<'_, 'a> {
    /// Like [`Search::make_room`], for gangs that the job outranks, but that a guarantee may protect once others have left.
    pub(super) fn among_borrowers(
        &self,
        draft: &mut Draft<'_>,
        mut gangs: Vec<Gang<'a>>,
    ) -> Option<Room<'a>> {
        let (ledger, spec) = (self.ledger, self.job.spec);
        let mut accepted = |gangs: &[Gang<'a>]| {
            self.make_room(draft, gangs).filter(|(placement, victims)| {
                victims::can_all_leave(ledger, spec, victims)
                    && request::is_accepted(ledger, self.job, placement)
            })
        };
        // Only the first borrowers of a queue can certainly all leave, but the others may be on the right nodes.
        let first = victims::borrowers(ledger, spec, &gangs);
        accepted(&first).or_else(|| {
            gangs.truncate(victims::most(spec));
            (gangs.len() > first.len()).then_some(())?;
            accepted(&gangs).or_else(|| {
                // Only the last victim can take its queue below the guarantee, so one large gang may do where small ones do not.
                gangs.sort_by_cached_key(|gang| {
                    let gpus = ledger.view.gpus_of_allocation(gang.allocation.id);
                    (gpus > 0, Reverse(gpus))
                });
                accepted(&gangs)
            })
        })
    }

    /// The job's placement, and a minimal set of victims among `may`, the first ones if possible. Resources that are released
    /// within the victims' grace period count as free. The draft is unchanged.
    pub(crate) fn make_room(&self, draft: &mut Draft<'_>, may: &[Gang<'a>]) -> Option<Room<'a>> {
        let (view, job) = (self.ledger.view, self.job);
        let notice_ms = may.iter().map(|gang| gang.allocation.notice_ms).max()?;
        let stopping = self.stopping_under_limit(notice_ms);
        self.is_admitted(may, &stopping).then_some(())?;
        let own = view.jobs().get(job.id).and_then(|job| job.allocation);
        let mut leavers = coming::leavers(draft, Waits::ForAll, None);
        leavers.retain(|leaver| Some(leaver.id) != own);
        let leavers = coming::in_time(&leavers, notice_ms);
        let (mut placement, victims) = coming::after_release(draft, &leavers, |draft| {
            let found = self.needed(draft, may, &stopping);
            // Fewer victims may suffice next to allocations that are already stopping.
            let near = |gang: &Gang<'_>| coming::is_beside(view, gang.allocation, &leavers);
            let others = (!leavers.is_empty()).then(|| {
                let mut nearest = may.to_vec();
                nearest.sort_by_cached_key(|gang| (gang.job.spec.priority, !near(gang)));
                self.needed(draft, &nearest, &stopping)
            });
            let victims = found.into_iter().chain(others.flatten()).min_by_key(Vec::len)?;
            let placement = self.place(draft, &victims)?;
            // With roles, a victim elsewhere can change the choices of the first replicas, but apply would reject it.
            let nodes = self.nodes(draft, &placement);
            let is_valid = |gang: &Gang<'_>| is_on(draft, gang, &nodes) || self.frees_limit(gang);
            victims.iter().all(is_valid).then_some((placement, victims))
        })?;
        let is_first_attempt = self.pass.is_none();
        let why = placement.why.clone();
        placement.victims.extend(victims.iter().map(|gang| gang.allocation.id));
        placement.victims.sort_unstable();
        let notices = victims.iter().map(|gang| gang.allocation.notice_ms);
        placement.notice_ms = notices.fold(placement.notice_ms, u64::max);
        if is_first_attempt {
            placement.why = evicting(draft, &victims, &placement);
        }
        let mut placement = coming::awaiting(draft, &job.ask.claim, placement, &leavers);
        if !is_first_attempt {
            placement.why = why;
        }
        self.await_limit(&mut placement, &victims, stopping)?;
        Some((placement, victims))
    }

    /// The necessary gangs in the shortest prefix of `may` that is enough.
    fn needed(
        &self,
        draft: &mut Draft<'_>,
        may: &[Gang<'a>],
        stopping: &[AllocationId],
    ) -> Option<Vec<Gang<'a>>> {
        let is_enough = |draft: &mut Draft<'_>, gangs: &[Gang<'_>]| {
            self.is_admitted(gangs, stopping) && self.fits(draft, gangs)
        };
        let mut gangs = may[..fewest(may.len(), |count| is_enough(draft, &may[..count]))?].to_vec();
        // Most of the small gangs in the prefix are on other nodes.
        if let Some(found) = (gangs.len() > 1).then(|| self.place(draft, &gangs)).flatten() {
            let nodes = self.nodes(draft, &found);
            let (there, mut others): (Vec<_>, Vec<_>) =
                gangs.iter().partition(|gang| is_on(draft, gang, &nodes));
            others.retain(|gang| self.frees_limit(gang));
            let with = |count: usize| [&there[..], &others[..count]].concat();
            let count = fewest(others.len(), |count| self.is_admitted(&with(count), stopping));
            let fewer: BTreeSet<_> =
                with(count.unwrap_or(0)).iter().map(|gang| gang.allocation.id).collect();
            let fewer: Vec<_> =
                gangs.iter().copied().filter(|gang| fewer.contains(&gang.allocation.id)).collect();
            if is_enough(draft, &fewer) {
                gangs = fewer;
            }
        }
        for at in (0..gangs.len()).rev().take(MOST_PUT_BACK) {
            let gang = gangs.remove(at);
            if !is_enough(draft, &gangs) {
                gangs.insert(at, gang);
            }
        }
        Some(gangs)
    }

    /// Whether the job's limits allow it once these gangs, and those that this plan preempts, have stopped.
    fn is_admitted(&self, gangs: &[Gang<'_>], stopping: &[AllocationId]) -> bool {
        let Some(demand) = self.at_limit else { return true };
        let Ledger { book, evicted, .. } = self.ledger;
        let victims: Vec<_> = gangs.iter().map(|gang| gang.allocation.id).collect();
        let others = [stopping, &evicted.preempted].concat();
        book.admit_after(demand, book.right_of(demand), &victims, &others).is_ok()
    }

    /// Whether the job's limits could allow it at all, which is much cheaper to find out than whether it fits.
    pub(super) fn is_admitted_without(&self, gangs: &[Gang<'_>]) -> bool {
        self.is_admitted(gangs, &self.stopping_under_limit(u64::MAX))
    }

    fn frees_limit(&self, gang: &Gang<'_>) -> bool {
        let view = self.ledger.view;
        self.at_limit.is_some()
            && rowen_state::scheduler::plans::shares_limit(view, self.job.spec, gang.allocation)
    }

    /// The gangs that return their GPUs to the job's limits within `notice_ms`, although no job has preempted them.
    fn stopping_under_limit(&self, notice_ms: u64) -> Vec<AllocationId> {
        let view = self.ledger.view;
        let returns = |one: &&Allocation| {
            let job = occupant::releasing_job(view, one).filter(|_| view.is_gang(one.id));
            job.is_some_and(|job| !matches!(job.stopping, Some(StopReason::Evicted { .. })))
                && occupant::leaves_in_ms(view, one) <= notice_ms
        };
        let all = view.stopping().take_while(|_| self.at_limit.is_some());
        all.filter(returns).map(|one| one.id).collect()
    }

    /// Adds the `stopping` gangs without which the job would exceed a limit to the victims.
    fn await_limit(
        &self,
        placement: &mut Placement,
        victims: &[Gang<'_>],
        mut stopping: Vec<AllocationId>,
    ) -> Option<()> {
        let view = self.ledger.view;
        for at in (0..stopping.len()).rev() {
            let id = stopping.remove(at);
            if !self.is_admitted(victims, &stopping) {
                stopping.insert(at, id);
            }
        }
        (stopping.is_empty() || victims.is_empty() || view.has(Feature::VictimsForLimits))
            .then_some(())?;
        for one in stopping.iter().filter_map(|id| view.allocations().get(*id)) {
            placement.notice_ms = placement.notice_ms.max(occupant::leaves_in_ms(view, one));
            placement.victims.push(one.id);
        }
        placement.victims.sort_unstable();
        placement.victims.dedup();
        Some(())
    }

    fn fits(&self, draft: &mut Draft<'_>, gangs: &[Gang<'_>]) -> bool {
        without(draft, gangs, |draft| match self.pass {
            Some(pass) => pass(draft).is_some(),
            None => request::fits(self.ledger, draft, self.job),
        })
    }

    /// The job's placement after these gangs and any necessary fillers have stopped.
    fn place(&self, draft: &mut Draft<'_>, gangs: &[Gang<'_>]) -> Option<Placement> {
        without(draft, gangs, |draft| match self.pass {
            Some(pass) => pass(draft),
            None => [Pool::Free, Pool::Soon]
                .into_iter()
                .find_map(|pool| request::lay_out(self.ledger, draft, self.job, pool)),
        })
    }

    /// The nodes that a placement uses or keeps clear.
    fn nodes(&self, draft: &Overlay<'_>, placement: &Placement) -> BTreeSet<NodePos> {
        let mut nodes: Vec<NodePos> = placement.nodes().collect();
        if self.job.ask.claim.is_wide() {
            nodes.extend(draft.neighbors(&nodes));
        }
        nodes.into_iter().collect()
    }
}

/// Whether a gang has one of these nodes, or keeps it clear.
fn is_on(draft: &Overlay<'_>, gang: &Gang<'_>, nodes: &BTreeSet<NodePos>) -> bool {
    let tasks = gang.allocation.tasks.iter().filter(|task| !task.released);
    let mut own = tasks.filter_map(|task| draft.view.pos_of(task.node));
    match gang.job.spec.shape.nodes.exclusive {
        Some(level) => !draft.around(gang.allocation.id, level).is_disjoint(nodes),
        None => own.any(|pos| nodes.contains(&pos)),
    }
}

/// Runs `pass` as if the gangs had stopped, and then restores the draft.
fn without<T>(
    draft: &mut Draft<'_>,
    gangs: &[Gang<'_>],
    pass: impl FnOnce(&mut Draft<'_>) -> T,
) -> T {
    let before = draft.checkpoint();
    gangs.iter().for_each(|gang| vacate(draft, gang));
    let result = pass(draft);
    draft.rollback(before);
    result
}

fn evicting(draft: &Overlay<'_>, victims: &[Gang<'_>], placement: &Placement) -> Why {
    let nodes = placement.places.iter().filter_map(|place| draft.view.pos_of(place.node));
    let (jobs, more) = reason::first_named(victims.iter().map(|gang| gang.job.id));
    Why::JobsEvicted { at: reason::span(draft, nodes), jobs, more, within_ms: placement.notice_ms }
}

/// Removes a gang from the draft, except for the GPUs that it would reclaim immediately.
fn vacate(draft: &mut Overlay<'_>, gang: &Gang<'_>) {
    draft.vacate(gang.allocation.id, gang.job.spec.shape.nodes.exclusive);
    if gang.returns_home {
        let tasks = gang.allocation.tasks.iter().filter(|task| !task.released);
        for task in tasks.filter(|task| draft.view.is_home(&gang.job.spec.queue, task.node)) {
            if let Some(pos) = draft.view.pos_of(task.node) {
                draft.keep(pos, task.gpus);
            }
        }
    }
}
