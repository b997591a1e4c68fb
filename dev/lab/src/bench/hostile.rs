//! `rowen bench hostile`: measures the cost of malicious clients to a replica, and their effect on other clients.
//!
//! An operator reads at a steady rate from a replica that uses TLS. Meanwhile, a client without a certificate runs
//! known HTTP/2 denial-of-service attacks, or a tenant requests responses that it never reads. The attackers run in
//! this process and share cores with the replica, so they pause between attacks, and the benchmark measures the cost of
//! a single attack.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use rowen_api::v1::{JobSpec, Resources};
use rowen_experiment::{Check, Figure, Report, percentile};
use rowen_local::{Group, Rpc, Timing, fabric};
use rowen_tls::{Connector, Role};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::common::Common;
use super::proc;

/// The operator may wait at most so many times as long as without an attack.
const BAR: f64 = 2.0;
/// Time between two requests on each of the operator's connections.
const PACE: Duration = Duration::from_millis(20);
const READERS: usize = 4;
const SLOW: usize = 1_000;
/// How many of the others there are.
const QUICK: usize = 4;
const PAUSE: Duration = Duration::from_millis(10);
/// How long it may take until all attackers have connected: a thousand handshakes take seconds.
const ALL_THERE: Duration = Duration::from_secs(8);
/// An RPC that every client may call. Requests to others are denied before they are read.
const OPEN: &str = "http://rowen/rowen.v1.AccessService/WhoAmI";
/// A tenant asks for the list of its jobs, which is long.
const LIST: &str = "http://rowen/rowen.v1.JobService/ListJobs";
const JOBS: usize = 100;
const JOB_BYTES: usize = 100 << 10;

/// Arguments of `rowen bench hostile`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Duration of each attack, in seconds.
    #[arg(long, default_value_t = 10, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    #[command(flatten)]
    pub(super) common: Common,
}

/// What an attacker does.
#[derive(Clone, Copy, Debug)]
enum Attack {
    /// Sends headers at a byte a second.
    SlowHeaders,
    /// Sends bytes that are no HTTP.
    Garbage,
    /// Sends messages that are larger than the replica accepts.
    Oversized,
    /// Sends a small message that unpacks to a large one.
    GzipBomb,
    /// Opens requests and cancels them at once.
    Streams,
    /// Asks for long answers as a tenant, and does not read them.
    Unread,
}

impl Attack {
    const ALL: [Attack; 6] = [
        Attack::SlowHeaders,
        Attack::Garbage,
        Attack::Oversized,
        Attack::GzipBomb,
        Attack::Streams,
        Attack::Unread,
    ];

    fn name(self) -> &'static str {
        match self {
            Attack::SlowHeaders => "1000 connections with slow headers",
            Attack::Garbage => "malformed requests",
            Attack::Oversized => "oversized messages",
            Attack::GzipBomb => "gzip bombs",
            Attack::Streams => "a flood of streams",
            Attack::Unread => "a tenant who takes no answer",
        }
    }

    async fn blow(self, connector: &Connector, addr: &str) -> Result<()> {
        match self {
            Attack::SlowHeaders => slow_headers(connector, addr).await,
            Attack::Garbage => {
                let mut stream = connector.stream(addr).await?;
                stream.write_all(&[0x5a; 16 << 10]).await?;
                let _ = timeout(Duration::from_secs(1), stream.read_u8()).await;
                Ok(())
            }
            Attack::Oversized => message(connector, addr, false, 1 << 30).await,
            Attack::GzipBomb => message(connector, addr, true, 64 << 10).await,
            Attack::Streams => streams(connector, addr).await,
            Attack::Unread => unread(connector, addr).await,
        }
    }
}

async fn slow_headers(connector: &Connector, addr: &str) -> Result<()> {
    let mut stream = connector.stream(addr).await?;
    for byte in b"GET /healthz HTTP/1.1\r\nHost: rowen\r\nX-Slow: ".iter().chain([&b'x'; 1_000]) {
        stream.write_all(&[*byte]).await?;
        sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// Sends 64 KiB of a gRPC message that claims to be `length` long.
async fn message(connector: &Connector, addr: &str, gzip: bool, length: u32) -> Result<()> {
    let (mut client, connection) = h2::client::handshake(connector.stream(addr).await?).await?;
    let connection = tokio::spawn(connection);
    let mut request = http::Request::post(OPEN).header("content-type", "application/grpc");
    if gzip {
        request = request.header("grpc-encoding", "gzip");
    }
    let (answer, mut body) = client.send_request(request.body(())?, false)?;
    let mut bytes = vec![u8::from(gzip)];
    bytes.extend(length.to_be_bytes());
    bytes.resize(64 << 10, 0);
    let _ = body.send_data(Bytes::from(bytes), true);
    let _ = timeout(Duration::from_secs(1), answer).await;
    connection.abort();
    Ok(())
}

/// Opens and cancels requests, as in CVE-2023-44487.
async fn streams(connector: &Connector, addr: &str) -> Result<()> {
    let (mut client, connection) = h2::client::handshake(connector.stream(addr).await?).await?;
    let connection = tokio::spawn(connection);
    for _ in 0..200 {
        let request = http::Request::post(OPEN).header("content-type", "application/grpc");
        let sent = client.clone().ready().await;
        let Ok(mut ready) = sent else { break };
        let Ok((_, mut body)) = ready.send_request(request.body(())?, false) else { break };
        body.send_reset(h2::Reason::CANCEL);
        client = ready;
    }
    connection.abort();
    Ok(())
}

async fn unread(connector: &Connector, addr: &str) -> Result<()> {
    let (client, connection) = h2::client::handshake(connector.stream(addr).await?).await?;
    let connection = tokio::spawn(connection);
    let mut answers = Vec::new();
    for _ in 0..1_000 {
        let request = http::Request::post(LIST).header("content-type", "application/grpc");
        let Ok(mut ready) = client.clone().ready().await else { break };
        let Ok((answer, mut body)) = ready.send_request(request.body(())?, false) else { break };
        let _ = body.send_data(Bytes::from_static(&[0; 5]), true);
        answers.push(answer);
        sleep(Duration::from_millis(1)).await; // a burst would be another attack
    }
    sleep(Duration::from_secs(3)).await;
    connection.abort();
    Ok(())
}

async fn submit_long_jobs(connector: &Connector, addr: &str) -> Result<()> {
    let rpc = Rpc::over(connector, addr);
    let spec = JobSpec {
        name: "long".into(),
        workers: 1,
        resources: Some(Resources { gpus: 1, ..Default::default() }),
        command: vec!["true".into(), "x".repeat(JOB_BYTES)],
        ..Default::default()
    };
    for _ in 0..JOBS {
        rpc.submit(spec.clone()).await?;
    }
    Ok(())
}

pub(super) async fn measure(args: &Args, folder: &Path) -> Result<Report> {
    let mut group = Group::start_with(&folder.join("cluster"), 1, Timing::default(), true).await?;
    let leader = group.leader().await?;
    group.rpc(leader).set_fabric(fabric::of_size(64, 8)?).await?;
    let pid = group.pid(leader).context("the replica is not running")?;
    // The certificate of the authority is no secret.
    let trust = folder.join("trust");
    std::fs::create_dir_all(&trust)?;
    std::fs::copy(folder.join("cluster/tls/ca.crt"), trust.join("ca.crt"))?;
    let (stranger, addr) = (Connector::open(Some(&trust))?, group.addrs()[leader].clone());
    let tenant = group.connector_of(Role::Tenant, "lab")?;

    let length = Duration::from_secs(args.seconds);
    let quiet = read(&group, leader, length).await?;
    let usual = percentile(&quiet, 99);
    let before_mib = proc::resident_mib(pid)?;
    let mut figures = vec![
        Figure::new("read_p99", "quiet", usual, "ms"),
        Figure::new("memory", "quiet", before_mib, "MiB"),
    ];
    for attack in Attack::ALL {
        let connector = match attack {
            Attack::Unread => {
                submit_long_jobs(&tenant, &addr).await?;
                &tenant
            }
            _ => &stranger,
        };
        let attackers = Attackers::start(attack, connector, &addr);
        sleep(ALL_THERE).await;
        let latencies = read(&group, leader, length).await?;
        let memory_mib = proc::resident_mib(pid)?;
        let blows = attackers.stop().await;
        let case = attack.name();
        let p99 = percentile(&latencies, 99);
        figures.extend([
            Figure::new("read_p99", case, p99, "ms").beside("quiet", usual).at_most(usual * BAR),
            Figure::new("memory", case, memory_mib, "MiB").beside("quiet", before_mib),
            Figure::new("blows", case, blows as f64 / args.seconds as f64, "1/s"),
        ]);
    }
    let status = group.rpc(leader).status().await;
    let detail =
        status.as_ref().map_or_else(ToString::to_string, |s| format!("index {}", s.applied));
    let check = Check { name: "the replica serves".into(), ok: status.is_ok(), detail };
    Ok(Report::new("bench hostile", 0, figures, vec![check]))
}

/// How long each read took, in milliseconds.
async fn read(group: &Group, leader: usize, length: Duration) -> Result<Vec<f64>> {
    let until = Instant::now() + length;
    let mut readers = JoinSet::new();
    for _ in 0..READERS {
        let rpc = group.rpc(leader);
        readers.spawn(async move {
            let mut latencies = Vec::new();
            while Instant::now() < until {
                let begun = Instant::now();
                rpc.nodes().await?;
                latencies.push(begun.elapsed().as_secs_f64() * 1e3);
                sleep(PACE).await;
            }
            anyhow::Ok(latencies)
        });
    }
    let mut all = Vec::new();
    while let Some(latencies) = readers.join_next().await {
        all.extend(latencies??);
    }
    Ok(all)
}

struct Attackers {
    tasks: JoinSet<()>,
    stop: Arc<AtomicBool>,
    blows: Arc<AtomicU64>,
}

impl Attackers {
    fn start(attack: Attack, connector: &Connector, addr: &str) -> Attackers {
        let (stop, blows) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let mut tasks = JoinSet::new();
        let count = if matches!(attack, Attack::SlowHeaders) { SLOW } else { QUICK };
        for _ in 0..count {
            let (connector, addr) = (connector.clone(), addr.to_owned());
            let (stop, blows) = (stop.clone(), blows.clone());
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    // An error is right: the replica should end such a connection.
                    let _ = attack.blow(&connector, &addr).await;
                    blows.fetch_add(1, Ordering::Relaxed);
                    sleep(PAUSE).await;
                }
            });
        }
        Attackers { tasks, stop, blows }
    }

    async fn stop(mut self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.tasks.abort_all();
        while self.tasks.join_next().await.is_some() {}
        self.blows.load(Ordering::Relaxed)
    }
}
