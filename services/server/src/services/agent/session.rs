//! Handles the messages of a registered agent. Reports that wait for the log never delay its heartbeats.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{StreamExt as _, stream::BoxStream};
use rowen_api::v1::{self, AgentMessage, agent_message::Kind};
use rowen_raft::task;
use rowen_state::{
    command::Command,
    commerce::partitions::PartitionCommand,
    model::{AllocationId, NodeId},
    scheduler::{
        care::Care,
        nodes::{TaskPhase, TaskReport},
    },
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;

use crate::{
    convert,
    identity::principal::Principal,
    leader::{
        agents::{Connection, Item, peers},
        leading::Leading,
        ports::port_report,
        progress::Reporter,
        requests::{Checkpoint, Heartbeat, Report, ToConfirm, ToLog},
        testimony::Testimony,
    },
    mutex::lock,
    server::Server,
    services::join,
    system_time::boot_ms,
};

/// The active and idle time of a node's running tasks is logged this often, or less often in a large cluster.
const BOOKING_MS: u64 = 60_000;
const BOOKING_MS_PER_NODE: u64 = 500;

/// The number of heartbeats, of reports and of other messages that one agent may have waiting.
const BUSY: usize = 32;

/// The messages of an agent.
pub(super) type Incoming = BoxStream<'static, Result<AgentMessage, Status>>;

/// One agent's stream, after its hello was accepted.
pub(super) struct Session {
    server: Arc<Server>,
    leading: Arc<Leading>,
    connection: Arc<Connection>,
    outgoing: mpsc::Sender<Item>,
    node: NodeId,
    name: String,
    boot_id: String,
    heartbeats: Arc<Semaphore>,
    reports: Arc<Semaphore>,
    /// Limits the other messages.
    busy: Arc<Semaphore>,
    /// A hash of the last report, and its number for as long as it waits for the log.
    last_report: (u128, Weak<AtomicU64>),
}

impl Session {
    pub(super) fn new(
        server: Arc<Server>,
        leading: Arc<Leading>,
        connection: Arc<Connection>,
        outgoing: mpsc::Sender<Item>,
        (name, boot_id): (String, String),
    ) -> Session {
        let [heartbeats, reports, busy] = [(); 3].map(|()| Arc::new(Semaphore::new(BUSY)));
        Session {
            server,
            leading,
            node: connection.node,
            connection,
            outgoing,
            name,
            boot_id,
            heartbeats,
            reports,
            busy,
            last_report: Default::default(),
        }
    }

    /// Handles `first` and all later messages. If this replica ends the stream, returns the last message for the agent,
    /// which would otherwise notice only when its heartbeats are not acknowledged.
    pub(super) async fn run(
        mut self,
        first: Option<Kind>,
        incoming: Incoming,
    ) -> Option<v1::Refused> {
        let (connection, outgoing) = (self.connection.clone(), self.outgoing.clone());
        let is_closed_here = tokio::select! {
            _ = self.serve(first, incoming) => false,
            () = outgoing.closed() => false,
            () = connection.closed.notified() => true,
        };
        connection.close();
        lock(&self.leading.swarms).disconnect(self.node, connection.number);
        self.leading.sessions.detach(&connection);
        tracing::info!(node = self.name, "agent detached");
        is_closed_here.then(|| come_again(&self.server))
    }

    /// Handles messages until the stream ends, or until the agent violates the protocol.
    async fn serve(&mut self, mut first: Option<Kind>, mut incoming: Incoming) -> Option<()> {
        // If an agent cannot open a connection for a log, its heartbeats wait behind the chunks. This is how long all
        // readers of the node's logs may delay them together.
        let Connection { heartbeat_ms, timing, .. } = *self.connection;
        let all = Duration::from_millis((3 * heartbeat_ms).min(timing.node_lease_ms / 3));
        let (mut patience, mut replicas, mut standbys) = (all, Vec::new(), Vec::new());
        loop {
            let kind = match first.take() {
                Some(kind) => kind,
                None => incoming.next().await?.ok()?.kind?,
            };
            let permit = self.busy.clone().acquire_owned();
            match kind {
                Kind::Hello(_) => return None,
                Kind::Heartbeat(heartbeat) => {
                    // Each heartbeat gives the readers only the time until the next one, so delays do not add up.
                    patience = (patience + Duration::from_millis(heartbeat_ms)).min(all);
                    self.heartbeat(&heartbeat);
                    let view = self.server.log.view();
                    if let Some(new) = join::new_replicas(&view, &self.name, &mut replicas) {
                        self.connection.send(new);
                    }
                    if let Some(new) =
                        join::new_standbys(&self.server, &view, &self.name, &mut standbys)
                    {
                        self.connection.send(new);
                    }
                }
                Kind::CacheOffers(offers) => {
                    peers::record(&self.leading, &self.server.log.view(), &self.connection, &offers)
                }
                Kind::PeerQuery(query) => {
                    peers::answer(&self.leading, &self.server.log.view(), &self.connection, &query)
                }
                Kind::SourceReport(report) => self.sources(report),
                Kind::Report(report) => self.report(report),
                Kind::Log(chunk) => self.connection.log_chunk(chunk, &mut patience).await,
                Kind::GpuHealth(health) => self.gpu_health(&health, permit.await.ok()?),
                Kind::PortHealth(health) => self.port_health(&health, permit.await.ok()?),
                Kind::WorkSaved(saved) => self.checkpoint(saved, permit.await.ok()?),
                Kind::CheckReport(report) => self.check_report(&report, permit.await.ok()?),
                Kind::StepExit(exit) => self.step_exit(&exit, permit.await.ok()?),
            }
        }
    }

    fn heartbeat(&self, heartbeat: &v1::Heartbeat) {
        if let Some(visit) = &heartbeat.visit {
            self.visit(visit);
            if visit.stage() == v1::VisitStage::Departed {
                return; // A rejected renewal would close the stream before the acknowledgment.
            }
        }
        self.measured(&heartbeat.measured);
        self.progress(&heartbeat.progress);
        self.connection.observe(heartbeat);
        let Ok(_permit) = self.heartbeats.clone().try_acquire_owned() else { return };
        let (connection, seq) = (self.connection.clone(), heartbeat.seq);
        let came = connection.came;
        let testimony =
            heartbeat.testimony.map(|said| Testimony { came, received_ms: boot_ms(), said });
        let heartbeat = Heartbeat { connection, seq, testimony, _permit };
        self.leading.heartbeats.push(ToConfirm::Heartbeat(heartbeat));
    }

    /// Queues a report for the log. Agents resend every report that is not acknowledged within a second. A slow log
    /// would fall further behind if it had to store those copies too.
    fn report(&mut self, mut report: v1::Report) {
        let seq = std::mem::take(&mut report.seq);
        let hash = xxhash_rust::xxh3::xxh3_128(&prost::Message::encode_to_vec(&report));
        if let Some(waiting) = self.last_report.1.upgrade().filter(|_| self.last_report.0 == hash) {
            return waiting.store(seq, Relaxed);
        }
        let Ok(_permit) = self.reports.clone().try_acquire_owned() else { return };
        let (node, seq, outgoing) = (self.node, Arc::new(seq.into()), self.outgoing.clone());
        self.last_report = (hash, Arc::downgrade(&seq));
        let tasks = report.tasks.iter().map(|task| convert::task_report(node, task)).collect();
        let report = Report { node, seq, tasks, outgoing, _permit };
        self.leading.reports.push(ToLog::Report(report));
    }

    /// Logs a new stage of a guest's visit. Every heartbeat repeats the stage, so only the last one is acknowledged.
    fn visit(&self, visit: &v1::Visit) {
        let report = crate::guests::visit_report(self.node, &self.boot_id, visit);
        if report.is_news(&self.server.log.view())
            && let Ok(permit) = self.busy.clone().try_acquire_owned()
        {
            let (server, connection) = (self.server.clone(), self.connection.clone());
            let written = self.write_down(Command::Visit(report), permit);
            task::spawn(async move {
                written.await;
                if server
                    .log
                    .view()
                    .nodes()
                    .get(connection.node)
                    .is_some_and(|node| node.is_absent())
                {
                    connection.send(v1::server_message::Kind::Departed(true));
                }
            });
        }
    }

    /// Logs the versions of a task's sources, unless another task was first. The agent repeats a report that is dropped.
    fn sources(&self, said: v1::SourceReport) {
        let report = convert::sources::report(self.node, said);
        if report.is_news(&self.server.log.view())
            && let Ok(permit) = self.busy.clone().try_acquire_owned()
        {
            task::spawn(self.write_down(Command::Sources(report), permit));
        }
    }

    fn step_exit(&self, exit: &v1::StepExit, permit: OwnedSemaphorePermit) {
        let view = self.server.log.view();
        let end = lock(&self.leading.step_exits).report(&view, self.node, exit, boot_ms());
        if let Some(end) = end {
            task::spawn(self.write_down(end, permit));
        }
    }

    /// Records the usage of running tasks. It is logged only when GPUs have become idle or busy.
    fn measured(&self, tasks: &[v1::TaskReport]) {
        if tasks.is_empty() {
            return;
        }
        let view = self.server.log.view();
        let (mut known, mut changed) = (Vec::new(), Vec::new());
        let period_ms = BOOKING_MS.max(BOOKING_MS_PER_NODE * view.nodes().len() as u64);
        let mut is_due = false;
        for report in tasks.iter().map(|task| convert::task_report(self.node, task)) {
            let own =
                view.allocations().get(report.allocation).filter(|own| own.epoch == report.epoch);
            let task = own.and_then(|own| own.tasks.get(report.rank as usize));
            let Some(task) = task.filter(|task| task.node == self.node && task.phase.up()) else {
                continue;
            };
            let usage = report.usage.as_deref().copied().unwrap_or_default();
            let booked_ms = task.usage.as_ref().map_or(0, |usage| usage.gpu_time.total_ms());
            let unbooked_ms = usage.gpu_time.total_ms().saturating_sub(booked_ms);
            let milli = own.map_or(0, |own| own.resources.taken_milli() * task.gpus.count());
            let has_new_idle_gpus =
                report.usage.is_some() && usage.idle_gpus.and(task.gpus) != task.idle_gpus();
            is_due |= has_new_idle_gpus || unbooked_ms > period_ms * u64::from(milli) / 1_000;
            if has_new_idle_gpus || unbooked_ms > 0 {
                // The phase Ready would claim that the probe passes, which a measurement does not show.
                let phase = TaskPhase::Running;
                changed.push(TaskReport { phase, instance: None, ..report.clone() });
            }
            known.push(report);
        }
        self.connection.keep_measured(known);
        // If the replica is busy now, the next measurement brings the change again.
        if is_due && let Ok(permit) = self.busy.clone().try_acquire_owned() {
            task::spawn(self.write_down(Command::Report(changed), permit));
        }
    }

    /// Records the progress of running tasks. Only a hang is logged.
    fn progress(&self, tasks: &[v1::TaskProgress]) {
        let Connection { node, number, heartbeat_ms, .. } = *self.connection;
        let from = Reporter { node, came: number, heartbeat_ms };
        for task in tasks {
            let view = self.server.log.view();
            let command = lock(&self.leading.progress).report(&view, from, task, boot_ms());
            if let Some(command) = command
                && let Ok(permit) = self.busy.clone().try_acquire_owned()
            {
                task::spawn(self.write_down(command, permit));
            }
        }
    }

    /// Logs changes in the health of GPUs. The agent resends the message periodically, so it is not acknowledged.
    fn gpu_health(&self, said: &v1::GpuHealth, permit: OwnedSemaphorePermit) {
        self.connection.observe_gpus(said);
        let view = self.server.log.view();
        let reports = convert::gpu_reports(&view, &self.name, said);
        if reports.is_empty() {
            return;
        }
        let command = Command::SetHealth(reports);
        tracing::warn!(node = self.name, ?command, "GPU health changed on this node");
        task::spawn(self.write_down(command, permit));
    }

    /// Writes changes of the node's rails and GUIDs to the log.
    fn port_health(&self, said: &v1::PortHealth, permit: OwnedSemaphorePermit) {
        let view = self.server.log.view();
        let reports = lock(&self.leading.ports).report(&view, self.node, &said.ports);
        let guids = port_report(self.node, &said.ports);
        // The list is empty while the ports are starting. If the replica is busy, the next report repeats the GUIDs.
        if !said.ports.is_empty()
            && guids.is_news(&view)
            && let Ok(permit) = self.busy.clone().try_acquire_owned()
        {
            task::spawn(
                self.write_down(Command::Partitions(PartitionCommand::Ports(guids)), permit),
            );
        }
        if !reports.is_empty() {
            tracing::warn!(node = self.name, ?reports, "link health changed on this node");
            task::spawn(self.write_down(Command::SetHealth(reports), permit));
        }
    }

    /// Queues a gang's checkpoint for the log, ahead of the exits that the agent reports afterward.
    fn checkpoint(&self, said: v1::WorkSaved, _permit: OwnedSemaphorePermit) {
        let view = self.server.log.view();
        let allocation = AllocationId(said.allocation);
        // A report that apply would ignore must not replace a valid one.
        let is_valid = view.allocations().get(allocation).is_some_and(|own| {
            own.owner.filler().is_none()
                && own.epoch == convert::epoch_from_proto(said.epoch)
                && view.tasks_at(own, self.node).any(|task| task.phase.live())
        });
        if is_valid {
            let command = convert::checkpoint(self.node, said);
            let checkpoint = Checkpoint { node: self.node, allocation, command, _permit };
            self.leading.reports.push(ToLog::Checkpoint(Box::new(checkpoint)));
        }
    }

    /// Logs the results of checks that have changed, and then acknowledges them.
    fn check_report(&self, report: &v1::CheckReport, permit: OwnedSemaphorePermit) {
        let (server, connection, view) =
            (self.server.clone(), self.connection.clone(), self.server.log.view());
        let (seq, principal) = (report.seq, Principal::agent(&self.name));
        let news = convert::care::check_report(&view, self.node, report);
        let news = news.filter(|report| view.is_news(report));
        task::spawn(async move {
            let _permit = permit;
            if let Some(report) = news {
                let command = Command::Care(Care::Report(report));
                let Ok(_) = server.log.propose(&principal, None, command).await else { return };
            }
            connection.push(Item::CheckAck(seq));
        });
    }

    /// Proposes a command in the agent's name. The agent does not wait for it.
    fn write_down(
        &self,
        command: Command,
        permit: OwnedSemaphorePermit,
    ) -> impl Future<Output = ()> + use<> {
        let (server, principal) = (self.server.clone(), Principal::agent(&self.name));
        async move {
            let _permit = permit;
            if let Err(status) = server.log.propose(&principal, None, command).await {
                let (node, why) = (principal.name, status.message());
                tracing::debug!(node, why, "cannot commit a command for an agent");
            }
        }
    }
}

/// Directs an agent to the leader, if that is known.
pub(super) fn not_leading(server: &Server) -> v1::Refused {
    let leadership = server.log.replica.leadership().borrow().clone();
    let leader = leadership.leader.filter(|_| !leadership.is_leader);
    v1::Refused {
        why: "this replica is not the leader".into(),
        leader: leader.map(|leader| leader.addr).unwrap_or_default(),
        ..Default::default()
    }
}

/// Directs an agent whose stream ends to the leader, which may still be this replica.
pub(super) fn come_again(server: &Server) -> v1::Refused {
    if !server.log.replica.leadership().borrow().ready {
        return not_leading(server);
    }
    let why = "the agent must register again".into();
    v1::Refused { why, leader: server.config.address(), ..Default::default() }
}
