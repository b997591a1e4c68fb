//! Matches nodes against the selectors of pods, volumes and storage classes.

use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, TopologySelectorTerm,
};
use kube::ResourceExt as _;

pub(crate) fn matches(selector: &NodeSelector, node: &Node) -> bool {
    selector.node_selector_terms.iter().any(|term| selects(term, node))
}

/// An empty term contains no node.
pub(crate) fn is_in_topology(term: &TopologySelectorTerm, node: &Node) -> bool {
    let rules = term.match_label_expressions.iter().flatten();
    let results =
        rules.map(|rule| node.labels().get(&rule.key).is_some_and(|own| rule.values.contains(own)));
    results.min().unwrap_or(false)
}

/// An empty term selects no node. The only field that a term can name is `metadata.name`.
fn selects(term: &NodeSelectorTerm, node: &Node) -> bool {
    let labels = term
        .match_expressions
        .iter()
        .flatten()
        .map(|rule| holds(rule, node.labels().get(&rule.key)));
    let fields =
        term.match_fields.iter().flatten().map(|rule| holds(rule, node.metadata.name.as_ref()));
    labels.chain(fields).min().unwrap_or(false)
}

fn holds(rule: &NodeSelectorRequirement, value: Option<&String>) -> bool {
    let values = rule.values.as_deref().unwrap_or_default();
    let order = || Some(value?.parse::<i64>().ok()?.cmp(&values.first()?.parse().ok()?));
    match rule.operator.as_str() {
        "In" => value.is_some_and(|value| values.contains(value)),
        "NotIn" => value.is_none_or(|value| !values.contains(value)),
        "Exists" => value.is_some(),
        "DoesNotExist" => value.is_none(),
        "Gt" => order().is_some_and(|order| order.is_gt()),
        "Lt" => order().is_some_and(|order| order.is_lt()),
        _ => false,
    }
}
