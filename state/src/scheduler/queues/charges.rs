//! Charges the GPUs of jobs to their queues and teams, and checks them against the GPU limits.

use std::collections::BTreeMap;

use crate::{
    Cluster,
    model::{AllocationId, Earlier, GpuMask, JobId, NodeId, Place, QueueId, reasons::Misfit},
    scheduler::{
        jobs::{Job, JobSpec},
        limits::holders,
        nodes::Owner,
        queues::{
            KeptGpus, ModelGpus, of_model,
            queue::{Charge, UserShare},
        },
    },
};

impl Cluster {
    /// The GPUs of `places`, by model.
    pub fn gpus_of(&self, places: &[Place]) -> ModelGpus {
        let mut gpus = ModelGpus::new();
        for place in places {
            let Some(node) = self.nodes.get(place.node) else { continue };
            if place.gpus.is_empty() {
                continue;
            }
            match gpus.get_mut(&node.gpu_model) {
                Some(sum) => *sum += u64::from(place.gpus.count()),
                None => drop(gpus.insert(node.gpu_model.clone(), place.gpus.count().into())),
            }
        }
        gpus
    }

    /// All GPUs of `nodes`, by model.
    pub(crate) fn gpus_on(&self, nodes: &[NodeId]) -> ModelGpus {
        let nodes = nodes.iter().filter_map(|id| self.nodes.get(*id));
        let whole = nodes.map(|node| Place { node: node.id, gpus: node.mask(|_| true) });
        self.gpus_of(&whole.collect::<Vec<_>>())
    }

    /// The GPUs of `places`, by model, without those that the job has already: a gang that grows may keep GPUs.
    pub fn held_beside(&self, id: JobId, places: &[Place]) -> ModelGpus {
        let own = self.jobs.get(id).and_then(|job| self.allocations.get(job.allocation?));
        let mut has: BTreeMap<NodeId, GpuMask> = BTreeMap::new();
        for task in own.iter().flat_map(|own| &own.tasks).filter(|task| !task.released) {
            let mask = has.entry(task.node).or_default();
            *mask = mask.or(task.gpus);
        }
        let beside = |place: &Place| {
            let own = has.get(&place.node).copied().unwrap_or_default();
            Place { gpus: place.gpus.without(own), ..*place }
        };
        self.gpus_of(&places.iter().map(beside).collect::<Vec<_>>())
    }

    /// How many more GPUs `places` have than are charged for the job already, by model. Only the numbers count. So a
    /// node that takes the place of a lost one adds nothing, though the job has both until it is certain that nothing
    /// runs on the lost one.
    pub fn beyond(&self, id: JobId, places: &[Place]) -> ModelGpus {
        let Some(job) = self.jobs.get(id) else { return ModelGpus::new() };
        let own = job.allocation.and_then(|own| self.allocations.get(own));
        let own = own.iter().flat_map(|own| &own.tasks).filter(|task| !task.released);
        let own: Vec<Place> = own.map(|task| Place { node: task.node, gpus: task.gpus }).collect();
        let held = job.hold.as_ref().map_or(&[][..], |hold| &hold.places);
        let counted = [self.gpus_of(&own), self.held_beside(id, held), KeptGpus::idle(self, job)];
        let mut more = KeptGpus::on(self, &job.spec, places);
        for (model, gpus) in &mut more {
            let counts = counted.iter().filter_map(|counted| counted.get(model)).sum();
            *gpus = gpus.saturating_sub(counts);
        }
        more.retain(|_, gpus| *gpus > 0);
        more
    }

    /// Checks that these additional GPUs of a job exceed no limit of its queues and teams, including their per-user
    /// limits.
    pub fn check_limits(&self, spec: &JobSpec, more: &ModelGpus) -> Result<(), Misfit> {
        match spec.is_extra() {
            true => self.check_extra_limits(spec, more),
            false => self.check_limits_after(spec, more, &BTreeMap::new()),
        }
    }

    /// Like [`Cluster::check_limits`], after the queues have released the GPUs in `back`.
    pub fn check_limits_after(
        &self,
        spec: &JobSpec,
        more: &ModelGpus,
        back: &BTreeMap<QueueId, ModelGpus>,
    ) -> Result<(), Misfit> {
        let (none, gpus) = (ModelGpus::new(), more.values().sum());
        for queue in holders::of_job(self, spec) {
            if let Some(limit_gpus) = queue.user_limit_passed(&spec.counted_user(), gpus) {
                return Err(Misfit::OverUserLimit { queue: queue.id, limit_gpus });
            }
            let back = back.get(&queue.id).unwrap_or(&none);
            let change = |model: &str| -(of_model(back, model) as i64);
            if let Some((_, limit_gpus)) = queue.limit_passed(|model| of_model(more, model), change)
            {
                return Err(Misfit::OverLimit { queue: queue.id, limit_gpus });
            }
        }
        Ok(())
    }

    /// Charges GPUs to the queues and teams of a job, or gives them back.
    pub(crate) fn queue_uses(&mut self, spec: &JobSpec, gpus: &ModelGpus, charge: Charge) {
        if self.queues.is_empty() {
            return;
        }
        let now_ms = self.meta.now_ms;
        let has_users = self.has(Earlier::Users);
        for id in holders::ids(self, spec) {
            let queue = holders::get_mut(self, id);
            queue.change(gpus, spec.is_extra(), charge, now_ms);
            if has_users {
                queue.user_uses(spec, gpus.values().sum(), charge, now_ms);
            }
        }
    }

    /// Charges the GPUs of a filler's instance to a queue and to the queues above it, or gives them back. The instance
    /// runs already, so a queue may pass its limit by this.
    pub(crate) fn queue_keeps(&mut self, id: QueueId, gpus: &ModelGpus, charge: Charge) {
        let line = self.queues.get(id).map(|queue| self.queue_line(&queue.spec.name));
        let line: Vec<QueueId> = line.iter().flatten().map(|queue| queue.id).collect();
        for id in line {
            let queue = self.queues.get_mut(id).expect("the job is queued");
            queue.change(gpus, false, charge, self.meta.now_ms);
            queue.over |= charge == Charge::Taken && queue.is_over();
        }
    }

    /// Lets a job's queues temporarily exceed their limits, because the job has the GPUs of its next attempt before it
    /// has released the old ones.
    pub(crate) fn may_be_over(&mut self, job: JobId) {
        let Some(job) = self.jobs.get(job).filter(|_| !self.queues.is_empty()) else { return };
        let line = holders::of_job(self, &job.spec).into_iter();
        for id in line.filter(|queue| queue.is_over()).map(|queue| queue.id).collect::<Vec<_>>() {
            holders::get_mut(self, id).over = true;
        }
    }

    /// Recounts the usage of each queue, team and user from the allocations, pending placements, spare and exclusive nodes.
    pub(crate) fn counted_uses(&self) -> BTreeMap<QueueId, (ModelGpus, BTreeMap<String, u64>)> {
        let mut uses: BTreeMap<QueueId, (ModelGpus, BTreeMap<String, u64>)> =
            holders::all(self).map(|one| (one.id, Default::default())).collect();
        let mut add = |job: &Job, gpus: ModelGpus| {
            for queue in holders::of_job(self, &job.spec) {
                let (sums, users) = uses.get_mut(&queue.id).expect("every queue is listed");
                let own: u64 = gpus.values().sum();
                if self.has(Earlier::Users) && own > 0 {
                    *users.entry(job.spec.counted_user().into_owned()).or_default() += own;
                }
                for (model, gpus) in &gpus {
                    *sums.entry(model.clone()).or_default() += gpus;
                }
            }
        };
        for allocation in self.allocations.values() {
            let Owner::Gang { job, .. } = allocation.owner else { continue };
            let Some(job) = self.jobs.get(job).filter(|job| !job.spec.is_extra()) else { continue };
            let kept = allocation.tasks.iter().filter(|task| !task.released);
            let places: Vec<Place> =
                kept.map(|task| Place { node: task.node, gpus: task.gpus }).collect();
            add(job, self.gpus_of(&places));
        }
        for job in self.jobs.values() {
            if let Some(hold) = &job.hold {
                add(job, self.held_beside(job.id, &hold.places));
            }
            if !job.spares.is_empty() {
                add(job, self.gpus_on(&job.spares));
            }
            if job.spec.shape.nodes.exclusive.is_some() {
                add(job, KeptGpus::idle(self, job));
            }
        }
        for instance in self.allocations.values() {
            let Some(own) = instance.service.guaranteed.and_then(|id| self.queues.get(id)) else {
                continue;
            };
            for queue in self.queue_line(&own.spec.name) {
                let (sums, _) = uses.get_mut(&queue.id).expect("every queue is listed");
                for (model, gpus) in self.instance_gpus(instance) {
                    *sums.entry(model).or_default() += gpus;
                }
            }
        }
        uses
    }

    /// Counts anew what each queue and team has, after one was added or changed.
    pub(crate) fn recount_queues(&mut self) {
        let now_ms = self.meta.now_ms;
        for (id, (used, users)) in self.counted_uses() {
            let queue = holders::get_mut(self, id);
            (queue.spent_gpu_ms, queue.spent_ms) = (queue.spent_at(now_ms), now_ms);
            queue.used = used;
            for share in queue.users.values_mut() {
                (share.spent_gpu_ms, share.spent_ms, share.gpus) =
                    (share.spent_at(now_ms), now_ms, 0);
            }
            for (user, gpus) in users {
                let new = UserShare { spent_ms: now_ms, ..UserShare::default() };
                queue.users.entry(user).or_insert(new).gpus = gpus;
            }
            queue.over = queue.is_over();
        }
        self.recount_extras();
    }

    /// GPUs that an allocation still has.
    pub fn gpus_of_allocation(&self, id: AllocationId) -> u64 {
        let tasks = self.allocations.get(id).into_iter().flat_map(|allocation| &allocation.tasks);
        let kept = tasks.filter(|task| !task.released);
        kept.map(|task| u64::from(task.gpus.count())).sum()
    }
}
