//! Runs one planning cycle. This module defines the order of gangs and passes, and is the only place that records the
//! results of the passes.

mod guarantees;

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{Cluster, Decision, End, Feature, Job, JobId, JobSpec, NodeId, Start, Wait, Why};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate, Claim},
    capacity::{counts::Pool, draft::Draft},
    fit,
    grant::{COMMIT_MS, Given, Grant, NEVER, Placement},
    ledger::Ledger,
    passes::{
        allocate,
        backfill::{self, Planned},
        cells::{self, Cells},
        coming::{self, Waits},
        consolidate,
        cpu::CpuRooms,
        earmark, elsewhere, fill, grow,
        reclaim::{self, Found},
        shift, spare, swap, window,
    },
    queues::order::Order,
    reason,
    remaining::Remaining,
    timeline::periods::{Booking, UNKNOWN},
    trial::{NextAttempt, Proposal, Shifted, Trial},
    waiting::{KeptFor, MAX_DECISIONS, Waiting},
};

/// Avoiding the nodes of future leases takes time for each gang and node, so a plan ends after this many.
const MAX_AVOIDED: usize = 100_000;

/// Selects queued jobs, given how long each still runs.
pub(crate) type Selector<'f> = dyn Fn(&Remaining<'_>, &Job) -> bool + 'f;

/// One planning cycle under way.
pub(crate) struct Cycle<'a> {
    pub(crate) ledger: Ledger<'a>,
    pub(crate) trial: Trial<'a>,
    decisions: Vec<Decision>,
    /// What passes know from earlier searches of the cycle.
    cells: Cells,
    reclaim: reclaim::Searches<'a>,
    starts: shift::Starts,
    consolidations: u32,
    /// Asks for which no pass found room, and why. A draft only gets fuller within a cycle, because failed tries are rolled back. So
    /// they need no second look.
    stuck: BTreeMap<Ask, Why>,
    /// The verdicts on gangs that a guarantee covers, which are tried before all others.
    early: BTreeMap<JobId, Verdict>,
    /// These gangs, in the order in which they got their places. A later one may stand where a job gave way to an earlier one.
    early_order: Vec<JobId>,
    /// These gangs are being tried. No later gang may shift them.
    is_early: bool,
    kept_for: KeptFor,
    /// A gang that lost a node gives up its other places. The next cycle gives them away.
    lets_go: bool,
    /// Gangs that an earlier cycle looked at. `None`: all are to be looked at.
    waiting: Option<&'a Waiting>,
    /// It is worked out for the first job without GPUs.
    cpu_rooms: Option<CpuRooms>,
    /// How many queued tasks each array still has that got something in this plan. `None`: no others come after them.
    array_rows: BTreeMap<JobId, Option<usize>>,
    /// It is the turn of an array task that gets its row only when this plan is carried out.
    needs_rows: bool,
    /// The open nodes that leases will take, by the time at which they do. It is worked out for the first gang.
    promised: Option<Vec<(u64, NodePos)>>,
    /// How many of these nodes were closed for gangs in total.
    avoided: usize,
}

/// What becomes of one gang in this cycle.
pub(crate) enum Verdict {
    /// It starts, or GPUs are held for it until its victims have left.
    Placed(Placed),
    Wait(Wait),
}

/// A gang that gets GPUs.
pub(crate) struct Placed {
    pub(crate) placement: Placement,
    /// Nodes that are kept beside it.
    pub(crate) spares: Vec<NodeId>,
    /// Decisions that the plan must contain before the one on this gang.
    pub(crate) before: Vec<Decision>,
}

impl Verdict {
    fn wait(why: Why) -> Verdict {
        Verdict::Wait(Wait { why, start: Start::Unknown })
    }
}

impl<'a> Cycle<'a> {
    /// `waiting`: only the jobs that were submitted since are to be looked at.
    pub(crate) fn new(view: &'a Cluster, waiting: Option<&'a Waiting>) -> Self {
        let ledger = Ledger::new(view);
        Cycle {
            trial: Trial::new(&ledger),
            ledger,
            decisions: Vec::with_capacity(view.queue_len().min(MAX_DECISIONS)),
            cells: Cells::default(),
            reclaim: reclaim::Searches::default(),
            starts: shift::Starts::default(),
            consolidations: 0,
            stuck: BTreeMap::new(),
            early: BTreeMap::new(),
            early_order: Vec::new(),
            is_early: false,
            kept_for: KeptFor::new(),
            lets_go: false,
            cpu_rooms: None,
            array_rows: BTreeMap::new(),
            needs_rows: false,
            promised: None,
            avoided: 0,
            waiting,
        }
    }

    /// Decides everything that can be decided now. With the gangs for which GPUs are kept, unless the plan was full too soon.
    pub(crate) fn run(mut self) -> (Vec<Decision>, Option<KeptFor>) {
        let mut all = self.gangs();
        if all && self.waiting.is_none() {
            self.spare();
            self.grow();
        }
        all = all && self.cpu_jobs();
        if all && self.waiting.is_none() {
            self.unbook();
            let most = MAX_DECISIONS.saturating_sub(self.decisions.len());
            let filled = fill::fill(&self.ledger, &mut self.trial, most);
            self.decisions.extend(filled);
        }
        (self.decisions, all.then_some(self.kept_for))
    }

    /// Tries every queued gang. False if the plan was full before the end of the queue, or if some gang gives up GPUs: then fillers get
    /// nothing, because gangs that were not tried come first.
    fn gangs(&mut self) -> bool {
        let mut written = None;
        let all = self.walk(|cycle, job| {
            if cycle.is_full() || cycle.lets_go {
                return false;
            }
            if written.get_or_insert_with(|| cycle.write_early()).contains(&job.id) {
                return true;
            }
            if cycle.is_full() {
                return false;
            }
            if cycle.cells.sends_away() && !cycle.early.contains_key(&job.id) {
                return true; // what guests leave behind may be enough for it, but only once they got their notice
            }
            let candidate = cycle.trial.draft.candidate(job);
            let verdict = cycle.consider(&candidate);
            let known = cycle.waiting.is_some_and(|waiting| waiting.knows(job.id));
            // Why it waits was said when all gangs were looked at.
            if !(known && matches!(verdict, Verdict::Wait(_))) {
                cycle.decide(job, verdict);
            }
            true
        });
        all && !self.needs_rows && !self.lets_go && !self.cells.sends_away()
    }

    /// Tries every queued job without GPUs. False if the plan was full before the last one.
    fn cpu_jobs(&mut self) -> bool {
        let view = self.ledger.view;
        if view.cpu_queue().next().is_none() {
            return true;
        }
        self.ledger.queues.charge_running_cpu_jobs();
        let mut order = Order::of(view, &self.ledger.remaining, view.cpu_queue());
        while let Some(job) = order.next(&self.ledger.queues) {
            if self.is_full() {
                return false;
            }
            let candidate = self.trial.draft.candidate(job);
            let verdict = self.consider(&candidate);
            self.decide(job, verdict);
        }
        !self.needs_rows
    }

    /// The one pass for a job without GPUs.
    fn without_gpus(&mut self, candidate: &Candidate<'_>) -> Verdict {
        let (view, draft) = (self.ledger.view, &mut self.trial.draft);
        let rooms = self.cpu_rooms.get_or_insert_with(|| {
            let given = self.ledger.given.iter().flat_map(|given| given.reach(draft));
            // A gang that wants its nodes for itself could never start if such jobs kept coming there.
            let alone = |id: &JobId| {
                view.jobs().get(*id).is_some_and(|job| job.spec.shape.nodes.exclusive.is_some())
            };
            let kept = self.kept_for.iter().filter(|(id, _)| alone(id)).flat_map(|(_, on)| on);
            CpuRooms::new(draft, &given.chain(kept.map(|grant| grant.pos)).collect())
        });
        match rooms.place(draft, candidate) {
            Ok(placement) => {
                self.ledger.given.push(Given::of(candidate, &placement, view.now_ms()));
                self.ledger.queues.give_places(candidate.spec, &placement);
                Verdict::Placed(Placed { placement, spares: Vec::new(), before: Vec::new() })
            }
            Err(wait) => Verdict::Wait(wait),
        }
    }

    /// Counts that a task of an array has got its places.
    fn count_task(&mut self, array: JobId) {
        let rows = self
            .array_rows
            .entry(array)
            .or_insert_with(|| self.ledger.view.tasks_before_more(array));
        if let Some(rows) = rows {
            *rows -= 1;
            self.needs_rows |= *rows == 0;
        }
    }

    fn is_full(&self) -> bool {
        self.decisions.len() >= MAX_DECISIONS
            || self.needs_rows
            || (self.avoided > MAX_AVOIDED && !self.decisions.is_empty())
    }

    /// Goes through the queued jobs in the order in which they are tried, until `step` says no. Then it is false.
    pub(crate) fn walk(&mut self, step: impl FnMut(&mut Self, &'a Job) -> bool) -> bool {
        self.begin(&|_, _| false);
        self.walk_rest(step)
    }

    /// Does all that comes before the scheduling order. `is_behind` selects gangs whose guarantees are left for later.
    /// Returns the queues whose first waiting gang has not started.
    fn begin(&mut self, is_behind: &Selector<'_>) -> BTreeSet<&'a str> {
        for (booking, until_ms) in window::bookings(self.ledger.view) {
            self.book(booking, JobId::default(), until_ms, &Claim::ONE_GPU);
        }
        self.swap();
        self.is_early = true;
        self.send_home();
        let blocked = self.honor_guarantees(is_behind);
        self.is_early = false;
        blocked
    }

    fn walk_rest(&mut self, mut step: impl FnMut(&mut Self, &'a Job) -> bool) -> bool {
        let mut order = self.order();
        while let Some(job) = order.next(&self.ledger.queues) {
            if !step(self, job) {
                return false;
            }
        }
        true
    }

    /// The queued gangs that this cycle looks at.
    fn order(&self) -> Order<'a> {
        let waiting = self.waiting;
        let concerned = move |id| waiting.is_none_or(|waiting| waiting.concerns(id));
        Order::new(self.ledger.view, &self.ledger.remaining, concerned)
    }

    /// Tries the gangs of the queue before the first one for which `until` says yes, without keeping decisions.
    pub(crate) fn gangs_before(&mut self, until: impl Fn(&Remaining<'_>, &Job) -> bool) {
        self.begin(&|_, _| false);
        self.rest_before(&until);
    }

    /// Decides on a job that is not submitted. `is_behind` selects the gangs that it would go before.
    pub(crate) fn consider_new(&mut self, spec: &JobSpec, is_behind: &Selector<'_>) -> Verdict {
        let is_first = !self.begin(is_behind).contains(spec.queue.as_str());
        let candidate = self.trial.draft.new_candidate(spec);
        if is_first && !spec.resources.is_cpu_only() && self.may_honor_guarantees() {
            self.is_early = true;
            let verdict = self.by_guarantee(&candidate);
            self.is_early = false;
            if let Some(verdict) = verdict {
                return verdict;
            }
        }
        self.rest_before(is_behind);
        self.consider(&candidate)
    }

    fn rest_before(&mut self, until: &Selector<'_>) {
        self.walk_rest(|cycle, job| {
            let before = !until(&cycle.ledger.remaining, job);
            if before {
                let candidate = cycle.trial.draft.candidate(job);
                cycle.consider(&candidate);
            }
            before
        });
    }

    /// Decides whether a job starts now, and otherwise when.
    pub(crate) fn consider(&mut self, candidate: &Candidate<'_>) -> Verdict {
        if let Some(why) = obstacle(self.ledger.view, candidate) {
            return Verdict::wait(why);
        }
        if candidate.ask.claim.gpus == 0 {
            return self.without_gpus(candidate);
        }
        if let Some(verdict) = self.early.remove(&candidate.id) {
            return verdict;
        }
        self.on_open_models(candidate, |cycle, candidate| {
            let placed = cycle.place(candidate);
            placed.unwrap_or_else(|why| {
                Verdict::Wait(Wait { start: cycle.plan_start(candidate, &why), why })
            })
        })
    }

    /// Runs `step` for the gang without the GPU models that limits keep from it.
    fn on_open_models<T>(
        &mut self,
        candidate: &Candidate<'_>,
        step: impl FnOnce(&mut Self, &Candidate<'_>) -> T,
    ) -> T {
        let (queues, spec, gpus) =
            (&self.ledger.queues, candidate.spec, candidate.ask.least_gpus());
        let guaranteed = self.is_early.then(|| queues.on_guaranteed_model(spec, gpus)).flatten();
        if let Some(spec) = guaranteed.or_else(|| queues.without_full_models(spec, gpus)) {
            let ask = self.trial.draft.ask(&spec, candidate.ask.waits);
            // If the other models can never hold the gang, it waits for the limit.
            if reason::never(&mut self.trial.draft, &ask).is_none() {
                return step(self, &Candidate { spec: &spec, ask, ..*candidate });
            }
        }
        step(self, candidate)
    }

    /// The passes for one gang, the least disruptive first. The first pass that finds something decides. An error means
    /// that nothing was given to the gang or kept for it.
    fn place(&mut self, candidate: &Candidate<'_>) -> Result<Verdict, Why> {
        let (ledger, trial, ask) = (&self.ledger, &mut self.trial, &candidate.ask);
        let least = ask.with(ask.least);
        if ledger.view.has_cells()
            && let Some(found) = cells::place(ledger, trial, &mut self.cells, candidate)
        {
            return Ok(self.commit(candidate, found));
        }
        if let Some(why) = ledger.queues.refuse(candidate.spec, least.gpus()) {
            let at_limit = matches!(why, Why::OverLimit { .. });
            return at_limit.then(|| self.reclaim(candidate, &why)).flatten().ok_or(why);
        }
        if let Some(why) = cells::stay(ledger, &trial.draft, &mut self.cells, candidate) {
            return Ok(Verdict::wait(why));
        }
        let known = self.stuck.get(ask).cloned();
        let new = known.is_none();
        if let Some(found) = self.at_once(candidate, new) {
            return Ok(self.commit(candidate, found));
        }
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        if new && let Some((why, on)) = earmark::earmark(&mut trial.draft, &least) {
            let now_ms = self.ledger.view.now_ms();
            self.kept_for.insert(candidate.id, on.clone());
            self.give(Given::kept(candidate, on, now_ms));
            self.ledger.queues.reserve(candidate.id, candidate.spec, least.gpus(), now_ms);
            return Ok(Verdict::wait(why));
        }
        let moves = &mut self.consolidations;
        if new && let Some(found) = consolidate::consolidate(ledger, trial, moves, candidate) {
            return Ok(self.commit(candidate, found));
        }
        let why = known.unwrap_or_else(|| reason::why_not(&mut self.trial.draft, ask));
        if let Some(verdict) = self.reclaim(candidate, &why) {
            return Ok(verdict);
        }
        if new {
            self.stuck.insert(*ask, why.clone());
        }
        Err(why)
    }

    /// The passes that need no other gang to leave or to move. Each is tried beside all bookings, then beside those that begin only after
    /// the gang has ended. `new`: the ask is not known to be stuck beside all bookings.
    fn at_once(&mut self, candidate: &Candidate<'_>, new: bool) -> Option<Proposal<'a>> {
        let sized = self.sized(candidate, Pool::Evicted);
        if new && let Some(found) = self.elsewhere(candidate, &sized) {
            return Some(found.into());
        }
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        if new && let Some(found) = allocate::allocate(&mut trial.draft, &sized) {
            return Some(found.into());
        }
        if new && let Some(found) = shift::shift(ledger, trial, &mut self.starts, &sized) {
            return Some(found);
        }
        let gap = backfill::gap(ledger, trial, candidate);
        let evicting =
            |draft: &mut Draft<'_>, ask: &Ask| coming::evicting(draft, ask, Waits::ForAll);
        let slip = |trial: &mut Trial<'a>, pass: fn(&mut Draft<'_>, &Ask) -> Option<Placement>| {
            backfill::slip(ledger, trial, candidate, gap.as_ref()?, pass)
        };
        if let Some(found) = slip(trial, allocate::allocate) {
            return Some(found.into());
        }
        if new && let Some(found) = evicting(&mut trial.draft, &sized) {
            return Some(found.into());
        }
        if let Some(found) = slip(trial, evicting) {
            return Some(found.into());
        }
        if let Some(gap) = gap {
            backfill::give_up(trial, gap);
        }
        if new && candidate.ask.least < sized.workers {
            let fewer = self.sized(candidate, Pool::Free);
            return allocate::allocate(&mut self.trial.draft, &fewer).map(Proposal::from);
        }
        None
    }

    /// What the gang asks for, with as many workers as there is room for and as its queue may have.
    fn sized(&mut self, candidate: &Candidate<'_>, pool: Pool) -> Ask {
        let sized = fit::sized(&mut self.trial.draft, &candidate.ask, pool);
        match self.ledger.queues.refuse(candidate.spec, sized.gpus()) {
            None => sized,
            Some(_) => candidate.ask.with(candidate.ask.least), // so many its queue may have
        }
    }

    /// Tries a gang without the nodes that it should avoid.
    fn elsewhere(&mut self, candidate: &Candidate<'_>, ask: &Ask) -> Option<Placement> {
        let (view, draft) = (self.ledger.view, &mut self.trial.draft);
        let promised = self.promised.get_or_insert_with(|| {
            let mut promised: Vec<_> =
                window::promised(view).filter(|_| view.has(Feature::LeasePreemption)).collect();
            promised.sort_unstable();
            promised
        });
        let until_ms = End::of_new(candidate.spec, view.now_ms() + COMMIT_MS).unwrap_or(NEVER);
        let mut leased = &promised[..promised.partition_point(|(take_ms, _)| *take_ms < until_ms)];
        if !leased.is_empty() {
            draft.count(&ask.claim, Pool::Soon);
            if !fit::fits(draft, ask, draft.counted(&ask.claim, Pool::Soon)) {
                leased = &[];
            }
        }
        self.avoided += leased.len();
        elsewhere::elsewhere(draft, candidate, ask, leased)
    }

    /// Tries to preempt other gangs for a gang that waits for the reason `why`.
    fn reclaim(&mut self, candidate: &Candidate<'_>, why: &Why) -> Option<Verdict> {
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        Some(match reclaim::reclaim(ledger, trial, &mut self.reclaim, candidate)? {
            Found::Place(placement) => self.commit(candidate, placement.into()),
            Found::QueueWaits => {
                self.ledger.queues.give(candidate.spec, candidate.ask.least_gpus());
                self.kept_for.insert(candidate.id, Vec::new());
                Verdict::wait(why.clone())
            }
            Found::Later(mut booking) => {
                let why = booking.after.take().map_or(why.clone(), Why::AwaitsMinimumRun);
                let start = backfill::said(ledger, &booking).map_or(Start::Kept, Start::By);
                let until_ms = End::of_new(candidate.spec, booking.start_ms).unwrap_or(NEVER);
                trial.update_timeline(ledger);
                self.keep(candidate, Planned { start, booking: Some((booking, until_ms)) }, true);
                Verdict::Wait(Wait { why, start })
            }
        })
    }

    /// Plans the start of a gang that waits for the reason `why`, if it is one of the first, and keeps GPUs for it.
    fn plan_start(&mut self, candidate: &Candidate<'_>, why: &Why) -> Start {
        let (ledger, spec, gpus) = (&self.ledger, candidate.spec, candidate.ask.least_gpus());
        // A user who is at the limit gets one reservation, so that the user's other jobs do not use up those of the queue.
        let is_users = matches!(why, Why::OverUserLimit { .. } | Why::LimitReserved(_))
            && ledger.queues.waits_for_user(spec, gpus);
        if reason::is_never(why)
            || !backfill::is_first(ledger, candidate)
            || (is_users && ledger.queues.user_has_reservation(spec))
            || ledger.queues.can_never_allow(spec, gpus)
        {
            return Start::Unknown;
        }
        let from_ms = ledger.queues.allowed_from_ms(spec, gpus);
        let planned = if from_ms < UNKNOWN {
            let opens_ms = cells::opens_ms(&self.trial.draft, &mut self.cells, candidate);
            let among = self.cells.kept_for(candidate.id);
            backfill::plan_start(ledger, &mut self.trial, candidate, (from_ms, opens_ms), among)
        } else {
            // No nodes are booked, because the jobs that return GPUs to the limit also leave their nodes.
            let is_kept = ledger.view.has(Feature::LimitReservations)
                && (is_users || !ledger.bookings.without_start.contains(&spec.queue))
                && reason::never(&mut self.trial.draft, &candidate.ask).is_none();
            is_kept.then_some(Planned { start: Start::Kept, booking: None })
        };
        let Some(planned) = planned else { return Start::Unknown };
        let start = planned.start;
        self.keep(candidate, planned, !is_users);
        start
    }

    /// Writes down the backfill reservation of a gang. `counts`: it is one of the few that its queue gets.
    fn keep(
        &mut self,
        candidate: &Candidate<'_>,
        Planned { start, booking }: Planned,
        counts: bool,
    ) {
        let (queue, Ledger { bookings, queues, .. }) = (&candidate.spec.queue, &mut self.ledger);
        let start_ms = match (&booking, start) {
            (Some((booking, _)), _) => booking.start_ms,
            (None, Start::By(start)) => start.by_ms,
            (None, _) => UNKNOWN,
        };
        queues.reserve(candidate.id, candidate.spec, candidate.ask.least_gpus(), start_ms);
        if counts {
            queues.serve(queue);
            *bookings.of_queue[backfill::kind(&candidate.ask)].entry(queue.clone()).or_default() +=
                1;
            if start == Start::Kept {
                bookings.without_start.insert(queue.clone());
            }
        }
        let on = booking.as_ref().map(|(booking, _)| booking.on.clone());
        self.kept_for.insert(candidate.id, on.unwrap_or_default());
        if let Some((booking, until_ms)) = booking {
            bookings.planned += 1;
            self.book(booking, candidate.id, until_ms, &candidate.ask.claim.whole());
        }
    }

    /// Writes down what a pass found for a gang, and everything that follows from it. The gang is on the draft already.
    fn commit(&mut self, candidate: &Candidate<'_>, found: Proposal<'a>) -> Verdict {
        let Proposal { placement, moves, yields, shifted, at_home } = found;
        let now_ms = self.ledger.view.now_ms();
        if let Some(shifted) = shifted {
            self.shift(shifted);
        }
        if !yields.is_empty() {
            // A job that gives up its places now gets no other node in the place of a lost one.
            let gone = |job: &JobId| yields.contains(job);
            self.decisions.retain(|one| !matches!(one, Decision::Swap { job, .. } if gone(job)));
        }
        let give_way = |job| Decision::Yield { job, to: candidate.id, why: Why::NotGuaranteed };
        let mut before: Vec<Decision> = yields.iter().copied().map(give_way).collect();
        for one in moves {
            let (job, placement) = (one.job, one.placement);
            self.ledger.queues.give(&job.spec, one.ask.gpus());
            job.allocation.into_iter().for_each(|own| self.ledger.evicted.moves(own));
            self.trial.timeline.periods.evict(job.id);
            let mover = Candidate::placed_before(job, one.ask);
            self.give(Given::of(&mover, &placement, now_ms));
            let (places, victims) = (placement.places, placement.victims);
            let why = Why::MovesFor(candidate.id);
            before.push(Decision::Move { job: job.id, places, victims, why });
        }
        for victim in &placement.victims {
            if let Some(job) = self.ledger.evicted.leaves(self.ledger.view, *victim) {
                self.trial.timeline.periods.evict(job);
            }
        }
        let starts = placement.victims.is_empty();
        // Spare nodes lie near the gang, and it stays where its queue is guaranteed a shape. A shift to another GPU model
        // would change what counts toward its queue's quotas.
        if starts
            && !at_home
            && !self.is_early
            && !self.ledger.queues.counts_models(candidate.spec)
            && candidate.spec.shape.spares == 0
            && candidate.retry.is_none()
            && candidate.ask.claim.max_risk.is_none()
        {
            self.starts.note(&candidate.ask, &placement, self.ledger.given.len());
        }
        self.give(Given::of(candidate, &placement, now_ms + placement.notice_ms));
        self.ledger.queues.give_places(candidate.spec, &placement);
        let mut spares = Vec::new();
        if candidate.spec.shape.spares > 0 {
            let on = placement.on.iter().map(|grant| (grant.pos, grant.workers)).collect();
            spares = self.keep_spares(candidate, &on, &[]);
        }
        Verdict::Placed(Placed { placement, spares, before })
    }

    /// An earlier start of this plan stands elsewhere.
    fn shift(&mut self, Shifted { at, elsewhere }: Shifted) {
        let given = &mut self.ledger.given[at];
        given.on = elsewhere.on;
        self.trial.timeline.periods.forget_given();
        self.trial.lifted.forget();
        let shifted = given.job;
        let mut decisions = self.decisions.iter_mut().rev();
        let start = decisions.find_map(|decision| match decision {
            Decision::Start { job, places, why } if *job == shifted => Some((places, why)),
            _ => None,
        });
        if let Some((places, why)) = start {
            (*places, *why) = (elsewhere.places, elsewhere.why);
        }
    }

    /// Writes down what a gang got, for the timeline and for other drafts.
    fn give(&mut self, given: Given) {
        if self.ledger.bookings.all.is_empty() {
            return self.ledger.given.push(given);
        }
        let nodes: Vec<NodePos> = given.on.iter().map(|grant| grant.pos).collect();
        self.ledger.given.push(given);
        self.trial.update_timeline(&self.ledger);
        nodes.into_iter().for_each(|pos| self.charge(pos));
    }

    /// Keeps GPUs for a job from the booking's start on, until `until_ms` at the latest.
    fn book(&mut self, booking: Booking, job: JobId, until_ms: u64, claim: &Claim) {
        let number = self.ledger.bookings.all.len();
        let Trial { draft, timeline, .. } = &mut self.trial;
        timeline.periods.book(draft, &booking, (job, number, until_ms), claim);
        for Grant { pos, gpus, .. } in &booking.on {
            self.trial.draft.book(*pos, *gpus, 0, 0);
            self.charge(*pos);
        }
        self.ledger.bookings.all.push(booking);
    }

    /// Keeps as many cores and memory of a node unclaimed as all bookings need there. A gang that ends before a booking begins gives its
    /// own back by then.
    fn charge(&mut self, pos: NodePos) {
        let Trial { draft, timeline, .. } = &mut self.trial;
        timeline.charged.update(draft, &timeline.periods, pos, NEVER);
    }

    /// Looks for other nodes for gangs that lost some, the oldest job first.
    fn swap(&mut self) {
        let view = self.ledger.view;
        for job in view.lacking().filter(|job| !view.is_unsure_of(job.id)) {
            if self.is_full() {
                return;
            }
            if let Some(next) = swap::swap(&self.ledger, &mut self.trial, job) {
                self.lets_go |= matches!(next.decision, Decision::Wait { .. });
                self.next_attempt(job, next);
            }
        }
    }

    /// Looks for larger places for gangs that run with fewer workers than they asked for, the oldest job first.
    fn grow(&mut self) {
        for job in self.ledger.view.growing() {
            if self.is_full() {
                return;
            }
            if let Some(next) = grow::grow(&self.ledger, &mut self.trial, job) {
                self.next_attempt(job, next);
            }
        }
    }

    /// Writes down a decision on a gang that already has GPUs.
    fn next_attempt(&mut self, job: &Job, next: NextAttempt) {
        if let Some((given, more_gpus)) = next.given {
            self.ledger.queues.give(&job.spec, more_gpus);
            self.give(given);
        }
        self.decisions.push(next.decision);
    }

    /// Looks for spare nodes for gangs that have too few, the oldest job first.
    fn spare(&mut self) {
        let view = self.ledger.view;
        if view.sparing().next().is_none() || self.is_gang_waiting_for_gpus() {
            return;
        }
        for job in view.sparing() {
            if self.is_full() {
                return;
            }
            let Some(on) = spare::nodes_of(&self.ledger, job) else { continue };
            let ask = self.trial.draft.ask(&job.spec, false);
            let candidate = Candidate::placed_before(job, ask);
            let nodes = self.keep_spares(&candidate, &on, &job.spares);
            self.decisions.extend(spares_of(job.id, nodes));
        }
    }

    /// Whether GPUs that come free may let a gang start. One after the other they would become spare nodes before they are enough for it.
    fn is_gang_waiting_for_gpus(&mut self) -> bool {
        let draft = &mut self.trial.draft;
        self.stuck.keys().any(|ask| reason::never(draft, ask).is_none())
    }

    /// Keeps spare nodes beside a gang with so many workers on each of its nodes, which has some already.
    fn keep_spares(
        &mut self,
        candidate: &Candidate<'_>,
        on: &BTreeMap<NodePos, u32>,
        have: &[NodeId],
    ) -> Vec<NodeId> {
        let mut nodes = Vec::new();
        for spare in spare::beside(&self.ledger, &mut self.trial, candidate, on, have) {
            for Grant { pos, gpus, .. } in &spare.on {
                self.ledger.queues.give(candidate.spec, gpus.count().into());
                self.cells.close([*pos]);
                nodes.push(self.trial.draft.rooms().node(*pos));
            }
            self.give(spare);
        }
        nodes
    }

    /// Makes a draft for fillers. They may have what is booked for later, and spare nodes, because they leave within their notice.
    fn unbook(&mut self) {
        let view = self.ledger.view;
        if view.fillers().is_empty() {
            return;
        }
        if let Some(draft) = self.unbooked() {
            self.trial.draft = draft;
        }
        let draft = &mut self.trial.draft;
        let mut spares = view.spares().peekable();
        if spares.peek().is_none() {
            return;
        }
        let used = self.ledger.given.iter().flat_map(|given| given.reach(draft));
        let used: BTreeSet<NodePos> = used.collect();
        for pos in spares.filter_map(|(node, _)| view.pos_of(node)) {
            let closed = view.is_taken_whole(view.node_at(pos), &[]);
            if !used.contains(&pos) && !closed {
                draft.open(pos);
            }
        }
    }

    /// A draft with everything that the cycle gave, without bookings. `None`: there are none.
    pub(crate) fn unbooked(&self) -> Option<Draft<'a>> {
        if self.ledger.bookings.all.is_empty() {
            return None;
        }
        let mut draft = Draft::new(self.ledger.view);
        self.ledger.given.iter().for_each(|given| given.put_on(&mut draft));
        Some(draft)
    }

    /// Writes the decision on a gang.
    fn decide(&mut self, job: &Job, verdict: Verdict) {
        let id = job.id;
        match verdict {
            Verdict::Placed(Placed { placement, spares, before }) => {
                let Placement { places, victims, why, .. } = placement;
                self.decisions.extend(before);
                self.decisions.push(match victims.is_empty() {
                    true => Decision::Start { job: id, places, why },
                    false => Decision::Hold { job: id, places, victims, why },
                });
                self.decisions.extend(spares_of(id, spares));
                job.task_of.into_iter().for_each(|task| self.count_task(task.array));
            }
            // The same reason again would only fill the log.
            Verdict::Wait(reason) if self.ledger.view.is_told(job, &reason) => {}
            Verdict::Wait(reason) => self.decisions.push(Decision::Wait { job: id, reason }),
        }
    }
}

/// Why a job may not start, whatever is free.
fn obstacle(view: &Cluster, candidate: &Candidate<'_>) -> Option<Why> {
    if view.is_unsure_of(candidate.id) {
        return Some(Why::MayStillRun);
    }
    if candidate.retry.is_none() || planted(Bug::RetryAtOnce) {
        return None;
    }
    let job = view.jobs().get(candidate.id)?;
    let until_ms = job.pauses_until_ms(view.now_ms())?;
    Some(Why::Failed { times: job.failures, until_ms })
}

fn spares_of(job: JobId, nodes: Vec<NodeId>) -> Option<Decision> {
    (!nodes.is_empty()).then_some(Decision::Spare { job, nodes })
}
