//! Marks the nodes whose work Kubernetes cannot see, for autoscalers and other schedulers. It never removes an
//! annotation that it has not added.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, Taint};
use kube::ResourceExt as _;
use serde_json::json;

use super::{Patch, Round, Write};
use crate::{
    objects::Kind,
    taints::{self, LEASED},
};

const PROTECTIONS: [&str; 2] =
    ["cluster-autoscaler.kubernetes.io/scale-down-disabled", "karpenter.sh/do-not-disrupt"];
/// Lists the protections that Rowen has added, separated by commas.
const ADDED: &str = "rowen.dev/added-annotations";

impl Round<'_> {
    /// A node that has left the fabric loses its marks.
    pub(super) fn mark_nodes(&mut self) {
        for (node, rowen) in self.nodes.all() {
            let is_leased = rowen.is_some_and(|own| own.is_leased);
            let is_needed = is_leased || rowen.is_some_and(|own| own.has_other_work);
            let (annotations, taints) = (annotations(node, is_needed), taints(node, is_leased));
            if annotations.is_empty() && taints.is_none() {
                continue;
            }
            // The patch replaces all taints, so it must fail if anyone else has changed the node.
            let mut patch = json!({"metadata": {"resourceVersion": node.resource_version(), "annotations": annotations}});
            if let Some(taints) = taints {
                patch["spec"] = json!({"taints": taints});
            }
            self.plan.writes.push(Write::Patch(Patch::new(
                Kind("v1", "Node"),
                &node.metadata,
                patch,
            )));
        }
    }
}

/// The annotations that must change. `None` removes one.
fn annotations(node: &Node, is_needed: bool) -> BTreeMap<&'static str, Option<String>> {
    let old = node.annotations();
    let was_added = |key| old.get(ADDED).is_some_and(|all| all.split(',').any(|one| one == key));
    let mut own = PROTECTIONS.to_vec();
    own.retain(|key| old.get(*key).is_none_or(|value| value == "true" && was_added(*key)));
    let new = own.iter().map(|key| (*key, is_needed.then(|| "true".into())));
    new.chain([(ADDED, (is_needed && !own.is_empty()).then(|| own.join(",")))])
        .filter(|(key, value)| old.get(*key) != value.as_ref())
        .collect()
}

/// All taints, if they must change.
fn taints(node: &Node, is_leased: bool) -> Option<Vec<Taint>> {
    (taints::all(node).any(|one| one.key == LEASED) != is_leased).then(|| {
        let own = Taint { key: LEASED.into(), effect: "NoSchedule".into(), ..Default::default() };
        let others = taints::all(node).filter(|one| one.key != LEASED).cloned();
        others.chain(is_leased.then_some(own)).collect()
    })
}
