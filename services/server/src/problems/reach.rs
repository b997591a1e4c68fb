//! Detects nodes that reach some replicas but not others. The evidence is the agents' hellos and their responses to probes.

use rowen_api::v1;
use rowen_state::{Cluster, model::NodeId, scheduler::nodes::Liveness};
use rowen_topology::hostlist;

use crate::{
    convert::node_name,
    leader::state::Leader,
    mutex::lock,
    problem_kind::{Kind, Problem, listed},
    system_time::boot_ms,
};

/// An agent that is running contacts each replica that it can reach within this time, because the problems are listed
/// every two seconds.
const CALLING_MS: u64 = 6_000;

/// The nodes that are not up, although their agents contact this replica.
pub(super) fn calling_nodes(leader: &Leader, view: &Cluster) -> Vec<u32> {
    let down = view.nodes().values().filter(|node| node.liveness != Liveness::Up);
    let down: Vec<NodeId> = down.map(|node| node.id).collect();
    leader.probe(down.iter().copied());
    let (hellos, now_ms) = (lock(&leader.hellos), boot_ms());
    let is_calling = |id: &NodeId| hellos.last_ms(*id).is_some_and(|ms| now_ms <= ms + CALLING_MS);
    down.into_iter().filter(is_calling).map(|id| id.0).collect()
}

/// The nodes that are down only because they cannot reach the leader. Each answer comes with its replica's ID.
pub(super) fn diverted(view: &Cluster, answers: &[(u64, &v1::Checkpoint)]) -> Option<Problem> {
    let calling = |answer: &v1::Checkpoint| {
        let nodes = answer.problems.iter().flat_map(|own| &own.calling_nodes);
        nodes.copied().collect::<std::collections::BTreeSet<u32>>()
    };
    let (leader, own) = answers.iter().find(|(_, answer)| !answer.members.is_empty())?;
    let own = calling(own);
    let others = answers.iter().map(|(id, answer)| (id, &calling(answer) - &own));
    let (follower, nodes) = others.max_by_key(|(_, nodes)| nodes.len())?;
    let names: Vec<String> = nodes.into_iter().map(|id| node_name(view, NodeId(id))).collect();
    let fact = format!(
        "{} can reach replica {follower}, but not the leader, replica {leader}",
        listed(&names)
    );
    let problem = Kind::LeaderIsolated.advising(fact, &advice(*leader));
    (!names.is_empty()).then(|| problem.on_nodes(hostlist::compress(&names)))
}

/// The problem of a replica that has handed over, until most of the nodes that it lacked have reached it again.
pub(super) fn isolation(leader: &Leader, view: &Cluster) -> Option<Problem> {
    let isolation = lock(&leader.handover).isolation.clone()?;
    let mut nodes: Vec<NodeId> = isolation.nodes.iter().copied().map(NodeId).collect();
    leader.probe(nodes.iter().copied());
    let hellos = lock(&leader.hellos);
    nodes.retain(|id| hellos.last_ms(*id).is_none_or(|ms| ms < isolation.at_ms));
    drop(hellos);
    if 2 * nodes.len() < isolation.nodes.len() {
        lock(&leader.handover).isolation = None;
        return None;
    }
    // `diverted` reports the nodes that no leader serves.
    nodes
        .into_iter()
        .find(|id| view.nodes().get(*id).is_some_and(|node| node.liveness == Liveness::Up))?;
    let (replica, share) =
        (leader.log.replica.id().0, if isolation.is_majority { "most" } else { "some" });
    let fact = format!(
        "{share} agents could not reach replica {replica} while it was the leader, although they reached another replica"
    );
    Some(Kind::LeaderIsolated.advising(fact, &advice(replica)))
}

fn advice(replica: u64) -> String {
    format!("check the network and the firewall between the nodes and replica {replica}")
}
