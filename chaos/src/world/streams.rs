//! Simulates the streams between agents and replicas. Messages stay in order, and links can be cut. Each side treats a
//! stream on a cut link as open until it times out. Messages sent in the meantime may still arrive after the link
//! recovers, because TCP retransmits them. They arrive in order, but possibly long after the agent has opened a new
//! stream.

use std::collections::{BTreeMap, VecDeque};

use rowen_agent::{
    core::{Epoch, TaskKey},
    spec::Role,
    wire,
};
use rowen_api::v1::{self, AgentMessage, agent_message, server_message};
use rowen_state::{
    model::{FillerId, GpuMask, JobId},
    scheduler::nodes::{Owner, TaskPhase, TaskReport},
};
use tokio::sync::mpsc;
use tonic::Status;

use crate::{
    workload::logs::Writer,
    world::{
        World,
        inbox::Arrived,
        message::{DesiredTask, Event, MachineAt, ReplicaAt, ToAgent, ToLeader},
        net::Host,
    },
};

type Up = mpsc::UnboundedSender<Result<AgentMessage, Status>>;

/// The streams that are open on the replicas' side.
#[derive(Debug, Default)]
pub(crate) struct Streams {
    open: BTreeMap<u64, Stream>,
    last: u64,
}

#[derive(Debug)]
struct Stream {
    machine: MachineAt,
    replica: ReplicaAt,
    up: Up,
    pump: tokio::task::AbortHandle,
    /// The messages that the agent's machine retransmits until they arrive.
    held: VecDeque<ToLeader>,
    /// The agent has closed the stream, so no message follows the buffered ones.
    closing: bool,
    /// A message was lost permanently, so no later message can arrive.
    torn: bool,
    /// The machine retransmits the buffered messages until this time. 0 if the buffer is empty.
    held_until_ms: u64,
}

/// An agent abandons a stream if more than this many messages are buffered.
const HELD_MESSAGES: usize = 1_000;
/// How long a machine retransmits unacknowledged messages.
const HELD_MS: u64 = 20_000;

impl World {
    /// Connects an agent to the replica that it was redirected to, or else to the next replica.
    pub(crate) fn connect(&mut self, machine: MachineAt) {
        let active = self.group.active();
        let row = &mut self.machines[machine];
        let Some(agent) = row.agent.as_mut().filter(|agent| agent.session.is_none()) else {
            return;
        };
        let sent_to = agent.go_to.take().and_then(|addr| self.group.at_addr(&addr));
        agent.tried += 1;
        let replica = sent_to.unwrap_or(active[agent.tried % active.len()]);
        let life = agent.life;
        let seat = &self.group.seats[replica];
        let reached = row.link.up && row.link.down && self.reaches(machine, replica);
        let (Some(shell), Some(process), true) = (&seat.shell, &seat.process, reached) else {
            let in_ms = self.context.rng.between(100, 2_000);
            return self.context.later(in_ms, Event::Connect { machine, life });
        };
        self.streams.last += 1;
        let session = self.streams.last;
        let (up, incoming) = mpsc::unbounded_channel();
        let (shell, inbox, addr) = (shell.clone(), self.inbox.clone(), seat.addr.clone());
        let pump = process.spawn(async move {
            let incoming = futures::stream::unfold(incoming, |mut incoming| async {
                incoming.recv().await.map(|message| (message, incoming))
            });
            let mut outgoing = shell.attach(Box::pin(incoming));
            drop(shell);
            while let Some(Ok(message)) = futures::StreamExt::next(&mut outgoing).await {
                if let Some(message) = to_agent(message, &addr) {
                    inbox.push(Arrived::Said { session, message });
                }
            }
            inbox.push(Arrived::HungUp { session });
        });
        let stream = Stream {
            machine,
            replica,
            up,
            pump: pump.abort_handle(),
            held: VecDeque::new(),
            closing: false,
            torn: false,
            held_until_ms: 0,
        };
        self.streams.open.insert(session, stream);
        self.machines[machine].hello(session, &mut self.context);
    }

    fn reaches(&self, machine: MachineAt, replica: ReplicaAt) -> bool {
        let (here, there) = (Host::Machine(machine), Host::Replica(self.group.seats[replica].id));
        self.group.net().is_open(here, there) && self.group.net().is_open(there, here)
    }

    /// Delivers an agent's message, either now or when the link recovers.
    pub(crate) fn goes_up(&mut self, machine: MachineAt, session: u64, message: ToLeader) {
        let Some(stream) = self.streams.open.get_mut(&session).filter(|stream| !stream.torn) else {
            return;
        };
        stream.held.push_back(message);
        if stream.held_until_ms == 0 {
            stream.held_until_ms = self.context.now_ms + HELD_MS;
            self.flush(session);
        } else if stream.held.len() > HELD_MESSAGES {
            self.context.later(1, Event::Hangup { machine, session });
        }
    }

    /// Delivers the buffered messages if the link works.
    pub(crate) fn flush(&mut self, session: u64) {
        let Some(stream) = self.streams.open.get(&session) else { return };
        let (machine, replica) = (stream.machine, stream.replica);
        let open = self.machines[machine].link.up && self.reaches(machine, replica);
        let now_ms = self.context.now_ms;
        let stream = self.streams.open.get_mut(&session).expect("looked up above");
        if !open && now_ms < stream.held_until_ms {
            let in_ms = self.context.rng.between(100, 1_500);
            return self.context.later(in_ms, Event::Flush { session });
        }
        stream.held_until_ms = 0;
        let held = std::mem::take(&mut stream.held);
        if !open {
            return self.context.later(1, Event::Hangup { machine, session });
        }
        for message in held {
            if let ToLeader::Heartbeat { testimony: Some(_), sent_ms, .. } = message {
                let record = &mut self.machines[machine].record;
                record.testified_ms = record.testified_ms.max(sent_ms);
            }
            let (name, gpus) = (self.names[machine].clone(), self.machines[machine].gpus);
            let message = from_agent(message, machine, gpus, name);
            if stream.up.send(Ok(message)).is_err() {
                return self.context.later(1, Event::Hangup { machine, session });
            }
        }
        if stream.closing {
            self.closed(session);
        }
    }

    /// Discards the buffered messages of a machine that has lost power.
    pub(crate) fn lose_held(&mut self, machine: MachineAt) {
        let streams = self.streams.open.values_mut().filter(|stream| stream.machine == machine);
        for stream in streams.filter(|stream| !stream.held.is_empty()) {
            stream.held.clear();
            stream.torn = true;
        }
    }

    /// Sends a replica's message to the agent.
    pub(crate) fn said(&mut self, session: u64, message: ToAgent) {
        let Some(stream) = self.streams.open.get(&session) else { return };
        let (machine, replica) = (stream.machine, stream.replica);
        if matches!(message, ToAgent::Briefing(_)) {
            self.may_interrupt_briefing(machine);
        }
        if !self.reaches(machine, replica) {
            let in_ms = self.context.rng.between(500, 6_000);
            return self.context.later(in_ms, Event::Hangup { machine, session });
        }
        self.machines[machine].send_down(session, message, &mut self.context);
    }

    /// Handles a stream that a replica has closed. If the link is cut, the agent detects that only by a timeout.
    pub(crate) fn hung_up(&mut self, session: u64) {
        let Some(stream) = self.streams.open.remove(&session) else { return };
        let machine = stream.machine;
        if self.machines[machine].link.down && self.reaches(machine, stream.replica) {
            // The stream closes after the messages that are still in flight.
            let in_ms = 30 + self.context.rng.between(1, 50);
            self.context.later(in_ms, Event::Hangup { machine, session });
        }
    }

    /// Closes the replica's side of a stream, after all of the agent's messages have been delivered.
    pub(crate) fn closed(&mut self, session: u64) {
        if let Some(stream) = self.streams.open.get_mut(&session)
            && !stream.held.is_empty()
        {
            stream.closing = true;
            return;
        }
        if let Some(stream) = self.streams.open.remove(&session) {
            stream.pump.abort();
        }
    }

    /// Closes all streams of a replica whose process has exited.
    pub(crate) fn streams_end(&mut self, replica: ReplicaAt) {
        let open = self.streams.open.iter();
        let gone: Vec<u64> =
            open.filter(|(_, stream)| stream.replica == replica).map(|(s, _)| *s).collect();
        gone.into_iter().for_each(|session| self.hung_up(session));
    }
}

fn from_agent(message: ToLeader, machine: MachineAt, gpus: u32, node: String) -> AgentMessage {
    let kind = match message {
        ToLeader::Hello { term, boot, said_ms, cluster_ms, healthy, tasks } => {
            let gpu = |ordinal| v1::Gpu {
                ordinal,
                healthy: healthy.contains(ordinal),
                ..v1::Gpu::default()
            };
            agent_message::Kind::Hello(Box::new(v1::Hello {
                runs_pods: false,
                enforces_failure_notices: true,
                peer_access: None,
                takes_cache_plans: false,
                resolves_sources: false,
                accounts: Default::default(),
                remembers_replicas: false,
                keeps_standbys: false,
                protocol: rowen_api::AGENT_PROTOCOL,
                node,
                boot_id: format!("{machine}-{boot}"),
                instance: String::new(),
                addr: format!("m{machine}"),
                gpus: (0..gpus).map(gpu).collect(),
                simulated: true,
                version: "chaos".into(),
                highest_term: term,
                ports: (29_500..29_510).collect(),
                running: tasks.into_iter().map(report).collect(),
                folder: format!("{machine}"),
                said_ms,
                unlimited: String::new(),
                unenforced: None,
                takes_texts: true,
                takes_host_lists: true,
                has_sessions: true,
                runs_checks: true,
                witness_key: vec![machine as u8; 32],
                witness_port: 1,
                cluster_ms: cluster_ms.unwrap_or(0),
                buyer_access: v1::BuyerAccess::Unprivileged.into(),
            }))
        }
        ToLeader::Heartbeat { seq, generation, testimony, progress, visit, .. } => {
            agent_message::Kind::Heartbeat(v1::Heartbeat {
                seq,
                generation,
                testimony,
                progress,
                visit,
                ..Default::default()
            })
        }
        ToLeader::Report { seq, tasks } => {
            let tasks = tasks.into_iter().map(report).collect();
            agent_message::Kind::Report(v1::Report { seq, tasks })
        }
        ToLeader::Log { read, data, end, error } => {
            let (stream, data) = ("stdout".into(), data.into_bytes());
            agent_message::Kind::Log(v1::LogChunk {
                unix_ms: Vec::new(),
                read,
                stream,
                data,
                end,
                error,
                goes_on: false,
                gap: None,
                gpu_samples: Default::default(),
                version: Default::default(),
            })
        }
        ToLeader::Checkpoint { key } => {
            let epoch = v1::Epoch { incarnation: key.epoch.incarnation, index: key.epoch.index };
            let allocation = key.allocation;
            agent_message::Kind::WorkSaved(v1::WorkSaved { allocation, epoch: Some(epoch) })
        }
        ToLeader::CheckReport(report) => agent_message::Kind::CheckReport(report),
        ToLeader::StepExit(exit) => agent_message::Kind::StepExit(exit),
        ToLeader::GpuHealth { sick } => {
            let trouble = |ordinal| match sick.contains(ordinal) {
                true => String::from("XID 79"),
                false => String::new(),
            };
            let gpu = |ordinal| v1::GpuTrouble {
                ordinal,
                trouble: trouble(ordinal),
                ..Default::default()
            };
            let gpus = (0..gpus).map(gpu).collect();
            agent_message::Kind::GpuHealth(v1::GpuHealth { gpus })
        }
    };
    AgentMessage { kind: Some(kind) }
}

fn report(task: TaskReport) -> v1::TaskReport {
    let (phase, exit_code) = match task.phase {
        TaskPhase::Bound => (v1::TaskPhase::Unspecified, 0),
        TaskPhase::Running => (v1::TaskPhase::Running, 0),
        TaskPhase::Ready => (v1::TaskPhase::Ready, 0),
        TaskPhase::Lost => (v1::TaskPhase::Lost, 0),
        TaskPhase::Exited { code } => (v1::TaskPhase::Exited, code),
    };
    let more = task.instance.unwrap_or_default();
    let keys = |keys: Vec<u128>| v1::CachedKeys {
        keys: keys.iter().map(|key| format!("{key:x}")).collect(),
    };
    v1::TaskReport {
        probe_got: more.probe_got.unwrap_or_default(),
        cached: more.cached.map(keys),
        allocation: task.allocation.0,
        rank: task.rank,
        epoch: Some(v1::Epoch { incarnation: task.epoch.incarnation, index: task.epoch.index }),
        phase: phase.into(),
        exit_code,
        message: task.message,
        port: task.port.into(),
        usage: None,
        ended_ms: Default::default(),
        steps: Default::default(),
        cause: v1::EndCause::Unspecified.into(),
    }
}

/// Converts a message from the replica at `addr` to an agent.
fn to_agent(message: v1::ServerMessage, addr: &str) -> Option<ToAgent> {
    Some(match message.kind? {
        server_message::Kind::Welcome(welcome) => ToAgent::Welcome(welcome),
        server_message::Kind::HeartbeatAck(ack) => ToAgent::HeartbeatAck(ack),
        server_message::Kind::Briefing(briefing) => ToAgent::Briefing(briefing),
        server_message::Kind::Checks(checks) => ToAgent::Checks(checks),
        server_message::Kind::CheckAck(seq) => ToAgent::CheckAck(seq),
        server_message::Kind::Departed(_) => ToAgent::Departed,
        server_message::Kind::ReportAck(ack) => ToAgent::ReportAck { seq: ack.seq },
        server_message::Kind::Desired(desired) => ToAgent::Desired {
            generation: desired.generation,
            term: desired.term,
            awaits_witnesses: desired.awaits_witnesses,
            steps: wire::steps(&desired.tasks).map(|(key, _)| key).collect(),
            tasks: desired.tasks.into_iter().map(desired_task).collect(),
        },
        server_message::Kind::Refused(refused) => {
            let retry_after_ms = refused.retry_after_ms;
            // This replica is the leader, and will admit the agent later.
            let leader = if retry_after_ms > 0 { addr.to_owned() } else { refused.leader };
            ToAgent::Refused { leader, retry_after_ms, until_mended: refused.until_mended }
        }
        server_message::Kind::ReadLog(read) => {
            let owner = read.owner.unwrap_or_default();
            let (job, attempt) = (JobId(owner.id), owner.part as u32);
            let writer = Writer { job, attempt, rank: read.rank };
            ToAgent::ReadLog { read: read.read, writer, follow: read.follow }
        }
        server_message::Kind::StopLog(stop) => ToAgent::StopLog { read: stop.read },
        // Simulated agents run no programs, so they need no scripts and relay no sessions.
        server_message::Kind::Text(_)
        | server_message::Kind::HostList(_)
        | server_message::Kind::CachePlan(_)
        | server_message::Kind::PeerAnswer(_)
        | server_message::Kind::Bridge(_) => return None,
        server_message::Kind::Replicas(_) | server_message::Kind::Standbys(_) => return None,
    })
}

fn desired_task(task: v1::DesiredTask) -> DesiredTask {
    let is_holder = wire::role(&task) == Role::Holder;
    let failure_notice_ms = wire::failure_notice_ms(&task);
    let epoch = task.epoch.unwrap_or_default();
    let epoch = Epoch { incarnation: epoch.incarnation, index: epoch.index };
    let owner = task.owner.unwrap_or_default();
    let owner = match owner.kind() {
        v1::OwnerKind::Filler => Owner::Instance { filler: FillerId(owner.id), number: owner.part },
        _ => Owner::Gang { job: JobId(owner.id), attempt: owner.part as u32 },
    };
    DesiredTask {
        key: TaskKey { allocation: task.allocation, rank: task.rank, epoch },
        owner,
        gpus: task.gpus.into_iter().collect::<GpuMask>(),
        share_milli: task.gpu_milli,
        program: task.command.into_iter().next().unwrap_or_default(),
        is_holder,
        has_probe: task.has_probe,
        tolerance_ms: task.tolerance_ms,
        peer_group: (task.peer_group != 0).then_some(task.peer_group),
        progress_timeout_ms: task.progress.map(|deadline| deadline.timeout_ms),
        diagnose: task.diagnose,
        files: task
            .cache
            .iter()
            .filter_map(|file| u128::from_str_radix(&file.key, 16).ok())
            .collect(),
        notice_ms: task.notice_ms,
        failure_notice_ms,
        stop_grace_ms: task.stop.as_ref().and_then(|stop| stop.grace_ms),
        is_preempted: task
            .stop
            .as_ref()
            .is_some_and(|stop| stop.kind() == v1::StopKind::Preemption),
        stop: task.stop.map(|stop| (stop.withdraw_ms.min(stop.remaining_ms), stop.remaining_ms)),
    }
}
