//! The capacity of each node for new work, in rows ordered by the node's position in the flat index. These rows are the
//! only data that the planner scans.
//!
//! The rows are derived from nodes and allocations, so they are not part of the state hash or of snapshots. Clones
//! share all rows ([`crate::model::pages`]).

use std::{ops::Range, sync::Arc};

use imbl::OrdMap;
use rowen_planted::{Bug, planted};
use rowen_topology::NodePos;

use crate::{
    Cluster,
    model::{
        AllocationId, GpuMask, JobId, NodeId,
        pages::{Lists, Pages},
    },
    scheduler::{
        claims::Claims,
        index::{Columns, Count, counts::Counts},
        jobs::{Job, JobSpec, PROVISIONAL_VALUE_MICROS, RESUME_MS},
        nodes::{Allocation, GpuSlot, Node, Owner, Sharers},
        pods::PodNode,
    },
};

/// Cores and memory. An amount that the fabric does not specify is [`Host::UNCOUNTED`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Host {
    /// Cores. They are negative while more is claimed than there is: on a node with held GPUs, the claims of the
    /// victims and of the gang both count.
    pub cpus: i64,
    /// Memory. It may be negative for the same reason as the cores.
    pub memory_mib: i64,
}

impl Host {
    /// The fabric does not specify the amount, so claims are not limited.
    pub const UNCOUNTED: i64 = i64::MAX;

    /// Adds cores and memory, or takes them away if the numbers are negative. What is uncounted stays so.
    #[must_use]
    pub fn plus(self, cpus: i64, memory_mib: i64) -> Host {
        let add = |have, more| if have == Host::UNCOUNTED { have } else { have + more };
        Host { cpus: add(self.cpus, cpus), memory_mib: add(self.memory_mib, memory_mib) }
    }
}

impl Default for Host {
    fn default() -> Self {
        Host { cpus: Host::UNCOUNTED, memory_mib: Host::UNCOUNTED }
    }
}

/// A node's immediately available capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// GPUs that may be given now.
    pub free: GpuMask,
    /// Cores and memory that are not claimed.
    pub host: Host,
}

/// The remaining capacity of a shared GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Beside {
    /// The ordinal of the GPU.
    pub gpu: u32,
    /// The remainder in thousandths, which can be 0.
    pub room_milli: u32,
    /// The tasks on the GPU.
    pub sharers: Sharers,
}

/// The capacity that preempting a node's fillers would free, and bounds on its cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Evictable {
    /// GPUs of these instances.
    pub gpus: GpuMask,
    /// Cores that they claim.
    pub cpus: u32,
    /// Memory that they claim.
    pub memory_mib: u64,
    /// How many GPUs the largest of them has. A share counts as one GPU, and so does a preemptible job without any.
    pub largest: u32,
    /// The lowest value among them, in micro-dollars for an hour on one GPU.
    pub value_micros: u64,
    /// The shortest warm-up among them.
    pub warm_up_ms: u64,
    /// The shortest notice among them.
    pub notice_ms: u64,
    /// When the youngest of them was bound.
    pub bound_ms: u64,
    /// The instance, if there is only one. Then the bounds are what its eviction costs.
    pub only: Option<AllocationId>,
}

/// The assumed time from binding a gang until all its tasks are running.
const START_MS: u64 = 60_000;

/// What comes free on a node when a gang reaches its time limit, or when a lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    /// The job of the gang. The default id for a lease.
    pub job: JobId,
    /// The GPUs that are released.
    pub gpus: GpuMask,
    /// The cores that are released.
    pub cpus: u64,
    /// The memory that is released.
    pub memory_mib: u64,
    /// The time limit and the notice after it, together.
    length_ms: u64,
    /// When all tasks of the gang were up. If they are not yet: when it was bound, or when its held GPUs are clear at
    /// the latest.
    from_ms: u64,
    up: bool,
    /// For a spot lease, how long it takes to reclaim the node. `u64::MAX` for anything else.
    reclaim_ms: u64,
}

impl End {
    /// The latest Unix time of the release. For a gang that is still starting, this is an estimate that is postponed in
    /// growing steps, because following the clock would change it at every tick.
    #[inline]
    pub fn at_ms(&self, now_ms: u64) -> u64 {
        let mut start_ms = if self.up { 0 } else { START_MS };
        while !self.up && self.from_ms + start_ms < now_ms {
            start_ms *= 2;
        }
        (self.from_ms + start_ms + self.length_ms).min(now_ms.saturating_add(self.reclaim_ms))
    }

    /// How long it takes to reclaim the node, if a spot lease has it.
    pub fn reclaim_ms(&self) -> Option<u64> {
        (self.reclaim_ms < u64::MAX).then_some(self.reclaim_ms)
    }

    /// The latest time at which a gang that is bound now releases its GPUs, or `None` if it has no time limit.
    pub fn of_new(job: &JobSpec, now_ms: u64) -> Option<u64> {
        length_ms(job).map(|length_ms| now_ms + START_MS + length_ms)
    }
}

impl Cluster {
    /// The latest time at which an allocation releases its GPUs, if a preemptible one is stopped now. `None` for a gang
    /// without a time limit.
    pub fn gone_by(&self, allocation: &Allocation) -> Option<u64> {
        let job = match (allocation.stop, allocation.owner) {
            (Some(stop), _) => return Some(stop.deadline_ms),
            (None, Owner::Instance { .. }) => return Some(self.now_ms() + allocation.notice_ms),
            (None, _) if allocation.resources.is_extra() => {
                return Some(self.now_ms() + allocation.notice_ms);
            }
            (None, Owner::Gang { job, .. }) => self.jobs().get(job)?,
        };
        let from_ms = job.limit_from_ms().unwrap_or(allocation.bound_ms + START_MS);
        Some(from_ms + length_ms(&job.spec)?)
    }
}

/// The time limit plus the grace period, or `None` if the job has no time limit.
fn length_ms(job: &JobSpec) -> Option<u64> {
    job.time_limit_ms.map(|limit_ms| limit_ms + job.notice_ms)
}

/// The available capacity of every node, by position in the flat index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rooms {
    counts: Counts,
    rooms: Pages<Room>,
    evictable: Pages<Evictable>,
    ends: Lists<End>,
    /// GPUs with sharers, by the position of their node. Few nodes have any.
    shared: OrdMap<u32, Arc<[Beside]>>,
    /// Each node with all its cores and memory. Only the fabric and Kubernetes change them.
    machines: Arc<Vec<(NodeId, Host)>>,
    /// Whether all nodes have equal cores and memory.
    alike: bool,
    pod_nodes: Arc<[Option<Arc<PodNode>>]>,
    guests: Arc<[NodePos]>,
}

impl Rooms {
    pub(crate) fn new(machines: &[&Node]) -> Rooms {
        let mut rooms = Rooms {
            counts: Counts::new(machines.len()),
            rooms: Pages::new(machines.len(), Room::default()),
            evictable: Pages::new(machines.len(), Evictable::default()),
            ends: Lists::new(machines.len()),
            ..Rooms::default()
        };
        rooms.set_machines(machines);
        rooms
    }

    /// `nodes` has the node at each position.
    pub(crate) fn set_machines(&mut self, nodes: &[&Node]) {
        self.machines = Arc::new(nodes.iter().map(|node| (node.id, whole(node))).collect());
        self.alike = self.machines.windows(2).all(|pair| pair[0].1 == pair[1].1);
        self.pod_nodes = nodes.iter().map(|node| (*node.pods).clone()).collect();
        self.guests = (0..)
            .zip(nodes)
            .filter(|(_, node)| node.is_guest())
            .map(|(pos, _)| NodePos(pos))
            .collect();
    }

    /// The guest nodes in ascending order, including the absent ones.
    pub fn guests(&self) -> &[NodePos] {
        &self.guests
    }

    /// Whether the node at a position is a guest.
    pub fn is_guest(&self, pos: NodePos) -> bool {
        self.guests.binary_search(&pos).is_ok()
    }

    /// [`Node::takes_jobs`] for the node at a position, without a lookup in the table of nodes.
    pub fn takes_jobs(&self, pos: NodePos) -> bool {
        !self.is_guest(pos)
    }

    /// The number of nodes that are not guests.
    pub fn own_nodes(&self) -> usize {
        self.machines.len() - self.guests.len()
    }

    /// The state in Kubernetes of the node at each position.
    pub fn pod_nodes(&self) -> &Arc<[Option<Arc<PodNode>>]> {
        &self.pod_nodes
    }

    /// The node at a position.
    #[inline]
    pub fn node(&self, pos: NodePos) -> NodeId {
        self.machines[pos.0 as usize].0
    }

    /// All cores and memory of the node at each position.
    pub fn machines(&self) -> &[(NodeId, Host)] {
        &self.machines
    }

    /// Whether all nodes have equal cores and memory.
    pub fn are_alike(&self) -> bool {
        self.alike
    }

    /// The counts of all nodes in columns, a page at a time.
    pub fn columns(&self) -> impl Iterator<Item = Columns<'_>> {
        self.counts.columns()
    }

    /// The counts of some nodes.
    pub fn counts_of(&self, nodes: Range<u32>) -> impl Iterator<Item = (NodePos, Count)> {
        self.counts.of(nodes)
    }

    /// Each node's immediately available capacity, in pages.
    pub fn rooms(&self) -> impl Iterator<Item = &[Room]> {
        self.rooms.runs()
    }

    /// The capacity that preemption would free on each node, in pages.
    pub fn evictables(&self) -> impl Iterator<Item = &[Evictable]> {
        self.evictable.runs()
    }

    /// The capacity that preemption would free on some nodes.
    pub fn evictables_of(
        &self,
        nodes: impl Iterator<Item = NodePos>,
    ) -> impl Iterator<Item = (NodePos, Evictable)> {
        nodes.map(|pos| (pos, self.evictable(pos)))
    }

    /// The counts of one node.
    #[inline]
    pub fn count(&self, pos: NodePos) -> Count {
        self.counts.get(pos)
    }

    /// One node's immediately available capacity.
    #[inline]
    pub fn room(&self, pos: NodePos) -> Room {
        *self.rooms.get(pos)
    }

    /// The capacity that preemption would free on one node.
    #[inline]
    pub fn evictable(&self, pos: NodePos) -> Evictable {
        *self.evictable.get(pos)
    }

    /// The resources that time limits release on one node.
    #[inline]
    pub fn ends(&self, pos: NodePos) -> &[End] {
        self.ends.get(pos)
    }

    /// GPUs of a node that have sharers, and what is left of them.
    #[inline]
    pub fn shared(&self, pos: NodePos) -> &[Beside] {
        self.shared.get(&pos.0).map(AsRef::as_ref).unwrap_or_default()
    }

    /// GPUs that have sharers, for each node that has any, by position.
    pub fn all_shared(&self) -> impl Iterator<Item = (NodePos, &[Beside])> {
        self.shared.iter().map(|(pos, gpus)| (NodePos(*pos), gpus.as_ref()))
    }

    /// The resources that time limits release on each node, by position.
    pub fn all_ends(&self) -> impl Iterator<Item = &[End]> {
        self.ends.iter()
    }

    /// The length of all lists that [`Rooms::all_ends`] gives, together.
    pub fn count_ends(&self) -> usize {
        self.ends.count()
    }

    /// Replaces the rows of a node.
    pub(crate) fn set(&mut self, pos: NodePos, rows: Rows) {
        let Rows { count, room, evictable, ends, shared } = rows;
        self.counts.set(pos, count);
        self.rooms.set(pos, room);
        self.evictable.set(pos, evictable);
        self.ends.set(pos, ends);
        if !shared.is_empty() {
            self.shared.insert(pos.0, shared.into());
        } else if !self.shared.is_empty() {
            self.shared.remove(&pos.0);
        }
    }
}

/// All rows of one node.
pub(crate) struct Rows {
    pub(crate) count: Count,
    room: Room,
    evictable: Evictable,
    ends: Vec<End>,
    shared: Vec<Beside>,
}

impl Rows {
    /// Computes the rows of a node from the state.
    pub(crate) fn of(cluster: &Cluster, node: &Node) -> Rows {
        let schedulable = node.schedulable();
        let sick = node.mask(|slot| !slot.healthy).count() as u8;
        let owners = if schedulable { cluster.allocations_on(node).collect() } else { Vec::new() };
        let ends = match schedulable {
            true => ends_on(cluster, node, &owners),
            false => lease_ends(cluster, node).unwrap_or_default(),
        };
        let is_open = !cluster.is_taken_whole(node, &[]) && cluster.spare_of(node.id).is_none();
        let claimed = || cluster.claimed_with(node, owners.iter().copied());
        let (room, evictable, shared) = match schedulable {
            true if is_open => {
                let shared = cluster.shared_gpus(node);
                (room_of(node, claimed()), evictable_on(cluster, node, &owners), shared)
            }
            // The node is closed to others, because it is exclusive to a gang or is a spare node. Its cores still
            // count, for gangs that can start when it opens again.
            true => {
                let closed = Room { free: GpuMask::NONE, ..room_of(node, claimed()) };
                let evictable = match owners[..] {
                    [own] if own.is_provisional() && !cluster.is_taken_whole(node, &[own.id]) => {
                        evictable_on(cluster, node, &owners)
                    }
                    _ => Evictable::default(),
                };
                (closed, evictable, Vec::new())
            }
            false => Default::default(),
        };
        let count = Count {
            sick,
            schedulable,
            evictable: evictable.gpus.count() as u8,
            ..Count::default()
        };
        Rows { count: count.of_room(room), room, evictable, ends, shared }
    }
}

/// All cores and memory of a node.
pub(crate) fn whole(node: &Node) -> Host {
    let counted = |total: Option<u64>| {
        total.and_then(|total| i64::try_from(total).ok()).unwrap_or(Host::UNCOUNTED)
    };
    Host { cpus: counted(node.cpus.map(u64::from)), memory_mib: counted(node.memory_mib) }
}

impl Cluster {
    /// A closed node's capacity for the workloads that may still use it: fillers on a spare node, and the gang for
    /// which it is kept.
    pub fn room_beside(&self, node: &Node) -> Room {
        room_of(node, self.claimed(node))
    }
}

fn room_of(node: &Node, (cpus, memory_mib): (u32, u64)) -> Room {
    Room { free: node.free(), host: whole(node).plus(-i64::from(cpus), -(memory_mib as i64)) }
}

fn evictable_on(cluster: &Cluster, node: &Node, owners: &[&Allocation]) -> Evictable {
    let goes = |one: &Allocation| one.may_go() || (one.is_provisional() && one.stop.is_none());
    let may_go =
        |id| owners.binary_search_by_key(&id, |one| one.id).is_ok_and(|at| goes(owners[at]));
    let mut sum = Evictable { gpus: node.used_only_by(may_go), ..Evictable::default() };
    let (mut value_micros, mut warm_up_ms, mut notice_ms) = (u64::MAX, u64::MAX, u64::MAX);
    for allocation in owners {
        let filler = match allocation.owner {
            Owner::Instance { filler, .. } => cluster.fillers().get(filler),
            Owner::Gang { .. }
                if allocation.resources.preemptible && !planted(Bug::PreemptibleStays) =>
            {
                None
            }
            Owner::Gang { .. } if allocation.is_provisional() => None,
            Owner::Gang { .. } => continue,
        };
        if allocation.stop.is_some() || allocation.service.guaranteed.is_some() {
            continue;
        }
        let tasks = cluster.tasks_on(node, allocation);
        sum.only = (sum.largest == 0 && filler.is_some() && !allocation.is_instance_gang())
            .then_some(allocation.id);
        sum.cpus += allocation.resources.cpus * tasks;
        sum.memory_mib += allocation.resources.memory_mib * u64::from(tasks);
        sum.largest = sum.largest.max(allocation.resources.place_gpus() * tasks).max(1);
        sum.bound_ms = sum.bound_ms.max(allocation.bound_ms);
        notice_ms = notice_ms.min(allocation.notice_ms);
        let (value, warm_up) = match filler {
            Some(one) => {
                let value_micros = one.instance_value_micros(allocation);
                (allocation.resources.earned_micros(value_micros), one.warm_up_ms())
            }
            None if allocation.is_provisional() => (PROVISIONAL_VALUE_MICROS, RESUME_MS),
            None => (0, 0),
        };
        value_micros = value_micros.min(value);
        warm_up_ms = warm_up_ms.min(warm_up);
    }
    if sum.largest > 0 {
        (sum.value_micros, sum.warm_up_ms, sum.notice_ms) = (value_micros, warm_up_ms, notice_ms);
    }
    sum
}

/// The resources that the time limits of gangs release on a node. Such a gang runs on the node, has a pending placement
/// there, or is exclusive in its NVLink domain.
fn ends_on(cluster: &Cluster, node: &Node, owners: &[&Allocation]) -> Vec<End> {
    let (around, _) = cluster.shut_by(node);
    let owners = owners
        .iter()
        .copied()
        .chain(around.into_iter().filter_map(|id| cluster.allocations().get(id)));
    let running = owners.filter_map(|allocation| end_of(cluster, node, allocation));
    running.chain(held_ends(cluster, node)).collect()
}

/// When the jobs with pending placements on a node end.
fn held_ends(cluster: &Cluster, node: &Node) -> impl Iterator<Item = End> {
    let holders = node.holders().into_iter().filter_map(|id| cluster.jobs().get(id));
    holders.filter_map(|job| {
        let gpus = node.mask(|slot| slot.healthy && slot.held == Some(job.id));
        let hold = job.hold.as_ref()?;
        let workers = gpus.count().checked_div(job.spec.resources.place_gpus());
        let workers = workers.unwrap_or_else(|| cluster.next_on(node, job));
        // A provisional attempt can be preempted as soon as it has started.
        let length_ms =
            hold.provisional_for.map(|_| job.spec.notice_ms).or(length_ms(&job.spec))?;
        end(job, gpus, workers, (hold.deadline_ms, length_ms), false)
    })
}

fn end_of(cluster: &Cluster, node: &Node, allocation: &Allocation) -> Option<End> {
    let Owner::Gang { job, .. } = allocation.owner else { return None };
    if allocation.resources.is_share()
        || allocation.resources.preemptible
        || allocation.is_provisional()
    {
        return None; // Its end frees no whole GPU, or its resources already count as free.
    }
    let job = cluster.jobs().get(job).filter(|_| allocation.stop.is_none())?;
    let length_ms = length_ms(&job.spec)?;
    let usable = |slot: &GpuSlot| slot.healthy && slot.held.is_none();
    // An exclusive gang releases the whole node.
    let alone = job.spec.shape.nodes.exclusive.is_some();
    let theirs = |slot: &GpuSlot| slot.owner == Some(allocation.id) || (alone && slot.is_unowned());
    let gpus = node.mask(|slot| theirs(slot) && usable(slot));
    let workers = cluster.tasks_on(node, allocation);
    let from_ms = job.limit_from_ms().unwrap_or(allocation.bound_ms);
    end(job, gpus, workers, (from_ms, length_ms), job.running_ms.is_some())
}

fn end(
    job: &Job,
    gpus: GpuMask,
    workers: u32,
    (from_ms, length_ms): (u64, u64),
    up: bool,
) -> Option<End> {
    let spec = &job.spec;
    let workers = u64::from(workers);
    (!spec.resources.is_share()).then(|| End {
        job: job.id,
        gpus,
        cpus: u64::from(spec.resources.cpus) * workers,
        memory_mib: spec.resources.memory_mib * workers,
        length_ms,
        from_ms,
        up,
        reclaim_ms: u64::MAX,
    })
}

/// When a leased node has been deprovisioned, and when the jobs that reclaim it end. `None`: the node is not leased, has
/// failed or is overdue.
fn lease_ends(cluster: &Cluster, node: &Node) -> Option<Vec<End>> {
    let (tenure, lease) = node.sold.as_deref().zip(cluster.terms_on(node))?;
    let is_leased = |job: &JobId| cluster.jobs().get(*job).is_some_and(|job| job.spec.is_leased());
    if tenure.is_late || !node.works(lease.removes_agent) {
        return None;
    }
    let is_spot = !tenure.is_firm && !tenure.returns();
    let returned = End {
        job: JobId::default(),
        gpus: node.mask(|slot| slot.held.as_ref().is_none_or(is_leased)),
        cpus: 0,
        memory_mib: 0,
        length_ms: lease.hand_back_ms,
        from_ms: if tenure.returns() { tenure.left_ms } else { lease.end_ms },
        up: true,
        reclaim_ms: if is_spot { lease.notice_ms + lease.hand_back_ms } else { u64::MAX },
    };
    let held = held_ends(cluster, node).filter(|end| !is_leased(&end.job));
    Some(held.chain((!returned.gpus.is_empty()).then_some(returned)).collect())
}
