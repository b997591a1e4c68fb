//! Replaces a gang's running attempt, either with a larger attempt or with an attempt on other GPUs to make room for
//! another gang.
//!
//! An attempt never changes its size or placement. This keeps gang starts all-or-nothing, and keeps ranks and fencing
//! simple. The next attempt's GPUs, which may include GPUs of the current attempt, are claimed in a pending placement
//! before the current attempt receives its preemption notice. The job is therefore never left without a placement.
//!
//! The planner, not this module, decides whether a replacement is worthwhile.

use crate::{
    Cluster,
    model::{
        AllocationId, Feature, JobId, NodeId, Outcome, Place,
        reasons::{Misfit, Note, Why},
    },
    scheduler::{
        claims::ClaimEvents,
        jobs::{Hold, JobState},
        nodes::StopReason,
        plans::victims,
        queues::KeptGpus,
    },
};

impl Cluster {
    /// Holds `places` for the next attempt of a gang, and gives their notice to the present attempt and to the fillers
    /// that are in the way.
    pub(crate) fn replace_gang(
        &mut self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
        why: &Why,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        self.check_replacement(id, places, victims)?;
        self.begin_replacement(id, (places, victims), why, 0, outcome);
        Ok(())
    }

    /// Like [`Cluster::replace_gang`], but `places` can be on nodes that are lent until a job needs them.
    pub(crate) fn move_gang(
        &mut self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
        why: &Why,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        let is_lent = |node: &NodeId| self.nodes.get(*node).is_some_and(|node| node.sold.is_some());
        let is_on_lease = self.jobs.get(id).is_some_and(|job| job.spec.is_leased());
        if is_on_lease
            || !self.has(Feature::MovesOntoLeases)
            || !self.wanted(id, places).iter().any(is_lent)
        {
            return self.replace_gang(id, places, victims, why, outcome);
        }
        let check = |then: &Cluster| then.check_replacement(id, places, victims);
        let back_ms = self.reclaim_nodes(id, places, &check, outcome)?;
        self.begin_replacement(id, (places, victims), why, back_ms, outcome);
        Ok(())
    }

    fn check_replacement(
        &self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<(), Misfit> {
        self.attempt_of(id)?;
        self.check_next(id, places, victims)?;
        let spec = &self.jobs.get(id).expect("the job is running").spec;
        let more = KeptGpus::added(self, id, places);
        match self.has(Feature::VictimsForLimits) {
            true => self.check_limits_after(spec, &more, &victims::given_back(self, victims)),
            false => self.check_limits(spec, &more),
        }
    }

    /// The pending placement is not clear before `from_ms`.
    fn begin_replacement(
        &mut self,
        id: JobId,
        (places, victims): (&[Place], &[AllocationId]),
        why: &Why,
        from_ms: u64,
        outcome: &mut Outcome,
    ) {
        let own = self.attempt_of(id).expect("checked by the caller");
        let mut leaving = [victims, &[own]].concat();
        leaving.sort_unstable();
        let deadline_ms = self.evict_for(id, victims, outcome).max(from_ms);
        *self.jobs.get_mut(id).expect("the job is running").next_cut_ms = 0;
        self.stop_gang(id, StopReason::Resized, why, outcome);
        let stop = self.allocations.get(own).and_then(|own| own.stop);
        let deadline_ms = deadline_ms.max(stop.map_or(0, |stop| stop.deadline_ms));
        self.hold(
            id,
            Hold {
                places: places.to_vec(),
                victims: leaving,
                since_ms: self.meta.now_ms,
                deadline_ms,
                index: self.meta.applied,
                lacks: 0,
                provisional_for: None.into(),
            },
        );
        if self.has(Feature::VictimsForLimits) {
            self.may_be_over(id); // Its queue may exceed a limit until the victims have stopped.
        }
    }

    /// The allocation of a job's running attempt, if another attempt may follow.
    fn attempt_of(&self, id: JobId) -> Result<AllocationId, Misfit> {
        let job = self.jobs.get(id).ok_or(Misfit::JobGone(id))?;
        self.may_begin(id)?;
        let own = job.allocation.filter(|_| job.state == JobState::Running);
        own.ok_or(Misfit::NotRunning(id))
    }

    /// Whether a larger attempt may replace the running one now.
    pub(crate) fn may_grow(&self, id: JobId, workers: usize) -> Result<(), Misfit> {
        let own = self.attempt_of(id)?;
        let job = self.jobs.get(id).expect("the job is running");
        let tasks = self.allocations.get(own).map_or(0, |own| own.tasks.len());
        let is_due = job.grows_ms().is_some_and(|due_ms| self.meta.now_ms >= due_ms);
        if is_due && workers > tasks { Ok(()) } else { Err(Misfit::NotToGrow(id)) }
    }

    /// Whether an attempt of the same size on other GPUs may replace the running one now.
    pub(crate) fn may_move(&self, id: JobId, places: &[Place]) -> Result<(), Misfit> {
        let own = self.attempt_of(id)?;
        let job = self.jobs.get(id).expect("the job is running");
        if !job.may_move(self) {
            return Err(Misfit::NotToMove(id));
        }
        let own = self.allocations.get(own).ok_or(Misfit::NotToMove(id))?;
        let stays = |place: &Place| {
            let mut there = self.ranks_on(own, place.node);
            there.any(|rank| !own.tasks[rank].gpus.and(place.gpus).is_empty())
        };
        if places.len() != own.tasks.len() || places.iter().any(stays) {
            return Err(Misfit::NotToMove(id));
        }
        Ok(())
    }

    /// Called when an attempt has ended and GPUs are held for the next one: the job waits until they are clear. Returns
    /// their nodes, so that the caller can start the gang if they are clear already.
    pub(crate) fn next_holds(&mut self, id: JobId, why: Why, outcome: &mut Outcome) -> Vec<NodeId> {
        self.set_job_state(id, JobState::Holding);
        self.say(id, Note::NextHolds(why), outcome);
        let now_ms = self.meta.now_ms;
        let hold =
            self.jobs.get_mut(id).and_then(|job| job.hold.as_mut()).expect("checked by the caller");
        hold.deadline_ms = hold.deadline_ms.max(now_ms); // on a lost node the old attempt may have ended later
        let nodes: Vec<NodeId> = hold.places.iter().map(|place| place.node).collect();
        nodes.iter().for_each(|node| self.nodes.touch(*node)); // planning reads the deadline from the rows of the nodes
        self.list_job(id);
        nodes
    }
}
