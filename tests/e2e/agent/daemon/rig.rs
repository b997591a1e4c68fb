//! Test fixture: an agent and a scripted server.

use std::{
    collections::VecDeque,
    fs,
    path::{Path, PathBuf},
    pin::Pin,
    time::{Duration, Instant},
};

use rowen_agent::{Config, Simulate, container::Runtime, json_file, spec};
use rowen_api::v1::{
    self, AgentMessage, Desired, DesiredTask, Epoch, Hello, LogChunk, Owner, OwnerKind,
    ServerMessage, TaskPhase, TaskReport,
    agent_message::Kind as Said,
    agent_service_server::{AgentService, AgentServiceServer},
    server_message::Kind,
};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::timeout,
};
use tokio_stream::{
    Stream,
    wrappers::{ReceiverStream, TcpListenerStream},
};
use tonic::{Request, Response, Status, Streaming};

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// The server's end of one stream from the agent.
pub(crate) struct Link {
    pub(crate) from: Streaming<AgentMessage>,
    pub(crate) to: mpsc::Sender<Result<ServerMessage, Status>>,
}

struct Service {
    links: mpsc::Sender<Link>,
    logs: mpsc::Sender<Streaming<LogChunk>>,
}

impl AgentService for Service {
    type AttachStream = Pin<Box<dyn Stream<Item = Result<ServerMessage, Status>> + Send>>;

    async fn attach(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let (to, out) = mpsc::channel(64);
        let link = Link { from: request.into_inner(), to };
        self.links.send(link).await.map_err(|_| Status::unavailable("ended"))?;
        Ok(Response::new(Box::pin(ReceiverStream::new(out))))
    }

    type StandbyStream = Streaming<v1::StandbyNotice>;

    async fn standby(
        &self,
        _: Request<Streaming<v1::StandbyMessage>>,
    ) -> Result<Response<Self::StandbyStream>, Status> {
        Err(Status::unimplemented("this replica lists no standbys"))
    }

    type BridgeStream = Streaming<v1::BridgeMessage>;

    async fn bridge(
        &self,
        _: Request<Streaming<v1::BridgeMessage>>,
    ) -> Result<Response<Self::BridgeStream>, Status> {
        Err(Status::unimplemented("the end-to-end tests cover sessions"))
    }

    /// Passes the stream to the test, which reads the log itself, and never responds.
    async fn send_log(
        &self,
        request: Request<Streaming<LogChunk>>,
    ) -> Result<Response<v1::SendLogResponse>, Status> {
        let _ = self.logs.send(request.into_inner()).await;
        std::future::pending().await
    }
}

/// A replica whose messages the test controls.
pub(crate) struct Server {
    pub(crate) addr: String,
    pub(crate) links: mpsc::Receiver<Link>,
    /// The logs that arrive on separate connections.
    pub(crate) logs: mpsc::Receiver<Streaming<LogChunk>>,
}

impl Server {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let (links_in, links) = mpsc::channel(8);
        let (logs_in, logs) = mpsc::channel(8);
        let service = AgentServiceServer::new(Service { links: links_in, logs: logs_in });
        let router = tonic::transport::Server::builder().tcp_nodelay(true).add_service(service);
        tokio::spawn(router.serve_with_incoming(TcpListenerStream::new(listener)));
        Server { addr, links, logs }
    }

    pub(crate) async fn attached(&mut self) -> (Leader, Hello) {
        let link = timeout(LIMIT, self.links.recv()).await.unwrap().unwrap();
        let mut leader = Leader {
            link,
            lease: true,
            reports: VecDeque::new(),
            logs: VecDeque::new(),
            checkpoints: Vec::new(),
            health: Vec::new(),
        };
        let Said::Hello(hello) = leader.hear().await else { panic!("hello comes first") };
        (leader, *hello)
    }

    /// Accepts the agent, with a node lease that is long enough for a slow machine.
    pub(crate) async fn welcomed(&mut self) -> (Leader, Hello) {
        self.welcomed_for(30_000).await
    }

    pub(crate) async fn welcomed_for(&mut self, node_lease_ms: u64) -> (Leader, Hello) {
        let (leader, hello) = self.attached().await;
        let welcome = v1::Welcome {
            term: 1,
            node_lease_ms,
            heartbeat_ms: 50,
            kill_ms: 100,
            hears_gpu_health: true,
            accepts_port_health: true,
            hears_checkpoints: true,
            tells_revoked: true,
            takes_logs: true,
            next_witnesses: Default::default(),
            saved_witnesses: Default::default(),
        };
        leader.say(Kind::Welcome(welcome)).await;
        (leader, hello)
    }
}

/// The scripted end of one stream: acknowledges heartbeats and reports.
pub(crate) struct Leader {
    pub(crate) link: Link,
    /// Whether heartbeats are acknowledged.
    pub(crate) lease: bool,
    pub(crate) reports: VecDeque<TaskReport>,
    pub(crate) logs: VecDeque<LogChunk>,
    /// The allocations that have reported a checkpoint.
    pub(crate) checkpoints: Vec<u64>,
    /// The last reported problem of each GPU.
    pub(crate) health: Vec<String>,
}

impl Leader {
    pub(crate) async fn say(&self, kind: Kind) {
        self.link.to.send(Ok(ServerMessage { kind: Some(kind) })).await.unwrap();
    }

    pub(crate) async fn hear(&mut self) -> Said {
        let message = timeout(LIMIT, self.link.from.message()).await.expect("the agent is silent");
        message.unwrap().expect("the agent hung up").kind.unwrap()
    }

    /// Receives and handles one message.
    pub(crate) async fn turn(&mut self) {
        match self.hear().await {
            Said::Hello(_) => panic!("a second hello"),
            Said::CheckReport(_) => panic!("these tests define no checks"),
            Said::CacheOffers(_) | Said::PeerQuery(_) => panic!("this leader names no peers"),
            Said::StepExit(_) => panic!("these tests start no steps"),
            Said::SourceReport(_) => panic!("this leader sends no unresolved files"),
            Said::Heartbeat(beat) if self.lease => {
                self.say(Kind::HeartbeatAck(v1::HeartbeatAck {
                    seq: beat.seq,
                    term: 1,
                    ..Default::default()
                }))
                .await;
            }
            // Keep the connection alive without renewing the lease.
            Said::Heartbeat(_) => self.say(Kind::ReportAck(v1::ReportAck { seq: 0 })).await,
            Said::Report(report) => {
                self.reports.extend(report.tasks);
                self.say(Kind::ReportAck(v1::ReportAck { seq: report.seq })).await;
            }
            Said::Log(chunk) => self.logs.push_back(chunk),
            Said::WorkSaved(said) => self.checkpoints.push(said.allocation),
            Said::PortHealth(_) => {}
            Said::GpuHealth(health) => {
                self.health = health.gpus.into_iter().map(|gpu| gpu.trouble).collect();
            }
        }
    }

    /// Handles two messages, so that the first acknowledgement has had time to give the agent a node lease.
    pub(crate) async fn beat(&mut self) {
        for _ in 0..2 {
            self.turn().await;
        }
    }

    pub(crate) async fn want(&self, generation: u64, tasks: Vec<DesiredTask>) {
        self.say(Kind::Desired(Desired { generation, term: 1, tasks, ..Default::default() })).await;
    }

    /// Waits for the next report with this phase.
    pub(crate) async fn phase(&mut self, phase: TaskPhase) -> TaskReport {
        let deadline = Instant::now() + LIMIT;
        loop {
            while let Some(report) = self.reports.pop_front() {
                if report.phase() == phase {
                    return report;
                }
            }
            assert!(Instant::now() < deadline, "no report of {phase:?}");
            self.turn().await;
        }
    }
}

pub(crate) struct Agent {
    pub(crate) dir: TempDir,
    pub(crate) running: Option<(oneshot::Sender<()>, JoinHandle<anyhow::Result<()>>)>,
}

impl Agent {
    pub(crate) fn start(server: &Server) -> Self {
        let mut agent = Agent { dir: TempDir::new().unwrap(), running: None };
        agent.resume(server);
        agent
    }

    pub(crate) fn resume(&mut self, server: &Server) {
        self.run(config(self.dir.path(), &server.addr));
    }

    pub(crate) fn run(&mut self, config: Config) {
        let (stop, stopped) = oneshot::channel::<()>();
        let run = rowen_agent::run(
            config,
            Box::pin(async {
                let _ = stopped.await;
            }),
        );
        self.running = Some((stop, tokio::spawn(run)));
    }

    /// Stops the agent, and leaves its tasks running.
    pub(crate) async fn end(&mut self) {
        let (stop, run) = self.running.take().unwrap();
        let _ = stop.send(());
        timeout(LIMIT, run).await.unwrap().unwrap().unwrap();
    }

    pub(crate) fn task(&self, name: &str) -> PathBuf {
        self.dir.path().join("tasks").join(name)
    }

    pub(crate) fn status(&self, name: &str) -> spec::Status {
        json_file::read(&self.task(name).join(spec::STATUS_FILE)).unwrap()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // Abort the agent's loop first, so that it does not react to the death of its shims.
        if let Some((_, run)) = self.running.take() {
            run.abort();
        }
        rowen_agent::power_off(self.dir.path());
    }
}

pub(crate) fn config(dir: &Path, server: &str) -> Config {
    let simulate = Simulate { gpus: 2, model: "sim".to_string(), memory_mib: 1024 };
    Config {
        connector: rowen_tls::Connector::default(),
        task_user: String::new(),
        allow_root_buyers: false,
        gpu_services: Vec::new(),
        xids: None,
        links: None,
        cpusets: false,
        systemd_scope: None,
        // This runtime only exports the image and the GPUs as variables.
        task_ports: None,
        container_runtime: Some(Runtime {
            name: "env".to_string(),
            lines: vec!["env IMAGE={image} GPUS={gpus}".to_string(), "{command}".to_string()],
        }),
        renew_certificate: None,
        node: "n1".to_string(),
        servers: vec![server.to_string()],
        ignore_incarnation: None,
        dir: dir.to_path_buf(),
        addr: "127.0.0.1".to_string(),
        simulate: Some(simulate),
        shim: PathBuf::from(crate::rig::ROWEN),
        cgroup: true,
        guest: None,
        turns: None,
        private_shm: Some(false),
        keep_imex_channels: false,
        kubernetes: None,
        copy_logs: None,
        cache_bytes: None,
        peers: Some(rowen_agent::Peers { port: 0, bytes_per_s: 1 << 30 }),
        witness_port: None,
    }
}

/// Worker 0 of attempt 1 of job `id`.
pub(crate) fn job(id: u64, script: &str) -> DesiredTask {
    let name = "test".to_string();
    DesiredTask {
        allocation: id,
        epoch: Some(Epoch { incarnation: 1, index: id }),
        owner: Some(Owner { kind: OwnerKind::Job.into(), id, name, part: 1 }),
        gpus: vec![0],
        command: ["sh", "-c", script].map(str::to_string).to_vec(),
        workers: 1,
        processes_per_worker: 1,
        notice_ms: 300,
        ..DesiredTask::default()
    }
}

pub(crate) fn stopping(task: &DesiredTask, remaining_ms: u64) -> DesiredTask {
    let reason = "a test".to_string();
    let kind = v1::StopKind::Other.into();
    let stop =
        v1::Stop { remaining_ms, withdraw_ms: 0, deadline_ms: 0, reason, kind, grace_ms: None };
    DesiredTask { stop: Some(stop), ..task.clone() }
}

pub(crate) fn alive(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}
