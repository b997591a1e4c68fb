//! The primitive updates from which handlers are built: binding, stopping and releasing allocations.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{AllocationId, Earlier, Effect, Epoch, JobId, Outcome, Replan, reasons::Note},
    scheduler::{
        accounting::UsageKey,
        claims::ClaimEvents,
        fillers::Happened,
        guests::GuestTotals,
        index::{derived::usage_hash, instances::Listing},
        jobs::{Job, JobState},
        limits::index::LimitIndex,
        nodes::{Allocation, Owner, Share, Stop, StopReason, TaskPhase, WHOLE_MILLI},
        old_rules::OldWords,
        power::PowerDraws,
        queues::queue::Charge,
    },
};

impl Cluster {
    /// Moves a job to `state`, and updates the lists of jobs.
    pub(crate) fn set_job_state(&mut self, id: JobId, state: JobState) {
        let (now_ms, index) = (self.meta.now_ms, self.meta.applied);
        let job = self.jobs.get_mut(id).expect("the job exists");
        job.state = state;
        let turn = job.turn();
        if job.task_of.is_some() || job.on_hold.is_some() || job.awaits_pods() {
            self.derived.due.insert(turn);
        }
        if state.ended() {
            // `reason_index` gives the order in which ended jobs are forgotten.
            (job.ended_ms, job.reason_index) = (Some(now_ms), index);
        }
        if (state == JobState::Queued && !job.keeps_gpus()) || state.ended() {
            self.set_spares(id, Vec::new());
        }
        self.list_job(id);
        self.wake_children(turn);
    }

    /// Schedules a review of this job's dependents before the entry ends.
    pub(crate) fn wake_children(&mut self, id: JobId) {
        if !self.derived.children.is_empty() {
            let children: Vec<JobId> = self.children(id).collect();
            self.derived.due.extend(children);
        }
    }

    /// Whether a job can grow, and is running with fewer workers than requested.
    pub(crate) fn is_small(&self, job: &Job) -> bool {
        let own = job.allocation.and_then(|own| self.allocations.get(own));
        job.spec.shape.grow_after_ms.is_some()
            && own.is_some_and(|own| own.tasks.len() < job.spec.workers as usize)
    }

    /// Gives GPUs to a new allocation: writes it into the state and into the slots and meters of its GPUs. Its nodes
    /// are sent their new desired state.
    pub(crate) fn bind(&mut self, mut allocation: Allocation, outcome: &mut Outcome) {
        allocation.service.imex_channel = self.free_imex_channel(&allocation).into();
        let (id, class, now_ms) = (allocation.id, allocation.owner.class(), self.meta.now_ms);
        let milli = allocation.resources.taken_milli() as u16;
        for task in &allocation.tasks {
            self.cancel_idle_checks(task.node);
            let node = self.nodes.get_mut(task.node).expect("a place was checked");
            if task.gpus.is_empty() {
                node.cpu_tasks.push(id);
                if let Owner::Gang { job, .. } = allocation.owner {
                    node.cpu_holds.retain(|other| *other != job);
                }
            }
            for ordinal in task.gpus.iter() {
                let slot = &mut node.gpus[ordinal as usize];
                let taken = slot.taken_milli(|_| false) + u32::from(milli);
                let free = taken <= WHOLE_MILLI.into() || planted(Bug::SkipRecheck);
                assert!(free, "GPU {ordinal} of {} has owners", node.name);
                match allocation.resources.is_share() {
                    true => slot.sharers.push(Share { allocation: id, milli }),
                    false => slot.owner = Some(id),
                }
                slot.held = None;
                slot.meter.give(now_ms, class, milli);
            }
            if let Some(payer) = allocation.service.billed_to {
                let model = node.gpu_model.clone();
                self.meter_hours(payer, model, i64::from(milli) * i64::from(task.gpus.count()));
            }
            outcome.effects.push(Effect::Push(task.node));
        }
        if let Owner::Gang { job, .. } = allocation.owner {
            self.touch_around(job, allocation.tasks.iter().map(|task| task.node));
        }
        self.write_load(self.had_milli([&allocation]), Charge::Taken);
        self.derived.mix.count(&allocation, 1);
        PowerDraws::refresh_all(self, allocation.nodes());
        self.derived.gangs.add(&allocation);
        self.allocations.insert(id, allocation);
    }

    /// Gives the GPUs of a task back to their node and books their time. A second call for the same task changes
    /// nothing.
    pub(crate) fn release_task(&mut self, id: AllocationId, rank: usize, outcome: &mut Outcome) {
        self.release_task_at(id, rank, self.meta.now_ms, outcome);
    }

    /// Like [`Cluster::release_task`], but books the time only until `ended_ms`, or until the last change of the GPUs.
    pub(crate) fn release_task_at(
        &mut self,
        id: AllocationId,
        rank: usize,
        ended_ms: u64,
        outcome: &mut Outcome,
    ) {
        let now_ms = self.meta.now_ms;
        let allocation = self.allocations.get_mut(id).expect("the allocation exists");
        let task = &mut allocation.tasks[rank];
        if std::mem::replace(&mut task.released, true) {
            return;
        }
        let (node_id, gpus) = (task.node, task.gpus);
        self.charge_host(id);
        let allocation = self.allocations.get(id).expect("it was just changed");
        let (owner, tenant) = (allocation.owner, self.accounted_to(allocation).to_owned());
        let milli = allocation.resources.taken_milli() as u16;
        let slots = &self.nodes.get(node_id).expect("a node with an owner stays").gpus;
        let ended_ms =
            gpus.iter().map(|gpu| slots[gpu as usize].meter.since_ms).fold(ended_ms, u64::max);
        let gpu_us = allocation.task_us(&allocation.tasks[rank], ended_ms);
        let billed_to = allocation.service.billed_to;
        let is_extra = allocation.resources.is_extra();
        let gang_left =
            matches!(owner, Owner::Gang { .. }) && !is_extra && self.has(Earlier::FillerSettling);
        let node = self.nodes.get_mut(node_id).expect("a node with an owner stays");
        if let Some(at) = node.cpu_tasks.iter().position(|owner| *owner == id) {
            node.cpu_tasks.remove(at);
            outcome.effects.push(Effect::Push(node_id));
            outcome.replan = Replan::All;
            return;
        }
        for ordinal in gpus.iter() {
            let slot = &mut node.gpus[ordinal as usize];
            let own = slot.has(id) || planted(Bug::SkipRecheck);
            assert!(own, "GPU {ordinal} of {} changed hands", node.name);
            match slot.sharers.iter().position(|share| share.allocation == id) {
                Some(at) => drop(slot.sharers.remove(at)),
                None => slot.owner = None,
            }
            slot.meter.take_back(ended_ms, owner.class(), milli);
            if gang_left {
                slot.meter.gang_left_ms = now_ms;
            }
        }
        node.meter_unowned(now_ms);
        // While pending placements have all GPUs of the node, no other gang or filler can use what an instance releases.
        let is_claimed = owner.filler().is_some()
            && node.gpus.iter().all(|slot| slot.held.is_some() || !slot.healthy);
        let times = if planted(Bug::UsageTwice) { 2 } else { 1 };
        let gpu_us = gpu_us * times;
        let model = node.gpu_model.clone();
        let held =
            node.mask(|slot| matches!(owner, Owner::Gang { job, .. } if slot.held == Some(job)));
        if let Some(payer) = billed_to {
            self.meter_hours(payer, model.clone(), -i64::from(milli) * i64::from(gpus.count()));
        }
        let gpu_model =
            if planted(Bug::BilledWithoutModel) { String::new() } else { model.clone() };
        self.book(UsageKey { tenant, class: owner.class(), gpu_model }, gpu_us);
        match owner {
            Owner::Gang { job: job_id, .. } => {
                let milli = u64::from(milli) * u64::from(gpus.count());
                if !is_extra {
                    self.write_load([(model.clone(), milli)], Charge::GivenBack);
                }
                let job = self.jobs.get_mut(job_id).expect("its job exists");
                job.gpu_us += gpu_us;
                if !self.queues.is_empty() {
                    let spec = job.spec.clone();
                    // Held GPUs stay with the job, for its next attempt.
                    let back = [(model, u64::from(gpus.without(held).count()))].into();
                    self.queue_uses(&spec, &back, Charge::GivenBack);
                }
                self.touch_around(job_id, [node_id]);
            }
            Owner::Instance { filler, .. } => {
                self.fillers.get_mut(filler).expect("its filler exists").gpu_us += gpu_us;
            }
        }
        outcome.effects.push(Effect::Push(node_id));
        if !is_claimed {
            outcome.replan = Replan::All;
        }
    }

    fn book(&mut self, key: UsageKey, gpu_us: u128) {
        let (old, version) = (self.usage.get(&key).copied(), self.meta.version);
        let new = old.unwrap_or(0) + gpu_us;
        if let Some(old) = old {
            self.derived.usage_digest =
                self.derived.usage_digest.wrapping_sub(usage_hash(version, &key, old));
        }
        self.derived.usage_digest =
            self.derived.usage_digest.wrapping_add(usage_hash(version, &key, new));
        self.usage.insert(key, new);
    }

    /// Stops an allocation, with the grace period that it received when it was bound.
    pub(crate) fn stop(&mut self, id: AllocationId, reason: StopReason, outcome: &mut Outcome) {
        self.stop_within(id, reason, None, outcome);
    }

    /// Like [`Cluster::stop`], but `grace_ms` can replace the grace period.
    pub(crate) fn stop_within(
        &mut self,
        id: AllocationId,
        reason: StopReason,
        grace_ms: Option<u64>,
        outcome: &mut Outcome,
    ) {
        let now_ms = self.meta.now_ms;
        let Some(allocation) = self.allocations.get(id) else { return };
        if allocation.stop.is_some() {
            return;
        }
        let withdraw_ms = self.withdraw_ms(allocation, reason);
        if !planted(Bug::EndUntold) {
            self.tell_instance(allocation, Happened::Told(reason), outcome);
        }
        GuestTotals::end_service(self, id);
        self.end_guarantee(id);
        self.derived.stopping.insert(id);
        let allocation = self.allocations.get(id).expect("looked up above");
        let evicted = matches!(reason, StopReason::Evicted { .. });
        let unnoticed = evicted && planted(Bug::EvictionWithoutNotice);
        let notice_ms = if unnoticed { 0 } else { grace_ms.unwrap_or(allocation.notice_ms) };
        let stop = Some(Stop {
            reason,
            since_ms: now_ms,
            deadline_ms: now_ms + notice_ms,
            withdraw_ms: withdraw_ms.min(notice_ms),
        });
        let owner = allocation.owner;
        let nodes: Vec<_> = allocation.tasks.iter().map(|task| task.node).collect();
        self.change_allocation(id, |allocation| allocation.stop = stop);
        outcome.effects.extend(nodes.iter().copied().map(Effect::Push));
        match owner {
            // The resources that the planner expects to be released there have changed.
            Owner::Gang { job, .. } => {
                self.touch_around(job, nodes);
                LimitIndex::count(self, job);
            }
            Owner::Instance { filler, .. } => {
                crate::scheduler::fillers::warm::selection::forget(self, filler, id);
                self.tend_soon(filler);
            }
        }
    }

    /// The delay in milliseconds between a stop and SIGTERM. In version 2, an instance that stops for a drain or a new
    /// deployment can serve for longer, because no gang waits for its GPUs and another instance replaces it.
    fn withdraw_ms(&self, allocation: &Allocation, reason: StopReason) -> u64 {
        let Owner::Instance { filler, .. } = allocation.owner else { return 0 };
        let Some(filler) = self.fillers.get(filler) else { return 0 };
        if reason == StopReason::GivesWay && allocation.tasks[0].phase != TaskPhase::Ready {
            return 0; // it has never been on the ready list, so it has no requests to finish
        }
        let replaced = matches!(reason, StopReason::NodeDrained | StopReason::Redeployed);
        let serves_on =
            replaced && self.has(Earlier::InstanceReplacement) && !self.has(Earlier::Rollouts);
        let first_ms = if serves_on { filler.serves_on_ms(allocation) } else { 0 };
        first_ms + filler.spec_of(allocation).withdraw_ms
    }

    /// Removes an allocation from the state, after its last task has ended.
    pub(crate) fn forget_allocation(&mut self, id: AllocationId) -> Option<Allocation> {
        self.derived.stopping.remove(&id);
        self.derived.failing.remove(&id);
        let allocation = self.allocations.remove(id)?;
        self.derived.mix.count(&allocation, -1);
        self.derived.gangs.remove(&allocation);
        self.derived.protected.remove(&(allocation.notice_ms, id));
        self.derived.instances.update(Listing::of(&allocation), Listing::default());
        Some(allocation)
    }

    /// Sets a job's reason to `note`, and adds it to the job's event history in the archive.
    pub(crate) fn say(&mut self, id: JobId, note: Note, outcome: &mut Outcome) {
        let (index, reason) = (self.meta.applied, self.worded(id, note.clone(), false));
        let job = self.jobs.get_mut(id).expect("the job exists");
        (job.reason, job.reason_index) = (reason, index);
        self.tell(id, note, outcome);
    }

    pub(crate) fn epoch(&self) -> Epoch {
        Epoch { incarnation: self.meta.incarnation, index: self.meta.applied }
    }
}
