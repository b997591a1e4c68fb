//! Reports the faults of ports and NVLink domains that the cluster already knows.
//!
//! An all-reduce can miss these faults. For example, it uses no InfiniBand port inside an NVLink domain.

use std::collections::BTreeMap;

use rowen_api::v1::Problem;
use rowen_topology::hostlist;
use rowen_views::words::host_list;

use super::{
    finding::{Check, Finding, summary_and_fix},
    search::Group,
};

pub(crate) const CHECK: Check = Check("fabric");

/// Repeats the problems of `rowen status` that concern the tested nodes.
pub(crate) fn problems(all: &[Problem], tested: &Group) -> Vec<Finding> {
    let finding = |problem: &Problem| {
        let is_fault = match problem.kind.as_str() {
            "port_faulty" | "nvlink_domains_differ" => true,
            "ports_unmatched" => false,
            _ => return None,
        };
        let (message, fix) = summary_and_fix(problem);
        let is_tested = hostlist::expand(&problem.nodes)
            .into_iter()
            .flatten()
            .any(|name| tested.contains(&name));
        let report = if is_fault && is_tested { Check::failed } else { Check::warning };
        is_tested.then(|| report(CHECK, message, fix))
    };
    CHECK.or_ok(all.iter().filter_map(finding).collect(), "no port or NVLink problem is reported")
}

/// Warns about tested nodes that are alone in their NVLink domain, while other domains have several nodes. `domains`
/// has the name and the domain of every node in the fabric.
pub(crate) fn lone_nodes<'a>(
    domains: impl Iterator<Item = (&'a str, &'a str)>,
    tested: &Group,
) -> Option<Finding> {
    let mut members = BTreeMap::<&str, Vec<&str>>::new();
    for (node, domain) in domains.filter(|(_, domain)| !domain.is_empty()) {
        members.entry(domain).or_default().push(node);
    }
    let (alone, shared): (Vec<_>, Vec<_>) = members.into_values().partition(|all| all.len() == 1);
    let alone: Vec<&str> =
        alone.into_iter().flatten().filter(|node| tested.contains(*node)).collect();
    (!alone.is_empty() && !shared.is_empty()).then(|| {
        CHECK.warning(
            format!("no other node shares an NVLink domain with {}, so a low bandwidth can go unnoticed", host_list(alone)),
            "Compare the cliques in `nvidia-smi -q` on the rack's nodes. Correct the NVLink partition, and then `nvlink_domain` with `rowen fabric set`.",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Status::{self, Warning};

    #[test]
    fn only_problems_of_tested_nodes_are_repeated() {
        let finding = |kind: &str, nodes: &str| {
            let (summary, advice) = ("n6; n7…".into(), "check".into());
            let problem = Problem {
                kind: kind.into(),
                summary,
                advice,
                nodes: nodes.into(),
                ..Problem::default()
            };
            problems(&[problem], &["n6".to_owned()].into()).remove(0)
        };
        assert_eq!(finding("port_faulty", "n[1-6]"), CHECK.failed("n6; n7…", "Check."));
        assert_eq!(finding("port_faulty", "n[7-60]").status, Status::Ok);
        assert_eq!(finding("ports_unmatched", "m1,n6").status, Warning);
        assert_eq!(finding("node_disk_full", "n6").status, Status::Ok);
    }

    #[test]
    fn a_node_without_nvlink_peers_is_suspicious_only_next_to_a_rack() {
        let warns = |domains: [&str; 3]| {
            lone_nodes(["n1", "n2", "n3"].into_iter().zip(domains), &["n3".to_owned()].into())
                .is_some()
        };
        assert!(warns(["a", "a", "b"]));
        assert!(!warns(["b", "a", "a"]) && !warns(["a", "b", "c"]) && !warns(["a", "a", ""]));
    }
}
