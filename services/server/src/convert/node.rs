//! Converts nodes, with the owner of each GPU.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    messages::{Reader, Words},
    model::Part,
    scheduler::nodes::{Duty, Liveness, Node},
};
use rowen_topology::Level;

use super::{holder_to_proto, job_labels, on_wire, owner_to_proto};

/// A node without what only the leader knows of its machine.
pub(crate) fn node_to_proto(cluster: &Cluster, node: &Node) -> v1::Node {
    let pos = cluster.pos_of(node.id);
    let block = pos.map(|pos| {
        let index = cluster.index();
        index.domain(index.domain_of(pos, Level::Block)).name.clone()
    });
    let record = pos.map(|pos| &cluster.fabric().nodes[cluster.index().node_record(pos)]);
    v1::Node {
        name: node.name.clone(),
        rack: record.map(|record| record.rack.clone()).unwrap_or_default(),
        block: block.unwrap_or_default(),
        state: match node.liveness {
            _ if node.is_absent() => "absent",
            Liveness::Unknown => "unknown",
            Liveness::Up => "up",
            Liveness::Silent => "silent",
            Liveness::Lost => "down",
        }
        .into(),
        duty: match node.duty {
            Duty::InService => "in service",
            Duty::Cordoned => "cordoned",
            Duty::Draining if node.owners().is_empty() => "drained",
            Duty::Draining => "draining",
        }
        .into(),
        gpu_model: node.gpu_model.clone(),
        gpus: (0..node.gpus.len()).map(|ordinal| slot_to_proto(cluster, node, ordinal)).collect(),
        hardware: Vec::new(),
        unlimited: String::new(),
        unenforced: None,
        witnesses: Vec::new(),
        outlasts_outage: false,
        guest: node.is_guest(),
        health: super::care::health_word(cluster, node.id).unwrap_or_default().into(),
        boot_id: node.boot_id.clone(),
        agent_version: node.version.clone(),
        simulated: node.simulated,
        reason: Words::new(cluster, Reader::Everything).out_of_service(node),
        reason_is_check: reason_is_check(cluster, node),
        cpus: on_wire(node.cpus),
        memory_mib: on_wire(node.memory_mib),
        lease: node.sold.as_ref().map_or(0, |tenure| tenure.lease.0),
        spare_of: cluster.spare_of(node.id).map_or(0, |job| job.0),
        job_labels: job_labels(
            cluster,
            node.owners(),
            node.holders().into_iter().chain(cluster.spare_of(node.id)),
        ),
        cpu_tasks: node
            .cpu_tasks
            .iter()
            .filter_map(|id| cluster.allocations().get(*id))
            .map(|allocation| owner_to_proto(cluster, allocation))
            .collect(),
    }
}

/// Whether the node is out of service or suspect because of its health checks.
fn reason_is_check(cluster: &Cluster, node: &Node) -> bool {
    let row = cluster.node_care().get(node.id);
    let Some(row) = row.filter(|row| !row.findings.is_empty() && node.set_aside.is_none()) else {
        return false;
    };
    if node.schedulable() {
        return row.probation_until_ms.is_none() && cluster.suspected_by(node.id) == 0;
    }
    // A repair also starts automatically when a node stays down.
    node.liveness != Liveness::Lost && row.repair.as_ref().is_some_and(|repair| repair.is_automatic)
}

/// Replaces the health that the agent reported when it connected with the current health.
pub(crate) fn refresh_health(cluster: &Cluster, node: &Node, hardware: &mut [v1::Gpu]) {
    for gpu in hardware {
        let Some(slot) = node.gpus.get(gpu.ordinal as usize) else { continue };
        match cluster.health_of(&Part::Gpu { node: node.name.clone(), gpu: gpu.ordinal as u16 }) {
            None if slot.healthy => (gpu.healthy, gpu.health) = (true, String::new()),
            Some(fault) if gpu.healthy || !fault.reason.is_empty() => {
                (gpu.healthy, gpu.health) = (false, fault.words().to_owned());
            }
            _ => gpu.healthy = false,
        }
    }
}

fn slot_to_proto(cluster: &Cluster, node: &Node, ordinal: usize) -> v1::GpuSlot {
    let slot = &node.gpus[ordinal];
    let owner = slot.owner.and_then(|id| cluster.allocations().get(id));
    let up = node.liveness == Liveness::Up && slot.healthy;
    let shares: Vec<v1::GpuShare> = slot
        .sharers
        .iter()
        .filter_map(|share| Some((share, cluster.allocations().get(share.allocation)?)))
        .map(|(share, allocation)| v1::GpuShare {
            owner: Some(owner_to_proto(cluster, allocation)),
            milli: share.milli.into(),
            draining: allocation.stop.is_some(),
        })
        .collect();
    let state = match owner {
        Some(allocation) if allocation.stop.is_some() => "draining",
        Some(_) => "allocated",
        None if !shares.is_empty() && shares.iter().all(|share| share.draining) => "draining",
        None if !shares.is_empty() => "allocated",
        None if node.is_absent() => "absent",
        None if !up => "down",
        None if slot.held.is_some() => "held",
        None => "idle",
    };
    v1::GpuSlot {
        ordinal: ordinal as u32,
        state: state.into(),
        owner: owner.map(|allocation| owner_to_proto(cluster, allocation)),
        held_for: slot.held.map(|job| holder_to_proto(cluster, job)),
        shares,
    }
}

/// All nodes, in the order of the fabric.
pub(crate) fn occupancy(cluster: &Cluster) -> v1::Occupancy {
    let nodes = cluster.fabric().nodes.iter().filter_map(|record| cluster.node_named(&record.name));
    v1::Occupancy {
        index: cluster.applied(),
        now_ms: cluster.now_ms(),
        nodes: nodes.map(|node| node_to_proto(cluster, node)).collect(),
    }
}

/// An address that identifies the node. The nodes of a local cluster share one address, so each gets a loopback alias.
pub(super) fn distinct_host(node: &Node) -> String {
    match node.addr.as_str() {
        "127.0.0.1" => format!("127.1.{}.{}", node.id.0 / 256 % 256, node.id.0 % 256),
        addr => addr.to_owned(),
    }
}
