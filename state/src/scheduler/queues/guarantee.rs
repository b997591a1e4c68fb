//! The rules for guarantees: which running gangs a job may preempt, and how many GPUs can be sold without violating a
//! guarantee.
//!
//! The planner chooses the victims, and apply validates that choice with the same rules. docs/concepts/scheduling.md
//! specifies them.

use std::collections::{BTreeMap, BTreeSet};

use rowen_planted::{Bug, planted};
use rowen_topology::NodePos;

use crate::{
    Cluster,
    model::{AllocationId, Earlier, Place, QueueId, reasons::Misfit},
    scheduler::{
        claims::Claims,
        jobs::{JobSpec, JobState},
        limits::holders,
        nodes::{Allocation, Owner, StopReason},
        queues::{KeptGpus, ModelGpus, Queue, Windows, of_model},
    },
};

/// The GPUs that each queue and team is about to get back from preempted gangs.
pub type GivenBack = BTreeMap<QueueId, ModelGpus>;

impl Queue {
    /// Whether the queue's guarantees cover a gang on GPUs of `models`. `used` returns the queue's usage of a model,
    /// including that gang. An empty model name stands for all models together.
    pub fn covers<'m>(
        &self,
        mut models: impl Iterator<Item = &'m str>,
        used: impl Fn(&str) -> u64,
    ) -> bool {
        let by_model = &self.spec.by_model;
        let is_within =
            |model| by_model.get(model).is_some_and(|own| used(model) <= own.guarantee_gpus);
        used("") <= self.spec.quota.guarantee_gpus
            || (!by_model.is_empty() && models.all(is_within))
    }
}

impl Cluster {
    /// The innermost queue, from the job's own upward, whose guarantee covers `gpus` in addition to its usage.
    fn claimant(&self, spec: &JobSpec, gpus: &ModelGpus) -> Option<QueueId> {
        let line = self.queue_line(&spec.queue);
        let found = match self.has(Earlier::NestedGuarantees) {
            true => line.iter().find(|queue| {
                let models = gpus.keys().map(String::as_str);
                queue.covers(models, |model| queue.used_of(model) + of_model(gpus, model))
            }),
            false => line.first().filter(|own| {
                own.used_of("") + of_model(gpus, "") <= own.spec.quota.guarantee_gpus
            }),
        };
        found.map(|queue| queue.id)
    }

    /// Checks that a job may preempt `gangs` to get `gpus`.
    pub fn check_takes(
        &self,
        spec: &JobSpec,
        gpus: &ModelGpus,
        gangs: &[AllocationId],
    ) -> Result<(), Misfit> {
        let mut gangs = gangs.to_vec();
        // Provisional attempts have no protection.
        gangs.retain(|id| !self.allocations.get(*id).is_some_and(Allocation::is_provisional));
        if gangs.is_empty() && self.has(Earlier::CheckpointOnNotice) {
            return Ok(());
        }
        if !(self.queues.is_empty() && self.outranks_hourly_jobs(spec)) {
            self.queue_named(&spec.queue).ok_or(Misfit::QueueGone)?;
        }
        let (claimant, mut back) = (self.claimant(spec, gpus), self.given_back(&[]));
        // The last victim may take its queue below the guarantee, so this order accepts the most.
        if self.has(Earlier::NestedGuarantees) {
            gangs.sort_by_cached_key(|id| self.gpus_of_allocation(*id));
        }
        for id in gangs {
            let gang = self.allocations.get(id).ok_or(Misfit::AllocationGone(id))?;
            let Owner::Gang { job, .. } = gang.owner else { return Err(Misfit::MayNotLeave(id)) };
            let victim = self.jobs.get(job).ok_or(Misfit::JobGone(job))?;
            if gang.stop.is_some()
                || !matches!(victim.state, JobState::Starting | JobState::Running)
            {
                return Err(Misfit::LeavesAlready(job));
            }
            if self.meta.now_ms < self.protected_until_ms(gang, &victim.spec) {
                return Err(Misfit::MinimumRun(job));
            }
            if !self.outranks(spec, claimant, gang, &victim.spec) {
                return Err(Misfit::MayNotEvict(job));
            }
            self.take_borrowed(spec, gang, &victim.spec, &mut back)?;
        }
        Ok(())
    }

    /// When the minimum run time of a gang ends.
    pub fn protected_until_ms(&self, gang: &Allocation, spec: &JobSpec) -> u64 {
        let queue = self
            .queue_named(&spec.queue)
            .filter(|_| !gang.is_over_budget() && !planted(Bug::MinimumRunIgnored));
        gang.bound_ms + queue.map_or(0, |queue| queue.spec.min_run_ms)
    }

    /// Whether a job goes before a running gang: because only the gang is billed by the GPU-hour, by the rules of their
    /// common queue, or by the guarantee of `claimant`.
    pub fn outranks(
        &self,
        spec: &JobSpec,
        claimant: Option<QueueId>,
        gang: &Allocation,
        victim: &JobSpec,
    ) -> bool {
        if self.is_kept_from(spec, gang, &victim.queue) {
            return false;
        }
        match gang.service.billed_to {
            None if gang.is_over_budget() && !self.yields_to_training(spec) => return true,
            Some(_) if self.outranks_hourly_jobs(spec) => return true,
            None if self.yields_to_training(spec) => return false,
            _ => {}
        }
        if victim.queue == spec.queue {
            return self
                .queue_named(&spec.queue)
                .is_some_and(|own| own.spec.may_evict(spec, victim));
        }
        // Gangs below the claimant share its guarantee, so they do not borrow it.
        claimant.is_some_and(|id| {
            !self.has(Earlier::NestedGuarantees)
                || self.queue_line(&victim.queue).iter().all(|queue| queue.id != id)
        })
    }

    /// Adds a gang to `back` if it passes [`Cluster::check_borrowed`].
    pub fn take_borrowed(
        &self,
        spec: &JobSpec,
        gang: &Allocation,
        victim: &JobSpec,
        back: &mut GivenBack,
    ) -> Result<(), Misfit> {
        self.check_borrowed(spec, gang, victim, back)?;
        give_back(back, &holders::of_job(self, victim), &self.gpus_of_gang(gang));
        Ok(())
    }

    /// Checks that no guarantee protects a gang from the job once the queues have got some GPUs `back`.
    pub fn check_borrowed(
        &self,
        spec: &JobSpec,
        gang: &Allocation,
        victim: &JobSpec,
        back: &GivenBack,
    ) -> Result<(), Misfit> {
        let (mine, gpus) = (self.queue_line(&spec.queue), self.gpus_of_gang(gang));
        let theirs = self.queue_line(&victim.queue);
        let protects = |queue: &Queue| {
            let gone = |model: &str| back.get(&queue.id).map_or(0, |gone| of_model(gone, model));
            let left = |model: &str| queue.used_of(model).saturating_sub(gone(model));
            match self.has(Earlier::NestedGuarantees) {
                // A queue without a guarantee has borrowed its cores, even if it uses no GPU.
                true if gang.resources.is_cpu_only() && self.has(Earlier::PendingCores) => {
                    let mut quotas = queue.spec.quotas();
                    quotas.any(|(_, quota)| left("").max(1) <= quota.guarantee_gpus)
                }
                true => queue.covers(gpus.keys().map(String::as_str), left),
                false => {
                    queue.used_of("")
                        < queue.spec.quota.guarantee_gpus + gone("") + of_model(&gpus, "")
                }
            }
        };
        let mut others = theirs.iter().filter(|queue| mine.iter().all(|own| own.id != queue.id));
        others
            .find(|queue| protects(queue))
            .map_or(Ok(()), |queue| Err(Misfit::Guaranteed(queue.id)))
    }

    /// The GPUs that each queue gets back from `gangs`, and from gangs that are already being preempted.
    pub fn given_back(&self, gangs: &[AllocationId]) -> GivenBack {
        let is_evicted = |one: &&Allocation| {
            one.stop.is_some_and(|stop| matches!(stop.reason, StopReason::Evicted { .. }))
        };
        let evicted = self
            .stopping()
            .filter(|one| one.owner.filler().is_none())
            .filter(is_evicted)
            .map(|one| one.id);
        let gangs: BTreeSet<AllocationId> = evicted.chain(gangs.iter().copied()).collect();
        let mut back = GivenBack::new();
        for one in gangs.into_iter().filter_map(|id| self.allocations.get(id)) {
            let Owner::Gang { job, .. } = one.owner else { continue };
            let Some(job) = self.jobs.get(job).filter(|job| !job.spec.is_extra()) else { continue };
            give_back(&mut back, &holders::of_job(self, &job.spec), &self.gpus_of_gang(one));
        }
        back
    }

    /// The GPUs that a gang still keeps from others, by model.
    pub fn gpus_of_gang(&self, gang: &Allocation) -> ModelGpus {
        let kept = gang.tasks.iter().filter(|task| !task.released);
        let places = kept.map(|task| Place { node: task.node, gpus: task.gpus });
        let mut gpus = self.gpus_of(&places.collect::<Vec<_>>());
        let job = gang.owner.job().filter(|_| !self.derived.exclusive.is_empty());
        if let Some(job) = job.and_then(|id| self.jobs.get(id)).filter(|job| job.hold.is_none()) {
            for (model, idle) in KeptGpus::idle(self, job) {
                *gpus.entry(model).or_default() += idle;
            }
        }
        gpus
    }

    /// How many more GPUs of a model on-demand and reserved leases may take during `span`. `None`: no guarantee limits
    /// them. A node counts as sold if such a lease has it at any time in the span.
    pub fn unguaranteed_gpus(&self, model: &str, span: &Windows) -> Option<u64> {
        if !self.has(Earlier::SafeSales) {
            return None;
        }
        let guaranteed = self.guaranteed_gpus();
        let all = guaranteed.get("").copied().filter(|gpus| *gpus > 0)?;
        let (index, id) = (self.index(), self.index().model_id(model));
        let (mut unsold, mut unsold_of_model) = (0u64, 0u64);
        for pos in (0..index.node_count()).map(NodePos) {
            let gpus = self.available_gpus(pos, span);
            unsold += gpus;
            unsold_of_model += if Some(index.model(pos)) == id { gpus } else { 0 };
        }
        let own = guaranteed.get(model).copied().unwrap_or(0);
        Some(unsold.saturating_sub(all).min(unsold_of_model.saturating_sub(own)))
    }

    /// The GPUs of a node on which any job could be placed throughout `span`.
    pub(crate) fn available_gpus(&self, pos: NodePos, span: &Windows) -> u64 {
        let (node, gpus) = (self.rooms().node(pos), u64::from(self.index().gpu_count(pos)));
        match self.stays_available(pos, span) && self.rooms().takes_jobs(pos) {
            false => 0,
            true if !self.has(Earlier::SalesDuringRepairs) => gpus,
            true if self.spare_of(node).is_some() => 0,
            true if self
                .care
                .nodes
                .get(node)
                .is_some_and(|row| row.probation_until_ms > Some(span.first_ms)) =>
            {
                0
            }
            true => gpus.saturating_sub(self.rooms().count(pos).sick.into()),
        }
    }

    /// Whether a node is in service, and no maintenance window, on-demand lease or reserved lease takes it during `span`.
    fn stays_available(&self, pos: NodePos, span: &Windows) -> bool {
        let is_maintained = || {
            let mut windows = self.reserved(self.rooms().node(pos));
            windows.any(|one| one.spec.queue.is_none() && one.spec.windows().meets(span))
        };
        !self.promises(pos).iter().any(|one| one.is_firm && one.span.meets(span))
            && (self.rooms().count(pos).schedulable || self.node_at(pos).in_service())
            && (self.reservations.is_empty() || !is_maintained())
    }

    /// The GPUs that all guarantees need together, by model, and in total under the empty name. A queue needs the
    /// larger of its own guarantee and the sum for the queues below it.
    pub fn guaranteed_gpus(&self) -> BTreeMap<&str, u64> {
        let mut queues: Vec<&Queue> = self.queues.values().collect();
        queues.sort_by_cached_key(|queue| self.queue_line(&queue.spec.name).len());
        let mut below: BTreeMap<Option<&str>, BTreeMap<&str, u64>> = BTreeMap::new();
        for Queue { spec, .. } in queues.into_iter().rev() {
            let mut needs = below.remove(&Some(spec.name.as_str())).unwrap_or_default();
            for (model, quota) in spec.quotas() {
                let gpus = needs.entry(model).or_default();
                *gpus = quota.guarantee_gpus.max(*gpus);
            }
            let of_models =
                needs.iter().filter(|(model, _)| !model.is_empty()).map(|(_, gpus)| gpus).sum();
            needs.entry("").and_modify(|all| *all = u64::max(*all, of_models));
            let sums = below.entry(spec.parent.as_deref()).or_default();
            needs.into_iter().for_each(|(model, gpus)| *sums.entry(model).or_default() += gpus);
        }
        below.remove(&None).unwrap_or_default()
    }
}

fn give_back(back: &mut GivenBack, line: &[&Queue], gpus: &ModelGpus) {
    for queue in line {
        let sums = back.entry(queue.id).or_default();
        gpus.iter().for_each(|(model, gpus)| *sums.entry(model.clone()).or_default() += gpus);
    }
}
