//! The `node` subcommands, which show nodes, take them out of service and return them.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use rowen_api::v1::{
    CordonNodeRequest, DrainNodeRequest, Fabric, ForgetNodeRequest, GetFabricRequest,
    GetNodeHealthRequest, GetNodeRequest, ListNodesRequest, RepairNodeRequest, TestNodeRequest,
    TrustNodeRequest, UndrainNodeRequest,
};
use rowen_client::Client;
use rowen_topology::{FlatIndex, Level, NodePos, NodeRecord, hostlist};
use rowen_views::{NodeChangedView, NodeListView, NodeView};

use super::session::{Session, WatchArgs};
use crate::exit::{Outcome, UsageError};
use crate::output::{checks, node};

/// Subcommands of `rowen node`.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeVerb {
    /// List nodes, grouping similar nodes on one line.
    ///
    /// Use `-o wide` to list each node on its own line.
    #[command(visible_alias = "ls", after_help = "Example:\n  rowen node list -o wide")]
    List(WatchArgs),
    /// Show a node and its GPUs.
    #[command(after_help = "Example:\n  rowen node show node7")]
    Show(NodeNameArgs),
    /// Stop scheduling new work on nodes; running tasks continue.
    #[command(after_help = "Example:\n  rowen node cordon node7 --reason maintenance")]
    Cordon(NodeReasonArgs),
    /// Cordon nodes and stop their tasks.
    ///
    /// Each task receives its grace period, and the affected jobs are requeued.
    #[command(after_help = "Example:\n  rowen node drain node7 node8 --reason maintenance")]
    Drain(NodeReasonArgs),
    /// Return cordoned or drained nodes to service.
    #[command(
        visible_alias = "uncordon",
        after_help = "Example:\n  rowen node undrain node7 node8"
    )]
    Undrain(NodeNamesArgs),
    /// Show a node's failing checks, and its faults, drains and repairs of the last 28 days.
    #[command(after_help = "Example:\n  rowen node history node7")]
    History(NodeNameArgs),
    /// Send nodes to repair when their jobs have finished.
    ///
    /// The nodes are cordoned, repaired by the `repair` command in serve.toml, tested, and returned on probation. Without
    /// that command, repair them yourself and run `rowen node test`.
    #[command(after_help = "Example:\n  rowen node repair node7 --reason fans")]
    Repair(RepairArgs),
    /// Cordon nodes, run their checks when their jobs have finished, and return them to service if they pass.
    #[command(after_help = "Example:\n  rowen node test node7")]
    Test(NodeNamesArgs),
    /// End the probation of nodes, and disregard their past faults and failed checks.
    #[command(after_help = "Example:\n  rowen node trust node7")]
    Trust(NodeNamesArgs),
    /// Release the GPUs of nodes immediately, after you have verified that the nodes are powered off.
    ///
    /// If one of the nodes is still sending heartbeats, none is forgotten.
    #[command(
        after_help = "Example:\n  rowen node forget node7 --i-checked\n  rowen node forget --rack r12 --i-checked\n  rowen node forget --domain power=feed-a --i-checked"
    )]
    Forget(ForgetArgs),
}

/// `node repair`.
#[derive(Debug, Args)]
pub(crate) struct RepairArgs {
    #[command(flatten)]
    change: NodeReasonArgs,
    /// Take a few nodes at a time, without a fault or probation, for example for a rolling reboot.
    #[arg(long)]
    planned: bool,
}

/// `node forget`.
#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// Node names or host lists, for example node[1-4].
    #[arg(value_name = "NODE", required_unless_present_any = ["rack", "domain"])]
    names: Vec<String>,
    /// Forget all nodes in this rack (repeatable).
    #[arg(long, value_name = "NAME")]
    rack: Vec<String>,
    /// Forget all nodes in this domain (repeatable).
    ///
    /// KIND is site, pod, block, nvlink, rack, or a kind of failure domain from the fabric.
    #[arg(long, value_name = "KIND=NAME")]
    domain: Vec<String>,
    /// Confirm that the machines are powered off or disconnected from their GPUs.
    ///
    /// If a machine is still running, two attempts of a job may run at once.
    #[arg(long)]
    i_checked: bool,
}

/// One node.
#[derive(Debug, Args)]
pub(crate) struct NodeNameArgs {
    /// Name of the node.
    #[arg(value_name = "NODE")]
    name: String,
}

/// Several nodes.
#[derive(Debug, Args)]
pub(crate) struct NodeNamesArgs {
    /// Node names or host lists, for example node[1-4].
    #[arg(required = true, value_name = "NODE")]
    names: Vec<String>,
}

/// Several nodes, and the reason for changing them.
#[derive(Debug, Args)]
pub(crate) struct NodeReasonArgs {
    /// The nodes.
    #[command(flatten)]
    nodes: NodeNamesArgs,
    /// Reason to record on the nodes.
    #[arg(short = 'm', long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
}

/// `node …`.
pub(super) async fn run(session: &mut Session, verb: NodeVerb) -> Outcome {
    match verb {
        NodeVerb::List(args) => list(session, args).await,
        NodeVerb::Show(args) => show(session, args.name).await,
        NodeVerb::Cordon(args) => cordon(session, args).await,
        NodeVerb::Drain(args) => drain(session, args).await,
        NodeVerb::Undrain(args) => undrain(session, args).await,
        NodeVerb::History(args) => history(session, args.name).await,
        NodeVerb::Repair(args) => repair(session, args).await,
        NodeVerb::Test(args) => test(session, args).await,
        NodeVerb::Trust(args) => trust(session, args).await,
        NodeVerb::Forget(args) => forget(session, args).await,
    }
}

async fn list(session: &mut Session, args: WatchArgs) -> Outcome {
    let style = session.out.style();
    let fetch = async |client: &mut Client| {
        Ok(NodeListView::new(&client.list_nodes(ListNodesRequest {}).await?))
    };
    session.list(args.watch, fetch, |view| node::list(view, style)).await
}

async fn show(session: &mut Session, name: String) -> Outcome {
    let request = GetNodeRequest { name };
    let view = NodeView::new(&session.client.get_node(request).await?);
    session.print(&view, |view| node::show(view, session.out.colour))
}

async fn cordon(session: &mut Session, args: NodeReasonArgs) -> Outcome {
    let cordon = async |session: &mut Session, name: &String| {
        let request =
            CordonNodeRequest { request: None, name: name.clone(), reason: args.reason.clone() };
        let index = session.client.cordon_node(request).await?.index;
        let text = format!("Cordoned {name}: no new work is scheduled on it.");
        session.done(&NodeChangedView::new(name, index), &text)
    };
    session.each(&names(&args.nodes)?, cordon).await
}

async fn drain(session: &mut Session, args: NodeReasonArgs) -> Outcome {
    let drain = async |session: &mut Session, name: &String| {
        let request =
            DrainNodeRequest { request: None, name: name.clone(), reason: args.reason.clone() };
        let index = session.client.drain_node(request).await?.index;
        let text = format!("Draining {name}: its tasks stop after their grace period.");
        session.done(&NodeChangedView::new(name, index), &text)
    };
    session.each(&names(&args.nodes)?, drain).await
}

async fn undrain(session: &mut Session, args: NodeNamesArgs) -> Outcome {
    let undrain = async |session: &mut Session, name: &String| {
        let request = UndrainNodeRequest { request: None, name: name.clone() };
        let index = session.client.undrain_node(request).await?.index;
        let text = format!("{name} is back in service.");
        session.done(&NodeChangedView::new(name, index), &text)
    };
    session.each(&names(&args)?, undrain).await
}

async fn history(session: &mut Session, name: String) -> Outcome {
    let health = session.client.get_node_health(GetNodeHealthRequest { name }).await?;
    session.print(&health, |health| checks::history(health, session.out.colour))
}

async fn repair(session: &mut Session, args: RepairArgs) -> Outcome {
    let repair = async |session: &mut Session, name: &String| {
        let request = RepairNodeRequest {
            request: None,
            name: name.clone(),
            reason: args.change.reason.clone(),
            planned: args.planned,
        };
        let index = session.client.repair_node(request).await?.index;
        let text = format!("Requested a repair of {name}; see `rowen node history {name}`.");
        session.done(&NodeChangedView::new(name, index), &text)
    };
    session.each(&names(&args.change.nodes)?, repair).await
}

async fn test(session: &mut Session, args: NodeNamesArgs) -> Outcome {
    let test = async |session: &mut Session, name: &String| {
        let request = TestNodeRequest { request: None, name: name.clone() };
        let index = session.client.test_node(request).await?.index;
        let text = format!("{name} is tested when it is empty; see `rowen node history {name}`.");
        session.done(&NodeChangedView::new(name, index), &text)
    };
    session.each(&names(&args)?, test).await
}

async fn trust(session: &mut Session, args: NodeNamesArgs) -> Outcome {
    let trust = async |session: &mut Session, name: &String| {
        let request = TrustNodeRequest { request: None, name: name.clone() };
        let index = session.client.trust_node(request).await?.index;
        let text = format!("Cleared the probation and the fault count of {name}.");
        session.done(&NodeChangedView::new(name, index), &text)
    };
    session.each(&names(&args)?, trust).await
}

async fn forget(session: &mut Session, args: ForgetArgs) -> Outcome {
    let ForgetArgs { names: lists, rack, domain, i_checked: checked } = args;
    let mut all = names(&NodeNamesArgs { names: lists })?;
    let domains: Vec<String> =
        rack.iter().map(|rack| format!("rack={rack}")).chain(domain).collect();
    if !domains.is_empty() {
        let fabric = session.client.get_fabric(GetFabricRequest {}).await?.fabric;
        all.extend(nodes_in(fabric.unwrap_or_default(), &domains)?);
    }
    let mut seen = BTreeSet::new();
    all.retain(|name| seen.insert(name.clone()));
    if !checked {
        let nodes = hostlist::compress(&all);
        let text = format!(
            "--i-checked is missing: verify that you have powered off {nodes}, then add the option; if a \
             machine is still running, two attempts of a job may run at once"
        );
        return Err(UsageError(text).into());
    }
    // A node that is up disproves the confirmation for the other nodes too.
    if all.len() > 1 {
        let nodes = session.client.list_nodes(ListNodesRequest {}).await?.nodes.into_iter();
        let up = nodes.filter(|node| node.state == "up" && seen.contains(&node.name));
        let up: Vec<String> = up.map(|node| node.name).collect();
        anyhow::ensure!(
            up.is_empty(),
            "no node was forgotten, because heartbeats still arrive from {}; name only nodes that are powered off",
            hostlist::compress(&up)
        );
    }
    let forget = async |session: &mut Session, name: &String| {
        let request = ForgetNodeRequest { request: None, name: name.clone(), checked };
        let index = session.client.forget_node(request).await?.index;
        let text =
            format!("Forgot the tasks on {name}: its GPUs are free and its jobs are requeued.");
        session.done(&NodeChangedView::new(name, index), &text)
    };
    session.each(&all, forget).await
}

/// The nodes in the domains, each given as `KIND=NAME`.
fn nodes_in(fabric: Fabric, domains: &[String]) -> anyhow::Result<Vec<String>> {
    let record = rowen_server::convert::fabric_from_proto(fabric)?;
    let index = FlatIndex::build(&record)?;
    let mut all = Vec::new();
    for domain in domains {
        let (kind, name) = domain.split_once('=').ok_or_else(|| {
            UsageError(format!("--domain: {domain:?} is not KIND=NAME; for example, use block=b1"))
        })?;
        let nodes: Vec<&NodeRecord> = match kind.parse::<Level>() {
            Ok(level) => {
                let found = index.domains(level).iter().filter(|one| one.name == name);
                found
                    .flat_map(|one| one.nodes.clone().map(NodePos))
                    .map(|pos| &record.nodes[index.node_record(pos)])
                    .collect()
            }
            Err(_) if kind == "rack" => {
                record.nodes.iter().filter(|node| node.rack == name).collect()
            }
            Err(_) => {
                let is_in = |node: &&NodeRecord| {
                    node.failure_domains.get(kind).is_some_and(|own| own == name)
                };
                record.nodes.iter().filter(is_in).collect()
            }
        };
        let Some(first) = nodes.first().filter(|_| !name.is_empty()) else {
            anyhow::bail!(
                "no node is in the domain {domain:?}; check its kind and name with `rowen fabric show`"
            );
        };
        // Rack names are unique only within a site.
        if kind == "rack" && nodes.iter().any(|node| node.site != first.site) {
            anyhow::bail!("several sites have a rack named {name:?}; name the nodes instead");
        }
        all.extend(nodes.iter().map(|node| node.name.clone()));
    }
    Ok(all)
}

/// The names that the arguments stand for: `node[1-4]` is four of them.
fn names(args: &NodeNamesArgs) -> Result<Vec<String>, UsageError> {
    let mut names = Vec::new();
    for list in &args.names {
        let grown = hostlist::expand(list).map_err(|error| {
            UsageError(format!("NODE: {error}; use a host list such as node[1-4]"))
        })?;
        names.extend(grown);
    }
    Ok(names)
}
