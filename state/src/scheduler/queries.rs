//! Read access to the scheduler's tables and indexes.

use std::{collections::BTreeMap, sync::Arc};

use rowen_planted::{Bug, planted};
use rowen_topology::{FabricRecord, FlatIndex, Impaired, NodePos, Offers};

use crate::{
    Cluster,
    model::{AllocationId, FillerId, GpuMask, JobId, NodeId, Part, ReplicaId, Table},
    scheduler::{
        accounting::UsageKey,
        fillers::Filler,
        index::{Mix, Rooms},
        jobs::Job,
        nodes::{Allocation, GpuSlot, Health, Node, Owner, WHOLE_MILLI, health::link_faults},
        power::PowerDraws,
        replicas::Replica,
    },
};

impl Cluster {
    /// The planned draw of the domains that have power limits.
    pub fn power(&self) -> &PowerDraws {
        &self.derived.power
    }

    /// Whether the passing of time alone may change a job: one runs with a time limit, or GPUs are being cleared for
    /// one.
    pub fn is_timed(&self) -> bool {
        !self.derived.timed.is_empty()
    }

    /// The fabric as its operator gave it.
    pub fn fabric(&self) -> &Arc<FabricRecord> {
        &self.fabric
    }

    /// The flat index: free and evictable GPUs of each domain on every level. [`Cluster::node_at`] gives the node at a
    /// position of it.
    pub fn index(&self) -> &FlatIndex {
        &self.derived.index
    }

    /// The node at a position of the index.
    pub fn node_at(&self, pos: NodePos) -> &Node {
        self.nodes.get(self.derived.rooms.node(pos)).expect("every position has its node")
    }

    /// Each node's available capacity, by position in the index.
    pub fn rooms(&self) -> &Rooms {
        &self.derived.rooms
    }

    /// The total resources of the single-worker jobs.
    pub fn mix(&self) -> &Mix {
        &self.derived.mix
    }

    /// A node's position in the index.
    pub fn pos_of(&self, node: NodeId) -> Option<NodePos> {
        self.derived.pos_of.get(&node).copied()
    }

    /// Nodes by id.
    pub fn nodes(&self) -> &Table<NodeId, Node> {
        &self.nodes
    }

    /// The node with this name.
    pub fn node_named(&self, name: &str) -> Option<&Node> {
        self.nodes.get(*self.derived.by_name.get(name)?)
    }

    /// Jobs by id: live ones and the newest ended.
    pub fn jobs(&self) -> &Table<JobId, Job> {
        &self.jobs
    }

    /// Queued jobs that wait for GPUs, in the order in which they are considered: by priority, then by age.
    pub fn queue(&self) -> impl Iterator<Item = &Job> {
        self.queue_of(|_| true)
    }

    /// The queued jobs whose IDs are `wanted`, in the order of [`Cluster::queue`]. The rows of other jobs are not read.
    pub fn queue_of(&self, wanted: impl Fn(JobId) -> bool) -> impl Iterator<Item = &Job> {
        let ids = self.derived.queue.iter().map(|(.., id)| *id).filter(move |id| wanted(*id));
        ids.map(|id| self.jobs.get(id).expect("a queued job is in the table"))
    }

    /// Queued jobs without GPUs that may start, by priority and then by age.
    pub fn cpu_queue(&self) -> impl Iterator<Item = &Job> {
        let ids = self.derived.cpu_queue.iter();
        ids.map(|(.., id)| self.jobs.get(*id).expect("a queued job is in the table"))
    }

    /// False if it is certain that no filler's instance, no preemptible job and no provisional attempt runs.
    pub fn may_have_evictables(&self) -> bool {
        !self.fillers.is_empty()
            || self.has_cpu_tasks()
            || self.has_running_extras()
            || !self.derived.provisional.is_empty()
    }

    /// Whether a job without GPUs is on any node, or has a pending placement.
    pub fn has_cpu_tasks(&self) -> bool {
        self.derived.mix.cpu_jobs > 0 || !self.derived.cpu_holders.is_empty()
    }

    /// The running jobs that have fewer workers than requested and can grow, by ID.
    pub fn growing(&self) -> impl Iterator<Item = &Job> {
        let ids = self.derived.growing.iter();
        ids.map(|id| self.jobs.get(*id).expect("a job that runs is in the table"))
    }

    /// Jobs whose last attempt lost some of its places, by id. They keep the other places until a plan finds new ones
    /// for the lost ones or gives up.
    pub fn lacking(&self) -> impl Iterator<Item = &Job> {
        let ids = self.derived.lacking.iter();
        ids.map(|id| self.jobs.get(*id).expect("a job that holds is in the table"))
    }

    /// The jobs that keep the GPUs of an interrupted attempt, by ID.
    pub fn recovering(&self) -> impl Iterator<Item = &Job> {
        let ids = self.derived.recovering.iter();
        ids.map(|id| self.jobs.get(*id).expect("a job that keeps GPUs is in the table"))
    }

    /// The gangs that have all their places, but fewer spare nodes than requested, by ID.
    pub fn sparing(&self) -> impl Iterator<Item = &Job> {
        let ids = self.derived.sparing.iter().filter(|id| !self.derived.lacking.contains(*id));
        ids.map(|id| self.jobs.get(*id).expect("a gang's job is in the table"))
    }

    /// Every spare node, with the job that it is kept for.
    pub fn spares(&self) -> impl Iterator<Item = (NodeId, JobId)> {
        self.derived.spares.iter().map(|(node, job)| (*node, *job))
    }

    /// The job that a node is kept for as a spare.
    pub fn spare_of(&self, node: NodeId) -> Option<JobId> {
        self.derived.spares.get(&node).copied().filter(|_| !planted(Bug::SpareGivenAway))
    }

    /// Running jobs that may be moved as soon as they have run long enough.
    pub fn movable(&self) -> impl Iterator<Item = &Job> {
        self.derived.movable.iter().filter_map(|id| self.jobs.get(*id))
    }

    /// How many jobs are queued.
    pub fn queue_len(&self) -> usize {
        self.derived.queue.len()
    }

    /// Fillers by id.
    pub fn fillers(&self) -> &Table<FillerId, Filler> {
        &self.fillers
    }

    /// The filler with this name.
    pub fn filler_named(&self, name: &str) -> Option<&Filler> {
        self.fillers.get(*self.derived.fillers_by_name.get(name)?)
    }

    /// Live allocations by id.
    pub fn allocations(&self) -> &Table<AllocationId, Allocation> {
        &self.allocations
    }

    /// The stopping allocations, by ID.
    pub fn stopping(&self) -> impl Iterator<Item = &Allocation> {
        let ids = self.derived.stopping.iter();
        ids.map(|id| self.allocations.get(*id).expect("an allocation that stops is in the table"))
    }

    /// The replicas that should be members of the Raft group.
    pub fn replicas(&self) -> &Table<ReplicaId, Replica> {
        &self.replicas
    }

    /// GPU-microseconds of tasks that have given their GPUs back, by tenant, class and GPU model.
    pub fn booked_usage(&self) -> impl Iterator<Item = (&UsageKey, u128)> {
        self.usage.iter().map(|(key, gpu_us)| (key, *gpu_us))
    }

    /// GPU-microseconds until now, by tenant, class and GPU model. What tasks have used that still have their GPUs is
    /// included.
    pub fn usage(&self) -> BTreeMap<UsageKey, u128> {
        let mut usage: BTreeMap<_, _> =
            self.booked_usage().map(|(key, gpu_us)| (key.clone(), gpu_us)).collect();
        // Borrowed keys avoid copying two strings for each task.
        let mut running: BTreeMap<_, u128> = BTreeMap::new();
        for allocation in self.allocations.values() {
            let (tenant, class) = (self.accounted_to(allocation), allocation.owner.class());
            for task in
                allocation.tasks.iter().filter(|task| !task.released && !task.gpus.is_empty())
            {
                let Some(node) = self.nodes.get(task.node) else { continue };
                *running.entry((tenant, class, &node.gpu_model)).or_default() +=
                    allocation.task_us(task, self.meta.now_ms);
            }
        }
        for ((tenant, class, gpu_model), gpu_us) in running {
            let key = UsageKey { tenant: tenant.to_owned(), class, gpu_model: gpu_model.clone() };
            *usage.entry(key).or_default() += gpu_us;
        }
        usage
    }

    /// The faulty GPUs and links of the fabric, and those that are not trusted again yet.
    pub fn health(&self) -> impl ExactSizeIterator<Item = (&Part, &Health)> {
        self.health.rows().iter()
    }

    /// The health of a GPU or a link, or `None` if it has no fault.
    pub fn health_of(&self, part: &Part) -> Option<&Health> {
        self.health.rows().get(part)
    }

    /// Nodes whose GPUs reach others at less than full speed, by position.
    pub fn impaired(&self) -> &[Impaired] {
        &self.derived.impaired
    }

    /// Each domain's capacity with the current state of its links.
    pub fn offers(&self) -> Offers {
        let faults = link_faults(self.health.rows().iter());
        rowen_topology::offers(&self.fabric, &self.derived.index, &faults)
    }

    /// The GPUs that preempting fillers would free for a gang. They are healthy, have no pending placement, and are
    /// used only by instances that are not stopping yet.
    pub fn reclaimable(&self, node: &Node) -> GpuMask {
        self.reclaimable_with(node, |_| false)
    }

    /// Like [`Cluster::reclaimable`], but the stopping instances and extra replicas that `counts` selects may also use
    /// the GPUs.
    pub fn reclaimable_with(&self, node: &Node, counts: impl Fn(&Allocation) -> bool) -> GpuMask {
        if !node.schedulable() {
            return GpuMask::NONE;
        }
        let goes = |one: &Allocation| one.may_go() || (one.is_evictable() && counts(one));
        node.used_only_by(|id| self.allocations.get(id).is_some_and(goes))
    }

    /// The allocations on a node, by ID.
    pub(crate) fn allocations_on(&self, node: &Node) -> impl Iterator<Item = &Allocation> {
        node.owners().into_iter().filter_map(|id| self.allocations.get(id))
    }

    /// Cores and memory (MiB) of a node that are claimed by the allocations on it, and by the jobs for which its GPUs
    /// are held.
    pub fn claimed(&self, node: &Node) -> (u32, u64) {
        self.claimed_with(node, self.allocations_on(node))
    }

    /// Like [`Cluster::claimed`], for a caller that has already looked up the node's allocations.
    pub(crate) fn claimed_with<'a>(
        &'a self,
        node: &Node,
        owners: impl Iterator<Item = &'a Allocation>,
    ) -> (u32, u64) {
        if planted(Bug::CoresTwice) {
            return (0, 0);
        }
        let by_owners = owners.map(|owner| (&owner.resources, self.tasks_on(node, owner)));
        let holders = node.holders().into_iter().filter_map(|id| self.jobs.get(id));
        let by_holds = holders.map(|job| (&job.spec.resources, self.next_on(node, job)));
        by_owners.chain(by_holds).fold((0, 0), |(cpus, memory_mib), (claim, count)| {
            (cpus + claim.cpus * count, memory_mib + claim.memory_mib * u64::from(count))
        })
    }

    /// How many workers of a job's next attempt have GPUs held on a node. GPUs that the present attempt still has do
    /// not count: the new worker claims cores and memory there only when the old one has left.
    pub fn next_on(&self, node: &Node, job: &Job) -> u32 {
        if job.spec.resources.is_cpu_only() {
            return node.cpu_holds.iter().filter(|id| **id == job.id).count() as u32;
        }
        let own = |slot: &GpuSlot| slot.owner.is_some() && slot.owner == job.allocation;
        let held = node.mask(|slot| slot.held == Some(job.id) && !own(slot)).count();
        held / job.spec.resources.place_gpus()
    }

    /// How many tasks of an allocation leave their cores and memory on a node to other jobs when it ends. A task whose
    /// GPUs are held for the next attempt of its job leaves them to that attempt.
    pub fn frees_on(&self, node: &Node, allocation: &Allocation) -> u32 {
        let tasks = self.tasks_on(node, allocation);
        let Owner::Gang { job, .. } = allocation.owner else { return tasks };
        let kept = node.mask(|slot| slot.owner == Some(allocation.id) && slot.held == Some(job));
        if kept.is_empty() {
            return tasks;
        }
        tasks.saturating_sub(kept.count().div_ceil(allocation.resources.place_gpus()))
    }

    /// How many tasks of an allocation are on a node. It is computed from the GPUs of the node, because these are few,
    /// while a gang may have thousands of tasks.
    pub fn tasks_on(&self, node: &Node, allocation: &Allocation) -> u32 {
        if allocation.resources.is_cpu_only() {
            return node.cpu_tasks.iter().filter(|id| **id == allocation.id).count() as u32;
        }
        let gpus = node.mask(|slot| slot.has(allocation.id)).count();
        gpus / allocation.resources.place_gpus()
    }

    /// GPU-microseconds until now of all GPUs that are or were in the fabric, in the order of [`crate::scheduler::accounting::Class::ALL`].
    pub fn gpu_time_us(&self) -> [u128; 4] {
        let mut totals = self.meta.retired_us;
        for slot in self.nodes.values().flat_map(|node| &node.gpus) {
            for (total, us) in totals.iter_mut().zip(slot.meter.totals_us(self.meta.now_ms)) {
                *total += u128::from(us);
            }
        }
        totals
    }

    /// The totals of [`Cluster::gpu_time_us`] in GPU-milliseconds. They are rounded so that their sum is the rounded
    /// sum of the exact totals.
    pub fn gpu_time_ms(&self) -> [u64; 4] {
        let (mut sum_us, mut told_ms) = (0, 0);
        self.gpu_time_us().map(|us| {
            sum_us += us;
            let ms = gpu_ms(sum_us) - told_ms;
            told_ms += ms;
            ms
        })
    }
}

/// Converts GPU-microseconds to whole GPU-milliseconds.
pub fn gpu_ms(gpu_us: u128) -> u64 {
    (gpu_us / u128::from(WHOLE_MILLI)) as u64
}
