//! A node's capacity for CPU jobs, which are jobs without GPUs.
//!
//! A share of the node's cores and memory is set aside for each GPU, so that no GPU is idle for lack of them. Part of a
//! share becomes available only if the job on that GPU requests less. A preemptible CPU job may also use these shares,
//! because it is evicted when a gang needs them. Any other CPU job that would otherwise wait may borrow them, and is
//! then preemptible for that attempt.

use rowen_planted::{Bug, planted};

use crate::{
    Cluster,
    model::{AllocationId, Earlier},
    scheduler::{
        index::{Host, node_capacity::whole},
        jobs::{JobSpec, Resources},
        limits::holders,
        nodes::{Node, Owner, WHOLE_MILLI},
    },
};

/// The most tasks without GPUs on one node, however many cores it has.
const MAX_TASKS: u32 = 256;
/// For fair share, this many cores or this much memory count as one GPU. Both are above the share of a GPU in common
/// nodes, so an ordinary GPU job is charged only for its GPUs.
const GPU_CORES: u64 = 32;
const GPU_MEMORY_MIB: u64 = 256 << 10;

/// A node's capacity for CPU jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuRoom {
    /// The unclaimed cores and memory.
    pub unclaimed: Host,
    /// The cores and memory that remain after the shares of the GPUs.
    pub beside_shares: Host,
    /// How many more tasks it takes. There is one for each core, also if they claim nothing.
    pub tasks: u32,
    /// How many rendezvous ports it has beyond one for each GPU.
    pub ports: u32,
}

impl CpuRoom {
    /// How many workers with this claim fit.
    pub fn holds(&self, claim: &Resources) -> u32 {
        let within = |host: Host| {
            let times =
                |has: i64, each: u64| (has.max(0) as u64).checked_div(each).unwrap_or(u64::MAX);
            times(host.cpus, claim.cpus.into()).min(times(host.memory_mib, claim.memory_mib))
        };
        let is_free_to = claim.preemptible || planted(Bug::GpuShareTaken);
        let allowed = if is_free_to { u64::MAX } else { within(self.beside_shares) };
        allowed.min(within(self.unclaimed)).min(self.tasks.into()) as u32
    }

    /// Whether workers with this claim, which are already counted, use the shares of the GPUs.
    pub(crate) fn is_overdrawn(&self, claim: &Resources) -> bool {
        (claim.cpus > 0 && self.beside_shares.cpus < 0)
            || (claim.memory_mib > 0 && self.beside_shares.memory_mib < 0)
    }

    /// Counts one more worker.
    pub fn take(&mut self, claim: &Resources) {
        let less = |host: Host| host.plus(-i64::from(claim.cpus), -(claim.memory_mib as i64));
        self.unclaimed = less(self.unclaimed);
        if !claim.preemptible {
            self.beside_shares = less(self.beside_shares);
        }
        self.tasks = self.tasks.saturating_sub(1);
    }

    /// Counts one worker less.
    pub fn give_back(&mut self, claim: &Resources) {
        let more = |host: Host| host.plus(claim.cpus.into(), claim.memory_mib as i64);
        self.unclaimed = more(self.unclaimed);
        if !claim.preemptible {
            self.beside_shares = more(self.beside_shares);
        }
        self.tasks += 1;
    }

    /// The most that a node can ever have, if jobs have all of its GPUs and claim next to nothing.
    pub fn at_best(node: &Node) -> CpuRoom {
        let (all, tasks) = (whole(node), node.cpus.unwrap_or(MAX_TASKS).min(MAX_TASKS));
        let ports = node.ports.len().saturating_sub(node.gpus.len()) as u32;
        CpuRoom { unclaimed: all, beside_shares: all, tasks, ports }
    }
}

impl JobSpec {
    /// Whether the job receives a rendezvous port. A CPU job with one process does not, because a node has few ports.
    pub fn needs_port(&self) -> bool {
        !self.resources.is_cpu_only()
            || self.workers > 1
            || self.processes_per_worker > 1
            || self.is_replica()
    }
}

impl Resources {
    /// How much a worker's cores or memory add to its GPUs for fair share, in thousandths of a GPU. A CPU job counts at
    /// least one core.
    pub fn extra_share_milli(&self) -> u64 {
        let whole = u64::from(WHOLE_MILLI);
        let cores = u64::from(self.cpus.max(self.is_cpu_only().into()));
        let host =
            (cores * whole / GPU_CORES).max(self.memory_mib.saturating_mul(whole) / GPU_MEMORY_MIB);
        host.saturating_sub(u64::from(self.place_gpus()) * whole)
    }
}

impl Cluster {
    /// The claim with which a CPU job borrows the cores of idle GPUs. `None`: the job may not borrow. A member of a
    /// job with roles fits by the same claim, but does not become preemptible.
    pub fn borrowing_claim(&self, spec: &JobSpec) -> Option<Resources> {
        let may = self.has(Earlier::BorrowedCores)
            && spec.resources.is_cpu_only()
            && !spec.resources.preemptible
            && (spec.is_replica() || (spec.workers == 1 && !*spec.control.never_preemptible));
        may.then(|| Resources { preemptible: true, ..spec.resources.clone() })
    }

    /// Adds the cores and memory that a task has used to the fair share of its queues, teams and user.
    pub(crate) fn charge_host(&mut self, id: AllocationId) {
        let allocation = self.allocations.get(id).expect("the caller looked it up");
        let Owner::Gang { job, .. } = allocation.owner else { return };
        let (now_ms, milli) = (self.meta.now_ms, allocation.resources.extra_share_milli());
        let gpu_ms = milli.saturating_mul(now_ms - allocation.bound_ms) / u64::from(WHOLE_MILLI);
        if gpu_ms == 0 || !self.has(Earlier::HostFairShare) {
            return;
        }
        let spec = self.jobs.get(job).expect("an allocation's owner exists").spec.clone();
        for holder in holders::ids(self, &spec) {
            holders::get_mut(self, holder).spend(&spec.counted_user(), gpu_ms, now_ms);
        }
    }

    /// A node's current capacity for CPU jobs.
    pub fn cpu_room(&self, node: &Node) -> CpuRoom {
        let mut room = CpuRoom::at_best(node);
        let all_milli = node.gpus.len() as u64 * u64::from(WHOLE_MILLI);
        // These are the thousandths of GPUs that keep their share of the cores, and of the memory.
        let mut keep_milli = [all_milli; 2];
        for one in node.owners().into_iter().filter_map(|id| self.allocations.get(id)) {
            let (claim, tasks) = (&one.resources, self.tasks_on(node, one));
            if claim.is_cpu_only() && one.port.is_some() && one.tasks[0].node == node.id {
                room.ports = room.ports.saturating_sub(1);
            }
            if !self.is_gang(one.id) {
                continue;
            }
            let claimed = [u64::from(claim.cpus), claim.memory_mib]
                .map(|each| each as i64 * i64::from(tasks));
            room.beside_shares = room.beside_shares.plus(-claimed[0], -claimed[1]);
            let milli = u64::from(tasks * claim.place_gpus() * claim.taken_milli());
            for (keep_milli, _) in keep_milli.iter_mut().zip(claimed).filter(|(_, sum)| *sum > 0) {
                *keep_milli = keep_milli.saturating_sub(milli);
            }
        }
        for same in node.cpu_holds.chunk_by(PartialEq::eq) {
            let Some(job) = self.jobs.get(same[0]) else { continue };
            same.iter().for_each(|_| room.take(&job.spec.resources));
            let is_first = job.hold.as_ref().is_some_and(|hold| hold.places[0].node == node.id);
            room.ports = room.ports.saturating_sub((is_first && job.spec.needs_port()).into());
        }
        let kept = |all: Option<u64>, milli: u64| {
            let share = all.unwrap_or(0).checked_div(node.gpus.len() as u64).unwrap_or(0);
            (share * milli).div_ceil(WHOLE_MILLI.into()) as i64
        };
        let (cpus, memory_mib) = (node.cpus.map(u64::from), node.memory_mib);
        CpuRoom {
            unclaimed: self.room_beside(node).host,
            beside_shares: room
                .beside_shares
                .plus(-kept(cpus, keep_milli[0]), -kept(memory_mib, keep_milli[1])),
            tasks: room.tasks.saturating_sub(node.cpu_tasks.len() as u32),
            ..room
        }
    }
}
