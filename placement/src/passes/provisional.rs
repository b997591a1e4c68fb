//! The provisional pass starts a job that saves a checkpoint on notice on GPUs that are idle for a backfill reservation,
//! although its time limit is too long for that. It also starts the jobs that may run over budget.
//!
//! Every other pass treats a provisional attempt as it treats a filler: the attempt is evictable, and the timeline counts
//! its GPUs as free. It therefore changes no reservation, and delays no job by more than its grace period.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{
    model::{GpuMask, JobId, reasons::Why},
    scheduler::{
        index::End,
        jobs::{Job, provisional_jobs},
        nodes::Allocation,
    },
};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate},
    capacity::{counts::Pool, draft::Draft, occupant::Fate},
    deadline::MAX_IDLE_MS,
    grant::{COMMIT_MS, NEVER, Placement},
    ledger::Ledger,
    passes::{coming, elsewhere, request},
    reuse::Booked,
    trial::Trial,
};

/// A provisional attempt starts only if the reservations on its nodes leave it this long.
const MIN_STAY_MS: u64 = 600_000;
/// Its grace period ends this long before a reservation begins, so that a late cycle or commit does not delay that job.
const MARGIN_MS: u64 = MAX_IDLE_MS + COMMIT_MS;
/// The most failed searches in one cycle.
const MAX_FAILURES: usize = 64;

/// The search for provisional starts in one cycle.
pub(crate) struct Starts<'a> {
    /// Has the cycle's grants but not its bookings. Other provisional attempts cannot be evicted here.
    draft: Draft<'a>,
    /// Requests that did not fit beside these bookings.
    failed: BTreeSet<(Ask, Vec<usize>, bool)>,
}

impl<'a> Starts<'a> {
    /// `draft` must have all grants of the cycle.
    pub(crate) fn new(mut draft: Draft<'a>) -> Self {
        let view = draft.view;
        let attempts = provisional_jobs(view).filter_map(|job| attempt(draft.view, job));
        for task in attempts.collect::<Vec<_>>().into_iter().flat_map(|own| &own.tasks) {
            view.pos_of(task.node).into_iter().for_each(|pos| draft.keep(pos, task.gpus));
        }
        Starts { draft, failed: BTreeSet::new() }
    }

    /// Places all workers of a job on free GPUs or those of fillers. Unless the job is over budget, another job has
    /// reserved some of them.
    pub(crate) fn place(
        &mut self,
        ledger: &Ledger<'a>,
        bookings: &[Booked],
        job: &Candidate<'_>,
        is_over_budget: bool,
    ) -> Option<Placement> {
        let (view, draft) = (ledger.view, &mut self.draft);
        let job = Candidate { ask: draft.ask(job.spec, job.ask.waits), ..*job };
        let end_ms = End::of_new(job.spec, view.now_ms() + COMMIT_MS).unwrap_or(NEVER);
        let start_ms = view.now_ms() + coming::longest_notice_ms(view);
        let stay_ms = start_ms + MIN_STAY_MS + job.spec.notice_ms + MARGIN_MS;
        // A job that is only previewed has no ID, like the calendar and leases. Its booking is the last one.
        let is_own = |at: &usize| {
            bookings[*at].job == job.id && (job.id != JobId::default() || at + 1 == bookings.len())
        };
        // The calendar and leases do not preempt it any sooner than another gang.
        let is_near = |at: &usize| {
            let Booked { booking, job, .. } = &bookings[*at];
            booking.start_ms
                < if *job == JobId::default() && !is_own(at) { end_ms } else { stay_ms }
        };
        let key =
            (job.ask, (0..bookings.len()).filter(is_near).collect::<Vec<_>>(), is_over_budget);
        if self.failed.len() >= MAX_FAILURES
            || self.failed.contains(&key)
            || key.1.iter().any(is_own)
        {
            return None;
        }
        let before = draft.checkpoint();
        let closed = key.1.iter().flat_map(|at| bookings[*at].booking.on.iter());
        closed.filter(|one| ledger.open().contains(one.pos)).for_each(|one| draft.close(one.pos));
        let avoids_nodes = job.retry.is_some() || !draft.suspects().is_empty();
        let found = avoids_nodes
            .then(|| elsewhere::elsewhere(draft, &job, &job.ask, &[]))
            .flatten()
            .or_else(|| request::place(ledger, draft, &job, Pool::Free))
            .or_else(|| request::place(ledger, draft, &job, Pool::Soon));
        draft.rollback(before);
        let found = found.filter(|found| leaves_nothing_closed(ledger, &job, found));
        let found = found.and_then(|found| {
            if is_over_budget {
                return Some(Placement { why: Why::OverBudget, ..found });
            }
            let nodes: BTreeSet<NodePos> = found.nodes().collect();
            let mut others =
                bookings.iter().filter(|one| ![JobId::default(), job.id].contains(&one.job));
            let there =
                others.find(|one| one.booking.on.iter().any(|on| nodes.contains(&on.pos)))?;
            Some(Placement { why: Why::Provisional(there.job), ..found })
        });
        match &found {
            Some(placement) => placement.put_on(draft, &job.ask.claim),
            None => drop(self.failed.insert(key)),
        }
        found
    }
}

/// Whether a job uses all GPUs that it closes to others. Evicting it would not count as freeing the rest.
fn leaves_nothing_closed(ledger: &Ledger<'_>, job: &Candidate<'_>, placement: &Placement) -> bool {
    let all = |pos| ledger.view.node_at(pos).mask(|slot| slot.healthy);
    job.ask.claim.exclusive.is_none() || placement.on.iter().all(|one| one.gpus == all(one.pos))
}

/// Whether a job that would end at `until_ms` runs into a reservation because it first waits for a provisional attempt.
pub(crate) fn delays_backfill(ledger: &Ledger<'_>, placement: &Placement, until_ms: u64) -> bool {
    let mut victims = placement.victims.iter().filter_map(|id| ledger.view.allocations().get(*id));
    if !victims.any(Allocation::is_provisional) {
        return false;
    }
    let nodes: BTreeSet<NodePos> = placement.nodes().collect();
    let late = until_ms..until_ms + placement.notice_ms;
    let mut begins = ledger.bookings.all.iter().filter(|one| late.contains(&one.start_ms));
    begins.any(|one| one.on.iter().any(|grant| nodes.contains(&grant.pos)))
}

/// The backfill reservations on the nodes of provisional attempts.
#[derive(Default)]
pub(crate) struct Reservations {
    /// The number of the cycle's bookings that are included.
    seen: usize,
    by_node: BTreeMap<NodePos, Vec<Reservation>>,
}

/// The part of one node that a waiting job has reserved.
#[derive(Clone, Copy)]
struct Reservation {
    start_ms: u64,
    job: JobId,
    gpus: GpuMask,
}

impl Reservations {
    /// Whether a job's provisional attempt could have been backfilled, given the cycle's grants and bookings so far.
    pub(crate) fn allow(&mut self, ledger: &Ledger<'_>, trial: &Trial<'_>, job: &Job) -> bool {
        let Some(own) = attempt(ledger.view, job) else { return false };
        let is_unclaimed = |pos| {
            let mut occupants = trial.draft.node(pos).occupants.iter();
            occupants.any(|one| one.allocation == own.id && one.fate == Fate::Evictable)
        };
        let end_ms = ledger.view.gone_by(own).map_or(NEVER, |by_ms| by_ms + COMMIT_MS);
        own.nodes().all(|node| ledger.view.pos_of(node).is_some_and(is_unclaimed))
            && self.first(ledger, trial, job, own).is_none_or(|first| first.start_ms >= end_ms)
    }

    /// The job for which a provisional attempt must receive its notice now.
    pub(crate) fn due(
        &mut self,
        ledger: &Ledger<'_>,
        trial: &Trial<'_>,
        job: &Job,
    ) -> Option<JobId> {
        let own = attempt(ledger.view, job).filter(|own| !ledger.evicted.contains(own.id))?;
        let first = self.first(ledger, trial, job, own)?;
        let ends_in_time = ledger.view.gone_by(own).is_some_and(|by_ms| by_ms <= first.start_ms);
        let is_due = first.start_ms <= ledger.view.now_ms() + own.notice_ms + MARGIN_MS;
        (is_due && !ends_in_time && !planted(Bug::ProvisionalStopsLate)).then_some(first.job)
    }

    /// The earliest reservation that needs GPUs, cores or memory of an attempt.
    fn first(
        &mut self,
        ledger: &Ledger<'_>,
        trial: &Trial<'_>,
        job: &Job,
        own: &Allocation,
    ) -> Option<Reservation> {
        self.catch_up(ledger, &trial.reuse.bookings);
        let view = ledger.view;
        let is_provisional =
            |id| view.allocations().get(id).is_some_and(Allocation::is_provisional);
        let conflicts = own.tasks.iter().filter_map(|task| {
            let pos = view.pos_of(task.node)?;
            let all = self.by_node.get(&pos)?.iter();
            let is_whole = job.spec.shape.nodes.exclusive.is_some()
                || trial.draft.node(pos).is_overbooked_with(is_provisional);
            Some(all.filter(move |one| is_whole || !one.gpus.and(task.gpus).is_empty()))
        });
        conflicts.flatten().min_by_key(|one| one.start_ms).copied()
    }

    fn catch_up(&mut self, ledger: &Ledger<'_>, bookings: &[Booked]) {
        let new = &bookings[std::mem::replace(&mut self.seen, bookings.len())..];
        for Booked { booking, job, .. } in new.iter().filter(|one| one.job != JobId::default()) {
            for grant in booking.on.iter().filter(|grant| ledger.open().contains(grant.pos)) {
                let one = Reservation { start_ms: booking.start_ms, job: *job, gpus: grant.gpus };
                self.by_node.entry(grant.pos).or_default().push(one);
            }
        }
    }
}

fn attempt<'a>(view: &'a rowen_state::Cluster, job: &Job) -> Option<&'a Allocation> {
    view.allocations().get(job.allocation?)
}
