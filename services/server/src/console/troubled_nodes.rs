//! Groups the problems of nodes by node, whereas `rowen status` groups them by kind.

use rowen_api::v1;
use rowen_state::{
    Cluster,
    scheduler::{
        care::RepairStage,
        nodes::{Duty, Liveness, Node},
    },
};

use crate::{hooks::repairs, problem_kind::Kind, problems::is_down};

const SHOWN: usize = 12;

/// The most urgent nodes, and the number of all nodes with a problem.
pub(super) fn list(view: &Cluster) -> (Vec<v1::TroubledNode>, u32) {
    let urgency = |node| conditions(view, node).iter().position(|(applies, ..)| *applies);
    let mut all: Vec<(usize, &Node)> =
        view.nodes().values().filter_map(|node| Some((urgency(node)?, node))).collect();
    all.sort_by_key(|(urgency, _)| *urgency);
    let describe = |(_, node): &(usize, &Node)| {
        let present = conditions(view, node).into_iter().filter(|(applies, ..)| *applies);
        let problems = present.map(|(_, kind, text)| {
            let care = view.node_care().get(node.id).filter(|_| kind == Kind::CheckFailing);
            let checks: Vec<&str> =
                care.iter().flat_map(|care| care.findings.keys()).map(String::as_str).collect();
            kind.problem(format!("{text}{}", checks.join(" and "))).to_proto()
        });
        v1::TroubledNode { name: node.name.clone(), problems: problems.collect() }
    };
    (all.iter().take(SHOWN).map(describe).collect(), all.len() as u32)
}

fn conditions(view: &Cluster, node: &Node) -> [(bool, Kind, &'static str); 6] {
    let care = view.node_care().get(node.id);
    let needs_operator =
        care.and_then(|care| care.repair.as_ref()).is_some_and(|repair| match repair.stage {
            RepairStage::Drained => !repairs::is_configured(view),
            stage => stage == RepairStage::Manual,
        });
    [
        (is_down(view, node), Kind::NodeDown, "is down or unreachable"),
        (needs_operator, Kind::NodeNeedsOperator, "needs a manual repair"),
        (care.is_some_and(|care| !care.findings.is_empty()), Kind::CheckFailing, "fails check "),
        (
            node.liveness == Liveness::Unknown && !node.is_guest(),
            Kind::NodeWithoutAgent,
            "has no agent",
        ),
        (node.duty != Duty::InService, Kind::NodeCordoned, "is out of service"),
        (
            care.is_some_and(|care| care.probation_until_ms.is_some()),
            Kind::NodeOnProbation,
            "is on probation",
        ),
    ]
}
