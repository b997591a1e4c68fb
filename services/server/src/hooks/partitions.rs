//! Runs the operator's `partitions` hook whenever the partitions change, and retries it until it succeeds. Only the
//! leader runs the hook, and only once at a time.
//!
//! Every run receives the keys of all nodes and a version, so that it can repair an interrupted run and reject a late one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_state::{
    Cluster,
    command::Command,
    commerce::{
        Commerce,
        partitions::{Membership, OWNER_KEY, PartitionCommand},
    },
    model::NodeId,
    scheduler::nodes::Node,
};
use rowen_topology::hostlist;
use rowen_views::words;
use serde_json::json;
use tokio::time::timeout;
use tonic::Status;

use super::provisioning::{backoff, call, is_held};
use crate::{
    consensus::{log::Log, shared_settings, state_machine::next_view},
    convert,
    hooks::Hooks,
    identity::principal::Principal,
    leader::{ports::Links, state::Leader},
    mutex::lock,
    problem_kind::{Kind, Problem},
};

/// The hook's key in `serve.toml`.
const SETTING: &str = "partitions";
/// How often the hook runs while agents report wrong tables. This limits the work that a false report can cause.
const REVIEW: Duration = Duration::from_secs(60);
/// The most characters in a list of nodes.
const LIST_CHARS: usize = 200;

/// Runs as long as the replica does.
pub(crate) async fn run(hooks: Arc<Hooks>) {
    let mut leadership = hooks.log.replica.leadership();
    while leadership.wait_for(|now| now.ready).await.is_ok() {
        tokio::select! {
            () = lead(&hooks) => return,
            _ = async { leadership.wait_for(|now| !now.ready).await.is_ok() } => {}
        }
    }
}

async fn lead(hooks: &Hooks) {
    let mut views = hooks.log.feed.views.clone();
    let trigger = |view: &Cluster| {
        (view.commerce().partitions().changed_index(), Commerce::holds_lease_hooks(view))
    };
    let (mut failures, mut is_review) = (0, false);
    loop {
        let seen = trigger(&hooks.log.view());
        let is_done = matches!(attempt(hooks, is_review).await, Ok(true));
        let pause = if is_done { REVIEW } else { backoff(failures) };
        failures = if is_done { 0 } else { failures + 1 };
        // A change ends the pause, so that one failing node does not delay the leases of all others.
        let changed = async {
            while trigger(&hooks.log.view()) == seen {
                next_view(&mut views).await.ok()?;
            }
            Some(())
        };
        match timeout(pause, changed).await {
            Ok(None) => return,
            waited => is_review = waited.is_err(),
        }
    }
}

/// Makes the state follow the configuration, and the fabric follow the state. Returns whether nothing has failed.
async fn attempt(hooks: &Hooks, is_review: bool) -> Result<bool, Status> {
    let (program, view) = (hooks.config.partitions.as_ref(), hooks.log.view());
    let is_enabled = view.commerce().partitions().is_enabled();
    if program.is_none() && !is_enabled {
        return Ok(true);
    }
    let is_wanted = program.is_some()
        || shared_settings::is_set_elsewhere(&hooks.log, &view, SETTING)
        || !view.commerce().partitions().is_unused();
    if is_wanted != is_enabled {
        return propose(&hooks.log, PartitionCommand::SetEnabled(is_wanted)).await.map(|()| true);
    }
    let suspects = if is_review { wrong_tables(&hooks.leader, &view) } else { Vec::new() };
    if is_held(&hooks.config, &view)
        || !view.commerce().partitions().is_due() && suspects.is_empty()
    {
        return Ok(true);
    }
    let view = hooks.log.read().await?;
    let ids: BTreeSet<NodeId> = view.commerce().partitions().pending().chain(suspects).collect();
    let nodes: Vec<&Node> = ids.iter().filter_map(|id| view.nodes().get(*id)).collect();
    let (done, error) = match program {
        Some(program) => {
            let to_verify: BTreeMap<NodeId, Links> =
                nodes.iter().map(|node| (node.id, links(&hooks.leader, node))).collect();
            let write = move |view: &Cluster| input(view, &to_verify);
            let input =
                hooks.leader.questions.scan(&Principal::own("leader"), &view, write).await?;
            call(program, &input, view.commerce().market().rules.hand_over_ms, &nodes).await
        }
        None => (Vec::new(), Some(format!("the leader's serve.toml lacks `{SETTING}`"))),
    };
    if let Some(error) = &error {
        hooks.failed_commands.fetch_add(1, Relaxed);
        tracing::warn!("{SETTING} failed; retrying: {error}");
    }
    let (index, is_done) = (view.applied(), error.is_none());
    propose(&hooks.log, PartitionCommand::Applied { index, done, error }).await.map(|()| is_done)
}

async fn propose(log: &Log, command: PartitionCommand) -> Result<(), Status> {
    log.propose(&Principal::own("leader"), None, Command::Partitions(command)).await.map(drop)
}

/// The link states of a node. They are unknown while its agent is disconnected, because its last report may be outdated.
fn links(leader: &Leader, node: &Node) -> Links {
    let leading = leader.leading().filter(|leading| leading.sessions.get(node.id).is_some());
    leading.map(|leading| lock(&leading.ports).links(&node.name)).unwrap_or_default()
}

/// The JSON that the hook reads.
fn input(view: &Cluster, to_verify: &BTreeMap<NodeId, Links>) -> String {
    let key = |key: u16| format!("{key:#06x}");
    let guid = |guid: &u64| format!("{guid:#018x}");
    let node = |member: &Membership| {
        let node = view.nodes().get(member.node)?;
        let links = to_verify.get(&node.id).into_iter().flatten();
        Some(json!({
            "name": node.name,
            "guids": member.guids.iter().map(guid).collect::<Vec<_>>(),
            "links": links.map(|(port, state)| (guid(port), *state)).collect::<BTreeMap<_, _>>(),
            "pkey": member.key.map(key),
            "verify": to_verify.contains_key(&node.id),
        }))
    };
    let all = json!({
        "version": [view.meta().incarnation, view.applied()],
        "owner_pkey": key(OWNER_KEY),
        "nodes": view.commerce().partitions().members().values().filter_map(node).collect::<Vec<_>>(),
    });
    format!("{all}\n")
}

/// The connected nodes whose agents contradict the confirmed partitions. Only the leader has these reports.
pub(crate) fn wrong_tables(leader: &Leader, view: &Cluster) -> Vec<NodeId> {
    let Some(leading) = leader.leading().filter(|_| view.commerce().partitions().is_enabled())
    else {
        return Vec::new();
    };
    let mut nodes = lock(&leading.ports).with_wrong_tables(view.commerce().partitions());
    nodes.retain(|node| leading.sessions.get(*node).is_some());
    nodes
}

/// The hook's failure, and the nodes that cannot be leased for lack of GUIDs. This visits all nodes.
pub(crate) fn problems(view: &Cluster) -> Vec<Problem> {
    let all = view.commerce().partitions();
    let list = |nodes: &mut dyn Iterator<Item = NodeId>| {
        let names: Vec<String> = nodes.map(|node| convert::node_name(view, node)).collect();
        (!names.is_empty()).then(|| words::shortened(&hostlist::compress(&names), LIST_CHARS))
    };
    let failing = all.failure().map(|error| {
        let waiting = list(&mut all.pending()).map(|nodes| format!(", with {nodes} waiting"));
        Kind::HookFailing.problem(format!(
            "the `{SETTING}` hook is failing ({error}){}; check the leader's log",
            waiting.unwrap_or_default()
        ))
    });
    let is_affected = |node: &&Node| {
        let is_offered =
            view.commerce().sale_rules().sells(node) && !node.gpus.is_empty() && node.came > 0;
        all.cannot_isolate(node.id)
            && node.takes_jobs()
            && (is_offered || node.sold.is_some() || all.members().contains(node.id))
    };
    let unknown = list(&mut view.nodes().values().filter(is_affected).map(|node| node.id));
    let unknown = unknown.map(|nodes| {
        Kind::PortsUnknown.problem(format!(
            "{nodes} cannot be leased, and may have ports in no partition, because not all ports have a recorded \
             InfiniBand GUID; if you replaced an adapter, run `rowen node cordon` until this problem disappears"
        ))
    });
    failing.into_iter().chain(unknown).collect()
}
