//! The lifecycle of a node's assignment to a buyer (its *tenure*): the node is cleared, provisioned, used by the buyer,
//! vacated and deprovisioned. With partitions, it has the buyer's key from before provisioning until after deprovisioning.

use crate::{
    Cluster,
    commerce::{Commerce, market::LeasePhase, partitions::OWNER_KEY},
    model::{
        AllocationId, Earlier, Effect, JobId, LeaseId, LeaseKind, NodeId, Outcome, Replan, Step,
        Tenure, TenureStage,
        reasons::{Loss, Out, Why},
        tenure::step_name,
    },
    scheduler::{
        nodes::{Allocation, Node, Owner, StopReason},
        queues::reservation::CLEAR_MS,
    },
};

impl Commerce {
    /// Brings a node in step with the leases that it is promised to.
    pub(crate) fn tend_node(cluster: &mut Cluster, id: NodeId, outcome: &mut Outcome) {
        let is_unknown = |tenure: &Tenure| {
            cluster.commerce.leases.get(tenure.lease).is_some_and(|lease| lease.is_unknown())
        };
        if Self::tenure(cluster, id).is_some_and(|tenure| {
            tenure.stage == TenureStage::Clearing
                && !Self::is_wanted(cluster, id, tenure)
                && !is_unknown(tenure)
        }) {
            Self::end_tenure(cluster, id, outcome); // the buyer has never had it
        }
        if Self::tenure(cluster, id).is_some_and(|tenure| tenure.stage == TenureStage::Rejoining)
            && (!cluster.commerce.partitions.is_enabled()
                || cluster.commerce.partitions.confirms(id, Some(OWNER_KEY)))
        {
            Self::end_tenure(cluster, id, outcome);
        }
        if Self::tenure(cluster, id).is_none() {
            Self::begin_tenure(cluster, id, outcome);
        }
        let Some(tenure) = Self::tenure(cluster, id) else { return };
        let (now_ms, lease) = (
            cluster.meta.now_ms,
            cluster
                .commerce
                .leases
                .get(tenure.lease)
                .expect("a lease outlives its node assignments"),
        );
        let (hand_back_ms, is_ending) = (lease.hand_back_ms, lease.phase == LeasePhase::Ending);
        let (is_unknown, buyer) = (lease.is_unknown(), lease.buyer);
        match tenure.stage {
            TenureStage::Isolating | TenureStage::HandingOver | TenureStage::Held
                if !Self::is_wanted(cluster, id, tenure) =>
            {
                let left_ms = Self::tell_buyer(cluster, id, outcome);
                let tenure = Self::tenure_mut(cluster, id);
                (tenure.stage, tenure.left_ms) = (TenureStage::Leaving, left_ms);
                outcome.replan = Replan::All;
            }
            TenureStage::Held if is_ending => drop(Self::tell_buyer(cluster, id, outcome)),
            _ => {}
        }
        let node = cluster.nodes.get(id).expect("the node is assigned to a lease");
        let tenure = node.sold.as_deref().expect("looked up above");
        let is_empty = !cluster.runs_something(node) && tenure.live_ssh().is_none();
        let is_late =
            tenure.returns() && !tenure.is_late && now_ms >= tenure.left_ms + hand_back_ms;
        match tenure.stage {
            TenureStage::Clearing if node.owners().is_empty() && is_unknown => {
                let tenure = Self::tenure_mut(cluster, id);
                (tenure.stage, tenure.left_ms) = (TenureStage::Leaving, now_ms);
            }
            TenureStage::Clearing
                if node.owners().is_empty() && !cluster.commerce.partitions.cannot_isolate(id) =>
            {
                Self::tenure_mut(cluster, id).stage = match cluster.commerce.partitions.is_enabled()
                {
                    true => TenureStage::Isolating,
                    false => TenureStage::HandingOver,
                };
            }
            TenureStage::Isolating
                if cluster
                    .commerce
                    .partitions
                    .confirms(id, cluster.commerce.partitions.key_of(buyer)) =>
            {
                Self::tenure_mut(cluster, id).stage = TenureStage::HandingOver
            }
            // Deprovisioning restarts the buyer's jobs elsewhere, so it waits while they may still be running.
            TenureStage::Leaving
                if is_empty
                    || now_ms >= tenure.left_ms + CLEAR_MS && !node.witnessing.is_awaited =>
            {
                Self::tenure_mut(cluster, id).stage = TenureStage::HandingBack;
            }
            _ => {}
        }
        if is_late {
            Self::tenure_mut(cluster, id).is_late = true;
            cluster.release_holds_on(id, Out::Leased, outcome);
            let why = Why::NodeOut { node: id, how: Out::Leased };
            for job in
                cluster.shut_by(cluster.nodes.get(id).expect("the node is assigned to a lease")).1
            {
                cluster.release_hold(job, &why, outcome);
            }
        }
        Self::clear_fault(cluster, id);
        Self::count_sound(cluster, id);
        Self::tend_ssh(cluster, id, outcome);
        match Self::tenure(cluster, id).is_some_and(Tenure::is_moving) {
            true => cluster.commerce.listed.moving.insert(id),
            false => cluster.commerce.listed.moving.remove(&id),
        };
    }

    pub(crate) fn tenure(view: &Cluster, node: NodeId) -> Option<&Tenure> {
        view.nodes.get(node)?.sold.as_deref()
    }

    pub(crate) fn tenure_mut(cluster: &mut Cluster, node: NodeId) -> &mut Tenure {
        cluster
            .nodes
            .get_mut(node)
            .and_then(|node| node.sold.as_deref_mut())
            .expect("the caller looked it up")
    }

    /// Whether the lease of a tenure still wants the node.
    fn is_wanted(view: &Cluster, node: NodeId, tenure: &Tenure) -> bool {
        view.promises_of(node).iter().any(|promise| promise.lease == tenure.lease)
            && view.commerce.leases.get(tenure.lease).is_some_and(|lease| lease.phase.takes())
    }

    /// Closes a node for the lease that is due, if there is one, and stops all workloads on it.
    fn begin_tenure(cluster: &mut Cluster, id: NodeId, outcome: &mut Outcome) {
        let mut leases = cluster
            .promises_of(id)
            .iter()
            .filter_map(|promise| cluster.commerce.leases.get(promise.lease));
        let Some(lease) = leases.find(|lease| lease.phase.takes()) else { return };
        if cluster.nodes.get(id).is_some_and(|node| node.works(false)) {
            Self::clear_for_lease(cluster, id, lease.id, lease.kind != LeaseKind::Spot, outcome);
        }
    }

    /// Closes a node for a lease, and preempts everything that runs there.
    pub(crate) fn clear_for_lease(
        cluster: &mut Cluster,
        id: NodeId,
        lease: LeaseId,
        is_firm: bool,
        outcome: &mut Outcome,
    ) {
        let owners = Self::in_the_way_of_lease(
            cluster,
            cluster.nodes.get(id).expect("the caller looked it up"),
        );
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
        cluster.nodes.get_mut(id).expect("looked up above").sold = Some(Box::new(tenure));
        Self::change_lease(cluster, lease, |this| {
            this.commerce.leases.get_mut(lease).expect("looked up above").tenures += 1
        });
        cluster.release_holds_on(id, Out::Leased, outcome);
        owners.into_iter().for_each(|owner| Self::stop_for_lease(cluster, owner, id, outcome));
        outcome.replan = Replan::All;
    }

    /// Opens a node to others again. A gang that waits for it starts, if the node is fit for that.
    fn end_tenure(cluster: &mut Cluster, id: NodeId, outcome: &mut Outcome) {
        Self::drop_tenure(cluster, id);
        cluster.node_left_lease(id);
        outcome.effects.push(Effect::Push(id));
        outcome.replan = Replan::All;
        match cluster.nodes.get(id).is_some_and(|node| node.schedulable()) {
            true => cluster.advance_holds(&[id], outcome),
            false => cluster.release_holds_on(id, Out::Leased, outcome),
        }
    }

    pub(crate) fn drop_tenure(cluster: &mut Cluster, id: NodeId) {
        let Some(tenure) = cluster.nodes.get_mut(id).and_then(|node| node.sold.take()) else {
            return;
        };
        let lease = tenure.lease;
        Self::change_lease(cluster, lease, |this| {
            this.commerce
                .leases
                .get_mut(lease)
                .expect("a lease outlives its node assignments")
                .tenures -= 1
        });
        cluster.commerce.listed.moving.remove(&id);
    }

    fn stop_for_lease(
        cluster: &mut Cluster,
        owner: AllocationId,
        node: NodeId,
        outcome: &mut Outcome,
    ) {
        match cluster.allocations.get(owner).map(|one| one.owner) {
            Some(Owner::Gang { job, .. }) => {
                cluster.stop_gang(
                    job,
                    StopReason::Leased,
                    &Why::NodeOut { node, how: Out::Leased },
                    outcome,
                );
            }
            _ => cluster.stop(owner, StopReason::Leased, outcome),
        }
    }

    /// Gives notice to the fillers and jobs on the nodes of a planned lease, so that they have left when it takes the nodes.
    pub(crate) fn make_way_for_lease(cluster: &mut Cluster, id: LeaseId, outcome: &mut Outcome) {
        let Some(lease) =
            cluster.commerce.leases.get(id).filter(|lease| lease.phase == LeasePhase::Planned)
        else {
            return;
        };
        let is_due = |owner: &AllocationId| {
            let overstays = |one: &Allocation| {
                cluster.has(Earlier::LeasePreemption)
                    && cluster.gone_by(one).is_none_or(|by_ms| by_ms > lease.take_ms())
            };
            let one = cluster
                .allocations
                .get(*owner)
                .filter(|one| one.stop.is_none() && (!cluster.is_gang(one.id) || overstays(one)));
            one.is_some_and(|one| cluster.meta.now_ms + one.notice_ms + CLEAR_MS >= lease.take_ms())
        };
        let nodes = lease
            .nodes
            .iter()
            .filter_map(|node| cluster.nodes.get(*node))
            .filter(|node| node.sold.is_none());
        let due = nodes.flat_map(|node| {
            Self::in_the_way_of_lease(cluster, node)
                .into_iter()
                .filter(is_due)
                .map(|owner| (owner, node.id))
        });
        for (owner, node) in due.collect::<Vec<_>>() {
            Self::stop_for_lease(cluster, owner, node, outcome);
        }
    }

    /// The allocations on a node, and the gangs that have its NVLink domain to themselves.
    fn in_the_way_of_lease(view: &Cluster, node: &Node) -> Vec<AllocationId> {
        let mut owners = node.owners();
        if view.has(Earlier::LeasePreemption) {
            let around = view.shut_by(node).0.into_iter();
            owners
                .extend(around.filter(|id| {
                    view.allocations.get(*id).is_some_and(|one| !view.is_leased(one))
                }));
        }
        owners
    }

    /// Stops the buyer's jobs on a node. Returns their latest deadline.
    fn tell_buyer(cluster: &mut Cluster, id: NodeId, outcome: &mut Outcome) -> u64 {
        Self::release_buyers_holds(cluster, id, outcome);
        let owners = cluster.nodes.get(id).expect("the caller looked it up").owners();
        let mut left_ms = cluster.meta.now_ms;
        for owner in owners {
            let Some(Owner::Gang { job, .. }) = cluster.allocations.get(owner).map(|one| one.owner)
            else {
                continue;
            };
            cluster.stop_gang(job, StopReason::LeaseEnds, &Why::LeaseEnds(id), outcome);
            left_ms = left_ms.max(
                cluster
                    .allocations
                    .get(owner)
                    .and_then(|one| one.stop)
                    .map_or(0, |stop| stop.deadline_ms),
            );
        }
        outcome.effects.push(Effect::Push(id));
        left_ms
    }

    pub(crate) fn release_buyers_holds(cluster: &mut Cluster, id: NodeId, outcome: &mut Outcome) {
        let is_leased =
            |job: &JobId| cluster.jobs.get(*job).is_some_and(|job| job.spec.is_leased());
        let mut holders = cluster.pending_on(id);
        holders.retain(is_leased);
        holders.into_iter().for_each(|job| cluster.release_hold(job, &Why::LeaseEnds(id), outcome));
    }

    /// Counts all tasks on a leased node as lost.
    pub(crate) fn lose_buyers_tasks(cluster: &mut Cluster, id: NodeId, outcome: &mut Outcome) {
        cluster.lose_tasks(id, |_, _, _| true, &Loss::NodeLost, outcome);
        // A gang gives its GPUs back when its last task has ended, and that may be on another node.
        for owner in cluster.nodes.get(id).expect("the caller looked it up").owners() {
            let Some(allocation) = cluster.allocations.get(owner) else { continue };
            let ranks: Vec<usize> = cluster.ranks_on(allocation, id).collect();
            ranks.into_iter().for_each(|rank| cluster.release_task(owner, rank, outcome));
        }
    }

    /// Counts a node among the sound ones of its lease, or no longer.
    fn count_sound(cluster: &mut Cluster, id: NodeId) {
        let node = cluster.nodes.get(id).expect("the caller looked it up");
        let (tenure, lease) = node
            .sold
            .as_deref()
            .zip(cluster.commerce.lease_on(node))
            .expect("the caller looked it up");
        let works = node.works(lease.removes_agent);
        let is_sound =
            works && tenure.stage == TenureStage::Held && !Self::locks_buyer_out(cluster, node);
        let has_failed = !works && (tenure.is_provisioning() || tenure.stage == TenureStage::Held);
        let failed_ms = has_failed.then(|| tenure.failed_ms.unwrap_or(cluster.meta.now_ms));
        if (is_sound, failed_ms) != (tenure.is_sound, tenure.failed_ms) {
            Self::tenure_mut(cluster, id).failed_ms = failed_ms;
            Self::set_sound(cluster, id, is_sound);
        }
    }

    /// Bills a node's lease until now, and sets whether the node is in service for it from now on.
    pub(crate) fn set_sound(cluster: &mut Cluster, id: NodeId, is_sound: bool) {
        let gpus = cluster.nodes.get(id).expect("the caller looked it up").gpus.len() as u32;
        let tenure = Self::tenure_mut(cluster, id);
        let (was_sound, lease) = (std::mem::replace(&mut tenure.is_sound, is_sound), tenure.lease);
        Self::change_lease(cluster, lease, |this| {
            Commerce::bill(this, lease);
            let sound_gpus =
                &mut this.commerce.leases.get_mut(lease).expect("looked up above").sound_gpus;
            *sound_gpus = *sound_gpus + gpus * u32::from(is_sound) - gpus * u32::from(was_sound);
        });
    }

    /// Records the results of the operator's hook. Results for nodes that no longer wait for the hook are ignored.
    pub(crate) fn handed(
        cluster: &mut Cluster,
        lease: LeaseId,
        step: Step,
        done: &[NodeId],
        error: Option<&str>,
        outcome: &mut Outcome,
    ) {
        for id in done {
            let waits = |tenure: &Tenure| tenure.lease == lease && tenure.step() == Some(step);
            match step {
                _ if !Self::tenure(cluster, *id).is_some_and(waits) => {}
                Step::HandOver => {
                    Self::tenure_mut(cluster, *id).stage = TenureStage::Held;
                    outcome.replan = Replan::All;
                }
                Step::HandBack => {
                    Self::lose_buyers_tasks(cluster, *id, outcome);
                    if cluster.commerce.partitions.is_enabled()
                        && cluster.commerce.partitions.members.contains(*id)
                    {
                        let tenure = Self::tenure_mut(cluster, *id);
                        (tenure.stage, tenure.is_firm, tenure.ssh) =
                            (TenureStage::Rejoining, false, None);
                        outcome.effects.push(Effect::Push(*id));
                    } else {
                        Self::end_tenure(cluster, *id, outcome);
                    }
                }
            }
        }
        if let (Some(error), Some(lease)) = (error, cluster.commerce.leases.get_mut(lease)) {
            lease.record_failure(format!("{}: {error}", step_name(step)));
        }
    }
}
