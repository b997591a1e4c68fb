//! Reports guarantees that add up to more GPUs than the cluster has.

use rowen_state::Cluster;

/// One message for all GPUs together, and one for each model. Nodes that are only down count as present. Without any
/// node, the cluster is still being set up.
pub(crate) fn excess(view: &Cluster) -> Vec<String> {
    let message = |(model, guaranteed): (&str, u64)| {
        let nodes = view.nodes().values().filter(|node| node.takes_jobs());
        let of_model = nodes.filter(|node| model.is_empty() || node.gpu_model == model);
        let present: u64 = of_model.map(|node| node.gpus.len() as u64).sum();
        let space = if model.is_empty() { "" } else { " " };
        (guaranteed > present).then(|| format!(
            "the guarantees add up to {guaranteed} {model}{space}GPUs, but the cluster has {present}; see `rowen queue list`, and lower them with `rowen queue set --guarantee`"
        ))
    };
    let all = view
        .guaranteed_gpus()
        .into_iter()
        .filter(|(_, gpus)| *gpus > 0 && !view.nodes().is_empty());
    all.filter_map(message).collect()
}
