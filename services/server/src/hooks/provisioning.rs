//! Runs the operator's provisioning and deprovisioning hooks for leased nodes, and retries them until they succeed.
//! Only the leader runs hooks.
//!
//! The log records the nodes for which a hook has completed, so a new leader reruns it for the remaining nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use rowen_state::{
    Cluster,
    command::Command,
    commerce::{Commerce, market::Trade},
    model::{LeaseId, NodeId, Step},
    scheduler::nodes::Node,
};
use serde_json::json;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::sleep,
};

use crate::{
    config::Config,
    consensus::{incarnation, shared_settings},
    core::desired_tasks,
    hooks::{self, Hooks},
    identity::principal::Principal,
};

/// How often the state is looked at, at most.
const LOOK: Duration = Duration::from_millis(20);
/// The pause after a failure. It is doubled after each further one, five times.
const PAUSE: Duration = Duration::from_secs(1);
/// The most commands that run at once.
const AT_ONCE: usize = 256;

/// Nodes of one lease that wait for the same command.
#[derive(Clone)]
struct Batch {
    lease: LeaseId,
    step: Step,
    nodes: Vec<NodeId>,
}

impl Batch {
    fn waiting<'v>(&self, view: &'v Cluster) -> Vec<&'v Node> {
        let waits = |node: &&Node| {
            node.sold.as_ref().is_some_and(|tenure| {
                (tenure.lease, tenure.step()) == (self.lease, Some(self.step))
            })
        };
        self.nodes.iter().filter_map(|id| view.nodes().get(*id)).filter(waits).collect()
    }
}

/// Runs as long as the replica does.
pub(crate) async fn run(hooks: Arc<Hooks>) {
    let (mut views, mut leadership) =
        (hooks.log.feed.views.clone(), hooks.log.replica.leadership());
    let (mut tasks, mut running) = (JoinSet::new(), Vec::<(Batch, AbortHandle)>::new());
    loop {
        let (view, leads) =
            (views.borrow_and_update().clone(), leadership.borrow_and_update().ready);
        // A command is killed when its work is no longer wanted. Its nodes get no other before it has gone.
        running
            .iter()
            .filter(|(batch, _)| !leads || batch.waiting(&view).is_empty())
            .for_each(|(_, task)| task.abort());
        running.retain(|(_, task)| !task.is_finished());
        let busy: BTreeSet<NodeId> =
            running.iter().flat_map(|(batch, _)| &batch.nodes).copied().collect();
        let mut due: BTreeMap<(Step, LeaseId), Vec<NodeId>> = BTreeMap::new();
        let mut awaits_agent = false;
        let may_run = leads && !is_held(&hooks.config, &view);
        for (lease, step, node) in
            Commerce::awaited_steps(&view).filter(|(.., node)| may_run && !busy.contains(node))
        {
            let has_private_files = |node| {
                hooks
                    .leader
                    .leading()
                    .is_none_or(|own| own.sessions.may_have_private_files(&view, node))
            };
            if step == Step::HandOver && view.nodes().get(node).is_some_and(has_private_files) {
                awaits_agent = true;
            } else {
                due.entry((step, lease)).or_default().push(node);
            }
        }
        // Hand-backs go first, because gangs may wait for them.
        for ((step, lease), nodes) in due.into_iter().rev().take(AT_ONCE - running.len()) {
            let batch = Batch { lease, step, nodes };
            running.push((batch.clone(), tasks.spawn(until_done(hooks.clone(), batch))));
        }
        drop(view);
        sleep(LOOK).await;
        tokio::select! {
            changed = views.changed() => if changed.is_err() { return },
            changed = leadership.changed() => if changed.is_err() { return },
            Some(_) = tasks.join_next() => {}
            // Heartbeats do not change the state.
            () = sleep(LOOK), if awaits_agent => {}
        }
    }
}

/// Whether the hooks wait for an operator after a restore or its reversal. Without hooks, there is no outside effect
/// to hold back.
pub(super) fn is_held(config: &Config, view: &Cluster) -> bool {
    (Commerce::holds_lease_hooks(view) || incarnation::is_undoing(config))
        && (config.hand_over.is_some() || config.hand_back.is_some() || config.partitions.is_some())
}

/// The pause before a hook runs again, after this many earlier failures.
pub(super) fn backoff(failures: u32) -> Duration {
    PAUSE * (1 << failures.min(5))
}

async fn until_done(hooks: Arc<Hooks>, batch: Batch) {
    for tries in 0.. {
        // A leader that was replaced must not wipe a node that has its next owner by now.
        let Ok(view) = hooks.log.read().await else { return };
        let nodes = batch.waiting(&view);
        let Some(lease) = view.commerce().leases().get(batch.lease).filter(|_| !nodes.is_empty())
        else {
            return;
        };
        let (setting, program, limit_ms) = match batch.step {
            Step::HandOver => {
                ("hand_over", &hooks.config.hand_over, view.commerce().market().rules.hand_over_ms)
            }
            Step::HandBack => ("hand_back", &hooks.config.hand_back, lease.hand_back_ms),
        };
        let (done, error) = match program {
            Some(program) => call(program, &input(&view, &batch, &nodes), limit_ms, &nodes).await,
            None if shared_settings::is_set_elsewhere(&hooks.log, &view, setting) => (
                Vec::new(),
                Some(format!(
                    "the leader's serve.toml lacks `{setting}`, which other replicas have"
                )),
            ),
            None => (
                nodes.iter().filter(|node| is_empty(&view, node)).map(|node| node.id).collect(),
                None,
            ),
        };
        let (step, lease) = (batch.step, batch.lease);
        if let Some(error) = &error {
            hooks.failed_commands.fetch_add(1, Relaxed);
            tracing::warn!(%lease, "{} failed; retrying: {error}", step.as_str());
        }
        // The other nodes get a batch of their own, so that these can go on to their next command.
        let (is_done, has_failed) = (!done.is_empty(), error.is_some());
        drop(view);
        if has_failed || is_done {
            let command = Command::Trade(Box::new(Trade::Handed { lease, step, done, error }));
            if hooks.log.propose(&Principal::own("leader"), None, command).await.is_ok() && is_done
            {
                return;
            }
        }
        sleep(backoff(if has_failed { tries } else { 0 })).await;
    }
}

/// Without a command to clean it, a node is back only when its agent has said that the buyer's tasks are gone.
fn is_empty(view: &Cluster, node: &Node) -> bool {
    desired_tasks(view, node.id).is_empty()
        && node.sold.as_ref().is_none_or(|tenure| tenure.live_ssh().is_none())
}

/// The nodes that are done: all, or those whose names a command has printed that has failed. Then also why it has.
pub(super) async fn call(
    program: &str,
    input: &str,
    limit_ms: u64,
    nodes: &[&Node],
) -> (Vec<NodeId>, Option<String>) {
    let mut printed = Vec::new();
    let error =
        hooks::run(program, input, Duration::from_millis(limit_ms), Some(&mut printed)).await.err();
    let printed = String::from_utf8_lossy(&printed);
    let named: BTreeSet<&str> = printed
        .split_inclusive('\n')
        .filter_map(|line| line.strip_prefix("done ")?.strip_suffix('\n'))
        .collect();
    let done = nodes.iter().filter(|node| error.is_none() || named.contains(&*node.name));
    (done.map(|node| node.id).collect(), error.map(|error| format!("{error:#}")))
}

/// The JSON that a command reads.
fn input(view: &Cluster, batch: &Batch, nodes: &[&Node]) -> String {
    let rails: BTreeMap<&String, Option<u8>> =
        view.fabric().leafs.iter().map(|leaf| (&leaf.name, leaf.rail)).collect();
    let node = |node: &&Node| {
        let record = &view.fabric().nodes[view.index().node_record(view.pos_of(node.id)?)];
        let ports: Vec<_> = record
            .leafs
            .iter()
            .map(|leaf| json!({ "leaf": leaf, "rail": rails.get(leaf) }))
            .collect();
        Some(
            json!({ "name": node.name, "addr": node.addr, "labels": record.labels, "ports": ports }),
        )
    };
    let lease = view.commerce().leases().get(batch.lease).expect("the caller looked it up");
    let all = json!({
        "step": batch.step.as_str(),
        "lease": lease.original().0,
        "tenant": lease.tenant,
        "kind": lease.kind.as_str(),
        "name": lease.labels.name,
        "tags": lease.labels.tags,
        "ssh_keys": lease.keys,
        "nodes": nodes.iter().filter_map(node).collect::<Vec<_>>(),
    });
    format!("{all}\n")
}
