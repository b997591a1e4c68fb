//! Formats nodes as a list (grouped like sinfo's), a detail page and JSON.

use rowen_api::v1::{Gpu, GpuShare, GpuSlot, Node, Owner};
use rowen_client::Printable;
use serde::Serialize;

use super::plan::OwnerView;
use super::style::Style;
use super::table::{Tint, Value, columns, number, page, paragraphs, state, with_state, word};
use super::words::{self, count};

/// `node list -o json`.
#[derive(Debug, Serialize)]
pub(crate) struct NodeListView {
    /// In the order of the hierarchy.
    pub(crate) nodes: Vec<NodeView>,
    /// Log index of the state that was read.
    pub(crate) index: u64,
}

/// `node show -o json`, and one of a list.
#[derive(Debug, Serialize)]
pub(crate) struct NodeView {
    pub(crate) name: String,
    rack: Option<String>,
    block: Option<String>,
    /// unknown, up, silent or down.
    state: String,
    /// in service, cordoned, draining or drained.
    duty: String,
    /// The lease for which it is closed to others.
    lease: Option<u64>,
    /// The job for which it is kept from other gangs.
    #[serde(skip_serializing_if = "Option::is_none")]
    spare_of: Option<u64>,
    /// Why it is down, cordoned or drained.
    reason: Option<String>,
    gpu_model: String,
    cpus: u32,
    memory_mib: u64,
    /// Why its tasks may use more cores and memory than their jobs asked for; only where one node is shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    unlimited: Option<String>,
    /// Its agent simulates its GPUs.
    simulated: bool,
    boot_id: Option<String>,
    agent_version: Option<String>,
    gpus: Vec<GpuView>,
    /// The job of each task that runs here without GPUs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cpu_tasks: Vec<OwnerView>,
    #[serde(skip)]
    cpu_label: String,
}

/// One GPU of a node.
#[derive(Debug, Serialize)]
pub(crate) struct GpuView {
    ordinal: u32,
    /// idle, allocated, draining, held or down.
    state: String,
    owner: Option<OwnerView>,
    /// The gang that gets it next.
    held_for: Option<OwnerView>,
    /// The owners of its parts, where no one has the whole GPU.
    shares: Vec<ShareView>,
    /// As its agent found it; only where one node is shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    hardware: Option<HardwareView>,
    #[serde(skip)]
    label: String,
}

/// A part of a GPU.
#[derive(Debug, Serialize)]
struct ShareView {
    owner: Option<OwnerView>,
    /// In thousandths.
    milli: u32,
    /// The owner was told to leave.
    draining: bool,
}

/// One GPU as the agent found it.
#[derive(Debug, Serialize)]
struct HardwareView {
    uuid: String,
    model: String,
    memory_mib: u64,
    pci_bus_id: Option<String>,
    nvlink_peers: Vec<u32>,
    healthy: bool,
    health: Option<String>,
}

impl NodeView {
    pub(crate) fn new(node: &Node) -> NodeView {
        let hardware =
            |slot: &GpuSlot| node.hardware.iter().find(|gpu| gpu.ordinal == slot.ordinal);
        NodeView {
            name: node.name.clone(),
            rack: words::some_text(&node.rack),
            block: words::some_text(&node.block),
            state: node.state.clone(),
            duty: node.duty.clone(),
            lease: words::some(node.lease),
            spare_of: words::some(node.spare_of),
            reason: words::some_text(&node.reason),
            gpu_model: node.gpu_model.clone(),
            cpus: node.cpus,
            memory_mib: node.memory_mib,
            unlimited: words::some_text(&node.unlimited),
            simulated: node.simulated,
            boot_id: words::some_text(&node.boot_id),
            agent_version: words::some_text(&node.agent_version),
            gpus: node.gpus.iter().map(|slot| GpuView::new(slot, hardware(slot))).collect(),
            cpu_tasks: node.cpu_tasks.iter().map(OwnerView::new).collect(),
            cpu_label: cpu_jobs(&node.cpu_tasks),
        }
    }

    fn busy(&self) -> usize {
        let busy = |state: &str| matches!(state, "allocated" | "draining" | "held");
        self.gpus.iter().filter(|gpu| busy(&gpu.state)).count()
    }

    fn idle(&self) -> usize {
        self.gpus.iter().filter(|gpu| gpu.state == "idle").count()
    }

    /// One word, as sinfo has it: what keeps it from work, else how full it is.
    fn summary(&self) -> &str {
        match (self.state.as_str(), self.duty.as_str()) {
            _ if self.lease.is_some() => "leased",
            ("up", "cordoned" | "draining" | "drained") => &self.duty,
            ("up", _) => match self.idle() {
                0 if !self.gpus.is_empty() => "allocated",
                idle if idle == self.gpus.len() && self.cpu_tasks.is_empty() => "idle",
                _ => "mixed",
            },
            (other, _) => other,
        }
    }
}

/// Names the jobs that these tasks belong to: `job 7 prep (2 tasks), job 9 index`.
fn cpu_jobs(tasks: &[Owner]) -> String {
    let one = |tasks: &[Owner]| match tasks.len() {
        1 => words::owner(&tasks[0]),
        many => format!("{} ({many} tasks)", words::owner(&tasks[0])),
    };
    tasks.chunk_by(|a, b| a.id == b.id).map(one).collect::<Vec<_>>().join(", ")
}

impl GpuView {
    fn new(slot: &GpuSlot, gpu: Option<&Gpu>) -> GpuView {
        let label = match (&slot.owner, &slot.held_for) {
            (Some(owner), Some(next)) => {
                format!("{}, then {}", words::owner(owner), words::owner(next))
            }
            (Some(owner), None) => words::owner(owner),
            (None, Some(next)) if slot.shares.is_empty() => format!("for {}", words::owner(next)),
            (None, Some(next)) => format!("{}, then {}", shares(slot), words::owner(next)),
            (None, None) => shares(slot),
        };
        GpuView {
            ordinal: slot.ordinal,
            state: slot.state.clone(),
            owner: slot.owner.as_ref().map(OwnerView::new),
            held_for: slot.held_for.as_ref().map(OwnerView::new),
            shares: slot.shares.iter().map(ShareView::new).collect(),
            hardware: gpu.map(HardwareView::new),
            label,
        }
    }
}

/// `0.25 filler chat/3 + 0.5 job 7/1`.
fn shares(slot: &GpuSlot) -> String {
    let one = |share: &GpuShare| {
        let owner = share.owner.as_ref().map(words::owner).unwrap_or_default();
        let leaves = if share.draining { " (leaves)" } else { "" };
        format!("{} {owner}{leaves}", words::gpus(share.milli.into()))
    };
    slot.shares.iter().map(one).collect::<Vec<_>>().join(" + ")
}

impl ShareView {
    fn new(share: &GpuShare) -> ShareView {
        ShareView {
            owner: share.owner.as_ref().map(OwnerView::new),
            milli: share.milli,
            draining: share.draining,
        }
    }
}

impl HardwareView {
    fn new(gpu: &Gpu) -> HardwareView {
        HardwareView {
            uuid: gpu.uuid.clone(),
            model: gpu.model.clone(),
            memory_mib: gpu.memory_mib,
            pci_bus_id: words::some_text(&gpu.pci_bus_id),
            nvlink_peers: gpu.nvlink_peers.clone(),
            healthy: gpu.healthy,
            health: words::some_text(&gpu.health),
        }
    }
}

/// `node list`: nodes that are alike on one line; wide: a line each.
pub(crate) fn list(view: &NodeListView, Style { wide, colour }: Style) -> Printable {
    if view.nodes.is_empty() {
        return "No nodes: the cluster has no fabric yet; set one with `rowen fabric set FILE`."
            .into();
    }
    if wide { each(&view.nodes, colour) } else { grouped(&view.nodes, colour) }
}

fn grouped(nodes: &[NodeView], colour: bool) -> Printable {
    let mut groups: Vec<(&NodeView, Vec<&NodeView>)> = Vec::new();
    for node in nodes {
        let alike = |(first, _): &&mut (&NodeView, _)| {
            first.summary() == node.summary()
                && first.gpu_model == node.gpu_model
                && first.gpus.len() == node.gpus.len()
        };
        match groups.iter_mut().find(alike) {
            Some((_, members)) => members.push(node),
            None => groups.push((node, vec![node])),
        }
    }
    let row = |(first, members): &(&NodeView, Vec<&NodeView>)| {
        let busy: usize = members.iter().map(|node| node.busy()).sum();
        let idle: usize = members.iter().map(|node| node.idle()).sum();
        vec![
            state(first.summary()),
            number(members.len()),
            number(format!("{}×{}", members.len(), first.gpus.len())),
            number(busy),
            number(idle),
            word(&first.gpu_model),
            word(words::host_list(members.iter().map(|node| &node.name))),
        ]
    };
    let header = ["STATE", "NODES", "GPUS", "BUSY", "IDLE", "MODEL", "NODELIST"];
    columns(&header, groups.iter().map(row).collect(), colour)
}

fn each(nodes: &[NodeView], colour: bool) -> Printable {
    let row = |node: &NodeView| {
        vec![
            word(&node.name),
            state(node.summary()),
            word(node.block.as_deref().unwrap_or("-")),
            word(node.rack.as_deref().unwrap_or("-")),
            number(node.gpus.len()),
            number(node.idle()),
            word(&node.gpu_model),
            number(node.cpus),
            number(words::memory(node.memory_mib)),
            word(node.reason.as_deref().unwrap_or("")),
        ]
    };
    let header =
        ["NODE", "STATE", "BLOCK", "RACK", "GPUS", "IDLE", "MODEL", "CPUS", "MEMORY", "REASON"];
    columns(&header, nodes.iter().map(row).collect(), colour)
}

/// `node show`.
pub(crate) fn show(node: &NodeView, colour: bool) -> Printable {
    let simulated = if node.simulated { ", simulated" } else { "" };
    let pairs = [
        ("Duty", node.duty.clone()),
        ("Spare of", node.spare_of.map(|job| format!("job {job}")).unwrap_or_default()),
        ("Reason", node.reason.clone().unwrap_or_default()),
        (
            "Place",
            [&node.block, &node.rack].into_iter().flatten().cloned().collect::<Vec<_>>().join(", "),
        ),
        (
            "GPUs",
            match node.gpus.len() {
                0 => "none".to_owned(),
                gpus => format!("{gpus} × {}{simulated}", node.gpu_model),
            },
        ),
        ("CPUs", count(node.cpus.into(), "CPU")),
        ("Memory", words::memory(node.memory_mib)),
        ("CPU jobs", node.cpu_label.clone()),
        ("Limits", node.unlimited.as_deref().map_or(String::new(), limits)),
        ("Agent", node.agent_version.clone().unwrap_or_default()),
        ("Boot", node.boot_id.clone().unwrap_or_default()),
    ];
    let pairs = with_state(Tint::of_state(&node.state).paint(&node.state, colour), pairs);
    let title = format!("Node {}", node.name);
    paragraphs([page(&title, &pairs, colour), gpus(&node.gpus, colour)])
}

/// The agent names what does not limit cores and memory first, and what does not limit GPUs after `GPUs: `.
fn limits(why: &str) -> String {
    let (cores, gpus) = match why.split_once("GPUs: ") {
        Some((cores, gpus)) => (cores.trim_end_matches("; "), gpus),
        None => (why, ""),
    };
    let sentence = |what: &str, why: &str| match why.is_empty() {
        true => String::new(),
        false => format!("tasks may use {what}: {why}"),
    };
    let cores = sentence("more cores and memory than they asked for", cores);
    let gpus = sentence("GPUs of others", gpus);
    [cores, gpus].into_iter().filter(|one| !one.is_empty()).collect::<Vec<_>>().join("; ")
}

fn gpus(gpus: &[GpuView], colour: bool) -> Printable {
    let known = gpus.iter().any(|gpu| gpu.hardware.is_some());
    let mut header = vec!["GPU", "STATE", "OWNER"];
    if known {
        header.extend(["MODEL", "MEMORY", "PCI", "NVLINK", "HEALTH", "UUID"]);
    }
    let row = |gpu: &GpuView| {
        let mut row = vec![number(gpu.ordinal), state(&gpu.state), word(&gpu.label)];
        if known {
            row.extend(hardware_cells(gpu.hardware.as_ref()));
        }
        row
    };
    columns(&header, gpus.iter().map(row).collect(), colour)
}

fn hardware_cells(gpu: Option<&HardwareView>) -> [Value; 6] {
    let Some(gpu) = gpu else { return [(); 6].map(|()| word("-")) };
    let health = match (gpu.healthy, &gpu.health) {
        (true, _) => "ok",
        (false, Some(why)) => why.as_str(),
        (false, None) => "failing",
    };
    let peers = words::ordinals(&gpu.nvlink_peers);
    [
        word(&gpu.model),
        number(words::memory(gpu.memory_mib)),
        word(gpu.pci_bus_id.as_deref().unwrap_or("-")),
        word(if peers.is_empty() { "-".to_owned() } else { peers }),
        word(health),
        word(&gpu.uuid),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_limit_tasks_is_named() {
        let cores = "tasks may use more cores and memory than they asked for: --no-cgroup";
        let gpus = "tasks may use GPUs of others: it is not root";
        assert_eq!(limits("--no-cgroup"), cores);
        assert_eq!(limits("GPUs: it is not root"), gpus);
        assert_eq!(limits("--no-cgroup; GPUs: it is not root"), format!("{cores}; {gpus}"));
    }

    #[test]
    fn jobs_without_gpus_are_seen_on_their_node() {
        let mut node = Node { state: "up".into(), ..Node::default() };
        assert_eq!(NodeView::new(&node).summary(), "idle");
        node.cpu_tasks =
            [7, 7, 9].map(|id| Owner { id, name: "prep".into(), ..Owner::default() }).to_vec();
        let view = NodeView::new(&node);
        assert_eq!(view.summary(), "mixed");
        assert!(show(&view, false).contains("job 7 prep (2 tasks), job 9 prep"));
        assert_eq!(serde_json::to_value(&view).unwrap()["cpu_tasks"][2]["id"], 9);
    }
}
