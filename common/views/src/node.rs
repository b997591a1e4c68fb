//! Nodes, their GPUs and the workloads that use them.

use std::collections::BTreeMap;

use rowen_api::v1::{
    Gpu, GpuShare, GpuSlot, ListNodesResponse, Node, Owner, OwnerKind, UnenforcedLimits,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{some, some_text};

/// A list of nodes.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeListView {
    /// The nodes, in topology order.
    pub nodes: Vec<NodeView>,
    /// The Raft log index of the state that was read.
    pub index: u64,
}

impl NodeListView {
    /// Converts the protocol message.
    pub fn new(list: &ListNodesResponse) -> NodeListView {
        let nodes = list.nodes.iter().map(NodeView::new).collect();
        NodeListView { nodes, index: list.index }
    }
}

/// A node: its state, its hardware and its workloads.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NodeView {
    /// The node's name.
    pub name: String,
    /// The rack that contains the node.
    pub rack: Option<String>,
    /// The block that contains the node. A block is a set of nodes that share the same leaf switches.
    pub block: Option<String>,
    /// One of `absent`, `unknown`, `up`, `silent` (unreachable) or `down`.
    pub state: String,
    /// One of `in service`, `cordoned`, `draining` or `drained`.
    pub duty: String,
    /// The ID of the lease that has exclusive use of the node.
    pub lease: Option<u64>,
    /// The ID of the job that reserves the node as a spare. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub spare_of: Option<u64>,
    /// The name of that job if it is an array task. Only text output uses it.
    #[serde(skip)]
    pub spare_label: Option<String>,
    /// Why the node is down, cordoned or drained.
    pub reason: Option<String>,
    /// The model of the node's GPUs.
    pub gpu_model: String,
    /// The number of CPU cores.
    pub cpus: u32,
    /// The amount of memory.
    pub memory_mib: u64,
    /// Why resource limits are not enforced on the node. Omitted in lists, and if limits are enforced.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub unlimited: Option<String>,
    /// The reasons in `unlimited`, by resource.
    #[serde(skip)]
    pub unenforced: Option<UnenforcedLimits>,
    /// Whether the agent simulates the GPUs.
    pub simulated: bool,
    /// The ID of the node's current boot.
    pub boot_id: Option<String>,
    /// The version of the node's agent.
    pub agent_version: Option<String>,
    /// The node's GPUs.
    pub gpus: Vec<GpuView>,
    /// The job of each task that runs on the node without GPUs. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cpu_tasks: Vec<OwnerView>,
    /// The nodes that keep this node's tasks running during a control plane outage. Omitted in lists, and if there are
    /// none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub witnesses: Vec<String>,
    /// Whether the node's tasks keep running during a control plane outage. Omitted in lists, and if they do not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outlasts_outage: bool,
    /// Whether the node is a guest, whose state is `absent` between two Slurm jobs. Omitted for other nodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub guest: bool,
    /// One of `suspect`, `awaiting repair`, `in repair`, `testing`, `needs operator` or `probation`. Omitted if the node
    /// is healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub health: Option<String>,
}

impl NodeView {
    /// Converts the protocol message.
    pub fn new(node: &Node) -> NodeView {
        let labels = &node.job_labels;
        let hardware =
            |slot: &GpuSlot| node.hardware.iter().find(|gpu| gpu.ordinal == slot.ordinal);
        NodeView {
            name: node.name.clone(),
            rack: some_text(&node.rack),
            block: some_text(&node.block),
            state: node.state.clone(),
            duty: node.duty.clone(),
            lease: some(node.lease),
            spare_of: some(node.spare_of),
            spare_label: labels.get(&node.spare_of).cloned(),
            reason: some_text(&node.reason),
            gpu_model: node.gpu_model.clone(),
            cpus: node.cpus,
            memory_mib: node.memory_mib,
            unlimited: some_text(&node.unlimited),
            unenforced: node.unenforced.clone(),
            simulated: node.simulated,
            boot_id: some_text(&node.boot_id),
            agent_version: some_text(&node.agent_version),
            gpus: node.gpus.iter().map(|slot| GpuView::new(slot, hardware(slot), labels)).collect(),
            witnesses: node.witnesses.clone(),
            outlasts_outage: node.outlasts_outage,
            guest: node.guest,
            health: some_text(&node.health),
            cpu_tasks: node.cpu_tasks.iter().map(|owner| OwnerView::new(owner, labels)).collect(),
        }
    }
}

/// One GPU of a node.
#[derive(Debug, Serialize, JsonSchema)]
pub struct GpuView {
    /// The GPU's index on the node.
    pub ordinal: u32,
    /// One of `idle`, `allocated`, `draining`, `held`, `absent` or `down`.
    pub state: String,
    /// The workload that has the whole GPU.
    pub owner: Option<OwnerView>,
    /// The job that is waiting for the GPU to be vacated.
    pub held_for: Option<OwnerView>,
    /// The allocated fractions of a shared GPU.
    pub shares: Vec<ShareView>,
    /// The hardware that the agent detected. Omitted in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "HardwareView")]
    pub hardware: Option<HardwareView>,
}

impl GpuView {
    fn new(slot: &GpuSlot, gpu: Option<&Gpu>, labels: &BTreeMap<u64, String>) -> GpuView {
        GpuView {
            ordinal: slot.ordinal,
            state: slot.state.clone(),
            owner: slot.owner.as_ref().map(|owner| OwnerView::new(owner, labels)),
            held_for: slot.held_for.as_ref().map(|owner| OwnerView::new(owner, labels)),
            shares: slot.shares.iter().map(|share| ShareView::new(share, labels)).collect(),
            hardware: gpu.map(HardwareView::new),
        }
    }
}

/// An allocated fraction of a GPU.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ShareView {
    /// The workload that has the fraction.
    pub owner: Option<OwnerView>,
    /// The fraction, in thousandths of the GPU.
    pub milli: u32,
    /// Whether the workload has received a preemption notice.
    pub draining: bool,
}

impl ShareView {
    fn new(share: &GpuShare, labels: &BTreeMap<u64, String>) -> ShareView {
        ShareView {
            owner: share.owner.as_ref().map(|owner| OwnerView::new(owner, labels)),
            milli: share.milli,
            draining: share.draining,
        }
    }
}

/// A GPU as the agent detected it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct HardwareView {
    /// The GPU's UUID.
    pub uuid: String,
    /// The model name that the driver reports.
    pub model: String,
    /// The amount of GPU memory.
    pub memory_mib: u64,
    /// The PCI bus ID.
    pub pci_bus_id: Option<String>,
    /// The indexes of the GPUs that are connected to this GPU by NVLink.
    pub nvlink_peers: Vec<u32>,
    /// Whether the GPU passes its health checks.
    pub healthy: bool,
    /// A description of the fault, if there is one.
    pub health: Option<String>,
}

impl HardwareView {
    fn new(gpu: &Gpu) -> HardwareView {
        HardwareView {
            uuid: gpu.uuid.clone(),
            model: gpu.model.clone(),
            memory_mib: gpu.memory_mib,
            pci_bus_id: some_text(&gpu.pci_bus_id),
            nvlink_peers: gpu.nvlink_peers.clone(),
            healthy: gpu.healthy,
            health: some_text(&gpu.health),
        }
    }
}

/// A workload that has GPUs or is waiting for them.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct OwnerView {
    /// One of `job`, `filler` or `lease`.
    pub kind: &'static str,
    /// The ID of the job, filler or lease.
    pub id: u64,
    /// The ID of an array task or a replica as users write it, such as `12_3`. Omitted for other workloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub label: Option<String>,
    /// The workload's name.
    pub name: String,
    /// The attempt number of a job, or the instance number of a filler.
    pub part: u64,
}

impl OwnerView {
    /// Converts the protocol message. `labels` has the names of array tasks and replicas.
    pub fn new(owner: &Owner, labels: &BTreeMap<u64, String>) -> OwnerView {
        OwnerView {
            kind: match owner.kind() {
                OwnerKind::Unspecified => "unknown",
                OwnerKind::Job => "job",
                OwnerKind::Lease => "lease",
                OwnerKind::Filler => "filler",
            },
            id: owner.id,
            label: labels.get(&owner.id).filter(|_| owner.kind() == OwnerKind::Job).cloned(),
            name: owner.name.clone(),
            part: owner.part,
        }
    }
}
