//! Interprets the taints of nodes. It never changes them.

use k8s_openapi::api::core::v1::{Node, Taint, Toleration};

/// Keeps the pods of other schedulers off a leased node. Rowen's pods ignore it, because the planner enforces leases.
pub(crate) const LEASED: &str = "rowen.dev/leased";
/// Cluster Autoscaler and Karpenter set these before they drain and delete a node.
const DELETION: [&str; 3] =
    ["ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted", "karpenter.sh/disruption"];
/// Parts of the keys that describe the state of a node instead of its purpose.
const TRANSIENT: [&str; 8] = [
    "node.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/",
    "node.cluster.x-k8s.io/",
    "cluster-autoscaler.kubernetes.io/",
    "ClusterAutoscaler",
    "karpenter.sh/",
    "/agent-not-ready",
    "/impending-node-termination",
];

pub(crate) fn all(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec.iter().flat_map(|spec| &spec.taints).flatten()
}

/// A node that is about to be deleted counts as cordoned, so that Slurm jobs avoid it too.
pub(crate) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
        || node.metadata.deletion_timestamp.is_some()
        || all(node).any(|taint| DELETION.contains(&taint.key.as_str()))
}

pub(crate) fn is_transient(taint: &Taint) -> bool {
    TRANSIENT.iter().any(|part| taint.key.contains(part))
}

pub(crate) fn untolerated<'a>(
    node: &'a Node,
    tolerations: &[Toleration],
) -> impl Iterator<Item = &'a Taint> {
    all(node)
        .filter(|taint| taint.effect != "PreferNoSchedule" && taint.key != LEASED)
        .filter(|taint| !tolerations.iter().any(|one| tolerates(one, taint)))
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let covers = |own: &Option<String>, other: &str| {
        own.as_deref().is_none_or(|own| own.is_empty() || own == other)
    };
    let has_value = match toleration.operator.as_deref() {
        Some("Exists") => true,
        None | Some("" | "Equal") => {
            toleration.value.as_deref().unwrap_or("") == taint.value.as_deref().unwrap_or("")
        }
        Some(_) => false,
    };
    covers(&toleration.key, &taint.key) && covers(&toleration.effect, &taint.effect) && has_value
}
