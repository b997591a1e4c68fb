//! `AgentService`: the stream between the leader and the agent of a node.

use std::{sync::Arc, time::Duration};

use futures::{Stream, StreamExt};
use rowen_api::{
    AGENT_PROTOCOL,
    v1::{self, AgentMessage, ServerMessage, agent_message, server_message},
};
use rowen_raft::task;
use rowen_state::{
    Allocation, AllocationId, Cluster, Command, Feature, Liveness, NodeId, Owner, Timing,
};
use rowen_tls::Certificate;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tonic::{Code, Request, Response, Status, Streaming};

use super::shared::{Answers, answers};
use crate::{
    accept::Caller,
    auth::principal::Principal,
    consensus::timing,
    convert,
    leader::{
        self, Renewal, Verdict,
        admission::enough_per_s,
        agents::{Machine, QUEUE},
        bridges::Bridge,
        clock::boot_ms,
        progress::Reporter,
        reports::{self, Report},
        testimony::Testimony,
    },
    server::Server,
};

/// How long a new stream may take to bring the agent's hello.
const HELLO_LIMIT: Duration = Duration::from_secs(10);
/// How many messages of one agent are handled at once.
const BUSY: usize = 32;
/// Least time between two log entries that say that a gang has saved its work.
const CHECKPOINT_MS: u64 = 10_000;

/// The service. All clones share their state.
#[derive(Clone)]
pub(crate) struct AgentApi {
    server: Arc<Server>,
    renewals: mpsc::Sender<Renewal>,
    reports: mpsc::Sender<Report>,
}

impl AgentApi {
    /// Also starts the task that puts the reports of all agents into the log. It ends when the last clone is dropped.
    pub(crate) fn new(server: Arc<Server>, renewals: mpsc::Sender<Renewal>) -> Self {
        let (reports, sent) = mpsc::channel(reports::WAITING);
        task::spawn(reports::run(server.clone(), sent));
        AgentApi { server, renewals, reports }
    }

    /// Serves an agent's stream. The agent has to be sent what arrives at the receiver. If it has a `certificate`, it may
    /// speak only for the node that this names.
    pub(crate) fn serve(
        &self,
        mut incoming: impl Incoming,
        certificate: Option<Arc<Certificate>>,
    ) -> mpsc::Receiver<Result<ServerMessage, Status>> {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let AgentApi { server, renewals, reports } = self.clone();
        task::spawn(async move {
            let first = tokio::time::timeout(HELLO_LIMIT, incoming.next()).await;
            let Ok(Some(Ok(AgentMessage { kind: Some(agent_message::Kind::Hello(hello)) }))) =
                first
            else {
                return;
            };
            let only = certificate.as_ref().map(|own| &own.identity.name);
            if let Some(only) = only.filter(|only| **only != hello.node) {
                let why = format!(
                    "the certificate belongs to agent/{only}; issue a certificate for agent/{}",
                    hello.node
                );
                let what = format!("speak for node {:.64}", hello.node);
                server.audit.denied(format!("agent/{only}"), what);
                send(&sender, server_message::Kind::Refused(refused(why, true))).await;
                return;
            }
            match Session::begin(server, renewals, reports, sender.clone(), (hello, certificate))
                .await
            {
                Ok(session) => session.run(incoming).await,
                Err(refused) => {
                    if refused.retry_after_ms == 0 {
                        tracing::info!(why = refused.why, "an agent was refused");
                    }
                    send(&sender, server_message::Kind::Refused(refused)).await;
                }
            }
        });
        receiver
    }
}

type Outgoing = mpsc::Sender<Result<ServerMessage, Status>>;

#[tonic::async_trait]
impl v1::agent_service_server::AgentService for AgentApi {
    type AttachStream = Answers<ServerMessage>;

    async fn attach(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let caller = request.extensions().get::<Caller>();
        let certificate = caller.and_then(|caller| caller.certificate.clone());
        Ok(Response::new(answers(self.serve(request.into_inner(), certificate))))
    }

    type BridgeStream = Answers<v1::BridgeMessage>;

    async fn bridge(
        &self,
        request: Request<Streaming<v1::BridgeMessage>>,
    ) -> Result<Response<Self::BridgeStream>, Status> {
        let certificate =
            request.extensions().get::<Caller>().and_then(|caller| caller.certificate.clone());
        let (mut incoming, (outgoing, receiver)) = (request.into_inner(), mpsc::channel(4));
        if let Some(v1::bridge_message::Kind::Ticket(ticket)) =
            incoming.message().await?.and_then(|first| first.kind)
        {
            let node = certificate.as_ref().map(|own| own.identity.name.as_str());
            self.server.bridges.arrive(ticket, node, Bridge { incoming, outgoing });
        }
        Ok(Response::new(answers(receiver)))
    }

    /// Takes a log that was asked for, on a connection of its own.
    async fn send_log(
        &self,
        request: Request<Streaming<v1::LogChunk>>,
    ) -> Result<Response<v1::SendLogResponse>, Status> {
        let caller = request.extensions().get::<Caller>();
        let certificate = caller.and_then(|caller| caller.certificate.clone());
        let mut chunks = request.into_inner();
        let done = Ok(Response::new(v1::SendLogResponse {}));
        let Some(first) = chunks.message().await? else { return done };
        let (server, read) = (&self.server, first.read);
        let Some(node) = server.sessions.node_of(read) else { return done }; // the reader has gone
        let name = convert::node_name(&server.view(), node);
        if let Some(own) = certificate.filter(|own| own.identity.name != name) {
            let (own, what) =
                (format!("agent/{}", own.identity.name), format!("send logs of {name}"));
            server.audit.denied(own, what);
            return Err(Status::permission_denied("this log was requested from a different node"));
        }
        let chunks = futures::stream::iter([Ok(first)]).chain(chunks);
        server.sessions.log_chunks(node, read, chunks).await;
        done
    }
}

/// The messages of an agent.
pub(crate) trait Incoming:
    Stream<Item = Result<AgentMessage, Status>> + Send + Unpin + 'static
{
}

impl<S: Stream<Item = Result<AgentMessage, Status>> + Send + Unpin + 'static> Incoming for S {}

/// One agent's stream, after its hello was accepted.
struct Session {
    server: Arc<Server>,
    renewals: mpsc::Sender<Renewal>,
    reports: mpsc::Sender<Report>,
    outgoing: Outgoing,
    node: NodeId,
    name: String,
    /// The leader's number, which goes with every message to the agent: see [`Server::fence`].
    fence: u64,
    /// Log index of the entry that says that this agent has connected.
    came: u64,
    /// The timing that the agent was given when it connected.
    timing: Timing,
    /// The agent can be a witness, but the cluster version could not record that when it connected.
    registers_later: bool,
    /// Limits how many of its messages are handled at once.
    busy: Arc<Semaphore>,
    /// Resolves when this replica has to end the stream.
    cut: oneshot::Receiver<()>,
}

impl Session {
    async fn begin(
        server: Arc<Server>,
        renewals: mpsc::Sender<Renewal>,
        reports: mpsc::Sender<Report>,
        outgoing: Outgoing,
        (hello, certificate): (v1::Hello, Option<Arc<Certificate>>),
    ) -> Result<Session, v1::Refused> {
        let fence = lead(&server, &hello)?;
        let view = server.view();
        let Some(node) = view.node_named(&hello.node).map(|node| node.id) else {
            // The agent may try again: an operator may be about to add the node.
            return Err(until_mended(format!(
                "the fabric has no node {}; add it with `rowen fabric set`, or correct --node; to join again \
                 with a token, delete `tls` in the agent's --dir",
                hello.node
            )));
        };
        let row = view.nodes().get(node).filter(|row| row.liveness == Liveness::Up);
        if let Some(row) = row
            && server.sessions.is_anothers(node, &hello.folder)
        {
            return Err(until_mended(format!(
                "an agent on {} is already registered as {}; give each machine a unique node \
                 name, or stop that agent",
                row.addr, hello.node
            )));
        }
        let report =
            convert::node_report(node, &hello).map_err(|error| refused(error.to_string(), true))?;
        admit(&server, &view, node)?;
        let timing = timing::in_force(&server, &view);
        if !matches!(renew(&renewals, None, timing, None).await, Verdict::Confirmed { .. }) {
            return Err(not_leading(&server));
        }
        if outgoing.is_closed() {
            // The agent did not wait for the answer, and will say hello again on another stream.
            return Err(refused("the agent disconnected".into(), false));
        }
        let view = server.view();
        server.clock.catch_up(view.now_ms(), hello.cluster_ms);
        let witnessing = view.nodes().get(node).map(|row| &row.witnessing);
        let registers_later = report.witness.is_some() && !view.has(Feature::Witnesses);
        let welcome = v1::Welcome {
            saved_witnesses: witnessing.and_then(|of| convert::witness_set_id(&view, &of.saved)),
            next_witnesses: witnessing
                .and_then(|of| convert::witness_set_id(&view, of.next.as_ref()?)),
            term: fence,
            node_lease_ms: timing.node_lease_ms,
            heartbeat_ms: timing.heartbeat_ms,
            kill_ms: timing.kill_ms,
            hears_gpu_health: true,
            accepts_port_health: true,
            hears_checkpoints: true,
            tells_revoked: true,
            takes_logs: true,
        };
        send(&outgoing, server_message::Kind::Welcome(welcome)).await;
        let came = match server
            .propose(&Principal::agent(&hello.node), None, Command::NodeUp(report))
            .await
        {
            Ok(done) => done.index,
            Err(status) if status.code() == Code::FailedPrecondition => {
                return Err(until_mended(status.message().to_owned()));
            }
            Err(status) => return Err(refused(status.message().to_owned(), false)),
        };
        let stream = (fence, node, came);
        let machine = Machine {
            folder: hello.folder.clone(),
            hardware: hello.gpus.clone(),
            unlimited: hello.unlimited.clone(),
            takes_texts: hello.takes_texts,
            runs_checks: hello.runs_checks,
            has_sessions: hello.has_sessions,
            buyer_access: hello.buyer_access(),
            certificate,
        };
        let Some(cut) = server.sessions.attach(stream, outgoing.clone(), machine) else {
            return Err(not_leading(&server));
        };
        // Before the stream was attached, the leader's loop could not send this node anything.
        leader::push(&server, &server.view(), [node], fence);
        tracing::info!(node = hello.node, "agent attached");
        let busy = Arc::new(Semaphore::new(BUSY));
        let name = hello.node;
        Ok(Session {
            server,
            renewals,
            outgoing,
            reports,
            node,
            name,
            fence,
            came,
            timing,
            registers_later,
            busy,
            cut,
        })
    }

    async fn run(mut self, mut incoming: impl Incoming) {
        let (mut cut, outgoing) =
            (std::mem::replace(&mut self.cut, oneshot::channel().1), self.outgoing.clone());
        tokio::select! {
            () = self.serve(&mut incoming) => {}
            () = outgoing.closed() => {}
            _ = &mut cut => {
                // Without this message the agent would notice only when its heartbeats stay unanswered.
                let again = come_again(&self.server);
                let _ = outgoing.try_send(Ok(ServerMessage { kind: Some(again) }));
            }
        }
        self.server.sessions.detach(self.node, self.came);
        tracing::info!(node = self.name, "agent detached");
    }

    /// Handles messages until the stream ends, or until the agent sends what it must not.
    async fn serve(&self, incoming: &mut impl Incoming) {
        // Heartbeats wait behind pieces of logs. This is how long all readers of the node's logs may delay them
        // together. A reader that has not taken a piece by then loses that log.
        let Timing { heartbeat_ms, node_lease_ms, .. } = self.timing;
        let all = Duration::from_millis((3 * heartbeat_ms).min(node_lease_ms / 3));
        let mut patience = all;
        let mut ports_match = true;
        let mut replicas = Vec::new();
        while let Some(Ok(AgentMessage { kind: Some(kind) })) = incoming.next().await {
            // If an agent sends more than this replica handles at once, its stream fills up, and it has to wait.
            let Ok(permit) = self.busy.clone().acquire_owned().await else { return };
            match kind {
                agent_message::Kind::Hello(_) => return,
                agent_message::Kind::Heartbeat(heartbeat) => {
                    // With each heartbeat the readers get as much time as passes until the next one. So delays do not
                    // add up.
                    patience = (patience + Duration::from_millis(heartbeat_ms)).min(all);
                    self.measured(&heartbeat.measured);
                    self.progress(&heartbeat.progress);
                    self.server.sessions.observe(self.node, &heartbeat);
                    self.heartbeat(heartbeat, permit);
                    if let Some(new) =
                        super::join::new_replicas(&self.server, &self.name, &mut replicas)
                    {
                        send(&self.outgoing, new).await;
                    }
                }
                agent_message::Kind::Report(report) => self.report(report, permit).await,
                agent_message::Kind::Log(chunk) => {
                    self.server.sessions.log_chunk(self.node, chunk, &mut patience).await;
                }
                agent_message::Kind::GpuHealth(said) => self.gpu_health(&said, permit),
                agent_message::Kind::PortHealth(said) => {
                    self.port_health(&said, &mut ports_match, permit)
                }
                agent_message::Kind::WorkSaved(said) => self.checkpoint(said, permit),
                agent_message::Kind::CheckReport(report) => self.check_report(&report, permit),
                agent_message::Kind::StepExit(exit) => {
                    let end = crate::lock(&self.server.step_exits).report(
                        &self.server.view(),
                        self.node,
                        &exit,
                        boot_ms(),
                    );
                    if let Some(end) = end {
                        task::spawn(self.write_down(end, permit));
                    }
                }
            }
        }
    }

    /// Acknowledges a heartbeat, but only after a majority of the replicas has confirmed that this one leads.
    fn heartbeat(&self, heartbeat: v1::Heartbeat, permit: OwnedSemaphorePermit) {
        let (renewals, outgoing, server) =
            (self.renewals.clone(), self.outgoing.clone(), self.server.clone());
        let (node, fence, came, timing) = (self.node, self.fence, self.came, self.timing);
        if self.registers_later && server.view().has(Feature::Witnesses) {
            return server.sessions.detach(node, came);
        }
        let testimony =
            heartbeat.testimony.map(|said| Testimony { came, received_ms: boot_ms(), said });
        task::spawn(async move {
            let _permit = permit;
            let (leader_ms, cluster_ms) =
                match renew(&renewals, Some(node), timing, testimony).await {
                    Verdict::Confirmed { leader_ms, cluster_ms } => (leader_ms, cluster_ms),
                    Verdict::Unconfirmed => return, // the agent looks for the leader when it gets no answer
                    Verdict::ComeAgain => return server.sessions.detach(node, came),
                };
            let view = server.view();
            let revoked = view.revoked_replicas();
            let ack = v1::HeartbeatAck {
                seq: heartbeat.seq,
                term: fence,
                revoked,
                leader_ms,
                cluster_ms,
            };
            send(&outgoing, server_message::Kind::HeartbeatAck(ack)).await;
            server.sessions.send_checks(&view, node);
            let behind =
                view.nodes().get(node).is_some_and(|row| row.generation > heartbeat.generation);
            // An earlier message was lost, or a lease has taken an idle node, whose tasks did not change.
            if behind || (heartbeat.has_private_files && convert::is_for_buyer(&view, node)) {
                leader::push(&server, &view, [node], fence);
            }
        });
    }

    /// Keeps what running tasks have used. It goes into the log only when GPUs have become idle, or are used again.
    fn measured(&self, tasks: &[v1::TaskReport]) {
        if tasks.is_empty() {
            return;
        }
        let view = self.server.view();
        let (mut known, mut changed) = (Vec::new(), Vec::new());
        for report in tasks.iter().map(|task| convert::task_report(self.node, task)) {
            let own =
                view.allocations().get(report.allocation).filter(|own| own.epoch == report.epoch);
            let task = own.and_then(|own| own.tasks.get(report.rank as usize));
            let Some(task) = task.filter(|task| task.node == self.node && task.phase.up()) else {
                continue;
            };
            if report
                .usage
                .as_ref()
                .is_some_and(|usage| usage.idle_gpus.and(task.gpus) != task.idle_gpus())
            {
                // A measurement says nothing of the probe. With the phase Ready it would say that the probe passes.
                let phase = rowen_state::TaskPhase::Running;
                changed.push(rowen_state::TaskReport { phase, instance: None, ..report.clone() });
            }
            known.push(report);
        }
        self.server.sessions.keep_measured(self.node, known);
        // If the replica is busy now, the next measurement brings the change again.
        if !changed.is_empty()
            && view.has(Feature::TaskUsage)
            && let Ok(permit) = self.busy.clone().try_acquire_owned()
        {
            task::spawn(self.write_down(Command::Report(changed), permit));
        }
    }

    /// Keeps the progress of running tasks. Only a hang goes into the log.
    fn progress(&self, tasks: &[v1::TaskProgress]) {
        let from =
            Reporter { node: self.node, came: self.came, heartbeat_ms: self.timing.heartbeat_ms };
        for task in tasks {
            if let Some(command) =
                self.server.sessions.keep_progress(&self.server.view(), from, task)
                && let Ok(permit) = self.busy.clone().try_acquire_owned()
            {
                task::spawn(self.write_down(command, permit));
            }
        }
    }

    /// Puts changes of the GPUs' health into the log. The agent gets no answer, and sends the same again before long.
    fn gpu_health(&self, said: &v1::GpuHealth, permit: OwnedSemaphorePermit) {
        let view = self.server.view();
        let reports = convert::gpu_reports(&view, &self.name, said);
        let command = Command::SetHealth(reports);
        let none = matches!(&command, Command::SetHealth(reports) if reports.is_empty());
        if none || view.meta().version < command.since() {
            return;
        }
        tracing::warn!(node = self.name, ?command, "GPU health changed on this node");
        task::spawn(self.write_down(command, permit));
    }

    /// Writes changes of the node's rails to the log. `matched` is whether the previous ports matched the fabric.
    fn port_health(&self, said: &v1::PortHealth, matched: &mut bool, permit: OwnedSemaphorePermit) {
        let reports = convert::rail_reports(&self.server.view(), self.node, &said.ports);
        if std::mem::replace(matched, reports.is_some()) && reports.is_none() {
            tracing::warn!(
                node = self.name,
                "links are not monitored, because the node's InfiniBand ports do not match its leaf \
                 switches; list one port per leaf switch with `rowen agent --ib-ports`"
            );
        }
        if let Some(reports) = reports.filter(|reports| !reports.is_empty()) {
            tracing::warn!(node = self.name, ?reports, "link health changed on this node");
            task::spawn(self.write_down(Command::SetHealth(reports), permit));
        }
    }

    /// Puts into the log that a gang has saved its work. All its workers may say so, and one entry every few seconds is
    /// enough.
    fn checkpoint(&self, said: v1::WorkSaved, permit: OwnedSemaphorePermit) {
        let view = self.server.view();
        let command = convert::checkpoint(self.node, said);
        // A node without a worker of that gang must not keep the gang's own nodes from saying it.
        let is_here = |one: &&Allocation| one.tasks.iter().any(|task| task.node == self.node);
        let gang = view.allocations().get(AllocationId(said.allocation)).filter(is_here);
        let Some(Owner::Gang { job, .. }) = gang.map(|one| one.owner) else { return };
        let said_ms = view.jobs().get(job).and_then(|job| job.checkpoint_ms);
        // No later report would replace the one from the grace period.
        let stop_ms = gang.and_then(|one| one.stop).map_or(0, |stop| stop.since_ms);
        let due = said_ms
            .is_none_or(|said_ms| said_ms < stop_ms || view.now_ms() >= said_ms + CHECKPOINT_MS);
        if due && view.meta().version >= command.since() && self.server.sessions.begin_saving(job) {
            let (server, written) = (self.server.clone(), self.write_down(command, permit));
            task::spawn(async move {
                written.await;
                server.sessions.end_saving(job);
            });
        }
    }

    /// Logs the results of checks that have changed. The agent launches the next task as soon as it has the
    /// acknowledgement, so any order to stop that task goes first.
    fn check_report(&self, report: &v1::CheckReport, permit: OwnedSemaphorePermit) {
        let (server, outgoing, view) =
            (self.server.clone(), self.outgoing.clone(), self.server.view());
        let (node, fence, seq, principal) =
            (self.node, self.fence, report.seq, Principal::agent(&self.name));
        let news =
            convert::care::check_report(&view, node, report).filter(|report| view.is_news(report));
        task::spawn(async move {
            let _permit = permit;
            if let Some(report) = news {
                let command = Command::Care(rowen_state::Care::Report(report));
                let Ok(_) = server.propose(&principal, None, command).await else { return };
                leader::push(&server, &server.view(), [node], fence);
            }
            send(&outgoing, server_message::Kind::CheckAck(seq)).await;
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
            if let Err(status) = server.propose(&principal, None, command).await {
                let (node, why) = (principal.name, status.message());
                tracing::debug!(node, why, "cannot commit a command for an agent");
            }
        }
    }

    /// Hands a report on. `leader/reports.rs` acknowledges it once it is in the log.
    async fn report(&self, report: v1::Report, permit: OwnedSemaphorePermit) {
        let tasks = report.tasks.iter().map(|task| convert::task_report(self.node, task)).collect();
        let (seq, outgoing) = (report.seq, self.outgoing.clone());
        let report = Report { node: self.node, seq, tasks, outgoing, _permit: permit };
        let _ = self.reports.send(report).await; // the replica is stopping
    }
}

/// Limits how many agents connect per second. After a change of leader, thousands come at once.
fn admit(server: &Server, view: &Cluster, node: NodeId) -> Result<(), v1::Refused> {
    let enough = || enough_per_s(view.nodes().len(), timing::in_force(server, view).node_lease_ms);
    let per_s = server.config.agents_per_s.unwrap_or_else(enough);
    server.sessions.admit(node, boot_ms(), per_s).map_err(|retry_after_ms| v1::Refused {
        why: "too many agents are connecting at once".into(),
        retry_after_ms,
        ..Default::default()
    })
}

/// Asks the leader's loop to confirm that this replica leads, and to renew the lease of `node`, if there is one.
async fn renew(
    renewals: &mpsc::Sender<Renewal>,
    node: Option<NodeId>,
    welcomed: Timing,
    testimony: Option<Testimony>,
) -> Verdict {
    let (done, verdict) = oneshot::channel();
    match renewals.send(Renewal { node, welcomed, testimony, done }).await {
        Ok(()) => verdict.await.unwrap_or(Verdict::Unconfirmed),
        Err(_) => Verdict::Unconfirmed,
    }
}

async fn send(outgoing: &Outgoing, kind: server_message::Kind) {
    let _ = outgoing.send(Ok(ServerMessage { kind: Some(kind) })).await; // the agent may be gone
}

/// The number of this leader, if this replica leads and the agent has not yet seen a newer leader.
fn lead(server: &Server, hello: &v1::Hello) -> Result<u64, v1::Refused> {
    if hello.protocol != AGENT_PROTOCOL {
        let why = format!(
            "the agent uses protocol {}, but this replica uses {AGENT_PROTOCOL}; run the same \
             version of Rowen on both",
            hello.protocol
        );
        return Err(refused(why, true));
    }
    let leadership = server.replica.leadership().borrow().clone();
    let fence = server.fence(leadership.term);
    if !leadership.ready || fence < hello.highest_term {
        return Err(not_leading(server));
    }
    Ok(fence)
}

fn not_leading(server: &Server) -> v1::Refused {
    let leadership = server.replica.leadership().borrow().clone();
    let leader = leadership.leader.filter(|_| !leadership.is_leader);
    v1::Refused {
        why: "this replica is not the leader".into(),
        leader: leader.map(|leader| leader.addr).unwrap_or_default(),
        ..Default::default()
    }
}

/// Tells an agent whose stream ends where to connect: here again, or at the leader.
fn come_again(server: &Server) -> server_message::Kind {
    let leads = server.replica.leadership().borrow().ready;
    server_message::Kind::Refused(if leads {
        let why = "the agent must register again".into();
        v1::Refused { why, leader: server.config.address(), ..Default::default() }
    } else {
        not_leading(server)
    })
}

/// The agent may try again, but it will be refused until somebody has changed something.
fn until_mended(why: String) -> v1::Refused {
    v1::Refused { why, until_mended: true, ..Default::default() }
}

fn refused(why: String, r#final: bool) -> v1::Refused {
    v1::Refused { why, r#final, ..Default::default() }
}
