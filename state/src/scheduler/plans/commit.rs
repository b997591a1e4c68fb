//! Commits a plan. Each decision is revalidated, and is accepted or rejected independently of the others.

use std::collections::BTreeMap;

use crate::{
    Cluster,
    model::{
        AllocationId, Answer, Earlier, FillerId, JobId, LimitKind, NodeId, Outcome, Place, Replan,
        Reply,
        reasons::{Misfit, Note, Rejected, Why},
    },
    scheduler::{
        claims::ClaimEvents,
        fillers::{Headcount, MoveCause, Revision, instances::Shortfall},
        gangs::provisional,
        jobs::{Hold, JobState, Recovery},
        limits::{checks, restarts},
        nodes::{Owner, StopReason},
        plans::{Decision, Plan, victims},
        power::{DomainDraw, checks as power},
        queues::{KeptGpus, queue::Charge},
    },
};

impl Cluster {
    /// Whether apply would carry out all decisions of a plan now.
    pub fn accepts(&self, decisions: &[Decision]) -> bool {
        let (mut copy, mut outcome) = (self.clone(), Outcome::default());
        let mut headcounts = BTreeMap::new();
        decisions.iter().all(|one| copy.decide(one, &mut headcounts, &mut outcome).is_ok())
    }

    pub(crate) fn commit_plan(&mut self, plan: &Plan, outcome: &mut Outcome) -> Answer {
        let mut rejected = Vec::new();
        let (mut headcounts, before) = (BTreeMap::new(), self.power().clone());
        for (at, decision) in plan.decisions.iter().enumerate() {
            if let Err(why) = self.decide(decision, &mut headcounts, outcome) {
                rejected.push(Rejected { decision: at as u32, why });
            }
        }
        // Training starts regardless of the limits, and the next plan sheds other work for it.
        let is_over = |draw: &DomainDraw| {
            draw.limit_at(self, self.meta.now_ms)
                .is_some_and(|limit| draw.now_mw > limit.watts * 1_000)
        };
        if self
            .power()
            .iter()
            .zip(before.iter())
            .any(|(new, old)| new.staying_mw > old.staying_mw && is_over(new))
        {
            outcome.replan = Replan::All;
        }
        let accepted = (plan.decisions.len() - rejected.len()) as u32;
        if !self.has(Earlier::StructuredReasons) {
            rejected = Rejected::unsaid(rejected.len() as u32); // version 2 only stores how many there were
        }
        Ok(Reply::Planned { accepted, rejected })
    }

    /// `headcounts` are those of the fillers that the decisions just before have started instances of.
    fn decide(
        &mut self,
        decision: &Decision,
        headcounts: &mut BTreeMap<FillerId, (Headcount, Shortfall)>,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        let revision = match decision {
            Decision::StartInstance { .. } => Revision::Present,
            Decision::StartFallback { .. } => Revision::Fallback,
            Decision::StartWorkers { revision, .. } => *revision,
            _ => {
                headcounts.clear();
                Revision::Present
            }
        };
        if let Decision::Start { job, places, .. } = decision
            && !self.power().is_empty()
            && self
                .jobs
                .get(*job)
                .is_some_and(|job| power::shortage_of_job(self, &job.spec, places).is_some())
        {
            return Err(Misfit::PowerLimit);
        }
        if let Decision::Start { job, places, why } | Decision::Hold { job, places, why, .. } =
            decision
        {
            provisional::check_start(self, *job, places, why)?;
            checks::check_start(self, *job, places, *why == Why::OverBudget)?;
        }
        if let Decision::Grow { job, places, .. } | Decision::Move { job, places, .. } = decision {
            checks::check_start(self, *job, places, false)?;
        }
        match decision {
            Decision::Start { job, places, why } if self.has_roles(*job) => {
                self.start_members(*job, places, why, outcome)?;
            }
            Decision::Replica(decision) => self.decide_replica(decision, outcome)?,
            Decision::Start { job, places, why } => {
                self.queued(*job)?;
                self.may_begin(*job)?;
                let spec = &self.jobs.get(*job).expect("queued").spec;
                if let Err(misfit) = self.check_gang(*job, places, &[]) {
                    let claim = self.borrowing_claim(spec).ok_or(misfit)?;
                    self.check_gang_with(*job, &claim, places, &[])?;
                    let why = Why::BorrowedCores(places[0].node);
                    self.bind_gang(*job, places, &why, outcome);
                    return Ok(());
                }
                if !spec.resources.is_cpu_only() {
                    self.check_limits(spec, &KeptGpus::added(self, *job, places))?;
                }
                self.bind_gang(*job, places, why, outcome);
            }
            Decision::Hold { job, places, victims, why } => {
                self.hold_gang(*job, places, victims, why, outcome)?;
            }
            Decision::StartInstance { filler, place }
            | Decision::StartFallback { filler, place } => {
                self.start_instance((*filler, revision), &[*place], headcounts, outcome)?;
            }
            Decision::StartWorkers { filler, places, .. } => {
                self.start_instance((*filler, revision), places, headcounts, outcome)?;
            }
            Decision::MakeRoom { filler, victims, starts } => {
                self.make_room(*filler, victims, *starts, outcome)?;
            }
            Decision::Wait { job, reason } => {
                if self.gives_up(*job, &reason.why, outcome) {
                    return Ok(());
                }
                self.queued(*job)?;
                if let Why::AtLimit { excess, .. } = &reason.why
                    && excess.kind == LimitKind::Budget
                {
                    Recovery::release(self, *job);
                }
                self.say(*job, Note::Waits(reason.clone()), outcome);
            }
            Decision::Grow { job, places, victims, why } => {
                self.may_grow(*job, places.len())?;
                self.replace_gang(*job, places, victims, &begins_again("grows", why), outcome)?;
            }
            Decision::Swap { job, places, victims, why } => {
                self.swap_gang(*job, places, victims, why, outcome)?;
            }
            Decision::Recall { job, places, victims } => {
                self.recall(*job, places, victims, outcome)?
            }
            Decision::Shed(shedding) => shedding.apply(self, outcome)?,
            Decision::Relocate(id) => {
                self.instance_with_filler(*id).ok_or(Misfit::AllocationGone(*id))?;
                self.drain_instance(*id, MoveCause::Relocation, outcome);
            }
            Decision::Spare { job, nodes } => self.spare_nodes(*job, nodes)?,
            Decision::Move { job, places, victims, why } => {
                self.may_move(*job, places)?;
                self.move_gang(*job, places, victims, &begins_again("moves", why), outcome)?;
                self.set_spares(*job, Vec::new()); // it gets others near its new places
                let job = self.jobs.get_mut(*job).expect("it is moving");
                *job.interruptions += u32::from(job.spec.saves_on_notice());
            }
            Decision::Confirm(job) => provisional::confirm(self, *job, outcome)?,
            Decision::Interrupt { job, by } => provisional::interrupt(self, *job, *by, outcome)?,
            Decision::Yield { job, to, why } => self.yield_hold(*job, *to, why, outcome)?,
            Decision::Unfilled { filler, reason } => {
                let row = self.fillers.get_mut(*filler).ok_or(Misfit::FillerGone(*filler))?;
                row.reason.clone_from(reason);
                self.tend_soon(*filler);
            }
        }
        Ok(())
    }

    pub(crate) fn has_roles(&self, id: JobId) -> bool {
        self.jobs.get(id).is_some_and(|job| job.members.is_some())
    }

    pub(crate) fn queued(&self, id: JobId) -> Result<(), Misfit> {
        match self.jobs.get(id) {
            Some(job) if job.state == JobState::Queued && job.is_eligible() => Ok(()),
            _ => Err(Misfit::NotQueued(id)),
        }
    }

    /// Whether a new attempt of a job may begin.
    pub(crate) fn may_begin(&self, id: JobId) -> Result<(), Misfit> {
        match self.is_unsure_of(id) {
            true => Err(Misfit::MayStillRun(id)),
            false => Ok(()),
        }
    }

    fn hold_gang(
        &mut self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
        why: &Why,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        self.queued(id)?;
        self.may_begin(id)?;
        let spec = &self.jobs.get(id).expect("queued").spec;
        let may_hold = !spec.resources.is_cpu_only() || self.has(Earlier::PendingCores);
        // An extra replica sets nothing aside.
        if victims.is_empty() || spec.is_extra() || !may_hold {
            return Err(Misfit::NobodyLeaves);
        }
        let mut victims = victims.to_vec();
        victims.sort_unstable();
        if victims.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(Misfit::NamedTwice);
        }
        if self.has_roles(id) {
            self.check_replicas(id, places, &victims)?;
        } else {
            victims::check_each(self, id, places, &victims, |_| false)?;
            self.check_borrower(id, places, &victims)?;
            self.check_preemption(id, places, &victims)?;
        }

        let (deadline_ms, others) = (self.evict_for(id, &victims, outcome), victims.len() as u32);
        self.begin_hold(id, places, victims, deadline_ms, outcome);
        if let Some(reserved) = why.provisional_for() {
            let hold = self.jobs.get_mut(id).and_then(|job| job.hold.as_mut());
            *hold.expect("it has just begun").provisional_for = Some(reserved);
            self.list_job(id);
            places.iter().for_each(|place| self.nodes.touch(place.node));
        }
        self.may_be_over(id); // Its queue may exceed a limit until the victims have stopped.
        self.say(id, Note::Holds { others, why: why.clone() }, outcome);
        Ok(())
    }

    /// Gives a queued job a pending placement on places that were checked.
    pub(crate) fn begin_hold(
        &mut self,
        id: JobId,
        places: &[Place],
        victims: Vec<AllocationId>,
        deadline_ms: u64,
        outcome: &mut Outcome,
    ) {
        restarts::fit_to_places(self, id, places);
        if self.has_roles(id) {
            return self.hold_members(id, places, &victims, deadline_ms, outcome);
        }
        let (since_ms, index) = (self.meta.now_ms, self.meta.applied);
        let places = places.to_vec();
        let provisional_for = None.into();
        self.hold(
            id,
            Hold { places, victims, since_ms, deadline_ms, index, lacks: 0, provisional_for },
        );
        self.set_job_state(id, JobState::Holding);
    }

    /// Checks the limits of a job's queue, and that the job may preempt the running gangs among `victims`.
    pub fn check_preemption(
        &self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<(), Misfit> {
        let job = self.jobs.get(id).ok_or(Misfit::JobGone(id))?;
        let gpus = KeptGpus::added(self, id, places);
        let stays = |id: &AllocationId| self.allocations.get(*id).is_some_and(|a| a.stop.is_none());
        let gangs = victims.iter().copied().filter(|victim| self.is_gang(*victim) && stays(victim));
        let gangs: Vec<AllocationId> = gangs.collect();
        // Limits and guarantees count GPUs, so a job without any is subject to neither.
        if gpus.is_empty() && self.has(Earlier::PendingCores) {
            return gangs.first().map_or(Ok(()), |gang| Err(Misfit::MayNotLeave(*gang)));
        }
        // The victims may leave because the job's queue is at its limit, so the GPUs that they return count.
        self.check_limits_after(&job.spec, &gpus, &victims::given_back(self, victims))?;
        let with_gpus = || match self.has(Earlier::PendingCores) {
            true => places.iter().filter(|place| !place.gpus.is_empty()).copied().collect(),
            false => places.to_vec(),
        };
        if !gangs.is_empty() && self.check_guests(id, &with_gpus(), &gangs).is_err() {
            self.check_takes(&job.spec, &gpus, &gangs)?;
        }
        Ok(())
    }

    /// Releases the hold of a job for job `to`, whose queue is guaranteed some of the held nodes.
    fn yield_hold(
        &mut self,
        id: JobId,
        to: JobId,
        why: &Why,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        self.queued(to)?;
        let hold = self.jobs.get(id).and_then(|job| Some((&job.spec.queue, job.hold.as_ref()?)));
        let (theirs, hold) = hold.ok_or(Misfit::NothingHeld(id))?;
        let own = &self.jobs.get(to).expect("queued").spec.queue;
        let owed = |node: &NodeId| self.is_home(own, *node) && !self.is_home(theirs, *node);
        if !self.wanted(id, &hold.places).iter().any(owed) {
            return Err(Misfit::NotGuaranteed);
        }
        self.let_go(id, why, outcome);
        Ok(())
    }

    /// Stops the victims that are not stopping yet. Returns the latest deadline of all victims.
    pub(crate) fn evict_for(
        &mut self,
        by: JobId,
        victims: &[AllocationId],
        outcome: &mut Outcome,
    ) -> u64 {
        let mut deadline_ms = self.meta.now_ms;
        for id in victims {
            let stop = |cluster: &Cluster| cluster.allocations.get(*id).and_then(|one| one.stop);
            if stop(self).is_none() {
                self.count_eviction(*id);
                self.evict(*id, by, outcome);
            } else {
                self.withdraw(*id, outcome); // it may not serve on: a gang waits for its GPUs now
            }
            deadline_ms = deadline_ms.max(stop(self).map_or(0, |stop| stop.deadline_ms));
        }
        deadline_ms
    }

    fn count_eviction(&mut self, id: AllocationId) {
        self.meta.evictions += 1;
        let Some((one, filler)) = self.instance_with_filler(id) else { return };
        let is_needed = !filler.is_kept_warm(one);
        let filler = self.fillers.get_mut(filler.id).expect("looked up above");
        filler.evictions += 1;
        if is_needed {
            filler.wear(self.meta.now_ms);
        }
    }

    /// Records a validated pending placement, and charges its GPUs to the job's queue.
    pub(crate) fn hold(&mut self, id: JobId, hold: Hold) {
        self.meter_hold(id, &hold);
        self.hold_gpus(&hold.places, id);
        for place in &hold.places {
            self.drop_spare(place.node); // this can only be a spare node of the job itself: those of other jobs were refused
        }
        if !self.queues.is_empty() {
            let spec = self.jobs.get(id).expect("checked by the caller").spec.clone();
            self.queue_uses(&spec, &self.held_beside(id, &hold.places), Charge::Taken);
        }
        KeptGpus::recharge(self, id, |this| {
            this.jobs.get_mut(id).expect("checked by the caller").hold = Some(hold);
        });
        victims::list_remote(self, id);
        self.list_job(id);
    }

    /// Whether an allocation is a job that may stay. Fillers and preemptible jobs leave for any gang.
    pub fn is_gang(&self, id: AllocationId) -> bool {
        let stays = self.allocations.get(id).filter(|one| !one.resources.preemptible);
        stays.is_some_and(|one| matches!(one.owner, Owner::Gang { .. }))
    }

    /// Preempts an allocation for a gang. A preempted gang stops as a whole and is requeued.
    fn evict(&mut self, id: AllocationId, by: JobId, outcome: &mut Outcome) {
        let reason = StopReason::Evicted { by };
        match self.allocations.get(id).map(|allocation| allocation.owner) {
            Some(Owner::Gang { job, .. }) => {
                let is_provisional = self
                    .allocations
                    .get(id)
                    .is_some_and(|one| one.is_provisional() && !one.is_over_budget());
                *self.jobs.get_mut(job).expect("it has an allocation").interruptions +=
                    u32::from(is_provisional);
                self.stop_gang(job, reason, &Why::EvictedFor(by), outcome);
            }
            _ => self.stop(id, reason, outcome),
        }
    }
}

/// Why a gang receives another attempt. In a plan of version 2, this is a text without its verb, which is `how`.
pub(crate) fn begins_again(how: &str, why: &Why) -> Why {
    match why {
        Why::Said(text) => Why::Said(format!("{how} {text}")),
        why => why.clone(),
    }
}
