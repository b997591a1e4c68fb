//! Tests that need several replicas. Three complete replicas run in this process and communicate over loopback TCP.

mod agents;
mod billing;
mod clock;
mod dry_run;
mod history;
mod hosting;
mod stalled_disks;

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures::StreamExt as _;
use rowen_api::v1::{
    self, cluster_service_server::ClusterService as _, job_service_client::JobServiceClient,
};
use rowen_raft::{
    Applied, ClusterId, OpenError, RaftMember, Replica, ReplicaConfig, ReplicaId, StateMachine,
    dial_by, disk::RealDisk,
};
use rowen_state::{
    command::{Command, Entry},
    model::{JobId, codec},
};
use rowen_tls::{Authority, Connector, Credentials, Identity, Role};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::TlsAcceptor;
use tonic::service::Routes;

use crate::{
    accept,
    config::{Config, Timing},
    consensus::{peers::Transport, state_machine::ClusterStateMachine},
    convert, http,
    identity::principal::Principal,
    replica::{RunningReplica, failure},
    serve::{self, hand_over},
    server::Server,
    services,
};

/// How long a test waits before it fails. It is long, because test machines may be very busy.
const PATIENCE: Duration = Duration::from_secs(120);

/// Starts replicas 1 to 3. The first one leads at the beginning. `machine` may wrap the state machine of each.
async fn group<M: StateMachine>(
    configs: [ReplicaConfig; 3],
    machine: impl Fn(u64, ClusterStateMachine) -> M,
) -> Vec<Arc<Server>> {
    Box::pin(group_with_peers(configs, machine, grpc_peers)).await
}

fn grpc_peers() -> Transport {
    Transport::Grpc(ClusterId::default(), Connector::default())
}

async fn group_with_peers<M: StateMachine>(
    configs: [ReplicaConfig; 3],
    machine: impl Fn(u64, ClusterStateMachine) -> M,
    peers: impl Fn() -> Transport,
) -> Vec<Arc<Server>> {
    let (mut servers, mut members) = (Vec::new(), Vec::new());
    for raft in configs {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listen = listener.local_addr().unwrap();
        members.push(RaftMember { id: raft.id, addr: listen.to_string() });
        let (own, feed) = ClusterStateMachine::new();
        let config = Config {
            replica: None,
            data: raft.dir.clone(),
            listen,
            advertise: None,
            tls: None,
            public_tls: None,
            renew_certificate: None,
            join_tokens: false,
            backups: None,
            backup_passphrase_file: None,
            ignore_incarnation: None,
            bootstrap: false,
            agents_per_s: None,
            archive_retain: 1,
            login: None,
            timing: Timing { tick_ms: 1, ..Timing::default() },
            accept_torn_tail: false,
            hand_over: None,
            hand_back: None,
            partitions: None,
            repair: None,
            on_lease_event: None,
            public_offers: false,
            trust_local_users: false,
            on_job_end: None,
            mail_program: None,
            secret_key: None,
            public_endpoints: false,
        };
        let replica = Replica::open(raft.clone(), machine(raft.id.0, own)).await.unwrap();
        let RunningReplica { server, agents, .. } =
            RunningReplica::start(config, replica.clone(), feed, peers(), None);
        let routes = services::add(Routes::new(replica.service()), &server, agents);
        let runtime = raft.runtime.clone().unwrap_or_else(tokio::runtime::Handle::current);
        let incoming =
            accept::incoming(listener, None, server.log.feed.views.clone(), &runtime).unwrap();
        let routes = http::add(routes, &server, axum::Router::new());
        let never = Box::pin(std::future::pending());
        tokio::spawn(serve::answer(&server, routes, incoming, &runtime, never));
        servers.push(server);
    }
    servers[0].log.replica.initialize(members).await.unwrap();
    servers
}

fn configs(dir: &Path) -> [ReplicaConfig; 3] {
    [1, 2, 3].map(|id| ReplicaConfig::new(ReplicaId(id), dir.join(id.to_string())))
}

/// With this, no replica notices during a test that the leader is silent.
fn patient(config: ReplicaConfig) -> ReplicaConfig {
    ReplicaConfig { election_min_ms: 3_600_000, election_max_ms: 3_700_000, ..config }
}

async fn in_time<T>(what: &str, work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(PATIENCE, work).await;
    done.unwrap_or_else(|_| panic!("not in time: {what}"))
}

async fn leads(server: &Server) {
    server.log.replica.leadership().wait_for(|state| state.ready).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_stops_hands_over() {
    let dir = tempfile::tempdir().unwrap();
    let servers = group(configs(dir.path()).map(patient), |_, machine| machine).await;
    in_time("the first leads", leads(&servers[0])).await;
    hand_over(&servers[0]).await;
    let others = [leads(&servers[1]), leads(&servers[2])].map(Box::pin);
    in_time("another leads", futures::future::select_all(others)).await;
}

#[tokio::test]
async fn raft_replicates_while_the_main_runtime_is_blocked() {
    let (dir, raft) =
        (tempfile::tempdir().unwrap(), rowen_raft::task::Thread::start("raft").unwrap());
    let apart = |config| ReplicaConfig { runtime: Some(raft.runtime().clone()), ..patient(config) };
    let servers = group(configs(dir.path()).map(apart), |_, machine| machine).await;
    in_time("the first leads", leads(&servers[0])).await;
    let (first, second) = (servers[0].clone(), servers[1].clone());
    let (done, finished) = std::sync::mpsc::channel();
    // The new leader needs new connections, an election, a commit and a round of heartbeats.
    raft.runtime().spawn(async move {
        let last = first.log.replica.metrics().last_log.unwrap();
        second.log.replica.wait_applied(last, PATIENCE).await.unwrap();
        first.log.replica.transfer_leadership(second.log.replica.id()).await.unwrap();
        leads(&second).await;
        done.send(second.log.replica.confirm_leadership().await).unwrap();
    });
    // This blocks the only thread of the main runtime.
    finished.recv_timeout(PATIENCE).unwrap().unwrap();
}

/// `rowen dev` relies on this: it sends its fabric only once, as soon as a replica says that it leads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_says_it_leads_takes_commands() {
    let dir = tempfile::tempdir().unwrap();
    let servers = group(configs(dir.path()).map(patient), |_, machine| machine).await;
    let api = services::ClusterApi(servers[0].clone());
    let leads = async {
        loop {
            let request = v1::GetStatusRequest::default();
            let status = api.get_status(RunningReplica::authorized(request)).await;
            if status.is_ok_and(|status| status.get_ref().replicas.iter().any(|one| one.leader)) {
                break;
            }
            tokio::task::yield_now().await;
        }
    };
    in_time("the first leads", leads).await;
    let done = servers[0].log.propose(&Principal::own("test"), None, Command::Tick).await;
    assert!(done.is_ok(), "{done:?}");
}

/// Sends a request by plain HTTP, and returns the whole answer.
async fn ask(server: &Server, request: &str) -> String {
    let mut stream = TcpStream::connect(server.config.listen).await.unwrap();
    let request = format!("{request} HTTP/1.1\r\nHost: rowen\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn instruments_ask_over_plain_http() {
    let dir = tempfile::tempdir().unwrap();
    let servers = group(configs(dir.path()), |_, machine| machine).await;
    let (reporter, _health) = tonic_health::server::health_reporter();
    tokio::spawn(http::watch_health(servers[1].clone(), reporter));
    let mut unready = servers[1].readiness.unready.subscribe();
    drop(in_time("it is ready", unready.wait_for(Option::is_none)).await.unwrap());
    let get = async |path: &str| ask(&servers[1], &format!("GET {path}")).await;
    assert!(get("/healthz").await.starts_with("HTTP/1.1 200"));
    assert!(get("/readyz").await.starts_with("HTTP/1.1 200"));
    let metrics = get("/metrics").await;
    assert!(metrics.contains("\nrowen_ready 1.0\n"), "{metrics}");
    assert!(get("/debug").await.starts_with("HTTP/1.1 403"));
    // Any web page can make a browser send this.
    let submit = ask(&servers[1], "POST /rowen.v1.JobService/SubmitJob").await;
    assert!(submit.starts_with("HTTP/1.1 403"), "{submit}");

    // Without the others it cannot know whether its state is new.
    for other in [&servers[0], &servers[2]] {
        other.log.replica.shutdown().await;
    }
    drop(in_time("it is not ready", unready.wait_for(Option::is_some)).await.unwrap());
    let why = get("/readyz").await;
    assert!(why.starts_with("HTTP/1.1 503") && why.contains("majority"), "{why}");
}

/// A state machine that applies one entry wrongly.
struct Odd {
    machine: ClusterStateMachine,
    odd_from: Option<u64>,
}

impl StateMachine for Odd {
    fn apply(&mut self, index: u64, entry: &[u8]) -> Applied {
        if self.odd_from.is_none_or(|from| index < from) {
            return self.machine.apply(index, entry);
        }
        self.odd_from = None;
        let Entry { at_ms, principal, .. } = codec::decode(entry).unwrap();
        let fabric = rowen_topology::drawing::parse("block a: n1 x2").unwrap();
        let command = Command::SetFabric(fabric);
        let other = Entry { at_ms, principal, request: None, command };
        let version = self.machine.cluster().meta().version;
        self.machine.apply(index, &codec::encode(version, other).unwrap())
    }

    fn applied(&mut self, index: u64) {
        self.machine.applied(index);
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        self.machine.snapshot()
    }

    fn restore(&mut self, index: u64, snapshot: &[u8]) -> Result<(), String> {
        self.machine.restore(index, snapshot)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_state_differs_stops_and_stays_stopped() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(dir.path());
    let odd = |id, machine| Odd { machine, odd_from: (id == 3).then_some(100) };
    let servers = group(configs.clone(), odd).await;
    let why = in_time("it stops", failure(&mut servers[2].log.stopped.subscribe())).await;
    assert!(why.contains("the state hash at index 1024 is"), "{why}");
    assert!(servers[..2].iter().all(|server| server.log.stopped.borrow().is_none()));

    servers[2].log.replica.shutdown().await;
    let again = Replica::open(configs[2].clone(), ClusterStateMachine::new().0).await;
    let Err(OpenError::Quarantined { why: said, .. }) = again else {
        panic!("it would serve its wrong state again");
    };
    assert_eq!(said, why);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_jobs_of_a_request_share_entries_and_keep_their_own_results() {
    use v1::job_service_server::JobService as _;

    let dir = tempfile::tempdir().unwrap();
    let servers = group(configs(dir.path()).map(patient), |_, machine| machine).await;
    let begins = async {
        while servers[0].leader.leading().is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    in_time("it leads", begins).await;
    let job = |client: &str, workers, argument_bytes| v1::SubmitJobRequest {
        request: Some(v1::RequestId { client: client.into(), seq: 1 }),
        spec: Some(v1::JobSpec {
            name: "train".into(),
            workers,
            resources: Some(v1::Resources { gpus: 1, ..Default::default() }),
            command: vec!["true".into(), "x".repeat(argument_bytes)],
            ..Default::default()
        }),
    };
    let submit = async |jobs| {
        let request = RunningReplica::authorized(v1::SubmitJobsRequest { jobs });
        services::JobApi(servers[0].clone()).submit_jobs(request).await.unwrap().into_inner().jobs
    };
    let key = |rest: &str| format!("{}k:{rest}", rowen_api::IDEMPOTENCY_PREFIX);
    let first = submit(vec![job(&key("a"), 1, 1), job("b", 0, 1), job("c", 1, 1)]).await;
    assert!(first.iter().map(|result| result.id).eq([1, 0, 2]), "{first:?}");
    assert_eq!(first[0].index, first[2].index);

    let again = submit(vec![job(&key("other"), 1, 1), job(&key("a"), 1, 1), job("d", 1, 1)]).await;
    assert!(again.iter().map(|result| result.id).eq([0, 1, 3]), "{again:?}");
    assert_eq!(again[0].reason_code, "idempotency_key_reused");

    let large = submit((0..64).map(|n| job(&format!("large-{n}"), 1, 20_000)).collect()).await;
    assert!(large.iter().map(|result| result.id).eq(4..68), "{:?}", large[0]);
    assert_eq!(large.chunk_by(|a, b| a.index == b.index).count(), 2);

    let mut child = job("child", 1, 1);
    let parent = v1::Dependency { condition: "ok".into(), job: "prepare".into(), satisfied: false };
    child.spec.as_mut().unwrap().after.push(parent);
    let mut parent = job("parent", 1, 1);
    parent.spec.as_mut().unwrap().name = "prepare".into();
    let ids: Vec<u64> = submit(vec![parent, child]).await.iter().map(|one| one.id).collect();
    let view = servers[0].log.view();
    assert_eq!(
        view.jobs().get(JobId(ids[1])).unwrap().spec.control.after[0].parent.job,
        JobId(ids[0])
    );
}

/// The state keeps only the newest 10,000 jobs that have ended. Older ones are in the archive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: submits 10,000 jobs"]
async fn history_reaches_beyond_the_state() {
    const JOBS: u64 = 10_040;
    let dir = tempfile::tempdir().unwrap();
    let servers = group(configs(dir.path()).map(patient), |_, machine| machine).await;
    // It takes a moment until the first replica leads and takes commands.
    let begins = async {
        while servers[0].log.propose(&Principal::own("test"), None, Command::Tick).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    in_time("it leads", begins).await;
    let run = async |commands: Vec<Command>| {
        let user = Principal::own("operator/ann");
        let proposed = commands.into_iter().map(|one| servers[0].log.propose(&user, None, one));
        let done = in_time("commands", futures::future::join_all(proposed)).await;
        let failed = done.into_iter().find_map(Result::err);
        assert!(failed.is_none(), "{failed:?}");
    };
    let spec = v1::JobSpec {
        name: "train".into(),
        workers: 1,
        resources: Some(v1::Resources { gpus: 1, ..v1::Resources::default() }),
        command: vec!["true".into()],
        ..v1::JobSpec::default()
    };
    let spec = convert::job_spec_from_proto(spec).unwrap();
    for first in (1..=JOBS).step_by(502) {
        run(vec![Command::SubmitJob(spec.clone()); 502]).await;
        run((first..first + 502).map(|id| Command::CancelJob(JobId(id))).collect()).await;
    }
    assert_eq!(servers[0].log.view().jobs().len(), 10_000);
    let url = format!("http://{}", servers[0].config.listen);
    let mut client = JobServiceClient::new(
        tonic::transport::Endpoint::new(url).unwrap().connect().await.unwrap(),
    );
    let mut ids = async |asked| {
        let ended = client.list_ended_jobs(asked).await.unwrap().into_inner();
        ended.map(|job| job.unwrap().id).collect::<Vec<u64>>().await
    };
    let all = ids(v1::ListEndedJobsRequest::default()).await;
    assert!(all.into_iter().eq((1..=JOBS).rev()));
    let others = v1::ListEndedJobsRequest { queue: "other".into(), ..Default::default() };
    assert!(ids(others).await.is_empty());
    let later = v1::ListEndedJobsRequest { since_ms: u64::MAX, ..Default::default() };
    assert!(ids(later).await.is_empty());
}

/// Counts the TLS connections that a leader makes to a member that it cannot talk to, and the heartbeats in that time.
/// `wrong`: the member has a certificate of this other cluster. `None`: it does not speak TLS.
async fn connections_to(wrong: Option<&str>) -> (u32, u32) {
    let dir = tempfile::tempdir().unwrap();
    let credentials = |cluster: &str, name| {
        let authority = Authority::create(&dir.path().join(cluster)).unwrap();
        let own = dir.path().join(name);
        authority.issue(&Identity::new(Role::Replica, name).unwrap(), 1, &own).unwrap();
        Arc::new(Credentials::open(&own).unwrap())
    };
    let connector = Connector::new(Some(credentials("ours", "r1")));
    let odd = wrong.map(|cluster| TlsAcceptor::from(credentials(cluster, "r2").server().unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let connections = Arc::new(AtomicU32::new(0));
    let counted = connections.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            counted.fetch_add(1, Relaxed);
            if let Some(odd) = &odd {
                assert!(odd.accept(stream).await.is_err(), "it is trusted");
            }
        }
    });

    let raft = ReplicaConfig::new(ReplicaId(1), dir.path().join("data"));
    let beat = Duration::from_millis(raft.heartbeat_ms);
    let dial = dial_by(move |endpoint| connector.connect_lazy(endpoint));
    let disk = Arc::new(RealDisk::default());
    let replica = Replica::open_on(raft, ClusterStateMachine::new().0, disk, dial).await.unwrap();
    replica
        .initialize(vec![RaftMember { id: ReplicaId(1), addr: "127.0.0.1:1".into() }])
        .await
        .unwrap();
    let mut leadership = replica.leadership();
    drop(in_time("it leads", leadership.wait_for(|state| state.ready)).await.unwrap());
    let began = Instant::now();
    replica.add_learner(RaftMember { id: ReplicaId(2), addr }).await.unwrap();
    tokio::time::sleep(beat * 20).await;
    let counted = connections.load(Relaxed);
    replica.shutdown().await;
    (counted, began.elapsed().div_duration_f64(beat) as u32)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_right_certificate_is_not_asked_in_a_loop() {
    for wrong in [Some("theirs"), None] {
        let (connections, beats) = connections_to(wrong).await;
        assert!((2..=beats + 20).contains(&connections), "{connections} in {beats} heartbeats");
    }
}

/// Checking the invariants takes longer the more jobs there are. A program that polls the status can leave it out, and
/// calls that are given up start no checks beside the one under way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_status_with_invariants_waits_for_the_check_under_way() {
    let dir = tempfile::tempdir().unwrap();
    let servers = group(configs(dir.path()).map(patient), |_, machine| machine).await;
    in_time("the first leads", leads(&servers[0])).await;
    let api = services::ClusterApi(servers[0].clone());
    let status = |skip_invariants| {
        let request = v1::GetStatusRequest { skip_invariants, ..Default::default() };
        api.get_status(RunningReplica::authorized(request))
    };
    let under_way = servers[0].questions.verified.lock().await;
    let mut whole = Box::pin(status(false));
    tokio::select! {
        _ = &mut whole => panic!("two checks run at once"),
        () = async {
            for _ in 0..10 {
                assert_eq!(status(true).await.unwrap().get_ref().replicas.len(), 3);
            }
        } => {}
    }
    drop(under_way);
    assert_eq!(whole.await.unwrap().get_ref().violations, [""; 0]);
}
