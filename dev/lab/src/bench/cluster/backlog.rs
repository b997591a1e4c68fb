//! A deep backlog: jobs with time limits run on 90% of the nodes, and many more each wait for a quarter of the cluster.
//! This is the most expensive case for backfill, which small jobs and questions must not pay for.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use rowen_api::v1;
use tokio::time::sleep;

use super::gang;
use super::results::{DRAIN, Phase, QUOTE, SMALL_JOB, WHY};
use super::rig::Rig;

const QUEUES: u32 = 20;
const RUNNING_WORKERS: u32 = 4;
/// Submissions in flight. The cluster can deduplicate 64 for each client.
const IN_FLIGHT: usize = 32;
/// How often each request is measured. All small jobs fit on one node.
const PROBES: u32 = 5;
/// Separates the requests, and moves them relative to the leader's tick.
const PAUSE: Duration = Duration::from_millis(1_200);
const HOUR_MS: u64 = 3_600_000;

pub(super) async fn run(rig: &mut Rig, waiting: u32) -> Result<()> {
    let jobs = load(rig, waiting).await?;
    rig.idle(Phase::IdleBacklog).await?;
    start_small_jobs(rig).await?;
    ask(rig, &jobs).await
}

/// Returns the IDs of the waiting jobs.
async fn load(rig: &mut Rig, waiting: u32) -> Result<Vec<u64>> {
    let start = rig.begin(Phase::Backlog).await?;
    for number in 0..QUEUES {
        let (name, weight) = (format!("team{number}"), 1 + number % 4);
        let queue = v1::QueueSpec { name, weight, ..Default::default() };
        rig.call("add a queue", rig.rpc.set_queue(queue)).await?;
    }
    // No large job can use this job's node before the small jobs have reached their time limit.
    rig.call("submit a job", rig.rpc.submit(small("notebook", 41 * HOUR_MS))).await?;
    let running = rig.nodes * 9 / 10 / RUNNING_WORKERS;
    submit(rig, "running", running, RUNNING_WORKERS).await?;
    let (before, workers) = (start.reading.counts.workers_started, running * RUNNING_WORKERS + 1);
    rig.wait("workers have started", workers.into(), &|now| now.workers_started - before).await?;
    let jobs = submit(rig, "waiting", waiting, rig.nodes.div_ceil(4)).await?;
    rig.end(start).await?;
    Ok(jobs)
}

async fn submit(rig: &Rig, name: &str, count: u32, workers: u32) -> Result<Vec<u64>> {
    let spec = |number: &u32| v1::JobSpec {
        queue: format!("team{}", number % QUEUES),
        time_limit_ms: u64::from(2 + number % 40) * HOUR_MS,
        ..gang::spec(format!("{name}-{number}"), workers)
    };
    let mut ids = Vec::new();
    for numbers in (0..count).collect::<Vec<_>>().chunks(IN_FLIGHT) {
        let requests = numbers.iter().map(|number| rig.rpc.submit(spec(number)));
        ids.extend(rig.call("submit jobs", try_join_all(requests)).await?);
    }
    Ok(ids)
}

fn small(name: &str, time_limit_ms: u64) -> v1::JobSpec {
    let resources = Some(v1::Resources { gpus: 1, ..Default::default() });
    v1::JobSpec { resources, time_limit_ms, ..gang::spec(name.into(), 1) }
}

async fn start_small_jobs(rig: &mut Rig) -> Result<()> {
    rig.prepare("small jobs").await?;
    for _ in 0..PROBES {
        sleep(PAUSE).await;
        let first = rig.read()?;
        rig.call("submit a job", rig.rpc.submit(small("small", HOUR_MS))).await?;
        rig.wait("small jobs have started", 1, &|now| now.launched - first.counts.launched).await?;
        rig.record(SMALL_JOB, &first)?;
    }
    Ok(())
}

/// No question is asked twice, so a cache of responses would not help.
async fn ask(rig: &mut Rig, jobs: &[u64]) -> Result<()> {
    rig.prepare("questions").await?;
    let price = v1::Price {
        gpu_model: "H100".into(),
        kind: "on-demand".into(),
        gpu_hour_micros: 3_000_000,
        ..Default::default()
    };
    let request = Some(rig.rpc.request_id());
    let request = v1::SetPriceRequest { request, price: Some(price), ..Default::default() };
    rig.call("set a price", rig.rpc.market().set_price(request)).await?;
    for (number, &job) in (0..PROBES).zip(jobs.iter().rev().cycle()) {
        sleep(PAUSE).await;
        let first = rig.read()?;
        let why = rig.call("ask why a job waits", rig.rpc.why(job)).await?;
        rig.record(WHY, &first)?;
        ensure!(why.state() == v1::JobState::Queued, "job {job} is not waiting: {}", why.summary);

        let duration_ms = u64::from(4 + number) * HOUR_MS;
        let request = v1::GetQuoteRequest { gpus: 8, duration_ms, ..Default::default() };
        let first = rig.read()?;
        rig.call("get a quote", rig.rpc.market().get_quote(request)).await?;
        rig.record(QUOTE, &first)?;

        let drain = v1::change::Kind::Drain(rowen_local::fabric::large_name(1 + number));
        let first = rig.read()?;
        rig.call("preview a drain", rig.rpc.what_if(v1::Change { kind: Some(drain) })).await?;
        rig.record(DRAIN, &first)?;
    }
    Ok(())
}
