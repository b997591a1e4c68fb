//! Runs the operator's repair command on the leader, which can reach a node's management controller even if the node is
//! down. The log records each start and each result, so a new leader runs the unfinished commands again.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use rowen_raft::task;
use rowen_state::{
    Cluster,
    command::Command,
    model::NodeId,
    scheduler::{
        care::{Care, RepairStage},
        nodes::Liveness,
    },
};
use serde_json::json;
use tokio::{task::JoinHandle, time::sleep};

use crate::{
    consensus::{incarnation, log::Log},
    convert::care,
    hooks,
    identity::principal::Principal,
    leader::state::Leader,
};

const PERIOD: Duration = Duration::from_millis(250);
/// Without a pause, a management controller that is briefly unavailable would use up all attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// A monitor that hangs in the driver never detaches, and its node needs the repair most.
const DETACH_LIMIT: Duration = Duration::from_secs(30);
/// Runs the command in `$0`, and kills its process group when the pipe on descriptor 2 closes.
const WATCHDOG: &str = r#"(read -r _ <&2; kill -KILL 0) >/dev/null & exec sh -c "$0" 2>&1"#;

/// A node, and the log index at which its repair began.
type Attempt = (NodeId, u64);

/// Repairs a node in the given state. Returns the error, if it failed. Dropping the future cancels the repair.
pub type RepairCommand =
    Arc<dyn Fn(Arc<Cluster>, NodeId) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// A running repair, which is canceled when this is dropped.
struct Running(JoinHandle<()>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Whether any replica has a repair command.
pub(crate) fn is_configured(view: &Cluster) -> bool {
    view.replicas().values().any(|replica| replica.settings.contains_key("repair"))
}

/// Runs as long as the replica does.
pub(crate) async fn run(leader: Arc<Leader>) {
    let Some(program) = leader.config.repair.clone() else { return std::future::pending().await };
    supervise(leader, Arc::new(move |view, id| Box::pin(execute(program.clone(), view, id)))).await;
}

/// Starts and cancels `command` as the state requires. Never returns.
pub(crate) async fn supervise(leader: Arc<Leader>, command: RepairCommand) {
    let mut running = BTreeMap::<Attempt, Running>::new();
    loop {
        sleep(PERIOD).await;
        let (view, leads) = (leader.log.view(), leader.log.replica.leadership().borrow().ready);
        let may_run = leads && !incarnation::is_undoing(&leader.config);
        let wanted: Vec<Attempt> = attempts(&view).filter(|_| may_run).collect();
        running.retain(|attempt, task| wanted.contains(attempt) && !task.0.is_finished());
        for attempt in wanted {
            running.entry(attempt).or_insert_with(|| {
                Running(task::spawn(repair(leader.clone(), command.clone(), attempt)))
            });
        }
        // After a restore, a node that looks empty may still be stopping tasks that the backup lacks.
        let is_stopping =
            |id| view.unknown_nodes().any(|node| node.id == id && node.liveness == Liveness::Up);
        let due: Vec<NodeId> =
            view.due_repairs().filter(|id| may_run && !is_stopping(*id)).collect();
        for node in due {
            propose(&leader.log, Care::BeginRepair(node)).await;
        }
    }
}

fn attempts(view: &Cluster) -> impl Iterator<Item = Attempt> {
    let active = view.repairs().filter(|(_, repair)| repair.stage == RepairStage::Repairing);
    active.map(|(node, repair)| (node, repair.index))
}

async fn repair(leader: Arc<Leader>, command: RepairCommand, (id, index): Attempt) {
    await_gpu_monitor(&leader, id).await;
    // A leader that was replaced must not reboot a node that is back in service.
    let Ok(view) = leader.log.read().await else { return };
    if !attempts(&view).any(|attempt| attempt == (id, index)) {
        return;
    }
    let error = command(view, id).await;
    if error.is_some() {
        sleep(RETRY_PAUSE).await;
    }
    while !propose(&leader.log, Care::EndRepair { node: id, index, error: error.clone() }).await {
        sleep(PERIOD).await;
    }
}

/// Waits until the node's agent has detached from the GPU driver, so that the command can reset a GPU.
async fn await_gpu_monitor(leader: &Leader, id: NodeId) {
    let stream = || leader.leading().and_then(|leading| leading.sessions.get(id));
    // The last heartbeat may be from an earlier pause.
    stream().inspect(|stream| stream.doubt_gpu_monitor());
    for _ in 0..DETACH_LIMIT.as_millis() / PERIOD.as_millis() {
        let Some(stream) = stream().filter(|stream| stream.monitors_gpus()) else { return };
        stream.update();
        drop(stream);
        sleep(PERIOD).await;
    }
}

/// Runs the operator's program for a node, and returns its error.
async fn execute(program: String, view: Arc<Cluster>, id: NodeId) -> Option<String> {
    let node = view.nodes().get(id).expect("a repair is removed with its node");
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
    let (watched, _alive) = match std::io::pipe() {
        Ok(pipe) => pipe,
        Err(error) => return Some(format!("cannot create a pipe: {error}")),
    };
    let mut shell = hooks::shell(WATCHDOG);
    shell.arg(program).stderr(std::os::fd::OwnedFd::from(watched));
    shell.env("ROWEN_NODE", &node.name).env("ROWEN_REPAIR_ATTEMPT", attempt.to_string());
    let (name, limit) =
        (node.name.clone(), Duration::from_millis(view.health_policy().repair.timeout_ms));
    drop(view);
    tracing::info!(node = name, attempt, "running the repair command");
    let mut printed = Vec::new();
    hooks::run_shell(shell, &format!("{input}\n"), limit, Some(&mut printed)).await.err().map(
        |error| {
            let printed = String::from_utf8_lossy(&printed);
            let last = printed.trim().lines().last().map(|line| format!(": {line:.300}"));
            tracing::warn!(node = name, "the repair command failed: {error:#}");
            format!("{error:#}{}", last.unwrap_or_default())
        },
    )
}

async fn propose(log: &Log, command: Care) -> bool {
    log.propose(&Principal::own("leader"), None, Command::Care(command)).await.is_ok()
}
