//! Describes an allocation's use of one node: the resources that removing it would free, whether it can be evicted, and
//! the cost of the eviction. This module does not consider a plan's tentative changes.

use std::collections::BTreeMap;

use rowen_planted::{Bug, planted};
use rowen_state::{
    Cluster,
    model::{AllocationId, GpuMask, JobId},
    scheduler::{
        jobs::{Job, PROVISIONAL_VALUE_MICROS, RESUME_MS},
        nodes::{Allocation, GpuSlot, Node, Owner, Sharers, Stop, StopReason},
        roles::{JobRole, ReplicasPhase},
    },
};
use rowen_topology::{Level, NodePos};

/// The fixed cost of every eviction, which favors fewer victims. It is divisible by all common instance sizes, so that
/// [`super::cost_bounds`] is exact if all fillers are alike.
pub(crate) const EVICTION_MICROS: u128 = 1_680;
pub(crate) const HOUR_MS: u128 = 3_600_000;
/// The assumed time until a new replica contributes to its job.
const REJOIN_MS: u64 = 300_000;
/// An allocation that should have ended this long ago may never end, so no gang waits for it.
const OVERDUE_MS: u64 = 30_000;

/// Whether an allocation's resources can become available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// An instance of a filler, an extra replica, a provisional attempt, or a preemptible job without GPUs. It can be
    /// evicted.
    Evictable,
    /// The allocation is already stopping.
    Leaving,
    /// The planner cannot free it: a gang, an instance under a guarantee or with promised GPUs, or an overdue
    /// allocation.
    Staying,
}

/// An allocation on one node.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Occupant {
    pub(crate) allocation: AllocationId,
    pub(crate) fate: Fate,
    /// The GPUs that become free when it stops. Empty for a share, because a GPU becomes free only with its last
    /// sharer.
    pub(crate) gpus: GpuMask,
    /// The part of a GPU that becomes free when it stops.
    pub(crate) share: Option<Share>,
    pub(crate) cpus: u64,
    pub(crate) memory_mib: u64,
    /// The further cores and memory that it leaves to bookings.
    pub(super) booked: (i64, i64),
    /// It is an instance or a provisional attempt that also has workers on other nodes.
    pub(crate) is_gang: bool,
    /// The cost of evicting it, in micro-dollars. For an instance, this covers all its nodes.
    pub(crate) loss_micros: u128,
    pub(super) loss_per_gpu: u128,
    /// Its remaining grace period, or the whole grace period if it is not stopping yet.
    pub(crate) notice_ms: u64,
}

/// A part of a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) gpu: u32,
    pub(crate) milli: u32,
    pub(crate) sharer: Sharers,
}

impl Occupant {
    pub(super) fn shares(&self, gpu: u32) -> bool {
        self.share.is_some_and(|share| share.gpu == gpu)
    }

    /// The GPUs that it uses or shares.
    pub(super) fn on(&self) -> GpuMask {
        self.share.map_or(self.gpus, |share| GpuMask::one(share.gpu))
    }
}

pub(super) fn occupant(view: &Cluster, node: &Node, allocation: &Allocation) -> Occupant {
    // A pending placement on a faulty GPU would be released again.
    let usable = |slot: &GpuSlot| slot.healthy && slot.held.is_none();
    let gpus = node.mask(|slot| slot.owner == Some(allocation.id) && usable(slot));
    let share = allocation.resources.gpu_milli.map(|milli| {
        let on = node.mask(|slot| usable(slot) && slot.has(allocation.id)).iter().next()?;
        Some(Share { gpu: on, milli, sharer: view.sharer(allocation).into() })
    });
    let tasks = u64::from(view.frees_on(node, allocation));
    let loss_micros = match view.extra_replica(allocation) {
        Some(job) => replica_loss_micros(view, job, allocation, gpus),
        None if allocation.is_provisional() => provisional_loss_micros(view, allocation),
        None => loss_micros(view, allocation),
    } + budget_micros(view, allocation);
    Occupant {
        allocation: allocation.id,
        fate: fate(view, allocation),
        gpus,
        share: share.flatten(),
        cpus: u64::from(allocation.resources.cpus) * tasks,
        memory_mib: allocation.resources.memory_mib * tasks,
        booked: (0, 0),
        is_gang: allocation.is_instance_gang()
            || (allocation.is_provisional() && allocation.tasks.len() > 1),
        loss_micros,
        loss_per_gpu: loss_micros / u128::from(gpus.count().max(1)),
        notice_ms: leaves_in_ms(view, allocation),
    }
}

/// An allocation's remaining grace period, or its whole grace period if it is not stopping yet.
pub(crate) fn leaves_in_ms(view: &Cluster, allocation: &Allocation) -> u64 {
    let left_ms = |stop: Stop| stop.deadline_ms.saturating_sub(view.now_ms());
    allocation.stop.map_or(allocation.notice_ms, left_ms)
}

/// The GPUs that gangs could have, and that would count as evictable if their owners were not stopping already.
pub(crate) fn stopping_evictable_gpus(view: &Cluster) -> u64 {
    let is_leaving = |one: &Allocation| fate(view, one) == Fate::Leaving;
    let leaving = view.stopping().filter(|one| one.is_evictable() && is_leaving(one));
    let nodes: std::collections::BTreeSet<_> = leaving.flat_map(Allocation::nodes).collect();
    let is_open = |node: &&Node| {
        node.takes_jobs() && view.spare_of(node.id).is_none() && !view.is_taken_whole(node, &[])
    };
    let gpus = |node: &Node| {
        u64::from(view.reclaimable_with(node, is_leaving).without(view.reclaimable(node)).count())
    };
    nodes.into_iter().filter_map(|id| view.nodes().get(id)).filter(is_open).map(gpus).sum()
}

/// The level at which a gang has exclusive use of its nodes' domains, if any.
pub(crate) fn exclusive_level(view: &Cluster, allocation: &Allocation) -> Option<Level> {
    let Owner::Gang { job, .. } = allocation.owner else { return None };
    view.jobs().get(job)?.spec.shape.nodes.exclusive
}

/// The jobs other than extra replicas that have an allocation, in no particular order. It scans the smaller table, because either filler instances
/// or waiting jobs can outnumber them by far.
pub(crate) fn allocated_jobs(view: &Cluster) -> Vec<(&Job, &Allocation)> {
    let (jobs, allocations) = (view.jobs(), view.allocations());
    if jobs.len() < allocations.len() {
        let with_allocation =
            |job: &Job| allocations.get(job.allocation?).filter(|one| !one.resources.is_extra());
        return jobs.values().filter_map(|job| Some((job, with_allocation(job)?))).collect();
    }
    let with_job = allocations.values().filter_map(|one| match one.owner {
        Owner::Gang { job, .. } if !one.resources.is_extra() => Some((jobs.get(job)?, one)),
        _ => None,
    });
    with_job.collect()
}

pub(crate) fn fate(view: &Cluster, allocation: &Allocation) -> Fate {
    let leaving = allocation.stop.map(|stop| view.now_ms() <= stop.deadline_ms + OVERDUE_MS);
    match allocation.owner {
        Owner::Gang { job, .. } if restarts_in_place(view, job, allocation) => Fate::Staying,
        _ if leaving == Some(true) => Fate::Leaving,
        _ if leaving == Some(false) => Fate::Staying,
        _ if allocation.service.guaranteed.is_some() => Fate::Staying,
        // This holds even where all its GPUs are faulty: it may have the cores that a gang lacks.
        Owner::Instance { .. } => Fate::Evictable,
        Owner::Gang { .. }
            if allocation.resources.preemptible && !planted(Bug::PreemptibleStays) =>
        {
            Fate::Evictable
        }
        Owner::Gang { .. } if allocation.is_provisional() => Fate::Evictable,
        Owner::Gang { .. } => Fate::Staying,
    }
}

/// The job of a stopping gang, unless it keeps its resources for its next attempt.
pub(crate) fn releasing_job<'a>(view: &'a Cluster, allocation: &Allocation) -> Option<&'a Job> {
    let Owner::Gang { job, .. } = allocation.owner else { return None };
    view.jobs().get(job).filter(|job| job.hold.is_none() && fate(view, allocation) == Fate::Leaving)
}

/// Whether a job is a required replica that keeps its resources between two attempts. A buyer would not pay for them.
pub(crate) fn keeps_its_place(view: &Cluster, job: &Job) -> bool {
    let is_active = |(whole, role): (&Job, &JobRole)| {
        role.restarts_alone && whole.phase() == Some(ReplicasPhase::Active)
    };
    view.role_of(job).is_some_and(is_active)
        && !job.spec.is_extra()
        && view.commerce().pays_by_the_hour(&job.spec).is_none()
        && !planted(Bug::ReplicaLosesPlace)
}

/// The workers of a job's last attempt on each node. `None` if one of the nodes has left the fabric.
pub(crate) fn last_workers(view: &Cluster, job: &Job) -> Option<BTreeMap<NodePos, u32>> {
    let mut workers = BTreeMap::new();
    for task in job.last_tasks.iter() {
        *workers.entry(view.pos_of(task.node)?).or_default() += 1;
    }
    Some(workers)
}

/// Whether a gang that keeps its GPUs is stopping in order to restart, and has no pending placement that protects them.
fn restarts_in_place(view: &Cluster, job: JobId, allocation: &Allocation) -> bool {
    use StopReason::{NoProgress, Requeued, TaskFailed};
    let Some(stop) = allocation.stop else { return false };
    let Some(job) = view.jobs().get(job).filter(|job| job.hold.is_none()) else { return false };
    (matches!(stop.reason, TaskFailed | Requeued | NoProgress) && keeps_its_place(view, job))
        || (!job.spec.is_extra() && view.jobs().get(job.whole()).is_some_and(Job::keeps_gpus))
}

/// The cost of evicting an instance: its earnings during the grace period, and during its successor's warm-up.
fn loss_micros(view: &Cluster, allocation: &Allocation) -> u128 {
    let Owner::Instance { filler, .. } = allocation.owner else {
        return if allocation.resources.preemptible { EVICTION_MICROS } else { 0 };
    };
    let Some(filler) = view.fillers().get(filler) else { return EVICTION_MICROS };
    let age_ms = view.now_ms().saturating_sub(allocation.bound_ms);
    let lost_ms = u128::from(filler.warm_up_ms().min(age_ms) + allocation.notice_ms);
    let gpus = u128::from(allocation.resources.place_gpus());
    let value_micros = allocation.resources.earned_micros(filler.instance_value_micros(allocation));
    let workers = allocation.tasks.len() as u128;
    workers * (EVICTION_MICROS + gpus * (u128::from(value_micros) * lost_ms / HOUR_MS))
}

/// The cost of preempting a provisional attempt, for all its nodes.
fn provisional_loss_micros(view: &Cluster, allocation: &Allocation) -> u128 {
    let age_ms = view.now_ms().saturating_sub(allocation.bound_ms);
    let lost_ms = u128::from(RESUME_MS.min(age_ms) + allocation.notice_ms);
    let each = u128::from(PROVISIONAL_VALUE_MICROS) * lost_ms / HOUR_MS;
    allocation.tasks.len() as u128
        * (EVICTION_MICROS + u128::from(allocation.resources.gpus) * each)
}

/// The further cost of violating a disruption budget. Victims with a longer grace period than a protected instance have
/// this cost too, because choosing them instead would delay the gang.
fn budget_micros(view: &Cluster, allocation: &Allocation) -> u128 {
    /// Less than a gang's cost of spanning a wider level.
    const PER_GPU_MICROS: u128 = 30_000;
    let applies = |notice_ms| allocation.is_protected() || allocation.notice_ms > notice_ms;
    if !view.protected_notice_ms().is_some_and(applies) || !allocation.is_evictable() {
        return 0;
    }
    let workers = if allocation.is_instance_gang() { allocation.tasks.len() } else { 1 };
    PER_GPU_MICROS * u128::from(allocation.resources.place_gpus()) * workers as u128
}

/// The cost of preempting an extra replica, for its GPUs on one node.
fn replica_loss_micros(view: &Cluster, job: &Job, allocation: &Allocation, gpus: GpuMask) -> u128 {
    let lost_ms = u128::from(
        REJOIN_MS.min(view.now_ms().saturating_sub(allocation.bound_ms)) + allocation.notice_ms,
    );
    EVICTION_MICROS
        + u128::from(gpus.count())
            * (u128::from(view.replica_value_micros(&job.spec.queue)) * lost_ms / HOUR_MS)
}

/// The resources that stopping allocations release on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leaving {
    pub(crate) gpus: GpuMask,
    pub(crate) cpus: u64,
    pub(crate) memory_mib: u64,
}

impl Leaving {
    pub(super) fn add(&mut self, occupant: &Occupant) {
        self.gpus = self.gpus.or(occupant.gpus);
        self.cpus += occupant.cpus;
        self.memory_mib += occupant.memory_mib;
    }
}

/// The resources that stopping allocations release in the view, by node.
pub(crate) fn leaving(view: &Cluster) -> BTreeMap<NodePos, Leaving> {
    let mut leaving: BTreeMap<NodePos, Leaving> = BTreeMap::new();
    for allocation in view.stopping() {
        let mut nodes: Vec<_> = allocation.tasks.iter().map(|task| task.node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        for node in nodes.into_iter().filter_map(|id| view.nodes().get(id)) {
            let Some(pos) = view.pos_of(node.id).filter(|_| node.schedulable()) else { continue };
            let mut occupant = occupant(view, node, allocation);
            // A closed node offers no GPUs, but a reservation there still needs to know that its cores return.
            let is_closed = is_held_whole(view, node) || view.spare_of(node.id).is_some();
            occupant.gpus = match is_closed {
                true => GpuMask::NONE,
                false => occupant.gpus.or(last_shared(view, node, &occupant)),
            };
            if occupant.fate == Fate::Leaving {
                leaving.entry(pos).or_default().add(&occupant);
            }
        }
    }
    leaving
}

/// Whether a pending placement has exclusive use of the node or its NVLink domain, including all resources that others
/// release there.
pub(crate) fn is_held_whole(view: &Cluster, node: &Node) -> bool {
    view.is_taken_whole(node, &[]) && {
        let domain = view.pos_of(node.id).map(|pos| view.index().domain_of(pos, Level::Nvlink));
        let nodes = domain.into_iter().flat_map(|one| view.index().domain(one).nodes.clone());
        let mut owners: Vec<_> =
            nodes.flat_map(|pos| view.node_at(NodePos(pos)).owners()).collect();
        owners.sort_unstable();
        view.is_taken_whole(node, &owners)
    }
}

/// The GPU of a stopping sharer, if all its other sharers are stopping or evictable.
fn last_shared(view: &Cluster, node: &Node, sharer: &Occupant) -> GpuMask {
    let Some(share) = sharer.share else { return GpuMask::NONE };
    let owners = node.gpus[share.gpu as usize].owners();
    let mut fates = owners.filter_map(|id| view.allocations().get(id)).map(|one| fate(view, one));
    let last = fates.all(|fate| fate != Fate::Staying);
    if last { GpuMask::one(share.gpu) } else { GpuMask::NONE }
}
