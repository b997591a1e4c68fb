//! One planning cycle: the order in which gangs are tried and passes run, and the one place that writes down what passes found.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_state::{Cluster, Decision, Job, JobId, NodeId, Start, Wait, Why};
use rowen_topology::NodePos;

use crate::{
    ask::{Ask, Candidate, Claim},
    capacity::{counts::Pool, draft::Draft},
    fit,
    grant::{Given, Grant, NEVER, Placement},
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
    queues::Order,
    reason,
    remaining::Remaining,
    timeline::periods::Booking,
    trial::{NextAttempt, Proposal, Shifted, Trial},
    waiting::{KeptFor, MAX_DECISIONS, Waiting},
};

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
    /// What becomes of gangs that stand in the cells of their queues.
    at_home: BTreeMap<JobId, Verdict>,
    /// These gangs, in the order in which they got their places. A later one may stand where a job gave way to an earlier one.
    sent_home: Vec<JobId>,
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
            at_home: BTreeMap::new(),
            sent_home: Vec::new(),
            kept_for: KeptFor::new(),
            lets_go: false,
            cpu_rooms: None,
            array_rows: BTreeMap::new(),
            needs_rows: false,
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
            if written.get_or_insert_with(|| cycle.write_at_home()).contains(&job.id) {
                return true;
            }
            if cycle.cells.sends_away() && !cycle.at_home.contains_key(&job.id) {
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
                Verdict::Placed(Placed { placement, spares: Vec::new(), before: Vec::new() })
            }
            Err(why) => Verdict::wait(why),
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
        self.decisions.len() >= MAX_DECISIONS || self.needs_rows
    }

    /// Goes through the queued jobs in the order in which they are tried, until `step` says no. Then it is false.
    pub(crate) fn walk(&mut self, mut step: impl FnMut(&mut Self, &'a Job) -> bool) -> bool {
        for (booking, until_ms) in window::bookings(self.ledger.view) {
            self.book(booking, JobId::default(), until_ms, &Claim::ONE_GPU);
        }
        self.swap();
        self.send_home();
        let waiting = self.waiting;
        let concerned = move |id| waiting.is_none_or(|waiting| waiting.concerns(id));
        let mut order = Order::new(self.ledger.view, &self.ledger.remaining, concerned);
        while let Some(job) = order.next(&self.ledger.queues) {
            if !step(self, job) {
                return false;
            }
        }
        true
    }

    /// Tries the gangs of the queue before the first one for which `until` says yes, without keeping decisions.
    pub(crate) fn gangs_before(&mut self, until: impl Fn(&Remaining<'_>, &Job) -> bool) {
        self.walk(|cycle, job| {
            let before = !until(&cycle.ledger.remaining, job);
            if before {
                let candidate = cycle.trial.draft.candidate(job);
                cycle.consider(&candidate);
            }
            before
        });
    }

    /// The passes for one gang, the least disruptive first. What the first pass finds that finds something is done.
    pub(crate) fn consider(&mut self, candidate: &Candidate<'_>) -> Verdict {
        let (ledger, trial, ask) = (&self.ledger, &mut self.trial, &candidate.ask);
        let least = ask.with(ask.least);
        if ledger.view.is_unsure_of(candidate.id) {
            return Verdict::wait(Why::MayStillRun);
        }
        if candidate.retry.is_some()
            && let Some(why) = pause(ledger.view, candidate.id)
        {
            return Verdict::wait(why);
        }
        if ask.claim.gpus == 0 {
            return self.without_gpus(candidate);
        }
        if let Some(verdict) = self.at_home.remove(&candidate.id) {
            return verdict;
        }
        if ledger.view.has_cells()
            && let Some(found) = cells::place(ledger, trial, &mut self.cells, candidate)
        {
            return self.commit(candidate, found);
        }
        if let Some(why) = ledger.queues.refuse(candidate.spec, least.gpus()) {
            let (spec, gpus) = (candidate.spec, least.gpus());
            let at_limit = ledger.queues.over_user_limit(spec, gpus).is_none()
                && ledger.queues.over_limit(spec, gpus).is_some();
            let found = if at_limit { self.reclaim(candidate) } else { None };
            return found.unwrap_or_else(|| Verdict::wait(why));
        }
        if let Some(why) = cells::stay(ledger, &trial.draft, &mut self.cells, candidate) {
            return Verdict::wait(why);
        }
        let known = self.stuck.get(ask).cloned();
        let new = known.is_none();
        if let Some(found) = self.at_once(candidate, new) {
            return self.commit(candidate, found);
        }
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        if new && let Some((why, on)) = earmark::earmark(&mut trial.draft, &least) {
            self.kept_for.insert(candidate.id, on.clone());
            self.give(Given::kept(candidate, on, self.ledger.view.now_ms()));
            return Verdict::wait(why);
        }
        let moves = &mut self.consolidations;
        if new && let Some(found) = consolidate::consolidate(ledger, trial, moves, candidate) {
            return self.commit(candidate, found);
        }
        if let Some(verdict) = self.reclaim(candidate) {
            return verdict;
        }
        let why = known.unwrap_or_else(|| reason::why_not(&mut self.trial.draft, ask));
        if new {
            self.stuck.insert(*ask, why.clone());
        }
        Verdict::Wait(Wait { why, start: self.plan_start(candidate) })
    }

    /// The passes that need no other gang to leave or to move. Each is tried beside all bookings, then beside those that begin only after
    /// the gang has ended. `new`: the ask is not known to be stuck beside all bookings.
    fn at_once(&mut self, candidate: &Candidate<'_>, new: bool) -> Option<Proposal<'a>> {
        let sized = self.sized(candidate, Pool::Evicted);
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        if new && let Some(found) = elsewhere::elsewhere(&mut trial.draft, candidate, &sized) {
            return Some(found.into());
        }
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

    fn reclaim(&mut self, candidate: &Candidate<'_>) -> Option<Verdict> {
        let (ledger, trial) = (&self.ledger, &mut self.trial);
        match reclaim::reclaim(ledger, trial, &mut self.reclaim, candidate)? {
            Found::Place(placement) => Some(self.commit(candidate, placement.into())),
            Found::QueueWaits => {
                let least_gpus = candidate.ask.with(candidate.ask.least).gpus();
                self.ledger.queues.give(candidate.spec, least_gpus);
                self.kept_for.insert(candidate.id, Vec::new());
                None
            }
        }
    }

    /// Plans the start of a gang that has to wait, if it is one of the first, and keeps GPUs for it.
    fn plan_start(&mut self, candidate: &Candidate<'_>) -> Start {
        if !backfill::is_first(&self.ledger, candidate) {
            return Start::Unknown;
        }
        let opens_ms = cells::opens_ms(&self.trial.draft, &mut self.cells, candidate);
        let among = self.cells.kept_for(candidate.id);
        let planned =
            backfill::plan_start(&self.ledger, &mut self.trial, candidate, opens_ms, among);
        let Some(Planned { start, booking }) = planned else { return Start::Unknown };
        let (queue, bookings) = (&candidate.spec.queue, &mut self.ledger.bookings);
        let of_queue = &mut bookings.of_queue[backfill::kind(&candidate.ask)];
        *of_queue.entry(queue.clone()).or_default() += 1;
        let on = booking.as_ref().map(|(booking, _)| booking.on.clone());
        self.kept_for.insert(candidate.id, on.unwrap_or_default());
        if let Some((booking, until_ms)) = booking {
            bookings.planned += 1;
            if start == Start::Kept {
                bookings.without_start.insert(queue.clone());
            }
            self.book(booking, candidate.id, until_ms, &candidate.ask.claim.whole());
        }
        start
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
        // Spare nodes lie near the gang, and it stays where its queue is guaranteed a shape.
        if starts && !at_home && candidate.spec.shape.spares == 0 && candidate.retry.is_none() {
            self.starts.note(&candidate.ask, &placement, self.ledger.given.len());
        }
        self.give(Given::of(candidate, &placement, now_ms + placement.notice_ms));
        self.ledger.queues.give(candidate.spec, placement.gpus());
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

    /// Gives every gang that fits into the cells of its queue its place there, before any other gang is placed.
    fn send_home(&mut self) {
        if !self.ledger.view.has_cells() {
            return;
        }
        let given = self.ledger.given.iter().flat_map(|given| given.reach(&self.trial.draft));
        self.cells.close(given.collect::<Vec<NodePos>>());
        let mut order = Order::new(self.ledger.view, &self.ledger.remaining, |_| true);
        while let Some(job) = order.next(&self.ledger.queues) {
            let view = self.ledger.view;
            if view.is_unsure_of(job.id) || job.pauses_until_ms(view.now_ms()).is_some() {
                continue;
            }
            let (ledger, trial, cells) = (&self.ledger, &mut self.trial, &mut self.cells);
            let candidate = trial.draft.candidate(job);
            match cells::place(ledger, trial, cells, &candidate) {
                Some(found) => {
                    let verdict = self.commit(&candidate, found);
                    self.at_home.insert(job.id, verdict);
                    self.sent_home.push(job.id);
                }
                None => cells::keep(ledger, &trial.draft, cells, &candidate),
            }
        }
    }

    /// Writes the decisions on gangs that stand in the cells of their queues. They come before those on other gangs, because other
    /// decisions count them towards the limits of queues.
    fn write_at_home(&mut self) -> BTreeSet<JobId> {
        let mut written = BTreeSet::new();
        for id in std::mem::take(&mut self.sent_home) {
            if self.is_full() {
                break;
            }
            if let Some(verdict) = self.at_home.remove(&id) {
                self.decide(self.ledger.view.jobs().get(id).expect("it waits"), verdict);
                written.insert(id);
            }
        }
        written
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

/// Why a job that has failed does not start again yet.
fn pause(view: &Cluster, id: JobId) -> Option<Why> {
    if planted(Bug::RetryAtOnce) {
        return None;
    }
    let job = view.jobs().get(id)?;
    let until_ms = job.pauses_until_ms(view.now_ms())?;
    Some(Why::Failed { times: job.failures, until_ms })
}

fn spares_of(job: JobId, nodes: Vec<NodeId>) -> Option<Decision> {
    (!nodes.is_empty()).then_some(Decision::Spare { job, nodes })
}
