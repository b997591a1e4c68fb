//! The lifecycle of a node's assignment to a buyer (its *tenure*): the node is cleared, provisioned, used by the buyer,
//! vacated and deprovisioned. With partitions, it has the buyer's key from before provisioning until after deprovisioning.

use crate::{
    Allocation, AllocationId, Cluster, Effect, Feature, JobId, LeaseId, LeaseKind, LeasePhase,
    Loss, Node, NodeId, OWNER_KEY, Out, Outcome, Owner, Replan, Step, StopReason, Tenure,
    TenureStage, Why, audit::step_name, queues::reservation::CLEAR_MS,
};

impl Cluster {
    /// Brings a node in step with the leases that it is promised to.
    pub(super) fn tend_node(&mut self, id: NodeId, outcome: &mut Outcome) {
        let is_unknown =
            |tenure: &Tenure| self.leases.get(tenure.lease).is_some_and(|lease| lease.is_unknown());
        if self.tenure(id).is_some_and(|tenure| {
            tenure.stage == TenureStage::Clearing
                && !self.is_wanted(id, tenure)
                && !is_unknown(tenure)
        }) {
            self.end_tenure(id, outcome); // the buyer has never had it
        }
        if self.tenure(id).is_some_and(|tenure| tenure.stage == TenureStage::Rejoining)
            && (!self.partitions.is_enabled() || self.partitions.confirms(id, Some(OWNER_KEY)))
        {
            self.end_tenure(id, outcome);
        }
        if self.tenure(id).is_none() {
            self.begin_tenure(id, outcome);
        }
        let Some(tenure) = self.tenure(id) else { return };
        let (now_ms, lease) = (
            self.meta.now_ms,
            self.leases.get(tenure.lease).expect("a lease outlives its node assignments"),
        );
        let (hand_back_ms, is_ending) = (lease.hand_back_ms, lease.phase == LeasePhase::Ending);
        let (is_unknown, buyer) = (lease.is_unknown(), lease.buyer);
        match tenure.stage {
            TenureStage::Isolating | TenureStage::HandingOver | TenureStage::Held
                if !self.is_wanted(id, tenure) =>
            {
                let left_ms = self.tell_buyer(id, outcome);
                let tenure = self.tenure_mut(id);
                (tenure.stage, tenure.left_ms) = (TenureStage::Leaving, left_ms);
                outcome.replan = Replan::All;
            }
            TenureStage::Held if is_ending => drop(self.tell_buyer(id, outcome)),
            _ => {}
        }
        let node = self.nodes.get(id).expect("the node is assigned to a lease");
        let tenure = node.sold.as_deref().expect("looked up above");
        let is_empty = !self.runs_something(node) && tenure.live_ssh().is_none();
        let is_late =
            tenure.returns() && !tenure.is_late && now_ms >= tenure.left_ms + hand_back_ms;
        match tenure.stage {
            TenureStage::Clearing if node.owners().is_empty() && is_unknown => {
                let tenure = self.tenure_mut(id);
                (tenure.stage, tenure.left_ms) = (TenureStage::Leaving, now_ms);
            }
            TenureStage::Clearing
                if node.owners().is_empty() && !self.partitions.cannot_isolate(id) =>
            {
                self.tenure_mut(id).stage = match self.partitions.is_enabled() {
                    true => TenureStage::Isolating,
                    false => TenureStage::HandingOver,
                };
            }
            TenureStage::Isolating
                if self.partitions.confirms(id, self.partitions.key_of(buyer)) =>
            {
                self.tenure_mut(id).stage = TenureStage::HandingOver
            }
            // Deprovisioning restarts the buyer's jobs elsewhere, so it waits while they may still be running.
            TenureStage::Leaving
                if is_empty
                    || now_ms >= tenure.left_ms + CLEAR_MS && !node.witnessing.is_awaited =>
            {
                self.tenure_mut(id).stage = TenureStage::HandingBack;
            }
            _ => {}
        }
        if is_late {
            self.tenure_mut(id).is_late = true;
            self.release_holds_on(id, Out::Leased, outcome);
            let why = Why::NodeOut { node: id, how: Out::Leased };
            for job in self.shut_by(self.nodes.get(id).expect("the node is assigned to a lease")).1
            {
                self.release_hold(job, &why, outcome);
            }
        }
        self.clear_fault(id);
        self.count_sound(id);
        self.tend_ssh(id, outcome);
        match self.tenure(id).is_some_and(Tenure::is_moving) {
            true => self.derived.market.moving.insert(id),
            false => self.derived.market.moving.remove(&id),
        };
    }

    pub(super) fn tenure(&self, node: NodeId) -> Option<&Tenure> {
        self.nodes.get(node)?.sold.as_deref()
    }

    pub(super) fn tenure_mut(&mut self, node: NodeId) -> &mut Tenure {
        self.nodes
            .get_mut(node)
            .and_then(|node| node.sold.as_deref_mut())
            .expect("the caller looked it up")
    }

    /// Whether the lease of a tenure still wants the node.
    fn is_wanted(&self, node: NodeId, tenure: &Tenure) -> bool {
        self.promises_of(node).iter().any(|promise| promise.lease == tenure.lease)
            && self.leases.get(tenure.lease).is_some_and(|lease| lease.phase.takes())
    }

    /// Closes a node for the lease that is due, if there is one, and stops all workloads on it.
    fn begin_tenure(&mut self, id: NodeId, outcome: &mut Outcome) {
        let mut leases =
            self.promises_of(id).iter().filter_map(|promise| self.leases.get(promise.lease));
        let Some(lease) = leases.find(|lease| lease.phase.takes()) else { return };
        if self.nodes.get(id).is_some_and(|node| node.works(false)) {
            self.clear_for_lease(id, lease.id, lease.kind != LeaseKind::Spot, outcome);
        }
    }

    /// Closes a node for a lease, and preempts everything that runs there.
    pub(super) fn clear_for_lease(
        &mut self,
        id: NodeId,
        lease: LeaseId,
        is_firm: bool,
        outcome: &mut Outcome,
    ) {
        let owners = self.in_the_way_of_lease(self.nodes.get(id).expect("the caller looked it up"));
        let (stage, failed_ms, ssh) = (TenureStage::Clearing, None, None);
        let tenure = Tenure {
            lease,
            stage,
            is_firm,
            is_sound: false,
            failed_ms,
            left_ms: 0,
            is_late: false,
            ssh,
            fault_until_ms: None.into(),
            billed_outage: None.into(),
        };
        self.nodes.get_mut(id).expect("looked up above").sold = Some(Box::new(tenure));
        self.change_lease(lease, |this| {
            this.leases.get_mut(lease).expect("looked up above").tenures += 1
        });
        self.release_holds_on(id, Out::Leased, outcome);
        owners.into_iter().for_each(|owner| self.stop_for_lease(owner, id, outcome));
        outcome.replan = Replan::All;
    }

    /// Opens a node to others again. A gang that waits for it starts, if the node is fit for that.
    fn end_tenure(&mut self, id: NodeId, outcome: &mut Outcome) {
        self.drop_tenure(id);
        self.node_left_lease(id);
        outcome.effects.push(Effect::Push(id));
        outcome.replan = Replan::All;
        match self.nodes.get(id).is_some_and(|node| node.schedulable()) {
            true => self.advance_holds(&[id], outcome),
            false => self.release_holds_on(id, Out::Leased, outcome),
        }
    }

    pub(in crate::apply) fn drop_tenure(&mut self, id: NodeId) {
        let Some(tenure) = self.nodes.get_mut(id).and_then(|node| node.sold.take()) else { return };
        let lease = tenure.lease;
        self.change_lease(lease, |this| {
            this.leases.get_mut(lease).expect("a lease outlives its node assignments").tenures -= 1
        });
        self.derived.market.moving.remove(&id);
    }

    fn stop_for_lease(&mut self, owner: AllocationId, node: NodeId, outcome: &mut Outcome) {
        match self.allocations.get(owner).map(|one| one.owner) {
            Some(Owner::Gang { job, .. }) => {
                self.stop_gang(
                    job,
                    StopReason::Leased,
                    &Why::NodeOut { node, how: Out::Leased },
                    outcome,
                );
            }
            _ => self.stop(owner, StopReason::Leased, outcome),
        }
    }

    /// Gives notice to the fillers and jobs on the nodes of a planned lease, so that they have left when it takes the nodes.
    pub(super) fn make_way_for_lease(&mut self, id: LeaseId, outcome: &mut Outcome) {
        let Some(lease) = self.leases.get(id).filter(|lease| lease.phase == LeasePhase::Planned)
        else {
            return;
        };
        let is_due = |owner: &AllocationId| {
            let overstays = |one: &Allocation| {
                self.has(Feature::LeasePreemption)
                    && self.gone_by(one).is_none_or(|by_ms| by_ms > lease.take_ms())
            };
            let one = self
                .allocations
                .get(*owner)
                .filter(|one| one.stop.is_none() && (!self.is_gang(one.id) || overstays(one)));
            one.is_some_and(|one| self.meta.now_ms + one.notice_ms + CLEAR_MS >= lease.take_ms())
        };
        let nodes = lease
            .nodes
            .iter()
            .filter_map(|node| self.nodes.get(*node))
            .filter(|node| node.sold.is_none());
        let due = nodes.flat_map(|node| {
            self.in_the_way_of_lease(node).into_iter().filter(is_due).map(|owner| (owner, node.id))
        });
        for (owner, node) in due.collect::<Vec<_>>() {
            self.stop_for_lease(owner, node, outcome);
        }
    }

    /// The allocations on a node, and the gangs that have its NVLink domain to themselves.
    fn in_the_way_of_lease(&self, node: &Node) -> Vec<AllocationId> {
        let mut owners = node.owners();
        if self.has(Feature::LeasePreemption) {
            let around = self.shut_by(node).0.into_iter();
            owners
                .extend(around.filter(|id| {
                    self.allocations.get(*id).is_some_and(|one| !self.is_leased(one))
                }));
        }
        owners
    }

    /// Stops the buyer's jobs on a node. Returns their latest deadline.
    fn tell_buyer(&mut self, id: NodeId, outcome: &mut Outcome) -> u64 {
        self.release_buyers_holds(id, outcome);
        let owners = self.nodes.get(id).expect("the caller looked it up").owners();
        let mut left_ms = self.meta.now_ms;
        for owner in owners {
            let Some(Owner::Gang { job, .. }) = self.allocations.get(owner).map(|one| one.owner)
            else {
                continue;
            };
            self.stop_gang(job, StopReason::LeaseEnds, &Why::LeaseEnds(id), outcome);
            left_ms = left_ms.max(
                self.allocations
                    .get(owner)
                    .and_then(|one| one.stop)
                    .map_or(0, |stop| stop.deadline_ms),
            );
        }
        outcome.effects.push(Effect::Push(id));
        left_ms
    }

    pub(crate) fn release_buyers_holds(&mut self, id: NodeId, outcome: &mut Outcome) {
        let is_leased = |job: &JobId| self.jobs.get(*job).is_some_and(|job| job.spec.is_leased());
        let mut holders = self.pending_on(id);
        holders.retain(is_leased);
        holders.into_iter().for_each(|job| self.release_hold(job, &Why::LeaseEnds(id), outcome));
    }

    /// Counts all tasks on a leased node as lost.
    pub(crate) fn lose_buyers_tasks(&mut self, id: NodeId, outcome: &mut Outcome) {
        self.lose_tasks(id, |_, _, _| true, &Loss::NodeLost, outcome);
        // A gang gives its GPUs back when its last task has ended, and that may be on another node.
        for owner in self.nodes.get(id).expect("the caller looked it up").owners() {
            let Some(allocation) = self.allocations.get(owner) else { continue };
            let ranks: Vec<usize> = self.ranks_on(allocation, id).collect();
            ranks.into_iter().for_each(|rank| self.release_task(owner, rank, outcome));
        }
    }

    /// Counts a node among the sound ones of its lease, or no longer.
    fn count_sound(&mut self, id: NodeId) {
        let node = self.nodes.get(id).expect("the caller looked it up");
        let (tenure, lease) =
            node.sold.as_deref().zip(self.lease_on(node)).expect("the caller looked it up");
        let works = node.works(lease.removes_agent);
        let is_sound = works && tenure.stage == TenureStage::Held && !self.locks_buyer_out(node);
        let has_failed = !works && (tenure.is_provisioning() || tenure.stage == TenureStage::Held);
        let failed_ms = has_failed.then(|| tenure.failed_ms.unwrap_or(self.meta.now_ms));
        if (is_sound, failed_ms) != (tenure.is_sound, tenure.failed_ms) {
            self.tenure_mut(id).failed_ms = failed_ms;
            self.set_sound(id, is_sound);
        }
    }

    /// Bills a node's lease until now, and sets whether the node is in service for it from now on.
    pub(super) fn set_sound(&mut self, id: NodeId, is_sound: bool) {
        let gpus = self.nodes.get(id).expect("the caller looked it up").gpus.len() as u32;
        let tenure = self.tenure_mut(id);
        let (was_sound, lease) = (std::mem::replace(&mut tenure.is_sound, is_sound), tenure.lease);
        self.change_lease(lease, |this| {
            this.bill(lease);
            let sound_gpus = &mut this.leases.get_mut(lease).expect("looked up above").sound_gpus;
            *sound_gpus = *sound_gpus + gpus * u32::from(is_sound) - gpus * u32::from(was_sound);
        });
    }

    /// Records the results of the operator's hook. Results for nodes that no longer wait for the hook are ignored.
    pub(super) fn handed(
        &mut self,
        lease: LeaseId,
        step: Step,
        done: &[NodeId],
        error: Option<&str>,
        outcome: &mut Outcome,
    ) {
        for id in done {
            let waits = |tenure: &Tenure| tenure.lease == lease && tenure.step() == Some(step);
            match step {
                _ if !self.tenure(*id).is_some_and(waits) => {}
                Step::HandOver => {
                    self.tenure_mut(*id).stage = TenureStage::Held;
                    outcome.replan = Replan::All;
                }
                Step::HandBack => {
                    self.lose_buyers_tasks(*id, outcome);
                    if self.partitions.is_enabled() && self.partitions.members.contains(*id) {
                        let tenure = self.tenure_mut(*id);
                        (tenure.stage, tenure.is_firm, tenure.ssh) =
                            (TenureStage::Rejoining, false, None);
                        outcome.effects.push(Effect::Push(*id));
                    } else {
                        self.end_tenure(*id, outcome);
                    }
                }
            }
        }
        if let (Some(error), Some(lease)) = (error, self.leases.get_mut(lease)) {
            lease.record_failure(format!("{}: {error}", step_name(step)));
        }
    }
}
