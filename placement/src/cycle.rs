//! Runs one planning cycle. [`Cycle::run`] lists the phases of a cycle, and [`Cycle::place`] lists the passes for one
//! gang. This module and its submodules are the only code that records the results of the passes.

mod backfill;
mod cpu_jobs;
mod decisions;
mod fillers;
mod guarantees;
mod hourly;
mod promotions;
mod provisional;
mod record;
mod recovery;
mod restarts;
mod roles;
mod running;
mod verdict;
mod walk;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rowen_planted::panic_for;
use rowen_state::{
    Cluster,
    commerce::Commerce,
    model::{
        JobId,
        reasons::{Wait, Why},
    },
    scheduler::{index::End, jobs::Job, plans::Decision},
};
use rowen_topology::NodePos;

pub(crate) use self::verdict::{Placed, Verdict};
use self::{
    decisions::Decisions,
    verdict::{GuaranteePhase, Step},
};
use crate::{
    ask::{Ask, Candidate},
    book::Right,
    capacity::counts::Pool,
    fit,
    grant::{COMMIT_MS, Grants, NEVER, Placement},
    ledger::Ledger,
    panics::{Subject, blame},
    passes::{
        allocate,
        backfill::{gap, mark_gap_full, try_in_gap},
        cells::{self, Cells},
        consolidate, elsewhere,
        reclaim::{self, Found},
        request, shift, window,
    },
    power::Watts,
    reason::{self, obstacle},
    remaining::Remaining,
    reuse::Reuse,
    trial::{Proposal, Trial},
    waiting::{Considered, KeptFor, Waiting},
};

/// Selects queued jobs, given the estimates of their remaining run times.
pub(crate) type Selector<'f> = dyn Fn(&Remaining<'_>, &Job) -> bool + 'f;

/// A planning cycle in progress.
pub(crate) struct Cycle<'a> {
    pub(crate) ledger: Ledger<'a>,
    pub(crate) trial: Trial<'a>,
    decisions: Decisions,
    watts: Watts<'a>,
    searches: Searches<'a>,
    guarantees: GuaranteePhase,
    provisional: verdict::ProvisionalPhases<'a>,
    kept_for: KeptFor,
    /// The jobs that the previous cycle has considered, if this cycle is incremental.
    considered: Option<&'a Considered>,
}

/// The results of a cycle.
pub(crate) struct Finished {
    pub(crate) decisions: Vec<Decision>,
    /// `None` if the plan ended early.
    pub(crate) kept_for: Option<KeptFor>,
    /// The backfill reservations for the next cycle.
    pub(crate) waiting: Waiting,
}

/// All that decides where a job without GPUs or roles fits: its request, queue, time limit and grace period, whether it is
/// preemptible or may be, and whether it needs a port.
type CpuRequest = (Ask, String, Option<u64>, u64, [bool; 3]);

/// The state that passes keep between the gangs of one cycle.
#[derive(Default)]
struct Searches<'a> {
    cells: Cells,
    reclaim: reclaim::Searches<'a>,
    starts: shift::Starts,
    consolidations: u32,
    /// Requests that no pass could place, with the reason. The draft only gets fuller during a cycle, so most passes
    /// skip these requests.
    unplaceable: BTreeMap<Ask, Why>,
    /// The schedulable nodes of future leases, sorted by the time at which the lease takes them. Computed on first use.
    leased: Option<Vec<(u64, NodePos)>>,
    /// A job with roles is waiting for resources.
    has_waiting_roles: bool,
    /// The number of grants whose nodes are closed in `cells`.
    closed_grants: usize,
    /// By job and position of the role.
    promotions: BTreeMap<(JobId, usize), promotions::Promotions<'a>>,
    /// The jobs without GPUs that did not fit, with the result for the latest of them.
    lacking_cores: BTreeMap<CpuRequest, Wait>,
}

impl<'a> Cycle<'a> {
    /// With `previous`, the cycle reuses the results of an earlier one, and it defers bookings. Call
    /// [`Trial::complete_bookings`] before you read the timeline's periods.
    pub(crate) fn new(view: &'a Cluster, previous: Option<&'a Waiting>) -> Self {
        let mut ledger = Ledger::new(view);
        previous.into_iter().for_each(|previous| ledger.panics = previous.panics.clone());
        let reuse = previous.map(|previous| Reuse::new(previous.saved.as_deref(), view.now_ms()));
        Cycle {
            trial: Trial::new(&ledger, reuse.unwrap_or_default()),
            ledger,
            decisions: Decisions::new(view),
            watts: Watts::new(view),
            searches: Searches::default(),
            guarantees: GuaranteePhase::default(),
            provisional: Default::default(),
            kept_for: KeptFor::new(),
            considered: previous.and_then(|previous| previous.considered.as_deref()),
        }
    }

    /// Runs the work for one job, unless that has [panicked](crate::panics) before, or the plan stops the job.
    fn for_job<T>(&mut self, job: &Job, work: impl FnOnce(&mut Self) -> T) -> Option<T> {
        let subject = Subject::Job(job.id);
        let is_skipped = self.ledger.panics.skips(subject) || self.ledger.evicted.stops_job_of(job);
        (!is_skipped).then(|| blame(subject, &job.spec.name, || work(self)))
    }

    /// Runs all phases.
    pub(crate) fn run(mut self) -> Finished {
        let is_full_cycle = self.considered.is_none();
        self.ledger.view.queues().values().for_each(|queue| panic_for(&queue.spec.name));

        // 1. Shed the work above power limits, and set aside the nodes of calendar reservations and imminent leases.
        if is_full_cycle {
            (self.watts.shedding, self.watts.shed_soon) = self.watts.budget.shed();
        }
        self.book_calendar();

        // 2. Replace the nodes that gangs have lost, and restart the jobs that have kept their GPUs.
        self.recover();

        // 3. Place the replicas that restart, and the gangs that a guaranteed shape or a GPU guarantee covers.
        self.place_guaranteed(&|_, _| false);

        // 4. Place the other gangs in scheduling order, and stop provisional attempts in time for their reservations. If
        //    the plan ends early, the later phases are skipped, because the remaining gangs take precedence over them.
        if !self.place_gangs() {
            return self.finish(false);
        }
        self.interrupt_provisional();

        // 5. Assign missing spare nodes, and grow the gangs that run with fewer workers than they requested.
        if is_full_cycle {
            self.assign_spares();
            self.grow_gangs(|_, _| true);
        }

        // 6. Place the jobs without GPUs.
        if !self.place_cpu_jobs() {
            return self.finish(false);
        }

        // 7. Lend the GPUs that are idle for a backfill reservation to jobs that save a checkpoint on notice, and
        //    any idle GPUs to the jobs that may run over budget.
        if !self.start_provisional() {
            return self.finish(false);
        }

        // 8. Keep the extra replicas within the limits of their queues.
        self.enforce_limits_on_extras();

        // 9. Start filler instances and extra replicas on the remaining GPUs.
        if is_full_cycle {
            self.place_fillers();
        }
        self.finish(true)
    }

    pub(crate) fn finish(mut self, is_complete: bool) -> Finished {
        // A required replica is never shed. The next cycle chooses other work.
        let promoted = self.decisions.promoted();
        let required: BTreeSet<_> =
            promoted.filter_map(|id| self.ledger.view.jobs().get(id)?.allocation).collect();
        self.watts.shedding.allocations.retain(|id| !required.contains(id));
        // This comes last, so that the other decisions find their victims as the view shows them.
        if self.watts.shedding != Default::default() {
            self.decisions.list.push(Decision::Shed(self.watts.shedding));
        }
        let Trial { reuse, draft, .. } = self.trial;
        let (searches, saved) = (reuse.searches, reuse.save(&draft).map(Arc::new));
        Finished {
            decisions: self.decisions.list,
            kept_for: is_complete.then_some(self.kept_for),
            waiting: Waiting { considered: None, saved, searches, panics: self.ledger.panics },
        }
    }

    /// Decides whether a job starts now. If it cannot, it may receive a backfill reservation.
    pub(crate) fn consider(&mut self, candidate: &Candidate<'_>) -> Verdict {
        if let Some(verdict) = self.guarantees.verdicts.remove(&candidate.id) {
            return verdict;
        }
        if let Some(why) = obstacle(&self.ledger.book, candidate) {
            return Verdict::wait(why);
        }
        if candidate.ask.claim.gpus == 0 {
            return self.place_cpu_job(candidate);
        }
        self.on_allowed_models(candidate, |cycle, allowed| {
            cycle.place_on_some_model(candidate, allowed).unwrap_or_else(|why| {
                Verdict::Wait(Wait { start: cycle.reserve_start(allowed, &why), why })
            })
        })
    }

    /// Places a job on the GPU models that it is `allowed`, or else by preempting gangs that use the limits of the others.
    fn place_on_some_model(
        &mut self,
        job: &Candidate<'_>,
        allowed: &Candidate<'_>,
    ) -> Result<Verdict, Why> {
        self.place_within_power(allowed).or_else(|why| {
            let is_at_limit = !std::ptr::eq(job.spec, allowed.spec)
                && matches!(self.ledger.book.admit_job(job), Err(Why::OverLimit { .. }));
            is_at_limit.then(|| self.place_within_power(job).ok()).flatten().ok_or(why)
        })
    }

    /// Places a job, or sets resources aside for it. An error means that neither happened.
    fn place(&mut self, candidate: &Candidate<'_>) -> Result<Verdict, Why> {
        self.transact(candidate, |cycle| cycle.run_passes(candidate))
    }

    /// Runs the passes for one job, from the least to the most disruptive, until one succeeds.
    fn run_passes(&mut self, candidate: &Candidate<'_>) -> Result<Step<'a>, Why> {
        if candidate.spec.is_replica()
            && let Some(verdict) = self.promote_surplus(candidate)
        {
            return Ok(Step::Decided(verdict));
        }
        let (ask, is_one_gang) = (&candidate.ask, candidate.is_one_gang());
        if !is_one_gang {
            self.trial.complete_bookings(&self.ledger);
        }

        // 1. Use a guaranteed shape of the job's queue.
        if let Some(found) = self.in_shape(candidate) {
            return Ok(Step::Start(found));
        }

        // 2. Ask the book. At a queue's limit, a job can start only by preempting gangs that use that limit.
        if let Err(why) = self.ledger.book.admit_job(candidate) {
            if let Some(why) = request::never(&mut self.trial.draft, candidate) {
                return Err(why);
            }
            if let Why::OverUserLimit { queue, .. } = why
                && self.ledger.has_attempts_over_budget()
            {
                self.interrupt_own_borrowers(candidate, queue);
            }
            let at_limit = matches!(why, Why::OverLimit { .. });
            return at_limit.then(|| self.reclaim(candidate, &why)).flatten().ok_or(why);
        }
        let (ledger, draft, cells) =
            (&self.ledger, &mut self.trial.draft, &mut self.searches.cells);
        // A job that restarts already has its part of the limit that the shapes need.
        if let Some(why) = cells::confinement(ledger, draft, cells, candidate)
            && ledger.book.right_of(&ledger.book.least(candidate)) != Right::Own
        {
            return Ok(Step::Decided(self.promote(candidate).unwrap_or(Verdict::wait(why))));
        }

        // Passes that ignore the gang's time limit and queue cannot succeed if they failed for an equal request.
        let failed = self.searches.unplaceable.get(ask).filter(|_| is_one_gang).cloned();
        let is_untried = failed.is_none();
        let largest =
            Candidate { ask: self.largest_request(candidate, Pool::Evicted), ..*candidate };

        // A replica that finds no free GPUs swaps places with an extra one, which it would otherwise preempt.
        if candidate.spec.is_replica()
            && let Some(verdict) = self.promote(candidate)
        {
            return Ok(Step::Decided(verdict));
        }

        // 3. Avoid nodes on which the job has failed, suspect nodes, and the nodes of future leases.
        if is_untried && let Some(found) = self.elsewhere(&largest) {
            return Ok(Step::Start(found.into()));
        }

        // 4. Use free resources, or preempt fillers.
        if let Some(found) = self.beside_gangs(candidate, is_untried.then_some(&largest)) {
            return Ok(Step::Start(found));
        }

        // 5. Start with fewer workers on free GPUs, if the job allows that.
        if is_untried && ask.least < largest.ask.workers {
            let fewer = self.largest_request(candidate, Pool::Free);
            if let Some(found) = allocate::allocate(&mut self.trial.draft, &fewer) {
                return Ok(Step::Start(found.into()));
            }
        }

        // 6. Earmark resources that are already being released.
        if is_untried && let Some(why) = self.earmark(candidate) {
            return Ok(Step::Decided(Verdict::wait(why)));
        }

        // 7. Move running gangs that have opted in.
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        let searches = &mut self.searches.consolidations;
        if is_untried
            && let Some(found) = consolidate::consolidate(ledger, trial, searches, candidate)
        {
            return Ok(Step::Start(found));
        }

        // 8. Preempt other gangs.
        let why = failed
            .unwrap_or_else(|| request::why_not(&self.ledger, &mut self.trial.draft, candidate));
        if let Some(step) = self.reclaim(candidate, &why) {
            return Ok(step);
        }
        if !is_one_gang {
            self.searches.has_waiting_roles |= !reason::is_never(&why);
        } else if is_untried {
            self.searches.unplaceable.insert(*ask, why.clone());
        }
        Err(why)
    }

    /// Runs the passes that disturb no running gang. `untried` is the job's largest request, unless only backfilling can
    /// succeed.
    fn beside_gangs(
        &mut self,
        job: &Candidate<'_>,
        untried: Option<&Candidate<'_>>,
    ) -> Option<Proposal<'a>> {
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        let now =
            |trial: &mut Trial<'_>, pool| request::place(ledger, &mut trial.draft, untried?, pool);

        // Use free resources.
        if let Some(found) = now(trial, Pool::Free) {
            return Some(found.into());
        }

        // Relocate a gang that starts in this plan.
        if let Some(job) = untried.filter(|job| job.ask.claim.gpus > 0)
            && let Some(found) = shift::shift(ledger, trial, &mut self.searches.starts, job)
        {
            return Some(found);
        }

        // Backfill resources whose reservations begin after the job's time limit. Then try both ways by preempting fillers.
        let Some(gap) = gap(ledger, trial, job) else {
            return now(trial, Pool::Soon).map(Proposal::from);
        };
        let found = try_in_gap(ledger, trial, job, &gap, Pool::Free)
            .or_else(|| now(trial, Pool::Soon))
            .or_else(|| try_in_gap(ledger, trial, job, &gap, Pool::Soon));
        if found.is_none() && job.is_one_gang() {
            mark_gap_full(trial, gap);
        }
        found.map(Proposal::from)
    }

    /// Runs `step` for the gang, restricted to the GPU models that its queue's limits allow. What the gang keeps of those
    /// limits is available to it.
    fn on_allowed_models<T>(
        &mut self,
        candidate: &Candidate<'_>,
        step: impl FnOnce(&mut Self, &Candidate<'_>) -> T,
    ) -> T {
        self.with_keep_of(candidate.id, |cycle| {
            let (book, demand) = (&cycle.ledger.book, cycle.ledger.book.least(candidate));
            let guaranteed = cycle.guarantees.is_active.then(|| book.on_guaranteed_model(&demand));
            if let Some(spec) = guaranteed.flatten().or_else(|| book.without_full_models(&demand)) {
                let ask = cycle.trial.draft.ask(&spec, candidate.ask.waits);
                // If the other models can never hold the gang, it waits for the limit.
                let narrowed = Candidate { spec: &spec, ask, ..*candidate };
                if request::never(&mut cycle.trial.draft, &narrowed).is_none() {
                    return step(cycle, &narrowed);
                }
            }
            step(cycle, candidate)
        })
    }

    /// The gang's request, reduced to the available capacity and to what the book admits.
    fn largest_request(&mut self, candidate: &Candidate<'_>, pool: Pool) -> Ask {
        let (draft, ask) = (&mut self.trial.draft, candidate.ask);
        let largest = fit::largest_request(draft, &ask, pool);
        if largest.workers <= ask.least {
            return largest; // The smallest size has been admitted.
        }
        match self.ledger.book.most_workers(candidate, largest.workers, None).unwrap_or(ask.least) {
            workers if workers == largest.workers => largest,
            workers => fit::largest_request(draft, &ask.at_most(workers), pool),
        }
    }

    /// Tries a gang without the nodes that it should avoid.
    fn elsewhere(&mut self, candidate: &Candidate<'_>) -> Option<Placement> {
        let (view, draft, ask) = (self.ledger.view, &mut self.trial.draft, &candidate.ask);
        let all = self.searches.leased.get_or_insert_with(|| {
            let mut all: Vec<_> = window::promised(view).collect();
            all.sort_unstable();
            all
        });
        let until_ms = End::of_new(candidate.spec, view.now_ms() + COMMIT_MS).unwrap_or(NEVER);
        let mut leased = &all[..all.partition_point(|(take_ms, _)| *take_ms < until_ms)];
        if !leased.is_empty() {
            draft.count(&ask.claim, Pool::Soon);
            if !fit::fits(draft, ask, draft.counted(&ask.claim, Pool::Soon)) {
                leased = &[];
            }
        }
        self.decisions.avoided_nodes += leased.len();
        if candidate.retry.is_none()
            && ask.claim.max_risk.is_none()
            && leased.is_empty()
            && draft.suspects().is_empty()
        {
            return None;
        }
        request::if_accepted(&self.ledger, draft, candidate, |draft| {
            request::each_gang(&self.ledger, draft, candidate, Pool::Soon, |draft, gang, _| {
                elsewhere::elsewhere(draft, gang, &gang.ask, leased)
            })
        })
    }

    /// Tries to preempt other gangs for a gang that would otherwise wait for the reason `why`.
    fn reclaim(&mut self, candidate: &Candidate<'_>, why: &Why) -> Option<Step<'a>> {
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        let verdict =
            match reclaim::reclaim(ledger, trial, &mut self.searches.reclaim, candidate, why)? {
                Found::Place(placement) => return Some(Step::Start(placement.into())),
                // Nothing is set aside for a buyer, who pays only while the job runs.
                _ if Commerce::yields_to_training(self.ledger.view, candidate.spec) => return None,
                Found::QueueWaits => {
                    let demand = self.ledger.book.least(candidate);
                    self.ledger.book.keep_until_released(&demand);
                    self.kept_for.insert(candidate.id, Grants::default());
                    Verdict::wait(why.clone())
                }
                Found::Later(booking) => self.reserve_after_minimum_run(candidate, booking, why),
            };
        Some(Step::Decided(verdict))
    }
}
