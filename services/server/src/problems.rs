//! Lists what needs an operator's attention, for `rowen status` and the console.

mod checks;
pub(crate) mod local;
pub(crate) mod replicas;

use rowen_state::{Cluster, Duty, FillerState, Liveness, Node};
use rowen_topology::hostlist;
use rowen_views::words;

use crate::{
    consensus::shared_settings,
    convert,
    maintenance::{self, Upkeep},
    market::warnings,
    server::Server,
};

/// The most characters in a list of nodes or parts.
const LIST_CHARS: usize = 200;

/// The problems of the whole cluster. They are the same on all replicas that can reach each other.
pub(crate) struct Problems {
    /// Failures first, and then `upkeep`.
    pub(crate) all: Vec<String>,
    pub(crate) upkeep: Vec<String>,
}

/// Queries every replica, which can take a second.
pub(crate) async fn list(server: &Server, view: &Cluster) -> Problems {
    let (failures, of_replicas) = replicas::list(server).await;
    let of_cluster = Upkeep::of(server, view).of_cluster();
    let upkeep =
        [of_cluster, of_replicas, warnings::warnings(view), shared_settings::warnings(view)]
            .concat();
    let all =
        [failures, of_nodes(view), of_fillers(view), of_buyers(view), upkeep.clone()].concat();
    Problems { all, upkeep }
}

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
    all.into_iter().flatten().chain(checks::list(view, LIST_CHARS)).collect()
}

/// The maintenance tasks that this replica knows of.
pub(crate) fn upkeep(server: &Server, view: &Cluster) -> Vec<String> {
    let own = [Upkeep::of(server, view).tasks(), maintenance::agent_warnings(server, view)];
    [own.concat(), warnings::warnings(view), shared_settings::warnings(view)].concat()
}

/// The fillers that serve nothing because their instances fail.
fn of_fillers(view: &Cluster) -> Vec<String> {
    let failing = view.fillers().values().filter(|filler| {
        let mut states =
            view.instances_of(filler).map(|one| convert::instance_state(view, filler, one));
        filler.state == FillerState::Active
            && filler.max_instances() > 0
            && filler.failures > 0
            && !states.any(|state| state == "ready")
    });
    let names: Vec<&str> = failing.map(|filler| filler.spec.name.as_str()).collect();
    Vec::from_iter((!names.is_empty()).then(|| {
        let count = words::count(names.len() as u64, "filler");
        let list = words::shortened(&names.join(", "), LIST_CHARS);
        format!("{count} without a ready instance after a failure: {list}; see `rowen filler show`")
    }))
}

/// The leases and API keys that do not work for their buyers.
fn of_buyers(view: &Cluster) -> Vec<String> {
    let short = view.leases().values().filter(|lease| lease.missing_gpus() > 0);
    let mut all: Vec<String> = short
        .map(|lease| {
            let missing = words::count(lease.missing_gpus().into(), "GPU");
            format!(
                "lease {} of {} lacks {missing}, and is being credited",
                lease.id.0, lease.tenant
            )
        })
        .collect();
    let suspended =
        view.keys().values().filter(|key| key.is_suspended && key.revoked_ms.is_none()).count()
            as u64;
    all.extend((suspended > 0).then(|| {
        format!(
            "a restore suspended {}; review them, and run `rowen key confirm`",
            words::count(suspended, "API key")
        )
    }));
    all
}
