//! Clients that continuously submit single-GPU jobs. Each connection has several requests in flight, and each request
//! contains one or more jobs.
//!
//! A request keeps its ID across retries. A client submits only while the journal has capacity, which bounds the number
//! of unfinished jobs and allows runs of any length.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use rowen_api::v1::job_service_client::JobServiceClient;
use rowen_api::v1::{
    JobSpec, RequestId, Resources, SubmitJobRequest, SubmitJobResponse, SubmitJobResult,
    SubmitJobsRequest,
};
use rowen_client::{may_pass, random_id};
use rowen_tls::Connector;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use super::journal::{self, Journal};

/// Jobs of one client that are under way, in one request or in several. It must be below 64: so many answers does the
/// state keep for each client, to answer retried requests.
const UNDER_WAY: u32 = 16;
/// A request that has no answer for so long has met a bug.
const GIVE_UP: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// The running clients.
pub(super) struct Load {
    shared: Arc<Shared>,
    batch: u32,
    tasks: Vec<tokio::task::JoinHandle<Result<()>>>,
}

struct Shared {
    journal: Arc<Journal>,
    stop: AtomicBool,
    /// How long a client pauses after each request, in microseconds.
    pause_us: AtomicU64,
}

impl Load {
    pub(super) async fn start(
        (addrs, connector): (&[String], &Connector),
        (clients, batch): (u32, u32),
        journal: &Arc<Journal>,
    ) -> Result<Load> {
        let shared = Arc::new(Shared {
            journal: journal.clone(),
            stop: AtomicBool::new(false),
            pause_us: AtomicU64::new(0),
        });
        let mut tasks = Vec::new();
        for _ in 0..clients {
            let submitter = Submitter::new((addrs, connector), journal)?;
            let client = Arc::new(Client { submitter, batch, shared: shared.clone() });
            // The first request of a client goes alone, since it makes the client known.
            client.submit().await?;
            tasks.extend(
                (0..(UNDER_WAY / batch).max(1)).map(|_| tokio::spawn(client.clone().run())),
            );
        }
        Ok(Load { shared, batch, tasks })
    }

    /// Limits the rate to about so many jobs a second.
    pub(super) fn slow_down(&self, per_s: u64) {
        let jobs = self.tasks.len() as u64 * u64::from(self.batch);
        self.shared.pause_us.store(jobs * 1_000_000 / per_s.max(1), Ordering::Relaxed);
    }

    pub(super) async fn stop(self) -> Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await??;
        }
        Ok(())
    }
}

struct Client {
    submitter: Submitter,
    /// Jobs of one request.
    batch: u32,
    shared: Arc<Shared>,
}

impl Client {
    async fn run(self: Arc<Self>) -> Result<()> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.submit().await?;
            match self.shared.pause_us.load(Ordering::Relaxed) {
                0 => {}
                pause_us => tokio::time::sleep(Duration::from_micros(pause_us)).await,
            }
        }
        Ok(())
    }

    async fn submit(&self) -> Result<()> {
        let journal = &self.shared.journal;
        // The journal gives the room back when the jobs are over.
        journal.room.acquire_many(self.batch).await?.forget();
        let numbers = (0..self.batch).map(|_| journal.submits(0));
        self.submitter.submit(numbers.map(|number| (number, spec(number))).collect()).await
    }
}

/// Submits jobs as one client, on one connection.
pub(super) struct Submitter {
    line: Line,
    id: String,
    seq: AtomicU64,
    journal: Arc<Journal>,
}

impl Submitter {
    pub(super) fn new(
        (addrs, connector): (&[String], &Connector),
        journal: &Arc<Journal>,
    ) -> Result<Submitter> {
        let (line, id) = (Line::new(addrs, connector)?, random_id());
        Ok(Submitter { line, id, seq: AtomicU64::new(0), journal: journal.clone() })
    }

    /// Submits the jobs of one request, by their numbers, until each is acknowledged. Retries keep the request ids.
    pub(super) async fn submit(&self, jobs: Vec<(usize, JobSpec)>) -> Result<()> {
        let mut jobs: Vec<Sent> = jobs.into_iter().map(|job| self.numbered(job)).collect();
        let begun = Instant::now();
        loop {
            let (turn, channel) = self.line.channel();
            match send(channel, &jobs).await {
                Ok(results) => jobs = self.taken(jobs, results)?,
                Err(status) if begun.elapsed() > GIVE_UP || !may_pass(&status) => {
                    let name = journal::name(jobs[0].0);
                    bail!("{name} was not acknowledged: {}", status.message())
                }
                Err(status) => self.line.turn_away(turn, &status),
            }
            let Some((first, _)) = jobs.first() else { return Ok(()) };
            ensure!(begun.elapsed() < GIVE_UP, "{} was not acknowledged", journal::name(*first));
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn numbered(&self, (number, spec): (usize, JobSpec)) -> Sent {
        let seq = self.seq.fetch_add(1, Ordering::Relaxed) + 1;
        let request = Some(RequestId { client: self.id.clone(), seq });
        (number, SubmitJobRequest { request, spec: Some(spec) })
    }

    /// The jobs that must be sent again.
    fn taken(&self, jobs: Vec<Sent>, results: Vec<SubmitJobResult>) -> Result<Vec<Sent>> {
        let mut again = Vec::new();
        for ((number, request), result) in jobs.into_iter().zip(results) {
            match Code::from_i32(result.code) {
                Code::Ok => self.journal.acknowledged(number, result.id),
                Code::Unavailable => again.push((number, request)),
                _ => bail!("{} was rejected: {}", journal::name(number), result.why),
            }
        }
        Ok(again)
    }
}

/// A job's number, and the request for it.
type Sent = (usize, SubmitJobRequest);

/// Sends one job as `rowen submit` does, several in one request.
async fn send(channel: Channel, jobs: &[Sent]) -> Result<Vec<SubmitJobResult>, Status> {
    let mut client = JobServiceClient::new(channel);
    if let [(_, job)] = jobs {
        let SubmitJobResponse { id, index, .. } =
            client.submit_job(job.clone()).await?.into_inner();
        return Ok(vec![SubmitJobResult { id, index, ..Default::default() }]);
    }
    let jobs = jobs.iter().map(|(_, job)| job.clone()).collect();
    Ok(client.submit_jobs(SubmitJobsRequest { jobs }).await?.into_inner().jobs)
}

/// A small job.
fn spec(number: usize) -> JobSpec {
    JobSpec {
        name: journal::name(number),
        priority: 50,
        workers: 1,
        resources: Some(Resources { gpus: 1, ..Default::default() }),
        command: vec!["/bin/true".into()],
        ..Default::default()
    }
}

/// The connection of a client to the leader, which all its requests share.
struct Line {
    addrs: Vec<String>,
    connector: Connector,
    now: Mutex<(u64, Channel)>,
}

impl Line {
    fn new(addrs: &[String], connector: &Connector) -> Result<Line> {
        let first = connect(&addrs[0], connector)?;
        Ok(Line {
            addrs: addrs.to_vec(),
            connector: connector.clone(),
            now: Mutex::new((0, first)),
        })
    }

    fn channel(&self) -> (u64, Channel) {
        self.lock().clone()
    }

    /// Turns to the leader that `status` names, else to the next replica. Of several requests that failed on the same
    /// connection only the first one does it.
    fn turn_away(&self, turn: u64, status: &Status) {
        let mut now = self.lock();
        if now.0 != turn {
            return;
        }
        let next = &self.addrs[(turn + 1) as usize % self.addrs.len()];
        if let Ok(channel) = connect(rowen_api::leader(status).unwrap_or(next), &self.connector) {
            *now = (turn + 1, channel);
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, (u64, Channel)> {
        self.now.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn connect(addr: &str, connector: &Connector) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))?;
    Ok(connector.connect_lazy(&endpoint.connect_timeout(Duration::from_secs(1)).tcp_nodelay(true)))
}
