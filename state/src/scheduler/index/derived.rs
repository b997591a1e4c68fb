//! Data that is derived from the rest of the state and cached because the planner and apply use it often: the flat
//! index, per-node capacity, name lookups and job lists. Snapshots do not include this data.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, OrdSet};
use rowen_planted::{Bug, planted};
use rowen_topology::{FabricRecord, FlatIndex, Impaired, Level, NodePos};

use crate::{
    Cluster,
    model::{
        AllocationId, Earlier, FillerId, JobId, NodeId, QueueId, ReservationId, codec, reasons::Why,
    },
    scheduler::{
        accounting::UsageKey,
        claims::{ClaimEvents, Claims},
        index::{
            Mix, Rooms,
            gangs::Gangs,
            instances::{Instances, replace},
            node_capacity::Rows,
        },
        jobs::{Job, JobState},
        limits::index::LimitIndex,
        nodes::Owner,
        plans::victims,
        power::PowerDraws,
        queries::gpu_ms,
        queues::exclusive::NodeSize,
        roles::ReplicasPhase,
    },
};

/// A job's position in the queue: its priority, [`Job::turn`] and its ID.
type Turn = (Reverse<u32>, JobId, JobId);

fn turn(job: &Job) -> Turn {
    (Reverse(job.spec.priority), job.turn(), job.id)
}

/// Adds a row to a list or takes it out. Returns whether the list has changed.
pub(crate) fn put<T: Ord + Clone>(list: &mut OrdSet<T>, row: T, belongs: bool) -> bool {
    match belongs {
        _ if list.contains(&row) == belongs => false,
        true => list.insert(row).is_none(),
        false => list.remove(&row).is_some(),
    }
}

/// Lets an entry with many reports or node changes examine a gang's placement once, instead of once for each item.
#[derive(Clone, Debug, Default)]
pub(crate) struct Batch {
    /// The nodes that the entry declares unreachable. No gang starts there, or keeps its GPUs for its next attempt.
    pub(crate) failing: BTreeSet<NodeId>,
    /// The attempts of which no GPU could be kept, since a pending placement last changed.
    pub(crate) nothing_to_keep: BTreeSet<AllocationId>,
}

/// Everything that is derived from the rest of the state.
#[derive(Clone, Debug)]
pub(crate) struct Derived {
    pub(crate) index: FlatIndex,
    /// Each node's available capacity, by position in the index.
    pub(crate) rooms: Rooms,
    pub(crate) pos_of: OrdMap<NodeId, NodePos>,
    pub(crate) by_name: OrdMap<String, NodeId>,
    pub(crate) fillers_by_name: OrdMap<String, FillerId>,
    pub(crate) queues_by_name: OrdMap<String, QueueId>,
    /// The nodes of cells and of open windows, each with its queue.
    pub(crate) cells: OrdMap<NodeId, QueueId>,
    /// The nodes of each reservation that is not over.
    pub(crate) reserved: OrdSet<(NodeId, ReservationId)>,
    /// Queued jobs that wait for nothing but GPUs.
    pub(crate) queue: OrdSet<Turn>,
    /// Queued jobs without GPUs that wait for nothing but cores and memory.
    pub(crate) cpu_queue: OrdSet<Turn>,
    /// The extra replicas that wait, in the same order.
    pub(crate) waiting_extras: OrdSet<Turn>,
    /// The extra replicas that have GPUs, by grace period.
    pub(crate) running_extras: OrdSet<(u64, JobId)>,
    /// The jobs whose members have pending placements together.
    pub(crate) pending_members: OrdSet<JobId>,
    /// The required replicas that are in `queue` or `cpu_queue`.
    pub(crate) waiting_replicas: OrdSet<JobId>,
    /// The jobs without GPUs that have a pending placement.
    pub(crate) cpu_holders: OrdSet<JobId>,
    /// The active jobs that run pods, without their members.
    pub(crate) pod_jobs: OrdSet<JobId>,
    /// The instances that a disruption budget protects, by grace period.
    pub(crate) protected: OrdSet<(u64, AllocationId)>,
    /// The rows of the live tasks of arrays, by array and index.
    pub(crate) tasks: OrdMap<(JobId, u32), JobId>,
    /// Each parent with each child that has neither started nor ended.
    pub(crate) children: OrdSet<(JobId, JobId)>,
    /// Jobs that wait for their begin time, and array tasks in backoff, by the time that they wait for.
    pub(crate) begins: OrdSet<(u64, JobId)>,
    /// Jobs that the present entry may have blocked or unblocked. It is empty between entries.
    pub(crate) due: BTreeSet<JobId>,
    /// Tasks of arrays that the present entry has ended. It is empty between entries.
    pub(crate) ended_tasks: Vec<JobId>,
    /// Ended jobs that may be forgotten, oldest first.
    pub(crate) ended: OrdSet<(u64, JobId)>,
    /// The sum of their weights: see [`crate::scheduler::jobs::JobSpec`].
    pub(crate) ended_weight: u64,
    /// Finished jobs that keep their inputs, by the time at which they finished.
    pub(crate) with_inputs: OrdSet<(u64, JobId)>,
    /// Jobs that may change with time alone: they run with a time limit, or GPUs are held for them. Each has its
    /// [`Job::due_ms`].
    pub(crate) timed: OrdMap<JobId, u64>,
    /// The same jobs, by that time.
    pub(crate) deadlines: OrdSet<(u64, JobId)>,
    /// The running jobs that have fewer workers than requested, and can grow.
    pub(crate) growing: OrdSet<JobId>,
    /// Running jobs that may be moved.
    pub(crate) movable: OrdSet<JobId>,
    /// The jobs with a provisional attempt that is not stopping, by grace period.
    pub(crate) provisional: OrdSet<(u64, JobId)>,
    /// Jobs that have kept some places of their last attempt, and lack the others.
    pub(crate) lacking: OrdSet<JobId>,
    /// Jobs that keep the GPUs of an interrupted attempt, except for those on leases.
    pub(crate) recovering: OrdSet<JobId>,
    /// The job that each spare node is kept for.
    pub(crate) spares: OrdMap<NodeId, JobId>,
    /// The gangs with fewer spare nodes than requested.
    pub(crate) sparing: OrdSet<JobId>,
    /// Live jobs that want their nodes, or the NVLink domains of these, for themselves.
    pub(crate) exclusive: OrdSet<(Level, JobId)>,
    pub(crate) node_sizes: Arc<[NodeSize]>,
    /// The victims that are on none of the nodes of a job's pending placement.
    pub(crate) remote_victims: OrdSet<(AllocationId, JobId)>,
    /// The stopping allocations.
    pub(crate) stopping: OrdSet<AllocationId>,
    /// Instances whose readiness probes fail.
    pub(crate) failing: OrdSet<AllocationId>,
    /// Fillers of which the present entry may have made instances superfluous. It is empty between entries.
    pub(crate) due_fillers: BTreeSet<FillerId>,
    /// The total resources of the single-worker jobs.
    pub(crate) mix: Mix,
    pub(crate) gangs: Gangs,
    pub(crate) instances: Instances,
    /// For jobs with a pending placement: how many of the first victims are known to be gone. The default is 0.
    pub(crate) gone_victims: OrdMap<JobId, usize>,
    /// Set while an entry with many reports or node changes is applied.
    pub(crate) batch: Option<Batch>,
    pub(crate) limits: LimitIndex,
    pub(crate) power: PowerDraws,
    /// This hash and the next four values go into the state hash. They change together with the fabric, the tokens, the
    /// usage, the tenants and the secrets.
    pub(crate) fabric_hash: u128,
    pub(crate) access_hash: u128,
    pub(crate) usage_digest: u128,
    pub(crate) tenants_digest: u128,
    pub(crate) secrets_digest: u128,
    /// Nodes that faulty links slow down, by position.
    pub(crate) impaired: Arc<Vec<Impaired>>,
}

impl Cluster {
    /// Updates the index and the rooms after a node has changed.
    pub(crate) fn refresh_index(&mut self, id: NodeId) {
        let (Some(pos), Some(node)) = (self.pos_of(id), self.nodes.get(id)) else { return };
        let rows = Rows::of(self, node);
        let (count, index) = (rows.count, &mut self.derived.index);
        index.set_in_service(pos, count.schedulable);
        index.set_node(pos, count.free.into(), count.evictable.into());
        self.derived.rooms.set(pos, rows);
        PowerDraws::refresh(self, pos);
    }

    /// Updates the rooms after Kubernetes has changed the capacity of nodes, or the pods that they accept.
    pub(crate) fn refresh_machines(&mut self) {
        let ids = self.derived.rooms.machines().iter().map(|(id, _)| *id);
        let nodes: Vec<_> =
            ids.map(|id| self.nodes.get(id).expect("each position has a node")).collect();
        self.derived.rooms.set_machines(&nodes);
    }

    /// Updates the rooms of an allocation's nodes after its owner has changed: a time limit has begun, or instances
    /// have another value.
    pub(crate) fn refresh_rooms_of(&mut self, id: AllocationId) {
        let Some(allocation) = self.allocations.get(id) else { return };
        let owner = allocation.owner;
        let mut nodes: Vec<_> = allocation.tasks.iter().map(|task| task.node).collect();
        nodes.dedup(); // workers on one node have consecutive ranks
        for node in &nodes {
            self.refresh_index(*node);
        }
        if let Owner::Gang { job, .. } = owner {
            self.touch_around(job, nodes);
        }
    }

    /// Updates every list of jobs after a job has changed. Apart from this, only `forget_ended` and `unqueue` change them.
    pub(crate) fn list_job(&mut self, id: JobId) {
        LimitIndex::count(self, id);
        let job = self.jobs.get(id).expect("the job exists");
        let ended = job.state.ended();
        let runs = job.state == JobState::Running;
        let is_small = runs && self.is_small(job);
        let waits = job.state == JobState::Queued && job.is_eligible();
        let payer = job.spec.is_leased().then(|| self.payer(&job.spec.tenant)).flatten();
        let job = match payer {
            Some(payer) => {
                self.list_leased_job(payer, id, !ended, waits || is_small);
                self.jobs.get(id).expect("the job exists")
            }
            None => job,
        };
        let spec = &job.spec;
        let is_provisional = job.state != JobState::Stopping && job.provisional_for(self).is_some();
        let lists = &mut self.derived;
        let (was_due_ms, due_ms) = (lists.timed.get(&id).copied(), job.due_ms());
        if was_due_ms != due_ms {
            replace(&mut lists.deadlines, was_due_ms.zip(Some(id)), due_ms.zip(Some(id)));
            match due_ms {
                Some(due_ms) => lists.timed.insert(id, due_ms),
                None => lists.timed.remove(&id),
            };
        }
        if job.hold.is_none() && lists.gone_victims.contains_key(&id) {
            lists.gone_victims.remove(&id);
        }
        if job.inputs.is_some() {
            lists.with_inputs.insert((job.ended_ms.unwrap_or(0), id));
        }
        if job.members.is_some() {
            put(&mut lists.pending_members, id, job.phase() == Some(ReplicasPhase::Pending));
        }
        if spec.is_extra() {
            put(&mut lists.running_extras, (spec.notice_ms, id), job.state.has_gpus());
        }
        if payer.is_none() {
            let queue = match spec.resources.is_cpu_only() {
                true => &mut lists.cpu_queue,
                false if spec.is_extra() => &mut lists.waiting_extras,
                false => &mut lists.queue,
            };
            put(queue, turn(job), waits);
            if spec.is_replica() {
                put(&mut lists.waiting_replicas, id, waits && !spec.is_extra());
            }
            put(&mut lists.growing, id, is_small);
            put(&mut lists.recovering, id, job.keeps_gpus());
            put(&mut lists.movable, id, runs && job.move_after_ms().is_some());
            if is_provisional || !lists.provisional.is_empty() {
                put(&mut lists.provisional, (spec.notice_ms, id), is_provisional);
            }
        }
        put(&mut lists.lacking, id, job.hold.as_ref().is_some_and(|hold| hold.lacks > 0));
        if spec.resources.is_cpu_only() {
            put(&mut lists.cpu_holders, id, job.hold.is_some());
        }
        put(&mut lists.sparing, id, job.lacks_spares());
        if let Some(level) = spec.shape.nodes.exclusive {
            put(&mut lists.exclusive, (level, id), !ended);
        }
        if let Some(task) = job.task_of {
            match ended {
                true => lists.tasks.remove(&(task.array, task.index)),
                false => lists.tasks.insert((task.array, task.index), id),
            };
            if let Some(retry) = &job.retry {
                let pauses =
                    job.blocked && !ended && matches!(job.reason.why(), Some(Why::Failed { .. }));
                put(&mut lists.begins, (retry.from_ms, id), pauses);
            }
            return;
        }
        if spec.run.pods.is_some() {
            put(&mut lists.pod_jobs, id, !ended);
        }
        if let Some(at_ms) = spec.control.begin_ms {
            put(
                &mut lists.begins,
                (at_ms, id),
                matches!(job.reason.why(), Some(Why::Begins { .. })),
            );
        }
        let parents = spec.control.after.iter().filter(|one| one.ended.is_none());
        let mut changed: Vec<JobId> = parents.map(|one| one.parent.job).collect();
        changed
            .retain(|parent| put(&mut lists.children, (*parent, id), !ended && job.attempt == 0));
        changed.into_iter().chain(ended.then_some(id)).for_each(|id| self.list_ended(id));
    }

    /// An ended job may be forgotten unless a child still waits to start.
    fn list_ended(&mut self, id: JobId) {
        let Some(job) = self.jobs.get(id).filter(|job| job.state.ended()) else { return };
        let may_go = self.derived.children.is_empty() || self.children(id).next().is_none();
        let may_go = may_go || planted(Bug::ParentForgotten);
        let lists = &mut self.derived;
        match put(&mut lists.ended, (job.reason_index, id), may_go) {
            true if may_go => lists.ended_weight += job.spec.weight(),
            true => lists.ended_weight -= job.spec.weight(),
            false => {}
        }
    }

    /// Removes the entries for a job's start time and dependencies, before these change.
    pub(crate) fn unlist_conditions(&mut self, id: JobId) {
        let spec = self.jobs.get(id).expect("the job exists").spec.clone();
        if let Some(at_ms) = spec.control.begin_ms {
            self.derived.begins.remove(&(at_ms, id));
        }
        for parent in spec.control.after.iter().map(|one| one.parent.job) {
            if self.derived.children.remove(&(parent, id)).is_some() {
                self.list_ended(parent);
            }
        }
    }

    /// Removes a job from the lists that depend on its spec, before the spec changes.
    pub(crate) fn unqueue(&mut self, id: JobId) {
        let job = self.jobs.get(id).expect("the job exists");
        let turn = turn(job);
        self.derived.running_extras.remove(&(job.spec.notice_ms, id));
        self.derived.waiting_extras.remove(&turn);
        self.derived.queue.remove(&turn);
        self.derived.cpu_queue.remove(&turn);
    }

    /// Recomputes the derived parts of the state hash. This comes first, because a restored state is checked against
    /// its hash before anything else is derived.
    pub(crate) fn rehash_derived(&mut self) {
        let version = self.meta.version;
        self.derived.fabric_hash = fabric_hash(&self.fabric, version);
        self.derived.access_hash = self.access.hash(version);
        let usage = self.usage.iter().map(|(key, gpu_us)| usage_hash(version, key, *gpu_us));
        self.derived.usage_digest = usage.fold(0, u128::wrapping_add);
        let tenants = self.tenants.iter().map(|(name, tenant)| tenant.hash(version, name));
        self.derived.tenants_digest = tenants.fold(0, u128::wrapping_add);
        self.derived.secrets_digest =
            self.secrets.values().map(|secret| secret.hash(version)).fold(0, u128::wrapping_add);
    }

    /// Derives everything anew, after a restore.
    pub(crate) fn rebuild_derived(&mut self) {
        let (all, derived) = (|| self.allocations.values(), &mut self.derived);
        derived.stopping = all().filter(|one| one.stop.is_some()).map(|one| one.id).collect();
        derived.failing =
            all().filter(|one| one.service.failing.is_some()).map(|one| one.id).collect();
        derived.protected =
            all().filter(|one| one.is_protected()).map(|one| (one.notice_ms, one.id)).collect();
        derived.mix = Mix::of(all());
        derived.gangs = Gangs::of(all());
        derived.instances = Instances::of(all());
        self.rebuild_for_fabric();
    }

    /// Derives everything anew except the indexes of allocations, which do not depend on the fabric.
    pub(crate) fn rebuild_for_fabric(&mut self) {
        let mut derived = Derived::empty(&self.fabric, self.meta.version);
        derived.by_name = self.nodes.iter().map(|(id, node)| (node.name.clone(), id)).collect();
        let node_at: Vec<NodeId> = (0..derived.index.node_count())
            .map(|pos| {
                let record = &self.fabric.nodes[derived.index.node_record(NodePos(pos))];
                derived.by_name[&record.name]
            })
            .collect();
        derived.pos_of = (0..).map(NodePos).zip(&node_at).map(|(pos, id)| (*id, pos)).collect();
        let nodes: Vec<_> = node_at.iter().map(|id| self.nodes.get(*id).expect("listed")).collect();
        derived.rooms = Rooms::new(&nodes);
        derived.fillers_by_name =
            self.fillers.iter().map(|(id, filler)| (filler.spec.name.clone(), id)).collect();
        derived.queues_by_name =
            self.queues.iter().map(|(id, queue)| (queue.spec.name.clone(), id)).collect();
        let spares =
            self.jobs.iter().flat_map(|(id, job)| job.spares.iter().map(move |node| (*node, id)));
        derived.spares = spares.collect();
        derived.stopping = std::mem::take(&mut self.derived.stopping);
        derived.failing = std::mem::take(&mut self.derived.failing);
        derived.protected = std::mem::take(&mut self.derived.protected);
        derived.mix = std::mem::take(&mut self.derived.mix);
        derived.gangs = std::mem::take(&mut self.derived.gangs);
        derived.instances = std::mem::take(&mut self.derived.instances);
        derived.due_fillers = std::mem::take(&mut self.derived.due_fillers);
        derived.due = std::mem::take(&mut self.derived.due);
        derived.ended_tasks = std::mem::take(&mut self.derived.ended_tasks);
        self.derived = derived;
        self.fabric_rebuilt();
        for id in self.jobs.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.list_job(id);
            victims::list_remote(self, id);
        }
        LimitIndex::rebuild(self);
        self.derive_reserved();
        self.derive_cells();
        self.rehash_derived();
        self.derive_impaired();
        for id in self.nodes.iter().map(|(id, _)| id).collect::<Vec<_>>() {
            self.refresh_index(id);
        }
        self.derived.power = PowerDraws::of(self);
    }
}

impl Derived {
    pub(crate) fn empty(fabric: &FabricRecord, version: u32) -> Self {
        // The default fabric means that none is set. An operator cannot set it.
        let index = if *fabric == FabricRecord::default() {
            FlatIndex::default()
        } else {
            FlatIndex::build(fabric).expect("a fabric in the state was checked")
        };
        Derived {
            node_sizes: NodeSize::all(&index),
            remote_victims: OrdSet::new(),
            index,
            rooms: Rooms::new(&[]),
            pos_of: OrdMap::new(),
            by_name: OrdMap::new(),
            fillers_by_name: OrdMap::new(),
            queues_by_name: OrdMap::new(),
            cells: OrdMap::new(),
            reserved: OrdSet::new(),
            queue: OrdSet::new(),
            cpu_queue: OrdSet::new(),
            waiting_extras: OrdSet::new(),
            running_extras: OrdSet::new(),
            pod_jobs: OrdSet::new(),
            protected: OrdSet::new(),
            pending_members: OrdSet::new(),
            waiting_replicas: OrdSet::new(),
            cpu_holders: OrdSet::new(),
            tasks: OrdMap::new(),
            children: OrdSet::new(),
            begins: OrdSet::new(),
            due: BTreeSet::new(),
            ended_tasks: Vec::new(),
            ended: OrdSet::new(),
            ended_weight: 0,
            with_inputs: OrdSet::new(),
            timed: OrdMap::new(),
            deadlines: OrdSet::new(),
            growing: OrdSet::new(),
            movable: OrdSet::new(),
            provisional: OrdSet::new(),
            lacking: OrdSet::new(),
            recovering: OrdSet::new(),
            spares: OrdMap::new(),
            sparing: OrdSet::new(),
            exclusive: OrdSet::new(),
            stopping: OrdSet::new(),
            failing: OrdSet::new(),
            due_fillers: BTreeSet::new(),
            secrets_digest: 0,
            mix: Mix::default(),
            gangs: Gangs::default(),
            instances: Instances::default(),
            gone_victims: OrdMap::new(),
            batch: None,
            limits: LimitIndex::default(),
            power: Default::default(),
            fabric_hash: fabric_hash(fabric, version),
            access_hash: 0,
            usage_digest: 0,
            tenants_digest: 0,
            impaired: Arc::default(),
        }
    }
}

fn fabric_hash(fabric: &FabricRecord, version: u32) -> u128 {
    codec::hash(version, &[], &[fabric])
}

/// The contribution of one line of the usage ledger to the ledger's digest.
pub(crate) fn usage_hash(version: u32, key: &UsageKey, gpu_us: u128) -> u128 {
    match Earlier::SharedGpus.is_in(version) {
        false => codec::hash(version, &[5], &[key, &gpu_ms(gpu_us)]),
        true => codec::hash(version, &[5], &[key, &gpu_us]),
    }
}
