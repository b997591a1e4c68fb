//! A production replica on one thread, with a simulated disk and virtual time.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use futures::{StreamExt as _, channel::mpsc, future::ready, stream::BoxStream};
use rowen_agent::{Simulate, discover, wire};
use rowen_api::v1::{self, agent_message, server_message::Kind};
use rowen_raft::{RaftMember, Replica, ReplicaConfig, ReplicaId, sim_disk::SimDisk};
use rowen_server::{Config, PeerCalls, RunningReplica, SimulatedStateMachine};
use rowen_state::{
    command::Command,
    model::{NodeId, READS_VERSION, RequestId},
};
use tokio::{
    runtime::{Builder, Runtime},
    time::{Duration, sleep},
};
use tonic::Status;

use crate::bench::{
    placement::world::{NODE_GPUS, fabric, filler},
    proc::counted,
};

const NODES: u32 = 256;

pub(super) fn commits() -> Result<f64> {
    let (runtime, replica) = start()?;
    let commit = |seq: u64| {
        let cordon = Command::CordonNode {
            node: NodeId(1 + seq as u32 % NODES),
            reason: format!("{seq:0200}"),
        };
        runtime.block_on(propose(&replica, seq, cordon))
    };
    counted(&mut || (2..1_002).try_for_each(commit))
}

pub(super) fn heartbeats() -> Result<f64> {
    let (runtime, replica) = start()?;
    let mut agents = runtime.block_on(async {
        let mut agents: Vec<_> =
            replica.view().nodes().values().map(|node| attach(&replica, &node.name)).collect();
        propose(&replica, 2, Command::DeployFiller(filler("chat", 1, 1))).await?;
        sleep(Duration::from_secs(1)).await;
        beat(&mut agents, 1).await.map(|()| agents)
    })?;
    anyhow::ensure!(
        replica.view().allocations().len() as u32 == NODES * NODE_GPUS,
        "some GPUs have no filler"
    );
    counted(&mut || (2..12).try_for_each(|seq| runtime.block_on(beat(&mut agents, seq))))
}

type Agent = (
    mpsc::UnboundedSender<agent_message::Kind>,
    BoxStream<'static, Result<v1::ServerMessage, Status>>,
);

fn attach(replica: &RunningReplica, node: &str) -> Agent {
    let gpus = Simulate { gpus: NODE_GPUS as u16, model: "H100".into(), memory_mib: 81_559 };
    let hello = v1::Hello {
        node: node.into(),
        boot_id: "boot".into(),
        addr: "127.0.0.1".into(),
        gpus: discover::simulated(node, &gpus),
        simulated: true,
        ..wire::capabilities()
    };
    let (sender, later) = mpsc::unbounded();
    let kinds = futures::stream::iter([agent_message::Kind::Hello(Box::new(hello))]).chain(later);
    (sender, replica.attach(kinds.map(|kind| Ok(v1::AgentMessage { kind: Some(kind) }))))
}

async fn beat(agents: &mut [Agent], seq: u64) -> Result<()> {
    for (sender, _) in &*agents {
        sender.unbounded_send(agent_message::Kind::Heartbeat(v1::Heartbeat {
            seq,
            ..Default::default()
        }))?;
    }
    for (_, messages) in agents {
        let is_ack = |message| {
            ready(matches!(message, Ok(v1::ServerMessage { kind: Some(Kind::HeartbeatAck(_)) })))
        };
        messages.any(is_ack).await.then_some(()).context("the replica has closed a stream")?;
    }
    Ok(())
}

fn start() -> Result<(Runtime, RunningReplica)> {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
    // Heartbeat timeouts use the real clock, and an instruction counter is slow.
    let settings =
        r#"{"data": "/rowen", "listen": "127.0.0.1:1", "timing": {"node_lease_ms": 3600000}}"#;
    let (config, id): (Config, _) = (serde_json::from_str(settings)?, ReplicaId(1));
    let replica = runtime.block_on(async {
        let ((machine, feed), disk) = (SimulatedStateMachine::new(), Arc::new(SimDisk::new(1)));
        let raft = Replica::open_on(
            ReplicaConfig::new(id, &config.data),
            machine,
            disk,
            rowen_raft::dial_tcp(),
        )
        .await?;
        raft.initialize(vec![RaftMember { id, addr: config.address() }]).await?;
        let replica = RunningReplica::simulate(config, raft, feed, Arc::new(NoPeers));
        sleep(Duration::from_secs(5)).await;
        propose(&replica, 1, Command::SetFabric(fabric(NODES)?)).await.map(|()| replica)
    })?;
    Ok((runtime, replica))
}

async fn propose(replica: &RunningReplica, seq: u64, command: Command) -> Result<()> {
    Ok(replica.propose(RequestId { client: "bench".into(), seq }, command).await.map(drop)?)
}

struct NoPeers;

#[tonic::async_trait]
impl PeerCalls for NoPeers {
    async fn about(
        &self,
        _: &RaftMember,
        _: v1::GetCheckpointRequest,
    ) -> Result<v1::Checkpoint, Status> {
        Err(Status::unavailable("the replica has no peers"))
    }

    async fn quarantine(&self, peer: &RaftMember, _: v1::QuarantineRequest) -> Result<(), Status> {
        self.about(peer, Default::default()).await.map(drop)
    }

    fn reads_version(&self) -> u32 {
        READS_VERSION
    }
}
