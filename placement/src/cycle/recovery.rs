//! The phase of a planning cycle that replaces lost nodes, restarts interrupted jobs, or sets aside the GPUs that they
//! keep.
//!
//! Such a job has the same rights as while it ran. It precedes every job, except for those that could have preempted it.

use std::{cmp::Reverse, collections::BTreeSet, ops::Range};

use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::reasons::Why,
    scheduler::{
        index::Room,
        jobs::{Job, JobSpec, JobState},
        roles::ReplicasPhase,
    },
};

use super::{Cycle, Verdict, obstacle};
use crate::{
    ask::{Candidate, Claim},
    book::{Keep, Right, order::Order},
    capacity::counts::Pool,
    grant::{Given, Grant, NEVER, Placement},
    ledger::Ledger,
    passes::{
        coming, earmark,
        kept::{self, Granted, Kept},
        request,
    },
};

/// Fillers can use kept GPUs if the backoff leaves them this long, in addition to their grace period.
const LEND_MS: u64 = 30_000;

/// Resources that are set aside until it is their job's turn.
struct Claimed {
    in_ledger: Range<usize>,
    on_draft: Vec<(Claim, Grant)>,
}

impl<'a> Cycle<'a> {
    /// Runs the phase, the oldest job first.
    pub(super) fn recover(&mut self) {
        let view = self.ledger.view;
        let mut jobs: Vec<&Job> =
            view.recovering().filter(|job| is_recovering(view, job)).collect();
        // A job whose next attempt would exceed a budget keeps nothing. The others claim their budgets before any new job.
        let book = &mut self.ledger.book;
        jobs.retain(|job| {
            let demand = book.demand(job.id, &job.spec, job.spec.least_gpus());
            book.admit(&demand, Right::Eligible).map(|()| book.claim_least(&demand)).is_ok()
        });
        jobs.iter().for_each(|job| {
            book.claim_whole(&book.demand(job.id, &job.spec, job.spec.least_gpus()))
        });
        if jobs.is_empty() && view.lacking().next().is_none() {
            return;
        }
        self.trial.complete_bookings(&self.ledger);
        // Neither the replacements of one job nor its rivals may take what another one keeps.
        let mut granted = Granted::default();
        let (protected, borrowers) = self.restarting_replicas();
        let replicas: Vec<_> = protected.into_iter().chain(borrowers).collect();
        // If a limit does not hold them all, some have already lost their parts, at the latest to a job that started later.
        let has_lost = |job: &Job| {
            matches!(job.reason.why(), Some(Why::OverLimit { .. } | Why::OverUserLimit { .. }))
        };
        let mut all: Vec<&Job> =
            jobs.iter().chain(&replicas).copied().chain(view.lacking()).collect();
        all.sort_by_key(|job| (has_lost(job), Reverse(job.bound_ms), job.id));
        all.into_iter().for_each(|job| _ = self.keep_limits(job, 0));
        let claimed: Vec<_> = jobs.iter().map(|job| self.claim_kept([*job], &granted)).collect();
        let of_replicas = self.claim_kept(replicas.iter().copied(), &granted);
        granted.skip(&self.ledger);
        self.swap_lost_nodes();

        self.guarantees.is_active = true;
        let has_rivals = jobs.iter().any(|job| job.is_eligible());
        let first_jobs = if has_rivals { self.first_jobs(&replicas) } else { Vec::new() };
        let mut stuck = Vec::new();
        for (job, claimed) in jobs.into_iter().zip(claimed) {
            let others = first_jobs.iter().copied().filter(|_| job.is_eligible());
            let rivals: Vec<&Job> = others.filter(|other| self.is_rival(other, job)).collect();
            self.give_back(claimed, &mut granted);
            for rival in rivals {
                self.for_job(rival, |cycle| {
                    cycle.with_keep_of(job.id, |cycle| cycle.place_rival(rival))
                });
            }
            if self.for_job(job, |cycle| cycle.restart_or_keep(job, &mut granted)) == Some(false) {
                stuck.push((job, self.claim_kept([job], &granted)));
                granted.skip(&self.ledger);
            }
        }
        self.settle_stuck(stuck, &mut granted);
        self.guarantees.is_active = false;
        self.give_back(of_replicas, &mut granted);
        replicas.iter().for_each(|job| _ = self.ledger.book.release(job.id));
    }

    /// The first waiting job of each queue, which is the most likely to preempt another job. The `replicas` do not count,
    /// because they restart on the resources that they keep.
    fn first_jobs(&self, replicas: &[&Job]) -> Vec<&'a Job> {
        let Ledger { view, remaining, book, .. } = &self.ledger;
        if view.queues().is_empty() {
            return Vec::new();
        }
        let is_allowed = |job: &&Job| {
            book.admit(&book.demand(job.id, &job.spec, job.spec.least_gpus()), Right::Eligible)
                .is_ok()
        };
        let replicas: BTreeSet<_> = replicas.iter().map(|job| job.id).collect();
        let needs_room = |job: &&Job| !job.keeps_gpus() && !replicas.contains(&job.id);
        let waiting: Vec<&Job> = view.queue().filter(needs_room).filter(is_allowed).collect();
        let mut order = Order::of(view, remaining, waiting.into_iter());
        std::iter::from_fn(|| order.next(book).inspect(|_| order.skip_queue())).collect()
    }

    /// Keeps the jobs' parts of their limits, and grants them the free resources that they keep until [`Cycle::give_back`].
    /// The searches for a backfill see only the ledger, and those in guaranteed shapes see neither the ledger nor the draft.
    fn claim_kept(
        &mut self,
        jobs: impl IntoIterator<Item = &'a Job>,
        granted: &Granted,
    ) -> Claimed {
        self.close_granted_cells();
        let (first, mut on_draft, mut whole) = (self.ledger.given.len(), Vec::new(), Vec::new());
        for job in jobs {
            let all = Kept::all(&mut self.trial.draft, job, granted);
            self.keep_limits(job, all.iter().map(Kept::gpus).sum());
            let draft = &mut self.trial.draft;
            for Kept { row, mut claim, on } in all {
                if claim.exclusive.take().is_some() {
                    whole.extend(on.iter().map(|grant| (grant.pos, claim)));
                }
                for grant in &on {
                    // The draft lacks the GPUs of fillers, and those that are booked for the calendar.
                    let gpus = grant.gpus.and(draft.room(grant.pos).free);
                    draft.take_free(grant.pos, gpus, &claim, grant.workers);
                    on_draft.push((claim, Grant { gpus, ..*grant }));
                    self.searches.cells.claimed.insert(grant.pos);
                }
                let (job, until_ms, victims) = (row.id, NEVER, Vec::new());
                self.ledger.given.push(Given { job, until_ms, claim, on, victims, is_lent: false });
            }
        }
        // An exclusive job also keeps the rest of its nodes.
        for (pos, mut claim) in whole {
            let Room { free, host } = self.trial.draft.room(pos);
            claim.cpus = host.cpus.max(0) as u64;
            claim.memory_mib = host.memory_mib.max(0) as u64;
            self.trial.draft.take_free(pos, free, &claim, 1);
            on_draft.push((claim, Grant { pos, gpus: free, workers: 1 }));
        }
        self.searches.closed_grants = self.ledger.given.len(); // A claim must close no node for good.
        Claimed { in_ledger: first..self.ledger.given.len(), on_draft }
    }

    /// Counts a job's last attempt toward its limits, or else its smallest one. `idle` of its GPUs are set aside. Returns
    /// false if a limit allows neither.
    pub(super) fn keep_limits(&mut self, job: &Job, idle: u64) -> bool {
        let (view, book) = (self.ledger.view, &mut self.ledger.book);
        let keep = |gpus| Keep { spec: job.spec.clone(), gpus, idle };
        view.queues().is_empty()
            || book.keep(job.id, keep(kept::uncharged(view, job)))
            || (job.state == JobState::Queued && job.is_eligible() && {
                let least = book.demand(job.id, &job.spec, job.spec.least_gpus()).gpus;
                book.keep(job.id, keep([(String::new(), least)].into()))
            })
    }

    /// Keeps a job that lacks replacements within its guarantee, because it may have to preempt a borrower for them.
    pub(super) fn reserve_guarantee_of(&mut self, job: &Job) {
        let book = &mut self.ledger.book;
        if book.keeps(job.id) {
            book.reserve_guarantee(&book.demand(job.id, &job.spec, 0).only(0));
        }
    }

    /// Reverts the grants of [`Cycle::claim_kept`]. A search in a guaranteed shape may have granted GPUs on a node that two jobs share.
    fn give_back(&mut self, Claimed { in_ledger, on_draft }: Claimed, granted: &mut Granted) {
        if on_draft.is_empty() {
            return;
        }
        granted.catch_up(&self.ledger, &self.trial.draft);
        for (claim, Grant { pos, gpus, workers }) in on_draft {
            self.searches.cells.claimed.remove(&pos);
            self.trial.draft.give_back(pos, gpus.without(granted.at(pos)), &claim, workers);
        }
        self.ledger.given[in_ledger].iter_mut().for_each(|given| given.on.clear());
        self.trial.timeline.periods.forget_given();
        self.trial.lifted.forget();
    }

    /// Whether a waiting job could have preempted `job`, and does not fit beside it.
    fn is_rival(&mut self, other: &Job, job: &Job) -> bool {
        let (ledger, draft) = (&self.ledger, &mut self.trial.draft);
        if self.guarantees.verdicts.contains_key(&other.id) || !could_preempt(ledger, other, job) {
            return false;
        }
        let (before, other) = (draft.checkpoint(), draft.candidate(other));
        let needs_victims = match ledger.book.admit_job(&other) {
            Ok(()) => [Pool::Free, Pool::Soon]
                .into_iter()
                .all(|pool| request::place(ledger, draft, &other.smallest(), pool).is_none()),
            Err(why) => matches!(why, Why::OverLimit { .. }),
        };
        draft.rollback(before);
        needs_victims && obstacle(&ledger.book, &other).is_none()
    }

    fn place_rival(&mut self, rival: &'a Job) {
        let candidate = self.trial.draft.candidate(rival);
        if let Some(verdict) = self.place_first(&candidate) {
            self.record_guaranteed(rival.id, verdict);
        }
    }

    /// Runs all passes for a job that precedes the scheduling order. `None`: nothing was granted or set aside.
    pub(super) fn place_first(&mut self, job: &Candidate<'_>) -> Option<Verdict> {
        if self.searches.cells.preempts_gangs() {
            return None;
        }
        self.close_granted_cells();
        self.on_allowed_models(job, |cycle, allowed| cycle.place_on_some_model(job, allowed).ok())
    }

    /// Returns false, and sets nothing aside, if the job could start but has no replacement.
    fn restart_or_keep(&mut self, job: &'a Job, granted: &mut Granted) -> bool {
        let candidate = self.trial.draft.candidate(job);
        let is_queued = job.state == JobState::Queued && job.is_eligible();
        if is_queued && obstacle(&self.ledger.book, &candidate).is_none() {
            let Some(verdict) =
                self.with_keep_of(job.id, |cycle| cycle.restart_job(job, &candidate, granted))
            else {
                granted.catch_up(&self.ledger, &self.trial.draft);
                return false;
            };
            let is_placed = matches!(verdict, Verdict::Placed(_));
            self.record_guaranteed(job.id, verdict);
            // What a job waits for may not include its own GPUs, and may still fall through.
            if is_placed {
                return true;
            }
        }
        granted.catch_up(&self.ledger, &self.trial.draft);
        let all = Kept::all(&mut self.trial.draft, job, granted);
        self.keep(job, all);
        true
    }

    /// Lets the jobs without replacements use each other's GPUs, because they would otherwise all wait. Those that still
    /// cannot start keep the rest.
    fn settle_stuck(&mut self, stuck: Vec<(&'a Job, Claimed)>, granted: &mut Granted) {
        let (mut jobs, claimed): (Vec<_>, Vec<_>) = stuck.into_iter().unzip();
        let can_share = jobs.len() > 1 && claimed.iter().any(|one| !one.on_draft.is_empty());
        claimed.into_iter().for_each(|claimed| self.give_back(claimed, granted));
        if can_share {
            jobs.sort_by_key(|job| Reverse(job.spec.priority));
            jobs.retain(|job| {
                self.for_job(job, |cycle| cycle.restart_or_keep(job, granted)) == Some(false)
            });
        }
        for job in jobs {
            granted.catch_up(&self.ledger, &self.trial.draft);
            self.for_job(job, |cycle| cycle.await_replacement(job, granted));
        }
    }

    fn await_replacement(&mut self, job: &'a Job, granted: &Granted) {
        let all = Kept::all(&mut self.trial.draft, job, granted);
        let gpus = all.iter().map(Kept::gpus).sum();
        let Some(until_ms) = job.keeps_until_ms().filter(|_| self.keep_limits(job, gpus)) else {
            return;
        };
        match gpus {
            // It waits in the scheduling order, where it can get a backfill reservation.
            0 => self.reserve_guarantee_of(job),
            _ => {
                self.record_guaranteed(job.id, Verdict::wait(Why::KeepsGpus { gpus, until_ms }));
                self.keep(job, all);
            }
        }
    }

    /// Sets aside what a job keeps, and its replacements if it cannot start yet.
    fn keep(&mut self, job: &'a Job, all: Vec<Kept<'a>>) {
        let (view, candidate) = (self.ledger.view, self.trial.draft.candidate(job));
        let missing = kept::missing(view, job, &all);
        let from_ms = job.pauses_until_ms(view.now_ms()).unwrap_or(view.now_ms());
        let is_lent = from_ms >= view.now_ms() + LEND_MS + coming::longest_notice_ms(view);
        self.keep_limits(job, all.iter().map(Kept::gpus).sum());
        if !missing.is_empty() {
            self.reserve_guarantee_of(job);
        }
        for Kept { claim, on, .. } in all {
            self.set_aside(Given { claim, is_lent, ..Given::kept(&candidate, on, from_ms) });
        }
        if self.guarantees.verdicts.contains_key(&job.id) {
            return;
        }
        // Later jobs must not take the replacements before the job can use them.
        for spec in missing {
            let draft = &mut self.trial.draft;
            let workers = Candidate { spec: &spec, ask: draft.ask(&spec, false), ..candidate };
            let (claim, before) = (workers.ask.claim, draft.checkpoint());
            let found = [Pool::Free, Pool::Soon].into_iter().find_map(|pool| {
                request::each_gang(&self.ledger, draft, &workers, pool, |draft, gang, _| {
                    earmark::earmark_gang(draft, &gang.ask)
                })
            });
            draft.rollback(before); // Workers without GPUs may have chosen victims, which stay for now.
            let on = found.map_or(Vec::new(), |found| found.on);
            self.set_aside(Given { claim, is_lent, ..Given::kept(&candidate, on, from_ms) });
        }
    }

    fn set_aside(&mut self, given: Given) {
        for Grant { pos, gpus, workers } in &given.on {
            self.trial.draft.earmark(*pos, *gpus, &given.claim, *workers);
        }
        self.give(given);
    }

    /// Places the next attempt: around the kept GPUs if possible, and otherwise anywhere.
    fn restart_job(
        &mut self,
        job: &'a Job,
        candidate: &Candidate<'_>,
        granted: &mut Granted,
    ) -> Option<Verdict> {
        granted.catch_up(&self.ledger, &self.trial.draft);
        if !self.searches.cells.preempts_gangs() {
            let all = Kept::all(&mut self.trial.draft, job, granted);
            let verdict = self.start_with(candidate, |cycle| {
                let found = match &all[..] {
                    _ if job.members.is_some() => cycle.restart_roles(&all, candidate),
                    [kept] if !(kept.on.is_empty() && job.spares.is_empty()) => {
                        kept.restart(&cycle.ledger, &mut cycle.trial, &mut cycle.searches.reclaim)
                    }
                    _ => None,
                };
                found.map(Into::into)
            });
            if verdict.is_some() {
                return verdict;
            }
        }
        self.place_first(candidate)
    }

    /// Restarts a job with roles where it was, unless it should leave a node and can.
    fn restart_roles(&mut self, all: &[Kept<'a>], job: &Candidate<'_>) -> Option<Placement> {
        let (view, book) = (self.ledger.view, &self.ledger.book);
        let gpus = kept::uncharged(view, view.jobs().get(job.id)?);
        book.admit(&book.least(job).on(&gpus), Right::Own).ok()?;
        let is_free_to_move = book.admit_job(job).is_ok() && !view.has_cells();
        let moved = is_free_to_move.then(|| self.elsewhere(job)).flatten();
        moved.or_else(|| Kept::restart_roles(all, &mut self.trial.draft, job))
    }
}

/// Whether a job has no pending placement, and will want to start.
fn is_recovering(view: &Cluster, job: &Job) -> bool {
    let may_start = match (job.state, job.phase()) {
        (JobState::Stopping, _) | (_, Some(ReplicasPhase::Stopping)) => true,
        _ => job.is_eligible() || matches!(job.reason.why(), Some(Why::Failed { .. })),
    };
    job.hold.is_none() && may_start && !view.is_unsure_of(job.id)
}

/// Whether `other` could preempt `job` if that were still running. See [`Cluster::check_takes`].
fn could_preempt(ledger: &Ledger<'_>, other: &Job, job: &Job) -> bool {
    let (view, theirs, own) = (ledger.view, &other.spec, &job.spec);
    let rows = std::iter::once(job).chain(view.tasks_of(job.id));
    let tasks = rows.flat_map(|row| row.last_tasks.iter());
    let (mut gpus, mut is_at_home, mut is_guest) = (0, view.has_cells(), false);
    for task in tasks {
        let homes = [own, theirs].map(|spec| view.is_home(&spec.queue, task.node));
        gpus += u64::from(task.gpus.count());
        (is_at_home, is_guest) =
            (is_at_home && homes == [true, false], is_guest || homes == [false, true]);
    }
    let since_ms = job.recovery.as_ref().and_then(|recovery| recovery.since_ms).unwrap_or(0);
    let queue = view.queue_named(&own.queue);
    if is_guest {
        return true;
    }
    if is_at_home
        || Commerce::yields_to_training(view, theirs)
        || view.now_ms() < since_ms + queue.map_or(0, |queue| queue.spec.min_run_ms)
    {
        return false;
    }
    if theirs.queue == own.queue {
        let rest = |job: &Job| ledger.remaining.of(job.id, &job.spec);
        return queue.is_some_and(|queue| queue.spec.may_evict(theirs, own))
            && (theirs.priority > own.priority || rest(other) < rest(job));
    }
    let is_above =
        |id, spec: &JobSpec| view.queue_line(&spec.queue).iter().any(|queue| queue.id == id);
    let book = &ledger.book;
    let claims = book.guarantees(&book.demand(other.id, theirs, theirs.least_gpus()));
    let uncounted = if book.keeps(job.id) { 0 } else { gpus };
    claims.iter().any(|(id, _)| !is_above(*id, own))
        && book
            .guarantees(&book.demand(job.id, own, uncounted))
            .iter()
            .all(|(id, _)| is_above(*id, theirs))
}
