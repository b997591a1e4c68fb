//! Tracks the agents that are connected to the leader, with one stream per node.
//!
//! Heartbeats use only their own [`Connection`], so they never wait for the table.

mod cache_keys;
mod cache_plan;
mod checks;
mod desired;
mod logs;
pub(crate) mod outgoing;
pub(crate) mod pacer;
pub(crate) mod peers;
mod private_files;
#[cfg(test)]
mod tests;
pub(crate) mod usage;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use rowen_api::v1::{
    BuyerAccess, Deadline, DiskStatus, Gpu, Heartbeat, HeartbeatAck, LogChunk, PeerAccess,
    ThrottledGpu, server_message::Kind,
};
use rowen_state::{
    Cluster,
    model::NodeId,
    scheduler::{
        nodes::{Node, NodeReport, TaskReport},
        timing::Timing,
    },
};
use rowen_tls::Certificate;
use tokio::sync::{Notify, mpsc};

use self::private_files::PrivateFiles;
use crate::{
    convert,
    leader::admission::{Admission, Handshake},
    mutex::lock,
};

/// The number of messages that may wait for one agent. Beyond that, its stream is closed, and the agent reconnects.
pub(crate) const QUEUE: usize = 256;

/// The table of streams.
pub(crate) struct Sessions(Mutex<Table>);

#[derive(Default)]
struct Table {
    is_closed: bool,
    admission: Admission,
    /// The number of hellos in this term.
    hellos: u64,
    /// The boot ID and the send time of each node's newest hello. The state lacks them if the agent has resumed.
    newest: BTreeMap<NodeId, (String, Option<u64>)>,
    nodes: BTreeMap<NodeId, Arc<Connection>>,
    /// The node from which each log is being read.
    reads: BTreeMap<u64, NodeId>,
    last_read: u64,
}

/// The stream of a registered agent.
pub(crate) struct Connection {
    pub(crate) node: NodeId,
    /// The position of the agent's hello among all hellos of this term.
    pub(crate) number: u64,
    /// [`Node::came`] at the time of the registration.
    pub(crate) came: u64,
    /// The last applied index at the time of the registration.
    registered: u64,
    /// The timing that the agent was given.
    pub(crate) timing: Timing,
    /// The interval between its heartbeats.
    pub(crate) heartbeat_ms: u64,
    pub(crate) machine: Machine,
    outgoing: mpsc::Sender<Item>,
    /// Whether an update is already queued.
    is_update_due: AtomicBool,
    pub(crate) closed: Notify,
    observed: Mutex<Observed>,
}

/// An entry in the queue of a stream.
pub(crate) enum Item {
    Message(Kind),
    /// The agent is registered with the leader that has this number. This also sends its first desired state.
    Registered(Weak<Connection>, u64),
    /// The node's desired state may have changed.
    Update,
    /// The pacer permits the update that it has delayed.
    Turn,
    /// Also triggers an update, for the changes that have no effect in the log, such as a new health policy.
    HeartbeatAck(HeartbeatAck),
    /// It is sent after the next update, because the agent launches tasks as soon as it receives it.
    CheckAck(u64),
}

/// The changing state of a connection.
#[derive(Default)]
struct Observed {
    /// The resource usage of the running tasks.
    measured: Vec<TaskReport>,
    throttled_gpus: Vec<ThrottledGpu>,
    gpu_watts: u32,
    /// When the GPUs of the running jobs were last reported, on the boot clock, and that report.
    gpu_activity: (u64, Vec<rowen_api::v1::GpuActivity>),
    private_files: PrivateFiles,
    cache_keys: cache_keys::CacheKeys,
    lacks_witnesses: bool,
    has_unkillable_task: bool,
    unlimited_shares: String,
    monitors_gpus: bool,
    has_gpu_monitor: bool,
    /// The distinct NVLink domains that the GPUs report.
    nvlink_domains: BTreeSet<String>,
    disk: Option<DiskStatus>,
    /// The index of the witness set, and the deadlines, in the last briefing.
    briefed: Option<(u64, Vec<Deadline>)>,
    /// The readers of logs, which notice the end of the stream when these are dropped.
    reads: BTreeMap<u64, mpsc::Sender<LogChunk>>,
}

/// The description of a machine in its agent's hello.
#[derive(Debug, Default)]
pub(crate) struct Machine {
    /// Identifies the agent's directory, and thus the machine.
    pub(crate) folder: String,
    pub(crate) hardware: Vec<Gpu>,
    /// Why the cores and memory of tasks are not limited. Empty if they are.
    pub(crate) unlimited: String,
    pub(crate) unenforced: Option<rowen_api::v1::UnenforcedLimits>,
    pub(crate) buyer_access: BuyerAccess,
    pub(crate) accounts: Option<rowen_api::v1::AccountPolicy>,
    pub(crate) runs_pods: bool,
    pub(crate) resolves_sources: bool,
    pub(crate) peer_access: Option<PeerAccess>,
    pub(crate) certificate: Option<Arc<Certificate>>,
}

impl Connection {
    /// `view` must contain the node's registration.
    pub(crate) fn new(
        view: &Cluster,
        (node, number, came): (NodeId, u64, u64),
        timing: Timing,
        machine: Machine,
        outgoing: mpsc::Sender<Item>,
    ) -> Arc<Connection> {
        Arc::new(Connection {
            node,
            number,
            came,
            registered: view.applied(),
            timing,
            heartbeat_ms: timing.heartbeat_interval_ms(view.nodes().len()),
            machine,
            outgoing,
            is_update_due: AtomicBool::new(false),
            closed: Notify::new(),
            observed: Mutex::default(),
        })
    }

    /// Queues an item, or closes the stream if the queue is full.
    pub(crate) fn push(&self, item: Item) -> bool {
        let pushed = self.outgoing.try_send(item);
        if let Err(mpsc::error::TrySendError::Full(_)) = pushed {
            tracing::warn!(node = %self.node, "an agent is not reading its messages; closing its connection");
            self.close();
        }
        pushed.is_ok()
    }

    pub(crate) fn send(&self, kind: Kind) -> bool {
        self.push(Item::Message(kind))
    }

    /// Makes the stream send the newest desired state as soon as the agent can take it.
    pub(crate) fn update(&self) {
        if !self.is_update_due.swap(true, SeqCst) {
            self.push(Item::Update);
        }
    }

    /// Ends the stream, so that the agent reconnects.
    pub(crate) fn close(&self) {
        self.closed.notify_one();
        lock(&self.observed).reads.clear();
    }

    /// Records the private files, witnesses, disk and throttled GPUs that a heartbeat reports.
    pub(crate) fn observe(&self, heartbeat: &Heartbeat) {
        let mut observed = lock(&self.observed);
        observed.private_files.observe(heartbeat);
        observed.lacks_witnesses = heartbeat.lacks_witnesses;
        observed.disk = heartbeat.disk;
        observed.unlimited_shares = heartbeat.unlimited_shares.chars().take(255).collect();
        observed.has_unkillable_task = heartbeat.has_unkillable_task;
        if !heartbeat.gpu_activity.is_empty() {
            observed.gpu_activity = (crate::system_time::boot_ms(), heartbeat.gpu_activity.clone());
        }
        observed.throttled_gpus.clone_from(&heartbeat.throttled_gpus);
        observed.gpu_watts = heartbeat.gpu_watts;
        observed.monitors_gpus = heartbeat.monitors_gpus;
        observed.has_gpu_monitor |= heartbeat.monitors_gpus;
    }

    /// Records the NVLink domains in a report on the node's GPUs.
    pub(crate) fn observe_gpus(&self, health: &rowen_api::v1::GpuHealth) {
        let domains = health.gpus.iter().take(64).filter(|gpu| !gpu.nvlink_domain.is_empty());
        lock(&self.observed).nvlink_domains =
            domains.map(|gpu| format!("{:.64}", gpu.nvlink_domain)).collect();
    }

    /// Assumes until the next heartbeat that a GPU monitor that has ever been attached is attached again.
    pub(crate) fn doubt_gpu_monitor(&self) {
        let mut observed = lock(&self.observed);
        observed.monitors_gpus = observed.has_gpu_monitor;
    }

    /// Whether the agent's GPU monitor was attached to the driver at the last heartbeat.
    pub(crate) fn monitors_gpus(&self) -> bool {
        lock(&self.observed).monitors_gpus
    }

    /// Sends the node's briefing if it has changed. A view from before the registration is ignored, because it may
    /// contain witnesses that the agent was told to discard.
    pub(crate) fn brief(&self, view: &Cluster, node: &Node) {
        if self.came != node.came || view.applied() < self.registered {
            return;
        }
        let set = node.witnessing.next.as_ref().unwrap_or(&node.witnessing.saved);
        let news = (set.index, convert::deadlines(view, node));
        let mut observed = lock(&self.observed);
        if observed.briefed.as_ref() != Some(&news) {
            let briefing = Kind::Briefing(convert::briefing(view, set, news.1.clone()));
            observed.briefed =
                self.outgoing.try_send(Item::Message(briefing)).is_ok().then_some(news);
        }
    }
}

impl Sessions {
    pub(super) fn new(fence: u64) -> Sessions {
        // The IDs of reads start with the leader's number, so that a late agent cannot answer another leader's request.
        Sessions(Mutex::new(Table { last_read: fence << 32, ..Table::default() }))
    }

    /// The stream of a node, if its agent is connected.
    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Connection>> {
        self.table().nodes.get(&node).cloned()
    }

    /// The number of connected agents.
    pub(crate) fn count(&self) -> usize {
        self.table().nodes.len()
    }

    /// Ends all streams, so that the agents look for the new leader.
    pub(crate) fn close(&self) {
        let closed = Table { is_closed: true, ..Table::default() };
        let table = std::mem::replace(&mut *self.table(), closed);
        table.nodes.values().for_each(|connection| connection.close());
    }

    /// Lets an agent register now, or returns the number of milliseconds that it must wait.
    pub(crate) fn admit(
        &self,
        node: NodeId,
        now_ms: u64,
        per_s: Option<u64>,
    ) -> Result<Handshake, u64> {
        self.table().admission.begin(node, now_ms, per_s)
    }

    /// Records a hello, and returns its number. Returns `None` if the agent has already sent a newer hello.
    pub(crate) fn number_hello(&self, report: &NodeReport) -> Option<u64> {
        let mut table = self.table();
        table.is_newest(report).then_some(())?;
        table.newest.insert(report.node, (report.boot_id.clone(), report.said_ms));
        table.hellos += 1;
        Some(table.hellos)
    }

    /// Calls `act` unless the agent has sent a newer hello. No hello is recorded until `act` has returned.
    pub(crate) fn if_newest<T>(
        &self,
        report: NodeReport,
        act: impl FnOnce(NodeReport) -> T,
    ) -> Option<T> {
        let table = self.table();
        table.is_newest(&report).then(|| act(report))
    }

    /// Adds a stream, and closes the node's previous one. Fails if the term is over, or if the node has a newer stream.
    pub(crate) fn attach(&self, new: &Arc<Connection>) -> bool {
        let mut table = self.table();
        let is_newer =
            |other: &Arc<Connection>| (other.came, other.number) > (new.came, new.number);
        if table.is_closed || table.nodes.get(&new.node).is_some_and(is_newer) {
            return false;
        }
        table.nodes.insert(new.node, new.clone()).iter().for_each(|older| older.close());
        true
    }

    /// Removes a stream, unless a newer one has replaced it.
    pub(crate) fn detach(&self, ended: &Connection) {
        let mut table = self.table();
        if table.nodes.get(&ended.node).is_some_and(|one| one.number == ended.number) {
            table.nodes.remove(&ended.node);
        }
    }

    /// The state of each connected node's disk, if its agent reports that.
    pub(crate) fn disks(&self) -> Vec<(NodeId, DiskStatus)> {
        let disk = |one: &Arc<Connection>| Some((one.node, lock(&one.observed).disk?));
        self.table().nodes.values().filter_map(disk).collect()
    }

    /// The nodes whose agents reach too few of their witnesses.
    pub(crate) fn lacking_witnesses(&self) -> Vec<NodeId> {
        self.nodes_with(|observed| observed.lacks_witnesses)
    }

    /// The nodes on which a task has survived SIGKILL.
    pub(crate) fn with_unkillable_tasks(&self) -> Vec<NodeId> {
        self.nodes_with(|observed| observed.has_unkillable_task)
    }

    /// Each connected node with each NVLink domain that its GPUs report.
    pub(crate) fn nvlink_domains(&self) -> Vec<(NodeId, String)> {
        let mut all = Vec::new();
        for one in self.table().nodes.values() {
            let observed = lock(&one.observed);
            all.extend(observed.nvlink_domains.iter().map(|domain| (one.node, domain.clone())));
        }
        all
    }

    /// Whether a node's agent reaches too few of its witnesses.
    pub(crate) fn lacks_witnesses(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|one| lock(&one.observed).lacks_witnesses)
    }

    /// Whether provisioning a node for its lease has to wait for the deletion of private files.
    pub(crate) fn may_have_private_files(&self, view: &Cluster, node: &Node) -> bool {
        let files = self.get(node.id).map(|one| lock(&one.observed).private_files);
        private_files::may_be_present(files, view, node)
    }

    /// The certificates of the agents that are connected.
    pub(crate) fn certificates(&self) -> Vec<Arc<Certificate>> {
        self.table().nodes.values().filter_map(|one| one.machine.certificate.clone()).collect()
    }

    /// Whether buyers would be root, for each node whose agent is connected.
    pub(crate) fn buyer_access(&self) -> BTreeMap<NodeId, BuyerAccess> {
        self.table().nodes.iter().map(|(node, one)| (*node, one.machine.buyer_access)).collect()
    }

    /// For 0.6.0: the connected agents of that release.
    pub(crate) fn without_account_policy(&self) -> Vec<(NodeId, BuyerAccess)> {
        let table = self.table();
        let earlier = table.nodes.values().filter(|one| one.machine.accounts.is_none());
        earlier.map(|one| (one.node, one.machine.buyer_access)).collect()
    }

    /// Whether each connected agent can run Kubernetes pods.
    pub(crate) fn runs_pods(&self) -> BTreeMap<NodeId, bool> {
        self.table().nodes.iter().map(|(node, one)| (*node, one.machine.runs_pods)).collect()
    }

    /// Whether an agent with another directory is connected as this node.
    pub(crate) fn is_anothers(&self, node: NodeId, folder: &str) -> bool {
        self.get(node).is_some_and(|one| one.machine.folder != folder)
    }

    /// Sends a message only if the agent's queue is at most half full, so that clients cannot make it overflow.
    pub(crate) fn offer(&self, node: NodeId, kind: Kind) -> bool {
        self.get(node).is_some_and(|one| one.outgoing.capacity() > QUEUE / 2 && one.send(kind))
    }

    /// The GPUs that the agent found when it connected, and why it does not limit its tasks.
    pub(crate) fn machine(
        &self,
        node: NodeId,
    ) -> (Vec<Gpu>, String, Option<rowen_api::v1::UnenforcedLimits>) {
        let Some(one) = self.get(node) else { return Default::default() };
        let (mut unlimited, mut unenforced) =
            (one.machine.unlimited.clone(), one.machine.unenforced.clone());
        let shares = lock(&one.observed).unlimited_shares.clone();
        if !shares.is_empty() {
            unlimited +=
                &format!("{}shares: {shares}", if unlimited.is_empty() { "" } else { "; " });
            unenforced.get_or_insert_default().shares = shares;
        }
        (one.machine.hardware.clone(), unlimited, unenforced)
    }

    fn nodes_with(&self, condition: fn(&Observed) -> bool) -> Vec<NodeId> {
        let table = self.table();
        let matching = table.nodes.values().filter(|one| condition(&lock(&one.observed)));
        matching.map(|one| one.node).collect()
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.0)
    }
}

impl Table {
    fn is_newest(&self, report: &NodeReport) -> bool {
        self.newest.get(&report.node).is_none_or(|(boot_id, said_ms)| {
            *boot_id != report.boot_id || report.said_ms.is_none() || report.said_ms >= *said_ms
        })
    }
}
