//! Lists what needs an operator's attention.

use rowen_state::{Cluster, Duty, Liveness, Node};
use rowen_topology::hostlist;
use rowen_views::words;

use crate::{
    consensus::shared_settings,
    maintenance::{self, Upkeep},
    market::warnings,
    server::Server,
};

/// The most characters in a list of nodes or parts.
const LIST_CHARS: usize = 200;

/// The nodes, GPUs and links that are not in service.
pub(crate) fn of_nodes(view: &Cluster) -> Vec<String> {
    let nodes = |wanted: fn(&Node) -> bool, what: &str| {
        let names: Vec<String> = view
            .nodes()
            .values()
            .filter(|node| wanted(node))
            .map(|node| node.name.clone())
            .collect();
        let list = words::shortened(&hostlist::compress(&names), LIST_CHARS);
        (!names.is_empty())
            .then(|| format!("{} {what}: {list}", words::count(names.len() as u64, "node")))
    };
    let parts: Vec<String> =
        view.health().take(LIST_CHARS).map(|(part, _)| part.to_string()).collect();
    let faults = (!parts.is_empty()).then(|| {
        let count = words::count(view.health().len() as u64, "faulty part");
        format!("{count}: {}", words::shortened(&parts.join(", "), LIST_CHARS))
    });
    let all = [
        nodes(
            |node| matches!(node.liveness, Liveness::Silent | Liveness::Lost),
            "down or unreachable",
        ),
        nodes(|node| node.liveness == Liveness::Unknown, "without an agent"),
        nodes(|node| node.duty != Duty::InService, "cordoned or drained"),
        faults,
    ];
    all.into_iter().flatten().collect()
}

/// The maintenance tasks that this replica knows of.
pub(crate) fn upkeep(server: &Server, view: &Cluster) -> Vec<String> {
    let own = [Upkeep::of(server, view).tasks(), maintenance::agent_warnings(server, view)];
    [own.concat(), warnings::warnings(view), shared_settings::warnings(view)].concat()
}
