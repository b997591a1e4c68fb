//! Warns about new settings of a queue or a team that are valid, but probably not intended.

use rowen_state::{Cluster, model::LimitKind, scheduler::queues::QueueSpec};

/// A warning that `old` has already caused is not repeated.
pub(super) fn about(view: &Cluster, old: Option<&QueueSpec>, new: &QueueSpec) -> Vec<String> {
    let known = old.map(|old| all(view, old)).unwrap_or_default();
    let mut warnings = all(view, new);
    warnings.retain(|warning| !known.contains(warning));
    warnings
}

/// The warnings that a new fabric causes for the existing queues.
pub(super) fn of_fabric(before: &Cluster, after: &Cluster) -> Vec<String> {
    let of = |spec: &QueueSpec| {
        let known = all(before, spec);
        let new = all(after, spec).into_iter().filter(|warning| !known.contains(warning));
        Vec::from_iter(new.map(|warning| format!("queue {}: {warning}", spec.name)))
    };
    after.queues().values().flat_map(|queue| of(&queue.spec)).collect()
}

fn all(view: &Cluster, spec: &QueueSpec) -> Vec<String> {
    let has_zero = |is_budget: bool| {
        let common = spec.limits.total.iter().chain(&spec.limits.each_user);
        let mut limits = common.chain(spec.limits.users.values().flatten());
        limits
            .any(|(kind, limit)| limit.most == Some(0) && (*kind == LimitKind::Budget) == is_budget)
    };
    let zeros = [
        has_zero(false).then_some("a limit of 0 allows no job; to remove a limit, use `none`"),
        has_zero(true)
            .then_some("a budget of 0 allows no job with GPUs; to remove a budget, use `none`"),
    ];
    let (index, has_nodes) = (view.index(), !view.nodes().is_empty());
    let models = spec.by_model.keys().filter(|model| has_nodes && index.model_id(model).is_none());
    let labels = spec.labels.iter().filter(|rule| {
        has_nodes && !view.fabric().nodes.iter().any(|node| rule.admits(&node.labels))
    });
    let zeros = zeros.into_iter().flatten().map(str::to_owned);
    zeros
        .chain(models.map(|model| format!("no node has the GPU model {model} yet")))
        .chain(
            labels.map(|rule| format!("no node matches the rule for the label {} yet", rule.key)),
        )
        .collect()
}
