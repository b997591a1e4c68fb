//! Lists the problems that health checks have found.

use std::collections::BTreeMap;

use rowen_state::{Cluster, scheduler::care::RepairStage};
use rowen_topology::hostlist;
use rowen_views::words;

use crate::{
    hooks::repairs,
    problem_kind::{Kind, Problem},
};

/// Each list of nodes has at most `list_chars` characters.
pub(super) fn list(view: &Cluster, list_chars: usize) -> Vec<Problem> {
    let mut groups: BTreeMap<(String, &str, Kind), Vec<String>> = BTreeMap::new();
    for (id, row) in view.node_care().iter() {
        let repair = row.repair.as_ref().and_then(|repair| match repair.stage {
            RepairStage::Drained if repairs::is_configured(view) => None,
            RepairStage::Drained | RepairStage::Manual => Some((
                "waiting for a manual repair".to_owned(),
                "afterward, run `rowen node test`",
                Kind::NodeNeedsOperator,
            )),
            RepairStage::Repairing | RepairStage::Testing => None,
        });
        let findings = row.findings.iter().map(|(name, finding)| {
            (
                format!("failing check {name} ({})", finding.status.as_str()),
                "see `rowen health status`",
                Kind::CheckFailing,
            )
        });
        let probation = row.probation_until_ms.map(|_| {
            (
                "on probation".to_owned(),
                "if a large job needs them, run `rowen node trust`",
                Kind::NodeOnProbation,
            )
        });
        for problem in findings.chain(repair).chain(probation) {
            groups
                .entry(problem)
                .or_default()
                .extend(view.nodes().get(id).map(|node| node.name.clone()));
        }
    }
    let breaker = view.breaker_tripped_ms().map(|_| {
        Kind::BreakerTripped.problem(
            "the circuit breaker has tripped, so failed checks drain no nodes; fix the cause, and run `rowen health reset`",
        )
    });
    let groups = groups.into_iter().map(|((problem, fix, kind), names)| {
        let list = words::shortened(&hostlist::compress(&names), list_chars);
        let count = words::count(names.len() as u64, "node");
        kind.problem(format!("{count} {problem}: {list}; {fix}"))
    });
    breaker.into_iter().chain(groups).collect()
}
