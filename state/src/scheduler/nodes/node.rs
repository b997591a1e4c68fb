//! The stored representation of a node, including the allocations that use its GPUs.

use std::sync::Arc;

use rowen_derive::Deserialize;
use rowen_planted::{Bug, planted};
use rowen_topology::NodeRecord;
use serde::Serialize;

use crate::{
    model::{
        AllocationId, Epoch, GpuMask, JobId, NodeId, ReservationId, Since, Tenure, TenureStage,
    },
    scheduler::{
        accounting::{Class, Meter},
        guests::{Guest, VisitStage},
        nodes::{WHOLE_MILLI, Witnessing},
        pods::PodNode,
    },
};

/// Whether a node's agent is reachable. The state records only the changes, and single heartbeats stay in the leader's
/// memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Liveness {
    /// Its agent has never connected.
    #[default]
    Unknown,
    /// The agent is reachable.
    Up,
    /// The agent has missed its heartbeats. The node receives no new work, but its tasks may still be running.
    Silent,
    /// The node was silent for longer than its margin. No task that was started there can still run.
    Lost,
}

/// The node's administrative state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Duty {
    /// New work may be placed on it.
    #[default]
    InService,
    /// The node receives no new work, but its tasks continue.
    Cordoned,
    /// Nothing new is placed on it, and what runs there is ended with its notice.
    Draining,
}

/// A share of a GPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// The allocation that has the share.
    pub allocation: AllocationId,
    /// Its size, in thousandths of the GPU.
    pub milli: u16,
}

/// One GPU of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GpuSlot {
    /// The allocation that has the whole GPU.
    pub owner: Option<AllocationId>,
    /// The job for which the GPU is being cleared.
    pub held: Option<JobId>,
    /// Whether the GPU can be used. From version 2, this follows from its faults ([`crate::scheduler::nodes::Health`]). In version 1, it
    /// is the agent's report from its latest connection.
    pub healthy: bool,
    /// Its time by usage class.
    pub meter: Meter,
    /// The allocations that share the GPU, oldest first, from version 2. Empty while one allocation owns the whole GPU.
    pub sharers: Vec<Share>,
}

impl GpuSlot {
    /// The allocations that have the GPU or a share of it.
    pub fn owners(&self) -> impl Iterator<Item = AllocationId> {
        self.owner.into_iter().chain(self.sharers.iter().map(|share| share.allocation))
    }

    /// Whether an allocation has the GPU or a share of it.
    pub fn has(&self, allocation: AllocationId) -> bool {
        self.owners().any(|owner| owner == allocation)
    }

    /// Whether no allocation has the GPU or a share of it.
    pub fn is_unowned(&self) -> bool {
        self.owner.is_none() && self.sharers.is_empty()
    }

    /// How much of the GPU is taken, in thousandths. Allocations for which `gone` returns true do not count.
    pub fn taken_milli(&self, gone: impl Fn(AllocationId) -> bool) -> u32 {
        let whole = self.owner.filter(|owner| !gone(*owner)).map_or(0, |_| WHOLE_MILLI.into());
        let stay = self.sharers.iter().filter(|share| !gone(share.allocation));
        let half = if planted(Bug::ShareBeyondWhole) { 2 } else { 1 };
        whole + stay.map(|share| u32::from(share.milli) / half).sum::<u32>()
    }
}

/// A machine that runs tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its id, never reused.
    pub id: NodeId,
    /// Its name in the fabric.
    pub name: String,
    /// GPU model.
    pub gpu_model: String,
    /// The number of cores. If the fabric does not specify it, claims are not limited.
    pub cpus: Option<u32>,
    /// The amount of memory. If the fabric does not specify it, claims are not limited.
    pub memory_mib: Option<u64>,
    /// Whether its agent is reachable.
    pub liveness: Liveness,
    /// Its administrative state.
    pub duty: Duty,
    /// The operator's reason for `duty`.
    pub reason: String,
    /// The reservation whose window has taken the node out of service.
    pub set_aside: Option<ReservationId>,
    /// The boot id of the machine, from its agent. Once it is another one, no task from before can still run.
    pub boot_id: String,
    /// Where other nodes reach its tasks.
    pub addr: String,
    /// Ports that the agent has reserved, so that the workers of a gang can find each other.
    pub ports: Vec<u16>,
    /// Whether the agent only simulates its GPUs.
    pub simulated: bool,
    /// Its agent's version.
    pub version: String,
    /// Identifies the agent's task directory, if the agent has reported it. See [`crate::scheduler::nodes::NodeReport::folder`].
    pub folder: Option<String>,
    /// When the agent made the report with which it last connected, on the boot clock of the machine.
    pub said_ms: Option<u64>,
    /// Log index at which the agent last connected. 0: it never did.
    pub came: u64,
    /// This rises with every change of what should run on the node.
    pub generation: u64,
    /// The GPUs, by ordinal.
    pub gpus: Vec<GpuSlot>,
    /// The allocation of each task here that has no GPU. From version 3 on.
    pub cpu_tasks: Vec<AllocationId>,
    /// The files of fillers that its agent keeps: see [`crate::scheduler::fillers::CachedFile::key`]. From version 3 on.
    pub cached: std::collections::BTreeSet<u128>,
    /// It is closed to others for a lease. From version 3 on.
    pub sold: Option<Box<Tenure>>,
    /// Its witnesses, and its own role as one.
    pub witnessing: Since<4, Arc<Witnessing>>,
    /// Its state in Kubernetes, which also limits `cpus` and `memory_mib`.
    pub pods: Since<5, Option<Arc<PodNode>>>,
    /// The job of each worker without GPUs that has a pending placement here.
    pub cpu_holds: Since<6, Vec<JobId>>,
    /// Set if the node is a guest.
    pub guest: Since<6, Option<Box<Guest>>>,
    /// Every agent that has connected since this entry enforces failure grace periods. `None` if the last one does not.
    pub failure_notices_since: Since<7, Option<Epoch>>,
    /// Whether its agent has missed some heartbeats, or has not reached the current leader. Its tasks continue.
    pub is_late: Since<7, bool>,
}

/// A node's cores and memory (MiB) in the fabric. An unspecified amount is 0 there, and `None` here.
fn declared(record: &NodeRecord) -> (Option<u32>, Option<u64>) {
    let (cpus, memory_mib) = (record.cpus, record.memory_mib);
    ((cpus > 0).then_some(cpus), (memory_mib > 0).then_some(memory_mib))
}

impl Node {
    pub(crate) fn new(id: NodeId, record: &NodeRecord, now_ms: u64) -> Self {
        let slot = GpuSlot {
            owner: None,
            held: None,
            healthy: true,
            meter: Meter::new(now_ms, Class::Down),
            sharers: Vec::new(),
        };
        let (cpus, memory_mib) = declared(record);
        Node {
            id,
            name: record.name.clone(),
            gpu_model: record.gpu_model.clone(),
            cpus,
            memory_mib,
            liveness: Liveness::Unknown,
            duty: Duty::InService,
            reason: String::new(),
            set_aside: None,
            boot_id: String::new(),
            addr: record.addr.clone().unwrap_or_default(),
            ports: Vec::new(),
            simulated: false,
            version: String::new(),
            folder: None,
            said_ms: None,
            came: 0,
            generation: 0,
            cpu_tasks: Vec::new(),
            cached: Default::default(),
            sold: None,
            witnessing: Default::default(),
            pods: Default::default(),
            cpu_holds: Default::default(),
            guest: Default::default(),
            failure_notices_since: Default::default(),
            is_late: Default::default(),
            gpus: vec![slot; record.gpu_count.into()],
        }
    }

    /// The cores and memory that Rowen can assign: those in the fabric, unless Kubernetes leaves fewer.
    pub(crate) fn capacity(&self, record: &NodeRecord) -> (Option<u32>, Option<u64>) {
        let (cpus, memory_mib) = declared(record);
        let Some(left) = &*self.pods else { return (cpus, memory_mib) };
        (
            Some(left.cpus.min(cpus.unwrap_or(u32::MAX))),
            Some(left.memory_mib.min(memory_mib.unwrap_or(u64::MAX))),
        )
    }

    /// Whether anything new may be placed on the node. A leased node is closed to all but its tenant.
    pub fn schedulable(&self) -> bool {
        self.is_usable() && !*self.is_late
    }

    /// Like [`Node::schedulable`], for decisions that a few missed heartbeats must not change.
    pub(crate) fn is_usable(&self) -> bool {
        self.in_service()
            && self.sold.is_none()
            && self.visit_stage().is_none_or(|stage| stage == VisitStage::Open)
    }

    /// Whether the node can ever run a job, and therefore counts for guarantees, reservations and leases. This does not
    /// depend on the node's current condition. A guest runs only fillers.
    pub fn takes_jobs(&self) -> bool {
        !self.is_guest()
    }

    /// Whether its agent is reachable, and the operator has not taken it out of service.
    pub fn in_service(&self) -> bool {
        self.liveness == Liveness::Up && self.duty == Duty::InService
    }

    /// Whether it has neither tasks nor a lease.
    pub fn is_vacant(&self) -> bool {
        self.sold.is_none() && self.owners().is_empty()
    }

    /// Whether it is in service with all its GPUs. With `without_agent`, it need not be reachable.
    pub fn works(&self, without_agent: bool) -> bool {
        let serves = self.in_service() || (without_agent && self.duty == Duty::InService);
        serves && self.gpus.iter().all(|slot| slot.healthy)
    }

    /// Whether its tasks continue after the node lease expires. See [`Tenure::is_firm`].
    pub fn is_firm(&self) -> bool {
        let is_handed_over = |tenure: &Tenure| tenure.stage != TenureStage::Clearing;
        self.sold.as_deref().is_some_and(|tenure| tenure.is_firm && is_handed_over(tenure))
    }

    /// GPUs that can be given away now. They are healthy and not held, no allocation has them, and the node is
    /// schedulable.
    pub fn free(&self) -> GpuMask {
        if !self.schedulable() {
            return GpuMask::NONE;
        }
        let held = |slot: &GpuSlot| slot.held.is_some() && !planted(Bug::HoldIgnored);
        self.mask(|slot| slot.healthy && slot.is_unowned() && !held(slot))
    }

    /// GPUs for which `wanted` returns true.
    pub fn mask(&self, wanted: impl Fn(&GpuSlot) -> bool) -> GpuMask {
        (0u32..)
            .zip(&self.gpus)
            .filter(|(_, slot)| wanted(slot))
            .map(|(ordinal, _)| ordinal)
            .collect()
    }

    /// The allocations on the node, with or without GPUs, each once, in rising order.
    pub fn owners(&self) -> Vec<AllocationId> {
        let mut owners = Vec::with_capacity(self.gpus.len());
        self.gpus.iter().flat_map(GpuSlot::owners).for_each(|owner| owners.push(owner));
        owners.extend(&self.cpu_tasks);
        owners.sort_unstable();
        owners.dedup();
        owners
    }

    /// The healthy GPUs without a pending placement that are in use, and whose owners all satisfy `condition`.
    pub fn used_only_by(&self, condition: impl Fn(AllocationId) -> bool) -> GpuMask {
        self.mask(|slot| {
            slot.healthy
                && slot.held.is_none()
                && !slot.is_unowned()
                && slot.owners().all(&condition)
        })
    }

    /// The jobs for which GPUs of the node are held, each once, in rising order.
    pub fn holders(&self) -> Vec<JobId> {
        let mut holders: Vec<_> = self.gpus.iter().filter_map(|slot| slot.held).collect();
        holders.extend(self.cpu_holds.iter());
        holders.sort_unstable();
        holders.dedup();
        holders
    }

    /// The GPUs that have sharers, by ordinal, each with what is left of it in thousandths. GPUs that are faulty or
    /// held are left out, and so are all if the node is not schedulable.
    pub fn shared(&self) -> impl Iterator<Item = (u32, u32)> {
        let open = |slot: &GpuSlot| slot.healthy && slot.held.is_none() && !slot.sharers.is_empty();
        let slots = (0u32..).zip(&self.gpus).filter(|_| self.schedulable());
        let room =
            |slot: &GpuSlot| u32::from(WHOLE_MILLI).saturating_sub(slot.taken_milli(|_| false));
        slots.filter(move |(_, slot)| open(slot)).map(move |(gpu, slot)| (gpu, room(slot)))
    }

    /// Counts the unallocated time as idle from now on, or as down if the GPU is faulty or the node is unreachable.
    /// The time of an absent guest is not counted.
    pub(crate) fn meter_unowned(&mut self, now_ms: u64) {
        let (up, is_absent) = (self.liveness == Liveness::Up, self.is_absent());
        for slot in self.gpus.iter_mut().filter(|slot| slot.owner.is_none()) {
            let class = if up && slot.healthy { Class::Idle } else { Class::Down };
            match is_absent && slot.is_unowned() {
                true => slot.meter.pause(now_ms),
                false => slot.meter.unowned(now_ms, class),
            }
        }
    }
}
