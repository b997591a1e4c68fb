//! A running replica without its sockets: the leader's loop, agent streams and services on top of one Raft [`Replica`].
//! [`crate::serve`] adds the sockets, and the `chaos` crate runs it directly.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use futures::{Stream, future::BoxFuture, stream::BoxStream};
use rowen_api::v1::{
    self, AgentMessage, ServerMessage, cluster_service_server::ClusterService,
    job_service_server::JobService, replica_service_server::ReplicaService,
};
use rowen_raft::{Replica, ReplicaConfig, sim_disk::SimDisk, task};
use rowen_state::{
    Cluster,
    command::Command,
    model::{Reply, RequestId, User, UserKind},
};
use tokio::{sync::watch, task::JoinHandle};
use tonic::{Request, Status};

use crate::{
    config::Config,
    consensus::{
        incarnation,
        log::Log,
        outage_log,
        peers::{PeerCalls, Transport},
        state_machine::{ClusterStateMachine, Feed},
    },
    hooks::{
        job_ends,
        repairs::{self, RepairCommand},
    },
    identity::{
        login::SignIn,
        principal::{Principal, Right, Scope},
    },
    leader,
    server::Server,
    services::{AgentApi, ClusterApi, JobApi, ReplicaApi},
    storage::{backup, restore},
};

/// One replica that runs in this process.
pub struct RunningReplica {
    pub(crate) server: Arc<Server>,
    pub(crate) agents: AgentApi,
    pub(crate) tasks: [JoinHandle<()>; 3],
}

impl RunningReplica {
    pub(crate) fn start(
        config: Config,
        replica: Replica,
        feed: Feed,
        transport: Transport,
        sign_in: Option<SignIn>,
    ) -> RunningReplica {
        let log = Log::new(replica, feed, transport, config.timing);
        let server = Arc::new(Server::new(config, log, sign_in));
        let tasks = [
            task::spawn(leader::run(server.leader.clone())),
            task::spawn(leader::resignation::run(server.log.clone())),
            task::spawn(outage_log::run(
                server.log.clone(),
                server.readiness.clone(),
                server.config.address(),
            )),
        ];
        let agents = AgentApi(server.clone());
        RunningReplica { server, agents, tasks }
    }

    /// Starts a replica in a simulated process. `feed` came with the state machine with which `replica` was opened.
    pub fn simulate(
        config: Config,
        replica: Replica,
        feed: SimulatedFeed,
        peers: Arc<dyn PeerCalls>,
    ) -> RunningReplica {
        RunningReplica::start(config, replica, feed.0, Transport::Simulated(peers), None)
    }

    /// Serves an agent's stream. Returns the messages for the agent.
    pub fn attach(
        &self,
        incoming: impl Stream<Item = Result<AgentMessage, Status>> + Send + Unpin + 'static,
    ) -> BoxStream<'static, Result<ServerMessage, Status>> {
        Box::pin(self.agents.serve(Box::pin(incoming), None))
    }

    /// Serves an agent's standby stream. Returns the notices for the agent.
    pub async fn stand_by(
        &self,
        incoming: BoxStream<'static, Result<v1::StandbyMessage, Status>>,
    ) -> Result<BoxStream<'static, Result<v1::StandbyNotice, Status>>, Status> {
        crate::services::agent::standby::serve(self.server.clone(), incoming, None).await
    }

    /// A request of an operator on this machine, as if the authorization point had let it pass.
    pub fn authorized<T>(message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(operator());
        request
    }

    /// The same for a request of a tenant.
    pub fn authorized_for<T>(tenant: &str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let own = Principal::own(&format!("tenant/{tenant}"));
        request.extensions_mut().insert(Principal {
            from: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)),
            user: User::new(Some(tenant), UserKind::Certificate, tenant),
            scope: Scope::Tenant(tenant.to_owned()),
            ..own
        });
        request
    }

    /// The same for a request of a person who may submit jobs.
    pub fn authorized_as<T>(user: &str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(person(user));
        request
    }

    /// `JobService`.
    pub fn jobs(&self) -> impl JobService + use<> {
        JobApi(self.server.clone())
    }

    /// `ClusterService`.
    pub fn cluster(&self) -> impl ClusterService + use<> {
        ClusterApi(self.server.clone())
    }

    /// `ReplicaService`.
    pub fn peers(&self) -> impl ReplicaService + use<> {
        ReplicaApi(self.server.clone())
    }

    /// Puts an operator's command into the log and waits until it is applied here.
    pub async fn propose(
        &self,
        request: RequestId,
        command: Command,
    ) -> Result<(u64, Reply), Status> {
        let done = self.server.log.propose(&operator(), Some(request), command).await?;
        Ok((done.index, done.reply))
    }

    /// The same for a command of a person.
    pub async fn propose_as(
        &self,
        user: &str,
        request: RequestId,
        command: Command,
    ) -> Result<(u64, Reply), Status> {
        let done = self.server.log.propose(&person(user), Some(request), command).await?;
        Ok((done.index, done.reply))
    }

    /// The state, at least as new as everything acknowledged before this call. Fails if this replica does not lead.
    pub async fn read(&self) -> Result<Arc<Cluster>, Status> {
        self.server.log.read().await
    }

    /// The same on any replica. Services read in this way.
    pub async fn read_anywhere(&self) -> Result<Arc<Cluster>, Status> {
        self.server.log.linear().await?;
        Ok(self.server.log.view())
    }

    /// What `rowen cluster backup` writes to its file.
    pub async fn backup(&self) -> Result<(Vec<u8>, backup::Coverage), Status> {
        let view = self.read_anywhere().await?;
        let mut bytes = Vec::new();
        let keep = |chunk: Vec<u8>| {
            bytes.extend(chunk);
            Ok(())
        };
        let coverage = backup::write(&view, &self.server.log.replica, None, keep)
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok((bytes, coverage))
    }

    /// Makes an empty simulated disk that of the first replica of a cluster restored from a backup, and sets the id of
    /// that replica in `raft`. `times`: what the machine's clock shows, in seconds, and the longest node lease that an
    /// agent may still have, in milliseconds.
    pub async fn restore_simulated(
        disk: SimDisk,
        raft: &mut ReplicaConfig,
        bytes: &[u8],
        config: &Config,
        times: (u64, u64),
    ) -> Result<(), String> {
        let restored = restore::restore_on(Arc::new(disk), raft, bytes, config, times).await;
        restored.map_err(|error| format!("{error:#}"))
    }

    /// Resolves when the replica has stopped itself, and says why: its disk or Raft failed, or its state differs from
    /// the other replicas'.
    pub async fn ended(&self) -> String {
        let mut own = self.server.log.stopped.subscribe();
        let mut failed = self.server.log.replica.failed();
        tokio::select! {
            why = failure(&mut own) => why,
            why = failure(&mut failed) => why,
        }
    }

    /// Does what `on_job_end` does, with `tell` in the place of the operator's program.
    pub async fn tell_ends(&self, tell: impl Fn(u64)) {
        job_ends::tell_all(&self.server.log, |job| {
            tell(job.id);
            std::future::ready(())
        })
        .await;
    }

    /// Runs the repairs of nodes, with `command` instead of the operator's program. Never returns.
    pub fn run_repairs(&self, command: RepairCommand) -> BoxFuture<'static, ()> {
        Box::pin(repairs::supervise(self.server.leader.clone(), command))
    }

    /// Stops this replica once a restored cluster has replaced its own, as `rowen serve` does.
    pub async fn watch_for_restore(&self) {
        let newer =
            incarnation::watch(self.server.log.clone(), self.server.config.ignore_incarnation)
                .await;
        self.server.log.stop(incarnation::Superseded(newer).to_string());
    }

    /// The state as this replica last saw it.
    pub fn view(&self) -> Arc<Cluster> {
        self.server.log.view()
    }

    /// The replica of Raft under it.
    pub fn replica(&self) -> &Replica {
        &self.server.log.replica
    }
}

fn operator() -> Principal {
    let rights = &[Right::Operate];
    Principal { from: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)), rights, ..Principal::own("local") }
}

fn person(user: &str) -> Principal {
    let own = Principal::own(&format!("submitter/{user}"));
    Principal { from: Some(IpAddr::V4(Ipv4Addr::LOCALHOST)), is_person: true, ..own }
}

/// Waits until a reason is sent, and returns it.
pub(crate) async fn failure(failed: &mut watch::Receiver<Option<String>>) -> String {
    loop {
        if let Some(why) = failed.borrow_and_update().clone() {
            return why;
        }
        if failed.changed().await.is_err() {
            return "consensus ended".into();
        }
    }
}

/// Connects a [`RunningReplica`] with its state machine.
#[derive(Clone, Debug)]
pub struct SimulatedFeed(Feed);

/// The production state machine, in a form that a simulated world can open a replica with, and look into.
pub struct SimulatedStateMachine(ClusterStateMachine);

impl SimulatedStateMachine {
    /// A state machine with an empty state.
    pub fn new() -> (SimulatedStateMachine, SimulatedFeed) {
        let (machine, feed) = ClusterStateMachine::new();
        (SimulatedStateMachine(machine), SimulatedFeed(feed))
    }

    /// What is true after the last applied entry.
    pub fn cluster(&self) -> &Cluster {
        self.0.cluster()
    }
}

impl rowen_raft::StateMachine for SimulatedStateMachine {
    fn apply(&mut self, index: u64, entry: &[u8]) -> rowen_raft::Applied {
        self.0.apply(index, entry)
    }

    fn applied(&mut self, index: u64) {
        self.0.applied(index);
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        self.0.snapshot()
    }

    fn restore(&mut self, index: u64, snapshot: &[u8]) -> Result<(), String> {
        self.0.restore(index, snapshot)
    }
}
