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

/// The replicas that do not respond, and what only the leader knows. This can take a second.
pub(crate) async fn of_peers(server: &Server) -> Vec<String> {
    let members = server.replica.members();
    let answers = server.peers.versions_read(server.replica.id(), &members).await;
    let silent = members.iter().zip(answers).filter(|(_, (_, version))| version.is_none());
    let silent = silent.map(|(status, (id, _))| {
        format!(
            "replica {} at {} does not answer; start it, or remove it with `rowen cluster remove`",
            id.0, status.member.addr
        )
    });
    [silent.collect(), maintenance::agent_warnings_of_leader(server).await].concat()
}

/// The leases and API keys that do not work for their buyers.
pub(crate) fn of_buyers(view: &Cluster) -> Vec<String> {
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
