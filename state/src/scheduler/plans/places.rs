//! Validates a decision's placement against the current state, and starts gangs once the GPUs of their pending
//! placements are free.

use rowen_planted::{Bug, hash_order, planted};
use rowen_topology::Level;

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, GpuMask, JobId, NodeId, Outcome, Place, Replan,
        reasons::{Misfit, Out, Why},
    },
    scheduler::{
        claims::Claims,
        index::{End, Host},
        jobs::{Hold, Job, JobState, Resources},
        nodes::{GpuSlot, Node, Sharer, WHOLE_MILLI},
    },
};

/// An extra replica yields to a calendar reservation, and starts on its nodes only if it can run for this long.
const EXTRA_STAY_MS: u64 = 600_000;

impl Cluster {
    /// Whether a gang may have `places`, once `victims` are gone.
    pub(crate) fn check_gang(
        &self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<(), Misfit> {
        let spec = &self.jobs.get(id).ok_or(Misfit::JobGone(id))?.spec;
        self.check_gang_with(id, &spec.resources, places, victims)
    }

    /// Like [`Cluster::check_gang`], but work without GPUs can borrow the cores of idle GPUs if it is allowed to.
    pub(crate) fn check_borrower(
        &self,
        id: JobId,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<(), Misfit> {
        let spec = &self.jobs.get(id).ok_or(Misfit::JobGone(id))?.spec;
        let claim = self.borrowing_claim(spec);
        self.check_gang_with(id, claim.as_ref().unwrap_or(&spec.resources), places, victims)
    }

    /// Like [`Cluster::check_gang`], but each worker claims `claim`.
    pub(crate) fn check_gang_with(
        &self,
        id: JobId,
        claim: &Resources,
        places: &[Place],
        victims: &[AllocationId],
    ) -> Result<(), Misfit> {
        let spec = &self.jobs.get(id).ok_or(Misfit::JobGone(id))?.spec;
        let count = places.len() as u32;
        if !spec.shape.admits_size(spec.workers, count) {
            return Err(Misfit::WrongSize { places: count, job: id });
        }
        self.check_places((claim, Sharer::of_job(spec)), places, victims, Some(id))?;
        self.check_sold(id, places)?;
        self.check_reserved(id, places)?;
        if let Some(level) = spec.required {
            self.check_level(level, places)?;
        }
        if spec.shape.is_plain() { Ok(()) } else { self.check_shape(id, places, victims) }
    }

    /// Whether the gang can leave before a lease takes one of these nodes.
    pub(crate) fn check_sold(&self, id: JobId, places: &[Place]) -> Result<(), Misfit> {
        let spec = &self.jobs.get(id).expect("checked by the caller").spec;
        if !self.has_promises() || spec.is_leased() {
            return Ok(());
        }
        let until_ms = self.leaves_for_lease_ms(spec);
        let is_sold =
            |node: &NodeId| self.sold_from_ms(*node).is_some_and(|take_ms| take_ms < until_ms);
        self.wanted(id, places)
            .into_iter()
            .find(is_sold)
            .map_or(Ok(()), |node| Err(Misfit::Leased(node)))
    }

    /// Checks that the gang finishes before another queue's window opens on any of these nodes. It may keep its current
    /// nodes until it is preempted.
    pub(crate) fn check_reserved(&self, id: JobId, places: &[Place]) -> Result<(), Misfit> {
        if self.derived.reserved.is_empty()
            || self.jobs.get(id).is_some_and(|job| job.spec.is_leased())
        {
            return Ok(());
        }
        let job = self.jobs.get(id).expect("checked by the caller");
        let (spec, own) = (&job.spec, job.allocation.and_then(|own| self.allocations.get(own)));
        let own = own.map(|own| self.reach(own)).unwrap_or_default();
        let until_ms = match spec.is_extra() {
            true => self.meta.now_ms + EXTRA_STAY_MS + spec.notice_ms,
            false => End::of_new(spec, self.meta.now_ms).unwrap_or(u64::MAX),
        };
        for node in self.wanted(id, places).into_iter().filter(|node| !own.contains(node)) {
            if let Some(one) = self.kept_from_gang(&spec.queue, node, until_ms) {
                return Err(Misfit::Reserved { node, by: one.id });
            }
        }
        Ok(())
    }

    /// Checks that all places are distinct, have the right size and GPU model, and are free once the sorted `victims`
    /// have stopped. `gang` is the job that receives them, or `None` for a filler. Another gang's spare node is closed
    /// to gangs, but not to fillers.
    pub(crate) fn check_places(
        &self,
        (claim, sharer): (&Resources, Sharer<'_>),
        places: &[Place],
        victims: &[AllocationId],
        gang: Option<JobId>,
    ) -> Result<(), Misfit> {
        if planted(Bug::SkipRecheck) {
            return Ok(());
        }
        let mut sorted = places.to_vec();
        sorted.sort_unstable_by_key(|place| (place.node, place.gpus));
        for on_node in sorted.chunk_by(|a, b| a.node == b.node) {
            let id = on_node[0].node;
            let node = self.nodes.get(id).ok_or(Misfit::NodeGone(id))?;
            if claim.gpu_model.as_ref().is_some_and(|model| *model != node.gpu_model) {
                return Err(Misfit::NodeUnsuitable(id));
            }
            if self.is_taken_whole(node, victims) {
                return Err(Misfit::NodeTaken(id));
            }
            let spare_of = self.spare_of(id).filter(|_| gang.is_some());
            if let Some(other) = spare_of.filter(|job| Some(*job) != gang) {
                return Err(Misfit::SpareNode { node: id, job: other });
            }
            let job = gang.and_then(|id| self.jobs.get(id));
            let is_open = job.map_or(node.schedulable(), |job| self.is_open_to(node, &job.spec));
            if claim.is_cpu_only() {
                let mut room = self.cpu_room(node);
                if !victims.is_empty() {
                    room.unclaimed = Host::default(); // `check_host` counts what the victims release.
                }
                if !is_open || (room.holds(claim) as usize) < on_node.len() {
                    return Err(Misfit::LacksCores(id));
                }
            }
            let victims_on_node: Vec<_> =
                node.owners().into_iter().filter(|o| victims.binary_search(o).is_ok()).collect();
            let gone = |owner| victims_on_node.contains(&owner);
            let has_room = |slot: &GpuSlot| {
                slot.healthy
                    && slot.held.is_none()
                    && slot.taken_milli(gone) + claim.taken_milli() <= WHOLE_MILLI.into()
                    && self.sharing(slot).all(|one| gone(one.id) || self.may_share(sharer, one))
            };
            let room = node.mask(has_room);
            let mut usable = if is_open { node.free().or(room) } else { GpuMask::NONE };
            for place in on_node {
                let size = claim.place_gpus();
                if place.gpus.count() != size || !place.gpus.without(usable).is_empty() {
                    return Err(Misfit::GpusTaken(*place));
                }
                usable = usable.without(place.gpus);
            }
            self.check_host(id, claim, on_node.len(), &victims_on_node)?;
        }
        Ok(())
    }

    /// Whether a node's cores and memory hold `count` more claims, once `victims` are gone.
    fn check_host(
        &self,
        id: NodeId,
        claim: &Resources,
        count: usize,
        victims: &[AllocationId],
    ) -> Result<(), Misfit> {
        let node = self.nodes.get(id).expect("checked by the caller");
        let (cpus, memory) = self.claimed(node);
        let freed = victims.iter().filter_map(|id| self.allocations.get(*id));
        let (cpus, memory) = freed.fold((cpus, memory), |(cpus, memory), victim| {
            let tasks = match self.has(Earlier::NextAttemptKeepsCores) {
                false => self.tasks_on(node, victim),
                true => self.frees_on(node, victim),
            };
            let claim = &victim.resources;
            (
                cpus.saturating_sub(claim.cpus * tasks),
                memory.saturating_sub(claim.memory_mib * u64::from(tasks)),
            )
        });
        let count = count as u64;
        // While victims leave a node, more may be claimed of it than it has. A claim of 0 fits all the same.
        let cores = u64::from(cpus) + count * u64::from(claim.cpus);
        if claim.cpus > 0 && node.cpus.is_some_and(|has| cores > has.into()) {
            return Err(Misfit::LacksCores(id));
        }
        let memory_mib = memory + count * claim.memory_mib;
        if claim.memory_mib > 0 && node.memory_mib.is_some_and(|has| memory_mib > has) {
            return Err(Misfit::LacksMemory(id));
        }
        Ok(())
    }

    pub(crate) fn check_level(&self, level: Level, places: &[Place]) -> Result<(), Misfit> {
        let mut domains = places.iter().map(|place| self.domain_of(place.node, level));
        let first = domains.next().flatten();
        if first.is_none() || domains.any(|domain| domain != first) {
            return Err(Misfit::SpansDomains(level));
        }
        Ok(())
    }

    /// Starts every gang whose held GPUs are all clear, if some of them are on `nodes`. This is called while the entry
    /// is applied that frees the GPUs, so no other job can take them and no second plan is needed.
    pub(crate) fn advance_holds(&mut self, nodes: &[NodeId], outcome: &mut Outcome) {
        // These jobs are bound as a whole, at the end of the entry.
        self.derived.due.extend(self.derived.pending_members.iter().copied());
        let nodes = nodes.iter().filter_map(|id| self.nodes.get(*id));
        let on = |node: &Node| node.holders().into_iter().chain(self.shut_by(node).1);
        let mut holders: Vec<_> = nodes.flat_map(on).collect();
        holders.sort_unstable();
        holders.dedup();
        if planted(Bug::HashOrder) {
            hash_order(&mut holders);
        }
        for id in holders {
            let job = self.jobs.get(id).expect("a pending placement belongs to a live job");
            let Some(hold) = &job.hold else { continue };
            // Allocations never return, so the search for a remaining victim continues where it last stopped.
            let known = self.derived.gone_victims.get(&id).copied().unwrap_or(0);
            let is_gone = |victim: &&AllocationId| !self.allocations.contains(**victim);
            let gone = known + hold.victims[known..].iter().take_while(is_gone).count();
            if gone > known {
                self.derived.gone_victims.insert(id, gone);
            }
            if !self.derived.pending_members.contains(&job.turn()) && self.is_clear(job, hold, gone)
            {
                self.bind_hold(id, outcome);
                outcome.replan = Replan::All;
            }
        }
    }

    /// Whether all resources of a pending placement are free. The first `gone` victims are known to have stopped.
    pub(crate) fn is_clear(&self, job: &Job, hold: &Hold, gone: usize) -> bool {
        let is_back = |node: &NodeId| self.nodes.get(*node).is_some_and(|node| node.sold.is_none());
        let are_back =
            || !self.has_leases() || self.wanted(job.id, &hold.places).iter().all(is_back);
        hold.lacks == 0
            && hold.victims[gone..].iter().all(|victim| self.has_left(*victim, job))
            && (job.spec.is_leased() || are_back())
            && hold.places.iter().all(|place| self.has_room(&job.spec.resources, place))
    }

    /// Whether a victim has released everything that a job waits for. An instance can still have workers on other nodes,
    /// which may be unreachable for much longer than its grace period.
    fn has_left(&self, victim: AllocationId, job: &Job) -> bool {
        let Some(victim) = self.allocations.get(victim) else { return true };
        let is_wanted = |node: &Node| {
            node.holders().into_iter().chain(self.shut_by(node).1).any(|id| id == job.id)
        };
        victim.is_instance_gang()
            && (!job.spec.resources.is_cpu_only() || self.has(Earlier::PendingCores))
            && victim
                .tasks
                .iter()
                .all(|task| task.released || !self.nodes.get(task.node).is_some_and(is_wanted))
    }

    /// Whether the allocations on the GPUs of a place leave room for a claim. If that is a share of a GPU, other
    /// sharers may stay.
    fn has_room(&self, claim: &Resources, place: &Place) -> bool {
        let full =
            |slot: &GpuSlot| slot.taken_milli(|_| false) + claim.taken_milli() > WHOLE_MILLI.into();
        self.nodes.get(place.node).is_some_and(|node| node.mask(full).and(place.gpus).is_empty())
    }

    fn bind_hold(&mut self, id: JobId, outcome: &mut Outcome) {
        let job = self.jobs.get(id).expect("checked by the caller");
        debug_assert_eq!(job.state, JobState::Holding);
        let hold = job.hold.clone().expect("checked by the caller");
        if let Some(why) = self.hold_obstacle(job, &hold) {
            self.release_hold(id, &why, outcome);
            return;
        }
        let after_ms = self.meta.now_ms - hold.since_ms;
        let borrows = |place: &&Place| {
            let (claim, node) = (self.borrowing_claim(&job.spec), self.nodes.get(place.node));
            claim.zip(node).is_some_and(|(claim, node)| self.cpu_room(node).is_overdrawn(&claim))
        };
        let why = match (hold.places.first().filter(borrows), *hold.provisional_for) {
            (Some(place), _) => Why::BorrowedCores(place.node),
            (None, Some(reserved)) => Why::provisional(reserved),
            (None, None) => Why::Clear { after_ms, plan: hold.index },
        };
        self.bind_gang(id, &hold.places, &why, outcome);
    }

    /// Why a pending placement that is clear cannot be bound.
    pub(crate) fn hold_obstacle(&self, job: &Job, hold: &Hold) -> Option<Why> {
        if let Some(shortage) =
            crate::scheduler::power::checks::shortage_of_job(self, &job.spec, &hold.places)
        {
            return Some(Why::PowerLimit(shortage.into()));
        }
        let id = job.id;
        let unfit = hold.places.iter().find_map(|place| {
            let node = self.nodes.get(place.node)?;
            let sick = place.gpus.without(node.mask(|slot| slot.healthy));
            let is_failing = self.has(Earlier::LateNodes) && self.fails_in_this_entry(node.id);
            (!self.is_open_to(node, &job.spec) || !sick.is_empty() || is_failing)
                .then_some(Why::NodeUnfit(node.id))
        });
        let unsure = || self.is_unsure_of(id).then_some(Why::UnknownAttempt(id));
        let array = self.jobs.get(job.turn());
        let held = job.on_hold.or(array.and_then(|array| array.on_hold)).map(Why::OnHold);
        let sold = || match self
            .has(Earlier::LeasePreemption)
            .then(|| self.check_sold(id, &hold.places))
        {
            Some(Err(Misfit::Leased(node))) => Some(Why::NodeOut { node, how: Out::Leased }),
            _ => None,
        };
        unfit.or_else(unsure).or(held).or_else(sold)
    }
}
