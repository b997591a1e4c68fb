//! Runs the operator's repair command on the leader, which can reach a node's management controller even if the node is
//! down. The log records each start and each result, so a new leader runs the unfinished commands again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use rowen_state::{Care, Cluster, Command, NodeId, RepairStage};
use serde_json::json;
use tokio::{
    task::{AbortHandle, JoinSet},
    time::sleep,
};

use crate::{auth::principal::Principal, convert::care, hooks, server::Server};

const PERIOD: Duration = Duration::from_millis(250);
/// Without a pause, a management controller that is briefly unavailable would use up all attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Runs the command in `$0`, and kills its process group when the pipe on descriptor 2 closes.
const WATCHDOG: &str = r#"(read -r _ <&2; kill -KILL 0) >/dev/null & exec sh -c "$0" 2>&1"#;

/// A node, and the log index at which its repair began.
type Attempt = (NodeId, u64);

/// Whether any replica has a repair command.
pub(crate) fn is_configured(view: &Cluster) -> bool {
    view.replicas().values().any(|replica| replica.settings.contains_key("repair"))
}

/// Runs as long as the replica does.
pub(crate) async fn run(server: Arc<Server>) {
    let Some(program) = server.config.repair.clone() else { return std::future::pending().await };
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<Attempt, AbortHandle>::new());
    loop {
        sleep(PERIOD).await;
        let (view, leads) = (server.view(), server.replica.leadership().borrow().ready);
        let wanted: Vec<Attempt> = attempts(&view).filter(|_| leads).collect();
        running
            .iter()
            .filter(|(attempt, _)| !wanted.contains(attempt))
            .for_each(|(_, task)| task.abort());
        running.retain(|_, task| !task.is_finished());
        while tasks.try_join_next().is_some() {}
        for attempt in wanted {
            running
                .entry(attempt)
                .or_insert_with(|| tasks.spawn(repair(server.clone(), program.clone(), attempt)));
        }
        let due: Vec<NodeId> = view.due_repairs().filter(|_| leads).collect();
        for node in due {
            propose(&server, Care::BeginRepair(node)).await;
        }
    }
}

fn attempts(view: &Cluster) -> impl Iterator<Item = Attempt> {
    let active = view.repairs().filter(|(_, repair)| repair.stage == RepairStage::Repairing);
    active.map(|(node, repair)| (node, repair.index))
}

async fn repair(server: Arc<Server>, program: String, (id, index): Attempt) {
    // A leader that was replaced must not reboot a node that is back in service.
    let Ok(view) = server.read().await else { return };
    let is_wanted = attempts(&view).any(|attempt| attempt == (id, index));
    let Some(node) = view.nodes().get(id).filter(|_| is_wanted) else { return };
    let attempt = view.node_care().get(id).map_or(1, |row| row.attempts);
    let record = view.pos_of(id).map(|pos| &view.fabric().nodes[view.index().node_record(pos)]);
    let input = json!({
        "node": node.name,
        "addr": node.addr,
        "rack": record.map(|record| &record.rack),
        "labels": record.map(|record| &record.labels),
        "reason": node.reason,
        "attempt": attempt,
        "failing": care::node_health(&view, node).failing,
    });
    // The watchdog kills the command if this replica dies, because the next leader runs it again.
    let Ok((watched, _alive)) = std::io::pipe() else { return };
    let mut shell = hooks::shell(WATCHDOG);
    shell.arg(program).stderr(std::os::fd::OwnedFd::from(watched));
    shell.env("ROWEN_NODE", &node.name).env("ROWEN_REPAIR_ATTEMPT", attempt.to_string());
    let (name, limit) =
        (node.name.clone(), Duration::from_millis(view.health_policy().repair.timeout_ms));
    drop(view);
    tracing::info!(node = name, attempt, "running the repair command");
    let mut printed = Vec::new();
    let error = hooks::run_shell(shell, &format!("{input}\n"), limit, Some(&mut printed))
        .await
        .err()
        .map(|error| {
            let printed = String::from_utf8_lossy(&printed);
            let last = printed.trim().lines().last().map(|line| format!(": {line:.300}"));
            tracing::warn!(node = name, "the repair command failed: {error:#}");
            format!("{error:#}{}", last.unwrap_or_default())
        });
    if error.is_some() {
        sleep(RETRY_PAUSE).await;
    }
    while !propose(&server, Care::EndRepair { node: id, index, error: error.clone() }).await {
        sleep(PERIOD).await;
    }
}

async fn propose(server: &Server, command: Care) -> bool {
    server.propose(&Principal::own("leader"), None, Command::Care(command)).await.is_ok()
}
