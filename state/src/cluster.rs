//! The complete replicated state, and the primitive updates from which commands are built.

use std::{collections::BTreeMap, sync::Arc};

use imbl::OrdMap;
use rowen_planted::{Bug, planted};
use rowen_topology::{FabricRecord, FlatIndex, Impaired, NodePos, Offers};

use crate::{
    Access, Allocation, AllocationId, AuditHead, BillingRecord, Buyer, BuyerId, Effect, Epoch,
    Feature, Filler, FillerId, GpuMask, GpuSlot, Happened, Job, JobId, JobState, Lease, LeaseId,
    Load, Market, Meta, Mix, Node, NodeId, Note, Outcome, Owner, Queue, QueueId, Replan, Replica,
    ReplicaId, Reservation, ReservationId, Secret, SecretId, Share, SharedText, StopReason, Table,
    TaskPhase, TextId, WHOLE_MILLI,
    accounting::{ledger::UsageKey, tenant::Tenant},
    care::CareState,
    codec::READS_VERSION,
    hosting::Hosted,
    index::{
        derived::{Derived, usage_hash},
        instances::Listing,
        node_capacity::Rooms,
    },
    nodes::health::{self, Health, Part, Parts},
    queues::queue::Charge,
    requests::Requests,
};

/// How many ended jobs the state keeps. Older ones are only in the archive.
pub(crate) const ENDED_JOBS: usize = 10_000;
/// The most active jobs.
pub(crate) const LIVE_JOBS: usize = 100_000;
/// The most bytes that are kept of a text that an agent, an operator or a client has sent. One row must not outgrow the
/// limit of the archive.
const TEXT_BYTES: usize = 512;
/// The cluster version of an empty state. It stays 1 because logs of the first release begin with it. In a new log the
/// first entry raises the cluster to the newest version.
const FIRST_VERSION: u32 = 1;
/// The most fillers.
pub(crate) const FILLERS: usize = 4_096;

/// The state of the whole cluster. A clone is cheap: maps are persistent and share what does not change, and the flat
/// index has a few hundred kilobytes at most.
#[derive(Clone, Debug)]
pub struct Cluster {
    pub(crate) meta: Meta,
    pub(crate) fabric: Arc<FabricRecord>,
    pub(crate) nodes: Table<NodeId, Node>,
    pub(crate) jobs: Table<JobId, Job>,
    pub(crate) fillers: Table<FillerId, Filler>,
    pub(crate) allocations: Table<AllocationId, Allocation>,
    pub(crate) replicas: Table<ReplicaId, Replica>,
    pub(crate) queues: Table<QueueId, Queue>,
    pub(crate) reservations: Table<ReservationId, Reservation>,
    pub(crate) usage: OrdMap<UsageKey, u128>,
    /// How many GPUs gangs had, by hour. From version 2 on; empty before.
    pub(crate) loads: Table<u64, Load>,
    pub(crate) requests: Requests,
    /// Faulty GPUs and links. From version 2 on; empty before.
    pub(crate) health: Parts,
    /// Tokens, and revoked certificates. From version 2 on; empty before.
    pub(crate) access: Arc<Access>,
    /// Each tenant's counters, by name. Empty before version 2.
    pub(crate) tenants: OrdMap<String, Tenant>,
    /// The scripts and environments that active jobs share. Empty before version 3.
    pub(crate) texts: Table<TextId, SharedText>,
    /// From version 3 on; empty before.
    pub(crate) secrets: OrdMap<SecretId, Secret>,
    /// This and the next three are empty before version 3.
    pub(crate) market: Arc<Market>,
    pub(crate) buyers: Table<BuyerId, Buyer>,
    pub(crate) leases: Table<LeaseId, Lease>,
    pub(crate) billing: Table<u64, BillingRecord>,
    /// The token records in the billing store, by the start of their month.
    pub(crate) stored_months: Table<u64, crate::market::StoredMonth>,
    pub(crate) hosted: Hosted,
    pub(crate) care: CareState,
    pub(crate) steps: Table<crate::StepId, crate::JobStep>,
    pub(crate) goodput: Table<(u64, u128), crate::GoodputRow>,
    pub(crate) budgets: Table<crate::LimitScope, crate::limits::budgets::BudgetCounter>,
    pub(crate) partitions: crate::Partitions,
    pub(crate) derived: Derived,
}

impl Default for Cluster {
    fn default() -> Self {
        Cluster::new(1)
    }
}

impl Cluster {
    /// An empty cluster.
    pub fn new(incarnation: u64) -> Self {
        let fabric = FabricRecord::default();
        Cluster {
            meta: Meta {
                incarnation,
                applied: 0,
                now_ms: 0,
                version: FIRST_VERSION,
                evictions: 0,
                retired_us: [0; 4],
                archive_digest: 0,
                last_job: 0,
                last_filler: 0,
                last_allocation: 0,
                last_node: 0,
                last_replica: 0,
                timing: None,
                last_queue: 0,
                last_reservation: 0,
                unsure_jobs: 0,
                audit: AuditHead::default(),
                blames: Vec::new(),
                ends: None,
                last_lease: 0,
                last_billing: 0,
                failures: Default::default(),
                launch_failures: Default::default(),
                events_delivered: Default::default(),
                last_key: Default::default(),
                witnesses_are_off: Default::default(),
                defaults: Default::default(),
                was_redundant: Default::default(),
                restores: Default::default(),
                mail: Default::default(),
                batch_store: Default::default(),
                guests: Default::default(),
                sites: Default::default(),
                power: Default::default(),
            },
            nodes: Table::new(1),
            jobs: Table::new(2),
            fillers: Table::new(3),
            allocations: Table::new(4),
            replicas: Table::new(6),
            queues: Table::new(7),
            reservations: Table::new(8),
            usage: OrdMap::new(),
            loads: Table::new(9),
            requests: Requests::default(),
            health: Parts::new(FIRST_VERSION),
            access: Arc::default(),
            tenants: OrdMap::new(),
            texts: Table::new(11),
            secrets: OrdMap::new(),
            market: Arc::default(),
            buyers: Table::new(12),
            leases: Table::new(13),
            billing: Table::new(14),
            stored_months: Table::new(30),
            hosted: Hosted::new(),
            care: CareState::from_rows(Default::default(), FIRST_VERSION),
            steps: Table::new(18),
            goodput: Table::new(25),
            budgets: Table::new(60),
            partitions: crate::Partitions::from_rows(Default::default(), FIRST_VERSION),
            derived: Derived::empty(&fabric, FIRST_VERSION),
            fabric: Arc::new(fabric),
        }
    }

    /// An empty cluster at the newest version: what a new log gives after its first entry.
    pub fn newest() -> Self {
        Cluster::at_version(READS_VERSION)
    }

    /// An empty cluster at the given version.
    pub fn at_version(version: u32) -> Self {
        let mut cluster = Cluster::new(1);
        (FIRST_VERSION + 1..=version).for_each(|next| cluster.rise(next));
        cluster
    }

    /// Counters and clocks.
    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    /// The planned draw of the domains that have power limits.
    pub fn power(&self) -> &crate::PowerDraws {
        &self.derived.power
    }

    /// The InfiniBand partitions.
    pub fn partitions(&self) -> &crate::Partitions {
        &self.partitions
    }

    /// Whether the cluster's version has `feature`.
    pub fn has(&self, feature: Feature) -> bool {
        feature.is_in(self.meta.version)
    }

    /// Whether the passing of time alone may change a job: one runs with a time limit, or GPUs are being cleared for
    /// one.
    pub fn is_timed(&self) -> bool {
        !self.derived.timed.is_empty()
    }

    /// The state's clock, unix time.
    pub fn now_ms(&self) -> u64 {
        self.meta.now_ms
    }

    /// Index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.meta.applied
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
        let faults = health::link_faults(self.health.rows().iter());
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

    /// GPU-microseconds until now of all GPUs that are or were in the fabric, in the order of [`crate::Class::ALL`].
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
            if let Some(buyer) = allocation.service.billed_to {
                let model = node.gpu_model.clone();
                self.meter_hours(buyer, model, i64::from(milli) * i64::from(task.gpus.count()));
            }
            outcome.effects.push(Effect::Push(task.node));
        }
        if let Owner::Gang { job, .. } = allocation.owner {
            self.touch_around(job, allocation.tasks.iter().map(|task| task.node));
        }
        self.write_load(self.had_milli([&allocation]), Charge::Taken);
        self.derived.mix.count(&allocation, 1);
        crate::PowerDraws::refresh_all(self, allocation.nodes());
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
            matches!(owner, Owner::Gang { .. }) && !is_extra && self.has(Feature::FillerSettling);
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
        if let Some(buyer) = billed_to {
            self.meter_hours(buyer, model.clone(), -i64::from(milli) * i64::from(gpus.count()));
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
        crate::GuestTotals::end_service(self, id);
        self.end_guarantee(id);
        self.derived.stopping.insert(id);
        let allocation = self.allocations.get(id).expect("looked up above");
        let evicted = matches!(reason, StopReason::Evicted { .. });
        let unnoticed = evicted && planted(Bug::EvictionWithoutNotice);
        let notice_ms = if unnoticed { 0 } else { grace_ms.unwrap_or(allocation.notice_ms) };
        let stop = Some(crate::Stop {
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
                crate::limits::index::LimitIndex::count(self, job);
            }
            Owner::Instance { filler, .. } => {
                crate::apply::warm::forget(self, filler, id);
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
            replaced && self.has(Feature::InstanceReplacement) && !self.has(Feature::Rollouts);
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

/// Truncates external text to [`TEXT_BYTES`].
pub(crate) fn clip(mut text: String) -> String {
    if text.len() > TEXT_BYTES {
        text.truncate(text.floor_char_boundary(TEXT_BYTES));
    }
    text
}

/// Converts GPU-microseconds to whole GPU-milliseconds.
pub fn gpu_ms(gpu_us: u128) -> u64 {
    (gpu_us / u128::from(WHOLE_MILLI)) as u64
}
