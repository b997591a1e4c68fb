//! Handles a gang that has lost part of its placement. The next attempt keeps the surviving GPUs and receives
//! replacements for the rest.
//!
//! As when a gang grows ([`crate::scheduler::gangs::grow`]), the next attempt has a pending placement while the current attempt stops. An
//! attempt counts as stopped only when none of its tasks can still be running, even on the lost node. The planner
//! chooses the replacements. This module keeps the surviving GPUs, validates the whole placement and starts the gang.

use std::collections::BTreeSet;

use rowen_topology::Level;

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, JobId, NodeId, Outcome, Place, Replan,
        reasons::{Misfit, Note, Why},
    },
    scheduler::{
        index::derived::Batch,
        jobs::{Hold, JobState},
        limits::restarts,
        nodes::{StopReason, Task, TaskPhase},
        plans::victims,
        queues::{KeptGpus, queue::Charge},
    },
};

impl Cluster {
    /// Keeps the healthy places of an attempt that lost the others, so that no other gang takes them before the job is
    /// planned again.
    pub(crate) fn keep_rest(&mut self, id: JobId, outcome: &mut Outcome) {
        let Some(job) =
            self.jobs.get(id).filter(|job| job.hold.is_none() && self.may_keep_places(job))
        else {
            return;
        };
        let goes_on = job.stopping.is_some_and(StopReason::may_keep_places)
            && (job.will_restart() || !self.has(Earlier::Recovery));
        let own = job.allocation.and_then(|own| self.allocations.get(own));
        let Some(own) = own.filter(|own| goes_on && own.resources.gpus > 0) else { return };
        let gpus = own.tasks.len() as u64 * u64::from(own.resources.gpus)
            + u64::from(*own.service.idle_gpus);
        if crate::scheduler::limits::checks::excess_of_attempt(self, id, gpus, false).is_some() {
            return;
        }
        let is_known = |batch: &Batch| batch.nothing_to_keep.contains(&own.id);
        if !self.has(Earlier::HotSwap) || self.derived.batch.as_ref().is_some_and(is_known) {
            return;
        }
        let keeps =
            |task: &&Task| self.is_sound(own.id, task) && !self.is_awaited(id, own.id, task);
        let sound = own.tasks.iter().filter(keeps);
        let places: Vec<Place> =
            sound.map(|task| Place { node: task.node, gpus: task.gpus }).collect();
        if places.is_empty() && job.spares.is_empty() {
            if let Some(batch) = &mut self.derived.batch {
                batch.nothing_to_keep.insert(own.id);
            }
            return;
        }
        let lacks = (own.tasks.len() - places.len()) as u32;
        let keeps = Note::Keeps { places: places.len() as u32, of: own.tasks.len() as u32 };
        let hold = Hold {
            places,
            victims: vec![own.id],
            since_ms: self.meta.now_ms,
            deadline_ms: own.stop.map_or(self.meta.now_ms, |stop| stop.deadline_ms),
            index: self.meta.applied,
            lacks,
            provisional_for: None.into(),
        };
        restarts::fit_to_budgets(self, id, gpus);
        self.hold(id, hold);
        self.tell(id, keeps, outcome);
        outcome.replan = Replan::All;
    }

    /// Whether the next attempt may keep the place of a task. It may not if the agent has reported the task as lost or
    /// could not launch it, because that could happen there again. If the node restarted, the place is kept: the node
    /// is clean.
    fn is_sound(&self, own: AllocationId, task: &Task) -> bool {
        let Some(node) = self.nodes.get(task.node).filter(|node| node.schedulable()) else {
            return false;
        };
        let usable =
            node.mask(|slot| slot.healthy && slot.held.is_none() && slot.owner == Some(own));
        task.phase != TaskPhase::Lost
            && !self.fails_in_this_entry(node.id)
            && !self.fails_checks(node.id)
            && task.gpus.without(usable).is_empty()
    }

    /// Whether the attempt was evicted for another gang that has GPUs held on the node of this task, or around it.
    fn is_awaited(&self, id: JobId, own: AllocationId, task: &Task) -> bool {
        let place = Place { node: task.node, gpus: task.gpus };
        let around = self.wanted(id, &[place]).into_iter().filter_map(|node| self.nodes.get(node));
        let mut holders =
            around.flat_map(|node| node.holders().into_iter().chain(self.shut_by(node).1));
        holders.any(|holder| {
            let hold = self.jobs.get(holder).and_then(|job| job.hold.as_ref());
            hold.is_some_and(|hold| hold.victims.binary_search(&own).is_ok())
        })
    }

    /// Whether apply would accept [`crate::scheduler::plans::Decision::Swap`] now. It can reject places that the planner sees as free,
    /// because a node that the gang keeps can be overcommitted while other workloads are stopping there.
    pub fn admits_swap(&self, id: JobId, places: &[Place], victims: &[AllocationId]) -> bool {
        self.clone().check_swap(id, places, victims).is_ok()
    }

    /// Checks the places for the next attempt of a gang that lacks some. Returns the hold on the places that it has
    /// kept, and the allocations that have to leave before the attempt can start.
    fn check_swap(
        &mut self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<(Hold, Vec<AllocationId>), Misfit> {
        let job = self.jobs.get(id).ok_or(Misfit::JobGone(id))?;
        let kept = job.hold.clone().filter(|hold| hold.lacks > 0);
        let kept = kept.ok_or(Misfit::LacksNothing(id))?;
        self.may_begin(id)?;
        if places.len() > kept.places.len() + kept.lacks as usize {
            return Err(Misfit::WrongSize { places: places.len() as u32, job: id });
        }
        self.check_limits(&job.spec, &self.beyond(id, places))?;
        // The gang may use the GPUs that it has kept, so they must not count as held here.
        self.free_gpus(&kept.places, id);
        let leaving = self.check_next(id, places, victims);
        self.hold_gpus(&kept.places, id);
        Ok((kept, leaving?))
    }

    /// Holds `places` for the next attempt of a gang that has kept some places of its last one.
    pub(crate) fn swap_gang(
        &mut self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
        why: &Why,
        outcome: &mut Outcome,
    ) -> Result<(), Misfit> {
        let (kept, leaving) = self.check_swap(id, places, victims)?;
        let deadline_ms = self.evict_for(id, victims, outcome).max(kept.deadline_ms);
        self.unhold(id);
        let hold = Hold {
            places: places.to_vec(),
            victims: leaving,
            deadline_ms,
            index: self.meta.applied,
            lacks: 0,
            ..kept
        };
        self.hold(id, hold);
        self.may_be_over(id);
        self.tell(id, Note::Complete(why.clone()), outcome);
        let nodes: Vec<NodeId> = places.iter().map(|place| place.node).collect();
        self.advance_holds(&nodes, outcome); // the gang starts at once if no allocation has to leave
        Ok(())
    }

    /// Checks places for the next attempt of a gang, whose present attempt may still run. Returns the allocations that
    /// have to leave first: the victims, and the present attempt.
    pub(crate) fn check_next(
        &self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<Vec<AllocationId>, Misfit> {
        let job = self.jobs.get(id).ok_or(Misfit::JobGone(id))?;
        let mut leaving = victims.to_vec();
        leaving.extend(job.allocation);
        leaving.sort_unstable();
        if leaving.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(Misfit::NamedTwice);
        }
        victims::check_each(self, id, places, victims, |victim| {
            self.is_gang(victim) && !self.has(Earlier::Recovery)
        })?;
        let runs =
            |id: &AllocationId| self.allocations.get(*id).is_some_and(|one| one.stop.is_none());
        let gangs: Vec<_> =
            victims.iter().copied().filter(|id| self.is_gang(*id) && runs(id)).collect();
        if !gangs.is_empty() {
            // The guarantee must cover the job's next attempt, not both attempts together.
            let (mut gpus, more) = (self.gpus_of(places), self.beyond(id, places));
            gpus.iter_mut().for_each(|(model, gpus)| *gpus = more.get(model).copied().unwrap_or(0));
            self.check_takes(&job.spec, &gpus, &gangs)?;
        }
        self.check_gang(id, places, &leaving)?;
        Ok(leaving)
    }

    /// Releases the places that a gang has kept from its last attempt, because a plan found none in the place of the
    /// lost ones. The job is queued, where it may still keep its GPUs. Returns false if it has kept none, or if the attempt has not ended
    /// yet.
    pub(crate) fn gives_up(&mut self, id: JobId, why: &Why, outcome: &mut Outcome) -> bool {
        let job = self.jobs.get(id).filter(|job| job.state == JobState::Holding);
        let lacks = job.and_then(|job| job.hold.as_ref()).is_some_and(|hold| hold.lacks > 0);
        if lacks {
            self.release_hold(id, why, outcome);
        }
        lacks
    }

    /// Adds spare nodes to a gang. The gang can replace a lost node by one of them.
    pub(crate) fn spare_nodes(&mut self, id: JobId, nodes: &[NodeId]) -> Result<(), Misfit> {
        let job = self.jobs.get(id).ok_or(Misfit::JobGone(id))?;
        let stands =
            matches!(job.state, JobState::Holding | JobState::Starting | JobState::Running);
        let all = [&job.spares[..], nodes].concat();
        if !stands || all.len() > job.spec.shape.spares as usize {
            return Err(Misfit::NoMoreSpares(id));
        }
        if all.iter().collect::<BTreeSet<_>>().len() < all.len() {
            return Err(Misfit::NamedTwice);
        }
        for node in nodes {
            self.check_spare(id, *node)?;
        }
        let whole = nodes.iter().filter_map(|node| self.nodes.get(*node));
        let whole: Vec<_> =
            whole.map(|one| Place { node: one.id, gpus: one.mask(|_| true) }).collect();
        let mut more = self.gpus_of(&whole);
        // The job is already charged for the nodes of its exclusive NVLink domains.
        if KeptGpus::exceed_own(self, &job.spec) && KeptGpus::added(self, id, &whole).is_empty() {
            more.clear();
        }
        self.check_limits(&job.spec, &more)?;
        self.set_spares(id, all);
        Ok(())
    }

    /// Whether a node can be a spare node of a gang: its workers could run there, and only fillers are on it.
    fn check_spare(&self, id: JobId, node: NodeId) -> Result<(), Misfit> {
        let job = self.jobs.get(id).expect("looked up by the caller");
        let node = self.nodes.get(node).ok_or(Misfit::NodeGone(node))?;
        let model = job.spec.resources.gpu_model.as_ref();
        let fits = node.schedulable()
            && model.is_none_or(|model| *model == node.gpu_model)
            && self.admits(&job.spec.shape, node)
            && node.mask(|slot| slot.healthy).count() >= job.spec.resources.gpus;
        if !fits {
            return Err(Misfit::NodeUnsuitable(node.id));
        }
        let places = job.hold.iter().flat_map(|hold| hold.places.iter().map(|place| place.node));
        let own = job.allocation.and_then(|own| self.allocations.get(own));
        let tasks = own.iter().flat_map(|own| own.tasks.iter().map(|task| task.node));
        let own: BTreeSet<NodeId> = places.chain(tasks).collect();
        // If the whole gang is on one node, all of it moves when it loses that node. So the level that it requires does
        // not matter.
        let required = job.spec.required.filter(|_| own.len() > 1);
        let level = required.unwrap_or(Level::Site);
        let first = own.first().and_then(|first| self.domain_of(*first, level));
        if first != self.domain_of(node.id, level) {
            return Err(Misfit::NodeElsewhere { node: node.id, level });
        }
        let others = node.owners().into_iter().any(|owner| self.is_gang(owner))
            || !node.holders().is_empty()
            || self.derived.spares.contains_key(&node.id)
            || self.is_foreign(&job.spec.queue, node.id)
            || self.is_taken_whole(node, &[]);
        if others { Err(Misfit::NodeTaken(node.id)) } else { Ok(()) }
    }

    /// Makes `nodes` the spare nodes of a job, instead of those that it had.
    pub(crate) fn set_spares(&mut self, id: JobId, nodes: Vec<NodeId>) {
        let Some(job) = self.jobs.get(id).filter(|job| job.spares != nodes) else { return };
        let (old, spec) = (job.spares.clone(), job.spec.clone());
        // The new nodes are charged first. Releasing the old ones first would briefly clear the `over` flag of a queue
        // that exceeds its limit.
        self.queue_uses(&spec, &self.gpus_on(&nodes), Charge::Taken);
        self.queue_uses(&spec, &self.gpus_on(&old), Charge::GivenBack);
        for node in &old {
            self.derived.spares.remove(node);
        }
        for node in &nodes {
            self.derived.spares.insert(*node, id);
        }
        for node in old.into_iter().chain(nodes.iter().copied()) {
            self.nodes.touch(node); // others may use more or less of it now
        }
        KeptGpus::recharge(self, id, |this| {
            this.jobs.get_mut(id).expect("looked up above").spares = nodes;
        });
        self.list_job(id);
    }

    /// Ends the use of a node as a spare node, if it is one.
    pub(crate) fn drop_spare(&mut self, node: NodeId) {
        let Some(id) = self.derived.spares.get(&node).copied() else { return };
        let job = self.jobs.get(id).expect("a job with spares is in the table");
        let rest = job.spares.iter().copied().filter(|spare| *spare != node).collect();
        self.set_spares(id, rest);
    }
}
