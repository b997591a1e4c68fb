//! Formats nodes as a list (grouped like sinfo's) and a detail page.

use rowen_terminal::Printable;
use rowen_views::{GpuView, HardwareView, NodeListView, NodeView, OwnerView, ShareView};

use super::style::Style;
use super::table::{Tint, Value, columns, number, page, paragraphs, state, with_state, word};
use super::words::{self, count};

fn busy(node: &NodeView) -> usize {
    let busy = |state: &str| matches!(state, "allocated" | "draining" | "held");
    node.gpus.iter().filter(|gpu| busy(&gpu.state)).count()
}

fn idle(node: &NodeView) -> usize {
    node.gpus.iter().filter(|gpu| gpu.state == "idle").count()
}

/// The node's state in one word, as in sinfo: why it is unavailable, or else how full it is.
fn summary(node: &NodeView) -> &str {
    match (node.state.as_str(), node.duty.as_str()) {
        ("up", _) if node.lease.is_some() => "leased",
        ("up", "cordoned" | "draining" | "drained") => &node.duty,
        ("up", _) => match idle(node) {
            0 if !node.gpus.is_empty() => "allocated",
            idle if idle == node.gpus.len() && node.cpu_tasks.is_empty() => "idle",
            _ => "mixed",
        },
        (other, _) => other,
    }
}

/// Names the jobs that these tasks belong to: `job 7 prep (2 tasks), job 9 index`.
fn cpu_jobs(tasks: &[OwnerView]) -> String {
    let one = |tasks: &[OwnerView]| match tasks.len() {
        1 => words::owner(&tasks[0]),
        many => format!("{} ({many} tasks)", words::owner(&tasks[0])),
    };
    tasks.chunk_by(|a, b| a.id == b.id).map(one).collect::<Vec<_>>().join(", ")
}

/// The GPU's current and next owners.
fn owners(gpu: &GpuView) -> String {
    match (&gpu.owner, &gpu.held_for) {
        (Some(owner), Some(next)) => {
            format!("{}, then {}", words::owner(owner), words::owner(next))
        }
        (Some(owner), None) => words::owner(owner),
        (None, Some(next)) if gpu.shares.is_empty() => format!("for {}", words::owner(next)),
        (None, Some(next)) => format!("{}, then {}", shares(gpu), words::owner(next)),
        (None, None) => shares(gpu),
    }
}

/// `0.25 filler chat/3 + 0.5 job 7/1`.
fn shares(gpu: &GpuView) -> String {
    let one = |share: &ShareView| {
        let owner = share.owner.as_ref().map(words::owner).unwrap_or_default();
        let leaves = if share.draining { " (draining)" } else { "" };
        format!("{} {owner}{leaves}", words::gpus(share.milli.into()))
    };
    gpu.shares.iter().map(one).collect::<Vec<_>>().join(" + ")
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
            summary(first) == summary(node)
                && first.gpu_model == node.gpu_model
                && first.gpus.len() == node.gpus.len()
        };
        match groups.iter_mut().find(alike) {
            Some((_, members)) => members.push(node),
            None => groups.push((node, vec![node])),
        }
    }
    let row = |(first, members): &(&NodeView, Vec<&NodeView>)| {
        let busy: usize = members.iter().map(|node| busy(node)).sum();
        let idle: usize = members.iter().map(|node| idle(node)).sum();
        vec![
            state(summary(first)),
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
            state(summary(node)),
            word(node.block.as_deref().unwrap_or("-")),
            word(node.rack.as_deref().unwrap_or("-")),
            number(node.gpus.len()),
            number(idle(node)),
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
    let spare_of = node.spare_label.clone().or(node.spare_of.map(|id| id.to_string()));
    let pairs = [
        ("Duty", node.duty.clone()),
        ("Health", node.health.clone().unwrap_or_default()),
        ("Spare of", spare_of.map(|job| format!("job {job}")).unwrap_or_default()),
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
        ("CPU jobs", cpu_jobs(&node.cpu_tasks)),
        ("Limits", limits(node)),
        (
            "Outage",
            match (node.outlasts_outage, rowen_topology::hostlist::compress(&node.witnesses)) {
                (false, _) => "tasks stop at the heartbeat timeout".to_owned(),
                (true, witnesses) if witnesses.is_empty() => "tasks keep running".to_owned(),
                (true, witnesses) => format!("tasks keep running, with the witnesses {witnesses}"),
            },
        ),
        ("Agent", node.agent_version.clone().unwrap_or_default()),
        ("Boot", node.boot_id.clone().unwrap_or_default()),
    ];
    let pairs = with_state(Tint::of_state(&node.state).paint(&node.state, colour), pairs);
    let title = format!("Node {}", node.name);
    paragraphs([page(&title, &pairs, colour), gpus(&node.gpus, colour)])
}

/// The limits that the node does not enforce, and why.
fn limits(node: &NodeView) -> String {
    let Some(unenforced) = &node.unenforced else { return String::new() };
    let sentence = |what: &str, why: &str| match why.is_empty() {
        true => String::new(),
        false => format!("tasks may use {what}: {why}"),
    };
    let cores = sentence("more cores and memory than they requested", &unenforced.cores_and_memory);
    let gpus = sentence("other tasks' GPUs", &unenforced.gpus);
    let shares = sentence("more GPU memory than their shares", &unenforced.shares);
    [cores, gpus, shares].into_iter().filter(|one| !one.is_empty()).collect::<Vec<_>>().join("; ")
}

fn gpus(gpus: &[GpuView], colour: bool) -> Printable {
    let known = gpus.iter().any(|gpu| gpu.hardware.is_some());
    let mut header = vec!["GPU", "STATE", "OWNER"];
    if known {
        header.extend(["MODEL", "MEMORY", "PCI", "NVLINK", "HEALTH", "UUID"]);
    }
    let row = |gpu: &GpuView| {
        let mut row = vec![number(gpu.ordinal), state(&gpu.state), word(owners(gpu))];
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
    use rowen_api::v1::{Node, Owner, OwnerKind, UnenforcedLimits};

    use super::*;

    #[test]
    fn what_does_not_limit_tasks_is_named() {
        let cores = "tasks may use more cores and memory than they requested: --no-cgroup";
        let gpus = "tasks may use other tasks' GPUs: it is not root";
        let shown = |cores: &str, gpus: &str| {
            let unenforced = UnenforcedLimits {
                cores_and_memory: cores.into(),
                gpus: gpus.into(),
                shares: String::new(),
            };
            limits(&NodeView::new(&Node { unenforced: Some(unenforced), ..Node::default() }))
        };
        assert_eq!(shown("", ""), "");
        assert_eq!(shown("--no-cgroup", ""), cores);
        assert_eq!(shown("", "it is not root"), gpus);
        assert_eq!(shown("--no-cgroup", "it is not root"), format!("{cores}; {gpus}"));
    }

    #[test]
    fn jobs_without_gpus_are_seen_on_their_node() {
        let mut node = Node { state: "up".into(), ..Node::default() };
        assert_eq!(summary(&NodeView::new(&node)), "idle");
        let task = |id| Owner { id, name: "prep".into(), kind: OwnerKind::Job.into(), part: 1 };
        node.cpu_tasks = [7, 7, 9].map(task).to_vec();
        let view = NodeView::new(&node);
        assert_eq!(summary(&view), "mixed");
        assert!(show(&view, false).contains("job 7 prep (2 tasks), job 9 prep"));
        assert_eq!(serde_json::to_value(&view).unwrap()["cpu_tasks"][2]["id"], 9);
    }
}
