//! Rejects sales that an agent would refuse to serve because the buyer would be root, and warns where root is tolerated.
//!
//! Agents report their policy when they connect, so only the leader has it and it is not in the replicated state. These checks
//! keep a buyer from paying for an unusable node. The agent is the security boundary.

use rowen_api::v1::BuyerAccess;
use rowen_state::{
    Cluster,
    model::NodeId,
    scheduler::{jobs::JobSpec, nodes::Liveness},
};
use rowen_topology::hostlist;
use tonic::Status;

use crate::{
    audit::outbox::AuditOutbox,
    convert::node_name,
    identity::principal::Principal,
    leader::{
        accounts::{self, Subject},
        state::Leader,
    },
};

const FIX: &str =
    "restart the agents as root without `--task-user root`, or with --allow-root-buyers";
const FIX_MOUNTS: &str =
    "allow the agents to create mounts, or restart them with --allow-root-buyers";

/// Checks the nodes of a lease that is about to be bought or extended. Returns warnings for the caller.
pub(crate) async fn check_sale(
    leader: &Leader,
    audit: &AuditOutbox,
    buyer: &Principal,
    (tenant, nodes): (&str, &[NodeId]),
) -> Result<Vec<String>, Status> {
    let view = leader.log.read().await?;
    if view.commerce().market().rules.removes_agent {
        return Ok(Vec::new()); // no agent runs the buyer's processes
    }
    let access = buyer_access(leader);
    let having = |kind| names(&view, nodes.iter().filter(|node| access.get(node) == Some(&kind)));
    if let Some(nodes) = having(BuyerAccess::RootRefused) {
        audit.denied(buyer.to_string(), format!("lease {nodes} with root access"));
        return Err(Status::failed_precondition(format!(
            "cannot lease {nodes}: the buyer would be root or the agent's user there; an operator must {FIX}"
        )));
    }
    if let Some(nodes) = having(BuyerAccess::Unisolated) {
        return Err(Status::failed_precondition(format!(
            "cannot lease {nodes}: the buyer would share /tmp with earlier users; an operator must {FIX_MOUNTS}"
        )));
    }
    check_accounts(leader, &view, tenant, nodes)?;
    // After a change of leader, agents need a moment to reconnect. Clients retry this status.
    let is_awaited = |id: &&NodeId| {
        let node = view.nodes().get(**id).filter(|_| !access.contains_key(id));
        node.is_some_and(|node| node.liveness == Liveness::Up && node.sold.is_none())
    };
    if leader.config.tls.is_some()
        && let Some(nodes) = names(&view, nodes.iter().filter(is_awaited))
    {
        return Err(rowen_api::try_again(&format!(
            "cannot lease {nodes} yet: waiting for the agents to connect"
        )));
    }
    Ok(Vec::from_iter(having(BuyerAccess::RootTolerated).map(|nodes| tolerated(&nodes))))
}

/// Rejects a sale of nodes on which the buyer's account belongs to another tenant.
fn check_accounts(
    leader: &Leader,
    view: &Cluster,
    tenant: &str,
    nodes: &[NodeId],
) -> Result<(), Status> {
    let Some(leading) = leader.leading() else { return Ok(()) };
    let subject = Subject::of_buyer(tenant);
    for agent in nodes.iter().filter_map(|node| leading.sessions.get(*node)) {
        let policy = agent.machine.accounts.as_ref();
        let account = policy.and_then(|policy| accounts::decide(view, policy, &subject).ok());
        if let Some(account) = account.filter(|account| !account.refusal.is_empty()) {
            let node = node_name(view, agent.node);
            let why = format!("cannot lease {node}: {}", account.refusal);
            return Err(Status::failed_precondition(why));
        }
    }
    Ok(())
}

fn buyer_access(leader: &Leader) -> std::collections::BTreeMap<NodeId, BuyerAccess> {
    leader.leading().map(|leading| leading.sessions.buyer_access()).unwrap_or_default()
}

/// Rejects a job that is billed by the GPU-hour if every agent would refuse it.
pub(crate) fn check_job(leader: &Leader, spec: &JobSpec) -> Result<(), Status> {
    if leader.log.view().commerce().pays_by_the_hour(spec).is_none() {
        return Ok(());
    }
    let access = buyer_access(leader);
    if access.is_empty()
        || access
            .values()
            .any(|one| !matches!(one, BuyerAccess::RootRefused | BuyerAccess::Unisolated))
    {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "cannot run a buyer's job: no node can separate it from the agent and from other users; an operator must {FIX}"
    )))
}

/// Warnings for `rowen status`. A cluster that has never set a price has none.
pub(crate) fn warnings(leader: &Leader, view: &Cluster) -> Vec<String> {
    if view.commerce().market().prices.is_empty() {
        return Vec::new();
    }
    let access = buyer_access(leader);
    let having =
        |kind| names(view, access.iter().filter(|(_, one)| **one == kind).map(|(node, _)| node));
    let refused = having(BuyerAccess::RootRefused).map(|nodes| {
        format!("{nodes} cannot serve buyers, who would be root or the agent's user there; {FIX}")
    });
    let unisolated = having(BuyerAccess::Unisolated).map(|nodes| {
        format!("{nodes} cannot serve buyers, who would share /tmp there; {FIX_MOUNTS}")
    });
    let tolerated = having(BuyerAccess::RootTolerated).map(|nodes| tolerated(&nodes));
    [refused, unisolated, tolerated].into_iter().flatten().collect()
}

fn tolerated(nodes: &str) -> String {
    format!("the jobs and SSH shells of buyers run as root on {nodes}; {FIX}")
}

/// The nodes as a host list, or `None` if there are none.
fn names<'a>(view: &Cluster, nodes: impl Iterator<Item = &'a NodeId>) -> Option<String> {
    let names: Vec<String> = nodes.map(|node| node_name(view, *node)).collect();
    (!names.is_empty()).then(|| hostlist::compress(&names))
}
