//! Clients that submit jobs continuously during a fault, and the check that no acknowledged submission was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use rowen_api::v1::{GetJobRequest, Job, JobSpec, ListJobsRequest, Resources, SubmitJobRequest};
use rowen_client::Client;
use rowen_experiment::{Check, Figure};
use rowen_local::journal::JOURNAL_ENV;
use rowen_terminal::{ClusterArgs, note};

/// How many submit, and how long each pauses between two jobs.
const SUBMITTERS: u32 = 4;
const PAUSE: Duration = Duration::from_millis(40);
/// A client that waits longer than this for one answer has met a bug.
pub(super) const GIVE_UP: Duration = Duration::from_secs(60);

/// Clients that submit until they are told to stop.
pub(super) struct Load {
    stop: Arc<AtomicBool>,
    tasks: Vec<tokio::task::JoinHandle<Result<BTreeMap<String, u64>>>>,
}

impl Load {
    pub(super) fn start(addrs: &[String]) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let submitter = |number| {
            let (mut client, stop) = (client(addrs), stop.clone());
            tokio::spawn(async move {
                let mut acknowledged = BTreeMap::new();
                while !stop.load(Ordering::Relaxed) {
                    let name = format!("load-{number}-{}", acknowledged.len() + 1);
                    let id = submit(&mut client, stamp(&name, 50)).await?;
                    acknowledged.insert(name, id);
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(acknowledged)
            })
        };
        Load { tasks: (1..=SUBMITTERS).map(submitter).collect(), stop }
    }

    /// Ends them. Gives the id of each acknowledged job by its name.
    pub(super) async fn stop(self) -> Result<BTreeMap<String, u64>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = BTreeMap::new();
        for task in self.tasks {
            all.extend(task.await??);
        }
        Ok(all)
    }
}

/// Every acknowledged job is there once, under the id that was acknowledged.
pub(super) async fn nothing_lost(
    client: &mut Client,
    acknowledged: &BTreeMap<String, u64>,
) -> Result<(Vec<Check>, Vec<Figure>)> {
    let list = ListJobsRequest { all: true, ..Default::default() };
    let mut found: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
    for job in client.list_jobs(list).await?.jobs {
        found.entry(job.spec.unwrap_or_default().name).or_default().insert(job.id);
    }
    let (mut lost, mut doubled) = (Vec::new(), Vec::new());
    for (name, id) in acknowledged {
        match found.get(name) {
            Some(ids) if ids.len() > 1 => doubled.push(name.clone()),
            Some(ids) if ids.contains(id) => {}
            // The state keeps only the newest ended jobs, the archive keeps all.
            _ if archived(client, *id, name).await? => {}
            _ => lost.push(name.clone()),
        }
    }
    let count = acknowledged.len();
    let check = |name: &str, bad: Vec<String>| Check {
        name: name.to_owned(),
        ok: bad.is_empty(),
        detail: format!("{} of {count}: {}", bad.len(), bad.join(" ")),
    };
    let figure = |name, value: usize| Figure::new(name, "jobs", value as f64, "jobs");
    let figures = vec![
        figure("acknowledged", count),
        figure("lost", lost.len()).at_most(0.0),
        figure("doubled", doubled.len()).at_most(0.0),
    ];
    let checks =
        vec![check("no acknowledged job is lost", lost), check("no job is there twice", doubled)];
    Ok((checks, figures))
}

/// A short job.
pub(super) fn stamp(name: &str, priority: u32) -> JobSpec {
    JobSpec {
        name: name.into(),
        priority,
        workers: 1,
        resources: Some(Resources { gpus: 1, ..Default::default() }),
        command: vec!["/bin/true".into()],
        ..Default::default()
    }
}

/// A gang that runs until it is ended. Its workers sum numbers over TCP, and write into a journal which GPUs they have.
pub(super) fn steady(journal: &Path, workers: u32) -> Result<JobSpec> {
    let exe = std::env::current_exe()?.to_string_lossy().into_owned();
    let never = journal.with_extension("never").to_string_lossy().into_owned();
    let work = ["demo-worker", "--mib", "1", "--pause-ms", "500", "--until", &never];
    Ok(JobSpec {
        name: "steady".into(),
        priority: 1_000,
        workers,
        resources: Some(Resources { gpus: 4, ..Default::default() }),
        command: std::iter::once(exe).chain(work.map(str::to_owned)).collect(),
        env: [(JOURNAL_ENV.to_owned(), journal.to_string_lossy().into_owned())].into(),
        ..Default::default()
    })
}

pub(super) fn client(addrs: &[String]) -> Client {
    ClusterArgs { addr: addrs.to_vec(), ..Default::default() }.client()
}

/// Submits under one request id until it is acknowledged.
pub(super) async fn submit(client: &mut Client, spec: JobSpec) -> Result<u64> {
    let request = SubmitJobRequest { request: client.request_id(), spec: Some(spec) };
    let begun = Instant::now();
    loop {
        match client.submit_job(request.clone()).await {
            Ok(answer) => return Ok(answer.id),
            Err(error) if begun.elapsed() > GIVE_UP => bail!("a submission failed: {error}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

pub(super) async fn get(client: &mut Client, id: u64) -> Result<Job> {
    let request = GetJobRequest { id: id.to_string(), at_leader: false };
    Ok(client.get_job(request).await?)
}

pub(super) async fn wait(
    client: &mut Client,
    id: u64,
    enough: impl Fn(&Job) -> bool,
) -> Result<()> {
    let begun = Instant::now();
    loop {
        if let Ok(job) = get(client, id).await {
            if enough(&job) {
                return Ok(());
            }
            if begun.elapsed() > GIVE_UP {
                bail!("job {id} is still queued: {}", job.reason);
            }
        } else if begun.elapsed() > GIVE_UP {
            bail!("cannot read the state of job {id}");
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn archived(client: &mut Client, id: u64, name: &str) -> Result<bool> {
    match get(client, id).await {
        Ok(job) => Ok(job.spec.is_some_and(|spec| spec.name == name)),
        Err(error) => {
            note(&format!("job {id} ({name}): {error:#}"));
            Ok(false)
        }
    }
}

pub(super) fn ms(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}
