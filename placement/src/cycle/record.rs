//! Records the placements that passes find. Each changes the nodes, the book and the watts together.

use rowen_state::{
    commerce::Commerce,
    model::{AllocationId, JobId, reasons::Why},
    scheduler::{plans::Decision, power::PowerDraws},
};
use rowen_topology::NodePos;

use super::{Cycle, Placed, Verdict, verdict::Step};
use crate::{
    ask::Candidate,
    grant::{Given, Grant},
    passes::earmark,
    trial::{Proposal, Shifted},
};

impl<'a> Cycle<'a> {
    /// Runs `pass`, and commits what it proposes. If an exclusive job would keep more GPUs there than the book has admitted,
    /// the proposal is undone, and the pass runs again with that number.
    pub(super) fn transact<E>(
        &mut self,
        job: &Candidate<'_>,
        mut pass: impl FnMut(&mut Self) -> Result<Step<'a>, E>,
    ) -> Result<Verdict, E> {
        let is_estimated = self.ledger.book.counts_idle_gpus(job.spec);
        loop {
            let before = is_estimated.then(|| {
                self.trial.complete_bookings(&self.ledger);
                (self.trial.draft.checkpoint(), self.searches.cells.clone())
            });
            let found = match pass(self)? {
                Step::Start(found) => found,
                Step::Decided(verdict) => return Ok(verdict),
            };
            let before =
                before.filter(|_| self.ledger.book.underestimates(job, &found.placement.places));
            let Some((draft, cells)) = before else { return Ok(self.commit(job, found)) };
            self.trial.draft.rollback(draft);
            self.trial.lifted.forget();
            self.searches.cells = cells;
        }
    }

    /// Like [`Cycle::transact`], for a pass that either proposes a placement or fails.
    pub(super) fn start_with(
        &mut self,
        job: &Candidate<'_>,
        mut pass: impl FnMut(&mut Self) -> Option<Proposal<'a>>,
    ) -> Option<Verdict> {
        let verdict = self.transact(job, |cycle| pass(cycle).map(Step::Start).ok_or(()));
        verdict.inspect_err(|()| self.ledger.book.forget_measured(job.id)).ok()
    }

    /// Runs `step` while the part of the limits that a job keeps is available.
    pub(super) fn with_keep_of<T>(&mut self, job: JobId, step: impl FnOnce(&mut Self) -> T) -> T {
        let is_lifted = self.ledger.book.lift(job);
        let result = step(self);
        if is_lifted {
            self.ledger.book.restore(job);
        }
        result
    }

    /// Records a pass's proposal and its consequences. The pass has already put the gang on the draft.
    pub(super) fn commit(&mut self, candidate: &Candidate<'_>, found: Proposal<'a>) -> Verdict {
        let Proposal { placement, moves, yields, shifted, in_own_shape } = found;
        let now_ms = self.ledger.view.now_ms();
        if let Some(shifted) = shifted {
            self.record_shift(shifted);
        }
        if !yields.is_empty() {
            // A job that gives up its pending placement needs no replacement for a lost node.
            let yielded = |job: &JobId| yields.contains(job);
            let decisions = &mut self.decisions.list;
            decisions.retain(|one| !matches!(one, Decision::Swap { job, .. } if yielded(job)));
        }
        let give_way = |job| Decision::Yield { job, to: candidate.id, why: Why::NotGuaranteed };
        let mut before: Vec<Decision> = yields.iter().copied().map(give_way).collect();
        for one in moves {
            let (job, placement) = (one.job, one.placement);
            self.ledger.book.take_places(job.id, &job.spec, &placement);
            job.allocation.into_iter().for_each(|own| self.ledger.evicted.moves(own));
            self.trial.timeline.periods.evict(job.id);
            self.watts.budget.take(&self.watts.cost(&job.spec, &placement));
            let mover = Candidate::placed_before(job, one.ask);
            self.record_victims(&placement.victims);
            self.give(Given::of(&mover, &placement, now_ms));
            let (places, victims) = (placement.places, placement.victims);
            let why = Why::MovesFor(candidate.id);
            before.push(Decision::Move { job: job.id, places, victims, why });
        }
        self.record_victims(&placement.victims);
        self.watts.budget.take(&self.watts.cost(candidate.spec, &placement));
        // A gang cannot be shifted away from its spare nodes or out of a guaranteed shape. A shift to another GPU model
        // would change what counts toward its queue's quotas.
        if placement.victims.is_empty()
            && candidate.is_one_gang()
            && !in_own_shape
            && (self.ledger.view.power().is_empty()
                || !Commerce::yields_to_training(self.ledger.view, candidate.spec))
            && !self.guarantees.is_active
            && !self.ledger.book.counts_models(candidate.spec)
            && candidate.spec.shape.spares == 0
            && candidate.retry.is_none()
            && candidate.ask.claim.max_risk.is_none()
        {
            self.searches.starts.note(&candidate.ask, &placement, self.ledger.given.len());
        }
        let mut victims = placement.victims.clone();
        let parts = placement.parts.iter().map(|part| (&*part.spec, part.claim, &part.placement));
        let whole = (candidate.spec, candidate.ask.claim, &placement);
        for (spec, claim, own) in parts.chain(placement.parts.is_empty().then_some(whole)) {
            let given = Given::kept(candidate, own.on.clone(), now_ms + placement.notice_ms);
            match &mut self.ledger.cpu_rooms {
                Some(rooms) if claim.gpus == 0 => rooms.take(spec, own, given.until_ms),
                Some(rooms) => rooms.note(&claim, &own.on),
                None => {}
            }
            self.give(Given { claim, victims: std::mem::take(&mut victims), ..given });
        }
        self.ledger.book.take_places(candidate.id, candidate.spec, &placement);
        let mut spares = Vec::new();
        let row = self.ledger.view.jobs().get(candidate.id);
        if candidate.spec.shape.spares > 0 && row.is_none_or(|job| job.spares.is_empty()) {
            let on = placement.on.iter().map(|grant| (grant.pos, grant.workers)).collect();
            spares = self.keep_spares(candidate, &on, &[]);
        }
        Verdict::Placed(Placed { placement, spares, before })
    }

    pub(super) fn record_victims(&mut self, victims: &[AllocationId]) {
        for victim in victims {
            if self.ledger.evicted.leaves(self.ledger.view, *victim).is_some() {
                self.trial.evict(self.ledger.view, *victim);
            }
        }
    }

    /// Runs the earmark pass, and records the resources that it sets aside.
    pub(super) fn earmark(&mut self, job: &Candidate<'_>) -> Option<Why> {
        let (why, gangs) = earmark::earmark(&self.ledger, &mut self.trial, job)?;
        let now_ms = self.ledger.view.now_ms();
        let all: Vec<Grant> = gangs.iter().flat_map(|(_, on)| on).copied().collect();
        self.kept_for.insert(job.id, all.into());
        for (claim, on) in gangs {
            self.give(Given { claim, ..Given::kept(job, on, now_ms) });
        }
        let demand = self.ledger.book.least(job);
        self.ledger.book.reserve(&demand, now_ms, now_ms);
        Some(why)
    }

    /// Replaces the placement of a gang that starts earlier in this plan.
    fn record_shift(&mut self, Shifted { at, elsewhere }: Shifted) {
        let given = &mut self.ledger.given[at];
        self.watts.budget.take(&PowerDraws::cost_of_places(
            self.ledger.view,
            &elsewhere.places,
            u32::MAX,
        ));
        given.on = elsewhere.on;
        self.trial.timeline.periods.forget_given();
        self.trial.lifted.forget();
        let shifted = given.job;
        let mut decisions = self.decisions.list.iter_mut().rev();
        let start = decisions.find_map(|decision| match decision {
            Decision::Start { job, places, why } if *job == shifted => Some((places, why)),
            _ => None,
        });
        if let Some((places, why)) = start {
            (*places, *why) = (elsewhere.places, elsewhere.why);
        }
    }

    /// Records a grant, so that the timeline and the other drafts include it.
    pub(super) fn give(&mut self, given: Given) {
        // An instance also leaves its other nodes.
        let victims = given.victims.iter().filter_map(|id| self.ledger.view.allocations().get(*id));
        victims.filter(|one| one.is_instance_gang()).for_each(|one| self.trial.draft.evict(one.id));
        // The timeline counts the rest of an exclusive NVLink domain as taken, so the draft must too.
        self.trial.draft.shut(&given.claim, given.on.iter().map(|grant| grant.pos));
        if self.ledger.bookings.all.is_empty() {
            return self.ledger.given.push(given);
        }
        let nodes: Vec<NodePos> = given.on.iter().map(|grant| grant.pos).collect();
        self.ledger.given.push(given);
        self.trial.update_timeline(&self.ledger);
        nodes.into_iter().for_each(|pos| self.trial.charge(pos));
    }
}
