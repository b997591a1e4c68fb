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
        jobs::{Job, JobSpec, JobState},
        roles::ReplicasPhase,
    },
};

use super::{Cycle, Verdict, obstacle};
use crate::{
    ask::{Candidate, Claim},
    capacity::counts::Pool,
    grant::{Given, Grant, NEVER},
    ledger::Ledger,
    passes::{
        coming, earmark,
        kept::{self, Granted, Kept},
        request,
    },
    queues::order::Order,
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
        jobs.retain(|job| {
            let gpus = job.spec.least_gpus();
            let allowances = &mut self.ledger.queues.allowances;
            let is_affordable = allowances.obstacle(job.id, &job.spec, gpus).is_none();
            is_affordable.then(|| allowances.reserve(job.id, &job.spec, gpus)).is_some()
        });
        if jobs.is_empty() && view.lacking().next().is_none() {
            return;
        }
        self.trial.complete_bookings(&self.ledger);
        // Neither the replacements of one job nor its rivals may take what another one keeps.
        let mut granted = Granted::default();
        let claimed: Vec<_> = jobs.iter().map(|job| self.claim_kept([*job], &granted)).collect();
        let (protected, borrowers) = self.restarting_replicas();
        let replicas: Vec<_> = protected.into_iter().chain(borrowers).collect();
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
                self.for_job(rival, |cycle| cycle.place_rival(rival));
            }
            if self.for_job(job, |cycle| cycle.restart_or_keep(job, &mut granted)) == Some(false) {
                stuck.push((job, self.claim_kept([job], &granted)));
                granted.skip(&self.ledger);
            }
        }
        self.settle_stuck(stuck, &mut granted);
        self.guarantees.is_active = false;
        self.give_back(of_replicas, &mut granted);
    }

    /// The first waiting job of each queue, which is the most likely to preempt another job. The `replicas` do not count,
    /// because they restart on the resources that they keep.
    fn first_jobs(&self, replicas: &[&Job]) -> Vec<&'a Job> {
        let Ledger { view, remaining, queues, .. } = &self.ledger;
        if view.queues().is_empty() {
            return Vec::new();
        }
        let is_allowed = |job: &&Job| {
            queues.allowances.obstacle(job.id, &job.spec, job.spec.least_gpus()).is_none()
        };
        let replicas: BTreeSet<_> = replicas.iter().map(|job| job.id).collect();
        let needs_room = |job: &&Job| !job.keeps_gpus() && !replicas.contains(&job.id);
        let waiting: Vec<&Job> = view.queue().filter(needs_room).filter(is_allowed).collect();
        let mut order = Order::of(view, remaining, waiting.into_iter());
        std::iter::from_fn(|| order.next(queues).inspect(|_| order.skip_queue())).collect()
    }

    /// Grants jobs the free resources that they keep, until [`Cycle::give_back`]. The searches for a backfill see only the
    /// ledger, and those in guaranteed shapes see neither the ledger nor the draft.
    fn claim_kept(
        &mut self,
        jobs: impl IntoIterator<Item = &'a Job>,
        granted: &Granted,
    ) -> Claimed {
        self.close_granted_cells();
        let (draft, first) = (&mut self.trial.draft, self.ledger.given.len());
        let mut on_draft = Vec::new();
        for job in jobs {
            for Kept { row, mut claim, on } in Kept::all(draft, job, granted) {
                claim.exclusive = None;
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
        self.searches.closed_grants = self.ledger.given.len(); // A claim must close no node for good.
        Claimed { in_ledger: first..self.ledger.given.len(), on_draft }
    }

    /// Reverts [`Cycle::claim_kept`]. A search in a guaranteed shape may have granted GPUs on a node that two jobs share.
    fn give_back(&mut self, Claimed { in_ledger, on_draft }: Claimed, granted: &mut Granted) {
        if on_draft.is_empty() {
            return;
        }
        granted.catch_up(&self.ledger);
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
        let fits = ledger.queues.refuse(other.spec, other.least_gpus()).is_none()
            && [Pool::Free, Pool::Soon]
                .into_iter()
                .any(|pool| request::place(ledger, draft, &other.smallest(), pool).is_some());
        draft.rollback(before);
        !fits && obstacle(&ledger.queues, &other).is_none()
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
        self.on_allowed_models(job, |cycle, job| cycle.place_within_power(job).ok())
    }

    /// Returns false, and sets nothing aside, if the job could start but has no replacement.
    fn restart_or_keep(&mut self, job: &'a Job, granted: &mut Granted) -> bool {
        let candidate = self.trial.draft.candidate(job);
        let is_queued = job.state == JobState::Queued && job.is_eligible();
        if is_queued && obstacle(&self.ledger.queues, &candidate).is_none() {
            let Some(verdict) = self.restart_job(job, &candidate, granted) else {
                granted.catch_up(&self.ledger);
                return false;
            };
            let is_placed = matches!(verdict, Verdict::Placed(_));
            self.record_guaranteed(job.id, verdict);
            // What a job waits for may not include its own GPUs, and may still fall through.
            if is_placed {
                return true;
            }
        }
        granted.catch_up(&self.ledger);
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
            granted.catch_up(&self.ledger);
            self.for_job(job, |cycle| cycle.await_replacement(job, granted));
        }
    }

    fn await_replacement(&mut self, job: &'a Job, granted: &Granted) {
        let all = Kept::all(&mut self.trial.draft, job, granted);
        let (gpus, candidate) = (all.iter().map(Kept::gpus).sum(), self.trial.draft.candidate(job));
        let over_limit = self.on_allowed_models(&candidate, |cycle, job| {
            cycle.ledger.queues.over_limit(job.spec, job.least_gpus())
        });
        if let Some(until_ms) = job.keeps_until_ms().filter(|_| gpus > 0 && over_limit.is_none()) {
            self.record_guaranteed(job.id, Verdict::wait(Why::KeepsGpus { gpus, until_ms }));
            self.keep(job, all);
        }
    }

    /// Sets aside what a job keeps, and its replacements if it cannot start yet.
    fn keep(&mut self, job: &'a Job, all: Vec<Kept<'a>>) {
        let (view, candidate) = (self.ledger.view, self.trial.draft.candidate(job));
        let missing = kept::missing(view, job, &all);
        let from_ms = job.pauses_until_ms(view.now_ms()).unwrap_or(view.now_ms());
        let is_lent = from_ms >= view.now_ms() + LEND_MS + coming::longest_notice_ms(view);
        for kept in all {
            self.ledger.queues.give(&kept.row.spec, kept.gpus());
            // Other jobs must not use up the part of a limit that its replacements need.
            let had: u64 =
                kept.row.last_tasks.iter().map(|task| u64::from(task.gpus.count())).sum();
            self.ledger.queues.give_when_released(&kept.row.spec, had - kept.gpus());
            let Kept { claim, on, .. } = kept;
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
        granted.catch_up(&self.ledger);
        if let [kept] = &Kept::all(&mut self.trial.draft, job, granted)[..]
            && kept.row.id == job.id
            && !kept.on.is_empty()
            && !self.searches.cells.preempts_gangs()
            && let Some(found) =
                kept.restart(&self.ledger, &mut self.trial, &mut self.searches.reclaim)
        {
            return Some(self.commit(candidate, found.into()));
        }
        self.place_first(candidate)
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
    let claims = ledger.queues.guarantees(theirs, theirs.least_gpus());
    claims.iter().any(|(id, _)| !is_above(*id, own))
        && ledger.queues.guarantees(own, gpus).iter().all(|(id, _)| is_above(*id, theirs))
}
