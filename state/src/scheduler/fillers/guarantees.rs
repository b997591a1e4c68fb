//! Protects a filler's minimum instances with a queue's guarantee. Requires cluster version 3.
//!
//! These instances count toward the queue's GPU usage, and gangs cannot evict them. The protection applies only on
//! nodes that are not otherwise committed, for example to a guaranteed shape, to a reservation or as a spare node.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{
        AllocationId, FieldError, FillerId, NodeId, Outcome, Place, QueueId, Replan, ReservationId,
        reasons::Problem,
    },
    scheduler::{
        claims::Claims,
        fillers::{Filler, rollout::progress::is_cross_checked},
        jobs::FillerSpec,
        nodes::{Allocation, Node},
        queues::{ModelGpus, QueueSpec, queue::Charge},
    },
};

impl Cluster {
    /// Checks that the queue of a filler guarantees the minimums of all its fillers.
    pub(crate) fn check_guarantee(&self, spec: &FillerSpec) -> Result<(), FieldError> {
        self.check_throughput(spec)?;
        self.check_audience(spec)?;
        let Some(name) = &spec.serving.queue else { return Ok(()) };
        self.check_queue(name, &spec.tenant)?;
        let others = self.fillers.values().map(|filler| &*filler.spec);
        let others = others
            .filter(|other| other.name != spec.name && other.serving.queue == spec.serving.queue);
        let needs: u64 = others.chain([spec]).map(least_gpus).sum();
        let has = self.queue_named(name).map_or(0, |queue| queue.spec.quota.guarantee_gpus);
        if needs <= has && self.queue_named(name).is_some() {
            return Ok(());
        }
        Err(FieldError::invalid(
            "queue",
            Problem::FillerMinimumsOverGuarantee {
                queue: name.to_owned(),
                guaranteed: has,
                needed: needs,
            },
        ))
    }

    /// Checks that a queue's new guarantee covers its fillers' minimums, if reserved throughput depends on one of them.
    pub(crate) fn check_reserved_minimums(&self, queue: &QueueSpec) -> Result<(), FieldError> {
        let fillers = || {
            let specs = self.fillers.values().map(|filler| &*filler.spec);
            specs.filter(|spec| spec.serving.queue.as_ref() == Some(&queue.name))
        };
        let is_reserved = fillers().any(|spec| self.has_reserved_throughput(&spec.name));
        let (needed, guaranteed) = (fillers().map(least_gpus).sum(), queue.quota.guarantee_gpus);
        let is_lowered = self
            .queue_named(&queue.name)
            .is_some_and(|old| guaranteed < old.spec.quota.guarantee_gpus);
        if is_reserved && is_lowered && guaranteed < needed {
            let queue = queue.name.clone();
            let problem = Problem::FillerMinimumsOverGuarantee { queue, guaranteed, needed };
            return Err(FieldError::invalid("guarantee", problem));
        }
        Ok(())
    }

    /// Whether a node is promised to a queue, a reservation, a lease or a gang, which all go before any filler.
    /// So do the jobs of the scheduler that owns a guest node.
    pub fn is_promised(&self, node: NodeId) -> bool {
        let mut reservations = self.derived.reserved.range((node, ReservationId(0))..);
        self.derived.cells.contains_key(&node)
            || self.derived.spares.contains_key(&node)
            || !self.promises_of(node).is_empty()
            || self.nodes.get(node).is_some_and(Node::is_guest)
            || reservations.next().is_some_and(|(reserved, _)| *reserved == node)
    }

    /// Protects as many instances as the filler's minimum, preferring those that are ready.
    pub(crate) fn review_guarantee(&mut self, id: FillerId, outcome: &mut Outcome) {
        let filler = self.fillers.get(id).expect("the caller looked it up");
        let queue =
            filler.settings().serving.queue.as_ref().and_then(|name| self.queue_named(name));
        // If the guarantee was lowered, fillers that were created earlier keep theirs.
        let before = self.fillers.values().take_while(|other| queue.is_some() && other.id < id);
        let before = before
            .filter(|other| other.settings().serving.queue == filler.settings().serving.queue);
        let before: u64 = before.map(|other| least_gpus(other.settings())).sum();
        let mut left =
            queue.map_or(0, |queue| queue.spec.quota.guarantee_gpus.saturating_sub(before));
        let is_settled = self.is_guarantee_settled(filler, queue.map(|queue| queue.id), left);
        if is_settled && !is_cross_checked(filler) {
            return;
        }
        let mut places = filler.min_instances();
        let mut all: Vec<&Allocation> = self.instances_of(filler).collect();
        all.sort_by_key(|one| (!filler.is_ready(one), one.service.guaranteed.is_none()));
        let mut changes = Vec::new();
        for one in all {
            let gpus = u64::from(one.resources.place_gpus()) * one.tasks.len() as u64;
            let fits = places > 0 && gpus <= left && !planted(Bug::MinimumEvicted);
            let fits = fits && !filler.is_kept_warm(one);
            let gets =
                fits && one.stop.is_none() && !one.nodes().any(|node| self.is_promised(node));
            if gets {
                (places, left) = (places - 1, left - gpus);
            }
            let guaranteed = queue.filter(|_| gets).map(|queue| queue.id);
            if guaranteed != one.service.guaranteed {
                changes.push((one.id, guaranteed));
            }
        }
        debug_assert!(!is_settled || changes.is_empty(), "{changes:?}");
        changes.iter().for_each(|(instance, _)| self.end_guarantee(*instance));
        for (instance, queue) in changes {
            if let Some(queue) = queue {
                self.set_guarantee(instance, queue, Charge::Taken);
            }
            outcome.replan = Replan::All;
        }
    }

    /// Whether the protected instances are certain to stay the same, given that the queue has `gpus` for them. The other
    /// instances are not scanned.
    fn is_guarantee_settled(&self, filler: &Filler, queue: Option<QueueId>, gpus: u64) -> bool {
        let protected: Vec<&Allocation> = self.guaranteed_instances(filler.id).collect();
        let wanted = if queue.is_some() { filler.min_instances() as usize } else { 0 };
        let used: u64 = protected
            .iter()
            .map(|one| u64::from(one.resources.place_gpus()) * one.tasks.len() as u64)
            .sum();
        let is_valid = |one: &&Allocation| {
            one.service.guaranteed == queue && !one.nodes().any(|node| self.is_promised(node))
        };
        let none_is_ready =
            || filler.former.is_empty() && self.longest_ready(filler).next().is_none();
        protected.len() == wanted
            && used <= gpus
            && protected.iter().all(is_valid)
            && (protected.iter().all(|one| filler.is_ready(one)) || none_is_ready())
    }

    /// Takes an allocation off the guarantee of its queue, if it is on one.
    pub(crate) fn end_guarantee(&mut self, id: AllocationId) {
        if let Some(queue) = self.allocations.get(id).and_then(|one| one.service.guaranteed) {
            self.set_guarantee(id, queue, Charge::GivenBack);
        }
    }

    fn set_guarantee(&mut self, id: AllocationId, queue: QueueId, charge: Charge) {
        let gpus = self.instance_gpus(self.allocations.get(id).expect("the caller looked it up"));
        self.queue_keeps(queue, &gpus, charge);
        let guaranteed = (charge == Charge::Taken).then_some(queue);
        self.change_allocation(id, |instance| instance.service.guaranteed = guaranteed);
        self.refresh_rooms_of(id);
    }

    /// The GPUs of an instance, by model.
    pub(crate) fn instance_gpus(&self, instance: &Allocation) -> ModelGpus {
        let places = instance.tasks.iter().map(|task| Place { node: task.node, gpus: task.gpus });
        self.gpus_of(&places.collect::<Vec<_>>())
    }
}

/// The GPUs of a filler's minimum. A part of a GPU counts as a whole one, as it does for jobs.
fn least_gpus(spec: &FillerSpec) -> u64 {
    u64::from(spec.min_instances) * u64::from(spec.instance_gpus())
}
